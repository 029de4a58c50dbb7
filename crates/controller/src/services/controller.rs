//! The gRPC service `Controller`, for brokers and operators.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use highwater_env::Net;
use highwater_env::Peer;
use highwater_metadata::{AdminCommand, CallOrigin, Command, CommandResponse, NodeCommand};
use highwater_proto::internal::broker_message::Message as FromBroker;
use highwater_proto::internal::controller_message::Message as ToBroker;
use highwater_proto::internal::controller_server::Controller as ControllerService;
use highwater_proto::internal::{
    AlterPartitionsRequest, AlterPartitionsResponse, BrokerMessage, ControllerMessage, DescribeQuorumRequest,
    DescribeQuorumResponse, DescribeSilentRequest, DescribeSilentResponse, ExecuteRequest, ExecuteResponse, Registered,
    SilentController,
};
use highwater_proto::{status_from_error, v1};
use highwater_types::{BrokerEpoch, BrokerId, ControllerId, ErrorCode, FeatureLevel, MetadataVersion, NodeName};
use openraft::rt::WatchReceiver;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::applied_versions::AppliedVersions;
use super::clocks::Clocks;
use super::convert;
use super::outbox::Outbox;
use super::session::BrokerSession;
use crate::active::{AppliedCommand, ConnectionId, Proposals, Role, SessionEvent, not_active};
use crate::config::ControllerConfig;
use crate::membership::Membership;
use crate::raft::network::Peers;
use crate::raft::witnesses::Witnesses;
use crate::raft::{AppliedState, Raft};

/// The timeout for a command, including its time in the queue. The commit has a shorter limit of its own.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time for which a response waits until all brokers have applied the change. A slow broker does not
/// delay it further.
const APPLIED_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a change of users or ACLs, until no broker decides by the old ones. By default, a silent broker is
/// fenced after 3 s, and its lease is over 3 s later. Brokers wait 10 s for a response.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(8);
const REVOCATION_POLL: Duration = Duration::from_millis(25);
/// A stream is closed if the broker does not register within this time.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of messages that may wait for a broker that does not read its stream.
const OUTBOUND_LENGTH: usize = 16;

pub(crate) struct ControllerCalls {
    pub me: ControllerId,
    pub config: Arc<ControllerConfig>,
    pub raft: Raft,
    pub applied: AppliedState,
    pub proposals: Proposals,
    pub role: watch::Receiver<Role>,
    pub balancer_pause: watch::Receiver<Option<highwater_metadata::BalanceObstacle>>,
    pub isolated_broker: watch::Receiver<Option<BrokerId>>,
    pub membership: Membership,
    pub witnesses: Witnesses,
    pub connections: AtomicU64,
    pub applied_versions: AppliedVersions,
    pub clocks: Clocks,
    pub peers: Arc<Peers>,
    pub net: Arc<dyn Net>,
}

fn reject(error: impl Into<v1::Error>) -> Status {
    status_from_error(error.into())
}

fn invalid(message: impl Into<String>) -> Status {
    reject(v1::Error::new(ErrorCode::InvalidRequest, message))
}

fn unexpected(response: &CommandResponse) -> Status {
    reject(v1::Error::new(ErrorCode::Internal, format!("an unexpected response: {response:?}")))
}

impl ControllerCalls {
    fn default_replication_factor(&self) -> u32 {
        let brokers = self.applied.image().member_brokers().count();
        highwater_settings::replication_factor_with(brokers, self.config.settings.default_replication_factor)
    }

    /// Fails if this is not the active controller, with an error that names the active one.
    fn check_active(&self) -> Result<Role, Status> {
        let role = *self.role.borrow();
        match role {
            Role::Active { .. } => Ok(role),
            Role::Standby => Err(reject(not_active(self.me, &self.raft.metrics().borrow_watched()))),
        }
    }

    /// Fails if the call comes from a broker that was left behind after the call had begun.
    fn check_origin<T>(&self, request: &Request<T>) -> Result<(), Status> {
        self.check_active()?;
        let Some(header) = request.metadata().get(CallOrigin::HEADER) else { return Ok(()) };
        let origin = header.to_str().ok().and_then(CallOrigin::parse);
        let origin = origin.ok_or_else(|| invalid(format!("the header {} is malformed", CallOrigin::HEADER)))?;
        if !self.applied.image().was_left_behind(origin) {
            return Ok(());
        }
        let message = format!(
            "broker {} is fenced, or was fenced while it held the request, so the request may be outdated; nothing \
             was changed; send it again",
            origin.broker
        );
        Err(reject(v1::Error::new(ErrorCode::StaleBrokerEpoch, message)))
    }

    async fn submit(&self, command: impl Into<Command>) -> Result<AppliedCommand, Status> {
        self.check_active()?;
        self.proposals.submit(command.into(), COMMAND_TIMEOUT).await.map_err(reject)
    }

    /// Waits until every unfenced broker has applied `version`. After that, a client sees the change at
    /// whichever broker it asks. Waits for a session timeout or 5 s at most, whichever is shorter. By then a
    /// silent broker is fenced, and a slow one is left behind.
    async fn wait_until_applied_by_all(&self, version: MetadataVersion) {
        let mut role = self.role.clone();
        role.mark_unchanged();
        tokio::select! {
            () = self.applied_versions.wait_for_all(version, &self.applied) => {}
            // Another controller is active now, and brokers send it their heartbeats.
            _ = role.changed() => {}
            () = tokio::time::sleep(self.config.session_timeout().min(APPLIED_TIMEOUT)) => {
                tracing::info!(
                    %version,
                    "some brokers have not applied the last command yet: responding without waiting for them"
                );
            }
        }
    }

    /// Waits until no broker decides by users or ACLs from before `version`. Fails at `deadline`, or if another
    /// controller takes over.
    async fn wait_until_revoked(&self, version: MetadataVersion, deadline: Instant) -> Result<(), Status> {
        let revocation = self.applied_versions.revocations().begin(version);
        let activation = *self.role.borrow();
        self.wait_until_applied_by_all(version).await;
        loop {
            let (image, now) = (self.applied.image(), Instant::now());
            let applied = |broker: &_| self.applied_versions.of(broker);
            let outdated = self.applied_versions.revocations().find_outdated(&revocation, &image, applied, now);
            if outdated.is_empty() {
                return Ok(());
            }
            if now >= deadline || self.check_active().ok() != Some(activation) {
                let brokers = outdated.iter().map(|id| format!("broker {id}")).collect::<Vec<_>>().join(", ");
                let message = format!(
                    "the change is stored, but these brokers have not confirmed it, and may still use the old users \
                     and ACLs: {brokers}; start them or repair their network, and repeat the command"
                );
                return Err(reject(v1::Error::new(ErrorCode::RequestTimedOut, message)));
            }
            tokio::time::sleep(REVOCATION_POLL).await;
        }
    }
}

/// Returns whether `command` can take access away. A new ACL can: it may deny, or be the first one of a resource.
fn may_revoke(command: &AdminCommand) -> bool {
    matches!(
        command,
        AdminCommand::CreateAcls { .. } | AdminCommand::DeleteAcls { .. } | AdminCommand::AlterCredentials { .. }
    )
}

#[tonic::async_trait]
impl ControllerService for ControllerCalls {
    type BrokerSessionStream = ReceiverStream<Result<ControllerMessage, Status>>;

    async fn broker_session(
        &self,
        request: Request<Streaming<BrokerMessage>>,
    ) -> Result<Response<Self::BrokerSessionStream>, Status> {
        let peer = request.extensions().get::<Peer>().cloned().unwrap_or_default();
        let mut inbound = request.into_inner();
        let first = tokio::time::timeout(REGISTER_TIMEOUT, inbound.message()).await;
        let first = first.map_err(|_| invalid(format!("no registration within {REGISTER_TIMEOUT:?}")))??;
        let Some(BrokerMessage { message: Some(FromBroker::Register(register)) }) = first else {
            return Err(invalid("the first message of a broker must be its registration"));
        };
        let version = MetadataVersion::new(register.metadata_version);
        // A version without a cluster id may be of another cluster. The broker then gets a snapshot.
        let version = if register.cluster_id.is_empty() { MetadataVersion::ZERO } else { version };
        let registration = convert::registration(register).map_err(reject)?;
        let broker = registration.broker;
        peer.check_is(NodeName::Broker(broker)).map_err(reject)?;
        // The addresses for clients are not checked. They may be those of a proxy with a certificate of its own.
        peer.check_internal_endpoint(&registration.internal_endpoint).map_err(reject)?;
        self.witnesses.note_registration(&registration);
        let activation = self.check_active()?;
        let decided = self.submit(NodeCommand::RegisterBroker(registration)).await?;
        let CommandResponse::Registered { broker_epoch, cluster_id } = decided.response else {
            return Err(unexpected(&decided.response));
        };
        let connection = ConnectionId(self.connections.fetch_add(1, Ordering::Relaxed));
        self.proposals.send_event(SessionEvent::Opened { broker, broker_epoch, connection, version: decided.version });

        let (outbound, messages) = mpsc::channel(OUTBOUND_LENGTH);
        let registered = Registered {
            broker_epoch: broker_epoch.get(),
            cluster_id,
            heartbeat_interval_ms: self.config.broker_heartbeat_ms(),
            session_timeout_ms: self.config.settings.session_timeout_ms,
            default_partitions: self.config.settings.default_partitions,
            default_replication_factor: self.default_replication_factor(),
            metadata_version: decided.version.get(),
        };
        // The channel is empty, so there is room for a message.
        let _ = outbound.try_send(Ok(ControllerMessage { message: Some(ToBroker::Registered(registered)) }));
        let session = BrokerSession {
            me: self.me,
            broker,
            broker_epoch,
            connection,
            outbox: Outbox::new(version, self.config.delta_bytes_max),
            role: self.role.clone(),
            activation,
            isolated_broker: self.isolated_broker.clone(),
            applied: self.applied.clone(),
            raft: self.raft.clone(),
            proposals: self.proposals.clone(),
            applied_versions: self.applied_versions.clone(),
            clocks: self.clocks.clone(),
            outbound,
            send_timeout: self.config.session_timeout(),
            wants_shutdown: false,
        };
        tokio::spawn(session.run(inbound));
        Ok(Response::new(ReceiverStream::new(messages)))
    }

    async fn alter_partitions(
        &self,
        request: Request<AlterPartitionsRequest>,
    ) -> Result<Response<AlterPartitionsResponse>, Status> {
        let peer = request.extensions().get::<Peer>().cloned().unwrap_or_default();
        let request = request.into_inner();
        peer.check_is(NodeName::Broker(BrokerId::new(request.broker_id))).map_err(reject)?;
        let partitions = convert::alter_partitions(request.partitions).map_err(reject)?;
        let command = NodeCommand::AlterPartitions {
            broker: BrokerId::new(request.broker_id),
            broker_epoch: BrokerEpoch::new(request.broker_epoch),
            partitions,
        };
        let decided = self.submit(command).await?;
        let CommandResponse::PartitionsAltered { partitions } = decided.response else {
            return Err(unexpected(&decided.response));
        };
        let partitions =
            partitions.into_iter().map(|(partition, result)| convert::altered(partition, result)).collect();
        Ok(Response::new(AlterPartitionsResponse { partitions }))
    }

    async fn execute(&self, request: Request<ExecuteRequest>) -> Result<Response<ExecuteResponse>, Status> {
        let peer = request.extensions().get::<Peer>().cloned().unwrap_or_default();
        let arrived = Instant::now();
        let command = Command::from_json(&request.get_ref().command).map_err(|error| invalid(error.to_string()))?;
        let settings = &self.config.settings;
        let command = match command {
            Command::Admin(_) | Command::OfUser { .. } => {
                let image = self.applied.image();
                let configs = &image.cluster_configs;
                let partitions = configs.default_partitions().unwrap_or(settings.default_partitions);
                // With a factor of 0, the decision caps the default itself, and notes in the topic that it has done so.
                let replicas = if image.feature_level >= FeatureLevel::V0_8 {
                    settings.default_replication_factor
                } else {
                    self.default_replication_factor()
                };
                command.with_defaults(partitions, configs.default_replication_factor().unwrap_or(replicas))
            }
            Command::Node(NodeCommand::AllocateProducerIds { .. } | NodeCommand::AdvancePurge { .. }) => command,
            Command::Node(
                NodeCommand::BeginBackups
                | NodeCommand::RegisterCatalog { .. }
                | NodeCommand::ReleaseSnapshot(_)
                | NodeCommand::UpdateMirror { .. },
            ) => command,
            Command::Node(NodeCommand::CommitTiers { broker, .. } | NodeCommand::ConfirmMetadata { broker, .. }) => {
                peer.check_is(NodeName::Broker(broker)).map_err(reject)?;
                command
            }
            // These follow from the brokers' sessions, or are the controller's own.
            Command::Node(_) => return Err(invalid("only admin commands, tiers and producer ids can be asked for")),
        };
        self.check_origin(&request)?;
        if let Command::Node(NodeCommand::ConfirmMetadata { broker, .. }) = command {
            self.applied_versions.revocations().note_confirmation(broker, arrived);
        }
        let is_visible_to_clients = command.as_admin().is_some();
        let is_revocation = command.as_admin().is_some_and(may_revoke);
        let decided = self.submit(command).await?;
        if is_revocation {
            self.wait_until_revoked(decided.version, arrived + REVOCATION_TIMEOUT).await?;
        } else if is_visible_to_clients {
            self.wait_until_applied_by_all(decided.version).await;
        }
        Ok(Response::new(ExecuteResponse {
            response: decided.response.to_json().into(),
            version: decided.version.get(),
        }))
    }

    async fn describe_quorum(
        &self,
        _request: Request<DescribeQuorumRequest>,
    ) -> Result<Response<DescribeQuorumResponse>, Status> {
        self.check_active()?;
        let metrics = self.raft.metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let matched: BTreeMap<u64, u64> =
            metrics.replication.iter().flatten().filter_map(|(id, at)| Some((*id, at.as_ref()?.index))).collect();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let controllers = membership.nodes().map(|(id, node)| v1::ControllerInfo {
            controller_id: *id,
            endpoint: Some(v1::Endpoint { host: node.host.clone(), port: node.port.into() }),
            voter: voters.contains(id),
            matched_index: matched.get(id).copied().unwrap_or(0),
        });
        Ok(Response::new(DescribeQuorumResponse {
            controllers: controllers.collect(),
            active_controller: self.me.get(),
            last_applied_index: metrics.last_applied.map_or(0, |id| id.index),
            term: metrics.current_term,
        }))
    }

    async fn describe_silent(
        &self,
        _request: Request<DescribeSilentRequest>,
    ) -> Result<Response<DescribeSilentResponse>, Status> {
        let one = |(controller_id, silence): (u64, Duration)| SilentController {
            controller_id,
            silent_ms: u64::try_from(silence.as_millis()).unwrap_or(u64::MAX),
        };
        let silent = self.peers.silent_controllers().into_iter().map(one).collect();
        let certificates = self.net.certificates().into_iter().map(Into::into).collect();
        let tls = Some(self.net.tls_status().into());
        let balancer_pause = self.balancer_pause.borrow().as_ref().map(ToString::to_string);
        Ok(Response::new(DescribeSilentResponse { silent, certificates, tls, balancer_pause }))
    }

    async fn add_controller(
        &self,
        request: Request<v1::AddControllerRequest>,
    ) -> Result<Response<v1::AddControllerResponse>, Status> {
        self.check_origin(&request)?;
        let request = request.into_inner();
        let endpoint = request.endpoint.ok_or_else(|| invalid("the new controller's endpoint is missing"))?;
        let endpoint = convert::endpoint_of(endpoint).map_err(reject)?;
        let controller = ControllerId::new(request.controller_id);
        let membership = self.membership.clone();
        // A task of its own, because a change that has begun must come to its end also if the caller stops waiting.
        // Otherwise a controller that does not catch up would stay in the quorum's list.
        let adding = tokio::spawn(async move { membership.add(controller, endpoint).await });
        adding.await.map_err(|failed| Status::internal(failed.to_string()))?.map_err(reject)?;
        Ok(Response::new(v1::AddControllerResponse {}))
    }

    async fn remove_controller(
        &self,
        request: Request<v1::RemoveControllerRequest>,
    ) -> Result<Response<v1::RemoveControllerResponse>, Status> {
        self.check_origin(&request)?;
        self.membership.remove(ControllerId::new(request.into_inner().controller_id)).await.map_err(reject)?;
        Ok(Response::new(v1::RemoveControllerResponse {}))
    }
}

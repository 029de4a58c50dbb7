//! Fake controllers without Raft: several gRPC servers share one metadata image, and one of them is active. The rules
//! are those of the metadata crate.

use highwater_types::HostPort;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use highwater_env::{ListenerRole, Net, TcpNet};
use highwater_metadata::{MetadataHistory, MetadataTerm, ReplicaReport, *};
use highwater_proto::internal::broker_message::Message as FromBroker;
use highwater_proto::internal::controller_message::Message as ToBroker;
use highwater_proto::internal::controller_server::{Controller, ControllerServer};
use highwater_proto::internal::{self, *};
use highwater_proto::{PartitionKey, status_from_error, v1};
use highwater_types::*;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

pub(crate) const HEARTBEAT_MS: u32 = 30;
pub(crate) const SESSION_TIMEOUT_MS: u32 = 400;

/// The state that all fake controllers share.
pub(crate) struct FakeState {
    pub image: ClusterImage,
    records: Vec<Record>,
    /// The registrations and heartbeats that were received.
    pub registrations: Vec<RegisterBroker>,
    pub heartbeats: Vec<BrokerHeartbeat>,
    /// The sessions, by their brokers. Each lives until its last heartbeat is handled.
    sessions: Vec<(BrokerId, Weak<()>)>,
    pub alter_calls: usize,
    /// Makes the next delta one that does not fit the broker's metadata.
    pub confuse: bool,
    /// Brokers receive metadata up to this version only.
    held_at: Option<u64>,
    seed: u64,
}

/// A handle to all fake controllers.
#[derive(Clone)]
pub(crate) struct Fake {
    pub state: Arc<Mutex<FakeState>>,
    pub endpoints: Vec<HostPort>,
    active: Arc<watch::Sender<Option<usize>>>,
    version: Arc<watch::Sender<u64>>,
    /// The controller that reads everything and never responds, if any.
    pub mute: Arc<watch::Sender<Option<usize>>>,
    /// While this is false, ISR proposals get no response.
    pub responds_to_proposals: Arc<watch::Sender<bool>>,
}

impl Fake {
    pub(crate) async fn start(controllers: usize) -> Self {
        let mut listeners = Vec::new();
        let mut endpoints = Vec::new();
        for _ in 0..controllers {
            let listener = TcpNet.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
            endpoints.push(HostPort::new("127.0.0.1", listener.port()));
            listeners.push(listener);
        }
        let state = FakeState {
            image: ClusterImage::default(),
            records: Vec::new(),
            registrations: Vec::new(),
            heartbeats: Vec::new(),
            sessions: Vec::new(),
            alter_calls: 0,
            confuse: false,
            held_at: None,
            seed: 1,
        };
        let fake = Self {
            state: Arc::new(Mutex::new(state)),
            endpoints,
            active: Arc::new(watch::Sender::new(Some(0))),
            version: Arc::new(watch::Sender::new(0)),
            mute: Arc::new(watch::Sender::new(None)),
            responds_to_proposals: Arc::new(watch::Sender::new(true)),
        };
        fake.run(&NodeCommand::CreateCluster { cluster_id: Some("c".into()) }).unwrap();
        for (me, listener) in listeners.into_iter().enumerate() {
            let server = ControllerServer::new(Node { me, fake: fake.clone() });
            let router = tonic::transport::Server::builder().add_service(server);
            tokio::spawn(router.serve_with_incoming(highwater_env::incoming(listener)));
        }
        fake
    }

    pub(crate) fn run(&self, command: &(impl Clone + Into<Command>)) -> Result<CommandResponse, CommandError> {
        let mut state = self.state.lock();
        state.seed += 1;
        let now = TimestampMs::new(i64::try_from(state.seed).unwrap() * 1000);
        let decision = decide(&state.image, command, state.seed)?.decided_at(&state.image, now);
        state.image.replay_all(&decision.records).unwrap();
        state.records.extend(decision.records);
        self.version.send_replace(state.image.version.get());
        Ok(decision.response)
    }

    /// Restores the controllers' metadata as it was at `version`. From there it continues in another way, in a new
    /// term.
    pub(crate) fn restore(&self, version: u64) {
        let mut state = self.state.lock();
        state.records.truncate(version as usize);
        state.records.push(Record::TermBegan { id: 77, controller: ControllerId::new(1), at: TimestampMs::NONE });
        let mut image = ClusterImage::default();
        image.replay_all(&state.records).unwrap();
        state.image = image;
        self.version.send_replace(state.image.version.get());
    }

    /// Sends metadata up to `version` only. `None`: sends all of it.
    pub(crate) fn hold_at(&self, version: Option<u64>) {
        self.state.lock().held_at = version;
        self.version.send_modify(|_| ());
    }

    pub(crate) fn set_active(&self, active: Option<usize>) {
        self.active.send_replace(active);
    }

    pub(crate) fn image(&self) -> ClusterImage {
        self.state.lock().image.clone()
    }

    pub(crate) fn create_topic(&self, name: &str, replicas: &[u32], configs: &[(&str, &str)]) -> TopicPartition {
        let command = AdminCommand::CreateTopic {
            name: name.into(),
            partitions: 0,
            replication_factor: 0,
            configs: configs.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect(),
            assignments: vec![replicas.iter().map(|id| BrokerId::new(*id)).collect()],
            validate_only: false,
        };
        match self.run(&command).unwrap() {
            CommandResponse::Topic { topic } => TopicPartition::new(topic.id, PartitionId::new(0)),
            other => panic!("{other:?}"),
        }
    }

    /// Returns whether a heartbeat of a broker may still be handled.
    pub(crate) fn has_session(&self, broker: BrokerId) -> bool {
        self.state.lock().sessions.iter().any(|(of, session)| *of == broker && session.strong_count() > 0)
    }

    /// Registers and unfences a broker that has no process.
    pub(crate) fn add_broker(&self, id: u32) -> BrokerEpoch {
        let broker = BrokerId::new(id);
        let incarnation = IncarnationId::from_u128(u128::from(id) << 64 | u128::from(self.image().version.get()));
        let registration = Registration::new(broker, incarnation, HostPort::new("127.0.0.1", 1));
        let response = self.run(&NodeCommand::RegisterBroker(registration));
        let Ok(CommandResponse::Registered { broker_epoch, .. }) = response else { panic!("{response:?}") };
        self.run(&NodeCommand::UnfenceBroker { broker, broker_epoch }).unwrap();
        broker_epoch
    }
}

struct Node {
    me: usize,
    fake: Fake,
}

impl Node {
    async fn check(&self) -> Result<(), Status> {
        if *self.fake.mute.borrow() == Some(self.me) {
            std::future::pending::<()>().await;
        }
        let active = *self.fake.active.borrow();
        if active == Some(self.me) {
            return Ok(());
        }
        let mut error = v1::Error::new(ErrorCode::NotController, "not the active controller");
        if let Some(active) = active {
            let HostPort { host, port } = self.fake.endpoints[active].clone();
            error =
                error.with_leader(v1::LeaderHint { node_id: active as u64, host, port: port.into(), leader_epoch: 0 });
        }
        Err(status_from_error(error))
    }

    fn run(&self, command: &(impl Clone + Into<Command>)) -> Result<CommandResponse, Status> {
        self.fake.run(command).map_err(|e| status_from_error(v1::Error::new(e.code(), e.to_string())))
    }
}

fn known_metadata(register: &RegisterBroker) -> KnownMetadata {
    let term = |term: &internal::MetadataTerm| MetadataTerm { after: MetadataVersion::new(term.after), id: term.id };
    let mut known = register.known_metadata.iter().map(|history| MetadataHistory {
        version: MetadataVersion::new(history.version),
        restorations: history.restorations,
        terms: history.terms.iter().map(term).collect(),
        brokers: history.brokers.iter().copied().map(BrokerId::new).collect(),
    });
    if register.metadata_in_use {
        KnownMetadata::InUse(known.next().unwrap())
    } else {
        KnownMetadata::Remembered(known.collect())
    }
}

fn on_heartbeat(
    fake: &Fake,
    broker: BrokerId,
    broker_epoch: BrokerEpoch,
    needed: u64,
    heartbeat: BrokerHeartbeat,
) -> HeartbeatAck {
    fake.state.lock().heartbeats.push(heartbeat.clone());
    let replicas = heartbeat.replicas.iter().map(|wire| {
        let availability = [
            Availability::Online,
            Availability::Unusable,
            Availability::Unopened,
            Availability::Unrepairable,
            Availability::Unreadable,
        ];
        let presence = [LogPresence::AsKnown, LogPresence::Missing, LogPresence::Gone, LogPresence::Returned];
        let report = ReplicaReport {
            availability: availability[wire.availability as usize],
            presence: presence[wire.presence as usize],
            possibly_truncated: wire.possibly_truncated,
        };
        (wire.partition.as_ref().unwrap().topic_partition().unwrap(), report)
    });
    let ends = heartbeat.log_ends.iter().map(|end| PartitionLogEnd {
        partition: end.partition.as_ref().unwrap().topic_partition().unwrap(),
        last_epoch: LeaderEpoch::new(end.last_epoch),
        log_start_offset: Offset::new(end.log_start_offset),
        high_watermark: Offset::new(end.high_watermark),
        log_end_offset: Offset::new(end.log_end_offset),
        read_in: LeaderEpoch::new(end.read_in),
    });
    let mut commands = vec![NodeCommand::ReportReplicas { broker, broker_epoch, replicas: replicas.collect() }];
    let epochs = heartbeat.later_epochs.iter().map(|known| {
        (known.partition.as_ref().unwrap().topic_partition().unwrap(), LeaderEpoch::new(known.leader_epoch))
    });
    commands.push(NodeCommand::ReportLaterEpochs { broker, broker_epoch, epochs: epochs.collect() });
    commands.push(NodeCommand::ReportLogEnds { broker, broker_epoch, ends: ends.collect() });
    if heartbeat.wants_shutdown {
        commands.push(NodeCommand::BeginControlledShutdown { broker, broker_epoch });
    } else if heartbeat.metadata_version >= needed {
        commands.push(NodeCommand::UnfenceBroker { broker, broker_epoch });
    }
    // An error means that the broker epoch is stale, which the session notices by itself.
    commands.iter().for_each(|command| _ = fake.run(command));
    let image = fake.image();
    HeartbeatAck {
        fenced: !image.is_unfenced(broker),
        controlled_shutdown_complete: heartbeat.wants_shutdown && image.controlled_shutdown_is_complete(broker),
        cluster_time_ms: heartbeat.time_ms,
        cluster_time_latest_ms: heartbeat.time_ms,
        cluster_time_confirmed: false,
        isolated: false,
    }
}

#[tonic::async_trait]
impl Controller for Node {
    type BrokerSessionStream = ReceiverStream<Result<ControllerMessage, Status>>;

    async fn broker_session(
        &self,
        request: Request<Streaming<BrokerMessage>>,
    ) -> Result<Response<Self::BrokerSessionStream>, Status> {
        self.check().await?;
        let mut inbound = request.into_inner();
        let Some(BrokerMessage { message: Some(FromBroker::Register(register)) }) = inbound.message().await? else {
            return Err(Status::invalid_argument("not a registration"));
        };
        self.fake.state.lock().registrations.push(register.clone());
        let endpoint =
            |e: &Option<v1::Endpoint>| HostPort::new(e.as_ref().unwrap().host.clone(), e.as_ref().unwrap().port as u16);
        let listener = |it: &internal::NamedEndpoint| highwater_metadata::NamedEndpoint {
            name: it.name.clone(),
            endpoint: endpoint(&it.endpoint),
        };
        let data_dir = |dir: &RegisteredDataDir| (DataDirId::from_slice(&dir.id).unwrap(), dir.path.clone());
        let broker = BrokerId::new(register.broker_id);
        let response = self.run(&NodeCommand::RegisterBroker(Registration {
            broker,
            incarnation: IncarnationId::from_slice(&register.incarnation_id).unwrap(),
            cluster_id: Some(register.cluster_id.clone()).filter(|id| !id.is_empty()),
            client_endpoint: endpoint(&register.client_endpoint),
            internal_endpoint: endpoint(&register.internal_endpoint),
            listeners: register.listeners.iter().map(listener).collect(),
            partitions_max: None,
            feature_level: highwater_types::FeatureLevel::new(register.feature_level),
            rack: Some(register.rack.clone()).filter(|rack| !rack.is_empty()),
            clean_shutdown: register.clean_shutdown,
            previous_broker_epoch: BrokerEpoch::new(register.previous_broker_epoch),
            data_dir_lock: None,
            data_dirs: register.data_dirs.iter().map(data_dir).collect(),
            known_metadata: known_metadata(&register),
        }))?;
        let CommandResponse::Registered { broker_epoch, cluster_id } = response else { panic!("{response:?}") };
        let needed = self.fake.image().version.get();
        let (outbound, messages) = mpsc::channel(16);
        let registered = Registered {
            broker_epoch: broker_epoch.get(),
            cluster_id,
            heartbeat_interval_ms: HEARTBEAT_MS,
            session_timeout_ms: SESSION_TIMEOUT_MS,
            default_partitions: 1,
            default_replication_factor: 3,
            metadata_version: needed,
        };
        let send = async |outbound: &mpsc::Sender<_>, message| {
            outbound.send(Ok(ControllerMessage { message: Some(message) })).await.is_ok()
        };
        assert!(send(&outbound, ToBroker::Registered(registered)).await);
        let me = self.me;
        let fake = self.fake.clone();
        let mut sent = register.metadata_version;
        let session = Arc::new(());
        fake.state.lock().sessions.push((broker, Arc::downgrade(&session)));
        tokio::spawn(async move {
            let _session = session;
            let mut active = fake.active.subscribe();
            let mut version = fake.version.subscribe();
            let mut mute = fake.mute.subscribe();
            version.mark_changed();
            loop {
                if *mute.borrow_and_update() == Some(me) {
                    if mute.changed().await.is_err() {
                        return;
                    }
                    continue;
                }
                let message = tokio::select! {
                    biased;
                    _ = mute.changed() => continue,
                    _ = active.changed() => {
                        if *active.borrow() == Some(me) { continue }
                        let error = v1::Error::new(ErrorCode::NotController, "not active any more");
                        send(&outbound, ToBroker::Error(error)).await;
                        return;
                    }
                    message = inbound.message() => match message {
                        Ok(Some(BrokerMessage { message: Some(FromBroker::Heartbeat(heartbeat)) })) => {
                            ToBroker::Heartbeat(on_heartbeat(&fake, broker, broker_epoch, needed, heartbeat))
                        }
                        _ => return,
                    },
                    _ = version.changed() => {
                        let mut state = fake.state.lock();
                        let newest = state.image.version.get();
                        let to = state.held_at.map_or(newest, |held| held.min(newest));
                        if state.image.broker(broker).is_none_or(|b| b.broker_epoch != broker_epoch) {
                            let error = v1::Error::new(ErrorCode::StaleBrokerEpoch, "another incarnation");
                            ToBroker::Error(error)
                        } else if sent == to {
                            continue;
                        } else {
                            let confuse = std::mem::take(&mut state.confuse);
                            let from = if confuse { sent + 1 } else { sent };
                            let records = state.records[sent as usize..to as usize].iter();
                            let records = records.map(|record| Bytes::from(record.to_json())).collect();
                            let is_first = sent == 0 && state.registrations.len() > 1;
                            sent = to;
                            ToBroker::Delta(if is_first {
                                let snapshot = state.image.to_json().into();
                                MetadataDelta { from_version: 0, to_version: to, snapshot, ..MetadataDelta::default() }
                            } else {
                                MetadataDelta {
                                    from_version: from, to_version: to, records, ..MetadataDelta::default()
                                }
                            })
                        }
                    }
                };
                if !send(&outbound, message).await {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(messages)))
    }

    async fn alter_partitions(
        &self,
        request: Request<AlterPartitionsRequest>,
    ) -> Result<Response<AlterPartitionsResponse>, Status> {
        self.fake.state.lock().alter_calls += 1;
        self.fake.responds_to_proposals.subscribe().wait_for(|responses| *responses).await.unwrap();
        self.check().await?;
        let request = request.into_inner();
        let one = |p: &internal::AlterPartition| highwater_metadata::AlterPartition {
            partition: p.partition.as_ref().unwrap().topic_partition().unwrap(),
            leader_epoch: LeaderEpoch::new(p.leader_epoch),
            partition_epoch: PartitionEpoch::new(p.partition_epoch),
            new_isr: p
                .new_isr
                .iter()
                .map(|m| highwater_metadata::IsrMember {
                    broker: BrokerId::new(m.broker_id),
                    broker_epoch: BrokerEpoch::new(m.broker_epoch),
                })
                .collect(),
            recovered: p.recovered,
            inherited_epoch: p.inherited_epoch.map(LeaderEpoch::new),
        };
        let response = self.run(&NodeCommand::AlterPartitions {
            broker: BrokerId::new(request.broker_id),
            broker_epoch: BrokerEpoch::new(request.broker_epoch),
            partitions: request.partitions.iter().map(one).collect(),
        })?;
        let CommandResponse::PartitionsAltered { partitions } = response else { panic!("{response:?}") };
        let partitions = partitions.into_iter().map(|(tp, result)| match result {
            Ok(altered) => AlterPartitionResult {
                partition: Some(tp.into()),
                error: None,
                leader_epoch: altered.leader_epoch.get(),
                partition_epoch: altered.partition_epoch.get(),
                isr: altered.isr.iter().map(|b| b.get()).collect(),
            },
            Err(e) => AlterPartitionResult {
                partition: Some(tp.into()),
                error: Some(v1::Error::new(e.code(), e.to_string())),
                ..Default::default()
            },
        });
        Ok(Response::new(AlterPartitionsResponse { partitions: partitions.collect() }))
    }

    async fn execute(&self, request: Request<ExecuteRequest>) -> Result<Response<ExecuteResponse>, Status> {
        self.check().await?;
        let command = Command::from_json(&request.into_inner().command).unwrap().with_defaults(1, 1);
        let response = self.run(&command)?;
        let version = self.fake.image().version.get();
        Ok(Response::new(ExecuteResponse { response: response.to_json().into(), version }))
    }

    async fn describe_quorum(
        &self,
        _: Request<DescribeQuorumRequest>,
    ) -> Result<Response<DescribeQuorumResponse>, Status> {
        self.check().await?;
        let active_controller = self.me as u64;
        Ok(Response::new(DescribeQuorumResponse { active_controller, ..Default::default() }))
    }

    async fn describe_silent(
        &self,
        _: Request<DescribeSilentRequest>,
    ) -> Result<Response<DescribeSilentResponse>, Status> {
        Ok(Response::new(DescribeSilentResponse::default()))
    }

    async fn add_controller(
        &self,
        request: Request<v1::AddControllerRequest>,
    ) -> Result<Response<v1::AddControllerResponse>, Status> {
        self.check().await?;
        let v1::AddControllerRequest { controller_id, endpoint } = request.into_inner();
        let endpoint = endpoint.unwrap();
        let endpoint = HostPort::new(endpoint.host, endpoint.port as u16);
        self.run(&NodeCommand::AddController { controller: ControllerId::new(controller_id), endpoint })?;
        Ok(Response::new(v1::AddControllerResponse {}))
    }

    async fn remove_controller(
        &self,
        request: Request<v1::RemoveControllerRequest>,
    ) -> Result<Response<v1::RemoveControllerResponse>, Status> {
        self.check().await?;
        let controller = ControllerId::new(request.into_inner().controller_id);
        self.run(&NodeCommand::RemoveController { controller })?;
        Ok(Response::new(v1::RemoveControllerResponse {}))
    }
}

/// Returns the error code in a status.
pub(crate) fn code(status: &Status) -> ErrorCode {
    highwater_proto::request_error(status).code
}

//! The stream of one broker. The broker sends heartbeats, and the controller sends it the metadata.

use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::{BrokerState, ClusterImage, CommandError};
use highwater_proto::internal::broker_message::Message as FromBroker;
use highwater_proto::internal::controller_message::Message as ToBroker;
use highwater_proto::internal::{BrokerMessage, ControllerMessage, HeartbeatAck, MetadataDelta};
use highwater_proto::v1;
use highwater_types::{BrokerEpoch, BrokerId, ControllerId, ErrorCode, MetadataVersion};
use tokio::sync::{mpsc, watch};
use tonic::{Status, Streaming};

use super::applied_versions::AppliedVersions;
use super::clocks::Clocks;
use super::convert;
use crate::active::{ConnectionId, Proposals, Role, SessionEvent, not_active};
use crate::raft::{AppliedState, Raft};

/// The sending side of the stream.
pub(super) type Outbound = mpsc::Sender<Result<ControllerMessage, Status>>;

/// The state of a broker's stream after its registration.
pub(super) struct BrokerSession {
    pub me: ControllerId,
    pub broker: BrokerId,
    pub broker_epoch: BrokerEpoch,
    pub connection: ConnectionId,
    /// The version of the metadata that the broker has been sent.
    pub version: MetadataVersion,
    pub role: watch::Receiver<Role>,
    pub activation: Role,
    pub isolated_broker: watch::Receiver<Option<BrokerId>>,
    pub applied: AppliedState,
    pub raft: Raft,
    pub proposals: Proposals,
    pub applied_versions: AppliedVersions,
    pub clocks: Clocks,
    pub outbound: Outbound,
    /// A broker that does not accept a message within this time is disconnected.
    pub send_timeout: Duration,
    pub wants_shutdown: bool,
    pub delta_bytes_max: usize,
}

/// The reason to end the stream. An error is sent to the broker first.
struct SessionEnded(Option<v1::Error>);

impl BrokerSession {
    /// Runs until the broker or the controller ends the stream.
    pub(super) async fn run(mut self, inbound: Streaming<BrokerMessage>) {
        if let Err(SessionEnded(Some(error))) = self.serve(inbound).await {
            let _ = self.send(ToBroker::Error(error)).await;
        }
        self.clocks.forget(self.broker);
        self.proposals.send_event(SessionEvent::Closed { broker: self.broker, connection: self.connection });
    }

    async fn serve(&mut self, mut inbound: Streaming<BrokerMessage>) -> Result<(), SessionEnded> {
        let mut images = self.applied.watch();
        images.mark_changed();
        let mut may_stop_now = false;
        loop {
            tokio::select! {
                biased;
                changed = self.role.changed() => {
                    if changed.is_err() || *self.role.borrow() != self.activation {
                        return Err(SessionEnded(Some(not_active(self.me, &self.raft.metrics().borrow()))));
                    }
                }
                message = inbound.message() => match message {
                    Ok(Some(BrokerMessage { message: Some(FromBroker::Heartbeat(heartbeat)) })) => {
                        self.clocks.note(self.broker, heartbeat.time_ms);
                        let heartbeat =
                            convert::heartbeat(heartbeat).map_err(|error| SessionEnded(Some(error.into())))?;
                        self.wants_shutdown |= heartbeat.wants_shutdown;
                        self.applied_versions.note(self.broker, self.broker_epoch, heartbeat.metadata_version);
                        let broker = self.broker;
                        let connection = self.connection;
                        let heartbeat = Box::new(heartbeat);
                        self.proposals.send_event(SessionEvent::Heartbeat { broker, connection, heartbeat });
                        may_stop_now = self.respond_to_heartbeat(&self.applied.image()).await?;
                    }
                    Ok(Some(_)) => {
                        let message = "after its registration, a broker may only send heartbeats";
                        return Err(SessionEnded(Some(v1::Error::new(ErrorCode::InvalidRequest, message))));
                    }
                    Ok(None) | Err(_) => return Ok(()),
                },
                changed = images.changed() => {
                    if changed.is_err() {
                        return Ok(());
                    }
                    let image = images.borrow_and_update().clone();
                    self.send_metadata(&image).await?;
                    // A broker that waits to stop is told immediately, and not only after its next heartbeat.
                    if self.wants_shutdown && !may_stop_now && self.may_stop(&image) {
                        may_stop_now = self.respond_to_heartbeat(&image).await?;
                    }
                }
            }
        }
    }

    /// Returns whether the broker has asked to stop and its leadership has moved away.
    fn may_stop(&self, image: &ClusterImage) -> bool {
        self.wants_shutdown
            && image.broker(self.broker).is_some_and(|b| b.shutting_down)
            && image.controlled_shutdown_is_complete(self.broker)
    }

    /// Responds to a heartbeat. Returns whether the broker was told that it can stop.
    async fn respond_to_heartbeat(&self, image: &ClusterImage) -> Result<bool, SessionEnded> {
        let may_stop_now = self.may_stop(image);
        let fenced = image.broker(self.broker).is_none_or(|broker| broker.fenced);
        let cluster_time_ms = self.clocks.cluster_time_ms();
        let isolated = *self.isolated_broker.borrow() == Some(self.broker);
        let ack = HeartbeatAck { fenced, isolated, controlled_shutdown_complete: may_stop_now, cluster_time_ms };
        self.send(ToBroker::Heartbeat(ack)).await?;
        Ok(may_stop_now)
    }

    /// Sends the broker the metadata that it lacks, up to `image`. Fails if another process has taken over the
    /// broker's id.
    async fn send_metadata(&mut self, image: &Arc<ClusterImage>) -> Result<(), SessionEnded> {
        while self.version != image.version {
            let delta = match self.applied.records_since(self.version, self.delta_bytes_max) {
                Some((records, to)) => MetadataDelta {
                    from_version: self.version.get(),
                    to_version: to.get(),
                    snapshot: bytes::Bytes::new(),
                    records,
                },
                None => MetadataDelta {
                    from_version: 0,
                    to_version: image.version.get(),
                    snapshot: image.to_json().into(),
                    records: Vec::new(),
                },
            };
            let to = MetadataVersion::new(delta.to_version);
            self.send(ToBroker::Delta(delta)).await?;
            self.version = to;
            if to >= image.version {
                break;
            }
        }
        match image.broker(self.broker) {
            Some(state) if state.broker_epoch == self.broker_epoch => Ok(()),
            found => {
                let broker = self.broker;
                let epoch = self.broker_epoch;
                let message = match found {
                    Some(BrokerState { broker_epoch: newest, .. }) => format!(
                        "broker {broker} is at epoch {newest} now, and this stream is of its epoch {epoch}: another \
                         process has taken over"
                    ),
                    None => CommandError::BrokerRemoved { broker }.to_string(),
                };
                Err(SessionEnded(Some(v1::Error::new(ErrorCode::StaleBrokerEpoch, message))))
            }
        }
    }

    async fn send(&self, message: ToBroker) -> Result<(), SessionEnded> {
        let message = ControllerMessage { message: Some(message) };
        match tokio::time::timeout(self.send_timeout, self.outbound.send(Ok(message))).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(SessionEnded(None)),
        }
    }
}

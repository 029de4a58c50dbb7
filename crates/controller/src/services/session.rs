//! The stream of one broker. The broker sends heartbeats, and the controller sends it the metadata.

use std::time::Duration;

use highwater_metadata::{BrokerState, ClusterImage, CommandError};
use highwater_proto::internal::broker_message::Message as FromBroker;
use highwater_proto::internal::controller_message::Message as ToBroker;
use highwater_proto::internal::{BrokerMessage, ControllerMessage, HeartbeatAck};
use highwater_proto::v1;
use highwater_types::{BrokerEpoch, BrokerId, ControllerId, ErrorCode};
use openraft::rt::WatchReceiver;
use tokio::sync::{mpsc, watch};
use tonic::{Status, Streaming};

use super::applied_versions::AppliedVersions;
use super::clocks::Clocks;
use super::convert;
use super::outbox::Outbox;
use crate::active::{ConnectionId, Proposals, Role, SessionEvent, not_active};
use crate::raft::{AppliedState, Raft};

/// A broker that has yet to get so many bytes of records is disconnected. It gets a snapshot in its next session.
const OUTBOX_BYTES_MAX: usize = 128 << 20;

/// The sending side of the stream.
pub(super) type Outbound = mpsc::Sender<Result<ControllerMessage, Status>>;

/// The state of a broker's stream after its registration.
pub(super) struct BrokerSession {
    pub me: ControllerId,
    pub broker: BrokerId,
    pub broker_epoch: BrokerEpoch,
    pub connection: ConnectionId,
    pub outbox: Outbox,
    pub role: watch::Receiver<Role>,
    pub activation: Role,
    pub isolated_broker: watch::Receiver<Option<BrokerId>>,
    pub applied: AppliedState,
    pub raft: Raft,
    pub proposals: Proposals,
    pub applied_versions: AppliedVersions,
    pub clocks: Clocks,
    pub outbound: Outbound,
    /// The time for which the last message of a stream waits for a broker that does not read.
    pub send_timeout: Duration,
    pub wants_shutdown: bool,
}

/// The reason to end the stream. An error is sent to the broker first.
struct SessionEnded(Option<v1::Error>);

impl BrokerSession {
    /// Runs until the broker or the controller ends the stream.
    pub(super) async fn run(mut self, inbound: Streaming<BrokerMessage>) {
        if let Err(SessionEnded(Some(error))) = self.serve(inbound).await {
            let message = ControllerMessage { message: Some(ToBroker::Error(error)) };
            let _ = tokio::time::timeout(self.send_timeout, self.outbound.send(Ok(message))).await;
        }
        self.clocks.forget(self.broker);
        self.proposals.send_event(SessionEvent::Closed { broker: self.broker, connection: self.connection });
    }

    /// Heartbeats are read also while the broker is slow to take its metadata.
    async fn serve(&mut self, mut inbound: Streaming<BrokerMessage>) -> Result<(), SessionEnded> {
        let mut images = self.applied.watch();
        images.mark_changed();
        let outbound = self.outbound.clone();
        let mut owes_response = false;
        let mut may_stop_now = false;
        loop {
            tokio::select! {
                biased;
                changed = self.role.changed() => {
                    if changed.is_err() || *self.role.borrow() != self.activation {
                        return Err(SessionEnded(Some(not_active(self.me, &self.raft.metrics().borrow_watched()))));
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
                        let image = self.applied.image();
                        if heartbeat.metadata_version >= image.version {
                            self.applied_versions.revocations().note_caught_up(broker, &image);
                        }
                        let connection = self.connection;
                        let heartbeat = Box::new(heartbeat);
                        self.proposals.send_event(SessionEvent::Heartbeat { broker, connection, heartbeat });
                        owes_response = true;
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
                    self.fill_outbox().await?;
                }
                permit = outbound.reserve(), if owes_response || !self.outbox.is_empty() => {
                    let Ok(permit) = permit else { return Ok(()) };
                    let message = if std::mem::take(&mut owes_response) {
                        let response = self.heartbeat_response();
                        may_stop_now = response.controlled_shutdown_complete;
                        ToBroker::Heartbeat(response)
                    } else {
                        ToBroker::Delta(self.outbox.next_piece())
                    };
                    permit.send(Ok(ControllerMessage { message: Some(message) }));
                    if self.outbox.is_empty() {
                        self.fill_outbox().await?;
                    }
                }
            }
            if self.outbox.is_empty() {
                let image = self.applied.image();
                if self.outbox.version() >= image.version {
                    self.check_broker_epoch(&image)?;
                }
                // A broker that waits to stop is told immediately, and not only after its next heartbeat.
                owes_response |= !may_stop_now && self.may_stop(&image);
            }
        }
    }

    /// Returns whether the broker has asked to stop, and has been sent the metadata in which its leadership has moved.
    fn may_stop(&self, image: &ClusterImage) -> bool {
        self.wants_shutdown
            && self.outbox.is_empty()
            && self.outbox.version() >= image.version
            && image.broker(self.broker).is_some_and(|b| b.shutting_down)
            && image.controlled_shutdown_is_complete(self.broker)
    }

    fn heartbeat_response(&self) -> HeartbeatAck {
        let image = self.applied.image();
        let time = self.clocks.stated_time(image.member_brokers().nth(1).is_none()).unwrap_or_default();
        HeartbeatAck {
            fenced: image.broker(self.broker).is_none_or(|broker| broker.fenced),
            isolated: *self.isolated_broker.borrow() == Some(self.broker),
            controlled_shutdown_complete: self.may_stop(&image),
            cluster_time_ms: time.earliest_ms,
            cluster_time_latest_ms: time.latest_ms,
            cluster_time_confirmed: time.is_confirmed,
        }
    }

    /// Adds the metadata that the broker lacks. If that takes a snapshot, waits with it until the outbox is empty.
    async fn fill_outbox(&mut self) -> Result<(), SessionEnded> {
        if self.outbox.entry_bytes() > OUTBOX_BYTES_MAX {
            return Err(SessionEnded(None));
        }
        let mut entries = self.applied.entries_since(self.outbox.version());
        if entries.is_none() && self.outbox.is_empty() {
            self.outbox.add_snapshot(self.applied.encoded_image().await);
            entries = self.applied.entries_since(self.outbox.version());
        }
        self.outbox.add_entries(entries.unwrap_or_default());
        Ok(())
    }

    /// Fails if another process has taken over the broker's id.
    fn check_broker_epoch(&self, image: &ClusterImage) -> Result<(), SessionEnded> {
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
}

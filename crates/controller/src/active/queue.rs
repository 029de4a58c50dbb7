//! The queue of commands and events for the active controller.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_metadata::{
    BrokerDisks, BrokerTraffic, Command, CommandResponse, NodeCommand, PartitionLogEnd, ReplicaReport,
};
use highwater_proto::v1;
use highwater_types::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, MetadataVersion, TopicPartition};
use tokio::sync::{mpsc, oneshot};

use super::sessions::ConnectionId;

/// The most commands that may wait. Further ones are rejected immediately, which is better than a response that comes
/// too late.
const QUEUE_LENGTH: usize = 4096;

/// The result of a command that was committed and applied.
#[derive(Debug, Clone)]
pub(crate) struct AppliedCommand {
    pub response: CommandResponse,
    /// The first version of the metadata that has the command's effect.
    pub version: MetadataVersion,
}

/// A command for the active controller, with the caller that waits for its result.
pub(crate) struct Proposal {
    pub command: Command,
    /// `None` for the active controller's own commands, for which nobody waits.
    reply: Option<oneshot::Sender<Result<AppliedCommand, v1::Error>>>,
}

impl Proposal {
    pub(crate) fn internal(command: impl Into<Command>) -> Self {
        Self { command: command.into(), reply: None }
    }

    /// Returns whether a caller waits for the result.
    pub(crate) fn is_awaited(&self) -> bool {
        self.reply.is_some()
    }

    /// Returns whether this has the log ends of a heartbeat. They can be dropped, because the next one repeats them.
    pub(crate) fn is_log_end_report(&self) -> bool {
        !self.is_awaited() && matches!(self.command, Command::Node(NodeCommand::ReportLogEnds { .. }))
    }

    pub(crate) fn respond(self, result: Result<AppliedCommand, v1::Error>) {
        match self.reply {
            // If the caller does not wait any more, its result is dropped.
            Some(reply) => _ = reply.send(result),
            None => {
                if let Err(error) = result {
                    tracing::debug!(reason = error.message, "a command of the active controller itself was rejected");
                }
            }
        }
    }

    pub(crate) fn reject(self, error: v1::Error) {
        self.respond(Err(error));
    }
}

/// The content of a broker's heartbeat.
#[derive(Debug, Clone, Default)]
pub(crate) struct Heartbeat {
    pub metadata_version: MetadataVersion,
    pub wants_shutdown: bool,
    /// The replication factor that the broker asks for internal topics. 0: not stated.
    pub internal_replication_factor: u32,
    pub log_ends: Vec<PartitionLogEnd>,
    /// The replicas that the broker can't serve, or that may lack records.
    pub replicas: Vec<(TopicPartition, ReplicaReport)>,
    /// The leaders that the broker can't fetch from.
    pub unreachable: BTreeSet<BrokerId>,
    /// The brokers that have not responded to the broker's last ping.
    pub unanswered_pings: BTreeSet<BrokerId>,
    /// Partitions that the broker should lead but does not, because its log has a later leader epoch than the
    /// metadata. Contains the epochs of the logs.
    pub later_epochs: Vec<(TopicPartition, LeaderEpoch)>,
    /// `None`: as the broker has stated them before.
    pub disks: Option<BrokerDisks>,
    /// `None`: as the broker has stated it before.
    pub traffic: Option<BrokerTraffic>,
}

/// An event of a broker's stream.
#[derive(Debug)]
pub(crate) enum SessionEvent {
    Opened { broker: BrokerId, broker_epoch: BrokerEpoch, connection: ConnectionId, version: MetadataVersion },
    Heartbeat { broker: BrokerId, connection: ConnectionId, heartbeat: Box<Heartbeat> },
    Closed { broker: BrokerId, connection: ConnectionId },
}

/// Hands commands and events to the active controller. Clones share one queue.
#[derive(Clone)]
pub(crate) struct Proposals {
    commands: mpsc::Sender<Proposal>,
    events: mpsc::UnboundedSender<SessionEvent>,
}

impl Proposals {
    pub(crate) fn new() -> (Self, mpsc::Receiver<Proposal>, mpsc::UnboundedReceiver<SessionEvent>) {
        let (commands, command_queue) = mpsc::channel(QUEUE_LENGTH);
        // This queue has no limit, because no event may be lost. The number of brokers and their heartbeat
        // interval keep it short.
        let (events, event_queue) = mpsc::unbounded_channel();
        (Self { commands, events }, command_queue, event_queue)
    }

    /// Sends a command to the active controller and waits until it is applied. Fails if it is rejected, or if
    /// there is no result within `deadline`.
    pub(crate) async fn submit(&self, command: Command, deadline: Duration) -> Result<AppliedCommand, v1::Error> {
        let (reply, result) = oneshot::channel();
        let proposal = Proposal { command, reply: Some(reply) };
        self.commands.try_send(proposal).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => v1::Error::new(
                ErrorCode::Throttled,
                format!("{QUEUE_LENGTH} commands are already queued at the active controller; try again"),
            ),
            mpsc::error::TrySendError::Closed(_) => stopping(),
        })?;
        match tokio::time::timeout(deadline, result).await {
            Ok(Ok(result)) => result,
            // The command was taken from the queue, and its result was never sent. So it may have been
            // committed.
            Ok(Err(_)) => Err(outcome_unknown("the controller stopped meanwhile")),
            Err(_) => Err(outcome_unknown(&format!("there was no response within {deadline:?}"))),
        }
    }

    pub(crate) fn send_event(&self, event: SessionEvent) {
        // A controller that has stopped needs no events.
        let _ = self.events.send(event);
    }
}

fn stopping() -> v1::Error {
    v1::Error::new(ErrorCode::ControllerNotAvailable, "this controller is stopping; try another one")
}

pub(crate) fn outcome_unknown(why: &str) -> v1::Error {
    v1::Error::new(ErrorCode::RequestTimedOut, format!("the command may or may not have taken effect: {why}"))
}

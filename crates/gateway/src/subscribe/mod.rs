//! The call `Subscribe`: each stream is a member of a consumer group.
//!
//! One task polls the group's consumer and sends records to the client (`hand_out`). One checks that the client is
//! alive and authorized. One reads the client's requests. One carries out its [`commits`], which may be
//! [`transactions`]. Partitions are assigned and revoked within a poll. The tasks share the [`session`].

mod commits;
mod delivered;
mod hand_out;
mod owned;
mod requests;
mod session;
#[cfg(test)]
mod tests;
mod transactions;

pub(crate) use requests::subscribe;

use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::time::Duration;

use highwater_client::{
    Client, DeletedOffsets, ErrorCode, GroupCommitter, PartitionId, RebalanceListener, TopicName, async_trait,
};
use highwater_proto::v1;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use v1::AssignmentChangeKind as Kind;
use v1::subscribe_response::Response;

use crate::caller::Caller;
use crate::responses::Responses;
use crate::subscribe::commits::CommitQueue;
use crate::subscribe::session::SubscriberSession;
use crate::subscribe::transactions::Transactions;

/// The state that the tasks of one stream share.
pub(crate) struct SubscribedStream {
    client: Client,
    caller: Caller,
    /// The id of the group.
    group: String,
    session: Mutex<SubscriberSession>,
    committer: GroupCommitter,
    /// The unfinished commits. Lock this queue before the session.
    commits: watch::Sender<CommitQueue>,
    transactions: Transactions,
    /// Held from the choice of a commit's offsets until its result.
    committing: tokio::sync::Mutex<()>,
    /// Notified when the client's credit grows, and when it commits or releases. Only the polling task waits for it.
    client_progress: Notify,
    /// The time for which the stream has waited for the client's next request.
    waited: Mutex<Duration>,
    /// Cancelled when the stream is over. The member then leaves its group, and waits for nobody.
    closing: CancellationToken,
    /// Cancelled when the stream takes no more commits, and those that it has taken are done.
    commits_done: CancellationToken,
    /// The error that ended the stream; `None` if the client has ended it.
    failure: Mutex<Option<v1::Error>>,
    responses: Responses<v1::SubscribeResponse>,
    member_id: String,
    processing_timeout: Duration,
    reports_stalls: bool,
}

impl SubscribedStream {
    /// Fails if the client may no longer be a member of its group, or may not read one of the topics.
    fn check_permissions<'a>(&self, topics: impl IntoIterator<Item = &'a str>) -> Result<(), v1::Error> {
        self.caller.check_member(&self.group, topics)
    }

    /// Fails if the client has lost a permission, or if its pattern matches a topic that it may see and not read.
    fn check_assigned_topics(&self) -> Result<(), v1::Error> {
        let topics = self.lock().topics();
        self.check_permissions(topics.iter().map(TopicName::as_str))
    }

    fn lock(&self) -> MutexGuard<'_, SubscriberSession> {
        self.session.lock()
    }

    fn fail(&self, error: v1::Error) {
        self.failure.lock().get_or_insert(error);
        self.closing.cancel();
    }

    fn failure(&self) -> Option<v1::Error> {
        self.failure.lock().take()
    }

    fn message(&self, response: Option<Response>) -> v1::SubscribeResponse {
        let resume_token = match self.transactions.name() {
            Some(name) => format!("{} {name}", self.member_id),
            None => self.member_id.clone(),
        };
        v1::SubscribeResponse { response, resume_token: resume_token.into(), deleted: Vec::new() }
    }

    async fn send(&self, response: Response) {
        self.send_message(self.message(Some(response))).await;
    }

    /// Tells the client which offsets were deleted before it read them.
    async fn report_deleted(&self, deleted: Vec<DeletedOffsets>) {
        let to_wire = |deleted: DeletedOffsets| v1::DeletedOffsets {
            topic: deleted.topic.to_string(),
            partition: deleted.partition.get(),
            start_offset: deleted.start.get(),
            end_offset: deleted.end.get(),
        };
        if !deleted.is_empty() {
            let deleted = deleted.into_iter().map(to_wire).collect();
            self.send_message(v1::SubscribeResponse { deleted, ..self.message(None) }).await;
        }
    }

    /// Sends a response. A client that reads none for the processing timeout holds up its group, so its stream fails.
    async fn send_message(&self, message: v1::SubscribeResponse) {
        let sent = timeout(self.processing_timeout, self.responses.send(message)).await;
        if sent.is_err() {
            self.fail(self.timed_out("has read no response"));
        }
    }

    fn timed_out(&self, what: &str) -> v1::Error {
        let message = format!(
            "the client {what} for {:?}, so its partitions go to other members; commit more often, or raise \
             processing_timeout_ms",
            self.processing_timeout
        );
        v1::Error::new(ErrorCode::RequestTimedOut, message)
    }
}

fn change(change_id: u64, kind: Kind, of: &[(TopicName, PartitionId)]) -> v1::AssignmentChange {
    let named = |(topic, partition): &(TopicName, PartitionId)| v1::NamedPartition {
        topic: topic.to_string(),
        partition: partition.get(),
    };
    v1::AssignmentChange {
        change_id,
        kind: kind.into(),
        partitions: of.iter().map(named).collect(),
        ..Default::default()
    }
}

/// Tells the client which partitions are assigned to it, and which are taken away.
struct AssignmentListener(Arc<SubscribedStream>);

#[async_trait]
impl RebalanceListener for AssignmentListener {
    async fn assigned(&mut self, partitions: &[(TopicName, PartitionId)], _: &GroupCommitter) {
        let change = change(self.0.lock().next_change(), Kind::Assigned, partitions);
        self.0.send(Response::Change(change)).await;
    }

    async fn revoked(&mut self, partitions: &[(TopicName, PartitionId)], _: &GroupCommitter) {
        let stream = &*self.0;
        let hand_over = async {
            let change_id = stream.lock().next_change();
            let awaits_release = stream.lock().has_uncommitted(partitions);
            let change = change(change_id, Kind::Revoked, partitions);
            let released = async {
                while !stream.lock().is_released(change_id, partitions) {
                    stream.client_progress.notified().await;
                }
            };
            let told = stream.send(Response::Change(v1::AssignmentChange { awaits_release, ..change }));
            let _ = tokio::join!(biased; told, timeout(stream.processing_timeout, released));
            stream.give_up(partitions).await;
        };
        // A client that is gone is not told, and not waited for. Its partitions stay in the session, so that a commit
        // which still waits covers them.
        stream.closing.run_until_cancelled(hand_over).await;
    }

    async fn lost(&mut self, partitions: &[(TopicName, PartitionId)]) {
        // The stream ends only after the poll, whose error may say more.
        self.0.lock().lose(partitions);
    }
}

//! The call `Subscribe`: each stream is a member of a consumer group.
//!
//! A stream has three tasks. One polls the group's consumer and sends records to the client (`hand_out`). One reads
//! the client's requests. One carries out commits and releases, in the client's order. Partitions are
//! assigned and revoked within a poll. The tasks share the [`session`].

mod delivered;
mod hand_out;
mod requests;
mod session;
#[cfg(test)]
mod tests;

pub(crate) use requests::subscribe;

use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::time::Duration;

use highwater_client::{Client, ErrorCode, GroupCommitter, PartitionId, RebalanceListener, TopicName, async_trait};
use highwater_proto::v1;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use v1::AssignmentChangeKind as Kind;
use v1::subscribe_response::Response;

use crate::responses::Responses;
use crate::subscribe::session::SubscriberSession;
use crate::thin_client::ThinClient;

/// The state that the tasks of one stream share.
pub(crate) struct SubscribedStream {
    client: Client,
    thin_client: ThinClient,
    /// The id of the group.
    group: String,
    session: Mutex<SubscriberSession>,
    /// Notified when the client grants credit.
    credit_granted: Notify,
    /// Notified when the client releases revoked partitions.
    released: Notify,
    /// Cancelled when the stream is over. The member then leaves its group, and waits for nobody.
    closing: CancellationToken,
    /// Cancelled when the stream takes no more commits, and those that it has taken are done.
    commits_done: CancellationToken,
    /// The error that ended the stream; `None` if the client has ended it.
    failure: Mutex<Option<v1::Error>>,
    responses: Responses<v1::SubscribeResponse>,
    release_wait: Duration,
    reports_stalls: bool,
}

impl SubscribedStream {
    /// Fails if the client may no longer be a member of its group, or may not read one of the topics.
    fn check_permissions<'a>(&self, topics: impl IntoIterator<Item = &'a str>) -> Result<(), v1::Error> {
        self.thin_client.check_member(&self.group, topics)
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

    /// Sends a response. A client that reads no response for `release_wait` holds up its group, so its stream is
    /// closed.
    async fn send(&self, response: Response) {
        let response = v1::SubscribeResponse { response: Some(response) };
        let sent = timeout(self.release_wait, self.responses.send(response)).await;
        if !matches!(sent, Ok(Ok(()))) {
            let message = format!("the client took no response for {:?}, and held its group up", self.release_wait);
            self.fail(v1::Error::new(ErrorCode::RequestTimedOut, message));
        }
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
    async fn assigned(&mut self, partitions: &[(TopicName, PartitionId)], member: &GroupCommitter) {
        let change = change(self.0.lock().next_change(), Kind::Assigned, partitions);
        self.0.send(Response::Change(v1::AssignmentChange { member_id: member.metadata().member_id, ..change })).await;
    }

    async fn revoked(&mut self, partitions: &[(TopicName, PartitionId)], _: &GroupCommitter) {
        let stream = &*self.0;
        // A client that is gone is not told, and not waited for. Its positions stay, so that a commit which still
        // waits is not confirmed without them.
        if !stream.closing.is_cancelled() {
            let (change_id, awaits_release) = stream.lock().begin_revocation(partitions);
            let change = change(change_id, Kind::Revoked, partitions);
            stream.send(Response::Change(v1::AssignmentChange { awaits_release, ..change })).await;
            let released = async {
                while !stream.lock().is_released() {
                    stream.released.notified().await;
                }
            };
            tokio::select! {
                biased;
                () = stream.closing.cancelled() => return,
                _ = timeout(stream.release_wait, released) => {}
            }
            stream.lock().remove(partitions);
        }
    }

    async fn lost(&mut self, partitions: &[(TopicName, PartitionId)]) {
        let change_id = {
            let mut session = self.0.lock();
            let change_id = session.next_change();
            session.remove(partitions);
            change_id
        };
        self.0.send(Response::Change(change(change_id, Kind::Lost, partitions))).await;
    }
}

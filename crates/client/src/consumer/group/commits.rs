//! Commits of a member: by itself (auto commit), or when the application asks for it.
//!
//! **Invariant**: a member's commits are sent one at a time, in the order in which they were asked for. Each runs in a
//! task of its own. So a commit whose caller is dropped still ends, and does not overtake a later one.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_types::{LeaderEpoch, Offset, Outcome, TopicPartition};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::shared::GroupShared;
use super::{GroupConsumer, OffsetToCommit};
use crate::consumer::Position;
use crate::deadline::from_now;
use crate::{CommitError, ErrorCode};

/// The order of a member's commits, and the last one of each partition.
#[derive(Default)]
pub(crate) struct CommitQueue {
    state: Mutex<QueueState>,
    /// The number of the last commit that has ended.
    ended: watch::Sender<u64>,
}

#[derive(Default)]
struct QueueState {
    last_number: u64,
    partitions: BTreeMap<TopicPartition, LastCommit>,
    /// The offset that was not in the log, and the position to which the reset policy has moved it.
    resets: BTreeMap<TopicPartition, (Offset, Position)>,
}

#[derive(Clone, Copy)]
struct LastCommit {
    position: Position,
    /// The number of the commit, until it has succeeded.
    unconfirmed: Option<u64>,
}

impl CommitQueue {
    /// Notes the committed position at which the member begins a partition.
    pub fn set_committed(&self, id: TopicPartition, position: Position) {
        self.state.lock().partitions.insert(id, LastCommit { position, unconfirmed: None });
    }

    /// Notes a reset. Example: the records below 60 are deleted, and the member goes on at 60. If a late commit of 10
    /// were stored, the next owner would reset again, and skip the records that were written since. So 60 is committed
    /// instead.
    pub fn set_reset(&self, id: TopicPartition, from: Offset, to: Position) {
        self.state.lock().resets.insert(id, (from, to));
    }

    /// Forgets a partition that is gone, or in which the application has chosen another position.
    pub fn forget(&self, id: TopicPartition) {
        let mut state = self.state.lock();
        state.partitions.remove(&id);
        state.resets.remove(&id);
    }

    pub fn last_offset(&self, id: TopicPartition) -> Option<Offset> {
        self.state.lock().partitions.get(&id).map(|last| last.position.offset)
    }

    pub fn last_number(&self) -> u64 {
        self.state.lock().last_number
    }

    /// Waits until the commit with this number, and all before it, have ended.
    pub async fn wait_for(&self, number: u64) {
        // This can't fail, because `self` has the sender.
        let _ = self.ended.subscribe().wait_for(|ended| *ended >= number).await;
    }

    fn enqueue(&self, offsets: &mut [OffsetToCommit]) -> u64 {
        let mut state = self.state.lock();
        state.last_number += 1;
        let unconfirmed = Some(state.last_number);
        for offset in offsets {
            let id = offset.id();
            let at = offset.position;
            let reset =
                state.resets.get(&id).filter(|(from, to)| at.offset <= *from && *from < to.offset).map(|(_, to)| to);
            // A repeated commit without a leader epoch must not erase the one that shows a truncation.
            let last = state.partitions.get(&id).map(|last| &last.position);
            let repeated = last.filter(|last| at.offset == last.offset && at.leader_epoch == LeaderEpoch::NONE);
            offset.position = *reset.or(repeated).unwrap_or(&at);
            state.partitions.insert(offset.id(), LastCommit { position: offset.position, unconfirmed });
        }
        state.last_number
    }

    fn confirm(&self, number: u64) {
        for last in self.state.lock().partitions.values_mut() {
            last.unconfirmed.take_if(|unconfirmed| *unconfirmed == number);
        }
    }
}

/// A commit in the queue. Dropping it lets the next one begin.
struct QueuedCommit {
    group: Arc<GroupShared>,
    number: u64,
}

impl Drop for QueuedCommit {
    fn drop(&mut self) {
        self.group.commits.ended.send_modify(|ended| *ended = self.number.max(*ended));
    }
}

impl GroupShared {
    /// Commits offsets after the earlier commits. Ends early if the member loses its partitions: the application must
    /// hear of that before another member reads them.
    pub fn spawn_commit(
        self: &Arc<Self>,
        mut offsets: Vec<OffsetToCommit>,
        deadline: Instant,
    ) -> JoinHandle<Result<(), CommitError>> {
        let queued = QueuedCommit { group: Arc::clone(self), number: self.commits.enqueue(&mut offsets) };
        let losses = self.watch_losses();
        tokio::spawn(async move {
            let group = &queued.group;
            let number = queued.number;
            group.commits.wait_for(number - 1).await;
            if deadline <= Instant::now() {
                return Err(CommitError::timed_out_in_queue(&group.config.group_id));
            }
            let committed = losses.run_unless_lost(group.commit_as_member(&offsets, deadline)).await;
            committed.unwrap_or_else(|| Err(CommitError::partitions_lost(&group.config.group_id, Outcome::Unknown)))?;
            group.commits.confirm(number);
            drop(queued);
            Ok(())
        })
    }

    /// Commits offsets like [`spawn_commit`](Self::spawn_commit), and waits for the result.
    pub async fn commit(self: &Arc<Self>, offsets: Vec<OffsetToCommit>, deadline: Instant) -> Result<(), CommitError> {
        let ended = self.spawn_commit(offsets, deadline).await;
        ended.unwrap_or_else(|_| Err(CommitError::ended_early(&self.config.group_id)))
    }

    /// Waits for the commits up to this number, but no longer than a revocation may take.
    pub async fn finish_commits(&self, number: u64) {
        // After a timeout, the next owner reads some records again.
        let _ = timeout_at(self.revocation_deadline(), self.commits.wait_for(number)).await;
    }
}

impl GroupConsumer {
    /// Returns the positions that are not committed yet: for each partition, the next record that was not returned.
    /// Without `with_last`, the records that the last poll returned do not count as processed.
    pub(super) fn uncommitted_offsets(&self, with_last: bool) -> Vec<OffsetToCommit> {
        let mut offsets = Vec::new();
        for (id, topic, mut at) in self.inner.positions() {
            let last = self.group.commits.state.lock().partitions.get(&id).copied();
            if let Some(before) = self.inner.before_last_poll.get(&id).filter(|_| !with_last) {
                // If the application has committed a later position itself, that one stays.
                at = last.map(|last| last.position).filter(|last| last.offset > before.offset).unwrap_or(*before);
            }
            if last.is_none_or(|last| last.unconfirmed.is_some() || last.position.offset != at.offset) {
                offsets.push(OffsetToCommit::new(id, &topic, at));
            }
        }
        offsets
    }

    /// Starts an auto commit if it is due and the earlier commits have ended.
    pub(super) fn auto_commit_if_due(&mut self) {
        if !self.group.config.auto_commit || Instant::now() < self.next_auto_commit {
            return;
        }
        self.next_auto_commit = from_now(self.group.config.auto_commit_interval);
        if self.group.commits.last_number() == *self.group.commits.ended.borrow() {
            self.auto_commit(self.uncommitted_offsets(true), self.group.request_deadline());
        }
    }

    /// Starts a commit whose failure is only logged.
    pub(super) fn auto_commit(&self, offsets: Vec<OffsetToCommit>, deadline: Instant) {
        if offsets.is_empty() {
            return;
        }
        let commit = self.group.spawn_commit(offsets, deadline);
        tokio::spawn(async move {
            if let Ok(Err(error)) = commit.await
                && error.code != ErrorCode::UnknownMemberId
            {
                tracing::warn!(%error,
                    "an auto commit failed; unless a later one succeeds, the next owner reads some records again");
            }
        });
    }
}

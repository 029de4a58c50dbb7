//! A consumer that is a member of a group: the group's coordinator assigns the partitions to it.
//!
//! `membership` decides what to send, and which partitions to give up and to take. A background task (`heartbeat`)
//! sends it. The application's own polls make the changes, between two batches of records:
//! 1. The positions after the records that were returned are committed.
//! 2. The listener is told.
//! 3. The partition is given up.
//! 4. The coordinator is told.
//!
//! So no record of a partition is returned after it was given up, and no partition is given up before its position is
//! committed.

mod commits;
mod config;
mod heartbeat;
mod listener;
pub(crate) mod membership;
pub(crate) mod offsets;
mod rebalance;
pub(crate) mod shared;
mod starts;

pub use config::{Assignor, GroupConfig, Subscription};
pub use listener::{NoListener, RebalanceListener};
pub use offsets::{CommittedOffset, OffsetToCommit};

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::Stream;
use highwater_types::{MemberEpoch, PartitionId, TopicName};
use tokio::task::JoinHandle;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use crate::client::ClientInner;
use crate::consumer::group::membership::Partitions;
use crate::consumer::group::rebalance::RebalanceProgress;
use crate::consumer::group::shared::GroupShared;
use crate::consumer::{
    Consumer, ConsumerConfig, ConsumerRecord, DeletedOffsets, OffsetReset, PartitionProgress, PollLimit, Position,
    StalledPartition, StartAt,
};
use crate::deadline::from_now;
use crate::producer::PartitionNumber;
use crate::{CommitError, ConsumeError, InvalidSetting};

/// A member of a consumer group: reads the partitions that the group's coordinator assigns to it.
///
/// - The consumer joins the group, sends heartbeats, and joins again after it was fenced, all by itself. Partitions are
///   assigned and taken away only within [`poll`](Self::poll) and the other methods that return records. A
///   [`RebalanceListener`] is told.
/// - Reading begins at the group's committed offset. Without one, the [reset policy](GroupConfig::offset_reset)
///   decides. If the log was truncated below the committed offset, the consumer [reports](ConsumeError::LogTruncated)
///   that, and does not reset silently.
/// - Each record is returned at least once: after a failure, the next owner of a partition begins at the last committed
///   offset.
/// - A partition whose start can't be found, for example without a leader, is [stalled](Self::stalled). The member
///   takes it later, and reads the others meanwhile.
/// - Commits are sent one at a time, in the order of the calls.
/// - [`close`](Self::close) the consumer, so that other members get its partitions immediately. A consumer that is
///   dropped leaves the group too, but does not commit.
pub struct GroupConsumer {
    inner: Consumer,
    group: Arc<GroupShared>,
    listener: Box<dyn RebalanceListener>,
    /// The task that sends the heartbeats, and leaves the group in the end.
    heartbeats: JoinHandle<()>,
    /// When the next auto commit is due.
    next_auto_commit: Instant,
    rebalance: RebalanceProgress,
}

/// Commits offsets on behalf of one group member, from any task. Cloning is cheap.
#[derive(Clone)]
pub struct GroupCommitter {
    group: Arc<GroupShared>,
}

/// Identifies a member at one moment, for a commit within a transaction. The commit is rejected if the member's
/// partitions have gone to another member since (KIP-447).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMetadata {
    /// The group's id.
    pub group_id: String,
    /// The member's id. If it is empty, the membership is not checked.
    pub member_id: String,
    /// The member's epoch, which shows whether it has lost partitions since.
    pub member_epoch: MemberEpoch,
    /// The name of a static member.
    pub instance_id: Option<String>,
}

impl GroupCommitter {
    /// Commits these offsets, and waits for the result. Fails if the member was fenced, or if the coordinator does not
    /// respond within the client's request timeout.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped after its first poll, the commit goes on in the background, and only its result is
    /// lost. Later commits wait for it.
    pub async fn commit(&self, offsets: &[OffsetToCommit]) -> Result<(), CommitError> {
        self.group.commit(offsets.to_vec(), self.group.request_deadline()).await
    }

    /// Returns the member as it is now.
    pub fn metadata(&self) -> GroupMetadata {
        let who = self.group.commit_identity();
        GroupMetadata {
            group_id: who.group,
            member_id: who.member,
            member_epoch: MemberEpoch::new(who.epoch),
            instance_id: Some(who.instance).filter(|instance| !instance.is_empty()),
        }
    }

    /// Returns the [`metadata`](Self::metadata), unless the member has left or has ever lost partitions. A later epoch
    /// of such a member would let it commit records that another one has processed meanwhile.
    #[doc(hidden)]
    pub fn metadata_unless_lost(&self) -> Option<GroupMetadata> {
        // The order matters: a loss after this line makes the epoch stale.
        let metadata = self.metadata();
        (metadata.member_epoch.get() > 0 && self.group.lock().losses() == 0).then_some(metadata)
    }
}

impl Drop for GroupConsumer {
    fn drop(&mut self) {
        self.group.done.send_replace(true);
    }
}

impl GroupConsumer {
    pub(crate) fn new(client: Arc<ClientInner>, config: GroupConfig) -> Result<Self, InvalidSetting> {
        config.check()?;
        let offset_reset = match config.offset_reset {
            OffsetReset::Earliest => OffsetReset::Earliest,
            // The member makes the resets that depend on the current time, because it has to commit them.
            OffsetReset::Error | OffsetReset::Latest | OffsetReset::ByDuration(_) => OffsetReset::Error,
        };
        let fetching = ConsumerConfig { offset_reset, ..config.consumer.clone() };
        let inner = Consumer::new(Arc::clone(&client), fetching);
        let group = Arc::new(GroupShared::new(client, config));
        let heartbeats = tokio::spawn(heartbeat::run(Arc::clone(&group)));
        let next_auto_commit = from_now(group.config.auto_commit_interval);
        Ok(Self {
            inner,
            group,
            listener: Box::new(NoListener),
            heartbeats,
            next_auto_commit,
            rebalance: RebalanceProgress::default(),
        })
    }

    /// Joins the group and subscribes to these topics, or changes the subscription. Returns immediately: the partitions
    /// are assigned during the polls that follow.
    pub fn subscribe(&mut self, subscription: impl Into<Subscription>) {
        self.group.lock().subscribe(subscription.into().into_wire(), Instant::now());
        self.group.wake.notify_one();
    }

    /// Subscribes like [`subscribe`](Self::subscribe), and replaces the listener.
    pub fn subscribe_with(&mut self, subscription: impl Into<Subscription>, listener: impl RebalanceListener) {
        self.listener = Box::new(listener);
        self.subscribe(subscription);
    }

    /// Returns records as soon as there are some. Returns none if there are none within `wait`, or a little later if a
    /// rebalance takes longer.
    ///
    /// The records of the previous poll count as processed from now on.
    ///
    /// Fails if a partition can't be read any further, or if the group's coordinator rejects this member. Other
    /// partitions go on with the next poll.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, no record is lost, and the next poll continues a
    /// rebalance. It repeats an interrupted call of the [listener](RebalanceListener). The records of the previous poll
    /// count as processed all the same.
    pub async fn poll(&mut self, wait: Duration) -> Result<Vec<ConsumerRecord>, ConsumeError> {
        self.poll_at_most(wait, PollLimit::records(self.group.config.consumer.poll_records_max)).await
    }

    /// Does the same as [`poll`](Self::poll), with this limit instead of `poll_records_max`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, like [`poll`](Self::poll).
    pub async fn poll_at_most(
        &mut self,
        wait: Duration,
        limit: PollLimit,
    ) -> Result<Vec<ConsumerRecord>, ConsumeError> {
        self.wait_for_records(from_now(wait), limit).await
    }

    /// Returns the next record, and waits for it without a limit. All records that were returned before count as
    /// processed from now on.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, like [`poll`](Self::poll).
    pub async fn next(&mut self) -> Result<ConsumerRecord, ConsumeError> {
        loop {
            if let Some(record) = self.poll_at_most(Duration::from_secs(60), PollLimit::records(1)).await?.pop() {
                return Ok(record);
            }
        }
    }

    /// Returns an endless stream of records, like repeated calls of [`next`](Self::next). An error does not end the
    /// stream.
    ///
    /// # Cancel safety
    ///
    /// Dropping the stream loses no record. Do not keep a stream whose `next` was cancelled without polling it again:
    /// it counts as a running poll, and holds up a rebalance.
    pub fn stream(&mut self) -> impl Stream<Item = Result<ConsumerRecord, ConsumeError>> + Send + '_ {
        futures::stream::unfold(self, |consumer| async move {
            let next = consumer.next().await;
            Some((next, consumer))
        })
    }

    /// Commits the position of every partition, after all records that were returned so far, and waits for the result.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped after its first poll, the commit goes on in the background, and only its result is
    /// lost. Later commits wait for it.
    pub async fn commit(&mut self) -> Result<(), CommitError> {
        let offsets = self.uncommitted_offsets(true);
        self.group.commit(offsets, self.group.request_deadline()).await
    }

    /// Commits these offsets, and waits for the result.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped after its first poll, the commit goes on in the background, and only its result is
    /// lost. Later commits wait for it.
    pub async fn commit_sync(&mut self, offsets: &[OffsetToCommit]) -> Result<(), CommitError> {
        self.committer().commit(offsets).await
    }

    /// Commits these offsets in the background. The handle resolves to the result. Dropping it does not stop the
    /// commit.
    pub fn commit_async(&mut self, offsets: Vec<OffsetToCommit>) -> JoinHandle<Result<(), CommitError>> {
        self.group.spawn_commit(offsets, self.group.request_deadline())
    }

    /// Returns a handle that commits offsets from other tasks.
    pub fn committer(&self) -> GroupCommitter {
        GroupCommitter { group: Arc::clone(&self.group) }
    }

    /// Returns what identifies this member now, for [`Transaction::send_offsets`](crate::Transaction::send_offsets).
    pub fn group_metadata(&self) -> GroupMetadata {
        self.committer().metadata()
    }

    /// Fetches the group's committed offsets for these partitions. Partitions without a committed offset are left out.
    /// Fails with `UnknownTopic` if a topic does not exist, or the user may not see it.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. It changes nothing.
    pub fn committed(
        &self,
        partitions: &[(TopicName, PartitionId)],
    ) -> impl Future<Output = Result<Vec<CommittedOffset>, crate::AdminError>> + Send + 'static {
        let group = Arc::clone(&self.group);
        let partitions = partitions.to_vec();
        async move { group.fetch_offsets(partitions).await }
    }

    /// Returns the partitions of this member, as of the last poll.
    pub fn assignment(&self) -> Vec<(TopicName, PartitionId)> {
        self.inner.assignment()
    }

    /// Returns the partitions of this member that make no progress, like [`Consumer::stalled`]. Includes those whose
    /// start was not found yet.
    pub fn stalled(&self) -> Vec<StalledPartition> {
        self.inner.stalled().into_iter().chain(self.rebalance.starts.stalls.values().cloned()).collect()
    }

    /// Returns the offsets that were deleted before this member read them, like [`Consumer::take_deleted_offsets`].
    pub fn take_deleted_offsets(&mut self) -> Vec<DeletedOffsets> {
        self.inner.take_deleted_offsets()
    }

    /// Returns why this member may lack partitions: the last heartbeat has failed, or a subscribed topic does not
    /// exist. The member keeps trying.
    pub fn assignment_error(&self) -> Option<crate::AdminError> {
        self.group.assignment_error.lock().clone()
    }

    /// Returns the position of the next record in a partition. `None` if the partition does not belong to this member.
    pub fn position(&self, topic: &str, partition: impl Into<PartitionNumber>) -> Option<Position> {
        self.inner.position(topic, partition)
    }

    /// Returns the progress in each of this member's partitions, in the order of the ids.
    pub fn progress(&self) -> Vec<PartitionProgress> {
        let mut progress = self.inner.progress();
        for partition in &mut progress {
            partition.last_commit = self.group.commits.last_offset(partition.id);
        }
        progress
    }

    /// Changes the position in one of this member's partitions. A partition that stopped after an error is read again.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the position stays.
    pub async fn seek(
        &mut self,
        topic: &str,
        partition: impl Into<PartitionNumber>,
        at: impl Into<StartAt>,
    ) -> Result<(), ConsumeError> {
        let partition = partition.into().0;
        self.inner.seek(topic, partition, at).await?;
        let id = self.inner.assigned_id(topic, partition)?;
        self.rebalance.starts.cancel_reset(id, &self.group);
        self.group.commits.forget(id);
        Ok(())
    }

    /// Pauses one of this member's partitions: its records are neither fetched nor returned, but it stays assigned.
    pub fn pause(&mut self, topic: &str, partition: impl Into<PartitionNumber>) -> Result<(), ConsumeError> {
        self.inner.pause(topic, partition)
    }

    /// Resumes a paused partition, where it was.
    pub fn resume(&mut self, topic: &str, partition: impl Into<PartitionNumber>) -> Result<(), ConsumeError> {
        self.inner.resume(topic, partition)
    }

    /// Leaves the group, so that other members get the partitions immediately.
    ///
    /// With auto commit, the processed records are committed first. Those that the last poll returned do not count as
    /// processed, unless they were [committed](Self::commit). The listener is told that the partitions are revoked. The
    /// partitions of a static member stay reserved for it during the session timeout.
    ///
    /// # Cancel safety
    ///
    /// This method is not cancel safe. If the future is dropped, the member still leaves the group. But the last
    /// commits may fail, and the listener may not be told. The next owner then reads some records again.
    pub async fn close(mut self) -> Result<(), CommitError> {
        self.drop_lost_partitions().await;
        let mut result = Ok(());
        if self.group.config.auto_commit && self.group.lock().is_member() {
            let offsets = self.uncommitted_offsets(false);
            result = self.group.commit(offsets, self.group.revocation_deadline()).await;
        }
        let owned = self.group.lock().owned().clone();
        let names = self.partition_names(&owned);
        if !names.is_empty() {
            let committer = self.committer();
            self.listener.revoked(&names, &committer).await;
        }
        self.group.finish_commits(self.group.commits.last_number()).await;
        self.group.done.send_replace(true);
        // The task fails only if its runtime has ended, and then nothing is left to wait for.
        let _ = (&mut self.heartbeats).await;
        result
    }

    /// Waits for records until `deadline`, and makes the due changes of the assignment meanwhile.
    async fn wait_for_records(
        &mut self,
        deadline: Instant,
        limit: PollLimit,
    ) -> Result<Vec<ConsumerRecord>, ConsumeError> {
        let group = Arc::clone(&self.group);
        let _polling = group.polling();
        self.inner.before_last_poll.clear();
        loop {
            // Neither this loop nor an application that ignores errors may keep other tasks from running.
            consume_budget().await;
            let changed = group.changes.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if self.rebalance.is_open || self.rebalance.starts.is_active() || group.has_changes.load(Ordering::Acquire)
            {
                self.reconcile().await?;
            }
            self.auto_commit_if_due();
            let until = if group.config.auto_commit { deadline.min(self.next_auto_commit) } else { deadline };
            let polled = tokio::select! {
                biased;
                () = changed => continue,
                polled = self.inner.poll_until(until, limit) => polled,
            };
            match polled {
                Ok(records) if records.is_empty() && Instant::now() < deadline => {}
                Err(ConsumeError::OffsetOutOfRange { topic, partition, position, start, .. })
                    if group.config.offset_reset != OffsetReset::Error =>
                {
                    let id = self.inner.assigned_id(&topic, partition)?;
                    if position < start {
                        self.inner.shared.lock().deleted.get(&id).inspect(|deleted| deleted.log());
                    }
                    self.rebalance.starts.out_of_range.insert(id);
                }
                polled => return polled,
            }
        }
    }

    /// Returns the names of these partitions. Leaves out those that are not assigned.
    fn partition_names(&self, partitions: &Partitions) -> Vec<(TopicName, PartitionId)> {
        let assignment = self.inner.shared.lock();
        let read = assignment.iter().filter(|partition| partitions.contains(&partition.id));
        read.map(|partition| (partition.topic.clone(), partition.id.partition)).collect()
    }
}

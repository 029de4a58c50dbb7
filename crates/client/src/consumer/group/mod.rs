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

pub use config::{Assignor, GroupConfig, Subscription};
pub use listener::{NoListener, RebalanceListener};
pub use offsets::{CommittedOffset, OffsetToCommit};

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::Stream;
use highwater_types::{LeaderEpoch, MemberEpoch, PartitionId, TopicName, TopicPartition};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::client::ClientInner;
use crate::consumer::group::membership::Partitions;
use crate::consumer::group::rebalance::RebalanceProgress;
use crate::consumer::group::shared::GroupShared;
use crate::consumer::{Consumer, ConsumerConfig, ConsumerRecord, Position, StalledPartition, StartAt};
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
/// - [`close`](Self::close) the consumer, so that other members get its partitions at once. A consumer that is dropped
///   leaves the group too, but does not commit.
pub struct GroupConsumer {
    inner: Consumer,
    group: Arc<GroupShared>,
    listener: Box<dyn RebalanceListener>,
    /// Records that were taken from the inner consumer, and not returned yet.
    buffered: VecDeque<ConsumerRecord>,
    /// The positions before the records that the last poll returned. These records do not count as processed yet.
    last_returned: Vec<(TopicName, PartitionId, Position)>,
    /// The position that is known to be committed in each partition.
    committed: BTreeMap<TopicPartition, Position>,
    /// The commit in flight, with the positions in it.
    commit_in_flight: Option<(JoinHandle<Result<(), CommitError>>, commits::CommittedPositions)>,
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
    pub async fn commit(&self, offsets: &[OffsetToCommit]) -> Result<(), CommitError> {
        self.group.commit(offsets, self.group.request_deadline()).await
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
}

impl Drop for GroupConsumer {
    fn drop(&mut self) {
        self.group.done.send_replace(true);
    }
}

impl GroupConsumer {
    pub(crate) fn new(client: Arc<ClientInner>, config: GroupConfig) -> Result<Self, InvalidSetting> {
        config.check()?;
        let fetching = ConsumerConfig { offset_reset: config.offset_reset, ..config.consumer.clone() };
        let inner = Consumer::new(Arc::clone(&client), fetching);
        let group = Arc::new(GroupShared::new(client, config));
        tokio::spawn(heartbeat::run(Arc::clone(&group)));
        let next_auto_commit = from_now(group.config.auto_commit_interval);
        Ok(Self {
            inner,
            group,
            listener: Box::new(NoListener),
            buffered: VecDeque::new(),
            last_returned: Vec::new(),
            committed: BTreeMap::new(),
            commit_in_flight: None,
            next_auto_commit,
            rebalance: RebalanceProgress::default(),
        })
    }

    /// Joins the group and subscribes to these topics, or changes the subscription. Returns at once: the partitions are
    /// assigned during the polls that follow.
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
    /// partitions go on with the next poll. Dropping the future before it is ready loses no record.
    pub async fn poll(&mut self, wait: Duration) -> Result<Vec<ConsumerRecord>, ConsumeError> {
        let _polling = self.group.polling();
        self.last_returned.clear();
        if self.buffered.is_empty() {
            self.wait_for_records(Some(from_now(wait))).await?;
        } else {
            self.reconcile().await?;
            self.auto_commit_if_due();
        }
        let records = Vec::from(std::mem::take(&mut self.buffered));
        let mut last = None;
        for record in &records {
            // Records of a partition usually follow each other, so most need no search.
            if last != Some((&record.topic, record.partition)) {
                last = Some((&record.topic, record.partition));
                if !self.last_returned.iter().any(|(topic, at, _)| *at == record.partition && *topic == record.topic) {
                    self.last_returned.push(position_before(record));
                }
            }
        }
        Ok(records)
    }

    /// Returns the next record, and waits for it without a limit. All records that were returned before count as
    /// processed from now on. Dropping the future before it is ready loses no record.
    pub async fn next(&mut self) -> Result<ConsumerRecord, ConsumeError> {
        self.last_returned.clear();
        let has_changes = self.rebalance.is_open || self.group.has_changes.load(Ordering::Acquire);
        if self.buffered.is_empty() || has_changes {
            let _polling = self.group.polling();
            self.reconcile().await?;
            while self.buffered.is_empty() {
                self.wait_for_records(None).await?;
            }
        }
        self.group.note_poll();
        self.auto_commit_if_due();
        loop {
            if let Some(record) = self.buffered.pop_front() {
                self.last_returned.push(position_before(&record));
                return Ok(record);
            }
            self.wait_for_records(None).await?;
        }
    }

    /// Returns an endless stream of records, like repeated calls of [`next`](Self::next). An error does not end the
    /// stream.
    pub fn stream(&mut self) -> impl Stream<Item = Result<ConsumerRecord, ConsumeError>> + Send + '_ {
        futures::stream::unfold(self, |consumer| async move {
            let next = consumer.next().await;
            Some((next, consumer))
        })
    }

    /// Commits the position of every partition, after all records that were returned so far, and waits for the result.
    pub async fn commit(&mut self) -> Result<(), CommitError> {
        let positions = self.uncommitted_positions(true);
        self.commit_positions(positions, self.group.request_deadline()).await
    }

    /// Commits these offsets, and waits for the result.
    pub async fn commit_sync(&mut self, offsets: &[OffsetToCommit]) -> Result<(), CommitError> {
        self.committer().commit(offsets).await?;
        for offset in offsets {
            if let Some(id) = self.assigned_id(&offset.topic, offset.partition) {
                self.committed.insert(id, offset.position);
            }
        }
        Ok(())
    }

    /// Commits these offsets in the background. The handle resolves to the result. Dropping it does not stop the
    /// commit.
    pub fn commit_async(&mut self, offsets: Vec<OffsetToCommit>) -> JoinHandle<Result<(), CommitError>> {
        let committer = self.committer();
        tokio::spawn(async move { committer.commit(&offsets).await })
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
    pub fn committed(
        &self,
        partitions: &[(TopicName, PartitionId)],
    ) -> impl Future<Output = Result<Vec<CommittedOffset>, crate::AdminError>> + Send + 'static {
        let group = Arc::clone(&self.group);
        let image = group.client.image();
        let id = |(topic, partition): &(TopicName, PartitionId)| {
            image.topic(topic.as_str()).map(|topic| TopicPartition::new(topic.id, *partition))
        };
        let ids: Vec<_> = partitions.iter().filter_map(id).collect();
        async move {
            if ids.is_empty() {
                return Ok(Vec::new());
            }
            group.fetch_offsets(&ids, group.request_deadline()).await
        }
    }

    /// Returns the partitions of this member, as of the last poll.
    pub fn assignment(&self) -> Vec<(TopicName, PartitionId)> {
        self.inner.assignment()
    }

    /// Returns the partitions of this member that make no progress, like [`Consumer::stalled`].
    pub fn stalled(&self) -> Vec<StalledPartition> {
        self.inner.stalled()
    }

    /// Returns the position of the next record in a partition. `None` if the partition does not belong to this member.
    pub fn position(&self, topic: &str, partition: impl Into<PartitionNumber>) -> Option<Position> {
        let partition = partition.into().0;
        let waiting =
            self.buffered.iter().find(|record| record.partition == partition && record.topic.as_str() == topic);
        let at = self.inner.position(topic, partition)?;
        Some(waiting.map_or(at, |record| Position { offset: record.offset, leader_epoch: LeaderEpoch::NONE }))
    }

    /// Changes the position in one of this member's partitions. A partition that stopped after an error is read again.
    pub async fn seek(
        &mut self,
        topic: &str,
        partition: impl Into<PartitionNumber>,
        at: impl Into<StartAt>,
    ) -> Result<(), ConsumeError> {
        let partition = partition.into().0;
        self.inner.seek(topic, partition, at).await?;
        self.buffered.retain(|record| record.partition != partition || record.topic.as_str() != topic);
        self.last_returned.retain(|(name, at, _)| *at != partition || name.as_str() != topic);
        Ok(())
    }

    /// Pauses one of this member's partitions: its records are neither fetched nor returned, but it stays assigned.
    pub fn pause(&mut self, topic: &str, partition: impl Into<PartitionNumber>) -> Result<(), ConsumeError> {
        let partition = partition.into().0;
        self.inner.pause(topic, partition)?;
        // Drops the records that wait to be returned. They are fetched again after `resume`.
        let is_it = |record: &ConsumerRecord| record.partition == partition && record.topic.as_str() == topic;
        if let Some(first) = self.buffered.iter().find(|record| is_it(record)) {
            let at = Position { offset: first.offset, leader_epoch: LeaderEpoch::NONE };
            if let Some(id) = self.assigned_id(first.topic.as_str(), partition) {
                self.inner.shared.lock().seek(id, at);
            }
            self.buffered.retain(|record| !is_it(record));
        }
        Ok(())
    }

    /// Resumes a paused partition, where it was.
    pub fn resume(&mut self, topic: &str, partition: impl Into<PartitionNumber>) -> Result<(), ConsumeError> {
        self.inner.resume(topic, partition)
    }

    /// Leaves the group, so that other members get the partitions at once.
    ///
    /// With auto commit, the processed records are committed first. Those that the last poll returned do not count as
    /// processed, unless they were [committed](Self::commit). The listener is told that the partitions are revoked. The
    /// partitions of a static member stay reserved for it during the session timeout.
    pub async fn close(mut self) -> Result<(), CommitError> {
        self.drop_lost_partitions().await;
        let mut result = Ok(());
        if self.group.config.auto_commit && self.group.lock().is_member() {
            let positions = self.uncommitted_positions(false);
            result = self.commit_positions(positions, self.group.revocation_deadline()).await;
        }
        let owned = self.group.lock().owned().clone();
        let names = self.partition_names(&owned);
        if !names.is_empty() {
            let committer = self.committer();
            self.listener.revoked(&names, &committer).await;
        }
        heartbeat::leave_group(&self.group).await;
        result
    }

    /// Waits for records until `deadline`, and makes the due changes of the assignment meanwhile. `None` waits without
    /// a limit.
    async fn wait_for_records(&mut self, deadline: Option<Instant>) -> Result<(), ConsumeError> {
        let group = Arc::clone(&self.group);
        loop {
            let changed = group.changes.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            self.reconcile().await?;
            self.auto_commit_if_due();
            let mut until = deadline.unwrap_or_else(|| Instant::now() + Duration::from_secs(60));
            if group.config.auto_commit {
                until = until.min(self.next_auto_commit.max(Instant::now()));
            }
            let records = tokio::select! {
                biased;
                () = changed => continue,
                polled = self.inner.poll(until.saturating_duration_since(Instant::now())) => polled?,
            };
            if !records.is_empty() || deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                self.buffered = records.into();
                return Ok(());
            }
        }
    }

    /// Returns the id of an assigned partition.
    fn assigned_id(&self, topic: &str, partition: PartitionId) -> Option<TopicPartition> {
        self.inner.shared.lock().find(topic, partition).map(|found| found.id)
    }

    /// Returns the names of these partitions. Leaves out those that are not assigned.
    fn partition_names(&self, partitions: &Partitions) -> Vec<(TopicName, PartitionId)> {
        let assignment = self.inner.shared.lock();
        let read = assignment.iter().filter(|partition| partitions.contains(&partition.id));
        read.map(|partition| (partition.topic.clone(), partition.id.partition)).collect()
    }
}

/// Returns the position before this record, with its partition.
fn position_before(record: &ConsumerRecord) -> (TopicName, PartitionId, Position) {
    let at = Position { offset: record.offset, leader_epoch: LeaderEpoch::NONE };
    (record.topic.clone(), record.partition, at)
}

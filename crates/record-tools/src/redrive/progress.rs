//! Stores how far the dead letters of a queue are redriven, and lets one redrive run at a time.
//!
//! The progress is the committed offsets of the consumer group `QUEUE.redrive`. Every redrive joins that group as the
//! same static member (KIP-345). The coordinator admits only one at a time, and the others retry until it has left or
//! its session has expired. As different members they would each get some partitions of the dead-letter topic.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_client::{
    Admin, AdminError, Client, ConsumeError, GroupCommitter, GroupConfig, GroupConsumer, IsolationLevel, LeaderEpoch,
    Offset, OffsetToCommit, PartitionId, Position, TopicId,
};
use tokio::time::Instant;

use super::{POLL_WAIT, Redrive, RedriveError};
use crate::{OffsetRange, offset_ranges};

const INSTANCE_ID: &str = "redrive";
/// The longest time for which a redrive keeps the others waiting. After it, its commits are rejected.
const DURATION_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns the id of the consumer group whose offsets say how far a queue's dead letters are redriven.
pub fn redrive_group(queue: &str) -> String {
    format!("{queue}.redrive")
}

/// Returns the offsets of the dead-letter topic that the next redrive of a queue reads. If several queues share the
/// topic, their dead letters are among them.
pub async fn dead_letters_to_redrive(
    admin: &Admin,
    queue: &str,
    dead_letter_topic: &str,
) -> Result<BTreeMap<PartitionId, OffsetRange>, AdminError> {
    Ok(find_remaining(admin, queue, dead_letter_topic).await?.ranges)
}

/// The dead letters that no redrive has passed.
pub(super) struct Remaining {
    /// The dead letters that their topic still has.
    pub ranges: BTreeMap<PartitionId, OffsetRange>,
    /// The dead letters that were deleted. No range is empty.
    pub gaps: BTreeMap<PartitionId, OffsetRange>,
}

pub(super) async fn find_remaining(
    admin: &Admin,
    queue: &str,
    dead_letter_topic: &str,
) -> Result<Remaining, AdminError> {
    let committed = admin.group_offsets(&redrive_group(queue)).await?;
    let mut ranges = offset_ranges(admin, dead_letter_topic, &[], IsolationLevel::ReadUncommitted).await?;
    let before = |(partition, range): (&PartitionId, &OffsetRange)| {
        (*partition, OffsetRange { start: Offset::ZERO, end: range.start })
    };
    let mut gaps: BTreeMap<_, _> = ranges.iter().map(before).collect();
    for committed in committed.iter().filter(|committed| committed.topic.as_str() == dead_letter_topic) {
        let Some(range) = ranges.get_mut(&committed.partition) else { continue };
        let Position { offset, leader_epoch } = committed.position;
        // After a truncation, new dead letters have the offsets of those that were redriven.
        let epoch_end = admin.end_of_epoch(dead_letter_topic, committed.partition, leader_epoch).await?;
        let next = epoch_end.map_or(offset, |end| end.offset.min(offset));
        if next <= range.end {
            range.start = range.start.max(next);
            gaps.entry(committed.partition).and_modify(|gap| gap.start = next);
        }
    }
    gaps.retain(|_, gap| gap.start < gap.end);
    Ok(Remaining { ranges, gaps })
}

/// The exclusive right to store the progress of a queue's redrives.
pub(super) struct Progress {
    committer: GroupCommitter,
    topic: String,
    topic_id: TopicId,
}

impl Progress {
    /// Waits until no other redrive of the queue runs, for at most the timeout in `options`. The lock lasts
    /// until the returned member is closed.
    pub async fn lock(client: &Client, options: &Redrive, topic: &str) -> Result<(Self, GroupConsumer), RedriveError> {
        let Redrive { group: queue, timeout, .. } = options;
        let described = client.admin().describe_topic(topic).await?;
        let config = GroupConfig::new(redrive_group(queue)).auto_commit(false).max_poll_interval(DURATION_MAX);
        // A member retries in silence, so a coordinator that is away would look like another redrive.
        client.admin().group_offsets(&config.group_id).await?;
        let began = Instant::now();
        let mut member = client.group_consumer(config.instance_id(Some(INSTANCE_ID.to_owned())))?;
        member.subscribe(topic);
        while member.assignment().len() < described.partitions.len() {
            if began.elapsed() > *timeout {
                member.close().await?;
                return Err(RedriveError::Busy { group: redrive_group(queue), waited: *timeout });
            }
            match member.poll(POLL_WAIT).await {
                // The member only holds the lock. `dead_letters_to_redrive` decides where to continue.
                Ok(_) | Err(ConsumeError::LogTruncated { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        member.assignment().into_iter().try_for_each(|(_, partition)| member.pause(topic, partition))?;
        Ok((Self { committer: member.committer(), topic: topic.to_owned(), topic_id: described.id }, member))
    }

    /// Commits the offset at which the next redrive begins. Fails if the lock has been lost.
    pub async fn store(&self, admin: &Admin, partition: PartitionId, next: Offset) -> Result<(), RedriveError> {
        let position = Position { offset: next, leader_epoch: LeaderEpoch::NONE };
        let offset = OffsetToCommit {
            topic: self.topic.clone(),
            topic_id: self.topic_id,
            partition,
            position,
            metadata: String::new(),
        };
        let mut offsets = [offset];
        admin.find_leader_epochs(&mut offsets).await?;
        Ok(self.committer.commit(&offsets).await?)
    }
}

//! Resets of the offsets that a group has committed, and of the start offsets of a queue: first a plan, which can be
//! shown, and then the change.

use std::collections::BTreeMap;

use highwater_client::{
    Admin, AdminError, IsolationLevel, LeaderEpoch, Offset, OffsetAt, OffsetToCommit, PartitionId, Position,
    QueuePartition, StartAt, TopicId,
};
use highwater_types::share::ShareConfig;

use crate::scan::{OffsetRange, offset_ranges};

/// The place at which a group is to continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetTo {
    At(StartAt),
    /// This number of records after the committed offset, or before it if the number is negative.
    By(i64),
}

/// The change of the committed offset of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlannedReset {
    pub partition: PartitionId,
    /// The offset that is committed now, or the start offset of a queue. `None`: there is none.
    pub before: Option<Offset>,
    pub after: Offset,
}

/// The reason for which a reset can't be planned.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResetError {
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error("group {group:?} has no committed offset in {place} to shift from")]
    NothingCommitted { group: String, place: String },
    #[error("offsets can't be reset to {0:?}")]
    Unsupported(StartAt),
}

/// The offsets of a partition, before the committed one is changed.
#[derive(Debug, Clone, Copy)]
struct PartitionOffsets {
    range: OffsetRange,
    committed: Option<Offset>,
}

/// The change of a committed offset: to another one, or by a number of records.
#[derive(Debug, Clone, Copy)]
enum OffsetChange {
    To(Offset),
    By(i64),
}

impl PartitionOffsets {
    /// Returns the new committed offset, which is never outside of the partition's offsets. Returns `None` if the
    /// committed offset is to be moved, but there is none.
    ///
    /// Example: the partition has the offsets 10 to 20. A move by 3 changes 15 to 18, and 19 to 20.
    fn apply(self, change: OffsetChange) -> Option<Offset> {
        let wanted = match change {
            OffsetChange::To(offset) => offset,
            OffsetChange::By(count) => Offset::new(self.committed?.get().saturating_add(count)),
        };
        // The start and the end come from two requests. If the partition gets another leader in between, the end can be
        // before the start, and then `clamp` would panic.
        Some(wanted.min(self.range.end).max(self.range.start))
    }
}

/// Returns the offsets at which the group would continue in the topic. Changes nothing. `partitions`: empty for all.
pub async fn plan_reset(
    admin: &Admin,
    group: &str,
    topic: &str,
    partitions: &[PartitionId],
    to: ResetTo,
) -> Result<Vec<PlannedReset>, ResetError> {
    let committed = committed_offsets(admin, group, topic).await?;
    plan_changes(admin, group, topic, &committed, partitions, to, IsolationLevel::ReadUncommitted).await
}

/// Returns the offsets at which a queue would begin again in the topic. Changes nothing. `partitions`: empty for all.
///
/// `current` is the result of [`Admin::describe_queue`], or empty for a queue that does not exist yet.
pub async fn plan_queue_reset(
    admin: &Admin,
    group: &str,
    topic: &str,
    current: &[QueuePartition],
    partitions: &[PartitionId],
    to: StartAt,
) -> Result<Vec<PlannedReset>, ResetError> {
    let of_topic = current.iter().filter(|partition| partition.topic.as_str() == topic);
    let starts = of_topic.map(|partition| (partition.partition, partition.status.start_offset)).collect();
    // For a queue with `read_committed`, the end is before open transactions. The user may not be allowed to see that
    // config.
    let configs = match admin.describe_group_configs(group).await {
        Err(error) if error.code == highwater_client::ErrorCode::GroupNotAuthorized => Vec::new(),
        described => described?,
    };
    let config = ShareConfig::parse_lenient(&configs.into_iter().map(|config| (config.key, config.value)).collect());
    plan_changes(admin, group, topic, &starts, partitions, ResetTo::At(to), config.isolation).await
}

/// Plans the change from the offsets in `before` to `to`.
async fn plan_changes(
    admin: &Admin,
    group: &str,
    topic: &str,
    before: &BTreeMap<PartitionId, Offset>,
    partitions: &[PartitionId],
    to: ResetTo,
    isolation: IsolationLevel,
) -> Result<Vec<PlannedReset>, ResetError> {
    let ranges = offset_ranges(admin, topic, partitions, isolation).await?;
    let partition = |(id, range)| (id, PartitionOffsets { range, committed: before.get(&id).copied() });
    let current: BTreeMap<PartitionId, PartitionOffsets> = ranges.into_iter().map(partition).collect();
    let by_time: BTreeMap<PartitionId, Offset> = match to {
        ResetTo::At(StartAt::Timestamp(at)) => {
            let found = admin.list_offsets_as(topic, partitions, OffsetAt::Timestamp(at), isolation).await?;
            found.into_iter().filter_map(|(id, found)| Some((id, found.offset?))).collect()
        }
        _ => BTreeMap::new(),
    };
    let mut planned = Vec::new();
    for (id, offsets) in &current {
        let change = match to {
            ResetTo::By(count) => OffsetChange::By(count),
            ResetTo::At(StartAt::Beginning) => OffsetChange::To(offsets.range.start),
            ResetTo::At(StartAt::End) => OffsetChange::To(offsets.range.end),
            ResetTo::At(StartAt::Offset(offset) | StartAt::Position(Position { offset, .. })) => {
                OffsetChange::To(offset)
            }
            // If no record is that new, the group goes on at the end.
            ResetTo::At(StartAt::Timestamp(_)) => {
                OffsetChange::To(by_time.get(id).copied().unwrap_or(offsets.range.end))
            }
            ResetTo::At(other) => return Err(ResetError::Unsupported(other)),
        };
        let before = offsets.committed;
        planned.extend(offsets.apply(change).map(|after| PlannedReset { partition: *id, before, after }));
    }
    let is_planned = |id: &&PartitionId| planned.iter().any(|reset: &PlannedReset| reset.partition == **id);
    let place = match partitions.iter().find(|id| !is_planned(id)) {
        Some(id) => format!("partition {id} of topic {topic:?}"),
        None if planned.is_empty() => format!("topic {topic:?}"),
        None => return Ok(planned),
    };
    Err(ResetError::NothingCommitted { group: group.to_owned(), place })
}

/// Commits these offsets for the group. Fails while the group has members.
///
/// `topic_id` is the id that the topic had before the plan was made. The commit fails if that topic was deleted since.
pub async fn apply_reset(
    admin: &Admin,
    group: &str,
    topic: &str,
    topic_id: TopicId,
    offsets: impl IntoIterator<Item = (PartitionId, Offset)>,
) -> Result<(), AdminError> {
    let offset = |(partition, offset)| OffsetToCommit {
        topic: topic.to_owned(),
        topic_id,
        partition,
        position: Position { offset, leader_epoch: LeaderEpoch::NONE },
        metadata: String::new(),
    };
    let mut offsets: Vec<OffsetToCommit> = offsets.into_iter().map(offset).collect();
    admin.find_leader_epochs(&mut offsets).await?;
    admin.alter_group_offsets(group, &offsets).await
}

/// Stores the planned start offsets of a queue, and creates the queue if it does not exist. Fails while it has members.
/// `topic_id` is the id that the topic had before the plan was made.
pub async fn apply_queue_reset(
    admin: &Admin,
    group: &str,
    topic_id: TopicId,
    planned: &[PlannedReset],
) -> Result<(), AdminError> {
    let offsets: Vec<_> = planned.iter().map(|reset| (topic_id, reset.partition, reset.after)).collect();
    admin.reset_queue_offsets(group, &offsets).await
}

/// Fetches the offsets that a consumer group has committed in the topic.
async fn committed_offsets(
    admin: &Admin,
    group: &str,
    topic: &str,
) -> Result<BTreeMap<PartitionId, Offset>, AdminError> {
    let committed = admin.group_offsets(group).await?.into_iter().filter(|offset| offset.topic.as_str() == topic);
    Ok(committed.map(|committed| (committed.partition, committed.position.offset)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_committed_offset_moves_within_what_the_partition_has() {
        let partition = |committed: Option<i64>| PartitionOffsets {
            range: OffsetRange { start: Offset::new(10), end: Offset::new(20) },
            committed: committed.map(Offset::new),
        };
        let changed = |committed, change| partition(committed).apply(change).map(Offset::get);
        assert_eq!(changed(Some(15), OffsetChange::By(1)), Some(16));
        assert_eq!(changed(Some(15), OffsetChange::By(-1)), Some(14));
        assert_eq!(changed(Some(20), OffsetChange::By(1)), Some(20));
        assert_eq!(changed(Some(15), OffsetChange::By(i64::MIN)), Some(10));
        assert_eq!(changed(None, OffsetChange::By(1)), None);
        assert_eq!(changed(None, OffsetChange::To(Offset::new(17))), Some(17));
        assert_eq!(changed(Some(15), OffsetChange::To(Offset::new(99))), Some(20));
    }

    #[test]
    fn a_new_leader_whose_log_ends_before_the_start_does_no_harm() {
        let range = OffsetRange { start: Offset::new(20), end: Offset::new(10) };
        let partition = PartitionOffsets { range, committed: None };
        assert_eq!(partition.apply(OffsetChange::To(Offset::new(15))), Some(Offset::new(20)));
    }
}

//! Derives events from the change of one partition. `newest.rs` merges the events of many partitions into one.

use highwater_types::{BrokerId, PartitionId, TimestampMs, TopicPartition};

use super::derive::ms_between;
use super::{Event, EventKind, EventPartitions, IsrCause, LeaderCause};
use crate::image::{ClusterImage, TopicState};
use crate::partition_state::{PartitionState, has_same_brokers};

/// The state of a partition before and after one record.
pub(super) struct PartitionDiff<'a> {
    /// The image before the record. If the same decision has fenced or drained a broker, the image shows that already.
    image: &'a ClusterImage,
    topic: &'a TopicState,
    partition: PartitionId,
    old: &'a PartitionState,
    new: &'a PartitionState,
}

impl<'a> PartitionDiff<'a> {
    /// Returns `None` if the partition is unknown.
    pub(super) fn new(image: &'a ClusterImage, partition: TopicPartition, new: &'a PartitionState) -> Option<Self> {
        let topic = image.topic(partition.topic)?;
        let old = topic.partition(partition.partition)?;
        Some(Self { image, topic, partition: partition.partition, old, new })
    }

    pub(super) fn events(&self) -> Vec<Event> {
        let mut events = Vec::new();
        if let Some(at) = self.new.changed_at
            && !self.new.has_same_leadership(self.old)
        {
            let kinds = self.leader_changed(at).into_iter().chain(self.left_isr()).chain(self.joined_isr(at));
            events.extend(kinds.map(|kind| Event { at, kind }));
        }
        if let Some(at) = self.new.moved_at
            && !self.new.has_same_move(self.old)
        {
            events.extend(self.moves(at).into_iter().map(|kind| Event { at, kind }));
        }
        events
    }

    fn partitions(&self) -> EventPartitions {
        EventPartitions::one(self.topic.name.clone(), self.partition)
    }

    fn leader_changed(&self, at: TimestampMs) -> Option<EventKind> {
        let from = self.old.leader();
        let to = self.new.leader();
        if from == to {
            return None;
        }
        let leaderless_ms = match (from, to) {
            // A partition without a leader has no ISR either. So its last change was the loss of its leader.
            (None, _) => ms_between(self.old.changed_at, at),
            (Some(from), Some(_)) => self.find_unheard_ms(from, at),
            (Some(_), None) => None,
        };
        let cause = self.leader_cause();
        Some(EventKind::LeaderChanged { from, to, cause, leaderless_ms, partitions: self.partitions() })
    }

    /// Returns the time for which the controllers had not heard from the leader when they fenced it. `None`: this
    /// decision has not fenced the leader.
    fn find_unheard_ms(&self, leader: BrokerId, at: TimestampMs) -> Option<u64> {
        let of_decision = |event: &&Event| event.at == at;
        self.image.events.iter().rev().take_while(of_decision).find_map(|event| match event.kind {
            EventKind::BrokerFenced { broker, unheard_ms, .. } if broker == leader => unheard_ms,
            _ => None,
        })
    }

    fn leader_cause(&self) -> LeaderCause {
        let old = self.old;
        let new = self.new;
        if new.leader().is_some() && new.unclean != old.unclean {
            return LeaderCause::Unclean;
        }
        let Some(from) = old.leader() else { return LeaderCause::Unknown };
        let is_drained = self.image.broker(from).is_some_and(|broker| broker.drained);
        if !self.image.is_active(from) {
            LeaderCause::LeaderGone
        } else if new.is_unusable(from) {
            LeaderCause::Unusable
        } else if !new.replicas.contains(&from) || is_drained {
            LeaderCause::Moved
        } else if new.leader().is_none() {
            // The metadata was restored from an older copy, so that no replica can be trusted yet.
            LeaderCause::Unknown
        } else if !new.isr.contains(&from) {
            LeaderCause::Unusable
        } else if new.leader() == new.replicas.first().copied() {
            LeaderCause::Preferred
        } else {
            LeaderCause::Unknown
        }
    }

    fn left_isr(&self) -> impl Iterator<Item = EventKind> {
        let left = self.old.isr.iter().copied().filter(move |broker| !self.new.isr.contains(broker));
        left.map(move |broker| {
            let cause = self.isr_cause(broker);
            EventKind::LeftIsr { broker, cause, partitions: self.partitions() }
        })
    }

    fn isr_cause(&self, broker: BrokerId) -> IsrCause {
        if !self.new.replicas.contains(&broker) {
            IsrCause::Moved
        } else if !self.image.is_active(broker) {
            IsrCause::BrokerGone
        } else if self.new.is_unusable(broker) {
            IsrCause::Unusable
        } else if self.new.leader() == self.old.leader() {
            IsrCause::Slow
        } else {
            IsrCause::Unknown
        }
    }

    /// A new leader and the new replicas of a move are left out: the events of the election and of the move name them.
    fn joined_isr(&self, at: TimestampMs) -> impl Iterator<Item = EventKind> {
        let joined = self.new.isr.iter().copied().filter(move |broker| {
            let is_in_other_event =
                self.new.leader() == Some(*broker) || self.old.condition(*broker).new_since.is_some();
            !self.old.isr.contains(broker) && !is_in_other_event
        });
        joined.map(move |broker| {
            let away_ms = self.find_away_ms(broker, at);
            EventKind::JoinedIsr { broker, away_ms, partitions: self.partitions() }
        })
    }

    /// Returns how long a replica was not in the ISR. `None`: the event of its leaving is not kept any more.
    fn find_away_ms(&self, broker: BrokerId, at: TimestampMs) -> Option<u64> {
        // The replica left at the last change of the partition, or before it.
        let left_by = self.old.changed_at?;
        let left_at = self.image.events.iter().rev().find_map(|event| match &event.kind {
            EventKind::LeftIsr { broker: left, partitions, .. } if *left == broker && event.at <= left_by => {
                partitions.may_include(&self.topic.name, self.partition).then_some(event.at)
            }
            _ => None,
        });
        ms_between(left_at, at)
    }

    /// Returns the moves that have ended or begun. A move that another one replaces counts as cancelled.
    fn moves(&self, at: TimestampMs) -> Vec<EventKind> {
        let original = self.old.original_replicas();
        let old_target = self.old.target_replicas();
        let new_target = self.new.target_replicas();
        let has_other_target = !has_same_brokers(&old_target, &new_target);
        let ended = |target: &[BrokerId], is_cancelled, took_ms| {
            let (from, to) = compare(&original, target);
            EventKind::MoveEnded { from, to, is_cancelled, took_ms, partitions: self.partitions() }
        };
        let mut events = Vec::new();
        if self.old.is_moving() {
            events.push(ended(&old_target, has_other_target, ms_between(self.old.moved_at, at)));
        }
        if self.new.is_moving() {
            let (from, to) = compare(&self.new.original_replicas(), &new_target);
            events.push(EventKind::MoveBegan { from, to, reason: self.new.move_reason, partitions: self.partitions() });
        } else if has_other_target && !has_same_brokers(&original, &new_target) {
            // The replicas that the partition should have were all in sync, so that the move has ended immediately.
            events.push(ended(&new_target, false, Some(0)));
        }
        events
    }
}

/// Returns the brokers that are only in `before`, and those that are only in `after`.
fn compare(before: &[BrokerId], after: &[BrokerId]) -> (Vec<BrokerId>, Vec<BrokerId>) {
    let gone = before.iter().copied().filter(|broker| !after.contains(broker)).collect();
    let new = after.iter().copied().filter(|broker| !before.contains(broker)).collect();
    (gone, new)
}

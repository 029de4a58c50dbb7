//! Notes when the records of produce requests reached the disks of leader and followers, for traces.
//!
//! The requests that wait for an acknowledgement are in queues, by the offset at which their records end. So each
//! request is looked up once when the leader has synced its log that far, and once for each step of each follower.

use highwater_replication_core::Leader;
use highwater_types::{BrokerId, Durability, Offset};
use tokio::time::Instant;

use super::append::ToAppend;
use super::{Acks, LockedState, Partition};
use crate::traces::FollowerTimes;

/// The offsets up to which a follower has the log, as its leader knows them.
#[derive(Clone, Copy)]
pub(super) struct FollowerEnds {
    copied: Offset,
    /// The end of the records that the follower has as durably as the topic asks for.
    acknowledged: Offset,
}

impl FollowerEnds {
    pub fn of(leader: &Leader, follower: BrokerId) -> Self {
        let end = |durability| leader.acknowledged_by(follower, durability).unwrap_or(Offset::ZERO);
        Self { copied: end(Durability::Replicated), acknowledged: end(leader.config().durability) }
    }
}

impl LockedState {
    /// Notes that the records of a request are in the leader's log, and which followers have to acknowledge them.
    pub(super) fn note_append(&self, partition: &Partition, to_append: &ToAppend) {
        let Some(leader) = self.role.leader() else { return };
        to_append.note_time(|times, now| {
            times.appended = Some(now);
            if self.acks_of(to_append) == Acks::All {
                let followers = leader.maximal_isr().into_iter().filter(|replica| *replica != partition.context.me);
                times.followers = followers.map(FollowerTimes::new).collect();
            }
        });
    }

    /// Notes that a sync has made the leader's log durable from `before` up to `durable`.
    pub(super) fn note_sync(&self, before: Offset, durable: Offset, began: Instant) {
        for waiter in self.waiting.producers_between(before, durable) {
            waiter.note_time(|times, now| times.synced = Some((began, now)));
        }
    }

    /// Notes what a follower has acknowledged by a fetch. `had` is what it had before.
    pub(super) fn note_acknowledgement(&self, follower: BrokerId, had: FollowerEnds) {
        let Some(leader) = self.role.leader() else { return };
        let has = FollowerEnds::of(leader, follower);
        let now = Instant::now();
        for waiter in self.waiting.uncommitted_between(had.copied, has.copied) {
            waiter.note_time(|times, _| _ = times.follower(follower).copied.get_or_insert(now));
        }
        for waiter in self.waiting.uncommitted_between(had.acknowledged, has.acknowledged) {
            waiter.note_time(|times, _| _ = times.follower(follower).acknowledged.get_or_insert(now));
        }
    }
}

//! The locks of a share-partition. One lock covers all records of one delivery or renewal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_types::{MemberId, Offset};

/// Identifies a lock within its share-partition. Ids are not used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockId(u64);

#[derive(Debug, Clone)]
pub(super) struct Lock {
    pub member: MemberId,
    /// The time (as `Now::elapsed`) at which the lock expires. `None`: its records were not handed out yet.
    pub expires: Option<Duration>,
    /// The time from its start to its expiry.
    pub duration: Duration,
    /// The offsets that the lock began with. The window says which of them it still covers.
    pub offsets: Vec<Offset>,
    /// The number of those.
    pub covered: usize,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Locks {
    by_id: BTreeMap<LockId, Lock>,
    by_expiry: BTreeSet<(Duration, LockId)>,
    next_id: u64,
    /// The locks with lower ids are *inherited*: an earlier leader has stored them, and may never have sent their
    /// records.
    first_own_id: u64,
}

impl Locks {
    /// Creates a lock on at least one offset. It does not expire before [`start`](Self::start) is called.
    pub fn create(&mut self, member: MemberId, offsets: Vec<Offset>, duration: Duration) -> LockId {
        debug_assert!(!offsets.is_empty());
        let id = LockId(self.next_id);
        self.next_id += 1;
        self.by_id.insert(id, Lock { member, expires: None, duration, covered: offsets.len(), offsets });
        id
    }

    /// Starts the time of a lock. It lasts for the duration with which it was created, and at least `duration_min`.
    pub fn start(&mut self, id: LockId, now: Duration, duration_min: Duration) {
        if let Some(lock) = self.by_id.get_mut(&id) {
            debug_assert!(lock.expires.is_none());
            let duration = lock.duration.max(duration_min);
            (lock.expires, lock.duration) = (Some(now + duration), duration);
            self.by_expiry.insert((now + duration, id));
        }
    }

    pub const fn mark_all_inherited(&mut self) {
        self.first_own_id = self.next_id;
    }

    pub const fn is_inherited(&self, id: LockId) -> bool {
        id.0 < self.first_own_id
    }

    pub fn inherited(&self) -> impl Iterator<Item = &Lock> {
        self.by_id.range(..LockId(self.first_own_id)).map(|(_, lock)| lock)
    }

    pub fn get(&self, id: LockId) -> Option<&Lock> {
        self.by_id.get(&id)
    }

    pub fn of_member(&self, member: &MemberId) -> Vec<LockId> {
        self.by_id.iter().filter(|(_, lock)| lock.member == *member).map(|(id, _)| *id).collect()
    }

    /// Notes that the lock covers one record less. It ends with the last one.
    pub fn uncover(&mut self, id: LockId) {
        let Some(lock) = self.by_id.get_mut(&id) else { return };
        lock.covered -= 1;
        if lock.covered == 0
            && let Some(expires) = self.by_id.remove(&id).and_then(|lock| lock.expires)
        {
            self.by_expiry.remove(&(expires, id));
        }
    }

    /// Returns the lock that expires first, and its time.
    pub fn first_expiry(&self) -> Option<(Duration, LockId)> {
        self.by_expiry.first().copied()
    }
}

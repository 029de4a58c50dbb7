//! The timers of groups. They are only in memory, so a new coordinator restarts them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_types::{GroupId, MemberId};

/// A timer of a group or of one of its members.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// A member of a KIP-848 group has sent nothing during its session timeout.
    Session(MemberId),
    /// A member of a KIP-848 group has not given up its revoked partitions during its rebalance timeout.
    Rebalance(MemberId),
    /// A member of a classic group has sent nothing during its session timeout.
    ClassicSession(MemberId),
    /// The member has not joined with the id that it was promised.
    PromisedId(MemberId),
    /// A classic group has waited long enough for its members to join.
    Join,
    /// A classic group has waited long enough for its members to fetch their assignments.
    Sync,
    /// The pause after the last assignment of a large group has ended.
    Assignment,
}

/// All timers of a shard, with the times at which they are due (as `Now::elapsed`).
#[derive(Debug, Clone, Default)]
pub(super) struct GroupTimers {
    at: BTreeMap<(GroupId, Timer), Duration>,
    by_time: BTreeSet<(Duration, GroupId, Timer)>,
}

impl GroupTimers {
    /// Sets a timer, or cancels it if `at` is `None`.
    pub(super) fn set(&mut self, group: &GroupId, timer: Timer, at: Option<Duration>) {
        let key = (group.clone(), timer);
        if let Some(before) = self.at.remove(&key) {
            self.by_time.remove(&(before, key.0.clone(), key.1.clone()));
        }
        if let Some(at) = at {
            self.by_time.insert((at, key.0.clone(), key.1.clone()));
            self.at.insert(key, at);
        }
    }

    pub(super) fn is_set(&self, group: &GroupId, timer: Timer) -> bool {
        self.at.contains_key(&(group.clone(), timer))
    }

    /// Returns the time since a timer was set to expire after `timeout`. `None`: it is not set.
    pub(super) fn elapsed(&self, group: &GroupId, timer: Timer, timeout: Duration, now: Duration) -> Option<Duration> {
        self.at.get(&(group.clone(), timer)).map(|at| (now + timeout).saturating_sub(*at))
    }

    /// Cancels all timers of a member.
    pub(super) fn clear_member(&mut self, group: &GroupId, member: &MemberId) {
        let of = [Timer::Session, Timer::Rebalance, Timer::ClassicSession, Timer::PromisedId];
        of.into_iter().for_each(|timer| self.set(group, timer(member.clone()), None));
    }

    /// Returns the number of promised member ids that nobody has joined with yet.
    pub(super) fn count_promised_ids(&self, group: &GroupId) -> usize {
        // Timers are sorted by group and kind, so those of promised ids come right before `Timer::Join`.
        let before = self.at.range(..(group.clone(), Timer::Join)).rev();
        before.take_while(|((of, timer), _)| of == group && matches!(timer, Timer::PromisedId(_))).count()
    }

    pub(super) fn first(&self) -> Option<Duration> {
        self.by_time.first().map(|(at, ..)| *at)
    }

    /// Removes and returns the earliest timer that is due.
    pub(super) fn pop_due(&mut self, now: Duration) -> Option<(GroupId, Timer)> {
        self.by_time.first().filter(|(at, ..)| *at <= now)?;
        let (_, group, timer) = self.by_time.pop_first()?;
        self.at.remove(&(group.clone(), timer.clone()));
        Some((group, timer))
    }
}

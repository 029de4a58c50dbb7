//! Asserts in debug builds that the role, the log and the waiting requests of a partition agree whenever its lock is
//! free. The log and the roles check their own invariants. [`super::safety`] has the checks of all builds.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::Ordering;

use highwater_storage::Log;
use highwater_types::{BrokerId, TopicPartition, invariant};
use parking_lot::MutexGuard;

use super::fetch_waiters::FetchWakeups;
use super::{LockedState, Partition};

/// The lock on a partition's state, which is the only way to the state. When it is released, it tells consumers of
/// changes, notes whether the partition is idle, and checks the invariants.
pub(super) struct StateGuard<'a> {
    partition: &'a Partition,
    state: MutexGuard<'a, LockedState>,
    may_have_changed: bool,
    /// Declared after `state`, so that it is dropped when the lock is free.
    fetches: FetchWakeups,
}

impl<'a> StateGuard<'a> {
    pub(super) fn lock(partition: &'a Partition) -> Self {
        Self { partition, state: partition.state.lock(), may_have_changed: false, fetches: FetchWakeups::default() }
    }
}

impl Deref for StateGuard<'_> {
    type Target = LockedState;

    fn deref(&self) -> &LockedState {
        &self.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut LockedState {
        self.may_have_changed = true;
        &mut self.state
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        if self.may_have_changed {
            self.partition.is_idle.store(self.state.is_idle(), Ordering::Relaxed);
            self.state.fire_outdated_watches(&mut self.fetches);
        }
        // A second panic would abort the process, and hide the first one.
        if invariant::are_checked() && self.may_have_changed && !std::thread::panicking() {
            let tp = self.partition.tp;
            self.state.check_role(tp, self.partition.context.me);
            if let Some(log) = self.state.log.open().filter(|log| !log.is_failed()) {
                self.state.check_log(tp, log);
            }
        }
    }
}

impl LockedState {
    /// Checks that the role is the one of the newest metadata, and that each waiting request will get a response.
    fn check_role(&self, tp: TopicPartition, me: BrokerId) {
        let Self { role, waiting, .. } = self;
        let newest = role.view().map(|view| (view.leader, view.leader_epoch));
        if let Some(leader) = role.leader() {
            invariant!(newest == Some((Some(me), leader.leader_epoch())), "{tp} has {newest:?} and {leader:?}");
            invariant!(
                waiting.uncommitted_between(leader.epoch_start(), leader.high_watermark()).next().is_none(),
                "a producer of {tp} waits for committed records of {leader:?}"
            );
            return;
        }
        if let Some(follower) = role.follower() {
            invariant!(
                newest == Some((follower.leader(), follower.view().leader_epoch)),
                "{tp} has {newest:?} and {follower:?}"
            );
        }
        invariant!(
            !waiting.needs_leader() && (!waiting.has_uncommitted() || waiting.outcome_deadline().is_some()),
            "broker {me} does not lead {tp}, which has {newest:?}, and requests wait without a deadline"
        );
    }

    fn check_log(&self, tp: TopicPartition, log: &Log) {
        let end = log.end_offset();
        let awaited = self.waiting.last_awaited();
        invariant!(awaited <= Some(end), "{tp} ends at {end}, and a producer waits for {awaited:?}");
        let positions = self.check_positions(log);
        invariant!(positions.is_ok(), "{tp}: {positions:?}");
    }
}

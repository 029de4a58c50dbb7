//! The rules by which records enter the window, are acquired, and leave it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use highwater_record::EpochHistory;
use highwater_types::mutation::{self, Mutation};
use highwater_types::share::{AcquiredRange, QueueCounters, ShareConfig, ShareOrdering};
use highwater_types::{LeaderEpoch, MemberId, Offset, TimestampMs};

use super::failure_reasons::FailureReasons;
use super::locks::Locks;
use super::save::Unsaved;
use super::window::{Entry, Status, Window};
use super::{DeadReason, KeyHash, LockId, SaveNumber, StoredStatus, StoredWindow};
use crate::Now;

/// What the window needs to know of a record in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRecord {
    pub offset: Offset,
    pub key: Option<KeyHash>,
    /// The header `highwater-deliver-at`. `Some(Err(()))`: its value is not a time.
    pub deliver_at: Option<Result<TimestampMs, ()>>,
}

/// The way in which a member's session ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionEnd {
    /// The member says that it works on no record any more.
    Closed,
    /// The connection is gone. The member may still work on its records.
    Lost,
    /// The broker stops, or does not lead any more. The member goes on at the next leader.
    Handover,
}

/// The delivery state of one share group in one partition. [The module](super) has its invariants.
#[derive(Debug, Clone)]
pub struct SharePartition {
    pub(super) config: ShareConfig,
    pub(super) leader_epoch: LeaderEpoch,
    /// The leader epochs of the log. No epoch is added while this leader leads.
    pub(super) epochs: EpochHistory,
    pub(super) end: Offset,
    pub(super) window: Window,
    pub(super) locks: Locks,
    /// The records on which the group has given up, with the save that has to be committed before their dead letter.
    pub(super) dead: BTreeMap<Offset, SaveNumber>,
    pub(super) failure_reasons: FailureReasons,
    /// See [`StoredWindow::dead_letters`].
    pub(super) dead_letters_written: u64,
    pub(super) unsaved: Unsaved,
    pub(super) counters: QueueCounters,
    clock_lag: Duration,
    /// Ready records below this offset are passed over, because they can't be read now.
    readable_from: Offset,
    /// The most records that were locked or ready at a fetch, since a fetch has last left none ready.
    backlog_peak: usize,
    /// The members whose locks have expired, until the caller takes them.
    late_members: BTreeSet<MemberId>,
    /// The records whose locks an operator has ended, until their holders acknowledge them.
    pub(super) revoked: BTreeSet<(MemberId, Offset)>,
}

impl SharePartition {
    /// Continues with a stored state, as the leader of `leader_epoch`. Each stored lock gets its full duration.
    ///
    /// `epochs` are those of this leader's log, and `common_end` is [`StoredWindow::common_end`] with that log. The
    /// state beyond it is about records that an unclean election has truncated, and is dropped.
    pub fn load(
        mut stored: StoredWindow,
        common_end: Offset,
        leader_epoch: LeaderEpoch,
        epochs: EpochHistory,
        config: ShareConfig,
        now: Now,
    ) -> Self {
        let is_truncated = common_end < stored.end;
        if is_truncated {
            stored.records.split_off(&common_end);
            stored.end = common_end;
        }
        let mut held: BTreeMap<(MemberId, Duration), Vec<Offset>> = BTreeMap::new();
        let mut this = Self {
            window: Window::new(config.ordering == ShareOrdering::Key, []),
            config,
            leader_epoch,
            epochs,
            end: stored.end,
            locks: Locks::default(),
            dead: BTreeMap::new(),
            failure_reasons: FailureReasons::default(),
            dead_letters_written: stored.dead_letters,
            unsaved: Unsaved::new(stored.end, is_truncated || stored.leader_epoch == LeaderEpoch::NONE),
            counters: QueueCounters::default(),
            clock_lag: Duration::ZERO,
            readable_from: Offset::ZERO,
            backlog_peak: 0,
            late_members: BTreeSet::new(),
            revoked: BTreeSet::new(),
        };
        for (offset, record) in stored.records {
            let (status, due) = match record.status {
                StoredStatus::Available => (Status::Available, record.due),
                StoredStatus::Locked(member, duration) => {
                    held.entry((member, duration.max(this.config.lock_duration))).or_default().push(offset);
                    (Status::Available, None)
                }
                StoredStatus::Dead(reason) => {
                    this.dead.insert(offset, SaveNumber::NONE);
                    (Status::Dead(reason), None)
                }
            };
            this.window.put(offset, Entry { key: record.key, delivery_count: record.delivery_count, due, status });
        }
        for ((member, duration), offsets) in held {
            let lock = this.locks.create(member, offsets.clone(), duration);
            this.locks.start(lock, now.elapsed, this.config.lock_duration);
            for offset in offsets {
                this.window.put(offset, Entry { status: Status::Locked(lock), ..this.entry(offset) });
            }
        }
        this.locks.mark_all_inherited();
        this.apply_limits();
        this.on_time(now);
        this
    }

    pub const fn config(&self) -> &ShareConfig {
        &self.config
    }

    /// Sets the time by which `Now::wall` may be behind. It is added to back-offs, so that they are not cut short when
    /// that clock catches up.
    pub const fn set_clock_lag(&mut self, lag: Duration) {
        self.clock_lag = lag;
    }

    /// Applies changed configs. Existing locks and back-offs keep their times.
    pub fn set_config(&mut self, config: ShareConfig) {
        if config == self.config {
            return;
        }
        let is_ordered = config.ordering == ShareOrdering::Key;
        self.config = config;
        if is_ordered != self.window.is_ordered() {
            self.window = Window::new(is_ordered, self.window.entries().clone());
        }
        self.apply_limits();
    }

    /// Gives up on records that are beyond the current limit of deliveries, and applies the configs of dead letters.
    fn apply_limits(&mut self) {
        let limit = self.config.delivery_count_limit;
        for offset in self.offsets_with(|entry| entry.status == Status::Available && entry.delivery_count >= limit) {
            self.give_up(offset, DeadReason::Exhausted);
        }
        self.keep_or_drop_all();
    }

    /// Returns the lowest offset that is not finished.
    pub fn start(&self) -> Offset {
        self.window.entries().keys().next().copied().unwrap_or(self.end)
    }

    /// Returns the offset from which the log is read next.
    pub const fn end(&self) -> Offset {
        self.end
    }

    /// Returns the number of records in the window.
    pub fn unfinished(&self) -> usize {
        self.window.entries().len()
    }

    pub const fn counters(&self) -> QueueCounters {
        self.counters
    }

    /// Returns whether nothing would be lost or delayed if this state were dropped, and loaded again later.
    pub fn is_idle(&self) -> bool {
        self.window.locked() == 0 && (self.dead.is_empty() || !self.writes_dead_letters()) && self.is_saved()
    }

    /// Returns the number of records that should be read from the log now.
    ///
    /// The window has as many records as the group may have locks. It grows beyond that only while a lock is free and
    /// no record is ready, and only if `has_memory`.
    pub fn records_wanted(&self, has_memory: bool) -> usize {
        let ShareConfig { locks_max, pending_max, .. } = self.config;
        let is_starved = self.first_ready().is_none() && self.free_locks() > 0 && self.readable_from <= self.end;
        let wanted = if is_starved && has_memory { locks_max } else { locks_max.saturating_sub(self.unfinished()) };
        wanted.min(pending_max.saturating_sub(self.unfinished()))
    }

    /// Adds the records that the log has from [`end`](Self::end) up to `next`, in ascending order. Other offsets in
    /// that range are not for this group: control records, aborted records, and those that compaction has removed.
    pub fn add_records(&mut self, records: impl IntoIterator<Item = LogRecord>, next: Offset, now: Now) {
        for LogRecord { offset, key, deliver_at } in records {
            debug_assert!(self.end <= offset && offset < next);
            self.counters.invalid_delivery_times += u64::from(deliver_at == Some(Err(())));
            let due = deliver_at.and_then(Result::ok).filter(|due| *due > now.earliest());
            self.window.put(offset, Entry { key, delivery_count: 0, due, status: Status::Available });
        }
        self.end = self.end.max(next);
    }

    /// Drops the available and the dead records in `offsets`, which the log does not have any more.
    pub fn drop_missing(&mut self, offsets: Range<Offset>) {
        let entries = self.window.entries().range(offsets);
        let missing =
            entries.filter(|(offset, entry)| entry.status == Status::Available || self.is_dead_record(**offset));
        for offset in missing.map(|(offset, _)| *offset).collect::<Vec<_>>() {
            self.dead.remove(&offset);
            self.counters.deleted += 1;
            self.finish(offset);
        }
    }

    /// Drops the records below the start of the log. A locked one stays until its lock ends.
    pub fn drop_below(&mut self, log_start: Offset) {
        if self.start() < log_start {
            self.drop_missing(Offset::ZERO..log_start);
            self.counters.deleted += log_start.distance_from(self.end);
            self.end = self.end.max(log_start);
        }
    }

    fn free_locks(&self) -> usize {
        self.config.locks_max.saturating_sub(self.window.locked())
    }

    /// Lets fetches pass over the records below `offset`, which can't be read now. Their keys still wait for them.
    pub const fn set_readable_from(&mut self, offset: Offset) {
        self.readable_from = offset;
    }

    /// Returns the number of records that workers could hold now.
    fn records_in_reach(&self) -> usize {
        self.config.locks_max.min(self.window.locked() + self.window.ready().len())
    }

    /// Returns the record that the next fetch would get first.
    pub fn first_ready(&self) -> Option<Offset> {
        self.window.ready().range(self.readable_from..).next().copied().filter(|_| self.free_locks() > 0)
    }

    /// Returns the records that one fetch may acquire, in ascending order, while `sessions` sessions fetch.
    ///
    /// Clients ask for 500 records, so without a fair share the first workers would take all. Example: 100 records are
    /// locked or ready, and 8 sessions fetch. Without order, each gets 100 / 8, rounded up to 13, until none is left.
    /// An ordered group gives half of an equal share, 7, so that keys are left for the next fetches.
    ///
    /// A record on its last delivery goes alone, so that it can't take others with it.
    pub fn offer(&self, sessions: usize, max_records: usize) -> Vec<Offset> {
        let share = if self.window.is_ordered() && sessions > 1 {
            self.records_in_reach().div_ceil(2 * sessions)
        } else {
            self.records_in_reach().max(self.backlog_peak).div_ceil(sessions.max(1))
        };
        let is_last_chance = |offset: Offset| {
            let count = self.entry(offset).delivery_count;
            count > 0 && count + 1 >= self.config.delivery_count_limit
        };
        let readable = self.window.ready().range(self.readable_from..).copied();
        let mut ready = readable.take(max_records.min(share).min(self.free_locks()));
        match ready.next() {
            None => Vec::new(),
            Some(first) if is_last_chance(first) => vec![first],
            Some(first) => std::iter::once(first).chain(ready.filter(|offset| !is_last_chance(*offset))).collect(),
        }
    }

    /// Locks some of the records that [`offer`](Self::offer) has just returned, at least one. The caller then calls
    /// [`hand_out`](Self::hand_out) or [`take_back`](Self::take_back), once the returned save is committed.
    /// The lock will last for `duration`, and at least as long as the config says.
    pub fn acquire(
        &mut self,
        member: &MemberId,
        offsets: Vec<Offset>,
        duration: Duration,
    ) -> (LockId, Vec<AcquiredRange>, SaveNumber) {
        let lock = self.locks.create(member.clone(), offsets.clone(), duration);
        let mut ranges: Vec<AcquiredRange> = Vec::new();
        for offset in offsets {
            debug_assert!(self.window.ready().contains(&offset), "offset {offset} is not ready");
            let entry = self.entry(offset);
            self.revoked.retain(|(holder, revoked)| (holder, *revoked) != (member, offset));
            let delivery_count =
                if mutation::is_on(Mutation::RedeliveryNotCounted) { 1 } else { entry.delivery_count + 1 };
            debug_assert!(delivery_count <= self.config.delivery_count_limit);
            self.put(offset, Entry { delivery_count, status: Status::Locked(lock), ..entry });
            match ranges.last_mut() {
                Some(range) if range.last.next() == offset && range.delivery_count == delivery_count => {
                    range.last = offset;
                }
                _ => ranges.push(AcquiredRange { first: offset, last: offset, delivery_count }),
            }
        }
        self.backlog_peak =
            if self.window.ready().is_empty() { 0 } else { self.backlog_peak.max(self.records_in_reach()) };
        (lock, ranges, self.save_of_changes())
    }

    /// Starts the time of a lock, because its records go to the member now. Returns false if the lock has ended
    /// meanwhile: the records must not be sent then.
    pub fn hand_out(&mut self, id: LockId, now: Now) -> bool {
        match self.locks.get(id) {
            Some(lock) if lock.covered == lock.offsets.len() => {
                self.counters.delivered += lock.covered as u64;
                self.locks.start(id, now.elapsed, self.config.lock_duration);
                true
            }
            _ => {
                self.take_back(id);
                false
            }
        }
    }

    /// Ends a lock whose records have reached no application. The delivery does not count.
    pub fn take_back(&mut self, id: LockId) {
        self.covered_by(id).into_iter().for_each(|offset| self.refund(offset));
    }

    /// A member fetches for the first time in a session. That ends its locks on all records but `held`, because it has
    /// lost them or could not acknowledge them.
    pub fn begin_session(&mut self, member: &MemberId, held: &[Offset], now: Now) {
        let held: BTreeSet<&Offset> = held.iter().collect();
        for offset in self.locked_by(member).into_iter().filter(|offset| !held.contains(offset)) {
            self.release_unacknowledged(offset, now);
        }
    }

    /// Releases the records of a member whose session has ended. They get their back-off, because one of them may have
    /// crashed the worker. An ordered group keeps the locks of a lost session, whose member may still work on them.
    pub fn end_session(&mut self, member: &MemberId, end: SessionEnd, now: Now) {
        let keeps_locks = match end {
            SessionEnd::Closed => false,
            SessionEnd::Lost => self.window.is_ordered() && !mutation::is_on(Mutation::DisconnectReleasesOrdered),
            SessionEnd::Handover => true,
        };
        if !keeps_locks {
            for offset in self.locked_by(member) {
                self.release_unacknowledged(offset, now);
            }
        }
    }

    /// Returns the members whose locks would end with their connection, but who got them from an earlier leader. This
    /// leader can't see that connection end, so the caller watches whether they leave the group.
    pub fn inherited_holders(&self) -> Vec<MemberId> {
        self.locks.inherited().filter(|_| !self.window.is_ordered()).map(|lock| lock.member.clone()).collect()
    }

    /// Ends a lock without a decision of its holder. An inherited one does not use up the record's last delivery,
    /// because the record may never have left the earlier leader.
    fn release_unacknowledged(&mut self, offset: Offset, now: Now) {
        let due = self.due_after(now, self.backoff(offset));
        match self.entry(offset) {
            Entry { status: Status::Locked(id), delivery_count, .. } if self.locks.is_inherited(id) => {
                self.make_available(offset, delivery_count.min(self.config.delivery_count_limit - 1), due);
            }
            _ => self.release(offset, due),
        }
    }

    fn locked_by(&self, member: &MemberId) -> Vec<Offset> {
        self.locks.of_member(member).into_iter().flat_map(|id| self.covered_by(id)).collect()
    }

    /// Returns the members whose locks have expired since the last call.
    pub fn take_late_members(&mut self) -> BTreeSet<MemberId> {
        std::mem::take(&mut self.late_members)
    }

    /// Returns the time (as `Now::elapsed`) at which [`on_time`](Self::on_time) has something to do.
    pub fn next_timer(&self, now: Now) -> Option<Duration> {
        let until = |due: TimestampMs| u64::try_from(due.get().saturating_sub(now.earliest().get())).unwrap_or(0);
        let due = self.window.next_due().map(|due| now.elapsed.saturating_add(Duration::from_millis(until(due))));
        due.into_iter().chain(self.locks.first_expiry().map(|(at, _)| at)).min()
    }

    /// Expires locks, and ends delays.
    pub fn on_time(&mut self, now: Now) {
        while let Some((_, id)) = self.locks.first_expiry().filter(|(at, _)| *at <= now.elapsed) {
            self.late_members.extend(self.locks.get(id).map(|lock| lock.member.clone()));
            for offset in self.covered_by(id) {
                self.counters.expired_locks += 1;
                self.release_unacknowledged(offset, now);
            }
        }
        self.window.end_delays(now.earliest());
    }

    pub(super) fn entry(&self, offset: Offset) -> Entry {
        self.window.entries()[&offset]
    }

    fn offsets_with(&self, is_wanted: impl Fn(&Entry) -> bool) -> Vec<Offset> {
        self.window.entries().iter().filter(|(_, entry)| is_wanted(entry)).map(|(offset, _)| *offset).collect()
    }

    /// Returns the offsets that a lock still covers.
    fn covered_by(&self, id: LockId) -> Vec<Offset> {
        let is_covered =
            |offset: &Offset| self.window.entries().get(offset).is_some_and(|entry| entry.status == Status::Locked(id));
        self.locks.get(id).into_iter().flat_map(|lock| lock.offsets.iter().copied()).filter(is_covered).collect()
    }

    /// Returns the back-off after the record's current delivery.
    pub(super) fn backoff(&self, offset: Offset) -> Duration {
        let doublings = u32::from(self.entry(offset).delivery_count.saturating_sub(1)).min(31);
        self.config.backoff.saturating_mul(1 << doublings).min(self.config.backoff_max)
    }

    /// Returns the due time of a record that waits for `delay`. The clock counts whole milliseconds, so one is added.
    pub(super) fn due_after(&self, now: Now, delay: Duration) -> Option<TimestampMs> {
        let millis = i64::try_from((delay + self.clock_lag).as_millis()).unwrap_or(i64::MAX);
        (!delay.is_zero()).then(|| TimestampMs::new(now.wall.get().saturating_add(millis).saturating_add(1)))
    }

    pub(super) fn put(&mut self, offset: Offset, entry: Entry) {
        self.window.put(offset, entry);
        self.unsaved.touch(offset);
    }

    /// Ends the lock on a record, which is delivered again from `due` on unless it has reached the delivery limit.
    pub(super) fn release(&mut self, offset: Offset, due: Option<TimestampMs>) {
        let entry = self.entry(offset);
        let Status::Locked(id) = entry.status else { return };
        if self.locks.get(id).is_some_and(|lock| lock.expires.is_some()) {
            self.make_available(offset, entry.delivery_count, due);
        } else {
            self.refund(offset);
        }
    }

    /// Ends the lock on a record that no application has seen, and does not count the delivery.
    pub(super) fn refund(&mut self, offset: Offset) {
        self.make_available(offset, self.entry(offset).delivery_count - 1, None);
    }

    /// Ends the record's lock, if it has one. Gives up on the record if `delivery_count` has reached the limit.
    pub(super) fn make_available(&mut self, offset: Offset, delivery_count: u16, due: Option<TimestampMs>) {
        if delivery_count >= self.config.delivery_count_limit {
            return self.give_up(offset, DeadReason::Exhausted);
        }
        let entry = self.entry(offset);
        if let Status::Locked(id) = entry.status {
            self.locks.uncover(id);
        }
        self.put(offset, Entry { delivery_count, due, status: Status::Available, ..entry });
    }

    pub(super) fn finish(&mut self, offset: Offset) {
        if let Some(Entry { status: Status::Locked(id), .. }) = self.window.remove(offset) {
            self.locks.uncover(id);
        }
        self.unsaved.touch(offset);
    }
}

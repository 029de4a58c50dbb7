//! The unread records of one group in one partition.

use std::collections::VecDeque;
use std::time::Duration;

use highwater_coordination::Now;
use highwater_coordination::group::PartitionProgress;
use highwater_diagnostics::{Backlog, Fetches, HotKey, Inspected, LostRecords, Unread};
use highwater_types::{MemberId, Offset, TimestampMs};

use crate::coordinator::lag::ReadableLog;

/// The number of marks of a partition. Beyond it, every second one is dropped.
const MARKS_MAX: usize = 8;
/// The time for which a loss is reported.
const LOSS_AGE_MAX_MS: i64 = 24 * 3600 * 1000;

/// All times are measured from the start of the process.
#[derive(Debug)]
pub(super) struct PartitionWatch {
    pub member: Option<MemberId>,
    pub member_since: Duration,
    pub commits: Commits,
    log: ReadableLog,
    seen_at: Duration,
    /// The group has nothing to read below this offset. It can be below the start of the log.
    from: Offset,
    /// Ends that the log has had above `from`. The oldest unread record is at least as old as the first of them.
    marks: VecDeque<Mark>,
    /// The newest mark that was made. Without a committed offset, it begins as the end of the log: the member may have
    /// begun there, so only what has come in since then waits for it.
    marked: Offset,
    /// An end of the log and its time, from which the rate of writes is measured. The second one replaces it later.
    earlier_ends: [(Offset, Duration); 2],
    pub inspected_at: Option<Duration>,
    /// The first unread record, and its timestamp. `None`: there is none, or nobody has searched for it yet.
    pub record: Option<(Offset, TimestampMs)>,
    /// The last inspection has found a record. Unlike `record`, this outlasts commits, so that a group stays behind
    /// while a busy leader leaves inspections out.
    pub has_found_record: bool,
    waits_for_transaction: bool,
    log_bytes: u64,
    hot_key: Option<HotKey>,
    pub fetches: Fetches,
    /// Uncommitted records were deleted while the partition had a member. Its leader knows whether they were fetched.
    pub may_have_lost: bool,
    lost: Option<LostRecords>,
}

/// An end of the log.
#[derive(Debug, Clone, Copy)]
struct Mark {
    end: Offset,
    /// The time at which the end was first seen.
    at: Duration,
    /// The first unread offset at that time.
    first_unread: Offset,
}

/// The commits in one partition.
#[derive(Debug)]
pub(super) struct Commits {
    /// The committed offset, and the time of its commit.
    last: Option<(Offset, TimestampMs)>,
    /// The time at which the committed offset was first seen.
    pub unchanged_since: Duration,
    /// The shortest time between two commits that were seen. `None`: fewer than two were.
    pub shortest_interval: Option<Duration>,
    /// The longest time for which a record has waited until its member committed, and when that was.
    pub longest_pause: (Duration, Duration),
    /// The last commit while a record had been waiting for long.
    pub backlog_commit_at: Option<Duration>,
    /// The last commit did not reach a record that had waited for long before it. So the record is unread, and not just
    /// uncommitted, however seldom the member commits.
    pub has_left_old_record: bool,
}

fn last_commit(progress: &PartitionProgress) -> Option<(Offset, TimestampMs)> {
    progress.committed.as_ref().map(|committed| (committed.offset, committed.at))
}

impl PartitionWatch {
    pub fn new(progress: &PartitionProgress, log: ReadableLog, now: Duration) -> Self {
        let last = last_commit(progress);
        let commits = Commits {
            last,
            unchanged_since: now,
            shortest_interval: None,
            longest_pause: (Duration::ZERO, now),
            backlog_commit_at: None,
            has_left_old_record: false,
        };
        Self {
            member: progress.member.clone(),
            member_since: now,
            commits,
            log,
            seen_at: now,
            from: last.map_or(log.start, |(offset, _)| offset),
            marks: VecDeque::new(),
            marked: last.map_or(log.end, |(offset, _)| offset),
            earlier_ends: [(log.end, now); 2],
            inspected_at: None,
            record: None,
            has_found_record: false,
            waits_for_transaction: false,
            log_bytes: 0,
            hot_key: None,
            fetches: Fetches::default(),
            may_have_lost: false,
            lost: None,
        }
    }

    /// Returns the first offset in the log that the group may not have read.
    pub fn first_unread(&self) -> Offset {
        self.from.max(self.log.start)
    }

    pub fn has_unread(&self) -> bool {
        self.first_unread() < self.log.end
    }

    /// Returns a time for which an unread record has been in the log, at least.
    pub fn waited(&self, now: Duration) -> Duration {
        self.marks.front().map_or(Duration::ZERO, |mark| now.saturating_sub(mark.at))
    }

    /// Returns whether the member commits, and yet producers have been much faster for half of `unit`. So a slow member
    /// shows long before a record has waited for all of its patience.
    ///
    /// Example: 30 s ago the log ended at 500, and 300 was committed. Now it ends at 1,100, and the member has just
    /// committed
    /// 450. It has read 150 records while producers wrote 600. After a burst, they would have written few.
    pub fn is_outpaced(&self, unit: Duration, now: Now) -> bool {
        let (Some(mark), Some((_, committed_at))) = (self.marks.front(), self.commits.last) else { return false };
        let has_just_committed = u128::from(now.wall.get().abs_diff(committed_at.get())) <= (unit / 4).as_millis();
        let read = self.first_unread().distance_from(mark.first_unread);
        let written = self.log.end.distance_from(mark.end);
        self.waited(now.elapsed) >= unit / 2 && has_just_committed && read > 0 && written > read + read / 4
    }

    /// Returns the part of that time in which nothing was committed.
    pub fn pause(&self, now: Duration) -> Duration {
        self.waited(now).min(now.saturating_sub(self.commits.unchanged_since))
    }

    /// Notes the current state. `unit` is `broker.progress_time_max_ms`.
    pub fn observe(&mut self, progress: &PartitionProgress, log: ReadableLog, unit: Duration, now: Now) {
        let was_deleted = |watch: &Self| watch.commits.last.is_some() && watch.from < log.start;
        let may_have_been_read = was_deleted(self) && log.start > self.log.start;
        self.note_commit(progress, unit, now.elapsed);
        if self.member != progress.member {
            (self.member, self.member_since) = (progress.member.clone(), now.elapsed);
            self.fetches.idle_for = None;
        }
        // Some clients commit the offset of a transaction marker. A single offset is a loss only if it was a record.
        let is_marker = self.from.next() == log.start && self.record.is_none();
        if was_deleted(self) && self.member.is_none() && !is_marker {
            self.note_loss(self.from, log.start, now.wall);
        }
        self.may_have_lost |= may_have_been_read || (was_deleted(self) && self.member.is_some());
        self.lost =
            self.lost.filter(|lost| now.wall.get() - lost.noticed_at.get() < LOSS_AGE_MAX_MS || was_deleted(self));
        (self.log, self.seen_at) = (log, now.elapsed);
        self.record = self.record.filter(|(offset, _)| *offset >= log.start);
        self.mark_end(unit, now.elapsed);
        if now.elapsed.saturating_sub(self.earlier_ends[1].1) >= unit {
            self.earlier_ends = [self.earlier_ends[1], (log.end, now.elapsed)];
        }
    }

    fn note_commit(&mut self, progress: &PartitionProgress, unit: Duration, now: Duration) {
        let old = self.commits.last;
        let new = last_commit(progress);
        self.commits.last = new;
        if let (Some((_, old_at)), Some((_, new_at))) = (old, new)
            && old != new
        {
            let interval = Duration::from_millis(new_at.get().saturating_sub(old_at.get()).unsigned_abs());
            self.commits.shortest_interval =
                Some(self.commits.shortest_interval.map_or(interval, |known| known.min(interval)));
        }
        // Java commits on a timer also if it makes no progress. That shows its interval, and ends no pause.
        if old.map(|(offset, _)| offset) == new.map(|(offset, _)| offset) {
            return;
        }
        // A pause that another member or an operator has ended is no habit.
        let is_habit = self.member.is_some() && self.member == progress.member && !self.waits_for_transaction;
        let pause = if is_habit {
            self.pause(self.seen_at).min(self.seen_at.saturating_sub(self.member_since))
        } else {
            Duration::ZERO
        };
        let (longest, at) = self.commits.longest_pause;
        if pause >= longest || now.saturating_sub(at) > 60 * unit {
            self.commits.longest_pause = (pause, now);
        }
        if self.waited(now) >= unit / 2 && new.is_some_and(|(offset, _)| offset < self.log.end) {
            self.commits.backlog_commit_at = Some(now);
        }
        self.commits.unchanged_since = now;
        self.from = new.map_or(self.log.start, |(offset, _)| offset);
        let is_old = |mark: &Mark| mark.end > self.from && mark.at + unit <= self.seen_at;
        self.commits.has_left_old_record = self.marks.iter().any(is_old);
        self.marked = self.marks.back().map_or(self.from, |mark| mark.end);
        (self.record, self.waits_for_transaction, self.fetches.repeated) = (None, false, None);
    }

    fn mark_end(&mut self, unit: Duration, now: Duration) {
        let first_unread = self.first_unread();
        self.marks.retain(|mark| mark.end > first_unread);
        self.has_found_record &= !self.marks.is_empty() || self.record.is_some();
        let is_due = self.marks.back().is_none_or(|mark| now.saturating_sub(mark.at) >= unit / 4);
        if self.log.end > self.marked.max(first_unread) && is_due {
            if self.marks.len() >= MARKS_MAX {
                self.marks = self.marks.iter().copied().step_by(2).collect();
            }
            self.marks.push_back(Mark { end: self.log.end, at: now, first_unread });
            self.marked = self.log.end;
        }
    }

    /// Notes that the offsets from `from` to `below` were deleted unread. Those that are noted already do not count
    /// again.
    fn note_loss(&mut self, from: Offset, below: Offset, now: TimestampMs) {
        let (known, from) = self.lost.map_or((0, from), |lost| (lost.records, from.max(lost.below)));
        if from < below {
            self.lost = Some(LostRecords { records: known + below.distance_from(from), below, noticed_at: now });
        }
    }

    /// Notes the response of the leader to an inspection from offset `asked` on.
    pub fn note_inspection(&mut self, asked: Offset, found: Inspected, now: Now) {
        self.inspected_at = Some(now.elapsed);
        if let (true, Some((from, below))) = (std::mem::take(&mut self.may_have_lost), found.fetches.out_of_range)
            && from.next() < below
        {
            self.note_loss(from, below, now.wall);
        }
        // The member may have committed something since.
        if asked != self.first_unread() {
            return;
        }
        (self.log_bytes, self.hot_key, self.fetches) = (found.log_bytes, found.hot_key, found.fetches);
        self.waits_for_transaction = found.unread == Unread::OpenTransaction;
        (self.record, self.has_found_record) = (None, matches!(found.unread, Unread::Record(..)));
        match found.unread {
            Unread::Record(offset, timestamp) => self.record = Some((offset, timestamp)),
            Unread::NothingBelow(below) => {
                if self.from == asked {
                    self.from = below;
                }
                self.marks.retain(|mark| mark.end > below);
            }
            // The records begin to wait for the group once the transaction has ended.
            Unread::OpenTransaction => {
                self.marks.clear();
                self.marked = asked;
            }
        }
    }

    /// Returns the observations, without those that depend on the group's other partitions.
    pub fn backlog(&self, unit: Duration, now: Duration) -> Backlog {
        let (earlier_end, at) = self.earlier_ends[0];
        let seconds = self.seen_at.saturating_sub(at).as_secs_f64().max(1.0);
        let unread_share = self.log.end.distance_from(self.first_unread()) as f64
            / self.log.end.distance_from(self.log.start).max(1) as f64;
        Backlog {
            oldest: self.record,
            waited: self.waited(now),
            waits_for_transaction: self.waits_for_transaction,
            is_fetching: self.fetches.idle_for.map(|time| time < unit),
            unread_bytes: (self.log_bytes as f64 * unread_share) as u64,
            written_per_second: self.log.end.distance_from(earlier_end) as f64 / seconds,
            hot_key: self.hot_key.clone(),
            lost: self.lost,
            ..Backlog::default()
        }
    }
}

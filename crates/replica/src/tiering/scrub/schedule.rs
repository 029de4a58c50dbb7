//! Decides which object the scrubber of a tier checks next, and how long it pauses. It has no I/O and no clock.

use std::ops::Range;
use std::time::Duration;

use highwater_metadata::{TierScrub, UnreadableObjects};
use highwater_types::{Offset, TimestampMs};

/// The interval at which an idle scrubber looks for work.
const PERIOD: Duration = Duration::from_secs(60);
/// A lost object is looked for again after so many periods.
const RECHECK_PERIODS: u32 = 5;

/// The reason for which the object that has an offset is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The object's records leave the leader's disk soon. Only its footer is read.
    LastLocalCopy,
    /// The object is the first of [`TierScrub::lost`]. An operator may have brought it back, or the object before it.
    Recheck,
    /// The object is the first of [`TierScrub::unreadable`].
    Skipped,
    Pass,
}

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Checked {
    /// The offset at which the next check continues.
    pub end: Offset,
    /// The offset at which an object is lost, if it could not be replaced.
    pub lost: Option<Offset>,
}

/// The state of one leader's scrubber.
pub(super) struct Schedule {
    pub progress: TierScrub,
    interval: Duration,
    /// The offset up to which this leader has checked for [`Purpose::LastLocalCopy`].
    present_below: Offset,
    /// When this leader has last found the first object of [`TierScrub::lost`] to be lost. `None`: it has yet to check
    /// that one.
    lost_at: Option<TimestampMs>,
    /// When this leader has last failed to read an object of [`TierScrub::unreadable`]. `None`: the first one is due.
    unreadable_at: Option<TimestampMs>,
    /// The length and the beginning of the pass's last pause, if that lasts longer than a period.
    long_pause: Option<(Duration, TimestampMs)>,
}

/// Returns the time after which an idle scrubber looks for work. `interval` is `tier.scrub_interval_ms`.
pub(super) fn period(interval: Duration) -> Duration {
    PERIOD.min(interval / 4)
}

/// A time in the future counts too, so that a wrong clock does not stop the scrubber.
fn has_passed(time: Duration, since: TimestampMs, now: TimestampMs) -> bool {
    Duration::from_millis(now.get().abs_diff(since.get())) >= time
}

/// Returns `progress` with a [`TierScrub::lost`] that includes `offsets`.
pub(super) fn with_loss(progress: &TierScrub, offsets: Range<Offset>) -> TierScrub {
    let known = progress.lost.as_ref().unwrap_or(&offsets);
    TierScrub { lost: Some(known.start.min(offsets.start)..known.end.max(offsets.end)), ..progress.clone() }
}

/// Returns whether the change from `saved` to `progress` must be committed immediately. Other changes only save the
/// next leader work.
pub(super) fn is_milestone(saved: &TierScrub, progress: &TierScrub) -> bool {
    let lost_start = |scrub: &TierScrub| scrub.lost.as_ref().map(|lost| lost.start);
    let state = |scrub: &TierScrub| {
        let lost_end = scrub.lost.as_ref().map(|lost| lost.end);
        (scrub.began_at, scrub.remaining.is_some(), lost_end, scrub.unreadable.is_some())
    };
    state(saved) != state(progress) || lost_start(progress) < lost_start(saved)
}

impl Schedule {
    /// Continues with the `committed` progress, or begins the first pass over `tier`.
    pub fn new(interval: Duration, committed: Option<TierScrub>, tier: Range<Offset>, now: TimestampMs) -> Self {
        let first = TierScrub { began_at: now, remaining: Some(tier), verified_at: now, lost: None, unreadable: None };
        Self {
            progress: committed.unwrap_or(first),
            interval,
            present_below: Offset::ZERO,
            lost_at: None,
            unreadable_at: None,
            long_pause: None,
        }
    }

    /// Returns the lowest offset that this leader has found to be lost, and could not replace.
    pub fn first_lost(&self) -> Option<Offset> {
        self.lost_at.and(self.progress.lost.as_ref()).map(|lost| lost.start)
    }

    /// Adds `offsets` to [`TierScrub::lost`], so that local retention waits until they are verified.
    pub fn suspect(&mut self, offsets: Range<Offset>) {
        (self.progress, self.lost_at) = (with_loss(&self.progress, offsets), None);
    }

    /// Returns the check that is due. `leaving` has the offsets that local retention deletes next.
    pub fn next(
        &mut self,
        tier: &Range<Offset>,
        leaving: Range<Offset>,
        now: TimestampMs,
    ) -> Option<(Purpose, Offset)> {
        let first_in_tier = |offsets: &Range<Offset>| {
            Some(offsets.start.max(tier.start)).filter(|first| *first < offsets.end.min(tier.end))
        };
        let progress = &mut self.progress;
        let lost = progress.lost.as_ref().and_then(|lost| Some(first_in_tier(lost)?..lost.end));
        if lost != progress.lost {
            (progress.lost, self.lost_at) = (lost, None);
        }
        let has_ended = progress.remaining.take_if(|remaining| first_in_tier(remaining).is_none()).is_some();
        let has_caught_up = progress.unreadable.take_if(|skipped| first_in_tier(&skipped.offsets).is_none()).is_some();
        if (has_ended || has_caught_up) && progress.remaining.is_none() && progress.unreadable.is_none() {
            progress.verified_at = now;
        }
        if progress.remaining.is_none() && has_passed(self.interval, progress.began_at, now) {
            (progress.began_at, progress.remaining) = (now, Some(tier.clone()));
        }
        let recheck_interval = RECHECK_PERIODS * period(self.interval);
        let is_recheck_due = self.lost_at.is_none_or(|at| has_passed(recheck_interval, at, now));
        let is_pass_due = self.long_pause.is_none_or(|(pause, since)| has_passed(pause, since, now));
        let is_retry_due = self.unreadable_at.is_none_or(|at| has_passed(period(self.interval), at, now));
        let skipped = progress.unreadable.as_ref().and_then(|skipped| first_in_tier(&skipped.offsets));
        let due = [
            (Purpose::LastLocalCopy, first_in_tier(&(leaving.start.max(self.present_below)..leaving.end))),
            (Purpose::Recheck, progress.lost.as_ref().map(|lost| lost.start).filter(|_| is_recheck_due)),
            (Purpose::Skipped, skipped.filter(|_| is_retry_due)),
            (Purpose::Pass, progress.remaining.as_ref().and_then(first_in_tier).filter(|_| is_pass_due)),
        ];
        due.into_iter().find_map(|(purpose, offset)| Some((purpose, offset?)))
    }

    /// Takes the result of the check from `from` on. Returns the time until the next call of [`next`](Self::next).
    /// A pass pauses so that it takes half of the interval.
    pub fn note(
        &mut self,
        (purpose, from): (Purpose, Offset),
        checked: Checked,
        tier: &Range<Offset>,
        now: TimestampMs,
    ) -> Duration {
        let mut pause = Duration::ZERO;
        match purpose {
            Purpose::LastLocalCopy => self.present_below = checked.end,
            Purpose::Recheck => {
                if let Some(lost) = &mut self.progress.lost {
                    (lost.start, self.lost_at) = (checked.lost.unwrap_or(checked.end), None);
                }
            }
            Purpose::Skipped => {
                if let Some(skipped) = &mut self.progress.unreadable {
                    (skipped.offsets.start, self.unreadable_at) = (checked.end, None);
                }
            }
            Purpose::Pass => {
                if let Some(remaining) = &mut self.progress.remaining {
                    remaining.start = checked.end;
                }
                let share = (checked.end.get() - from.get()) as f64 / (tier.end.get() - tier.start.get()) as f64;
                pause = (self.interval / 2).mul_f64(share.clamp(0.0, 1.0));
                self.long_pause = (pause > period(self.interval)).then_some((pause, now));
            }
        }
        if let Some(lost) = checked.lost {
            if self.progress.lost.as_ref().is_none_or(|known| lost <= known.start) {
                self.lost_at = Some(now);
            }
            self.progress = with_loss(&self.progress, lost..checked.end);
        }
        pause.min(period(self.interval))
    }

    /// Does the same as [`note`](Self::note) for a check that could not read the object `found`. The pass goes on after
    /// it, and does not count until that object is verified or has expired.
    pub fn note_unreadable(
        &mut self,
        (purpose, from): (Purpose, Offset),
        found: UnreadableObjects,
        tier: &Range<Offset>,
        now: TimestampMs,
    ) -> Duration {
        let checked = Checked { end: found.offsets.end, lost: None };
        let known = self.progress.unreadable.take().unwrap_or_else(|| found.clone());
        let end = known.offsets.end.max(checked.end);
        let mut first =
            if purpose != Purpose::Skipped && known.offsets.start < found.offsets.start { known } else { found };
        first.offsets.end = end;
        (self.progress.unreadable, self.unreadable_at) = (Some(first), Some(now));
        match purpose {
            Purpose::LastLocalCopy | Purpose::Pass => self.note((purpose, from), checked, tier, now),
            Purpose::Recheck => {
                self.lost_at = Some(now);
                Duration::ZERO
            }
            Purpose::Skipped => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(80);

    /// Runs a scrubber over a tier of objects with 10 offsets, from `second` until it is idle. Returns the second and
    /// the offset of each check.
    fn run(schedule: &mut Schedule, tier: Range<i64>, lost: &[i64], mut second: i64) -> Vec<(i64, i64)> {
        let tier = Offset::new(tier.start)..Offset::new(tier.end);
        let at = |second: i64| TimestampMs::new(1000 * second);
        let mut checks = Vec::new();
        while let Some((purpose, from)) = schedule.next(&tier, Offset::ZERO..Offset::ZERO, at(second)) {
            checks.push((second, from.get()));
            let checked = Checked { end: from.plus(10), lost: lost.contains(&from.get()).then_some(from) };
            second += schedule.note((purpose, from), checked, &tier, at(second)).as_secs() as i64;
        }
        checks
    }

    fn four_objects() -> Schedule {
        Schedule::new(INTERVAL, None, Offset::ZERO..Offset::new(40), TimestampMs::new(0))
    }

    #[test]
    fn a_pass_takes_half_of_the_interval_and_leaves_out_what_has_expired() {
        let mut schedule = four_objects();
        assert_eq!(run(&mut schedule, 0..40, &[], 0), [(0, 0), (10, 10), (20, 20), (30, 30)]);
        assert_eq!(schedule.progress.verified_at.get(), 40_000);
        assert_eq!(run(&mut schedule, 0..50, &[], 79), []);
        assert_eq!(run(&mut schedule, 30..50, &[], 80), [(80, 30), (100, 40)]);
    }

    #[test]
    fn a_long_pause_of_the_pass_does_not_delay_the_check_of_records_that_leave_the_disk() {
        let mut schedule = four_objects();
        let tier = Offset::ZERO..Offset::new(40);
        let end = Offset::new(30);
        let at = TimestampMs::new;
        let pause = schedule.note((Purpose::Pass, tier.start), Checked { end, lost: None }, &tier, at(0));
        assert_eq!((pause, schedule.next(&tier, end..end, at(29_999))), (period(INTERVAL), None));
        assert_eq!(schedule.next(&tier, end..tier.end, at(29_999)), Some((Purpose::LastLocalCopy, end)));
        assert_eq!(schedule.next(&tier, end..end, at(30_000)), Some((Purpose::Pass, end)));
    }

    #[test]
    fn the_next_lost_object_is_found_once_the_first_one_is_back_or_has_expired() {
        for (tier, lost) in [(0..40, &[30][..]), (20..40, &[10, 30])] {
            let mut schedule = four_objects();
            assert_eq!(run(&mut schedule, 0..40, &[10, 30], 0).len(), 4, "the pass goes on");
            assert_eq!(schedule.progress.lost, Some(Offset::new(10)..Offset::new(40)));
            let mut next_leader = Schedule { lost_at: None, ..schedule };
            run(&mut next_leader, tier, lost, 40);
            assert_eq!(next_leader.progress.lost, Some(Offset::new(30)..Offset::new(40)));
        }
    }
}

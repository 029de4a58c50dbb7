//! Decides whether the disk of a data directory has stalled: it reports no error, and does not respond either.
//!
//! There is no I/O here. [`StallWatch::look`] is told several times per limit which sync has been running for longest.
//!
//! Example with a limit of 2.5 s: a sync begins at 0 s and ends at 9 s. The data directory is stalled from 2.5 s on.
//! The stall is over once no sync has run for longer than 1.25 s during 2.5 s, which is at about 11.5 s. If the disk
//! stalls again soon after, its syncs have to be quick for 5 s, and then for 10 s. So leadership does not go back and
//! forth with the disk.

use std::time::Duration;

use tokio::time::Instant;

/// The number of calls of [`StallWatch::look`] per limit.
const CHECKS_PER_BOUND: u32 = 8;
/// If this process itself has paused for more than this many periods, a sync that ran during the pause says nothing
/// about the disk.
const PERIODS_MISSED_MAX: u32 = 4;
/// The longest time for which syncs have to be quick before a stall is over.
const CALM_MAX: Duration = Duration::from_secs(60);
/// A stall that begins so long after the last one counts as a first one.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// A change that [`StallWatch::look`] has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StallChange {
    /// The disk has stalled: a sync has been running for so long.
    Began { pending_for: Duration },
    /// The stall is over: syncs are quick again.
    Ended { lasted: Duration },
}

/// Watches the syncs of one data directory. The module describes the rules.
#[derive(Debug)]
pub struct StallWatch {
    bound: Duration,
    looked_at: Instant,
    /// When this process last continued after a pause.
    woke_at: Instant,
    /// When a sync was last seen to run for longer than half of the limit.
    slow_at: Instant,
    stalled_since: Option<Instant>,
    ended_at: Option<Instant>,
    /// The time for which syncs have to be quick before the stall is over.
    calm: Duration,
}

impl StallWatch {
    /// `bound`: if a sync runs for longer, the disk has stalled.
    pub fn new(bound: Duration, now: Instant) -> Self {
        Self { bound, looked_at: now, woke_at: now, slow_at: now, stalled_since: None, ended_at: None, calm: bound }
    }

    /// Returns the interval at which to call [`StallWatch::look`].
    pub fn period(bound: Duration) -> Duration {
        bound / CHECKS_PER_BOUND
    }

    /// Checks for a change. `oldest` is when the sync began that has been running for longest; `None`: none is running.
    pub fn look(&mut self, oldest: Option<Instant>, now: Instant) -> Option<StallChange> {
        if now.saturating_duration_since(self.looked_at) > Self::period(self.bound) * PERIODS_MISSED_MAX {
            self.woke_at = now;
            self.slow_at = now;
        }
        self.looked_at = now;
        let pending_for = oldest.map_or(Duration::ZERO, |began| now.saturating_duration_since(began.max(self.woke_at)));
        if pending_for >= self.bound / 2 {
            self.slow_at = now;
        }
        match self.stalled_since {
            None if pending_for >= self.bound => {
                let is_again = self.ended_at.is_some_and(|at| now.saturating_duration_since(at) < FORGOTTEN_AFTER);
                self.calm = if is_again { (self.calm * 2).min(CALM_MAX.max(self.bound)) } else { self.bound };
                self.stalled_since = Some(now);
                Some(StallChange::Began { pending_for })
            }
            Some(since) if now.saturating_duration_since(self.slow_at) >= self.calm => {
                self.stalled_since = None;
                self.ended_at = Some(now);
                Some(StallChange::Ended { lasted: now.saturating_duration_since(since) })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: Duration = Duration::from_millis(2_400);

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    /// Calls `look` every 300 ms from `from` to `to`. `oldest` says when the oldest running sync began. All times are
    /// in ms since the start.
    fn looks(
        watch: &mut StallWatch,
        start: Instant,
        (from, to): (u64, u64),
        oldest: impl Fn(u64) -> Option<u64>,
    ) -> Vec<(u64, StallChange)> {
        let times = (from..to).step_by(300);
        let look =
            |at| watch.look(oldest(at).map(|began| start + ms(began)), start + ms(at)).map(|change| (at, change));
        times.filter_map(look).collect()
    }

    #[test]
    fn a_sync_without_a_response_stalls_the_disk_until_syncs_are_quick_again() {
        let start = Instant::now();
        let mut watch = StallWatch::new(BOUND, start);
        let found = looks(&mut watch, start, (300, 30_000), |at| (at < 9_000).then_some(0));
        let began = StallChange::Began { pending_for: ms(2_400) };
        // The sync was last seen to be slow at 8.7 s.
        assert_eq!(found, [(2_400, began), (11_100, StallChange::Ended { lasted: ms(8_700) })]);
    }

    #[test]
    fn a_disk_whose_every_sync_is_slow_stays_stalled_between_them() {
        let start = Instant::now();
        let mut watch = StallWatch::new(BOUND, start);
        let found = looks(&mut watch, start, (300, 60_000), |at| Some(at / 3_000 * 3_000));
        assert_eq!(found.len(), 1, "{found:?}");
        // A disk whose syncs take a second each does not stall.
        let mut watch = StallWatch::new(BOUND, start);
        assert_eq!(looks(&mut watch, start, (300, 60_000), |at| Some(at / 1_000 * 1_000)), []);
    }

    #[test]
    fn a_disk_that_stalls_again_must_be_quick_for_longer() {
        let start = Instant::now();
        let mut watch = StallWatch::new(BOUND, start);
        let oldest = |at: u64| [0, 30_000, 60_000].into_iter().find(|began| (*began..began + 3_000).contains(&at));
        let found = looks(&mut watch, start, (300, 90_000), oldest);
        let lasted: Vec<Duration> = found
            .iter()
            .filter_map(|(_, change)| match change {
                StallChange::Ended { lasted } => Some(*lasted),
                StallChange::Began { .. } => None,
            })
            .collect();
        assert_eq!(lasted, [ms(2_700), ms(5_100), ms(9_900)]);
    }

    #[test]
    fn a_pause_of_this_process_does_not_count_as_a_stall() {
        let start = Instant::now();
        let mut watch = StallWatch::new(BOUND, start);
        assert_eq!(watch.look(Some(start), start + ms(300)), None);
        assert_eq!(watch.look(Some(start), start + ms(20_000)), None, "it did not run for 19.7 s");
        assert_eq!(watch.look(Some(start), start + ms(20_300)), None);
        let found = looks(&mut watch, start, (20_600, 24_000), |_| Some(0));
        assert_eq!(found.first().map(|(at, _)| *at), Some(22_400), "a whole bound after it");
    }
}

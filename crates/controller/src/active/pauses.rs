//! Notices that this process was paused: its machine was suspended, or gave it no CPU time.
//!
//! A process that runs calls [`PauseDetector::note_run`] often. So a long gap between two calls is a pause. Waiting for
//! a commit is not a pause: the process still hears its brokers meanwhile, and their heartbeats wait in a queue.

use std::time::Duration;

use tokio::time::Instant;

#[derive(Debug, Clone)]
pub(super) struct PauseDetector {
    /// A longer gap between two runs is a pause.
    gap_max: Duration,
    last_run: Instant,
    /// The longest pause that was not taken yet.
    pause: Option<Duration>,
}

impl PauseDetector {
    pub(super) fn new(gap_max: Duration, now: Instant) -> Self {
        Self { gap_max, last_run: now, pause: None }
    }

    fn note_run(&mut self, now: Instant) {
        let gap = now.duration_since(self.last_run);
        self.last_run = now;
        if gap > self.gap_max {
            self.pause = self.pause.max(Some(gap));
        }
    }

    /// Returns how long this process was paused since the last call. `None`: it was not.
    pub(super) fn take_pause(&mut self, now: Instant) -> Option<Duration> {
        self.note_run(now);
        self.pause.take()
    }

    /// Waits for `work`, which may take long, and notices only real pauses meanwhile.
    pub(super) async fn watch_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return done,
                () = tokio::time::sleep(self.gap_max / 4) => self.note_run(Instant::now()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GAP_MAX: Duration = Duration::from_millis(1500);

    #[tokio::test(start_paused = true)]
    async fn a_slow_commit_is_no_pause_of_the_process() {
        let mut pauses = PauseDetector::new(GAP_MAX, Instant::now());
        pauses.watch_during(tokio::time::sleep(GAP_MAX * 3)).await;
        assert_eq!(pauses.take_pause(Instant::now()), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_is_noticed_once_also_if_it_happens_during_a_commit() {
        let mut pauses = PauseDetector::new(GAP_MAX, Instant::now());
        pauses
            .watch_during(async {
                tokio::time::sleep(GAP_MAX).await;
                tokio::time::advance(GAP_MAX * 2).await;
                tokio::time::sleep(GAP_MAX).await;
            })
            .await;
        assert!(pauses.take_pause(Instant::now()).is_some_and(|pause| pause >= GAP_MAX * 2));
        assert_eq!(pauses.take_pause(Instant::now()), None);
        tokio::time::advance(GAP_MAX * 2).await;
        assert_eq!(pauses.take_pause(Instant::now()), Some(GAP_MAX * 2));
    }
}

//! Measures how long elections have waited for another replica's log (`controller.replica_wait_ms`).
//!
//! The times are not replicated, so each wait begins again when another controller becomes active.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_types::{LeaderEpoch, MetadataVersion, TopicPartition};
use tokio::time::Instant;

/// A partition without a leader, and its current leader epoch.
type WaitingElection = (TopicPartition, LeaderEpoch);

pub(super) struct ElectionTimer {
    timeout: Duration,
    /// The version of the metadata in which the elections of `waiting_since` wait.
    version: Option<MetadataVersion>,
    waiting_since: BTreeMap<WaitingElection, Instant>,
}

impl ElectionTimer {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, version: None, waiting_since: BTreeMap::new() }
    }

    /// Begins the wait of each new election that `scan` returns, and forgets those that it does not return. Calls
    /// `scan` only once for each `version`, because it reads all partitions.
    pub(super) fn update(
        &mut self,
        version: MetadataVersion,
        scan: impl FnOnce() -> Vec<WaitingElection>,
        now: Instant,
    ) {
        if self.version.replace(version) == Some(version) {
            return;
        }
        let before = std::mem::take(&mut self.waiting_since);
        for election in scan() {
            self.waiting_since.insert(election, before.get(&election).copied().unwrap_or(now));
        }
    }

    /// Begins all waits again, because this controller has not been able to take the brokers' reports.
    pub(super) fn restart(&mut self, now: Instant) {
        self.waiting_since.values_mut().for_each(|since| *since = now);
    }

    /// Returns up to `max` elections that have timed out. One that is not held is returned again after another timeout.
    pub(super) fn take_expired(&mut self, max: usize, now: Instant) -> Vec<WaitingElection> {
        let mut expired = Vec::new();
        for (election, since) in &mut self.waiting_since {
            if expired.len() < max && now.duration_since(*since) >= self.timeout {
                *since = now;
                expired.push(*election);
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::{PartitionId, TopicId};

    use super::*;

    fn election(partition: u32, epoch: i32) -> WaitingElection {
        (TopicPartition::new(TopicId::from_u128(1), PartitionId::new(partition)), LeaderEpoch::new(epoch))
    }

    /// Returns a timer of 60 s for which `waiting` wait since second 0, in version 1, and the time of each second.
    fn timer_with(waiting: Vec<WaitingElection>) -> (ElectionTimer, impl Fn(u64) -> Instant) {
        let start = Instant::now();
        let mut timer = ElectionTimer::new(Duration::from_secs(60));
        timer.update(MetadataVersion::new(1), || waiting, start);
        (timer, move |seconds| start + Duration::from_secs(seconds))
    }

    #[test]
    fn an_election_times_out_only_after_an_uninterrupted_wait_in_one_epoch() {
        let [steady, interrupted, next_epoch] = [election(0, 5), election(1, 5), election(2, 7)];
        let (mut timer, at) = timer_with(vec![steady, interrupted, election(2, 5), election(3, 5)]);
        timer.update(MetadataVersion::new(2), || vec![steady, next_epoch], at(10));
        timer.update(MetadataVersion::new(3), || vec![steady, interrupted, next_epoch], at(20));
        assert!(timer.take_expired(9, at(59)).is_empty());
        assert_eq!(timer.take_expired(9, at(60)), [steady]);
        assert_eq!(timer.take_expired(9, at(70)), [next_epoch]);
        assert_eq!(timer.take_expired(9, at(80)), [interrupted]);
        assert_eq!(timer.take_expired(9, at(120)), [steady], "the election was not held");
    }

    #[test]
    fn a_pause_of_the_controller_does_not_count_as_waiting() {
        let (mut timer, at) = timer_with(vec![election(0, 5)]);
        timer.restart(at(100));
        assert!(timer.take_expired(9, at(159)).is_empty());
        assert_eq!(timer.take_expired(9, at(160)), [election(0, 5)]);
    }

    #[test]
    fn many_elections_time_out_in_batches_without_another_scan() {
        let (mut timer, at) = timer_with((0..5).map(|partition| election(partition, 5)).collect());
        timer.update(MetadataVersion::new(1), || panic!("the metadata has not changed"), at(60));
        assert_eq!([60, 61, 62].map(|second| timer.take_expired(3, at(second)).len()), [3, 2, 0]);
    }
}

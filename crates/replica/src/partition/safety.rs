//! Takes a replica offline when a safety check fails. The checks take constant time, and run in all builds.
//!
//! The cause is a bug, or a leader that has lost committed records. So this log may be the last one with them: it is
//! neither changed, opened again nor deleted before the broker restarts. The broker's other replicas keep working.

use highwater_replication_core::{Follower, Leader};
use highwater_storage::Log;
use highwater_types::invariant::Violation;
use highwater_types::verify;

use super::{DeferredWakeups, LockedState, Partition, PartitionChange};

impl Partition {
    /// Returns the failed safety check that has taken this replica offline.
    pub fn violation(&self) -> Option<Violation> {
        self.lock().log.violation().cloned()
    }
}

impl LockedState {
    /// Returns whether a safety check has failed. Nothing may be acknowledged or proposed then.
    pub(super) fn halt_if_unsafe(&mut self, partition: &Partition, wakeups: &mut DeferredWakeups) -> bool {
        let Some(violation) = self.find_violation() else { return false };
        // A log that is being moved or restored is halted when it is given back, because the role keeps the violation.
        if self.log.open().is_some() {
            self.halt(partition, violation, wakeups);
        }
        true
    }

    fn find_violation(&self) -> Option<Violation> {
        let of_leader = self.role.leader().and_then(Leader::violation);
        if let Some(violation) = of_leader.or(self.role.follower().and_then(Follower::violation)) {
            return Some(violation.clone());
        }
        let log = self.log.open().filter(|log| !log.is_failed())?;
        self.check_positions(log).inspect_err(Violation::fail_in_debug_builds).err()
    }

    /// Checks that the role and the log agree.
    pub(super) fn check_positions(&self, log: &Log) -> Result<(), Violation> {
        let start = log.start_offset();
        let end = log.end_offset();
        let high_watermark = self.high_watermark();
        verify!(start <= high_watermark && high_watermark <= end, "{high_watermark} is outside of {start}..{end}");
        if let Some(leader) = self.role.leader() {
            let latest = log.epochs().latest();
            verify!(leader.log_end() == end, "the log ends at {end}, and not at {}", leader.log_end());
            verify!(latest <= Some(leader.leader_epoch()), "{latest:?} is after epoch {}", leader.leader_epoch());
        }
        Ok(())
    }

    #[cold]
    fn halt(&mut self, partition: &Partition, violation: Violation, wakeups: &mut DeferredWakeups) {
        let path = partition.dir().partition_path(partition.tp);
        tracing::error!(
            partition = %partition.tp, path = %path.display(),
            "{violation}. This replica is offline, and keeps its files until the broker restarts. They may have \
             records that no other replica has; `highwater explain` says what to do"
        );
        self.log.halt(violation);
        self.release_waiters_of_role(partition, wakeups);
        self.waiting.fail_all(wakeups);
        // A follower can't fetch without its log. Its role ends with the leader epoch, which also tells the fetcher.
        if self.role.leader().is_some() {
            self.role.end();
        }
        self.waiting.notify(PartitionChange::ROLE, wakeups);
        wakeups.request_flush();
        wakeups.report_unusable();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use highwater_metadata::{Availability, Record};
    use highwater_replication_core::{EpochEnd, LeaderResponse};
    use highwater_settings::BrokerSettings;
    use highwater_storage::sim::{SimDisk, View};
    use highwater_types::{BrokerEpoch, ErrorCode, LeaderEpoch, Offset, Outcome, TimestampMs};

    use super::*;
    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, batch, broker, eventually, partition_of, settings, three_brokers};

    /// Returns a follower with one committed record, whose leader has responded that its own log is empty.
    async fn halted_follower(test: &mut TestReplicas) -> Arc<Partition> {
        let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
        test.append(tp, Acks::Leader, None, batch(&["a"])).await.unwrap();
        test.acknowledge(tp, 2, 1);
        test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
        let partition = test.partition(tp);
        let (_, fetch) = partition.follower_fetch(BrokerEpoch::new(11)).unwrap();
        let response = LeaderResponse {
            position: (&fetch).into(),
            high_watermark: Offset::ZERO,
            log_start_offset: Offset::ZERO,
            diverging: Some(EpochEnd { epoch: LeaderEpoch::FIRST, end: Offset::ZERO }),
            records: None,
        };
        assert!(!partition.on_leader_response(&response, &[], &[]).unwrap().truncated);
        partition
    }

    fn has_record_on_disk(disk: &SimDisk, partition: &Partition) -> bool {
        let files = disk.files_in(&partition.dir().partition_path(partition.tp), View::Durable);
        files.get("00000000000000000000.log").is_some_and(|segment| segment.len() == batch(&["a"]).len())
    }

    #[tokio::test]
    async fn a_follower_goes_offline_instead_of_truncating_committed_records() {
        let mut test = TestReplicas::start().await;
        let other = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
        let tp = halted_follower(&mut test).await.tp;
        test.partitions.reopen().await;
        test.change(tp, |state| state.leader_epoch = state.leader_epoch.next()).await;

        assert!(test.partition(tp).follower_fetch(BrokerEpoch::new(11)).is_none());
        let why = test.partition(tp).unusable_because().unwrap();
        assert!(why.starts_with("a safety check has failed"), "{why}");
        let reports = test.partitions.replica_reports(&test.partitions.faults());
        assert_eq!((reports.len(), reports[&tp].availability), (1, Availability::Unopened));
        test.append(other, Acks::All, None, batch(&["b"])).await.unwrap();
    }

    #[tokio::test]
    async fn a_halted_log_is_flushed_and_keeps_its_files_whatever_the_metadata_says() {
        for bulk_creation_logs_min in [1, 100] {
            let settings = BrokerSettings { bulk_creation_logs_min, ..settings(ME) };
            let mut test = TestReplicas::start_with(SimDisk::new(1), three_brokers(), &settings).await;
            let partition = halted_follower(&mut test).await;
            eventually(|| has_record_on_disk(&test.disk, &partition)).await;

            let added_in = Some(LeaderEpoch::FIRST.next());
            test.change(partition.tp, |state| {
                state.update_condition(broker(ME), |condition| condition.new_since = added_in)
            })
            .await;
            test.replay(Record::TopicDeleted { topic: partition.tp.topic, at: TimestampMs::new(0) });
            test.apply().await;
            // A shutdown waits for the removal of directories.
            assert!(has_record_on_disk(&test.shut_down(11).await, &partition));
        }
    }

    #[tokio::test]
    async fn a_halted_leader_fails_its_waiting_producers_and_does_not_lead_again() {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
        let waiting = test.append(tp, Acks::All, None, batch(&["a"]));
        eventually(|| test.log_end(tp) == 1).await;
        let partition = test.partition(tp);
        partition.with_state(|state, wakeups| state.halt(&partition, Violation("a bug".to_owned()), wakeups));
        assert_eq!(waiting.await.unwrap_err().outcome(), Outcome::Unknown);

        test.change(tp, |state| state.leader_epoch = state.leader_epoch.next()).await;
        let rejected = test.append(tp, Acks::All, None, batch(&["b"])).await.unwrap_err();
        assert_eq!(rejected.code(), ErrorCode::StorageOffline);
    }
}

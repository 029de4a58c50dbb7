//! Histories that once broke a promise. Each must still reach the state that it is about.

use highwater_types::{Durability, UncleanElection};

use crate::coverage::State;
use crate::steps::{DiskFault, Setup, Step};

const fn setup(brokers: usize, min_insync: usize, durability: Durability) -> Setup {
    let unclean_election = UncleanElection::None;
    Setup { brokers, replicas: brokers, min_insync, durability, unclean_election, records_max: 4, silent: None }
}
const fn balanced(setup: Setup) -> Setup {
    Setup { unclean_election: UncleanElection::Balanced, ..setup }
}
const fn append(count: usize) -> Step {
    Step::Append { choice: 0, count, acks_all: false }
}
const fn hear_metadata(broker: usize) -> Step {
    Step::Metadata { broker, ahead: usize::MAX }
}

#[track_caller]
fn assert_passes(setup: &Setup, steps: &[Step], state: State, count: u64) {
    let mut reached = 0;
    let result = crate::run(setup, steps, |_, world| reached = world.total_coverage().get(state));
    assert!(result.is_ok(), "{}", crate::explain(setup, steps.to_vec()));
    assert!(reached >= count, "the steps reach {state:?} only {reached} times");
}

/// After three fast failovers one truncation is not enough: when the log of broker 2 is truncated to 3, it still
/// diverges at offset 2. It must not adopt the high watermark of the same response (T4).
#[test]
fn a_log_that_may_still_diverge_does_not_adopt_the_high_watermark() {
    let mut steps = vec![append(2), Step::Exchange(1), Step::Exchange(2), Step::Exchange(3)];
    // Only broker 2 has the last record of the first leader.
    steps.extend([append(1), Step::Exchange(1)]);
    // Broker 1 hears that it does not lead any more. Each of the next two leaders only hears that it leads.
    steps.extend([Step::Elect(2), hear_metadata(0), hear_metadata(2), append(2)]);
    steps.extend([Step::Elect(1), hear_metadata(2), hear_metadata(1), append(2)]);
    steps.extend([Step::Elect(2), hear_metadata(1), hear_metadata(2), append(1)]);
    steps.extend([Step::Fence(1), hear_metadata(2), hear_metadata(0), hear_metadata(3)]);
    for _ in 0..3 {
        steps.extend([Step::Exchange(0), Step::Exchange(3)]);
    }
    steps.extend([Step::Heartbeat(1), hear_metadata(1), Step::Exchange(1), Step::Exchange(1)]);
    assert_passes(&setup(4, 1, Durability::Replicated), &steps, State::Truncated, 2);
}

/// Broker 3 has deleted everything that is committed, and the rest of its log diverges. The rest is truncated, but the
/// log keeps its start: broker 3 is in the ELR and may have to lead, and must not write the deleted offsets again.
#[test]
fn an_eligible_replica_does_not_go_back_below_what_it_deleted() {
    // Broker 1 writes three records. Broker 3 becomes the leader, commits them with broker 1, and deletes them.
    let mut steps = vec![Step::Fence(1), append(3), Step::Exchange(2)];
    steps.extend([Step::Elect(2), hear_metadata(2), hear_metadata(0), Step::Exchange(0), Step::Exchange(0)]);
    steps.push(Step::DeleteRecords { choice: 0, sixteenths: 16 });
    // Broker 3 is cut off and does not know it. Broker 1 leads.
    steps.extend([Step::Failover { broker: 0, count: 0 }, Step::Fence(2)]);
    // The records that broker 3 writes now are never committed.
    steps.push(Step::Append { choice: 1, count: 2, acks_all: false });
    steps.extend([hear_metadata(0), hear_metadata(2), Step::Exchange(2)]);
    assert_passes(&setup(3, 2, Durability::Replicated), &steps, State::Truncated, 1);
}

/// Broker 2 restarts on an empty mount point, and fetches from a leader whose metadata still has it in the ISR. Then
/// its disk is back, and counts as a full copy again. So those fetches must not have committed any record (T8).
#[test]
fn a_disk_that_returns_lacks_nothing_that_was_committed_in_its_absence() {
    let toggle_mount = Step::Disk { brokers: 0b10, fault: DiskFault::ToggleMount, restart: true };
    let steps = [toggle_mount, append(2), Step::Exchange(1), Step::Exchange(1), Step::Exchange(0), toggle_mount];
    assert_passes(&setup(2, 2, Durability::Sync), &steps, State::LogReturned, 1);
}

/// The backup of the metadata has an operator's request for an unclean election. After the restore, that request must
/// not elect the empty log of broker 1 while brokers 2 and 3 start.
#[test]
fn a_restored_request_for_an_unclean_election_does_not_end_the_wait_for_replicas() {
    // The partition moves to an empty mount point of broker 3. Once the disk is back, an operator elects broker 2.
    let mut steps = vec![Step::Disk { brokers: 0b100, fault: DiskFault::ToggleMount, restart: true }];
    steps.extend([Step::Move { brokers: 0b100 }, append(3), Step::Calm { rounds: 2 }]);
    steps.extend([Step::Move { brokers: 0b110 }, Step::Recover]);
    // Broker 1 creates an empty log, and is the first to report after the restore.
    steps.extend([Step::Move { brokers: 0b100 }, Step::Move { brokers: 0b001 }]);
    steps.extend([Step::RestoreMetadata { back: 6, broker: 0 }, Step::Calm { rounds: 2 }]);
    let setup = Setup { replicas: 2, ..setup(3, 1, Durability::Sync) };
    assert_passes(&setup, &steps, State::LogFoundElsewhere, 1);
}

/// Broker 2 copies the log to an empty mount point, and wins an unclean election. Before it leads, it restarts with its
/// own disk, which lacks those records. It must not stay eligible.
#[test]
fn the_earlier_disk_of_an_uncleanly_elected_replica_is_not_eligible() {
    let toggle_mount = Step::Disk { brokers: 0b10, fault: DiskFault::ToggleMount, restart: true };
    let mut steps = vec![toggle_mount, hear_metadata(0), append(2), Step::Sync { broker: 0, sixteenths: 16 }];
    steps.extend([Step::Exchange(1), Step::Crash(0), Step::Fence(0), Step::ElectUncleanly]);
    steps.extend([hear_metadata(1), Step::Heartbeat(1), toggle_mount]);
    assert_passes(&setup(2, 1, Durability::Sync), &steps, State::UncleanElection, 1);
}

/// Broker 1 wins an unclean election while the disk of broker 3, which has another history, is not mounted. When that
/// disk is back, broker 3 must not be eligible: it would lead after the crash of broker 1, whose log would then be
/// deleted.
#[test]
fn a_disk_that_was_missing_in_an_unclean_election_does_not_return_as_a_copy() {
    let toggle_mount = |brokers, restart| Step::Disk { brokers, fault: DiskFault::ToggleMount, restart };
    // Broker 1 commits three records, and then wins a first election on an empty mount point.
    let mut steps = vec![append(3), Step::Exchange(0), toggle_mount(0b001, true)];
    steps.extend([Step::Move { brokers: 0b101 }, Step::Calm { rounds: 4 }, append(2), Step::Exchange(2)]);
    // Broker 1 wins the second election with its own disk.
    steps.extend([toggle_mount(0b100, true), toggle_mount(0b001, true), hear_metadata(0), Step::Heartbeat(0)]);
    steps.extend([hear_metadata(2), Step::Heartbeat(2)]);
    steps.extend([Step::Move { brokers: 0b100 }, toggle_mount(0b100, true), Step::Calm { rounds: 1 }, Step::Crash(0)]);
    let setup = Setup { replicas: 1, unclean_election: UncleanElection::Balanced, ..setup(3, 2, Durability::Sync) };
    assert_passes(&setup, &steps, State::UncleanElection, 2);
}

/// Broker 1 deletes all its records, and broker 2 wins an unclean election without them. It then writes other records
/// at the same offsets. Broker 1 must copy them, although its empty log starts after them.
#[test]
fn an_emptied_log_goes_back_to_the_start_of_an_uncleanly_elected_leader() {
    let mut steps = vec![Step::Fence(1), hear_metadata(0), append(3)];
    steps.extend([Step::DeleteRecords { choice: 0, sixteenths: 16 }, Step::StopCleanly(0), Step::Fence(0)]);
    steps.extend([Step::Heartbeat(1), Step::ElectUncleanly, Step::Calm { rounds: 2 }, append(4), Step::Recover]);
    assert_passes(&setup(2, 1, Durability::Replicated), &steps, State::RestartedLog, 1);
}

/// All brokers crash in turn. The last one returns first, without its newest records, and does not know that.
#[test]
fn one_bad_replica_does_not_erase_two_good_ones() {
    for fault in [DiskFault::FlipBit { records: 1 }, DiskFault::PutBackBackup] {
        let mut steps = vec![Step::Backup(0), append(3), Step::Calm { rounds: 3 }, Step::CrashAll { last: 0 }];
        steps.extend([Step::Disk { brokers: 1, fault, restart: true }, Step::Calm { rounds: 3 }, Step::Recover]);
        assert_passes(&setup(3, 2, Durability::Sync), &steps, State::IncompleteLogOutranked, 1);
    }
}

/// All brokers crash. Broker 1 returns from a snapshot, and is alone for longer than any timeout.
#[test]
fn a_lone_replica_waits_for_a_second_one_however_long_it_takes() {
    let mut steps = vec![Step::Backup(0), append(3), Step::Calm { rounds: 3 }, Step::CrashAll { last: 0 }];
    steps.push(Step::Disk { brokers: 1, fault: DiskFault::PutBackBackup, restart: true });
    steps.extend([Step::Calm { rounds: 3 }, Step::TimeOut, Step::Recover]);
    assert_passes(&setup(3, 2, Durability::Sync), &steps, State::IncompleteLogOutranked, 1);
}

/// A snapshot of broker 2 has an uncommitted record of epoch 1. Broker 1 then commits its record of epoch 0 in epoch 2.
#[test]
fn a_snapshot_with_a_record_of_an_abandoned_epoch_loses_the_comparison() {
    let mut steps = vec![append(1), Step::Failover { broker: 1, count: 1 }, Step::Backup(1), Step::Elect(0)];
    steps.extend([Step::Calm { rounds: 6 }, Step::CrashAll { last: 1 }]);
    steps.extend([Step::Disk { brokers: 0b10, fault: DiskFault::PutBackBackup, restart: true }, Step::Recover]);
    assert_passes(&setup(3, 2, Durability::Sync), &steps, State::EpochsAbandoned, 1);
}

/// Broker 1 is elected by the timeout. Broker 3 returns with a record that broker 1 lacks, and may have lost.
#[test]
fn a_better_log_that_returns_after_the_timeout_is_kept() {
    let mut steps = vec![Step::Failover { broker: 2, count: 1 }, Step::CrashAll { last: 0 }];
    steps.extend([Step::Start { choice: 0, ready: true }, Step::Calm { rounds: 2 }, Step::TimeOut, Step::Recover]);
    assert_passes(&balanced(setup(3, 2, Durability::Sync)), &steps, State::LogQuarantined, 1);
}

/// Broker 1 is elected by the timeout twice, and writes in between. Its later epoch proves nothing about broker 3.
#[test]
fn a_better_log_is_kept_after_a_second_timeout() {
    let start = Step::Start { choice: 0, ready: true };
    let alone =
        [Step::CrashAll { last: 0 }, start, Step::Calm { rounds: 2 }, Step::TimeOut, hear_metadata(0), append(1)];
    let steps = [&[Step::Failover { broker: 2, count: 1 }][..], &alone, &alone, &[Step::Recover]].concat();
    assert_passes(&balanced(setup(3, 2, Durability::Sync)), &steps, State::LogQuarantined, 1);
}

/// The only replica runs once without its disk. The next process reports that the disk is back, and stops before it is
/// unfenced. The one after it must count the log as returned too.
#[test]
fn a_disk_that_returns_in_an_interrupted_start_returns_again() {
    let toggle_mount = |restart| Step::Disk { brokers: 1, fault: DiskFault::ToggleMount, restart };
    let mut steps = vec![append(2), toggle_mount(true), Step::Calm { rounds: 2 }, toggle_mount(false)];
    steps.extend([Step::Start { choice: 0, ready: false }, hear_metadata(0), Step::Shutdown(0), Step::Recover]);
    assert_passes(&setup(1, 1, Durability::Sync), &steps, State::LogReturned, 2);
}

/// Beyond the fault model: restored metadata has forgotten that the leader epoch of broker 2 is abandoned, so its
/// uncommitted record wins. If this history loses no record any more, remove the exception and its excuse.
#[test]
fn a_record_of_a_later_epoch_outranks_a_committed_one_in_an_unclean_election() {
    let mut steps = vec![append(1), Step::Failover { broker: 1, count: 1 }, Step::Crash(1), Step::Fence(1)];
    steps.extend([Step::Calm { rounds: 3 }, Step::RestoreMetadata { back: 9, broker: 0 }, Step::Recover]);
    assert_passes(&setup(3, 2, Durability::Sync), &steps, State::LossExcused, 1);
}

/// The operator elects a replica that a move has just added, and its disk is lost before another one is in sync.
#[test]
fn the_loss_of_a_forcibly_elected_log_causes_another_election() {
    let mut steps = vec![Step::Fence(0), Step::Fence(1), Step::Shutdown(0), Step::Shutdown(1)];
    steps.extend([Step::Move { brokers: 0b1101 }, Step::ElectUncleanly, Step::Calm { rounds: 1 }]);
    steps.extend([Step::Disk { brokers: 0b100, fault: DiskFault::Lose, restart: true }, Step::Recover]);
    assert_passes(&Setup { replicas: 2, ..setup(5, 2, Durability::Sync) }, &steps, State::UncleanElection, 2);
}

/// Broker 1 returns with an older disk, and reads the end of that log while the partition has no leader. Before its
/// report arrives, broker 2 leads and is fenced again. Broker 1 must not be elected for that report, because it
/// replaces the log once it hears that broker 2 leads (T19).
#[test]
fn a_log_end_from_before_the_last_leader_wins_no_election() {
    let toggle_mount = |restart| Step::Disk { brokers: 1, fault: DiskFault::ToggleMount, restart };
    let mut steps = vec![append(3), Step::Exchange(1), toggle_mount(true), Step::Calm { rounds: 4 }];
    steps.extend([toggle_mount(false), Step::Fence(1), Step::Start { choice: 0, ready: true }, hear_metadata(0)]);
    steps.extend([Step::Heartbeat(1), Step::Fence(1), Step::Heartbeat(0)]);
    steps.extend([Step::Metadata { broker: 0, ahead: 1 }, hear_metadata(0), Step::Heartbeat(0)]);
    let setup = Setup { unclean_election: UncleanElection::Proactive, ..setup(2, 2, Durability::Replicated) };
    assert_passes(&setup, &steps, State::UncleanElection, 1);
}

/// Broker 2 wins an unclean election and deletes a record. Before broker 1 is in sync again, the disk of broker 2 loses
/// the other records. Broker 1 has them and must win, although it also has the deleted one.
#[test]
fn a_candidate_that_has_missed_a_deletion_wins_against_a_bad_disk() {
    for fault in [DiskFault::Corrupt { sixteenths: 0 }, DiskFault::FlipBit { records: 3 }] {
        let mut steps = vec![append(2), Step::Calm { rounds: 3 }, Step::Fence(0), Step::Calm { rounds: 4 }, append(1)];
        steps.extend([Step::CrashAll { last: 1 }, Step::Start { choice: 0, ready: true }]);
        steps.extend([Step::Start { choice: 0, ready: true }, Step::Calm { rounds: 3 }]);
        steps.push(Step::DeleteRecords { choice: 0, sixteenths: 11 });
        steps.extend([Step::Disk { brokers: 0b10, fault, restart: true }, Step::Recover]);
        assert_passes(&setup(2, 2, Durability::Replicated), &steps, State::UncleanElection, 2);
    }
}

/// Broker 1 commits its record of epoch 0 in epoch 2, and later wins an unclean election against a snapshot of broker 2
/// that has a record of epoch 1. It must win the next election too.
#[test]
fn an_epoch_stays_abandoned_after_an_unclean_election() {
    let mut steps = vec![append(1), Step::Failover { broker: 1, count: 1 }, Step::Backup(1), Step::Elect(0)];
    steps.extend([Step::Calm { rounds: 6 }, Step::CrashAll { last: 1 }]);
    steps.push(Step::Disk { brokers: 0b10, fault: DiskFault::PutBackBackup, restart: true });
    steps.extend([Step::Start { choice: 0, ready: true }, hear_metadata(0), Step::Heartbeat(0), hear_metadata(1)]);
    steps.extend([Step::Heartbeat(1), Step::Crash(0), Step::Fence(0), Step::Recover]);
    assert_passes(&setup(2, 2, Durability::Replicated), &steps, State::UncleanElection, 2);
}

/// A snapshot of broker 2 ends at offset 3, and some or all of its records are deleted. Broker 3 then wins an unclean
/// election with an empty log, and all replicas commit other records. The snapshot returns later, and must not count.
#[test]
fn a_snapshot_from_before_an_unclean_election_does_not_replace_newer_records() {
    let restore = Step::Disk { brokers: 0b10, fault: DiskFault::PutBackBackup, restart: true };
    let crash = Step::CrashAll { last: 1 };
    let surroundings = [&[][..], &[Step::Fence(0)], &[crash], &[Step::Crash(1), Step::Recover, crash]];
    for (sixteenths, new_records) in [0, 11, 16].into_iter().flat_map(|part| [0, 1, 3, 4].map(|new| (part, new))) {
        for (case, before_restore) in surroundings.into_iter().enumerate() {
            let mut steps = vec![Step::Fence(2), hear_metadata(0), append(3), Step::Sync { broker: 0, sixteenths: 16 }];
            steps.extend([Step::Exchange(1), Step::Exchange(1), Step::DeleteRecords { choice: 0, sixteenths }]);
            steps.extend([Step::Exchange(1), Step::Checkpoint(1), Step::Backup(1), Step::Fence(1), Step::Fence(0)]);
            steps.extend([Step::Heartbeat(2), Step::ElectUncleanly, hear_metadata(2), Step::Heartbeat(2)]);
            steps.extend([Step::Recover, append(new_records), Step::Recover]);
            steps.extend(before_restore);
            steps.extend([restore, Step::Recover]);
            let setup = setup(3, 2, Durability::Sync);
            // The counterexample for the row in `exceptions.md`: an emptied log has no epoch that gives it away, and
            // broker 2 is a candidate.
            if sixteenths == 16 && matches!((case, new_records), (1, 3) | (2, 1..)) {
                assert!(crate::run(&setup, &steps, |_, _| {}).is_err(), "the known exception is gone");
            } else {
                assert_passes(&setup, &steps, State::LossExcused, 1);
            }
        }
    }
}

/// The only replica runs once on an empty mount point, and the metadata is restored from that time. The forgotten
/// history may have written to the mount point, so only an operator can elect the log on the broker's own disk.
#[test]
fn restored_metadata_waits_for_the_mount_point_of_a_brokers_last_run() {
    let toggle = |restart| Step::Disk { brokers: 0b1, fault: DiskFault::ToggleMount, restart };
    let mut steps = vec![Step::Move { brokers: 0b1 }, Step::Recover, toggle(true), Step::Fence(1), toggle(false)];
    steps.extend([Step::RestoreMetadata { back: 1, broker: 1 }, Step::Recover]);
    assert_passes(&setup(2, 1, Durability::Sync), &steps, State::OperatorNeeded, 1);
}

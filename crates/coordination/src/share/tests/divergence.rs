//! Tests that a queue continues at the point of divergence after an unclean election, so that it skips no record.

use std::convert::Infallible;

use proptest::prelude::*;

use super::*;

/// Returns the history of a log whose records have these leader epochs, and whose leader has `leader_epoch`.
fn history(log: &[i32], leader_epoch: i32) -> EpochHistory {
    let mut history = EpochHistory::new();
    for (epoch, offset) in log.iter().chain([&leader_epoch]).zip(0..) {
        history.assign(LeaderEpoch::new(*epoch), Offset::new(offset)).unwrap();
    }
    history
}

/// Returns the stored state of a queue that has finished all records of `log`.
fn finished(log: &[i32]) -> StoredWindow {
    let mut queue = Queue::new(ordered(), []);
    let stored = queue.stored.clone();
    let epochs = history(log, 100);
    queue.leader = SharePartition::load(stored, Offset::MAX, LeaderEpoch::new(100), epochs, ordered(), queue.now);
    queue.leader.add_records([], Offset::new(log.len() as i64), queue.now);
    queue.save();
    queue.stored
}

/// Returns the offset at which the leader of `log` continues the queue.
fn continues_at(stored: &StoredWindow, log: &[i32]) -> usize {
    let epochs = history(log, 101);
    let end = Offset::new(log.len() as i64);
    let Ok(common) = stored.common_end(|epoch| Ok::<_, Infallible>(epochs.end_for_consumer(epoch, end).unwrap()));
    common.get() as usize
}

#[test]
fn records_that_come_back_with_an_older_log_are_delivered() {
    assert_eq!(continues_at(&finished(&[3, 3, 3, 3]), &[0, 0]), 0);
    assert_eq!(continues_at(&finished(&[0, 3, 3, 3]), &[0, 0, 0]), 1);
}

#[test]
fn a_window_without_epochs_continues_where_its_last_epoch_ends() {
    let stored = StoredWindow { epochs: EpochHistory::new(), ..finished(&[0, 0, 3, 3]) };
    assert_eq!(continues_at(&stored, &[0, 0, 3, 4]), 3);
    assert_eq!(continues_at(&stored, &[0, 0]), 2);
}

#[test]
fn only_the_newest_epochs_are_stored() {
    let stored = finished(&(0..50).collect::<Vec<_>>());
    assert_eq!(stored.epochs.entries().len(), 8);
    assert_eq!(continues_at(&stored, &[0; 50]), 42);
}

proptest! {
    /// Each leader continues any prefix of the log of any earlier one.
    #[test]
    fn a_queue_continues_at_the_first_record_that_differs(
        elections in prop::collection::vec((0..8_usize, 0..20_usize, 0..4_usize), 1..=8),
    ) {
        let mut logs = vec![Vec::new()];
        for ((parent, kept, appended), epoch) in elections.into_iter().zip(0..) {
            let prefix = logs[parent % logs.len()].iter().copied().take(kept);
            logs.push(prefix.chain(std::iter::repeat_n(epoch, appended)).collect());
        }
        for seen in &logs {
            for elected in &logs {
                let same = seen.iter().zip(elected).take_while(|(one, other)| one == other).count();
                prop_assert_eq!(continues_at(&finished(seen), elected), same, "{:?} and {:?}", seen, elected);
            }
        }
    }
}

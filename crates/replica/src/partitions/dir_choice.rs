//! Chooses among the data directories of this broker: where a new log goes, and which log leaves a disk that is too
//! full. Pure code.

use highwater_metadata::DataDirSpace;
use highwater_types::TopicPartition;

/// A data directory, as far as the choice depends on it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DirState {
    pub space: DataDirSpace,
    /// The number of logs in the data directory.
    pub logs: usize,
    pub is_offline: bool,
    /// The disk does not respond in time.
    pub is_stalled: bool,
    /// An operator has closed the data directory for new logs.
    pub is_cordoned: bool,
}

/// Returns the data directory for a new log: the one with the most free space for each of its logs. Disks that do not
/// respond or are too full come last. A cordoned one is chosen only if no other is online. `None`: all are offline.
pub(super) fn dir_for_new_log(dirs: &[DirState]) -> Option<usize> {
    // Free space counts in hundredths of the largest one, so that small differences do not matter.
    let hundredth = dirs.iter().map(|dir| dir.space.free_bytes / 100).max().unwrap_or(0).max(1);
    let crowding = |dir: &DirState| (dir.logs as u64 + 1) * 1000 / (dir.space.free_bytes / hundredth).max(1);
    let online = dirs.iter().enumerate().filter(|(_, dir)| !dir.is_offline);
    online
        .min_by_key(|(_, dir)| (dir.is_cordoned, dir.is_stalled, dir.space.is_too_full(), crowding(dir)))
        .map(|(index, _)| index)
}

/// Returns a log that should leave a disk that is too full, and the data directory to which it should go. `logs` has
/// each log with its data directory and its size.
pub(super) fn log_to_move(dirs: &[DirState], logs: &[(TopicPartition, usize, u64)]) -> Option<(TopicPartition, usize)> {
    let usable = || (0..dirs.len()).filter(|index| !dirs[*index].is_offline && !dirs[*index].is_stalled);
    let to =
        usable().filter(|index| !dirs[*index].is_cordoned).min_by_key(|index| dirs[*index].space.percent_used())?;
    let from = usable().max_by_key(|index| dirs[*index].space.excess_bytes())?;
    let excess = dirs[from].space.excess_bytes();
    let can_move = |bytes: u64| excess > 0 && bytes > 0 && dirs[to].space.has_room_for(bytes);
    let logs = logs.iter().filter(|(_, dir, bytes)| *dir == from && can_move(*bytes));
    // Few logs move if the largest one is chosen that is not larger than the excess. If all are larger, the smallest
    // one moves.
    logs.min_by_key(|(_, _, bytes)| (*bytes > excess, bytes.abs_diff(excess))).map(|(partition, ..)| (*partition, to))
}

#[cfg(test)]
mod tests {
    use highwater_types::{PartitionId, TopicId};

    use super::*;

    fn dir(free_bytes: u64, logs: usize) -> DirState {
        let space = DataDirSpace { total_bytes: 1000, free_bytes, is_full: false };
        DirState { space, logs, ..DirState::default() }
    }

    fn partition(id: u32) -> TopicPartition {
        TopicPartition::new(TopicId::from_u128(1), PartitionId::new(id))
    }

    #[test]
    fn new_logs_are_spread_by_free_space() {
        let mut dirs = [dir(800, 0), dir(400, 0), dir(100, 0)];
        for _ in 0..12 {
            let index = dir_for_new_log(&dirs).unwrap();
            dirs[index].logs += 1;
        }
        assert_eq!(dirs.map(|dir| dir.logs), [8, 4, 0], "the third disk is too full");
    }

    #[test]
    fn new_logs_avoid_disks_that_do_not_respond_and_never_go_to_an_offline_one() {
        let stalled = DirState { is_stalled: true, ..dir(800, 0) };
        let offline = DirState { is_offline: true, ..dir(800, 0) };
        assert_eq!(dir_for_new_log(&[offline, stalled, dir(300, 9)]), Some(2));
        assert_eq!(dir_for_new_log(&[offline, stalled]), Some(1));
        assert_eq!(dir_for_new_log(&[offline]), None);
        assert_eq!(dir_for_new_log(&[DirState::default(), DirState::default()]), Some(0), "nothing is known yet");
    }

    #[test]
    fn a_cordoned_data_dir_gets_no_logs_while_another_one_is_online() {
        let cordoned = DirState { is_cordoned: true, ..dir(1000, 0) };
        assert_eq!(dir_for_new_log(&[cordoned, DirState { is_stalled: true, ..dir(100, 9) }]), Some(1));
        assert_eq!(dir_for_new_log(&[cordoned, DirState { is_offline: true, ..dir(800, 0) }]), Some(0));
        assert_eq!(log_to_move(&[dir(100, 1), cordoned], &[(partition(0), 0, 100)]), None);
    }

    #[test]
    fn a_disk_that_is_too_full_gives_the_largest_log_that_is_not_too_much() {
        // 900 bytes are in use, and 100 have to leave.
        let dirs = [dir(100, 4), dir(700, 0)];
        let logs = [(partition(0), 0, 30), (partition(1), 0, 90), (partition(2), 0, 300), (partition(3), 1, 95)];
        assert_eq!(log_to_move(&dirs, &logs), Some((partition(1), 1)));
        assert_eq!(log_to_move(&dirs, &logs[2..]), Some((partition(2), 1)), "there is no smaller one");
    }

    #[test]
    fn logs_stay_if_no_disk_is_too_full_or_none_has_room() {
        let logs = [(partition(0), 0, 100)];
        assert_eq!(log_to_move(&[dir(160, 1), dir(900, 0)], &logs), None);
        assert_eq!(log_to_move(&[dir(100, 1), dir(250, 0)], &logs), None, "the other disk would be too full");
        assert_eq!(log_to_move(&[dir(100, 1), dir(100, 0)], &logs), None, "both are on the same disk");
        let offline = DirState { is_offline: true, ..dir(900, 0) };
        assert_eq!(log_to_move(&[dir(100, 1), offline], &logs), None);
    }
}

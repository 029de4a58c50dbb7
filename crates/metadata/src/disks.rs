//! The free space and the largest replicas on the disks of the brokers, which plans of moves and the placement of
//! new partitions need.
//!
//! This is not a part of the metadata. Each broker reports its disks to the active controller, which keeps the reports
//! in memory.

use std::collections::BTreeMap;

use highwater_types::{BrokerId, TopicPartition};

use crate::broker_reports::BrokerReports;
use crate::placement::DiskFill;

/// A disk counts as too full if more than this part of it is in use, in percent. No replica moves to a broker with such
/// a disk.
pub const DISK_USE_MAX: u64 = 85;

/// Moves of replicas fill a disk up to this part, in percent. A disk that is too full is relieved down to it. The
/// distance to [`DISK_USE_MAX`] keeps replicas from moving back and forth.
pub const DISK_USE_GOAL: u64 = 80;

/// Returns `percent` percent of `bytes`.
pub(crate) fn part_of(bytes: u64, percent: u64) -> u64 {
    (u128::from(bytes) * u128::from(percent) / 100) as u64
}

/// Returns `used` as a part of `total`, in percent.
pub(crate) fn percent_of(used: u64, total: u64) -> u64 {
    (u128::from(used) * 100 / u128::from(total.max(1))) as u64
}

/// Returns the number of bytes that stay in use after a disk that is too full was relieved. The disk has `total` bytes,
/// and `used` of them are in use now.
pub(crate) fn relief_goal(total: u64, used: u64) -> u64 {
    // A small disk can be full with less in use, because each broker keeps some space free.
    let at_least = part_of(total, DISK_USE_MAX - DISK_USE_GOAL);
    part_of(total, DISK_USE_GOAL).min(used.saturating_sub(at_least))
}

/// The space of the disk on which a data directory is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DataDirSpace {
    /// 0: not known.
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// The broker rejects writes, because too little space is left.
    pub is_full: bool,
}

impl DataDirSpace {
    pub fn used_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.free_bytes)
    }

    /// Returns whether the broker rejects writes, or more than [`DISK_USE_MAX`] percent are in use.
    pub fn is_too_full(&self) -> bool {
        self.is_full || self.used_bytes() > part_of(self.total_bytes, DISK_USE_MAX)
    }

    /// Returns the part of the disk that is in use, in percent.
    pub fn percent_used(&self) -> u64 {
        percent_of(self.used_bytes(), self.total_bytes)
    }

    /// Returns how many bytes have to leave the disk. 0, unless it is too full.
    pub fn excess_bytes(&self) -> u64 {
        let used = self.used_bytes();
        if self.is_too_full() { used.saturating_sub(relief_goal(self.total_bytes, used)) } else { 0 }
    }

    /// Returns whether at most [`DISK_USE_GOAL`] percent of the disk are in use after `bytes` more were written to it.
    pub fn has_room_for(&self, bytes: u64) -> bool {
        !self.is_too_full() && self.used_bytes().saturating_add(bytes) <= part_of(self.total_bytes, DISK_USE_GOAL)
    }
}

/// A broker's report about its disks and the sizes of its replicas.
///
/// Only large replicas are listed, so the report stays small: at most 100 replicas can take a hundredth of a disk each.
/// All others count with their average size.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BrokerDisks {
    pub data_dirs: Vec<DataDirSpace>,
    /// The sizes of the replicas that take at least a hundredth of the broker's disk space.
    pub large_replicas: BTreeMap<TopicPartition, u64>,
    /// The size of all other replicas together.
    pub small_replicas_bytes: u64,
}

impl BrokerDisks {
    /// Creates the report from the disks of a broker and the sizes of all of its replicas.
    pub fn new(data_dirs: Vec<DataDirSpace>, replicas: impl IntoIterator<Item = (TopicPartition, u64)>) -> Self {
        let mut disks = Self { data_dirs, ..Self::default() };
        let large = disks.hundredth();
        for (partition, bytes) in replicas {
            if bytes >= large {
                disks.large_replicas.insert(partition, bytes);
            } else {
                disks.small_replicas_bytes = disks.small_replicas_bytes.saturating_add(bytes);
            }
        }
        disks
    }

    /// Returns the size of all disks together.
    pub fn total_bytes(&self) -> u64 {
        self.data_dirs.iter().fold(0, |sum, dir| sum.saturating_add(dir.total_bytes))
    }

    /// Returns how much is in use on all disks together, also by other programs.
    pub fn used_bytes(&self) -> u64 {
        self.data_dirs.iter().fold(0, |sum, dir| sum.saturating_add(dir.used_bytes()))
    }

    /// Returns the part of all disks together that is in use, in percent.
    pub(crate) fn percent_used(&self) -> u64 {
        percent_of(self.used_bytes(), self.total_bytes())
    }

    /// Returns whether one of the disks is too full, so that the broker gets no replicas.
    pub fn is_too_full(&self) -> bool {
        self.data_dirs.iter().any(DataDirSpace::is_too_full)
    }

    /// Returns whether the broker rejects writes on one of the disks.
    pub(crate) fn reject_writes(&self) -> bool {
        self.data_dirs.iter().any(|dir| dir.is_full)
    }

    /// Returns whether the difference to an earlier report can matter to a plan: a hundredth of the disk space, or a
    /// disk that has become full or has space again.
    pub fn differs_much_from(&self, before: &Self) -> bool {
        let hundredth = self.hundredth();
        let has_changed = |(now, then): (&DataDirSpace, &DataDirSpace)| {
            now.is_too_full() != then.is_too_full()
                || now.total_bytes != then.total_bytes
                || now.free_bytes.abs_diff(then.free_bytes) >= hundredth
        };
        // A replica that is not listed may be just too small for that.
        let size = |disks: &Self, partition: &TopicPartition| {
            disks.large_replicas.get(partition).copied().unwrap_or(hundredth)
        };
        let mut listed = self.large_replicas.keys().chain(before.large_replicas.keys());
        self.data_dirs.len() != before.data_dirs.len()
            || self.data_dirs.iter().zip(&before.data_dirs).any(has_changed)
            || listed.any(|partition| size(self, partition).abs_diff(size(before, partition)) >= hundredth)
            || self.small_replicas_bytes.abs_diff(before.small_replicas_bytes) >= hundredth
    }

    fn hundredth(&self) -> u64 {
        part_of(self.total_bytes(), 1).max(1)
    }
}

/// The disks of all brokers that have stated them.
pub type ClusterDisks = BrokerReports<BrokerDisks>;

impl ClusterDisks {
    /// Returns whether a disk of the broker is known to be too full.
    pub fn are_too_full(&self, broker: BrokerId) -> bool {
        self.get(broker).is_some_and(BrokerDisks::is_too_full)
    }

    /// Returns how full the fullest disk of the broker is.
    pub(crate) fn fill(&self, broker: BrokerId) -> DiskFill {
        match self.get(broker) {
            Some(disks) if disks.reject_writes() => DiskFill::Full,
            Some(disks) if disks.is_too_full() => DiskFill::NearlyFull,
            _ => DiskFill::HasRoom,
        }
    }

    /// Returns whether the broker is known to reject writes on one of its disks.
    pub(crate) fn reject_writes(&self, broker: BrokerId) -> bool {
        self.get(broker).is_some_and(BrokerDisks::reject_writes)
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::{PartitionId, TopicId};

    use super::*;

    fn partition(id: u32) -> TopicPartition {
        TopicPartition::new(TopicId::from_u128(1), PartitionId::new(id))
    }

    fn disks(free_bytes: u64, sizes: &[u64]) -> BrokerDisks {
        let dir = DataDirSpace { total_bytes: 1000, free_bytes, is_full: false };
        BrokerDisks::new(vec![dir], (0..).map(partition).zip(sizes.iter().copied()))
    }

    #[test]
    fn only_replicas_of_a_hundredth_of_the_disk_are_listed() {
        let disks = disks(500, &[9, 10, 300, 0]);
        assert_eq!(disks.large_replicas, BTreeMap::from([(partition(1), 10), (partition(2), 300)]));
        assert_eq!((disks.small_replicas_bytes, disks.used_bytes()), (9, 500));
    }

    #[test]
    fn a_report_matters_if_a_hundredth_of_the_disk_has_changed() {
        let before = disks(500, &[9, 300]);
        assert!(!disks(509, &[10, 309]).differs_much_from(&before));
        assert!(disks(510, &[9, 300]).differs_much_from(&before));
        assert!(disks(500, &[9, 310]).differs_much_from(&before));
        assert!(disks(500, &[20, 300]).differs_much_from(&before));
        assert!(disks(149, &[]).differs_much_from(&disks(150, &[])), "the disk is too full now");
        assert!(
            disks(500, &[9; 30]).differs_much_from(&disks(500, &[9])),
            "many small replicas came, and other files went"
        );
    }

    #[test]
    fn a_disk_of_which_nothing_is_known_does_not_count_as_full() {
        assert!(!DataDirSpace::default().is_too_full());
        assert!(DataDirSpace { is_full: true, ..DataDirSpace::default() }.is_too_full());
        let largest = DataDirSpace { total_bytes: u64::MAX, free_bytes: 1, is_full: false };
        assert!(largest.is_too_full() && !largest.has_room_for(u64::MAX));
    }
}

//! Compares the copies on a starting broker's disks with what the controllers know of them.
//!
//! The controllers count a replica as a full copy by what they know of its broker. Only the broker sees what its disks
//! have now. They may be new, or an older backup of themselves, or not mounted, or somebody removed a partition's
//! files. **If data is missing, that proves nothing by itself**: neither that the partition is new, nor that its data
//! is permanently gone (T52).
//!
//! A *run* of a broker is the life of one process. Its broker epoch is the number of the run. A run counts as
//! *unfenced* if the broker was unfenced in it.
//!
//! A data directory has an id (KIP-858), which says *which* one it is, and notes its last run, which says *how new* it
//! is. The controllers know the ids and the number of the broker's last unfenced run. The id alone vouches for no copy,
//! because a backup has it too.
//!
//! **Example** of one partition on broker 1, which was last unfenced in run 5, with data directory A:
//! 1. When run 6 starts, A is not mounted. There is an empty directory instead, which gets the id B. The copy is
//!    [`LogPresence::Missing`], and the controllers note that it was last in use in run 5. Broker 1 does not lead, and
//!    fetches the partition again.
//! 2. For run 7, A is mounted again. It says that it was last in use in run 5. The copy has
//!    [`LogPresence::Returned`], with everything that it had.
//! 3. For run 8 somebody puts a backup from run 3 in its place. It has the id A, but says "run 3", and the broker was
//!    last unfenced in run 7. So the copy is missing again.
//! 4. Before run 9 somebody removes the partition's directory. A is there, and says "run 8". No other data directory
//!    can have the copy, so it is [`LogPresence::Gone`].
//!
//! A run may end before the controllers have heard its report. So every later start must come to the same verdict,
//! although that run has created an empty log in the place of the lost one.

use std::collections::BTreeMap;

use highwater_types::mutation::{self, Mutation};
use highwater_types::{BrokerEpoch, BrokerId, DataDirId};

use crate::decide::last_possibly_served;
use crate::image::BrokerState;
use crate::partition_state::PartitionState;
use crate::replica_condition::{LogPresence, LossKind, LostStorage};

/// The data directories of one run of a broker: the id of each, and its path in that run. The path is only for
/// messages.
pub type DataDirPaths = BTreeMap<DataDirId, String>;

/// A data directory, as a starting broker finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DataDirFound {
    /// No other data directory of the broker has this id.
    pub id: DataDirId,
    /// The last run in which the data directory was in use, up to [`DataDirsFound::served_max`]. [`BrokerEpoch::NONE`]
    /// for a new data directory.
    pub last_run: BrokerEpoch,
}

impl BrokerState {
    /// Returns the id and the former path of each data directory of the last unfenced run that `found` lacks, or has
    /// only an older copy of. An empty result proves nothing, because the metadata may not know these data directories.
    pub fn missing_data_dirs(&self, found: &[DataDirFound]) -> Vec<(DataDirId, &str)> {
        let is_there = |id: DataDirId| found.iter().any(|dir| dir.id == id && dir.last_run >= self.served_epoch);
        self.served_data_dirs.iter().filter(|(id, _)| !is_there(**id)).map(|(id, path)| (*id, path.as_str())).collect()
    }
}

/// The log of one replica, as a starting broker finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyFound {
    /// The partition has no directory, or an empty one.
    Nothing,
    Log {
        /// The last run of the broker in which this data directory was in use.
        data_dir_served: BrokerEpoch,
        /// The run in which the log was created. `None` if that is not known, and [`BrokerEpoch::NONE`] if the log was
        /// created before the broker had a broker epoch.
        created_in: Option<BrokerEpoch>,
    },
}

/// The data directories of a broker, as it finds them when it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DataDirsFound {
    /// The last run in which the broker was unfenced, as the controllers know it.
    pub broker_served: BrokerEpoch,
    /// The last run in which the broker may have been unfenced: see [`last_possibly_served`].
    pub served_max: BrokerEpoch,
    /// Every data directory of the broker's last unfenced run is known to be there, as that run has left it.
    pub are_complete: bool,
}

impl DataDirsFound {
    /// Compares the data directories in `found` with what the metadata knows of `broker`, whose new process has
    /// registered.
    pub fn new(broker: &BrokerState, found: &[DataDirFound]) -> Self {
        let broker_served = broker.served_epoch;
        let are_complete = if broker_served == BrokerEpoch::NONE {
            // The controllers count on no data directory.
            true
        } else if found.iter().any(|dir| dir.last_run > broker_served) {
            // Restored metadata has forgotten the last run, and which data directories it had.
            false
        } else {
            !broker.served_data_dirs.is_empty() && broker.missing_data_dirs(found).is_empty()
        };
        Self { broker_served, served_max: last_possibly_served(broker_served, broker.broker_epoch), are_complete }
    }

    /// Returns what `broker` has to report of its copy in the partition `state`.
    pub fn judge(&self, broker: BrokerId, state: &PartitionState, copy: CopyFound) -> LogPresence {
        let copy = self.without_replacement(copy);
        if let Some(lost) = state.lost_storage(broker) {
            return self.judge_lost(lost, copy);
        }
        let counts = [&state.isr, &state.elr, &state.last_known_elr].iter().any(|copies| copies.contains(&broker));
        let is_lost = match copy {
            CopyFound::Nothing => counts,
            CopyFound::Log { data_dir_served, .. } => {
                data_dir_served < self.broker_served && !mutation::is_on(Mutation::OldDiskIsNewest)
            }
        };
        match (is_lost, self.are_complete) {
            (false, _) => LogPresence::AsKnown,
            (true, false) => LogPresence::Missing,
            (true, true) => LogPresence::Gone,
        }
    }

    /// Returns what to report of a copy that the controllers count as lost already.
    fn judge_lost(&self, lost: LostStorage, copy: CopyFound) -> LogPresence {
        let LossKind::Missing { served_epoch } = lost.kind else { return LogPresence::AsKnown };
        match copy {
            CopyFound::Log { data_dir_served, created_in } => {
                let served_max = last_possibly_served(served_epoch, lost.found_in);
                // A later log was started from scratch, in the place of the lost one.
                let is_original = created_in.is_some_and(|run| run <= served_max);
                let returns = (served_epoch..=served_max).contains(&data_dir_served);
                if returns && is_original { LogPresence::Returned } else { LogPresence::AsKnown }
            }
            // The data directory that had the copy is back, and the copy is not on it.
            CopyFound::Nothing if self.are_complete && served_epoch == self.broker_served => LogPresence::Gone,
            CopyFound::Nothing => LogPresence::AsKnown,
        }
    }

    /// Returns [`CopyFound::Nothing`] for a log that was created after the broker was last unfenced. That log was never
    /// in sync, so it is not the copy that the controllers know.
    fn without_replacement(&self, copy: CopyFound) -> CopyFound {
        let is_later = matches!(copy, CopyFound::Log { created_in: Some(run), .. } if run > self.served_max);
        // A broker that was never unfenced had no copy to replace.
        if is_later && self.broker_served != BrokerEpoch::NONE { CopyFound::Nothing } else { copy }
    }

    /// Orders two copies of `broker` in the partition `state` that are in two data directories. The greater one counts.
    /// A copy that returns ranks highest, because nothing has replaced it yet. Otherwise the copy whose data directory
    /// was in use later ranks higher.
    pub fn rank(&self, broker: BrokerId, state: &PartitionState, copy: CopyFound) -> impl Ord + use<> {
        let served = match self.without_replacement(copy) {
            CopyFound::Nothing => None,
            CopyFound::Log { data_dir_served, .. } => Some(data_dir_served),
        };
        (self.judge(broker, state, copy) == LogPresence::Returned, served)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: BrokerId = BrokerId::new(1);

    const fn run(epoch: i64) -> BrokerEpoch {
        BrokerEpoch::new(epoch)
    }

    fn log(data_dir_served: i64, created_in: i64) -> CopyFound {
        CopyFound::Log { data_dir_served: run(data_dir_served), created_in: Some(run(created_in)) }
    }

    /// Returns the verdict on a copy in the ISR. With `lost_after`, the controllers count the copy as lost since that
    /// run.
    fn verdict(broker_served: i64, lost_after: Option<i64>, copy: CopyFound) -> LogPresence {
        let mut state = PartitionState::new(vec![ME], vec![ME]);
        let lost = lost_after.map(|epoch| LostStorage { kind: run(epoch).into(), found_in: run(epoch + 1) });
        state.update_condition(ME, |condition| condition.lost = lost);
        dirs(broker_served).judge(ME, &state, copy)
    }

    fn dirs(broker_served: i64) -> DataDirsFound {
        DataDirsFound { broker_served: run(broker_served), served_max: run(broker_served), are_complete: true }
    }

    #[test]
    fn a_log_from_a_run_that_was_never_unfenced_is_not_the_copy() {
        assert_eq!(verdict(5, None, log(5, 5)), LogPresence::AsKnown);
        assert_eq!(verdict(5, None, log(5, 6)), LogPresence::Gone);
        let state = PartitionState::new(vec![ME], vec![ME]);
        assert!(dirs(5).rank(ME, &state, log(5, 2)) > dirs(5).rank(ME, &state, log(5, 6)), "the original counts");
        let restored = DataDirsFound { served_max: last_possibly_served(run(5), run(7 + (1 << 20))), ..dirs(5) };
        assert_eq!(restored.judge(ME, &state, log(9, 9)), LogPresence::AsKnown, "the metadata has forgotten run 9");
        assert_eq!(restored.judge(ME, &state, log(9, 6 + (1 << 20))), LogPresence::Gone);
    }

    #[test]
    fn a_copy_counts_only_if_its_disk_was_there_when_the_broker_was_last_online() {
        assert_eq!(verdict(5, None, log(5, 2)), LogPresence::AsKnown);
        assert_eq!(verdict(5, None, log(3, 2)), LogPresence::Gone, "an older copy of the directory");
        assert_eq!(verdict(5, None, CopyFound::Nothing), LogPresence::Gone, "its files were removed");
        let state = PartitionState::new(vec![ME, BrokerId::new(2)], vec![BrokerId::new(2)]);
        let found = dirs(5);
        assert_eq!(found.judge(ME, &state, CopyFound::Nothing), LogPresence::AsKnown, "nobody counts on it");
        assert_eq!(found.judge(ME, &state, log(3, 2)), LogPresence::Gone, "an older log must not be continued");
    }

    #[test]
    fn a_lost_copy_returns_only_with_the_disk_that_had_it() {
        assert_eq!(verdict(6, Some(5), log(5, 2)), LogPresence::Returned);
        assert_eq!(verdict(6, Some(5), log(3, 2)), LogPresence::AsKnown, "a backup from before");
        assert_eq!(verdict(6, Some(5), log(6, 6)), LogPresence::AsKnown, "the one that was started from scratch");
        assert_eq!(
            verdict(5, Some(5), log(5, 6)),
            LogPresence::Gone,
            "the disk is back with a log from a run that was never unfenced"
        );
        assert_eq!(verdict(6, Some(5), log(5, -1)), LogPresence::Returned, "created before runs were written down");
        let unknown = CopyFound::Log { data_dir_served: run(5), created_in: None };
        assert_eq!(verdict(6, Some(5), unknown), LogPresence::AsKnown);
        assert_eq!(verdict(6, Some(-1), log(-1, -1)), LogPresence::AsKnown, "gone for good");
        assert_eq!(verdict(5, Some(5), CopyFound::Nothing), LogPresence::Gone, "the disk is back without it");
        assert_eq!(verdict(6, Some(5), CopyFound::Nothing), LogPresence::AsKnown);
    }
}

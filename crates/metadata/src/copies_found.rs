//! Compares the copies on a starting broker's disks with what the controllers know of them.
//!
//! The controllers count a replica as a full copy by what they know of its broker. Only the broker sees what its disks
//! have now. They may be new, or an older backup of themselves, or not mounted, or somebody removed a partition's
//! files. **If data is missing, that proves nothing by itself**: neither that the partition is new, nor that its data
//! is gone for good (T52).
//!
//! A *run* of a broker is the life of one process. Its broker epoch is the number of the run. A run counts as
//! *unfenced* if the broker was unfenced in it.
//!
//! **Example** of one partition on broker 1, which was last unfenced in run 5:
//! 1. When run 6 starts, the data dir is not mounted. There is an empty directory instead. The copy is
//!    [`CopyVerdict::Lost`], and the controllers note that it was last unfenced in run 5. Broker 1 does not lead, and
//!    fetches the partition again.
//! 2. For run 7 the data dir is mounted again. It says that it was last in use in run 5. The copy has
//!    [`CopyVerdict::Returned`], with everything that it had.
//! 3. For run 8 somebody puts a backup from run 3 in its place. The data dir says "run 3", but the broker was last
//!    unfenced in run 7. So the copy is lost.
//!
//! A run may end before the controllers have heard its report. So every later start must come to the same verdict,
//! although that run has created an empty log in the place of the lost one.

use highwater_types::mutation::{self, Mutation};
use highwater_types::{BrokerEpoch, BrokerId};

use crate::decide::last_possibly_served;
use crate::partition_state::PartitionState;

/// The log of one replica, as a starting broker finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyFound {
    /// The partition has no directory, or an empty one.
    Nothing,
    Log {
        /// The last run of the broker in which this data dir was in use.
        data_dir_served: BrokerEpoch,
        /// The run in which the log was created. `None` if that is not known, and [`BrokerEpoch::NONE`] if the log was
        /// created before the broker had a broker epoch.
        created_in: Option<BrokerEpoch>,
    },
}

/// The data dirs of a broker, as it finds them when it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DataDirsFound {
    /// The last run in which the broker was unfenced, as the controllers know it.
    pub broker_served: BrokerEpoch,
    /// The last run in which the broker may have been unfenced: see [`last_possibly_served`].
    pub served_max: BrokerEpoch,
    /// Every data dir that was in use in the run `broker_served` is still there.
    pub are_complete: bool,
}

/// The result of comparing a copy on the disk with what the controllers know of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyVerdict {
    /// The copy is as the controllers know it: there is nothing to report.
    AsKnown,
    /// The controllers count on a copy that is not on the disk, or the disk has an older log in its place.
    Lost,
    /// The controllers count the copy as lost, and it is back with all that it had when it last counted.
    Returned,
}

impl DataDirsFound {
    /// Returns the verdict on the copy of `broker` in the partition `state`.
    pub fn judge(&self, broker: BrokerId, state: &PartitionState, copy: CopyFound) -> CopyVerdict {
        let counts = [&state.isr, &state.elr, &state.last_known_elr].iter().any(|copies| copies.contains(&broker));
        match (state.lost_storage(broker), self.without_replacement(copy)) {
            (Some(lost), CopyFound::Log { data_dir_served, created_in }) => {
                let served_max = last_possibly_served(lost.served_epoch, lost.found_in);
                // A later log was started from scratch, in the place of the lost one.
                let is_original = created_in.is_some_and(|run| run <= served_max);
                let returns = lost.served_epoch != BrokerEpoch::NONE
                    && (lost.served_epoch..=served_max).contains(&data_dir_served);
                if returns && is_original { CopyVerdict::Returned } else { CopyVerdict::AsKnown }
            }
            // The data dir that had the copy is back, and the copy is not on it. So it is gone for good.
            (Some(lost), CopyFound::Nothing) => {
                let is_gone = self.are_complete && lost.served_epoch == self.broker_served;
                if is_gone && lost.served_epoch != BrokerEpoch::NONE { CopyVerdict::Lost } else { CopyVerdict::AsKnown }
            }
            (None, CopyFound::Nothing) if !counts => CopyVerdict::AsKnown,
            (None, CopyFound::Nothing) => CopyVerdict::Lost,
            (None, CopyFound::Log { .. }) if !counts && mutation::is_on(Mutation::OldDiskContinuesItsLog) => {
                CopyVerdict::AsKnown
            }
            // An older disk matters outside the ISR too: compaction has relied on what the replica once had.
            (None, CopyFound::Log { data_dir_served, .. }) => {
                if data_dir_served < self.broker_served && !mutation::is_on(Mutation::OldDiskIsNewest) {
                    CopyVerdict::Lost
                } else {
                    CopyVerdict::AsKnown
                }
            }
        }
    }

    /// Returns [`CopyFound::Nothing`] for a log that was created after the broker was last unfenced. That log was never
    /// in sync, so it is not the copy that the controllers know.
    fn without_replacement(&self, copy: CopyFound) -> CopyFound {
        let is_later = matches!(copy, CopyFound::Log { created_in: Some(run), .. } if run > self.served_max);
        // A broker that was never unfenced had no copy to replace.
        if is_later && self.broker_served != BrokerEpoch::NONE { CopyFound::Nothing } else { copy }
    }

    /// Orders two copies of `broker` in the partition `state` that are in two data dirs. The greater one counts. A copy
    /// that returns ranks highest, because nothing has replaced it yet. Otherwise the copy whose data dir was in
    /// use later ranks higher.
    pub fn rank(&self, broker: BrokerId, state: &PartitionState, copy: CopyFound) -> impl Ord + use<> {
        let served = match self.without_replacement(copy) {
            CopyFound::Nothing => None,
            CopyFound::Log { data_dir_served, .. } => Some(data_dir_served),
        };
        (self.judge(broker, state, copy) == CopyVerdict::Returned, served)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica_condition::LostStorage;

    const ME: BrokerId = BrokerId::new(1);

    const fn run(epoch: i64) -> BrokerEpoch {
        BrokerEpoch::new(epoch)
    }

    fn log(data_dir_served: i64, created_in: i64) -> CopyFound {
        CopyFound::Log { data_dir_served: run(data_dir_served), created_in: Some(run(created_in)) }
    }

    /// Returns the verdict on a copy in the ISR. With `lost_after`, the controllers count the copy as lost since that
    /// run.
    fn verdict(broker_served: i64, lost_after: Option<i64>, copy: CopyFound) -> CopyVerdict {
        let mut state = PartitionState::new(vec![ME], vec![ME]);
        let lost = lost_after.map(|epoch| LostStorage { served_epoch: run(epoch), found_in: run(epoch + 1) });
        state.update_condition(ME, |condition| condition.lost = lost);
        dirs(broker_served).judge(ME, &state, copy)
    }

    fn dirs(broker_served: i64) -> DataDirsFound {
        DataDirsFound { broker_served: run(broker_served), served_max: run(broker_served), are_complete: true }
    }

    #[test]
    fn a_log_from_a_run_that_was_never_unfenced_is_not_the_copy() {
        assert_eq!(verdict(5, None, log(5, 5)), CopyVerdict::AsKnown);
        assert_eq!(verdict(5, None, log(5, 6)), CopyVerdict::Lost);
        let state = PartitionState::new(vec![ME], vec![ME]);
        assert!(dirs(5).rank(ME, &state, log(5, 2)) > dirs(5).rank(ME, &state, log(5, 6)), "the original counts");
        let restored = DataDirsFound { served_max: last_possibly_served(run(5), run(7 + (1 << 20))), ..dirs(5) };
        assert_eq!(restored.judge(ME, &state, log(9, 9)), CopyVerdict::AsKnown, "the metadata has forgotten run 9");
        assert_eq!(restored.judge(ME, &state, log(9, 6 + (1 << 20))), CopyVerdict::Lost);
    }

    #[test]
    fn a_copy_counts_only_if_its_disk_was_there_when_the_broker_was_last_online() {
        assert_eq!(verdict(5, None, log(5, 2)), CopyVerdict::AsKnown);
        assert_eq!(verdict(5, None, log(3, 2)), CopyVerdict::Lost, "an older copy of the directory");
        assert_eq!(verdict(5, None, CopyFound::Nothing), CopyVerdict::Lost, "its files were removed");
        let state = PartitionState::new(vec![ME, BrokerId::new(2)], vec![BrokerId::new(2)]);
        let found = dirs(5);
        assert_eq!(found.judge(ME, &state, CopyFound::Nothing), CopyVerdict::AsKnown, "nobody counts on it");
        assert_eq!(found.judge(ME, &state, log(3, 2)), CopyVerdict::Lost, "an older log must not be continued");
    }

    #[test]
    fn a_lost_copy_returns_only_with_the_disk_that_had_it() {
        assert_eq!(verdict(6, Some(5), log(5, 2)), CopyVerdict::Returned);
        assert_eq!(verdict(6, Some(5), log(3, 2)), CopyVerdict::AsKnown, "a backup from before");
        assert_eq!(verdict(6, Some(5), log(6, 6)), CopyVerdict::AsKnown, "the one that was started from scratch");
        assert_eq!(
            verdict(5, Some(5), log(5, 6)),
            CopyVerdict::Lost,
            "the disk is back with a log from a run that was never unfenced"
        );
        assert_eq!(verdict(6, Some(5), log(5, -1)), CopyVerdict::Returned, "created before runs were written down");
        let unknown = CopyFound::Log { data_dir_served: run(5), created_in: None };
        assert_eq!(verdict(6, Some(5), unknown), CopyVerdict::AsKnown);
        assert_eq!(verdict(6, Some(-1), log(-1, -1)), CopyVerdict::AsKnown, "gone for good");
        assert_eq!(verdict(5, Some(5), CopyFound::Nothing), CopyVerdict::Lost, "the disk is back without it");
        assert_eq!(verdict(6, Some(5), CopyFound::Nothing), CopyVerdict::AsKnown);
    }
}

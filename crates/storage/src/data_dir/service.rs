//! The runs of its broker in which a data directory was in use. A run is identified by its broker epoch.
//!
//! The controllers know the last run in which a broker was unfenced. A data directory that was in use in that run has
//! the newest copies of its partitions. Any other one is an older copy that was restored, or a directory that was not
//! mounted for a while.
//!
//! **Example**: broker 1 is unfenced in runs 5 and 9. Its data directory says "9, before that 5". An administrator
//! restores a backup that was made between the two runs. That one says "5", so none of its partitions counts as a full
//! copy.

use highwater_types::BrokerEpoch;
use serde::{Deserialize, Serialize};

/// A run of the broker in which the data directory was in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct ServiceRun {
    /// [`BrokerEpoch::NONE`]: the data directory was never in use.
    broker_epoch: BrokerEpoch,
}

impl Default for ServiceRun {
    fn default() -> Self {
        Self { broker_epoch: BrokerEpoch::NONE }
    }
}

/// The content of a data directory's `runs` file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Runs {
    /// The latest run. It is written down before the broker is unfenced. Only the controllers know whether the
    /// broker ever was unfenced in it.
    latest: ServiceRun,
    before: ServiceRun,
}

impl Runs {
    /// Returns the last run that was written down, whether the broker was unfenced in it or not.
    pub(super) fn latest(&self) -> BrokerEpoch {
        self.latest.broker_epoch
    }

    /// Returns the last run in which the data directory was in use. `served` is the last run in which the broker itself
    /// was unfenced.
    ///
    /// If the latest run is newer than `served`, it ended before the controllers let the broker lead or join anything.
    /// So it changed nothing, and the run before it counts.
    pub(super) fn last_in_use(&self, served: BrokerEpoch) -> BrokerEpoch {
        if self.latest.broker_epoch > served { self.before.broker_epoch } else { self.latest.broker_epoch }
    }

    /// Returns what to write down before the broker is unfenced in the run `next`.
    pub(super) fn with_next_run(&self, next: BrokerEpoch, served: BrokerEpoch) -> Self {
        Self {
            latest: ServiceRun { broker_epoch: next },
            before: ServiceRun { broker_epoch: self.last_in_use(served) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn epoch(epoch: i64) -> BrokerEpoch {
        BrokerEpoch::new(epoch)
    }

    #[test]
    fn the_runs_of_the_previous_release_need_no_conversion() {
        let json = r#"{"latest":{"broker_epoch":9,"data_dirs":2},"before":{"broker_epoch":5,"data_dirs":1}}"#;
        let runs: Runs = serde_json::from_str(json).unwrap();
        assert_eq!([runs.last_in_use(epoch(9)), runs.last_in_use(epoch(5))], [epoch(9), epoch(5)]);
    }

    #[test]
    fn a_run_that_was_never_in_use_does_not_make_a_data_dir_newer() {
        let full = Runs::default().with_next_run(epoch(5), BrokerEpoch::NONE);
        assert_eq!(full.last_in_use(epoch(5)), epoch(5));
        // An empty directory takes the place of the data directory, and the process dies before it is unfenced.
        let empty = Runs::default().with_next_run(epoch(6), epoch(5));
        assert_eq!(empty.last_in_use(epoch(5)), BrokerEpoch::NONE);
        // The same happens again and again.
        let empty = empty.with_next_run(epoch(7), epoch(5)).with_next_run(epoch(8), epoch(5));
        assert_eq!(empty.last_in_use(epoch(5)), BrokerEpoch::NONE);
        assert_eq!(empty.last_in_use(epoch(8)), epoch(8), "in use at last");
        assert_eq!(full.last_in_use(epoch(8)), epoch(5), "the full directory missed that");
    }
}

//! Values of a partition for metrics.

use std::time::Duration;

use super::{Partition, Role, Storage};

/// The state of one replica at the time of the call.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionGauges {
    pub is_unusable: bool,
    pub size_bytes: u64,
    /// `None` if this broker does not lead the partition.
    pub led: Option<LedGauges>,
}

/// The state of a partition, as its leader knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LedGauges {
    pub is_under_replicated: bool,
    pub is_under_min_isr: bool,
    /// Offsets that the slowest follower still has to copy.
    pub lag_records: u64,
    /// The longest time for which a follower has not had all records. Followers that have never had all of them are
    /// left out.
    pub lag: Duration,
}

impl Partition {
    pub fn gauges(&self) -> PartitionGauges {
        let is_unusable = self.unusable_because().is_some();
        let state = self.lock();
        let Storage::Open(log) = &state.storage else {
            return PartitionGauges { is_unusable, ..PartitionGauges::default() };
        };
        let led = match &state.role {
            Role::Leader(leader) => {
                let progress = leader.progress();
                let behind = |end: highwater_types::Offset| log.end_offset().get() - end.get();
                let lags = progress.iter().map(|one| behind(one.log_end.unwrap_or(log.start_offset())));
                Some(LedGauges {
                    is_under_replicated: leader.isr().len() < leader.view().replication_factor,
                    is_under_min_isr: !leader.has_min_isr(),
                    lag_records: lags.max().and_then(|lag| u64::try_from(lag).ok()).unwrap_or(0),
                    lag: progress.iter().filter_map(|one| one.behind_for).max().unwrap_or_default(),
                })
            }
            _ => None,
        };
        PartitionGauges { is_unusable, size_bytes: log.size_bytes(), led }
    }
}

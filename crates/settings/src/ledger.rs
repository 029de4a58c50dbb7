//! The memory ledger: one table that divides a broker's memory into budgets.
//!
//! Each budget is enforced by one setting. A setting that has its default follows the memory, and any other value
//! overrides its row. The shares leave [`RESERVE`] for what no budget counts.

use crate::{Config, RawValue, SETTINGS, Setting, parse_size};

/// Shares are stated in this many parts of the memory.
pub const PARTS: u64 = 256;
/// The parts for the process itself, the metadata, the indexes of replicas, and the allocator.
pub const RESERVE: u64 = 34;
/// The memory of a connection without large buffers.
pub const CONNECTION_BYTES: usize = 32 << 10;
/// The memory that a broker keeps for one partition of one consumer.
pub const FETCH_PARTITION_BYTES: usize = 320;
/// The memory of one partition of one queue at its leader, without its records.
pub const SHARE_PARTITION_BYTES: usize = 8 << 10;
/// The memory that the state of one producer in one replica takes, as measured.
pub const PRODUCER_BYTES: usize = 400;
/// The memory of one key in a pass of compaction.
pub const COMPACTION_KEY_BYTES: usize = 48;

/// A row of the ledger.
pub struct MemoryBudget {
    /// The label of the budget in metrics.
    pub name: &'static str,
    pub what: &'static str,
    pub setting: &'static str,
    /// The budget's share of the memory.
    pub parts: u64,
    /// Returns the memory that each unit of the setting can take, in bytes.
    bytes_per_unit: fn(&Config) -> u64,
    /// The setting stays within these values, whatever the memory is.
    units: [u64; 2],
}

const MIB: u64 = 1 << 20;
/// The range of most settings.
const BYTES: [u64; 2] = [MIB, 4 << 30];

pub const LEDGER: &[MemoryBudget] = &[
    MemoryBudget {
        name: "cache",
        what: "the newest batches of all partitions, twice with many busy partitions",
        setting: "broker.cache_bytes",
        parts: 8,
        bytes_per_unit: |_| 2,
        units: [MIB, 64 * MIB],
    },
    MemoryBudget {
        name: "connections",
        what: "connections, of 32 KiB each",
        setting: "limits.connections_max",
        parts: 16,
        bytes_per_unit: |_| CONNECTION_BYTES as u64,
        units: [256, 4096],
    },
    MemoryBudget {
        name: "connection_buffers",
        what: "the large buffers of connections, and as much for gRPC requests that wait for their response",
        setting: "limits.connection_buffer_bytes_max",
        parts: 8,
        bytes_per_unit: |_| 2,
        units: BYTES,
    },
    MemoryBudget {
        name: "requests",
        what: "produce requests in progress, and twice that for gRPC requests that are arriving",
        setting: "limits.produce_bytes_max",
        parts: 18,
        bytes_per_unit: |_| 3,
        units: BYTES,
    },
    MemoryBudget {
        name: "responses",
        what: "responses that are being read from files, or that clients have not read",
        setting: "limits.unsent_bytes_max",
        parts: 10,
        bytes_per_unit: |_| 1,
        units: BYTES,
    },
    MemoryBudget {
        name: "large_batches",
        what: "batches that are larger than the response for which a consumer has room",
        setting: "limits.large_batch_bytes_max",
        parts: 6,
        bytes_per_unit: |_| 1,
        units: BYTES,
    },
    MemoryBudget {
        name: "fetch_sessions",
        what: "the partitions of consumers, in fetch sessions and between their fetches",
        setting: "limits.fetch_partitions_max",
        parts: 4,
        bytes_per_unit: |_| 2 * FETCH_PARTITION_BYTES as u64,
        units: [1 << 12, 1 << 22],
    },
    MemoryBudget {
        name: "follower_reads",
        what: "records that are being read from files for followers in sync, and as much for the others",
        setting: "broker.follower_read_bytes_max",
        parts: 4,
        bytes_per_unit: |_| 2,
        units: [MIB, 256 * MIB],
    },
    MemoryBudget {
        name: "gateway_sessions",
        what: "streams of `Records`, and publishers with an id, each with its partitions",
        setting: "gateway.session_bytes_max",
        parts: 10,
        bytes_per_unit: |_| 1,
        units: BYTES,
    },
    MemoryBudget {
        name: "gateway_reads",
        what: "records for `Read`, `Subscribe` and `Work`: on their way, fetched, and decoded",
        setting: "gateway.read_bytes_max",
        parts: 12,
        bytes_per_unit: |_| 3,
        units: BYTES,
    },
    MemoryBudget {
        name: "gateway_requests",
        what: "decoded publish requests",
        setting: "gateway.request_bytes_max",
        parts: 8,
        bytes_per_unit: |_| 1,
        units: BYTES,
    },
    MemoryBudget {
        name: "gateway_buffers",
        what: "published records that wait for their leaders, for each of three levels of `acks`",
        setting: "gateway.publish_bytes_max",
        parts: 6,
        bytes_per_unit: |_| 3,
        units: [MIB, 256 * MIB],
    },
    MemoryBudget {
        name: "groups",
        what: "groups with their members and offsets, for each partition of `__consumer_offsets`",
        setting: "limits.bytes_per_coordinator_max",
        parts: 52,
        bytes_per_unit: |config| config.broker.offsets_topic_partitions.into(),
        units: BYTES,
    },
    MemoryBudget {
        name: "transactions",
        what: "transactional ids, for each partition of `__transaction_state`",
        setting: "limits.bytes_per_transaction_coordinator_max",
        parts: 10,
        bytes_per_unit: |config| config.broker.transaction_topic_partitions.into(),
        units: [MIB / 4, 4 << 30],
    },
    MemoryBudget {
        name: "producers",
        what: "producer states, of 400 bytes for each producer and replica",
        setting: "limits.producer_bytes_max",
        parts: 12,
        bytes_per_unit: |_| 1,
        units: [MIB, 16 << 30],
    },
    MemoryBudget {
        name: "queues",
        what: "unfinished records of queues, at leaders and coordinators; each can take twice the setting",
        setting: "limits.share_state_bytes_max",
        parts: 8,
        bytes_per_unit: |_| 4,
        units: BYTES,
    },
    MemoryBudget {
        name: "queue_partitions",
        what: "partitions of queues with workers, of 8 KiB each",
        setting: "limits.share_partitions_max",
        parts: 10,
        bytes_per_unit: |_| SHARE_PARTITION_BYTES as u64,
        units: [1 << 10, 1 << 20],
    },
    MemoryBudget {
        name: "queue_batches",
        what: "batches from which queues deliver records",
        setting: "limits.share_batch_bytes_max",
        parts: 4,
        bytes_per_unit: |_| 1,
        units: [MIB, 512 * MIB],
    },
    MemoryBudget {
        name: "lag",
        what: "samples of the lag of groups, of 2 KiB for each group and for each of its partitions",
        setting: "limits.lag_bytes_max",
        parts: 8,
        bytes_per_unit: |_| 1,
        units: BYTES,
    },
    MemoryBudget {
        name: "compaction",
        what: "the keys of one pass of compaction, of 48 bytes each",
        setting: "broker.compaction_keys_max",
        parts: 4,
        bytes_per_unit: |_| COMPACTION_KEY_BYTES as u64,
        units: [1 << 14, 1 << 24],
    },
    MemoryBudget {
        name: "tier_cache",
        what: "records from the bucket",
        setting: "tier.cache_bytes",
        parts: 4,
        bytes_per_unit: |_| 1,
        units: [4 * MIB, 1 << 30],
    },
];

impl MemoryBudget {
    pub fn setting(&self) -> &'static Setting {
        SETTINGS.iter().find(|setting| setting.name == self.setting).expect("each budget names a setting")
    }

    /// Returns the most memory that the budget can take with these settings.
    pub fn bytes(&self, config: &Config) -> u64 {
        let units = parse_size(&self.setting().get(config).to_string()).expect("a budget is a size or a count");
        units.saturating_mul((self.bytes_per_unit)(config))
    }

    fn units_within(&self, config: &Config, memory: u64) -> u64 {
        let [min, max] = self.units;
        let units = memory / PARTS * self.parts / (self.bytes_per_unit)(config);
        (units - units % if units < MIB / 16 { 64 } else { 1024 }).clamp(min, max)
    }
}

/// The budgets of a controller, in bytes. They have no settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ControllerMemory {
    /// The metadata, with the copies that a change of all of it needs.
    pub metadata: usize,
    /// Commands that are arriving, or wait for their response.
    pub commands: usize,
}

impl ControllerMemory {
    pub const UNLIMITED: Self = Self { metadata: usize::MAX, commands: usize::MAX };

    /// Divides the `memory` of a node. A controller beside a broker gets a part of the broker's [`RESERVE`].
    pub fn within(memory: u64, has_broker: bool) -> Self {
        /// The process itself, and the Raft log.
        const PROCESS: u64 = 64 * MIB;
        let part = memory / PARTS;
        let (metadata, commands) = if has_broker {
            (24 * part, 4 * part)
        } else {
            ((memory - 8 * part).saturating_sub(PROCESS).max(64 * part), 8 * part)
        };
        Self { metadata: metadata as usize, commands: commands as usize }
    }

    /// Returns the labels of the budgets in metrics, each with its size.
    pub fn budgets(self) -> [(&'static str, u64); 2] {
        [("metadata", self.metadata as u64), ("commands", self.commands as u64)]
    }
}

impl Config {
    /// Gives each budget whose setting has its default its share of `memory`.
    pub fn fit_to_memory(&mut self, memory: u64) {
        let default = Self::default();
        let stated = Some(self.limits.bytes_per_coordinator_max);
        let stated = stated.filter(|bytes| *bytes != default.limits.bytes_per_coordinator_max);
        for budget in LEDGER {
            let setting = budget.setting();
            if setting.get(self) == setting.get(&default) {
                let units = RawValue::Text(budget.units_within(self, memory).to_string());
                setting.set(self, &units).expect("a budget is a size or a count");
            }
        }
        // Operators know one setting for both kinds of coordinators.
        if let Some(bytes) = stated {
            self.limits.bytes_per_transaction_coordinator_max = bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fitted(mut config: Config, memory: u64) -> Config {
        config.fit_to_memory(memory);
        config
    }

    #[test]
    fn the_shares_and_the_reserve_are_the_whole_memory() {
        assert_eq!(LEDGER.iter().map(|budget| budget.parts).sum::<u64>() + RESERVE, PARTS);
    }

    #[test]
    fn the_budgets_fit_into_small_and_large_machines_and_are_valid_settings() {
        let mut before = 0;
        for memory in [256 * MIB, 512 * MIB, 2 << 30, 16 << 30, 128 << 30] {
            let config = fitted(Config::default(), memory);
            let total: u64 = LEDGER.iter().map(|budget| budget.bytes(&config)).sum();
            assert!((before + 1..=memory / PARTS * (PARTS - RESERVE)).contains(&total), "{total} of {memory}");
            assert!(LEDGER.iter().all(|budget| budget.setting().check(&config).is_ok()));
            before = total;
        }
    }

    #[test]
    fn a_setting_overrides_its_row_and_no_other() {
        let mut config = Config::default();
        (config.limits.unsent_bytes_max, config.limits.bytes_per_coordinator_max) = (100 << 20, 7 << 20);
        let limits = fitted(config, 2 << 30).limits;
        assert_eq!((limits.unsent_bytes_max, limits.produce_bytes_max), (100 << 20, 48 << 20));
        assert_eq!([limits.bytes_per_coordinator_max, limits.bytes_per_transaction_coordinator_max], [7 << 20; 2]);
    }

    #[test]
    fn a_broker_has_room_for_all_coordinators_of_the_cluster() {
        let mut config = Config::default();
        config.broker.offsets_topic_partitions = 64;
        assert_eq!(fitted(config, 2 << 30).limits.bytes_per_coordinator_max, 13 << 19);
    }

    #[test]
    fn a_controller_leaves_memory_to_its_process_and_to_a_broker() {
        assert_eq!(
            ControllerMemory::within(512 * MIB, false),
            ControllerMemory { metadata: 432 << 20, commands: 16 << 20 }
        );
        let ControllerMemory { metadata, commands } = ControllerMemory::within(PARTS * MIB, true);
        assert!(((metadata + commands) as u64) < RESERVE * MIB);
    }
}

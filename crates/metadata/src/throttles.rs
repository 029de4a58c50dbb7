//! The limits that operators set for the rate at which replicas move.

use std::collections::BTreeMap;

use highwater_types::BrokerId;
use serde::{Deserialize, Serialize};

use crate::command::ThrottleChange;

/// A limit on what a broker copies, in bytes per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveThrottle {
    /// The broker sends replicas on other brokers no more than this.
    Leader,
    /// Kafka limits what a broker receives by it. Here it is a second limit on what the broker sends.
    Follower,
    /// The broker copies no more than this from one of its data directories to another.
    DataDirs,
}

impl MoveThrottle {
    pub const ALL: [Self; 3] = [Self::Leader, Self::Follower, Self::DataDirs];

    /// Returns the name of the config in Kafka.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Leader => "leader.replication.throttled.rate",
            Self::Follower => "follower.replication.throttled.rate",
            Self::DataDirs => "replica.alter.log.dirs.io.max.bytes.per.second",
        }
    }
}

/// The throttles that are set, in bytes per second.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MoveThrottles {
    by_broker: BTreeMap<BrokerId, BTreeMap<MoveThrottle, u64>>,
    /// For each broker that has none of its own.
    defaults: BTreeMap<MoveThrottle, u64>,
}

impl MoveThrottles {
    /// Returns what is set for this broker alone. `None` stands for the default of all brokers.
    pub fn get(&self, broker: Option<BrokerId>, throttle: MoveThrottle) -> Option<u64> {
        let of_broker = match broker {
            Some(broker) => self.by_broker.get(&broker)?,
            None => &self.defaults,
        };
        of_broker.get(&throttle).copied()
    }

    /// Returns the throttle that the broker has to keep.
    pub fn effective(&self, broker: BrokerId, throttle: MoveThrottle) -> Option<u64> {
        self.get(Some(broker), throttle).or_else(|| self.get(None, throttle))
    }

    pub(crate) fn apply(&mut self, change: &ThrottleChange) {
        let of_broker = match change.broker {
            Some(broker) => self.by_broker.entry(broker).or_default(),
            None => &mut self.defaults,
        };
        match change.bytes_per_second {
            Some(rate) => _ = of_broker.insert(change.throttle, rate),
            None => _ = of_broker.remove(&change.throttle),
        }
        self.by_broker.retain(|_, throttles| !throttles.is_empty());
    }

    /// Removes what is set for a broker that is not a part of the cluster any more.
    pub(crate) fn forget(&mut self, broker: BrokerId) {
        self.by_broker.remove(&broker);
    }
}

//! The parts of a broker that the two ends of a replication stream use.

use std::sync::Arc;
use std::time::Duration;

use highwater_env::Entropy;
use highwater_transport::{Budget, Peers};
use highwater_types::{BrokerEpoch, BrokerId};
use tokio_util::sync::CancellationToken;

use crate::metrics::ReplicaMetrics;
use crate::partitions::Partitions;
use crate::throttles::Throttles;

/// The dependencies of a leader's replication sessions.
pub(crate) struct LeaderContext {
    pub partitions: Arc<Partitions>,
    pub throttles: Arc<Throttles>,
    /// Limits the bytes that are read from files for in-sync followers, and are not sent yet.
    pub read_budget: Budget,
    /// The same for the other followers. A slow one can hold its share for long, and no producer must wait for that.
    pub catch_up_budget: Budget,
    pub metrics: Arc<ReplicaMetrics>,
    pub replica_lag_time_max: Duration,
    pub stopping: CancellationToken,
}

/// The dependencies of a follower's fetchers: its partitions, other brokers and the controllers.
pub struct FollowerContext {
    pub partitions: Arc<Partitions>,
    pub peers: Peers,
    pub entropy: Arc<dyn Entropy>,
    /// Returns this process's broker epoch, or [`BrokerEpoch::NONE`] while it is not registered.
    pub broker_epoch: Box<dyn Fn() -> BrokerEpoch + Send + Sync>,
    /// The number of streams to each leader broker. 0 counts as 1.
    pub streams: u32,
    /// Tells the controllers that a leader can't be reached, or that it can be again.
    pub set_unreachable: Box<dyn Fn(BrokerId, bool) + Send + Sync>,
}

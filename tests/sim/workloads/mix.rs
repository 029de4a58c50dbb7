//! The workloads that run together.

use std::collections::BTreeSet;

use clap::ValueEnum;
use highwater_env::{Entropy as _, SeededEntropy};

/// What may run besides the writers, the reader and the group of one topic, which always run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Workload {
    /// Producers of transactions over several partitions.
    Transactions,
    /// Producers that share a transactional id, and fence one another.
    Zombies,
    /// Pipelines that copy each record exactly once.
    Pipeline,
    /// A compacted topic with keys that are written, deleted and written again.
    Table,
    /// Records that are deleted on request.
    Trims,
    /// A topic that is deleted and created again.
    Lives,
    /// A topic that gets more partitions.
    Growth,
    /// Thin clients that publish through any broker.
    Thin,
    /// A reader that goes back by offset and by time.
    Seeks,
    /// Writers with other `acks`, on a topic whose replicas do not fsync.
    Acks,
    /// A topic with retention by age or by size.
    Retention,
    /// Thin clients that subscribe as members of a group.
    Subscribers,
    /// A user whose permission to write changes, on brokers with access control; and a program that speaks for nodes.
    Permissions,
    // The workloads of stock clients, which `highwater_testkit::kafka::suite::Workload` describes.
    KafkaAppends,
    KafkaTransactions,
    KafkaTrims,
    KafkaRetention,
    KafkaTable,
    KafkaLives,
    KafkaClassicGroup,
    KafkaConsumerGroup,
    KafkaClassicPipeline,
    KafkaConsumerPipeline,
    KafkaOffsets,
    /// Producers whose transactions stay open for a while with their records in the log. Runs only when it is named.
    Held,
    /// Transactions on a compacted topic, where compaction removes only aborted records and markers. Runs only when
    /// it is named.
    Keyed,
    /// Writers that give up soon. Runs only when it is named.
    Hasty,
    /// Members that leave their group and commit all the same. Runs only when it is named.
    Leavers,
}

/// The workloads that run.
pub type Mix = BTreeSet<Workload>;

/// Draws the workloads from the seed. Each of Kafka's protocol runs with a probability of a third, and each other one
/// with a fifth. With the clients that always run, about half of all clients then speak each protocol.
pub fn draw(seed: u64) -> Mix {
    let random = SeededEntropy::new(seed.rotate_left(29) ^ 0x6d69_7865);
    let mix = Workload::value_variants().iter().copied().take_while(|work| *work < Workload::Held);
    mix.filter(|work| random.below(if work.of_suite().is_some() { 3 } else { 5 }) == 0).collect()
}

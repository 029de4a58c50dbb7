//! The workloads that run together.

use std::collections::BTreeSet;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::rng::Rng;
use crate::size::Size;

/// What may run besides the writers, the reader and the group of one topic, which always run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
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
    /// gRPC clients that publish through any broker.
    Grpc,
    /// A reader that goes back by offset and by time.
    Seeks,
    /// Writers with other `acks`, on a topic whose replicas do not fsync.
    Acks,
    /// A topic with retention by age or by size.
    Retention,
    /// gRPC clients that subscribe as members of a group.
    Subscribers,
    /// A user whose permission to write changes, on brokers with access control; and a program that speaks for nodes.
    Permissions,
    // The workloads of stock clients, which `highwater_testkit::kafka::suite::Workload` describes.
    KafkaAppends,
    KafkaTransactions,
    KafkaTrims,
    KafkaRetention,
    KafkaTable,
    KafkaClassicGroup,
    KafkaConsumerGroup,
    KafkaClassicPipeline,
    KafkaConsumerPipeline,
    KafkaOffsets,
    /// Producers whose transactions stay open for a while with their records in the log.
    Held,
    /// Transactions on a compacted topic, where compaction removes only aborted records and markers.
    Keyed,
    /// Writers that give up soon.
    Hasty,
    /// Members that leave their group and commit all the same.
    Leavers,
    /// A queue without order, with workers of both protocols.
    Queue,
    /// A queue that keeps the order of each key.
    OrderedQueue,
    /// A queue from whose topic retention or compaction removes records.
    PrunedQueue,
    /// A queue on a topic whose replicas do not fsync.
    FastQueue,
    /// Makes the topics of all other workloads tiered, or backed up if they are compacted. Adds readers of old records,
    /// and a restore into a new cluster.
    Tiered,
}

/// The workloads that run.
pub type Mix = BTreeSet<Workload>;

/// The chance of each queue, in percent. About half of the large seeds have at least one.
const QUEUE_PERCENT: u64 = 15;
/// The chance of [`Workload::Tiered`], in percent.
const TIERED_PERCENT: u64 = 40;

/// Draws the workloads from the seed.
pub fn draw(seed: u64, size: Size) -> Mix {
    let rng = Rng::new(seed, "workloads");
    let all = Workload::value_variants().iter().copied().filter(|work| *work != Workload::Tiered);
    let mut mix: Mix = match size {
        Size::Small => rng.shuffled(all).into_iter().take(rng.pick(&[2, 4])).collect(),
        Size::Large => draw_many(seed, &rng, all),
    };
    mix.extend(Rng::new(seed, "tiered").chance(TIERED_PERCENT).then_some(Workload::Tiered));
    mix
}

/// Draws the workloads of a large run. The seed also decides whether there are few or many. Those of Kafka's protocol
/// are half again as likely as the others. With the clients that always run, about half of all clients then speak each
/// protocol.
fn draw_many(seed: u64, rng: &Rng, all: impl Iterator<Item = Workload>) -> Mix {
    let percent = rng.pick(&[10, 20, 20, 40]);
    let queue_rng = Rng::new(seed, "queues");
    let is_drawn = |work: &Workload| match work.queue() {
        Some(_) => queue_rng.chance(QUEUE_PERCENT),
        None => rng.chance(if work.of_suite().is_some() { percent * 3 / 2 } else { percent }),
    };
    all.filter(is_drawn).collect()
}

//! Keeps the producer states of all replicas within the broker's budget, by forgetting those that have been silent for
//! longest. An application that opens a producer for each request would otherwise use up the memory within a day.
//!
//! A producer that was forgotten can go on writing (KIP-360), but a retry of its last batches would be stored again. So
//! this task also tells the leaders how many new producers they may admit, and none that has written within the last
//! [`RECENT_GENERATIONS`] has to be forgotten.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use highwater_storage::{ProducerCutoff, ProducerGeneration, RecentProducers};
use highwater_types::TimestampMs;

use super::every;
use crate::partitions::Partitions;

/// The length of a generation.
const PERIOD: Duration = Duration::from_secs(1);
/// The number of generations after which the producers are counted although nothing was appended. Some may have
/// expired, or may no longer be recent.
const IDLE_GENERATIONS: u32 = 60;
/// The time for which a producer may retry a batch. librdkafka gives up after 300 s, and Java after 120 s. The first
/// batch after an idle time is stamped with an older generation.
const RECENT_GENERATIONS: u32 = 300 + IDLE_GENERATIONS;

pub(crate) async fn run(partitions: Arc<Partitions>, producers_max: usize) {
    let metrics = &partitions.context().metrics;
    let mut interval = every(PERIOD);
    let mut appended = None;
    let mut ended = ProducerGeneration::default();
    for number in 1..u32::MAX {
        interval.tick().await;
        let now_appended = Some(metrics.topics.bytes_in() + metrics.replica_bytes_in.get());
        if std::mem::replace(&mut appended, now_appended) == now_appended && number % IDLE_GENERATIONS != 0 {
            continue;
        }
        let (generation, mut known) = (ProducerGeneration(number), 0);
        partitions.for_each(|partition| known += partition.begin_producer_generation(generation)).await;
        metrics.producers.store(known, Ordering::Relaxed);
        if known > producers_max {
            let mut counts = BTreeMap::new();
            partitions.for_each(|partition| partition.count_producers(&mut counts)).await;
            let cutoff = find_cutoff(&counts, known - producers_max, ended);
            partitions.for_each(|partition| partition.forget_producers(cutoff)).await;
        }
        allot_admissions(&partitions, generation, known, producers_max).await;
        ended = generation;
    }
}

/// Divides the room beside the recent producers. An eighth of the budget is reserved in equal parts for the partitions,
/// so that the producers of one topic can't keep those of all others out.
async fn allot_admissions(partitions: &Partitions, now: ProducerGeneration, known: usize, producers_max: usize) {
    let context = partitions.context();
    let recent = RecentProducers {
        generation: ProducerGeneration(now.0.saturating_sub(RECENT_GENERATIONS)),
        timestamp: TimestampMs::new(context.clock.timestamp().get() - i64::from(RECENT_GENERATIONS) * 1000),
    };
    let reserved = producers_max / 8;
    let reserve = reserved / partitions.all().len().max(1);
    let mut count = 0;
    let is_filling = known > producers_max / 2;
    partitions.for_each(|partition| count += partition.recount_producers(recent, reserve, is_filling)).await;
    context.producer_admissions.set((producers_max - reserved).saturating_sub(count));
}

/// Returns the cutoff that forgets `surplus` producers, but none from the generation `newest` on. After a start, all
/// producers are in one generation, so forgetting whole generations would hit the most recent ones.
fn find_cutoff(
    counts: &BTreeMap<ProducerGeneration, usize>,
    mut surplus: usize,
    newest: ProducerGeneration,
) -> ProducerCutoff {
    for (&generation, &count) in counts.range(..newest) {
        if surplus < count {
            return ProducerCutoff { generation, per_mille: surplus * 1000 / count };
        }
        surplus -= count;
    }
    ProducerCutoff { generation: newest, per_mille: 0 }
}

#[cfg(test)]
mod tests {
    use highwater_types::{ErrorCode, TopicPartition};

    use super::*;
    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, partition_of, producer_batch};

    /// Sends the first batch of a producer, and returns its offset.
    async fn send(test: &TestReplicas, tp: TopicPartition, producer: i64) -> Result<i64, ErrorCode> {
        let result = test.append(tp, Acks::All, None, producer_batch((producer, 0), 0, &["a"], false)).await;
        result.map(|produced| produced.base_offset.get()).map_err(|error| error.code())
    }

    #[tokio::test(start_paused = true)]
    async fn new_producers_wait_until_the_known_ones_can_no_longer_retry() {
        let mut test = TestReplicas::start().await;
        let topic = test.create_topic(2, &[ME], &[("durability", "replicated"), ("retention.ms", "-1")]).await;
        let [busy, quiet] = [0, 1].map(|partition| partition_of(topic, partition));
        test.limit_producers(32);
        // The clock is paused, so no real time passes.
        let pass = |generations| tokio::time::sleep(PERIOD * generations + PERIOD / 100);
        pass(IDLE_GENERATIONS + 2).await;
        let mut admitted = 0;
        for producer in 0..100 {
            admitted += usize::from(send(&test, busy, producer).await.is_ok());
            pass(2).await;
        }
        assert_eq!(send(&test, busy, 0).await, Ok(0), "the retry is recognized");
        assert_eq!((admitted, send(&test, busy, 100).await), (28, Err(ErrorCode::Throttled)));
        assert_eq!(send(&test, quiet, 100).await, Ok(0));

        pass(RECENT_GENERATIONS).await;
        assert_eq!(send(&test, busy, 100).await, Ok(28));
    }

    #[test]
    fn only_the_surplus_is_forgotten_and_never_the_generation_that_has_just_ended() {
        let counts = [(1, 10), (4, 10), (7, 10), (8, 10), (9, 10)].map(|(at, count)| (ProducerGeneration(at), count));
        let cutoffs = [1, 10, 11, 29, 45].map(|surplus| find_cutoff(&counts.into(), surplus, ProducerGeneration(8)));
        let cutoffs = cutoffs.map(|cutoff| (cutoff.generation.0, cutoff.per_mille));
        assert_eq!(cutoffs, [(1, 100), (4, 0), (4, 100), (7, 900), (8, 0)]);
    }
}

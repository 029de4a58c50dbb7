//! Keeps the producer states of all replicas within the broker's budget, by forgetting those that have been silent for
//! longest. An application that opens a producer for each request would otherwise use up the memory within a day.
//!
//! **Invariant**: a producer is kept while it has an open transaction, and for at least [`PERIOD`] after its last batch.
//!
//! A producer that was forgotten can go on writing (KIP-360). Only a retry of its last batches would be stored again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use highwater_storage::ProducerGeneration;

use super::every;
use crate::metrics::ReplicaMetrics;
use crate::partitions::Partitions;

/// The length of a generation.
const PERIOD: Duration = Duration::from_secs(1);
/// The number of generations after which the producers are counted although nothing was appended. Some may have expired.
const IDLE_GENERATIONS: u32 = 60;

pub(crate) async fn run(partitions: Arc<Partitions>, metrics: Arc<ReplicaMetrics>, producers_max: usize) {
    let mut interval = every(PERIOD);
    let mut appended = None;
    let mut ended = ProducerGeneration::default();
    for number in 1.. {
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
            let kept = oldest_to_keep(&counts, known - producers_max, ended);
            partitions.for_each(|partition| partition.forget_producers_before(kept)).await;
        }
        ended = generation;
    }
}

/// Returns the generation before which there are `surplus` producers, but none later than `newest`.
fn oldest_to_keep(
    counts: &BTreeMap<ProducerGeneration, usize>,
    surplus: usize,
    newest: ProducerGeneration,
) -> ProducerGeneration {
    let mut before = 0;
    for (generation, count) in counts.range(..newest) {
        if before >= surplus {
            return *generation;
        }
        before += count;
    }
    newest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_generations_are_forgotten_but_never_the_one_that_has_just_ended() {
        let counts = [(0, 10), (4, 10), (7, 10), (8, 10), (9, 10)].map(|(at, count)| (ProducerGeneration(at), count));
        let kept = [1, 10, 11, 21, 45].map(|surplus| oldest_to_keep(&counts.into(), surplus, ProducerGeneration(8)).0);
        assert_eq!(kept, [4, 4, 7, 8, 8]);
    }
}

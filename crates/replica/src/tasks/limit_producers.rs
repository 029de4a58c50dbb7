//! Keeps the producer states of all replicas within the broker's budget, by forgetting those that have been silent for
//! longest. An application that opens a producer for each request would otherwise use up the memory within a day.
//!
//! **Invariant**: a producer is kept while it has an open transaction, and for at least [`PERIOD`] after its last
//! batch.
//!
//! A producer that was forgotten can go on writing (KIP-360). Only a retry of its last batches would be stored again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use highwater_storage::{ProducerCutoff, ProducerGeneration};

use super::every;
use crate::metrics::ReplicaMetrics;
use crate::partitions::Partitions;

/// The length of a generation.
const PERIOD: Duration = Duration::from_secs(1);
/// The number of generations after which the producers are counted although nothing was appended. Some may have
/// expired.
const IDLE_GENERATIONS: u32 = 60;

pub(crate) async fn run(partitions: Arc<Partitions>, metrics: Arc<ReplicaMetrics>, producers_max: usize) {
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
        ended = generation;
    }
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
    use super::*;

    #[test]
    fn only_the_surplus_is_forgotten_and_never_the_generation_that_has_just_ended() {
        let counts = [(1, 10), (4, 10), (7, 10), (8, 10), (9, 10)].map(|(at, count)| (ProducerGeneration(at), count));
        let cutoffs = [1, 10, 11, 29, 45].map(|surplus| find_cutoff(&counts.into(), surplus, ProducerGeneration(8)));
        let cutoffs = cutoffs.map(|cutoff| (cutoff.generation.0, cutoff.per_mille));
        assert_eq!(cutoffs, [(1, 100), (4, 0), (4, 100), (7, 900), (8, 0)]);
    }
}

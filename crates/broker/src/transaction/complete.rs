//! Ends the transactions that this broker's coordinators have decided to commit or abort. Each has a task of its own,
//! which has the markers written and reports them to the coordinator.
//!
//! **Invariant** (T34): when a transaction is complete, no report about it is under way. So each report is sent until
//! the shard has taken it, and is not sent again after that.
//!
//! Example: producer 7 keeps epoch 3 for all its transactions. Its first transaction ends, with a marker in partition
//! 0. Its second transaction writes to partition 0, too, and is about to end. If a second report about the first
//! marker came now, the coordinator could not tell that it is old. It would count partition 0 as done, and the second
//! transaction would stay open there.

use std::sync::Arc;

use futures::future::BoxFuture;
use highwater_coordination::transaction::{Action, Request, TransactionShard};
use highwater_env::Entropy;
use highwater_limits::Backoff;
use highwater_types::{PartitionId, TopicPartition, TransactionalId};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::driver::{Leaders, Markers, RETRY_PAUSE_FIRST, RETRY_PAUSE_MAX, write_markers};
use crate::coordinator::{CallError, CoordinatorAction, CoordinatorRuntime, TransactionActions};
use crate::metrics::BrokerMetrics;

type Runtime = CoordinatorRuntime<TransactionShard>;

/// Carries out the actions of the transaction coordinators until `stopping` is cancelled.
pub(crate) async fn run(
    mut actions: TransactionActions,
    runtime: Arc<Runtime>,
    leaders: Arc<dyn Leaders>,
    entropy: Arc<dyn Entropy>,
    metrics: Arc<BrokerMetrics>,
    tasks: TaskTracker,
    stopping: CancellationToken,
) {
    for sequence in 1.. {
        let CoordinatorAction { partition, unloaded, action } = tokio::select! {
            biased;
            () = stopping.cancelled() => return,
            action = actions.recv() => match action {
                Some(action) => action,
                None => return,
            },
        };
        let Action::WriteMarkers { transactional_id, producer, result, coordinator_epoch, partitions, keeps_epoch } =
            action;
        let markers = Markers { producer, result, coordinator_epoch, sequence, partitions, keeps_epoch };
        let reporter = MarkerReporter {
            runtime: Arc::clone(&runtime),
            entropy: Arc::clone(&entropy),
            partition,
            transactional_id,
            producer,
        };
        let written =
            write_markers(Arc::clone(&leaders), Arc::clone(&entropy), markers, move |done| reporter.report(done));
        let stopping = stopping.clone();
        let metrics = Arc::clone(&metrics);
        tasks.spawn(async move {
            tokio::select! {
                biased;
                () = stopping.cancelled() => {}
                // The next coordinator asks for all markers again.
                () = unloaded.cancelled() => {}
                // If another coordinator ends the transaction, that one counts it.
                is_complete = written => if is_complete { metrics.transaction_ended(result) },
            }
        });
    }
}

/// Reports written markers to the shard that coordinates the transaction.
#[derive(Clone)]
struct MarkerReporter {
    runtime: Arc<Runtime>,
    entropy: Arc<dyn Entropy>,
    partition: PartitionId,
    transactional_id: TransactionalId,
    producer: highwater_coordination::ProducerIdentity,
}

impl MarkerReporter {
    /// Reports that the partitions in `done` have their markers. Returns false if the shard was discarded.
    fn report(&self, done: Vec<TopicPartition>) -> BoxFuture<'static, bool> {
        let this = self.clone();
        Box::pin(async move { this.send_until_taken(done).await })
    }

    async fn send_until_taken(self, partitions: Vec<TopicPartition>) -> bool {
        let mut pause = Backoff::with_half_jitter(RETRY_PAUSE_FIRST, RETRY_PAUSE_MAX);
        loop {
            let Self { transactional_id, producer, .. } = self.clone();
            let request = Request::MarkersWritten { transactional_id, producer, partitions: partitions.clone() };
            match self.runtime.call(self.partition, request).await {
                Ok(_) => return true,
                // The shard has not seen the report, because it can't append records now.
                Err(CallError::NoTopic { .. } | CallError::Unavailable { .. } | CallError::Loading { .. }) => {
                    tokio::time::sleep(pause.next(&*self.entropy)).await;
                }
                Err(_) => return false,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use highwater_coordination::ProducerIdentity;
    use highwater_coordination::transaction::TransactionConfig;
    use highwater_env::SeededEntropy;
    use highwater_record::TransactionResult;
    use highwater_replica::testing::{TestReplicas, soon};
    use highwater_types::{BrokerId, ErrorCode, LeaderEpoch, ProducerEpoch, ProducerId, RequestError, TopicId};

    use super::super::driver::{MarkerTarget, WriteResults};
    use super::*;
    use crate::access::AccessControl;
    use crate::coordinator::RuntimeConfig;

    /// A leader that has written markers of a newer coordinator.
    struct FencingLeader;

    impl Leaders for FencingLeader {
        fn marker_target(&self, _: TopicPartition) -> MarkerTarget {
            MarkerTarget::Leader(BrokerId::new(2))
        }

        fn write<'a>(&'a self, _: BrokerId, _: &'a Markers, to: Vec<TopicPartition>) -> BoxFuture<'a, WriteResults> {
            let fenced = || RequestError::new(ErrorCode::TransactionCoordinatorFenced, "scripted");
            Box::pin(async move { Ok(to.into_iter().map(|tp| (tp, Err(fenced()))).collect()) })
        }
    }

    #[tokio::test]
    async fn a_transaction_is_not_counted_as_ended_if_its_coordinator_was_fenced() {
        let broker = TestReplicas::start().await;
        let stopping = CancellationToken::new();
        let [shards, completions] = [TaskTracker::new(), TaskTracker::new()];
        let config = RuntimeConfig {
            topic: highwater_types::TRANSACTIONS_TOPIC,
            decompressed_bytes_max: 1 << 20,
            metadata_delay: Duration::ZERO,
        };
        let make = || TransactionShard::new(TransactionConfig::default());
        let access = Arc::new(AccessControl::new(Vec::new(), false));
        let clock = broker.clock.clone();
        let partitions = Arc::clone(&broker.partitions);
        let (runtime, _actions) = Runtime::start(config, &shards, &stopping, clock, partitions, access, make);
        let (wanted, actions) = tokio::sync::mpsc::unbounded_channel();
        let action = Action::WriteMarkers {
            transactional_id: TransactionalId::new("id").unwrap(),
            producer: ProducerIdentity { id: ProducerId::new(7), epoch: ProducerEpoch::new(3) },
            result: TransactionResult::Commit,
            coordinator_epoch: LeaderEpoch::new(5),
            partitions: vec![TopicPartition::new(TopicId::from_u128(1), PartitionId::new(0))],
            keeps_epoch: false,
        };
        let unloaded = CancellationToken::new();
        wanted.send(CoordinatorAction { partition: PartitionId::new(0), unloaded, action }).unwrap();
        // Without a sender of actions, `run` ends after the last one.
        drop(wanted);
        let metrics = Arc::new(BrokerMetrics::default());
        let entropy = Arc::new(SeededEntropy::new(1));
        let leaders = Arc::new(FencingLeader);
        run(actions, runtime, leaders, entropy, Arc::clone(&metrics), completions.clone(), stopping.clone()).await;
        completions.close();
        soon(completions.wait()).await;
        assert_eq!(metrics.commits.get(), 0);
        stopping.cancel();
        shards.close();
        soon(shards.wait()).await;
    }
}

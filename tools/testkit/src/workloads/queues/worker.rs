//! A worker that uses the Rust client, and works on several records concurrently.

use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use highwater_client::{Client, Confirmation, QueueConfig, QueueDelivery};
use tokio::time::{Instant, sleep_until};

use super::application::{Application, Ending, Task};
use super::plan::one_of;
use crate::history::{Decision, DeliveredRecord, DeliveryId, PartitionName, checksum, record_id};
use crate::workloads::is_caused_by_administrator;

impl Application {
    /// Works until the worker's life is over.
    ///
    /// # Panics
    /// On an error that a retry can't help.
    pub(super) async fn work_over_grpc(&self, client: &Client) {
        let name = &**self.queue.name();
        let prefetch = one_of(&self.queue.0.random, &[1_usize, 4, 16]);
        let worker = client.queue_worker(QueueConfig::new(name, [name]).prefetch(prefetch));
        let worker = worker.expect("the settings of a test's worker are allowed");
        let mut tasks = FuturesUnordered::new();
        let mut ending = std::pin::pin!(self.ending());
        let ending = loop {
            tokio::select! {
                biased;
                ending = &mut ending => break ending,
                Some(()) = tasks.next() => {}
                received = worker.recv() => match received {
                    Ok(delivery) => {
                        let task = self.on_delivery(self.describe(&delivery));
                        tasks.push(self.process(delivery, task));
                    }
                    Err(error) if is_caused_by_administrator(self.queue.history(), name, error.code()) => {
                        break Ending::Close;
                    }
                    Err(error) => self.queue.history().fail_client(
                        &format!("worker {} can't go on: {error}", self.number)
                    ),
                },
            }
        };
        match ending {
            // The worker goes first, so that it does not send the releases of the dropped deliveries.
            Ending::Vanish => drop(worker),
            Ending::Close => {
                while tasks.next().await.is_some() {}
                worker.close().await;
            }
        }
    }

    fn describe(&self, delivery: &QueueDelivery) -> DeliveredRecord {
        let record = delivery.record();
        DeliveredRecord {
            partition: PartitionName { topic: Arc::clone(self.queue.name()), partition: record.partition },
            offset: record.offset,
            id: record.value.as_deref().and_then(record_id),
            checksum: checksum(record.key.as_deref(), record.value.as_deref()),
            count: delivery.delivery_count(),
            leader_epoch: delivery.leader_epoch(),
            asked: self.queue.history().now().saturating_sub(delivery.requested_at().elapsed()),
        }
    }

    async fn process(&self, delivery: QueueDelivery, task: Task) {
        let done = Instant::now() + task.work;
        let every = delivery.lock_duration() / 3;
        while task.renews && Instant::now() + every < done {
            tokio::time::sleep(every).await;
            self.decide(task.delivery, Decision::Renew);
            self.await_outcome(task.delivery, delivery.renew()).await;
        }
        sleep_until(done).await;
        self.decide(task.delivery, task.decision);
        let confirmation = match task.decision {
            Decision::Accept => delivery.accept(),
            Decision::Release => delivery.release(),
            Decision::ReleaseAfter(delay) => delivery.release_after(delay),
            Decision::Reject => delivery.reject(),
            Decision::Renew => unreachable!("no task ends with a renewal"),
        };
        self.await_outcome(task.delivery, confirmation).await;
    }

    async fn await_outcome(&self, delivery: DeliveryId, confirmation: Confirmation) {
        self.on_outcome(delivery, confirmation.await.err().map(|error| error.to_string()), false);
    }
}

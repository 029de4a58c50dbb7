//! A worker that uses the call `Work`, and works on one record at a time.

use std::time::Duration;

use futures::stream;
use highwater_env::{Env, channel};
use highwater_proto::v1::{self, WorkDecision, records_client::RecordsClient, work_request::Request};
use highwater_types::{HostPort, LeaderEpoch, Offset};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Streaming;

use super::Phase;
use super::application::{Application, Ending};
use crate::history::{Decision, DeliveredRecord, DeliveryId, PartitionName, QueueEvent, checksum, record_id};

struct WorkStream {
    requests: mpsc::Sender<v1::WorkRequest>,
    responses: Streaming<v1::WorkResponse>,
}

impl WorkStream {
    async fn ask(&self, request: Request) -> Option<()> {
        self.requests.send(v1::WorkRequest { request: Some(request) }).await.ok()
    }

    /// Skips responses until `pick` finds something. `None` at the end of the stream.
    async fn next<T>(&mut self, pick: impl Fn(v1::WorkResponse) -> Option<T>) -> Option<T> {
        loop {
            if let Some(found) = pick(self.responses.message().await.ok()??) {
                return Some(found);
            }
        }
    }
}

impl Application {
    /// Works until the worker's life or the load is over, or the stream fails.
    pub(super) async fn work_as_grpc_client(&self, env: &Env, broker: &HostPort) {
        let work = async {
            let name = self.queue.name().to_string();
            let (requests, to_send) = mpsc::channel(4);
            let join =
                v1::WorkJoin { group_id: name.clone(), topics: vec![name], credit: Some(0), ..Default::default() };
            requests.send(v1::WorkRequest { request: Some(Request::Join(join)) }).await.ok()?;
            let sending = stream::unfold(to_send, |mut to_send| async { Some((to_send.recv().await?, to_send)) });
            let mut client = RecordsClient::new(channel(&env.net, &broker.host, broker.port));
            let mut stream = WorkStream { requests, responses: client.work(sending).await.ok()?.into_inner() };
            let mut ending = std::pin::pin!(self.ending());
            loop {
                let asked = self.queue.history().now();
                stream.ask(Request::Credit(v1::WorkCredit { records: 1 })).await?;
                let delivery = tokio::select! {
                    biased;
                    () = self.queue.reached(Phase::Drain) => break,
                    ending = &mut ending => if ending == Ending::Vanish { return Some(()) } else { break },
                    delivery = stream.next(|mut response| response.deliveries.pop()) => delivery?,
                };
                self.process_grpc(&mut stream, &delivery, asked).await?;
            }
            // A record that is on its way is refunded.
            stream.ask(Request::Leave(v1::WorkLeave {})).await?;
            stream.next(|_| None).await.or(Some(()))
        };
        if work.await.is_none() {
            self.queue.record(QueueEvent::Vanished { worker: self.number });
        }
    }

    async fn process_grpc(&self, stream: &mut WorkStream, delivery: &v1::WorkDelivery, asked: Duration) -> Option<()> {
        let record = delivery.record.as_ref().expect("a delivery has a record");
        let task = self.on_delivery(DeliveredRecord {
            partition: PartitionName::new(self.queue.name(), record.partition),
            offset: Offset::new(record.offset),
            id: record.value.as_deref().and_then(record_id),
            checksum: checksum(record.key.as_deref(), record.value.as_deref()),
            count: delivery.delivery_count as u16,
            leader_epoch: LeaderEpoch::new(record.leader_epoch),
            asked,
        });
        let done = Instant::now() + task.work;
        let every = Duration::from_millis(delivery.lock_duration_ms.into()) / 3;
        while task.renews && Instant::now() + every < done {
            sleep(every).await;
            self.acknowledge(stream, delivery, task.delivery, Decision::Renew).await?;
        }
        sleep_until(done).await;
        self.acknowledge(stream, delivery, task.delivery, task.decision).await
    }

    async fn acknowledge(
        &self,
        stream: &mut WorkStream,
        delivery: &v1::WorkDelivery,
        id: DeliveryId,
        decision: Decision,
    ) -> Option<()> {
        self.decide(id, decision);
        let (decision, delay_ms) = match decision {
            Decision::Accept => (WorkDecision::Accept, None),
            Decision::Release => (WorkDecision::Release, None),
            Decision::ReleaseAfter(delay) => (WorkDecision::Release, Some(delay.as_millis() as u32)),
            Decision::Reject => (WorkDecision::Reject, None),
            Decision::Renew => (WorkDecision::Renew, None),
        };
        let delivery_ids = vec![delivery.delivery_id];
        stream
            .ask(Request::Acknowledge(v1::WorkAcknowledge {
                delivery_ids,
                decision: decision.into(),
                delay_ms,
                ..Default::default()
            }))
            .await?;
        let result = stream.next(|mut response| response.results.pop()).await?;
        self.on_outcome(id, result.error.map(|error| error.message), false);
        Some(())
    }
}

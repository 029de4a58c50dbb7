//! Writes finished batches to their leaders, for a service in a broker that numbers the batches itself.
//!
//! Unlike a [`Producer`](crate::Producer), the writer has no queues and no task. So any number of callers write to one
//! partition at a time, each with a producer id of its own.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::join_all;
use highwater_limits::Backoff;
use highwater_proto::{error_from_status, topic_id_bytes, v1};
use highwater_types::{
    BrokerId, ErrorCode, LeaderEpoch, Offset, Outcome, PartitionId, ProducerId, TimestampMs, TopicPartition,
};
use tokio::time::{Instant, sleep, timeout_at};

use crate::client::ClientInner;
use crate::producer::tasks::produce_stream::{ProduceStream, StreamEvent, next_event};
use crate::producer::tasks::send::{DEPOSED_GRACE, RESPONSE_GRACE};
use crate::producer::tasks::session::new_session;
use crate::{AdminError, ClusterMetadata, ProduceError, TopicMetadata};

/// The most streams to one broker that stay open while no write uses them.
const IDLE_STREAMS_MAX: usize = 32;

/// Writes batches that have a producer id and a sequence number, with `acks=all`.
pub struct BatchWriter {
    client: Arc<ClientInner>,
    idle_streams: Mutex<BTreeMap<BrokerId, Vec<ProduceStream>>>,
}

/// The place of a committed batch.
#[derive(Debug, Clone, Copy)]
pub struct WrittenBatch {
    /// The offset of the first record.
    pub base_offset: Offset,
    /// The records' timestamp, if the leader has set it.
    pub append_time: Option<TimestampMs>,
    /// The log had a batch with this producer id and sequence number already.
    pub is_duplicate: bool,
    /// An earlier attempt of the same call may have stored the batch.
    pub is_retry: bool,
}

/// A batch, and what has become of it so far.
struct BatchWrite {
    partition: PartitionId,
    batch: Bytes,
    attempts: u32,
    may_be_stored: bool,
    last_result: Result<WrittenBatch, v1::Error>,
}

impl BatchWrite {
    fn needs_attempt(&self) -> bool {
        self.last_result.as_ref().is_err_and(|error| error.retriable)
    }

    fn fail(&mut self, error: v1::Error) {
        self.may_be_stored |= error.outcome_unknown;
        self.last_result = Err(error);
    }

    fn into_result(self, topic: &TopicMetadata) -> Result<WrittenBatch, ProduceError> {
        self.last_result.map_err(|error| ProduceError {
            outcome: if self.may_be_stored { Outcome::Unknown } else { Outcome::NotApplied },
            partition: Some(self.partition),
            attempts: self.attempts,
            ..ProduceError::new(topic.name.as_str(), error.error_code(), error.message.as_str())
        })
    }
}

impl BatchWriter {
    pub(crate) fn new(client: Arc<ClientInner>) -> Self {
        Self { client, idle_streams: Mutex::default() }
    }

    /// Returns a producer id that nobody else has.
    pub async fn new_producer_id(&self) -> Result<ProducerId, AdminError> {
        new_session(&self.client).await.map(|session| session.id)
    }

    /// Writes one batch to each of some partitions, and retries until `deadline`. Returns a result for each batch.
    pub async fn write(
        &self,
        topic: &TopicMetadata,
        batches: impl IntoIterator<Item = (PartitionId, Bytes)>,
        deadline: Instant,
    ) -> Vec<Result<WrittenBatch, ProduceError>> {
        let unsent = |(partition, batch)| BatchWrite {
            partition,
            batch,
            attempts: 0,
            may_be_stored: false,
            last_result: Err(v1::Error::new(ErrorCode::LeaderNotAvailable, "the partition has no leader")),
        };
        let mut writes: Vec<_> = batches.into_iter().map(unsent).collect();
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));
        loop {
            let image = self.client.image();
            let is_deleted = image.topic(topic.name.as_str()).is_none_or(|current| current.id != topic.id);
            let mut by_leader: BTreeMap<BrokerId, Vec<_>> = BTreeMap::new();
            for write in writes.iter_mut().filter(|write| write.needs_attempt()) {
                if is_deleted {
                    let deleted = v1::Error::new(ErrorCode::UnknownTopic, "the topic has been deleted");
                    write.fail(v1::Error { retriable: false, ..deleted });
                } else if let Some((Some(leader), epoch)) = leader_of(&image, topic, write.partition) {
                    by_leader.entry(leader).or_default().push((epoch, write));
                }
            }
            join_all(by_leader.into_iter().map(|(leader, writes)| self.attempt(topic, leader, writes, deadline))).await;
            if !writes.iter().any(BatchWrite::needs_attempt) {
                break;
            }
            let pause = backoff.next(&*self.client.env.entropy);
            if Instant::now() + pause >= deadline {
                break;
            }
            if backoff.suggests_stale_metadata() {
                self.client.suspect_metadata();
            }
            sleep(pause).await;
        }
        writes.into_iter().map(|write| write.into_result(topic)).collect()
    }

    /// Sends one request to a leader, and notes its results.
    async fn attempt(
        &self,
        topic: &TopicMetadata,
        leader: BrokerId,
        mut writes: Vec<(LeaderEpoch, &mut BatchWrite)>,
        deadline: Instant,
    ) {
        let Some(mut stream) = self.take_stream(leader) else { return };
        let to_wire = |(epoch, write): &(LeaderEpoch, &mut BatchWrite)| v1::ProducePartition {
            topic_id: topic_id_bytes(topic.id),
            partition: write.partition.get(),
            leader_epoch: epoch.get(),
            records: Bytes::new(),
        };
        let request = v1::ProduceRequest {
            request_id: stream.outbox.last_taken() + 1,
            acks: v1::Acks::All.into(),
            timeout_ms: deadline.saturating_duration_since(Instant::now()).as_millis().max(1) as u32,
            partitions: writes.iter().map(to_wire).collect(),
            transactional_id: String::new(),
        };
        stream.outbox.push(&request, &Vec::from_iter(writes.iter().map(|(_, write)| vec![write.batch.clone()])));
        let has_new_leader = |image: &ClusterMetadata| {
            request.partitions.iter().any(|sent| {
                let now = leader_of(image, topic, PartitionId::new(sent.partition));
                now.is_none_or(|(_, epoch)| epoch.get() > sent.leader_epoch)
            })
        };
        let deposed = self.client.image_when(has_new_leader).then(|_| sleep(DEPOSED_GRACE));
        let silent = || v1::Error::new(ErrorCode::RequestTimedOut, format!("broker {leader} did not respond in time"));
        let response = tokio::select! {
            biased;
            response = timeout_at(deadline + RESPONSE_GRACE, next_response(&mut stream)) => {
                response.unwrap_or_else(|_| Err(silent()))
            }
            () = deposed => Err(silent()),
        };
        let results = match response {
            Ok(response) => {
                self.keep_stream(leader, stream);
                response.error.map_or(Ok(response.partitions), Err)
            }
            Err(error) => {
                stream.outbox.abort();
                let outcome_unknown = stream.outbox.last_taken() >= request.request_id;
                Err(v1::Error { retriable: true, outcome_unknown, ..error })
            }
        };
        for (index, (_, write)) in writes.iter_mut().enumerate() {
            write.attempts += 1;
            let is_its = |result: &&v1::ProducePartitionResult| result.partition == write.partition.get();
            match results.as_ref().map(|results| results.get(index).filter(is_its)) {
                Ok(Some(result)) => self.note_result(topic, write, result),
                Ok(None) => write.fail(silent()),
                Err(error) => write.fail(error.clone()),
            }
        }
    }

    fn note_result(&self, topic: &TopicMetadata, write: &mut BatchWrite, result: &v1::ProducePartitionResult) {
        if let Some(error) = &result.error {
            self.client.apply_leader_hint(TopicPartition::new(topic.id, write.partition), error);
            return write.fail(error.clone());
        }
        write.last_result = Ok(WrittenBatch {
            base_offset: Offset::new(result.base_offset),
            append_time: Some(result.log_append_time_ms).filter(|time| *time > 0).map(TimestampMs::new),
            is_duplicate: result.is_duplicate,
            is_retry: write.may_be_stored,
        });
    }

    /// Returns an idle stream to the broker, or a new one. `None` if the broker's address is not known.
    fn take_stream(&self, broker: BrokerId) -> Option<ProduceStream> {
        let take_idle = || self.idle_streams.lock().get_mut(&broker)?.pop();
        while let Some(mut stream) = take_idle() {
            // The broker may have ended the stream meanwhile.
            if next_response(&mut stream).now_or_never().is_none() {
                return Some(stream);
            }
        }
        self.client.channel_for_stream(broker).map(ProduceStream::open)
    }

    fn keep_stream(&self, broker: BrokerId, stream: ProduceStream) {
        let mut all = self.idle_streams.lock();
        let idle = all.entry(broker).or_default();
        if idle.len() < IDLE_STREAMS_MAX {
            idle.push(stream);
        }
    }
}

/// Returns the leader of a partition, with its epoch. `None` if the topic was deleted.
fn leader_of(
    image: &ClusterMetadata,
    topic: &TopicMetadata,
    partition: PartitionId,
) -> Option<(Option<BrokerId>, LeaderEpoch)> {
    let current = image.topic(topic.name.as_str()).filter(|current| current.id == topic.id)?;
    current.partition(partition).map(|partition| (partition.leader, partition.leader_epoch))
}

async fn next_response(stream: &mut ProduceStream) -> Result<v1::ProduceResponse, v1::Error> {
    loop {
        match next_event(Some(stream)).await {
            StreamEvent::Response(response) => return Ok(*response),
            StreamEvent::Ended(status) => return Err(error_from_status(&status)),
            StreamEvent::RequestTaken => {}
        }
    }
}

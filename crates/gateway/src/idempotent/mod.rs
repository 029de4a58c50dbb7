//! Requests with a publish token. Each record is stored once, with one replicated write, through whichever broker.
//!
//! The gateway keeps nothing. A token has a producer id and a producer epoch, and each request is written with sequence
//! number 0 in epochs of its own. So the log's producer state gives a number that only has to rise: a leader appends a
//! batch of a higher epoch, recognizes a batch of its last epoch, and rejects one of a lower epoch.
//!
//! Example, with producer id 7:
//! 1. A request has a token with epoch 4. Broker 1 writes its records to the partitions 0 and 2, and dies.
//! 2. The client sends it again through broker 2, which builds the same batches, also if partitions were added since.
//!    The leader of partition 0 has the batch, and responds with its offset. That of partition 2 appends it now.
//! 3. The response has a token with epoch 5, for the next request.
//!
//! **Invariant**: a request's batches for one partition are written one after the other, each in the next epoch. So if
//! a leader has a later epoch than that of a batch, the batch is committed.

mod batches;
mod token;

use bytes::Bytes;
use highwater_client::{
    BoundedRead, ConsumeError, ConsumerRecord, ErrorCode, IsolationLevel, Offset, ProduceError, StartAt, TimestampMs,
    TopicMetadata, WrittenBatch,
};
use highwater_proto::v1;
use highwater_types::{ProducerId, TraceParent};
use tokio::time::{Instant, timeout_at};

use crate::caller::Caller;
use crate::error::{IntoError as _, invalid};
use crate::publish::{self, StoredRequest};
use crate::read::{POLL_WAIT, consumer_config};
use crate::state::{DELIVERY_TIMEOUT, GatewayState};
use crate::wire;
use batches::{RequestBatch, RequestBatches};
use token::{EPOCHS_MAX, PublishToken};

/// Returns a token for the topic. It has the producer id of the `unused` one, if that is not empty.
pub(crate) async fn new_token(state: &GatewayState, topic: &str, unused: &[u8]) -> Result<Bytes, v1::Error> {
    let unused = (!unused.is_empty()).then(|| PublishToken::parse(unused)).transpose()?;
    let topic = state.find_topic(topic).await?;
    let token = match unused {
        Some(token) => token.updated(&topic, state),
        None => PublishToken::first(new_producer_id(state).await?, &topic, state),
    };
    Ok(token.to_bytes())
}

async fn new_producer_id(state: &GatewayState) -> Result<ProducerId, v1::Error> {
    let id = state.batch_writer().await?.new_producer_id().await;
    id.map_err(|error| v1::Error { outcome_unknown: false, ..error.into_error() })
}

/// Stores the records of a request that are not stored already.
pub(crate) async fn publish(
    state: &GatewayState,
    caller: &Caller,
    request: &v1::PublishRequest,
) -> Result<StoredRequest, v1::Error> {
    let token = check_request(request)?;
    let is_behind = state.node_client().await?.metadata().version().get() < token.metadata_version;
    let topic = state.find_topic_with(&request.topic, |topic| is_current(topic, &token, request)).await?;
    if is_behind && !is_current(&topic, &token, request) {
        return Err(v1::Error::new(ErrorCode::LeaderNotAvailable, "this broker's metadata is older than the token"));
    }
    if !token.is_for(topic.id) {
        let message = format!("the publish token is for another topic than {:?}, or for a deleted one", request.topic);
        let other = v1::Error::new(ErrorCode::UnknownTopicId, format!("{message}; get a new token"));
        return Err(v1::Error { retriable: false, ..other });
    }
    let _charge = publish::charge_buffer(state, caller, highwater_client::Acks::All, request).await?;
    let now = state.now();
    let RequestBatches { rounds, sticky_bytes } = batches::divide(&request.records, &token, &topic, now)?;
    let mut next = token;
    next.epoch += rounds.len() as u32;
    next.sticky_bytes = next.sticky_bytes.saturating_add(sticky_bytes);
    if next.epoch >= EPOCHS_MAX {
        (next.producer_id, next.epoch) = (new_producer_id(state).await?.get(), 0);
    }
    let deadline = Instant::now() + DELIVERY_TIMEOUT;
    let stored = Publication { state, caller, topic: &topic, records: &request.records, now, deadline };
    let mut stored = stored.write(&rounds).await?;
    if stored.results.iter().all(|result| result.error.is_none()) {
        stored.next_token = next.updated(&topic, state).to_bytes();
    }
    Ok(stored)
}

fn check_request(request: &v1::PublishRequest) -> Result<PublishToken, v1::Error> {
    if !request.publisher_id.is_empty() || request.sequence != 0 {
        return Err(invalid("a request has either a publish_token, or a publisher_id with a sequence"));
    }
    match wire::parse_acks(request.acks)? {
        highwater_client::Acks::All => PublishToken::parse(&request.publish_token),
        other => Err(invalid(format!("a request with a publish_token needs ACKS_ALL, not acks={other}"))),
    }
}

/// Returns whether this broker knows the topic and the partitions that the client has learned of at another one.
fn is_current(topic: &TopicMetadata, token: &PublishToken, request: &v1::PublishRequest) -> bool {
    let named = request.records.iter().filter_map(|record| record.partition);
    token.is_for(topic.id) && named.chain([token.partitions - 1]).all(|id| (id as usize) < topic.partitions.len())
}

/// The writes of one request.
struct Publication<'a> {
    state: &'a GatewayState,
    caller: &'a Caller,
    topic: &'a TopicMetadata,
    records: &'a [v1::PublishRecord],
    /// The timestamp of records without one.
    now: TimestampMs,
    deadline: Instant,
}

impl Publication<'_> {
    /// Writes one round after the other, until one has a failure.
    async fn write(&self, rounds: &[Vec<RequestBatch>]) -> Result<StoredRequest, v1::Error> {
        let writer = self.state.batch_writer().await?;
        let mut results = vec![v1::PublishResult::default(); self.records.len()];
        let mut before = true;
        let mut failure: Option<v1::Error> = None;
        for round in rounds {
            let written = match &failure {
                Some(_) => Vec::new(),
                None => {
                    let batches = round.iter().map(|batch| (batch.partition, batch.bytes.clone()));
                    writer.write(self.topic, batches.collect::<Vec<_>>(), self.deadline).await
                }
            };
            let mut written = written.into_iter();
            for batch in round {
                let placed = match written.next() {
                    Some(written) => self.confirm(batch, written).await,
                    None => Err(failure.clone().expect("only a failure ends the writes")),
                };
                before &= matches!(placed, Ok(None | Some(WrittenBatch { is_duplicate: true, is_retry: false, .. })));
                for (number, index) in (0..).zip(&batch.records) {
                    results[*index] = self.result(batch, &placed, number, &self.records[*index]);
                }
                failure = failure.or(placed.err());
            }
        }
        Ok(StoredRequest { results, before, next_token: Bytes::new() })
    }

    /// Interprets a leader's response. `None`: an earlier attempt has stored the batch, at an unknown offset.
    async fn confirm(
        &self,
        batch: &RequestBatch,
        written: Result<WrittenBatch, ProduceError>,
    ) -> Result<Option<WrittenBatch>, v1::Error> {
        let used = || {
            let message = "the publish token was used for another request; send each with the token from the response \
                           before, or get a new one";
            v1::Error { outcome_unknown: true, ..v1::Error::new(ErrorCode::OutOfOrderSequence, message) }
        };
        match written {
            Ok(at) if at.is_duplicate => {
                let late = |_| v1::Error::new(ErrorCode::RequestTimedOut, "the stored records could not be compared");
                let compared = timeout_at(self.deadline, Box::pin(self.log_differs(batch, at.base_offset))).await;
                let unknown = |error: ConsumeError| v1::Error { outcome_unknown: true, ..error.into_error() };
                if compared.map_err(late)?.map_err(unknown)? { Err(used()) } else { Ok(Some(at)) }
            }
            Ok(at) => Ok(Some(at)),
            Err(error) if error.code == ErrorCode::InvalidProducerEpoch && !batch.is_last => Ok(None),
            Err(error) if matches!(error.code, ErrorCode::InvalidProducerEpoch | ErrorCode::OutOfOrderSequence) => {
                Err(used())
            }
            Err(error) => Err(error.into_error()),
        }
    }

    /// Returns whether the log has other records than those of `batch` from `base` on. A leader compares only their
    /// number, so a client that used a token twice would otherwise lose records without an error. Records that
    /// retention or compaction has removed can't be compared.
    async fn log_differs(&self, batch: &RequestBatch, base: Offset) -> Result<bool, ConsumeError> {
        let memory = self.state.sessions.empty_charge(self.caller.share_owner());
        let Ok(client) = self.state.node_reader(memory.into()).await else { return Ok(false) };
        let mut consumer =
            client.consumer(consumer_config(&self.state.limits).isolation(IsolationLevel::ReadUncommitted));
        let name = self.topic.name.as_str();
        let end = base.plus(batch.records.len() as i64);
        let compare = async {
            consumer.assign([(name, batch.partition, StartAt::Offset(base))]).await?;
            let mut read = BoundedRead::begin(&consumer).await?;
            while consumer.position(name, batch.partition).is_some_and(|at| at.offset < end)
                && !read.is_finished(&consumer).await?
            {
                for stored in consumer.poll(POLL_WAIT).await?.iter().filter(|stored| stored.offset < end) {
                    let index = batch.records[(stored.offset.get() - base.get()) as usize];
                    if !is_same(stored, &self.records[index]) {
                        return Ok(true);
                    }
                }
            }
            Ok(false)
        };
        match compare.await {
            Err(ConsumeError::OffsetOutOfRange { .. }) => Ok(false),
            compared => compared,
        }
    }

    /// Returns the result of the record that has this `number` in its batch.
    fn result(
        &self,
        batch: &RequestBatch,
        placed: &Result<Option<WrittenBatch>, v1::Error>,
        number: i64,
        record: &v1::PublishRecord,
    ) -> v1::PublishResult {
        let unplaced = v1::PublishResult { partition: batch.partition.get(), timestamp_ms: -1, ..Default::default() };
        match placed {
            Err(error) => v1::PublishResult { error: Some(error.clone()), ..unplaced },
            Ok(None) => unplaced,
            Ok(Some(at)) => {
                // A duplicate has the time at which another broker received it.
                let received = (!at.is_duplicate).then_some(self.now.get());
                let timestamp = at.append_time.map(TimestampMs::get).or(record.timestamp_ms).or(received);
                let offset = Some(at.base_offset.get() + number);
                v1::PublishResult { offset, timestamp_ms: timestamp.unwrap_or(-1), ..unplaced }
            }
        }
    }
}

/// Compares all but the timestamp and the context of a trace, which can change with each attempt.
fn is_same(stored: &ConsumerRecord, sent: &v1::PublishRecord) -> bool {
    let counts = |(name, _): &(&[u8], _)| *name != TraceParent::HEADER.as_bytes();
    let stored_headers = stored.headers.iter().map(|header| (&header.name[..], &header.value));
    let sent_headers = sent.headers.iter().map(|header| (header.name.as_bytes(), &header.value));
    (&stored.key, &stored.value) == (&sent.key, &sent.value)
        && stored_headers.filter(counts).eq(sent_headers.filter(counts))
}

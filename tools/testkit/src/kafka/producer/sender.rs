//! The task of a producer that sends its batches, and the requests that they wait for.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use highwater_kafka_client::{Broker, Connection, Error, Metadata, PendingResponse};
use highwater_limits::Backoff;
use highwater_record::BatchBuilder;
use highwater_types::{ProducerEpoch, ProducerId, Sequence, TimestampMs};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use tokio::time::{Instant, sleep, sleep_until};
use uuid::Uuid;

use super::accumulator::{BACKOFF, BACKOFF_MAX, Outgoing};
use super::leaders::{Leaders, index_of};
use super::partition::IN_FLIGHT_MAX;
use super::produce_rules::Failure;
use super::transactions::by_topic;
use super::{ProducerConfig, ProducerError, Shared, State};
use crate::history::PartitionName;

/// The last version of Produce that does not add its partition to a transaction (KIP-890).
const TRANSACTION_V1_VERSION_MAX: i16 = 11;
/// The last version of Produce that has the names of topics.
const TOPIC_NAMES_VERSION_MAX: i16 = 12;

/// A batch in a request, by its partition, its topic's id and the number of its first record.
type SentBatch = (PartitionName, Uuid, u64);

/// The connection to one broker, and the Produce requests in flight on it.
#[derive(Default)]
struct Link {
    connection: Option<Connection>,
    is_connecting: bool,
    requests: VecDeque<(Vec<SentBatch>, PendingResponse<ProduceResponse>)>,
}

/// The result of work that runs beside the Produce requests.
enum Finished {
    Connecting(i32, Option<Connection>),
    Metadata(Option<Metadata>),
    InitProducerId,
    AddPartitions,
}

struct Sender {
    shared: Arc<Shared>,
    leaders: Leaders,
    topics: BTreeSet<Arc<str>>,
    links: BTreeMap<i32, Link>,
    work: FuturesUnordered<BoxFuture<'static, Finished>>,
    wants_metadata: bool,
    is_fetching_metadata: bool,
    metadata_backoff: Backoff,
    next_metadata_at: Instant,
    is_initializing: bool,
}

/// Runs until it is aborted.
pub async fn run(shared: Arc<Shared>) {
    let mut sender = Sender {
        shared: Arc::clone(&shared),
        leaders: Leaders::default(),
        topics: BTreeSet::new(),
        links: BTreeMap::new(),
        work: FuturesUnordered::new(),
        wants_metadata: false,
        is_fetching_metadata: false,
        metadata_backoff: Backoff::new(BACKOFF, BACKOFF_MAX),
        next_metadata_at: Instant::now(),
        is_initializing: false,
    };
    loop {
        let deadline = shared.update(|state| sender.dispatch(state));
        let due = OptionFuture::from(deadline.map(|deadline| sleep_until(shared.created + deadline)));
        tokio::select! {
            biased;
            (batches, response) = next_response(&mut sender.links) => sender.complete(&batches, &response),
            Some(finished) = sender.work.next() => sender.finish(finished),
            () = shared.wake_sender.notified() => {}
            Some(()) = due => {}
        }
    }
}

/// Waits for the response to the oldest request on any connection.
async fn next_response(links: &mut BTreeMap<i32, Link>) -> (Vec<SentBatch>, Result<ProduceResponse, Error>) {
    let poll = |cx: &mut std::task::Context<'_>| {
        for link in links.values_mut() {
            if let Some(Poll::Ready(response)) = link.requests.front_mut().map(|(_, pending)| pending.poll_unpin(cx)) {
                return Poll::Ready((link.requests.pop_front().expect("the request was just polled").0, response));
            }
        }
        Poll::Pending
    };
    std::future::poll_fn(poll).await
}

impl Sender {
    /// Sends all that can be sent. Returns when to look again.
    fn dispatch(&mut self, state: &mut State) -> Option<Duration> {
        let now = self.shared.now();
        state.accumulator.advance(now);
        self.ask_coordinator(state);
        self.wants_metadata |= std::mem::take(&mut state.has_lost_broker) && !self.topics.is_empty();
        let mut by_leader: BTreeMap<i32, Vec<PartitionName>> = BTreeMap::new();
        for name in state.accumulator.waiting() {
            self.topics.insert(Arc::clone(&name.topic));
            match self.leaders.leader(name) {
                Some(leader) => by_leader.entry(leader).or_default().push(name.clone()),
                None => self.wants_metadata = true,
            }
        }
        for (leader, names) in by_leader {
            let Some(connection) = self.connection(leader) else { continue };
            while self.links[&leader].requests.len() < IN_FLIGHT_MAX {
                let batches = state.accumulator.next_request(leader, &names, now);
                if batches.is_empty() {
                    break;
                }
                if let Err(error) = self.produce(leader, &connection, &batches, state.transaction.uses_v2) {
                    state.accumulator.fail(ProducerError::Fatal(error.to_string()));
                }
            }
        }
        if self.wants_metadata && !self.is_fetching_metadata {
            self.fetch_metadata();
        }
        state.accumulator.next_deadline(now)
    }

    /// Asks for the producer id or for the transaction's new partitions, if batches wait for them.
    fn ask_coordinator(&mut self, state: &mut State) {
        let shared = Arc::clone(&self.shared);
        if state.accumulator.error().is_some() {
            return;
        }
        if shared.config.transactional_id.is_none() {
            if state.accumulator.identity().is_none() && !std::mem::replace(&mut self.is_initializing, true) {
                self.work
                    .push(async move { shared.init_producer_id().map(|_| Finished::InitProducerId).await }.boxed());
            }
            return;
        }
        let names = state.accumulator.unregistered();
        if names.is_empty() || state.transaction.is_adding_partitions {
            return;
        }
        if state.transaction.uses_v2 {
            state.transaction.is_started = true;
            state.accumulator.register(&names);
        } else {
            state.transaction.is_adding_partitions = true;
            self.work.push(async move { shared.add_partitions(names).map(|()| Finished::AddPartitions).await }.boxed());
        }
    }

    /// Returns the connection to a broker. If there is none, opens one once the requests on the last have failed.
    fn connection(&mut self, broker: i32) -> Option<Connection> {
        let link = self.links.entry(broker).or_default();
        link.connection.take_if(|connection| !connection.is_usable());
        if link.connection.is_none() && link.requests.is_empty() && !std::mem::replace(&mut link.is_connecting, true) {
            let cluster = self.shared.cluster.clone();
            self.work.push(Box::pin(async move {
                let connection = cluster.broker(broker).await.ok();
                if connection.is_none() {
                    sleep(BACKOFF).await;
                }
                Finished::Connecting(broker, connection)
            }));
        }
        link.connection.clone()
    }

    fn fetch_metadata(&mut self) {
        (self.wants_metadata, self.is_fetching_metadata) = (false, true);
        let cluster = self.shared.cluster.clone();
        let not_before = self.next_metadata_at;
        let topics: Vec<Arc<str>> = self.topics.iter().cloned().collect();
        self.work.push(Box::pin(async move {
            sleep_until(not_before).await;
            Finished::Metadata(cluster.metadata(&topics).await.ok())
        }));
    }

    fn finish(&mut self, finished: Finished) {
        match finished {
            Finished::Connecting(broker, connection) => {
                self.wants_metadata |= connection.is_none();
                self.links.insert(broker, Link { connection, ..Link::default() });
            }
            Finished::Metadata(metadata) => {
                self.is_fetching_metadata = false;
                self.next_metadata_at = Instant::now() + self.metadata_backoff.next(&*self.shared.env.entropy);
                match metadata {
                    Some(metadata) => self.leaders.update(&metadata),
                    None => self.wants_metadata = true,
                }
            }
            Finished::InitProducerId => self.is_initializing = false,
            Finished::AddPartitions => {}
        }
    }

    fn produce(&mut self, leader: i32, to: &Connection, batches: &[Outgoing], uses_v2: bool) -> Result<(), Error> {
        let config = &self.shared.config;
        let topic_id = |batch: &Outgoing| self.leaders.topic_id(&batch.partition.topic);
        let version = to.version_up_to::<ProduceRequest>(if config.transactional_id.is_some() && !uses_v2 {
            TRANSACTION_V1_VERSION_MAX
        } else if batches.iter().any(|batch| topic_id(batch).is_nil()) {
            TOPIC_NAMES_VERSION_MAX
        } else {
            i16::MAX
        })?;
        let topics = by_topic(batches.iter().map(|batch| {
            let data = PartitionProduceData::default().with_index(index_of(&batch.partition));
            (&batch.partition, data.with_records(Some(encode(config, batch))))
        }));
        let topics = topics.map(|(name, partitions)| {
            let topic = TopicProduceData::default().with_partition_data(partitions);
            if version <= TOPIC_NAMES_VERSION_MAX {
                topic.with_name(name)
            } else {
                topic.with_topic_id(self.leaders.topic_id(&name))
            }
        });
        let request = ProduceRequest::default()
            .with_transactional_id(config.transactional_id.is_some().then(|| self.shared.transactional_id()))
            .with_acks(-1)
            .with_timeout_ms(config.request_timeout.as_millis() as i32)
            .with_topic_data(topics.collect());
        let sent = batches.iter().map(|batch| (batch.partition.clone(), topic_id(batch), batch.records[0].number));
        self.shared.cluster.note_request(to);
        let in_flight = (sent.collect(), to.send(&request, version));
        self.links.entry(leader).or_default().requests.push_back(in_flight);
        Ok(())
    }

    fn complete(&mut self, batches: &[SentBatch], response: &Result<ProduceResponse, Error>) {
        let shared = Arc::clone(&self.shared);
        for node in response.iter().flat_map(|response| &response.node_endpoints) {
            Broker::new(node.node_id, &node.host, node.port).inspect(|broker| shared.cluster.learn(broker));
        }
        for batch @ (name, _, number) in batches {
            let result = match response.as_ref().map(|response| find(response, batch)) {
                Ok(Some(found)) => Ok(self.result_of(name, found)),
                Ok(None) => Err(format!("the response to Produce lacks {name}")),
                Err(error) if error.is_retriable() => {
                    Ok(Err(Failure::Transport { may_have_been_sent: error.may_have_been_sent, why: error.to_string() }))
                }
                Err(error) => Err(error.to_string()),
            };
            self.wants_metadata |=
                matches!(&result, Ok(Err(failure)) if failure.refreshes_metadata(shared.config.flavor));
            shared.update(|state| match result {
                Ok(result) => state.accumulator.complete(name, *number, result, shared.now()),
                Err(malformed) => state.accumulator.fail(ProducerError::Fatal(malformed)),
            });
        }
    }

    fn result_of(&mut self, name: &PartitionName, response: &PartitionProduceResponse) -> Result<i64, Failure> {
        let Some(error) = ResponseError::try_from_code(response.error_code) else {
            self.metadata_backoff.reset();
            return Ok(response.base_offset);
        };
        if matches!(error, ResponseError::NotLeaderOrFollower | ResponseError::FencedLeaderEpoch) {
            self.leaders.apply_hint(name, response.current_leader.leader_id.0, response.current_leader.leader_epoch);
        }
        Err(Failure::Response { error, log_start: response.log_start_offset })
    }
}

fn find<'a>(response: &'a ProduceResponse, (name, topic_id, _): &SentBatch) -> Option<&'a PartitionProduceResponse> {
    let topics = response.responses.iter().filter(|topic| {
        if topic.topic_id.is_nil() { topic.name.as_str() == &*name.topic } else { topic.topic_id == *topic_id }
    });
    topics.flat_map(|topic| &topic.partition_responses).find(|partition| partition.index == index_of(name))
}

fn encode(config: &ProducerConfig, batch: &Outgoing) -> Bytes {
    let mut builder = BatchBuilder::with_capacity(config.compression, None, 256);
    let id = ProducerId::new(batch.identity.id);
    let epoch = ProducerEpoch::new(batch.identity.epoch);
    builder.set_producer(id, epoch, Sequence::new(batch.sequence));
    builder.set_transactional(config.transactional_id.is_some());
    for queued in &batch.records {
        let record = &queued.record;
        let headers = record.headers.iter().map(|(name, value)| (name.as_bytes(), Some(&value[..])));
        let timestamp = TimestampMs::new(queued.timestamp_ms);
        let appended = builder.append_with(timestamp, record.key.as_deref(), record.value.as_deref(), headers);
        appended.expect("the records of a test fit into a batch");
    }
    builder.build().expect("a batch has a record")
}

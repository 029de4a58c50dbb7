//! A model of the consumers of librdkafka and the Java client, for partitions of one topic.
//!
//! The modules beside this one decide, and [`Consumer`] sends their requests. It records in the history what its
//! application would see: records, positions that move by themselves, and errors. A real application would end at
//! such an error. The model goes on, so that the rest of the run is checked too.

pub(super) mod batches;
mod cursor;
mod leaders;
pub(super) mod reactions;
mod requests;
mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_kafka_client::{Broker, Error, Metadata};
use highwater_record::Record;
use highwater_types::{Offset, PartitionId, TopicId};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::FetchResponse;
use kafka_protocol::messages::fetch_response::PartitionData;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::{Flavor, StockCluster};
use crate::history::{Event, History, PartitionName, checksum, record_id};
use crate::workloads::readers::ID_HEADER;
use batches::{Aborted, unpack};
use cursor::{Cursor, Jump, Step};
pub use cursor::{OffsetReset, Position};
use leaders::{Leader, Leaders};
use reactions::{Api, Reaction};
use requests::Found;
pub use requests::{Requests, Target};
use session::{FetchPlan, FetchSession, Wanted};

/// `retry.backoff.ms` and `retry.backoff.max.ms` of both clients.
const BACKOFF: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// `fetch.error.backoff.ms` of librdkafka.
const LIBRDKAFKA_BACKOFF: Duration = Duration::from_millis(500);

/// The settings of a consumer.
#[derive(Debug, Clone, Copy)]
pub struct ConsumerConfig {
    pub flavor: Flavor,
    pub reset: OffsetReset,
    /// `isolation.level=read_committed`.
    pub read_committed: bool,
    /// `max.partition.fetch.bytes`.
    pub partition_bytes_max: i32,
}

/// A consumer that is assigned its partitions. Dropping it is like killing its process.
pub struct Consumer {
    config: ConsumerConfig,
    requests: Requests,
    history: History,
    reader: u32,
    topic: Arc<str>,
    leaders: Leaders,
    assigned: BTreeMap<i32, Assigned>,
    sessions: BTreeMap<i32, FetchSession>,
    /// The brokers with a Fetch in flight.
    fetching: BTreeSet<i32>,
    metadata: Refresh,
    metadata_backoff: Duration,
    in_flight: JoinSet<Response>,
    requests_sent: u64,
}

struct Assigned {
    cursor: Cursor,
    /// The number of the request whose response the partition waits for.
    awaits: Option<u64>,
    not_before: Instant,
    fetched_from: Option<TopicId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Refresh {
    NotNeeded,
    DueAt(Instant),
    InFlight,
}

enum Response {
    Metadata(Result<Metadata, Error>),
    Offset { request: u64, partition: i32, api: Api, found: Result<Found, Error> },
    Fetch { request: u64, broker: i32, response: Result<FetchResponse, Error> },
}

impl Consumer {
    /// Creates a consumer without partitions, which is `reader` in the history. `cluster` must have the versions of
    /// the flavor.
    pub fn new(cluster: StockCluster, history: &History, reader: u32, topic: &str, config: ConsumerConfig) -> Self {
        let ConsumerConfig { read_committed, partition_bytes_max, .. } = config;
        if read_committed {
            history.record(Event::ReadsCommitted { reader });
        }
        Self {
            config,
            requests: Requests { cluster, topic: topic.to_owned(), read_committed, partition_bytes_max },
            history: history.clone(),
            reader,
            topic: topic.into(),
            leaders: Leaders::new(config.flavor),
            assigned: BTreeMap::new(),
            sessions: BTreeMap::new(),
            fetching: BTreeSet::new(),
            metadata: Refresh::DueAt(Instant::now()),
            metadata_backoff: BACKOFF,
            in_flight: JoinSet::new(),
            requests_sent: 0,
        }
    }

    /// Reads the partition from `position` on. Without one, `auto.offset.reset` decides.
    pub fn assign(&mut self, partition: i32, position: Option<Position>) {
        if let Some(position) = position {
            self.leaders.on_committed_epoch(partition, position.epoch);
            self.record_jump(partition, Jump { lost: None, to: position.offset });
        }
        let cursor = Cursor::new(self.config.flavor, self.config.reset, position);
        self.assigned
            .insert(partition, Assigned { cursor, awaits: None, not_before: Instant::now(), fetched_from: None });
    }

    pub fn unassign(&mut self, partition: i32) {
        self.assigned.remove(&partition);
    }

    pub fn is_assigned(&self, partition: i32) -> bool {
        self.assigned.contains_key(&partition)
    }

    /// The position after the records that [`Self::poll`] has returned; `None` while the consumer has none.
    pub fn position(&self, partition: i32) -> Option<Position> {
        self.assigned.get(&partition)?.cursor.position()
    }

    /// The id of the topic in which the last Fetch of the partition has succeeded.
    pub fn fetched_from(&self, partition: i32) -> Option<TopicId> {
        self.assigned.get(&partition)?.fetched_from
    }

    /// The name of a partition in the history.
    pub fn name_of(&self, partition: i32) -> PartitionName {
        PartitionName { topic: Arc::clone(&self.topic), partition: PartitionId::new(partition.unsigned_abs()) }
    }

    /// Returns the next records with their partitions, or none after `wait`. Cancel safe.
    ///
    /// # Panics
    /// If the task of a request has panicked.
    pub async fn poll(&mut self, wait: Duration) -> Vec<(i32, Record)> {
        let until = Instant::now() + wait;
        let mut records = Vec::new();
        while records.is_empty() && Instant::now() < until {
            self.send_requests();
            let wake_at = self.next_retry().map_or(until, |retry| retry.min(until));
            match timeout_at(wake_at, self.in_flight.join_next()).await {
                Ok(Some(response)) => self.on_response(response.expect("a request does not panic"), &mut records),
                Ok(None) => tokio::time::sleep_until(wake_at).await,
                Err(_) => {}
            }
        }
        records
    }

    fn next_retry(&self) -> Option<Instant> {
        let metadata = if let Refresh::DueAt(at) = self.metadata { Some(at) } else { None };
        let now = Instant::now();
        self.assigned.values().map(|assigned| assigned.not_before).filter(|at| *at > now).chain(metadata).min()
    }

    fn refresh_metadata(&mut self) {
        if self.metadata == Refresh::NotNeeded {
            self.metadata = Refresh::DueAt(Instant::now() + self.metadata_backoff);
            self.metadata_backoff = (self.metadata_backoff * 2).min(BACKOFF_MAX);
        }
    }

    fn send_requests(&mut self) {
        let now = Instant::now();
        let mut fetches: BTreeMap<i32, BTreeMap<i32, Wanted>> = BTreeMap::new();
        let mut lookups = Vec::new();
        let mut lacks_leader = false;
        for (&partition, assigned) in &mut self.assigned {
            let known = self.leaders.topic_id().zip(self.leaders.of(partition));
            let Some((topic_id, leader @ Leader { broker: Some(broker), epoch: leader_epoch })) = known else {
                lacks_leader = true;
                continue;
            };
            if assigned.cursor.follow(leader) {
                assigned.awaits = None;
            }
            match assigned.cursor.step() {
                _ if assigned.awaits.is_some() || assigned.not_before > now => {}
                Step::Fetch(_) if self.fetching.contains(&broker) => {}
                Step::Fetch(Position { offset, .. }) => {
                    fetches.entry(broker).or_default().insert(partition, Wanted { topic_id, offset, leader_epoch });
                }
                Step::List { .. } => lookups.push((Target { partition, broker, leader_epoch }, None)),
                Step::Validate(at) => lookups.push((Target { partition, broker, leader_epoch }, Some(at.epoch))),
            }
        }
        lookups.into_iter().for_each(|(target, epoch)| self.send_lookup(target, epoch));
        fetches.into_iter().for_each(|(broker, wanted)| self.send_fetch(broker, wanted));
        if lacks_leader {
            self.refresh_metadata();
        }
        if matches!(self.metadata, Refresh::DueAt(at) if at <= now) {
            self.metadata = Refresh::InFlight;
            let requests = self.requests.clone();
            self.in_flight
                .spawn(async move { Response::Metadata(requests.cluster.metadata(&[&requests.topic]).await) });
        }
    }

    /// Numbers a new request, and lets the partitions wait for its response.
    fn begin_request(&mut self, partitions: &[i32]) -> u64 {
        self.requests_sent += 1;
        let waiting = self.assigned.iter_mut().filter(|(partition, _)| partitions.contains(partition));
        waiting.for_each(|(_, assigned)| assigned.awaits = Some(self.requests_sent));
        self.requests_sent
    }

    /// Ends the wait for a response. Returns the partitions that still waited for it.
    fn end_request(&mut self, request: u64) -> Vec<i32> {
        let ended = self.assigned.iter_mut().filter_map(|(partition, assigned)| {
            assigned.awaits.take_if(|awaited| *awaited == request).map(|_| *partition)
        });
        ended.collect()
    }

    /// Sends OffsetForLeaderEpoch for `epoch`, or ListOffsets without one.
    fn send_lookup(&mut self, target: Target, epoch: Option<i32>) {
        let partition = target.partition;
        let reset = self.config.reset;
        let request = self.begin_request(&[partition]);
        let requests = self.requests.clone();
        self.in_flight.spawn(async move {
            let (api, found) = match epoch {
                Some(epoch) => (Api::OffsetForLeaderEpoch, requests.epoch_end(target, epoch).await),
                None => (Api::ListOffsets, requests.list(target, reset).await),
            };
            Response::Offset { request, partition, api, found }
        });
    }

    fn send_fetch(&mut self, broker: i32, wanted: BTreeMap<i32, Wanted>) {
        let Some(topic_id) = self.leaders.topic_id() else { return };
        let request = self.begin_request(&wanted.keys().copied().collect::<Vec<_>>());
        let plan = match self.config.flavor {
            Flavor::Librdkafka => FetchPlan::without_session(wanted),
            Flavor::Java => self.sessions.entry(broker).or_default().plan(wanted),
        };
        self.fetching.insert(broker);
        let requests = self.requests.clone();
        self.in_flight.spawn(async move {
            Response::Fetch { request, broker, response: requests.fetch(broker, topic_id, plan).await }
        });
    }

    fn on_response(&mut self, response: Response, records: &mut Vec<(i32, Record)>) {
        match response {
            Response::Metadata(metadata) => self.on_metadata(metadata),
            Response::Offset { request, partition, api, found } => {
                if !self.end_request(request).is_empty() {
                    self.on_offset(partition, api, found);
                }
            }
            Response::Fetch { request, broker, response } => {
                self.fetching.remove(&broker);
                let partitions = self.end_request(request);
                match response {
                    Ok(response) => self.on_fetch(broker, &partitions, response, records),
                    Err(error) => {
                        self.sessions.entry(broker).or_default().on_disconnect();
                        self.on_no_response(&partitions, &error);
                    }
                }
            }
        }
    }

    fn on_metadata(&mut self, metadata: Result<Metadata, Error>) {
        self.metadata = Refresh::NotNeeded;
        match metadata.map(|mut metadata| metadata.topics.remove(&*self.topic)) {
            Ok(Some(Ok(topic))) => {
                let leaders = topic
                    .partitions
                    .iter()
                    .map(|(partition, found)| (*partition, Leader { broker: found.leader, epoch: found.leader_epoch }));
                let is_accepted = self.leaders.on_metadata(TopicId::from_u128(topic.id.as_u128()), leaders);
                // The client waits for the leader epochs of the deleted topic, with any broker. Its operator restarts
                // it.
                if !is_accepted && self.history.was_deleted(&self.topic) {
                    self.leaders = Leaders::new(self.config.flavor);
                }
            }
            Ok(Some(Err(error))) if !error.is_retriable() => self.throw(format!("Metadata failed with {error}")),
            Ok(Some(Err(_)) | None) => self.leaders.on_unknown_topic(),
            Err(error) => self.on_no_response(&[], &error),
        }
    }

    fn on_offset(&mut self, partition: i32, api: Api, found: Result<Found, Error>) {
        match found {
            Ok(Ok(found)) if api != Api::ListOffsets => self.advance(partition, |cursor| cursor.on_validated(found)),
            Ok(Ok(found)) if found.offset >= 0 => self.advance(partition, |cursor| cursor.on_listed(found)),
            Ok(Ok(_)) => self.back_off(partition),
            Ok(Err(error)) => self.on_error(partition, api, error, -1),
            Err(error) => self.on_no_response(&[partition], &error),
        }
    }

    fn on_fetch(&mut self, broker: i32, asked: &[i32], response: FetchResponse, records: &mut Vec<(i32, Record)>) {
        let error = ResponseError::try_from_code(response.error_code);
        if self.config.flavor == Flavor::Java {
            let named = partitions_in(&response).map(|(topic_id, data)| (topic_id, data.partition_index));
            let session = self.sessions.entry(broker).or_default();
            if !session.on_response(error, response.session_id, &named.collect::<Vec<_>>()) {
                return asked.iter().for_each(|partition| self.back_off(*partition));
            }
        } else if let Some(error) = error {
            return asked.iter().for_each(|partition| self.on_error(*partition, Api::Fetch, error, -1));
        }
        let endpoints = response.node_endpoints.iter();
        let brokers = endpoints.filter_map(|node| Broker::new(node.node_id, &node.host, node.port));
        brokers.for_each(|broker| self.requests.cluster.learn(&broker));
        for (topic_id, data) in partitions_in(&response) {
            let partition = data.partition_index;
            match ResponseError::try_from_code(data.error_code) {
                _ if !asked.contains(&partition) => {}
                None => self.on_batches(topic_id, data, records),
                Some(error) => {
                    let hinted = data.current_leader.leader_id.0;
                    let epoch = data.current_leader.leader_epoch;
                    if hinted >= 0 && self.requests.cluster.address_of(hinted).is_some() {
                        self.leaders.on_hint(partition, Leader { broker: Some(hinted), epoch });
                    }
                    self.on_error(partition, Api::Fetch, error, data.log_start_offset);
                }
            }
        }
    }

    fn on_batches(&mut self, topic_id: TopicId, data: &PartitionData, records: &mut Vec<(i32, Record)>) {
        let partition = data.partition_index;
        let Some(position) = self.position(partition) else { return };
        let aborted = data.aborted_transactions.iter().flatten().filter(|_| self.config.read_committed);
        let aborted =
            aborted.map(|entry| Aborted { producer_id: entry.producer_id.0, first_offset: entry.first_offset });
        match unpack(data.records.clone().unwrap_or_default(), aborted.collect(), position) {
            Ok((given, next)) => {
                self.assigned.entry(partition).and_modify(|assigned| {
                    assigned.cursor.on_fetched(next, data.log_start_offset);
                    assigned.fetched_from = Some(topic_id);
                });
                if next != position {
                    self.metadata_backoff = BACKOFF;
                }
                for record in given {
                    self.history.record(read_event(self.reader, self.name_of(partition), &record));
                    records.push((partition, record));
                }
            }
            Err(error) => {
                self.throw(format!(
                    "the batches of {}@{} are corrupt: {error}",
                    self.name_of(partition),
                    position.offset
                ));
                self.back_off(partition);
            }
        }
    }

    fn on_error(&mut self, partition: i32, api: Api, error: ResponseError, log_start: i64) {
        match api.reaction(self.config.flavor, error) {
            Reaction::ResetOffset => self.advance(partition, |cursor| cursor.on_out_of_range(log_start)),
            Reaction::RefreshMetadata => self.refresh_metadata(),
            Reaction::Throw => {
                self.throw(format!("{api:?} of {} failed with {error}", self.name_of(partition)));
                self.refresh_metadata();
            }
            Reaction::Retry
            | Reaction::FindCoordinator
            | Reaction::Rejoin
            | Reaction::LoseMembership
            | Reaction::LoseGeneration
            | Reaction::FailCall => {}
        }
        self.back_off(partition);
    }

    fn on_no_response(&mut self, partitions: &[i32], error: &Error) {
        if !error.is_retriable() {
            self.throw(error.to_string());
        }
        partitions.iter().for_each(|partition| self.back_off(*partition));
        self.refresh_metadata();
    }

    fn back_off(&mut self, partition: i32) {
        let backoff = if self.config.flavor == Flavor::Java { self.metadata_backoff } else { LIBRDKAFKA_BACKOFF };
        self.assigned.entry(partition).and_modify(|assigned| assigned.not_before = Instant::now() + backoff);
    }

    /// Applies a response to the partition's cursor, and records the jump that it may cause.
    fn advance(&mut self, partition: i32, apply: impl FnOnce(&mut Cursor) -> Option<Jump>) {
        if let Some(jump) = self.assigned.get_mut(&partition).and_then(|assigned| apply(&mut assigned.cursor)) {
            self.record_jump(partition, jump);
        }
    }

    fn record_jump(&self, partition: i32, jump: Jump) {
        let reader = self.reader;
        let partition = self.name_of(partition);
        let to = Offset::new(jump.to);
        if let Some((from, cause)) = jump.lost {
            let partition = partition.clone();
            let from = Offset::new(from);
            let to_latest = self.config.reset == OffsetReset::Latest;
            self.history.record(Event::Reset { reader, partition, from, to, to_latest, cause });
        }
        self.history.record(Event::Sought { reader, partition, to: Some(to) });
    }

    /// Records an error that the client passes on to the application, and that the application did not cause.
    fn throw(&self, why: String) {
        let client = format!("reader {} ({})", self.reader, self.config.flavor);
        let topic = Arc::clone(&self.topic);
        self.history.record(Event::Fatal { client, topic, transactional: false, why });
    }
}

fn partitions_in(response: &FetchResponse) -> impl Iterator<Item = (TopicId, &PartitionData)> {
    response.responses.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| (TopicId::from_u128(topic.topic_id.as_u128()), partition))
    })
}

fn read_event(reader: u32, partition: PartitionName, record: &Record) -> Event {
    let header = || record.headers.iter().find(|header| header.name == ID_HEADER)?.value.as_deref();
    Event::Read {
        reader,
        partition,
        offset: record.offset,
        id: record.value.as_deref().and_then(record_id).or_else(|| header().and_then(record_id)),
        checksum: checksum(record.key.as_deref(), record.value.as_deref()),
        timestamp_ms: Some(record.timestamp.get()),
    }
}

//! The clients of this broker: their traffic, their errors, and where they read. Nodes of the cluster are left out.
//!
//! A protocol opens a [`ClientConnection`] for each connection or stream, and notes its traffic there.
//!
//! **Invariants**
//! - A request that succeeds only changes counters of its own client. It allocates at most for the first read of a
//!   partition.
//! - Memory is bounded, also if clients make up new names all the time. Clients with an open connection are bounded by
//!   the limit on connections, and all others by `CLOSED_MAX`.

mod reads;
mod rejections;
mod requests;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use highwater_diagnostics::{ClientName, ClientRates, ClientReport, Fetches, Inspection, ResourceKind};
use highwater_metadata::ClusterImage;
use highwater_metrics::Counter;
use highwater_record::BatchHeader;
use highwater_replica::partition::PartitionError;
use highwater_security::{ActivityLog, Principal};
use highwater_types::{ErrorCode, Offset, TimestampMs, TopicPartition};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::reads::Reads;
use self::rejections::Rejections;
use self::requests::ApiCounters;
pub use self::requests::OTHER_APIS;
use crate::access::Caller;
use crate::window::Window;

/// The number of clients without a connection that are remembered, and the time for which they are.
const CLOSED_MAX: usize = 1024;
const CLOSED_AGE_MAX: Duration = Duration::from_secs(10 * 60);
/// The number of clients in a report.
const REPORTED_MAX: usize = 500;
/// Longer names are truncated. Clients choose them freely.
const NAME_BYTES_MAX: usize = 128;
const RATE_SPAN: Duration = Duration::from_secs(30);

/// See the [module](self).
#[derive(Default)]
pub struct Clients {
    by_name: Mutex<BTreeMap<ClientName, Arc<Client>>>,
    /// The number of connections so far.
    opened: AtomicU64,
    /// The number of entries in the [`Reads`] of all clients.
    reads: Arc<AtomicUsize>,
}

struct Client {
    first_seen: Instant,
    /// Bytes in, records in, batches in, new connections, new producers and bytes out.
    traffic: [Counter; 6],
    requests: ApiCounters,
    state: Mutex<ClientState>,
}

struct ClientState {
    software: String,
    connections: u32,
    last_seen: Instant,
    /// Samples of the traffic, and of the requests by API.
    traffic: Window<([u64; 6], Vec<u64>)>,
    rejections: Rejections,
    reads: Reads,
}

/// A connection of a Kafka client or to the service `Records`, or a stream of another gRPC service. It counts as open
/// until this is dropped.
pub struct ClientConnection {
    /// `None`: the caller is a node.
    client: Option<Arc<Client>>,
    number: u64,
}

/// Counts the requests of a gRPC client, whose calls need no [`ClientConnection`].
#[derive(Clone)]
pub struct RequestCounter(Arc<Client>);

impl RequestCounter {
    /// Counts requests of an API. Takes no lock, and does not allocate.
    pub fn add(&self, api: &'static str, requests: u64) {
        self.0.requests.add(api, requests);
    }
}

impl Clients {
    /// Notes a new connection. `software` is the name and the version of the client library, as far as they are known.
    pub fn connect(&self, caller: &Caller, software: &str) -> ClientConnection {
        let client = caller.is_direct_client().then(|| self.identify(caller, software));
        if let Some(client) = &client {
            let [.., new_connections, _, _] = &client.traffic;
            new_connections.inc();
            client.state.lock().connections += 1;
        }
        ClientConnection { client, number: self.opened.fetch_add(1, Ordering::Relaxed) }
    }

    /// Returns the counter of a client's requests. This takes a lock, so keep the counter for the whole connection.
    pub fn request_counter(&self, caller: &Caller, software: &str) -> RequestCounter {
        RequestCounter(self.identify(caller, software))
    }

    fn identify(&self, caller: &Caller, software: &str) -> Arc<Client> {
        let client = self.find(name_of(caller));
        if !software.is_empty() {
            client.state.lock().software = truncate(software);
        }
        client
    }

    /// Notes that a request has failed. `resource` is the name of the group or the transactional id.
    pub(crate) fn note_error(
        &self,
        caller: &Caller,
        code: ErrorCode,
        kind: ResourceKind,
        resource: &str,
        why: &dyn Display,
    ) {
        if !caller.is_node {
            self.find(name_of(caller)).state.lock().rejections.note(code, kind, resource, why);
        }
    }

    /// Notes that the caller gets the id of a new idempotent producer.
    pub(crate) fn note_new_producer(&self, caller: &Caller) {
        if caller.is_direct_client() {
            let [.., new_producers, _] = &self.find(name_of(caller)).traffic;
            new_producers.inc();
        }
    }

    /// Notes that this broker has closed a connection, before its client has stated anything.
    pub fn note_closed(&self, address: Option<IpAddr>, code: ErrorCode, why: &dyn Display) {
        let client = self.find(ClientName { address: address_text(address), ..ClientName::default() });
        client.state.lock().rejections.note(code, ResourceKind::Connection, "", why);
    }

    fn find(&self, name: ClientName) -> Arc<Client> {
        let now = Instant::now();
        let create = || {
            let state = ClientState {
                software: String::new(),
                connections: 0,
                last_seen: now,
                traffic: Window::new(RATE_SPAN, Duration::ZERO, ([0; 6], Vec::new())),
                rejections: Rejections::default(),
                reads: Reads::new(Arc::clone(&self.reads)),
            };
            Arc::new(Client {
                first_seen: now,
                traffic: Default::default(),
                requests: ApiCounters::default(),
                state: Mutex::new(state),
            })
        };
        let mut by_name = self.by_name.lock();
        let client = by_name.entry(name).or_insert_with(create);
        client.state.lock().last_seen = now;
        Arc::clone(client)
    }

    /// Takes a sample of the counters, and forgets what is old. Call it every few seconds.
    pub(crate) fn sample(&self) {
        let now = Instant::now();
        let mut by_name = self.by_name.lock();
        let mut closed = Vec::new();
        for (name, client) in &*by_name {
            let mut state = client.state.lock();
            state.traffic.push(now - client.first_seen, (client.counts(), client.requests.counts()));
            state.rejections.forget_old(now);
            state.reads.forget_old(now);
            // Each connection and each request counter has a reference.
            if Arc::strong_count(client) > 1 {
                state.last_seen = now;
            } else {
                closed.push((Reverse(state.last_seen), name.clone()));
            }
        }
        closed.sort();
        for (index, (Reverse(last_seen), name)) in closed.iter().enumerate() {
            if index >= CLOSED_MAX || now - *last_seen > CLOSED_AGE_MAX {
                by_name.remove(name);
            }
        }
    }

    /// Describes the clients that are connected, or have traffic or errors to show. `now` is the cluster's time.
    pub(crate) fn report(&self, now: TimestampMs) -> Vec<ClientReport> {
        let mut all: Vec<ClientReport> =
            self.by_name.lock().iter().map(|(name, client)| client.report(name, now)).collect();
        let load = |client: &ClientReport| client.load().ceil() as u64;
        all.retain(|client| {
            client.connections > 0 || client.new_producers > 0 || load(client) > 0 || !client.rejections.is_empty()
        });
        all.sort_by_key(|client| (client.rejections.is_empty(), Reverse(load(client)), Reverse(client.connections)));
        all.truncate(REPORTED_MAX);
        all
    }

    /// Describes the fetches of the members that each inspection names.
    pub(crate) fn fetches(&self, inspections: &[Inspection]) -> Vec<Fetches> {
        let by_name = self.by_name.lock();
        let readers: Vec<_> = by_name.iter().filter(|(_, client)| !client.state.lock().reads.is_empty()).collect();
        let describe = |inspection: &Inspection| {
            let mut reads = Vec::new();
            for (name, client) in &readers {
                // The Rust client can state a client id for a member alone, and then fetches without one.
                let is_it = |(client_id, host): &(String, String)| {
                    host.trim_start_matches('/') == name.address
                        && (name.client_id.is_empty() || truncate(client_id) == name.client_id)
                };
                let is_current = inspection.member.as_ref().is_some_and(is_it);
                if is_current || inspection.former_members.iter().any(is_it) {
                    reads.extend(client.state.lock().reads.of(inspection.partition).map(|read| (is_current, read)));
                }
            }
            reads::summarize(&reads, inspection.from, Instant::now())
        };
        inspections.iter().map(describe).collect()
    }
}

impl Client {
    fn counts(&self) -> [u64; 6] {
        self.traffic.each_ref().map(Counter::get)
    }

    fn report(&self, name: &ClientName, now: TimestampMs) -> ClientReport {
        let state = self.state.lock();
        let (since, (before, requests_before)) = state.traffic.oldest();
        // Right after the first request, a single record would look like a high rate.
        let seconds = self.first_seen.elapsed().saturating_sub(since).as_secs_f64().max(1.0);
        let counts = self.counts();
        let added: [u64; 6] = std::array::from_fn(|index| counts[index].saturating_sub(before[index]));
        let [bytes_in, records_in, batches_in, _, _, bytes_out] = added.map(|added| added as f64 / seconds);
        let [.., new_connections, new_producers, _] = added;
        ClientReport {
            name: name.clone(),
            software: state.software.clone(),
            connections: state.connections,
            rates: ClientRates { bytes_in, records_in, batches_in, bytes_out },
            requests: Some(self.requests.rates_since(requests_before, seconds)),
            new_connections,
            new_producers,
            rejections: state.rejections.report(now),
        }
    }
}

impl ClientConnection {
    /// Counts a request of a Kafka client. Takes no lock, and does not allocate.
    pub fn note_request(&self, api: &'static str) {
        if let Some(client) = &self.client {
            client.requests.add(api, 1);
        }
    }

    /// Notes the record batches that the client has sent for one partition. They need not be valid.
    pub fn note_produced(&self, mut records: &[u8]) {
        let Some([bytes_in, records_in, batches_in, ..]) = self.client.as_ref().map(|client| &client.traffic) else {
            return;
        };
        bytes_in.add(records.len() as u64);
        while let Ok(header) = BatchHeader::parse(records) {
            batches_in.inc();
            records_in.add(u64::try_from(header.record_count).unwrap_or(0));
            records = records.get(header.total_len()..).unwrap_or_default();
        }
    }

    /// Notes the records that are sent to the client, for a fetch from `offset` on. A response without a batch is no
    /// delivery. Its pieces are empty if the next batch was in a file, and did not fit into the response.
    pub fn note_fetched(&self, tp: TopicPartition, offset: Offset, records: &[Bytes]) {
        let Some(client) = &self.client else { return };
        let Some(end) = records.iter().rev().find_map(|piece| end_of(piece)) else { return };
        let [.., bytes_out] = &client.traffic;
        bytes_out.add(records.iter().map(|piece| piece.len() as u64).sum());
        client.state.lock().reads.note_records(tp, self.number, offset, end, Instant::now());
    }

    /// Notes the bytes of the records that are sent to the worker of a queue. Its offsets are not noted, because they
    /// have no order.
    pub fn note_acquired(&self, bytes: usize) {
        if let Some([.., bytes_out]) = self.client.as_ref().map(|client| &client.traffic) {
            bytes_out.add(bytes as u64);
        }
    }

    /// Notes that a produce or fetch request has failed for one partition.
    pub fn note_partition_error(&self, image: &ClusterImage, tp: TopicPartition, error: &PartitionError) {
        let (Some(client), Some(topic)) = (&self.client, image.topic(tp.topic)) else { return };
        let mut state = client.state.lock();
        if let PartitionError::OffsetOutOfRange { asked, start, .. } = *error
            && asked < start
        {
            state.reads.note_out_of_range(tp, self.number, asked..start, Instant::now());
        }
        state.rejections.note(error.code(), ResourceKind::Topic, topic.name.as_str(), error);
    }

    /// Notes that the client has asked for a topic that does not exist.
    pub fn note_unknown_topic(&self, name: &str) {
        self.note(ErrorCode::UnknownTopic, ResourceKind::Topic, name, &"the cluster has no topic of this name");
    }

    /// Notes that this broker closes the connection because of what the client has sent.
    pub fn note_closed(&self, code: ErrorCode, why: &dyn Display) {
        self.note(code, ResourceKind::Connection, "", why);
    }

    fn note(&self, code: ErrorCode, kind: ResourceKind, resource: &str, why: &dyn Display) {
        if let Some(client) = &self.client {
            client.state.lock().rejections.note(code, kind, resource, why);
        }
    }
}

impl ActivityLog for ClientConnection {
    fn note_received(&self, bytes: usize) {
        if let Some([bytes_in, _, batches_in, ..]) = self.client.as_ref().map(|client| &client.traffic) {
            bytes_in.add(bytes as u64);
            batches_in.inc();
        }
    }

    fn note_sent(&self, bytes: usize) {
        self.note_acquired(bytes);
    }

    fn note_topic_error(&self, topic: &str, code: ErrorCode, message: &str) {
        self.note(code, ResourceKind::Topic, topic, &message);
    }
}

impl Drop for ClientConnection {
    fn drop(&mut self) {
        if let Some(client) = &self.client {
            let mut state = client.state.lock();
            state.connections -= 1;
            state.last_seen = Instant::now();
        }
    }
}

/// Returns the offset after the last of these batches.
fn end_of(mut batches: &[u8]) -> Option<Offset> {
    let mut end = None;
    while let Ok(header) = BatchHeader::parse(batches) {
        end = Some(header.next_offset());
        batches = batches.get(header.total_len()..).unwrap_or_default();
    }
    end
}

fn name_of(caller: &Caller) -> ClientName {
    let principal = if caller.principal == Principal::anonymous() { "" } else { caller.principal.as_str() };
    ClientName {
        client_id: truncate(&caller.client_id),
        principal: truncate(principal),
        address: address_text(caller.address),
    }
}

fn address_text(address: Option<IpAddr>) -> String {
    address.map(|address| address.to_canonical().to_string()).unwrap_or_default()
}

fn truncate(name: &str) -> String {
    name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned()
}

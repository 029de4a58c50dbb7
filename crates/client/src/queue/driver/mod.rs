//! Fetches records from all leaders concurrently, and sends the application's decisions to them.
//!
//! **Invariant**: the records without a decision, and those that fetches in flight ask for, are within the prefetch
//! limit. A decision frees its record's share immediately. So it usually goes out with the next fetch, and the leader
//! stores both in one step.

mod responses;

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::future::join_all;
use highwater_limits::LogLimiter;
use highwater_proto::v1;
use highwater_types::{BrokerId, ErrorCode, LeaderEpoch, TopicPartition};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::QueueConfig;
use crate::client::ClientInner;
use crate::consumer::group::membership::Partitions;
use crate::queue::exchange::{Ending, Exchange};
use crate::queue::partition::{Partition, entry_to_wire, lock_lost};
use crate::queue::session::{SentAcks, SentFetch, Session};
use crate::queue::turns::{self, Candidate, Turn};

/// The limits of the wait of a fetch, which is a tenth of the lock duration. The worker can't tell when in that time a
/// lock began, so it has to assume the start.
const FETCH_WAIT_MIN: Duration = Duration::from_millis(100);
const FETCH_WAIT_MAX: Duration = Duration::from_millis(500);
/// The most bytes that one fetch asks for.
const FETCH_BYTES_MAX: usize = 8 << 20;
/// The most acknowledgements that one request has as entries of their own.
const SINGLE_ENTRIES_MAX: usize = 256;
/// The most bytes of failure reasons in one request. Leaders reject a request of more than 4 MiB.
const REASON_BYTES_MAX: usize = 1 << 20;
/// A partition is not fetched while so many acknowledgements beyond the prefetch limit have no result.
const UNCONFIRMED_MAX: usize = 20_000;
/// The time for which a worker that ends waits for the results of acknowledgements, and then for closing its sessions.
const FLUSH_WAIT: Duration = Duration::from_secs(10);
const CLOSE_WAIT: Duration = Duration::from_secs(5);

pub(super) struct Driver {
    client: Arc<ClientInner>,
    config: QueueConfig,
    member_id: String,
    exchange: Arc<Exchange>,
    /// The assigned partitions, and those in which the worker still holds records.
    partitions: BTreeMap<TopicPartition, Partition>,
    leaders: BTreeMap<BrokerId, Leader>,
    /// The last number of a session or id of a request.
    last_number: u64,
    /// The number of acquired records that have no decision.
    undecided: usize,
    /// The number of records that may still be acquired. `None`: any number.
    credit: Option<u64>,
    fetch_wait: Duration,
    /// Set once the application ends the worker, with the deadline for its acknowledgements.
    ending: Option<(Ending, Instant)>,
    expiry_log: LogLimiter,
}

/// A broker that leads, or has led, some of the partitions. [`Candidate`] describes the fields.
#[derive(Default)]
struct Leader {
    session: Option<Session>,
    is_busy: bool,
    paused_until: Option<Instant>,
    last_fetch: u64,
}

impl Leader {
    fn fetch(&self) -> Option<&SentFetch> {
        self.session.as_ref()?.fetch.as_ref()
    }

    fn deadline(&self) -> Option<Instant> {
        self.session.as_ref()?.deadline()
    }
}

impl Driver {
    pub fn new(client: Arc<ClientInner>, config: QueueConfig, member_id: String, exchange: Arc<Exchange>) -> Self {
        Self {
            client,
            credit: config.credit,
            config,
            member_id,
            exchange,
            partitions: BTreeMap::new(),
            leaders: BTreeMap::new(),
            last_number: 0,
            undecided: 0,
            fetch_wait: FETCH_WAIT_MIN,
            ending: None,
            expiry_log: LogLimiter::default(),
        }
    }

    /// Runs until the application ends the worker, and its acknowledgements have their results.
    pub async fn run(mut self, mut assignment: watch::Receiver<Partitions>) {
        let mut image = self.client.watch_image();
        let exchange = Arc::clone(&self.exchange);
        let memory = self.client.read_memory.clone();
        let ending = loop {
            let now = Instant::now();
            // Records that can't be decoded would lose a delivery when their locks expire.
            let may_fetch = memory.has_room();
            self.read_inbox(now);
            self.handle_timeouts(now);
            self.send_requests(may_fetch, now);
            self.drop_unused();
            *exchange.stalls.lock() =
                self.partitions.iter().filter_map(|(id, partition)| partition.stall(*id)).collect();
            if let Some((ending, deadline)) = self.ending
                && (deadline <= now || !self.partitions.values().any(Partition::has_unanswered_acks))
            {
                break ending;
            }
            let timer = sleep_until(self.next_timer(now));
            tokio::select! {
                biased;
                Ok(()) = assignment.changed() => self.refresh(&assignment.borrow()),
                Ok(()) = image.changed() => self.refresh(&assignment.borrow()),
                (broker, response) = next_response(&mut self.leaders) => self.on_response(broker, response),
                () = exchange.wake.notified() => {}
                () = memory.wait_for_room(), if !may_fetch => {}
                () = timer => {}
            }
        };
        if ending == Ending::Close {
            let request_id = self.next_number();
            let sessions = self.leaders.into_values().filter_map(|leader| leader.session);
            // The locks of a session that can't be closed expire.
            let _ = timeout(CLOSE_WAIT, join_all(sessions.map(|session| session.close(request_id)))).await;
        }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Applies the assignment and the metadata. A partition is added once the metadata has its topic.
    fn refresh(&mut self, assigned: &Partitions) {
        let image = self.client.image();
        let now = Instant::now();
        let topics = self.config.topics.iter().filter_map(|name| image.topic(name));
        let topics: BTreeMap<_, _> = topics.map(|topic| (topic.id, topic)).collect();
        for id in assigned {
            if let Some(topic) = topics.get(&id.topic) {
                self.partitions.entry(*id).or_insert_with(|| Partition::new(topic.name.clone(), now));
            }
        }
        for (id, partition) in &mut self.partitions {
            partition.is_assigned = assigned.contains(id);
            partition.is_deleted = !topics.contains_key(&id.topic);
            match topics.get(&id.topic).and_then(|topic| topic.partition(id.partition)) {
                Some(known) => partition.set_leader(known.leader, known.leader_epoch, now),
                None => partition.set_leader(None, LeaderEpoch::NONE, now),
            }
        }
    }

    fn read_inbox(&mut self, now: Instant) {
        let mut inbox = self.exchange.take_inbox();
        self.credit = self.credit.map(|credit| credit.saturating_add(inbox.credit));
        self.ending = self.ending.or(inbox.ending.map(|ending| (ending, now + FLUSH_WAIT)));
        self.on_records_withdrawn(inbox.expired.len());
        if !inbox.expired.is_empty() && self.expiry_log.admit().is_some() {
            tracing::warn!(
                group = self.config.group_id,
                records = inbox.expired.len(),
                "locks have expired before the application received their records, which uses up deliveries: lower \
                 prefetch, or raise share.record.lock.duration.ms"
            );
        }
        for lock in inbox.expired {
            if let Some(partition) = self.partitions.get_mut(&lock.partition) {
                partition.forget(&lock);
            }
        }
        if self.ending.is_some() {
            inbox.decisions.extend(self.exchange.refund_records());
        }
        for decision in inbox.decisions {
            self.undecided -= usize::from(!decision.is_renewal());
            match self.partitions.get_mut(&decision.lock.partition) {
                Some(partition) => partition.add_decision(decision, now),
                None => decision.resolve(Err(lock_lost())),
            }
        }
    }

    /// Notes that the application will never get so many of the acquired records.
    fn on_records_withdrawn(&mut self, records: usize) {
        self.undecided -= records;
        self.credit = self.credit.map(|credit| credit.saturating_add(records as u64));
    }

    /// Ends the sessions of brokers that do not respond, and fails acknowledgements that no leader takes.
    fn handle_timeouts(&mut self, now: Instant) {
        let silent = self.leaders.iter().filter_map(|(broker, leader)| Some((*broker, leader.deadline()?)));
        let former = self.partitions.values().filter_map(Partition::handover);
        let overdue: BTreeSet<_> = silent.chain(former).filter(|(_, at)| *at <= now).map(|(id, _)| id).collect();
        for broker in overdue {
            let message = format!("broker {broker} did not respond in time");
            self.end_session(broker, v1::Error::new(ErrorCode::RequestTimedOut, message), now);
        }
        for partition in self.partitions.values_mut() {
            partition.time_out_acks(self.client.request_timeout, now);
        }
    }

    /// Forgets partitions that the worker has no business with, and ends the sessions that only they have needed.
    fn drop_unused(&mut self) {
        self.partitions.retain(|_, partition| !partition.is_unused());
        let leads = |broker| self.partitions.values().any(|partition| partition.leader() == Some(broker));
        self.leaders.retain(|broker, leader| leader.deadline().is_some() || leads(*broker));
    }

    fn next_timer(&self, now: Instant) -> Instant {
        let partitions = self.partitions.values().flat_map(|partition| partition.timers(self.client.request_timeout));
        let leaders = self.leaders.values().flat_map(|leader| [leader.deadline(), leader.paused_until]).flatten();
        let all = partitions.chain(leaders).chain(self.ending.map(|(_, deadline)| deadline));
        all.filter(|at| *at > now).min().unwrap_or(now + Duration::from_secs(3600))
    }

    fn send_requests(&mut self, may_fetch: bool, now: Instant) {
        let due = self.partitions.values().filter(|partition| partition.has_due_acks(now));
        let mut requests: BTreeMap<_, _> = due.filter_map(|partition| Some((partition.target(now)?, None))).collect();
        if may_fetch {
            requests.extend(self.plan_fetches(now).into_iter().map(|turn| (turn.broker, Some(turn))));
        }
        for (broker, turn) in requests {
            if self.open_session(broker) {
                self.send_request(broker, turn, now);
            } else {
                let message = format!("the address of broker {broker} is not known yet");
                self.end_session(broker, v1::Error::new(ErrorCode::LeaderNotAvailable, message), now);
            }
        }
    }

    fn plan_fetches(&mut self, now: Instant) -> Vec<Turn> {
        let reserved: usize = self.leaders.values().filter_map(Leader::fetch).map(|fetch| fetch.turn.records).sum();
        let credit = self.credit.and_then(|credit| usize::try_from(credit).ok()).unwrap_or(usize::MAX);
        let free = self.config.prefetch.saturating_sub(self.undecided).min(credit).saturating_sub(reserved);
        if free == 0 || self.ending.is_some() || !self.exchange.wants_records() {
            return Vec::new();
        }
        let fetchable = self.partitions.values().filter(|partition| is_fetchable(partition, &self.config));
        let brokers: BTreeSet<_> = fetchable.filter_map(|partition| partition.target(now)).collect();
        let candidate = |broker| {
            let leader = self.leaders.entry(broker).or_default();
            Candidate {
                broker,
                is_busy: leader.is_busy,
                is_fetching: leader.fetch().is_some(),
                is_paused: leader.paused_until.is_some_and(|until| until > now),
                last_fetch: leader.last_fetch,
            }
        };
        let candidates = brokers.into_iter().map(candidate).collect();
        turns::plan(candidates, free, self.config.prefetch, self.fetch_wait)
    }

    /// Creates a session with a broker if there is none. Returns false if the broker's address is not known.
    fn open_session(&mut self, broker: BrokerId) -> bool {
        if self.leaders.get(&broker).is_some_and(|leader| leader.session.is_some()) {
            return true;
        }
        let Some(channel) = self.client.channel_for_stream(broker) else { return false };
        let group_id = self.config.group_id.clone();
        let member_id = self.member_id.clone();
        let open = v1::OpenShareSession { group_id, member_id, number: self.next_number() };
        let memory = self.client.read_memory.clone();
        self.leaders.entry(broker).or_default().session = Some(Session::new(channel, open, memory));
        true
    }

    /// Sends the acknowledgements for a broker that has a session, and a fetch if it is the broker's turn.
    fn send_request(&mut self, broker: BrokerId, turn: Option<Turn>, now: Instant) {
        let id = self.next_number();
        let Some(leader) = self.leaders.get_mut(&broker) else { return };
        let Some(session) = &mut leader.session else { return };
        let mut entries = Vec::new();
        let mut fetched = Vec::new();
        let mut to_fetch = Vec::new();
        let mut reason_bytes = REASON_BYTES_MAX;
        for (key, partition) in
            self.partitions.iter_mut().filter(|(_, partition)| partition.target(now) == Some(broker))
        {
            let is_fetched = turn.is_some() && is_fetchable(partition, &self.config);
            let singles_max = SINGLE_ENTRIES_MAX.saturating_sub(entries.len());
            let taken = partition.take_acks(id, session.number, singles_max, &mut reason_bytes, now);
            entries.extend(taken.into_iter().map(|entry| (*key, entry)));
            if is_fetched {
                fetched.push(*key);
                to_fetch.push(partition.begin_fetch(*key, id));
            }
        }
        let acknowledgements = entries.iter().map(|(key, entry)| entry_to_wire(*key, entry)).collect();
        let mut request = v1::ShareRequest { request_id: id, acknowledgements, ..Default::default() };
        if let Some(turn) = turn {
            // A random partition comes first, so that a small fetch does not always get its records from the same one.
            let first = self.client.env.entropy.below(to_fetch.len().max(1) as u64);
            to_fetch.rotate_left(first as usize);
            let wanted = self.config.prefetch_bytes.min(FETCH_BYTES_MAX);
            let reserved = session.sizer.reserve(&self.client.read_memory, wanted);
            request.fetch = Some(v1::AcquireRecords {
                partitions: to_fetch,
                max_records: turn.records as u32,
                max_bytes: reserved.max_bytes as u32,
                first_record_bytes_max: reserved.first_batch_bytes_max as u32,
                max_wait_ms: if reserved.is_for_withheld_batch { 0 } else { turn.wait.as_millis() as u32 },
            });
            session.fetch = Some(SentFetch { id, sent_at: now, turn, partitions: fetched, reserved });
            leader.last_fetch = id;
        } else if entries.is_empty() {
            return;
        }
        if !entries.is_empty() {
            session.acks.insert(id, SentAcks { sent_at: now, is_whole_request: turn.is_none(), entries });
        }
        session.send(request);
    }
}

fn is_fetchable(partition: &Partition, config: &QueueConfig) -> bool {
    partition.is_assigned && partition.held_count() < config.prefetch + UNCONFIRMED_MAX
}

/// Waits for a response of any leader, or for the end of a stream. Dropping the future loses no response.
async fn next_response(leaders: &mut BTreeMap<BrokerId, Leader>) -> (BrokerId, Result<v1::ShareResponse, v1::Error>) {
    poll_fn(|cx| {
        for (broker, leader) in &mut *leaders {
            if let Some(Poll::Ready(response)) = leader.session.as_mut().map(|session| session.poll_response(cx)) {
                return Poll::Ready((*broker, response));
            }
        }
        Poll::Pending
    })
    .await
}

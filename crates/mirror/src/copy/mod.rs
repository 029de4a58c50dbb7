//! Copies the records of the mirrored partitions that this broker leads.
//!
//! One task does this for each mirror. It has one connection to each of the source's brokers, with one fetch in flight.
//! The log's end is the only position, so a new leader continues there.
//!
//! **Invariant** (M1, M4): records are appended only if they come from the connection and the source's leader epoch in
//! which the log has passed the [check](check) for divergence.

mod check;
mod cursor;
mod events;
mod plan;
mod progress;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use highwater_kafka_client::{Connection, Metadata};
use highwater_limits::Pacer;
use highwater_metadata::{ClusterImage, MirrorUpdate, MissedRecords, Writer};
use highwater_replica::partition::MirrorPosition;
use highwater_types::mutation::{self, Mutation};
use highwater_types::{IsolationLevel, Offset, TopicPartition};
use tokio::time::{Instant, sleep_until};

pub(crate) use self::check::{Checked, ONE_BATCH, Probed, check, probe};
use self::cursor::{Cursor, Phase};
use self::events::Event;
pub(crate) use self::plan::{DECOMPRESSED_BYTES_MAX, Failure, next_batch};
pub(crate) use self::progress::{Progress, Traffic};
use crate::service::RunningMirror;
use crate::source::{FetchOptions, FetchSession, SourcePartition, fetch};

/// The bytes that all fetches of a mirror ask for together, and the range of one fetch's share.
const IN_FLIGHT_BYTES: usize = 8 << 20;
const FETCH_BYTES: std::ops::RangeInclusive<usize> = 512 << 10..=2 << 20;
/// The time for which the source holds a fetch that finds no records.
const FETCH_WAIT: Duration = Duration::from_millis(500);
/// The same, while some of the broker's partitions are left out of the fetch for a moment.
const SHORT_FETCH_WAIT: Duration = Duration::from_millis(20);
/// The interval at which a partition that waits for its followers is looked at.
const BACKLOG_PAUSE: Duration = Duration::from_millis(2);
/// The number of checks and probes that run at once. Each holds a batch in memory.
const CHECKS_MAX: usize = 16;

/// The connection for fetches from one of the source's brokers.
enum Link {
    Opening,
    /// The connection is idle. The source's quota or the mirror's rate limit may delay the next fetch.
    Idle {
        connection: Connection,
        session: Box<FetchSession>,
        not_before: Instant,
    },
    Fetching,
    Failed {
        until: Instant,
    },
}

/// The state of the task.
struct Copier {
    mirror: Arc<RunningMirror>,
    image: Arc<ClusterImage>,
    cursors: BTreeMap<TopicPartition, Cursor>,
    links: BTreeMap<i32, Link>,
    /// The newest metadata of the source, with the topics in `cursors`.
    metadata: Option<Metadata>,
    /// When the metadata is requested next. `None`: a request is in flight.
    refresh_at: Option<Instant>,
    refreshed_at: Option<Instant>,
    started_at: Instant,
    checks: usize,
    /// Counts tickets and fetches.
    counter: u64,
    requests: FuturesUnordered<BoxFuture<'static, Event>>,
}

/// The partitions of the next fetch from one broker.
#[derive(Default)]
struct NextFetch {
    from: Vec<(TopicPartition, Offset)>,
    /// The partitions that need a check. One pair of requests asks for the ranges of all their logs.
    unchecked: Vec<TopicPartition>,
    /// Other partitions are about to be ready.
    is_partial: bool,
}

pub(crate) async fn run(mirror: Arc<RunningMirror>) {
    let mut images = mirror.broker.api.partitions.images();
    let now = Instant::now();
    let mut copier = Copier {
        image: Arc::clone(&images.borrow_and_update()),
        mirror,
        cursors: BTreeMap::new(),
        links: BTreeMap::new(),
        metadata: None,
        refresh_at: Some(now),
        refreshed_at: None,
        started_at: now,
        checks: 0,
        counter: 0,
        requests: FuturesUnordered::new(),
    };
    copier.assign();
    loop {
        let wake_at = copier.start_requests();
        tokio::select! {
            biased;
            changed = images.changed() => {
                if changed.is_err() {
                    return;
                }
                let rate_before = copier.rate_max();
                copier.image = Arc::clone(&images.borrow_and_update());
                if copier.rate_max() != rate_before {
                    *copier.mirror.pacer.lock() = Pacer::default();
                }
                copier.assign();
            }
            Some(event) = copier.requests.next() => {
                copier.handle(event);
                while let Some(Some(event)) = copier.requests.next().now_or_never() {
                    copier.handle(event);
                }
            }
            () = sleep_until(wake_at) => {}
        }
    }
}

impl Copier {
    fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Gives each partition a cursor that this broker leads, and whose log the mirror may change.
    fn assign(&mut self) {
        let image = Arc::clone(&self.image);
        let mirror = Arc::clone(&self.mirror);
        let partitions = &mirror.broker.api.partitions;
        let mut old = std::mem::take(&mut self.cursors);
        let mut progress = mirror.progress.lock();
        progress.retain(|tp, _| image.partition(*tp).is_some_and(|state| state.leader() == Some(partitions.me())));
        let mut has_new = false;
        for (topic, state) in image.mirror_topics(&mirror.name) {
            for (tp, led) in topic.iter().filter(|(_, led)| led.leader() == Some(partitions.me())) {
                let (Writer::Mirror, Ok(partition)) = (state.writer(led.leader_epoch), partitions.find(tp)) else {
                    continue;
                };
                let kept = old
                    .remove(&tp)
                    .filter(|cursor| cursor.leader_epoch == led.leader_epoch && cursor.partition.is_for(&partition));
                let mut cursor = kept.unwrap_or_else(|| {
                    has_new = true;
                    let handle = partition.for_mirror();
                    Cursor::new(handle, Arc::clone(topic), led.leader_epoch, self.next_number(), mirror.broker.now())
                });
                cursor.topic = Arc::clone(topic);
                progress.insert(tp, Arc::clone(&cursor.progress));
                self.cursors.insert(tp, cursor);
            }
        }
        drop(progress);
        if has_new {
            self.route();
        }
    }

    /// Starts every request that is due. Returns when the next one is.
    fn start_requests(&mut self) -> Instant {
        let now = Instant::now();
        let mut wake_at = now + self.mirror.broker.refresh_interval();
        match self.refresh_at.filter(|_| !self.cursors.is_empty()) {
            Some(at) if at <= now => self.refresh_metadata(),
            Some(at) => wake_at = wake_at.min(at),
            None => {}
        }
        let mut fetches: BTreeMap<i32, NextFetch> = BTreeMap::new();
        let routed = self.cursors.iter().filter_map(|(tp, cursor)| Some((*tp, cursor.at.as_ref()?.leader)));
        for (tp, broker) in routed.collect::<Vec<_>>() {
            let next = fetches.entry(broker).or_default();
            if let Some(at) = self.advance(tp, broker, next, now) {
                wake_at = wake_at.min(at);
            }
        }
        self.links
            .retain(|broker, link| fetches.contains_key(broker) || matches!(link, Link::Opening | Link::Fetching));
        let max_bytes = (IN_FLIGHT_BYTES / fetches.len().max(1)).clamp(*FETCH_BYTES.start(), *FETCH_BYTES.end());
        for (broker, next) in fetches {
            if !next.unchecked.is_empty() {
                self.start_look_up(&next.unchecked);
            }
            if !next.from.is_empty() {
                self.start_fetch(broker, next, max_bytes);
            }
        }
        wake_at
    }

    /// Starts the next step of a partition, or adds it to `next`. Returns when to try again if that depends on time.
    fn advance(&mut self, tp: TopicPartition, broker: i32, next: &mut NextFetch, now: Instant) -> Option<Instant> {
        let fetch_at = match self.links.get(&broker) {
            Some(Link::Failed { until }) if now < *until => return Some(*until),
            Some(Link::Idle { connection, not_before, .. }) if connection.is_usable() => {
                Some(self.mirror.pacer.lock().ready_at().max(*not_before))
            }
            Some(Link::Fetching) => None,
            Some(Link::Opening) => return None,
            Some(Link::Failed { .. } | Link::Idle { .. }) | None => {
                self.open_link(broker);
                return None;
            }
        };
        let cursor = self.cursors.get_mut(&tp)?;
        if cursor.retry_at.take_if(|at| *at <= now).is_none() && cursor.retry_at.is_some() {
            return cursor.retry_at;
        }
        let phase = cursor.phase;
        next.is_partial |= !matches!(phase, Phase::Copying | Phase::Halted);
        match (phase, fetch_at) {
            (Phase::Busy | Phase::Halted, _) | (Phase::Copying, None) => return None,
            (Phase::Copying, Some(at)) if now < at => return Some(at),
            (Phase::Located { .. } | Phase::Unprobed, _) if self.checks >= CHECKS_MAX => return None,
            _ => {}
        }
        let position = match cursor.position() {
            Ok(position) if position.is_backlogged => {
                next.is_partial = true;
                return Some(now + BACKLOG_PAUSE);
            }
            Ok(position) => position,
            Err(failure) => return self.fail(tp, failure),
        };
        match phase {
            Phase::Copying => next.from.push((tp, position.log_end)),
            Phase::Unchecked => next.unchecked.push(tp),
            Phase::Located { start, end } => self.start_check(tp, start..end),
            Phase::Unprobed => self.start_probe(tp, position.log_end),
            Phase::Filling { to, is_log_start } => {
                match cursor.fill(position, to, is_log_start, self.mirror.broker.now()) {
                    Ok(position) if is_log_start => self.follow_log_start(tp, &position, to),
                    Ok(_) => {}
                    Err(failure) => return self.fail(tp, failure),
                }
                return Some(now + BACKLOG_PAUSE);
            }
            Phase::Busy | Phase::Halted => {}
        }
        None
    }

    fn refresh_metadata(&mut self) {
        self.refresh_at = None;
        self.refreshed_at = Some(Instant::now());
        let mut names: Vec<String> = self.cursors.values().map(|cursor| cursor.topic.name.to_string()).collect();
        names.dedup();
        let mirror = Arc::clone(&self.mirror);
        self.requests.push(Box::pin(async move { Event::Metadata(mirror.source.metadata(Some(&names)).await) }));
    }

    /// Opens a new connection to a broker. Its partitions are checked after that, because the broker may have
    /// restarted.
    fn open_link(&mut self, broker: i32) {
        self.links.insert(broker, Link::Opening);
        self.start_over_at(broker, None);
        let mirror = Arc::clone(&self.mirror);
        self.requests.push(Box::pin(async move { Event::Opened(broker, mirror.source.open(broker).await) }));
    }

    fn start_look_up(&mut self, partitions: &[TopicPartition]) {
        let begin = |tp: &TopicPartition| {
            let cursor = self.cursors.get_mut(tp)?;
            let at = cursor.at.clone()?;
            cursor.phase = Phase::Busy;
            Some(((*tp, cursor.ticket), at))
        };
        let (tickets, at): (Vec<_>, Vec<_>) = partitions.iter().filter_map(begin).unzip();
        let mirror = Arc::clone(&self.mirror);
        self.requests
            .push(Box::pin(async move { Event::Located { tickets, ranges: mirror.source.ranges(&at).await } }));
    }

    /// Marks a cursor as busy, and returns what its request needs.
    fn begin_check(&mut self, tp: TopicPartition) -> (&Cursor, SourcePartition, Arc<RunningMirror>) {
        self.checks += 1;
        let cursor = self.cursors.get_mut(&tp).expect("the caller has found the cursor");
        cursor.phase = Phase::Busy;
        let at = cursor.at.clone().expect("the cursor has a leader at the source");
        (cursor, at, Arc::clone(&self.mirror))
    }

    fn start_check(&mut self, tp: TopicPartition, range: Range<Offset>) {
        let (cursor, at, mirror) = self.begin_check(tp);
        let partition = cursor.partition.clone();
        let ticket = cursor.ticket;
        let first_epoch = cursor.mirror().first_epoch;
        let is_compacted = cursor.is_compacted();
        let has_caught_up = cursor.mirror().has_caught_up || cursor.progress.lock().has_caught_up();
        let is_purged = cursor.is_purged_by_streams();
        self.requests.push(Box::pin(async move {
            let mut checked = check(&mirror.source, &at, range, &partition, first_epoch, is_compacted).await;
            match checked {
                Ok(Checked::StartsLater { log_end, source_start, .. })
                    if !is_purged && (has_caught_up || log_end > Offset::ZERO) =>
                {
                    // The loss is stored before the fillers hide it.
                    let missed = MissedRecords {
                        partition: tp.partition,
                        from: log_end,
                        to: source_start,
                        at: mirror.broker.now(),
                    };
                    if let Err(error) = mirror.update(MirrorUpdate::Missed { topic: tp.topic, missed }).await {
                        checked = Err(Failure::Retry(error.message));
                    }
                }
                Err(Failure::Stop(_)) if mutation::is_on(Mutation::MirrorSkipsDivergenceCheck) => {
                    checked =
                        Ok(Checked::Continues { last_timestamp: None, source_end: Offset::ZERO, is_proven: false });
                }
                _ => {}
            }
            Event::Checked { tp, ticket, checked }
        }));
    }

    fn start_probe(&mut self, tp: TopicPartition, log_end: Offset) {
        let (cursor, at, mirror) = self.begin_check(tp);
        let ticket = cursor.ticket;
        self.requests.push(Box::pin(async move {
            Event::Probed { tp, ticket, probed: probe(&mirror.source, &at, log_end).await }
        }));
    }

    fn start_fetch(&mut self, broker: i32, NextFetch { mut from, is_partial, .. }: NextFetch, max_bytes: usize) {
        let Some(Link::Idle { connection, session, .. }) = self.links.get_mut(&broker) else { return };
        let (connection, mut session) = (connection.clone(), std::mem::take(session));
        self.links.insert(broker, Link::Fetching);
        // Kafka before 3.8 cancels a read from tiered storage when the fetch's wait ends (KAFKA-15776).
        let max_wait = match from.iter().map(|(tp, _)| self.cursors[tp].empty_responses).max() {
            Some(empty @ 1..) => FETCH_WAIT * (1 << empty.min(3)),
            _ if is_partial => SHORT_FETCH_WAIT,
            _ => FETCH_WAIT,
        };
        from.sort_by_cached_key(|(tp, _)| self.cursors[tp].served_in);
        let tickets = from.iter().map(|(tp, _)| (*tp, self.cursors[tp].ticket)).collect();
        let from: Vec<_> =
            from.iter().filter_map(|(tp, offset)| Some((self.cursors[tp].at.clone()?, *offset))).collect();
        let max_bytes = self.mirror.fetch_bytes(max_bytes);
        let options = FetchOptions { isolation: IsolationLevel::ReadUncommitted, max_bytes, max_wait };
        self.requests.push(Box::pin(async move {
            let sent_at = Instant::now();
            let fetched = fetch(&connection, Some(&mut session), &from, options).await;
            Event::Fetched { broker, connection, session, sent_at, is_partial, tickets, fetched }
        }));
    }

    fn rate_max(&self) -> Option<u64> {
        self.image.mirrors.get(&self.mirror.name)?.bytes_per_second_max
    }

    /// Deletes the records that the source has deleted, as far as they are committed here and no queue needs them.
    fn follow_log_start(&mut self, tp: TopicPartition, position: &MirrorPosition, source_start: Offset) {
        let before = source_start.min(position.high_watermark);
        let Some(cursor) =
            self.cursors.get_mut(&tp).filter(|cursor| position.log_start < before && !cursor.is_deleting)
        else {
            return;
        };
        cursor.is_deleting = true;
        let partition = cursor.partition.clone();
        let broker = Arc::clone(&self.mirror.broker);
        self.requests.push(Box::pin(async move {
            let now = broker.api.clock.expiry_time();
            // While records remain, each response leads here again. The pause limits the calls to the coordinators.
            if !broker.api.partitions.follow_source_deletion(&partition, before, now).await {
                tokio::time::sleep(broker.refresh_interval()).await;
            }
            Event::Deleted(tp)
        }));
    }
}

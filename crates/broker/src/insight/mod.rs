//! Measures rates, the latency of the last minute, followers that lag, transactions that stay open, and whether groups
//! catch up. Neither the metadata nor a single counter shows these.
//!
//! A task samples the broker's counters every [`SAMPLE_PERIOD`]. A report compares the current counts with an older
//! sample. So requests of clients only have to increase the counters, which exist for the metrics anyway.
//!
//! Example: a topic has 9,000 records at 12:00:00, and 12,000 at 12:00:30. A report at that time says that producers
//! write 100 records in a second.

mod gaps;
mod groups;
mod inspect;
mod latencies;
mod own_report;
mod queues;
#[cfg(test)]
mod tests;
mod tier;
mod traffic;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use highwater_diagnostics::{CoordinatedTransaction, Link};
use highwater_replica::{Clock, Partitions, ReplicaMetrics};
use highwater_transport::ConnectionLimiter;
use highwater_types::{BrokerId, GroupId, Offset, TopicPartition};
use parking_lot::Mutex;

use self::gaps::Gaps;
use self::latencies::Latencies;
use self::own_report::{read_topics, survey_replicas};
use self::queues::QueueWatches;
use self::traffic::{TrafficHistory, TransferredByTopic};
use crate::access::AccessControl;
use crate::clients::Clients;
use crate::config::BrokerConfig;
use crate::coordinator::UncreatedTopics;
use crate::metrics::BrokerMetrics;
use crate::quotas::QuotaMeter;
use crate::window::Window;

pub(crate) use groups::sample_lags;
pub(crate) use own_report::OwnReporter;

/// The time between two samples.
pub(crate) const SAMPLE_PERIOD: Duration = Duration::from_secs(5);
/// The longest time between two samples of the lag of groups. Each asks the leaders of all partitions that groups read.
const LAG_PERIOD_MAX: Duration = Duration::from_secs(30);
/// The number of samples in one interval of the traffic's history.
const SAMPLES_PER_INTERVAL: u64 = 3;
/// The time over which the rates of topics and followers are measured.
const RATE_SPAN: Duration = Duration::from_secs(30);
/// A shorter time does not show whether a follower catches up.
const FOLLOWER_TIME_MIN: Duration = Duration::from_secs(3);
/// A partition in which a transaction was open for this time is expected to have more of them, as from a job with
/// checkpoints.
const LONG_TRANSACTION: Duration = Duration::from_secs(30);
/// The number of pings of which the fastest one counts. A single one can be slow because of either process.
const ROUND_TRIPS: usize = 3;

/// The parts of a broker that its reports describe, and the samples of their counters.
pub(crate) struct Observer {
    pub config: Arc<BrokerConfig>,
    pub clock: Clock,
    pub partitions: Arc<Partitions>,
    pub replica_metrics: Arc<ReplicaMetrics>,
    pub metrics: Arc<BrokerMetrics>,
    pub connections: Arc<ConnectionLimiter>,
    pub access: Arc<AccessControl>,
    pub quotas: Arc<QuotaMeter>,
    pub clients: Arc<Clients>,
    pub uncreated_topics: UncreatedTopics,
    pub backups: Arc<crate::backup::BackupStatus>,
    pub mirrors: crate::mirrors::MirrorsLink,
    pub measurements: Measurements,
}

/// The samples of one broker.
pub(crate) struct Measurements(Mutex<BrokerSamples>);

struct BrokerSamples {
    /// The number of samples that were taken.
    count: u64,
    topics: Window<TransferredByTopic>,
    traffic: TrafficHistory,
    produce_took: Latencies,
    cpu_wait: Latencies,
    /// The durations of fsyncs, by the path of the data directory.
    sync_took: BTreeMap<PathBuf, Latencies>,
    /// The records that followers of this broker lack.
    followers: Gaps<(TopicPartition, BrokerId)>,
    /// The records that consumers do not see because of an open transaction. The offset is that of its first record.
    transactions: Gaps<(TopicPartition, Offset)>,
    /// For each partition, the time for which its last long transaction was open, and when that was last seen.
    transaction_lengths: BTreeMap<TopicPartition, (Duration, Duration)>,
    /// The lag of the groups that this broker coordinates, and whether they have members. The time without members says
    /// nothing about their speed.
    groups: Gaps<(GroupId, bool)>,
    queues: QueueWatches,
    /// The oldest open transactions that this broker coordinates.
    coordinated: Vec<CoordinatedTransaction>,
    /// The last round trips to each other broker, the newest first. Empty: the last ping has got no response.
    round_trips: BTreeMap<BrokerId, Vec<Duration>>,
}

impl Measurements {
    /// Returns the samples at the start of the process, when all counters are 0. `progress_time` is
    /// `broker.progress_time_max_ms`. Members commit only now and then, so a much shorter time does not show whether a
    /// group catches up.
    pub fn new(progress_time: Duration) -> Self {
        let samples = BrokerSamples {
            count: 0,
            topics: Window::new(RATE_SPAN, Duration::ZERO, TransferredByTopic::new()),
            traffic: TrafficHistory::default(),
            produce_took: Latencies::default(),
            cpu_wait: Latencies::default(),
            sync_took: BTreeMap::new(),
            followers: Gaps::new(RATE_SPAN, FOLLOWER_TIME_MIN),
            transactions: Gaps::new(RATE_SPAN, FOLLOWER_TIME_MIN),
            transaction_lengths: BTreeMap::new(),
            groups: Gaps::new(progress_time, progress_time / 2),
            queues: QueueWatches::new(progress_time),
            coordinated: Vec::new(),
            round_trips: BTreeMap::new(),
        };
        Self(Mutex::new(samples))
    }

    /// Notes the round trip of a ping. `None`: it has got no response.
    pub fn note_ping(&self, broker: BrokerId, round_trip: Option<Duration>) {
        let mut samples = self.0.lock();
        let round_trips = samples.round_trips.entry(broker).or_default();
        round_trips.truncate(if round_trip.is_some() { ROUND_TRIPS - 1 } else { 0 });
        round_trips.splice(..0, round_trip);
    }

    pub fn forget_pings(&self, broker: BrokerId) {
        self.0.lock().round_trips.remove(&broker);
    }
}

impl BrokerSamples {
    fn links(&self) -> BTreeMap<BrokerId, Link> {
        let link =
            |round_trips: &[Duration]| round_trips.iter().min().map_or(Link::Unanswered, |time| Link::RoundTrip(*time));
        self.round_trips.iter().map(|(broker, round_trips)| (*broker, link(round_trips))).collect()
    }
}

/// Returns the time between two samples of the lag of groups.
pub(crate) fn lag_period(progress_time: Duration) -> Duration {
    LAG_PERIOD_MAX.min(progress_time / 2)
}

/// Takes a sample of everything but the lag of groups.
pub(crate) async fn sample(observer: &Observer) {
    let replicas = survey_replicas(observer).await;
    observer.clients.sample();
    let topics = read_topics(observer);
    let image = observer.partitions.image();
    let now = observer.clock.now();
    let mut samples = observer.measurements.0.lock();
    samples.count += 1;
    if samples.count.is_multiple_of(SAMPLES_PER_INTERVAL) {
        samples.traffic.end_interval(now, observer.clock.cluster_timestamp(), &topics);
    }
    samples.topics.push(now, topics);
    samples.produce_took.sample(now, observer.metrics.produce_took.counts());
    samples.cpu_wait.sample(now, observer.metrics.cpu_wait.counts());
    for (dir, took) in observer.partitions.sync_took() {
        samples.sync_took.entry(dir.path().to_owned()).or_default().sample(now, took.counts());
    }
    // The gap of a broker that is down grows. Such samples would hide how fast the broker copies once it is back.
    let copying = replicas.lagging.iter().filter(|(_, follower)| image.is_active(follower.broker));
    samples.followers.sample(now, copying.map(|(tp, follower)| ((*tp, follower.broker), follower.missing_records)));
    let transactions =
        replicas.transactions.iter().map(|(tp, oldest)| ((*tp, oldest.first_offset), oldest.held_records));
    for ((tp, _), length) in samples.transactions.sample(now, transactions) {
        if length >= LONG_TRANSACTION {
            samples.transaction_lengths.insert(tp, (length, now));
        }
    }
    samples.transaction_lengths.retain(|_, (length, at)| now - *at < 2 * *length);
}

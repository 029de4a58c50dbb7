//! Creates this broker's report about itself, the partitions that it leads, and its clients.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use highwater_diagnostics::{
    BrokerReport, ClientErrorReport, CoordinatedGroups, CorruptReplica, DataDirReport, HaltedReplica, Inspected,
    Inspection, LaggingReplica, LimitUse, OpenTransaction, TopicActivity,
};
use highwater_env::Net;
use highwater_replica::partition::{LaggingFollower, OldestTransaction, Partition};
use highwater_storage::DataDir;
use highwater_types::{TierStatus, TopicId, TopicName, TopicPartition};

use super::latencies::Latencies;
use super::traffic::{TransferredByTopic, read_counters};
use super::{BrokerSamples, Observer, groups, inspect, queues, tier};
use crate::coordinator::Coordinators;
use crate::requests::SelfReport;

/// A report has at most this many lagging followers, those that lack the most records. If a broker with many partitions
/// is down, the metadata shows all of them.
const LAGGING_MAX: usize = 1_000;
/// A report has at most this many transactions, those that hold up the most records.
const TRANSACTIONS_MAX: usize = 100;
/// A report has at most this many replicas with corrupt records.
const CORRUPT_MAX: usize = 1_000;
/// A report names at most this many directories of halted replicas, and as many that were quarantined.
const DIRECTORIES_MAX: usize = 1_000;
/// A client that needs an internal topic asks for it again and again. If nobody has asked for this time, the last
/// failure says nothing about the current state.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(60);
/// A coordinator ends a transaction soon after its timeout. If the longest timeout that a producer can ask for has been
/// over for this time, there is no such coordinator.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);

/// Creates the reports of a running broker.
pub(crate) struct OwnReporter {
    observer: Arc<Observer>,
    coordinators: Arc<Coordinators>,
    net: Arc<dyn Net>,
}

impl OwnReporter {
    pub fn new(observer: Arc<Observer>, coordinators: Arc<Coordinators>, net: Arc<dyn Net>) -> Self {
        Self { observer, coordinators, net }
    }
}

impl SelfReport for OwnReporter {
    fn broker(&self) -> BoxFuture<'_, BrokerReport> {
        Box::pin(async {
            let report = report(&self.observer).await;
            let lacks_groups = self.coordinators.lacks_groups();
            let unwatched_groups = self.coordinators.unwatched_groups() as u64;
            let (certificates, tls) = (self.net.certificates(), self.net.tls_status());
            BrokerReport { certificates, tls, lacks_groups, unwatched_groups, ..report }
        })
    }

    fn groups(&self) -> BoxFuture<'_, CoordinatedGroups> {
        Box::pin(async {
            let observer = &self.observer;
            let coordinators = &self.coordinators;
            let (groups, queues) =
                tokio::join!(groups::report(observer, coordinators), queues::report(observer, coordinators));
            CoordinatedGroups { groups, queues }
        })
    }

    fn inspect(&self, inspections: Vec<Inspection>) -> BoxFuture<'_, Vec<Option<Inspected>>> {
        Box::pin(async move { inspect::inspect_all(&self.observer, &inspections).await })
    }
}

/// The sizes and the delays of all replicas on this broker.
#[derive(Debug, Default)]
pub(super) struct ReplicaSurvey {
    /// The sizes of each topic, without its rates.
    sizes: BTreeMap<TopicId, TopicActivity>,
    /// The tiered partitions that this broker leads.
    tiers: Vec<(TopicPartition, TierStatus)>,
    /// The longest time since the scrubber has completed a pass over one of these.
    tier_scrub_age: Duration,
    corrupt: Vec<CorruptReplica>,
    halted: Vec<HaltedReplica>,
    pub lagging: Vec<(TopicPartition, LaggingFollower)>,
    pub transactions: Vec<(TopicPartition, OldestTransaction)>,
}

impl ReplicaSurvey {
    fn add(&mut self, partition: &Partition) {
        let tp = partition.tp();
        let delays = partition.delays();
        let sizes = self.sizes.entry(tp.topic).or_default();
        sizes.replica_bytes += delays.size_bytes;
        if let Some(range) = delays.corruption.filter(|_| self.corrupt.len() < CORRUPT_MAX) {
            self.corrupt.push(CorruptReplica { partition: tp, start: range.start, end: range.end });
        }
        if let Some(violation) = partition.violation().filter(|_| self.halted.len() < DIRECTORIES_MAX) {
            let directory = partition.dir().partition_path(tp).display().to_string();
            self.halted.push(HaltedReplica { partition: tp, directory, reason: violation.to_string() });
        }
        if let Some(status) = partition.tier_status() {
            sizes.bucket_only_bytes += status.total_bytes().saturating_sub(status.local_bytes);
            self.tiers.push((tp, status));
            self.tier_scrub_age = self.tier_scrub_age.max(partition.tier_scrub_age());
        }
        if let Some(held_up) = delays.led {
            sizes.led_bytes += delays.size_bytes;
            *sizes.led_records.get_or_insert(0) += held_up.records;
            self.lagging.extend(held_up.lagging.into_iter().map(|follower| (tp, follower)));
            let transaction = held_up.oldest_transaction.filter(|oldest| oldest.held_records > 0);
            self.transactions.extend(transaction.map(|oldest| (tp, oldest)));
        }
    }
}

/// Goes through all partitions, and locks each of them for a moment.
pub(super) async fn survey_replicas(observer: &Observer) -> ReplicaSurvey {
    let mut replicas = ReplicaSurvey::default();
    observer.partitions.for_each(|partition| replicas.add(partition)).await;
    replicas.lagging.sort_by_key(|(_, follower)| Reverse(follower.missing_records));
    replicas.lagging.truncate(LAGGING_MAX);
    replicas.transactions.sort_by_key(|(_, oldest)| Reverse(oldest.held_records));
    replicas.transactions.truncate(TRANSACTIONS_MAX);
    replicas
}

/// Returns the traffic of all topics since the start of the process.
pub(super) fn read_topics(observer: &Observer) -> TransferredByTopic {
    let image = observer.partitions.image();
    read_counters(&observer.replica_metrics.topics, |topic| image.topic(topic).is_some())
}

/// Describes this broker, except for its certificates, which only the network knows.
pub(super) async fn report(observer: &Observer) -> BrokerReport {
    let replicas = survey_replicas(observer).await;
    let now = observer.clock.now();
    let counts = read_topics(observer);
    let produce_took = observer.metrics.produce_took.counts();
    let cpu_wait = observer.metrics.cpu_wait.counts();
    let cluster_time = observer.clock.cluster_timestamp();
    let clients = observer.clients.report(cluster_time);
    let tier = tier::report(observer, &replicas.tiers, replicas.tier_scrub_age);
    let mirrors = observer.mirrors.reports();
    let quarantined = observer.partitions.quarantined_after_elections().into_iter().take(DIRECTORIES_MAX);
    let samples = observer.measurements.0.lock();
    BrokerReport {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        mirrors,
        data_dirs: data_dirs(observer, &samples),
        topics: topics(&replicas, &counts, &samples, now),
        lagging: replicas.lagging.iter().map(|(tp, follower)| lagging_replica(*tp, follower, &samples, now)).collect(),
        kept_logs: observer.partitions.possible_last_copies(),
        quarantined_logs: quarantined.map(|(tp, path)| (tp, path.display().to_string())).collect(),
        halted: replicas.halted.clone(),
        corrupt: replicas.corrupt.clone(),
        logs_being_created: observer.partitions.logs_being_created() as u64,
        open_transactions: open_transactions(observer, &replicas, &samples, now),
        client_errors: client_errors(observer),
        traffic: samples.traffic.samples(),
        produce_p99: samples.produce_took.p99(&produce_took),
        produce_median: samples.produce_took.median(&produce_took),
        cpu_wait_median: samples.cpu_wait.median(&cpu_wait),
        cpu_wait_p99: samples.cpu_wait.p99(&cpu_wait),
        connections: observer.connections.count_clients(),
        certificates: Vec::new(),
        tls: highwater_types::TlsStatus::default(),
        uncreated_topics: uncreated_topics(observer),
        changed_settings: observer.config.changed_settings.clone(),
        clients,
        links: samples.links(),
        coordinated_transactions: samples.coordinated.clone(),
        limits: connection_limits(observer),
        producers: observer.replica_metrics.producers.load(std::sync::atomic::Ordering::Relaxed) as u64,
        producers_max: observer.config.producers_max() as u64,
        clock_offset_ms: observer.clock.own_time().get().saturating_sub(cluster_time.get()),
        lacks_groups: false,
        unwatched_groups: 0,
        tier,
    }
}

fn connection_limits(observer: &Observer) -> Vec<LimitUse> {
    let connections = &observer.connections;
    let Some((address, open)) = connections.busiest_address() else { return Vec::new() };
    let limit = |setting: &str, used, max| LimitUse {
        setting: setting.to_owned(),
        used,
        max,
        largest: (address.to_canonical().to_string(), open),
    };
    vec![
        limit("limits.connections_max", connections.count_clients(), connections.clients_max()),
        limit("limits.connections_per_address_max", open, observer.config.limits.connections_per_address_max as u64),
    ]
}

fn data_dirs(observer: &Observer, samples: &BrokerSamples) -> Vec<DataDirReport> {
    let sync_took = observer.partitions.sync_took();
    let describe = |dir: &Arc<DataDir>| {
        let status = dir.status();
        let counts = sync_took.iter().find(|(of, _)| Arc::ptr_eq(of, dir)).map(|(_, took)| took.counts());
        let at_the_start = Latencies::default();
        let latencies = samples.sync_took.get(dir.path()).unwrap_or(&at_the_start);
        DataDirReport {
            path: dir.path().display().to_string(),
            id: dir.id(),
            total_bytes: status.total_bytes(),
            free_bytes: status.free_bytes(),
            reserve_bytes: observer.config.settings.disk_reserve_bytes,
            is_full: status.is_full() || status.is_short_of_space(),
            error: status.offline_reason().map(|why| why.to_string()),
            fsync_p99: counts.and_then(|counts| latencies.p99(&counts)),
            fsync_median: counts.and_then(|counts| latencies.median(&counts)),
            scrub_age: observer.partitions.scrub_age(dir),
            scrub_interval: Duration::from_millis(observer.config.settings.scrub_interval_ms),
        }
    };
    observer.partitions.data_dirs().map(describe).collect()
}

/// Returns the size and the rates of each topic. Topics that share counters have no rates of their own.
fn topics(
    replicas: &ReplicaSurvey,
    counts: &TransferredByTopic,
    samples: &BrokerSamples,
    now: Duration,
) -> BTreeMap<TopicId, TopicActivity> {
    let (since, before) = samples.topics.oldest();
    let describe = |(topic, sizes): (&TopicId, &TopicActivity)| {
        let count_in = |counts: &TransferredByTopic| counts.get(&Some(*topic)).copied().unwrap_or_default();
        let mut activity = count_in(counts).rates_since(count_in(before), now.saturating_sub(since));
        activity += sizes;
        (*topic, activity)
    };
    replicas.sizes.iter().map(describe).collect()
}

fn lagging_replica(
    partition: TopicPartition,
    follower: &LaggingFollower,
    samples: &BrokerSamples,
    now: Duration,
) -> LaggingReplica {
    let LaggingFollower { broker, missing_records, behind_for } = *follower;
    let key = (partition, broker);
    LaggingReplica {
        partition,
        broker,
        missing_records,
        catch_up_rate: samples.followers.catch_up_rate(&key, now, missing_records),
        behind_for: behind_for.or_else(|| samples.followers.known_for(&key, now)),
    }
}

fn open_transactions(
    observer: &Observer,
    replicas: &ReplicaSurvey,
    samples: &BrokerSamples,
    now: Duration,
) -> Vec<OpenTransaction> {
    let settings = &observer.config.settings;
    let usual_time = Duration::from_millis(settings.progress_time_max_ms);
    let timeout_max = Duration::from_millis(settings.transaction_timeout_max_ms.into());
    let wall = observer.clock.cluster_timestamp();
    let describe = |(tp, oldest): &(TopicPartition, OldestTransaction)| {
        let OldestTransaction { first_offset, held_records } = *oldest;
        let open_for = samples.transactions.known_for(&(*tp, first_offset), now)?;
        let earlier = samples.transaction_lengths.get(tp).map_or(Duration::ZERO, |(length, _)| *length);
        if open_for < usual_time.max(2 * earlier).min(timeout_max) {
            return None;
        }
        // An error means that the transaction has ended, or that the partition has gone.
        let producers = observer.partitions.find(*tp).ok()?.producers().ok()?;
        let producer = producers.iter().find(|producer| producer.transaction_start == Some(first_offset))?;
        Some(OpenTransaction {
            partition: *tp,
            producer_id: producer.producer_id.get(),
            is_written: producer.last_timestamp.get().abs_diff(wall.get()) <= settings.progress_time_max_ms / 2,
            first_offset,
            open_for,
            is_abandoned: open_for >= timeout_max + ABANDONED_AFTER,
            held_records,
        })
    };
    replicas.transactions.iter().filter_map(describe).collect()
}

/// Returns the internal topics that clients need now, and that this broker can't create, with the reason.
fn uncreated_topics(observer: &Observer) -> Vec<(TopicName, String)> {
    let failed = observer.uncreated_topics.lock();
    let recent = failed.iter().filter(|(_, failed)| failed.at.elapsed() < FAILURE_AGE_MAX);
    recent.map(|(topic, failed)| (topic.clone(), failed.why.clone())).collect()
}

fn client_errors(observer: &Observer) -> Vec<ClientErrorReport> {
    let now = observer.clock.cluster_timestamp();
    let rejected = observer.access.client_errors().list(now);
    let mut all = [rejected, observer.quotas.client_errors().list(now)].concat();
    all.sort_by_key(|trouble| Reverse(trouble.requests));
    all
}

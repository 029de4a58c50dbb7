//! Writes the metrics page of a broker, from its counters and its current state.

mod groups;
mod memory;
mod mirrors;
mod queues;
mod tier;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use highwater_coordination::{group, transaction};
use highwater_diagnostics::{Severity, find};
use highwater_metrics::{Page, families as f};
use highwater_replica::{Partitions, ReplicaMetrics, Throttles, TopicCounters, Topics};
use highwater_transport::{ConnectionLimiter, TooSlow};
use highwater_types::{ErrorCode, GROUPS_TOPIC, TRANSACTIONS_TOPIC, TimestampMs, TopicId};

use self::groups::{GroupTopics, Progress};
use self::queues::QueueMetrics;
use crate::backup::BackupStatus;
use crate::controller_link::ClusterLink;
use crate::coordinator::{Coordinators, GroupLag, Inspect};
use crate::metrics::{Api, BrokerMetrics};
use crate::mirrors::MirrorsLink;
use crate::records::RecordRequests;
use crate::requests::InsightRequests;
use crate::share::ShareRequests;

/// Timeout for a coordinator to count its groups or transactions. A busy coordinator is left out of the page.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// The age up to which findings are written again. Prometheus asks more often than the state of a cluster is collected.
const FINDINGS_AGE_MAX: Duration = Duration::from_secs(30);

/// Access to all metrics of a broker.
#[derive(Clone)]
pub struct BrokerScrape {
    pub(crate) partitions: Arc<Partitions>,
    pub(crate) throttles: Arc<Throttles>,
    pub(crate) records: Arc<RecordRequests>,
    pub(crate) metrics: Arc<BrokerMetrics>,
    pub(crate) replica_metrics: Arc<ReplicaMetrics>,
    pub(crate) connections: Arc<ConnectionLimiter>,
    pub(crate) group_topics: Arc<GroupTopics>,
    /// `broker.partition_lag_metrics`.
    pub(crate) has_partition_lag: bool,
    pub(crate) queue_metrics: Arc<QueueMetrics>,
    pub(crate) shares: Arc<ShareRequests>,
    pub(crate) link: ClusterLink,
    pub(crate) coordinators: Arc<Coordinators>,
    pub(crate) insight: Arc<InsightRequests>,
    pub(crate) backups: Arc<BackupStatus>,
    pub(crate) mirrors: MirrorsLink,
}

impl BrokerScrape {
    /// Writes all metrics to `page`.
    pub async fn write(&self, page: &mut Page) {
        let metrics = &*self.metrics;
        let log_bytes = self.partitions(page).await;
        self.topics(&log_bytes, page);
        self.requests(metrics, page);
        self.replicas(page);
        if let Some(kafka) = metrics.kafka.get() {
            kafka(page);
        }
        self.disks(page);
        self.tiers(page).await;
        self.mirrors(page);
        self.cluster(page);
        self.groups(page).await;
        self.lags(page).await;
        self.queues(page).await;
        self.transactions(metrics, page).await;
        self.memory(page);
        self.findings(page).await;
    }

    /// Writes the metrics of all partitions together. Returns the size of the logs, by topic.
    async fn partitions(&self, page: &mut Page) -> BTreeMap<TopicId, u64> {
        let all = self.partitions.all();
        let mut log_bytes: BTreeMap<TopicId, u64> = BTreeMap::new();
        let mut led = 0;
        let mut under_replicated = 0;
        let mut under_min_isr = 0;
        let mut unusable = 0;
        let mut lag_records = 0;
        let mut lag = Duration::ZERO;
        for (n, (tp, partition)) in all.iter().enumerate() {
            if n % 64 == 63 {
                // Lets other tasks run on this thread.
                tokio::task::yield_now().await;
            }
            let gauges = partition.gauges();
            *log_bytes.entry(tp.topic).or_default() += gauges.size_bytes;
            unusable += u32::from(gauges.is_unusable);
            if let Some(it) = gauges.led {
                led += 1;
                under_replicated += u32::from(it.is_under_replicated);
                under_min_isr += u32::from(it.is_under_min_isr);
                lag_records = lag_records.max(it.lag_records);
                lag = lag.max(it.lag);
            }
        }
        page.add(&f::PARTITIONS, &[], all.len());
        page.add(&f::PARTITIONS_LED, &[], led);
        page.add(&f::UNDER_REPLICATED, &[], under_replicated);
        page.add(&f::UNDER_MIN_ISR, &[], under_min_isr);
        page.add(&f::UNUSABLE, &[], unusable);
        page.add(&f::LAG_RECORDS, &[], lag_records);
        page.add(&f::LAG_SECONDS, &[], lag.as_secs_f64());
        log_bytes
    }

    fn topics(&self, log_bytes: &BTreeMap<TopicId, u64>, page: &mut Page) {
        let image = self.partitions.image();
        let (own, others) = self.replica_metrics.topics.all(|topic| image.topic(topic).is_some());
        let mut other_log_bytes: u64 = log_bytes.values().sum();
        let mut add = |name: &str, counters: &TopicCounters, log_bytes: u64| {
            page.add(&f::TOPIC_BYTES_IN, &[name], counters.bytes_in.get());
            page.add(&f::TOPIC_RECORDS_IN, &[name], counters.records_in.get());
            page.add(&f::TOPIC_BYTES_OUT, &[name], counters.bytes_out.get());
            page.add(&f::TOPIC_RECORDS_OUT, &[name], counters.records_out.get());
            page.add(&f::TOPIC_COMMITTED, &[name], counters.committed.get());
            page.add(&f::TOPIC_LOG_BYTES, &[name], log_bytes);
        };
        for (id, counters) in own {
            // The topic was deleted, or is not in the metadata yet.
            let Some(topic) = image.topic(id) else { continue };
            let bytes = log_bytes.get(&id).copied().unwrap_or(0);
            other_log_bytes -= bytes;
            add(topic.name.as_str(), &counters, bytes);
        }
        add(Topics::OTHERS, others, other_log_bytes);
    }

    fn requests(&self, metrics: &BrokerMetrics, page: &mut Page) {
        page.histogram(&f::PRODUCE_SECONDS, &[], &metrics.produce_took);
        page.histogram(&f::FETCH_SECONDS, &[], &metrics.fetch_took);
        page.add(&f::FETCH_PARTITION_READS, &[], self.replica_metrics.fetch_partition_reads.get());
        for api in Api::ALL {
            for code in ErrorCode::ALL {
                // Most combinations never occur, and are left out. One is always written, so that the metric exists.
                let count = metrics.count_rejected(api, *code);
                if count > 0 || *code == ErrorCode::NotEnoughReplicas {
                    page.add(&f::REQUESTS_REJECTED, &[api.name(), code.name()], count);
                }
            }
        }
        page.add(&f::PRODUCE_THROTTLED, &[], metrics.produce_throttled.get());
        page.add(&f::PRODUCE_PENDING_BYTES, &[], self.records.produce_budget.used());
        // The order matters: a connection that closes between the two reads must not be counted twice.
        let closed = self.connections.metrics.closed.get();
        let accepted = self.connections.metrics.accepted.get();
        page.add(&f::CONNECTIONS, &[], accepted.saturating_sub(closed));
        page.add(&f::CONNECTIONS_ACCEPTED, &[], accepted);
        page.add(&f::CONNECTIONS_REJECTED, &[], self.connections.metrics.rejected.get());
        for reason in TooSlow::ALL {
            page.add(&f::CONNECTIONS_TOO_SLOW, &[reason.name()], self.connections.metrics.too_slow(reason).get());
        }
    }

    fn replicas(&self, page: &mut Page) {
        let metrics = &self.replica_metrics;
        page.add(&f::ISR_SHRINKS, &[], metrics.isr_shrinks.get());
        page.add(&f::ISR_EXPANSIONS, &[], metrics.isr_expansions.get());
        page.add(&f::LEADERSHIPS, &[], metrics.leaderships.get());
        page.add(&f::REPLICA_BYTES_IN, &[], metrics.replica_bytes_in.get());
        page.add(&f::REPLICA_BYTES_OUT, &[], metrics.replica_bytes_out.get());
        page.add(&f::COPY_RATE, &[], self.throttles.copying.bytes_per_second());
        page.add(&f::SCRUB_BYTES, &[], metrics.scrubbed_bytes.get());
        page.add(&f::SCRUB_CORRUPTIONS, &[], metrics.scrubbed_corruptions.get());
        page.add(&f::SCRUB_READ_ERRORS, &[], metrics.scrub_read_errors.get());
        page.add(&f::COMPACTIONS, &["done"], metrics.compactions.get());
        page.add(&f::COMPACTIONS, &["failed"], metrics.compactions_failed.get());
        page.add(&f::COMPACTION_READ_BYTES, &[], metrics.compaction_bytes_before.get());
        page.add(&f::COMPACTION_WRITTEN_BYTES, &[], metrics.compaction_bytes_after.get());
        page.add(&f::TRACES, &["sent"], metrics.traces_sent.get());
        page.add(&f::TRACES, &["dropped"], metrics.traces_dropped.get());
    }

    fn disks(&self, page: &mut Page) {
        for (dir, sync_took) in self.partitions.sync_took() {
            let path = dir.path().to_string_lossy();
            let status = dir.status();
            page.histogram(&f::FSYNC_SECONDS, &[&path], &sync_took);
            let journal = dir.journal().counters();
            page.add(&f::JOURNAL_GROUPS, &[&path], journal.groups.get());
            page.add(&f::JOURNAL_ENTRIES, &[&path], journal.entries.get());
            page.add(&f::JOURNAL_WRITTEN_BYTES, &[&path], journal.bytes.get());
            page.add(&f::JOURNAL_OVERFLOWS, &[&path], journal.overflows.get());
            if let Some(bytes) = dir.journal().pinned_bytes() {
                page.add(&f::JOURNAL_PINNED_BYTES, &[&path], bytes);
            }
            page.add(&f::SCRUB_AGE, &[&path], self.partitions.scrub_age(&dir).as_secs_f64());
            page.add(&f::DISK_FREE_BYTES, &[&path], status.free_bytes());
            page.add(&f::DISK_FULL, &[&path], u8::from(status.is_full()));
            page.add(&f::DISK_OFFLINE, &[&path], u8::from(status.offline_reason().is_some()));
        }
    }

    fn cluster(&self, page: &mut Page) {
        let image = self.partitions.image();
        let is_registered = self.link.status().borrow().broker_epoch.is_some();
        let is_fenced = !image.is_active(self.partitions.me());
        page.add(&f::BROKER_REGISTERED, &[], u8::from(is_registered));
        page.add(&f::BROKER_FENCED, &[], u8::from(is_fenced));
        page.add(&f::METADATA_VERSION, &[], image.version.get());
    }

    async fn groups(&self, page: &mut Page) {
        let runtime = &self.coordinators.groups;
        let loaded = runtime.loaded_partitions();
        page.add(&f::COORDINATORS, &[GROUPS_TOPIC], loaded.len());
        let mut by_state: BTreeMap<&str, u64> = BTreeMap::from([("Stable", 0)]);
        let mut members = 0;
        let mut epochs = 0;
        for partition in loaded {
            let counted = tokio::time::timeout(COUNT_TIMEOUT, runtime.call(partition, group::Request::CountGroups));
            // An error means that the coordinator is busy, or has moved to another broker.
            let Ok(Ok(group::Response::Counted(counts))) = counted.await else { continue };
            counts.by_state.iter().for_each(|(state, count)| *by_state.entry(state).or_default() += count);
            members += counts.members;
            epochs += counts.epochs;
        }
        by_state.iter().for_each(|(state, count)| page.add(&f::GROUPS, &[state], count));
        page.add(&f::GROUP_MEMBERS, &[], members);
        page.add(&f::GROUP_EPOCHS, &[], epochs);
    }

    async fn lags(&self, page: &mut Page) {
        let lags = self.coordinators.all_inspected_lags(Inspect::All).await;
        let now = TimestampMs::new(self.link.now_ms());
        let mut all = groups::by_topic(&lags, now);
        let others = self.group_topics.take_excess(&mut all);
        let image = self.partitions.image();
        for ((group, topic), progress) in &all {
            if let Some(topic) = image.topic(*topic) {
                progress.write_topic([group.as_str(), topic.name.as_str()], page);
            }
        }
        others.write_topic([Topics::OTHERS; 2], page);
        if !self.has_partition_lag {
            return;
        }
        for GroupLag { group, partitions, .. } in &lags {
            for (tp, lag) in partitions.iter().filter(|(tp, _)| all.contains_key(&(group.clone(), tp.topic))) {
                let Some(topic) = image.topic(tp.topic) else { continue };
                let partition = tp.partition.to_string();
                Progress::of(lag, now).write_partition([group.as_str(), topic.name.as_str(), &partition], page);
            }
        }
        others.write_partition([Topics::OTHERS; 3], page);
    }

    async fn queues(&self, page: &mut Page) {
        let coordinated = self.coordinators.all_queues().await;
        let image = self.partitions.image();
        self.queue_metrics.write_gauges(&coordinated, &image, page);
        self.queue_metrics.write_counters(|| self.shares.totals(), &image, page);
        page.add(&f::QUEUE_SESSIONS, &[], self.shares.session_count());
    }

    /// Writes how many findings there are of each kind. They are about the whole cluster, so only one broker writes
    /// them: the unfenced one with the lowest id.
    async fn findings(&self, page: &mut Page) {
        let image = self.link.image();
        let first = image.brokers.values().find(|broker| broker.is_active());
        if first.is_none_or(|broker| broker.id != self.link.broker()) {
            return;
        }
        let Ok(report) = self.insight.report_not_older_than(FINDINGS_AGE_MAX).await else { return };
        // A severity without findings has a sample as well, so that the metric always exists.
        let mut counts: BTreeMap<(Severity, &str), u64> = BTreeMap::new();
        find(&report).iter().for_each(|finding| *counts.entry((finding.severity, finding.code)).or_default() += 1);
        for severity in [Severity::Outage, Severity::Risk, Severity::Notice] {
            if !counts.keys().any(|(of, _)| *of == severity) {
                counts.insert((severity, "none"), 0);
            }
        }
        for ((severity, code), count) in counts {
            page.add(&f::FINDINGS, &[code, severity.name()], count);
        }
    }

    async fn transactions(&self, metrics: &BrokerMetrics, page: &mut Page) {
        let runtime = &self.coordinators.transactions;
        let loaded = runtime.loaded_partitions();
        page.add(&f::COORDINATORS, &[TRANSACTIONS_TOPIC], loaded.len());
        let mut by_state: BTreeMap<&str, u64> = BTreeMap::from([("Ongoing", 0)]);
        for partition in loaded {
            let request = transaction::Request::CountTransactions;
            let counted = tokio::time::timeout(COUNT_TIMEOUT, runtime.call(partition, request));
            let Ok(Ok(transaction::Response::Counted(counts))) = counted.await else { continue };
            counts.iter().for_each(|(state, count)| *by_state.entry(state).or_default() += count);
        }
        by_state.iter().for_each(|(state, count)| page.add(&f::TRANSACTIONS, &[state], count));
        page.add(&f::TRANSACTIONS_ENDED, &["commit"], metrics.commits.get());
        page.add(&f::TRANSACTIONS_ENDED, &["abort"], metrics.aborts.get());
    }
}

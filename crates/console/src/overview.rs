//! Computes the sums, rates and forecasts that the pages show, from the report of the cluster. This happens once for
//! each report, however many viewers there are.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_diagnostics::{
    BrokerReport, ClusterReport, Finding, GroupReport, GroupState, Median, TopicActivity, TrafficSample,
};
use highwater_metadata::{BrokerState, BrokerStatus, TopicState};
use highwater_types::{BrokerId, CleanupPolicy, GroupId, HostPort, TimestampMs, TopicId, TopicName, is_internal_topic};
use highwater_views::MirrorStatus;

/// The time that the chart of the traffic covers.
const TRAFFIC_TIME: Duration = Duration::from_secs(15 * 60);
/// The number of points in the chart of the traffic.
const TRAFFIC_POINTS: usize = 60;

/// A report, and the summaries that are computed from it.
#[derive(Debug, Clone)]
pub struct ClusterOverview {
    pub report: Arc<ClusterReport>,
    /// The worst first.
    pub findings: Vec<Finding>,
    /// In the order of their names.
    pub topics: Vec<TopicSummary>,
    pub brokers: Vec<BrokerSummary>,
    pub groups: Vec<GroupSummary>,
    pub mirrors: Vec<MirrorStatus>,
    pub partitions: PartitionCounts,
    /// The traffic of all brokers together, the oldest first.
    pub traffic: Vec<ByteRates>,
}

/// Counts the partitions of all topics, as `highwater cluster describe` does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PartitionCounts {
    pub total: u64,
    pub under_replicated: u64,
    pub offline: u64,
}

/// Bytes per second.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct ByteRates {
    pub bytes_in: f64,
    pub bytes_out: f64,
}

#[derive(Debug, Clone, PartialEq)]
pub struct TopicSummary {
    pub name: TopicName,
    pub partitions: usize,
    pub replicas: usize,
    /// The value of `cleanup.policy`.
    pub cleanup_policy: &'static str,
    /// The topic belongs to a mirror and is not promoted, so it is read-only.
    pub is_mirrored: bool,
    /// The number of offsets from the log starts to the high watermarks. `None`: a leader has not reported its part.
    pub records: Option<u64>,
    /// The size of the leaders' logs.
    pub size_bytes: u64,
    pub traffic: ByteRates,
    pub records_in: f64,
    /// The lag of the group that is furthest behind. `None`: no group reads the topic, or its lag is not known.
    pub lag: Option<u64>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct BrokerSummary {
    pub id: BrokerId,
    pub address: HostPort,
    pub rack: Option<String>,
    pub status: BrokerStatus,
    /// The time for which the broker has had this status.
    pub since: Option<Duration>,
    pub is_drained: bool,
    pub leads: usize,
    pub replicas: usize,
    /// The broker's own report. `None`: the broker did not respond.
    pub own: Option<BrokerReportSummary>,
}

/// The sums of a broker's own report.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct BrokerReportSummary {
    pub version: String,
    pub free_bytes: u64,
    pub total_bytes: u64,
    /// A disk has failed, or has no space left.
    pub has_disk_problem: bool,
    /// 99 % of the fsyncs of the slowest disk took at most this time.
    pub fsync_p99: Option<Duration>,
    pub produce_p99: Option<Duration>,
    /// There is a finding about the duration of the fsyncs, and about that of the produce requests.
    pub has_slow_disk: bool,
    pub has_slow_produce: bool,
    pub cpu_wait_median: Option<Median>,
    pub connections: u64,
}

#[derive(Debug, Clone, PartialEq)]
pub struct GroupSummary {
    pub id: GroupId,
    pub state: GroupState,
    pub members: u32,
    /// The number of records that the group has not read yet. `None`: not known.
    pub lag: Option<u64>,
    /// The age of the oldest unread record, by its timestamp. `None`: not known.
    pub lag_time: Option<Duration>,
    pub trend: Trend,
    /// The time since the last commit. `None`: nothing is committed.
    pub committed: Option<Duration>,
    pub topics: Vec<TopicName>,
}

/// The forecast for a group: whether it will have read everything.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Trend {
    KeepsUp,
    /// The group will have read everything after this time, at the current rates.
    CatchesUp(Duration),
    /// The lag grows by this number of records in a second.
    FallsBehind(f64),
    /// A member has committed nothing for some time, although there are records.
    Stalled,
    /// Records wait, and the group has no members.
    NobodyReads,
    Unknown,
}

impl ClusterOverview {
    /// Computes the overview of a report. This takes some milliseconds of CPU time if there are thousands of topics.
    pub fn new(report: Arc<ClusterReport>) -> Self {
        let image = &report.image;
        let activity = activity_by_topic(&report);
        let mut groups: Vec<GroupSummary> = report.groups.iter().map(|group| summarize_group(group, &report)).collect();
        // A mirrored group is not inactive while its members are at the source.
        let at_source = report.groups_at_source();
        for group in
            groups.iter_mut().filter(|group| group.trend == Trend::NobodyReads && at_source.contains(&group.id))
        {
            group.trend = Trend::Unknown;
        }
        let lags = lag_by_topic(&report.groups);
        let mut topics: Vec<TopicSummary> = image
            .topics
            .values()
            .map(|topic| summarize_topic(&report, topic, activity.get(&topic.id), lags.get(&topic.id).copied()))
            .collect();
        topics.sort_by(|one, other| one.name.cmp(&other.name));
        Self {
            findings: highwater_diagnostics::find(&report),
            topics,
            brokers: summarize_brokers(&report),
            groups,
            mirrors: report.mirrors(),
            partitions: count_partitions(&report),
            traffic: combine_traffic(report.now, report.brokers.values().map(|broker| broker.traffic.as_slice())),
            report,
        }
    }

    /// Returns the time from `at` until the report was made.
    pub fn age(&self, at: TimestampMs) -> Duration {
        age(self.report.now, at)
    }

    pub fn topic(&self, name: &str) -> Option<&TopicSummary> {
        let found = self.topics.binary_search_by(|topic| topic.name.as_str().cmp(name));
        found.ok().map(|index| &self.topics[index])
    }

    /// Returns the topics that users have created.
    pub fn user_topics(&self) -> impl Iterator<Item = &TopicSummary> {
        self.topics.iter().filter(|topic| !is_internal_topic(topic.name.as_str()))
    }
}

/// Returns the time from `at` to `now`, or none if `at` is later.
pub fn age(now: TimestampMs, at: TimestampMs) -> Duration {
    Duration::from_millis(u64::try_from(now.get().saturating_sub(at.get())).unwrap_or(0))
}

/// Adds up the sizes and rates that the brokers report for each topic.
fn activity_by_topic(report: &ClusterReport) -> BTreeMap<TopicId, TopicActivity> {
    let mut sums: BTreeMap<TopicId, TopicActivity> = BTreeMap::new();
    for (topic, activity) in report.brokers.values().flat_map(|broker| &broker.topics) {
        *sums.entry(*topic).or_default() += activity;
    }
    sums
}

fn count_partitions(report: &ClusterReport) -> PartitionCounts {
    let mut counts = PartitionCounts::default();
    for (_, partition) in report.image.partitions() {
        counts.total += 1;
        counts.under_replicated += u64::from(partition.is_under_replicated());
        counts.offline += u64::from(partition.is_offline());
    }
    counts
}

fn count_records(report: &ClusterReport, topic: &TopicState) -> Option<u64> {
    let leaders: BTreeSet<Option<BrokerId>> = topic.partitions.iter().map(|partition| partition.leader()).collect();
    leaders.into_iter().map(|leader| report.brokers.get(&leader?)?.topics.get(&topic.id)?.led_records).sum()
}

fn summarize_topic(
    report: &ClusterReport,
    topic: &TopicState,
    activity: Option<&TopicActivity>,
    lag: Option<u64>,
) -> TopicSummary {
    let activity = activity.copied().unwrap_or_default();
    TopicSummary {
        name: topic.name.clone(),
        partitions: topic.partitions.len(),
        replicas: topic.replication_factor(),
        cleanup_policy: match topic.config().cleanup_policy {
            CleanupPolicy::Delete => "delete",
            CleanupPolicy::Compact => "compact",
            CleanupPolicy::CompactAndDelete => "compact,delete",
            CleanupPolicy::Keep => "none",
        },
        is_mirrored: topic.unpromoted_mirror().is_some(),
        records: count_records(report, topic),
        size_bytes: activity.size_bytes(),
        traffic: ByteRates { bytes_in: activity.bytes_in_per_second, bytes_out: activity.bytes_out_per_second },
        records_in: activity.records_in_per_second,
        lag,
    }
}

/// Returns for each topic the largest lag that a group has in it.
fn lag_by_topic(groups: &[GroupReport]) -> BTreeMap<TopicId, u64> {
    let mut largest: BTreeMap<TopicId, u64> = BTreeMap::new();
    for group in groups {
        let mut of_group: BTreeMap<TopicId, u64> = BTreeMap::new();
        for partition in &group.partitions {
            if let Some(lag) = partition.lag() {
                *of_group.entry(partition.partition.topic).or_default() += lag;
            }
        }
        for (topic, lag) in of_group {
            let known = largest.entry(topic).or_default();
            *known = lag.max(*known);
        }
    }
    largest
}

fn summarize_brokers(report: &ClusterReport) -> Vec<BrokerSummary> {
    let mut leads: BTreeMap<BrokerId, usize> = BTreeMap::new();
    let mut replicas: BTreeMap<BrokerId, usize> = BTreeMap::new();
    for (_, partition) in report.image.partitions() {
        if let Some(leader) = partition.leader() {
            *leads.entry(leader).or_default() += 1;
        }
        for broker in &partition.replicas {
            *replicas.entry(*broker).or_default() += 1;
        }
    }
    let summarize = |broker: &BrokerState| BrokerSummary {
        id: broker.id,
        address: broker.client_endpoint.clone(),
        rack: broker.rack.clone(),
        status: broker.status(),
        since: broker.changed_at.map(|at| age(report.now, at)),
        is_drained: broker.drained,
        leads: leads.get(&broker.id).copied().unwrap_or(0),
        replicas: replicas.get(&broker.id).copied().unwrap_or(0),
        own: report.brokers.get(&broker.id).map(summarize_own),
    };
    report.image.brokers.values().map(summarize).collect()
}

fn summarize_own(broker: &BrokerReport) -> BrokerReportSummary {
    BrokerReportSummary {
        version: broker.version.clone(),
        cpu_wait_median: broker.cpu_wait_median,
        free_bytes: broker.data_dirs.iter().map(|dir| dir.free_bytes).sum(),
        total_bytes: broker.data_dirs.iter().map(|dir| dir.total_bytes).sum(),
        has_disk_problem: broker.data_dirs.iter().any(|dir| dir.is_full || dir.error.is_some()),
        fsync_p99: broker.data_dirs.iter().filter_map(|dir| dir.fsync_p99).max(),
        produce_p99: broker.produce_p99,
        has_slow_disk: broker.data_dirs.iter().any(|dir| dir.is_slow(broker.cpu_wait_median)),
        has_slow_produce: broker.produce_median.is_some_and(|median| median.is_slow()),
        connections: broker.connections,
    }
}

fn summarize_group(group: &GroupReport, report: &ClusterReport) -> GroupSummary {
    let lag = group.lag();
    let topics = group.topics();
    GroupSummary {
        id: group.group.clone(),
        state: group.state,
        members: group.members,
        lag,
        lag_time: group.lag_time(report.now),
        trend: forecast(group, lag, group.keeps_up(report)),
        committed: group.last_commit.map(|at| age(report.now, at)),
        topics: topics.iter().filter_map(|topic| report.image.topic(*topic)).map(|it| it.name.clone()).collect(),
    }
}

fn forecast(group: &GroupReport, lag: Option<u64>, keeps_up: bool) -> Trend {
    let Some(lag) = lag else { return Trend::Unknown };
    if lag == 0 {
        return Trend::KeepsUp;
    }
    if group.members == 0 {
        return Trend::NobodyReads;
    }
    if group.partitions.iter().any(|partition| partition.is_stalled) {
        return Trend::Stalled;
    }
    if keeps_up {
        return Trend::KeepsUp;
    }
    match group.catch_up_rate {
        None => Trend::Unknown,
        Some(closing) if closing > 0.0 => {
            Duration::try_from_secs_f64(lag as f64 / closing).map_or(Trend::Unknown, Trend::CatchesUp)
        }
        Some(closing) if group.is_behind() => Trend::FallsBehind(-closing),
        // The lag of a job with checkpoints grows between two of them.
        Some(_) => Trend::Unknown,
    }
}

/// Adds up the traffic of several brokers, whose samples have different times.
fn combine_traffic<'a>(now: TimestampMs, brokers: impl Iterator<Item = &'a [TrafficSample]>) -> Vec<ByteRates> {
    let step = TRAFFIC_TIME.as_millis() as i64 / TRAFFIC_POINTS as i64;
    let times: Vec<i64> = (0..TRAFFIC_POINTS as i64).rev().map(|back| now.get() - back * step).collect();
    let mut sums = vec![ByteRates::default(); TRAFFIC_POINTS];
    for samples in brokers {
        for (sum, at) in sums.iter_mut().zip(&times) {
            if let Some(sample) = sample_at(samples, *at) {
                sum.bytes_in += sample.bytes_in_per_second;
                sum.bytes_out += sample.bytes_out_per_second;
            }
        }
    }
    sums
}

/// Returns the sample of the interval that has the time `at`. Until the next sample is there, the last one counts.
fn sample_at(samples: &[TrafficSample], at: i64) -> Option<&TrafficSample> {
    let last = samples.last()?;
    let interval = match samples {
        [.., before, last] => last.at.get() - before.at.get(),
        _ => 0,
    };
    let next = samples.partition_point(|sample| sample.at.get() < at);
    match samples.get(next) {
        Some(sample) => Some(sample).filter(|sample| sample.at.get() - interval <= at),
        None => Some(last).filter(|last| at <= last.at.get() + 2 * interval),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(at: i64, bytes_in: f64) -> TrafficSample {
        TrafficSample { at: TimestampMs::new(at), bytes_in_per_second: bytes_in, bytes_out_per_second: 0.0 }
    }

    #[test]
    fn traffic_of_brokers_with_samples_at_different_times_is_added_up() {
        let now = 10_000_000;
        let one: Vec<_> = (0..100).rev().map(|back| sample(now - 3_000 - back * 10_000, 5.0)).collect();
        let young: Vec<_> = (0..6).rev().map(|back| sample(now - 7_000 - back * 10_000, 2.0)).collect();
        let combined = combine_traffic(TimestampMs::new(now), [one.as_slice(), young.as_slice()].into_iter());
        let bytes: Vec<f64> = combined.iter().map(|sample| sample.bytes_in).collect();
        assert_eq!(bytes.len(), TRAFFIC_POINTS);
        assert_eq!((bytes[0], bytes[TRAFFIC_POINTS - 1]), (5.0, 7.0));
        assert!(bytes.is_sorted(), "the young broker has no traffic before its first sample: {bytes:?}");
    }

    #[test]
    fn a_broker_that_has_sent_no_samples_for_long_counts_as_silent() {
        let old = [sample(0, 5.0), sample(10_000, 5.0)];
        assert!(sample_at(&old, 25_000).is_some());
        assert!(sample_at(&old, 40_000).is_none());
        assert!(sample_at(&[], 0).is_none());
    }

    fn group(members: u32, catch_up_rate: Option<f64>) -> GroupReport {
        GroupReport {
            group: GroupId::new("g").unwrap(),
            coordinator: BrokerId::new(1),
            state: GroupState::Stable,
            members,
            partitions: Vec::new(),
            last_commit: None,
            catch_up_rate,
            changes: Vec::new(),
        }
    }

    #[test]
    fn the_trend_of_a_group_follows_from_its_lag_and_its_speed() {
        assert_eq!(forecast(&group(1, None), None, false), Trend::Unknown);
        assert_eq!(forecast(&group(0, None), Some(0), false), Trend::KeepsUp);
        assert_eq!(forecast(&group(0, None), Some(5), false), Trend::NobodyReads);
        assert_eq!(forecast(&group(1, Some(-3.0)), Some(5), true), Trend::KeepsUp);
        assert_eq!(forecast(&group(1, Some(10.0)), Some(5_000), false), Trend::CatchesUp(Duration::from_secs(500)));
        let mut growing = GroupReport { catch_up_rate: Some(-3.0), ..crate::examples::busy().groups.remove(0) };
        assert_eq!(forecast(&growing, Some(5_000), false), Trend::Unknown);
        growing.partitions[0].backlog.is_overdue = true;
        assert_eq!(forecast(&growing, Some(5_000), false), Trend::FallsBehind(3.0));
    }

    #[test]
    fn the_record_count_is_unknown_unless_every_leader_reports_it() {
        let mut report = crate::examples::busy();
        let records = |report: &ClusterReport| count_records(report, report.image.topic_by_name("orders").unwrap());
        assert_eq!(records(&report), Some(3000));
        let second = BrokerId::new(2);
        report.brokers.get_mut(&second).unwrap().topics.values_mut().for_each(|topic| topic.led_records = None);
        assert_eq!(records(&report), None);
        report.brokers.remove(&second);
        assert_eq!(records(&report), None);
    }

    #[test]
    fn an_empty_cluster_has_an_overview() {
        let overview = ClusterOverview::new(Arc::new(crate::examples::empty()));
        assert!(overview.topics.is_empty() && overview.brokers.is_empty() && overview.groups.is_empty());
        assert_eq!(overview.traffic, vec![ByteRates::default(); TRAFFIC_POINTS]);
    }

    #[test]
    fn sizes_rates_and_lags_are_those_of_all_brokers_and_groups() {
        let overview = ClusterOverview::new(Arc::new(crate::examples::busy()));
        let orders = overview.topic("orders").unwrap();
        assert_eq!((orders.partitions, orders.replicas, orders.size_bytes), (3, 2, 3 << 30));
        assert_eq!(orders.traffic, ByteRates { bytes_in: 3_000_000.0, bytes_out: 6_000_000.0 });
        assert_eq!(orders.lag, Some(150));
        assert_eq!(overview.brokers.iter().map(|broker| broker.leads).collect::<Vec<_>>(), [2, 1]);
        assert_eq!(overview.groups[0].lag, Some(150));
        assert!(overview.topic("order").is_none());
    }
}

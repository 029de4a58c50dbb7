//! Estimates when disks will be full, and how much space a topic could give back.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_metadata::TopicState;
use highwater_types::{BrokerId, TopicId};

use crate::report::{BrokerReport, ClusterReport, DataDirReport, TopicActivity};

/// Disks that will be full later than this are not reported.
const HORIZON_SECONDS: f64 = 24.0 * 3600.0;

/// The samples of the traffic of 5 minutes.
const TRAFFIC_SAMPLES_MIN: usize = 20;

/// Estimates when disks will be full. Topics grow at the current rate until retention deletes as much as producers
/// write.
pub(super) struct FillEstimate<'a> {
    report: &'a ClusterReport,
    /// The bytes that producers write in a second, to all topics.
    bytes_in_per_second: f64,
    topics: BTreeMap<TopicId, TopicTotal>,
}

/// The traffic and the size of a topic, over all brokers.
#[derive(Default)]
struct TopicTotal {
    bytes_in_per_second: f64,
    led_bytes: u64,
}

/// The growth of one topic on one broker.
#[derive(Debug, Clone, Copy)]
struct TopicGrowth {
    bytes_per_second: f64,
    /// The time after which retention deletes as much as producers write.
    ends_after_seconds: f64,
}

/// Returns the bytes that can be written before the broker rejects writes.
fn usable_bytes(disk: &DataDirReport) -> f64 {
    disk.free_bytes.saturating_sub(disk.reserve_bytes) as f64
}

impl<'a> FillEstimate<'a> {
    pub fn new(report: &'a ClusterReport) -> Self {
        let activities = || report.brokers.values().flat_map(|broker| &broker.topics);
        let now: f64 = activities().map(|(_, activity)| activity.bytes_in_per_second).sum();
        // The rates of the topics are those of half a minute. A short burst must not count for a day.
        let bytes_in_per_second = report.brokers.values().map(mean_bytes_in).sum::<f64>().min(now);
        let mut estimate = Self { report, bytes_in_per_second, topics: BTreeMap::new() };
        let mut disks = report.brokers.values().flat_map(|broker| &broker.data_dirs);
        // With many topics, these sums take longer than everything else, and few clusters need them.
        if disks.any(|disk| estimate.may_fill(disk)) {
            for (id, activity) in activities() {
                let total = estimate.topics.entry(*id).or_default();
                total.bytes_in_per_second += activity.bytes_in_per_second * bytes_in_per_second / now;
                total.led_bytes += activity.led_bytes;
            }
        }
        estimate
    }

    /// Returns whether the disk would be full in time if it got everything that producers write.
    fn may_fill(&self, disk: &DataDirReport) -> bool {
        self.bytes_in_per_second * HORIZON_SECONDS > usable_bytes(disk)
    }

    /// Returns the time after which the disk is full. `None`: that takes longer than a day, or never happens.
    pub fn time_until_full(&self, broker: BrokerId, disk: &DataDirReport) -> Option<Duration> {
        if !self.may_fill(disk) {
            return None;
        }
        let on = self.report.brokers.get(&broker)?;
        let growth = |(id, activity): (&TopicId, &TopicActivity)| self.growth(self.report.image.topic(*id)?, activity);
        let growths = on.topics.iter().filter_map(growth).collect();
        // New records are spread over all disks that the broker can use.
        let usable = on.data_dirs.iter().filter(|disk| disk.error.is_none() && !disk.is_full).count();
        let seconds = seconds_until_full(usable_bytes(disk) * usable as f64, growths)?;
        Duration::try_from_secs_f64(seconds).ok().filter(|time| time.as_secs_f64() <= HORIZON_SECONDS)
    }

    /// Returns the limits of a partition on the disks, in milliseconds and in bytes. Records of a tiered topic leave
    /// the disks only after their upload, so it has no limits while uploads fail or are late.
    fn retention_on_disk(&self, topic: &TopicState) -> (Option<u64>, Option<u64>) {
        let config = topic.config();
        if !config.tier.uploads() {
            return (config.retention_ms, config.retention_bytes);
        }
        let mut reported = self.report.brokers.values().flat_map(|broker| &broker.tier.partitions);
        if reported.any(|(tp, status)| tp.topic == topic.id && status.waiting_bytes > 0) {
            return (None, None);
        }
        let least = |total: Option<u64>, local: Option<u64>| total.into_iter().chain(local).min();
        (
            least(config.retention_ms, config.tier.local_retention_ms),
            least(config.retention_bytes, config.tier.local_retention_bytes),
        )
    }

    fn growth(&self, topic: &TopicState, activity: &TopicActivity) -> Option<TopicGrowth> {
        let total = self.topics.get(&topic.id)?;
        // The broker has this part of the topic's partitions.
        let part = activity.replica_bytes as f64 / total.led_bytes as f64;
        let bytes_per_second = total.bytes_in_per_second * part;
        let size = activity.replica_bytes as f64;
        let config = topic.config();
        let size_max = if config.cleanup_policy.deletes() {
            let (retention_ms, retention_bytes) = self.retention_on_disk(topic);
            let by_age = retention_ms.map_or(f64::INFINITY, |ms| bytes_per_second * ms as f64 / 1000.0);
            let partitions = topic.partitions.len() as f64 * part;
            retention_bytes.map_or(by_age, |bytes| by_age.min(bytes as f64 * partitions))
        } else {
            // Compaction begins once half of the log is new, unless the topic is configured otherwise.
            size * 2.0
        };
        let ends_after_seconds = (size_max - size) / bytes_per_second;
        let grows = bytes_per_second > 0.0 && bytes_per_second.is_finite() && ends_after_seconds > 0.0;
        grows.then_some(TopicGrowth { bytes_per_second, ends_after_seconds })
    }
}

/// Returns the mean rate at which producers have written to a broker in the last minutes. The time before the broker's
/// start counts as quiet. So what a new cluster gets in its first minute does not count for a day.
fn mean_bytes_in(broker: &BrokerReport) -> f64 {
    let sum: f64 = broker.traffic.iter().map(|sample| sample.bytes_in_per_second).sum();
    sum / broker.traffic.len().max(TRAFFIC_SAMPLES_MIN) as f64
}

/// Returns the time after which topics that grow have used up the free space. `None`: their growth ends before.
///
/// Example: 100 bytes are free. One topic grows by 2 bytes in a second for 10 s, and another one by 1 byte for 1000 s.
/// After 10 s, 30 bytes are used. The other 70 bytes take 70 s. So the space is used up after 80 s.
fn seconds_until_full(mut free_bytes: f64, mut growths: Vec<TopicGrowth>) -> Option<f64> {
    growths.sort_by(|one, other| one.ends_after_seconds.total_cmp(&other.ends_after_seconds));
    let mut bytes_per_second: f64 = growths.iter().map(|growth| growth.bytes_per_second).sum();
    let mut seconds = 0.0;
    for next_to_end in growths {
        let used = bytes_per_second * (next_to_end.ends_after_seconds - seconds);
        if used >= free_bytes {
            return Some(seconds + free_bytes / bytes_per_second);
        }
        free_bytes -= used;
        bytes_per_second -= next_to_end.bytes_per_second;
        seconds = next_to_end.ends_after_seconds;
    }
    None
}

/// The effect of keeping only the newest half of each partition of a topic.
pub(super) struct Saving {
    /// The value of `retention.bytes` for that, or of `local.retention.bytes` if the topic is tiered.
    pub limit_mebibytes: u64,
    /// The bytes that one broker has free again.
    pub freed_bytes: u64,
}

/// Returns what half of a topic would free on a broker, which stores `bytes` of it. `None`: about nothing.
pub(super) fn half_of_topic(report: &ClusterReport, topic: &TopicState, bytes: u64) -> Option<Saving> {
    let activities = report.brokers.values().filter_map(|broker| broker.topics.get(&topic.id));
    let led_bytes: u64 = activities.map(|activity| activity.led_bytes).sum();
    let partition_bytes = led_bytes / topic.partitions.len().max(1) as u64;
    let half = partition_bytes / 2;
    let config = topic.config();
    // Retention deletes whole segments. So up to one segment more than the limit stays.
    let deleted_bytes = partition_bytes.saturating_sub(half + config.segment_bytes);
    let limit_mebibytes = half >> 20;
    if !config.cleanup_policy.deletes() || limit_mebibytes == 0 || deleted_bytes == 0 {
        return None;
    }
    let part = deleted_bytes as f64 / partition_bytes as f64;
    Some(Saving { limit_mebibytes, freed_bytes: (bytes as f64 * part) as u64 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_fills_as_long_as_its_topics_grow() {
        let growth = |bytes_per_second, ends_after_seconds| TopicGrowth { bytes_per_second, ends_after_seconds };
        let growths = || vec![growth(1.0, 1000.0), growth(2.0, 10.0)];
        assert_eq!(seconds_until_full(100.0, growths()), Some(80.0));
        assert_eq!(seconds_until_full(15.0, growths()), Some(5.0));
        assert_eq!(seconds_until_full(1021.0, growths()), None, "both end before");
        assert_eq!(seconds_until_full(300.0, vec![growth(3.0, f64::INFINITY)]), Some(100.0));
        assert_eq!(seconds_until_full(300.0, Vec::new()), None);
    }
}

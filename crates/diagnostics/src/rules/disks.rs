//! Disks that can't be used, are full, will be full soon, or were not verified for long.

use std::time::Duration;

use highwater_metadata::{DISK_USE_MAX, TopicState};
use highwater_types::units::{format_bytes, format_duration};
use highwater_types::{BrokerId, is_internal_topic};

use super::describe_first;
use super::space::{FillEstimate, half_of_topic};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{DISK_FILLING, DISK_FULL, DISK_OFFLINE, SCRUB_OVERDUE};
use crate::report::{ClusterReport, DataDirReport};
use crate::words::{list, sentence};

/// The number of topics that are named as the largest ones.
const LARGEST_MAX: usize = 3;

/// The rate of the last seconds says little about the rest of the day. So a disk with much free space counts only if it
/// will be full within this time.
const FULL_SOON: Duration = Duration::from_secs(3600);

/// The scrubber is not overdue before this time, however short its interval is.
const SCRUB_AGE_MIN: Duration = Duration::from_secs(3600);

/// A data directory of a broker.
struct BrokerDisk<'a> {
    broker: BrokerId,
    dir: &'a DataDirReport,
}

impl BrokerDisk<'_> {
    fn free_space(&self) -> String {
        format!("{} of {} is free", format_bytes(self.dir.free_bytes), format_bytes(self.dir.total_bytes))
    }
}

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let estimate = FillEstimate::new(report);
    let mut offline = Vec::new();
    let mut full = Vec::new();
    let mut filling = Vec::new();
    let mut unverified = Vec::new();
    for (broker, response) in &report.brokers {
        for dir in &response.data_dirs {
            if dir.error.is_none() && is_scrub_overdue(dir.scrub_age, dir.scrub_interval) {
                unverified.push(BrokerDisk { broker: *broker, dir });
            }
            let disk = BrokerDisk { broker: *broker, dir };
            if dir.error.is_some() {
                offline.push(disk);
            } else if dir.is_full {
                full.push(disk);
            } else if let Some(left) = estimate.time_until_full(*broker, dir)
                && (left <= FULL_SOON || uses_much(dir))
            {
                filling.push((left, disk));
            }
        }
    }
    filling.sort_by_key(|(left, _)| *left);
    let subject = |disk: &BrokerDisk<'_>| Subject::Broker(disk.broker);
    let mut found = describe_first(&offline, "disk", subject, describe_offline);
    found.extend(describe_first(&full, "disk", subject, |disk| describe_full(report, disk)));
    found.extend(describe_first(
        &filling,
        "disk",
        |(_, disk)| subject(disk),
        |(left, disk)| describe_filling(report, disk, *left),
    ));
    found.extend(describe_first(&unverified, "disk", subject, describe_unverified));
    found
}

pub(super) fn is_scrub_overdue(age: Duration, interval: Duration) -> bool {
    !interval.is_zero() && age > SCRUB_AGE_MIN.max(interval.saturating_mul(2))
}

fn describe_unverified(disk: &BrokerDisk<'_>) -> Finding {
    let broker = disk.broker;
    let dir = disk.dir;
    let age = format_duration(dir.scrub_age);
    let interval = format_duration(dir.scrub_interval);
    Finding {
        subjects: vec![Subject::Broker(broker)],
        what: format!("Broker {broker} has not verified all records at {} for {age}.", dir.path),
        why: format!("`broker.scrub_interval_ms` is {interval}. Corruption may go unnoticed."),
        advice: SCRUB_OVERDUE.advice.to_owned(),
        commands: vec![commands::explain_broker(broker)],
        ..SCRUB_OVERDUE.finding()
    }
}

/// Returns whether more of the disk is in use than the cluster allows when it spreads the replicas.
fn uses_much(dir: &DataDirReport) -> bool {
    dir.free_bytes < dir.total_bytes / 100 * (100 - DISK_USE_MAX)
}

fn describe_offline(disk: &BrokerDisk<'_>) -> Finding {
    let broker = disk.broker;
    let dir = disk.dir;
    let error = sentence(dir.error.as_deref().unwrap_or_default());
    Finding {
        subjects: vec![Subject::Broker(broker)],
        what: format!("Broker {broker} can't use its disk at {}.", dir.path),
        why: format!("{error} Other brokers lead the partitions on it, if they have replicas of them."),
        advice:
            "Repair or replace the disk, and start the broker again. It replicates the missing records automatically."
                .to_owned(),
        commands: vec![commands::explain_broker(broker)],
        ..DISK_OFFLINE.finding()
    }
}

fn describe_full(report: &ClusterReport, disk: &BrokerDisk<'_>) -> Finding {
    let broker = disk.broker;
    let dir = disk.dir;
    let reserve = match dir.reserve_bytes {
        0 => String::new(),
        bytes => format!(", and `broker.disk_reserve_bytes` is {}", format_bytes(bytes)),
    };
    let finding = Finding {
        subjects: vec![Subject::Broker(broker)],
        what: format!("The disk of broker {broker} at {} is full.", dir.path),
        why: format!(
            "{}{reserve}. The broker rejects writes there until 10 s after space is freed. Partitions \
             with enough in-sync replicas on other brokers get another leader.",
            disk.free_space()
        ),
        ..DISK_FULL.finding()
    };
    // The logs of the broker's other disks count too, so this is an upper bound.
    let topics = report.brokers.get(&broker).into_iter().flat_map(|response| response.topics.values());
    let log_bytes: u64 = topics.map(|activity| activity.replica_bytes).sum();
    let used_bytes = dir.total_bytes.saturating_sub(dir.free_bytes);
    if log_bytes >= (used_bytes / 10).max(dir.reserve_bytes.saturating_sub(dir.free_bytes)) {
        return with_remedy(report, broker, finding);
    }
    let [logs, used] = [log_bytes, used_bytes].map(format_bytes);
    Finding {
        why: format!("{} Its topics take only {logs} of the {used} in use.", finding.why),
        advice: "Deleting topics does not help much. Remove other files from that file system, grow it, or lower \
                 `broker.disk_reserve_bytes`."
            .to_owned(),
        commands: vec![commands::explain_broker(broker)],
        ..finding
    }
}

fn describe_filling(report: &ClusterReport, disk: &BrokerDisk<'_>, left: Duration) -> Finding {
    let broker = disk.broker;
    let dir = disk.dir;
    let left = format_duration(left);
    let finding = Finding {
        subjects: vec![Subject::Broker(broker)],
        what: format!("The disk of broker {broker} at {} will be full in about {left}, at the current rate.", dir.path),
        why: format!("{}. Once it is full, the broker rejects writes.", disk.free_space()),
        ..DISK_FILLING.finding()
    };
    with_remedy(report, broker, finding)
}

/// Adds the largest topics on the broker, and how much space one of them could give back.
fn with_remedy(report: &ClusterReport, broker: BrokerId, mut finding: Finding) -> Finding {
    let largest = largest_topics(report, broker);
    if !largest.is_empty() {
        let names = largest.iter().map(|(topic, bytes)| format!("`{}` ({})", topic.name, format_bytes(*bytes)));
        finding.why = format!("{} The largest topics on this broker: {}.", finding.why, list(names));
    }
    finding.advice = "Delete unused topics, lower the retention of large ones, or add a broker.".to_owned();
    let savings = largest.iter().filter_map(|(topic, bytes)| Some((topic, half_of_topic(report, topic, *bytes)?)));
    // The retention of a mirrored topic is that of its source.
    let savings = savings.filter(|(topic, _)| topic.unpromoted_mirror().is_none() || topic.config().tier.uploads());
    match savings.max_by_key(|(_, saving)| saving.freed_bytes) {
        Some((topic, saving)) if topic.config().tier.uploads() => {
            finding.advice = format!(
                "If `{}` keeps half as much on the disks, about {} is free again once it is uploaded. No record is \
                 lost.",
                topic.name,
                format_bytes(saving.freed_bytes)
            );
            let limit = format!("{}MiB", saving.limit_mebibytes);
            finding.commands = vec![commands::set_config(&topic.name, "local.retention.bytes", limit)];
        }
        Some((topic, saving)) => {
            finding.advice = format!(
                "{} If `{}` keeps only the newest half of each partition, about {} is free again, and the older \
                 records are gone.",
                finding.advice,
                topic.name,
                format_bytes(saving.freed_bytes)
            );
            finding.commands = vec![commands::keep_newest(&topic.name, saving.limit_mebibytes)];
        }
        None => finding.commands = vec![commands::explain_broker(broker)],
    }
    finding
}

/// Returns the topics that take the most space on a broker, with their bytes there. Leaves out internal topics.
fn largest_topics(report: &ClusterReport, broker: BrokerId) -> Vec<(&TopicState, u64)> {
    let Some(response) = report.brokers.get(&broker) else { return Vec::new() };
    let mut topics: Vec<(&TopicState, u64)> = Vec::new();
    for (id, activity) in response.topics.iter().filter(|(_, activity)| activity.replica_bytes > 0) {
        let topic = report.image.topic(*id).filter(|topic| !is_internal_topic(topic.name.as_str()));
        topics.extend(topic.map(|topic| (&**topic, activity.replica_bytes)));
    }
    topics.sort_by(|one, other| other.1.cmp(&one.1).then_with(|| one.0.name.cmp(&other.0.name)));
    topics.truncate(LARGEST_MAX);
    topics
}

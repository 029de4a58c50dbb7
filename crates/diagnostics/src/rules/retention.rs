//! Committed offsets that are outside of their logs or will be soon. Also reports that retention is paused.

use std::time::Duration;

use highwater_metadata::{Event, EventKind, TopicState};
use highwater_types::units::{format_bytes, format_duration};
use highwater_types::{Offset, TimestampMs, utc};

use super::HOUR_MS;
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{DELETION_PAUSED, OFFSET_BEYOND_END, RECORDS_EXPIRING, RECORDS_LOST_UNREAD};
use crate::lag::age;
use crate::report::{ClusterReport, GroupPartition, GroupReport};
use crate::words::{count, list};

/// A record that has just arrived is no problem, however old its timestamp is.
const WAITED_MIN: Duration = Duration::from_secs(10);
/// September 2001. A time in seconds is below this, if it is read as milliseconds.
const PLAUSIBLE_TIMESTAMP_MIN: i64 = 1_000_000_000_000;

pub(super) fn find_paused_deletion(report: &ClusterReport) -> Option<Finding> {
    report.image.cluster_configs.is_deletion_paused().then(|| Finding {
        subjects: vec![Subject::Cluster],
        what: "Retention and compaction are paused, so the disks fill up.".to_owned(),
        why: "The cluster has log.deletion.paused=true. The controllers set that after a restore or rollback of the \
              metadata, because an older config could delete records. `restore cluster` sets it until it has \
              restored the queues."
            .to_owned(),
        advice: DELETION_PAUSED.advice.to_owned(),
        commands: vec![commands::CONFIRM_CONFIGS.to_owned()],
        ..DELETION_PAUSED.finding()
    })
}

pub(super) fn find(report: &ClusterReport, group: &GroupReport) -> impl Iterator<Item = Finding> {
    let lost = lost(report, group);
    let expiring = if lost.is_none() { expiring(report, group) } else { None };
    [beyond_end(report, group), lost, expiring].into_iter().flatten()
}

fn subjects(group: &GroupReport, topic: &TopicState, partition: &GroupPartition) -> Vec<Subject> {
    vec![Subject::Group(group.group.clone()), Subject::Partition(topic.name.clone(), partition.partition.partition)]
}

fn if_unused(group: &GroupReport) -> &'static str {
    if group.members == 0 { " If nobody needs the group any more, delete it." } else { "" }
}

fn and_others(number: usize) -> String {
    match number {
        0 | 1 => String::new(),
        number => format!(" The same applies to {}.", count(number - 1, "other partition")),
    }
}

fn beyond_end(report: &ClusterReport, group: &GroupReport) -> Option<Finding> {
    let beyond = || group.partitions.iter().filter(|partition| partition.is_beyond_end());
    let partition = beyond().next()?;
    let topic = report.image.topic(partition.partition.topic)?;
    let name = &topic.name;
    let id = partition.partition.partition;
    let next = partition.next?;
    let end = partition.end?;
    Some(Finding {
        subjects: subjects(group, topic, partition),
        what: format!(
            "Group `{}` has committed offset {next} in partition {id} of `{name}`, whose log ends at {end}.",
            group.group
        ),
        since: partition.last_commit,
        why: format!(
            "The offset may be from another cluster or topic, or the log has lost records.{} A member that starts \
             there follows its `auto.offset.reset`, so it may skip records or read them again.",
            and_others(beyond().count())
        ),
        advice: "Stop the members, and reset the offset. The command lets them read the whole partition.".to_owned(),
        commands: vec![commands::reset_offset(&group.group, name, id, "earliest")],
        ..OFFSET_BEYOND_END.finding()
    })
}

fn lost(report: &ClusterReport, group: &GroupReport) -> Option<Finding> {
    let losses = || group.partitions.iter().filter_map(|partition| Some((partition, partition.backlog.lost?)));
    let (partition, most) = losses().max_by_key(|(_, lost)| lost.records)?;
    let topic = report.image.topic(partition.partition.topic)?;
    let name = &topic.name;
    let id = partition.partition.partition;
    let records: u64 = losses().map(|(_, lost)| lost.records).sum();
    let were = if records == 1 { "was" } else { "were" };
    Some(Finding {
        subjects: subjects(group, topic, partition),
        what: format!("{} {were} deleted before group `{}` had read them.", count(records, "record"), group.group),
        why: format!(
            "Retention or an administrator has deleted {} below offset {} in partition {id} of `{name}`. This was \
             noticed at {}.{}{} A member with `auto.offset.reset=latest` also skips the records that are left.",
            count(most.records, "unread record"),
            most.below,
            utc::format_with_age(most.noticed_at, report.now),
            and_others(losses().count()),
            limits_text(topic)
        ),
        advice: format!(
            "Write the records again, if their producers still have them, and keep records for longer.{}",
            if_unused(group)
        ),
        commands: vec![commands::describe_topic(name), commands::describe_group(&group.group)],
        ..RECORDS_LOST_UNREAD.finding()
    })
}

/// Says what retention keeps of a topic. Empty if it deletes nothing.
pub(super) fn limits_text(topic: &TopicState) -> String {
    let config = topic.config();
    let time = config.retention_ms.map(|ms| format!("{} (`retention.ms`)", format_duration(Duration::from_millis(ms))));
    let size = config.retention_bytes.map(|bytes| format!("{} (`retention.bytes`)", format_bytes(bytes)));
    let limits: Vec<String> = size.into_iter().chain(time).filter(|_| config.cleanup_policy.deletes()).collect();
    if limits.is_empty() { String::new() } else { format!(" A partition keeps at most {}.", list(limits)) }
}

/// Returns whether a timestamp is from long before its record can have been written. Retention counts from the arrival
/// of such a record, which the report does not have.
fn is_backdated(report: &ClusterReport, topic: &TopicState, at: TimestampMs) -> bool {
    let is_creation = |event: &&Event| match &event.kind {
        EventKind::TopicCreated { topic: created, .. } => *created == topic.name,
        _ => false,
    };
    let created_at = report.image.events.iter().rev().find(is_creation).map(|event| event.at.get());
    at.get() < created_at.map_or(PLAUSIBLE_TIMESTAMP_MIN, |at| at - HOUR_MS)
}

/// A limit of retention that unread records come near.
struct NearLimit {
    evidence: String,
    config: &'static str,
    value: u64,
}

fn near_limit(report: &ClusterReport, topic: &TopicState, partition: &GroupPartition) -> Option<(Offset, NearLimit)> {
    let (offset, written_at) = partition.backlog.oldest?;
    let config = Some(topic.config()).filter(|config| config.cleanup_policy.deletes())?;
    let is_near = |used: u64, max: &u64| used >= max / 4 * 3;
    let age = age(written_at, report.now);
    let bytes = partition.backlog.unread_bytes;
    let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    let by_time = config
        .retention_ms
        .filter(|max| is_near(age_ms, max) && !is_backdated(report, topic, written_at))
        .map(|max| NearLimit {
            evidence: format!(
                "is {} old by its timestamp, and the topic keeps records for {}",
                format_duration(age),
                format_duration(Duration::from_millis(max))
            ),
            config: "retention.ms",
            value: max.max(age_ms),
        });
    let by_size = config.retention_bytes.filter(|max| is_near(bytes, max)).map(|max| NearLimit {
        evidence: format!("is about {} from the end, and a partition keeps {}", format_bytes(bytes), format_bytes(max)),
        config: "retention.bytes",
        value: max.max(bytes),
    });
    Some((offset, by_time.or(by_size)?))
}

fn expiring(report: &ClusterReport, group: &GroupReport) -> Option<Finding> {
    // A group that is alive and commits only now and then has read more than its offsets show.
    let is_unread = |partition: &&GroupPartition| {
        let backlog = &partition.backlog;
        let is_left = partition.member.is_none() && backlog.waited >= WAITED_MIN;
        partition.last_commit.is_some() && (is_left || backlog.is_overdue)
    };
    let mut near = group.partitions.iter().filter(is_unread).filter_map(|partition| {
        let topic = report.image.topic(partition.partition.topic)?;
        Some((topic, partition, near_limit(report, topic, partition)?))
    });
    let (topic, partition, (offset, limit)) = near.next()?;
    let name = &topic.name;
    let id = partition.partition.partition;
    Some(Finding {
        subjects: subjects(group, topic, partition),
        what: format!("Records of `{name}` may be deleted soon, before group `{}` has read them.", group.group),
        why: format!(
            "The oldest unread record of partition {id}, at offset {offset}, {} (`{}`).{}",
            limit.evidence,
            limit.config,
            and_others(1 + near.count())
        ),
        advice: format!("Keep the records for longer, until the group has caught up.{}", if_unused(group)),
        commands: vec![
            commands::set_config(name, limit.config, limit.value.saturating_mul(2)),
            commands::describe_group(&group.group),
        ],
        ..RECORDS_EXPIRING.finding()
    })
}

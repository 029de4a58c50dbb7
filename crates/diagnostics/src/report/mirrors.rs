//! A broker's report on a mirror, and the status that follows from the reports of all brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::{ClusterImage, MirrorState, MissedRecords, TopicMirror, TopicState};
use highwater_types::{BrokerId, GroupId, LeaderEpoch, Offset, TimestampMs, TopicId, TopicPartition, utc, words};
use highwater_views::{
    MirrorGroupState, MirrorGroupStatus, MirrorPartitionStatus, MirrorStatus, MirrorTopicState, MirrorTopicStatus,
};
use serde::{Deserialize, Serialize};

use super::{ClusterReport, Omission, mirror_losses};

/// The time for which missed records are reported.
const MISSED_REPORTED_FOR_MS: i64 = 24 * 3600 * 1000;

/// What one broker knows of one mirror.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorReport {
    /// The bootstrap addresses in this broker's settings of the source. Empty until it has read them.
    #[serde(default)]
    pub source_addresses: Vec<String>,
    /// Why this broker can't use the source.
    pub source_problem: Option<String>,
    /// Other problems, such as topics of the source that can't be created here.
    pub problems: Vec<String>,
    /// The bytes that this process has copied.
    pub copied_bytes: u64,
    /// The rate of the last seconds.
    pub bytes_per_second: u64,
    /// The mirror's partitions that the broker leads.
    pub partitions: Vec<MirroredPartition>,
    /// The mirror's groups that the broker coordinates.
    pub groups: Vec<MirroredGroup>,
    /// The topics, configs and offsets that applications need, and that the mirror does not copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omissions: Vec<Omission>,
    /// The topics that the manager last saw fenced at the source, although their cut-over was undone. It is not known
    /// who has fenced them. Nothing is lost by that, so these are no [`Self::problems`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub late_fences: BTreeSet<TopicId>,
}

/// The progress of a mirrored partition, at its leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirroredPartition {
    pub partition: TopicPartition,
    /// The high watermark, or the cut offset of a promoted partition.
    pub copied_to: Offset,
    /// The source's log start offset, when this leader last heard of it.
    pub source_start: Option<Offset>,
    /// The source's high watermark, when this leader last heard of it.
    pub source_end: Option<Offset>,
    /// See [`MirrorPartitionStatus::behind`].
    pub behind: Option<Duration>,
    /// The log has all records that the source had at this time.
    pub caught_up_at: Option<TimestampMs>,
    /// The time since this leader saw the source's high watermark move.
    pub source_written_ago: Option<Duration>,
    /// The source's leader epoch in which the log is known to be a prefix of the source's.
    pub checked_in: Option<LeaderEpoch>,
    /// Why the partition is not copied now.
    pub problem: Option<String>,
}

/// A mirrored group, at its coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirroredGroup {
    pub group: GroupId,
    /// The mirrored topics in which the group has offsets at the source.
    #[serde(default)]
    pub topics: Vec<String>,
    pub has_moved: bool,
    pub has_source_members: bool,
    /// Why members that try to join here are held back.
    pub waits_for: Option<String>,
    /// Why the last copy of the offsets has failed.
    pub problem: Option<String>,
}

impl ClusterReport {
    /// Returns the status of each mirror, by name.
    pub fn mirrors(&self) -> Vec<MirrorStatus> {
        let status = |name: &String| {
            let reports = self.brokers.iter().filter_map(|(id, broker)| Some((*id, broker.mirrors.get(name)?)));
            mirror_status(&self.image, name, &reports.collect::<Vec<_>>(), self.now)
        };
        self.image.mirrors.keys().filter_map(status).collect()
    }

    /// Returns the groups and queues that have not moved here from the source of a mirror. Their offsets are copies, so
    /// they have lag and no members without being abandoned.
    pub fn groups_at_source(&self) -> BTreeSet<&GroupId> {
        let mirrors = self.brokers.values().flat_map(|broker| broker.mirrors.values());
        mirrors.flat_map(|mirror| &mirror.groups).filter(|group| !group.has_moved).map(|group| &group.group).collect()
    }
}

/// Combines the metadata with the reports of the brokers that have responded. `None`: there is no such mirror.
pub fn mirror_status(
    image: &ClusterImage,
    name: &str,
    reports: &[(BrokerId, &MirrorReport)],
    now: TimestampMs,
) -> Option<MirrorStatus> {
    let mirror = image.mirrors.get(name)?;
    let mut partitions = BTreeMap::new();
    let mut groups = BTreeMap::new();
    let mut cut_off: BTreeMap<&str, Vec<BrokerId>> = BTreeMap::new();
    for (broker, report) in reports {
        let is_led = |one: &&MirroredPartition| {
            image.partition(one.partition).is_some_and(|state| state.leader() == Some(*broker))
        };
        partitions.extend(report.partitions.iter().filter(is_led).map(|one| (one.partition, one)));
        groups.extend(report.groups.iter().map(|one| (&one.group, one)));
        if let Some(problem) = &report.source_problem {
            cut_off.entry(problem).or_default().push(*broker);
        }
    }
    let source_problems = cut_off.into_iter().map(|(problem, brokers)| {
        let noun = words::by_number(brokers.len(), "broker", "brokers");
        format!("{noun} {} can't use the source: {problem}", words::join(brokers))
    });
    let problems = source_problems.chain(reports.iter().flat_map(|(_, report)| report.problems.iter().cloned()));
    let status_of = |(topic, state): (&Arc<TopicState>, &TopicMirror)| {
        let mut status = topic_status(topic, state, &partitions, now);
        // The report may be from before a new cut-over or a fail-over.
        status.is_fenced |=
            state.is_cut_over_undone() && reports.iter().any(|(_, report)| report.late_fences.contains(&topic.id));
        status
    };
    let mut topics: Vec<_> = image.mirror_topics(name).map(status_of).collect();
    topics.sort_by(|one, other| one.topic.cmp(&other.topic));
    let addresses: BTreeSet<&String> = reports.iter().flat_map(|(_, report)| &report.source_addresses).collect();
    let status = MirrorStatus {
        name: name.to_owned(),
        source_addresses: addresses.into_iter().cloned().collect(),
        source_cluster_id: mirror.source_cluster_id.clone(),
        topic_pattern: mirror.topics.clone(),
        exclude_pattern: mirror.exclude_pattern.clone(),
        group_pattern: mirror.groups.clone(),
        bytes_per_second_max: mirror.bytes_per_second_max,
        bytes_per_second: reports.iter().map(|(_, report)| report.bytes_per_second).sum(),
        is_failed_over: mirror.is_failed_over,
        problems: problems.filter(|_| !mirror.is_failed_over).collect(),
        topics,
        groups: groups.into_values().map(group_status).collect(),
        losses: Vec::new(),
    };
    let losses = mirror_losses(&status, reports.iter().flat_map(|(_, report)| &report.omissions));
    Some(MirrorStatus { losses, ..status })
}

fn topic_status(
    topic: &TopicState,
    mirror: &TopicMirror,
    reported: &BTreeMap<TopicPartition, &MirroredPartition>,
    now: TimestampMs,
) -> MirrorTopicStatus {
    let partitions: Vec<_> = topic.iter().map(|(tp, _)| (tp.partition, reported.get(&tp).copied())).collect();
    let partition_problem = || {
        let mut problems = partitions.iter().filter_map(|(partition, report)| {
            let problem =
                report.map_or(Some("it has no leader here that responds"), |report| report.problem.as_deref());
            Some((partition, problem?))
        });
        let (partition, problem) = problems.next()?;
        Some(match problems.count() {
            0 => format!("partition {partition}: {problem}"),
            more => format!("partition {partition} (and {more} more): {problem}"),
        })
    };
    let (state, problem) = match &mirror.state {
        MirrorState::Following => (MirrorTopicState::Following, partition_problem()),
        MirrorState::Closing { .. } => (MirrorTopicState::Closing, partition_problem()),
        MirrorState::Stopped { why } => (MirrorTopicState::Stopped, Some(why.clone())),
        MirrorState::Promoted { .. } => (MirrorTopicState::Promoted, None),
    };
    let missed = mirror.missed.filter(|missed| now.get().saturating_sub(missed.at.get()) < MISSED_REPORTED_FOR_MS);
    let partition_status = |(partition, report): &(_, Option<&MirroredPartition>)| MirrorPartitionStatus {
        partition: *partition,
        copied_to: report.map(|report| report.copied_to),
        source_start: report.and_then(|report| report.source_start),
        source_end: report.and_then(|report| report.source_end),
        behind: report.and_then(|report| report.behind).filter(|_| mirror.is_copied()),
    };
    MirrorTopicStatus {
        topic: topic.name.to_string(),
        state,
        problem,
        cut_over_failure: mirror.cut_over_failure.clone(),
        is_fenced: mirror.has_fence,
        missed_records: missed.map(|MissedRecords { partition, from, to, at }| {
            format!("offsets {from} to {} of partition {partition}, noticed at {}", to.plus(-1), utc::format(at.get()))
        }),
        source_written_ago: partitions.iter().filter_map(|(_, report)| (*report)?.source_written_ago).min(),
        partitions: partitions.iter().map(partition_status).collect(),
    }
}

fn group_status(group: &MirroredGroup) -> MirrorGroupStatus {
    let state = match (&group.waits_for, group.has_moved) {
        (Some(_), _) => MirrorGroupState::Waiting,
        (None, true) => MirrorGroupState::Moved,
        (None, false) => MirrorGroupState::Following,
    };
    MirrorGroupStatus {
        group: group.group.to_string(),
        topics: group.topics.clone(),
        state,
        has_source_members: group.has_source_members,
        reason: group.waits_for.clone().or_else(|| group.problem.clone()),
    }
}

//! Mirrors that are behind or stopped, groups that can't move, and sources that are still written.
//!
//! Each finding has the cluster among its subjects. Its text may name the source's addresses and other topics, which
//! only those may see who may describe the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_metadata::{MirrorState, TopicMirror};
use highwater_types::units::{format_duration, format_rate};
use highwater_types::{BrokerId, GroupId, TopicName};
use highwater_views::{MirrorPartitionStatus, MirrorStatus, MirrorTopicStatus};

use super::{before, keep_first};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{
    FindingKind, MIRROR_BEHIND, MIRROR_COPYING, MIRROR_GROUP_WAITS, MIRROR_MISSED_RECORDS, MIRROR_OFFSETS_NOT_COPIED,
    MIRROR_SOURCE_AHEAD, MIRROR_SOURCE_UNUSABLE, MIRROR_STOPPED, MIRROR_SYNC_FAILING,
};
use crate::report::{ClusterReport, MirrorReport, MirroredGroup, MirroredPartition};
use crate::words::{brokers, by_number, count, list, sentence};

/// Elections and restarts at the source take less time.
const BEHIND_MAX: Duration = Duration::from_secs(30);
/// A broker that copies at this share of the rate limit counts as throttled. Its rate is that of a few fetches.
const THROTTLED_SHARE_MIN: f64 = 0.8;
/// The number of a mirror's problems that a finding quotes.
const QUOTED_MAX: usize = 3;

/// One mirror, with all that the rules know of it.
struct MirrorFacts<'a> {
    report: &'a ClusterReport,
    name: &'a str,
    status: &'a MirrorStatus,
    brokers: BTreeMap<BrokerId, &'a MirrorReport>,
    topics: Vec<MirroredTopic<'a>>,
}

struct MirroredTopic<'a> {
    name: &'a TopicName,
    mirror: &'a TopicMirror,
    status: &'a MirrorTopicStatus,
}

/// A partition that has been behind for longer than [`BEHIND_MAX`].
struct LatePartition<'a> {
    topic: &'a MirroredTopic<'a>,
    leader: BrokerId,
    progress: &'a MirroredPartition,
    behind: Duration,
}

/// Why a partition is behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LagCause {
    SourceUnusable,
    /// The last attempt to copy the partition has failed.
    Error,
    RateLimit,
    Unknown,
    /// The leader makes progress, and has yet to reach the records that the source had when it began.
    FirstCopy,
}

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let mut found = Vec::new();
    for status in &report.mirrors() {
        let mirror = MirrorFacts::new(report, status);
        found.extend(mirror.stopped());
        // A mirror that has failed over needs its source no more.
        if !status.is_failed_over {
            let late = mirror.late_partitions();
            let unusable = mirror.source_unusable(late.get(&LagCause::SourceUnusable).map_or(&[], Vec::as_slice));
            let offsets = if unusable.is_none() { mirror.offsets_not_copied() } else { Vec::new() };
            found.extend(unusable);
            found.extend(late.iter().filter_map(|(cause, partitions)| mirror.behind(*cause, partitions)));
            found.extend(mirror.sync_failing());
            found.extend(mirror.still_fenced());
            found.extend(offsets);
            found.extend(mirror.groups().filter_map(|group| mirror.group_waits(group)));
        }
        found.extend(mirror.missed_records());
        found.extend([false, true].into_iter().filter_map(|is_fail_over| mirror.mirror_source_ahead(is_fail_over)));
    }
    found
}

/// Names topics, as in `` `orders` and `payments` ``.
fn names<'a>(topics: impl IntoIterator<Item = &'a TopicName>) -> String {
    list(topics.into_iter().map(|topic| format!("`{topic}`")))
}

fn topics_of<'a>(late: &[LatePartition<'a>]) -> BTreeSet<&'a TopicName> {
    late.iter().map(|partition| partition.topic.name).collect()
}

/// Returns the number of the source's offsets that a topic lacks, in the partitions where that is known.
fn known_offsets_behind(topic: &MirrorTopicStatus) -> u64 {
    topic.partitions.iter().filter_map(MirrorPartitionStatus::offsets_behind).fold(0, u64::saturating_add)
}

impl<'a> MirrorFacts<'a> {
    fn new(report: &'a ClusterReport, status: &'a MirrorStatus) -> Self {
        let name = status.name.as_str();
        let brokers = report.brokers.iter().filter_map(|(id, broker)| Some((*id, broker.mirrors.get(name)?))).collect();
        let topic = |status: &'a MirrorTopicStatus| {
            let topic = report.image.topic_by_name(&status.topic)?;
            Some(MirroredTopic { name: &topic.name, mirror: topic.in_mirror(name)?, status })
        };
        Self { report, name, status, brokers, topics: status.topics.iter().filter_map(topic).collect() }
    }

    fn groups(&self) -> impl Iterator<Item = &'a MirroredGroup> {
        self.brokers.values().flat_map(|broker| &broker.groups)
    }

    /// Returns a finding about these topics, with the advice of its kind, that suggests to show the mirror's status.
    fn about<'t>(&self, kind: FindingKind, topics: impl IntoIterator<Item = &'t TopicName>) -> Finding {
        Finding {
            subjects: topics.into_iter().cloned().map(Subject::Topic).chain([Subject::Cluster]).collect(),
            advice: kind.advice.to_owned(),
            commands: vec![commands::mirror_status(self.name)],
            ..kind.finding()
        }
    }

    fn stopped(&self) -> Vec<Finding> {
        let mut by_reason: BTreeMap<&str, Vec<&TopicName>> = BTreeMap::new();
        for topic in &self.topics {
            if let MirrorState::Stopped { why } = &topic.mirror.state {
                by_reason.entry(why).or_default().push(topic.name);
            }
        }
        let describe = |(reason, topics): (&str, Vec<&TopicName>)| Finding {
            what: format!("Mirror `{}` has stopped copying {}.", self.name, names(topics.iter().copied())),
            why: format!(
                "{} Consumers get no new records, and producers are rejected. This cluster may have records that the \
                 source has lost.",
                sentence(reason)
            ),
            commands: vec![
                commands::mirror_status(self.name),
                commands::fail_over_topic(self.name, topics[0]),
                commands::restart_mirrored_topic(self.name, topics[0]),
            ],
            ..self.about(MIRROR_STOPPED, topics)
        };
        keep_first(&by_reason.into_iter().map(describe).collect::<Vec<_>>(), "topic")
    }

    /// Leaves out the partitions without a leader that responds, because other rules report them.
    fn late_partitions(&self) -> BTreeMap<LagCause, Vec<LatePartition<'_>>> {
        let image = &self.report.image;
        let copied: BTreeMap<&TopicName, &MirroredTopic<'_>> =
            self.topics.iter().filter(|topic| topic.mirror.is_copied()).map(|topic| (topic.name, topic)).collect();
        let mut late: BTreeMap<LagCause, Vec<LatePartition<'_>>> = BTreeMap::new();
        for (&leader, broker) in &self.brokers {
            for progress in &broker.partitions {
                let is_led = image.partition(progress.partition).is_some_and(|state| state.leader() == Some(leader));
                let topic = image.topic(progress.partition.topic).and_then(|topic| copied.get(&topic.name).copied());
                let behind = progress.behind.filter(|behind| is_led && *behind > BEHIND_MAX);
                if let Some((topic, behind)) = topic.zip(behind) {
                    let partition = LatePartition { topic, leader, progress, behind };
                    late.entry(self.lag_cause(broker, progress)).or_default().push(partition);
                }
            }
        }
        late
    }

    fn lag_cause(&self, leader: &MirrorReport, progress: &MirroredPartition) -> LagCause {
        let is_reached = |max: u64| leader.bytes_per_second as f64 >= THROTTLED_SHARE_MIN * max as f64;
        if leader.source_problem.is_some() {
            LagCause::SourceUnusable
        } else if progress.problem.is_some() {
            LagCause::Error
        } else if progress.caught_up_at.is_none() && leader.bytes_per_second > 0 {
            LagCause::FirstCopy
        } else if self.status.bytes_per_second_max.is_some_and(is_reached) {
            LagCause::RateLimit
        } else {
            LagCause::Unknown
        }
    }

    fn source_unusable(&self, late: &[LatePartition<'_>]) -> Option<Finding> {
        let problems = || self.brokers.iter().filter_map(|(id, broker)| Some((*id, broker.source_problem.as_ref()?)));
        let (_, problem) = problems().next()?;
        let cut_off = brokers(&problems().map(|(id, _)| id).collect());
        let behind = late.iter().map(|partition| partition.behind).max();
        let effect = behind.map(|behind| {
            let topics = topics_of(late);
            let are = by_number(topics.len(), "is", "are");
            format!(" {} {are} up to {} behind.", names(topics), format_duration(behind))
        });
        let unpromoted = self.topics.iter().filter(|topic| !topic.mirror.is_promoted());
        let mut finding = Finding {
            what: sentence(&format!("{cut_off} can't use the source of mirror `{}`", self.name)),
            since: behind.map(|behind| before(self.report, behind)),
            why: format!("{}{}", sentence(problem), effect.unwrap_or_default()),
            ..self.about(MIRROR_SOURCE_UNUSABLE, unpromoted.map(|topic| topic.name))
        };
        if !self.topics.is_empty() && self.topics.iter().all(|topic| topic.mirror.is_promoted()) {
            finding.advice = "All topics are promoted. If the source is shut down permanently, fail over and delete \
                              the mirror: its topics stay. Otherwise remove the cause that the error names."
                .to_owned();
            finding.commands.extend([commands::fail_over_mirror(self.name), commands::delete_mirror(self.name)]);
        }
        Some(finding)
    }

    fn behind(&self, cause: LagCause, late: &[LatePartition<'_>]) -> Option<Finding> {
        let worst = late.iter().max_by_key(|partition| partition.behind)?;
        let leaders = brokers(&late.iter().map(|partition| partition.leader).collect());
        let (evidence, advice, command) = match cause {
            LagCause::SourceUnusable => return None,
            LagCause::FirstCopy => return Some(self.first_copy(late, worst.behind)),
            LagCause::Error => (
                format!(
                    "Partition {} of `{}` can't be copied: {}",
                    worst.progress.partition.partition,
                    worst.topic.name,
                    worst.progress.problem.as_ref()?
                ),
                "Remove the cause that the error names. The leader retries automatically.",
                None,
            ),
            LagCause::RateLimit => {
                let max = self.status.bytes_per_second_max?;
                (
                    format!("the rate limit of {} is reached on {leaders}", format_rate(max as f64)),
                    "Raise the rate limit, if the source and the network can take the load.",
                    Some(commands::throttle_mirror(self.name, max.saturating_mul(2))),
                )
            }
            LagCause::Unknown => (
                format!(
                    "the cause is not known: there is no error on {leaders}, and the mirror copies {}",
                    format_rate(self.status.bytes_per_second as f64)
                ),
                "If it does not catch up, check the source's quotas and load, the network, and this cluster's disks \
                 and in-sync replicas.",
                None,
            ),
        };
        let topics = topics_of(late);
        let behind = format_duration(worst.behind);
        Some(Finding {
            what: format!("Mirror `{}` is {behind} behind in {}.", self.name, names(topics.iter().copied())),
            since: Some(before(self.report, worst.behind)),
            why: format!(
                "{} Consumers here get records late in {}, and a fail-over would lose those that are not copied.",
                sentence(&evidence),
                count(late.len(), "partition")
            ),
            advice: advice.to_owned(),
            commands: [commands::mirror_status(self.name)].into_iter().chain(command).collect(),
            ..self.about(MIRROR_BEHIND, topics)
        })
    }

    fn first_copy(&self, late: &[LatePartition<'_>], lasted: Duration) -> Finding {
        let topics = topics_of(late);
        let copying = self.topics.iter().filter(|topic| topics.contains(topic.name));
        let left = copying.map(|topic| known_offsets_behind(topic.status)).fold(0, u64::saturating_add);
        let limit = self.status.bytes_per_second_max;
        let limit = limit.map(|max| format!(" The rate limit of each broker is {}.", format_rate(max as f64)));
        Finding {
            what: format!(
                "Mirror `{}` is copying the existing records of {}.",
                self.name,
                names(topics.iter().copied())
            ),
            since: Some(before(self.report, lasted)),
            why: format!(
                "It copies {}, and has {} left.{} A fail-over would lose the records that are not copied.",
                format_rate(self.status.bytes_per_second as f64),
                count(left, "offset"),
                limit.unwrap_or_default()
            ),
            ..self.about(MIRROR_COPYING, topics)
        }
    }

    fn sync_failing(&self) -> Option<Finding> {
        let problems: BTreeSet<&String> = self.brokers.values().flat_map(|broker| &broker.problems).collect();
        if problems.is_empty() {
            return None;
        }
        let mut why: Vec<String> = problems.iter().take(QUOTED_MAX).map(|problem| sentence(problem)).collect();
        if problems.len() > QUOTED_MAX {
            why.push(format!("The status lists {}.", count(problems.len() - QUOTED_MAX, "more problem")));
        }
        // A fence belongs to a cut-over that is in progress or complete.
        let is_left_fenced =
            |mirror: &TopicMirror| mirror.has_fence && mirror.attempt().is_none() && !mirror.is_promoted();
        let fenced: Vec<&TopicName> =
            self.topics.iter().filter(|topic| is_left_fenced(topic.mirror)).map(|topic| topic.name).collect();
        if !fenced.is_empty() {
            why.push(format!(
                "Both clusters may reject writes to {}, until the ACL at the source that denies Write to `User:*` is \
                 deleted.",
                names(fenced.iter().copied())
            ));
        }
        Some(Finding {
            what: format!("Mirror `{}` can't keep all topics, groups or ACLs in sync with its source.", self.name),
            why: why.join(" "),
            ..self.about(MIRROR_SYNC_FAILING, fenced)
        })
    }

    fn still_fenced(&self) -> Option<Finding> {
        let fenced = self.topics.iter().filter(|topic| topic.status.is_fenced && topic.mirror.is_cut_over_undone());
        let fenced: Vec<&TopicName> = fenced.map(|topic| topic.name).collect();
        (!fenced.is_empty()).then(|| Finding {
            what: format!(
                "The source of mirror `{}` is fenced for {}, although the cut-over has failed.",
                self.name,
                names(fenced.iter().copied())
            ),
            why: "Neither the source nor this cluster accepts writes. A late request of the cut-over may have created \
                  the ACL that denies Write to `User:*`, but another cluster or an operator creates the same one."
                .to_owned(),
            advice: "Find out who has created that ACL. Keep it if it is intended, or if any cluster has promoted the \
                     topic or is about to: two clusters would accept writes without it. Otherwise delete it at the \
                     source."
                .to_owned(),
            ..self.about(MIRROR_SYNC_FAILING, fenced)
        })
    }

    fn offsets_not_copied(&self) -> Vec<Finding> {
        let mut by_problem: BTreeMap<&str, BTreeSet<&GroupId>> = BTreeMap::new();
        // A group whose members wait has a finding of its own.
        for group in self.groups().filter(|group| group.waits_for.is_none()) {
            if let Some(problem) = &group.problem {
                by_problem.entry(problem).or_default().insert(&group.group);
            }
        }
        let describe = |(problem, groups): (&str, BTreeSet<&GroupId>)| Finding {
            // `about` shows a finding whose first subject is a group only for that group.
            subjects: [Subject::Cluster]
                .into_iter()
                .chain(groups.iter().copied().cloned().map(Subject::Group))
                .collect(),
            what: format!(
                "Mirror `{}` can't copy the offsets of {} {}.",
                self.name,
                by_number(groups.len(), "group", "groups"),
                list(groups.iter().map(|group| format!("`{group}`")))
            ),
            why: format!(
                "{} After a fail-over, members would start at older offsets, or follow their `auto.offset.reset`.",
                sentence(problem)
            ),
            ..self.about(MIRROR_OFFSETS_NOT_COPIED, [])
        };
        by_problem.into_iter().map(describe).collect()
    }

    fn group_waits(&self, group: &MirroredGroup) -> Option<Finding> {
        Some(Finding {
            subjects: vec![Subject::Group(group.group.clone()), Subject::Cluster],
            what: format!(
                "Members of group `{}` wait until it has moved from the source of mirror `{}`.",
                group.group, self.name
            ),
            why: format!(
                "{} Meanwhile, the members here get COORDINATOR_LOAD_IN_PROGRESS, and retry.",
                sentence(group.waits_for.as_ref()?)
            ),
            ..self.about(MIRROR_GROUP_WAITS, [])
        })
    }

    fn missed_records(&self) -> Option<Finding> {
        let missed = || self.topics.iter().filter_map(|topic| Some((topic, topic.status.missed_records.as_ref()?)));
        let (latest, records) = missed().max_by_key(|(topic, _)| topic.mirror.missed.map(|missed| missed.at))?;
        let topics = || missed().map(|(topic, _)| topic.name);
        Some(Finding {
            what: format!(
                "The source deleted records of {} before mirror `{}` had copied them.",
                names(topics()),
                self.name
            ),
            why: format!("The last gap is in `{}`: {records}. Consumers here never get these records.", latest.name),
            ..self.about(MIRROR_MISSED_RECORDS, topics())
        })
    }

    /// Describes the topics that a fail-over has promoted, or else those that a cut-over has promoted.
    fn mirror_source_ahead(&self, after_fail_over: bool) -> Option<Finding> {
        let is_meant = |topic: &&MirroredTopic<'_>| {
            matches!(topic.mirror.state, MirrorState::Promoted { is_fail_over, .. } if is_fail_over == after_fail_over)
                && known_offsets_behind(topic.status) > 0
        };
        let topics: Vec<&MirroredTopic<'_>> = self.topics.iter().filter(is_meant).collect();
        if topics.is_empty() {
            return None;
        }
        let offsets = topics.iter().map(|topic| known_offsets_behind(topic.status)).fold(0, u64::saturating_add);
        let written = topics.iter().filter_map(|topic| topic.status.source_written_ago).min();
        let written = written.map(|time| format!(" The source's log last grew {} ago.", format_duration(time)));
        let cause = if after_fail_over {
            "These may be just the records that the fail-over has lost. If their number grows, producers still write \
             to the source."
        } else {
            "They were written there after the cut-over."
        };
        let topics = || topics.iter().map(|topic| topic.name);
        Some(Finding {
            what: format!(
                "The source of mirror `{}` has {} of {} that this cluster will never get.",
                self.name,
                count(offsets, "offset"),
                names(topics())
            ),
            why: format!("{cause}{}", written.unwrap_or_default()),
            ..self.about(MIRROR_SOURCE_AHEAD, topics())
        })
    }
}

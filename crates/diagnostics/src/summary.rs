//! Selects findings, and sums them up.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use highwater_types::{BrokerId, GROUPS_TOPIC, GroupId, TopicName, is_internal_topic};

use crate::evidence::missing_evidence;
use crate::finding::{Finding, Subject};
use crate::merge;
use crate::report::{ClusterReport, GroupPartition};
use crate::words::count;

/// The number of findings of one kind that [`condense`] keeps.
const SHOWN_MAX: usize = 20;

/// Returns one sentence about `subject`: the worst finding, the evidence that is missing, or else that all is well.
/// `findings` are the result of [`about`].
pub fn summary<F: Borrow<Finding>>(findings: &[F], subject: &Subject, report: &ClusterReport) -> String {
    if let Some(worst) = findings.first() {
        return worst.borrow().what.clone();
    }
    if let Some(sentence) = missing_evidence(report, subject) {
        return sentence;
    }
    if *subject != Subject::Cluster {
        return format!("No findings for {subject}.");
    }
    format!("Healthy, no findings: {}, {}.", count(report.image.brokers.len(), "broker"), client_topics(report))
}

/// Counts the topics of clients and their partitions, as in `2 topics with 12 partitions`. The internal topics are left
/// out, as in `highwater topic list`.
pub(crate) fn client_topics(report: &ClusterReport) -> String {
    let topics = || report.image.topics.values().filter(|topic| !is_internal_topic(topic.name.as_str()));
    let partitions: usize = topics().map(|topic| topic.partitions.len()).sum();
    format!("{} with {}", count(topics().count(), "topic"), count(partitions, "partition"))
}

/// Returns the findings that matter to somebody who asks about `subject`, the worst first.
///
/// A topic also gets the findings about the brokers that have its replicas, and about the groups that are behind in it.
/// A group gets those about the topics that it reads, and about the topic in which it is stored.
pub fn about<'a>(findings: &'a [Finding], subject: &Subject, report: &ClusterReport) -> Vec<&'a Finding> {
    let (topics, brokers) = match subject {
        Subject::Cluster => return findings.iter().collect(),
        Subject::Topic(topic) | Subject::Partition(topic, _) => {
            (BTreeSet::from([topic.clone()]), brokers_of(topic, report))
        }
        Subject::Group(group) => (topics_of(group, report), BTreeSet::new()),
        Subject::Broker(_) | Subject::Controller(_) => (BTreeSet::new(), BTreeSet::new()),
    };
    let lagging = match subject {
        Subject::Topic(topic) => groups_behind_in(topic, report),
        _ => BTreeSet::new(),
    };
    let matters = |finding: &&Finding| {
        // Other topics can suffer from the same broker. So a broker counts only if the finding is about it in the first
        // place.
        let is_about_related = match finding.subjects.first() {
            Some(Subject::Broker(broker)) => brokers.contains(broker),
            Some(Subject::Group(group)) => lagging.contains(group),
            _ => false,
        };
        let is_about = |it: &Subject| match it {
            Subject::Topic(topic) | Subject::Partition(topic, _) => topics.contains(topic),
            it => it == subject,
        };
        // The trouble of another group on the same topic does not affect this one.
        let is_about_other_group = matches!(
            (subject, finding.subjects.first()), (Subject::Group(asked), Some(Subject::Group(other))) if asked != other
        );
        !is_about_other_group && (is_about_related || finding.subjects.iter().any(is_about))
    };
    findings.iter().filter(matters).collect()
}

/// Returns the brokers that have replicas of the topic.
pub(crate) fn brokers_of(topic: &TopicName, report: &ClusterReport) -> BTreeSet<BrokerId> {
    let topic = report.image.topic_by_name(topic.as_str());
    topic.into_iter().flat_map(|topic| &topic.partitions).flat_map(|state| &state.replicas).copied().collect()
}

fn groups_behind_in<'a>(topic: &TopicName, report: &'a ClusterReport) -> BTreeSet<&'a GroupId> {
    let id = report.image.topic_by_name(topic.as_str()).map(|topic| topic.id);
    let is_behind = |partition: &GroupPartition| Some(partition.partition.topic) == id && partition.backlog.is_overdue;
    report.groups.iter().filter(|group| group.partitions.iter().any(is_behind)).map(|group| &group.group).collect()
}

/// Returns the topics that the group depends on.
fn topics_of(group: &GroupId, report: &ClusterReport) -> BTreeSet<TopicName> {
    let read = report.groups.iter().filter(|other| other.group == *group).flat_map(|group| group.topics());
    let read = read.chain(report.queue(group.as_str()).into_iter().flat_map(|queue| queue.topics()));
    let names = read.filter_map(|topic| Some(report.image.topic(topic)?.name.clone()));
    names.chain(TopicName::new(GROUPS_TOPIC)).collect()
}

/// Shortens a list that people read: merges findings with one cause, and keeps the first ones of each kind. The last
/// one of a kind counts those that are left out.
///
/// Call it after [`about`], so that nobody is shown another subject's finding instead of their own.
pub fn condense<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Vec<Finding> {
    let mut kept: Vec<Finding> = Vec::new();
    // For each kind: the number of its findings, and the index of the last one that is kept.
    let mut kinds: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for finding in merge::by_cause(findings) {
        let (number, last) = kinds.entry(finding.code).or_default();
        *number += 1;
        if *number <= SHOWN_MAX {
            *last = kept.len();
            kept.push(finding);
        }
    }
    for (number, last) in kinds.into_values().filter(|(number, _)| *number > SHOWN_MAX) {
        let others = count(number - SHOWN_MAX, "more finding");
        kept[last].why.push_str(&format!(" This list omits {others} of this kind: ask about a topic or a group."));
    }
    kept
}

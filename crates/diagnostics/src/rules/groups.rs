//! Consumer groups that can't start, or are behind.

use std::collections::BTreeMap;

use highwater_types::units::format_duration;
use highwater_types::{PUBLISHER_PREFIX, TRANSACTIONS_TOPIC, TopicName};

use super::{lag_chain, retention};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{FINDING_KINDS, GROUPS_UNAVAILABLE, TRANSACTIONS_UNAVAILABLE};
use crate::report::{ClusterReport, GroupReport};
use crate::words::{count, sentence};

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let mut all = Vec::new();
    let (at_source, clients) = (report.groups_at_source(), lag_chain::Clients::of(report));
    // A publisher's group stores what was written, and not what was read.
    for group in report.groups.iter().filter(|group| !group.group.as_str().starts_with(PUBLISHER_PREFIX)) {
        if group.members == 0 && at_source.contains(&group.group) {
            continue;
        }
        all.extend(lag_chain::find(report, &clients, group));
        all.extend(retention::find(report, group));
    }
    all.sort_by_key(|finding| FINDING_KINDS.iter().position(|kind| kind.code == finding.code));
    [uncreated_topics(report), all].concat()
}

/// Says how many records wait for the group, and how old they are.
pub(super) fn waiting(report: &ClusterReport, group: &GroupReport) -> String {
    let lag = group.known_lag();
    let oldest = group.lag_time(report.now).map(|time| format!(", and the oldest is {} old", format_duration(time)));
    format!(
        "{} {} for it{}.",
        count(lag, "record"),
        if lag == 1 { "waits" } else { "wait" },
        oldest.unwrap_or_default()
    )
}

/// Describes internal topics that brokers could not create.
fn uncreated_topics(report: &ClusterReport) -> Vec<Finding> {
    let mut reasons: BTreeMap<&TopicName, &str> = BTreeMap::new();
    for (topic, reason) in report.brokers.values().flat_map(|broker| &broker.uncreated_topics) {
        if report.image.topic_by_name(topic.as_str()).is_none() {
            reasons.insert(topic, reason);
        }
    }
    let describe = |(topic, reason): (&TopicName, &str)| {
        let (kind, what) = match topic.as_str() {
            TRANSACTIONS_TOPIC => (TRANSACTIONS_UNAVAILABLE, "No transaction can begin."),
            _ => (GROUPS_UNAVAILABLE, "No consumer group can start."),
        };
        Finding {
            subjects: vec![Subject::Topic(topic.clone())],
            what: what.to_owned(),
            why: format!("The internal topic `{topic}` can't be created. {}", sentence(reason)),
            advice: "Start more brokers, or lower `broker.internal_topics_replication_factor`. Clients retry \
                     automatically."
                .to_owned(),
            commands: vec![commands::DESCRIBE_CLUSTER.to_owned()],
            ..kind.finding()
        }
    };
    reasons.into_iter().map(describe).collect()
}

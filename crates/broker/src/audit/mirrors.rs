//! Describes what operators do with mirrors, and what mirrors change by themselves.

use std::collections::BTreeMap;

use highwater_metadata::{ClusterImage, Mirror, MirrorCommand, MirrorUpdate};
use highwater_types::TopicId;

use super::{AdminChange, list, or_all_topics};
use crate::caller::Caller;

fn topic_name(image: &ClusterImage, id: TopicId) -> String {
    image.topic(id).map_or_else(|| id.to_string(), |topic| topic.name.to_string())
}

/// Returns the action and the details of a change of a mirror.
pub(super) fn describe_mirror_command(command: &MirrorCommand, image: &ClusterImage) -> (&'static str, String) {
    let name = |id: &TopicId| topic_name(image, *id);
    match command {
        MirrorCommand::Create { mirror, .. } => {
            let Mirror { source_cluster_id, topics, exclude_pattern, groups, adopts, .. } = mirror;
            let topics =
                if exclude_pattern.is_empty() { topics } else { &format!("{topics} except {exclude_pattern}") };
            let adopts = if *adopts { ", adopting topics" } else { "" };
            ("create mirror", format!("topics {topics} and groups {groups} of cluster {source_cluster_id}{adopts}"))
        }
        MirrorCommand::SetRate { bytes_per_second_max: Some(rate) } => ("throttle mirror", format!("{rate} bytes/s")),
        MirrorCommand::SetRate { bytes_per_second_max: None } => ("throttle mirror", "no limit".to_owned()),
        MirrorCommand::SetPatterns { topics, exclude, groups } => {
            let patterns = [("topics", topics), ("exclude", exclude), ("groups", groups)];
            let given =
                patterns.into_iter().filter_map(|(what, pattern)| Some(format!("{what} {}", pattern.as_ref()?)));
            ("alter mirror", list(given, ", ", |text| text))
        }
        MirrorCommand::CutOver { topics, .. } => ("begin cut-over", list(topics, ", ", |(id, _)| name(id))),
        MirrorCommand::FailOver { topics } => ("fail over", or_all_topics(list(topics, ", ", name))),
        MirrorCommand::Restart { topics, .. } => ("restart mirror", list(topics, ", ", |topic| topic.name.to_string())),
        MirrorCommand::Delete { deletes_topics } => {
            ("delete mirror", if *deletes_topics { "with its topics" } else { "" }.to_owned())
        }
    }
}

impl<'a> AdminChange<'a> {
    /// Returns the change that the mirror `name` makes by itself. Returns `None` if the update changes only the mirror.
    pub fn by_mirror(caller: &'a Caller, name: &str, update: &MirrorUpdate, image: &ClusterImage) -> Option<Self> {
        let configs = |set: &BTreeMap<String, String>| list(set, ", ", |(key, value)| format!("{key}={value}"));
        let (action, resource, details) = match update {
            MirrorUpdate::Follow { topic, .. } => {
                let is_new = image.topic_by_name(topic.name.as_str()).is_none();
                let details = [Some(format!("{} partitions", topic.partitions)), topic.configs.as_ref().map(configs)];
                let details = details.into_iter().flatten().collect::<Vec<_>>().join(", ");
                (if is_new { "create topic" } else { "alter topic" }, topic.name.to_string(), details)
            }
            MirrorUpdate::FollowQueue { queue, set, .. } => ("alter group configs", queue.to_string(), configs(set)),
            MirrorUpdate::Promote { partitions, .. } => {
                ("complete cut-over", name.to_owned(), list(partitions, ", ", |(id, _)| topic_name(image, *id)))
            }
            MirrorUpdate::RaiseConfigEpoch
            | MirrorUpdate::Stop { .. }
            | MirrorUpdate::CutOverFailed { .. }
            | MirrorUpdate::FenceRemoved { .. }
            | MirrorUpdate::CaughtUp { .. }
            | MirrorUpdate::CutOffsets { .. }
            | MirrorUpdate::Missed { .. } => return None,
        };
        let description =
            super::Description { action, resource, details: Some(format!("by mirror {name}: {details}")) };
        Some(Self { caller, description, outcome_is_known: false })
    }
}

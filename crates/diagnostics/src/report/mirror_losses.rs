//! Lists what would be lost if a mirror's source were abandoned now. All commands about mirrors take their verdict from
//! this list, and [`MirrorStep`](highwater_views::MirrorStep) says which of them stop at each entry.

use std::collections::BTreeSet;

use highwater_types::Offset;
use highwater_types::words::{count, some_of};
use highwater_views::{
    MirrorGroupState, MirrorGroupStatus, MirrorLoss, MirrorLossKind, MirrorStatus, MirrorTopicState, MirrorTopicStatus,
};
use serde::{Deserialize, Serialize};

/// Something that an application needs, and that a mirror does not copy however long it runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Omission {
    /// A group reads the mirrored topics `reads`, and also uses topics that the mirror's pattern does not match.
    Topics { group: String, reads: Vec<String>, left_out: Vec<String> },
    /// This cluster does not support the values of these configs, given as `key=value`.
    Configs { topic: String, unsupported: Vec<String> },
    /// In an adopted topic, a group has a higher offset here than at the source. Only the operator knows which is
    /// right.
    Rewind { group: String, topic: String, partition: u32, here: Offset, at_source: Offset },
}

/// Returns the losses of a mirror, sorted. Ignores [`MirrorStatus::losses`].
pub fn mirror_losses<'a>(status: &MirrorStatus, omissions: impl IntoIterator<Item = &'a Omission>) -> Vec<MirrorLoss> {
    let of_problem = |problem: &String| MirrorLoss {
        kind: MirrorLossKind::Unknown,
        topics: Vec::new(),
        description: problem.clone(),
    };
    let mut losses = BTreeSet::from_iter(status.topics.iter().filter_map(of_topic));
    losses.extend(status.groups.iter().filter_map(of_group));
    losses.extend(status.problems.iter().map(of_problem));
    losses.extend(omissions.into_iter().map(|omission| of_omission(&status.name, omission)));
    losses.into_iter().collect()
}

fn of_topic(topic: &MirrorTopicStatus) -> Option<MirrorLoss> {
    let name = &topic.topic;
    let known = topic.partitions.iter().filter_map(|one| one.offsets_behind()).fold(0, u64::saturating_add);
    let offsets = count(known, "offset");
    let (kind, description) = match topic.state {
        MirrorTopicState::Stopped => {
            let why = topic.problem.as_deref().unwrap_or("no reason is known");
            let unknown = "each cluster may have any number of records that the other one does not have";
            (MirrorLossKind::TopicStopped, format!("topic {name} is stopped ({why}), so {unknown}"))
        }
        MirrorTopicState::Promoted if known == 0 => return None,
        MirrorTopicState::Promoted => (
            MirrorLossKind::RecordsLeftAtSource,
            format!("the source has {offsets} of the promoted topic {name} that this cluster will never get"),
        ),
        MirrorTopicState::Following | MirrorTopicState::Closing => {
            // The leader of a partition that lags may not have heard of the source's newest records.
            let is_current = topic.offsets_behind().is_some()
                && topic.problem.is_none()
                && topic.partitions.iter().all(|one| one.behind.is_some_and(|lag| lag.is_zero()));
            let description = match (known, is_current) {
                (0, true) => return None,
                (_, true) => format!("topic {name} is missing {offsets} of the source"),
                (0, false) => format!(
                    "topic {name} is missing everything that the source has received since it was \
                    last in sync"
                ),
                (_, false) => format!("topic {name} is missing at least {offsets} of the source"),
            };
            (MirrorLossKind::RecordsNotCopied, description)
        }
    };
    Some(MirrorLoss { kind, topics: vec![name.clone()], description })
}

fn of_group(group: &MirrorGroupStatus) -> Option<MirrorLoss> {
    let name = &group.group;
    let description = match (group.state, &group.reason) {
        (MirrorGroupState::Moved, None) if !group.has_source_members => return None,
        (MirrorGroupState::Moved, reason) => {
            let why = reason.as_deref().unwrap_or("it has members at the source");
            format!("group {name} may skip or repeat records: {why}")
        }
        _ if group.has_source_members => format!("group {name} still has members at the source, so move or stop them"),
        (_, reason) => format!("group {name} may be missing its last offsets: {}", reason.as_ref()?),
    };
    Some(MirrorLoss { kind: MirrorLossKind::GroupOffsets, topics: group.topics.clone(), description })
}

fn of_omission(mirror: &str, omission: &Omission) -> MirrorLoss {
    let (topics, description) = match omission {
        Omission::Topics { group, reads, left_out } => (
            reads.clone(),
            format!(
                "group {group} also uses {}, which the mirror leaves out, so its application may lose state: widen \
                 --topics, or name them in --exclude (`highwater mirror alter {mirror}` changes both); \
                 `highwater mirror restart` copies those that were deleted here",
                some_of("topic", left_out)
            ),
        ),
        Omission::Configs { topic, unsupported } => (
            vec![topic.clone()],
            format!(
                "topic {topic} has the unsupported {} at the source, so it may behave differently here; no record is \
                 deleted because of that",
                some_of("config", unsupported)
            ),
        ),
        Omission::Rewind { group, topic, partition, here, at_source } => (
            vec![topic.clone()],
            format!(
                "group {group} has offset {here} in {topic}-{partition} here, and {at_source} at the source, so it may \
                 skip records: if the source is right, delete the group here"
            ),
        ),
    };
    MirrorLoss { kind: MirrorLossKind::ApplicationState, topics, description }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use highwater_types::PartitionId;
    use highwater_views::{MirrorPartitionStatus, MirrorStep};

    use super::*;

    /// Returns a mirror with one partition, which ends at offset 100 at the source.
    fn mirror(state: MirrorTopicState, copied_to: Option<i64>, lag_ms: Option<u64>) -> MirrorStatus {
        let partition = MirrorPartitionStatus {
            partition: PartitionId::new(0),
            copied_to: copied_to.map(Offset::new),
            source_start: Some(Offset::ZERO),
            source_end: Some(Offset::new(100)),
            behind: lag_ms.map(Duration::from_millis),
        };
        let topic =
            MirrorTopicStatus { topic: "orders".into(), state, partitions: vec![partition], ..Default::default() };
        MirrorStatus { topics: vec![topic], ..MirrorStatus::default() }
    }

    fn stopped_steps(mut status: MirrorStatus, omissions: &[Omission], topics: &[&str]) -> Vec<MirrorStep> {
        use MirrorStep::{Abandon, CutOver, Delete, FailOver, Verify};
        status.losses = mirror_losses(&status, omissions);
        let topics: Vec<String> = topics.iter().map(ToString::to_string).collect();
        let steps = [Verify, CutOver, FailOver, Delete, Abandon].into_iter();
        steps.filter(|step| !status.losses_of(*step, &topics).is_empty()).collect()
    }

    #[test]
    fn a_topic_loses_nothing_only_if_it_is_known_to_have_all_records() {
        use MirrorStep::{Abandon, Delete, FailOver, Verify};
        use MirrorTopicState::{Following, Promoted, Stopped};
        for (state, copied_to, lag_ms, expected) in [
            (Following, Some(100), Some(0), &[][..]),
            (Following, Some(90), Some(0), &[FailOver]),
            (Following, Some(100), Some(30_000), &[FailOver]),
            (Following, None, None, &[FailOver]),
            (Stopped, Some(100), None, &[Verify, FailOver, Abandon]),
            (Promoted, Some(100), None, &[]),
            (Promoted, Some(90), None, &[Verify, Delete, Abandon]),
        ] {
            assert_eq!(stopped_steps(mirror(state, copied_to, lag_ms), &[], &[]), expected, "{state:?} {copied_to:?}");
        }
    }

    #[test]
    fn a_step_about_some_topics_stops_only_at_their_losses() {
        use MirrorStep::{CutOver, Delete, FailOver, Verify};
        let current = mirror(MirrorTopicState::Following, Some(100), Some(0));
        let omissions =
            [Omission::Topics { group: "app".into(), reads: vec!["orders".into()], left_out: vec!["state".into()] }];
        assert_eq!(stopped_steps(current.clone(), &omissions, &["orders"]), [Verify, CutOver, FailOver]);
        assert_eq!(stopped_steps(current.clone(), &omissions, &["payments"]), []);
        let with_problem = MirrorStatus { problems: vec!["topic x is not mirrored".into()], ..current };
        assert_eq!(
            stopped_steps(with_problem.clone(), &[], &[]),
            [Verify, CutOver, FailOver, Delete, MirrorStep::Abandon]
        );
        assert_eq!(stopped_steps(with_problem, &[], &["orders"]), []);
    }
}

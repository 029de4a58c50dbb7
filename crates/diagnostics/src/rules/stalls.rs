//! Members of groups that commit nothing although records wait for them.

use highwater_types::units::format_duration;
use highwater_types::utc;

use super::{before, rebalances};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{MEMBER_STALLED, RECORD_BLOCKS_GROUP};
use crate::members::member_name;
use crate::report::{ClusterReport, GroupPartition, GroupReport};
use crate::words::{count, sentence};

/// Describes a group whose members fetch from the same offset again and again.
///
/// Only this is evidence against a record, so only this finding offers to skip one. If a member crashes, all of its
/// partitions are fetched again. Then nobody knows which of them has the record, and nothing is offered.
pub(super) fn blocking_record(report: &ClusterReport, group: &GroupReport) -> Option<Finding> {
    let blocked: Vec<&GroupPartition> = group.partitions.iter().filter(|it| it.backlog.repeated.is_some()).collect();
    let partition = blocked.iter().copied().max_by_key(|partition| partition.lag())?;
    let repeated = partition.backlog.repeated?;
    let topic = &report.image.topic(partition.partition.topic)?.name;
    let id = partition.partition.partition;
    let offset = repeated.offset;
    let mut why = format!(
        "Its members have fetched from there {} in {}, and have committed nothing.",
        count(repeated.times, "time"),
        format_duration(repeated.first_ago)
    );
    if let Some(storm) = rebalances::storm(report, group) {
        why = format!("{why} {}", storm.what);
    }
    let mut commands = vec![commands::show_record(topic, id, offset)];
    let (guess, advice) = if blocked.len() == 1 {
        commands.push(commands::skip_record(&group.group, topic, id, offset));
        (
            "They probably fail at that record, or at one soon after it.".to_owned(),
            "Look at the record, and at the log of the client. If the log names this record, and it can't be handled: \
             stop the members, run the last command, and start them again.",
        )
    } else {
        commands.push(commands::describe_group(&group.group));
        let others = count(blocked.len() - 1, "other partition");
        (
            format!("The same happens in {others}. They may fail at a record in any of them, or for another reason."),
            "Look at the log of the client. It should say why it fails.",
        )
    };
    Some(Finding {
        subjects: vec![Subject::Group(group.group.clone()), Subject::Partition(topic.clone(), id)],
        what: format!("Group `{}` does not get past offset {offset} in partition {id} of `{topic}`.", group.group),
        since: Some(before(report, repeated.first_ago)),
        why: format!("{why} {guess}"),
        advice: advice.to_owned(),
        commands,
        ..RECORD_BLOCKS_GROUP.finding()
    })
}

/// Describes the stalled member with the most unread records.
pub(super) fn stalled_member(report: &ClusterReport, group: &GroupReport) -> Option<Finding> {
    let stalled = || group.partitions.iter().filter(|partition| partition.is_stalled);
    let partition = stalled().max_by_key(|partition| partition.lag())?;
    let topic = &report.image.topic(partition.partition.topic)?.name;
    let id = partition.partition.partition;
    let (client_id, host) = partition.member.as_ref()?;
    let (next, _) = partition.backlog.oldest?;
    let commit = match partition.last_commit {
        Some(at) => {
            format!("its last commit in partition {id} of `{topic}` was at {}", utc::format_with_age(at, report.now))
        }
        None => format!("it has committed nothing in partition {id} of `{topic}` yet"),
    };
    let mut why = sentence(&format!("{} is alive, but {commit}", member_name(client_id, host)));
    why.push_str(match partition.backlog.is_fetching {
        Some(true) => " It still fetches records, which clients also do ahead of an application that hangs.",
        Some(false) => " It fetches no new records there.",
        None => "",
    });
    if let others @ 1.. = stalled().count() - 1 {
        why.push_str(&format!(" Nothing is committed in {} either.", count(others, "other partition")));
    }
    let lag: u64 = stalled().filter_map(GroupPartition::lag).sum();
    let wait = if lag == 1 { "waits" } else { "wait" };
    Some(Finding {
        subjects: vec![Subject::Group(group.group.clone()), Subject::Partition(topic.clone(), id)],
        what: format!(
            "A member of group `{}` has stopped committing, while {} {wait}.",
            group.group,
            count(lag, "record")
        ),
        why: format!(
            "{why} It may hang, or work on one record for long. The oldest uncommitted one is at offset {next}."
        ),
        advice: "Look at the log of the client, and restart it if it hangs.".to_owned(),
        commands: vec![commands::show_record(topic, id, next), commands::describe_group(&group.group)],
        ..MEMBER_STALLED.finding()
    })
}

//! Moves of replicas that make no progress, and a paused balancer.

use highwater_metadata::{EventKind, TopicState};
use highwater_types::{BrokerId, TimestampMs};

use super::describe_first;
use crate::absence::{Absence, Causes};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{BALANCER_PAUSED, MOVE_STUCK};
use crate::report::ClusterReport;
use crate::scan::{PartitionOfTopic, Scan};
use crate::words::{count, sentence};

/// The partitions of a topic whose moves make no progress.
struct StuckMove<'a> {
    topic: &'a TopicState,
    partitions: usize,
    causes: Causes,
    /// A leader can't read all of its log, although it has space.
    has_unreadable_leader: bool,
}

pub(super) fn find(scan: &Scan<'_>) -> Vec<Finding> {
    let by_topic = scan.moving.chunk_by(|one, next| one.topic.id == next.topic.id);
    let stuck: Vec<StuckMove<'_>> = by_topic.filter_map(|partitions| stuck_move(scan, partitions)).collect();
    describe_first(
        &stuck,
        "topic",
        |stuck| Subject::Topic(stuck.topic.name.clone()),
        |stuck| describe(scan.report, stuck),
    )
}

pub(super) fn find_paused_balancer(report: &ClusterReport) -> Option<Finding> {
    let active = report.controllers.iter().find(|controller| Some(controller.id) == report.active_controller)?;
    let reason = sentence(active.balancer_pause.as_ref()?);
    Some(Finding {
        subjects: vec![Subject::Cluster],
        what: "The balancer is paused.".to_owned(),
        why: format!("{reason} Meanwhile, no replicas move to new brokers or away from full disks."),
        advice: BALANCER_PAUSED.advice.to_owned(),
        commands: vec![commands::PLAN_BALANCE.to_owned()],
        ..BALANCER_PAUSED.finding()
    })
}

/// Returns the moves of one topic that make no progress, if there are any.
fn stuck_move<'a>(scan: &Scan<'a>, partitions: &[PartitionOfTopic<'a>]) -> Option<StuckMove<'a>> {
    let mut stuck = 0;
    let mut causes: Vec<(Absence, BrokerId)> = Vec::new();
    let topic = partitions.first()?.topic;
    let min_insync_replicas = topic.config().min_insync_replicas as usize;
    let mut has_unreadable_leader = false;
    for partition in partitions {
        let before = causes.len();
        let leader = unreadable_leader(scan, partition);
        has_unreadable_leader |= leader.is_some();
        causes.extend(leader);
        causes.extend(obstacles(scan, partition, min_insync_replicas));
        stuck += usize::from(causes.len() > before);
    }
    (stuck > 0).then(|| StuckMove {
        topic,
        partitions: stuck,
        causes: causes.into_iter().collect(),
        has_unreadable_leader,
    })
}

/// Returns the replicas that the move needs and that can't catch up, with the reason.
fn obstacles(
    scan: &Scan<'_>,
    partition: &PartitionOfTopic<'_>,
    min_insync_replicas: usize,
) -> Vec<(Absence, BrokerId)> {
    let can_catch_up = |broker: BrokerId| {
        partition.state.isr.contains(&broker)
            || matches!(
                scan.absence(partition, broker),
                Absence::CatchingUp | Absence::Starting | Absence::ShuttingDown | Absence::Unknown
            )
    };
    let awaited = partition.state.move_waits_for(min_insync_replicas, can_catch_up);
    awaited.into_iter().map(|broker| (scan.absence(partition, broker), broker)).collect()
}

/// Returns the leader if its log is corrupt or its disk has failed, and no new replica is known to catch up. A leader
/// with a full disk still serves its log.
fn unreadable_leader(scan: &Scan<'_>, partition: &PartitionOfTopic<'_>) -> Option<(Absence, BrokerId)> {
    let leader = partition.state.leader().filter(|leader| partition.state.is_unusable(*leader))?;
    let catches_up = |broker: &BrokerId| {
        let lagging = scan.lagging.get(&(partition.id_with_topic(), *broker));
        lagging.and_then(|lagging| lagging.catch_up_rate).is_some_and(|records| records > 0.0)
    };
    let absence = scan.absence(partition, leader);
    let is_unreadable = matches!(absence, Absence::Corrupt | Absence::Unusable | Absence::DiskOffline);
    (is_unreadable && !partition.state.adding.iter().any(catches_up)).then_some((absence, leader))
}

fn describe(report: &ClusterReport, stuck: &StuckMove<'_>) -> Finding {
    let name = &stuck.topic.name;
    let partitions = count(stuck.partitions, "partition");
    let subjects = stuck.causes.brokers().into_iter().map(Subject::Broker);
    let mut advice = format!("{} Or cancel the move.", stuck.causes.advice(false));
    let mut commands = vec![commands::MOVES.to_owned(), commands::cancel_moves(name)];
    if stuck.has_unreadable_leader {
        advice.push_str(
            " If records of the only replica are corrupt, allow unclean elections until the move has ended. Just these \
             records are then lost.",
        );
        commands.push(commands::allow_unclean_elections(name));
    }
    Finding {
        subjects: [Subject::Topic(name.clone())].into_iter().chain(subjects).collect(),
        what: format!("`{name}`: the move of {partitions} to other brokers is stuck."),
        since: began_at(report, stuck.topic),
        why: format!("The reason is that {}. Clients use the old replicas meanwhile.", stuck.causes.text()),
        advice,
        commands,
        ..MOVE_STUCK.finding()
    }
}

/// Returns when the newest move of the topic began, if an event names it.
fn began_at(report: &ClusterReport, topic: &TopicState) -> Option<TimestampMs> {
    let is_it = |kind: &EventKind| match kind {
        EventKind::MoveBegan { partitions, .. } => partitions.first.iter().any(|(name, _)| *name == topic.name),
        _ => false,
    };
    report.image.events.iter().rev().find(|event| is_it(&event.kind)).map(|event| event.at)
}

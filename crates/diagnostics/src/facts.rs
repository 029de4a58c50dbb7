//! Facts about a subject, also if nothing is wrong with it.

use std::collections::{BTreeMap, BTreeSet};

use highwater_metadata::{BrokerState, BrokerStatus, FenceCause, MirrorState, TopicState};
use highwater_types::share::ShareOrdering;
use highwater_types::units::{format_bytes, format_duration, format_thousands};
use highwater_types::words::printable;
use highwater_types::{BrokerId, ControllerId, GroupId, PartitionId, TopicId, TopicName, utc};

use crate::absence::Causes;
use crate::finding::Subject;
use crate::lag::Trend;
use crate::report::{BrokerReport, ClusterReport, DataDirReport, GroupReport, GroupState, QueueReport, TopicActivity};
use crate::rules::{fence_causes, undecided_checks};
use crate::scan::{PartitionOfTopic, Scan};
use crate::summary::client_topics;
use crate::words::{by_number, count, list, sentence, since};

/// The number of groups that are described as readers of a topic.
const READERS_MAX: usize = 5;
/// Follows a statement about groups if [`ClusterReport::lacks_groups`].
const GROUPS_MISSING: &str = "Some consumer groups may be missing here, because a coordinator does not respond.";

/// Describes a subject in a few sentences.
pub fn facts(report: &ClusterReport, subject: &Subject) -> Vec<String> {
    let mut facts = match subject {
        Subject::Cluster => cluster_facts(report),
        Subject::Controller(id) => vec![controller_fact(report, *id)],
        Subject::Broker(id) => broker_facts(report, *id),
        Subject::Topic(name) => topic_facts(report, name),
        Subject::Partition(name, id) => vec![partition_fact(report, name, *id)],
        Subject::Group(id) => match report.queue(id.as_str()) {
            Some(queue) => queue_facts(report, queue),
            None => group_facts(report, id),
        },
    };
    if matches!(subject, Subject::Cluster | Subject::Topic(_)) && report.lacks_groups() {
        facts.push(GROUPS_MISSING.to_owned());
    }
    facts.iter().map(|fact| printable(fact)).collect()
}

fn cluster_facts(report: &ClusterReport) -> Vec<String> {
    let image = &report.image;
    let online = image.brokers.values().filter(|broker| broker.is_active()).count();
    let controller = match report.active_controller {
        Some(id) => format!("controller {id} is active"),
        None => "no controller is active".to_owned(),
    };
    let mut all = TopicActivity::default();
    report.brokers.values().flat_map(|broker| broker.topics.values()).for_each(|activity| all += activity);
    vec![
        format!(
            "{online} of {} {} online, and {controller}.",
            count(image.brokers.len(), "broker"),
            by_number(online, "is", "are")
        ),
        match report.groups.len() {
            // There are none, or their coordinators do not respond.
            0 => format!("The cluster has {}.", client_topics(report)),
            groups => format!("The cluster has {}, and {}.", client_topics(report), count(groups, "consumer group")),
        },
        size_fact(&all),
        traffic_fact(&all),
    ]
}

fn controller_fact(report: &ClusterReport, id: ControllerId) -> String {
    let Some(controller) = report.controllers.iter().find(|controller| controller.id == id) else {
        return format!("There is no controller {id}.");
    };
    let role = match (report.active_controller == Some(id), controller.is_voter) {
        (true, _) => "is active",
        (false, true) => "is a voter",
        (false, false) => "is a learner",
    };
    let responses = if controller.is_unreachable { "does not respond" } else { "responds" };
    format!("Controller {id} {role}, and {responses}.")
}

fn partition_fact(report: &ClusterReport, name: &TopicName, id: PartitionId) -> String {
    let topic = report.image.topic_by_name(name.as_str());
    let Some(state) = topic.and_then(|topic| topic.partition(id)) else {
        return format!("There is no partition {id} of a topic `{name}`.");
    };
    let leader =
        state.leader().map_or_else(|| "has no leader".to_owned(), |leader| format!("is led by broker {leader}"));
    let in_sync = if state.isr.is_empty() { "none".to_owned() } else { list(&state.isr) };
    format!("Partition {id} of `{name}` {leader}. Replicas: {}. ISR: {in_sync}.", list(&state.replicas))
}

fn topic_facts(report: &ClusterReport, name: &TopicName) -> Vec<String> {
    let Some(topic) = report.image.topic_by_name(name.as_str()) else {
        return vec![format!("There is no topic `{name}`.")];
    };
    let partitions = topic.partitions.len();
    let replicas = topic.replication_factor();
    let activity = report.topic_activity(topic.id);
    let mut facts = vec![
        format!("`{name}` has {}, with {} each.", count(partitions, "partition"), count(replicas, "replica")),
        leaders_fact(topic),
        in_sync_fact(report, topic),
        size_fact(&activity),
        traffic_fact(&activity),
    ];
    facts.extend(mirror_fact(report, topic));
    facts.extend(reader_facts(report, topic.id));
    let queues = report.queues.iter().filter(|queue| queue.topics().contains(&topic.id)).take(READERS_MAX);
    facts.extend(
        queues.map(|queue| format!("Queue `{}` reads it with {}.", queue.group, count(queue.workers, "worker"))),
    );
    facts
}

/// Says which mirror has the topic, and who may write to it.
fn mirror_fact(report: &ClusterReport, topic: &TopicState) -> Option<String> {
    let mirror = topic.mirror.as_deref()?;
    let name = mirror.mirror.as_deref()?;
    Some(match mirror.state {
        MirrorState::Following => {
            let status = report.mirrors().into_iter().find(|status| status.name == name)?;
            let behind = status.topics.iter().find(|status| status.topic == topic.name.as_str())?.offsets_behind();
            let behind = behind.map(|offsets| format!(", and is {} behind the source", count(offsets, "offset")));
            format!("Mirror `{name}` copies it{}. It is read-only until a cut-over.", behind.unwrap_or_default())
        }
        MirrorState::Closing { .. } => format!("Mirror `{name}` copies it, and a cut-over is in progress."),
        MirrorState::Stopped { .. } => format!("Mirror `{name}` has stopped copying it. It is read-only."),
        MirrorState::Promoted { is_fail_over, .. } => {
            let command = if is_fail_over { "fail-over" } else { "cut-over" };
            format!("A {command} of mirror `{name}` has promoted it, so it accepts writes.")
        }
    })
}

fn leaders_fact(topic: &TopicState) -> String {
    let mut led: BTreeMap<BrokerId, usize> = BTreeMap::new();
    for leader in topic.partitions.iter().filter_map(|state| state.leader()) {
        *led.entry(leader).or_default() += 1;
    }
    if led.is_empty() {
        return "No partition has a leader.".to_owned();
    }
    let led = led.iter().map(|(broker, number)| format!("broker {broker} leads {}", count(*number, "partition")));
    sentence(&list(led))
}

/// Says whether all replicas are in sync, and which brokers are the cause if not.
fn in_sync_fact(report: &ClusterReport, topic: &TopicState) -> String {
    let scan = Scan::new(report);
    let faulty = scan.unavailable.iter().chain(&scan.rejecting).chain(&scan.under_replicated);
    let lacks_replica = |partition: &&PartitionOfTopic<'_>| partition.missing_replicas().next().is_some();
    let faulty: Vec<_> = faulty.filter(|partition| partition.topic.id == topic.id).filter(lacks_replica).collect();
    if faulty.is_empty() {
        return "All replicas are in sync.".to_owned();
    }
    let causes: Causes = faulty.iter().flat_map(|partition| scan.absences(partition)).collect();
    let number = count(faulty.len(), "partition");
    let are = by_number(faulty.len(), "is", "are");
    format!("{number} {are} under-replicated, because {}.", causes.text())
}

/// Describes the groups that read a topic, those with the largest lag first.
fn reader_facts(report: &ClusterReport, topic: TopicId) -> Vec<String> {
    let lag_in_topic = |group: &GroupReport| -> u64 {
        group
            .partitions
            .iter()
            .filter(|partition| partition.partition.topic == topic)
            .filter_map(|partition| partition.lag())
            .sum()
    };
    let mut readers: Vec<(u64, &GroupReport)> = report
        .groups
        .iter()
        .filter(|group| group.partitions.iter().any(|partition| partition.partition.topic == topic))
        .map(|group| (lag_in_topic(group), group))
        .collect();
    if readers.is_empty() && !report.lacks_groups() {
        return vec!["No consumer group reads it.".to_owned()];
    }
    readers.sort_by(|(lag, one), (other_lag, other)| other_lag.cmp(lag).then_with(|| one.group.cmp(&other.group)));
    let describe = |(lag, group): &(u64, &GroupReport)| {
        let members = count(group.members, "member");
        format!("Group `{}` reads it with {members}, and is {} behind.", group.group, count(*lag, "record"))
    };
    let mut facts: Vec<String> = readers.iter().take(READERS_MAX).map(describe).collect();
    if readers.len() > READERS_MAX {
        facts.push(format!("It is also read by {}.", count(readers.len() - READERS_MAX, "more group")));
    }
    facts
}

fn group_facts(report: &ClusterReport, id: &GroupId) -> Vec<String> {
    let Some(group) = report.groups.iter().find(|group| group.group == *id) else {
        return vec![format!("No broker knows a group `{id}`.")];
    };
    let members = count(group.members, "member");
    let state = match group.state {
        GroupState::Empty => "has no members".to_owned(),
        GroupState::Rebalancing => format!("has {members}, and is rebalancing"),
        GroupState::Stable => format!("has {members}, and is stable"),
    };
    let commit = match group.last_commit {
        Some(at) => format!("Its last commit was at {}.", utc::format_with_age(at, report.now)),
        None if group.partitions.iter().any(|partition| partition.backlog.is_fetching == Some(true)) => {
            "Its members receive records, but have never committed, so the lag does not show their progress. Check \
             `enable.auto.commit` and the commit calls, unless they store their offsets elsewhere."
                .to_owned()
        }
        None => "It has committed nothing.".to_owned(),
    };
    let mut facts = vec![
        format!("Group `{id}` {state}."),
        topics_fact(report, &group.topics(), group.coordinator),
        lag_fact(report, group),
        commit,
    ];
    if group.members == 0 && report.groups_at_source().contains(id) {
        facts.push("It has not moved here yet: a mirror copies its offsets from the source.".to_owned());
    } else {
        facts.extend(undecided_checks(report, group));
    }
    facts
}

fn topics_fact(report: &ClusterReport, topics: &BTreeSet<TopicId>, coordinator: BrokerId) -> String {
    let names = topics.iter().filter_map(|topic| Some(format!("`{}`", report.image.topic(*topic)?.name)));
    let names = if topics.is_empty() { "nothing yet".to_owned() } else { list(names) };
    format!("It reads {names}, and broker {coordinator} coordinates it.")
}

fn queue_facts(report: &ClusterReport, queue: &QueueReport) -> Vec<String> {
    let order = match report.image.share_config(&queue.group).ordering {
        ShareOrdering::None => "keeps no order",
        ShareOrdering::Key => "keeps the order of each key",
    };
    let records = match queue.lag() {
        None => "Its lag is not known, because the leader of a partition does not respond.".to_owned(),
        Some(0) => "It has no unfinished records.".to_owned(),
        Some(lag) => {
            let states = [
                (queue.sum(|status| status.ready), "ready"),
                (queue.sum(|status| status.locked), "locked"),
                (queue.sum(|status| status.delayed), "delayed"),
                (queue.sum(|status| status.blocked), "behind their keys"),
                (queue.sum(|status| status.unread().unwrap_or(0)), "not read yet"),
            ];
            let dead = Some((queue.sum(|status| status.dead_letters_pending), "waiting for their dead letters"));
            let states = states.into_iter().chain(dead.filter(|(records, _)| *records > 0));
            let states = list(states.map(|(records, state)| format!("{} {state}", format_thousands(records))));
            format!("It has {}: {states}.", count(lag, "unfinished record"))
        }
    };
    vec![
        format!("Queue `{}` has {}, and {order}.", queue.group, count(queue.workers, "worker")),
        topics_fact(report, &queue.topics(), queue.coordinator),
        records,
        format!(
            "In the last {}, its workers accepted {}, released {} and rejected {}.",
            format_duration(queue.recent_time),
            count(queue.recent.accepted, "record"),
            format_thousands(queue.recent.released),
            format_thousands(queue.recent.rejected)
        ),
    ]
}

fn lag_fact(report: &ClusterReport, group: &GroupReport) -> String {
    let lag = group.known_lag();
    let unknown = match group.partitions.iter().filter(|partition| partition.lag().is_none()).count() {
        0 if group.partitions.is_empty() => {
            return "It has neither offsets nor partitions, so its lag is not known.".to_owned();
        }
        0 if lag == 0 => return "It has read everything.".to_owned(),
        0 => String::new(),
        number if number == group.partitions.len() => return "Its lag is not known.".to_owned(),
        number => format!(" This excludes {}, in which the lag is not known.", count(number, "partition")),
    };
    let waits_for_transaction = group.partitions.iter().any(|partition| partition.backlog.waits_for_transaction);
    let trend = match group.trend() {
        _ if lag == 0 => return format!("It is 0 records behind.{unknown}"),
        _ if waits_for_transaction => {
            "has reached an open transaction, for which `read_committed` consumers wait".to_owned()
        }
        _ if group.keeps_up(report) => "keeps up".to_owned(),
        Trend::CatchesUp(time) => format!("catches up in about {}", format_duration(time)),
        Trend::StaysBehind if group.is_behind() => "does not catch up at the current rate".to_owned(),
        Trend::StaysBehind if group.catch_up_rate < Some(0.0) => "its lag has grown lately".to_owned(),
        Trend::StaysBehind | Trend::Unknown => "it is not known yet whether it catches up".to_owned(),
    };
    // The age of the records behind an open transaction is not known.
    let oldest = group.lag_time(report.now).filter(|_| !waits_for_transaction);
    let oldest = oldest.map(|time| format!(" The oldest unread one is {} old.", format_duration(time)));
    format!("It is {} behind, and {trend}.{}{unknown}", count(lag, "record"), oldest.unwrap_or_default())
}

fn broker_facts(report: &ClusterReport, id: BrokerId) -> Vec<String> {
    let Some(broker) = report.image.broker(id) else { return vec![format!("There is no broker {id}.")] };
    let mut led = 0;
    let mut replicas = 0;
    for (_, state) in report.image.partitions() {
        led += usize::from(state.leader() == Some(id));
        replicas += usize::from(state.replicas.contains(&id));
    }
    let mut facts = vec![
        status_fact(report, broker),
        format!("It leads {}, and has {}.", count(led, "partition"), count(replicas, "replica")),
    ];
    if broker.drained {
        facts.push("It is drained, so it leads only partitions that no other broker can lead.".to_owned());
    }
    match report.brokers.get(&id) {
        Some(response) => facts.extend(response_facts(response)),
        None => facts.push("It does not respond, so its disk usage and traffic are unknown.".to_owned()),
    }
    facts
}

/// Says in which state a broker is, since when, and why.
fn status_fact(report: &ClusterReport, broker: &BrokerState) -> String {
    let cause = fence_causes(report).get(&broker.id).copied();
    let state = match broker.status() {
        BrokerStatus::Online => "is online",
        BrokerStatus::Starting => "is starting",
        BrokerStatus::ShuttingDown => "is shutting down",
        BrokerStatus::Stopped => "was stopped cleanly",
        BrokerStatus::Unreachable => match cause {
            Some(FenceCause::ConnectionClosed) => "is down: its connection to the controllers was closed",
            Some(FenceCause::Silent) => "is down: its session has timed out",
            _ => "is down: the controllers receive no heartbeats from it",
        },
    };
    format!("Broker {} {state}{}.", broker.id, since(broker.changed_at, report.now))
}

/// Returns what a broker says about itself.
fn response_facts(response: &BrokerReport) -> Vec<String> {
    let disk = |dir: &DataDirReport| match &dir.error {
        Some(error) => format!("It can't use its disk at {}: {}", dir.path, sentence(error)),
        None => {
            let free = format_bytes(dir.free_bytes);
            let total = format_bytes(dir.total_bytes);
            format!("On its disk at {}, {free} of {total} is free.", dir.path)
        }
    };
    let mut facts: Vec<String> = response.data_dirs.iter().map(disk).collect();
    if let Some(traffic) = response.traffic.last() {
        let [written, read] =
            [traffic.bytes_in_per_second, traffic.bytes_out_per_second].map(|it| format_bytes(it as u64));
        facts.push(format!("Producers write {written}/s to it, and consumers fetch {read}/s."));
    }
    if let Some(time) = response.produce_p99 {
        facts.push(format!("Its produce latency p99 is {} ms.", format_thousands(time.as_millis() as u64)));
    }
    facts.push(format!("It has {} to clients.", count(response.connections, "connection")));
    facts
}

fn size_fact(activity: &TopicActivity) -> String {
    let records = format_bytes(activity.led_bytes);
    let replicas = format_bytes(activity.replica_bytes);
    let local = format!("The records take {records}, and {replicas} with all replicas.");
    match activity.bucket_only_bytes {
        0 => local,
        bytes => format!("{local} Another {} is only in the bucket.", format_bytes(bytes)),
    }
}

fn traffic_fact(activity: &TopicActivity) -> String {
    let rate = |records: f64, bytes: f64| match records.round() as u64 {
        0 => format!("{}/s", format_bytes(bytes as u64)),
        records => format!("{}/s ({}/s)", format_bytes(bytes as u64), count(records, "record")),
    };
    let written = rate(activity.records_in_per_second, activity.bytes_in_per_second);
    let read = rate(activity.records_out_per_second, activity.bytes_out_per_second);
    format!("Producers write {written}, and consumers fetch {read}.")
}

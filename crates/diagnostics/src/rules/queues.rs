//! Queues that fall behind, can't read further, or lose records.
//!
//! The text of a finding names only topics that are among its subjects, and never a key. So the console can show it to
//! those who may see all of its subjects.

use std::time::Duration;

use highwater_metadata::TopicState;
use highwater_types::share::{DELIVER_AT_HEADER, QueueStatus, RecordState, ShareOrdering, UnfinishedRecord};
use highwater_types::units::{format_duration, format_thousands};
use highwater_types::{IsolationLevel, Offset, TopicName, utc};

use super::before;
use super::retention::limits_text;
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{
    DEAD_LETTERS_NOT_BACKED_UP, DEAD_LETTERS_REJECTED, FindingKind, QUEUE_DELAY_TOO_LONG, QUEUE_DELAYS_IGNORED,
    QUEUE_FALLS_BEHIND, QUEUE_HAS_DEAD_RECORDS, QUEUE_HOLDS_RETENTION, QUEUE_LOCKS_EXPIRE, QUEUE_RECORD_HELD,
    QUEUE_RECORDS_DELETED, QUEUE_RECORDS_SKIPPED, QUEUE_WINDOW_FULL,
};
use crate::lag::{Trend, age};
use crate::report::{ClusterReport, QueueBehind, QueuePartition, QueueReport};
use crate::words::{count, sentence};

/// A smaller backlog says nothing about the speed of the workers.
const BACKLOG_MIN: u64 = 100;
/// Fewer expired locks are no pattern.
const EXPIRED_LOCKS_MIN: u64 = 3;
/// Locks that expire are reported if they are those of one in this many deliveries. So one crash among many workers is
/// not.
const DELIVERIES_PER_EXPIRY_MAX: u64 = 20;
/// A longer delay is taken for a mistake, whatever the retention is.
const PLAUSIBLE_DELAY_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let of_queue = |queue| {
        // Each of these explains the later ones: a full window lets the backlog grow, however many workers there are.
        let progress = without_workers(report, queue)
            .or_else(|| full_window(report, queue))
            .or_else(|| growing_backlog(report, queue));
        [
            rejected_dead_letters(report, queue),
            progress,
            deleted_records(report, queue),
            held_retention(report, queue),
            expiring_locks(report, queue),
            dead_records(queue),
            skipped_records(report, queue),
            ignored_delays(queue),
            held_record(report, queue),
            excessive_delay(report, queue),
            dead_letters_without_backup(report, queue),
        ]
    };
    let at_source = report.groups_at_source();
    let is_here = |queue: &&QueueReport| queue.workers > 0 || !at_source.contains(&queue.group);
    report.queues.iter().filter(is_here).flat_map(of_queue).flatten().collect()
}

/// Returns a finding that is about the whole queue, and suggests to describe it.
fn about_queue(queue: &QueueReport, kind: FindingKind) -> Finding {
    let commands = vec![commands::describe_queue(&queue.group)];
    Finding { subjects: vec![Subject::Group(queue.group.clone())], commands, ..kind.finding() }
}

fn subjects(queue: &QueueReport, topic: &TopicState, partition: &QueuePartition) -> Vec<Subject> {
    vec![Subject::Group(queue.group.clone()), Subject::Partition(topic.name.clone(), partition.partition.partition)]
}

/// Counts records that wait, as in `1 record waits` or `20 records wait`.
fn records_wait(records: u64) -> String {
    format!("{} {}", count(records, "record"), if records == 1 { "waits" } else { "wait" })
}

/// Says in how many more partitions the problem exists. Empty if `partitions` is 1.
fn and_others(partitions: usize) -> String {
    if partitions > 1 {
        format!(" The same applies to {}.", count(partitions - 1, "more partition"))
    } else {
        String::new()
    }
}

fn without_workers(report: &ClusterReport, queue: &QueueReport) -> Option<Finding> {
    let behind = queue.behind.filter(|_| queue.workers == 0)?;
    Some(Finding {
        what: format!("Queue `{}` has no workers, and {} for one.", queue.group, records_wait(queue.backlog())),
        since: Some(before(report, behind.time)),
        why: "Nothing is processed until a worker joins.".to_owned(),
        advice: "Start its workers. If nobody needs the queue any more, delete it.".to_owned(),
        commands: vec![commands::describe_queue(&queue.group), commands::delete_queue(&queue.group)],
        ..about_queue(queue, QUEUE_FALLS_BEHIND)
    })
}

fn growing_backlog(report: &ClusterReport, queue: &QueueReport) -> Option<Finding> {
    let QueueBehind { time, catch_up_rate } = queue.behind?;
    let backlog = queue.backlog();
    // A queue that works through an old topic delays nothing new.
    let is_written = queue.topics().into_iter().any(|topic| report.topic_activity(topic).records_in_per_second > 0.0);
    let stays_behind = backlog >= BACKLOG_MIN && Trend::of(backlog, catch_up_rate) == Trend::StaysBehind;
    if !is_written || !stays_behind || waits_for_transaction(report, queue) {
        return None;
    }
    let growth = match (-catch_up_rate).ceil() as u64 {
        0 => "The lag does not shrink.".to_owned(),
        growth => format!("The backlog grows by {} per second.", format_thousands(growth)),
    };
    Some(Finding {
        what: format!("Queue `{}` finishes fewer records than producers write, and will not catch up.", queue.group),
        since: Some(before(report, time)),
        why: format!("{} for {}. {growth}", records_wait(backlog), count(queue.workers, "worker")),
        advice: advice_for_backlog(report, queue).to_owned(),
        ..about_queue(queue, QUEUE_FALLS_BEHIND)
    })
}

/// Returns whether a transaction that has its own finding keeps the queue from reading further.
fn waits_for_transaction(report: &ClusterReport, queue: &QueueReport) -> bool {
    let mut open = report.brokers.values().flat_map(|broker| &broker.open_transactions);
    report.image.share_config(&queue.group).isolation == IsolationLevel::ReadCommitted
        && open.any(|open| queue.partitions.iter().any(|of| of.partition == open.partition && of.status.ready == 0))
}

fn advice_for_backlog(report: &ClusterReport, queue: &QueueReport) -> &'static str {
    let config = report.image.share_config(&queue.group);
    if queue.partitions.iter().any(|partition| partition.status.locked >= config.locks_max as u64) {
        "The workers hold all locks that a partition allows. Raise `share.partition.max.record.locks`, or let each \
         worker fetch fewer records."
    } else if config.ordering == ShareOrdering::Key && queue.sum(|status| status.ready) == 0 {
        "More workers do not help, because each waiting record is behind another one of its key. Make the workers \
         faster, or use more keys."
    } else {
        "Start more workers. The number of workers is not limited by the number of partitions."
    }
}

fn full_window(report: &ClusterReport, queue: &QueueReport) -> Option<Finding> {
    let full = || queue.partitions.iter().filter(|partition| partition.full_for.is_some());
    let partition = full().max_by_key(|partition| partition.status.unread())?;
    let topic = report.image.topic(partition.partition.topic)?;
    let name = &topic.name;
    let id = partition.partition.partition;
    let status = &partition.status;
    let (cause, advice, offset) = window_cause(report, status);
    let show_record = offset.map(|offset| commands::show_record(name, id, offset));
    Some(Finding {
        subjects: subjects(queue, topic, partition),
        what: format!("Queue `{}` reads no further in partition {id} of `{name}`: its window is full.", queue.group),
        since: partition.full_for.map(|time| before(report, time)),
        why: format!(
            "The window has {}, and {} behind it. {cause}{}",
            count(status.in_window(), "unfinished record"),
            records_wait(status.unread().unwrap_or(0)),
            and_others(full().count())
        ),
        advice: advice.to_owned(),
        commands: show_record.into_iter().chain([commands::describe_queue(&queue.group)]).collect(),
        ..QUEUE_WINDOW_FULL.finding()
    })
}

/// Returns what fills a window, the advice, and the offset of a record that shows the cause.
fn window_cause(report: &ClusterReport, status: &QueueStatus) -> (String, &'static str, Option<Offset>) {
    let most = status.blocked.max(status.delayed).max(status.dead_letters_pending).max(status.dead);
    let due_in = |record: &UnfinishedRecord| match record.state {
        RecordState::Delayed { until } => Some(format_duration(age(report.now, until))),
        RecordState::Ready
        | RecordState::Locked { .. }
        | RecordState::Blocked
        | RecordState::DeadLetterPending
        | RecordState::Dead => None,
    };
    if most <= status.ready + status.locked {
        let advice =
            "Raise `share.partition.max.pending.records`, or `limits.share_state_bytes_max` if the window is below it.";
        (String::new(), advice, None)
    } else if most == status.dead {
        let cause = format!("Dead records occupy {} slots.", format_thousands(most));
        (cause, "Repair the workers and redrive the records, or give the queue a dead-letter topic.", None)
    } else if most == status.dead_letters_pending {
        let cause = format!("Dead letters that are not written yet occupy {} slots.", format_thousands(most));
        (cause, "Repair the dead-letter topic.", None)
    } else if let Some((first, waiting)) = status.longest_key_queue.filter(|_| most == status.blocked) {
        let record = status.oldest.iter().find(|record| record.offset == first);
        let due = record.and_then(due_in).map(|time| format!(", which is due in {time}")).unwrap_or_default();
        let cause = format!("{} for the key of the record at offset {first}{due}.", records_wait(waiting));
        let advice = "Inspect that record. Let the producers spread their records over more keys, or raise \
                      `share.partition.max.pending.records`.";
        (cause, advice, Some(first))
    } else {
        let oldest = status.oldest.iter().find_map(|record| Some((record.offset, due_in(record)?)));
        let due = oldest.as_ref().map(|(offset, time)| format!(" The oldest, at offset {offset}, is due in {time}."));
        let cause =
            format!("{} for a delivery time or a back-off.{}", records_wait(status.delayed), due.unwrap_or_default());
        let advice =
            "Write records with long delays to a topic of their own, or raise `share.partition.max.pending.records`.";
        (cause, advice, oldest.map(|(offset, _)| offset))
    }
}

fn expiring_locks(report: &ClusterReport, queue: &QueueReport) -> Option<Finding> {
    let expired = queue.recent.expired_locks;
    let delivered = queue.recent.delivered;
    if expired < EXPIRED_LOCKS_MIN || expired * DELIVERIES_PER_EXPIRY_MAX < delivered {
        return None;
    }
    let lock_duration = report.image.share_config(&queue.group).lock_duration;
    Some(Finding {
        what: format!("Workers of queue `{}` let their locks expire.", queue.group),
        why: format!(
            "In the last {}, {} expired, and {} delivered. Workers crash, or need more than {} for the records of one \
             fetch. Such records may be processed twice, and reach the delivery limit.",
            format_duration(queue.recent_time),
            count(expired, "lock"),
            format_args!("{} {}", count(delivered, "record"), if delivered == 1 { "was" } else { "were" }),
            format_duration(lock_duration)
        ),
        advice: "Check the logs of the workers. Let them fetch fewer records or renew their locks, or raise \
                 `share.record.lock.duration.ms`. Java workers need `share.acquire.mode=record_limit` and a low \
                 `max.poll.records`: by default they prefetch from every broker, and those locks expire in their \
                 buffer."
            .to_owned(),
        ..about_queue(queue, QUEUE_LOCKS_EXPIRE)
    })
}

/// Returns the commands that show, release and reject a record.
fn record_commands(queue: &QueueReport, topic: &TopicState, partition: &QueuePartition, offset: Offset) -> Vec<String> {
    let group = &queue.group;
    let name = &topic.name;
    let id = partition.partition.partition;
    vec![
        commands::show_record(name, id, offset),
        commands::release_record(group, name, id, offset),
        commands::reject_record(group, name, id, offset),
    ]
}

/// Says how many records of a partition wait for their keys. Empty if none does.
fn blocked_text(status: &QueueStatus) -> String {
    match status.blocked {
        0 => String::new(),
        blocked => format!(" In this partition, {} for an earlier record of the same key.", records_wait(blocked)),
    }
}

fn held_record(report: &ClusterReport, queue: &QueueReport) -> Option<Finding> {
    let locks = queue.partitions.iter().filter_map(|partition| Some((partition, partition.long_lock.as_ref()?)));
    // A long job that holds up nothing is no problem.
    let harmful = locks.filter(|(partition, lock)| lock.is_orphaned || partition.status.blocked > 0);
    let (partition, lock) = harmful.clone().max_by_key(|(_, lock)| (lock.is_orphaned, lock.time))?;
    let topic = report.image.topic(partition.partition.topic)?;
    let (cause, advice) = if lock.is_orphaned {
        ("has left the queue, so the record waits until its lock expires", "If its job has ended, release the record.")
    } else {
        let advice = "If the job hangs, release or reject the record. Give jobs a timeout, such as `--command-timeout` \
                      of `highwater queue work`.";
        ("still holds it", advice)
    };
    Some(Finding {
        subjects: subjects(queue, topic, partition),
        what: format!(
            "Queue `{}` waits for the locked record at offset {} in partition {} of `{}`.",
            queue.group, lock.offset, partition.partition.partition, topic.name
        ),
        since: Some(before(report, lock.time)),
        why: format!(
            "Worker `{}` {cause}.{}{}",
            lock.member,
            blocked_text(&partition.status),
            and_others(harmful.count())
        ),
        advice: advice.to_owned(),
        commands: record_commands(queue, topic, partition, lock.offset),
        ..QUEUE_RECORD_HELD.finding()
    })
}

fn excessive_delay(report: &ClusterReport, queue: &QueueReport) -> Option<Finding> {
    queue.partitions.iter().find_map(|partition| {
        let delay = partition.longest_delay?;
        let topic = report.image.topic(partition.partition.topic)?;
        let time = age(delay.noticed_at, delay.due);
        let config = topic.config();
        let (cause, advice) = if time > PLAUSIBLE_DELAY_MAX {
            let cause =
                format!("Its header `{DELIVER_AT_HEADER}` is {}, more than ten years from now.", delay.due.get());
            (cause, "Let the producers write milliseconds, and not microseconds. Release or reject the record.")
        } else {
            let retention_ms = config.retention_ms?.saturating_add(config.queue_wait_ms_max?);
            let retention = config.cleanup_policy.deletes().then(|| Duration::from_millis(retention_ms));
            let retention = format_duration(retention.filter(|retention| time > *retention)?);
            let due_in = format_duration(age(report.now, delay.due));
            let cause = format!("It is due in {due_in}, and retention deletes records at an age of {retention}.");
            (cause, "Raise `retention.queue.wait.max.ms` of the topic, or release or reject the record.")
        };
        Some(Finding {
            subjects: subjects(queue, topic, partition),
            what: format!(
                "Queue `{}` may never deliver the delayed record at offset {} in partition {} of `{}`.",
                queue.group, delay.offset, partition.partition.partition, topic.name
            ),
            why: format!("{cause}{}", blocked_text(&partition.status)),
            advice: advice.to_owned(),
            commands: record_commands(queue, topic, partition, delay.offset),
            ..QUEUE_DELAY_TOO_LONG.finding()
        })
    })
}

fn dead_letters_without_backup(report: &ClusterReport, queue: &QueueReport) -> Option<Finding> {
    let name = report.image.share_config(&queue.group).dead_letter_topic?;
    let has_backup = queue
        .topics()
        .into_iter()
        .filter_map(|id| report.image.topic(id))
        .any(|topic| topic.config().tier.uses_bucket());
    (has_backup && !report.image.topic_by_name(name.as_str())?.config().tier.uses_bucket()).then(|| Finding {
        subjects: vec![Subject::Group(queue.group.clone()), Subject::Topic(name.clone())],
        what: format!("A restore would lose the dead letters of queue `{}`.", queue.group),
        why: format!("The queue reads a topic that is in the bucket, but `{name}` is only on the brokers' disks."),
        advice: "Turn on tiering for the dead-letter topic.".to_owned(),
        commands: vec![commands::enable_tiering(&name)],
        ..DEAD_LETTERS_NOT_BACKED_UP.finding()
    })
}

fn dead_records(queue: &QueueReport) -> Option<Finding> {
    let dead = queue.sum(|status| status.dead);
    (dead > 0).then(|| Finding {
        what: format!("Queue `{}` has given up on {}.", queue.group, count(dead, "record")),
        why: "The queue has no dead-letter topic, so it keeps records that are rejected or out of attempts. Retention \
              by time stops at the oldest of them."
            .to_owned(),
        advice: "Repair the cause and redrive them, or move them to a dead-letter topic.".to_owned(),
        commands: vec![commands::redrive(&queue.group), commands::add_dead_letter_topic(&queue.group)],
        ..about_queue(queue, QUEUE_HAS_DEAD_RECORDS)
    })
}

fn held_retention(report: &ClusterReport, queue: &QueueReport) -> Option<Finding> {
    let held = || queue.partitions.iter().filter(|partition| partition.status.held_past_retention > 0);
    let partition = held().max_by_key(|partition| partition.status.held_past_retention)?;
    let topic = report.image.topic(partition.partition.topic)?;
    Some(Finding {
        subjects: subjects(queue, topic, partition),
        what: format!("Queue `{}` keeps retention from deleting expired records of `{}`.", queue.group, topic.name),
        why: format!(
            "It has not finished offset {} in partition {}, which keeps {} beyond `retention.ms`.{}",
            partition.status.start_offset,
            partition.partition.partition,
            count(partition.status.held_past_retention, "record"),
            and_others(held().count())
        ),
        advice: "Let workers finish the oldest records, and redrive dead ones. If nobody needs the queue any more, \
                 delete it. The topic config `retention.queue.wait.max.ms` limits the wait, at the price of those \
                 records."
            .to_owned(),
        ..about_queue(queue, QUEUE_HOLDS_RETENTION)
    })
}

fn skipped_records(report: &ClusterReport, queue: &QueueReport) -> Option<Finding> {
    let config = report.image.share_config(&queue.group);
    (queue.recent.exhausted > 0 && config.drops_dead_records).then(|| Finding {
        what: format!("Queue `{}` skips records that no worker has accepted.", queue.group),
        why: format!(
            "In the last {}, {} reached the limit of {}, and the queue has no dead-letter topic.",
            format_duration(queue.recent_time),
            count(queue.recent.exhausted, "record"),
            count(config.delivery_count_limit, "attempt")
        ),
        advice:
            "Check the logs of the workers. Add a dead-letter topic, so that such records can be found and redriven."
                .to_owned(),
        commands: vec![commands::add_dead_letter_topic(&queue.group)],
        ..about_queue(queue, QUEUE_RECORDS_SKIPPED)
    })
}

fn ignored_delays(queue: &QueueReport) -> Option<Finding> {
    (queue.recent.invalid_delivery_times > 0).then(|| Finding {
        what: format!("Queue `{}` delivers records immediately that were meant to be delayed.", queue.group),
        why: format!(
            "In the last {}, {} had a header `{DELIVER_AT_HEADER}` that is not a time.",
            format_duration(queue.recent_time),
            count(queue.recent.invalid_delivery_times, "record")
        ),
        advice: "Let the producers write the milliseconds since 1970 as decimal text, such as `1767225600000`."
            .to_owned(),
        ..about_queue(queue, QUEUE_DELAYS_IGNORED)
    })
}

fn deleted_records(report: &ClusterReport, queue: &QueueReport) -> Option<Finding> {
    let losses = || {
        queue.partitions.iter().filter_map(|partition| {
            let deleted = partition.deleted?;
            let topic = report.image.topic(partition.partition.topic)?;
            // Compaction is meant to remove records, and the counter does not tell it from retention.
            (!topic.config().cleanup_policy.compacts()).then_some((partition, topic, deleted))
        })
    };
    let (partition, topic, most) = losses().max_by_key(|(_, _, deleted)| deleted.records)?;
    let records: u64 = losses().map(|(_, _, deleted)| deleted.records).sum();
    let (were, them) = if records == 1 { ("was", "it") } else { ("were", "them") };
    Some(Finding {
        subjects: subjects(queue, topic, partition),
        what: format!(
            "{} {were} deleted before queue `{}` had finished {them}.",
            count(records, "record"),
            queue.group
        ),
        why: format!(
            "Retention or an administrator has deleted {} in partition {} of `{}`. This was noticed at {}.{}",
            count(most.records, "unfinished record"),
            partition.partition.partition,
            topic.name,
            utc::format_with_age(most.noticed_at, report.now),
            limits_text(topic)
        ),
        advice: "Write the records again, if their producers still have them. Raise `retention.bytes` and \
                 `retention.queue.wait.max.ms`. If they were redriven, reset the offsets of the group \
                 QUEUE.redrive, and redrive with --republish."
            .to_owned(),
        commands: vec![commands::describe_topic(&topic.name), commands::describe_queue(&queue.group)],
        ..QUEUE_RECORDS_DELETED.finding()
    })
}

fn rejected_dead_letters(report: &ClusterReport, queue: &QueueReport) -> Option<Finding> {
    let partition = queue.partitions.iter().max_by_key(|partition| partition.dead_letters_fail_for)?;
    let time = partition.dead_letters_fail_for?;
    let name = report.image.share_config(&queue.group).dead_letter_topic?;
    let (advice, command) = dead_letter_remedy(report, &name);
    Some(Finding {
        subjects: vec![Subject::Group(queue.group.clone()), Subject::Topic(name.clone())],
        what: format!("Queue `{}` can't write its dead letters to `{name}`.", queue.group),
        since: Some(before(report, time)),
        why: format!(
            "{} Nothing is lost: {} for that. In an ordered queue, later records of the same keys wait too.",
            sentence(partition.status.dead_letter_error.as_deref().unwrap_or("the reason is not known")),
            records_wait(queue.sum(|status| status.dead_letters_pending))
        ),
        advice: format!("{advice} The brokers retry automatically."),
        commands: vec![command, commands::describe_queue(&queue.group)],
        ..DEAD_LETTERS_REJECTED.finding()
    })
}

/// Returns the advice for a dead-letter topic that takes no records, and its command.
fn dead_letter_remedy(report: &ClusterReport, name: &TopicName) -> (&'static str, String) {
    match report.image.topic_by_name(name.as_str()) {
        None => ("Create the topic.", commands::create_dead_letter_topic(name)),
        Some(topic) if !topic.config().accepts_dead_letters => {
            ("Let the topic accept dead letters.", commands::accept_dead_letters(name))
        }
        Some(_) => ("Check the replicas and the configs of the topic.", commands::describe_topic(name)),
    }
}

//! P4, atomic: readers of committed records see all of a transaction or nothing of it, across all partitions. What
//! they see agrees with what its producer was told. Offsets that a pipeline commits in a transaction are a part of
//! it.
//!
//! The workloads append a list of records to several partitions in each transaction. The transactions of one producer
//! follow one another, so each partition must have them in the order in which they began. (Elle checks list-append
//! histories in the same way.) What a reader of committed records is given *during* faults counts too, because it
//! can't be taken back. P2 checks that all such readers are given the same records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_types::Offset;

use super::facts::{Copies, Facts, TransactionFacts};
use super::{Anomaly, Violation};
use crate::history::{Event, PartitionName, RecordId, ReportedResult, TransactionId};

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    let accepted = accepted_instances(facts);
    for (id, transaction) in &facts.transactions {
        check_atomicity(facts, *id, transaction, violations);
        check_fencing(facts, &accepted, *id, transaction, violations);
    }
    check_order(facts, violations);
    for copies in &facts.copies {
        if !keeps_offsets_of_deleted_topic(facts, copies) {
            check_copies(facts, copies, violations);
        }
    }
}

/// Stock clients keep and commit their positions by the topic's name. So with any broker, they may skip or repeat
/// records of a topic that is created again.
fn keeps_offsets_of_deleted_topic(facts: &Facts<'_>, copies: &Copies<'_>) -> bool {
    let events = || facts.events.iter().map(|timed| &timed.event);
    events().any(|event| matches!(event, Event::TopicDeleted { topic } if topic == copies.from))
        && events().any(|event| matches!(event, Event::AssignedIn { group, .. } if group == copies.group))
}

/// The offsets of `topic` at which readers of committed records were given the record, with the time of the first
/// such read.
fn committed_reads<'f>(facts: &'f Facts<'_>, id: RecordId, topic: &str) -> Vec<(&'f PartitionName, Offset, Duration)> {
    let reads = facts.committed.get(&id).into_iter().flatten();
    let of_topic = reads.filter(|((partition, _), _)| &*partition.topic == topic);
    of_topic.map(|((partition, offset), at)| (*partition, *offset, *at)).collect()
}

/// Returns whether a reader of committed records has read every partition of the topic whole, in reads that began at
/// `since` or later.
fn is_read_whole_since(facts: &Facts<'_>, topic: &Arc<str>, since: Duration) -> bool {
    let mut partitions = facts.partitions.iter().filter(|(partition, _)| &partition.topic == topic).peekable();
    partitions.peek().is_some()
        && partitions.all(|(_, known)| facts.last_whole(known, true).is_some_and(|whole| whole.began >= since))
}

/// Checks that all records of an ended transaction are visible or none, as its producer was told.
fn check_atomicity(
    facts: &Facts<'_>,
    id: TransactionId,
    transaction: &TransactionFacts<'_>,
    violations: &mut Vec<Violation>,
) {
    let Some(ended) = &transaction.ended else { return };
    let outcomes: Vec<_> = transaction.records.iter().filter_map(|id| Some((*id, facts.outcomes.get(id)?))).collect();
    let found: Vec<_> = outcomes
        .iter()
        .filter_map(|(id, outcome)| {
            committed_reads(facts, *id, outcome.topic)
                .first()
                .map(|(partition, offset, at)| (*id, *partition, *offset, *at))
        })
        .collect();
    if ended.reported == ReportedResult::Aborted
        && let Some((record, partition, offset, at)) = found.iter().min_by_key(|(.., at)| *at)
        && !facts.may_be_broken(id, ended.at.max(*at))
    {
        let what = format!(
            "{record} at {partition}@{offset} was given to a reader of committed records; {id} was aborted, as its \
             producer was told at {:?}",
            ended.at
        );
        violations.push(Violation::new(Anomaly::ReadOfAborted, *at, what));
    }
    if !outcomes.iter().all(|(_, outcome)| is_read_whole_since(facts, outcome.topic, ended.at)) {
        return;
    }
    if outcomes.iter().any(|(id, outcome)| may_be_deleted(facts, *id, outcome.topic))
        || facts.may_be_broken(id, Duration::MAX)
    {
        return;
    }
    let there = found.len();
    let of = outcomes.len();
    if there != 0 && there != of {
        let missing = outcomes.iter().find(|(id, _)| found.iter().all(|(found, ..)| found != id)).map(|(id, _)| *id);
        let missing = missing.map_or(String::new(), |id| format!(", and not {id}"));
        let what = format!(
            "of {id}, of which its producer was told {:?} at {:?}, {there} of {of} records are there{missing}",
            ended.reported, ended.at
        );
        violations.push(Violation::new(Anomaly::Torn, ended.at, what));
    }
    if ended.reported == ReportedResult::Committed && there == 0 && of > 0 {
        let what =
            format!("{id} was committed, as its producer was told at {:?}, and nothing of it is there", ended.at);
        violations.push(Violation::new(Anomaly::CommitLost, ended.at, what));
    }
}

/// Returns whether the record may have been deleted before a reader of committed records came to it. Nothing
/// says at which offset such a record was, because records of a transaction are not acknowledged one by one.
fn may_be_deleted(facts: &Facts<'_>, id: RecordId, topic: &Arc<str>) -> bool {
    let is_there = |(partition, offset): &(&PartitionName, Offset)| {
        facts.partitions.get(partition).is_some_and(|partition| *offset >= partition.start)
    };
    let lets_go =
        || facts.partitions.iter().any(|(partition, other)| &partition.topic == topic && other.start > Offset::ZERO);
    committed_reads(facts, id, topic).is_empty()
        && lets_go()
        && !facts.stored.get(&id).is_some_and(|partitions| partitions.iter().any(is_there))
}

/// For each transactional id: the instances that the coordinator accepted, and when.
type AcceptedInstances<'a> = BTreeMap<&'a Arc<str>, Vec<(u32, Duration)>>;

fn accepted_instances<'a>(facts: &Facts<'a>) -> AcceptedInstances<'a> {
    let mut all = AcceptedInstances::new();
    for timed in facts.events {
        if let Event::LetIn { producer, instance } = &timed.event {
            all.entry(producer).or_default().push((*instance, timed.at));
        }
    }
    all
}

/// A producer that asks for a commit after a newer instance was accepted must not get it.
///
/// Example: instance 1 of a producer sends a record in a transaction. At 3 s the coordinator accepts instance 2 with
/// a higher producer epoch, which fences instance 1. At 5 s instance 1 asks for a commit. The commit must fail, and
/// readers of committed records must never be given the record. If instance 1 had asked at 2 s, the commit could
/// succeed, even if the response came at 4 s.
fn check_fencing(
    facts: &Facts<'_>,
    accepted: &AcceptedInstances<'_>,
    id: TransactionId,
    transaction: &TransactionFacts<'_>,
    violations: &mut Vec<Violation>,
) {
    let (Some((producer, instance)), Some(ended)) = (transaction.producer, &transaction.ended) else { return };
    let successors = accepted.get(producer).map_or(&[][..], Vec::as_slice);
    let Some((successor, since)) = successors.iter().find(|(other, at)| *other > instance && *at < ended.asked) else {
        return;
    };
    let topics = transaction.records.iter().filter_map(|id| Some((*id, facts.outcomes.get(id)?.topic)));
    let reads = topics.flat_map(|(id, topic)| committed_reads(facts, id, topic)).map(|(.., at)| at);
    let known_at = reads.chain((ended.reported == ReportedResult::Committed).then_some(ended.at)).min();
    if known_at.is_some_and(|at| !facts.may_be_broken(id, at.max(ended.at))) {
        let what = format!(
            "{id} is committed (its producer was told {:?}) although instance {instance} of {producer:?} was fenced: \
             it asked at {:?}, and instance {successor} had been accepted at {since:?}",
            ended.reported, ended.asked
        );
        violations.push(Violation::new(Anomaly::CommitOfFenced, ended.at, what));
    }
}

/// Each partition has the transactions of a producer in the order in which they began, and those of an older instance
/// before those of a newer one.
fn check_order(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    for (partition, known) in &facts.partitions {
        let is_excused = |both: [(TransactionId, Offset); 2]| {
            let seen = both.iter().map(|(_, offset)| &known.seen[offset]);
            let until = seen.map(|seen| seen.committed_at.unwrap_or(seen.at)).max().unwrap_or_default();
            both.iter().any(|(transaction, _)| facts.may_be_broken(*transaction, until))
        };
        let mut newest: BTreeMap<u32, (TransactionId, Offset)> = BTreeMap::new();
        let mut instances: BTreeMap<&Arc<str>, (u32, TransactionId, Offset)> = BTreeMap::new();
        for (offset, seen) in &known.seen {
            let outcome =
                seen.id.and_then(|id| facts.outcomes.get(&id)).filter(|outcome| *outcome.topic == partition.topic);
            let Some(transaction) = outcome.and_then(|outcome| outcome.transaction) else { continue };
            let before = newest.entry(transaction.writer).or_insert((transaction, *offset));
            if before.0 <= transaction {
                *before = (transaction, *offset);
            } else if !is_excused([*before, (transaction, *offset)]) {
                let what =
                    format!("in {partition}, {transaction} has offset {offset}, after {} at {}", before.0, before.1);
                violations.push(Violation::new(Anomaly::Interleaved, seen.at, what));
            }
            let producer = facts.transactions.get(&transaction).and_then(|known| known.producer);
            let Some((producer, instance)) = producer.filter(|_| seen.committed_at.is_some()) else { continue };
            let before = instances.entry(producer).or_insert((instance, transaction, *offset));
            if before.0 <= instance {
                *before = (instance, transaction, *offset);
            } else if !is_excused([(before.1, before.2), (transaction, *offset)]) {
                let what = format!(
                    "in {partition}, {transaction} of instance {instance} of {producer:?} has offset {offset}, after \
                     {} of its successor at {}",
                    before.1, before.2
                );
                violations.push(Violation::new(Anomaly::Interleaved, seen.at, what));
            }
        }
    }
}

/// A pipeline copies each input record exactly once, and the group's committed offsets agree with what it copied.
fn check_copies(facts: &Facts<'_>, copies: &Copies<'_>, violations: &mut Vec<Violation>) {
    let is_excused = |id: RecordId, seen_at: Duration| {
        let input = facts.location_of(id).zip(facts.outcomes.get(&id));
        input.is_some_and(|(input, sent)| {
            facts.excuses.covers_copy(copies.group, input, copies.to, sent.sent_at..=seen_at)
        })
    };
    let mut outputs: BTreeSet<RecordId> = BTreeSet::new();
    for id in facts.committed.keys().copied() {
        let reads = committed_reads(facts, id, copies.to);
        let Some((partition, offset, at)) = reads.iter().max_by_key(|(.., at)| *at) else { continue };
        outputs.insert(id);
        let went_in =
            facts.outcomes.get(&id).filter(|outcome| outcome.topic == copies.from && outcome.rejected.is_none());
        if went_in.is_none() {
            let what = format!("{id} came out at {partition}@{offset}, and never went into {}", copies.from);
            violations.push(Violation::new(Anomaly::CopiedFromNothing, *at, what));
        }
        if reads.len() > 1 && !is_excused(id, *at) {
            let partitions: Vec<_> =
                reads.iter().map(|(partition, offset, _)| format!("{partition}@{offset}")).collect();
            let what = format!("{id} came out more than once: at {}", partitions.join(" "));
            violations.push(Violation::new(Anomaly::CopiedTwice, *at, what));
        }
    }
    for (id, outcome) in
        facts.outcomes.iter().filter(|(_, outcome)| outcome.topic == copies.from && outcome.transaction.is_none())
    {
        let Some(ack) = &outcome.acknowledged else { continue };
        let is_kept = facts.partitions.get(ack.partition).is_none_or(|known| ack.offset >= known.start);
        if is_kept
            && !outputs.contains(id)
            && is_read_whole_since(facts, copies.to, ack.at)
            && !is_excused(*id, Duration::MAX)
        {
            let what = format!(
                "{id}, acknowledged at {}@{} at {:?}, did not come out in {}",
                ack.partition, ack.offset, ack.at, copies.to
            );
            violations.push(Violation::new(Anomaly::NotCopied, ack.at, what));
        }
    }
    for timed in facts.events {
        if let Event::GroupIsAt { group, partition, offset } = &timed.event
            && group == copies.group
            && partition.topic == *copies.from
            && is_read_whole_since(facts, copies.to, timed.at)
            && let Some(known) = facts.partitions.get(partition)
        {
            for (at, seen) in known.seen.range(known.start..) {
                let Some(id) = seen.id else { continue };
                let (anomaly, is, came_out) = match (at < offset, outputs.contains(&id)) {
                    (true, false) => (Anomaly::OffsetsWithoutRecords, "past", "did not come out"),
                    (false, true) => (Anomaly::RecordsWithoutOffsets, "not past", "came out"),
                    _ => continue,
                };
                if is_excused(id, Duration::MAX) {
                    continue;
                }
                let what = format!("group {group} is at {partition}@{offset}, {is} {id} at {at}, which {came_out}");
                violations.push(Violation::new(anomaly, timed.at, what));
            }
        }
    }
}

#[cfg(test)]
mod tests;

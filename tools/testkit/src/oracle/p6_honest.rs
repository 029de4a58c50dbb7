//! P6, honest: every request gets a response, every failure says why, and no response is false.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_types::Offset;

use super::facts::{Facts, RecordOutcome, SeenRecord};
use super::{Anomaly, Violation};
use crate::history::{AckedBy, Event, PartitionName, RecordId, Removal, ReportedResult};

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    let mut acknowledged: BTreeMap<(&PartitionName, Offset), Vec<RecordId>> = BTreeMap::new();
    for (id, outcome) in &facts.outcomes {
        check_responded(facts, *id, outcome, violations);
        check_rejected(facts, *id, outcome, violations);
        let Some(ack) = outcome.acknowledged.as_ref().filter(|_| facts.acks(id.writer) == AckedBy::All) else {
            continue;
        };
        // A fault may have destroyed the older of two records at one offset.
        let is_excused = |sent_at: Duration, seen_at: Duration| {
            facts.excuses.covers_record(ack.partition, ack.offset, sent_at.min(outcome.sent_at)..=seen_at.max(ack.at))
        };
        let others = acknowledged.entry((ack.partition, ack.offset)).or_default();
        let other = others.iter().copied().rfind(|other| {
            let other = &facts.outcomes[other];
            other.acknowledged.as_ref().is_some_and(|ack| !is_excused(other.sent_at, ack.at))
        });
        others.push(*id);
        let found = facts.partitions.get(ack.partition).and_then(|known| known.seen.get(&ack.offset));
        let found = found.filter(|seen| !is_excused(facts.sent_at(seen), seen.at));
        let instead = found.and_then(|seen| seen.id).filter(|found| found != id).or(other);
        if let Some(instead) = instead {
            let partition = ack.partition;
            let offset = ack.offset;
            let conflict = if found.is_some_and(|seen| seen.id == Some(instead)) {
                format!("where {instead} was read")
            } else {
                format!("and so was {instead}")
            };
            let read = match facts.stored.get(id).and_then(|partitions| partitions.first()) {
                Some((partition, at)) => format!("{id} was read at {partition}@{at}"),
                None => format!("{id} was not the first that was read at any offset"),
            };
            let what = format!("{id} was acknowledged at {partition}@{offset}, {conflict}; {read}");
            violations.push(Violation::new(Anomaly::AcknowledgedElsewhere, ack.at, what));
        }
    }
    for timed in facts.events {
        check_response(facts, timed.at, &timed.event, violations);
    }
}

fn check_responded(facts: &Facts<'_>, id: RecordId, outcome: &RecordOutcome<'_>, violations: &mut Vec<Violation>) {
    // The response to a transaction's end also stands for the records of the transaction.
    let by_its_end =
        outcome.transaction.and_then(|id| facts.transactions.get(&id)).is_some_and(|it| it.ended.is_some());
    let is_acknowledged = outcome.acknowledged.is_some() || outcome.acknowledged_without_offset.is_some();
    if !is_acknowledged && outcome.rejected.is_none() && outcome.unknown.is_none() && !by_its_end {
        let what =
            format!("{id}, sent to {} at {:?}, was neither acknowledged nor failed", outcome.topic, outcome.sent_at);
        violations.push(Violation::new(Anomaly::AwaitingResponse, outcome.sent_at, what));
    }
}

fn check_rejected(facts: &Facts<'_>, id: RecordId, outcome: &RecordOutcome<'_>, violations: &mut Vec<Violation>) {
    let Some(why) = outcome.rejected else { return };
    let found = facts
        .stored
        .get(&id)
        .and_then(|partitions| partitions.iter().find(|(partition, _)| partition.topic == *outcome.topic));
    if let Some((partition, offset)) = found {
        let seen = facts.partitions.get(partition).and_then(|known| known.seen.get(offset));
        let what = format!("{id} was rejected ({why}), and is at {partition}@{offset}");
        violations.push(Violation::new(Anomaly::RejectedButStored, seen.map_or(outcome.sent_at, |seen| seen.at), what));
    }
}

/// Checks an event that is a response to a client: errors must have a text, and claims about offsets must be true.
fn check_response(facts: &Facts<'_>, at: Duration, event: &Event, violations: &mut Vec<Violation>) {
    let mut silent = |of: &dyn std::fmt::Display, why: &str| {
        if why.trim().is_empty() {
            violations.push(Violation::new(
                Anomaly::ErrorWithoutText,
                at,
                format!("{of} failed, and the error has no text"),
            ));
        }
    };
    match event {
        Event::Rejected { id, why } | Event::Unknown { id, why } => silent(id, why),
        Event::Failed { what, why } => silent(what, why),
        Event::Ended { transaction, reported, why, .. } if *reported != ReportedResult::Committed => {
            silent(transaction, why)
        }
        Event::OutOfRange { reader, partition, offset, start, end } => {
            if let Some(why_not) = why_in_range(facts, at, partition, *offset, *start, *end) {
                let what = format!(
                    "reader {reader} was told that {partition}@{offset} is out of range, which was {start} to {end}: \
                     {why_not}"
                );
                violations.push(Violation::new(Anomaly::FalselyOutOfRange, at, what));
            }
        }
        // Subscribers reset their group in all partitions once one of them is truncated.
        Event::CommitConfirmed { group, partition, offset, stored, began }
            if *stored < Some(*offset)
                && !facts.excuses.covers_group(group, *began..=at)
                && !facts.excuses.covers_topic(&partition.topic, Duration::ZERO..=at) =>
        {
            let what = format!("a commit of {partition}@{offset} was confirmed, and then group {group} had {stored:?}");
            violations.push(Violation::new(Anomaly::CommitForgotten, at, what));
        }
        Event::FoundByTime { partition, timestamp_ms, offset, asked } => {
            if let Some(why_not) = why_not_first(facts, partition, *timestamp_ms, *offset, *asked, at) {
                let offset = offset.map_or("nothing".to_owned(), |offset| offset.to_string());
                let what = format!(
                    "the first record of {partition} from {timestamp_ms} ms on was said to be {offset}: {why_not}"
                );
                violations.push(Violation::new(Anomaly::WrongByTime, at, what));
            }
        }
        _ => {}
    }
}

/// Why the offset is not out of range, contrary to the response; `None` if the response may be right.
fn why_in_range(
    facts: &Facts<'_>,
    at: Duration,
    partition: &PartitionName,
    offset: Offset,
    start: Offset,
    end: Offset,
) -> Option<String> {
    if (start..=end).contains(&offset) {
        return Some("it is within".to_owned());
    }
    // Clients have asked to delete only the records before this offset.
    let allowed = facts.partitions.get(partition).map_or(Offset::ZERO, |known| known.start);
    if start > allowed && facts.removal(&partition.topic) == Removal::OnRequest {
        return Some(format!("what lies from {allowed} on was not deleted"));
    }
    let seen = facts
        .partitions
        .get(partition)?
        .seen
        .get(&offset)
        .filter(|seen| seen.at < at && offset > end && !facts.may_be_lost(partition, offset, seen, at))?;
    Some(format!("reader {} was given {seen} there at {:?}", seen.reader, seen.at))
}

/// Why `found` is not the first record with `timestamp_ms` or a later time; `None` if it may be. If nothing was
/// found, only records count that somebody had read before the lookup.
fn why_not_first(
    facts: &Facts<'_>,
    partition: &PartitionName,
    timestamp_ms: i64,
    found: Option<Offset>,
    asked: Duration,
    at: Duration,
) -> Option<String> {
    let known = facts.partitions.get(partition)?;
    if facts.removal(&partition.topic) != Removal::OnRequest {
        return None;
    }
    let is_comparable =
        |seen: &SeenRecord| !facts.excuses.covers_log(partition, facts.sent_at(seen).min(asked)..=seen.at.max(at));
    let mut before = known.seen.range(known.start..found.unwrap_or(Offset::MAX).max(known.start));
    let earlier = before.find(|(_, seen)| {
        (found.is_some() || seen.at < asked)
            && seen.timestamp_ms.is_some_and(|time| time >= timestamp_ms)
            && is_comparable(seen)
    });
    if let Some((offset, seen)) = earlier {
        return Some(format!("{seen} at {offset} has {:?} ms", seen.timestamp_ms.unwrap_or_default()));
    }
    let itself =
        known.seen.get(&found?).filter(|seen| is_comparable(seen))?.timestamp_ms.filter(|time| *time < timestamp_ms)?;
    Some(format!("it has {itself} ms"))
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, id, partition};
    use super::*;

    #[test]
    fn a_rejected_record_that_is_read_is_found() {
        let rejected = HistoryBuilder::default()
            .sent(id(1, 1))
            .event(Event::Rejected { id: id(1, 1), why: "too large".to_owned() });
        assert_eq!(rejected.anomalies(), []);
        assert_eq!(rejected.read(id(1, 1), 0).anomalies(), [Anomaly::RejectedButStored]);
    }

    #[test]
    fn a_send_without_a_response_is_found() {
        assert_eq!(HistoryBuilder::default().sent(id(1, 1)).anomalies(), [Anomaly::AwaitingResponse]);
        let transaction = Some(crate::history::TransactionId { writer: 1, number: 1 });
        let open = HistoryBuilder::default().event(Event::sent_in(transaction, id(1, 1), &"t".into(), 101));
        assert_eq!(open.anomalies(), [Anomaly::AwaitingResponse]);
    }

    #[test]
    fn an_error_without_text_is_found() {
        let silent = |why: &str| {
            let made =
                HistoryBuilder::default().sent(id(1, 1)).event(Event::Unknown { id: id(1, 1), why: why.to_owned() });
            made.anomalies()
        };
        assert_eq!(silent("the leader did not respond"), []);
        assert_eq!(silent(" "), [Anomaly::ErrorWithoutText]);
        let failed = Event::Failed { what: "deleting records".to_owned(), why: String::new() };
        assert_eq!(HistoryBuilder::default().event(failed).anomalies(), [Anomaly::ErrorWithoutText]);
    }

    #[test]
    fn an_unknown_outcome_may_turn_out_either_way() {
        let unknown = HistoryBuilder::default().sent(id(1, 1)).unknown(id(1, 1));
        assert_eq!(unknown.clone().whole(0, 0).anomalies(), []);
        assert_eq!(unknown.read(id(1, 1), 0).whole(0, 1).anomalies(), []);
    }

    #[test]
    fn an_acknowledgement_with_the_offset_of_another_record_is_found() {
        let moved = HistoryBuilder::default().sent(id(1, 1)).sent(id(2, 1)).acked(id(1, 1), 0).acked(id(2, 1), 1);
        let moved = moved.read(id(2, 1), 0).read(id(1, 1), 1).whole(0, 2);
        assert_eq!(moved.anomalies(), [Anomaly::AcknowledgedElsewhere]);
        let twice = HistoryBuilder::default().sent(id(1, 1)).acked(id(1, 1), 0).sent(id(2, 1)).acked(id(2, 1), 0);
        assert_eq!(twice.clone().anomalies(), [Anomaly::AcknowledgedElsewhere]);
        let violations = twice.clone().read(id(2, 1), 0).report().violations;
        assert!(violations.iter().any(|violation| violation.what.contains("and so was record 1 of writer 1")));
        let before_a_loss = HistoryBuilder::default().topic(false, Removal::OnRequest).stored(id(1, 1), 0);
        let again = |made: HistoryBuilder| made.sent(id(2, 1)).acked(id(2, 1), 0).read_by(7, id(2, 1), 0).anomalies();
        assert_eq!(again(before_a_loss.clone().fault()), [Anomaly::Changed, Anomaly::AcknowledgedElsewhere]);
        assert_eq!(again(before_a_loss.power_loss()), []);
        let by_the_leader =
            HistoryBuilder::default().writer(1, AckedBy::Leader, false).writer(2, AckedBy::Leader, false);
        assert_eq!(by_the_leader.then(twice).anomalies(), []);
    }

    #[test]
    fn an_offset_that_is_falsely_reported_as_out_of_range_is_found() {
        let reported = |offset, start, end| {
            let [offset, start, end] = [offset, start, end].map(Offset::new);
            Event::OutOfRange { reader: 1, partition: partition(), offset, start, end }
        };
        let made = || HistoryBuilder::default().stored(id(1, 1), 0).stored(id(1, 2), 1);
        let deleted =
            |before| made().event(Event::DeleteRecords { partition: partition(), before: Offset::new(before) });
        assert_eq!(deleted(1).event(reported(0, 1, 2)).anomalies(), []);
        assert_eq!(made().event(reported(5, 0, 2)).anomalies(), []);
        assert_eq!(made().event(reported(0, 1, 2)).anomalies(), [Anomaly::FalselyOutOfRange]);
        assert_eq!(deleted(1).event(reported(1, 1, 2)).anomalies(), [Anomaly::FalselyOutOfRange]);
        assert_eq!(made().event(reported(1, 0, 0)).anomalies(), [Anomaly::FalselyOutOfRange]);
        // A power loss may remove the end of a log whose replicas do not fsync.
        let unsynced = HistoryBuilder::default().topic(false, Removal::OnRequest).then(made());
        assert_eq!(unsynced.clone().event(reported(1, 0, 0)).anomalies(), [Anomaly::FalselyOutOfRange]);
        assert_eq!(unsynced.power_loss().event(reported(1, 0, 0)).anomalies(), []);
    }

    #[test]
    fn a_lookup_by_time_that_does_not_return_the_first_record_is_found() {
        let read = |offset: i64, timestamp_ms| {
            let made = HistoryBuilder::default().read(id(1, u64::try_from(offset).unwrap()), offset);
            match made.0[0].event.clone() {
                Event::Read { reader, partition, offset, id, checksum, .. } => {
                    Event::Read { reader, partition, offset, id, checksum, timestamp_ms: Some(timestamp_ms) }
                }
                other => other,
            }
        };
        let all = (0..3).fold(HistoryBuilder::default(), |made, n| made.sent(id(1, n)).unknown(id(1, n)));
        let all = all.event(read(0, 10)).event(read(1, 20)).event(read(2, 30));
        let found = |offset: Option<i64>| {
            let offset = offset.map(Offset::new);
            let asked = Duration::from_secs(1000);
            all.clone()
                .event(Event::FoundByTime { partition: partition(), timestamp_ms: 15, offset, asked })
                .anomalies()
        };
        assert_eq!(found(Some(1)), []);
        for wrong in [Some(0), Some(2), None] {
            assert_eq!(found(wrong), [Anomaly::WrongByTime]);
        }
    }
}

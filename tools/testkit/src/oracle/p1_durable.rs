//! P1, durable: a write that was acknowledged with `acks=all` is never lost. If the topic's replicas fsync before
//! they acknowledge, that includes power loss. In a compacted topic it holds for the newest value of each key.
//!
//! Other settings promise less:
//! - `acks=leader`: the record stays if no fault happened from shortly before its send on.
//! - A topic whose replicas do not fsync: a power loss may destroy the record, which [`super::Excuses`] then says.
//! - `acks=none`: nothing is promised.

use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_types::Offset;

use super::facts::{Facts, PartitionFacts, RecordOutcome, WholeRead};
use super::{Anomaly, Violation};
use crate::history::{AckedBy, Event, PartitionName, RecordId, Removal};

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    for (id, outcome) in &facts.outcomes {
        let Some(ack) = &outcome.acknowledged else { continue };
        if facts.removal(&ack.partition.topic) == Removal::Compaction {
            continue;
        }
        let Some(known) = facts.partitions.get(ack.partition) else { continue };
        let Some(whole) = decisive_read(facts, outcome, known) else { continue };
        let start = if facts.expectations.knows_all_deletions { known.start } else { known.start.max(whole.from) };
        let is_due = ack.at <= whole.began && ack.offset >= start;
        let was_given = known.by_reader.get(&whole.reader).is_some_and(|read| read.contains(&ack.offset));
        if is_due && !was_given && must_survive(facts, *id, outcome, whole) {
            let partition = ack.partition;
            let offset = ack.offset;
            let at = ack.at;
            let reader = whole.reader;
            let seen = match known.seen.get(&offset) {
                Some(seen) => format!("reader {} was given it at {:?}", seen.reader, seen.at),
                None => "nobody was ever given it".to_owned(),
            };
            let what = format!(
                "{id} was acknowledged at {partition}@{offset} at {at:?}; reader {reader}, which read {} up to {}, was \
                 not given it ({seen})",
                whole.from, whole.to
            );
            violations.push(Violation::new(Anomaly::Lost, whole.at, what));
        }
    }
    for (partition, known) in &facts.partitions {
        if facts.removal(&partition.topic) == Removal::Compaction
            && let Some(whole) = facts.last_whole(known, false)
        {
            check_compacted(facts, partition, whole, violations);
        }
    }
}

/// Returns whether the record's acknowledgement promised that it survives until the read `whole`.
fn must_survive(facts: &Facts<'_>, id: RecordId, outcome: &RecordOutcome<'_>, whole: &WholeRead) -> bool {
    match facts.acks(id.writer) {
        AckedBy::Nobody => false,
        AckedBy::Leader => facts.faults.iter().all(|fault| *fault + facts.expectations.settle < outcome.sent_at),
        AckedBy::All => {
            let may_be_hidden =
                || facts.reads_committed(whole.reader) && facts.may_be_published_in_broken_transaction(id, whole.at);
            !facts.is_ack_void(outcome, whole.at) && !may_be_hidden()
        }
    }
}

/// The latest read of the whole partition that must have returned the record, if it is still there. For a record of a
/// transaction that is a read of everything: what readers of committed records are given is checked with P4.
pub(super) fn decisive_read<'p>(
    facts: &Facts<'_>,
    outcome: &RecordOutcome<'_>,
    known: &'p PartitionFacts,
) -> Option<&'p WholeRead> {
    let of_all = facts.last_whole(known, false);
    let of_committed = facts.last_whole(known, true).filter(|_| outcome.transaction.is_none());
    of_all.into_iter().chain(of_committed).max_by_key(|whole| whole.began)
}

/// Checks that a compacted partition has the newest acknowledged value of each key, or a newer one.
fn check_compacted(facts: &Facts<'_>, partition: &PartitionName, whole: &WholeRead, violations: &mut Vec<Violation>) {
    // The newest acknowledged record of each key.
    let mut newest: BTreeMap<&Arc<str>, (Offset, RecordId)> = BTreeMap::new();
    // Records of each key whose outcome is unknown, or that may be lost. They may be in the log at any offset.
    let mut unknown: BTreeMap<&Arc<str>, Vec<&RecordOutcome<'_>>> = BTreeMap::new();
    for (id, outcome) in &facts.outcomes {
        let Some(key) = outcome.key.filter(|_| outcome.topic == &partition.topic) else { continue };
        match &outcome.acknowledged {
            Some(ack)
                if ack.partition == partition && ack.at <= whole.began && must_survive(facts, *id, outcome, whole) =>
            {
                let entry = newest.entry(key).or_insert((ack.offset, *id));
                *entry = (*entry).max((ack.offset, *id));
            }
            None if outcome.unknown.is_some() || outcome.acknowledged_without_offset.is_some() => {
                unknown.entry(key).or_default().push(outcome);
            }
            Some(_) if facts.is_ack_void(outcome, whole.at) => unknown.entry(key).or_default().push(outcome),
            _ => {}
        }
    }
    // After an excused loss, the reader may have been given another record at an offset than earlier readers were.
    let mut found: BTreeMap<&Arc<str>, Offset> = BTreeMap::new();
    for timed in facts.events {
        if let Event::Read { reader, partition: read, offset, id: Some(id), .. } = &timed.event
            && (*reader, read) == (whole.reader, partition)
            && let Some(key) = facts.outcomes.get(id).and_then(|outcome| outcome.key)
        {
            found.entry(key).and_modify(|newest| *newest = (*newest).max(*offset)).or_insert(*offset);
        }
    }
    for (key, (offset, id)) in newest {
        let found = found.get(key).copied();
        if found.is_some_and(|found| found >= offset) {
            continue;
        }
        let Some(outcome) = facts.outcomes.get(&id) else { continue };
        let anomaly = match (outcome.tombstone, found) {
            // The key was deleted, and compaction has removed the tombstone as well.
            (true, None) => continue,
            (true, Some(_)) => Anomaly::KeyResurrected,
            // A tombstone whose outcome is unknown may have deleted the key.
            (false, None)
                if unknown.get(key).is_some_and(|outcomes| outcomes.iter().any(|outcome| outcome.tombstone)) =>
            {
                continue;
            }
            (false, _) => Anomaly::ValueLost,
        };
        let found = found.map_or("nothing".to_owned(), |found| format!("what is at {found}"));
        let what = format!(
            "the newest of key {key:?} that was acknowledged is {id} at {partition}@{offset}; reader {} was given \
             {found}",
            whole.reader
        );
        violations.push(Violation::new(anomaly, whole.at, what));
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, id, partition};
    use super::*;

    #[test]
    fn a_correct_history_has_no_violations() {
        let good = HistoryBuilder::default()
            .stored(id(1, 1), 0)
            .stored(id(1, 2), 1)
            .sent(id(2, 1))
            .unknown(id(2, 1))
            .whole(0, 2);
        let report = good.report();
        assert_eq!(report.violations, []);
        assert_eq!((report.sent, report.acknowledged, report.unknown, report.read), (3, 2, 1, 2));
    }

    #[test]
    fn an_acknowledged_record_past_the_end_is_lost() {
        let lost = HistoryBuilder::default().stored(id(1, 1), 0).sent(id(1, 2)).acked(id(1, 2), 1).whole(0, 1);
        assert_eq!(lost.anomalies(), [Anomaly::Lost]);
    }

    #[test]
    fn an_acknowledged_record_whose_offset_was_passed_is_lost() {
        let gap = HistoryBuilder::default().sent(id(1, 1)).acked(id(1, 1), 0).stored(id(1, 2), 1).whole(0, 2);
        assert_eq!(gap.anomalies(), [Anomaly::Lost, Anomaly::Skipped]);
    }

    #[test]
    fn an_acknowledged_record_that_was_read_once_and_is_gone_is_lost() {
        let gone = HistoryBuilder::default().sent(id(1, 1)).acked(id(1, 1), 0).read_by(7, id(1, 1), 0).whole(0, 0);
        assert_eq!(gone.anomalies(), [Anomaly::Lost, Anomaly::Disappeared]);
    }

    #[test]
    fn a_record_acknowledged_after_a_read_began_may_be_missing_from_it() {
        let later = HistoryBuilder::default().stored(id(1, 1), 0);
        let later = later.whole_since(0, 1, 2).sent(id(1, 2)).acked(id(1, 2), 1);
        assert_eq!(later.anomalies(), []);
    }

    #[test]
    fn no_record_counts_as_lost_without_a_read_of_the_whole_partition() {
        assert_eq!(HistoryBuilder::default().sent(id(1, 1)).acked(id(1, 1), 0).anomalies(), []);
    }

    #[test]
    fn records_that_a_client_deleted_may_be_gone() {
        let trimmed = HistoryBuilder::default().sent(id(1, 1)).acked(id(1, 1), 0).stored(id(1, 2), 1);
        let deleted =
            trimmed.clone().event(Event::DeleteRecords { partition: partition(), before: Offset::new(1) }).whole(1, 2);
        assert_eq!(deleted.anomalies(), []);
        let too_much = trimmed.stored(id(1, 3), 2);
        let too_much =
            too_much.event(Event::DeleteRecords { partition: partition(), before: Offset::new(1) }).whole_by(9, 2, 3);
        assert!(too_much.anomalies().contains(&Anomaly::Lost) || too_much.anomalies().contains(&Anomaly::Disappeared));
    }

    #[test]
    fn a_record_before_a_log_start_that_no_client_asked_for_is_lost() {
        let rules = super::super::Expectations { knows_all_deletions: true, ..Default::default() };
        let written = || HistoryBuilder::default().sent(id(1, 1)).acked(id(1, 1), 0);
        assert!(written().whole(1, 1).anomalies_under(&rules).contains(&Anomaly::Lost));
        let deleted = written().event(Event::DeleteRecords { partition: partition(), before: Offset::new(1) });
        assert_eq!(deleted.whole(1, 1).anomalies_under(&rules), []);
    }

    #[test]
    fn acks_leader_promises_durability_only_without_faults() {
        let lost = HistoryBuilder::default().writer(1, AckedBy::Leader, false);
        assert_eq!(lost.clone().sent(id(1, 1)).acked(id(1, 1), 0).whole(0, 0).anomalies(), [Anomaly::Lost]);
        assert_eq!(lost.clone().fault().sent(id(1, 1)).acked(id(1, 1), 0).whole(0, 0).anomalies(), []);
        assert_eq!(
            lost.clone().fault().later(60).sent(id(1, 1)).acked(id(1, 1), 0).whole(0, 0).anomalies(),
            [Anomaly::Lost]
        );
        assert_eq!(lost.sent(id(1, 1)).acked(id(1, 1), 0).fault().whole(0, 0).anomalies(), []);
    }

    #[test]
    fn a_topic_without_fsync_may_lose_records_by_power_loss_only() {
        let sent =
            |synced| HistoryBuilder::default().topic(synced, Removal::OnRequest).sent(id(1, 1)).acked(id(1, 1), 0);
        assert_eq!(sent(false).fault().whole(0, 0).anomalies(), [Anomaly::Lost]);
        assert_eq!(sent(false).power_loss().whole(0, 0).anomalies(), []);
        assert_eq!(sent(true).power_loss().whole(0, 0).anomalies(), [Anomaly::Lost]);
    }

    #[test]
    fn a_value_may_take_the_offset_of_a_destroyed_one() {
        let table = HistoryBuilder::default().topic(false, Removal::Compaction);
        let old = table.put(id(1, 1), "old", false).acked(id(1, 1), 0).read_by(7, id(1, 1), 0);
        let new = old.power_loss().put(id(1, 2), "new", false).acked(id(1, 2), 0);
        assert_eq!(new.clone().read(id(1, 2), 0).whole(0, 1).anomalies(), []);
        assert_eq!(new.whole(0, 1).anomalies(), [Anomaly::ValueLost]);
    }

    #[test]
    fn compaction_keeps_the_newest_value_of_each_key() {
        let table = || HistoryBuilder::default().topic(true, Removal::Compaction);
        let put = |made: HistoryBuilder, number, offset| {
            made.put(id(1, number), "k", false).acked(id(1, number), offset).event(Event::Fault { what: "?".into() })
        };
        let both = put(put(table(), 1, 0), 2, 1);
        assert_eq!(both.clone().read(id(1, 2), 1).whole(0, 2).anomalies(), []);
        assert_eq!(both.clone().whole(0, 2).anomalies(), [Anomaly::ValueLost]);
        assert_eq!(both.clone().read(id(1, 1), 0).whole(0, 2).anomalies(), [Anomaly::ValueLost]);
        let deleted = put(table(), 1, 0).put(id(1, 2), "k", true).acked(id(1, 2), 1);
        assert_eq!(deleted.clone().whole(0, 2).anomalies(), []);
        assert_eq!(deleted.clone().read(id(1, 2), 1).whole(0, 2).anomalies(), []);
        assert_eq!(deleted.read(id(1, 1), 0).whole(0, 2).anomalies(), [Anomaly::KeyResurrected]);
        let perhaps = put(table(), 1, 0).put(id(1, 2), "k", true).unknown(id(1, 2));
        assert_eq!(perhaps.whole(0, 2).anomalies(), []);
    }
}

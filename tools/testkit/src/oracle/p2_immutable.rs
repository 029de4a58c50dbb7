//! P2, immutable: an offset that a reader was given never changes and never disappears, except by retention,
//! compaction or delete-records. This checker also finds:
//! - records that nobody sent, or that were sent to another topic;
//! - readers that skip records, or are given them out of order;
//! - a log start offset that moves back after records were deleted.
//!
//! Each reader is compared with readers of its isolation level. A reader of committed records need not see an aborted
//! record that others have seen.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_types::Offset;

use super::deletions::{BindingStart, Deletions};
use super::excuses::location_of;
use super::facts::{Facts, PartitionFacts, SeenRecord, WholeRead};
use super::{Anomaly, Violation};
use crate::history::{Event, PartitionName, Removal, Timed};

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    let mut readers = Readers::default();
    for timed in facts.events {
        readers.on_event(facts, timed, violations);
    }
    for (partition, known) in &facts.partitions {
        for whole in &known.whole_reads {
            check_disappeared(facts, partition, known, whole, violations);
            check_gaps(facts, partition, known, whole, violations);
        }
    }
    check_log_starts(facts, violations);
}

/// The positions of all readers, and what was deleted so far.
#[derive(Default)]
struct Readers<'a> {
    positions: BTreeMap<(u32, &'a PartitionName), Position>,
    deletions: Deletions,
}

struct Position {
    /// The offset that the reader was given last, since it sought.
    last: Option<Offset>,
    /// The offset that the reader sought, and the log start offset after the deletions up to then. `None` once the
    /// reader was given a record.
    sought: Option<(Offset, Offset)>,
}

impl<'a> Readers<'a> {
    fn on_event(&mut self, facts: &Facts<'_>, timed: &'a Timed, violations: &mut Vec<Violation>) {
        self.deletions.on_event(timed);
        match &timed.event {
            Event::Sought { reader, partition, to } => {
                let deleted = self.deletions.binding(partition).map_or(Offset::ZERO, |binding| binding.start);
                let position = Position { last: None, sought: Some((to.unwrap_or(Offset::ZERO), deleted)) };
                self.positions.insert((*reader, partition), position);
            }
            Event::Read { reader, partition, offset, id, checksum, .. } => {
                let reader = *reader;
                let offset = *offset;
                let seen = SeenRecord {
                    id: *id,
                    checksum: *checksum,
                    reader,
                    at: timed.at,
                    committed_at: None,
                    timestamp_ms: None,
                };
                self.on_read(facts, partition, offset, &seen, violations);
                check_content(facts, partition, offset, &seen, violations);
            }
            _ => {}
        }
    }

    /// Checks that the reader moves forward, is given nothing that was deleted, and skips no record.
    fn on_read(
        &mut self,
        facts: &Facts<'_>,
        partition: &'a PartitionName,
        offset: Offset,
        seen: &SeenRecord,
        violations: &mut Vec<Violation>,
    ) {
        let reader = seen.reader;
        let at = seen.at;
        let entry = self.positions.entry((reader, partition)).or_insert(Position { last: None, sought: None });
        let next = match (entry.last, entry.sought.take()) {
            (Some(last), _) if last >= offset => {
                let what = format!("reader {reader} of {partition} was given offset {offset} after offset {last}");
                violations.push(Violation::new(Anomaly::WentBack, at, what));
                offset
            }
            (Some(last), _) => last.next(),
            (None, Some((sought, deleted))) => {
                if offset < sought {
                    let what =
                        format!("reader {reader} of {partition} sought offset {sought}, and was given offset {offset}");
                    violations.push(Violation::new(Anomaly::WentBack, at, what));
                }
                if offset < deleted {
                    let what = format!(
                        "reader {reader} sought {partition}@{sought} when everything before {deleted} was deleted, and \
                         was given {offset}"
                    );
                    violations.push(Violation::new(Anomaly::DeletedButServed, at, what));
                }
                offset
            }
            (None, None) => offset,
        };
        entry.last = Some(offset);
        let Some(known) = facts.partitions.get(partition) else { return };
        for (passed, was) in records_due_between(facts, known, reader, next, offset) {
            // The record may be lost. Or the reader has passed a marker, whose offset the record took after a loss.
            let since = facts.sent_at(&was).min(at);
            let until = was.committed_at.unwrap_or(was.at).max(at);
            let may_be_gone = passed < known.start
                || (next < known.start && resets_to_latest(facts, reader))
                || facts.removal(&partition.topic) == Removal::Compaction
                || facts.excuses.covers_record(partition, passed, since..=until)
                || may_lack_marker(facts, partition, reader, since.min(facts.reached_at(partition, next)), until);
            if !may_be_gone {
                let what = format!(
                    "reader {reader} of {partition} was given offset {offset} without {was} at offset {passed}, which \
                     reader {} had been given at {:?}",
                    was.reader, was.at
                );
                violations.push(Violation::new(Anomaly::Disappeared, at, what));
            }
        }
    }
}

/// Returns whether `reader` continues at the log end offset once its position is deleted, and so skips existing
/// records.
fn resets_to_latest(facts: &Facts<'_>, reader: u32) -> bool {
    facts.events.iter().any(|timed| {
        matches!(&timed.event, Event::GroupStops(group) if group.starts_at_latest && group.readers.contains(&reader))
    })
}

/// Returns whether `reader` reads committed records, and a marker may be lost in this time. Its transaction may then
/// end differently.
fn may_lack_marker(
    facts: &Facts<'_>,
    partition: &PartitionName,
    reader: u32,
    since: Duration,
    until: Duration,
) -> bool {
    facts.reads_committed(reader) && facts.excuses.covers_transaction_in(location_of(partition), since..=until)
}

/// The records from `from` (inclusive) to `to` (exclusive) that `reader` must be given too. A reader of committed
/// records must be given what other such readers were, and any other reader what anybody was.
fn records_due_between(
    facts: &Facts<'_>,
    known: &PartitionFacts,
    reader: u32,
    from: Offset,
    to: Offset,
) -> impl Iterator<Item = (Offset, SeenRecord)> {
    let committed = facts.reads_committed(reader);
    let range = known.seen.range(from.min(to)..to);
    range.filter(move |(_, seen)| !committed || seen.committed_at.is_some()).map(|(offset, seen)| (*offset, *seen))
}

/// Checks one record alone: it was sent with this content and to this topic, and no reader found another record at
/// its offset.
fn check_content(
    facts: &Facts<'_>,
    partition: &PartitionName,
    offset: Offset,
    is: &SeenRecord,
    violations: &mut Vec<Violation>,
) {
    let reader = is.reader;
    let at = is.at;
    let outcome = is.id.and_then(|id| facts.outcomes.get(&id));
    match outcome {
        Some(outcome) if outcome.checksum == is.checksum => {
            if *outcome.topic != partition.topic && !facts.is_copied(outcome.topic, &partition.topic) {
                let what =
                    format!("reader {reader} was given {is} at {partition}@{offset}; it was sent to {}", outcome.topic);
                violations.push(Violation::new(Anomaly::Foreign, at, what));
            }
        }
        _ => {
            let what = format!("reader {reader} was given {is} at {partition}@{offset}, which nobody sent");
            violations.push(Violation::new(Anomaly::NeverSent, at, what));
        }
    }
    if let Some(was) = facts.partitions.get(partition).and_then(|known| known.seen.get(&offset))
        && (was.id, was.checksum) != (is.id, is.checksum)
        && !facts.may_be_lost(partition, offset, was, at)
    {
        let what = format!(
            "{partition}@{offset} was {was} for reader {} at {:?}, and is {is} for reader {reader}",
            was.reader, was.at
        );
        violations.push(Violation::new(Anomaly::Changed, at, what));
    }
}

/// Finds records that some reader was given and that a later read of the whole partition does not have.
fn check_disappeared(
    facts: &Facts<'_>,
    partition: &PartitionName,
    known: &PartitionFacts,
    whole: &WholeRead,
    violations: &mut Vec<Violation>,
) {
    // Of a compacted topic, only committed records of transactions must stay. They have keys of their own, which the
    // history leaves out.
    let must_stay = |seen: &SeenRecord| {
        let outcome = seen.id.and_then(|id| facts.outcomes.get(&id));
        facts.removal(&partition.topic) != Removal::Compaction
            || facts.reads_committed(whole.reader)
                && outcome.is_some_and(|outcome| outcome.transaction.is_some() && outcome.key.is_none())
    };
    let from = whole.from.max(known.start);
    let given = known.by_reader.get(&whole.reader);
    for (offset, seen) in records_due_between(facts, known, whole.reader, from, Offset::MAX) {
        let seen_before =
            if facts.reads_committed(whole.reader) { seen.committed_at.unwrap_or(seen.at) } else { seen.at };
        if seen_before < whole.began
            && must_stay(&seen)
            && given.is_none_or(|given| !given.contains(&offset))
            && !facts.may_be_lost(partition, offset, &seen, whole.at)
            && !may_lack_marker(facts, partition, whole.reader, facts.sent_at(&seen), whole.at)
        {
            let what = format!(
                "reader {} was given {seen} at {partition}@{offset} at {seen_before:?}; reader {}, which read {} up to \
                 {}, was not",
                seen.reader, whole.reader, whole.from, whole.to
            );
            violations.push(Violation::new(Anomaly::Disappeared, whole.at, what));
        }
    }
}

/// Finds offsets within a read of the whole partition at which no reader was given a record.
fn check_gaps(
    facts: &Facts<'_>,
    partition: &PartitionName,
    known: &PartitionFacts,
    whole: &WholeRead,
    violations: &mut Vec<Violation>,
) {
    if !facts.is_dense(partition) || facts.reads_committed(whole.reader) {
        return;
    }
    let start = whole.from.max(known.start).min(whole.to);
    let mut gaps = Vec::new();
    let mut next = start;
    for (&offset, _) in known.seen.range(start..whole.to) {
        if offset > next {
            gaps.push((next, offset));
        }
        next = offset.next();
    }
    if next < whole.to {
        gaps.push((next, whole.to));
    }
    // After a loss, the only copy of a record that is left may be corrupt. Its offset then stays without a record.
    gaps.retain(|(from, _)| !facts.excuses.covers_log(partition, facts.reached_at(partition, *from)..=whole.at));
    for (from, to) in gaps {
        let what = format!(
            "no reader was given a record of {partition} from offset {from} to {to} (exclusive), which reader {} has \
             read",
            whole.reader
        );
        violations.push(Violation::new(Anomaly::Skipped, whole.at, what));
    }
}

/// Checks that deleted records stay deleted. Only a finished delete-records promises that. A log start offset that a
/// leader reports promises nothing: a replica that has not deleted the records yet may lead next.
fn check_log_starts(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    let mut deletions = Deletions::default();
    for timed in facts.events {
        deletions.on_event(timed);
        if let Event::Starts { partition, offset, asked } = &timed.event
            && let Some(BindingStart { start, since }) = deletions.binding(partition)
            && start > *offset
            && since < *asked
        {
            let what = format!("{partition} began at {start} for good from {since:?} on, and at {offset} later");
            violations.push(Violation::new(Anomaly::StartWentBack, timed.at, what));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, id, partition};
    use super::*;
    use crate::history::Subscription;

    fn read_as(reader: u32, offset: i64, id: Option<crate::RecordId>, checksum: u32) -> Event {
        Event::Read { reader, partition: partition(), offset: Offset::new(offset), id, checksum, timestamp_ms: None }
    }

    #[test]
    fn an_offset_that_two_readers_saw_differently_has_changed() {
        let changed = HistoryBuilder::default().sent(id(1, 1)).unknown(id(1, 1)).sent(id(2, 1)).unknown(id(2, 1));
        let changed = changed.read_by(0, id(1, 1), 0).read_by(1, id(2, 1), 0);
        assert_eq!(changed.anomalies(), [Anomaly::Changed]);
    }

    #[test]
    fn a_record_that_nobody_sent_or_with_other_content_is_found() {
        assert_eq!(HistoryBuilder::default().read(id(9, 9), 0).anomalies(), [Anomaly::NeverSent]);
        assert_eq!(HistoryBuilder::default().event(read_as(0, 0, None, 7)).anomalies(), [Anomaly::NeverSent]);
        let bad = HistoryBuilder::default().sent(id(1, 1)).acked(id(1, 1), 0).event(read_as(0, 0, Some(id(1, 1)), 7));
        assert_eq!(bad.anomalies(), [Anomaly::NeverSent]);
    }

    #[test]
    fn a_record_of_another_topic_or_of_another_life_of_this_one_is_found() {
        let sent_elsewhere = Event::sent(id(1, 1), &"t#1".into(), super::super::history_builder::sum(id(1, 1)));
        let foreign = HistoryBuilder::default().event(sent_elsewhere).unknown(id(1, 1)).read(id(1, 1), 0);
        assert_eq!(foreign.clone().anomalies(), [Anomaly::Foreign]);
        let copies = Event::Copies { group: "g".into(), from: "t#1".into(), to: "t".into() };
        assert!(!foreign.event(copies).anomalies().contains(&Anomaly::Foreign));
    }

    #[test]
    fn a_reader_that_is_given_an_older_offset_is_found_unless_it_sought() {
        let made = HistoryBuilder::default().stored(id(1, 1), 0).stored(id(1, 2), 1);
        assert_eq!(made.clone().read(id(1, 1), 0).anomalies(), [Anomaly::WentBack]);
        let sought = |to| Event::Sought { reader: 0, partition: partition(), to: Some(Offset::new(to)) };
        assert_eq!(made.clone().event(sought(0)).read(id(1, 1), 0).anomalies(), []);
        assert_eq!(made.event(sought(1)).read(id(1, 1), 0).anomalies(), [Anomaly::WentBack]);
    }

    #[test]
    fn a_reader_that_skips_a_record_that_another_was_given_is_found() {
        let made = HistoryBuilder::default().stored(id(1, 1), 0).stored(id(1, 2), 1).stored(id(1, 3), 2);
        let passed = made.clone().read_by(1, id(1, 1), 0).read_by(1, id(1, 3), 2);
        assert_eq!(passed.anomalies(), [Anomaly::Disappeared]);
        assert_eq!(made.read_by(1, id(1, 1), 0).read_by(1, id(1, 2), 1).read_by(1, id(1, 3), 2).anomalies(), []);
    }

    #[test]
    fn a_record_that_was_read_and_is_gone_is_found_even_if_not_acknowledged() {
        let made = HistoryBuilder::default().sent(id(1, 1)).unknown(id(1, 1)).read_by(1, id(1, 1), 0);
        assert_eq!(made.clone().whole_by(2, 0, 0).anomalies(), [Anomaly::Disappeared]);
        // The record was read only after the other reader had asked for the log end offset.
        assert_eq!(made.whole_since(0, 0, 1).anomalies(), []);
    }

    #[test]
    fn missing_offsets_are_found_unless_markers_may_have_them() {
        let gap = || HistoryBuilder::default().stored(id(1, 1), 0).stored(id(1, 2), 2).whole(0, 3);
        assert_eq!(gap().anomalies(), [Anomaly::Skipped]);
        let topic = Event::Topic { topic: "t".into(), synced: true, removal: Removal::OnRequest, dense: false };
        assert_eq!(HistoryBuilder::default().event(topic).then(gap()).anomalies(), []);
    }

    #[test]
    fn only_a_member_that_resets_to_latest_may_skip_existing_records_after_a_deletion() {
        let has_disappeared = |before, starts_at_latest| {
            let stored = (0..4_u32)
                .fold(HistoryBuilder::default(), |history, n| history.stored(id(1, (n + 1).into()), n.into()));
            let deletion = Event::DeleteRecords { partition: partition(), before: Offset::new(before) };
            let group = Subscription {
                group: "g".into(),
                topic: "t".into(),
                readers: 7..8,
                starts_at_latest,
                leaves_in_order: false,
            };
            let read = stored.read_by(7, id(1, 1), 0).event(deletion).read_by(7, id(1, 4), 3);
            read.event(Event::GroupStops(group)).anomalies().contains(&Anomaly::Disappeared)
        };
        assert!(!has_disappeared(2, true));
        assert!(has_disappeared(2, false));
        assert!(has_disappeared(1, true), "its position still exists");
    }

    #[test]
    fn a_reader_of_committed_records_may_skip_aborted_ones() {
        let made = HistoryBuilder::default().event(Event::ReadsCommitted { reader: 5 });
        let made =
            made.sent(id(1, 1)).unknown(id(1, 1)).sent(id(1, 2)).unknown(id(1, 2)).sent(id(1, 3)).unknown(id(1, 3));
        let made = made.read_by(1, id(1, 1), 0).read_by(1, id(1, 2), 1).read_by(1, id(1, 3), 2);
        let read = |made: HistoryBuilder, reader| made.read_by(reader, id(1, 1), 0).read_by(reader, id(1, 3), 2);
        assert_eq!(read(made.clone(), 5).anomalies(), []);
        assert_eq!(read(made.clone(), 6).anomalies(), [Anomaly::Disappeared]);
        let one_was_given_it = made.event(Event::ReadsCommitted { reader: 7 }).read_by(7, id(1, 2), 1);
        assert_eq!(read(one_was_given_it, 5).anomalies(), [Anomaly::Disappeared]);
    }

    #[test]
    fn compaction_must_not_hide_a_committed_record_whose_key_is_written_once() {
        let read_twice = |sent: HistoryBuilder| {
            let readers = [5, 6].map(|reader| Event::ReadsCommitted { reader });
            let made = readers.into_iter().fold(sent.topic(true, Removal::Compaction), HistoryBuilder::event);
            made.unknown(id(1, 1)).read_by(5, id(1, 1), 0).whole_by(6, 0, 2).anomalies()
        };
        let transaction = Some(crate::history::TransactionId { writer: 1, number: 1 });
        let sent = Event::sent_in(transaction, id(1, 1), &"t".into(), 101);
        assert_eq!(read_twice(HistoryBuilder::default().event(sent)), [Anomaly::Disappeared]);
        assert_eq!(read_twice(HistoryBuilder::default().put(id(1, 1), "key", false)), []);
    }

    #[test]
    fn a_log_start_that_moves_back_and_deleted_records_that_are_served_are_found() {
        let starts = |at, asked| {
            let offset = Offset::new(at);
            Event::Starts { partition: partition(), offset, asked: Duration::from_secs(asked) }
        };
        let deleted = || Event::Deleted { partition: partition(), start: Offset::new(1) };
        let made = || HistoryBuilder::default().stored(id(1, 1), 0).stored(id(1, 2), 1);
        assert_eq!(made().event(starts(0, 0)).event(deleted()).event(starts(1, 100)).anomalies(), []);
        assert_eq!(made().event(deleted()).event(starts(0, 100)).anomalies(), [Anomaly::StartWentBack]);
        // The leader was asked before the deletion was confirmed.
        assert_eq!(made().event(deleted()).event(starts(0, 1)).anomalies(), []);
        // No client was told that the records are deleted for good.
        assert_eq!(made().event(starts(1, 0)).event(starts(0, 100)).anomalies(), []);
        let sought = Event::Sought { reader: 3, partition: partition(), to: None };
        let served = made().event(deleted()).event(sought).read_by(3, id(1, 1), 0);
        assert_eq!(served.anomalies(), [Anomaly::DeletedButServed]);
    }
}

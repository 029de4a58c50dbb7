//! P2 for stock consumers, which move their position by themselves when a broker says that it is not valid. Their
//! applications are not told, so a needless reset skips or repeats records silently.
//!
//! Example: a consumer has read up to offset 20, and a new leader claims not to know the epoch of that position. With
//! `auto.offset.reset=latest` the consumer continues at offset 70. It skips 50 records that are in the log.
//!
//! This checker also finds a delete-records that a compacted topic has carried out, and a diverged position that a
//! leader has accepted.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_types::Offset;

use super::facts::Facts;
use super::{Anomaly, Violation};
use crate::history::{Event, PartitionName, Removal, ResetCause, Timed};

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    // The offsets before which clients have asked to delete records so far.
    let mut deletable: BTreeMap<&PartitionName, Offset> = BTreeMap::new();
    for (index, timed) in facts.events.iter().enumerate() {
        match &timed.event {
            Event::DeleteRecords { partition, before } => {
                let known = deletable.entry(partition).or_insert(*before);
                *known = (*known).max(*before);
            }
            Event::Deleted { partition, start }
                if facts.removal(&partition.topic) == Removal::Compaction && !deletable.contains_key(partition) =>
            {
                let what = format!("{partition} is only compacted, and deleted its records before {start} on request");
                violations.push(Violation::new(Anomaly::CompactedRecordsDeleted, timed.at, what));
            }
            Event::DivergenceMissed { partition, offset, leader_epoch }
                if facts.partitions.get(partition).is_some_and(|known| known.start < *offset)
                    && !facts.excuses.covers_log(partition, Duration::ZERO..=timed.at) =>
            {
                let what = format!("{partition} was read from {offset} after epoch {leader_epoch}, which ends earlier");
                violations.push(Violation::new(Anomaly::DivergenceMissed, timed.at, what));
            }
            Event::Reset { reader, partition, from, to, to_latest, cause } => {
                let moves_to_start = !to_latest && to > from && *cause != ResetCause::EpochOfDeletedTopic;
                let may_be_deleted = match facts.removal(&partition.topic) {
                    Removal::Retention if *cause == ResetCause::OutOfRange => true,
                    Removal::Retention | Removal::Compaction if moves_to_start => true,
                    Removal::Retention | Removal::Compaction | Removal::OnRequest => {
                        let is_deletable = |before: &Offset| from < before && (*to_latest || to <= before);
                        deletable.get(partition).is_some_and(is_deletable)
                    }
                };
                let since = || position_since(facts, &facts.events[..index], *reader, partition, *from);
                if from != to && !may_be_deleted && !facts.excuses.covers_log(partition, since()..=timed.at) {
                    let harm = if to > from { "skips" } else { "repeats" };
                    let what = format!(
                        "reader {reader} moved from {partition}@{from} to {to} because {cause}; it {harm} records that \
                         no client has asked to delete"
                    );
                    violations.push(Violation::new(Anomaly::NeedlessReset, timed.at, what));
                }
            }
            _ => {}
        }
    }
}

/// When the record was sent that has brought `reader` to `position`, according to the `earlier` events. Zero if the
/// reader got there in another way: such a position may be of any age.
fn position_since(
    facts: &Facts<'_>,
    earlier: &[Timed],
    reader: u32,
    partition: &PartitionName,
    position: Offset,
) -> Duration {
    let last_move = earlier.iter().rev().find(|timed| match &timed.event {
        Event::Read { reader: who, partition: of, .. } | Event::Sought { reader: who, partition: of, .. } => {
            (*who, of) == (reader, partition)
        }
        _ => false,
    });
    match last_move.map(|timed| &timed.event) {
        Some(Event::Read { offset, id: Some(id), .. }) if offset.next() == position => {
            facts.outcomes.get(id).map_or(Duration::ZERO, |outcome| outcome.sent_at)
        }
        _ => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, id, partition};
    use super::*;

    fn reset(from: i64, to: i64, to_latest: bool, cause: ResetCause) -> Event {
        Event::Reset {
            reader: 0,
            partition: partition(),
            from: Offset::new(from),
            to: Offset::new(to),
            to_latest,
            cause,
        }
    }

    fn after_delete_records(before: i64) -> HistoryBuilder {
        HistoryBuilder::default().event(Event::DeleteRecords { partition: partition(), before: Offset::new(before) })
    }

    #[test]
    fn a_diverged_position_must_be_noticed_unless_its_record_is_deleted() {
        let offset = Offset::new(1);
        let leader_epoch = highwater_types::LeaderEpoch::FIRST;
        let missed = Event::DivergenceMissed { partition: partition(), offset, leader_epoch };
        let history = |before| HistoryBuilder::default().event(Event::DeleteRecords { partition: partition(), before });
        assert_eq!(history(Offset::ZERO).event(missed.clone()).anomalies(), [Anomaly::DivergenceMissed]);
        assert_eq!(history(offset).event(missed).anomalies(), []);
    }

    #[test]
    fn a_reset_is_needless_unless_the_position_was_deleted() {
        let anomalies = |reset| after_delete_records(20).event(reset).anomalies();
        assert_eq!(anomalies(reset(19, 70, true, ResetCause::OutOfRange)), []);
        assert_eq!(anomalies(reset(19, 20, false, ResetCause::OutOfRange)), []);
        assert_eq!(anomalies(reset(20, 20, true, ResetCause::UnknownEpoch)), [], "nothing is skipped");
        assert_eq!(anomalies(reset(20, 70, true, ResetCause::UnknownEpoch)), [Anomaly::NeedlessReset]);
        assert_eq!(anomalies(reset(19, 21, false, ResetCause::OutOfRange)), [Anomaly::NeedlessReset]);
        assert_eq!(anomalies(reset(30, 25, false, ResetCause::Truncation)), [Anomaly::NeedlessReset]);
    }

    #[test]
    fn retention_excuses_only_resets_that_it_can_cause() {
        let anomalies = |reset| HistoryBuilder::default().topic(true, Removal::Retention).event(reset).anomalies();
        assert_eq!(anomalies(reset(5, 70, true, ResetCause::OutOfRange)), []);
        assert_eq!(anomalies(reset(5, 20, false, ResetCause::UnknownEpoch)), []);
        assert_eq!(anomalies(reset(5, 70, true, ResetCause::UnknownEpoch)), [Anomaly::NeedlessReset]);
    }

    #[test]
    fn a_power_loss_excuses_a_truncation_only_without_fsync() {
        let anomalies = |synced| {
            let history = HistoryBuilder::default().topic(synced, Removal::OnRequest).stored(id(1, 1), 0).power_loss();
            history.event(reset(1, 0, false, ResetCause::Truncation)).anomalies()
        };
        assert_eq!(anomalies(false), []);
        assert_eq!(anomalies(true), [Anomaly::NeedlessReset]);
    }

    #[test]
    fn a_compacted_topic_must_reject_delete_records() {
        let deleted = || Event::Deleted { partition: partition(), start: Offset::new(5) };
        let compacted = HistoryBuilder::default().topic(true, Removal::Compaction);
        assert_eq!(compacted.event(deleted()).anomalies(), [Anomaly::CompactedRecordsDeleted]);
        assert_eq!(after_delete_records(5).event(deleted()).anomalies(), []);
    }
}

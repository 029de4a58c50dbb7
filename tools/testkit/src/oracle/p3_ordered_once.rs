//! P3, ordered and once: the records of one producer to one partition keep their order, and an idempotent producer
//! leaves no duplicate.
//!
//! Without idempotence two exceptions are allowed. A record may be stored twice if its producer had to send it again
//! after a fault. A record whose outcome is unknown may appear after later ones. With `acks=none` nothing is sent
//! again, so duplicates are not allowed.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_types::Offset;

use super::facts::{Facts, RecordOutcome};
use super::{Anomaly, Violation};
use crate::history::{AckedBy, PartitionName, RecordId};

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    // Ids are sorted by writer, then by number. So the records noted for a writer and a partition were sent before
    // this one.
    let mut noted: BTreeMap<(u32, &PartitionName), Vec<(RecordId, Offset)>> = BTreeMap::new();
    for (id, partitions) in &facts.stored {
        let Some(outcome) = facts.outcomes.get(id) else { continue };
        let last_seen = seen_at(facts, partitions);
        // A producer may send a destroyed record again, and later records may take the offsets before it.
        let is_kept = |(partition, offset): &(&PartitionName, Offset)| {
            !facts.excuses.covers_record(partition, *offset, outcome.sent_at..=last_seen)
        };
        let partitions: &Vec<_> = &partitions.iter().copied().filter(is_kept).collect();
        if facts.copies_of(*id, partitions) > 1
            && !is_duplicate_allowed(facts, *id, outcome)
            && !facts.may_be_published_again(*id, last_seen)
        {
            let mut what = format!("{id} is at");
            partitions.iter().for_each(|(partition, offset)| what.push_str(&format!(" {partition}@{offset}")));
            violations.push(Violation::new(Anomaly::Duplicated, seen_at(facts, partitions), what));
        }
        // The first offset of each record counts. A duplicate may come after records that were sent later.
        let mut firsts: BTreeMap<&PartitionName, Offset> = BTreeMap::new();
        for (partition, offset) in partitions.iter().filter(|(partition, _)| partition.topic == *outcome.topic) {
            let first = firsts.entry(partition).or_insert(*offset);
            *first = (*first).min(*offset);
        }
        for (partition, offset) in firsts {
            let earlier = noted.entry((id.writer, partition)).or_default();
            let is_overtaken_after_loss = |(before, at): &(RecordId, Offset)| {
                let until = last_seen.max(seen_at(facts, &[(partition, *at)]));
                *at > offset && facts.excuses.covers_record(partition, *at, facts.outcomes[before].sent_at..=until)
            };
            while earlier.last().is_some_and(is_overtaken_after_loss) {
                earlier.pop();
            }
            match earlier.last() {
                Some((before, at)) if *at > offset => {
                    let what = format!(
                        "in {partition}, {before} is at offset {at}, after {id} at {offset}, which was sent later"
                    );
                    violations.push(Violation::new(Anomaly::Reordered, seen_at(facts, partitions), what));
                }
                _ if facts.is_idempotent(id.writer) || outcome.unknown.is_none() => earlier.push((*id, offset)),
                // The record may have arrived late, so its offset says nothing about the order of others.
                _ => {}
            }
        }
    }
}

/// When the last of the record's copies was read first.
fn seen_at(facts: &Facts<'_>, partitions: &[(&PartitionName, Offset)]) -> Duration {
    let at = |(partition, offset): &(&PartitionName, Offset)| {
        facts.partitions.get(partition)?.seen.get(offset).map(|seen| seen.at)
    };
    partitions.iter().filter_map(at).max().unwrap_or_default()
}

/// Returns whether the settings of the record's writer allow a duplicate of it.
fn is_duplicate_allowed(facts: &Facts<'_>, id: RecordId, outcome: &RecordOutcome<'_>) -> bool {
    if facts.is_idempotent(id.writer) || facts.acks(id.writer) == AckedBy::Nobody {
        return outcome.is_renumbered;
    }
    let after_fault = |at: Duration| {
        let last = facts.faults.iter().rev().find(|fault| **fault <= at);
        last.is_some_and(|fault| at - *fault <= facts.expectations.settle)
    };
    outcome.unknown.is_some() || outcome.acknowledged.as_ref().is_some_and(|ack| after_fault(ack.at))
}

#[cfg(test)]
mod tests {
    use super::super::Expectations;
    use super::super::history_builder::{HistoryBuilder, id};
    use super::*;

    #[test]
    fn a_duplicate_of_an_idempotent_producer_is_found_whatever_went_wrong() {
        let twice =
            |made: HistoryBuilder| made.sent(id(1, 1)).fault().acked(id(1, 1), 1).read(id(1, 1), 0).read(id(1, 1), 1);
        assert!(twice(HistoryBuilder::default()).anomalies().contains(&Anomaly::Duplicated));
        let unknown = HistoryBuilder::default().sent(id(1, 1)).unknown(id(1, 1)).read(id(1, 1), 0).read(id(1, 1), 1);
        assert_eq!(unknown.anomalies(), [Anomaly::Duplicated]);
    }

    #[test]
    fn at_least_once_allows_a_duplicate_after_a_fault_or_an_unknown_outcome() {
        let rules = Expectations::at_least_once();
        let after_fault =
            HistoryBuilder::default().sent(id(1, 1)).fault().acked(id(1, 1), 1).read(id(1, 1), 0).read(id(1, 1), 1);
        assert_eq!(after_fault.anomalies_under(&rules), []);
        let unknown = HistoryBuilder::default().sent(id(1, 1)).unknown(id(1, 1)).read(id(1, 1), 0).read(id(1, 1), 1);
        assert_eq!(unknown.anomalies_under(&rules), []);
        let without = HistoryBuilder::default().stored(id(1, 1), 0).read(id(1, 1), 1).whole(0, 2);
        assert_eq!(without.anomalies_under(&rules), [Anomaly::Duplicated]);
        let late =
            HistoryBuilder::default().fault().sent(id(1, 1)).acked(id(1, 1), 0).read(id(1, 1), 0).read(id(1, 1), 1);
        let short = Expectations { settle: Duration::from_secs(1), ..rules };
        assert_eq!(late.anomalies_under(&short), [Anomaly::Duplicated]);
    }

    #[test]
    fn with_acks_none_a_duplicate_is_found() {
        let made = HistoryBuilder::default().writer(1, AckedBy::Nobody, false).sent(id(1, 1)).unknown(id(1, 1)).fault();
        assert_eq!(made.clone().read(id(1, 1), 0).anomalies(), []);
        assert_eq!(made.read(id(1, 1), 0).read(id(1, 1), 1).anomalies(), [Anomaly::Duplicated]);
    }

    #[test]
    fn records_of_one_writer_out_of_order_are_found_even_if_not_acknowledged() {
        let swapped = HistoryBuilder::default().sent(id(1, 1)).sent(id(1, 2)).unknown(id(1, 1)).unknown(id(1, 2));
        let swapped = swapped.read(id(1, 2), 0).read(id(1, 1), 1).whole(0, 2);
        assert_eq!(swapped.anomalies(), [Anomaly::Reordered]);
        // Without idempotence, a record whose outcome is unknown may arrive late.
        assert_eq!(swapped.anomalies_under(&Expectations::at_least_once()), []);
    }

    #[test]
    fn acknowledged_records_keep_their_order_even_without_idempotence() {
        let swapped = HistoryBuilder::default().sent(id(1, 1)).sent(id(1, 2)).acked(id(1, 2), 0).acked(id(1, 1), 1);
        let swapped = swapped.read(id(1, 2), 0).read(id(1, 1), 1);
        assert_eq!(swapped.anomalies_under(&Expectations::at_least_once()), [Anomaly::Reordered]);
    }

    #[test]
    fn neither_a_duplicate_batch_nor_another_writer_counts_as_reordering() {
        let again = HistoryBuilder::default().sent(id(1, 1)).sent(id(1, 2)).sent(id(2, 1)).fault();
        let again = again.acked(id(1, 1), 3).acked(id(1, 2), 4).acked(id(2, 1), 2);
        let again = again.read(id(1, 1), 0).read(id(1, 2), 1).read(id(2, 1), 2).read(id(1, 1), 3).read(id(1, 2), 4);
        assert_eq!(again.whole(0, 5).anomalies_under(&Expectations::at_least_once()), []);
    }
}

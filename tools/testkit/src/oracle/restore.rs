//! A restore from the bucket: each restored partition is a prefix of the history, which reaches at least to the end of
//! the committed tier. No group has an offset beyond the restored end (T76).
//!
//! Partitions end at different moments. So a transaction may be restored in part, but no aborted one becomes visible.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_types::Offset;

use super::facts::{Facts, PartitionFacts, SeenRecord};
use super::{Anomaly, Violation};
use crate::history::{Event, PartitionName, QueueEvent, Removal, ReportedResult, RestoredPartition, Undeleted};

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    for timed in facts.events {
        let Event::Restored(restored) = &timed.event else { continue };
        let name = &restored.partition;
        let unread = PartitionFacts::default();
        let known = facts.partitions.get(name).unwrap_or(&unread);
        let comparison = Comparison { facts, restored, name, known };
        let findings = [
            (Anomaly::NotRestored, comparison.missing_range().or_else(|| comparison.missing_record())),
            (Anomaly::NotRestored, comparison.dropped_record()),
            (Anomaly::RestoredOtherRecord, comparison.other_record()),
            (Anomaly::ReadOfAborted, comparison.aborted_record()),
            (Anomaly::OffsetBeyondRestore, comparison.later_offset()),
        ];
        for (anomaly, what) in findings.into_iter().filter_map(|(anomaly, what)| Some((anomaly, what?))) {
            let what =
                format!("{name} is restored from {} to {}; {what}", restored.offsets.start, restored.offsets.end);
            violations.push(Violation::new(anomaly, timed.at, what));
        }
    }
}

/// A restored partition beside its history. Each method describes the first difference of one kind.
struct Comparison<'a> {
    facts: &'a Facts<'a>,
    restored: &'a RestoredPartition,
    name: &'a PartitionName,
    known: &'a PartitionFacts,
}

impl Comparison<'_> {
    fn missing_range(&self) -> Option<String> {
        let uploaded = self.restored.uploaded.as_ref()?;
        let offsets = &self.restored.offsets;
        (!uploaded.is_empty() && (offsets.end < uploaded.end || offsets.start > uploaded.start))
            .then(|| format!("the offsets from {} to {} were uploaded", uploaded.start, uploaded.end))
    }

    fn dropped_record(&self) -> Option<String> {
        let Undeleted { flushed, restored_end, acknowledged } = self.restored.undeleted.as_ref()?;
        let are_new = acknowledged.first() >= Some(&Some(*restored_end)) && acknowledged.is_sorted_by(|a, b| a < b);
        (restored_end < flushed || !are_new).then(|| {
            format!(
                "it was then flushed up to {flushed}, deleted, and restored up to {restored_end}, and its producer's \
                 next records were acknowledged at {acknowledged:?}"
            )
        })
    }

    fn missing_record(&self) -> Option<String> {
        let Self { facts, restored, name, known } = self;
        let is_compacted = facts.removal(&name.topic) == Removal::Compaction;
        let is_tiered = restored.uploaded.is_some();
        let given: BTreeSet<Offset> = restored.records.iter().map(|(offset, ..)| *offset).collect();
        let replaced_below = self.newest_by_key();
        let is_missing = |(offset, seen): &(&Offset, &SeenRecord)| {
            let Some(sent) = seen.id.and_then(|id| facts.outcomes.get(&id)) else { return false };
            let is_replaced = sent.tombstone || sent.key.is_some_and(|key| replaced_below.get(&**key) > Some(offset));
            let is_committed = sent
                .transaction
                .is_none_or(|id| seen.committed_at.is_some() && !facts.may_be_broken(id, Duration::MAX));
            let may_be_gone = (is_compacted && is_replaced) || self.may_have_changed(**offset);
            !may_be_gone
                && ((is_tiered && !given.contains(offset)) || (is_committed && !restored.committed.contains(offset)))
        };
        let (offset, seen) = known.seen.range(restored.offsets.clone()).find(is_missing)?;
        Some(format!("it lacks {seen} at {offset}"))
    }

    /// Returns the newest offset of each key before the restored end. A tombstone without a known offset may be the
    /// newest record of its key.
    fn newest_by_key(&self) -> BTreeMap<&str, Offset> {
        let Self { facts, restored, name, .. } = self;
        let given =
            restored.records.iter().filter_map(|(offset, id, _)| Some((facts.outcomes.get(id.as_ref()?)?, *offset)));
        let tombstones = facts.outcomes.values().filter(|sent| sent.tombstone && *sent.topic == name.topic);
        let tombstones = tombstones.filter_map(|sent| match &sent.acknowledged {
            Some(ack) => (ack.partition == *name && ack.offset < restored.offsets.end).then_some((sent, ack.offset)),
            None => Some((sent, Offset::MAX)),
        });
        let mut newest = BTreeMap::new();
        for (key, offset) in given.chain(tombstones).filter_map(|(sent, offset)| Some((sent.key?, offset))) {
            let known = newest.entry(&**key).or_insert(offset);
            *known = offset.max(*known);
        }
        newest
    }

    fn other_record(&self) -> Option<String> {
        // The history has no records of the topics for dead letters.
        let is_recorded =
            !self.known.seen.is_empty() || self.facts.outcomes.values().any(|sent| *sent.topic == self.name.topic);
        self.restored.records.iter().filter(|_| is_recorded).find_map(|(offset, id, checksum)| {
            if id.and_then(|id| self.facts.outcomes.get(&id)).is_none_or(|sent| sent.checksum != *checksum) {
                return Some(format!("nobody sent the record at {offset}"));
            }
            let seen = self.known.seen.get(offset).filter(|seen| seen.id != *id && !self.may_have_changed(*offset))?;
            Some(format!("it has {} at {offset}, where readers were given {seen}", (*id)?))
        })
    }

    fn aborted_record(&self) -> Option<String> {
        let Self { facts, restored, .. } = self;
        let mut visible = restored.records.iter().filter(|(offset, ..)| restored.committed.contains(offset));
        visible.find_map(|(offset, id, _)| {
            let transaction = facts.outcomes.get(id.as_ref()?)?.transaction?;
            let is_aborted = facts.transactions.get(&transaction)?.reported() == Some(ReportedResult::Aborted);
            (is_aborted && !facts.may_be_broken(transaction, Duration::MAX) && !self.may_copy_aborted_records())
                .then(|| format!("the record at {offset} is visible, although {transaction} was aborted"))
        })
    }

    /// Returns whether the partition has the dead letters of a queue that may be given aborted records. A dead letter
    /// is a copy that belongs to no transaction.
    fn may_copy_aborted_records(&self) -> bool {
        self.facts.events.iter().any(|timed| {
            let Event::Queue { what, .. } = &timed.event else { return false };
            let QueueEvent::Created(rules) = &**what else { return false };
            rules.dead_letters.as_ref() == Some(&self.name.topic) && !rules.reads_committed
        })
    }

    fn later_offset(&self) -> Option<String> {
        let (group, offset) = self.restored.groups.iter().find(|(_, offset)| *offset > self.restored.offsets.end)?;
        Some(format!("group {group} is at {offset}, and would skip new records"))
    }

    /// Returns whether the offset may have had two records, because faults have destroyed the first. The bucket may
    /// have been copied before or after that loss.
    fn may_have_changed(&self, offset: Offset) -> bool {
        self.facts.excuses.covers_record(self.name, offset, Duration::ZERO..=Duration::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, id, partition, sum};
    use super::*;

    /// Restores these records, as pairs of offset and number, up to `end`. The first two offsets were uploaded.
    fn restore(history: HistoryBuilder, records: &[(i64, u64)], end: i64, group_at: i64) -> Vec<Anomaly> {
        let record = |(offset, number): &(i64, u64)| (Offset::new(*offset), Some(id(1, *number)), sum(id(1, *number)));
        let restored = RestoredPartition {
            partition: partition(),
            uploaded: Some(Offset::ZERO..Offset::new(2)),
            offsets: Offset::ZERO..Offset::new(end),
            records: records.iter().map(record).collect(),
            committed: records.iter().map(|(offset, _)| Offset::new(*offset)).collect(),
            groups: vec![("g".into(), Offset::new(group_at))],
            undeleted: None,
        };
        history.event(Event::Restored(Box::new(restored))).anomalies()
    }

    fn three_records() -> HistoryBuilder {
        HistoryBuilder::default().stored(id(1, 0), 0).stored(id(1, 1), 1).stored(id(1, 2), 2)
    }

    #[test]
    fn a_restore_is_a_prefix_with_all_that_was_uploaded() {
        assert_eq!(restore(three_records(), &[(0, 0), (1, 1)], 2, 0), []);
        assert_eq!(restore(three_records(), &[(0, 0)], 1, 0), [Anomaly::NotRestored]);
        assert_eq!(restore(three_records(), &[(0, 0), (2, 2)], 3, 0), [Anomaly::NotRestored]);
        assert_eq!(restore(three_records(), &[(0, 0), (1, 2)], 2, 0), [Anomaly::RestoredOtherRecord]);
    }

    #[test]
    fn no_group_is_beyond_the_restored_end() {
        assert_eq!(restore(three_records(), &[(0, 0), (1, 1)], 2, 2), []);
        assert_eq!(restore(three_records(), &[(0, 0), (1, 1)], 2, 3), [Anomaly::OffsetBeyondRestore]);
    }

    #[test]
    fn a_snapshot_has_the_newest_value_of_each_key() {
        let table = |second_key| {
            let first = HistoryBuilder::default().topic(true, Removal::Compaction).put(id(1, 0), "a", false);
            first.acked(id(1, 0), 0).read(id(1, 0), 0).put(id(1, 1), second_key, false).acked(id(1, 1), 1)
        };
        assert_eq!(restore(table("a"), &[(1, 1)], 2, 0), []);
        assert_eq!(restore(table("b"), &[(1, 1)], 2, 0), [Anomaly::NotRestored]);
    }
}

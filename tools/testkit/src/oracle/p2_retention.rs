//! P2 for topics with retention: retention deletes only what the topic need not keep. [`Event::Keeps`] says what that
//! is. More may be left, because retention deletes whole segments. Retention by size also counts the uncommitted end
//! of the log, so the event promises less than `retention.bytes`.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_types::Offset;

use super::facts::{Facts, RetentionRule};
use super::{Anomaly, Violation};
use crate::history::{Event, PartitionName, RecordId};

/// Tolerance for ages. Clocks have a resolution of one millisecond, and the history notes a record's send slightly
/// before the producer stamps it.
pub(super) const AGE_TOLERANCE: Duration = Duration::from_millis(5);

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    if facts.kept.is_empty() {
        return;
    }
    let records = records(facts);
    // Offsets up to which the ages of deleted records were checked.
    let mut checked_to: BTreeMap<&PartitionName, Offset> = BTreeMap::new();
    for timed in facts.events {
        let (partition, start, end, asked) = match &timed.event {
            Event::Starts { partition, offset, asked } => (partition, *offset, None, *asked),
            Event::OutOfRange { partition, start, end, .. } => (partition, *start, Some(*end), Duration::ZERO),
            _ => continue,
        };
        let Some(RetentionRule { records: least, age }) = facts.kept.get(&partition.topic) else { continue };
        if let (Some(least), Some(end)) = (least, end)
            && start > Offset::ZERO
            && !facts.may_be_deleted_on_request(partition, Offset::new(start.get() - 1))
            && u64::try_from(end.get() - start.get()).is_ok_and(|left| left < *least)
            && !facts.excuses.covers_log(partition, Duration::ZERO..=timed.at)
        {
            let what =
                format!("{partition} began at {start} and ended at {end}: its last {least} offsets are to be kept");
            violations.push(Violation::new(Anomaly::GoneTooSoon, timed.at, what));
        }
        let from = checked_to.entry(partition).or_insert(Offset::ZERO);
        if let Some(age) = age.filter(|_| *from < start) {
            let known = records.get(partition).map(|known| known.range(*from..start));
            for (offset, (id, sent_at)) in known.into_iter().flatten() {
                // A producer that waits for memory or metadata stamps the record later than it is sent.
                let stamped_by = facts.outcomes[id].acknowledged.as_ref().map_or(timed.at.max(*sent_at), |ack| ack.at);
                // After a loss, a young record may take an offset that was deleted before.
                if *sent_at + age > timed.at + AGE_TOLERANCE
                    && !facts.may_be_deleted_on_request(partition, *offset)
                    && !facts.excuses.covers_log(partition, asked.min(*sent_at)..=timed.at.max(*sent_at))
                    && !facts.excuses.covers_age(*sent_at..=stamped_by, timed.at)
                {
                    let what = format!(
                        "{partition} began at {start}: {id}, at {offset}, was sent at {sent_at:?}, and is to be kept \
                         for {age:?}"
                    );
                    violations.push(Violation::new(Anomaly::GoneTooSoon, timed.at, what));
                }
            }
            *from = start;
        }
    }
}

/// The offset and the time of the send of each record in topics with retention. Offsets come from acknowledgements
/// and from readers.
fn records<'a>(facts: &Facts<'a>) -> BTreeMap<&'a PartitionName, BTreeMap<Offset, (RecordId, Duration)>> {
    let mut found: BTreeMap<&PartitionName, BTreeMap<Offset, (RecordId, Duration)>> = BTreeMap::new();
    for (id, outcome) in facts.outcomes.iter().filter(|(_, outcome)| facts.kept.contains_key(outcome.topic)) {
        let reported = outcome.acknowledged.iter().map(|ack| (ack.partition, ack.offset));
        let seen = facts.stored.get(id).into_iter().flatten().copied();
        for (partition, offset) in reported.chain(seen) {
            found.entry(partition).or_default().insert(offset, (*id, outcome.sent_at));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, id, partition};
    use super::*;
    use crate::history::Removal;

    fn keeps(records: Option<u64>, age: Option<u64>) -> HistoryBuilder {
        let age = age.map(Duration::from_secs);
        HistoryBuilder::default().topic(true, Removal::Retention).event(Event::Keeps {
            topic: "t".into(),
            records,
            age,
        })
    }

    fn starts(at: i64) -> Event {
        Event::Starts { partition: partition(), offset: Offset::new(at), asked: Duration::ZERO }
    }

    #[test]
    fn retention_by_age_deletes_only_old_records() {
        // Storing a record takes three seconds here: it is sent, acknowledged and read.
        let made = || keeps(None, Some(3)).stored(id(1, 1), 0).stored(id(1, 2), 1);
        assert_eq!(made().event(starts(1)).whole(1, 2).anomalies(), []);
        assert_eq!(made().later(1).event(starts(2)).whole(2, 2).anomalies(), []);
        let too_soon = keeps(None, Some(4)).stored(id(1, 1), 0).stored(id(1, 2), 1).event(starts(2)).whole(2, 2);
        assert_eq!(too_soon.anomalies(), [Anomaly::GoneTooSoon]);
    }

    /// Ends a history in which retention has deleted the record at offset 0.
    fn after_deletion(made: HistoryBuilder) -> Vec<Anomaly> {
        made.event(starts(1)).anomalies()
    }

    #[test]
    fn a_wrong_clock_of_writers_alone_excuses_nothing() {
        let made = keeps(None, Some(60)).writer_clock(true).stored(id(1, 1), 0);
        assert_eq!(after_deletion(made), [Anomaly::GoneTooSoon]);
    }

    #[test]
    fn wrong_clocks_of_writers_and_a_node_excuse_only_the_records_that_they_may_have_stamped() {
        let start = || keeps(None, Some(60)).node_clock("a", true);
        let was_wrong = |made: HistoryBuilder| made.writer_clock(true).writer_clock(false);
        let record = id(1, 1);
        assert_eq!(after_deletion(start().writer_clock(true).stored(record, 0).writer_clock(false).later(40)), []);
        assert_eq!(after_deletion(was_wrong(start().sent(record)).acked(record, 0)), []);
        assert_eq!(after_deletion(was_wrong(start().sent(record)).read(record, 0).unknown(record)), []);
        assert_eq!(after_deletion(was_wrong(start()).stored(record, 0)), [Anomaly::GoneTooSoon]);
        assert_eq!(after_deletion(start().stored(record, 0).writer_clock(true)), [Anomaly::GoneTooSoon]);
        let both = start().writer_clock(true).stored(record, 0).writer_clock(false).stored(id(1, 2), 1);
        assert_eq!(after_deletion(both.clone()), []);
        assert_eq!(both.event(starts(2)).anomalies(), [Anomaly::GoneTooSoon]);
    }

    #[test]
    fn a_wrong_cluster_time_excuses_only_the_records_that_existed_meanwhile() {
        let start = || keeps(None, Some(60));
        let record = id(1, 1);
        assert_eq!(after_deletion(start().stored(record, 0).two_clocks_were_wrong().later(40)), []);
        assert_eq!(after_deletion(start().two_clocks_were_wrong().later(28).stored(record, 0)), []);
        assert_eq!(after_deletion(start().two_clocks_were_wrong().later(29).stored(record, 0)), [Anomaly::GoneTooSoon]);
        let before = start().stored(record, 0).event(starts(1)).two_clocks_were_wrong();
        assert_eq!(before.anomalies(), [Anomaly::GoneTooSoon]);
    }

    #[test]
    fn retention_by_size_keeps_the_last_records() {
        let reported = |start, end| {
            let [offset, start, end] = [0, start, end].map(Offset::new);
            Event::OutOfRange { reader: 1, partition: partition(), offset, start, end }
        };
        assert_eq!(keeps(Some(3), None).event(reported(5, 8)).anomalies(), []);
        assert_eq!(keeps(Some(3), None).event(reported(6, 8)).anomalies(), [Anomaly::GoneTooSoon]);
    }

    #[test]
    fn readers_may_skip_only_records_that_retention_deleted() {
        let made = keeps(None, Some(1)).stored(id(1, 1), 0).stored(id(1, 2), 1).stored(id(1, 3), 2).later(9);
        let passed = |start| {
            let made = made.clone().event(starts(start));
            made.read_by(1, id(1, 1), 0).read_by(1, id(1, 3), 2).anomalies()
        };
        assert_eq!(passed(1), [Anomaly::Disappeared]);
        assert_eq!(passed(2), []);
        let whole = |from| made.clone().event(starts(from)).whole_by(9, 1, 3).anomalies();
        assert_eq!(whole(1), [Anomaly::Lost, Anomaly::Disappeared]);
        assert_eq!(whole(3), []);
    }
}

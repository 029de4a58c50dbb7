//! P2 after a change of a topic's configs that keeps more: a record that the old configs still kept when the change was
//! acknowledged is kept by the new ones. That also binds a broker that has not heard of the change.
//!
//! Example: the retention is 6 s, and is lifted at 10 s. A record from 3 s may be deleted at any later time, because a
//! broker may have decided that at 9 s. A record from 5 s must stay forever.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::facts::Facts;
use super::p2_retention::AGE_TOLERANCE;
use super::{Anomaly, Violation};
use crate::history::{Event, Timed};

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    for Timed { at, event } in facts.events {
        match event {
            Event::RetentionExtended { topic, age } if !was_deleted(facts, topic) => {
                violations.extend(check_retention(facts, topic, *age, *at));
            }
            Event::CompactionStopped { topic, tombstone_age } if !was_deleted(facts, topic) => {
                violations.extend(check_compaction(facts, topic, *tombstone_age, *at));
            }
            _ => {}
        }
    }
}

/// The history does not tell which of several topics with the same name got a change.
fn was_deleted(facts: &Facts<'_>, name: &Arc<str>) -> bool {
    facts.events.iter().any(|timed| matches!(&timed.event, Event::TopicDeleted { topic } if topic == name))
}

/// Returns the first log start offset that has passed a record which the change at `changed_at` keeps.
fn check_retention(
    facts: &Facts<'_>,
    topic: &Arc<str>,
    new_age: Option<Duration>,
    changed_at: Duration,
) -> Option<Violation> {
    // With retention by size, only the records that are sent after the change are certain to be kept.
    let old_age = facts.kept.get(topic)?.age.unwrap_or_default();
    let of_topic = facts.outcomes.iter().filter(|(_, outcome)| outcome.topic == topic);
    let kept: Vec<_> = of_topic.filter(|(_, outcome)| outcome.sent_at + old_age > changed_at + AGE_TOLERANCE).collect();
    facts.events.iter().find_map(|Timed { at, event }| {
        let (Event::Starts { partition, offset: start, .. } | Event::OutOfRange { partition, start, .. }) = event
        else {
            return None;
        };
        kept.iter().find_map(|(id, outcome)| {
            let ack = outcome.acknowledged.as_ref().filter(|ack| ack.partition == partition && ack.offset < *start)?;
            let sent_at = outcome.sent_at;
            let is_too_soon = new_age.is_none_or(|age| sent_at + age > *at + AGE_TOLERANCE)
                && !facts.may_be_deleted_on_request(partition, ack.offset)
                && !facts.excuses.covers_log(partition, Duration::ZERO..=ack.at.max(*at))
                && !facts.excuses.covers_age(sent_at..=ack.at, *at);
            is_too_soon.then(|| {
                let what = format!(
                    "{partition} began at {start}: {id}, at {}, was sent at {sent_at:?}, and had not expired when the \
                     retention was extended at {changed_at:?}",
                    ack.offset
                );
                Violation::new(Anomaly::GoneTooSoon, *at, what)
            })
        })
    })
}

/// Returns the first record that the last read lacks, although compaction could not remove it before `changed_at`.
fn check_compaction(
    facts: &Facts<'_>,
    topic: &Arc<str>,
    tombstone_age: Duration,
    changed_at: Duration,
) -> Option<Violation> {
    let of_topic = || facts.outcomes.iter().filter(|(_, outcome)| outcome.topic == topic);
    // Each key has one writer, so the order of ids is that of the log.
    let sent_before = of_topic().filter(|(_, outcome)| outcome.sent_at <= changed_at);
    let newest_before: BTreeMap<_, _> = sent_before.map(|(id, outcome)| (outcome.key, id)).collect();
    of_topic().find_map(|(id, outcome)| {
        let ack = outcome.acknowledged.as_ref()?;
        let known = facts.partitions.get(ack.partition)?;
        let whole = facts.last_whole(known, false).filter(|whole| ack.at <= whole.began)?;
        let was_removable = newest_before.get(&outcome.key).is_some_and(|newest| *newest > id)
            || (outcome.tombstone && outcome.sent_at + tombstone_age <= changed_at + AGE_TOLERANCE);
        let is_too_soon = !was_removable
            && !known.by_reader.get(&whole.reader).is_some_and(|read| read.contains(&ack.offset))
            && !facts.excuses.covers_log(ack.partition, outcome.sent_at..=whole.at)
            && !facts.excuses.covers_age(outcome.sent_at..=ack.at, whole.at);
        is_too_soon.then(|| {
            let what = format!(
                "{}@{} is gone: {id} was sent at {:?}, and was not obsolete when compaction was turned off at \
                 {changed_at:?}",
                ack.partition, ack.offset, outcome.sent_at
            );
            Violation::new(Anomaly::GoneTooSoon, whole.at, what)
        })
    })
}

#[cfg(test)]
mod tests {
    use highwater_types::Offset;

    use super::super::history_builder::{HistoryBuilder, id, partition};
    use super::*;
    use crate::history::Removal;

    /// A record with a retention of 6 s is `age` seconds old at the change, and is gone 20 s later.
    fn deleted_after_extension(age: u64, new_retention: Option<u64>) -> Vec<Anomaly> {
        HistoryBuilder::default()
            .topic(true, Removal::Retention)
            .event(Event::Keeps { topic: "t".into(), records: None, age: Some(Duration::from_secs(6)) })
            .stored(id(1, 1), 0)
            .later(age - 3)
            .event(Event::RetentionExtended { topic: "t".into(), age: new_retention.map(Duration::from_secs) })
            .later(19)
            .event(Event::Starts { partition: partition(), offset: Offset::new(1), asked: Duration::ZERO })
            .anomalies()
    }

    #[test]
    fn a_longer_retention_keeps_the_records_that_had_not_expired() {
        assert_eq!(deleted_after_extension(5, None), [Anomaly::GoneTooSoon]);
        assert_eq!(deleted_after_extension(6, None), []);
        assert_eq!(deleted_after_extension(5, Some(26)), [Anomaly::GoneTooSoon]);
        assert_eq!(deleted_after_extension(5, Some(25)), []);
    }

    fn table_with_record(is_tombstone: bool) -> HistoryBuilder {
        HistoryBuilder::default().topic(true, Removal::Compaction).put(id(1, 1), "k", is_tombstone).acked(id(1, 1), 0)
    }

    fn stop_compaction(history: HistoryBuilder) -> HistoryBuilder {
        history.event(Event::CompactionStopped { topic: "t".into(), tombstone_age: Duration::from_secs(3) })
    }

    #[test]
    fn a_value_stays_if_it_is_replaced_after_compaction_has_stopped() {
        let replace = |history: HistoryBuilder| history.put(id(1, 2), "k", false).acked(id(1, 2), 1);
        let compacted = |history: HistoryBuilder| history.read(id(1, 2), 1).whole(0, 2).anomalies();
        assert_eq!(compacted(stop_compaction(replace(table_with_record(false)))), []);
        assert_eq!(compacted(replace(stop_compaction(table_with_record(false)))), [Anomaly::GoneTooSoon]);
    }

    #[test]
    fn a_tombstone_stays_unless_it_had_expired_when_compaction_stopped() {
        assert_eq!(stop_compaction(table_with_record(true)).whole(0, 1).anomalies(), [Anomaly::GoneTooSoon]);
        assert_eq!(stop_compaction(table_with_record(true).later(1)).whole(0, 1).anomalies(), []);
    }
}

//! The losses that the injected faults excuse ([`Event::Destroyed`]), and their consequences.
//!
//! - A record is excused if it was sent before the event, and has one of the destroyed offsets.
//! - Transactions are not judged in a topic that has lost records, because markers may be among them. None is judged if
//!   the coordinators of transactions have lost records.
//! - The same holds for groups, with the topic that they read and with their coordinators.
//! - A queue may forget what it knew of a lost record, and what its coordinator had stored before a loss.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use highwater_types::{Offset, PartitionId};

use crate::history::{Event, PartitionName, Timed};

const OFFSETS_TOPIC: &str = "__consumer_offsets";
const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// The excused losses of a history.
#[derive(Debug, Default)]
pub struct Excuses<'a>(BTreeMap<&'a str, Vec<Loss>>);

#[derive(Debug)]
struct Loss {
    partition: PartitionId,
    from: Offset,
    at: Duration,
}

impl<'a> Excuses<'a> {
    pub fn gather(events: &'a [Timed]) -> Self {
        let mut excuses = Self::default();
        let mut synced_topics = Vec::new();
        for timed in events {
            if let Event::Topic { topic, synced: true, .. } = &timed.event {
                synced_topics.push(topic);
            } else if let Event::Destroyed { partition, from, by_power_loss } = &timed.event
                && !(*by_power_loss && synced_topics.contains(&&partition.topic))
            {
                let loss = Loss { partition: partition.partition, from: *from, at: timed.at };
                excuses.0.entry(&partition.topic).or_default().push(loss);
            }
        }
        excuses
    }

    /// The losses of a topic, and of all others that had its name.
    fn of_topic(&self, topic: &str) -> &[Loss] {
        self.0.get(topic.split_once('#').map_or(topic, |(name, _)| name)).map_or(&[], Vec::as_slice)
    }

    /// Returns whether the record at `offset`, which was sent at `sent_at`, may be lost.
    pub fn covers(&self, partition: &PartitionName, offset: Offset, sent_at: Duration) -> bool {
        let covers = |loss: &Loss| loss.partition == partition.partition && loss.from <= offset && sent_at <= loss.at;
        self.of_topic(&partition.topic).iter().any(covers)
    }

    /// Returns whether any record of the partition may be lost.
    pub fn covers_any(&self, partition: &PartitionName) -> bool {
        self.covers(partition, Offset::MAX, Duration::ZERO)
    }

    /// Returns whether any record of the topic may be lost.
    pub fn covers_topic(&self, topic: &str) -> bool {
        !self.of_topic(topic).is_empty()
    }

    /// Returns whether the transactions that write to `topic` may be broken.
    pub fn covers_transactions(&self, topic: &str) -> bool {
        self.covers_topic(topic) || self.covers_topic(TRANSACTIONS_TOPIC)
    }

    /// Returns whether the groups that read `topic` may have wrong offsets or owners.
    pub fn covers_groups(&self, topic: &str) -> bool {
        self.covers_topic(topic) || self.covers_topic(OFFSETS_TOPIC)
    }

    /// Returns whether the coordinators of groups may have lost records within this time.
    pub fn covers_group_state(&self, time: RangeInclusive<Duration>) -> bool {
        self.of_topic(OFFSETS_TOPIC).iter().any(|loss| time.contains(&loss.at))
    }

    /// Returns whether a pipeline from topic `from` to topic `to` may skip or repeat records.
    pub fn covers_pipeline(&self, from: &str, to: &str) -> bool {
        self.covers_groups(from) || self.covers_transactions(to)
    }

    /// The topics that may have lost records.
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        self.0.keys().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Anomaly;
    use super::super::history_builder::{HistoryBuilder, id, partition};
    use super::*;

    fn destroyed(partition: PartitionName, from: i64) -> Event {
        Event::Destroyed { partition, from: Offset::new(from), by_power_loss: false }
    }

    #[test]
    fn only_the_destroyed_records_may_be_lost() {
        let written = |made: HistoryBuilder| made.stored(id(1, 1), 0).sent(id(1, 2)).acked(id(1, 2), 1);
        let lost_after = |event| written(HistoryBuilder::default()).event(event).whole(0, 1).anomalies();
        assert_eq!(lost_after(destroyed(partition(), 1)), []);
        assert_eq!(lost_after(destroyed(partition(), 2)), [Anomaly::Lost]);
        assert_eq!(lost_after(destroyed(PartitionName::new("t", 1), 0)), [Anomaly::Lost]);
        let later = written(HistoryBuilder::default().event(destroyed(partition(), 0)));
        assert_eq!(later.whole(0, 1).anomalies(), [Anomaly::Lost]);
    }

    #[test]
    fn a_destroyed_offset_that_a_reader_has_passed_may_get_a_record() {
        let reused_after = |event| {
            let passed = HistoryBuilder::default().stored(id(1, 1), 0).stored(id(1, 2), 2).event(event);
            passed.sent(id(2, 1)).acked(id(2, 1), 1).read_by(1, id(2, 1), 1).anomalies()
        };
        assert_eq!(reused_after(destroyed(partition(), 1)), []);
        assert_eq!(reused_after(destroyed(partition(), 2)), [Anomaly::Disappeared]);
    }

    #[test]
    fn only_a_loss_of_their_coordinators_or_their_topic_excuses_groups() {
        let assigned = |member| Event::Assigned { group: "g".into(), member, partition: partition() };
        let two_owners_after = |topic| {
            let made = HistoryBuilder::default().event(destroyed(PartitionName::new(topic, 0), 0));
            made.event(assigned(1)).event(assigned(2)).anomalies()
        };
        assert_eq!(two_owners_after(OFFSETS_TOPIC), []);
        assert_eq!(two_owners_after(TRANSACTIONS_TOPIC), [Anomaly::TwoOwners]);
    }
}

//! Builds histories by hand, for the tests of the checkers.

use std::time::Duration;

use highwater_types::{LeaderEpoch, Offset};

use super::{Anomaly, Expectations, Report, check};
use crate::history::{AckedBy, Event, PartitionName, RecordId, Removal, ReplicaRoles, Timed};

/// Builds a history, by default of partition 0 of topic `t`. One second passes between two events. The checksum of a
/// record is `100 * writer + number`.
#[derive(Default, Clone)]
pub struct HistoryBuilder(pub Vec<Timed>, Duration);

pub fn id(writer: u32, number: u64) -> RecordId {
    RecordId { writer, number }
}

pub fn sum(id: RecordId) -> u32 {
    100 * id.writer + u32::try_from(id.number).unwrap()
}

pub fn partition() -> PartitionName {
    PartitionName::new("t", 0)
}

impl HistoryBuilder {
    pub fn event(mut self, event: Event) -> Self {
        self.0.push(Timed { at: self.1, event });
        self.later(1)
    }
    /// The time of the next event.
    pub fn now(&self) -> Duration {
        self.1
    }
    pub fn later(mut self, seconds: u64) -> Self {
        self.1 += Duration::from_secs(seconds);
        self
    }
    pub fn then(self, other: Self) -> Self {
        other.0.into_iter().fold(self, |made, timed| made.event(timed.event))
    }
    pub fn writer(self, writer: u32, acks: AckedBy, idempotent: bool) -> Self {
        self.event(Event::Writer { writer, acks, idempotent })
    }
    pub fn topic(self, synced: bool, removal: Removal) -> Self {
        self.event(Event::Topic { topic: "t".into(), synced, removal, dense: true })
    }
    /// The controllers have created a partition. It has no replicas.
    pub fn created(self, topic: &str, partition: u32) -> Self {
        let roles = Box::new(ReplicaRoles {
            replicas: Vec::new(),
            leader: None,
            leader_epoch: LeaderEpoch::FIRST,
            unclean_epoch: None,
            isr: Vec::new(),
            eligible: Vec::new(),
            min_insync: 0,
            willing: Vec::new(),
            drained: Vec::new(),
            unregistered: Vec::new(),
        });
        self.event(Event::Decided { partition: PartitionName::new(&format!("{topic} (7)"), partition), roles })
    }
    pub fn sent(self, id: RecordId) -> Self {
        self.event(Event::sent(id, &"t".into(), sum(id)))
    }
    pub fn put(self, id: RecordId, key: &str, tombstone: bool) -> Self {
        let topic = "t".into();
        let key = Some(key.into());
        self.event(Event::Sent { id, topic, checksum: sum(id), key, tombstone, transaction: None })
    }
    pub fn acked(self, id: RecordId, offset: i64) -> Self {
        self.event(Event::Acknowledged { id, partition: partition(), offset: Offset::new(offset) })
    }
    pub fn unknown(self, id: RecordId) -> Self {
        self.event(Event::Unknown { id, why: "timed out".to_owned() })
    }
    pub fn fault(self) -> Self {
        self.event(Event::Fault { what: "kill".to_owned() })
    }
    pub fn node_clock(self, node: &str, is_wrong: bool) -> Self {
        self.event(Event::NodeClock { node: node.to_owned(), is_wrong })
    }
    pub fn writer_clock(self, is_wrong: bool) -> Self {
        self.event(Event::WriterClock { is_wrong })
    }
    /// Takes four seconds. Two clocks of nodes are wrong from the second event to the third, so brokers may have a
    /// wrong time until 28 s after the time of the next event.
    pub fn two_clocks_were_wrong(self) -> Self {
        self.node_clock("a", true).node_clock("b", true).node_clock("a", false).node_clock("b", false)
    }
    pub fn power_loss(self) -> Self {
        self.event(Event::Destroyed { partition: partition(), from: Offset::ZERO, by_power_loss: true })
    }
    pub fn read_by(self, reader: u32, id: RecordId, offset: i64) -> Self {
        self.read_at(reader, partition(), id, offset)
    }
    pub fn read_at(self, reader: u32, partition: PartitionName, id: RecordId, offset: i64) -> Self {
        let offset = Offset::new(offset);
        self.event(Event::Read { reader, partition, offset, id: Some(id), checksum: sum(id), timestamp_ms: None })
    }
    pub fn read(self, id: RecordId, offset: i64) -> Self {
        self.read_by(0, id, offset)
    }
    pub fn whole(self, from: i64, to: i64) -> Self {
        self.whole_by(0, from, to)
    }
    /// Reader `reader` has read the whole partition. Its read begins now.
    pub fn whole_by(self, reader: u32, from: i64, to: i64) -> Self {
        let began = self.1;
        self.whole_at(reader, partition(), from, to, began)
    }
    /// Reader 0 has read the whole partition. Its read began `seconds` after the start of the history.
    pub fn whole_since(self, from: i64, to: i64, seconds: u64) -> Self {
        self.whole_at(0, partition(), from, to, Duration::from_secs(seconds))
    }
    pub fn whole_at(self, reader: u32, partition: PartitionName, from: i64, to: i64, began: Duration) -> Self {
        let from = Offset::new(from);
        let to = Offset::new(to);
        self.event(Event::ReadWhole { reader, partition, from, to, began })
    }
    /// A record is sent, acknowledged at `offset`, and read there by reader 0.
    pub fn stored(self, id: RecordId, offset: i64) -> Self {
        self.sent(id).acked(id, offset).read(id, offset)
    }
    pub fn report(&self) -> Report {
        check(&self.0, &Expectations::default())
    }
    /// The anomalies that the oracle finds, without repetitions. Writers without a [`Event::Writer`] are idempotent
    /// and use `acks=all`.
    pub fn anomalies(&self) -> Vec<Anomaly> {
        self.anomalies_under(&Expectations::default())
    }
    pub fn anomalies_under(&self, expectations: &Expectations) -> Vec<Anomaly> {
        let mut found: Vec<_> =
            check(&self.0, expectations).violations.iter().map(|violation| violation.anomaly).collect();
        found.dedup();
        found
    }
}

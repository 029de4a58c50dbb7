//! The batches of one partition, and their sequence numbers.

use std::collections::VecDeque;
use std::time::Duration;

use highwater_types::Offset;

use super::{Delivery, Outcome, Record};
use crate::kafka::Flavor;

/// A broker remembers the last five batches of a producer, so a client has at most five requests in flight.
pub const IN_FLIGHT_MAX: usize = 5;

/// A producer id and its epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    pub id: i64,
    pub epoch: i16,
}

#[derive(Debug, Clone)]
pub struct QueuedRecord {
    /// Counts the records of the producer.
    pub number: u64,
    pub timestamp_ms: i64,
    pub record: Record,
}

/// Records that are sent, retried and reported together.
#[derive(Debug, Clone, Default)]
pub struct Batch {
    pub records: Vec<QueuedRecord>,
    pub bytes: usize,
    pub created_at: Duration,
    /// True if the batch takes no more records, and does not linger.
    pub is_closed: bool,
    /// The sequence number of the first record. A batch gets it when it is sent.
    pub sequence: Option<i32>,
    pub is_in_flight: bool,
    /// The failed attempts that the client counts.
    pub retries: u32,
    pub retry_at: Duration,
    pub last_error: Option<String>,
    /// True if an attempt that has ended may have stored the batch.
    pub is_possibly_persisted: bool,
    /// True if the batch got another sequence number since it was last sent.
    pub has_new_sequence: bool,
    /// True if the batch got another sequence number although an attempt may have stored it.
    was_renumbered: bool,
    /// True if the client has given up another batch, and asked for new sequence numbers, while it had this one.
    pub follows_gap: bool,
}

impl Batch {
    /// A batch without records. It needs one before any other function is called.
    pub fn new(created_at: Duration) -> Self {
        Self { created_at, ..Self::default() }
    }

    /// The number of the first record, which identifies the batch.
    pub fn number(&self) -> u64 {
        self.records[0].number
    }

    pub fn count(&self) -> i32 {
        self.records.len() as i32
    }

    /// The sequence number that follows those of the batch.
    pub fn end_sequence(&self) -> Option<i32> {
        self.sequence.map(|sequence| sequence + self.count())
    }

    fn may_be_stored(&self) -> bool {
        self.is_possibly_persisted || self.is_in_flight
    }

    fn renumber(&mut self, sequence: i32) {
        self.was_renumbered |= self.may_be_stored();
        self.has_new_sequence = true;
        self.sequence = Some(sequence);
    }

    /// The reports of a stored batch. `base`: the offset of its first record.
    pub fn delivered(self, base: Option<i64>) -> impl Iterator<Item = (u64, Delivery)> {
        self.reports(move |index| Outcome::Delivered(base.map(|base| Offset::new(base + index))))
    }

    /// The reports of a batch that the client gives up.
    pub fn failed(self, why: &str) -> impl Iterator<Item = (u64, Delivery)> + use<> {
        let why = why.to_owned();
        let outcome = if self.may_be_stored() { Outcome::PossiblyPersisted(why) } else { Outcome::NotPersisted(why) };
        self.reports(move |_| outcome.clone())
    }

    fn reports(self, outcome: impl Fn(i64) -> Outcome) -> impl Iterator<Item = (u64, Delivery)> {
        let was_renumbered = self.was_renumbered && self.follows_gap;
        let records = self.records.into_iter().zip(0..);
        records.map(move |(record, index)| (record.number, Delivery { outcome: outcome(index), was_renumbered }))
    }
}

/// A producer's state for one partition.
#[derive(Debug, Clone, Default)]
pub struct Partition {
    /// The batches without a report, oldest first. Those with a sequence number come first.
    pub batches: VecDeque<Batch>,
    /// The identity under which the batches have their sequence numbers.
    pub identity: Option<Identity>,
    pub next_sequence: i32,
    /// The sequence number after the last acknowledged batch.
    pub next_ack: i32,
    /// librdkafka: the sequence number after the last batch that had any response.
    pub next_error: i32,
    /// librdkafka: nothing is sent until no request is in flight.
    pub waits_for_drain: bool,
    /// Java: the sequence number after the last batch that expired after it was sent. It is not known whether the
    /// broker expects that number.
    pub unresolved: Option<i32>,
    /// The offset of the last acknowledged record.
    pub last_acked_offset: Option<i64>,
    /// True if the coordinator knows the partition as a part of the open transaction.
    pub is_registered: bool,
    leader: Option<i32>,
}

impl Partition {
    pub fn has_requests_in_flight(&self) -> bool {
        self.batches.iter().any(|batch| batch.is_in_flight)
    }

    pub fn has_sequenced_batches(&self) -> bool {
        self.batches.front().is_some_and(|batch| batch.sequence.is_some())
    }

    /// After a change of the leader, librdkafka waits for the responses of the old one. Java does not, and skips its
    /// backoff (KIP-951).
    pub fn set_leader(&mut self, flavor: Flavor, leader: i32) {
        if self.leader.replace(leader) != Some(leader) {
            match flavor {
                Flavor::Librdkafka => self.waits_for_drain = true,
                Flavor::Java => self.batches.iter_mut().for_each(|batch| batch.retry_at = Duration::ZERO),
            }
        }
    }

    /// Returns the index of the batch that the client would send next, once that has lingered and backed off.
    pub fn next_to_send(&self, flavor: Flavor, identity: Identity) -> Option<usize> {
        let index = self.batches.iter().position(|batch| !batch.is_in_flight)?;
        let is_stale = self.identity != Some(identity);
        let may_send = match flavor {
            Flavor::Librdkafka => {
                // librdkafka compares the number of records in flight with the limit, not that of the requests.
                let in_flight = self.batches.iter().filter(|batch| batch.is_in_flight);
                let records: usize = in_flight.map(|batch| batch.records.len()).sum();
                records == 0 || !self.waits_for_drain && !is_stale && records < IN_FLIGHT_MAX
            }
            // Java retries one batch at a time. New batches follow once the last retry is in flight.
            Flavor::Java if self.batches[index].sequence.is_some() => index == 0,
            Flavor::Java => self.unresolved.is_none() && !(is_stale && self.has_sequenced_batches()),
        };
        may_send.then_some(index)
    }

    /// Puts the batch that [`Self::next_to_send`] has chosen in flight.
    pub fn send(&mut self, index: usize, flavor: Flavor, identity: Identity) -> &Batch {
        // Java keeps the old epoch for retries. librdkafka moves them to the new one.
        let keeps_epoch = flavor == Flavor::Java && self.batches[index].sequence.is_some();
        if self.identity != Some(identity) && !keeps_epoch {
            self.restart_sequences(identity);
        }
        self.waits_for_drain = false;
        let batch = &mut self.batches[index];
        if batch.sequence.is_none() {
            batch.sequence = Some(self.next_sequence);
            self.next_sequence += batch.count();
        }
        batch.is_in_flight = true;
        batch.is_closed = true;
        batch.has_new_sequence = false;
        batch
    }

    /// Numbers the batches that have sequence numbers again, from 0.
    pub fn restart_sequences(&mut self, identity: Identity) {
        self.identity = Some(identity);
        (self.next_sequence, self.next_ack, self.next_error, self.unresolved) = (0, 0, 0, None);
        for batch in self.batches.iter_mut().filter(|batch| batch.sequence.is_some()) {
            batch.renumber(self.next_sequence);
            self.next_sequence += batch.count();
        }
    }

    /// Gives the sequence numbers of a failed batch to the batches after it.
    pub fn close_gap(&mut self, failed: &Batch) {
        self.next_sequence -= failed.count();
        for batch in &mut self.batches {
            if let Some(sequence) = batch.sequence.filter(|_| batch.sequence > failed.sequence) {
                batch.follows_gap = true;
                batch.renumber(sequence - failed.count());
            }
        }
    }

    /// Removes the batches that are not in flight and for which `is_chosen` holds.
    pub fn remove_queued(&mut self, is_chosen: impl Fn(&Batch) -> bool) -> Vec<Batch> {
        let mut removed = Vec::new();
        while let Some(index) = self.batches.iter().position(|batch| !batch.is_in_flight && is_chosen(batch)) {
            removed.extend(self.batches.remove(index));
        }
        removed
    }
}

//! The records of a producer, from `send` to their reports. Decides which batches are sent, and what follows from each
//! response. Times count from the producer's creation.

use std::collections::BTreeMap;
use std::time::Duration;

use super::partition::{Batch, Identity, Partition, QueuedRecord};
use super::produce_rules::{Attempt, Failure, Reaction};
use super::{Delivery, ProducerConfig, ProducerError, Record};
use crate::history::PartitionName;
use crate::kafka::Flavor;

/// `retry.backoff.ms` of both clients. The pause doubles with each retry.
pub const BACKOFF: Duration = Duration::from_millis(100);
/// `retry.backoff.max.ms` of both clients.
pub const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// A batch for a Produce request.
#[derive(Debug)]
pub struct Outgoing {
    pub partition: PartitionName,
    pub identity: Identity,
    pub sequence: i32,
    pub records: Vec<QueuedRecord>,
}

pub struct Accumulator {
    config: ProducerConfig,
    identity: Option<Identity>,
    partitions: BTreeMap<PartitionName, Partition>,
    next_number: u64,
    /// The first error, unless that was abortable and a worse one has followed.
    error: Option<ProducerError>,
    is_aborting: bool,
    /// A transactional producer asks its coordinator for a new epoch after the abort. librdkafka's idempotent producer
    /// takes one when no request is in flight.
    wants_new_epoch: bool,
    reports: Vec<(u64, Delivery)>,
}

impl Accumulator {
    pub fn new(config: ProducerConfig) -> Self {
        Self {
            config,
            identity: None,
            partitions: BTreeMap::new(),
            next_number: 0,
            error: None,
            is_aborting: false,
            wants_new_epoch: false,
            reports: Vec::new(),
        }
    }

    fn is_transactional(&self) -> bool {
        self.config.transactional_id.is_some()
    }

    pub fn identity(&self) -> Option<Identity> {
        self.identity
    }

    /// Sets the identity that a broker has given. Each partition adopts it with its next batch.
    pub fn set_identity(&mut self, identity: Identity) {
        self.identity = Some(identity);
        self.wants_new_epoch = false;
    }

    pub fn wants_new_epoch(&self) -> bool {
        self.wants_new_epoch
    }

    pub fn error(&self) -> Option<&ProducerError> {
        self.error.as_ref()
    }

    pub fn is_aborting(&self) -> bool {
        self.is_aborting
    }

    /// Returns the new reports, each with the number of its record.
    pub fn take_reports(&mut self) -> Vec<(u64, Delivery)> {
        std::mem::take(&mut self.reports)
    }

    /// Queues a record, and returns its number.
    pub fn append(&mut self, record: Record, timestamp_ms: i64, now: Duration) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        let bytes = 10 + [&record.key, &record.value].into_iter().flatten().map(|part| part.len()).sum::<usize>();
        let batches = &mut self.partitions.entry(record.partition.clone()).or_default().batches;
        let queued = QueuedRecord { number, timestamp_ms, record };
        if let Some(error) = &self.error {
            let mut batch = Batch::new(now);
            batch.records.push(queued);
            self.reports.extend(batch.failed(&error.to_string()));
            return number;
        }
        if let Some(last) = batches.back_mut() {
            last.is_closed |= last.bytes + bytes > self.config.batch_bytes;
        }
        if batches.back().is_none_or(|last| last.is_closed) {
            batches.push_back(Batch::new(now));
        }
        let last = batches.back_mut().expect("a batch is open");
        last.records.push(queued);
        last.bytes += bytes;
        number
    }

    /// Ends the lingering of all batches.
    pub fn close_batches(&mut self) {
        let batches = self.partitions.values_mut().flat_map(|partition| &mut partition.batches);
        batches.for_each(|batch| batch.is_closed = true);
    }

    /// The partitions with a batch that is not in flight.
    pub fn waiting(&self) -> impl Iterator<Item = &PartitionName> {
        let waits = |partition: &Partition| partition.batches.iter().any(|batch| !batch.is_in_flight);
        self.partitions.iter().filter(move |(_, partition)| waits(partition)).map(|(name, _)| name)
    }

    /// The next time after `now` at which a batch has lingered, backed off or expired.
    pub fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let batches = self.partitions.values().flat_map(|partition| &partition.batches);
        let times = batches.filter(|batch| !batch.is_in_flight).flat_map(|batch| {
            [batch.created_at + self.config.linger, batch.retry_at, batch.created_at + self.config.delivery_timeout]
        });
        times.filter(|time| *time > now).min()
    }

    /// Puts the batches of the next request to `leader` in flight. `names`: the partitions that it leads. librdkafka
    /// sends one batch in a request, and Java one for each partition.
    pub fn next_request(&mut self, leader: i32, names: &[PartitionName], now: Duration) -> Vec<Outgoing> {
        let flavor = self.config.flavor;
        let is_paused = flavor == Flavor::Librdkafka && (self.wants_new_epoch || self.error.is_some());
        let Some(identity) = self.identity.filter(|_| !is_paused) else { return Vec::new() };
        let mut ready = Vec::new();
        for name in names {
            let Some(partition) = self.partitions.get_mut(name) else { continue };
            partition.set_leader(flavor, leader);
            let Some(index) = partition.next_to_send(flavor, identity) else { continue };
            let batch = &partition.batches[index];
            let has_lingered = batch.is_closed || now >= batch.created_at + self.config.linger;
            let is_allowed = partition.is_registered || self.config.transactional_id.is_none();
            if has_lingered && now >= batch.retry_at && is_allowed {
                ready.push((batch.number(), name, index));
            }
        }
        if flavor == Flavor::Librdkafka {
            ready.sort();
            ready.truncate(1);
        }
        let outgoing = ready.into_iter().map(|(_, name, index)| {
            let partition = self.partition(name);
            let batch = partition.send(index, flavor, identity);
            let sequence = batch.sequence.expect("a batch in flight has one");
            let records = batch.records.clone();
            let identity = partition.identity.expect("a partition with a batch in flight has one");
            Outgoing { partition: name.clone(), identity, sequence, records }
        });
        outgoing.collect()
    }

    fn partition(&mut self, name: &PartitionName) -> &mut Partition {
        self.partitions.get_mut(name).expect("a partition is never forgotten")
    }

    /// Handles the end of an attempt to send the batch whose first record has `number`. A success has the base offset.
    pub fn complete(&mut self, name: &PartitionName, number: u64, result: Result<i64, Failure>, now: Duration) {
        let partition = self.partition(name);
        // After a fatal error the batch is reported already.
        let Some(index) = partition.batches.iter().position(|batch| batch.number() == number) else { return };
        partition.batches[index].is_in_flight = false;
        match result {
            Ok(offset) => self.acknowledge(name, index, Some(offset).filter(|offset| *offset >= 0)),
            Err(failure) => self.react(name, index, &failure, now),
        }
        self.advance(now);
    }

    fn acknowledge(&mut self, name: &PartitionName, index: usize, offset: Option<i64>) {
        let partition = self.partitions.get_mut(name).expect("a partition is never forgotten");
        let batch = partition.batches.remove(index).expect("the index is that of a batch");
        let end = batch.end_sequence().expect("a batch that was sent has a sequence number");
        let last_offset = offset.map(|offset| offset + i64::from(batch.count()) - 1);
        partition.last_acked_offset = partition.last_acked_offset.max(last_offset);
        match self.config.flavor {
            Flavor::Librdkafka => {
                if partition.next_error == partition.next_ack {
                    partition.next_error = end;
                }
                partition.next_ack = end;
                // The implicit acknowledgement: a broker stores a batch only after the batches before it.
                let earlier = partition.remove_queued(|other| offset.is_some() && other.number() < batch.number());
                self.reports.extend(earlier.into_iter().flat_map(|earlier| earlier.delivered(None)));
            }
            Flavor::Java => partition.next_ack = partition.next_ack.max(end),
        }
        self.reports.extend(batch.delivered(offset));
    }

    fn react(&mut self, name: &PartitionName, index: usize, failure: &Failure, now: Duration) {
        let flavor = self.config.flavor;
        let is_transactional = self.is_transactional();
        let identity = self.identity;
        let backoff_max = self.config.retry_backoff_max;
        let partition = self.partition(name);
        let batch = &partition.batches[index];
        let reaction = Attempt { failure, batch, partition, is_transactional }.reaction(flavor);
        let sequence = batch.sequence.expect("a batch that was sent has a sequence number");
        let why = format!("{name}, sequence number {sequence}: {failure}");
        partition.next_error = sequence + batch.count();
        let batch = &mut partition.batches[index];
        batch.is_possibly_persisted |= failure.may_have_stored();
        batch.retries += u32::from(reaction == Reaction::Retry { is_counted: true });
        batch.retry_at = now + BACKOFF.saturating_mul(1 << batch.retries.saturating_sub(1).min(8)).min(backoff_max);
        batch.last_error = Some(failure.to_string());
        match reaction {
            Reaction::Delivered => self.acknowledge(name, index, None),
            Reaction::Retry { .. } => partition.waits_for_drain = true,
            Reaction::RetryInNewEpoch => self.bump_epoch(name),
            Reaction::RetryFromZero => partition.restart_sequences(identity.expect("the batch was sent under it")),
            Reaction::Fail { bumps_epoch } => {
                let batch = partition.batches.remove(index).expect("the index is that of a batch");
                if flavor == Flavor::Java && is_transactional {
                    partition.close_gap(&batch);
                }
                self.reports.extend(batch.failed(&why));
                self.give_up(name, why, bumps_epoch);
            }
            Reaction::Fenced => self.fail(ProducerError::Fenced(why)),
            Reaction::Fatal => self.fail(ProducerError::Fatal(why)),
        }
    }

    /// Handles the gap that a batch without an acknowledgement leaves in the sequence numbers of a partition.
    fn give_up(&mut self, name: &PartitionName, why: String, bumps_epoch: bool) {
        if self.is_transactional() {
            return self.fail_transaction(why, bumps_epoch);
        }
        // librdkafka's new epoch renumbers the batches of all partitions.
        let is_librdkafka = self.config.flavor == Flavor::Librdkafka;
        for (_, partition) in self.partitions.iter_mut().filter(|(other, _)| is_librdkafka || *other == name) {
            partition.batches.iter_mut().for_each(|batch| batch.follows_gap = true);
        }
        self.bump_epoch(name);
    }

    /// An idempotent producer takes its next epoch without asking a broker (KIP-360).
    fn bump_epoch(&mut self, name: &PartitionName) {
        match self.config.flavor {
            Flavor::Librdkafka => self.wants_new_epoch = true,
            Flavor::Java => {
                if let Some(identity) = self.take_next_epoch() {
                    self.partition(name).restart_sequences(identity);
                }
            }
        }
    }

    /// After the last epoch the producer has no identity, and asks for a new producer id.
    fn take_next_epoch(&mut self) -> Option<Identity> {
        self.wants_new_epoch = false;
        self.identity = self.identity.and_then(|old| Some(Identity { id: old.id, epoch: old.epoch.checked_add(1)? }));
        self.identity
    }

    /// Does all that is due: gives up expired batches and those of a failed transaction, and takes a new epoch.
    pub fn advance(&mut self, now: Duration) {
        let with_work = self.partitions.iter().filter(|(_, partition)| {
            let expires_at = |batch: &Batch| batch.created_at + self.config.delivery_timeout;
            partition.unresolved.is_some() || partition.batches.front().is_some_and(|batch| now >= expires_at(batch))
        });
        for name in with_work.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.expire(&name, now);
        }
        if self.is_aborting || self.error.is_some() {
            self.purge();
        }
        let is_drained = || !self.partitions.values().any(Partition::has_requests_in_flight);
        if self.wants_new_epoch && !self.is_transactional() && is_drained() {
            self.take_next_epoch();
        }
    }

    fn expire(&mut self, name: &PartitionName, now: Duration) {
        let timeout = self.config.delivery_timeout;
        let flavor = self.config.flavor;
        for batch in self.partition(name).remove_queued(|batch| now >= batch.created_at + timeout) {
            let last_error = batch.last_error.as_deref().unwrap_or("it was never sent");
            let why = format!("{name}: no acknowledgement within {timeout:?} ({last_error})");
            let partition = self.partition(name);
            if flavor == Flavor::Java {
                partition.unresolved = partition.unresolved.max(batch.end_sequence());
            }
            self.reports.extend(batch.failed(&why));
            if flavor == Flavor::Librdkafka || self.is_transactional() {
                self.give_up(name, why, true);
            }
        }
        // Java lets the later batches tell whether an expired one was stored, and bumps its epoch only if none does.
        let partition = self.partition(name);
        if !partition.has_sequenced_batches()
            && partition.unresolved.take().is_some()
            && partition.next_ack != partition.next_sequence
        {
            self.give_up(name, format!("{name}: the outcome of an expired batch is not known"), true);
        }
    }

    /// Gives up the queued batches of a transaction that will be aborted. Java goes on with those that it has sent.
    fn purge(&mut self) {
        let is_librdkafka = self.config.flavor == Flavor::Librdkafka;
        for partition in self.partitions.values_mut() {
            for batch in partition.remove_queued(|batch| is_librdkafka || batch.sequence.is_none()) {
                // librdkafka always uses the sequence numbers again. If the batch is stored, any broker then takes the
                // next one for a duplicate. The model asks for a new epoch instead.
                self.wants_new_epoch |= batch.is_possibly_persisted;
                partition.next_sequence = batch.sequence.unwrap_or(i32::MAX).min(partition.next_sequence);
                self.reports.extend(batch.failed("the transaction is aborted"));
            }
        }
    }

    /// Sets an abortable error. `bumps_epoch`: the producer needs a new epoch after the abort.
    pub fn fail_transaction(&mut self, why: String, bumps_epoch: bool) {
        self.wants_new_epoch |= bumps_epoch;
        self.error.get_or_insert(ProducerError::Abortable(why));
        self.purge();
    }

    /// Ends the producer, and reports all its records as failed.
    pub fn fail(&mut self, error: ProducerError) {
        debug_assert!(!error.is_abortable());
        let why = error.to_string();
        if self.error.as_ref().is_none_or(ProducerError::is_abortable) {
            self.error = Some(error);
        }
        let batches = self.partitions.values_mut().flat_map(|partition| partition.batches.drain(..));
        self.reports.extend(batches.flat_map(|batch| batch.failed(&why)));
    }

    /// The partitions that have records, and that the coordinator does not know as a part of the transaction.
    pub fn unregistered(&self) -> Vec<PartitionName> {
        let is_new = |partition: &Partition| !partition.is_registered && !partition.batches.is_empty();
        self.partitions.iter().filter(|(_, partition)| is_new(partition)).map(|(name, _)| name.clone()).collect()
    }

    pub fn register(&mut self, names: &[PartitionName]) {
        names.iter().for_each(|name| self.partition(name).is_registered = true);
    }

    pub fn begin_abort(&mut self) {
        self.is_aborting = true;
        self.purge();
    }

    /// Forgets the partitions and the abortable error of the transaction that has ended.
    pub fn end_transaction(&mut self) {
        self.is_aborting = false;
        self.error.take_if(|error| error.is_abortable());
        self.partitions.values_mut().for_each(|partition| partition.is_registered = false);
    }
}

#[cfg(test)]
mod tests;

//! The transaction coordinator of one partition of `__transaction_state`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_record::TransactionResult;
use highwater_types::invariant;
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset, ProducerId, TimestampMs, TopicPartition, TransactionalId};

use super::connections::ProducerConnections;
use super::state::{EPOCH_MAX, EndReason, Transaction};
use super::timers::TransactionTimeouts;
use super::{Action, Error, Request, Response, TransactionState, record};
use crate::{
    CoordinatorRecord, CorruptRecord, Creators, EndMarker, Growth, NewId, Now, ProducerIdentity, RequestId, Shard,
    Topics, Write,
};

/// Settings that apply to all transactional ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionConfig {
    /// The longest transaction timeout that a producer may ask for, in milliseconds.
    pub timeout_ms_max: u32,
    /// Time after which an idle transactional id is forgotten (`transactional.id.expiration.ms`).
    pub id_expiration: Duration,
    /// The most transactional ids that requests may create in one shard. A log may have more.
    pub ids_max: usize,
    /// The most memory to which requests may make the ids of one shard grow, in bytes. A log may have more.
    pub bytes_max: usize,
}

impl Default for TransactionConfig {
    fn default() -> Self {
        Self {
            timeout_ms_max: 15 * 60 * 1000,
            id_expiration: Duration::from_secs(7 * 24 * 3600),
            ids_max: 200_000,
            bytes_max: 256 << 20,
        }
    }
}

/// The longest time that `AddPartitions` waits for the previous transaction to be complete.
const EARLY_ADDITION_WAIT_MAX: Duration = Duration::from_secs(3);
/// A new coordinator gives the producer of an open transaction at least this much time to end it.
const LOADED_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// Time between two searches for expired transactional ids.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);
/// The most transactions that one call of `on_time` aborts, and the most ids that it removes: their records form one
/// batch. The next call follows immediately if some are left.
const TIMER_RECORDS_MAX: usize = 500;

/// The state of all transactional ids in one partition of `__transaction_state`. The [module](super) explains the
/// protocol.
#[derive(Debug)]
pub struct TransactionShard {
    config: TransactionConfig,
    /// State of each transactional id, as its latest record has it. Only `replay` changes this map.
    transactions: BTreeMap<TransactionalId, Transaction>,
    coordinator_epoch: LeaderEpoch,
    timeouts: TransactionTimeouts,
    next_expiry: Option<Duration>,
    /// For each transaction in state `Prepare`, the partitions whose markers are not reported yet.
    unmarked_partitions: BTreeMap<TransactionalId, BTreeSet<TopicPartition>>,
    /// For each transaction in state `Prepare`, the partitions for the next transaction of the same epoch.
    early_additions: BTreeMap<TransactionalId, Vec<EarlyAddition>>,
    /// The Kafka connections of each transaction that is open, or has early additions.
    connections: BTreeMap<TransactionalId, ProducerConnections>,
    creators: Creators,
}

/// Partitions that a producer has added too early: its previous transaction, of the same epoch, is still being
/// completed. They join the next transaction, and the request gets its response then.
///
/// Kafka rejects such a request, and the client retries it. But with librdkafka the application may abort before the
/// retry succeeds. librdkafka then asks to abort a transaction that has not begun. It would learn that the previous
/// transaction was committed, and treat that as a fatal error.
#[derive(Debug)]
struct EarlyAddition {
    request_id: RequestId,
    partitions: Vec<TopicPartition>,
    /// Time at which the request is rejected if it still waits, as `Now::elapsed`.
    until: Duration,
}

type Effects = crate::Effects<Response, Error, Action>;

/// The decision on a request.
enum Decision {
    /// Nothing changes, and this is the response.
    Reply(Response),
    /// Writes the new state of the transactional id. The response is sent once the record is committed.
    Write(TransactionalId, Transaction, Result<Response, Error>),
}

impl TransactionShard {
    pub fn new(config: TransactionConfig) -> Self {
        Self {
            creators: Creators::new(config.bytes_max),
            config,
            transactions: BTreeMap::new(),
            coordinator_epoch: LeaderEpoch::NONE,
            timeouts: TransactionTimeouts::default(),
            next_expiry: None,
            unmarked_partitions: BTreeMap::new(),
            early_additions: BTreeMap::new(),
            connections: BTreeMap::new(),
        }
    }

    /// Returns the state of a transactional id, if `producer` is its current producer.
    fn state_of(&self, id: &TransactionalId, producer: ProducerIdentity) -> Option<TransactionState> {
        self.transactions.get(id).filter(|known| known.producer == producer).map(|known| known.state)
    }

    /// Returns whether partitions that the producer adds now have to wait as an [`EarlyAddition`].
    fn is_early_addition(&self, id: &TransactionalId, producer: ProducerIdentity) -> bool {
        self.transactions.get(id).is_some_and(|transaction| {
            matches!(transaction.state, TransactionState::Prepare(_))
                && transaction.keeps_epoch
                && transaction.producer == producer
        })
    }

    /// Begins the next transaction with the partitions that were added too early, if there are any. `completed` is the
    /// state of the transactional id after the previous transaction. Returns the record of the new transaction.
    fn begin_with_early_additions(
        &mut self,
        now: Now,
        id: &TransactionalId,
        completed: &Transaction,
        effects: &mut Effects,
    ) -> Option<CoordinatorRecord> {
        let additions = self.early_additions.remove(id)?;
        let mut next = completed.clone();
        for it in additions {
            reach::mark(Mark::EarlyAdditionBegins);
            next = next.after_adding(&it.partitions, now.wall);
            effects.replies.push((it.request_id, Ok(Response::PartitionsAdded)));
        }
        Some(self.transition_to(now, id, &next, &mut effects.actions))
    }

    /// Rejects the early additions that have waited for too long.
    fn reject_overdue_additions(&mut self, now: Now, effects: &mut Effects) {
        for (id, additions) in &mut self.early_additions {
            for it in additions.extract_if(.., |addition| addition.until <= now.elapsed) {
                reach::mark(Mark::EarlyAdditionTimedOut);
                effects.replies.push((it.request_id, Err(Error::StillCompleting { id: id.clone() })));
            }
        }
        self.early_additions.retain(|_, additions| !additions.is_empty());
    }

    fn decide(&mut self, now: Now, request: Request) -> Result<Decision, Error> {
        match request {
            Request::InitProducerId { transactional_id, timeout_ms, current, fresh } => {
                self.init_producer_id(now, transactional_id, timeout_ms, current, fresh)
            }
            Request::AddPartitions { transactional_id, producer, partitions, verify_only, .. } => {
                self.add_partitions(now, transactional_id, producer, &partitions, verify_only)
            }
            Request::EndTransaction { transactional_id, producer, result, fresh, keeps_epoch, connection } => {
                if let Some(connection) = connection.filter(|_| keeps_epoch)
                    && self.state_of(&transactional_id, producer) == Some(TransactionState::Ongoing)
                    && !self.connections.entry(transactional_id.clone()).or_default().admit_end(connection)
                {
                    reach::mark(Mark::EndOnReplacedConnection);
                    return Err(Error::PossiblyLate { id: transactional_id });
                }
                let end = if keeps_epoch {
                    EndReason::RequestedKeepingEpoch(result)
                } else {
                    EndReason::Requested(result, fresh)
                };
                self.end_transaction(now, transactional_id, producer, result, end)
            }
            Request::MarkersWritten { transactional_id, producer, partitions } => {
                Ok(self.markers_written(now, transactional_id, producer, &partitions))
            }
            Request::ListTransactions => Ok(Decision::Reply(Response::Transactions(
                self.transactions.iter().map(|(id, transaction)| transaction.describe(id)).collect(),
            ))),
            Request::CountTransactions => {
                let mut by_state = BTreeMap::new();
                for transaction in self.transactions.values() {
                    *by_state.entry(transaction.state.name()).or_default() += 1;
                }
                Ok(Decision::Reply(Response::Counted(by_state)))
            }
            Request::DescribeTransaction { transactional_id: id } => match self.transactions.get(&id) {
                Some(transaction) => Ok(Decision::Reply(Response::Transaction(transaction.describe(&id)))),
                None => Err(Error::UnknownId { id }),
            },
        }
    }

    fn init_producer_id(
        &self,
        now: Now,
        id: TransactionalId,
        timeout_ms: u32,
        current: Option<ProducerIdentity>,
        fresh: ProducerId,
    ) -> Result<Decision, Error> {
        let max_ms = self.config.timeout_ms_max;
        if timeout_ms == 0 || timeout_ms > max_ms {
            return Err(Error::InvalidTimeout { timeout_ms, max_ms });
        }
        let Some(transaction) = self.transactions.get(&id) else {
            let found = self.transactions.len();
            let max = self.config.ids_max;
            if found >= max {
                return Err(Error::TooManyIds { id, found, max });
            }
            // The producer may state an epoch although the id is unknown. The id has expired, and with it everything
            // that could have fenced this producer. So it gets a new identity like any other.
            let producer = ProducerIdentity { id: fresh, epoch: highwater_types::ProducerEpoch::FIRST };
            let transaction = Transaction::new(producer, timeout_ms, now.wall);
            return Ok(Decision::Write(id, transaction, Ok(Response::Producer(producer))));
        };
        let is_repeated = current.is_some() && current == transaction.previous;
        if let Some(current) = current.filter(|_| !is_repeated) {
            transaction.check_current(&id, current)?;
        }
        match transaction.state {
            TransactionState::Prepare(_) => Err(Error::StillCompleting { id }),
            // The producer repeats its request because the response was lost, so it gets the same response (T35). This
            // also holds for a late duplicate that arrives when the new epoch is already in use. The last epoch can't
            // be given to a producer.
            _ if is_repeated && transaction.producer.epoch != EPOCH_MAX => {
                reach::mark(Mark::InitRepeated);
                Ok(Decision::Reply(Response::Producer(transaction.producer)))
            }
            TransactionState::Ongoing => {
                let end = if current.is_some() { EndReason::ProducerRestarted } else { EndReason::TakenOver };
                reach::mark_if(current.is_some(), Mark::ProducerRestartsTransaction);
                let ended = transaction.after_end(end, now.wall);
                Ok(Decision::Write(id.clone(), ended, Err(Error::StillCompleting { id })))
            }
            TransactionState::Empty | TransactionState::Complete(_) => {
                let next = transaction.after_init(current, fresh, timeout_ms, now.wall);
                let producer = next.producer;
                Ok(Decision::Write(id, next, Ok(Response::Producer(producer))))
            }
        }
    }

    fn add_partitions(
        &self,
        now: Now,
        id: TransactionalId,
        producer: ProducerIdentity,
        partitions: &[TopicPartition],
        verify_only: bool,
    ) -> Result<Decision, Error> {
        let Some(transaction) = self.transactions.get(&id) else {
            return Err(Error::Expired { id, found: producer.id });
        };
        transaction.check_current(&id, producer)?;
        let missing = match transaction.state {
            // The producer is already in its next epoch, but not all markers of its last transaction are written. They
            // would end the new transaction too.
            TransactionState::Prepare(_) => return Err(Error::StillCompleting { id }),
            TransactionState::Ongoing => partitions.iter().find(|at| !transaction.partitions.contains(at)),
            TransactionState::Empty | TransactionState::Complete(_) => partitions.first(),
        };
        match missing {
            None => Ok(Decision::Reply(Response::PartitionsAdded)),
            Some(at) if verify_only => Err(Error::NotInTransaction { id, topic: at.topic, partition: at.partition }),
            Some(_) => {
                Ok(Decision::Write(id, transaction.after_adding(partitions, now.wall), Ok(Response::PartitionsAdded)))
            }
        }
    }

    fn end_transaction(
        &self,
        now: Now,
        id: TransactionalId,
        producer: ProducerIdentity,
        result: TransactionResult,
        end: EndReason,
    ) -> Result<Decision, Error> {
        let Some(transaction) = self.transactions.get(&id) else {
            return Err(Error::Expired { id, found: producer.id });
        };
        let is_repeated = match end {
            // Clients end only transactions that they have begun. So a request without an open transaction is a
            // repetition.
            EndReason::RequestedKeepingEpoch(_) => transaction.keeps_epoch && transaction.producer == producer,
            _ => transaction.previous == Some(producer) && transaction.producer.epoch != EPOCH_MAX,
        };
        if let TransactionState::Prepare(ended) | TransactionState::Complete(ended) = transaction.state
            && is_repeated
        {
            reach::mark_if(ended != result, Mark::EndWithOtherResult);
            return if ended == result {
                Ok(Decision::Reply(Response::Ended { next: transaction.producer }))
            } else if transaction.timed_out {
                Err(Error::TimedOut { id, found: producer.epoch, timeout_ms: transaction.timeout_ms })
            } else {
                Err(Error::AlreadyEnded { id, requested: past_tense(result), ended: past_tense(ended) })
            };
        }
        transaction.check_current(&id, producer)?;
        if let TransactionState::Prepare(_) = transaction.state {
            return Err(Error::StillCompleting { id });
        }
        let next = transaction.after_end(end, now.wall);
        let response = Response::Ended { next: next.producer };
        Ok(Decision::Write(id, next, Ok(response)))
    }

    fn markers_written(
        &mut self,
        now: Now,
        id: TransactionalId,
        producer: ProducerIdentity,
        partitions: &[TopicPartition],
    ) -> Decision {
        let transaction = self.transactions.get(&id);
        // A report about an earlier transaction is a duplicate, or late.
        let Some((transaction, result)) = transaction.and_then(|transaction| match transaction.state {
            TransactionState::Prepare(result) if transaction.marker_producer == Some(producer) => {
                Some((transaction, result))
            }
            _ => None,
        }) else {
            return Decision::Reply(Response::MarkersRecorded);
        };
        let unmarked = self.unmarked_partitions.entry(id.clone()).or_insert_with(|| transaction.partitions.clone());
        partitions.iter().for_each(|at| {
            unmarked.remove(at);
        });
        if !unmarked.is_empty() {
            return Decision::Reply(Response::MarkersRecorded);
        }
        let completed = transaction.after_completion(result, now.wall);
        Decision::Write(id, completed, Ok(Response::MarkersRecorded))
    }

    /// Returns the record that puts the transactional id into the state `next`. Also sets its timeout, and asks for
    /// markers if they are due. `self.transactions` changes only when the record is replayed.
    fn transition_to(
        &mut self,
        now: Now,
        id: &TransactionalId,
        next: &Transaction,
        actions: &mut Vec<Action>,
    ) -> CoordinatorRecord {
        match next.state {
            TransactionState::Ongoing => {
                if self.transactions.get(id).is_none_or(|before| before.state != TransactionState::Ongoing) {
                    self.timeouts.set(id, now.elapsed + transaction_timeout(next));
                }
            }
            TransactionState::Prepare(result) => {
                self.timeouts.clear(id);
                self.connections.remove(id);
                self.unmarked_partitions.insert(id.clone(), next.partitions.clone());
                actions.extend(self.write_markers_action(id, next, result));
            }
            TransactionState::Empty | TransactionState::Complete(_) => {
                self.timeouts.clear(id);
                self.unmarked_partitions.remove(id);
            }
        }
        next.check_transition(id, self.transactions.get(id));
        let waits = || (self.timeouts.is_set(id), self.unmarked_partitions.contains_key(id));
        invariant!(
            waits() == (next.state == TransactionState::Ongoing, next.marker_producer.is_some()),
            "transactional id {id} is {next:?}, and waits for (its timeout, markers): {:?}",
            waits()
        );
        record::transaction(id, next)
    }

    /// Returns the action that has the markers of a prepared transaction written.
    fn write_markers_action(
        &self,
        id: &TransactionalId,
        transaction: &Transaction,
        result: TransactionResult,
    ) -> Option<Action> {
        transaction.marker_producer.map(|producer| Action::WriteMarkers {
            transactional_id: id.clone(),
            producer,
            result,
            coordinator_epoch: self.coordinator_epoch,
            partitions: transaction.partitions.iter().copied().collect(),
            keeps_epoch: transaction.keeps_epoch,
        })
    }

    /// Returns tombstones for the transactional ids that have been idle for too long, if it is time to look for them.
    fn expire_idle_ids(&mut self, now: Now) -> Vec<CoordinatorRecord> {
        if self.next_expiry.is_none_or(|at| at > now.elapsed) {
            return Vec::new();
        }
        let age_ms_max = i64::try_from(self.config.id_expiration.as_millis()).unwrap_or(i64::MAX);
        let is_old =
            |transaction: &Transaction| now.earliest().get().saturating_sub(transaction.updated_at.get()) >= age_ms_max;
        let idle = self.transactions.iter().filter(|(_, transaction)| transaction.is_idle() && is_old(transaction));
        let tombstones: Vec<_> = idle.take(TIMER_RECORDS_MAX).map(|(id, _)| record::tombstone(id)).collect();
        if tombstones.len() < TIMER_RECORDS_MAX {
            self.next_expiry = Some(now.elapsed + self.expiry_interval());
        }
        tombstones
    }

    fn bytes_of(&self, id: &TransactionalId) -> usize {
        self.transactions.get(id).map_or(0, |known| estimate_bytes(id, known.partitions.len()))
    }

    fn expiry_interval(&self) -> Duration {
        EXPIRY_INTERVAL.min(self.config.id_expiration)
    }

    #[cfg(test)]
    pub(super) const fn transactions(&self) -> &BTreeMap<TransactionalId, Transaction> {
        &self.transactions
    }
}

/// Estimates the memory of a transactional id whose transaction has so many partitions. The first 16 are included in
/// the size of an idle id, so that small transactions work in a full coordinator.
fn estimate_bytes(id: &TransactionalId, partitions: usize) -> usize {
    512 + id.as_str().len() + partitions.saturating_sub(16) * 64
}

fn transaction_timeout(transaction: &Transaction) -> Duration {
    Duration::from_millis(transaction.timeout_ms.into())
}

/// Returns the time that the producer of an open transaction has left, for a coordinator that has just loaded it. The
/// timeout counts from the start of the transaction, which the previous coordinator wrote down by its own clock. The
/// result is at least [`LOADED_TIMEOUT_MIN`], because the producer could not end the transaction while there was no
/// coordinator.
fn remaining_timeout(transaction: &Transaction, now: TimestampMs) -> Duration {
    let age_ms = now.get().saturating_sub(transaction.started_at.get()).max(0).unsigned_abs();
    let timeout = transaction_timeout(transaction);
    timeout.saturating_sub(Duration::from_millis(age_ms)).max(LOADED_TIMEOUT_MIN.min(timeout))
}

/// The result of a transaction, for error messages.
const fn past_tense(result: TransactionResult) -> &'static str {
    match result {
        TransactionResult::Commit => "committed",
        TransactionResult::Abort => "aborted",
    }
}

fn non_empty_write(records: Vec<CoordinatorRecord>) -> Option<Write> {
    (!records.is_empty()).then_some(Write { transaction_of: None, records })
}

impl Shard for TransactionShard {
    type Request = Request;
    type Response = Response;
    type Error = Error;
    type Action = Action;

    fn replay(
        &mut self,
        offset: Offset,
        _transaction_of: Option<ProducerIdentity>,
        record: &CoordinatorRecord,
    ) -> Result<(), CorruptRecord> {
        match record::parse(record).map_err(|problem| CorruptRecord { offset, problem })? {
            Some((id, Some(transaction))) => {
                let after = estimate_bytes(&id, transaction.partitions.len());
                self.creators.resize(id.as_str(), self.bytes_of(&id), after);
                self.transactions.insert(id, transaction);
            }
            Some((id, None)) => {
                self.creators.resize(id.as_str(), self.bytes_of(&id), 0);
                self.transactions.remove(&id);
                self.connections.remove(&id);
            }
            None => self.creators.replay(record).map_err(|problem| CorruptRecord { offset, problem })?,
        }
        Ok(())
    }

    /// Does nothing, because no transaction writes to `__transaction_state`.
    fn replay_marker(&mut self, _offset: Offset, _marker: EndMarker) {}

    fn loaded(&mut self, now: Now, coordinator_epoch: LeaderEpoch, _topics: &Topics) -> Effects {
        self.coordinator_epoch = coordinator_epoch;
        self.timeouts = TransactionTimeouts::default();
        self.next_expiry = Some(now.elapsed + self.expiry_interval());
        self.unmarked_partitions.clear();
        self.early_additions.clear();
        self.connections.clear();
        let mut effects = Effects::default();
        for (id, transaction) in &self.transactions {
            match transaction.state {
                TransactionState::Ongoing => {
                    self.timeouts.set(id, now.elapsed + remaining_timeout(transaction, now.earliest()))
                }
                TransactionState::Prepare(result) => {
                    reach::mark(Mark::LoadedWhilePrepared);
                    effects.actions.extend(self.write_markers_action(id, transaction, result));
                    self.unmarked_partitions.insert(id.clone(), transaction.partitions.clone());
                }
                TransactionState::Empty | TransactionState::Complete(_) => {}
            }
        }
        effects
    }

    fn handle(&mut self, now: Now, request_id: RequestId, request: Request) -> Effects {
        let mut effects = Effects::default();
        if let Request::AddPartitions { transactional_id, producer, connection: Some(connection), .. } = &request
            && self.state_of(transactional_id, *producer).is_some()
        {
            self.connections.entry(transactional_id.clone()).or_default().on_partitions_added(*connection);
        }
        let request = match request {
            Request::AddPartitions { transactional_id, producer, partitions, verify_only: false, .. }
                if self.is_early_addition(&transactional_id, producer) =>
            {
                let until = now.elapsed + EARLY_ADDITION_WAIT_MAX;
                self.early_additions.entry(transactional_id).or_default().push(EarlyAddition {
                    request_id,
                    partitions,
                    until,
                });
                return effects;
            }
            other => other,
        };
        let reply = match self.decide(now, request) {
            Ok(Decision::Reply(response)) => Ok(response),
            Ok(Decision::Write(id, next, reply)) => {
                let mut records = vec![self.transition_to(now, &id, &next, &mut effects.actions)];
                if next.is_idle() {
                    records.extend(self.begin_with_early_additions(now, &id, &next, &mut effects));
                }
                effects.write = non_empty_write(records);
                reply
            }
            Err(error) => Err(error),
        };
        effects.replies.push((request_id, reply));
        effects
    }

    fn growth<'a>(&self, request: &'a Request) -> Option<Growth<'a>> {
        match request {
            Request::InitProducerId { transactional_id: id, .. } if !self.transactions.contains_key(id) => {
                let free = self.config.ids_max.saturating_sub(self.transactions.len());
                let new = Some(NewId { free, setting: "limits.transactional_ids_per_coordinator_max" });
                Some(Growth { id: id.as_str(), bytes: estimate_bytes(id, 0), new })
            }
            Request::AddPartitions { transactional_id: id, partitions, verify_only: false, .. } => {
                let known = &self.transactions.get(id)?.partitions;
                let added = partitions.iter().filter(|tp| !known.contains(tp)).count();
                let bytes = estimate_bytes(id, known.len() + added) - estimate_bytes(id, known.len());
                (bytes > 0).then_some(Growth { id: id.as_str(), bytes, new: None })
            }
            _ => None,
        }
    }

    fn creators(&mut self) -> Option<&mut Creators> {
        Some(&mut self.creators)
    }

    fn next_timer(&self) -> Option<Duration> {
        let additions = self.early_additions.values().flatten().map(|addition| addition.until);
        self.timeouts.next().into_iter().chain(self.next_expiry).chain(additions).min()
    }

    fn on_time(&mut self, now: Now) -> Effects {
        let mut effects = Effects::default();
        self.reject_overdue_additions(now, &mut effects);
        let mut records = Vec::new();
        let due: Vec<_> = self.timeouts.due(now.elapsed).take(TIMER_RECORDS_MAX).cloned().collect();
        for id in due {
            let Some(transaction) = self.transactions.get(&id) else {
                self.timeouts.clear(&id);
                continue;
            };
            reach::mark(Mark::TransactionTimedOut);
            let aborted = transaction.after_end(EndReason::TimedOut, now.wall);
            records.push(self.transition_to(now, &id, &aborted, &mut effects.actions));
        }
        records.extend(self.expire_idle_ids(now));
        effects.write = non_empty_write(records);
        effects
    }

    fn on_topics(&mut self, _now: Now, _topics: &Topics) -> Effects {
        Effects::default()
    }
}

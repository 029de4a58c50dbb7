//! Transactions: records in any partitions, and consumed offsets, take effect together or not at all (KIP-98, KIP-890).
//!
//! Each transaction has a producer epoch of its own (T34). When the coordinator ends a transaction, its response has
//! the epoch of the next one. So brokers reject what arrives late from an earlier transaction, and each transaction
//! numbers its batches from 0.
//!
//! Example, with producer id 7:
//! 1. The first transaction has epoch 3. The producer sends a batch, but the request is delayed on its way. The
//!    connection breaks, so the producer sends the batch again, and this time it arrives.
//! 2. The producer commits. The coordinator writes a commit marker with epoch 4 to the partition, and responds with
//!    epoch 4.
//! 3. The second transaction sends its batches with epoch 4.
//! 4. The delayed request arrives with epoch 3. The leader has seen epoch 4, and rejects it. Otherwise the batch would
//!    become part of the second transaction.

use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use highwater_proto::v1;
use highwater_types::{ErrorCode, Outcome, ProducerEpoch, ProducerId};
use tokio::time::Instant;
use v1::coordinator_client::CoordinatorClient;

use crate::client::ClientInner;
use crate::consumer::{GroupMetadata, OffsetToCommit, group};
use crate::coordinator::Coordinator;
use crate::deadline::from_now;
use crate::producer::sequences::ProducerSession;
use crate::producer::shared::ProducerShared;
use crate::producer::{Acks, Delivery, Producer, ProducerConfig, ProducerRecord};
use crate::setters::setters;
use crate::{AdminError, CommitError, InvalidSetting, ProduceError, TransactionError};

/// Settings of a transactional producer.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TransactionalConfig {
    /// Identifies the producer over its restarts. Only one producer can use an id at a time: a new producer with the
    /// same id fences the previous one, and aborts the transaction that it left open.
    pub transactional_id: String,
    /// The time for which a transaction may be open. The coordinator then aborts it. The brokers reject a time above
    /// their `transaction.max.timeout.ms`.
    pub timeout: Duration,
    /// Settings for sending the records. They need `acks: All`, with idempotence.
    pub producer: ProducerConfig,
}

setters!(TransactionalConfig { transactional_id: String, timeout: Duration, producer: ProducerConfig });

impl TransactionalConfig {
    /// Creates the default settings: a transaction may be open for one minute.
    pub fn new(transactional_id: impl Into<String>) -> Self {
        Self {
            transactional_id: transactional_id.into(),
            timeout: Duration::from_secs(60),
            producer: ProducerConfig::default(),
        }
    }

    fn check(&self) -> Result<(), InvalidSetting> {
        self.producer.check()?;
        let rejected = |setting, value: String, allowed| Err(InvalidSetting { setting, value, allowed });
        if self.producer.acks != Acks::All || self.producer.idempotence == Some(false) {
            let value = format!("acks={}, idempotence={:?}", self.producer.acks, self.producer.idempotence);
            return rejected("producer", value, "a transaction needs acks=all and idempotence");
        }
        if let Err(error) = highwater_types::TransactionalId::new(&self.transactional_id) {
            let value = format!("{:?} ({error})", self.transactional_id);
            return rejected("transactional_id", value, "1 to 1024 bytes");
        }
        if self.timeout < Duration::from_millis(1) || self.timeout.as_millis() > u128::from(u32::MAX) {
            return rejected("timeout", format!("{:?}", self.timeout), "1 ms to 49 days");
        }
        Ok(())
    }
}

/// Sends records in transactions.
///
/// A `read_committed` consumer sees all records of a transaction or none of them, in whatever partitions they are. The
/// offsets of consumed records can be part of the transaction too. So an application that consumes, transforms and
/// produces records can process each input exactly once: it commits its offsets in the transaction, and its readers
/// read committed records only.
///
/// A producer has one transaction at a time, and a transactional id has one producer. After a [fatal
/// error](TransactionError::is_fatal), create a new producer with the same id. It fences this one, and aborts what it
/// left open.
///
/// # Cancel safety
///
/// All methods are cancel safe. A cancelled [`begin`](Self::begin) begins no transaction, and the next call continues
/// to end the previous one.
pub struct TransactionalProducer {
    core: Arc<TransactionCore>,
}

/// An open transaction. End it with [`commit`](Self::commit) or [`abort`](Self::abort).
///
/// A transaction that is dropped is aborted in the background, if the tokio runtime lives. Otherwise it is aborted by
/// the next [`begin`](TransactionalProducer::begin), by the next producer with this id, or by the coordinator when the
/// transaction times out. Until then, `read_committed` consumers of its partitions wait.
#[must_use = "a transaction that is dropped is aborted"]
pub struct Transaction<'a> {
    core: &'a Arc<TransactionCore>,
    /// See [`TransactionState::number`].
    number: u64,
    /// True once `commit` or `abort` has run to its end.
    ended: bool,
}

struct TransactionCore {
    producer: Producer,
    config: TransactionalConfig,
    client: Arc<ClientInner>,
    coordinator: Coordinator,
    /// The coordinators of the groups whose offsets were committed in transactions.
    groups: Mutex<BTreeMap<String, Arc<Coordinator>>>,
    state: tokio::sync::Mutex<TransactionState>,
    /// True if a record or an offset was sent in the open transaction, so that a coordinator may know of it.
    may_be_known: AtomicBool,
}

/// The producer's session, and the progress of its transaction.
struct TransactionState {
    session: ProducerSession,
    phase: Phase,
    /// The number of the transaction that `phase` is about. It grows with each `begin`, so that the cleanup of a
    /// dropped transaction can't end a later one.
    number: u64,
}

#[derive(Clone)]
enum Phase {
    /// No transaction is open.
    Ready,
    /// A transaction is open.
    Open,
    /// The coordinator was asked to commit or abort, and has not responded.
    Ending { commit: bool },
    /// This producer can't be used any more.
    Failed(TransactionError),
}

impl TransactionalProducer {
    pub(crate) async fn new(client: Arc<ClientInner>, config: TransactionalConfig) -> Result<Self, TransactionError> {
        config.check().map_err(TransactionError::Setting)?;
        let coordinator = Coordinator::for_transactional_id(&client, &config.transactional_id);
        let session = get_first_session(&client, &coordinator, &config).await?;
        let shared = ProducerShared::new(Arc::clone(&client), config.producer.clone(), config.transactional_id.clone());
        let producer = Producer::start(shared);
        producer.shared().lock().begin_session(session);
        let state = tokio::sync::Mutex::new(TransactionState { session, phase: Phase::Ready, number: 0 });
        let groups = Mutex::default();
        let may_be_known = AtomicBool::new(false);
        Ok(Self {
            core: Arc::new(TransactionCore { producer, config, client, coordinator, groups, state, may_be_known }),
        })
    }

    /// Begins a transaction.
    ///
    /// If the end of the previous transaction is not certain, that is settled first: a commit whose response was lost
    /// is sent again, and a transaction that was dropped is aborted.
    pub async fn begin(&mut self) -> Result<Transaction<'_>, TransactionError> {
        let mut state = self.core.state.lock().await;
        self.core.end_previous(&mut state).await?;
        state.phase = Phase::Open;
        state.number += 1;
        self.core.may_be_known.store(false, Ordering::Relaxed);
        Ok(Transaction { core: &self.core, number: state.number, ended: false })
    }

    /// Aborts a transaction that was left open, and ends the connections.
    pub async fn close(self) -> Result<(), TransactionError> {
        let mut state = self.core.state.lock().await;
        let settled = self.core.end_previous(&mut state).await;
        // No record is left that could fail.
        let _ = self.core.producer.close().await;
        settled
    }
}

impl Transaction<'_> {
    /// Sends a record as part of the transaction, like [`Producer::send`]. If the record fails, now or later, the
    /// transaction can only be aborted.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The record of a cancelled call is not part of the transaction.
    pub async fn send(&self, record: ProducerRecord) -> Result<Delivery, ProduceError> {
        self.core.may_be_known.store(true, Ordering::Relaxed);
        let sent = self.core.producer.send(record).await;
        if let Err(error) = &sent {
            self.core.producer.shared().make_abort_only(error.code, &error.message);
        }
        sent
    }

    /// Sends records as part of the transaction, like [`Producer::send_without_waiting`].
    #[doc(hidden)]
    pub fn send_without_waiting(&self, records: &mut VecDeque<ProducerRecord>) -> Vec<Result<Delivery, ProduceError>> {
        self.core.may_be_known.store(true, Ordering::Relaxed);
        let sent = self.core.producer.send_without_waiting(records);
        if let Some(error) = sent.iter().find_map(|sent| sent.as_ref().err()) {
            self.core.producer.shared().make_abort_only(error.code, &error.message);
        }
        sent
    }

    /// Adds a group's offsets to the transaction: they are committed if and when the transaction is.
    ///
    /// `group` says which member commits. If the partitions have gone to another member since, this fails, and the
    /// transaction can only be aborted (KIP-447).
    ///
    /// # Cancel safety
    ///
    /// A cancelled call may or may not have added the offsets, so the transaction can then only be aborted.
    pub async fn send_offsets(
        &self,
        offsets: &[OffsetToCommit],
        group: &GroupMetadata,
    ) -> Result<(), TransactionError> {
        if offsets.is_empty() {
            return Ok(());
        }
        self.core.may_be_known.store(true, Ordering::Relaxed);
        let if_cancelled = AbortOnlyOnDrop(self.core.producer.shared());
        let sent = self.core.send_offsets(offsets, group).await;
        std::mem::forget(if_cancelled);
        if let Err(error) = &sent {
            let code = error.code();
            self.core
                .producer
                .shared()
                .make_abort_only(code, &format!("the offsets were not added to the transaction: {error}"));
        }
        sent
    }

    /// Waits until every record is acknowledged, and commits the transaction.
    ///
    /// After `Ok`, the transaction is committed for good. Consumers see its records a moment later, when the
    /// transaction's markers have reached their partitions.
    ///
    /// If a record or an offset failed, the transaction is aborted instead, and the error is
    /// [`TransactionError::Aborted`]. After [`TransactionError::Unavailable`] the outcome is unknown: the next
    /// [`begin`](TransactionalProducer::begin) sends the commit again first.
    ///
    /// # Cancel safety
    ///
    /// If the call is cancelled, the transaction ends in the background, atomically and with an unknown outcome. It is
    /// aborted if the call still waited for records. Otherwise the commit continues.
    pub async fn commit(mut self) -> Result<(), TransactionError> {
        let result = self.core.commit(&mut *self.core.state.lock().await).await;
        self.ended = true;
        result
    }

    /// Aborts the transaction. Records that are not sent yet fail with [`ErrorCode::TransactionAbortable`]. Records
    /// that were sent are never shown to `read_committed` consumers. The transaction's offsets are not committed.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The abort continues in the background.
    pub async fn abort(mut self) -> Result<(), TransactionError> {
        let result = self.core.abort(&mut *self.core.state.lock().await).await;
        self.ended = true;
        result
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        if self.ended {
            return;
        }
        // If there is no runtime, the next `begin` ends the transaction.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let core = Arc::clone(self.core);
            let number = self.number;
            runtime.spawn(async move {
                let mut state = core.state.lock().await;
                if state.number == number
                    && let Err(error) = core.end_previous(&mut state).await
                {
                    tracing::warn!(id = core.config.transactional_id, %error,
                        "could not end a dropped transaction yet; the next one begins with that");
                }
            });
        }
    }
}

/// Makes the transaction abort-only if a call that adds offsets is cancelled.
struct AbortOnlyOnDrop<'a>(&'a ProducerShared);

impl Drop for AbortOnlyOnDrop<'_> {
    fn drop(&mut self) {
        let why = "`send_offsets` was cancelled, so its offsets may be missing";
        self.0.make_abort_only(ErrorCode::TransactionAbortable, why);
    }
}

impl TransactionCore {
    fn deadline(&self) -> Instant {
        from_now(self.client.request_timeout)
    }

    /// Ends the previous transaction, if its end is not certain yet.
    async fn end_previous(&self, state: &mut TransactionState) -> Result<(), TransactionError> {
        match state.phase.clone() {
            Phase::Ready => Ok(()),
            Phase::Open => self.abort(state).await,
            Phase::Ending { commit } => self.end_transaction(state, commit).await,
            Phase::Failed(error) => Err(error),
        }
    }

    /// Waits until all records are settled. Returns the first failure, if any.
    async fn flush(&self) -> Result<(), ProduceError> {
        self.producer.wait_until_settled().await;
        self.producer.shared().lock().abort_reason().map_or(Ok(()), Err)
    }

    /// Waits for all records, and commits the transaction. Aborts it if a record or an offset has failed.
    async fn commit(&self, state: &mut TransactionState) -> Result<(), TransactionError> {
        let Err(cause) = self.flush().await else { return self.end_transaction(state, true).await };
        self.abort(state).await?;
        Err(TransactionError::Aborted { transactional_id: self.config.transactional_id.clone(), cause })
    }

    /// Fails the queued records, waits for those in flight, and aborts the transaction.
    async fn abort(&self, state: &mut TransactionState) -> Result<(), TransactionError> {
        self.producer.shared().make_abort_only(ErrorCode::TransactionAbortable, "the transaction was aborted");
        // The records of an aborted transaction are expected to fail.
        let _ = self.flush().await;
        self.end_transaction(state, false).await
    }

    /// Tells the coordinator to commit or abort. All records must be settled.
    ///
    /// The request is repeated until it gets a response. That is safe: once the coordinator has decided, it gives the
    /// same response each time. The coordinator is not asked at all if it can't know of the transaction.
    async fn end_transaction(&self, state: &mut TransactionState, commit: bool) -> Result<(), TransactionError> {
        let is_asked = matches!(state.phase, Phase::Ending { .. });
        if !is_asked && !self.may_be_known.load(Ordering::Relaxed) {
            self.prepare_next(state, state.session);
            return Ok(());
        }
        state.phase = Phase::Ending { commit };
        let request = v1::EndTransactionRequest {
            transactional_id: self.config.transactional_id.clone(),
            producer_id: state.session.id.get(),
            producer_epoch: state.session.epoch.get().into(),
            commit,
        };
        let what = if commit { "commit the transaction" } else { "abort the transaction" };
        let send = |mut client: CoordinatorClient<_>| {
            let request = request.clone();
            async move { client.end_transaction(request).await }
        };
        let response = self.coordinator.call(what, self.deadline(), |_| true, send).await;
        let response = response.and_then(|response| parse_session(what, response.producer_id, response.producer_epoch));
        match response {
            Ok(next) => {
                self.prepare_next(state, next);
                Ok(())
            }
            Err(error) => {
                let outcome = error.outcome;
                let transactional_id = self.config.transactional_id.clone();
                let unknown = TransactionError::Unavailable {
                    transactional_id: transactional_id.clone(),
                    code: error.code,
                    message: error.to_string(),
                };
                let error = TransactionError::from_admin(&transactional_id, error);
                if !matches!(error, TransactionError::Unavailable { .. }) {
                    state.phase = Phase::Failed(error.clone());
                }
                // An earlier attempt may have ended the transaction, although the last one was rejected, for example
                // because another producer has taken over. The caller must not conclude that the transaction ended the
                // other way.
                Err(if outcome == Outcome::Unknown { unknown } else { error })
            }
        }
    }

    /// Allows for the next transaction, in the session `next`.
    fn prepare_next(&self, state: &mut TransactionState, next: ProducerSession) {
        // The epoch is the same if the coordinator was not asked: sequence numbers then go on.
        let shared = self.producer.shared();
        if next == state.session {
            shared.lock().clear_abort_reason()
        } else {
            shared.lock().begin_session(next)
        }
        state.session = next;
        state.phase = Phase::Ready;
    }

    async fn send_offsets(&self, offsets: &[OffsetToCommit], group: &GroupMetadata) -> Result<(), TransactionError> {
        let rejected = |source: CommitError| TransactionError::Offsets {
            transactional_id: self.config.transactional_id.clone(),
            source,
        };
        let session = self.state.lock().await.session;
        let request = v1::CommitOffsetsInTransactionRequest {
            transactional_id: self.config.transactional_id.clone(),
            producer_id: session.id.get(),
            producer_epoch: session.epoch.get().into(),
            group_id: group.group_id.clone(),
            member_id: group.member_id.clone(),
            member_epoch: group.member_epoch.get(),
            instance_id: group.instance_id.clone().unwrap_or_default(),
            offsets: group::offsets::to_wire(offsets),
            ..Default::default()
        };
        let coordinator = {
            let mut groups = self.groups.lock();
            let of_group = || Arc::new(Coordinator::for_group(&self.client, &group.group_id));
            Arc::clone(groups.entry(group.group_id.clone()).or_insert_with(of_group))
        };
        let send = |mut client: CoordinatorClient<_>| {
            let request = request.clone();
            async move {
                let response = client.commit_offsets_in_transaction(request).await?;
                group::offsets::fail_if_retriable(&self.client, response, |response| &mut response.partitions)
            }
        };
        // `group` has the member epoch of one moment: if it is stale, it stays so, and a retry can't help.
        let may_retry = |error: &AdminError| error.code != ErrorCode::StaleMemberEpoch;
        let response = coordinator.call("add offsets to the transaction", self.deadline(), may_retry, send).await;
        match response {
            Ok(response) => group::offsets::first_rejection(&group.group_id, &response.partitions).map_err(rejected),
            Err(error) if is_fencing(error.code) => {
                Err(TransactionError::from_admin(&self.config.transactional_id, error))
            }
            Err(error) => Err(rejected(CommitError::from_admin(&group.group_id, error))),
        }
    }
}

/// Gets the producer id and epoch from the coordinator. This fences the previous producer with the same transactional
/// id.
async fn get_first_session(
    client: &Arc<ClientInner>,
    coordinator: &Coordinator,
    config: &TransactionalConfig,
) -> Result<ProducerSession, TransactionError> {
    let request = v1::InitProducerIdRequest {
        transactional_id: config.transactional_id.clone(),
        // `TransactionalConfig::check` has made sure that this fits.
        transaction_timeout_ms: config.timeout.as_millis() as u32,
        producer_id: ProducerId::NONE.get(),
        producer_epoch: ProducerEpoch::NONE.get().into(),
    };
    let send = |mut client: CoordinatorClient<_>| {
        let request = request.clone();
        async move { client.init_producer_id(request).await }
    };
    let what = "get the producer id of the transactional id";
    let response = coordinator.call(what, from_now(client.request_timeout), |_| true, send).await;
    let response = response.and_then(|response| parse_session(what, response.producer_id, response.producer_epoch));
    response.map_err(|error| TransactionError::from_admin(&config.transactional_id, error))
}

fn parse_session(what: &str, id: i64, epoch: i32) -> Result<ProducerSession, AdminError> {
    let none = || AdminError::new(what, ErrorCode::Internal, "the coordinator's response has no producer id");
    ProducerSession::from_wire(id, epoch).ok_or_else(none)
}

/// Returns whether this error code means that another producer has taken over, or that the coordinator has ended this
/// producer's transaction.
pub(crate) fn is_fencing(code: ErrorCode) -> bool {
    use ErrorCode::{InvalidProducerEpoch, InvalidProducerIdMapping, ProducerFenced};
    matches!(code, ProducerFenced | InvalidProducerEpoch | InvalidProducerIdMapping)
}

impl ProducerShared {
    /// Makes the transaction abort-only. Queued records fail now, and those in flight are not sent again.
    pub fn make_abort_only(&self, code: ErrorCode, why: &str) {
        let settled = {
            let mut accumulator = self.lock();
            let mut error = ProduceError::new("", code, why);
            error.outcome = Outcome::NotApplied;
            accumulator.note_abort_reason(&error);
            accumulator.take_queued_if_abort_only()
        };
        self.settle(settled);
    }
}

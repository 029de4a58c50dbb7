//! A model of the producers of librdkafka and of the Java client, with idempotence and `acks=all`.
//!
//! The decisions are pure:
//! - `accumulator` and `partition` decide which batches are sent with which sequence numbers.
//! - `produce_rules` has each client's reaction to the errors of Produce, and `coordinator_rules` to those of
//!   coordinators.
//! - `leaders` decides which metadata and leader hints are believed.
//!
//! `sender` and `transactions` send the requests. [`workloads`] has applications that use a [`Producer`].

mod accumulator;
mod config;
mod coordinator;
mod coordinator_rules;
mod leaders;
mod partition;
mod produce_rules;
mod sender;
mod transactions;
pub mod workloads;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_env::Env;
use highwater_types::Offset;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use self::accumulator::Accumulator;
pub use self::config::ProducerConfig;
use self::coordinator::Coordinators;
use self::transactions::TransactionState;
pub use self::transactions::{GroupMetadata, OffsetToCommit};
use super::{Context, StockCluster};
use crate::history::{Event, History, PartitionName, RecordId};

/// A record to send. The application chooses its partition.
#[derive(Debug, Clone)]
pub struct Record {
    pub partition: PartitionName,
    pub key: Option<Bytes>,
    /// `None`: a tombstone.
    pub value: Option<Bytes>,
    pub headers: Vec<(String, Bytes)>,
}

impl Record {
    /// A record without a key or headers.
    pub fn new(partition: PartitionName, value: Bytes) -> Self {
        Self { partition, key: None, value: Some(value), headers: Vec::new() }
    }
}

/// What the application is told about a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The record is stored. It has no offset if a later batch or DUPLICATE_SEQUENCE_NUMBER has acknowledged it.
    Delivered(Option<Offset>),
    /// The record has failed for this reason, and no attempt can have stored it.
    NotPersisted(String),
    /// The record has failed for this reason, and may be stored, now or later.
    PossiblyPersisted(String),
}

/// The delivery report of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    pub outcome: Outcome,
    /// True if the client gave up another record, and therefore sent this one with a second sequence number although it
    /// may have been stored with the first. No broker can recognize that duplicate.
    pub was_renumbered: bool,
}

impl Delivery {
    /// Records the report of the record `id`. `partition` has the name that the topic has in the history.
    pub fn record(self, history: &History, id: RecordId, partition: PartitionName) {
        if self.was_renumbered {
            history.record(Event::Renumbered { id });
        }
        history.record(match self.outcome {
            Outcome::Delivered(Some(offset)) => Event::Acknowledged { id, partition, offset },
            Outcome::Delivered(None) => Event::AcknowledgedWithoutOffset { id, partition },
            Outcome::NotPersisted(why) => Event::Rejected { id, why },
            Outcome::PossiblyPersisted(why) => Event::Unknown { id, why },
        });
    }
}

/// Why a call of a producer has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProducerError {
    /// The transaction must be aborted. The producer can then begin another one.
    #[error("the transaction must be aborted: {0}")]
    Abortable(String),
    /// The coordinator or a partition knows a newer epoch. The producer must be replaced.
    #[error("the producer is fenced: {0}")]
    Fenced(String),
    /// The producer must be replaced.
    #[error("fatal error: {0}")]
    Fatal(String),
    /// The call did not end within [`ProducerConfig::call_timeout`], and may still take effect.
    /// [`Producer::init_transactions`] can be called again. After any other call the producer must be replaced.
    #[error("{0} timed out")]
    Timeout(&'static str),
}

impl ProducerError {
    /// Returns whether the producer can go on after an abort.
    pub fn is_abortable(&self) -> bool {
        matches!(self, Self::Abortable(_))
    }
}

type Callback = Box<dyn FnOnce(Delivery) + Send>;

struct State {
    accumulator: Accumulator,
    transaction: TransactionState,
    /// The callbacks of the records that have no report yet, by the records' numbers.
    callbacks: BTreeMap<u64, Callback>,
    /// A request to a coordinator has timed out. Both clients then refresh their metadata, so their next batch does not
    /// wait for the same broker.
    has_lost_broker: bool,
}

/// What the application's handle and the sender's task share.
struct Shared {
    config: ProducerConfig,
    env: Env,
    cluster: StockCluster,
    coordinators: Coordinators,
    created: Instant,
    state: Mutex<State>,
    wake_sender: Notify,
    changed: watch::Sender<()>,
}

impl Shared {
    /// The time since the producer was created.
    fn now(&self) -> Duration {
        self.created.elapsed()
    }

    /// Changes the state, and delivers the reports that follow from the change.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        for (number, delivery) in state.accumulator.take_reports() {
            state.callbacks.remove(&number).expect("each record is reported once")(delivery);
        }
        self.changed.send_replace(());
        result
    }

    /// Like [`Self::update`], for a change that the sender has to act on.
    fn update_and_wake<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = self.update(change);
        self.wake_sender.notify_one();
        result
    }

    async fn wait_until(&self, is_reached: impl Fn(&State) -> bool) {
        let mut changed = self.changed.subscribe();
        while !is_reached(&self.state.lock()) {
            changed.changed().await.expect("this struct has the sender");
        }
    }
}

/// A producer, for one application task. Dropping it is like killing its process: it sends nothing more, and its
/// records without a report are reported as failed.
pub struct Producer {
    shared: Arc<Shared>,
    sender: AbortHandle,
}

impl Producer {
    /// Starts a producer with connections of its own. `name` is part of its client id.
    pub fn start(context: &Context, name: &str, config: ProducerConfig) -> Self {
        let mut connections = context.config(config.flavor, name);
        connections.request_timeout = config.socket_timeout();
        connections.connect_timeout = connections.connect_timeout.min(connections.request_timeout);
        let state = State {
            accumulator: Accumulator::new(config.clone()),
            transaction: TransactionState::default(),
            callbacks: BTreeMap::new(),
            has_lost_broker: false,
        };
        let shared = Arc::new(Shared {
            cluster: context.stock_cluster(config.flavor, connections),
            config,
            env: context.env.clone(),
            coordinators: Coordinators::default(),
            created: Instant::now(),
            state: Mutex::new(state),
            wake_sender: Notify::new(),
            changed: watch::Sender::new(()),
        });
        let sender = tokio::spawn(sender::run(Arc::clone(&shared))).abort_handle();
        Self { shared, sender }
    }

    /// Queues a record whose report nobody needs, as in a transaction, whose end tells what became of it.
    pub fn send(&self, record: Record) {
        self.send_with(record, drop);
    }

    /// Queues a record. `report` is called exactly once, and immediately if the producer has an error. It must not call
    /// the producer.
    ///
    /// # Panics
    /// If the producer is transactional, and has neither an open transaction nor an error.
    pub fn send_with(&self, record: Record, report: impl FnOnce(Delivery) + Send + 'static) {
        let shared = &self.shared;
        shared.update_and_wake(|state| {
            let may_send = shared.config.transactional_id.is_none() || state.transaction.is_open();
            assert!(may_send || state.accumulator.error().is_some(), "a record is sent outside of a transaction");
            let number = state.accumulator.append(record, shared.env.clock.now_ms(), shared.now());
            state.callbacks.insert(number, Box::new(report));
        });
    }

    /// Sends all records without lingering, and waits for their reports. The delivery timeout bounds the wait.
    pub async fn flush(&self) {
        self.shared.update_and_wake(|state| state.accumulator.close_batches());
        self.shared.wait_until(|state| state.callbacks.is_empty()).await;
    }

    /// The number of records without a report.
    pub fn unreported(&self) -> usize {
        self.shared.state.lock().callbacks.len()
    }

    /// The error that the next call would return.
    pub fn error(&self) -> Option<ProducerError> {
        self.shared.state.lock().accumulator.error().cloned()
    }

    /// Records [`Event::Fatal`] if the producer has a fatal error that the application did not cause. `topic`: the
    /// topic that it writes to, by its name in the history.
    ///
    /// Being fenced is the application's doing if its transaction was open for the transaction timeout, or if one of
    /// its InitProducerId requests had no response and may have arrived late. It also is if another producer has the
    /// same transactional id. Only the caller knows that, and must not call this function then.
    pub fn record_fatal_error(&self, history: &History, client: &str, topic: &Arc<str>) {
        let state = self.shared.state.lock();
        let is_unprovoked = match state.accumulator.error() {
            Some(ProducerError::Fatal(_) | ProducerError::Fenced(_)) if state.transaction.has_expired(&self.shared) => {
                false
            }
            Some(ProducerError::Fatal(why)) => !(why.starts_with("Abort") && state.transaction.may_be_unknown()),
            Some(ProducerError::Fenced(_)) => !state.transaction.has_unconfirmed_init,
            Some(ProducerError::Abortable(_) | ProducerError::Timeout(_)) | None => false,
        };
        if let Some(error) = state.accumulator.error().filter(|_| is_unprovoked) {
            history.record(Event::Fatal {
                client: format!("{client} ({})", self.shared.config.flavor),
                topic: Arc::clone(topic),
                transactional: self.shared.config.transactional_id.is_some(),
                why: error.to_string(),
            });
        }
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.sender.abort();
        self.shared.update(|state| state.accumulator.fail(ProducerError::Fatal("the producer is closed".to_owned())));
    }
}

//! Stores a subscriber's output and its offsets in one transaction (P4).
//!
//! The group's coordinator fences a member that has lost its partitions, by its member epoch (KIP-447). The next owner
//! gets the offsets only after the transaction has ended. So it reads exactly the records whose output is not stored.
//!
//! Once a stream has had a transaction, all its commits are transactions. A plain commit that arrives late could move
//! the group back over records whose output is stored.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use highwater_client::{
    ErrorCode, GroupCommitter, GroupMetadata, OffsetToCommit, TopicId, TransactionError, TransactionalProducer,
};
use highwater_proto::v1;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::caller::Caller;
use crate::error::IntoError as _;
use crate::session_memory::SessionCharge;
use crate::state::GatewayState;
use crate::subscribe::session::lost_partitions;
use crate::transaction;

/// A transaction is repeated so often if the member's epoch changes during it, as it does with each rebalance.
const ATTEMPTS_MAX: u32 = 10;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(20);

/// The transactions of one stream.
pub(super) struct Transactions {
    state: Arc<GatewayState>,
    caller: Caller,
    /// The last part of the transactional id. A stream that resumes another one inherits it.
    name: String,
    is_enabled: AtomicBool,
    producer: tokio::sync::Mutex<Option<TransactionalProducer>>,
    memory: SessionCharge,
    /// The number of partitions of each topic that the producer may have a queue for.
    partitions: Mutex<BTreeMap<TopicId, usize>>,
}

impl Transactions {
    pub fn new(state: Arc<GatewayState>, caller: Caller, inherited: Option<&str>, member_id: &str) -> Self {
        let name = inherited.unwrap_or(member_id).to_owned();
        let (is_enabled, memory) = (inherited.is_some().into(), state.sessions.empty_charge(caller.share_owner()));
        Self { state, caller, name, is_enabled, producer: Default::default(), memory, partitions: Mutex::default() }
    }

    /// Returns the name that the next stream inherits, if this one has transactions.
    pub fn name(&self) -> Option<&str> {
        self.is_enabled().then_some(&self.name)
    }

    pub fn enable(&self) {
        self.is_enabled.store(true, Relaxed);
    }

    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Relaxed)
    }

    /// Aborts a transaction that the previous stream has left open. The group would otherwise wait for its timeout.
    pub async fn fence_predecessor(&self) {
        if self.is_enabled() {
            *self.producer.lock().await = Box::pin(self.open_producer()).await.ok();
        }
    }

    async fn open_producer(&self) -> Result<TransactionalProducer, v1::Error> {
        // A colon is in no topic's name, so no publisher has this transactional id.
        let id = transaction::id_of(&self.caller.publisher_name("subscriber"), &format!(":{}", self.name));
        transaction::open_producer(&self.state, &self.caller, id).await
    }

    /// Stores `output` and commits `offsets`. The error says whether both may have taken effect.
    pub async fn commit(
        &self,
        member: &GroupCommitter,
        offsets: &[OffsetToCommit],
        output: &[v1::TopicRecords],
    ) -> Result<(), v1::Error> {
        let not_stored = |error: v1::Error| v1::Error { outcome_unknown: false, ..error };
        for output in output {
            self.caller.auto_create_topic(&output.topic).await;
            let topic = self.state.find_topic(&output.topic).await?;
            self.partitions.lock().insert(topic.id, topic.partitions.len());
        }
        let partitions = self.partitions.lock().values().sum();
        self.memory.cover_producer(partitions, output.iter().map(|output| output.records.len()).sum())?;
        let mut kept = self.producer.lock().await;
        // After a failure or a cancellation, the next producer ends what this one has left open.
        let mut producer = match kept.take() {
            Some(producer) => producer,
            None => self.open_producer().await.map_err(not_stored)?,
        };
        for attempt in 1..=ATTEMPTS_MAX {
            let Some(group) = member.metadata_unless_lost() else { break };
            match self.transact(&mut producer, &group, offsets, output).await {
                Ok(()) => {
                    *kept = Some(producer);
                    return Ok(());
                }
                Err(error) if error.error_code() == ErrorCode::StaleMemberEpoch => sleep(ATTEMPT_PAUSE * attempt).await,
                Err(error) if error.error_code() == ErrorCode::UnknownMemberId => break,
                Err(error) => return Err(error),
            }
        }
        Err(lost_partitions())
    }

    async fn transact(
        &self,
        producer: &mut TransactionalProducer,
        group: &GroupMetadata,
        offsets: &[OffsetToCommit],
        output: &[v1::TopicRecords],
    ) -> Result<(), v1::Error> {
        let not_stored = |error: TransactionError| v1::Error { outcome_unknown: false, ..error.into_error() };
        let transaction = producer.begin().await.map_err(not_stored)?;
        let sent = async {
            for v1::TopicRecords { topic, records } in output {
                // The commit waits for the records, and reports their failures.
                let sent = transaction::send(&transaction, topic, records).await;
                sent.map_err(transaction::aborted).inspect_err(|error| self.caller.note_error(topic, error))?;
            }
            transaction.send_offsets(offsets, group).await.map_err(not_stored)
        };
        if let Err(error) = sent.await {
            // If the abort fails, the coordinator aborts the transaction at its timeout.
            let _ = transaction.abort().await;
            return Err(error);
        }
        transaction.commit().await.map_err(|error| match error {
            TransactionError::Aborted { cause, .. } => transaction::aborted(cause),
            other => other.into_error(),
        })
    }
}

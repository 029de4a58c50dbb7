//! The calls of a transactional producer.
//!
//! In version 1 of transactions, the producer adds each partition and group to the transaction before it writes there,
//! and keeps its epoch. In version 2 (KIP-890), the writes themselves add them, and each end yields a new epoch.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_kafka_client::text;
use highwater_types::Offset;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, EndTxnRequest, TopicName,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use tokio::time::{sleep, timeout};

use super::accumulator::BACKOFF;
use super::coordinator::Call;
use super::coordinator_rules::Step;
use super::leaders::index_of;
use super::partition::Identity;
use super::{Producer, ProducerError, Shared};
use crate::history::{PartitionName, ReportedResult};
use crate::kafka::Flavor;

/// The last version of AddPartitionsToTxn for clients.
const ADD_PARTITIONS_VERSION_MAX: i16 = 3;
/// The last version of EndTxn and of TxnOffsetCommit that belongs to version 1 of transactions.
const V1_VERSION_MAX: i16 = 4;

/// The membership of the consumer whose offsets a transaction commits (KIP-447).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMetadata {
    pub group: String,
    /// The generation in a classic group, or the member epoch. -1 for a consumer that is not a member.
    pub generation: i32,
    /// Empty for a consumer that is not a member.
    pub member_id: String,
    pub instance_id: Option<String>,
}

/// The position of a consumer in a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetToCommit {
    pub partition: PartitionName,
    /// The offset of the next record to read.
    pub offset: Offset,
    /// The leader epoch of the last record that was read, or -1.
    pub leader_epoch: i32,
}

#[derive(Debug, Default)]
pub struct TransactionState {
    /// When the open transaction began.
    began_at: Option<Duration>,
    /// True if the coordinator may know the open transaction. Otherwise both clients end it without a request.
    pub is_started: bool,
    /// True if the coordinator has accepted a partition or a group for the open transaction.
    is_confirmed: bool,
    /// True while AddPartitionsToTxn is in flight or waits for a retry.
    pub is_adding_partitions: bool,
    pub uses_v2: bool,
    /// True if an InitProducerId had no response. If it arrives late, it fences this producer.
    pub has_unconfirmed_init: bool,
}

impl TransactionState {
    pub fn is_open(&self) -> bool {
        self.began_at.is_some()
    }

    /// Returns whether the client ends a transaction that the coordinator may not know, which Kafka rejects too.
    pub(super) fn may_be_unknown(&self) -> bool {
        self.is_started && !self.is_confirmed && !self.uses_v2
    }

    /// Returns whether the coordinator may have aborted the open transaction because of its age.
    pub(super) fn has_expired(&self, shared: &Shared) -> bool {
        self.began_at.is_some_and(|began_at| shared.now() >= began_at + shared.config.transaction_timeout)
    }
}

impl Producer {
    /// Fences earlier producers with the transactional id, and ends their open transaction.
    ///
    /// # Panics
    /// Like all calls for transactions, if the producer has no transactional id.
    pub async fn init_transactions(&self) -> Result<(), ProducerError> {
        let shared = &self.shared;
        assert!(shared.config.transactional_id.is_some(), "the producer is not transactional");
        let init = async {
            shared.init_producer_id().await?;
            let coordinator = loop {
                match shared.coordinator(None).await {
                    Ok(connection) => break connection,
                    Err(_) => sleep(BACKOFF).await,
                }
            };
            let has_v2 = coordinator.finalized_feature("transaction.version") >= Some(2);
            shared.state.lock().transaction.uses_v2 = has_v2 && shared.config.knows_transaction_v2;
            Ok(())
        };
        timeout(shared.config.call_timeout, init).await.unwrap_or_else(|_| {
            shared.state.lock().transaction.has_unconfirmed_init = true;
            Err(ProducerError::Timeout("init_transactions"))
        })
    }

    /// Begins a transaction, without a request.
    ///
    /// # Panics
    /// If [`Self::init_transactions`] has not succeeded, or a transaction is open.
    pub fn begin(&self) -> Result<(), ProducerError> {
        self.check()?;
        let mut state = self.shared.state.lock();
        assert!(state.accumulator.identity().is_some(), "init_transactions has not succeeded");
        assert!(!state.transaction.is_open(), "a transaction is open");
        state.transaction.began_at = Some(self.shared.now());
        Ok(())
    }

    /// Makes the offsets a part of the open transaction. A member that the group has fenced gets
    /// [`ProducerError::Abortable`].
    pub async fn send_offsets_to_transaction(
        &self,
        offsets: &[OffsetToCommit],
        group: &GroupMetadata,
    ) -> Result<(), ProducerError> {
        self.check()?;
        if offsets.is_empty() {
            return Ok(());
        }
        self.limited("send_offsets_to_transaction", self.shared.send_offsets(offsets, group)).await
    }

    /// Waits for the reports of all records, and commits the open transaction.
    pub async fn commit(&self) -> Result<(), ProducerError> {
        let commit = async {
            self.flush().await;
            self.shared.wait_until(|state| !state.transaction.is_adding_partitions).await;
            self.check()?;
            self.shared.end_transaction(Step::Commit).await?;
            self.shared.forget_transaction();
            Ok(())
        };
        self.limited("commit", commit).await
    }

    /// Gives up the records that were not sent, waits for the others, and aborts the open transaction. Never returns
    /// [`ProducerError::Abortable`]: it aborts again, as the documentation of both clients asks applications to.
    pub async fn abort(&self) -> Result<(), ProducerError> {
        let shared = &self.shared;
        let wants_new_epoch = || shared.state.lock().accumulator.wants_new_epoch();
        let abort = async {
            shared.update_and_wake(|state| state.accumulator.begin_abort());
            shared.wait_until(|state| state.callbacks.is_empty() && !state.transaction.is_adding_partitions).await;
            self.check().or_else(|error| if error.is_abortable() { Ok(()) } else { Err(error) })?;
            loop {
                match shared.end_transaction(Step::Abort).await {
                    Err(error) if !error.is_abortable() => return Err(error),
                    // The request for a new epoch aborts the transaction too.
                    Err(_) if !wants_new_epoch() => sleep(BACKOFF).await,
                    Ok(()) | Err(_) => break,
                }
            }
            if wants_new_epoch() {
                shared.init_producer_id().await?;
            }
            shared.forget_transaction();
            Ok(())
        };
        self.limited("abort", abort).await
    }

    /// Commits or aborts as an application does: it aborts if the commit fails with an abortable error. Returns what
    /// the application knows of the transaction, and the last error. The producer can go on unless it has an
    /// [`Self::error`].
    pub async fn end(&self, commit: bool) -> (ReportedResult, Option<ProducerError>) {
        if !commit {
            // Nobody has asked for a commit. So the transaction can't be committed, even if its abort is not confirmed.
            return (ReportedResult::Aborted, self.abort().await.err());
        }
        match self.commit().await {
            Ok(()) => (ReportedResult::Committed, None),
            Err(error) if error.is_abortable() => match self.abort().await {
                Ok(()) => (ReportedResult::Aborted, Some(error)),
                Err(error) => (ReportedResult::Unknown, Some(error)),
            },
            Err(error) => (ReportedResult::Unknown, Some(error)),
        }
    }

    fn check(&self) -> Result<(), ProducerError> {
        self.error().map_or(Ok(()), Err)
    }

    /// Ends the producer if a call takes too long.
    async fn limited(
        &self,
        name: &'static str,
        call: impl Future<Output = Result<(), ProducerError>>,
    ) -> Result<(), ProducerError> {
        timeout(self.shared.config.call_timeout, call).await.unwrap_or_else(|_| {
            self.shared.update(|state| state.accumulator.fail(ProducerError::Timeout(name)));
            Err(ProducerError::Timeout(name))
        })
    }
}

impl Shared {
    fn identity(&self) -> Identity {
        self.state.lock().accumulator.identity().expect("init_transactions has succeeded")
    }

    /// The highest version of EndTxn and TxnOffsetCommit.
    fn version_max(&self) -> i16 {
        if self.state.lock().transaction.uses_v2 { i16::MAX } else { V1_VERSION_MAX }
    }

    /// Notes that the coordinator may know the transaction. librdkafka assumes so from the first attempt on, and Java
    /// after a success.
    fn mark_started(&self, has_succeeded: bool) {
        let transaction = &mut self.state.lock().transaction;
        transaction.is_confirmed |= has_succeeded;
        transaction.is_started |= has_succeeded || self.config.flavor == Flavor::Librdkafka;
    }

    pub(super) async fn add_partitions(&self, names: Vec<PartitionName>) {
        let Identity { id, epoch } = self.identity();
        let topics = by_topic(names.iter().map(|name| (name, index_of(name))));
        let topics = topics.map(|(name, all)| AddPartitionsToTxnTopic::default().with_name(name).with_partitions(all));
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.transactional_id())
            .with_v3_and_below_producer_id(id.into())
            .with_v3_and_below_producer_epoch(epoch)
            .with_v3_and_below_topics(topics.collect());
        let error_code = |response: &AddPartitionsToTxnResponse| {
            let partitions =
                response.results_by_topic_v3_and_below.iter().flat_map(|topic| &topic.results_by_partition);
            first_error(partitions.map(|partition| partition.partition_error_code))
        };
        let step = Step::AddPartitionsToTxn;
        let version_max = ADD_PARTITIONS_VERSION_MAX;
        let added = self.call(Call { step, group: None, version_max, request, error_code }).await;
        self.mark_started(added.is_ok());
        self.update(|state| {
            state.transaction.is_adding_partitions = false;
            if added.is_ok() {
                state.accumulator.register(&names);
            }
        });
    }

    async fn send_offsets(&self, offsets: &[OffsetToCommit], group: &GroupMetadata) -> Result<(), ProducerError> {
        let (Identity { id, epoch }, version_max) = (self.identity(), self.version_max());
        if version_max == V1_VERSION_MAX {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(self.transactional_id())
                .with_producer_id(id.into())
                .with_producer_epoch(epoch)
                .with_group_id(text(&group.group).into());
            self.mark_started(false);
            let step = Step::AddOffsetsToTxn;
            self.call(Call { step, group: None, version_max, request, error_code: |found| found.error_code }).await?;
        }
        self.mark_started(true);
        let topics = by_topic(offsets.iter().map(|commit| {
            let partition = TxnOffsetCommitRequestPartition::default()
                .with_partition_index(index_of(&commit.partition))
                .with_committed_offset(commit.offset.get())
                .with_committed_leader_epoch(commit.leader_epoch);
            (&commit.partition, partition)
        }));
        let topics =
            topics.map(|(name, all)| TxnOffsetCommitRequestTopic::default().with_name(name).with_partitions(all));
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(id.into())
            .with_producer_epoch(epoch)
            .with_group_id(text(&group.group).into())
            .with_generation_id_or_member_epoch(group.generation)
            .with_member_id(text(&group.member_id))
            .with_group_instance_id(group.instance_id.as_deref().map(text))
            .with_topics(topics.collect());
        let error_code = |response: &TxnOffsetCommitResponse| {
            first_error(response.topics.iter().flat_map(|topic| &topic.partitions).map(|found| found.error_code))
        };
        let step = Step::TxnOffsetCommit;
        self.call(Call { step, group: Some(&group.group), version_max, request, error_code }).await.map(drop)
    }

    /// Sends EndTxn, if the coordinator may know the transaction.
    async fn end_transaction(&self, step: Step) -> Result<(), ProducerError> {
        if !self.state.lock().transaction.is_started {
            return Ok(());
        }
        let (Identity { id, epoch }, version_max) = (self.identity(), self.version_max());
        let request = EndTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(id.into())
            .with_producer_epoch(epoch)
            .with_committed(step == Step::Commit);
        let call = Call { step, group: None, version_max, request, error_code: |found| found.error_code };
        let response = self.call(call).await?;
        if response.producer_id.0 != -1 {
            let identity = Identity { id: response.producer_id.0, epoch: response.producer_epoch };
            self.update(|state| state.accumulator.set_identity(identity));
        }
        Ok(())
    }

    fn forget_transaction(&self) {
        self.update(|state| {
            state.accumulator.end_transaction();
            state.transaction.began_at = None;
            state.transaction.is_started = false;
            state.transaction.is_confirmed = false;
        });
    }
}

/// Groups the parts of a request by their topics.
pub fn by_topic<'a, T, I>(parts: I) -> impl Iterator<Item = (TopicName, Vec<T>)> + use<'a, T, I>
where
    I: Iterator<Item = (&'a PartitionName, T)>,
{
    let mut topics: BTreeMap<&str, Vec<T>> = BTreeMap::new();
    parts.for_each(|(name, part)| topics.entry(&name.topic).or_default().push(part));
    topics.into_iter().map(|(topic, parts)| (text(topic).into(), parts))
}

/// The first error code of a response's partitions. OPERATION_NOT_ATTEMPTED only follows from another error.
fn first_error(codes: impl Iterator<Item = i16>) -> i16 {
    let errors = codes.filter(|code| *code != 0);
    errors.min_by_key(|code| *code == ResponseError::OperationNotAttempted.code()).unwrap_or(0)
}

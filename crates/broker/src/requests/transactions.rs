//! Requests of producers with a transactional id, and what administrators see of transactions.

use highwater_coordination::ProducerIdentity;
use highwater_coordination::transaction::{ConnectionNumber, Request, Response, TransactionDescription};
use highwater_diagnostics::ResourceKind;
use highwater_record::{EndTransactionMarker, TransactionResult};
use highwater_replica::partition::{EndedBy, TransactionEnd, partition_error};
use highwater_security::{Operation, ResourceType};
use highwater_storage::ProducerDescription;
use highwater_types::{
    ErrorCode, GroupId, PartitionId, ProducerEpoch, ProducerId, RequestError, TopicPartition, TransactionalId,
};

use super::{Caller, CoordinatorRequests, unexpected_response};
use crate::audit::{AdminChange, partition_name};

/// The transactional ids that one broker coordinates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedTransactions {
    pub transactions: Vec<TransactionDescription>,
    /// The partitions of the internal topic that the list covers.
    pub partitions: Vec<PartitionId>,
    /// The number of all partitions of that topic.
    pub partition_count: u32,
}

/// A producer that wants to use a transactional id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitTransactionalProducer {
    pub transactional_id: TransactionalId,
    pub timeout_ms: u32,
    /// The identity that the producer had so far. It is rejected if another producer took over since (KIP-360).
    pub current: Option<ProducerIdentity>,
}

/// Partitions that are about to get records of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddPartitions {
    pub transactional_id: TransactionalId,
    pub producer: ProducerIdentity,
    pub partitions: Vec<TopicPartition>,
    /// The group whose offsets the transaction is going to commit.
    pub group: Option<GroupId>,
    /// Changes nothing: the request is rejected unless all partitions are part of the transaction already.
    pub verify_only: bool,
    /// The Kafka connection that the request came on. `None`: it came by gRPC.
    pub connection: Option<ConnectionNumber>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndTransaction {
    pub transactional_id: TransactionalId,
    pub producer: ProducerIdentity,
    pub result: TransactionResult,
    /// The client can't be told of a new epoch, so its next transaction uses the same one.
    pub keeps_epoch: bool,
    /// The Kafka connection that the request came on. `None`: it came by gRPC.
    pub connection: Option<ConnectionNumber>,
}

impl CoordinatorRequests {
    async fn ask_transaction(&self, id: &TransactionalId, request: Request) -> Result<Response, RequestError> {
        let transactions = &self.coordinators.transactions;
        transactions.call_for(id.as_str(), request).await.map_err(|error| self.transaction_error(error))
    }

    /// Does the same as [`ask_transaction`](Self::ask_transaction) for the producer of the transactional id.
    async fn ask_as_producer(
        &self,
        caller: &Caller,
        id: &TransactionalId,
        request: Request,
    ) -> Result<Response, RequestError> {
        let response = self.coordinators.transactions.call_as(caller.limited_user(), id.as_str(), request).await;
        let response = response.map_err(|error| self.transaction_error(error));
        response.inspect_err(|error| self.note_error(caller, ResourceKind::TransactionalId, id.as_str(), error))
    }

    /// Fails if the caller may not carry out `operation` on a transactional id.
    pub(super) fn check_transactional_id(
        &self,
        caller: &Caller,
        operation: Operation,
        id: &TransactionalId,
    ) -> Result<(), RequestError> {
        self.access().check(caller, operation, ResourceType::TransactionalId, id.as_str())
    }

    /// Gives an idempotent producer its identity. Whoever may write to any topic may have one (KIP-679).
    pub async fn init_idempotent_producer(&self, caller: &Caller) -> Result<ProducerIdentity, RequestError> {
        if !self.access().allows_any(caller, Operation::Write, ResourceType::Topic) {
            self.access().check_cluster(caller, Operation::IdempotentWrite)?;
        }
        let id = self.coordinators.producer_ids.next().await?;
        self.clients.note_new_producer(caller);
        Ok(ProducerIdentity { id, epoch: ProducerEpoch::FIRST })
    }

    /// Makes the caller the producer of a transactional id. The producer before it is fenced, and its open
    /// transaction is aborted.
    pub async fn init_transactional_producer(
        &self,
        caller: &Caller,
        init: InitTransactionalProducer,
    ) -> Result<ProducerIdentity, RequestError> {
        self.check_transactional_id(caller, Operation::Write, &init.transactional_id)?;
        let InitTransactionalProducer { transactional_id, timeout_ms, current } = init;
        let fresh = self.coordinators.producer_ids.next().await?;
        let id = transactional_id.clone();
        let request = Request::InitProducerId { transactional_id, timeout_ms, current, fresh };
        match self.ask_as_producer(caller, &id, request).await? {
            Response::Producer(producer) => Ok(producer),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Makes partitions part of the producer's transaction.
    pub async fn add_partitions_to_transaction(&self, caller: &Caller, add: AddPartitions) -> Result<(), RequestError> {
        let AddPartitions { transactional_id, producer, mut partitions, group, verify_only, connection } = add;
        self.check_transactional_id(caller, Operation::Write, &transactional_id)?;
        let mut permissions = self.access().topics(caller, Operation::Write);
        partitions.iter().try_for_each(|tp| permissions.check(tp.topic))?;
        if let Some(group) = &group {
            self.access().check_group(caller, Operation::Read, group.as_str())?;
        }
        self.check_partition_count(partitions.len())?;
        if let Some(group) = group {
            partitions.push(self.partition_of_group(&group).await?);
        }
        self.check_known(&partitions)?;
        let id = transactional_id.clone();
        let request = Request::AddPartitions { transactional_id, producer, partitions, verify_only, connection };
        match self.ask_as_producer(caller, &id, request).await? {
            Response::PartitionsAdded => Ok(()),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Rejects partitions that this broker does not know. It may be behind with the metadata, so the producer tries
    /// again.
    ///
    /// Every partition of a transaction was known when it was added. So one that is unknown when the transaction ends
    /// was deleted, and needs no end marker.
    fn check_known(&self, partitions: &[TopicPartition]) -> Result<(), RequestError> {
        let image = self.partitions.image();
        match partitions.iter().find(|tp| image.partition(**tp).is_none()) {
            None => Ok(()),
            Some(tp) => {
                let message = format!("the transaction's coordinator does not know partition {tp} yet; try again");
                Err(RequestError::new(ErrorCode::UnknownTopicId, message))
            }
        }
    }

    /// Commits or aborts a transaction. Returns the identity for the producer's next one.
    pub async fn end_transaction(
        &self,
        caller: &Caller,
        end: EndTransaction,
    ) -> Result<ProducerIdentity, RequestError> {
        self.check_transactional_id(caller, Operation::Write, &end.transactional_id)?;
        let EndTransaction { transactional_id, producer, result, keeps_epoch, connection } = end;
        // Only a producer in its last epoch gets a new id. Without controllers, this broker would run out of ids
        // otherwise.
        let needs_id = !keeps_epoch && producer.epoch.get() >= i16::MAX - 1;
        let fresh = if needs_id { self.coordinators.producer_ids.next().await? } else { ProducerId::NONE };
        let id = transactional_id.clone();
        let request = Request::EndTransaction { transactional_id, producer, result, fresh, keeps_epoch, connection };
        match self.ask_as_producer(caller, &id, request).await? {
            Response::Ended { next } => Ok(next),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Lists the transactional ids that this broker coordinates, as far as the caller may see them.
    ///
    /// Fails while one of its coordinators is loading or unavailable, as Kafka does (KIP-664). Otherwise a tool would
    /// take the transactions of that coordinator for hanging ones.
    pub async fn list_transactions(&self, caller: &Caller) -> Result<ListedTransactions, RequestError> {
        let responses = self.coordinators.transactions.call_all(|| Request::ListTransactions).await;
        let (_, partition_count) = self.coordinators.transactions.led_partitions();
        let mut listed = ListedTransactions { transactions: Vec::new(), partitions: Vec::new(), partition_count };
        for (partition, response) in responses.map_err(|error| self.transaction_error(error))? {
            match response {
                Response::Transactions(found) => {
                    listed.transactions.extend(found);
                    listed.partitions.push(partition);
                }
                other => return Err(unexpected_response(&other)),
            }
        }
        listed.transactions.retain(|found| {
            let id = found.transactional_id.as_str();
            self.access().allows(caller, Operation::Describe, ResourceType::TransactionalId, id)
        });
        Ok(listed)
    }

    pub async fn describe_transaction(
        &self,
        caller: &Caller,
        id: TransactionalId,
    ) -> Result<TransactionDescription, RequestError> {
        self.check_transactional_id(caller, Operation::Describe, &id)?;
        match self.ask_transaction(&id.clone(), Request::DescribeTransaction { transactional_id: id }).await? {
            Response::Transaction(mut described) => {
                let permissions = self.access().topics(caller, Operation::Describe);
                described.partitions.retain(|tp| permissions.allows(tp.topic));
                Ok(described)
            }
            other => Err(unexpected_response(&other)),
        }
    }

    /// Describes the producers that a partition remembers. With `any_replica`, a follower responds from its own log,
    /// too.
    pub fn describe_producers(
        &self,
        caller: &Caller,
        tp: TopicPartition,
        any_replica: bool,
    ) -> Result<Vec<ProducerDescription>, RequestError> {
        self.access().topics(caller, Operation::Read).check(tp.topic)?;
        let producers = self
            .partitions
            .find(tp)
            .and_then(|partition| if any_replica { partition.producers_of_replica() } else { partition.producers() });
        producers.map_err(|error| partition_error(&error, &self.partitions.image()))
    }

    /// Aborts a transaction in one partition on an administrator's request, because its coordinator no longer knows
    /// it (KIP-664).
    pub async fn abort_hanging_transaction(
        &self,
        caller: &Caller,
        tp: TopicPartition,
        producer: ProducerIdentity,
        coordinator_epoch: i32,
    ) -> Result<(), RequestError> {
        self.access().check_cluster(caller, Operation::Alter)?;
        let marker = EndTransactionMarker { result: TransactionResult::Abort, coordinator_epoch };
        let partition = partition_name(&self.partitions.image(), tp);
        let change = AdminChange::begin(caller, "abort hanging transaction", partition)?;
        let change = change.with_details(format!("producer {} in epoch {}", producer.id, producer.epoch));
        let end = TransactionEnd { producer, marker, by: EndedBy::Administrator };
        change.end(self.coordinators.write_marker(tp, end).await)
    }
}

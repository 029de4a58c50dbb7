//! Transactions: which are open, and how to end those that hang (KIP-664).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_proto::{convert, topic_id_bytes, v1};
use highwater_types::{
    BrokerId, ErrorCode, Offset, PartitionId, ProducerId, TRANSACTIONS_TOPIC, TimestampMs, TopicName, TopicPartition,
};
use highwater_views::json;
use serde::{Serialize, Serializer};
use v1::coordinator_client::CoordinatorClient;

use crate::AdminError;
use crate::admin::groups::{partition_ids, partitions_by_name};
use crate::admin::{Admin, unknown_topic};
use crate::call::{call_all_coordinators, call_leader, coordinator_client};
use crate::coordinator::Coordinator;

/// The state of a transactional id. It serializes to the JSON of `highwater transaction describe`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TransactionDescription {
    /// The transactional id.
    pub transactional_id: String,
    /// The id of its producer.
    pub producer_id: ProducerId,
    /// The epoch of its producer.
    pub producer_epoch: i32,
    /// The state: `Empty`, `Ongoing`, `PrepareCommit`, `PrepareAbort`, `CompleteCommit` or `CompleteAbort`.
    pub state: String,
    /// The coordinator aborts a transaction that is open for longer than this.
    #[serde(rename = "timeout_ms", serialize_with = "json::milliseconds")]
    pub timeout: Duration,
    /// When the open transaction began. `None` if there is none.
    #[serde(serialize_with = "json::optional_time")]
    pub started_at: Option<TimestampMs>,
    /// The partitions in which the open transaction has records.
    #[serde(serialize_with = "serialize_partitions")]
    pub partitions: Vec<(TopicName, PartitionId)>,
    /// The id of the broker that coordinates the transactional id.
    pub coordinator: u32,
}

impl TransactionDescription {
    /// Returns whether a transaction has begun, and not all of its partitions have their marker yet.
    pub fn is_open(&self) -> bool {
        is_open(&self.state)
    }
}

fn is_open(state: &str) -> bool {
    matches!(state, "Ongoing" | "PrepareCommit" | "PrepareAbort")
}

/// Writes partitions as in `["orders/3"]`.
fn serialize_partitions<S: Serializer>(
    partitions: &[(TopicName, PartitionId)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(partitions.iter().map(|(topic, partition)| format!("{topic}/{partition}")))
}

/// A producer, as the leader of a partition knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerDescription {
    /// The producer's id.
    pub producer_id: ProducerId,
    /// The producer's epoch.
    pub producer_epoch: i32,
    /// The sequence number of the producer's last record.
    pub last_sequence: i32,
    /// The time of the producer's last record.
    pub last_timestamp: TimestampMs,
    /// The coordinator epoch in the producer's last transaction marker. -1 if there is none.
    pub coordinator_epoch: i32,
    /// The offset at which the producer's open transaction begins. `None` if there is none.
    pub transaction_start: Option<Offset>,
}

convert! {
    ProducerDescription = v1::ProducerInfo {
        producer_id, producer_epoch, last_sequence, last_timestamp: last_timestamp_ms, coordinator_epoch,
        transaction_start: transaction_start_offset,
    }
}

/// An open transaction in a partition that no coordinator knows of. Nobody will end it by itself, and `read_committed`
/// consumers wait forever.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HangingTransaction {
    /// The topic.
    pub topic: TopicName,
    /// The partition.
    pub partition: PartitionId,
    /// The producer that left the transaction open.
    pub producer: ProducerDescription,
}

impl Admin {
    /// Returns all transactional ids. Asks every broker. Fails if a coordinator is unavailable until the request
    /// timeout.
    pub async fn list_transactions(&self) -> Result<Vec<TransactionDescription>, AdminError> {
        let responses = self.ask_coordinators().await?;
        let each = responses.into_iter().flat_map(|(broker, response)| {
            response.transactions.into_iter().map(move |transaction| (broker.get(), transaction))
        });
        // A transactional id that moved to another coordinator meanwhile may be listed twice.
        let all: BTreeMap<_, _> = each
            .map(|(broker, info)| (info.transactional_id.clone(), self.description_from_wire(info, broker)))
            .collect();
        Ok(all.into_values().collect())
    }

    /// Returns the state of a transactional id. Fails with [`ErrorCode::TransactionalIdNotFound`] if it is unknown.
    pub async fn describe_transaction(&self, transactional_id: &str) -> Result<TransactionDescription, AdminError> {
        let what = format!("describe transactional id {transactional_id:?}");
        let request = v1::DescribeTransactionRequest { transactional_id: transactional_id.to_owned() };
        let send = |mut client: CoordinatorClient<_>| {
            let request = request.clone();
            async move { client.describe_transaction(request).await }
        };
        let coordinator = Coordinator::for_transactional_id(&self.client, transactional_id);
        let response = coordinator.call_read_only(&what, self.deadline(), send).await?;
        let missing = || AdminError::new(&what, ErrorCode::Internal, "the coordinator's response has no transaction");
        Ok(self.description_from_wire(response.transaction.ok_or_else(missing)?, response.coordinator))
    }

    /// Returns the producers that have written to a partition recently, as its leader knows them.
    pub async fn describe_producers(
        &self,
        topic: &str,
        partition: PartitionId,
    ) -> Result<Vec<ProducerDescription>, AdminError> {
        let what = format!("describe the producers of {topic}-{partition}");
        let known = self.client.topic(topic).await.ok_or_else(|| unknown_topic(&self.client, &what, topic))?;
        let request = v1::DescribeProducersRequest { topic_id: topic_id_bytes(known.id), partition: partition.get() };
        let send = |channel| {
            let request = request.clone();
            async move { coordinator_client(channel).describe_producers(request).await }
        };
        let response =
            call_leader(&self.client, &what, topic, partition, send).await.map_err(AdminError::without_effect)?;
        Ok(response.producers.into_iter().map(ProducerDescription::from).collect())
    }

    /// Finds hanging transactions in the partitions of a topic, or of all topics for `None`.
    ///
    /// A transaction hangs if it is open in a partition and its producer has written nothing for `older_than`, while no
    /// coordinator knows of an open transaction of this producer in this partition. A younger transaction may only seem
    /// to hang. So choose an `older_than` above the longest transaction timeout in use. The age follows from the
    /// producer's own timestamps. One that is more than `older_than` in the future is wrong, and counts as old.
    ///
    /// Fails with a retriable error if a transaction is open and any coordinator is missing, which may know of it. The
    /// caller must be authorized to describe all transactional ids, for the same reason.
    pub async fn find_hanging_transactions(
        &self,
        topic: Option<&str>,
        older_than: Duration,
    ) -> Result<Vec<HangingTransaction>, AdminError> {
        let image = self.client.image();
        let now = self.client.env.clock.now_ms();
        let is_recent = |written: TimestampMs| Duration::from_millis(written.get().abs_diff(now)) <= older_than;
        let mut open = Vec::new();
        for known in image.topics().filter(|known| topic.is_none_or(|topic| known.name.as_str() == topic)) {
            for partition in &known.partitions {
                let id = TopicPartition::new(known.id, partition.id);
                for producer in self.describe_producers(known.name.as_str(), partition.id).await? {
                    if producer.transaction_start.is_some() && !is_recent(producer.last_timestamp) {
                        open.push((
                            id,
                            HangingTransaction { topic: known.name.clone(), partition: partition.id, producer },
                        ));
                    }
                }
            }
        }
        if open.is_empty() {
            return Ok(Vec::new());
        }
        // The coordinators are asked after the partitions. So each transaction in `open` had begun before the
        // coordinators respond.
        let responses = self.ask_coordinators().await?;
        check_complete(&responses)?;
        let coordinated: BTreeSet<(ProducerId, TopicPartition)> = responses
            .into_iter()
            .flat_map(|(_, response)| response.transactions)
            .filter(|info| is_open(&info.state))
            .flat_map(|info| {
                let producer = ProducerId::new(info.producer_id);
                partition_ids(&info.partitions).into_iter().map(move |partition| (producer, partition))
            })
            .collect();
        open.retain(|(id, hanging)| !coordinated.contains(&(hanging.producer.producer_id, *id)));
        // A transaction may have ended before its coordinator responded. An abort would hit the producer's next one.
        let mut hanging = Vec::new();
        for (_, candidate) in open {
            let producers = self.describe_producers(candidate.topic.as_str(), candidate.partition).await?;
            if producers.contains(&candidate.producer) {
                hanging.push(candidate);
            }
        }
        Ok(hanging)
    }

    /// Ends a hanging transaction in its partition, as aborted. Its records are never shown to `read_committed`
    /// consumers.
    ///
    /// Only use this for what [`find_hanging_transactions`](Self::find_hanging_transactions) has found. If a
    /// coordinator does know the transaction, its other partitions may still be committed.
    pub async fn abort_hanging_transaction(&self, hanging: &HangingTransaction) -> Result<(), AdminError> {
        let topic = hanging.topic.as_str();
        let partition = hanging.partition;
        let what = format!("abort the transaction of producer {} in {topic}-{partition}", hanging.producer.producer_id);
        let known = self.client.topic(topic).await.ok_or_else(|| unknown_topic(&self.client, &what, topic))?;
        let request = v1::AbortHangingTransactionRequest {
            topic_id: topic_id_bytes(known.id),
            partition: partition.get(),
            producer_id: hanging.producer.producer_id.get(),
            producer_epoch: hanging.producer.producer_epoch,
            coordinator_epoch: hanging.producer.coordinator_epoch,
        };
        let send = |channel| {
            let request = request.clone();
            async move { coordinator_client(channel).abort_hanging_transaction(request).await }
        };
        call_leader(&self.client, &what, topic, partition, send).await.map(drop)
    }

    async fn ask_coordinators(&self) -> Result<Vec<(BrokerId, v1::ListTransactionsResponse)>, AdminError> {
        let send = |channel| async move {
            coordinator_client(channel).list_transactions(v1::ListTransactionsRequest {}).await
        };
        call_all_coordinators(&self.client, "list transactions", TRANSACTIONS_TOPIC, send).await
    }

    fn description_from_wire(&self, info: v1::TransactionInfo, coordinator: u32) -> TransactionDescription {
        let names = self.client.image().topics().map(|topic| (topic.id, topic.name.clone())).collect();
        TransactionDescription {
            transactional_id: info.transactional_id,
            producer_id: ProducerId::new(info.producer_id),
            producer_epoch: info.producer_epoch,
            state: info.state,
            timeout: Duration::from_millis(info.timeout_ms.into()),
            started_at: Some(info.started_at_ms).filter(|at| *at >= 0).map(TimestampMs::new),
            partitions: partitions_by_name(&info.partitions, &names),
            coordinator,
        }
    }
}

/// Fails unless the responses cover the transactions of all coordinators.
fn check_complete(responses: &[(BrokerId, v1::ListTransactionsResponse)]) -> Result<(), AdminError> {
    let listed: BTreeSet<_> = responses.iter().flat_map(|(_, response)| &response.listed_partitions).collect();
    let count = responses.iter().map(|(_, response)| response.partition_count).max();
    let why = match count.map(|count| (0..count).find(|partition| !listed.contains(partition))) {
        Some(None) => return Ok(()),
        Some(Some(partition)) => format!(
            "no broker coordinates partition {partition} of {TRANSACTIONS_TOPIC} now, so an open transaction may only \
             seem to hang; try again once that partition has a leader"
        ),
        None => "no broker is online".to_owned(),
    };
    Err(AdminError::new("find hanging transactions", ErrorCode::CoordinatorNotAvailable, why).without_effect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scripts depend on the names, their order and the forms of the values.
    #[test]
    fn a_transaction_keeps_its_json() {
        let open = TransactionDescription {
            transactional_id: "x".to_owned(),
            producer_id: ProducerId::new(1),
            producer_epoch: 2,
            state: "Ongoing".to_owned(),
            timeout: Duration::from_secs(60),
            started_at: Some(TimestampMs::new(16_007)),
            partitions: vec![(TopicName::new("orders").unwrap(), PartitionId::new(3))],
            coordinator: 4,
        };
        let expected = concat!(
            r#"{"transactional_id":"x","producer_id":1,"producer_epoch":2,"state":"Ongoing","timeout_ms":60000,"#,
            r#""started_at":"1970-01-01T00:00:16.007Z","partitions":["orders/3"],"coordinator":4}"#,
        );
        assert_eq!(serde_json::to_string(&open).unwrap(), expected);
        let idle = TransactionDescription { started_at: None, partitions: Vec::new(), ..open };
        assert!(serde_json::to_string(&idle).unwrap().contains(r#""started_at":null,"partitions":[],"#));
    }
}

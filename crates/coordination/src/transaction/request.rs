//! Requests to the transaction coordinator, its responses, and the actions that it asks the driver to carry out.

use std::collections::BTreeMap;

use highwater_record::TransactionResult;
use highwater_types::{LeaderEpoch, ProducerId, TimestampMs, TopicPartition, TransactionalId};

use super::{ConnectionNumber, TransactionState};
use crate::ProducerIdentity;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Makes the sender the only producer of this transactional id. Fences the previous producer, and aborts the
    /// transaction that it left open. Until that transaction is complete, the request is rejected with
    /// `StillCompleting`.
    InitProducerId {
        transactional_id: TransactionalId,
        timeout_ms: u32,
        /// The identity that the producer already has, if it wants to continue with it. The request is rejected if
        /// another producer has taken over since. Repeating the request gives the same response (KIP-360).
        current: Option<ProducerIdentity>,
        /// A producer id that was never used before. The coordinator takes it if the producer needs a new id. If the
        /// request fails, nobody knows whether the id was taken, so it must not be offered again.
        fresh: ProducerId,
    },
    /// Adds partitions to the transaction of this producer epoch. The first ones begin the transaction. A producer that
    /// keeps its epoch may ask while its previous transaction is still being completed. The response then waits for
    /// that, and is `StillCompleting` after 3 s.
    AddPartitions {
        transactional_id: TransactionalId,
        producer: ProducerIdentity,
        partitions: Vec<TopicPartition>,
        /// Only checks that all partitions are part of the open transaction, and adds none.
        verify_only: bool,
        /// The Kafka connection that the request came on. `None`: it came by gRPC.
        connection: Option<ConnectionNumber>,
    },
    /// Commits or aborts the transaction. The response comes once the result is final. The epoch changes even if the
    /// transaction has no partitions. Repeating the request with the same result gives the same response.
    EndTransaction {
        transactional_id: TransactionalId,
        producer: ProducerIdentity,
        result: TransactionResult,
        /// A producer id that was never used before, for the case that the current one has no epochs left. As in
        /// `InitProducerId`.
        fresh: ProducerId,
        /// The producer can't be told a new epoch (older Kafka clients), so its next transaction has the same one.
        keeps_epoch: bool,
        /// The Kafka connection that the request came on. With `keeps_epoch`, the request is rejected once if the
        /// producer may have replaced that connection.
        connection: Option<ConnectionNumber>,
    },
    /// Reports that the markers of [`Action::WriteMarkers`] are committed in these partitions, or that the partitions
    /// were deleted.
    MarkersWritten {
        transactional_id: TransactionalId,
        /// The producer of the markers, as in the action.
        producer: ProducerIdentity,
        partitions: Vec<TopicPartition>,
    },
    ListTransactions,
    CountTransactions,
    DescribeTransaction {
        transactional_id: TransactionalId,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The response to `InitProducerId`: the identity that the producer has to use.
    Producer(ProducerIdentity),
    PartitionsAdded,
    /// The response to `EndTransaction`.
    Ended {
        /// The identity that the producer has to use for its next transaction.
        next: ProducerIdentity,
    },
    /// The response to `MarkersWritten`, even if the report was a duplicate.
    MarkersRecorded,
    Transactions(Vec<TransactionDescription>),
    /// The number of transactional ids in each state.
    Counted(BTreeMap<&'static str, u64>),
    Transaction(TransactionDescription),
}

/// The state of a transactional id, for tools.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionDescription {
    pub transactional_id: TransactionalId,
    pub producer: ProducerIdentity,
    pub state: TransactionState,
    pub timeout_ms: u32,
    /// Start of the open transaction. `None`: no transaction is open.
    pub started_at: Option<TimestampMs>,
    /// Partitions of the transaction that is open or being completed.
    pub partitions: Vec<TopicPartition>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Write markers to these partitions, and report each partition with [`Request::MarkersWritten`].
    ///
    /// The driver retries until every partition has its marker. A deleted partition counts as done. The driver gives up
    /// only when the coordinator is fenced or unloaded.
    ///
    /// The coordinator asks for the markers once the result is committed. A new coordinator asks again for all of them
    /// until the transaction is complete, so a partition may have its marker already.
    WriteMarkers {
        transactional_id: TransactionalId,
        /// The producer id, and the epoch after that of the transaction. With the marker, the partition starts to
        /// reject late writes of the transaction. A partition that already knows this epoch has the marker. It must not
        /// get the marker again, because the producer's next transaction may be open there.
        producer: ProducerIdentity,
        result: TransactionResult,
        coordinator_epoch: LeaderEpoch,
        partitions: Vec<TopicPartition>,
        /// The markers have the epoch of the transaction itself, because the producer keeps it. The next transaction
        /// begins only after all markers are reported.
        keeps_epoch: bool,
    },
}

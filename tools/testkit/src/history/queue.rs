//! The events of queues, which Kafka calls share groups.

use std::sync::Arc;
use std::time::Duration;

use highwater_types::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};

use super::{PartitionName, RecordId};

/// The configs of a queue on which its guarantees depend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueRules {
    pub topic: Arc<str>,
    /// `share.ordering=key`
    pub is_ordered: bool,
    /// `share.isolation.level=read_committed`
    pub reads_committed: bool,
    /// `share.auto.offset.reset=latest`. The first fetch precedes the first record, so the queue begins at offset 0
    /// anyway.
    pub starts_at_latest: bool,
    pub lock: Duration,
    pub delivery_limit: u16,
    pub backoff: Duration,
    pub backoff_max: Duration,
    /// The dead-letter topic.
    pub dead_letters: Option<Arc<str>>,
}

/// Identifies a delivery within a queue: the `number`-th record that worker `worker` was given. Each worker is a member
/// of its own, so one that is started again has a new number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeliveryId {
    pub worker: u32,
    pub number: u64,
}

/// A record as a worker was given it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveredRecord {
    pub partition: PartitionName,
    pub offset: Offset,
    pub id: Option<RecordId>,
    pub checksum: u32,
    /// The delivery count, which is 1 for the first delivery.
    pub count: u16,
    /// The leader that has delivered the record was in this epoch or a later one.
    pub leader_epoch: LeaderEpoch,
    /// When the worker asked for records. The lock began between then and the event.
    pub asked: Duration,
}

/// What a worker decides about a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Decision {
    Accept,
    Release,
    /// A release with this delay instead of the queue's back-off.
    ReleaseAfter(Duration),
    Reject,
    Renew,
}

/// Something that happened in a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueEvent {
    /// The queue exists. This is its first event.
    Created(QueueRules),
    /// The record has the header `highwater-deliver-at` with this time of the history.
    Delayed {
        id: RecordId,
        until: Duration,
    },
    Delivered {
        delivery: DeliveryId,
        record: DeliveredRecord,
    },
    /// The worker has decided. Its client may send the acknowledgement from now on. Without an [`Self::Outcome`],
    /// nobody knows whether it took effect.
    Decided {
        delivery: DeliveryId,
        decision: Decision,
    },
    /// The worker has learned the outcome of its last decision about the delivery. `error`: `None` for a confirmation.
    /// `in_same_session`: the session that delivered the record is known to have lasted until this response.
    Outcome {
        delivery: DeliveryId,
        error: Option<String>,
        in_same_session: bool,
    },
    /// The worker has dropped its connections, without a word about its records.
    Vanished {
        worker: u32,
    },
    /// The dead-letter topic has a letter about this offset, with this delivery count. `id`: that of the copied record.
    DeadLetter {
        partition: PartitionName,
        offset: Offset,
        id: Option<RecordId>,
        count: u16,
    },
    /// The queue has reported a lag of 0 in the partition, whose high watermark was `end`. The history has all
    /// dead letters that were written until then.
    Drained {
        partition: PartitionName,
        end: Offset,
    },
}

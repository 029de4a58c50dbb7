//! The requests of a share session, and their responses.

use std::time::Duration;

use bytes::Bytes;
use highwater_transport::ResponseShare;
use highwater_types::share::{Acknowledgement, AcquiredRange};
use highwater_types::{LeaderEpoch, Offset, RequestError, TopicPartition};

/// A request for records. It is complete as soon as it has one record or one error.
#[derive(Debug, Clone)]
pub struct ShareFetch {
    /// Names the fetch in [`ShareSession::close`](super::ShareSession::close).
    pub id: u64,
    pub partitions: Vec<ShareFetchFrom>,
    /// The response never has more records. 0: the request gets none, and does not wait.
    pub max_records: usize,
    /// The largest size of all records. The first record is returned even if it is larger.
    pub max_bytes: usize,
    /// A first record that is larger than this and than `max_bytes` is [withheld](ShareFetchReply::withheld_bytes).
    pub first_record_bytes_max: usize,
    pub max_wait: Duration,
    /// The client asks no other broker while this request waits, as librdkafka does. So the request waits only briefly
    /// if other brokers lead partitions of its topics.
    pub blocks_other_brokers: bool,
    /// The client fetches from all brokers at once, and the records wait in its buffer even after their locks have
    /// expired. So an ordered group gives it longer locks.
    pub prefetches: bool,
}

/// One partition of a [`ShareFetch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareFetchFrom {
    pub partition: TopicPartition,
    /// The offsets that the member still works on. The first fetch of a session in a leader epoch ends the member's
    /// locks on all others.
    pub held: Vec<Offset>,
}

/// The response to a [`ShareFetch`].
#[derive(Debug)]
pub struct ShareFetchReply {
    /// Only partitions that have records or an error. The errors are those of a partition's leader, never those of a
    /// coordinator: Java's `poll` would throw them.
    pub partitions: Vec<(TopicPartition, Result<AcquiredRecords, RequestError>)>,
    /// The memory of the records. The protocol keeps this, or a share of its own, until they are sent.
    pub share: ResponseShare,
    /// The size of a record that was left out because of [`ShareFetch::first_record_bytes_max`], or 0.
    pub withheld_bytes: usize,
}

/// The records that a fetch has locked in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcquiredRecords {
    pub leader_epoch: LeaderEpoch,
    /// Whole batches, in ascending order, which have exactly the acquired records.
    pub batches: Vec<Bytes>,
    /// In ascending order.
    pub ranges: Vec<AcquiredRange>,
}

/// The acknowledgements for one partition. They succeed or fail together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionAcknowledgements {
    pub partition: TopicPartition,
    /// In ascending order and without overlaps. Otherwise they are rejected.
    pub ranges: Vec<Acknowledgement>,
}

/// One result for each [`PartitionAcknowledgements`], in the order of the request. After `RequestTimedOut`, and after
/// `NotLeader` with an unknown outcome, the acknowledgements may still take effect.
pub type AcknowledgeResults = Vec<(TopicPartition, Result<(), RequestError>)>;

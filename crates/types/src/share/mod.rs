//! The vocabulary of queues, which Kafka calls share groups (KIP-932): locks, acknowledgements and record headers.

mod config;
mod config_keys;
mod iso_duration;
mod status;

use std::sync::Arc;
use std::time::Duration;

pub use self::config::{ShareOrdering, ShareStart};
pub use self::config_keys::{
    COPIED_BY_KEY, COPY_RECORD_KEY, DEAD_LETTER_OWNER_KEY, DEAD_LETTER_TOPIC_KEY, GROUP_CONFIG_KEYS, GroupConfigError,
    RENEWAL_KEY, ShareConfig, describe_group_configs, group_config, is_origin_key, normalize_group_config,
};
pub use self::status::{QueueCounters, QueueStatus, RecordState, UnfinishedRecord};
use crate::Offset;

/// The record header that delays the first delivery by a queue. Its value is a time in decimal milliseconds since 1970.
/// Any other value is ignored. Consumer groups ignore the header.
pub const DELIVER_AT_HEADER: &str = "highwater-deliver-at";

/// The names of the headers that a broker adds to a dead letter (KIP-1191). All values are text.
pub mod dead_letter {
    /// The name of a dead-letter topic begins with this.
    pub const TOPIC_PREFIX: &str = "dlq.";
    /// The name of the original record's topic.
    pub const TOPIC: &str = "__dlq.errors.topic";
    /// The id of that topic, which tells it from a later topic of the same name.
    pub const TOPIC_ID: &str = "highwater-topic-id";
    /// The leader epoch of the original record, which tells it from a later record at its offset. -1: not known.
    pub const LEADER_EPOCH: &str = "highwater-leader-epoch";
    pub const PARTITION: &str = "__dlq.errors.partition";
    pub const OFFSET: &str = "__dlq.errors.offset";
    /// The share group that has given up on the record.
    pub const GROUP: &str = "__dlq.errors.group";
    pub const DELIVERY_COUNT: &str = "__dlq.errors.delivery.count";
    /// Says whether the record was rejected, or has used up its deliveries.
    pub const MESSAGE: &str = "__dlq.errors.message";
    /// The worker's own words for its failure. Missing if it has stated none, or if the leader has changed since.
    pub const FAILURE_REASON: &str = "highwater-failure-reason";
    /// Present, with the value `true`, if the dead letter has the key, value and headers of the original record.
    pub const IS_COPY: &str = "highwater-record-copied";

    /// Returns the usual name of a queue's dead-letter topic. A byte that a topic name can't have is written in
    /// hexadecimal, so `a/b` has `dlq.a-2fb`, and `a:b` has `dlq.a-3ab`.
    pub fn default_topic(queue: &str) -> String {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let mut name = TOPIC_PREFIX.to_owned();
        name.extend(
            queue.bytes().map(|byte| if is_allowed(byte) { char::from(byte).into() } else { format!("-{byte:02x}") }),
        );
        name.truncate(crate::TopicName::LENGTH_MAX);
        name
    }
}

/// The longest back-off or delay of a released record.
pub const RELEASE_DELAY_MAX: Duration = Duration::from_secs(24 * 3600);

/// What a worker decides about a record that it has acquired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AcknowledgeType {
    /// The response had no record at this offset. Finishes it, like `Accept`.
    Gap,
    /// The record is processed, and is not delivered again.
    Accept,
    /// The record is delivered again after the group's back-off, unless it has reached the delivery limit.
    Release,
    /// The same as `Release`, with this delay instead of the back-off. At most [`RELEASE_DELAY_MAX`].
    ReleaseAfter(Duration),
    /// The application has never seen the record. It is delivered again immediately, and this delivery does not count.
    Refund,
    /// The record can't be processed. It becomes a dead letter, or a dead record if the group has no topic for those.
    Reject,
    /// The worker needs more time: the lock gets its full duration again (KIP-1222).
    Renew,
}

/// An operator's decision about one unfinished record, whichever worker holds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intervention {
    /// Ends the record's lock, back-off or delay. It gets at least one more delivery.
    Release,
    /// Gives up on the record, as [`AcknowledgeType::Reject`] does.
    Reject,
}

/// A worker's words for why its work on a record has failed. The text is not empty, and clones share it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailureReason(Arc<str>);

impl FailureReason {
    pub const BYTES_MAX: usize = 1024;

    /// Keeps the characters in the first [`BYTES_MAX`](Self::BYTES_MAX) bytes. Returns `None` for an empty text.
    pub fn new(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| Self(text[..text.floor_char_boundary(Self::BYTES_MAX)].into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// One decision about all offsets from `first` to `last`, both included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acknowledgement {
    pub first: Offset,
    pub last: Offset,
    pub kind: AcknowledgeType,
    /// Goes into the dead letters that this decision causes.
    pub reason: Option<FailureReason>,
}

/// The offsets from `first` to `last`, both included, which a worker has locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcquiredRange {
    pub first: Offset,
    pub last: Offset,
    /// 1 for the first delivery.
    pub delivery_count: u16,
}

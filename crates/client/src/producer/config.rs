//! Settings of a producer.

use std::sync::Arc;
use std::time::Duration;

use highwater_proto::{MESSAGE_SIZE_MAX, v1};
use highwater_record::Compression;

use crate::InvalidSetting;
use crate::producer::partitioner::Partitioner;
use crate::setters::setters;

/// When a record counts as delivered. [`ProducerConfig`] says what each choice guarantees.
///
/// These are the three values of Kafka's protocol, so applications can match on them exhaustively.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Acks {
    /// Once the record was handed to the connection. Nobody says whether it arrived.
    None,
    /// Once the record is in the leader's log. It is lost if the leader dies before a follower has it.
    Leader,
    /// Once the record is committed: every in-sync replica has it.
    #[default]
    All,
}

impl From<Acks> for v1::Acks {
    fn from(acks: Acks) -> Self {
        match acks {
            Acks::None => Self::None,
            Acks::Leader => Self::Leader,
            Acks::All => Self::All,
        }
    }
}

/// Accepts the values of the command line: `none`, `leader`, `all`, or Kafka's `0`, `1`, `-1`.
impl std::str::FromStr for Acks {
    type Err = InvalidSetting;
    fn from_str(text: &str) -> Result<Self, InvalidSetting> {
        match text {
            "none" | "0" => Ok(Self::None),
            "leader" | "1" => Ok(Self::Leader),
            "all" | "-1" => Ok(Self::All),
            _ => Err(InvalidSetting {
                setting: "acks",
                value: text.to_owned(),
                allowed: "none, leader or all (0, 1 or -1)",
            }),
        }
    }
}

impl std::fmt::Display for Acks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Leader => "leader",
            Self::All => "all",
        })
    }
}

/// The way in which a partition is chosen for records that name none.
#[derive(Clone, Default)]
#[non_exhaustive]
pub enum Partitioning {
    /// Records with a key go to the partition that the key's hash selects, which is the same as with Kafka's default
    /// partitioner. Records without a key stay with one partition until a batch is full. They then move on to another
    /// one that has little queued. This makes batches large.
    #[default]
    KeyOrSticky,
    /// All partitions in turn, whether records have keys or not.
    RoundRobin,
    /// The partition that this partitioner returns.
    Custom(Arc<dyn Partitioner>),
}

impl std::fmt::Debug for Partitioning {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::KeyOrSticky => "KeyOrSticky",
            Self::RoundRobin => "RoundRobin",
            Self::Custom(_) => "Custom",
        })
    }
}

/// Settings of a producer. The defaults lose no acknowledged record and store none twice. They suit most uses.
///
/// What each strategy guarantees:
///
/// | strategy | settings | an acknowledged record | duplicates |
/// |---|---|---|---|
/// | at most once | `acks: None` | may be lost: it was handed to the connection | never |
/// | at least once, weaker | `acks: Leader` | is lost if the leader dies before a follower has it | possible |
/// | at least once | `acks: All`, idempotence off | is committed | possible |
/// | without duplicates | the default: `acks: All` with idempotence | is committed | never |
/// | exactly once | [transactions](crate::TransactionalProducer) | is committed with its transaction | never |
///
/// - A committed record survives crashes, power losses and one bad disk, with the default topic configs.
/// - Duplicates arise when the response to a request is lost, and the producer sends the records again. With
///   idempotence, the leader recognises them, even after a change of leader or a restart of brokers (KIP-98).
/// - `read_committed` consumers see all records of a transaction or none, whatever partitions they are in.
///
/// Idempotence covers the retries that the producer makes itself. It does not cover an application that sends a failed
/// record again. If the record failed with [`Outcome::Unknown`](crate::Outcome), it may be in the log, and the second
/// one is a new record to the brokers. The producer never takes that risk by itself: it reports the error.
///
/// All strategies keep the order within a partition, with one exception: a record whose outcome is unknown may still
/// appear after later ones.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ProducerConfig {
    /// When a record counts as delivered.
    pub acks: Acks,
    /// True to give batches sequence numbers, so that the leader stores each batch once, however often it is sent.
    /// Needs `acks: All`. `None` turns it on with `acks: All`, and off otherwise.
    pub idempotence: Option<bool>,
    /// The codec that compresses the batches.
    pub compression: Compression,
    /// The compression level, in the codec's own scale. `None`: the codec's default.
    pub compression_level: Option<i32>,
    /// The size at which a batch is closed, in bytes before compression. A topic's `max.message.bytes` may lower it.
    pub batch_bytes: usize,
    /// The time for which a batch that is not full waits for more records. With zero, a batch is sent as soon as its
    /// partition has nothing in flight. Batches still fill up under load, while the one before is on its way.
    pub linger: Duration,
    /// The most requests in flight to one broker. A partition is in one of them at most, which keeps its order over
    /// retries.
    pub in_flight_max: usize,
    /// The size at which a request is full, in bytes of batches. A larger batch goes alone. With idempotence, a request
    /// has at most five batches of a partition.
    pub request_bytes_max: usize,
    /// The buffer: the most bytes of records that are accepted and not yet settled. While it is full,
    /// [`send`](crate::Producer::send) waits.
    pub buffer_bytes: usize,
    /// The timeout from [`send`](crate::Producer::send) to the acknowledgement, including all retries. Then the
    /// record fails. Also the longest time that `send` waits for room in the buffer.
    pub delivery_timeout: Duration,
    /// The timeout of one attempt.
    pub request_timeout: Duration,
    /// The pause before the first retry. It doubles with each further retry, and is varied by up to a fifth, so that
    /// clients do not retry in step.
    pub retry_backoff: Duration,
    /// The longest pause between retries.
    pub retry_backoff_max: Duration,
    /// The stream to a broker is closed after this time without a request. The next record opens another.
    pub idle_timeout: Duration,
    /// The way in which a partition is chosen for records that name none.
    pub partitioning: Partitioning,
    /// Returns the current [`tracing`] span as the value of a W3C `traceparent` header. `None` if nobody collects
    /// spans.
    ///
    /// If this is set, the producer creates a span of each record, from [`send`](crate::Producer::send) to the
    /// acknowledgement, and adds the span to the record's headers. So the spans of brokers and consumers join the same
    /// trace. Records that have the header already are sent as they are. docs/guides/tracing.md has an example for
    /// OpenTelemetry. Default: no spans.
    pub trace_parent: Option<fn() -> Option<String>>,
}

setters!(ProducerConfig {
    acks: Acks,
    compression: Compression,
    compression_level: Option<i32>,
    batch_bytes: usize,
    linger: Duration,
    in_flight_max: usize,
    request_bytes_max: usize,
    buffer_bytes: usize,
    delivery_timeout: Duration,
    request_timeout: Duration,
    retry_backoff: Duration,
    retry_backoff_max: Duration,
    idle_timeout: Duration,
    partitioning: Partitioning,
    trace_parent: Option<fn() -> Option<String>>,
});

impl Default for ProducerConfig {
    fn default() -> Self {
        Self {
            acks: Acks::All,
            idempotence: None,
            compression: Compression::None,
            compression_level: None,
            batch_bytes: 256 << 10,
            linger: Duration::ZERO,
            in_flight_max: 5,
            request_bytes_max: 2 << 20,
            buffer_bytes: 64 << 20,
            delivery_timeout: Duration::from_secs(120),
            request_timeout: Duration::from_secs(30),
            retry_backoff: Duration::from_millis(20),
            retry_backoff_max: Duration::from_secs(1),
            idle_timeout: Duration::from_secs(60),
            partitioning: Partitioning::KeyOrSticky,
            trace_parent: None,
        }
    }
}

impl ProducerConfig {
    /// Turns [`idempotence`](Self::idempotence) on or off.
    #[must_use]
    pub fn idempotence(self, on: bool) -> Self {
        Self { idempotence: Some(on), ..self }
    }

    pub(crate) fn is_idempotent(&self) -> bool {
        self.idempotence.unwrap_or(self.acks == Acks::All)
    }

    pub(crate) fn check(&self) -> Result<(), InvalidSetting> {
        let within = |setting, value: usize, max: usize, allowed| {
            let fits = (1..=max).contains(&value);
            if fits { Ok(()) } else { Err(InvalidSetting { setting, value: value.to_string(), allowed }) }
        };
        if self.is_idempotent() && self.acks != Acks::All {
            let value = format!("on with acks={}", self.acks);
            let allowed = "idempotence needs acks=all: set that, or turn idempotence off";
            return Err(InvalidSetting { setting: "idempotence", value, allowed });
        }
        within("batch_bytes", self.batch_bytes, 64 << 20, "1 byte to 64 MiB")?;
        within("in_flight_max", self.in_flight_max, 1000, "1 to 1000")?;
        within("request_bytes_max", self.request_bytes_max, MESSAGE_SIZE_MAX - (1 << 20), "1 byte to 64 MiB")?;
        within("buffer_bytes", self.buffer_bytes, u32::MAX as usize, "1 byte to 4 GiB")?;
        let positive = |setting, value: Duration| {
            let allowed = "more than zero";
            if value.is_zero() { Err(InvalidSetting { setting, value: "zero".to_owned(), allowed }) } else { Ok(()) }
        };
        positive("delivery_timeout", self.delivery_timeout)?;
        positive("idle_timeout", self.idle_timeout)?;
        positive("request_timeout", self.request_timeout)
    }
}

//! The settings of a producer.

use std::sync::Arc;
use std::time::Duration;

use highwater_env::Entropy;
use highwater_record::Compression;

use super::accumulator::BACKOFF_MAX;
use crate::kafka::Flavor;

/// The settings of a producer. Idempotence, `acks=all`, unlimited retries and five requests in flight are fixed.
#[derive(Debug, Clone)]
pub struct ProducerConfig {
    pub flavor: Flavor,
    pub transactional_id: Option<Arc<str>>,
    /// `linger.ms`.
    pub linger: Duration,
    /// `batch.size`.
    pub batch_bytes: usize,
    pub compression: Compression,
    /// `request.timeout.ms`: how long a leader waits for its replicas.
    pub request_timeout: Duration,
    /// `retry.backoff.max.ms`: the longest pause before a batch is sent again.
    pub retry_backoff_max: Duration,
    /// `delivery.timeout.ms`: after this time a batch is not sent again.
    pub delivery_timeout: Duration,
    /// `transaction.timeout.ms`.
    pub transaction_timeout: Duration,
    /// How long a call for a transaction waits: `max.block.ms` in Java, and an argument in librdkafka.
    pub call_timeout: Duration,
    /// True if the client uses version 2 of transactions (KIP-890) if the cluster has it, as Java does since 4.0.
    pub knows_transaction_v2: bool,
}

impl ProducerConfig {
    /// The client's defaults, with `enable.idempotence=true` for librdkafka.
    pub fn new(flavor: Flavor) -> Self {
        let (batch_bytes, delivery_seconds) = match flavor {
            Flavor::Librdkafka => (1_000_000, 300),
            Flavor::Java => (16_384, 120),
        };
        Self {
            flavor,
            transactional_id: None,
            linger: Duration::from_millis(5),
            batch_bytes,
            compression: Compression::None,
            request_timeout: Duration::from_secs(30),
            retry_backoff_max: BACKOFF_MAX,
            delivery_timeout: Duration::from_secs(delivery_seconds),
            transaction_timeout: Duration::from_secs(60),
            call_timeout: Duration::from_secs(60),
            knows_transaction_v2: flavor == Flavor::Java,
        }
    }

    /// Draws settings that applications choose. The request timeout is often short, so that a producer gives up on a
    /// silent broker while the fault lasts. The delivery timeout stays the default.
    pub fn draw(flavor: Flavor, random: &dyn Entropy) -> Self {
        let defaults = Self::new(flavor);
        let codecs = [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
        Self {
            linger: Duration::from_millis(one_of(random, &[0, 0, 5, 50])),
            batch_bytes: one_of(random, &[200, 4_096, defaults.batch_bytes]),
            compression: if random.below(4) == 0 { one_of(random, &codecs) } else { Compression::None },
            request_timeout: Duration::from_secs(one_of(random, &[2, 2, 5, 30])),
            knows_transaction_v2: defaults.knows_transaction_v2 && random.below(4) > 0,
            ..defaults
        }
    }

    /// Makes the producer transactional. librdkafka then limits the delivery timeout to the transaction timeout.
    #[must_use]
    pub fn transactional(self, id: impl Into<Arc<str>>, transaction_timeout: Duration) -> Self {
        let delivery_timeout = match self.flavor {
            Flavor::Librdkafka => self.delivery_timeout.min(transaction_timeout),
            Flavor::Java => self.delivery_timeout,
        };
        Self { transactional_id: Some(id.into()), transaction_timeout, delivery_timeout, ..self }
    }

    /// The timeout for a response. The default of librdkafka's `socket.timeout.ms` is twice that of
    /// `request.timeout.ms`.
    pub(in crate::kafka) fn socket_timeout(&self) -> Duration {
        match self.flavor {
            Flavor::Librdkafka => 2 * self.request_timeout,
            Flavor::Java => self.request_timeout,
        }
    }
}

pub(super) fn one_of<T: Copy>(random: &dyn Entropy, values: &[T]) -> T {
    values[random.below(values.len() as u64) as usize]
}

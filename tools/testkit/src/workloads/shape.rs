//! Draws the settings of writers from a seed.

use std::time::Duration;

use highwater_client::{Acks, Compression, ProducerConfig};
use highwater_env::Entropy;

use super::appends::WritersConfig;

/// Draws rates, sizes, codec, batching and idempotence. Times are short, because a simulation must be fast.
pub fn draw(random: &dyn Entropy, topic: &str, partitions: u32, acks: Acks, delivery: Duration) -> WritersConfig {
    let one_of = |values: &[u64]| values[random.below(values.len() as u64) as usize];
    let codecs = [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
    let compression = codecs[random.below(codecs.len() as u64) as usize];
    // Small values often, or large ones seldom.
    let (value_bytes, burst, every) = match random.below(8) {
        0 => (20_000, 1, 500),
        1 | 2 => (2_000, 2, 100),
        3 => (16, 20, 100),
        _ => (64, 5, 40),
    };
    let idempotence = acks == Acks::All && random.below(4) > 0;
    let producer = ProducerConfig::default()
        .acks(acks)
        .idempotence(idempotence)
        .compression(compression)
        .linger(Duration::from_millis(one_of(&[0, 0, 5, 50])))
        .batch_bytes(one_of(&[200, 4_096, 65_536]) as usize)
        .in_flight_max(one_of(&[1, 5, 20]) as usize)
        .delivery_timeout(delivery);
    let keys = one_of(&[0, 7, 1_000]);
    WritersConfig {
        writers: 1,
        value_bytes,
        burst,
        every: Duration::from_millis(every),
        keys,
        producer,
        ..WritersConfig::new(topic, partitions)
    }
}

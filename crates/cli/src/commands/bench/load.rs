//! The arguments that describe the load of a benchmark.

use std::time::Duration;

use clap::Args;
use highwater_client::{Acks, Compression, ProducerConfig};
use highwater_loadgen::Load;

use crate::args::{parse_seconds, parse_size, size_within};
use crate::failure::{Failure, Outcome};

#[derive(Debug, Clone, Args)]
pub struct LoadArgs {
    /// Record value size, in bytes.
    #[arg(long, short = 's', default_value = "1024", value_parser = size_within(16..=16_777_216), value_name = "BYTES")]
    pub record_size: u32,
    /// Total records per second. [default: unthrottled]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), value_name = "RECORDS")]
    pub rate: Option<u64>,
    /// Duration after the warm-up, in seconds.
    #[arg(long, short = 'd', default_value = "10", value_parser = parse_seconds, value_name = "SECONDS")]
    pub duration: Duration,
    /// Warm-up duration, in seconds.
    #[arg(long, default_value = "2", value_parser = parse_seconds, value_name = "SECONDS")]
    pub warm_up: Duration,
    /// Required acks: none, leader or all.
    #[arg(long, default_value = "all")]
    pub acks: Acks,
    /// Compression codec: none, gzip, snappy, lz4 or zstd.
    #[arg(long, short = 'z', default_value = "none", value_name = "CODEC")]
    pub compression: Compression,
    /// Disable idempotence. Retries can then write duplicates.
    #[arg(long)]
    pub no_idempotence: bool,
    /// Batch size, in bytes. [default: the client's]
    #[arg(long, value_parser = parse_size::<usize>, value_name = "BYTES")]
    pub batch_bytes: Option<usize>,
    /// Time to wait for a batch to fill, in milliseconds. [default: the client's]
    #[arg(long, value_name = "MS")]
    pub linger_ms: Option<f64>,
    /// Maximum in-flight requests per broker. [default: the client's]
    #[arg(long, value_name = "COUNT")]
    pub in_flight: Option<usize>,
    /// Number of producers, each with its own connections.
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u32).range(1..=1000), value_name = "COUNT")]
    pub producers: u32,
    /// Number of distinct keys. [default: no keys]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), value_name = "COUNT")]
    pub keys: Option<u64>,
}

impl LoadArgs {
    pub fn to_load(&self) -> Outcome<Load> {
        let mut config = ProducerConfig::default().acks(self.acks).compression(self.compression);
        if self.no_idempotence {
            config.idempotence = Some(false);
        }
        config.batch_bytes = self.batch_bytes.unwrap_or(config.batch_bytes);
        config.in_flight_max = self.in_flight.unwrap_or(config.in_flight_max);
        if let Some(ms) = self.linger_ms {
            let linger = Duration::try_from_secs_f64(ms / 1000.0);
            config.linger = linger.map_err(|_| Failure::usage(format!("--linger-ms can't be {ms}")))?;
        }
        Ok(Load {
            record_size: self.record_size as usize,
            rate: self.rate,
            duration: self.duration,
            producers: self.producers,
            keys: self.keys,
            deliver_in: None,
            config,
        })
    }
}

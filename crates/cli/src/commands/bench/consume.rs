//! `highwater bench consume`: measures reading.

use std::time::{Duration, Instant};

use clap::Args;
use highwater_client::{Compression, Offset, OffsetAt, PartitionId, ProducerConfig};
use highwater_loadgen::{fill, read_to_ends};

use super::produce::{own_cpu, own_cpu_since};
use super::report::{Measured, Report, Settings};
use super::target::{BenchTarget, TargetArgs};
use crate::args::size_within;
use crate::failure::Outcome;
use crate::output::OutputArgs;

/// Measure consumer throughput.
///
/// Reads a topic from beginning to end. Without --topic, a temporary topic is filled first, so reads may be served from
/// the brokers' memory.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater bench consume --local --fill-mb 1000
  highwater bench consume --topic orders --consumers 3 --output json")]
pub struct Consume {
    /// Data to produce before consuming, in MB. Ignored with --topic.
    #[arg(long, default_value = "500", value_name = "MB")]
    fill_mb: u64,
    /// Record value size, in bytes. Ignored with --topic.
    #[arg(long, short = 's', default_value = "1024", value_parser = size_within(16..=16_777_216), value_name = "BYTES")]
    record_size: u32,
    /// Compression codec. Ignored with --topic.
    #[arg(long, short = 'z', default_value = "none", value_name = "CODEC")]
    compression: Compression,
    /// Number of consumers that share the partitions.
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u32).range(1..=1000), value_name = "COUNT")]
    consumers: u32,
    /// Number of runs; the best is reported.
    #[arg(long, default_value = "3", value_parser = clap::value_parser!(u32).range(1..), value_name = "COUNT")]
    repeat: u32,
    #[command(flatten)]
    pub target_args: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl Consume {
    pub async fn run(self, target: &mut BenchTarget) -> Outcome {
        if self.target_args.topic.is_none() {
            let config = ProducerConfig::default().compression(self.compression);
            let records = (self.fill_mb * 1_000_000).div_ceil(self.record_size.into());
            fill(&target.client, config, &target.topic, records, self.record_size as usize, None).await?;
        }
        let ends = target.client.admin().list_offsets(&target.topic, OffsetAt::Latest).await?;
        let ends: Vec<(PartitionId, Offset)> =
            ends.into_iter().map(|(id, found)| (id, found.offset.unwrap_or(Offset::ZERO))).collect();
        let mut best: Option<Report> = None;
        for _ in 0..self.repeat {
            let servers = target.usage();
            let client = own_cpu();
            let began = Instant::now();
            let read = read_to_ends(&target.client, &target.topic, &ends, self.consumers as usize).await?;
            let measured = Measured {
                records: read.records,
                bytes: read.bytes,
                failed: 0,
                took: read.last_record_at.map_or(Duration::ZERO, |last| last.duration_since(began)),
                client_cpu: own_cpu_since(client),
            };
            let settings = Settings::new(&target.shape, None);
            let report = Report::new("consume", settings, &measured, target.usage_since(&servers));
            if best.as_ref().is_none_or(|best| best.mb_per_second < report.mb_per_second) {
                best = Some(report);
            }
        }
        best.map_or(Ok(()), |best| best.print(self.output))
    }
}

//! `highwater bench queue`: measures the workers of a queue.

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use highwater_client::{GroupAlteration, ProducerConfig, QueueConfig, StartAt};
use highwater_loadgen::{Load, Stamps, WorkTotals, Workers, WorkersConfig, fill};
use highwater_local_cluster::NodeId;
use highwater_record_tools::{apply_queue_reset, plan_queue_reset};
use serde::Serialize;

use super::produce::{own_cpu_since, usage_at};
use super::report::{Measured, Report, Settings, check_all_written};
use super::target::{BenchTarget, TargetArgs};
use crate::args::{parse_seconds, size_within};
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, format_facts, format_thousands};

/// With a rate, the time before the measurement. The workers join the group in it.
const WARM_UP: Duration = Duration::from_secs(2);
/// Time without a record after which nobody waits for the missing ones. It is longer than a lock.
const SILENCE_MAX: Duration = Duration::from_secs(45);

/// Measure queue throughput or, with --rate, delivery latency.
///
/// Each worker is a member of a new queue, and works on one record at a time. The ideal rate is that of workers who
/// never wait for a record. A record is out of order if its work ends after the work on a later record of its key has
/// begun.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater bench queue --local -p 1 --workers 64 --work 10ms --keys 2000 --ordered --records 40000
  highwater bench queue --local -p 1 --locks 10000 --records 2000000    # no work: maximum throughput
  highwater bench queue --local --rate 500                              # from produce to an idle worker
  highwater bench queue --local -p 1 --rate 500 --kill leader           # the pause after kill -9
  highwater bench queue --local -p 1 --rate 10000 --deliver-in 10s      # how late 100,000 delayed records are")]
pub struct Queue {
    /// Number of workers.
    #[arg(long, short = 'w', default_value = "4", value_parser = clap::value_parser!(u32).range(1..=1000))]
    #[arg(value_name = "COUNT")]
    workers: u32,
    /// Simulated processing time per record, such as 10ms. [default: none]
    #[arg(long, value_parser = parse_seconds, value_name = "TIME")]
    work: Option<Duration>,
    /// Enable per-key ordering (share.ordering=key).
    #[arg(long, requires = "keys")]
    ordered: bool,
    /// Number of distinct keys. [default: no keys]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), value_name = "COUNT")]
    keys: Option<u64>,
    /// Record value size, in bytes.
    #[arg(long, short = 's', default_value = "100", value_parser = size_within(16..=1_000_000), value_name = "BYTES")]
    record_size: u32,
    /// Maximum locked records per partition (share.partition.max.record.locks).
    #[arg(
        long,
        default_value = "2000",
        value_parser = clap::value_parser!(u32).range(1..=10_000),
        value_name = "COUNT"
    )]
    locks: u32,
    /// Maximum locked records per worker. [default: --locks divided by twice the workers]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100_000), value_name = "COUNT")]
    prefetch: Option<u32>,
    /// Backlog size: records to produce before the workers start.
    #[arg(
        long,
        short = 'n',
        default_value = "100000",
        value_parser = clap::value_parser!(u64).range(1..),
        value_name = "COUNT"
    )]
    records: u64,
    /// Records per second to produce while the workers run, instead of a backlog. Measures latency.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), value_name = "RECORDS", conflicts_with = "records")]
    rate: Option<u64>,
    /// With --rate: duration after the warm-up, in seconds.
    #[arg(
        long,
        short = 'd',
        default_value = "10",
        value_parser = parse_seconds,
        value_name = "SECONDS",
        requires = "rate"
    )]
    duration: Duration,
    /// With --rate: delivery delay of each record. Latency is measured from the due time.
    #[arg(long, value_parser = parse_seconds, value_name = "TIME", requires = "rate")]
    deliver_in: Option<Duration>,
    /// With --local: broker to kill halfway through (kill -9).
    #[arg(long, value_enum, value_name = "BROKER", requires = "local")]
    kill: Option<Victim>,
    #[command(flatten)]
    pub target_args: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Victim {
    /// The leader of partition 0.
    Leader,
    /// The coordinator of the queue.
    Coordinator,
}

#[derive(Debug, Serialize)]
struct QueueReport {
    #[serde(flatten)]
    report: Report,
    workers: u32,
    work_ms: f64,
    /// The mean time that the work has really taken, from which the ideal rate follows. A sleep can only be late.
    measured_work_ms: f64,
    ordered: bool,
    keys: Option<u64>,
    locks: u32,
    prefetch: u32,
    /// The measured rate divided by that of workers who never wait. `None`: without work, or at a fixed rate.
    share_of_ideal_rate: Option<f64>,
    out_of_order: u64,
    duplicates: u64,
    longest_pause_ms: f64,
}

impl Queue {
    pub async fn run(self, target: &mut BenchTarget) -> Outcome {
        let queue = self.create_queue(target).await?;
        if self.rate.is_none() {
            let config = ProducerConfig::default();
            let size = self.record_size as usize;
            fill(&target.client, config, &target.topic, self.records, size, self.keys).await?;
        }
        let began = Instant::now();
        let warm = if self.rate.is_some() { began + WARM_UP } else { began };
        let delay = self.deliver_in.unwrap_or_default();
        let config = WorkersConfig {
            workers: self.workers,
            worker: QueueConfig::new(&queue, [&target.topic]).prefetch(self.prefetch() as usize),
            work: self.work.unwrap_or_default(),
            release_one_in: None,
            stamps: self.rate.map(|_| Stamps { began, warm, delay }),
        };
        let mut workers = Workers::start(&target.client, &config)?;
        let silence_max = SILENCE_MAX.saturating_add(delay).saturating_add(config.work);
        let sending = self.rate.map(|rate| self.load(rate).run(&target.client, &target.topic, began, warm));
        let written = async {
            let Some(sending) = sending else { return Ok(self.records) };
            let sent = sending.await?;
            check_all_written(&sent).map(|()| sent.records)
        };
        let usage_and_kill = async {
            let usage = usage_at(target, warm).await;
            if let Some(victim) = self.kill {
                let planned = self.rate.map_or(self.records, |rate| (rate as f64 * self.duration.as_secs_f64()) as u64);
                workers.wait_for(planned / 2, silence_max).await?;
                kill(target, &queue, victim).await?;
            }
            Ok::<_, Failure>(usage)
        };
        let (written, (servers, client)) = tokio::try_join!(written, usage_and_kill)?;
        workers.wait_for(written, silence_max).await?;
        let servers = target.usage_since(&servers);
        let client_cpu = own_cpu_since(client);
        let done = workers.stop().await?;
        let bytes = done.records * u64::from(self.record_size);
        let measured = Measured { records: done.records, bytes, failed: 0, took: done.took(), client_cpu };
        let settings =
            Settings { record_size: Some(self.record_size), rate: self.rate, ..Settings::new(&target.shape, None) };
        let report = Report::new("queue", settings, &measured, servers).with_latency(&done.latency);
        self.output.print(&self.extend_report(report, &done), QueueReport::to_text)?;
        match written.saturating_sub(done.records) {
            0 if self.ordered && done.out_of_order > 0 => {
                Err(Failure::verification(format!("{} record(s) were out of order", done.out_of_order)))
            }
            0 => Ok(()),
            missing => Err(Failure::verification(format!("{missing} acknowledged record(s) did not reach a worker"))),
        }
    }

    /// Creates a queue that begins at the end of the topic, and returns its id.
    async fn create_queue(&self, target: &mut BenchTarget) -> Outcome<String> {
        let queue = format!("bench-{:016x}", highwater_env::Env::real().entropy.next_u64());
        target.created_queue = Some(queue.clone());
        let admin = target.client.admin();
        let configs = GroupAlteration::new()
            .set("share.ordering", if self.ordered { "key" } else { "none" })
            .set("share.partition.max.record.locks", self.locks.to_string());
        admin.alter_group_configs(&queue, configs).await?;
        let topic = admin.describe_topic(&target.topic).await?;
        let planned = plan_queue_reset(&admin, &queue, &target.topic, &[], &[], StartAt::End).await?;
        apply_queue_reset(&admin, &queue, topic.id, &planned).await?;
        Ok(queue)
    }

    fn prefetch(&self) -> u32 {
        self.prefetch.unwrap_or(self.locks.div_ceil(2 * self.workers))
    }

    fn load(&self, rate: u64) -> Load {
        Load {
            record_size: self.record_size as usize,
            rate: Some(rate),
            duration: self.duration,
            producers: 1,
            keys: self.keys,
            deliver_in: self.deliver_in,
            config: ProducerConfig::default(),
        }
    }

    fn extend_report(&self, report: Report, done: &WorkTotals) -> QueueReport {
        let share = done.busy.as_secs_f64() / (report.seconds * f64::from(self.workers));
        QueueReport {
            report,
            workers: self.workers,
            work_ms: self.work.unwrap_or_default().as_secs_f64() * 1000.0,
            measured_work_ms: done.busy.as_secs_f64() * 1000.0 / done.records.max(1) as f64,
            ordered: self.ordered,
            keys: self.keys,
            locks: self.locks,
            prefetch: self.prefetch(),
            share_of_ideal_rate: (self.work.is_some() && self.rate.is_none()).then_some(share),
            out_of_order: done.out_of_order,
            duplicates: done.duplicates,
            longest_pause_ms: done.longest_pause.as_secs_f64() * 1000.0,
        }
    }
}

async fn kill(target: &mut BenchTarget, queue: &str, victim: Victim) -> Outcome {
    let admin = target.client.admin();
    let broker = match victim {
        Victim::Coordinator => admin.group_coordinator(queue).await?,
        Victim::Leader => {
            let leader = admin.describe_topic(&target.topic).await?.partitions.first().and_then(|first| first.leader);
            leader.ok_or_else(|| Failure::failed("partition 0 has no leader that could be killed"))?
        }
    };
    target.kill(NodeId::Broker(broker))
}

impl QueueReport {
    fn to_text(&self) -> String {
        let Self { workers, work_ms, locks, prefetch, .. } = self;
        let keys = self.keys.map_or("no keys".to_owned(), |keys| format!("{} keys", format_thousands(keys)));
        let order = if self.ordered { "ordered" } else { "unordered" };
        let queue =
            format!("{workers} worker(s), {work_ms} ms of work, {keys}, {order}, {locks} locks, prefetch {prefetch}");
        let mut results = Vec::new();
        if let Some(share) = self.share_of_ideal_rate {
            let percent = share * 100.0;
            let work = self.measured_work_ms;
            results.push(("workers", format!("{percent:.1} % of the ideal rate; processing time {work:.1} ms/record")));
        }
        let deliveries = format!(
            "{} out of order, {} duplicate(s), max pause {:.0} ms",
            format_thousands(self.out_of_order),
            format_thousands(self.duplicates),
            self.longest_pause_ms
        );
        results.push(("deliveries", deliveries));
        let mut facts = self.report.facts();
        // The first three lines are the benchmark, its load and the throughput.
        facts.splice(3..3, results);
        facts.insert(2, ("queue", queue));
        format_facts(&facts)
    }
}

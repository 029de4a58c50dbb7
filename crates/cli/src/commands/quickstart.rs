//! `highwater quickstart`: shows on this machine, in a few seconds, that a cluster keeps its guarantees.
//!
//! Records are written to a cluster of real processes. Half way, the leader of a partition is killed, and later started
//! again. Then everything is read back and checked. A broken guarantee gives exit code 4.

mod group;
mod input;
mod queue;
mod stream;
mod summary;
mod transaction;
mod verify;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use highwater_client::{BrokerId, Client, NewTopic};
use highwater_local_cluster::{LocalCluster, LocalClusterConfig};
use highwater_server::EndSignal;
use highwater_settings::CONSOLE_PORT;

use super::cluster::{print_cluster, this_binary};
use crate::args::{block_on, parse_seconds};
use crate::failure::{Failure, Outcome};
use crate::output::{format_thousands, print_line};

use input::Input;

pub const PARTITIONS: u32 = 6;
const NODES: u32 = 3;
/// Timeout for each step of the cluster, such as its start.
const STEP_MAX: Duration = Duration::from_secs(20);

/// Start a local cluster, kill a leader under load, and verify that no record is lost.
///
/// Runs 3 controllers and 3 brokers as separate processes in a temporary directory. The topic has 6 partitions,
/// replication factor 3 and min.insync.replicas=2. The leader of partition 0 is killed mid-stream (kill -9), and later
/// restarted. Every acknowledged record must then be consumed unchanged and in order by key.
///
/// Next, one of three members of a consumer group is killed, and the others resume from its committed offsets. A queue
/// with 32 workers processes the 6 partitions in order by key. One transaction across all partitions is aborted, and
/// another committed.
///
/// Exits with 0 if all checks pass, and with 4 if verification fails.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater quickstart
  highwater quickstart --keep                                # keep the cluster running
  highwater quickstart --input events.jsonl --key-field user_id")]
pub struct Quickstart {
    /// Text or JSON Lines file with one record per line. [default: 27,004 flights from New York in January 2013, built
    /// in]
    #[arg(long, short = 'i', value_name = "FILE")]
    input: Option<PathBuf>,
    /// JSON field to use as the record key. [default: for the built-in flights, tailnum (the aircraft)]
    #[arg(long, short = 'k', alias = "key", value_name = "FIELD")]
    key_field: Option<String>,
    /// Keep the cluster running afterwards, until Ctrl-C.
    #[arg(long)]
    keep: bool,
    /// Throttle the producer so that the stream lasts this many seconds.
    #[arg(long, default_value = "5", value_parser = parse_seconds, value_name = "SECONDS")]
    stream_seconds: Duration,
}

/// A run of the quick start, with its cluster and a client of that.
struct QuickstartRun {
    cluster: LocalCluster,
    client: Client,
    topic: String,
    began: Instant,
}

impl Quickstart {
    pub fn run(self) -> Outcome {
        block_on(async {
            let mut end = EndSignal::new()?;
            let (mut run, checked) = tokio::select! {
                biased;
                () = end.wait() => return Err(Failure::failed("interrupted; temporary files removed")),
                done = self.quickstart() => done?,
            };
            if checked.is_err() {
                run.cluster.keep_files();
                print_line(format!("\nNode logs and data are kept in {}", run.cluster.dir().display()))?;
            }
            if self.keep {
                print_line("")?;
                print_cluster(&run.cluster)?;
                print_line("\nPress Ctrl-C to stop the cluster and delete its files.")?;
                end.wait().await;
            }
            checked
        })
    }

    /// Runs all steps. Returns the cluster, which still runs, and whether it has kept its guarantees.
    async fn quickstart(&self) -> Outcome<(QuickstartRun, Outcome)> {
        let began = Instant::now();
        let input = match &self.input {
            Some(path) => Input::from_file(path, self.key_field.as_deref())?,
            None => Input::flights(self.key_field.as_deref())?,
        };
        let mut run = start(began, &input, self.keep).await?;
        let checked = run.run_steps(&input, self.stream_seconds).await;
        Ok((run, checked))
    }
}

/// Starts the cluster, and creates the topic. `keep`: the cluster stays after the run, so its brokers have consoles.
async fn start(began: Instant, input: &Input, keep: bool) -> Outcome<QuickstartRun> {
    print_line(format!("Input: {}, {} records", input.name, format_thousands(input.records.len() as u64)))?;
    // These times are shorter than the defaults, so that the partitions of a dead group member are taken over after 3 s
    // instead of 10 s.
    let console_port = keep.then_some(CONSOLE_PORT);
    let config = LocalClusterConfig {
        controllers: NODES,
        brokers: NODES,
        console_port,
        ..LocalClusterConfig::new(this_binary()?)
    }
    .setting("broker.group_session_timeout_ms", 3000)
    .setting("broker.group_heartbeat_interval_ms", 500);
    let starting = Instant::now();
    let mut cluster = LocalCluster::prepare(config)?;
    cluster.start_all()?;
    cluster.wait_ready(STEP_MAX).await?;
    let took = starting.elapsed().as_secs_f64();
    let dir = cluster.dir().display();
    print_line(format!("Cluster: {NODES} controllers and {NODES} brokers ready after {took:.1} s, in {dir}"))?;
    let client = Client::builder().bootstrap([cluster.bootstrap()]).connect_timeout(STEP_MAX).build().await;
    let client = client.map_err(Failure::unreachable)?;
    let topic = input.topic.clone();
    let new = NewTopic::new(&topic, PARTITIONS, NODES).config("min.insync.replicas", "2");
    client.admin().create_topic(new).await?;
    print_line(format!(
        "Topic: {topic}, {PARTITIONS} partitions, replication factor {NODES}, min.insync.replicas=2, fsync on every \
         replica"
    ))?;
    Ok(QuickstartRun { cluster, client, topic, began })
}

impl QuickstartRun {
    async fn run_steps(&mut self, input: &Input, over: Duration) -> Outcome {
        let streamed = self.stream_input(input, over).await?;
        let verified = self.verify_stored(input, &streamed).await?;
        let grouped = self.run_group(input).await?;
        let queued = self.run_queue(verified.read as u64).await?;
        let transacted = self.run_transactions().await?;
        summary::print(self, input, &streamed, &verified)?;
        summary::print_further_steps(self, &grouped, &queued, &transacted)?;
        match verified.broken.as_slice() {
            [] => Ok(()),
            broken => Err(Failure::verification(format!("verification failed: {}", broken.join("; ")))),
        }
    }

    /// Waits until every partition has all its replicas in sync again. Returns how long that took.
    async fn wait_in_sync(&self) -> Outcome<Duration> {
        let since = Instant::now();
        let whole = self.client.metadata_when(|metadata| {
            metadata.topic(&self.topic).is_some_and(|topic| {
                topic
                    .partitions
                    .iter()
                    .all(|partition| partition.leader.is_some() && partition.isr.len() == partition.replicas.len())
            })
        });
        match tokio::time::timeout(STEP_MAX, whole).await {
            Ok(_) => Ok(since.elapsed()),
            Err(_) => Err(Failure::verification(format!(
                "the restarted broker did not catch up within {STEP_MAX:?}; check its log"
            ))),
        }
    }

    /// Returns the current leader of each partition.
    fn leaders(&self) -> Vec<(u32, Option<BrokerId>)> {
        let metadata = self.client.metadata();
        let topic = metadata.topic(&self.topic);
        topic.map(|topic| topic.partitions.iter().map(|p| (p.id.get(), p.leader)).collect()).unwrap_or_default()
    }
}

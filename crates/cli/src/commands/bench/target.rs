//! The target of a benchmark: a running cluster, or one that is started for it, and a topic that exists, or one that is
//! created and deleted.

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use highwater_client::{Admin, Client, ErrorCode, NewTopic, TopicMetadata};
use highwater_local_cluster::usage::Usage;
use highwater_local_cluster::{LocalCluster, LocalClusterConfig, NodeId};
use highwater_record_tools::queue::delete_queue;
use highwater_server::EndSignal;
use serde::Serialize;

use crate::args::{ConnectArgs, parse_setting};
use crate::commands::cluster::this_binary;
use crate::failure::{Failure, Outcome};

/// The longest wait for the members of a benchmark's queue to leave.
const MEMBERS_WAIT_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Args)]
pub struct TargetArgs {
    /// Start a temporary local cluster of 3 controllers and 3 brokers. Also reports server CPU time and memory.
    #[arg(long)]
    pub local: bool,
    /// With --local: override a setting on every node, with a TOML value (repeatable).
    #[arg(long, value_parser = parse_setting, value_name = "NAME=VALUE", requires = "local")]
    pub set: Vec<(String, String)>,
    /// Existing topic to use. [default: a temporary topic]
    #[arg(long, short = 't', value_name = "NAME")]
    pub topic: Option<String>,
    /// Partition count of the temporary topic.
    #[arg(long, short = 'p', default_value = "6", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(value_name = "COUNT")]
    pub partitions: u32,
    /// Replication factor of the temporary topic.
    #[arg(long, short = 'r', default_value = "3", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(value_name = "COUNT")]
    pub replication_factor: u32,
    /// When replicas acknowledge a record: after fsync (sync), or once it is in the page cache (replicated).
    #[arg(long, value_enum, default_value_t)]
    pub durability: DurabilityArg,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum DurabilityArg {
    #[default]
    Sync,
    Replicated,
}

impl DurabilityArg {
    pub fn name(self) -> &'static str {
        match self {
            Self::Sync => "sync",
            Self::Replicated => "replicated",
        }
    }
}

/// The properties of the topic that is measured.
#[derive(Debug, Clone)]
pub struct TopicShape {
    pub partitions: usize,
    pub replication_factor: usize,
    pub durability: String,
}

impl TopicShape {
    fn from_metadata(topic: &TopicMetadata) -> Self {
        Self {
            partitions: topic.partitions.len(),
            replication_factor: topic.replication_factor(),
            durability: topic.configs.get("durability").cloned().unwrap_or_else(|| "sync".to_owned()),
        }
    }
}

/// A cluster and a topic to measure.
pub struct BenchTarget {
    pub client: Client,
    /// The addresses of the brokers, for further clients.
    pub bootstrap: String,
    pub topic: String,
    pub shape: TopicShape,
    /// A queue that the benchmark has created. It is deleted at the end.
    pub created_queue: Option<String>,
    made_topic: bool,
    local: Option<LocalCluster>,
}

/// Runs a benchmark. Afterwards it removes the topic and the cluster that were made for it, even if the benchmark fails
/// or is ended by a signal.
pub async fn run_on_target(args: TargetArgs, run: impl AsyncFnOnce(&mut BenchTarget) -> Outcome) -> Outcome {
    let mut end = EndSignal::new()?;
    let connected = tokio::select! {
        biased;
        () = end.wait() => return Err(ended_by_signal()),
        connected = connect(&args) => connected?,
    };
    // This step is not interrupted by a signal, because nobody would then delete the topic.
    let mut target = BenchTarget::set_up(&args, connected).await?;
    let measured = tokio::select! {
        biased;
        () = end.wait() => Err(ended_by_signal()),
        measured = run(&mut target) => measured,
    };
    let topic = target.topic.clone();
    let removed = tokio::select! {
        biased;
        () = end.wait() => Err(Failure::failed(format!("interrupted before topic {topic} was deleted"))),
        removed = target.tear_down() => removed,
    };
    measured.and(removed)
}

fn ended_by_signal() -> Failure {
    Failure::failed("interrupted by a signal")
}

/// A client, the addresses of the brokers, and the cluster itself if it was started for the benchmark.
type Connected = (Client, String, Option<LocalCluster>);

async fn connect(args: &TargetArgs) -> Outcome<Connected> {
    let mut connect = args.connect.clone();
    let local = if args.local {
        let config = LocalClusterConfig { settings: args.set.clone(), ..LocalClusterConfig::new(this_binary()?) };
        let cluster = LocalCluster::start(config).await?;
        connect = connect.for_local_cluster(cluster.bootstrap());
        Some(cluster)
    } else {
        None
    };
    Ok((connect.connect().await?, connect.cluster()?.bootstrap, local))
}

impl BenchTarget {
    async fn set_up(args: &TargetArgs, (client, bootstrap, local): Connected) -> Outcome<Self> {
        let admin = client.admin();
        let (described, made_topic) = match &args.topic {
            Some(topic) => (admin.describe_topic(topic).await?, false),
            None => {
                let stamp = highwater_env::Env::real().entropy.next_u64();
                let name = format!("bench-{stamp:016x}");
                let new = NewTopic::new(name, args.partitions, args.replication_factor)
                    .config("durability", args.durability.name());
                (admin.create_topic(new).await?, true)
            }
        };
        let topic = described.name.to_string();
        let shape = TopicShape::from_metadata(&described);
        Ok(Self { client, bootstrap, topic, shape, created_queue: None, made_topic, local })
    }

    /// Kills a node with SIGKILL. Fails unless the cluster was started for the benchmark.
    pub fn kill(&mut self, node: NodeId) -> Outcome {
        match &mut self.local {
            Some(cluster) => Ok(cluster.kill(node)?),
            None => Err(Failure::usage("killing a node requires --local")),
        }
    }

    /// Returns what each server has used so far. The list is empty unless the cluster was started for the benchmark.
    pub fn usage(&self) -> Vec<(String, Usage)> {
        let nodes = self.local.iter().flat_map(LocalCluster::nodes);
        nodes.filter_map(|(id, node)| Some((id.to_string(), Usage::of_process(node.pid()?)?))).collect()
    }

    /// Returns what the servers have used since `before`, an earlier result of [`BenchTarget::usage`].
    pub fn usage_since(&self, before: &[(String, Usage)]) -> Vec<ServerUse> {
        let one = |(node, now): (String, Usage)| {
            let then = before.iter().find(|(name, _)| *name == node).map(|(_, usage)| usage.cpu).unwrap_or_default();
            ServerUse {
                node,
                cpu_seconds: now.cpu.saturating_sub(then).as_secs_f64(),
                resident_bytes: now.resident_bytes,
                resident_bytes_max: now.resident_bytes_max,
            }
        };
        self.usage().into_iter().map(one).collect()
    }

    async fn tear_down(self) -> Outcome {
        let queue_deleted = match self.created_queue.as_ref().filter(|_| self.local.is_none()) {
            Some(queue) => delete_queue_once_empty(&self.client.admin(), queue).await,
            None => Ok(()),
        };
        if self.made_topic && self.local.is_none() {
            let left =
                |error| Failure::from(error).with_context(&format!("topic {} may not have been deleted", self.topic));
            self.client.admin().delete_topic(&self.topic).await.map_err(left)?;
        }
        if let Some(cluster) = self.local {
            cluster.shutdown(Duration::from_secs(10)).await?;
        }
        queue_deleted
    }
}

/// Deletes a queue. The workers of an interrupted benchmark are still members until their sessions time out.
async fn delete_queue_once_empty(admin: &Admin, queue: &str) -> Outcome {
    let began = Instant::now();
    loop {
        match delete_queue(admin, queue).await.map_err(Failure::from) {
            Err(failure) if failure.code == Some(ErrorCode::NonEmptyGroup) && began.elapsed() < MEMBERS_WAIT_MAX => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            deleted => {
                return deleted
                    .map(drop)
                    .map_err(|why| why.with_context(&format!("queue {queue} may not have been deleted")));
            }
        }
    }
}

#[derive(Debug, Serialize)]
pub struct ServerUse {
    pub node: String,
    pub cpu_seconds: f64,
    pub resident_bytes: u64,
    pub resident_bytes_max: u64,
}

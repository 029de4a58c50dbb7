//! `highwater cluster up`: runs a local cluster until Ctrl-C.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use highwater_local_cluster::{ControlSocket, NodeEvent, RESTART_PAUSE, RemoteCluster, Supervisor};
use highwater_local_cluster::{Directory, LocalCluster, LocalClusterConfig, NodeId};
use highwater_server::EndSignal;
use highwater_settings::CONSOLE_PORT;

use super::node::RESPONSE_MAX;
use crate::args::{DEFAULT_BOOTSTRAP, block_on, parse_setting};
use crate::failure::{Failure, Outcome};
use crate::output::{print_line, print_message};

/// Run a local cluster, one process per node, until Ctrl-C.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater cluster up                              # 3 controllers, 3 brokers
  highwater cluster up --controllers 1 --brokers 1
  highwater cluster up --data-dir ./my-cluster      # persistent data
  highwater cluster up --tiered                     # with a bucket in a directory
  highwater cluster up --set broker.replica_lag_time_max_ms=2000")]
pub struct Up {
    /// Number of controllers: 1, 3 or 5. [default: as in --data-dir, or 3]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=9), value_name = "COUNT")]
    controllers: Option<u32>,
    /// Number of brokers. [default: as in --data-dir, or 3]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100), value_name = "COUNT")]
    brokers: Option<u32>,
    /// Data directory. An existing cluster in it is restarted. [default: temporary, deleted on exit]
    #[arg(long, short = 'd', value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Port of the first broker; the others use consecutive ports. Controller ports start 100 higher, and console ports
    /// 1000 lower. If a port is in use, or with 0, a free port is chosen.
    #[arg(long, default_value = "9092")]
    port: u16,
    /// Enable tiered storage and backups, with a bucket in the data directory and uploads every 5 s. Persists across
    /// restarts.
    #[arg(long)]
    tiered: bool,
    /// Override a setting on every node, with a TOML value (repeatable).
    #[arg(long, value_parser = parse_setting, value_name = "NAME=VALUE")]
    set: Vec<(String, String)>,
}

impl Up {
    pub fn run(self) -> Outcome {
        block_on(self.up())
    }

    async fn up(self) -> Outcome {
        if let Some(controllers) = self.controllers {
            check_controllers(controllers)?;
        }
        let mut stored = None;
        if let Some(dir) = &self.data_dir {
            check_not_running(dir).await?;
            stored = LocalCluster::stored_size(dir)?;
        }
        let (controllers, brokers) = stored.unwrap_or((3, 3));
        let config = LocalClusterConfig {
            controllers: self.controllers.unwrap_or(controllers),
            brokers: self.brokers.unwrap_or(brokers),
            directory: self.data_dir.map_or(Directory::Temporary, Directory::At),
            first_port: Some(self.port).filter(|port| *port != 0),
            console_port: Some(console_port(self.port)),
            settings: self.set,
            tiered: self.tiered,
            ..LocalClusterConfig::new(this_binary()?)
        };
        let mut end = EndSignal::new()?;
        let mut cluster = tokio::select! {
            biased;
            () = end.wait() => return Ok(()),
            started = LocalCluster::start(config) => started?,
        };
        // Through this socket `highwater cluster kill` and `highwater-chaos` reach the nodes.
        let mut control = ControlSocket::open(&cluster)
            .inspect_err(|error| {
                print_message(format!("warning: no control socket in {}: {error}", cluster.dir().display()))
            })
            .ok();
        print_cluster(&cluster)?;
        let dir = cluster.dir().display();
        if self.tiered {
            print_line("To enable tiered storage for a topic:")?;
            print_line("  highwater topic alter orders -c remote.storage.enable=true -c local.retention.ms=10s")?;
            print_line("  highwater tier status")?;
        }
        // The example names the last broker: the default address of commands and the printed console are those of the
        // first. A single broker has no other that could take over.
        if let [_, .., last] = cluster.broker_ids()[..] {
            print_line("To test failover:")?;
            print_line(format!("  highwater cluster kill broker-{last} --data-dir {dir}"))?;
        }
        print_line("\nPress Ctrl-C to stop the cluster.")?;
        let watched = supervise(&mut cluster, &mut control, &mut end).await;
        // An error means that the reader of the output is gone. The nodes must be shut down all the same.
        let _ = print_line("stopping the cluster ...");
        // A second Ctrl-C skips the orderly shutdown: the nodes are killed.
        tokio::select! {
            biased;
            () = end.wait() => {}
            ended = cluster.shutdown(Duration::from_secs(20)) => ended?,
        }
        watched
    }
}

/// Restarts nodes that fail, and carries out requests that come through `control`, until `end`.
async fn supervise(cluster: &mut LocalCluster, control: &mut Option<ControlSocket>, end: &mut EndSignal) -> Outcome {
    let mut supervisor = Supervisor::default();
    let mut check_interval = tokio::time::interval(Duration::from_millis(200));
    loop {
        tokio::select! {
            biased;
            () = end.wait() => return Ok(()),
            _ = check_interval.tick() => {
                for event in supervisor.look_after(cluster)? {
                    // The reader of standard output may be gone. The cluster goes on.
                    let _ = print_line(describe_event(&event, cluster));
                }
            }
            served = serve_control(control, cluster, &mut supervisor) => {
                if let Err(error) = served {
                    print_message(format!("warning: the control socket failed: {error}"));
                }
            }
        }
    }
}

fn describe_event(event: &NodeEvent, cluster: &LocalCluster) -> String {
    match event {
        NodeEvent::Ended { node, status } => {
            let means = meaning_of_end(*node, cluster);
            format!("{node} exited ({status}). {means} Restarting in {} s.", RESTART_PAUSE.as_secs())
        }
        NodeEvent::ShutDown { node } => {
            let name = node.directory_name();
            let dir = cluster.dir().display();
            format!(
                "{node} shut down, and is not restarted. `highwater cluster start {name} --data-dir {dir}` starts it."
            )
        }
        NodeEvent::GivenUp { node, status } => {
            let log = cluster.node(*node).map(|node| node.log_tail(5)).unwrap_or_default();
            let name = node.directory_name();
            let dir = cluster.dir().display();
            format!(
                "{node} exited again right after startup ({status}), and is not restarted. `highwater cluster start \
                 {name} -d {dir}` retries. Its log says:\n{log}"
            )
        }
        NodeEvent::Restarted { node } => format!("{node} is restarting."),
        NodeEvent::NotStarted { error } => format!("{error}. Retrying in {} s.", RESTART_PAUSE.as_secs()),
    }
}

/// Says what the cluster can and can't do after the end of `node`.
fn meaning_of_end(node: NodeId, cluster: &LocalCluster) -> &'static str {
    let same_kind = || cluster.nodes().filter(|(id, _)| id.is_broker() == node.is_broker());
    let all = same_kind().count();
    let running = same_kind().filter(|(_, node)| node.pid().is_some()).count();
    match (node.is_broker(), running) {
        (true, 0) => "No brokers are left: clients retry until one is back.",
        (true, _) => "Its partitions fail over to the other brokers.",
        (false, running) if 2 * running > all => "The remaining controllers have a quorum.",
        (false, _) => {
            "Without a controller quorum, topics and leaders can't change; reads and writes continue where leaders \
             are up."
        }
    }
}

/// Serves the control socket until its next event. Without a socket, it waits forever.
async fn serve_control(
    control: &mut Option<ControlSocket>,
    cluster: &mut LocalCluster,
    supervisor: &mut Supervisor,
) -> std::io::Result<()> {
    match control {
        Some(control) => control.serve_one(cluster, supervisor).await,
        None => std::future::pending().await,
    }
}

/// Fails if a cluster runs in `dir`. A second one there would replace the configuration files and the control socket of
/// the first.
async fn check_not_running(dir: &Path) -> Outcome {
    match tokio::time::timeout(RESPONSE_MAX, RemoteCluster::connect(dir)).await {
        Ok(Err(_)) => Ok(()),
        // The socket is there, but nobody responds in time: the cluster serves `highwater-chaos`, or is shutting down.
        Ok(Ok(_)) | Err(_) => {
            let dir = dir.display();
            Err(Failure::usage(format!(
                "a cluster is already running in {dir}; stop it first, or use another directory"
            )))
        }
    }
}

/// Rejects an even number of controllers.
pub fn check_controllers(controllers: u32) -> Outcome {
    if controllers.is_multiple_of(2) {
        let why = "an even number of controllers adds no fault tolerance; use 1, 3 or 5";
        return Err(Failure::usage(format!("--controllers {controllers}: {why}")));
    }
    Ok(())
}

/// Returns the path of the running binary, with which nodes are started.
pub fn this_binary() -> Outcome<PathBuf> {
    std::env::current_exe().map_err(|error| Failure::failed(format!("can't locate the current executable: {error}")))
}

/// Prints the nodes of the cluster, and how to use it from a terminal, by Kafka clients and in a browser.
pub fn print_cluster(cluster: &LocalCluster) -> Outcome {
    let rows = cluster.nodes().map(|(id, node)| {
        let pid = node.pid().map_or("-".to_owned(), |pid| pid.to_string());
        vec![id.directory_name(), format!("127.0.0.1:{}", node.port()), pid, node.log_path().display().to_string()]
    });
    print_line(crate::output::format_table(&["node", "address", "#pid", "log"], rows))?;
    let bootstrap = cluster.bootstrap();
    print_line(format!(
        "\nThe cluster is up. To use it, in another terminal:\n  export HIGHWATER_BOOTSTRAP={bootstrap}"
    ))?;
    print_line("  highwater cluster describe")?;
    print_line("  highwater topic create orders --partitions 6")?;
    print_line("  highwater produce orders        # one record per line; Ctrl-D to finish")?;
    print_line("  highwater consume orders")?;
    if !bootstrap.split(',').any(|address| address == DEFAULT_BOOTSTRAP) {
        print_line(format!(
            "Without the export line, commands go to {DEFAULT_BOOTSTRAP}, which does not belong to this cluster."
        ))?;
    }
    print_line(format!("Kafka clients connect to the same addresses:\n  bootstrap.servers={bootstrap}"))?;
    match cluster.console_port() {
        Some(port) => print_line(format!("Web console: http://127.0.0.1:{port}")),
        None => Ok(()),
    }
}

/// Returns the port that the first broker's console prefers, if the broker itself prefers `broker_port`.
fn console_port(broker_port: u16) -> u16 {
    // Lower ports are for services of the system.
    broker_port.checked_sub(1000).filter(|port| *port >= 1024).unwrap_or(CONSOLE_PORT)
}

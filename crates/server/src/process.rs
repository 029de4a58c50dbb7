//! A server process: its log, its runtime, TLS, the console, the port for metrics and signals, around one [`Node`].
//!
//! **Invariant**: the main thread runs no code of the node. It has a small runtime of its own for the signals, the
//! deadline of the shutdown and the watchdog. So these work even if the node's runtime is stuck.
//!
//! A controller has a runtime of its own, too. So the requests of clients can't delay Raft's heartbeats, and a large
//! change of the metadata can't delay records. For the same reason, a broker has a thread for its heartbeats.

use std::path::Path;
use std::time::{Duration, Instant};

use highwater_console::ConsoleBroker;
use highwater_controller::ControllerHandle;
use highwater_env::{Env, Listener, ListenerRole};
use highwater_settings::{Config, ControllerMemory, LEDGER};
use highwater_types::units::format_bytes;
use highwater_types::{BrokerId, HostPort};
use rustix::fs::Mode;
use rustix::process::umask;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use crate::broker::BrokerHandle;
use crate::bucket::StartingBucket;
use crate::config::{find_unknown_variables, variable_names};
use crate::descriptors::{self, DescriptorShares};
use crate::dev::DevNode;
use crate::end_signal::EndSignal;
use crate::error::ServerError;
use crate::health::{NodeHealth, Workers, build_watched_runtime};
use crate::logging::{self, LogLevel};
use crate::memory;
use crate::metrics_endpoint::{self, Scrape};
use crate::metrics_token::watch_token_file;
use crate::node::{Node, NodeFailure, NodeSetup};
use crate::server_tls::server_tls;
use crate::token_keys::token_verifier;
use crate::web_console::{BoundConsole, RunningConsole};

/// Timeout for an orderly shutdown. The tests in `tests/deploy` and `tests/kubernetes` read this line.
const SHUTDOWN_MAX: Duration = Duration::from_secs(60);
/// The process outlives its broker by this time, so that a client's reconnect fails at once. Otherwise a container's
/// address would be gone already, and librdkafka would wait 30 s before it asks for the new leaders.
const LINGER: Duration = Duration::from_secs(1);
/// The stack of the thread that starts and stops the node, which is as large as that of a main thread.
const NODE_STACK_BYTES: usize = 8 << 20;
/// The threads of a controller. One keeps Raft going while the other makes a long decision or builds a snapshot.
const CONTROLLER_THREADS: usize = 2;

/// Denies users outside of this process's group all access to the files that it creates from now on. This covers the
/// files of libraries too, such as the objects of a `file://` bucket.
fn hide_files_from_other_users() {
    umask(umask(Mode::RWXO) | Mode::RWXO);
}

/// Runs a server until a signal ends it, or until it fails. `file` is where `config` was read from.
pub fn run(mut config: Config, file: Option<&Path>, dev: Option<DevNode>) -> Result<(), ServerError> {
    let (_logging, log_level) =
        logging::start(&config.log).map_err(|error| ServerError::Failed(format!("can't start the log: {error}")))?;
    log_configuration_file(file);
    hide_files_from_other_users();
    fit_to_cpus(&mut config, std::thread::available_parallelism().map_or(1, usize::from));
    let limit = memory_limit(&config);
    let mut budgets = fit_to_memory(&mut config, limit);
    let shares = descriptors::share_out(config.limits.connections_max);
    let controller_memory = limit
        .filter(|_| config.node.roles.controller())
        .map(|bytes| ControllerMemory::within(bytes, config.node.roles.broker()));
    budgets.extend(controller_memory.into_iter().flat_map(ControllerMemory::budgets));
    let (runtime, workers) = new_runtime("highwater", config.node.worker_threads)?;
    let controller =
        config.node.roles.controller().then(|| new_runtime("controller", CONTROLLER_THREADS)).transpose()?;
    let (controller, controller_workers) = controller.unzip();
    let session = config.node.roles.broker().then(|| new_runtime("heartbeats", 1)).transpose()?;
    let session = session.map(|(runtime, _)| runtime);
    let outcome = Builder::new_current_thread().enable_all().build().map_err(cant_start)?.block_on(async {
        let mut end = EndSignal::new()?;
        let health = NodeHealth::default();
        tokio::spawn(health.clone().watch(workers, controller_workers));
        let [controller, session] = [&controller, &session].map(|it| it.as_ref().map(|it| it.handle().clone()));
        let resources = Resources { shares, budgets, controller_memory, controller, session };
        let node = move |stop| serve(config, dev, log_level, resources, health, stop);
        supervise(runtime, async || end.wait().await, node).await
    });
    controller.into_iter().chain(session).for_each(Runtime::shutdown_background);
    outcome
}

/// The parts of the machine that the process has set aside for its node.
struct Resources {
    shares: DescriptorShares,
    /// The budgets of the memory ledger, in bytes.
    budgets: Vec<(&'static str, u64)>,
    controller_memory: Option<ControllerMemory>,
    controller: Option<Handle>,
    /// The runtime of the broker's session with the active controller.
    session: Option<Handle>,
}

fn new_runtime(name: &str, threads: usize) -> Result<(Runtime, Workers), ServerError> {
    build_watched_runtime(Builder::new_multi_thread().thread_name(name).enable_all(), threads).map_err(cant_start)
}

/// Chooses the settings whose defaults depend on the machine. The simulation does not come here, so it runs alike on
/// all.
///
/// Two CPUs get one worker. A second one would be woken for microseconds of work whenever a task wakes two others, and
/// would compete with the threads that fsync and read files.
fn fit_to_cpus(config: &mut Config, cpus: usize) {
    if config.node.worker_threads == 0 {
        config.node.worker_threads = if cpus > 2 { cpus } else { 1 };
    }
    if config.broker.replica_fetchers == 0 {
        config.broker.replica_fetchers = config.node.worker_threads.div_ceil(4).min(4) as u32;
    }
}

/// Returns the memory that this process may use, if that is known.
fn memory_limit(config: &Config) -> Option<u64> {
    let stated = Some(config.node.memory_bytes).filter(|bytes| *bytes > 0);
    stated
        .into_iter()
        .chain(memory::limit())
        .min()
        .inspect(|bytes| info!(bytes, "the memory that this process may use"))
}

/// Divides the memory among the broker's budgets, and returns them. Warns if settings make them exceed it.
fn fit_to_memory(config: &mut Config, limit: Option<u64>) -> Vec<(&'static str, u64)> {
    if !config.node.roles.broker() {
        return Vec::new();
    }
    if let Some(bytes) = limit {
        config.fit_to_memory(bytes);
    }
    let budgets: Vec<_> = LEDGER.iter().map(|budget| (budget.name, budget.bytes(config))).collect();
    let total = budgets.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
    if let Some(limit) = limit.filter(|limit| total > *limit) {
        warn!(
            "the budgets of this broker add up to {}, and it may use {}; give it more memory, or remove the settings \
             that override budgets",
            format_bytes(total),
            format_bytes(limit)
        );
    }
    budgets
}

fn cant_start(error: std::io::Error) -> ServerError {
    ServerError::Failed(format!("can't start the runtime: {error}"))
}

/// Runs `node` in `runtime`, on another thread. The shutdown begins when its token is cancelled, by a signal or by the
/// node itself. Gives the node up after [`SHUTDOWN_MAX`], or at a further signal.
async fn supervise<F: Future<Output = Result<(), ServerError>>>(
    runtime: Runtime,
    mut signal: impl AsyncFnMut(),
    node: impl FnOnce(CancellationToken) -> F + Send + 'static,
) -> Result<(), ServerError> {
    let stop = CancellationToken::new();
    let (report, outcome) = oneshot::channel();
    let stop_of_node = stop.clone();
    let run_node = move || {
        // Dropping the runtime waits for its tasks. After a panic, `report` must be dropped before that.
        let runtime = runtime;
        let report = report;
        let outcome = runtime.block_on(node(stop_of_node));
        // Tasks that still run after the shutdown have nothing left to do.
        runtime.shutdown_background();
        let _ = report.send(outcome);
    };
    let thread = std::thread::Builder::new().name("node".to_owned()).stack_size(NODE_STACK_BYTES);
    thread.spawn(run_node).map_err(cant_start)?;
    let give_up = async {
        stop.run_until_cancelled(signal()).await;
        stop.cancel();
        match tokio::time::timeout(SHUTDOWN_MAX, signal()).await {
            Ok(()) => "terminated by a second signal before the shutdown was complete".to_owned(),
            Err(_) => format!("the shutdown did not complete within {SHUTDOWN_MAX:?}"),
        }
    };
    tokio::select! {
        biased;
        outcome = outcome => outcome.unwrap_or_else(|_| Err(ServerError::Failed("the node has panicked".to_owned()))),
        why = give_up => Err(ServerError::Failed(why)),
    }
}

/// Warns a user who has probably forgotten `--config`, and would get an empty server without protection.
fn log_configuration_file(file: Option<&Path>) {
    match file {
        Some(file) => info!(file = %file.display(), "read the configuration"),
        None if Path::new("highwater.toml").exists() => {
            warn!("highwater.toml in this directory is not read; `--config highwater.toml` reads it");
        }
        None => info!("no configuration file is given, so settings without a flag or a variable have their defaults"),
    }
}

async fn serve(
    config: Config,
    dev: Option<DevNode>,
    log_level: LogLevel,
    Resources { shares, budgets, controller_memory, controller, session }: Resources,
    mut health: NodeHealth,
    stop: CancellationToken,
) -> Result<(), ServerError> {
    let started = Instant::now();
    info!(version = env!("CARGO_PKG_VERSION"), "starting");
    for problem in find_unknown_variables(variable_names()) {
        warn!("ignored {problem}");
    }
    if let Some(dev) = &dev {
        dev.log_warnings();
    } else if config.is_alone() {
        info!(
            "this server is a single-node cluster: new topics get one replica for each broker, up to 3, unless \
             controller.default_replication_factor or broker.internal_topics_replication_factor says otherwise"
        );
    }
    let tls = server_tls(&config)?;
    let env = match &tls {
        Some(tls) => Env { net: tls.clone(), ..Env::real() },
        None => dev.as_ref().map_or_else(Env::real, DevNode::env),
    };
    let tokens = if config.node.roles.broker() { token_verifier(&config.security).await? } else { None };
    let metrics_token = watch_token_file(&config.node)?;
    let starting_bucket = StartingBucket::open(&config).await?;
    let bucket = starting_bucket.as_ref().map(|starting| starting.bucket.clone());
    // These ports, too, are bound before the node writes any file.
    let metrics_listener = match &config.node.metrics_listen {
        Some(at) => Some((bind_metrics_listener(&env, at).await?, at)),
        None => None,
    };
    let console = BoundConsole::bind(&config, &env).await?;
    let console_port = console.as_ref().map(BoundConsole::port);
    let mut setup = NodeSetup::new(&config, env, shares, tokens, bucket, console_port, controller);
    if let Some(broker) = &mut setup.broker {
        broker.config.is_worker_blocked = health.broker_blocked_flag();
        broker.config.session_runtime = session;
    }
    if let Some((controller, memory)) = setup.controller.as_mut().zip(controller_memory) {
        controller.config.memory = memory;
    }
    let mut node = Node::start(setup).await?;
    if let Some(starting) = starting_bucket {
        tokio::spawn(starting.remember_use());
    }
    health.set_controller(node.controller().map(ControllerHandle::progress));
    let scrape =
        Scrape { broker: None, controller: node.controller().map(ControllerHandle::scrape), tls, health, budgets };
    let observers =
        Observers { scrapes: watch::Sender::new(scrape), console: console.map(BoundConsole::serve), log_level };
    observers.set_broker(node.broker());
    let metrics = metrics_listener.map(|(listener, at)| {
        info!(host = at.host, port = listener.port(), "metrics");
        tokio::spawn(metrics_endpoint::serve(listener, observers.scrapes.subscribe(), metrics_token))
    });
    let why = run_until_end(&stop, &mut node, config.broker.id, started, &observers, dev.as_ref()).await;
    info!("shutting down");
    let stopping = Instant::now();
    // After a failure, this starts the deadline of the shutdown.
    stop.cancel();
    let lingers = why.is_none() && node.broker().is_some_and(BrokerHandle::has_clients_that_can_move);
    let closed = node.shutdown().await;
    if lingers {
        tokio::time::sleep(LINGER).await;
    }
    if closed.is_ok() && why.is_none() {
        info!(after_ms = millis(stopping), "shut down cleanly");
    }
    if let Some(metrics) = metrics {
        metrics.abort();
    }
    why.map_or(closed, |why| Err(ServerError::Failed(why))).inspect_err(|failure| error!("{failure}"))
}

/// Waits until the process has to end. Returns the reason if that is a failure, and `None` after a signal. Replaces the
/// broker, without an end of the process, where that is enough.
async fn run_until_end(
    stop: &CancellationToken,
    node: &mut Node,
    id: BrokerId,
    started: Instant,
    observers: &Observers,
    dev: Option<&DevNode>,
) -> Option<String> {
    loop {
        let announce = async {
            if let Some(broker) = node.broker()
                && broker.ready().await
            {
                if let Some(dev) = dev {
                    dev.on_broker_started(broker.api()).await;
                }
                info!(broker = %id, port = broker.port(), after_ms = millis(started), "serving");
                if let Some(console) = &observers.console {
                    info!("the web console is at {}", console.url());
                }
            }
            std::future::pending().await
        };
        let follow_level = async { observers.log_level.follow(node.watch_image()?, || node.now_ms()).await };
        let why = tokio::select! {
            biased;
            () = stop.cancelled() => return None,
            broken = node.wait_for_failure() => match broken {
                NodeFailure::EndProcess(why) => return Some(why),
                NodeFailure::RestartBroker(why) => why,
            },
            () = announce => return None,
            Some::<!>(never) = follow_level => never,
        };
        warn!(broker = %id, why, "restarting the broker within this process");
        observers.set_broker(None);
        if let Err(failure) = node.restart_broker().await {
            return Some(failure.to_string());
        }
        observers.set_broker(node.broker());
    }
}

/// The metrics, the console and the log of this process. They keep running while the broker is replaced.
struct Observers {
    scrapes: watch::Sender<Scrape>,
    console: Option<RunningConsole>,
    log_level: LogLevel,
}

impl Observers {
    /// Shows this broker from now on, or none. The data directories of a broker stay locked as long as it is shown.
    fn set_broker(&self, broker: Option<&BrokerHandle>) {
        self.scrapes.send_modify(|scrape| {
            scrape.broker = broker.map(BrokerHandle::scrape);
            if let Some(broker) = broker {
                scrape.health.set_broker(broker.api().link.clone());
            }
        });
        if let Some(console) = &self.console {
            console.set_broker(broker.map(|broker| ConsoleBroker::new(broker.api().clone(), broker.own_address())));
        }
    }
}

async fn bind_metrics_listener(env: &Env, at: &HostPort) -> Result<Box<dyn Listener>, ServerError> {
    let bound = env.net.bind(ListenerRole::Monitoring, &at.host, at.port).await;
    bound.map_err(|error| ServerError::Failed(format!("node.metrics_listen: can't listen on {at}: {error}")))
}

fn millis(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use tokio::sync::Semaphore;

    use super::*;

    #[test]
    fn workers_and_replication_streams_follow_the_number_of_cpus() {
        let fitted = |cpus, worker_threads, replica_fetchers| {
            let mut config = Config::default();
            (config.node.worker_threads, config.broker.replica_fetchers) = (worker_threads, replica_fetchers);
            fit_to_cpus(&mut config, cpus);
            (config.node.worker_threads, config.broker.replica_fetchers)
        };
        assert_eq!(
            [1, 2, 4, 8, 16, 64].map(|cpus| fitted(cpus, 0, 0)),
            [(1, 1), (1, 1), (4, 1), (8, 2), (16, 4), (64, 4)]
        );
        assert_eq!([fitted(64, 2, 0), fitted(2, 0, 8)], [(2, 1), (1, 8)]);
    }

    #[tokio::test(start_paused = true)]
    async fn signals_end_a_process_whose_runtime_is_stuck() {
        for (signals, expected) in [(1, "did not complete within"), (2, "second signal")] {
            let signals = Semaphore::new(signals);
            let (_release, released) = std::sync::mpsc::channel::<()>();
            let stuck = |_| async move {
                let _ = released.recv();
                Ok(())
            };
            let runtime = Builder::new_current_thread().build().unwrap();
            let error =
                supervise(runtime, async || signals.acquire().await.unwrap().forget(), stuck).await.unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}

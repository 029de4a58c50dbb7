//! `highwater server`: a controller, a broker, or both in one process.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use highwater_broker::authentication::TokenVerifier;
use highwater_broker::{Broker, BrokerConfig, BrokerHandle, ExtraServices, ListenerConfig};
use highwater_console::ConsoleBroker;
use highwater_controller::{Controller, ControllerConfig, ControllerHandle};
use highwater_env::{Env, Listener, ListenerRole};
use highwater_gateway::{Gateway, GatewayLimits};
use highwater_settings::{BrokerSettings, Config, ControllerSettings, Limits};
use highwater_storage::RealDisk;
use highwater_types::{ControllerId, HostPort};
use tokio::sync::watch;
use tracing::{error, info, warn};

use super::cluster::EndSignal;
use crate::args::worker_threads;
use crate::config::{SettingFlags, find_unknown_variables, load, variable_names};
use crate::descriptors::{self, DescriptorShares};
use crate::failure::{Failure, Outcome};
use crate::logging;
use crate::metrics_endpoint::{self, Scrape};
use crate::metrics_token::watch_token_file;
use crate::server_tls::server_tls;
use crate::token_keys::token_verifier;
use crate::web_console::{BoundConsole, RunningConsole};

/// Time limit for an orderly shutdown. The tests in `tests/deploy` read this line.
const SHUTDOWN_MAX: Duration = Duration::from_secs(60);
/// Time limit for writing the reason of a failure before the process ends.
const LAST_MESSAGE_MAX: Duration = Duration::from_secs(2);

/// Time limit for the start of a broker that replaces another one in this process.
const BROKER_RESTART_MAX: Duration = Duration::from_secs(10);
/// Time between two attempts to start such a broker.
const BROKER_RESTART_PAUSE: Duration = Duration::from_millis(100);

/// Run a controller, a broker, or both.
///
/// Settings come from the file, environment variables over it, flags over both; `highwater config print-default` lists
/// them all. SIGTERM or SIGINT ends it in good order: leadership moves away first, data is flushed, exit code 0. A
/// second signal ends it at once.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater server --config /etc/highwater.toml
  highwater server                     # both roles in one process, data in ./highwater-data
  HIGHWATER_BROKER_ID=2 highwater server -c h.toml --broker-listen 0.0.0.0:9092 --broker-advertised b2:9092")]
pub struct Server {
    /// The configuration file.
    #[arg(long, short = 'c', env = "HIGHWATER_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// End at once when standard input closes: for a process that must not outlive the one that started it.
    #[arg(long, hide = true)]
    end_with_stdin: bool,
    #[command(flatten)]
    settings: SettingFlags,
}

impl Server {
    pub fn run(self) -> Outcome {
        let config = load(self.config.as_deref(), &self.settings).map_err(Failure::usage)?;
        if self.end_with_stdin {
            std::thread::spawn(exit_when_stdin_closes);
        }
        let logging =
            logging::start(&config.log).map_err(|error| Failure::failed(format!("can't start the log: {error}")))?;
        log_configuration_file(self.config.as_deref());
        let shares = descriptors::share_out(config.limits.connections_max);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(worker_threads(config.node.worker_threads))
            .thread_name("highwater")
            .enable_all()
            .build()
            .map_err(|error| Failure::failed(format!("can't start the runtime: {error}")))?;
        let outcome = runtime.block_on(serve(config, shares));
        // Tasks that still run after the shutdown have nothing left to do.
        runtime.shutdown_background();
        drop(logging);
        if let Err(failure) = &outcome {
            exit_if_stderr_blocks(failure.kind as i32);
        }
        outcome
    }
}

/// Warns a user who has probably forgotten `--config`, and would get an empty server without protection.
fn log_configuration_file(file: Option<&Path>) {
    match file {
        Some(file) => info!(file = %file.display(), "read the configuration"),
        None if Path::new("highwater.toml").exists() => {
            warn!("highwater.toml in this folder is not read; `--config highwater.toml` reads it");
        }
        None => info!("no configuration file is given, so settings without a flag or a variable have their defaults"),
    }
}

async fn serve(config: Config, shares: DescriptorShares) -> Outcome {
    let started = Instant::now();
    let mut end = EndSignal::new()?;
    info!(version = env!("CARGO_PKG_VERSION"), "starting");
    for problem in find_unknown_variables(variable_names()) {
        warn!("ignored {problem}");
    }
    if config.is_alone() {
        info!(
            "this server is a cluster of its own: its topics have one replica, unless \
             controller.default_replication_factor or broker.internal_topics_replication_factor says otherwise"
        );
    }
    let tls = server_tls(&config)?;
    let env = match &tls {
        Some(tls) => Env { net: tls.clone(), ..Env::real() },
        None => Env::real(),
    };
    let tokens = match config.node.roles.broker() {
        true => token_verifier(&config.security).await?,
        false => None,
    };
    let metrics_token = watch_token_file(&config.node)?;
    // All ports come before any file is written. Otherwise a server whose broker can't listen would have founded a
    // cluster.
    let metrics_listener = match &config.node.metrics_listen {
        Some(at) => Some((bind_metrics_listener(&env, at).await?, at)),
        None => None,
    };
    let console = BoundConsole::bind(&config, &env).await?;
    let console_port = console.as_ref().map(BoundConsole::port);
    let starter = BrokerStarter { config: &config, shares, env: env.clone(), tokens, console_port };
    let controller_starter = match config.node.roles.controller() {
        true => Some(ControllerStarter::bind(&config, &env).await?),
        false => None,
    };
    if config.node.roles.broker() {
        starter.check_ports().await?;
    }
    let controller = match controller_starter {
        Some(starter) => Some(starter.start(env).await?),
        None => None,
    };
    let mut broker = match config.node.roles.broker() {
        true => Some(starter.start().await?),
        false => None,
    };
    let scrape = Scrape { broker: None, controller: controller.as_ref().map(ControllerHandle::scrape), tls };
    let observers = Observers { scrapes: watch::Sender::new(scrape), console: console.map(BoundConsole::serve) };
    observers.set_broker(broker.as_ref(), &config);
    let metrics = metrics_listener.map(|(listener, at)| {
        info!(host = at.host, port = listener.port(), "metrics");
        tokio::spawn(metrics_endpoint::serve(listener, observers.scrapes.subscribe(), metrics_token))
    });
    let why = run_until_end(&mut end, &starter, started, &mut broker, controller.as_ref(), &observers).await;
    info!("shutting down");
    let stopping = Instant::now();
    let shutdown = async {
        // The broker stops first, because it needs a controller to move its leadership away.
        if let Some(broker) = broker {
            broker.shutdown().await;
        }
        if let Some(controller) = controller {
            controller.shutdown().await;
        }
    };
    tokio::select! {
        biased;
        () = end.wait() => return Err(Failure::failed("ended by a second signal, before the shutdown was done")),
        ended = tokio::time::timeout(SHUTDOWN_MAX, shutdown) => {
            if ended.is_err() {
                return Err(Failure::failed(format!("the shutdown was not done after {SHUTDOWN_MAX:?}")));
            }
        }
    }
    info!(after_ms = millis(stopping), "ended in good order");
    if let Some(metrics) = metrics {
        metrics.abort();
    }
    match why {
        None => Ok(()),
        Some(why) => {
            error!("{why}");
            Err(Failure::failed(why))
        }
    }
}

/// Waits until the process has to end. Returns the reason if that is a failure, and `None` after a signal. Replaces the
/// broker, without an end of the process, where that is enough.
async fn run_until_end(
    end: &mut EndSignal,
    starter: &BrokerStarter<'_>,
    started: Instant,
    broker: &mut Option<BrokerHandle>,
    controller: Option<&ControllerHandle>,
    observers: &Observers,
) -> Option<String> {
    let id = starter.config.broker.id;
    loop {
        let announce = async {
            if let Some(broker) = &*broker
                && broker.ready().await
            {
                info!(broker = %id, port = broker.port(), after_ms = millis(started), "serving");
                if let Some(console) = &observers.console {
                    info!("the console for browsers is at {}", console.url());
                }
            }
            std::future::pending().await
        };
        let why = tokio::select! {
            biased;
            () = end.wait() => return None,
            broken = wait_for_failure(broker.as_ref(), controller) => match broken {
                ServerFailure::EndProcess(why) => return Some(why),
                ServerFailure::RestartBroker(why) => why,
            },
            () = announce => return None,
        };
        warn!(broker = %id, why, "restarting the broker within this process");
        observers.set_broker(None, starter.config);
        match starter.restart_broker(broker.take()?).await {
            Ok(new) => {
                observers.set_broker(Some(&new), starter.config);
                *broker = Some(new);
            }
            Err(failure) => return Some(failure.to_string()),
        }
    }
}

/// The metrics and the console of this process. They keep running while the broker is replaced.
struct Observers {
    scrapes: watch::Sender<Scrape>,
    console: Option<RunningConsole>,
}

impl Observers {
    /// Shows this broker from now on, or none. The data dirs of a broker stay locked as long as it is shown.
    fn set_broker(&self, broker: Option<&BrokerHandle>, config: &Config) {
        self.scrapes.send_modify(|scrape| scrape.broker = broker.map(BrokerHandle::scrape));
        if let Some(console) = &self.console {
            let nodes_host = reachable_host(&config.broker.internal_listen().host);
            console.set_broker(broker.map(|broker| {
                ConsoleBroker::new(broker.api().clone(), format!("{nodes_host}:{}", broker.internal_port()))
            }));
        }
    }
}

async fn bind_metrics_listener(env: &Env, at: &HostPort) -> Outcome<Box<dyn Listener>> {
    let bound = env.net.bind(ListenerRole::Monitoring, &at.host, at.port).await;
    bound.map_err(|error| Failure::failed(format!("node.metrics_listen: can't listen on {at}: {error}")))
}

/// A failure after which the broker or the controller can't go on, with its reason.
enum ServerFailure {
    /// The process has to end.
    EndProcess(String),
    /// A new broker in this process can take over, with the same data dirs.
    RestartBroker(String),
}

/// Waits until the broker or the controller can't go on.
async fn wait_for_failure(broker: Option<&BrokerHandle>, controller: Option<&ControllerHandle>) -> ServerFailure {
    let broker = async {
        match broker {
            Some(broker) => broker.fatal().await,
            None => std::future::pending().await,
        }
    };
    let controller = async {
        match controller {
            Some(controller) => controller.failed().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        why = broker => match why.can_start_anew() {
            true => ServerFailure::RestartBroker(why.to_string()),
            false => ServerFailure::EndProcess(why.to_string()),
        },
        why = controller => ServerFailure::EndProcess(why),
    }
}

/// Starts the broker of this process, and replaces it when it can't go on.
struct BrokerStarter<'a> {
    config: &'a Config,
    shares: DescriptorShares,
    env: Env,
    /// `None`: clients can't log in with tokens.
    tokens: Option<Arc<dyn TokenVerifier>>,
    /// `None`: there is no console.
    console_port: Option<u16>,
}

impl BrokerStarter<'_> {
    /// Fails if a port of the broker can't be bound.
    async fn check_ports(&self) -> Outcome {
        let broker = broker_config(self.config, self.shares, self.console_port);
        Broker::check_ports(&broker, &self.env).await.map_err(|error| broker_failure(self.config, error))
    }

    async fn start(&self) -> Outcome<BrokerHandle> {
        self.start_with(self.config).await
    }

    async fn start_with(&self, config: &Config) -> Outcome<BrokerHandle> {
        let kafka = config.kafka.clone();
        let services = gateway_services(&config.broker.internal_listen().host, self.env.clone())
            .with_kafka(move |api, listeners| highwater_kafka::serve(kafka, api, listeners))
            .with_tokens(self.tokens.clone());
        let broker = broker_config(config, self.shares, self.console_port);
        let started = Broker::start_with(broker, self.env.clone(), Arc::new(RealDisk::default()), services).await;
        started.map_err(|error| broker_failure(config, error))
    }

    /// Shuts `old` down, and starts a new broker that listens on the same port.
    async fn restart_broker(&self, old: BrokerHandle) -> Outcome<BrokerHandle> {
        let mut config = self.config.clone();
        config.broker.listen.port = old.port();
        old.shutdown().await;
        let begun = Instant::now();
        loop {
            match self.start_with(&config).await {
                // Connections of the old broker may hold its port and its data dirs for a moment.
                Err(_) if begun.elapsed() < BROKER_RESTART_MAX => tokio::time::sleep(BROKER_RESTART_PAUSE).await,
                started => return started,
            }
        }
    }
}

/// A controller whose port is bound, and that has written nothing yet.
struct ControllerStarter {
    config: ControllerConfig,
    listener: Box<dyn Listener>,
}

impl ControllerStarter {
    async fn bind(config: &Config, env: &Env) -> Outcome<Self> {
        let config = controller_config(config);
        let bound = Controller::bind(&config, env).await;
        let listener = bound.map_err(|error| controller_failure(config.settings.id, error))?;
        Ok(Self { config, listener })
    }

    async fn start(self, env: Env) -> Outcome<ControllerHandle> {
        let id = self.config.settings.id;
        let store = Controller::open_store(&self.config).map_err(|error| controller_failure(id, error))?;
        let started = Controller::start_on(self.listener, self.config, env, store).await;
        started.map_err(|error| controller_failure(id, error))
    }
}

fn controller_failure(id: ControllerId, error: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("controller {id} can't start: {error}"))
}

fn controller_config(config: &Config) -> ControllerConfig {
    let it = &config.controller;
    let mut voters = it.voters.clone();
    if voters.0.is_empty() && !it.join {
        voters.0.insert(it.id, it.endpoint().clone());
    }
    let settings = ControllerSettings {
        voters,
        default_replication_factor: config.replication_factor(it.default_replication_factor),
        ..it.clone()
    };
    ControllerConfig { settings, ..ControllerConfig::default() }
}

fn broker_failure(config: &Config, error: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("broker {} can't start: {error}", config.broker.id))
}

fn broker_config(config: &Config, shares: DescriptorShares, console_port: Option<u16>) -> BrokerConfig {
    let it = &config.broker;
    let settings = BrokerSettings {
        controllers: config.controllers_of_broker(),
        // The paths are absolute, because the broker reports them to users who work in other folders.
        data_dirs: it.data_dirs.iter().map(|dir| std::path::absolute(dir).unwrap_or_else(|_| dir.clone())).collect(),
        internal_topics_replication_factor: config.replication_factor(it.internal_topics_replication_factor),
        ..it.clone()
    };
    BrokerConfig {
        settings,
        limits: Limits { connections_max: shares.connections_max, ..config.limits.clone() },
        security: config.security.clone(),
        tracing: config.tracing.clone(),
        listeners: additional_listeners(config),
        metrics_port: config.node.metrics_listen.as_ref().map(|at| at.port).filter(|port| *port != 0),
        console_port,
        partitions_max: shares.partitions_max,
        changed_settings: config.changed_settings(),
    }
}

fn additional_listeners(config: &Config) -> Vec<ListenerConfig> {
    let listener = |(name, at): &(String, HostPort)| ListenerConfig {
        name: name.clone(),
        listen: at.clone(),
        advertised: config.kafka.advertised_listeners.get(name).cloned(),
    };
    config.kafka.listeners.0.iter().map(listener).collect()
}

/// Returns the gRPC service for thin clients. The service is a client of the broker in whose server it is, and connects
/// to it over the network.
fn gateway_services(listen_host: &str, env: Env) -> ExtraServices {
    let host = reachable_host(listen_host);
    ExtraServices::new(&[highwater_gateway::SERVICE_NAME], move |routes, broker| {
        let bootstrap = format!("{host}:{}", broker.internal_port);
        let gateway =
            Gateway::new(bootstrap, broker.access, broker.quotas, GatewayLimits::default(), env, broker.ending);
        gateway.join_traces(broker.traces_requests).mount(routes)
    })
}

/// Returns the host at which this process reaches its own listener on `listen_host`.
fn reachable_host(listen_host: &str) -> String {
    match listen_host {
        "0.0.0.0" => "127.0.0.1".to_owned(),
        "::" | "[::]" => "[::1]".to_owned(),
        host => host.to_owned(),
    }
}

/// Ends the process when standard input closes. That happens when the parent process ends, even if it was killed.
fn exit_when_stdin_closes() {
    let mut stdin = std::io::stdin().lock();
    let mut scratch = [0; 64];
    loop {
        match stdin.read(&mut scratch) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => std::process::exit(1),
            Ok(_) => {}
        }
    }
}

/// Ends the process with `code` after [`LAST_MESSAGE_MAX`]. Until then the main thread can print why the process ends.
/// That would block for ever if standard error is a full pipe that nobody reads.
fn exit_if_stderr_blocks(code: i32) {
    std::thread::spawn(move || {
        std::thread::sleep(LAST_MESSAGE_MAX);
        std::process::exit(code);
    });
}

fn millis(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

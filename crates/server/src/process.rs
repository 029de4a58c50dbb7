//! A server process: its log, its runtime, TLS, the console, the port for metrics and signals, around one [`Node`].

use std::path::Path;
use std::time::{Duration, Instant};

use highwater_console::ConsoleBroker;
use highwater_controller::ControllerHandle;
use highwater_env::{Env, Listener, ListenerRole};
use highwater_settings::Config;
use highwater_types::{BrokerId, HostPort};
use tokio::sync::watch;
use tracing::{error, info, warn};

use crate::broker::BrokerHandle;
use crate::bucket::open_at_start;
use crate::config::{find_unknown_variables, variable_names};
use crate::descriptors::{self, DescriptorShares};
use crate::end_signal::EndSignal;
use crate::error::ServerError;
use crate::logging;
use crate::metrics_endpoint::{self, Scrape};
use crate::metrics_token::watch_token_file;
use crate::node::{Node, NodeFailure, NodeSetup};
use crate::readiness::Readiness;
use crate::server_tls::server_tls;
use crate::token_keys::token_verifier;
use crate::web_console::{BoundConsole, RunningConsole};

/// Timeout for an orderly shutdown. The tests in `tests/deploy` and `tests/kubernetes` read this line.
const SHUTDOWN_MAX: Duration = Duration::from_secs(60);

/// Runs a server until a signal ends it, or until it fails. `file` is where `config` was read from.
pub fn run(config: Config, file: Option<&Path>) -> Result<(), ServerError> {
    let _logging =
        logging::start(&config.log).map_err(|error| ServerError::Failed(format!("can't start the log: {error}")))?;
    log_configuration_file(file);
    let shares = descriptors::share_out(config.limits.connections_max);
    let threads = match config.node.worker_threads {
        0 => std::thread::available_parallelism().map_or(1, usize::from),
        given => given,
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name("highwater")
        .enable_all()
        .build()
        .map_err(|error| ServerError::Failed(format!("can't start the runtime: {error}")))?;
    let outcome = runtime.block_on(serve(config, shares));
    // Tasks that still run after the shutdown have nothing left to do.
    runtime.shutdown_background();
    outcome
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

async fn serve(config: Config, shares: DescriptorShares) -> Result<(), ServerError> {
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
    let tokens = if config.node.roles.broker() { token_verifier(&config.security).await? } else { None };
    let metrics_token = watch_token_file(&config.node)?;
    let bucket = open_at_start(&config).await?;
    // These ports, too, are bound before the node writes any file.
    let metrics_listener = match &config.node.metrics_listen {
        Some(at) => Some((bind_metrics_listener(&env, at).await?, at)),
        None => None,
    };
    let console = BoundConsole::bind(&config, &env).await?;
    let console_port = console.as_ref().map(BoundConsole::port);
    let mut node = Node::start(NodeSetup::new(&config, env, shares, tokens, bucket, console_port)).await?;
    let readiness = Readiness::new(node.controller().map(ControllerHandle::progress));
    let scrape = Scrape { broker: None, controller: node.controller().map(ControllerHandle::scrape), tls, readiness };
    let observers = Observers { scrapes: watch::Sender::new(scrape), console: console.map(BoundConsole::serve) };
    observers.set_broker(node.broker());
    let metrics = metrics_listener.map(|(listener, at)| {
        info!(host = at.host, port = listener.port(), "metrics");
        tokio::spawn(metrics_endpoint::serve(listener, observers.scrapes.subscribe(), metrics_token))
    });
    let why = run_until_end(&mut end, &mut node, config.broker.id, started, &observers).await;
    info!("shutting down");
    let stopping = Instant::now();
    tokio::select! {
        biased;
        () = end.wait() => return Err(ServerError::Failed("ended by a second signal, before the shutdown was done".to_owned())),
        ended = tokio::time::timeout(SHUTDOWN_MAX, node.shutdown()) => {
            if ended.is_err() {
                return Err(ServerError::Failed(format!("the shutdown was not done after {SHUTDOWN_MAX:?}")));
            }
        }
    }
    info!(after_ms = millis(stopping), "shut down cleanly");
    if let Some(metrics) = metrics {
        metrics.abort();
    }
    match why {
        None => Ok(()),
        Some(why) => {
            error!("{why}");
            Err(ServerError::Failed(why))
        }
    }
}

/// Waits until the process has to end. Returns the reason if that is a failure, and `None` after a signal. Replaces the
/// broker, without an end of the process, where that is enough.
async fn run_until_end(
    end: &mut EndSignal,
    node: &mut Node,
    id: BrokerId,
    started: Instant,
    observers: &Observers,
) -> Option<String> {
    loop {
        let announce = async {
            if let Some(broker) = node.broker()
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
            broken = node.wait_for_failure() => match broken {
                NodeFailure::EndProcess(why) => return Some(why),
                NodeFailure::RestartBroker(why) => why,
            },
            () = announce => return None,
        };
        warn!(broker = %id, why, "restarting the broker within this process");
        observers.set_broker(None);
        if let Err(failure) = node.restart_broker().await {
            return Some(failure.to_string());
        }
        observers.set_broker(node.broker());
    }
}

/// The metrics and the console of this process. They keep running while the broker is replaced.
struct Observers {
    scrapes: watch::Sender<Scrape>,
    console: Option<RunningConsole>,
}

impl Observers {
    /// Shows this broker from now on, or none. The data dirs of a broker stay locked as long as it is shown.
    fn set_broker(&self, broker: Option<&BrokerHandle>) {
        self.scrapes.send_modify(|scrape| {
            scrape.broker = broker.map(BrokerHandle::scrape);
            if let Some(broker) = broker {
                scrape.readiness.set_broker(broker.api().link.clone());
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

//! Runs the web console of a server, at a port of its own.

use std::io;
use std::sync::Arc;

use highwater_broker::DEFAULT_LISTENER;
use highwater_console::{ConsoleBroker, ConsoleOptions, DECODED_BYTES_MAX};
use highwater_env::{Env, Listener, ListenerRole, TcpNet};
use highwater_schema::{RegistryConfig, SchemaSources, Schemas};
use highwater_settings::Config;
use highwater_types::HostPort;
use tokio::sync::watch;
use tracing::warn;

use crate::error::ServerError;

/// A console whose port is bound, and that does not accept connections yet.
pub struct BoundConsole {
    listener: Box<dyn Listener>,
    url: String,
    options: ConsoleOptions,
}

/// A console that serves browsers until the process ends.
pub struct RunningConsole {
    url: String,
    broker: watch::Sender<Option<Arc<ConsoleBroker>>>,
}

impl BoundConsole {
    /// Binds the port of the console. Returns `None` if the settings ask for none.
    pub async fn bind(config: &Config, env: &Env) -> Result<Option<Self>, ServerError> {
        let Some(at) = config.console_listen() else { return Ok(None) };
        let options = load_options(config).map_err(|why| ServerError::Config(format!("[console]: {why}")))?;
        let bound = match bind(env, &at, at.port).await {
            // A console that only this machine can reach is a convenience. A port that is in use must not keep the
            // server from starting.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && at.is_loopback() => {
                warn!("{at} is in use, so the console uses another port");
                bind(env, &at, 0).await
            }
            bound => bound,
        };
        let listener = bound
            .map_err(|error| ServerError::Failed(format!("node.console_listen: can't listen on {at}: {error}")))?;
        let url = config.console_url(&HostPort::new(at.host, listener.port()));
        Ok(Some(Self { listener, url, options }))
    }

    pub fn port(&self) -> u16 {
        self.listener.port()
    }

    pub fn serve(self) -> RunningConsole {
        let broker = watch::Sender::new(None);
        tokio::spawn(highwater_console::serve(self.listener, broker.subscribe(), self.options));
        RunningConsole { url: self.url, broker }
    }
}

impl RunningConsole {
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Shows this broker from now on. `None`: the broker is being replaced.
    pub fn set_broker(&self, broker: Option<Arc<ConsoleBroker>>) {
        self.broker.send_replace(broker);
    }
}

/// Reads the files that the settings name. The registry is not asked, so a server starts without it.
fn load_options(config: &Config) -> Result<ConsoleOptions, String> {
    let settings = &config.console;
    let further = config.kafka.advertised_listeners.0.iter().map(|(_, at)| at.clone());
    let own = config.broker.advertised.clone().into_iter().chain(config.console_listen()).chain(further);
    let hosts = own.map(|at| at.host).chain(settings.allowed_hosts.clone());
    let url = settings.schema_registry.as_deref().map(str::parse).transpose();
    let registry = url.map_err(|why| format!("schema_registry {why}"))?.map(|url| RegistryConfig {
        url,
        credentials_file: settings.schema_registry_credentials_file.clone(),
        ca: settings.schema_registry_ca.clone(),
    });
    let sources =
        SchemaSources { registry, proto_paths: settings.proto_dir.iter().cloned().collect(), avro_files: Vec::new() };
    // The node's own network would connect with the certificates of the cluster.
    let schemas = Schemas::load(sources, Arc::new(TcpNet), DECODED_BYTES_MAX)?;
    Ok(ConsoleOptions {
        cluster_name: settings.cluster_name.clone(),
        is_read_only: settings.read_only,
        allowed_hosts: (!config.console_protocol().is_encrypted()).then(|| hosts.collect()),
        schemas: Arc::new(schemas),
    })
}

async fn bind(env: &Env, at: &HostPort, port: u16) -> io::Result<Box<dyn Listener>> {
    // The listener has the same encryption as the one for clients, and asks for the same certificates.
    env.net.bind(ListenerRole::Clients(DEFAULT_LISTENER), &at.host, port).await
}

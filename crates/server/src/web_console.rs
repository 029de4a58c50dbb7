//! Runs the web console of a server, at a port of its own.

use std::io;
use std::sync::Arc;

use highwater_broker::DEFAULT_LISTENER;
use highwater_console::ConsoleBroker;
use highwater_env::{Env, Listener, ListenerRole};
use highwater_settings::Config;
use highwater_types::HostPort;
use tokio::sync::watch;
use tracing::warn;

use crate::error::ServerError;

/// A console whose port is bound, and that does not accept connections yet.
pub struct BoundConsole {
    listener: Box<dyn Listener>,
    url: String,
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
        let bound = match bind(env, &at, at.port).await {
            // A console that only this machine can reach is a convenience. A port that is in use must not keep the
            // server from starting.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && at.is_loopback() => {
                warn!("{at} is in use, so the console takes another port");
                bind(env, &at, 0).await
            }
            bound => bound,
        };
        let listener = bound
            .map_err(|error| ServerError::Failed(format!("node.console_listen: can't listen on {at}: {error}")))?;
        let url = config.console_url(&HostPort::new(at.host, listener.port()));
        Ok(Some(Self { listener, url }))
    }

    pub fn port(&self) -> u16 {
        self.listener.port()
    }

    pub fn serve(self) -> RunningConsole {
        let broker = watch::Sender::new(None);
        tokio::spawn(highwater_console::serve(self.listener, broker.subscribe()));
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

async fn bind(env: &Env, at: &HostPort, port: u16) -> io::Result<Box<dyn Listener>> {
    // The listener has the same encryption as the one for clients, and asks for the same certificates.
    env.net.bind(ListenerRole::Clients(DEFAULT_LISTENER), &at.host, port).await
}

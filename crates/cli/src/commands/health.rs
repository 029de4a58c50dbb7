//! `highwater health`: asks one node whether it serves. For container health checks and scripts.

use std::error::Error as _;
use std::time::Duration;

use clap::Args;
use highwater_env::channel;
use highwater_types::{HostPort, innermost_cause};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::args::{TlsArgs, add_default_port, block_on, parse_seconds};
use crate::failure::{Failure, Outcome};

/// Check a node's health. Exits with 0 if it is serving.
///
/// Uses the standard gRPC health check, without authentication. A broker is serving once it has recovered its logs,
/// registered, and is eligible for leadership. It is not serving while it is isolated from the other nodes. It may
/// still be catching up: GET /readyz at node.metrics_listen reports readiness. With TLS, pass --tls-ca, and for
/// controllers also a node certificate. For the whole cluster, use `highwater cluster health`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater health
  highwater health controller-1:9093 --timeout 2
  highwater health localhost:9092 --tls-ca cluster-ca.pem
  highwater health localhost:9093 --tls-ca cluster-ca.pem --tls-certificate node-1.pem --tls-key node-1.key")]
pub struct Health {
    /// Node address; also accepted with -b [default: 127.0.0.1:9092].
    #[arg(value_name = "HOST:PORT")]
    address: Option<String>,
    /// Response timeout, in seconds.
    #[arg(long, default_value = "3", value_parser = parse_seconds, value_name = "SECONDS")]
    timeout: Duration,
    #[command(flatten)]
    tls: TlsArgs,
}

impl Health {
    pub fn run(mut self, bootstrap: Option<String>, has_context: bool) -> Outcome {
        let given: Vec<String> = self.address.take().into_iter().chain(bootstrap).collect();
        let address = if given.is_empty() { "127.0.0.1".to_owned() } else { given.join(",") };
        if has_context || address.contains(',') {
            return Err(Failure::usage("health checks one node, so give it one address; see also `cluster health`"));
        }
        block_on(self.check(add_default_port(&address).parse().map_err(Failure::usage)?))
    }

    async fn check(self, address: HostPort) -> Outcome {
        let Self { timeout, tls, .. } = self;
        let net = tls.net()?;
        let mut client = HealthClient::new(channel(&net, &address.host, address.port));
        let asked = client.check(HealthCheckRequest::default());
        let response = tokio::time::timeout(timeout, asked).await;
        let response =
            response.map_err(|_| Failure::unreachable(format!("{address} did not respond within {timeout:?}")))?;
        let response = response.map_err(|status| {
            let reason = status.source().map_or_else(|| status.message().to_owned(), innermost_cause);
            Failure::unreachable(format!("health check of {address} failed: {reason}{}", tls.advice()))
        })?;
        match response.into_inner().status() {
            ServingStatus::Serving => Ok(()),
            _ => Err(Failure::failed(format!("{address} is not serving"))),
        }
    }
}

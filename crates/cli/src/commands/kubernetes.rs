//! `highwater kubernetes`: the steps that the Helm chart runs in its hooks. They are in this binary, so that the chart
//! needs no other image. Each step can be repeated.

mod api;
mod scaling;
mod secrets;
mod users;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use self::api::KubernetesApi;
use crate::args::block_on;
use crate::failure::{Failure, Outcome};
use crate::output::print_line;

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// Steps that the Helm chart runs in pods: certificates, passwords, users, scaling and racks.
///
/// They call the Kubernetes API with the service account of their pod, and work in its namespace.
#[derive(Debug, Args)]
pub struct Kubernetes {
    #[command(subcommand)]
    command: KubernetesCommand,
}

#[derive(Debug, Subcommand)]
enum KubernetesCommand {
    Certificate(secrets::Certificate),
    Token(secrets::Token),
    Users(users::Users),
    BeforeScaling(scaling::BeforeScaling),
    AfterScaling(scaling::AfterScaling),
    Rack(Rack),
}

/// Write a configuration file that sets broker.rack to the zone of a Kubernetes node.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater kubernetes rack worker-7 --file /rack/highwater.toml")]
struct Rack {
    /// Kubernetes node name.
    node: String,
    /// Output file.
    #[arg(long, value_name = "FILE")]
    file: PathBuf,
}

impl Kubernetes {
    pub fn run(self) -> Outcome {
        let api = KubernetesApi::of_this_pod()?;
        match self.command {
            KubernetesCommand::Certificate(command) => block_on(command.run(&api)),
            KubernetesCommand::Token(command) => block_on(command.run(&api)),
            KubernetesCommand::Users(command) => block_on(command.run(&api)),
            KubernetesCommand::BeforeScaling(command) => block_on(command.run(&api)),
            KubernetesCommand::AfterScaling(command) => block_on(command.run(&api)),
            KubernetesCommand::Rack(command) => block_on(command.run(&api)),
        }
    }
}

impl Rack {
    async fn run(self, api: &KubernetesApi) -> Outcome {
        let Self { node, file } = self;
        let labels = api.node(&node).await?.map(|found| found.metadata.labels).unwrap_or_default();
        let zone = labels.get(ZONE_LABEL).ok_or_else(|| {
            Failure::failed(format!(
                "node {node} has no label {ZONE_LABEL}; add it, or change the chart's brokers.rackFrom"
            ))
        })?;
        std::fs::write(&file, format!("[broker]\nrack = {}\n", toml::Value::from(zone.as_str())))
            .map_err(|error| Failure::failed(format!("can't write {}: {error}", file.display())))?;
        print_line(format!("the rack is {zone}"))
    }
}

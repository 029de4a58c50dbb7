//! `highwater cluster`: runs a local cluster, shows a cluster, and adds and removes nodes.

mod balance;
mod config;
mod data_dirs;
mod describe;
mod drain;
mod execute;
mod finalize_upgrade;
mod health;
mod moves;
mod node;
mod ok_to_stop;
mod pending_moves;
mod progress;
mod removal_plan;
mod space;
mod stalls;
mod up;

pub use balance::RemoveBroker;
pub use describe::ClusterOut;
pub use execute::ConcurrencyArgs;
pub use stalls::OBSTACLE_TIMEOUT;
pub use up::{print_cluster, this_binary};

use clap::{Args, Subcommand};
use highwater_client::{ControllerId, parse_address};

use crate::args::{ConfirmArgs, ConnectArgs, block_on};
use crate::failure::{Failure, Outcome};
use crate::output::print_line;

/// Manage nodes and cluster configs; run a local cluster.
#[derive(Debug, Args)]
pub struct Cluster {
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    Up(up::Up),
    Kill(node::Kill),
    Start(node::Start),
    Describe(describe::Describe),
    Health(health::Health),
    OkToStop(ok_to_stop::OkToStop),
    #[command(subcommand)]
    Config(config::Config),
    Balance(balance::Balance),
    RemoveBroker(balance::RemoveBroker),
    Drain(drain::Drain),
    Undrain(drain::Undrain),
    Cordon(data_dirs::Cordon),
    Uncordon(data_dirs::Uncordon),
    EmptyDir(data_dirs::EmptyDir),
    Moves(moves::Moves),
    AddController(AddController),
    RemoveController(RemoveController),
    FinalizeUpgrade(finalize_upgrade::FinalizeUpgrade),
}

/// Add a controller to the quorum.
///
/// The controller must already be running, with controller.join = true.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater cluster add-controller 4 10.0.0.4:9093")]
struct AddController {
    /// Controller ID.
    id: u64,
    /// Controller address.
    #[arg(value_name = "HOST:PORT")]
    address: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Remove a controller from the quorum.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater cluster remove-controller 4")]
struct RemoveController {
    /// Controller ID.
    id: u64,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Cluster {
    pub fn run(self) -> Outcome {
        match self.command {
            ClusterCommand::Up(command) => command.run(),
            ClusterCommand::Kill(command) => block_on(command.run()),
            ClusterCommand::Start(command) => block_on(command.run()),
            ClusterCommand::Describe(command) => block_on(command.run()),
            ClusterCommand::Health(command) => block_on(command.run()),
            ClusterCommand::OkToStop(command) => block_on(command.run()),
            ClusterCommand::Config(command) => block_on(command.run()),
            ClusterCommand::Balance(command) => block_on(command.run()),
            ClusterCommand::RemoveBroker(command) => block_on(command.run()),
            ClusterCommand::Drain(command) => block_on(command.run()),
            ClusterCommand::Undrain(command) => block_on(command.run()),
            ClusterCommand::Cordon(command) => block_on(command.run()),
            ClusterCommand::Uncordon(command) => block_on(command.run()),
            ClusterCommand::EmptyDir(command) => block_on(command.run()),
            ClusterCommand::Moves(command) => block_on(command.run()),
            ClusterCommand::AddController(command) => block_on(command.run()),
            ClusterCommand::RemoveController(command) => block_on(command.run()),
            ClusterCommand::FinalizeUpgrade(command) => block_on(command.run()),
        }
    }
}

impl AddController {
    async fn run(self) -> Outcome {
        let address = parse_address(&self.address).map_err(|_| {
            Failure::usage(format!(
                "invalid controller address {:?}: expected HOST:PORT, such as 10.0.0.4:9093",
                self.address
            ))
        })?;
        let client = self.connect.connect().await?;
        client.admin().add_controller(ControllerId::new(self.id), address).await?;
        print_line(format!("controller {} added; `highwater cluster describe` shows the quorum", self.id))
    }
}

impl RemoveController {
    async fn run(self) -> Outcome {
        self.confirm.ask(&self.connect, &format!("This removes controller {} from the quorum.", self.id))?;
        let client = self.connect.connect().await?;
        client.admin().remove_controller(ControllerId::new(self.id)).await?;
        print_line(format!("controller {} removed; its process can be stopped", self.id))
    }
}

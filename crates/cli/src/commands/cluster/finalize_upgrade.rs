//! `highwater cluster finalize-upgrade`: ends the time in which an upgrade can be rolled back.

use clap::Args;

use crate::args::{ConfirmArgs, ConnectArgs};
use crate::failure::Outcome;
use crate::output::print_line;

/// Enable the features of a new release, which ends the possibility of a rollback.
///
/// Run this once all nodes have the new release, and you no longer want to go back. It raises the cluster's feature
/// level, and fails while any node is older. A new cluster is finalized from the start.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater cluster finalize-upgrade --dry-run
  highwater cluster finalize-upgrade")]
pub struct FinalizeUpgrade {
    /// Only show whether there is an upgrade to finalize, and which nodes block it.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl FinalizeUpgrade {
    pub async fn run(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let planned = admin.finalize_upgrade(true).await?;
        let (from, to) = (planned.previous_feature_level, planned.feature_level);
        if from == to {
            return print_line(format!("nothing to finalize: the cluster and all its nodes have feature level {to}"));
        }
        let effect = format!("raises the feature level from {from} to {to}, after which no node can be rolled back");
        if self.dry_run {
            return print_line(format!("all nodes are upgraded; without --dry-run, this command {effect}"));
        }
        self.confirm.ask(&self.connect, &format!("This {effect}."))?;
        let level = admin.finalize_upgrade(false).await?.feature_level;
        print_line(format!("upgrade finalized: the cluster has feature level {level}"))
    }
}

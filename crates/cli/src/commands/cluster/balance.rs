//! `highwater cluster balance` and `remove-broker`: move replicas to brokers that have joined, and away from those that
//! leave.

use std::time::Duration;

use clap::Args;
use highwater_client::{Admin, BrokerId, BrokerStatus, ErrorCode, ReplicaMove};
use tokio::time::Instant;

use super::execute::{ConcurrencyArgs, MoveGoal, execute_moves};
use super::moves::plan_table;
use super::removal_plan::{find_broker, find_drained_broker, plan_removal, replan_removal};
use super::space::check_space;
use super::stalls::PROGRESS_TIMEOUT;
use crate::args::{ConfirmArgs, ConnectArgs};
use crate::failure::{Failure, Outcome};
use crate::output::{format_duration, print_line, print_message};

/// The interval at which a removal checks whether its broker has stopped.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A removal explains its wait for a broker's logs after this time. Logs that need no read-back are gone sooner.
const LOGS_NOTICE_DELAY: Duration = Duration::from_secs(3);

/// Rebalance replicas and leaders across racks, disks and brokers.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater cluster balance --dry-run   # print the plan
  highwater cluster balance --now")]
pub struct Balance {
    /// Print the reassignment plan without executing it.
    #[arg(long)]
    dry_run: bool,
    /// Reassign now instead of waiting for the balancer. This is the default.
    #[arg(long, conflicts_with = "dry_run")]
    now: bool,
    #[command(flatten)]
    limit: ConcurrencyArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Decommission a broker.
///
/// Reassigns all its replicas, waits until you have stopped it, and unregisters it.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater cluster remove-broker 4 --dry-run   # print the plan
  highwater cluster remove-broker 4             # reports when broker 4 can be stopped
  highwater cluster undrain 4                   # cancel the removal")]
pub struct RemoveBroker {
    /// Broker ID.
    id: u32,
    /// Print the reassignment plan without executing it.
    #[arg(long)]
    dry_run: bool,
    /// Exit as soon as the broker is safe to stop. Rerun the command after stopping it, to unregister it.
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    limit: ConcurrencyArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Balance {
    pub async fn run(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let moves = admin.plan_balance().await?.moves;
        if moves.is_empty() {
            return print_line("replicas and leaders are balanced; nothing to change");
        }
        if self.dry_run {
            print_line(plan_table(&moves))?;
        }
        check_space(&admin, &moves).await?;
        if self.dry_run {
            return Ok(());
        }
        let count = execute_moves(&admin, MoveGoal::Balance, moves, self.limit).await?;
        print_line(format!("{count} partition(s) changed; replicas and leaders are balanced"))
    }
}

impl RemoveBroker {
    /// Returns the command that removes `broker` without asking. With `no_wait`, it only empties a running broker.
    pub fn new(broker: BrokerId, no_wait: bool, limit: ConcurrencyArgs, connect: ConnectArgs) -> Self {
        Self { id: broker.get(), dry_run: false, no_wait, confirm: ConfirmArgs { yes: true }, limit, connect }
    }

    pub async fn run(self) -> Outcome {
        if !self.dry_run {
            self.confirm.ask(&self.connect, &format!("This moves all replicas off broker {}.", self.id))?;
        }
        let admin = self.connect.connect().await?.admin();
        let broker = BrokerId::new(self.id);
        if self.dry_run {
            let count = plan_removal(&admin, broker, true).await?.len();
            return print_line(format!("{count} partition(s) would be moved away from broker {broker}"));
        }
        // The broker is drained before the plan is made. From then on it gets no replicas, also not by the plan of
        // another removal that goes on beside this one.
        let was_drained = find_broker(&admin, broker).await?.is_some_and(|broker| broker.is_drained);
        admin.set_broker_drained(broker, true).await?;
        let moves = match plan_removal(&admin, broker, false).await {
            Ok(moves) => moves,
            Err(failure) if was_drained => return Err(failure),
            Err(failure) => {
                let undrained = admin.set_broker_drained(broker, false).await;
                return Err(match undrained {
                    Ok(()) => failure,
                    Err(error) => failure.with_note(&format!("broker {broker} is still drained: {}", error.message)),
                });
            }
        };
        let still_drained = format!("broker {broker} is still drained; undo with `highwater cluster undrain {broker}`");
        if let Err(failure) = self.move_all_away(&admin, broker, moves).await {
            let is_undrained = matches!(find_broker(&admin, broker).await, Ok(Some(found)) if !found.is_drained);
            return Err(if is_undrained { failure } else { failure.with_note(&still_drained) });
        }
        self.unregister_once_stopped(&admin, broker).await
    }

    /// Waits until the broker has stopped, and removes it from the list of brokers.
    async fn unregister_once_stopped(&self, admin: &Admin, broker: BrokerId) -> Outcome {
        let mut progress = self.wait_until_logs_are_deleted(admin, broker).await?;
        if progress == RemovalProgress::Running {
            let next = if self.no_wait {
                "then run this command again to unregister it"
            } else {
                "waiting for its shutdown to unregister it"
            };
            print_line(format!("broker {broker} has no replicas left, and can be stopped now; {next}"))?;
            if self.no_wait {
                return Ok(());
            }
        }
        while progress != RemovalProgress::Unregistered {
            // A client may have placed replicas on the broker since. They are moved while it still runs, if possible.
            self.move_all_away(admin, broker, replan_removal(admin, broker).await?).await?;
            if progress == RemovalProgress::Stopped {
                match admin.unregister_broker(broker).await {
                    // Another command was faster.
                    Err(error) if error.code == ErrorCode::UnknownBroker => {}
                    result => result?,
                }
                break;
            }
            tokio::time::sleep(STOP_POLL_INTERVAL).await;
            progress = find_progress(admin, broker).await?;
        }
        print_line(format!("broker {broker} removed from the cluster"))
    }

    /// Waits until the broker has no logs, or does not run any more. A broker keeps the log of a former replica until
    /// it has verified the new copy, so such a log may be the last intact one.
    async fn wait_until_logs_are_deleted(&self, admin: &Admin, broker: BrokerId) -> Outcome<RemovalProgress> {
        let mut remaining = None;
        let began = Instant::now();
        let mut progressed_at = began;
        let mut has_explained = false;
        loop {
            let progress = find_progress(admin, broker).await?;
            if progress != RemovalProgress::Running {
                return Ok(progress);
            }
            // A broker that is just stopping does not respond.
            let obstacle = match admin.data_dirs(broker).await {
                Ok(dirs) => {
                    let count: u64 = dirs.iter().map(|dir| dir.log_count).sum();
                    if count == 0 {
                        return Ok(progress);
                    }
                    let now = (count, dirs.iter().map(|dir| dir.offsets_to_read_back).sum::<u64>());
                    if remaining.replace(now).is_some_and(|before| now < before) {
                        progressed_at = Instant::now();
                    }
                    describe_remaining_logs(broker, count)
                }
                Err(error) => format!("broker {broker} may still have logs: {}", error.message),
            };
            if self.no_wait && progressed_at.elapsed() >= PROGRESS_TIMEOUT {
                let timeout = format_duration(PROGRESS_TIMEOUT);
                return Err(Failure::failed(format!(
                    "{obstacle}. It has made no progress in {timeout}; run this command again"
                )));
            }
            if !has_explained && began.elapsed() >= LOGS_NOTICE_DELAY {
                has_explained = true;
                print_message(format!("{obstacle}. Waiting"));
            }
            tokio::time::sleep(STOP_POLL_INTERVAL).await;
            // A client may have placed replicas on the broker since.
            self.move_all_away(admin, broker, replan_removal(admin, broker).await?).await?;
        }
    }

    /// Carries out `moves`, and further plans until the broker has no replicas.
    async fn move_all_away(&self, admin: &Admin, broker: BrokerId, moves: Vec<ReplicaMove>) -> Outcome {
        let count = execute_moves(admin, MoveGoal::Remove(broker), moves, self.limit).await?;
        if count == 0 {
            return Ok(());
        }
        print_line(format!("{count} partition(s) moved away from broker {broker}"))
    }
}

fn describe_remaining_logs(broker: BrokerId, count: u64) -> String {
    format!(
        "broker {broker} still has {count} log(s), which may be the last intact copies of their records. It deletes \
         each one once it has verified the new copy. It never deletes a log that it has quarantined, or whose new copy \
         is corrupt: its warnings and `highwater explain` name those. Stop it earlier only if you keep its disks, or \
         if these logs are not needed"
    )
}

/// The state of a broker whose replicas have moved away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RemovalProgress {
    Running,
    /// The broker has ended or does not respond, and the controllers have fenced it.
    Stopped,
    /// Another command has removed the broker.
    Unregistered,
}

async fn find_progress(admin: &Admin, broker: BrokerId) -> Outcome<RemovalProgress> {
    let Some(found) = find_drained_broker(admin, broker).await? else { return Ok(RemovalProgress::Unregistered) };
    // A broker counts as unreachable a moment before it is fenced, and can't be removed until then.
    let has_stopped = matches!(found.status, BrokerStatus::Stopped | BrokerStatus::Unreachable)
        && admin.describe_cluster().await?.brokers.iter().any(|other| other.id == broker && other.fenced);
    Ok(if has_stopped { RemovalProgress::Stopped } else { RemovalProgress::Running })
}

//! Carries out moves of replicas that the cluster has planned, a few at a time, and waits until they have ended.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use highwater_client::{Admin, BrokerId, ErrorCode, MovingPartition, ReplicaMove};
use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::Instant;

use super::begun::BegunMoves;
use super::copied::CopyMeter;
use super::leaderless::LeaderlessMoves;
use crate::failure::{Failure, Outcome};
use crate::output::join_or_dash;

/// The interval at which a command checks the progress of its moves.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Limits how much a command moves at a time.
#[derive(Debug, Clone, Copy, Args)]
pub struct AtOnceArgs {
    /// The number of partitions to move at the same time. A smaller number slows clients down less.
    #[arg(long, default_value = "20", value_parser = clap::value_parser!(u16).range(1..), value_name = "COUNT")]
    at_once: u16,
}

/// Carries out moves. Returns once they have ended, and those in `under_way` too. The result is the number of partitions
/// that have moved. This fails as soon as one of the moves is cancelled. After a failure, the other moves that have
/// begun go on.
///
/// A move is left out if its topic was deleted in the meantime, or if its new broker was drained.
pub async fn carry_out(
    admin: &Admin,
    moves: Vec<ReplicaMove>,
    under_way: &[MovingPartition],
    limit: AtOnceArgs,
) -> Outcome<usize> {
    let bar = progress_bar((moves.len() + under_way.len()) as u64);
    let carried_out = carry_out_with(admin, moves, under_way, limit.at_once.into(), &bar).await;
    bar.finish_and_clear();
    carried_out.map_err(|failure| {
        failure.with_note("moves that have begun go on (`highwater cluster moves`); run the command again for the rest")
    })
}

async fn carry_out_with(
    admin: &Admin,
    moves: Vec<ReplicaMove>,
    under_way: &[MovingPartition],
    at_once: usize,
    bar: &ProgressBar,
) -> Outcome<usize> {
    // The progress is shown only at a terminal.
    let mut meter = if bar.is_hidden() { None } else { Some(CopyMeter::start(admin, &moves).await) };
    let mut waiting = moves.into_iter();
    let mut leaderless = LeaderlessMoves::default();
    let mut failures = Vec::new();
    let mut begun = BegunMoves::default();
    under_way.iter().for_each(|it| begun.add_moving(it));
    while waiting.len() + begun.partitions().len() > 0 {
        let next: Vec<ReplicaMove> = waiting.by_ref().take(at_once.saturating_sub(begun.partitions().len())).collect();
        if !next.is_empty() {
            for (it, result) in next.iter().zip(admin.move_as_planned(&next).await?) {
                match result {
                    Ok(()) => begun.add_planned(it),
                    // The topic was deleted, or the new broker was drained.
                    Err(error) if matches!(error.code, ErrorCode::UnknownTopicId | ErrorCode::Conflict) => {}
                    Err(error) => failures.push(Failure::from(error)),
                }
            }
        }
        let moving = begun.update(admin).await?;
        let own: Vec<&MovingPartition> = moving.iter().collect();
        for given_up in leaderless.look(&own, Instant::now()) {
            begun.give_up(given_up);
        }
        bar.set_position(bar.length().unwrap_or(0).saturating_sub((waiting.len() + begun.partitions().len()) as u64));
        let catching_up: BTreeSet<BrokerId> = own.iter().flat_map(|it| it.catching_up()).collect();
        let unfinished = waiting.as_slice().iter().map(|it| it.partition).chain(begun.partitions()).collect();
        let copied = match &mut meter {
            Some(meter) => meter.progress(admin, &unfinished).await,
            None => "",
        };
        bar.set_message(format!("{copied}brokers that catch up: {}", join_or_dash(catching_up)));
        if begun.partitions().len() > 0 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    failures.extend(leaderless.into_failure());
    Failure::join(failures).map(|()| begun.ended())
}

/// Returns a progress bar, which is shown only on a terminal.
fn progress_bar(total: u64) -> ProgressBar {
    let bar = ProgressBar::new(total);
    if let Ok(style) = ProgressStyle::with_template("  {bar:40} {human_pos}/{human_len} partitions moved  {msg}") {
        bar.set_style(style);
    }
    bar
}

//! Carries out moves of replicas that the cluster has planned, a few at a time, and waits until they have ended. Plans
//! again if the cluster has changed since a plan was made, or if moves are stalled.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use highwater_client::{Admin, BrokerId, ErrorCode, MovingPartition, ReplicaMove, TopicMetadata, TopicPartition};
use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::Instant;

use super::pending_moves::PendingMoves;
use super::progress::CopyMeter;
use super::removal_plan::{find_drained_broker, replan_removal};
use super::space::check_space;
use super::stalls::{StallDetector, explain_stalls};
use crate::failure::{Failure, Outcome};
use crate::output::{join_or_dash, print_message};

/// The interval at which a command checks the progress of its moves.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The interval at which a command checks whether new replicas grow.
const SIZES_INTERVAL: Duration = Duration::from_secs(5);

/// A command fails after this many plans in a row by which no further partition has moved.
const PLANS_WITHOUT_PROGRESS_MAX: usize = 10;

/// Limits how much a command moves at a time.
#[derive(Debug, Clone, Copy, Args)]
pub struct ConcurrencyArgs {
    /// Maximum concurrent partition reassignments. Lower values reduce the impact on clients.
    #[arg(long, default_value = "20", value_parser = clap::value_parser!(u16).range(1..), value_name = "COUNT")]
    max_concurrent: u16,
}

/// The purpose of a command's moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveGoal {
    Balance,
    /// The broker has no replicas in the end.
    Remove(BrokerId),
}

/// Carries out `moves`, and further plans until the goal is reached. Returns the number of partitions that have moved.
///
/// Fails as soon as a move is cancelled, or once only stalled moves are left that no plan replaces. After a failure,
/// the moves that have begun go on.
pub async fn execute_moves(
    admin: &Admin,
    goal: MoveGoal,
    moves: Vec<ReplicaMove>,
    limit: ConcurrencyArgs,
) -> Outcome<usize> {
    let mut executor = PlanExecutor {
        admin,
        goal,
        max_concurrent: limit.max_concurrent.into(),
        begun: PendingMoves::default(),
        stalls: StallDetector::default(),
        sizes_read_at: Instant::now(),
        is_plan_outdated: false,
        failures: Vec::new(),
    };
    executor.reach_goal(moves).await.map(|()| executor.begun.ended()).map_err(|failure| {
        failure.with_note(
            "reassignments in progress continue (`highwater cluster moves`); run the command again for the rest",
        )
    })
}

struct PlanExecutor<'a> {
    admin: &'a Admin,
    goal: MoveGoal,
    max_concurrent: usize,
    begun: PendingMoves,
    stalls: StallDetector,
    sizes_read_at: Instant,
    /// The controller has rejected a move of the current plan, because the cluster has changed.
    is_plan_outdated: bool,
    /// The moves that were rejected for another reason.
    failures: Vec<Failure>,
}

impl PlanExecutor<'_> {
    async fn reach_goal(&mut self, mut moves: Vec<ReplicaMove>) -> Outcome {
        let mut plans_without_progress = 0;
        loop {
            let (stalled, under_way): (Vec<_>, Vec<_>) =
                self.moves_beside(&moves).await?.into_iter().partition(|moving| self.stalls.is_still_stalled(moving));
            if moves.is_empty() && under_way.is_empty() {
                return Failure::join(explain_stalls(&stalled));
            }
            if plans_without_progress == PLANS_WITHOUT_PROGRESS_MAX {
                return Err(Failure::failed(format!(
                    "no partition was reassigned in the last {PLANS_WITHOUT_PROGRESS_MAX} plans, because brokers or \
                     replicas keep changing; `highwater events` shows the changes"
                )));
            }
            let ended_before = self.begun.ended();
            let bar = progress_bar((moves.len() + under_way.len()) as u64);
            under_way.iter().for_each(|moving| self.begun.add_moving(moving));
            let executed = self.execute(moves, &bar).await;
            bar.finish_and_clear();
            executed?;
            Failure::join(std::mem::take(&mut self.failures))?;
            plans_without_progress = if self.begun.ended() > ended_before { 0 } else { plans_without_progress + 1 };
            moves = self.plan_again().await?;
        }
    }

    /// Returns the current moves that the goal needs, and that `planned` does not replace.
    async fn moves_beside(&self, planned: &[ReplicaMove]) -> Outcome<Vec<MovingPartition>> {
        let replaced: BTreeSet<TopicPartition> = planned.iter().map(|planned| planned.partition).collect();
        let is_needed = |moving: &MovingPartition| match self.goal {
            MoveGoal::Balance => self.stalls.has_stalled(moving.partition),
            MoveGoal::Remove(broker) => moving.removing.contains(&broker),
        };
        let mut moves = self.admin.moving_partitions().await?;
        moves.retain(|moving| is_needed(moving) && !replaced.contains(&moving.partition));
        Ok(moves)
    }

    async fn plan_again(&mut self) -> Outcome<Vec<ReplicaMove>> {
        let was_outdated = std::mem::take(&mut self.is_plan_outdated);
        if was_outdated {
            // The broker that plans may lack the change that the controller has seen.
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let moves = match self.goal {
            MoveGoal::Remove(broker) => replan_removal(self.admin, broker).await?,
            MoveGoal::Balance if was_outdated => {
                let moves = self.admin.plan_balance().await?.moves;
                check_space(self.admin, &moves).await?;
                moves
            }
            MoveGoal::Balance => Vec::new(),
        };
        if !moves.is_empty() {
            print_message(format!("the cluster has changed, so {} move(s) were replanned", moves.len()));
        }
        Ok(moves)
    }

    /// Begins the moves of one plan, a few at a time. Returns once each move has ended, was rejected, or is stalled.
    async fn execute(&mut self, mut moves: Vec<ReplicaMove>, bar: &ProgressBar) -> Outcome {
        let topics = self.admin.list_topics().await?;
        put_leaderless_last(&mut moves, &topics);
        // The progress is shown only at a terminal.
        let mut meter = if bar.is_hidden() { None } else { Some(CopyMeter::start(self.admin, &moves).await) };
        let mut waiting = moves.into_iter();
        while waiting.len() + self.begun.partitions().len() > 0 {
            let free = self.max_concurrent.saturating_sub(self.begun.partitions().len());
            self.begin(&waiting.by_ref().take(free).collect::<Vec<_>>()).await?;
            let moving = self.begun.update(self.admin).await?;
            self.give_up_stalled(&moving).await;
            let left = waiting.len() + self.begun.partitions().len();
            bar.set_position(bar.length().unwrap_or(0).saturating_sub(left as u64));
            let catching_up: BTreeSet<BrokerId> = moving.iter().flat_map(MovingPartition::catching_up).collect();
            let unfinished = waiting.as_slice().iter().map(|it| it.partition).chain(self.begun.partitions()).collect();
            let copied = match &mut meter {
                Some(meter) => meter.progress(self.admin, &unfinished).await,
                None => "",
            };
            bar.set_message(format!("{copied}brokers catching up: {}", join_or_dash(catching_up)));
            if self.begun.partitions().len() > 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn begin(&mut self, moves: &[ReplicaMove]) -> Outcome {
        if moves.is_empty() {
            return Ok(());
        }
        if let MoveGoal::Remove(broker) = self.goal {
            find_drained_broker(self.admin, broker).await?;
        }
        for (planned, result) in moves.iter().zip(self.admin.move_as_planned(moves).await?) {
            match result {
                Ok(()) => self.begun.add_planned(planned),
                Err(error) if error.code == ErrorCode::Conflict => self.is_plan_outdated = true,
                // The topic was deleted.
                Err(error) if error.code == ErrorCode::UnknownTopicId => {}
                Err(error) => self.failures.push(Failure::from(error)),
            }
        }
        Ok(())
    }

    /// Stops waiting for the moves that have timed out, so that others can begin in their place.
    async fn give_up_stalled(&mut self, moves: &[MovingPartition]) {
        if self.sizes_read_at.elapsed() >= SIZES_INTERVAL {
            let mut copies = BTreeSet::new();
            for moving in moves.iter().filter(|moving| moving.blocked_by.is_empty()) {
                copies.extend(moving.catching_up().into_iter().map(|broker| (broker, moving.partition)));
            }
            let brokers = copies.iter().map(|(broker, _)| *broker).collect();
            // A failed request is retried after the next interval.
            if let Ok(mut sizes) = self.admin.replica_sizes(&brokers).await {
                sizes.retain(|replica, _| copies.contains(replica));
                self.stalls.record_sizes(sizes, Instant::now());
            }
            self.sizes_read_at = Instant::now();
        }
        for partition in self.stalls.find_stalled(moves, Instant::now()) {
            self.begun.give_up(partition);
        }
    }
}

/// Reorders `moves` so that partitions without a leader hold up no others: their moves can only time out.
fn put_leaderless_last(moves: &mut [ReplicaMove], topics: &[TopicMetadata]) {
    let mut leaderless = BTreeSet::new();
    for topic in topics {
        let offline = topic.partitions.iter().filter(|partition| partition.leader.is_none());
        leaderless.extend(offline.map(|partition| TopicPartition::new(topic.id, partition.id)));
    }
    moves.sort_by_key(|planned| leaderless.contains(&planned.partition));
}

/// Returns a progress bar, which is shown only on a terminal.
fn progress_bar(total: u64) -> ProgressBar {
    let bar = ProgressBar::new(total);
    if let Ok(style) = ProgressStyle::with_template("  {bar:40} {human_pos}/{human_len} partitions moved  {msg}") {
        bar.set_style(style);
    }
    bar
}

//! `highwater bench`: measures a running cluster, or one that it starts itself.
//!
//! At a fixed rate, the load is an open loop: the moment at which a record is due does not depend on how fast the
//! cluster is, and the record's latency counts from that moment. So a pause of the cluster shows in the latencies of
//! all records that were due during it (no coordinated omission). Without a rate, records are sent as fast as the
//! client accepts them.
//!
//! Example: at 1000 records/s, the cluster pauses for 100 ms. This raises the latencies of 100 records, by 100 ms for
//! the first and by 1 ms for the last.

mod consume;
mod coordinator;
mod end_to_end;
mod load;
mod produce;
mod queue;
mod rebalance;
mod report;
mod target;
mod transaction;

use clap::{Args, Subcommand};

use crate::args::block_on;
use crate::failure::Outcome;

use target::run_on_target;

/// Measure throughput and latency.
#[derive(Debug, Args)]
pub struct Bench {
    #[command(subcommand)]
    command: BenchCommand,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    Produce(produce::Produce),
    Consume(consume::Consume),
    EndToEnd(end_to_end::EndToEnd),
    Queue(queue::Queue),
    Transaction(transaction::Transaction),
    Rebalance(rebalance::Rebalance),
    Coordinator(coordinator::Coordinator),
}

impl Bench {
    pub fn run(self) -> Outcome {
        match self.command {
            BenchCommand::Produce(it) => {
                block_on(run_on_target(it.target_args.clone(), async |target| it.run(target).await))
            }
            BenchCommand::Consume(it) => {
                block_on(run_on_target(it.target_args.clone(), async |target| it.run(target).await))
            }
            BenchCommand::EndToEnd(it) => {
                block_on(run_on_target(it.target_args.clone(), async |target| it.run(target).await))
            }
            BenchCommand::Queue(it) => {
                block_on(run_on_target(it.target_args.clone(), async |target| Box::pin(it.run(target)).await))
            }
            BenchCommand::Transaction(it) => {
                block_on(run_on_target(it.target_args.clone(), async |target| it.run(target).await))
            }
            BenchCommand::Rebalance(it) => {
                block_on(run_on_target(it.target_args.clone(), async |target| it.run(target).await))
            }
            BenchCommand::Coordinator(it) => {
                it.check()?;
                block_on(run_on_target(it.target_args.clone(), async |target| it.run(target).await))
            }
        }
    }
}

//! `highwater-sim`: runs the real controllers, brokers and clients in one process, under faults that follow from a
//! seed. Network, disks, clocks and entropy are simulated.
//!
//! The oracle checks the guarantees of `docs/concepts/guarantees.md` at the end of each run. The same seed always gives
//! the same history, so a failure can be repeated.

mod administration;
mod args;
mod budget;
mod clocks;
mod cluster;
mod committed;
mod disks;
mod event_log;
mod faults;
mod hosts;
mod machines;
mod mirror;
mod mutation;
mod node;
mod one;
mod operator;
mod plan;
mod reach;
mod real_clock;
mod record;
mod regression;
mod replay;
mod rescuer;
mod restore;
mod run;
mod scaler;
mod script;
mod seconds;
mod shrink;
mod size;
mod stale_broker;
mod swarm;
mod tier;
mod timeline;
mod verdict;
mod workloads;
mod world;

use std::io;
use std::process::ExitCode;

use clap::Parser;
use highwater_testkit::rng;

use crate::args::Args;
use crate::verdict::Verdict;

/// The allocator of the product's binary, which is also faster than the C library's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let args = Args::parse();
    // turmoil needs this flag to seed tokio's scheduler. Otherwise a seed would not determine its history.
    if !cfg!(tokio_unstable) {
        eprintln!(
            "error: the simulation must be built with `--cfg tokio_unstable`. .cargo/config.toml sets it, but the \
             variable RUSTFLAGS replaces that setting: unset RUSTFLAGS, or add the flag to it"
        );
        return ExitCode::from(2);
    }
    match args.mutation.apply() {
        Ok(true) => {}
        Ok(false) => return ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::from(2);
        }
    }
    match run_command(&args) {
        Ok(verdict) => verdict.into(),
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

fn run_command(args: &Args) -> io::Result<Verdict> {
    if let Some(file) = &args.record {
        return record::run(args, file);
    }
    if args.plan {
        return plan::print(args).map(|()| Verdict::Passed);
    }
    if !args.is_one_run() {
        return budget::run(args).map(Verdict::passed_if);
    }
    if let (Some(file), None) = (&args.replay, args.attempt) {
        return replay::run(args, file);
    }
    let verdict = match args.mirror {
        Some(ending) => mirror::run(args, ending)?,
        None if args.clocks => clocks::run(args)?,
        None if args.stale_broker => stale_broker::run(args)?,
        None => one::run(args)?,
    };
    if args.reach {
        reach::print_own();
    }
    Ok(verdict)
}

//! Prints what seeds or a regression have chosen, without running them.

use std::io;

use crate::args::Args;
use crate::regression::Regression;
use crate::workloads;

pub fn print(args: &Args) -> io::Result<()> {
    let first = args.seed.unwrap_or(1);
    for seed in first..first.saturating_add(args.seeds.unwrap_or(1)) {
        let Regression { plan, schedule, .. } = Regression::from_args(args, seed)?;
        let swarm = &plan.swarm;
        let mix = &swarm.mix;
        println!("seed {}: {swarm}; workloads {mix:?}", swarm.seed);
        workloads::queues::plans(swarm.seed, mix).filter(|_| !args.brief).for_each(|plan| println!("{plan:?}"));
        for (number, episode) in schedule.chosen(None).filter(|_| !args.brief) {
            episode.iter().for_each(|(at, fault)| println!("{:>9.3} s  [{number}] {fault}", at.as_secs_f64()));
        }
    }
    Ok(())
}

//! Prints what seeds have chosen, without running them.

use crate::args::Args;
use crate::workloads;

pub fn print(args: &Args) {
    let first = args.seed.unwrap_or(1);
    for seed in first..first.saturating_add(args.seeds.unwrap_or(1)) {
        let plan = args.plan_of(seed);
        let mix = &plan.swarm.mix;
        println!("seed {seed}: {}; workloads {mix:?}", plan.swarm);
        workloads::queues::plans(seed, mix).filter(|_| !args.brief).for_each(|plan| println!("{plan:?}"));
        let schedule = plan.draw();
        for (number, episode) in schedule.chosen(None).filter(|_| !args.brief) {
            episode.iter().for_each(|(at, fault)| println!("{:>9.3} s  [{number}] {fault}", at.as_secs_f64()));
        }
    }
}

//! Prints what seeds have chosen, without running them.

use crate::args::Args;
use crate::faults::Plan;
use crate::swarm::Swarm;
use crate::workloads;

pub fn print(args: &Args) {
    let first = args.seed.unwrap_or(1);
    for seed in first..first.saturating_add(args.seeds.unwrap_or(1)) {
        let mix = Args { seed: Some(seed), ..args.clone() }.mix();
        let swarm = Swarm::draw(seed, &args.faults.set).for_mix(&mix);
        println!("seed {seed}: {swarm}; workloads {mix:?}");
        workloads::queues::plans(seed, &mix).filter(|_| !args.brief).for_each(|plan| println!("{plan:?}"));
        let schedule = Plan { swarm, lasts: args.load(), clients: workloads::hosts() }.draw();
        for (number, episode) in schedule.chosen(None).filter(|_| !args.brief) {
            episode.iter().for_each(|(at, fault)| println!("{:>9.3} s  [{number}] {fault}", at.as_secs_f64()));
        }
    }
}

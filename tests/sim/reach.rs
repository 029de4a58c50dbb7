//! Reports which of the product's [marked branches](highwater_types::reach) the seeds have reached.

use std::collections::BTreeMap;

use highwater_types::reach::{self, Mark};

/// The beginning of the line in which a seed's process lists its marks.
const PREFIX: &str = "reached: ";
/// A mark counts as rare if at most one seed in this many has reached it.
const RARE_ONE_IN: u64 = 20;

/// Prints the marks that this process has reached, in one line.
pub fn print_own() {
    let names: Vec<&str> = reach::reached().map(Mark::name).collect();
    println!("{PREFIX}{}", names.join(" "));
}

/// The marks of many seeds.
#[derive(Default)]
pub struct Reach {
    seeds: u64,
    /// For each mark, the number of seeds that have reached it, and the arguments of the first one.
    reached: BTreeMap<Mark, (u64, String)>,
}

impl Reach {
    /// Counts the marks in the output of the process that ran with `flags`. Returns the rest of the output.
    pub fn take_from(&mut self, printed: &str, flags: &[String]) -> String {
        self.seeds += 1;
        let (own, rest): (Vec<&str>, Vec<&str>) =
            printed.split_inclusive('\n').partition(|line| line.starts_with(PREFIX));
        let names: Vec<&str> = own.iter().flat_map(|line| line.split_whitespace()).collect();
        for mark in Mark::ALL.iter().filter(|mark| names.contains(&mark.name())) {
            self.reached.entry(*mark).or_insert_with(|| (0, flags.join(" "))).0 += 1;
        }
        rest.concat()
    }

    /// Prints how many marks were reached. With `lists`, first prints those that few seeds have reached, and those that
    /// none has.
    pub fn print(&self, lists: bool) {
        if lists {
            let few = (self.seeds / RARE_ONE_IN).max(1);
            println!("reached by at most {few} of {} seeds:", self.seeds);
            for (mark, (seeds, flags)) in self.reached.iter().filter(|(_, (seeds, _))| *seeds <= few) {
                println!("  {} ({seeds}, as with {flags})", describe(*mark));
            }
            println!("reached by no seed:");
            for mark in Mark::ALL.iter().filter(|mark| !self.reached.contains_key(mark)) {
                println!("  {}", describe(*mark));
            }
        }
        let hint = if lists { "" } else { "; --reach lists the others" };
        println!("{} of {} marked branches were reached{hint}", self.reached.len(), Mark::ALL.len());
    }
}

fn describe(mark: Mark) -> String {
    format!("{:<12} {}: {}", mark.area(), mark.name(), mark.what())
}

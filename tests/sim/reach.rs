//! Reports which of the product's [marked branches](highwater_types::reach) the seeds have reached.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_types::reach::{self, Mark};

/// The beginning of the line in which a seed's process lists its marks.
const PREFIX: &str = "reached: ";
/// A mark counts as rare if at most one seed in this many has reached it.
const RARE_ONE_IN: u64 = 20;

pub fn parse_mark(name: &str) -> Result<Mark, String> {
    let found = Mark::ALL.iter().copied().find(|mark| mark.name() == name);
    found.ok_or_else(|| format!("there is no mark {name}; crates/types/src/reach.rs has all marks"))
}

/// Describes a safety check that has failed on a follower. Those of leaders and controllers panic in a debug build.
pub fn failed_safety_check() -> Option<&'static str> {
    reach::is_reached(Mark::TruncationRejected).then_some(Mark::TruncationRejected.what())
}

/// Prints the marks that this process has reached, in one line.
pub fn print_own() {
    let names: Vec<&str> = reach::reached().map(Mark::name).collect();
    println!("{PREFIX}{}", names.join(" "));
}

/// The marks of many seeds.
#[derive(Default)]
pub struct Reach {
    seeds: u64,
    /// For each mark, the number of seeds that have reached it, and the best example among them.
    reached: BTreeMap<Mark, (u64, Example)>,
}

/// A run that has reached a mark. The least one is the best to repeat or to record: it has passed, and is quick.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Example {
    pub has_failed: bool,
    pub took: Duration,
    pub arguments: String,
}

impl Reach {
    /// Counts the marks in the output of a run. Returns the rest of the output.
    pub fn take_from(&mut self, printed: &str, run: &Example) -> String {
        self.seeds += 1;
        let (own, rest): (Vec<&str>, Vec<&str>) =
            printed.split_inclusive('\n').partition(|line| line.starts_with(PREFIX));
        let names: Vec<&str> = own.iter().flat_map(|line| line.split_whitespace()).collect();
        for mark in Mark::ALL.iter().filter(|mark| names.contains(&mark.name())) {
            let (seeds, example) = self.reached.entry(*mark).or_insert_with(|| (0, run.clone()));
            *seeds += 1;
            if *run < *example {
                example.clone_from(run);
            }
        }
        rest.concat()
    }

    /// Prints how many marks were reached. With `lists`, first prints those that many seeds have reached, those that
    /// few have, and those that none has.
    pub fn print(&self, lists: bool) {
        if lists {
            let few = (self.seeds / RARE_ONE_IN).max(1);
            for (is_rare, comparison) in [(false, "more than"), (true, "at most")] {
                println!("reached by {comparison} {few} of {} seeds:", self.seeds);
                for (mark, (seeds, example)) in self.reached.iter().filter(|(_, (seeds, _))| (*seeds <= few) == is_rare)
                {
                    println!("  {} ({seeds}, as with {})", describe(*mark), example.arguments);
                }
            }
            println!("reached by no seed:");
            for mark in Mark::ALL.iter().filter(|mark| !self.reached.contains_key(mark)) {
                println!("  {}", describe(*mark));
            }
        }
        let hint = if lists { "" } else { "; --reach lists them" };
        println!("{} of {} marked branches were reached{hint}", self.reached.len(), Mark::ALL.len());
    }
}

fn describe(mark: Mark) -> String {
    format!("{:<12} {}: {}", mark.area(), mark.name(), mark.what())
}

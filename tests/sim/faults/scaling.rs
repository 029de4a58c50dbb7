//! Draws the changes of [`Kind::Scaling`]: brokers are added, drained and removed, and one may die for good.

use std::ops::Range;
use std::time::Duration;

use super::{BrokerChange, Episode, Fault, Kind, Plan};
use crate::cluster::{ALL_BROKERS, BROKERS};
use crate::rng::Rng;

/// The pause between two changes, in milliseconds.
const PAUSE_MS: Range<u64> = 300..3_500;
/// The pause between the steps of one change, in milliseconds.
const STEP_MS: Range<u64> = 1..1_500;
/// No change begins within this time before the end of the faults.
const LAST_BEGINS: Duration = Duration::from_secs(3);

/// Draws all changes of a run as one episode, because each depends on those before it.
/// The episode is empty if the run has none. At most one broker dies for good.
pub fn draw(plan: &Plan) -> Episode {
    if !plan.swarm.has(Kind::Scaling) {
        return Episode::new();
    }
    let rng = Rng::new(plan.swarm.seed, "scaling");
    let doomed = 1 + rng.below(BROKERS.into()) as u32;
    let (staying, unused) = (1..=ALL_BROKERS).partition(|id| *id <= plan.swarm.brokers);
    let mut changes = Changes { rng, staying, unused, at: Duration::ZERO, episode: Episode::new() };
    changes.inject_after(PAUSE_MS, Fault::Balance);
    while changes.at + LAST_BEGINS < plan.lasts {
        match changes.rng.below(8) {
            0 | 1 => changes.add(),
            2 | 3 => changes.drain(),
            4 | 5 if changes.staying.contains(&doomed) => changes.lose(doomed),
            _ => changes.remove(changes.rng.pick(&changes.staying)),
        }
        changes.at += changes.rng.millis(PAUSE_MS);
    }
    changes.episode
}

/// The changes that are drawn so far, and the time of the next one.
struct Changes {
    rng: Rng,
    /// The brokers that belong to the cluster after these changes; at least [`BROKERS`].
    staying: Vec<u32>,
    /// The brokers that can be added: new ones, and removed ones with their old disks.
    unused: Vec<u32>,
    at: Duration,
    episode: Episode,
}

impl Changes {
    /// Adds a broker. If its removal has not ended yet, it stays after all.
    fn add(&mut self) {
        if !self.unused.is_empty() {
            let id = self.unused.remove(self.rng.below(self.unused.len() as u64) as usize);
            self.staying.push(id);
            self.change(id, BrokerChange::Add);
        }
    }

    /// Drains a broker. Other changes may come before it is undrained.
    fn drain(&mut self) {
        let id = self.rng.pick(&self.staying);
        self.change(id, BrokerChange::Drain);
        self.episode.push((self.at + self.rng.millis(PAUSE_MS), Fault::Broker { id, change: BrokerChange::Undrain }));
    }

    /// Removes a broker, and adds another one first if too few would be left.
    fn remove(&mut self, id: u32) {
        if self.staying.len() <= BROKERS as usize {
            self.add();
        }
        self.staying.retain(|other| *other != id);
        self.unused.push(id);
        self.change(id, BrokerChange::Remove);
    }

    fn lose(&mut self, id: u32) {
        self.change(id, BrokerChange::Lose);
        self.remove(id);
        self.unused.retain(|other| *other != id);
    }

    fn change(&mut self, id: u32, change: BrokerChange) {
        self.inject_after(STEP_MS, Fault::Broker { id, change });
    }

    fn inject_after(&mut self, pause_ms: Range<u64>, fault: Fault) {
        self.at += self.rng.millis(pause_ms);
        self.episode.push((self.at, fault));
    }
}

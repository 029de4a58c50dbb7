//! Draws the changes of [`Kind::Scaling`]: brokers are added, drained and removed, and one may die for good.

use std::time::Duration;

use highwater_env::{Entropy, SeededEntropy};

use super::{BrokerChange, Episode, Fault, Kind, Plan};
use crate::cluster::{ALL_BROKERS, BROKERS, balances_itself};

/// The pause between two changes: a minimum, and a random part of less than the second value. In milliseconds.
const PAUSE_MS: (u64, u64) = (300, 3_200);
/// The pause between the steps of one change, in the same form.
const STEP_MS: (u64, u64) = (1, 1_500);
/// No change begins within this time before the end of the faults.
const LAST_BEGINS: Duration = Duration::from_secs(3);

/// Draws all changes of a run as one episode, because each depends on those before it. The episode is empty if the run
/// has none: with `--faults all`, only half of the seeds have them.
///
/// The random numbers are not those of the other faults. So a seed without these changes is the same run as if
/// [`Kind::Scaling`] had not been asked for.
///
/// Only the broker `corrupt` may die for good. Its disk may flip bits, so the copies on all other brokers are needed.
pub fn draw(plan: &Plan, corrupt: u32) -> Episode {
    let random = SeededEntropy::new(plan.seed.rotate_left(37) ^ 0x0073_6361_6c65);
    if !plan.kinds.contains(&Kind::Scaling) || (random.below(2) == 0 && plan.is_every_kind_asked()) {
        return Episode::new();
    }
    let (staying, unused) = (1..=ALL_BROKERS).partition(|id| *id <= BROKERS);
    let mut changes = Changes { random, staying, unused, at: Duration::ZERO, episode: Episode::new() };
    changes.inject_after(PAUSE_MS, Fault::Balance);
    // The cluster stops balancing itself if moves are cancelled, so such runs have no moves by hand.
    let choices = if balances_itself(plan.seed) { 8 } else { 10 };
    while changes.at + LAST_BEGINS < plan.lasts {
        match changes.random.below(choices) {
            0 | 1 => changes.add(),
            2 | 3 => changes.drain(),
            4 | 5 if changes.staying.contains(&corrupt) => changes.lose(corrupt),
            4..8 => changes.remove(changes.any_staying()),
            _ => changes.move_by_hand(),
        }
        changes.at += changes.millis(PAUSE_MS);
    }
    changes.episode
}

/// The changes that are drawn so far, and the time of the next one.
struct Changes {
    random: SeededEntropy,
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
            let id = self.unused.remove(self.random.below(self.unused.len() as u64) as usize);
            self.staying.push(id);
            self.change(id, BrokerChange::Add);
        }
    }

    /// Drains a broker. Other changes may come before it is undrained.
    fn drain(&mut self) {
        let id = self.any_staying();
        self.change(id, BrokerChange::Drain);
        self.episode.push((self.at + self.millis(PAUSE_MS), Fault::Broker { id, change: BrokerChange::Undrain }));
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

    /// Moves all partitions, and cancels that in half of the cases. A cancel also hits the moves of removals.
    fn move_by_hand(&mut self) {
        let moves = Fault::MoveAmong { brokers: self.staying.clone(), draw: self.random.next_u64() };
        self.inject_after(STEP_MS, moves);
        if self.random.below(2) == 0 {
            self.inject_after((1, 300), Fault::CancelMoves);
        }
    }

    fn any_staying(&self) -> u32 {
        self.staying[self.random.below(self.staying.len() as u64) as usize]
    }

    fn change(&mut self, id: u32, change: BrokerChange) {
        self.inject_after(STEP_MS, Fault::Broker { id, change });
    }

    fn inject_after(&mut self, pause_ms: (u64, u64), fault: Fault) {
        self.at += self.millis(pause_ms);
        self.episode.push((self.at, fault));
    }

    fn millis(&self, (low, range): (u64, u64)) -> Duration {
        Duration::from_millis(low + self.random.below(range))
    }
}

//! The operator moves replicas between brokers and between data directories, and cancels moves.

use highwater_metadata::PartitionState;
use highwater_types::{BrokerId, TopicPartition};

use super::Script;
use crate::cluster::broker_host;
use crate::faults::{Fault, Kind};
use crate::workloads::REPLICAS;

/// How the new replicas of a partition are chosen.
#[derive(Clone, Copy)]
enum Placement {
    /// Any brokers, and perhaps one more or less.
    Anywhere,
    /// Brokers that have no replica yet, as far as there are enough.
    Elsewhere,
    /// The brokers that are down lose their replicas.
    AwayFromDown,
}

impl Script<'_> {
    /// Moves some partitions. Later the moves may be cancelled, or the partitions moved back.
    pub(super) fn move_replicas(&mut self) {
        let placement = if !self.stage.down.is_empty() && self.rng.chance(60) {
            Placement::AwayFromDown
        } else {
            self.rng.pick(&[Placement::Anywhere, Placement::Elsewhere])
        };
        let share = self.rng.pick(&[20, 50, 100]);
        let partitions = self.stage.image.partitions();
        let moving: Vec<(TopicPartition, &PartitionState)> =
            partitions.filter(|(partition, _)| self.focus == Some(*partition) || self.rng.chance(share)).collect();
        let forth = moving.iter().map(|(partition, state)| (*partition, self.place(state, placement))).collect();
        let back = moving.iter().map(|(partition, state)| (*partition, state.target_replicas())).collect();
        self.inject(Fault::Move { targets: forth });
        match self.rng.below(4) {
            0 => {
                self.wait(0..self.rng.pick(&[20, 300, self.lasts.as_millis() as u64]));
                self.inject(Fault::CancelMoves);
            }
            1 => {
                self.at += self.lasts;
                self.inject(Fault::Move { targets: back });
            }
            _ => {}
        }
    }

    /// Draws the replicas that a partition moves to. One with several replicas keeps at least two.
    fn place(&self, state: &PartitionState, placement: Placement) -> Vec<BrokerId> {
        let current = state.target_replicas();
        let fewest = current.len().min(2);
        let mut brokers = self.rng.shuffled(self.stage.brokers.clone());
        let is_unwanted = |id: &BrokerId| match placement {
            Placement::Anywhere => false,
            Placement::Elsewhere => current.contains(id),
            Placement::AwayFromDown => self.stage.down.contains(id),
        };
        brokers.sort_by_key(is_unwanted);
        let wanted = brokers.iter().filter(|id| !is_unwanted(id)).count();
        let count = match placement {
            Placement::Anywhere => self.rng.pick(&[fewest, current.len(), REPLICAS as usize]),
            Placement::Elsewhere | Placement::AwayFromDown => current.len().min(wanted).max(fewest),
        };
        brokers.truncate(count);
        brokers
    }

    /// Moves logs between the data directories of their brokers. A broker may die while it copies or replaces one.
    pub(super) fn move_logs(&mut self) {
        self.inject(Fault::MoveLogs { draw: self.rng.seed() });
        if self.rng.chance(50) {
            let host = broker_host(self.rng.pick(&self.stage.brokers).get());
            let power_loss = self.stage.swarm.has(Kind::Power) && self.rng.chance(50);
            let death = Fault::CrashAtCall { host: host.clone(), calls: 1 + self.rng.below(3_000), power_loss };
            self.for_a_while(death, Fault::Restart { host });
        }
    }
}

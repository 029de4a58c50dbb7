//! Draws the schedule of a run from its seed: when an action of which kind begins, and how long it lasts.

use std::time::Duration;

use super::action::TRIGGER_PATIENCE;
use super::{Action, Episode, Fault, Kind, Schedule, Trigger, directed, scaling};
use crate::rng::Rng;
use crate::swarm::Swarm;

/// What a schedule is drawn from. The same plan gives the same schedule.
#[derive(Debug, Clone)]
pub struct Plan {
    pub swarm: Swarm,
    /// The time for which faults are injected. Some faults end later, and the load goes on until then.
    pub lasts: Duration,
}

/// The time that the workloads get to start.
const FIRST_BEGINS_MS: u64 = 700;

impl Plan {
    /// Draws one action of each kind, and further ones up to the seed's intensity. Their times are independent, so they
    /// overlap: several nodes may be down or unreachable simultaneously, and a partition may have no leader for a
    /// while.
    pub fn draw(&self) -> Schedule {
        let rng = Rng::new(self.swarm.seed, "schedule");
        let (directed, mut kinds): (Vec<Kind>, Vec<Kind>) =
            self.swarm.kinds.iter().partition(|kind| kind.is_directed());
        kinds.retain(|kind| !matches!(kind, Kind::Scaling | Kind::Configs) && !Kind::INDEPENDENT.contains(kind));
        let mut episodes = directed::draw(self, &directed);
        episodes.push(scaling::draw(self));
        episodes.extend(kinds.iter().map(|kind| self.draw_action(&rng, *kind)));
        // An action that takes all brokers down counts as several, so that the cluster also works in between.
        let weight = |kind: &Kind| 1 + kind.overhead().as_secs() / 3;
        let mut spent: u64 = kinds.iter().map(weight).sum();
        let budget = rng.pick(&self.swarm.size.intensities()) * self.lasts.as_secs() / 60;
        while spent < budget && !kinds.is_empty() {
            let kind = rng.pick(&kinds);
            spent += weight(&kind);
            episodes.push(self.draw_action(&rng, kind));
        }
        episodes.retain(|episode| !episode.is_empty());
        episodes.sort_by_key(|episode| episode.first().map(|(at, _)| *at));
        episodes.extend(Kind::INDEPENDENT.into_iter().flat_map(|kind| self.draw_independent_actions(kind)));
        Schedule(episodes)
    }

    fn draw_independent_actions(&self, kind: Kind) -> Vec<Episode> {
        if !self.swarm.has(kind) {
            return Vec::new();
        }
        let rng = Rng::new(self.swarm.seed, &format!("{kind} schedule"));
        let seconds_each = if kind == Kind::Bucket { 5 } else { 2 };
        (0..=rng.below(self.lasts.as_secs() / seconds_each)).map(|_| self.draw_action(&rng, kind)).collect()
    }

    fn draw_action(&self, rng: &Rng, kind: Kind) -> Episode {
        // Long faults outlast sessions, replica lag times and `delete.retention.ms`. Short ones end before anybody notices.
        let lasts = rng.millis(rng.pick(&[30..300, 300..4_000, 300..4_000, 300..4_000, 300..4_000, 4_000..13_000]));
        let lasts = lasts.min(self.lasts / 2);
        let trigger = rng.chance(30).then(|| self.draw_trigger(rng));
        let needs = lasts + kind.overhead() + trigger.map_or(Duration::ZERO, |_| TRIGGER_PATIENCE);
        let latest = self.lasts.saturating_sub(needs).max(self.lasts / 4);
        let at = rng.millis(FIRST_BEGINS_MS..latest.as_millis() as u64);
        vec![(at, Fault::Action(Action { kind, lasts, trigger, focus: None, seed: rng.seed() }))]
    }

    fn draw_trigger(&self, rng: &Rng) -> Trigger {
        if (self.swarm.has(Kind::Moves) || self.swarm.has(Kind::Scaling)) && rng.chance(40) {
            rng.pick(&[Trigger::MoveBegins, Trigger::MoveEnds])
        } else {
            rng.pick(&[Trigger::LeaderChanges, Trigger::LeaderIsGone, Trigger::IsrShrinks, Trigger::IsrGrows])
        }
    }
}

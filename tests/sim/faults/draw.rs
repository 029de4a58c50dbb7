//! Draws the schedule of a run from its seed: when an action of which kind begins, and how long it lasts.

use std::time::Duration;

use highwater_testkit::oracle::STALL_MAX;

use super::action::TRIGGER_PATIENCE;
use super::{Action, Episode, Fault, Kind, NodeFault, Schedule, Trigger, directed, scaling};
use crate::rng::Rng;
use crate::swarm::Swarm;
use crate::workloads::steady;

/// What a schedule is drawn from. The same plan gives the same schedule.
#[derive(Debug, Clone)]
pub struct Plan {
    pub swarm: Swarm,
    /// The time for which faults are injected. Some faults end later, and the load goes on until then.
    pub lasts: Duration,
}

/// The time that the workloads get to start.
const FIRST_BEGINS_MS: u64 = 700;
/// The time after which the steady clients have joined their groups, and retention has begun to delete their records.
const SETTLED_MS: u64 = 5_000;
/// The number of faults of a run that are aimed at moments.
const AIMED_FAULTS: usize = 4;
/// A lasting fault outlasts the longest allowed stall by this time, because a stall may begin after the fault.
const LASTING_MARGIN: Duration = Duration::from_secs(6);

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

    /// Returns the episodes of the scenarios that `--faults` names. The tier scenario of a random seed is not among
    /// them, because the seed's other faults may rule out its steps.
    pub fn named_scenarios(&self) -> Vec<Episode> {
        let is_named = |kind: &Kind| kind.is_directed() && Some(*kind) != self.swarm.tier_scenario;
        let named: Vec<Kind> = self.swarm.kinds.iter().copied().filter(is_named).collect();
        directed::draw(self, &named)
    }

    fn draw_independent_actions(&self, kind: Kind) -> Vec<Episode> {
        if !self.swarm.has(kind) {
            return Vec::new();
        }
        let rng = Rng::new(self.swarm.seed, &format!("{kind} schedule"));
        let once_settled = |lasts| {
            let action = Action { kind, lasts, trigger: None, focus: None, seed: rng.seed() };
            vec![(rng.millis(SETTLED_MS..SETTLED_MS + 1_000), Fault::Action(action))]
        };
        let seconds_each = match kind {
            // This is the shortest duration. With the first value, the client's very next operation ends the fault.
            Kind::Moments => {
                return (0..AIMED_FAULTS).map(|_| once_settled(Duration::from_secs(rng.pick(&[1, 1, 1, 8])))).collect();
            }
            Kind::Lasting => {
                let is_silent = self.swarm.lasting.is_some_and(NodeFault::is_silent);
                let timeout = if is_silent { steady::TIMEOUT_MAX } else { Duration::ZERO };
                return vec![once_settled(STALL_MAX + timeout + LASTING_MARGIN)];
            }
            Kind::Bucket | Kind::Reconfiguration => 5,
            _ => 2,
        };
        (0..=rng.below(self.lasts.as_secs() / seconds_each)).map(|_| self.draw_action(&rng, kind)).collect()
    }

    fn draw_action(&self, rng: &Rng, kind: Kind) -> Episode {
        // Long faults outlast sessions, replica lag times and `delete.retention.ms`. Short ones end before anybody
        // notices.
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

//! Actions: faults whose targets and steps are chosen only when they begin, by the state of the cluster at that moment.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use highwater_metadata::PartitionState;
use highwater_testkit::History;
use highwater_types::TopicPartition;
use serde::{Deserialize, Serialize};

use super::expand::{Stage, expand};
use super::moments::AimedFaults;
use super::{Fault, Kind};
use crate::committed::MetadataChange;
use crate::rng::Rng;

/// How long an action waits for its trigger. Then it begins without it.
pub const TRIGGER_PATIENCE: Duration = Duration::from_secs(3);

/// A fault of some kind, with all its steps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Action {
    pub kind: Kind,
    /// About how long the fault lasts.
    #[serde(with = "crate::seconds")]
    pub lasts: Duration,
    pub trigger: Option<Trigger>,
    /// The partition whose replicas are preferred as targets. `None`: one is drawn, as for all actions of a schedule.
    #[serde(skip)]
    pub focus: Option<TopicPartition>,
    /// Decides all choices of the action, so that it does not depend on which other actions run.
    pub seed: u64,
}

/// A change of a partition in the committed metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trigger {
    LeaderChanges,
    LeaderIsGone,
    IsrShrinks,
    IsrGrows,
    MoveBegins,
    MoveEnds,
}

impl Trigger {
    fn matches(self, before: &PartitionState, after: &PartitionState) -> bool {
        match self {
            Self::LeaderChanges => after.leader().is_some() && after.leader() != before.leader(),
            Self::LeaderIsGone => before.leader().is_some() && after.leader().is_none(),
            Self::IsrShrinks => after.isr.len() < before.isr.len(),
            Self::IsrGrows => after.isr.len() > before.isr.len(),
            Self::MoveBegins => !before.is_moving() && after.is_moving(),
            Self::MoveEnds => before.is_moving() && !after.is_moving(),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} for {:.3} s", self.kind, self.lasts.as_secs_f64())?;
        self.trigger.map_or(Ok(()), |trigger| write!(f, ", on {trigger:?}"))
    }
}

/// The faults that are still to come, each with the number of its episode. Times count from the beginning of the load.
#[derive(Default)]
pub struct Agenda {
    /// By time, and then in the order in which they were added.
    due: BTreeMap<(Duration, usize), (usize, Fault)>,
    added: usize,
    /// The actions that wait for their triggers, with the times at which they stop waiting.
    waiting: Vec<(Duration, usize, Action)>,
    aimed: AimedFaults,
}

impl Agenda {
    pub fn add(&mut self, at: Duration, episode: usize, fault: Fault) {
        self.added += 1;
        self.due.insert((at, self.added), (episode, fault));
    }

    pub fn is_empty(&self) -> bool {
        self.due.is_empty() && self.waiting.is_empty() && self.aimed.is_empty()
    }

    /// Begins the actions that wait for this change, immediately or some milliseconds later.
    pub fn on_change(&mut self, now: Duration, change: &MetadataChange) {
        for (until, episode, action) in std::mem::take(&mut self.waiting) {
            let is_trigger = |before, after| action.trigger.is_some_and(|trigger| trigger.matches(before, after));
            match change.partitions().find(|(_, before, after)| before.is_some_and(|before| is_trigger(before, after)))
            {
                Some((partition, ..)) => {
                    let rng = Rng::new(action.seed, "delay");
                    let at = now + rng.millis(0..rng.pick(&[0, 10, 200]));
                    self.add(at, episode, Fault::Action(Action { trigger: None, focus: Some(partition), ..action }));
                }
                None => self.waiting.push((until, episode, action)),
            }
        }
    }

    /// Begins and ends the faults that are aimed at moments. Must be called for each step of the simulation.
    pub fn on_history<'s>(&mut self, now: Duration, history: &History, stage: impl Fn() -> Stage<'s>) {
        if let Some((episode, steps)) = self.aimed.advance(now, history, stage) {
            steps.into_iter().for_each(|(after, step)| self.add(now + after, episode, step));
        }
    }

    /// Returns the next fault that is due. It is never an action: those are replaced by their steps.
    pub fn next_due<'s>(&mut self, now: Duration, stage: impl Fn() -> Stage<'s>) -> Option<(usize, Fault)> {
        while let Some(index) = self.waiting.iter().position(|(until, ..)| *until <= now) {
            let (_, episode, action) = self.waiting.remove(index);
            self.add(now, episode, Fault::Action(Action { trigger: None, ..action }));
        }
        loop {
            let (episode, fault) = self.due.first_entry().filter(|entry| entry.key().0 <= now)?.remove();
            let Fault::Action(action) = fault else { return Some((episode, fault)) };
            if action.kind == Kind::Moments {
                self.aimed.add(episode, action);
            } else if action.trigger.is_some() {
                self.waiting.push((now + TRIGGER_PATIENCE, episode, action));
            } else {
                expand(&action, &stage()).into_iter().for_each(|(after, step)| self.add(now + after, episode, step));
            }
        }
    }
}

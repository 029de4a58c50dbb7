//! Asserts the invariants of a classic group in debug builds.

use std::collections::BTreeSet;

use highwater_types::invariant;

use super::state::RebalancePhase;
use super::{ClassicOperation, Timer};

impl ClassicOperation<'_> {
    /// Runs the operation, and checks the invariants afterwards. Every change of a classic group runs through this.
    pub(in super::super) fn checked<R>(mut self, act: impl FnOnce(&mut Self) -> R) -> R {
        let generation = self.group.generation;
        let result = act(&mut self);
        if invariant::are_checked() {
            self.check_phase();
            if self.group.generation != generation {
                self.check_new_generation(generation);
            }
        }
        result
    }

    /// Checks that the group has what its phase needs, and a timer for everything that it waits for.
    fn check_phase(&self) {
        let id = self.id;
        let group = &*self.group;
        invariant!((group.phase == RebalancePhase::Empty) == group.members.is_empty(), "group {id} is {group:?}");
        invariant!(
            group.leader.as_ref().is_none_or(|leader| group.members.contains_key(leader)),
            "group {id} is {group:?}"
        );
        invariant!(group.waiting_requests.len() <= group.members.len(), "group {id} is {group:?}");
        invariant!(group.unsynced.is_empty() || self.timers.is_set(id, Timer::Sync), "group {id} is {group:?}");
        match group.phase {
            RebalancePhase::Empty => {}
            RebalancePhase::Preparing { .. } => {
                invariant!(group.unsynced.is_empty() && self.timers.is_set(id, Timer::Join), "group {id} is {group:?}");
            }
            RebalancePhase::Completing => {
                invariant!(group.leader.is_some() && group.new_members.is_empty(), "group {id} is {group:?}");
            }
            RebalancePhase::Stable => {
                invariant!(
                    group.waiting_requests.is_empty() && group.new_members.is_empty(),
                    "group {id} is {group:?}"
                );
            }
        }
    }

    /// Checks a generation that has just begun: it is written before anybody hears of it (T38), and all of its members
    /// support its protocol.
    fn check_new_generation(&self, before: i32) {
        let id = self.id;
        let group = &*self.group;
        invariant!(
            before < group.generation && !self.out.records.is_empty(),
            "group {id} was in generation {before}, and is {group:?}"
        );
        invariant!(group.members.values().all(|member| member.supports(&group.protocol)), "group {id} is {group:?}");
        let mut seen = BTreeSet::new();
        let mut instances = group.members.values().filter_map(|member| member.instance.as_ref());
        invariant!(instances.all(|instance| seen.insert(instance)), "group {id} is {group:?}");
    }
}

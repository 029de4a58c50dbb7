//! Repairs damaged parts of the log with records from the leader, and reports replicas that should not lead.

use std::sync::Arc;
use std::time::Duration;

use highwater_record::Batch;
use highwater_storage::{DamagedRange, HealJob, Healed};
use highwater_types::{BrokerId, LeaderEpoch, UncleanElection};

use super::{Partition, PartitionError, Role, Storage};

impl Partition {
    /// Returns the first damaged range, with the leader to fetch it from and its leader epoch. `None` if nothing is
    /// damaged, or if this replica follows nobody.
    pub fn next_damage_to_heal(&self) -> Option<(DamagedRange, BrokerId, LeaderEpoch)> {
        let state = self.lock();
        match (&state.storage, &state.role) {
            (Storage::Open(log), Role::Follower(follower)) => {
                Some((log.damage()?, follower.leader()?, follower.view().leader_epoch))
            }
            _ => None,
        }
    }

    /// Returns the first damaged range of a leader's log, with the leader epoch and the present time. `None` if the
    /// topic's policy for unclean elections forbids to go on without lost records.
    pub fn damage_to_give_up(&self) -> Option<(DamagedRange, LeaderEpoch, Duration)> {
        let state = self.lock();
        match (&state.storage, &state.role) {
            (Storage::Open(log), Role::Leader(leader)) if state.config.unclean_election != UncleanElection::None => {
                Some((log.damage()?, leader.leader_epoch(), self.context.clock.now()))
            }
            _ => None,
        }
    }

    /// Returns the empty batches (fillers) that replace a damaged range which no replica can repair. `None` unless
    /// this broker leads in `epoch`, and every other replica has shown after the time `noted` that its log ends before
    /// the range.
    ///
    /// Example: broker 1 leads, and offsets 10 to 19 of its log are damaged.
    /// 1. Followers 2 and 3 have the offsets below 10. Both ask for offset 10, and get an error: the partition stands
    ///    still.
    /// 2. Once the damage is noted, 2 and 3 state again that their logs end at 10. So no other copy of these offsets
    ///    exists.
    /// 3. Broker 1 puts one empty batch with the offsets 10 to 19 in their place. The followers copy it, and go on at
    ///    20.
    pub fn fillers_if_only_copy(&self, range: DamagedRange, epoch: LeaderEpoch, noted: Duration) -> Option<Vec<Batch>> {
        match &*self.lock() {
            super::LockedState { storage: Storage::Open(log), role: Role::Leader(leader), .. }
                if leader.leader_epoch() == epoch && leader.is_only_copy_from(range.start, noted) =>
            {
                Some(log.fillers_for(range)).filter(|fillers| !fillers.is_empty())
            }
            _ => None,
        }
    }

    /// See [`highwater_storage::Log::begin_heal`].
    pub fn begin_heal(&self, range: DamagedRange) -> Result<HealJob, PartitionError> {
        self.lock().log_mut()?.begin_heal(range).map_err(PartitionError::from)
    }

    /// Takes the result of a repair. Returns false if the range was truncated meanwhile.
    pub fn finish_heal(&self, healed: Healed) -> bool {
        self.with_state(|state, wakeups| {
            let Storage::Open(log) = &mut state.storage else { return false };
            let range = healed.range();
            let mattered = log.finish_heal(healed);
            if mattered {
                tracing::info!(
                    partition = %self.tp, %range,
                    "repaired damaged records with a copy from another replica, or with empty batches if there was \
                     none"
                );
                wakeups.report_unusable();
            }
            mattered
        })
    }

    pub fn abandon_heal(&self) {
        if let Storage::Open(log) = &mut self.lock().storage {
            log.abandon_heal();
        }
    }

    /// Notes that the controller does not count this log as a full copy (any more), so that the doubt need not be
    /// reported again ([`highwater_storage::Log::doubt`]).
    pub(crate) fn clear_doubt(&self) {
        if let Storage::Open(log) = &mut self.lock().storage {
            log.doubt_is_known();
        }
    }

    /// Returns why this replica should not lead. Its log can't be opened, files of it are missing, some of it is
    /// damaged, or its disk is offline, full or does not answer.
    pub fn unusable_because(&self) -> Option<Arc<str>> {
        let state = self.lock();
        match &state.storage {
            Storage::Open(log) => {
                let offline = log.config().status.offline_reason();
                let damaged = || log.damage().map(|range| format!("{range} are damaged").into());
                let incomplete = || log.lost_files().cloned();
                let steps_back = || state.step_back_reason(self).map(Arc::from);
                offline.or_else(incomplete).or_else(|| log.failure()).or_else(damaged).or_else(steps_back)
            }
            Storage::Unusable(_) if state.is_moving(self) => None,
            Storage::Unusable(why) => Some(why.clone()),
            Storage::Closed => None,
        }
    }

    /// Returns whether the log can't be opened.
    pub fn is_unopened(&self) -> bool {
        let state = self.lock();
        matches!(state.storage, Storage::Unusable(_)) && !state.is_moving(self)
    }
}

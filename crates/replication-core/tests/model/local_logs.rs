//! Creates, replaces and deletes a broker's log as the metadata says. The real [`RetiredLog::fate`] decides.
//!
//! This file stands for `Partitions::apply`, and for `moved.rs` and `retired.rs` in `crates/replica/src/partitions/`.

use std::rc::Rc;
use std::time::Duration;

use highwater_metadata::{Fate, LeaderConfirmation, LeaderCopy, RetiredLog, Retirement};
use highwater_replication_core::Effects;
use highwater_types::{BrokerId, LeaderEpoch};

use crate::broker::{Broker, Process};
use crate::controller::Metadata;
use crate::coverage::State;
use crate::log::{Log, offset};
use crate::roles::Role;

/// A log that is no longer in the partition's directory.
#[derive(Debug)]
pub struct ClosedLog {
    pub retired: RetiredLog,
    pub log: Log,
}

impl Broker {
    /// Applies a version of the metadata.
    pub fn apply(&mut self, metadata: &Rc<Metadata>, now: Duration) -> Effects {
        let before = self.running().metadata.replace(Rc::clone(metadata));
        if before.is_none() {
            self.begin_run(metadata);
        }
        let effects = if metadata.view.replicas.contains(&self.id) {
            self.open_log(metadata);
            self.assign_role(metadata, now)
        } else {
            self.release_log(before.is_some_and(|before| before.view.replicas.contains(&self.id)), metadata);
            Effects::default()
        };
        self.delete_replaced(|log| log.fate(&metadata.image, None) == Fate::Delete);
        self.drop_reported(metadata);
        effects
    }

    /// Returns the leader whose confirmation a retired log waits for.
    pub fn leader_to_ask(&self) -> Option<BrokerId> {
        let process = self.process.as_ref()?;
        let metadata = process.metadata.as_ref()?;
        let mut retired = process.kept.iter().chain(process.replaced.iter().map(|old| &old.retired));
        metadata.view.leader.filter(|_| retired.any(|log| log.fate(&metadata.image, None) == Fate::AskLeader))
    }

    /// Deletes the retired logs for which the leader's response proves that other replicas have their records.
    pub fn on_confirmation(&mut self, confirmation: LeaderConfirmation) {
        let metadata = Rc::clone(self.metadata().unwrap());
        // Recovery finds all corruption in the model, so each read-back finds the leader's copy intact.
        let leader_copy = LeaderCopy::Intact(confirmation.leader_epoch);
        let is_confirmed = |log: &RetiredLog| {
            RetiredLog { leader_copy, ..*log }.fate(&metadata.image, Some(confirmation)) == Fate::Delete
        };
        self.delete_replaced(is_confirmed);
        if let Some(kept) = self.running().kept.take_if(|kept| is_confirmed(kept)) {
            self.coverage.count(State::MoveConfirmed);
            self.remove_log(kept, Fate::Delete);
        }
        self.coverage.count_if(self.leader_to_ask().is_some(), State::NotConfirmed);
    }

    /// Gives a replica the log that it may use: the one that it has, or an empty one.
    fn open_log(&mut self, metadata: &Metadata) {
        if let Some(kept) = self.running().kept.take() {
            self.coverage.count(State::KeptLogUsed);
            let is_new = metadata.state().condition(self.id).new_since.is_some();
            if is_new && matches!(kept.fate(&metadata.image, None), Fate::AskLeader | Fate::Delete) {
                self.remove_log(RetiredLog { cause: Retirement::Outdated, ..kept }, Fate::AskLeader);
            } else if self.must_begin_empty(metadata) {
                let is_unused = kept.extent.latest_epoch == LeaderEpoch::NONE;
                self.remove_log(kept, if is_unused { Fate::Delete } else { Fate::Quarantine });
            }
        } else if self.must_begin_empty(metadata) {
            let retired = self.retire_log(metadata, Retirement::Outdated);
            self.remove_log(retired, retired.fate(&metadata.image, None));
        }
        let run = self.running().broker_epoch;
        self.dir.log.get_or_insert_with(|| Log::new(run, metadata.view.leader_epoch));
    }

    /// Keeps or removes the log of a broker that is not a replica.
    fn release_log(&mut self, was_replica: bool, metadata: &Metadata) {
        if self.dir.log.is_none() {
            return;
        }
        let is_moved = was_replica || metadata.image.restored_at.is_empty();
        let cause = if is_moved { Retirement::MovedAway } else { Retirement::Unassigned };
        let retired = self.running().kept.take().unwrap_or_else(|| self.retire_log(metadata, cause));
        match retired.fate(&metadata.image, None) {
            Fate::Keep | Fate::AskLeader => self.running().kept = Some(retired),
            fate @ (Fate::Quarantine | Fate::Delete) => self.remove_log(retired, fate),
        }
    }

    fn must_begin_empty(&self, metadata: &Metadata) -> bool {
        let Some(log) = &self.dir.log else { return false };
        let state = metadata.state();
        let follows = matches!(self.role(), Role::Follower(role) if role.view().leader_epoch == state.leader_epoch);
        state.leader().is_some_and(|leader| leader != self.id)
            && (state.predates_replica(self.id, log.created_in_epoch)
                || (!follows && state.outranks_elected_log(self.id, log.created_in_epoch, log.extent())))
    }

    /// Ends the role, and closes the log.
    fn retire_log(&mut self, metadata: &Metadata, cause: Retirement) -> RetiredLog {
        self.end_role();
        let log = self.dir.log.as_mut().unwrap();
        let durable = offset(log.durable());
        log.sync_all();
        RetiredLog {
            partition: metadata.partition,
            extent: log.extent(),
            start: offset(0),
            durable,
            cause,
            leader_copy: LeaderCopy::Unread,
        }
    }

    /// Takes the log out of the partition's directory. Unless its fate is final, it is only renamed.
    fn remove_log(&mut self, retired: RetiredLog, fate: Fate) {
        let closed = ClosedLog { retired, log: self.dir.log.take().unwrap() };
        match fate {
            Fate::Delete => self.delete(closed),
            Fate::Quarantine => self.coverage.count(State::LogQuarantined),
            Fate::Keep | Fate::AskLeader => {
                self.coverage.count(State::LogReplaced);
                self.running().replaced.push(closed);
            }
        }
    }

    fn delete_replaced(&mut self, is_unneeded: impl Fn(&RetiredLog) -> bool) {
        let replaced: Vec<_> = self.running().replaced.extract_if(.., |old| is_unneeded(&old.retired)).collect();
        replaced.into_iter().for_each(|old| self.delete(old));
    }

    fn delete(&mut self, closed: ClosedLog) {
        self.coverage.count_if(!closed.log.records().is_empty(), State::LogDeleted);
        self.deleted.push(closed);
    }

    fn running(&mut self) -> &mut Process {
        self.process.as_mut().unwrap()
    }
}

//! Notes the injected faults and the operator's commands, and says what they excuse. Nothing here reads the ISR, or
//! anything else that the product has concluded.
//!
//! The cluster promises `min.insync.replicas` copies of each committed record. So it has to survive faults on fewer
//! disks than that, without a loss and without an operator. The count begins again once the cluster has recovered.
//!
//! **Example** with `min.insync.replicas` 2: broker 1 gets an empty disk, which excuses nothing. Then the log of broker
//! 2 is corrupt from offset 40 on. Now an unclean election is excused, and so is the loss of offset 40, but not of 39.

use std::collections::BTreeSet;

use highwater_types::UncleanElection;

use crate::steps::Setup;

/// Unwinds a history for which nothing is promised any more.
pub struct BeyondTheModel;

#[derive(Debug)]
pub struct Excuses {
    /// The lowest `min.insync.replicas` or number of replicas that the operator has asked for.
    copies: usize,
    /// For each broker, the lowest offset from which a fault has taken records; `None` if no fault has hit its disk.
    /// It is `usize::MAX` if a fault has taken only the proof that the log is complete, as a power loss can.
    taken_from: Vec<Option<usize>>,
    /// For each broker, whether a fault has changed its disk since it last sent a heartbeat.
    is_unreported: Vec<bool>,
    /// The topic's policy allows elections that do not wait for the replicas that are away.
    is_proactive: bool,
    /// The operator has asked for such an election.
    is_election_forced: bool,
    /// An election has stopped waiting for a replica.
    has_timed_out: bool,
    /// A crash may have been a power loss, for all that the brokers know.
    is_unsynced: bool,
    has_silent_fault: bool,
    /// The brokers whose disks have had a fault, or were not mounted.
    bad_disks: BTreeSet<usize>,
    has_hidden_mount_point: bool,
    is_metadata_restored: bool,
    /// The number of all events so far that can have taken records from a log.
    events: u32,
}

impl Excuses {
    /// Returns the excuses of a cluster that has just recovered with this effective `min.insync.replicas`.
    pub fn none(setup: &Setup, min_insync: usize) -> Self {
        Self {
            copies: min_insync,
            taken_from: vec![None; setup.brokers],
            is_unreported: vec![false; setup.brokers],
            is_proactive: setup.unclean_election == UncleanElection::Proactive,
            is_election_forced: false,
            has_timed_out: false,
            is_unsynced: !setup.is_sync(),
            has_silent_fault: false,
            bad_disks: BTreeSet::new(),
            has_hidden_mount_point: false,
            is_metadata_restored: false,
            events: 0,
        }
    }

    pub fn lower_copies(&mut self, copies: usize) {
        self.copies = self.copies.min(copies);
    }

    /// Notes that a broker's disk may lack its records from `offset` on.
    pub fn take_records(&mut self, broker: usize, offset: usize) {
        self.taken_from[broker] = Some(self.taken_from[broker].map_or(offset, |known| known.min(offset)));
        self.change_disk(broker);
    }

    /// Does the same as [`Self::take_records`], for a fault that the broker may be unable to notice.
    pub fn take_records_silently(&mut self, broker: usize, offset: usize) {
        self.has_silent_fault = true;
        self.take_records(broker, offset);
    }

    /// Ends the history if all promised copies may be corrupt without anybody knowing it.
    pub fn end_if_loss_can_be_silent(&self) {
        if self.has_silent_fault
            && (self.bad_disks.len() >= self.copies || self.is_election_forced || self.is_proactive)
        {
            std::panic::resume_unwind(Box::new(BeyondTheModel));
        }
    }

    /// Notes that an election has stopped waiting, and so relies on a single disk.
    pub fn time_out(&mut self) {
        self.has_timed_out = true;
        self.copies = 1;
    }

    /// Notes that a broker has all its records, but can't prove it. That excuses an operator, and no loss.
    pub fn take_proof(&mut self, broker: usize) {
        self.take_records(broker, usize::MAX);
    }

    /// Notes that a broker has another disk for now, and that its records are still on the first one.
    pub fn hide_records(&mut self, broker: usize) {
        self.change_disk(broker);
    }

    /// Notes that a broker's own disk is mounted again, which hides the log on its mount point.
    pub fn hide_mount_point(&mut self) {
        self.has_hidden_mount_point = true;
    }

    fn change_disk(&mut self, broker: usize) {
        self.is_unreported[broker] = true;
        self.bad_disks.insert(broker);
        self.events += 1;
        self.end_if_loss_can_be_silent();
    }

    pub fn on_heartbeat(&mut self, broker: usize) {
        self.is_unreported[broker] = false;
    }

    pub fn force_election(&mut self) {
        self.is_election_forced = true;
        self.events += 1;
    }

    /// Notes a restore of the metadata. After it, all replicas but the elected one may have to begin again.
    pub fn restore_metadata(&mut self) {
        self.is_metadata_restored = true;
        self.copies = 1;
    }

    pub fn is_metadata_restored(&self) -> bool {
        self.is_metadata_restored
    }

    pub fn events(&self) -> u32 {
        self.events
    }

    /// Returns whether the controller can't know yet what the broker's disk has.
    pub fn is_unreported(&self, broker: usize) -> bool {
        self.is_unreported[broker]
    }

    /// Returns whether the faults may have left no replica that certainly has all committed records. A forced
    /// election leaves a single copy, which one fault can take. That copy may also be on an empty mount point, and is
    /// hidden once the disk is mounted again. Restored metadata may have forgotten such an election.
    pub fn allow_operator(&self) -> bool {
        let hit = self.taken_from.iter().flatten().count();
        let may_be_hidden = self.has_hidden_mount_point && (self.is_election_forced || self.is_metadata_restored);
        hit >= self.copies || (self.is_election_forced && hit > 0) || may_be_hidden
    }

    pub fn allow_unclean_election(&self) -> bool {
        self.allow_operator()
            || self.is_proactive
            || self.is_election_forced
            || self.is_metadata_restored
            || self.has_timed_out
            || self.is_unsynced
    }

    /// Returns whether an unclean election may choose a log that ends before the committed record at `offset`.
    pub fn allow_loss(&self, offset: usize) -> bool {
        let taken = self.taken_from.iter().flatten().filter(|from| **from <= offset).count();
        taken >= self.copies || self.is_proactive || self.is_election_forced
    }
}

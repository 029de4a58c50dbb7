//! Decides from the injected faults and the committed metadata which records of a partition may be lost (P1).
//!
//! The *holders* of a partition are the members of its ISR, ELR and last known ELR. Records may be lost only once
//! faults have impaired the logs of all holders, and then only those that none of them has kept.
//!
//! **Example**: the holders are brokers 1 and 2, with logs up to offset 100. Broker 1 gets a new disk, which excuses
//! nothing. If it is in the ISR again before broker 2 gets a backup that ends at 40, nothing is excused either.
//! Otherwise the records from offset 40 on are.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};

/// What a fault has done to a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    /// The log has lost records that its topic does not fsync.
    PowerLoss,
    /// The disk was replaced, emptied, or restored from a backup of the stopped broker.
    Destroyed,
    /// The disk was restored from a snapshot of the running broker, or one file is gone. To the broker, that can look
    /// like a crash.
    RolledBack,
    /// The disk is not mounted, and will return.
    Withheld,
    /// Files were removed under the running broker, which may restore them without leaving the ISR.
    FilesRemoved,
    /// The broker appends to removed files, so it can lose records that it did not have at the fault. The ledger adds
    /// this to each [`Self::FilesRemoved`], and keeps it until the files are restored.
    Unlinked,
    /// Bits have flipped in a segment. This lasts until the records are repaired.
    Corrupt,
    /// Bits have flipped in a file that describes the log, or in the journal; or a block of any file is unreadable.
    /// Most of these are read only at a start.
    CorruptMetadata,
}

impl Harm {
    /// Returns whether a replica can stay in the ISR with this harm, because its broker has not noticed it yet.
    pub fn is_latent(self) -> bool {
        match self {
            Self::FilesRemoved | Self::Unlinked | Self::Corrupt | Self::CorruptMetadata => true,
            Self::PowerLoss | Self::Destroyed | Self::RolledBack | Self::Withheld => false,
        }
    }
}

/// The impairment of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Impairment {
    pub broker: BrokerId,
    pub harm: Harm,
    /// The end of the log before the fault.
    pub had: Offset,
    /// The log still has the records below this offset.
    pub kept: Offset,
    /// The broker's epoch at the time. What that process has fetched proves nothing about the log after the fault.
    pub broker_epoch: BrokerEpoch,
}

/// Records that faults have destroyed on all holders.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExcusedLoss {
    pub from: Offset,
    /// No holder has lost more than its page cache.
    pub by_power_loss: bool,
}

/// The holders of one partition, and their impairment.
#[derive(Debug, Clone, Default)]
pub struct ImpairmentLedger {
    isr: Vec<BrokerId>,
    holders: BTreeSet<BrokerId>,
    impairments: Vec<Impairment>,
    /// No power loss excuses a record below this offset.
    fsynced: Offset,
    /// The holders that were outside the ISR when `fsynced` advanced, each with the value that still holds for it.
    fsynced_outside: BTreeMap<BrokerId, Offset>,
    /// The lowest offset from which records were discarded, and the leader epoch that began with the newest such loss.
    discarded: Option<(Offset, LeaderEpoch)>,
}

impl ImpairmentLedger {
    pub fn isr(&self) -> &[BrokerId] {
        &self.isr
    }

    pub fn holders(&self) -> &BTreeSet<BrokerId> {
        &self.holders
    }

    /// Returns whether a fault has taken or corrupted records that the replica had at that time.
    pub fn is_impaired(&self, broker: BrokerId) -> bool {
        self.impairments_of(broker).any(|impairment| impairment.harm != Harm::Unlinked)
    }

    pub fn has(&self, broker: BrokerId, harm: Harm) -> bool {
        self.impairments_of(broker).any(|impairment| impairment.harm == harm)
    }

    pub fn has_latent_harm(&self, broker: BrokerId) -> bool {
        self.impairments_of(broker).any(|impairment| impairment.harm.is_latent())
    }

    /// Returns whether the replica is bad in the sense of the fault model. A power loss is not a fault of the disk.
    pub fn is_bad(&self, broker: BrokerId) -> bool {
        self.impairments_of(broker).any(|impairment| impairment.harm != Harm::PowerLoss)
    }

    /// Returns whether the replica's disk may lack records that the broker has acknowledged, before or after a fault.
    pub fn may_lack_records(&self, broker: BrokerId) -> bool {
        self.impairments_of(broker).next().is_some()
    }

    /// Notes a committed change of the partition. A replica is whole again once a later process of its broker joins the
    /// ISR.
    pub fn on_decided(&mut self, isr: &[BrokerId], eligible: &[BrokerId], epoch_of: impl Fn(BrokerId) -> BrokerEpoch) {
        let has_joined = |broker: BrokerId, hit_in: BrokerEpoch| {
            isr.contains(&broker) && !self.isr.contains(&broker) && epoch_of(broker) != hit_in
        };
        self.impairments.retain(|one| !has_joined(one.broker, one.broker_epoch) || one.harm == Harm::Corrupt);
        self.fsynced_outside.retain(|broker, _| !isr.contains(broker));
        self.isr = isr.to_vec();
        self.holders = isr.iter().chain(eligible).copied().collect();
    }

    /// Notes that the process under which files were removed has registered since, in `broker_epoch`. It is not a later
    /// process, although the fault has happened in an earlier epoch.
    pub fn on_registered_without_files(&mut self, broker: BrokerId, broker_epoch: BrokerEpoch) {
        for impairment in &mut self.impairments {
            if impairment.broker == broker && matches!(impairment.harm, Harm::FilesRemoved | Harm::Unlinked) {
                impairment.broker_epoch = broker_epoch;
            }
        }
    }

    /// Notes that the whole ISR has fsynced the committed records below `offset`. Replicas that join it later have to
    /// fsync them first. Until then, the other holders may have them only in their page caches.
    pub fn on_fsynced(&mut self, offset: Offset) {
        for outside in self.holders.iter().filter(|holder| !self.isr.contains(holder)) {
            self.fsynced_outside.entry(*outside).or_insert(self.fsynced);
        }
        self.fsynced = self.fsynced.max(offset);
    }

    /// Notes that the election which begins `leader_epoch` has discarded the records from `offset` on.
    pub fn on_discarded(&mut self, offset: Offset, leader_epoch: LeaderEpoch) {
        self.fsynced = self.fsynced.min(offset);
        self.discarded = Some((self.discarded.map_or(offset, |(earlier, _)| earlier.min(offset)), leader_epoch));
    }

    pub fn has_discarded(&self) -> bool {
        self.discarded.is_some()
    }

    /// Returns the offset from which a log that ends in `last_epoch` may have records that were discarded. A log that
    /// has continued after the newest loss has none, and the result is [`Offset::MAX`].
    pub fn discarded_from(&self, last_epoch: Option<LeaderEpoch>) -> Offset {
        self.discarded.filter(|(_, since)| last_epoch < Some(*since)).map_or(Offset::MAX, |(from, _)| from)
    }

    pub fn on_impairment(&mut self, impairment: Impairment) {
        self.impairments.push(impairment);
        if impairment.harm == Harm::FilesRemoved {
            self.impairments.push(Impairment { harm: Harm::Unlinked, had: Offset::MAX, ..impairment });
        }
    }

    /// Notes that the process under which files were removed has created them again.
    pub fn on_files_restored(&mut self, broker: BrokerId) {
        self.repair(|impairment| impairment.broker == broker && impairment.harm == Harm::Unlinked);
    }

    /// Notes that `broker` has got its disk back. Returns whether the log was withheld.
    pub fn on_remount(&mut self, broker: BrokerId) -> bool {
        self.repair(|impairment| impairment.broker == broker && impairment.harm == Harm::Withheld)
    }

    /// Forgets the impairment for which `is_repaired` returns true. Returns whether there was any.
    pub fn repair(&mut self, is_repaired: impl Fn(&Impairment) -> bool) -> bool {
        let before = self.impairments.len();
        self.impairments.retain(|impairment| !is_repaired(impairment));
        self.impairments.len() < before
    }

    /// Returns whether power losses have left a bad replica as the only holder that may have all records. That can
    /// happen only with `durability=replicated`.
    pub fn depends_on_bad_replica(&self) -> bool {
        let (bad, others): (Vec<BrokerId>, Vec<BrokerId>) = self.holders.iter().partition(|id| self.is_bad(**id));
        !bad.is_empty() && !others.is_empty() && others.iter().all(|id| self.has(*id, Harm::PowerLoss))
    }

    /// Returns the records that may be lost now. `waits_for_disks`: the topic has `unclean.leader.election=none`, so a
    /// disk that will return has lost nothing.
    pub fn excused_loss(&self, waits_for_disks: bool) -> Option<ExcusedLoss> {
        let counts = |impairment: &&Impairment| !(waits_for_disks && impairment.harm == Harm::Withheld);
        let kept = |impairment: &Impairment| {
            if impairment.harm == Harm::PowerLoss {
                impairment.kept.max(self.fsynced_by(impairment.broker))
            } else {
                impairment.kept
            }
        };
        let kept_by = |holder: &BrokerId| self.impairments_of(*holder).filter(counts).map(kept).min();
        let from = self.holders.iter().map(kept_by).collect::<Option<Vec<Offset>>>()?.into_iter().max()?;
        let losses = || self.holders.iter().flat_map(|holder| self.impairments_of(*holder));
        let by_power_loss = losses().all(|impairment| impairment.harm == Harm::PowerLoss);
        losses().any(|impairment| impairment.had > from).then_some(ExcusedLoss { from, by_power_loss })
    }

    fn fsynced_by(&self, holder: BrokerId) -> Offset {
        self.fsynced_outside.get(&holder).map_or(self.fsynced, |own| self.fsynced.min(*own))
    }

    fn impairments_of(&self, broker: BrokerId) -> impl Iterator<Item = &Impairment> {
        self.impairments.iter().filter(move |impairment| impairment.broker == broker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: BrokerId = BrokerId::new(1);
    const TWO: BrokerId = BrokerId::new(2);

    /// Brokers 1 and 2 are in sync, in broker epoch 1, with logs up to offset 100. Then faults impair these logs.
    fn impaired(impairments: &[(BrokerId, Harm, i64)]) -> ImpairmentLedger {
        let mut ledger = ImpairmentLedger::default();
        ledger.on_decided(&[ONE, TWO], &[], |_| BrokerEpoch::new(1));
        for (broker, harm, kept) in impairments.iter().copied() {
            let had = Offset::new(100);
            let kept = Offset::new(kept);
            ledger.on_impairment(Impairment { broker, harm, had, kept, broker_epoch: BrokerEpoch::new(1) });
        }
        ledger
    }

    fn lost_from(ledger: &ImpairmentLedger) -> Option<i64> {
        ledger.excused_loss(true).map(|loss| loss.from.get())
    }

    #[test]
    fn only_what_no_holder_has_kept_is_excused() {
        let one = impaired(&[(ONE, Harm::Destroyed, 0)]);
        assert_eq!(lost_from(&one), None);
        assert_eq!(lost_from(&impaired(&[(ONE, Harm::Destroyed, 0), (TWO, Harm::Destroyed, 40)])), Some(40));
        assert_eq!(lost_from(&impaired(&[(ONE, Harm::Destroyed, 0), (TWO, Harm::Destroyed, 100)])), None);
        assert_eq!(lost_from(&impaired(&[(ONE, Harm::Destroyed, 0), (TWO, Harm::Corrupt, 40)])), Some(40));
    }

    #[test]
    fn a_disk_that_returns_excuses_a_loss_only_if_the_topic_does_not_wait_for_it() {
        let ledger = impaired(&[(ONE, Harm::Destroyed, 0), (TWO, Harm::Withheld, 0)]);
        assert_eq!(lost_from(&ledger), None);
        assert_eq!(ledger.excused_loss(false), Some(ExcusedLoss { from: Offset::ZERO, by_power_loss: false }));
    }

    #[test]
    fn a_replica_is_whole_once_a_later_process_has_joined_the_isr() {
        for (epoch, lost) in [(1, Some(0)), (2, None)] {
            let mut ledger = impaired(&[(ONE, Harm::Destroyed, 0), (TWO, Harm::Destroyed, 0)]);
            ledger.on_decided(&[], &[ONE, TWO], |_| BrokerEpoch::new(1));
            ledger.on_decided(&[ONE], &[TWO], |_| BrokerEpoch::new(epoch));
            assert_eq!(lost_from(&ledger), lost);
        }
    }

    #[test]
    fn a_process_that_registers_after_its_files_were_removed_is_not_a_later_one() {
        let mut ledger = impaired(&[(ONE, Harm::FilesRemoved, 0)]);
        ledger.on_decided(&[], &[ONE, TWO], |_| BrokerEpoch::new(1));
        ledger.on_registered_without_files(ONE, BrokerEpoch::new(2));
        ledger.on_decided(&[ONE], &[TWO], |_| BrokerEpoch::new(2));
        assert!(ledger.is_impaired(ONE) && ledger.has(ONE, Harm::Unlinked));
    }

    #[test]
    fn an_empty_log_whose_files_were_removed_is_no_copy_until_they_are_restored() {
        let mut ledger = ImpairmentLedger::default();
        let broker_epoch = BrokerEpoch::new(1);
        ledger.on_decided(&[ONE], &[], |_| broker_epoch);
        let empty = Offset::ZERO;
        ledger.on_impairment(Impairment {
            broker: TWO,
            harm: Harm::FilesRemoved,
            had: empty,
            kept: empty,
            broker_epoch,
        });
        // The removed log is as long as it was. Then it catches up, and the move from broker 1 ends.
        ledger.repair(|impairment| impairment.had <= empty);
        assert_eq!(lost_from(&ledger), None);
        ledger.on_decided(&[TWO], &[], |_| broker_epoch);
        assert_eq!(lost_from(&ledger), Some(0));
        ledger.on_files_restored(TWO);
        assert_eq!(lost_from(&ledger), None);
    }

    #[test]
    fn only_power_losses_on_all_other_holders_explain_that_a_bad_replica_is_the_last_one() {
        assert!(impaired(&[(ONE, Harm::RolledBack, 40), (TWO, Harm::PowerLoss, 90)]).depends_on_bad_replica());
        assert!(!impaired(&[(ONE, Harm::PowerLoss, 40), (TWO, Harm::PowerLoss, 90)]).depends_on_bad_replica());
        let mut ledger = impaired(&[(ONE, Harm::RolledBack, 40)]);
        assert!(!ledger.depends_on_bad_replica());
        ledger.on_decided(&[ONE], &[], |_| BrokerEpoch::new(1));
        assert!(!ledger.depends_on_bad_replica(), "the controllers have forgotten the intact replica");
    }

    #[test]
    fn records_are_discarded_only_in_logs_that_have_not_continued_after_the_loss() {
        let mut ledger = ImpairmentLedger::default();
        let from = |ledger: &ImpairmentLedger| {
            [None, Some(2), Some(3), Some(5)].map(|epoch| ledger.discarded_from(epoch.map(LeaderEpoch::new)))
        };
        let lost = Offset::new(40);
        assert_eq!(from(&ledger), [Offset::MAX; 4]);
        ledger.on_discarded(lost, LeaderEpoch::new(3));
        assert_eq!(from(&ledger), [lost, lost, Offset::MAX, Offset::MAX]);
        ledger.on_discarded(Offset::new(70), LeaderEpoch::new(5));
        assert_eq!(from(&ledger), [lost, lost, lost, Offset::MAX]);
    }

    #[test]
    fn a_power_loss_excuses_no_record_that_an_earlier_isr_had_fsynced() {
        let mut ledger = impaired(&[(ONE, Harm::PowerLoss, 0), (TWO, Harm::PowerLoss, 10)]);
        assert_eq!(ledger.excused_loss(true), Some(ExcusedLoss { from: Offset::new(10), by_power_loss: true }));
        ledger.on_fsynced(Offset::new(90));
        assert_eq!(lost_from(&ledger), Some(90));
    }

    #[test]
    fn an_fsync_of_the_isr_counts_for_another_holder_only_once_that_has_joined() {
        let broker_epoch = BrokerEpoch::new(1);
        let mut ledger = impaired(&[(ONE, Harm::Destroyed, 0), (TWO, Harm::PowerLoss, 10)]);
        ledger.on_decided(&[ONE], &[TWO], |_| broker_epoch);
        ledger.on_fsynced(Offset::new(90));
        assert_eq!(lost_from(&ledger), Some(10));
        ledger.on_decided(&[ONE, TWO], &[], |_| broker_epoch);
        assert_eq!(lost_from(&ledger), Some(90));
    }
}

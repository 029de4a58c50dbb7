//! Decides whether the injected faults explain that a partition waits for an operator, although a holder has all records.
//!
//! A starting broker has to prove that its log is complete. A fault can take that proof and leave the records. It then counts
//! against the replica from the broker's next registration until the replica joins the ISR again. That excuses no loss.
//!
//! **Example** with `durability=replicated` and the holders 1 and 2: broker 1 loses power, and broker 2 is killed. Broker 2 must
//! lead again. If it loses power too before broker 1 is back in the ISR, the partition may wait.

use std::collections::BTreeSet;

use highwater_types::{BrokerId, Durability, UncleanElection};

use super::ImpairmentLedger;
use crate::oracle::Excuse;

/// Tells whether a fault of one broker's disk can have taken the proofs that its latest process needs to start.
///
/// That holds from the fault until a process is unfenced that has started after the fault's end, because each process writes
/// the proofs for the next one.
#[derive(Debug, Clone, Default)]
pub struct RecentDiskFaults {
    /// The number of faults that have begun and not ended.
    active: u32,
    has_hit_latest_process: bool,
    is_pending: bool,
}

impl RecentDiskFaults {
    /// Notes a fault that takes no time, such as a power loss.
    pub fn on_fault(&mut self) {
        self.has_hit_latest_process = true;
        self.is_pending = true;
    }

    pub fn on_begin(&mut self) {
        self.active += 1;
        self.on_fault();
    }

    pub fn on_end(&mut self) {
        self.active = self.active.saturating_sub(1);
        self.on_fault();
    }

    pub fn on_process_start(&mut self) {
        self.has_hit_latest_process = self.active > 0;
    }

    /// Notes that the latest process is unfenced.
    pub fn on_unfenced(&mut self) {
        self.is_pending = self.has_hit_latest_process;
    }

    pub fn may_have_taken_proofs(&self) -> bool {
        self.is_pending
    }
}

/// A circumstance of a broker's restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Restart {
    /// The broker has registered after [a fault of its disk](RecentDiskFaults).
    AfterDiskFault,
    /// The broker had not created the log yet.
    WithoutLog,
    /// A process has registered, and has ended before it was unfenced.
    Interrupted,
    /// The log's data dir was not mounted for a while.
    Remounted,
}

/// The restarts of one partition's replicas since each of them has last joined the ISR.
#[derive(Debug, Clone, Default)]
pub struct Restarts(BTreeSet<(BrokerId, Restart)>);

impl Restarts {
    pub fn note(&mut self, broker: BrokerId, restart: Restart) {
        self.0.insert((broker, restart));
    }

    /// Notes a committed change of the ISR. The metadata can still show a dead process in it, so only a join counts.
    pub fn on_decided(&mut self, before: &[BrokerId], after: &[BrokerId]) {
        self.0.retain(|(broker, _)| before.contains(broker) || !after.contains(broker));
    }

    /// Returns why no holder may be able to lead. Each one must be hit by a fault that `ledger` knows, or have a reason here.
    /// `is_gone` selects the brokers that never return.
    pub fn excuse(
        &self,
        ledger: &ImpairmentLedger,
        durability: Durability,
        policy: UncleanElection,
        is_gone: impl Fn(BrokerId) -> bool,
    ) -> Option<Excuse> {
        let holders = || ledger.holders().iter().copied();
        // With other policies, the controllers elect the longest log once all holders have reported.
        let needs_page_cache =
            durability == Durability::Replicated && (policy == UncleanElection::None || holders().any(&is_gone));
        let reason_of = |broker: BrokerId| {
            let has = |restart| self.0.contains(&(broker, restart));
            let reasons = [
                (Excuse::BrokerGone, is_gone(broker)),
                (Excuse::LostPageCache, has(Restart::AfterDiskFault) && needs_page_cache),
                (Excuse::UncreatedLog, has(Restart::AfterDiskFault) && has(Restart::WithoutLog)),
                (Excuse::InterruptedStart, has(Restart::Interrupted) && (needs_page_cache || has(Restart::Remounted))),
            ];
            reasons.into_iter().find_map(|(excuse, holds)| holds.then_some(excuse))
        };
        let is_explained = holders().all(|broker| ledger.is_hit(broker) || reason_of(broker).is_some());
        holders().filter_map(reason_of).min().filter(|_| is_explained)
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::{BrokerEpoch, Offset};

    use super::Restart::{AfterDiskFault, Interrupted, Remounted, WithoutLog};
    use super::*;
    use crate::oracle::disks::{Harm, Impairment};

    const ONE: BrokerId = BrokerId::new(1);
    const TWO: BrokerId = BrokerId::new(2);
    const SYNC: (Durability, UncleanElection) = (Durability::Sync, UncleanElection::None);
    const REPLICATED: (Durability, UncleanElection) = (Durability::Replicated, UncleanElection::None);
    const BALANCED: (Durability, UncleanElection) = (Durability::Replicated, UncleanElection::Balanced);

    /// Brokers 1 and 2 are the holders, and nobody leads.
    fn ledger() -> ImpairmentLedger {
        let mut ledger = ImpairmentLedger::default();
        ledger.on_decided(&[], &[ONE, TWO], |_| BrokerEpoch::new(1));
        ledger
    }

    fn restarts(one: &[Restart], two: &[Restart]) -> Restarts {
        let mut restarts = Restarts::default();
        one.iter().for_each(|restart| restarts.note(ONE, *restart));
        two.iter().for_each(|restart| restarts.note(TWO, *restart));
        restarts
    }

    #[test]
    fn a_partition_may_wait_only_if_no_holder_is_left_that_can_prove_its_log() {
        let cases: [(&[Restart], _, _); 9] = [
            (&[AfterDiskFault], REPLICATED, Some(Excuse::LostPageCache)),
            (&[AfterDiskFault], BALANCED, None),
            (&[AfterDiskFault], SYNC, None),
            (&[WithoutLog], REPLICATED, None),
            (&[WithoutLog, AfterDiskFault], SYNC, Some(Excuse::UncreatedLog)),
            (&[Interrupted], REPLICATED, Some(Excuse::InterruptedStart)),
            (&[Interrupted, AfterDiskFault, Remounted], SYNC, Some(Excuse::InterruptedStart)),
            (&[Interrupted, AfterDiskFault], SYNC, None),
            (&[Remounted, AfterDiskFault], SYNC, None),
        ];
        let mut destroyed = ledger();
        let broker_epoch = BrokerEpoch::new(1);
        destroyed.on_impairment(Impairment {
            broker: TWO,
            harm: Harm::Destroyed,
            had: Offset::new(9),
            kept: Offset::ZERO,
            broker_epoch,
        });
        for (of_one, (durability, policy), expected) in cases {
            assert_eq!(
                restarts(of_one, of_one).excuse(&ledger(), durability, policy, |_| false),
                expected,
                "{of_one:?}"
            );
            assert_eq!(restarts(of_one, &[]).excuse(&destroyed, durability, policy, |_| false), expected);
            assert_eq!(restarts(of_one, &[]).excuse(&ledger(), durability, policy, |_| false), None);
        }
    }

    #[test]
    fn a_broker_that_is_gone_excuses_nothing_while_another_holder_can_lead() {
        let excuse = |of_one: &[Restart], (durability, policy)| {
            restarts(of_one, &[]).excuse(&ledger(), durability, policy, |broker| broker == TWO)
        };
        assert_eq!(excuse(&[], BALANCED), None);
        assert_eq!(excuse(&[AfterDiskFault], SYNC), None);
        assert_eq!(excuse(&[AfterDiskFault], BALANCED), Some(Excuse::BrokerGone));
    }

    #[test]
    fn a_restart_counts_until_the_replica_joins_the_isr() {
        let mut restarts = restarts(&[AfterDiskFault], &[AfterDiskFault]);
        let (durability, policy) = REPLICATED;
        restarts.on_decided(&[ONE, TWO], &[ONE]);
        assert_eq!(restarts.excuse(&ledger(), durability, policy, |_| false), Some(Excuse::LostPageCache));
        restarts.on_decided(&[ONE], &[ONE, TWO]);
        assert_eq!(restarts.excuse(&ledger(), durability, policy, |_| false), None);
    }

    #[test]
    fn a_disk_fault_counts_until_a_process_is_unfenced_that_has_started_after_its_end() {
        let mut faults = RecentDiskFaults::default();
        assert!(!faults.may_have_taken_proofs());
        faults.on_begin();
        faults.on_process_start();
        faults.on_unfenced();
        assert!(faults.may_have_taken_proofs(), "the fault lasts");
        faults.on_end();
        faults.on_unfenced();
        faults.on_process_start();
        faults.on_process_start();
        assert!(faults.may_have_taken_proofs(), "no later process was unfenced");
        faults.on_unfenced();
        assert!(!faults.may_have_taken_proofs());
    }
}

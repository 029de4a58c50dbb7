//! Decides whether a fault excuses that a broker has deleted records of which no other copy is left.
//!
//! A broker deletes a log on a proof that the in-sync replicas have its records. A fault on another disk explains a
//! missing copy only if it is in the same partition, and the proof can have missed it. Each fault has an interval for
//! that:
//!
//! - A fault that stops its broker is missed only by proofs from before it.
//! - Corruption and removed files are missed for as long as the replica is in the ISR and counts as usable.
//!
//! **Example**: a bit flips on broker 2 at 10 s, and the controllers mark that replica as unusable at 14 s. Broker 1
//! deletes the last intact copy. That is excused if its process has run since 12 s, and is a violation if it has
//! started at 15 s.

use std::time::Duration;

use highwater_types::{BrokerId, Offset};

use super::Impairment;

/// The faults that have hit the logs of one partition.
#[derive(Debug, Clone, Default)]
pub struct UnnoticedFaults(Vec<UnnoticedFault>);

#[derive(Debug, Clone)]
struct UnnoticedFault {
    impairment: Impairment,
    /// A proof up to this time may count on the log as it was before the fault.
    until: Duration,
}

impl UnnoticedFaults {
    pub fn on_impairment(&mut self, impairment: Impairment, now: Duration) {
        self.0.push(UnnoticedFault { impairment, until: now });
    }

    /// Notes that the replicas which `is_overrated` selects have counted as intact up to `now`, although they are not.
    pub fn prolong(&mut self, now: Duration, is_overrated: impl Fn(BrokerId) -> bool) {
        for fault in &mut self.0 {
            if fault.impairment.harm.is_latent() && is_overrated(fault.impairment.broker) {
                fault.until = now;
            }
        }
    }

    /// Returns whether a proof from `proof_since` or later may have counted on a copy of the record at `offset`, on
    /// one of the brokers that `is_relevant` selects.
    pub fn may_have_missed(
        &self,
        offset: Offset,
        proof_since: Duration,
        is_relevant: impl Fn(BrokerId) -> bool,
    ) -> bool {
        let mut missed =
            self.0.iter().filter(|fault| fault.until >= proof_since && is_relevant(fault.impairment.broker));
        // A latent fault can also take records that were appended after it.
        missed.any(|fault| fault.impairment.harm.is_latent() || offset < fault.impairment.had)
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::BrokerEpoch;

    use super::*;
    use crate::oracle::disks::Harm;

    const TWO: BrokerId = BrokerId::new(2);

    /// A fault hits the log of broker 2 at 10 s, which ends at 100. The replica counts as intact up to 14 s.
    fn is_excused(harm: Harm, offset: i64, proof_since: u64, broker: BrokerId) -> bool {
        let mut faults = UnnoticedFaults::default();
        let had = Offset::new(100);
        let impairment = Impairment { broker: TWO, harm, had, kept: Offset::ZERO, broker_epoch: BrokerEpoch::new(1) };
        faults.on_impairment(impairment, Duration::from_secs(10));
        faults.prolong(Duration::from_secs(14), |id| id == TWO);
        faults.prolong(Duration::from_secs(20), |id| id != TWO);
        faults.may_have_missed(Offset::new(offset), Duration::from_secs(proof_since), |id| id == broker)
    }

    #[test]
    fn a_latent_fault_excuses_a_deletion_only_while_the_replica_counts_as_intact() {
        for harm in [Harm::Corrupt, Harm::FilesRemoved] {
            assert!(is_excused(harm, 500, 14, TWO));
            assert!(!is_excused(harm, 50, 15, TWO));
            assert!(!is_excused(harm, 50, 14, BrokerId::new(3)));
        }
    }

    #[test]
    fn a_destroyed_log_excuses_only_an_earlier_proof_of_records_that_it_had() {
        assert!(is_excused(Harm::Destroyed, 99, 10, TWO));
        assert!(!is_excused(Harm::Destroyed, 99, 11, TWO));
        assert!(!is_excused(Harm::Destroyed, 100, 10, TWO));
    }
}

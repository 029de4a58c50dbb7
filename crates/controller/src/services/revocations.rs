//! Decides when no broker uses the users and ACLs from before a change any more. No I/O: time is an argument.
//!
//! A broker serves ordinary users only while it has a lease, which lasts [`ACCESS_LEASE`]. It gets one in two ways:
//! - The active controller confirms its metadata. The broker then has every earlier change.
//! - Most brokers, with itself, have it as unfenced in their metadata.
//!
//! So a broker that lacks the change is harmless once it is fenced, half of the brokers know that, and its last lease
//! is over. Example: broker 3 of three is paused at 0 s, and fenced at 3 s. Brokers 1 and 2 apply that at once, so it
//! can't find a majority. A revocation succeeds at 6 s. Further ones need not wait while broker 3 stays fenced.
//!
//! A broker counts the majority among the brokers that it knows. If brokers 2 and 3 are cut off together, they stay a
//! majority to each other however many brokers join afterwards.

use std::collections::{BTreeMap, BTreeSet};

use highwater_metadata::{ACCESS_LEASE, BrokerState, BrokerStatus, ClusterImage};
use highwater_types::{BrokerId, MetadataVersion};
use tokio::time::Instant;

/// The active controller's view of the leases of brokers.
#[derive(Default)]
pub(super) struct Revocations {
    /// When each broker has last asked to have its metadata confirmed.
    confirmations: BTreeMap<BrokerId, Instant>,
    absences: BTreeMap<BrokerId, Absence>,
    /// The registered brokers in the last version that each broker is known to have caught up with.
    known_brokers: BTreeMap<BrokerId, BTreeSet<BrokerId>>,
}

/// A committed change of users or ACLs.
pub(super) struct Revocation {
    version: MetadataVersion,
    /// The confirmations that may lack the change.
    confirmations: BTreeMap<BrokerId, Instant>,
}

/// The time for which a broker is fenced without a break, within the term of one active controller.
struct Absence {
    term: u64,
    state: BrokerState,
    returned_in: MetadataVersion,
    /// A version in which the broker is fenced.
    fenced_in: MetadataVersion,
    /// The time since which too few brokers lack that version to give this one a lease.
    known_since: Option<Instant>,
}

impl Revocations {
    pub(super) fn note_confirmation(&mut self, broker: BrokerId, now: Instant) {
        self.confirmations.insert(broker, now);
    }

    /// Notes that `broker` has applied `image`.
    pub(super) fn note_caught_up(&mut self, broker: BrokerId, image: &ClusterImage) {
        let known = self.known_brokers.entry(broker).or_default();
        if !known.iter().eq(image.brokers.keys()) {
            *known = image.brokers.keys().copied().collect();
        }
    }

    /// Begins to follow a change. Call it after `version` is committed.
    pub(super) fn begin(&self, version: MetadataVersion) -> Revocation {
        Revocation { version, confirmations: self.confirmations.clone() }
    }

    /// Returns the brokers that may still decide as before `revocation`. `applied` returns the version that a broker
    /// has applied. A broker that has shut down decides nothing, and vouches for no other one.
    pub(super) fn find_outdated(
        &mut self,
        revocation: &Revocation,
        image: &ClusterImage,
        applied: impl Fn(&BrokerState) -> MetadataVersion,
        now: Instant,
    ) -> Vec<BrokerId> {
        let has =
            |broker: &BrokerState, version| broker.status() == BrokerStatus::Stopped || applied(broker) >= version;
        let is_over = |lease_from: Instant| lease_from + ACCESS_LEASE <= now;
        let mut outdated = Vec::new();
        for broker in image.brokers.values().filter(|broker| !has(broker, revocation.version)) {
            let has_no_lease = broker.fenced && {
                let known = self.count_known_by(broker, image);
                let absence = self.absence_of(broker, image);
                let uninformed = image.brokers.values().filter(|other| !has(other, absence.fenced_in)).count();
                // No broker vouches for itself alone.
                if uninformed <= (known / 2).max(1) {
                    absence.known_since.get_or_insert(now);
                }
                absence.known_since.is_some_and(is_over)
                    && revocation.confirmations.get(&broker.id).copied().is_none_or(is_over)
            };
            if !has_no_lease {
                outdated.push(broker.id);
            }
        }
        outdated
    }

    /// Returns the number of registered brokers that `broker` certainly knows. It gets a lease only with metadata that
    /// has its own registration, and so all earlier ones.
    fn count_known_by(&self, broker: &BrokerState, image: &ClusterImage) -> usize {
        let noted = self.known_brokers.get(&broker.id);
        let is_known = |other: &&BrokerState| {
            other.broker_epoch <= broker.broker_epoch || noted.is_some_and(|noted| noted.contains(&other.id))
        };
        image.brokers.values().filter(is_known).count()
    }

    /// Returns the current absence of a fenced broker.
    fn absence_of(&mut self, broker: &BrokerState, image: &ClusterImage) -> &mut Absence {
        let (term, returned_in) = (image.term(), image.returned_in(broker.id));
        let new = || Absence { term, state: broker.clone(), returned_in, fenced_in: image.version, known_since: None };
        let absence = self.absences.entry(broker.id).or_insert_with(new);
        if (absence.term, &absence.state, absence.returned_in) != (term, broker, returned_in) {
            *absence = new();
        }
        absence
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;
    use std::time::Duration;

    use highwater_metadata::{NodeCommand, Registration, decide};
    use highwater_types::{HostPort, IncarnationId};

    use super::*;

    const THIRD: BrokerId = BrokerId::new(3);
    const MOMENT: Duration = Duration::from_millis(1);

    /// Three unfenced brokers, of which some apply each change at once and the others none.
    struct Cluster {
        image: ClusterImage,
        revocations: Revocations,
        connected: Vec<u32>,
    }

    impl Cluster {
        fn new(connected: &[u32]) -> Self {
            let (image, revocations) = Default::default();
            let mut cluster = Self { image, revocations, connected: connected.to_vec() };
            cluster.run(NodeCommand::CreateCluster { cluster_id: None });
            (1..=3).for_each(|id| cluster.join(id));
            cluster.catch_up(1..=3);
            cluster
        }

        fn join(&mut self, id: u32) {
            let (incarnation, endpoint) = (IncarnationId::from_u128(id.into()), HostPort::new("127.0.0.1", 1));
            self.run(NodeCommand::RegisterBroker(Registration::new(BrokerId::new(id), incarnation, endpoint)));
            self.set_fenced(id, false);
        }

        fn catch_up(&mut self, brokers: RangeInclusive<u32>) {
            brokers.for_each(|id| self.revocations.note_caught_up(BrokerId::new(id), &self.image));
        }

        fn run(&mut self, command: NodeCommand) {
            let records = decide(&self.image, &command, 1).unwrap().records;
            self.image.replay_all(&records).unwrap();
        }

        fn set_fenced(&mut self, id: u32, is_fenced: bool) {
            let broker = BrokerId::new(id);
            let broker_epoch = self.image.brokers[&broker].broker_epoch;
            self.run(if is_fenced {
                NodeCommand::FenceBroker { broker, broker_epoch, reason: None }
            } else {
                NodeCommand::UnfenceBroker { broker, broker_epoch }
            });
        }

        /// Returns the brokers that may not obey the newest version at `now`.
        fn outdated(&mut self, now: Instant) -> Vec<u32> {
            let revocation = self.revocations.begin(self.image.version);
            let applied = |broker: &BrokerState| {
                if self.connected.contains(&broker.id.get()) { self.image.version } else { MetadataVersion::ZERO }
            };
            let outdated = self.revocations.find_outdated(&revocation, &self.image, applied, now);
            outdated.into_iter().map(BrokerId::get).collect()
        }
    }

    #[test]
    fn a_silent_broker_is_outdated_until_a_lease_after_it_was_last_fenced() {
        let mut cluster = Cluster::new(&[1, 2]);
        let mut now = Instant::now();
        for _ in 0..2 {
            assert_eq!(cluster.outdated(now), [3]);
            now += ACCESS_LEASE * 10;
            cluster.set_fenced(3, true);
            assert_eq!(cluster.outdated(now), [3]);
            assert_eq!(cluster.outdated(now + ACCESS_LEASE - MOMENT), [3]);
            assert!(cluster.outdated(now + ACCESS_LEASE).is_empty());
            cluster.set_fenced(3, false);
        }
    }

    #[test]
    fn fenced_brokers_that_can_vouch_for_each_other_stay_outdated() {
        let mut cluster = Cluster::new(&[1]);
        let now = Instant::now();
        cluster.set_fenced(2, true);
        cluster.set_fenced(3, true);
        assert_eq!(cluster.outdated(now), [2, 3]);
        assert_eq!(cluster.outdated(now + ACCESS_LEASE * 10), [2, 3]);
    }

    #[test]
    fn brokers_that_join_count_only_against_fenced_brokers_that_know_them() {
        for (caught_up, expected) in [(4..=5, vec![2, 3]), (1..=5, vec![])] {
            let mut cluster = Cluster::new(&[1, 4, 5]);
            let now = Instant::now();
            (4..=5).for_each(|id| cluster.join(id));
            cluster.catch_up(caught_up);
            cluster.set_fenced(2, true);
            cluster.set_fenced(3, true);
            assert_eq!(cluster.outdated(now), [2, 3]);
            assert_eq!(cluster.outdated(now + ACCESS_LEASE), expected);
        }
    }

    #[test]
    fn a_new_controller_counts_the_brokers_that_registered_before_a_fenced_one() {
        let mut cluster = Cluster::new(&[1, 2, 3]);
        let now = Instant::now();
        (4..=5).for_each(|id| cluster.join(id));
        cluster.revocations = Revocations::default();
        (4..=5).for_each(|id| cluster.set_fenced(id, true));
        assert_eq!(cluster.outdated(now), [4, 5]);
        assert!(cluster.outdated(now + ACCESS_LEASE).is_empty());
    }

    #[test]
    fn a_confirmation_gives_a_fenced_broker_another_lease() {
        let mut cluster = Cluster::new(&[1, 2]);
        let began = Instant::now();
        cluster.set_fenced(3, true);
        assert_eq!(cluster.outdated(began), [3]);
        let confirmed = began + ACCESS_LEASE * 10;
        cluster.revocations.note_confirmation(THIRD, confirmed);
        assert_eq!(cluster.outdated(confirmed + ACCESS_LEASE - MOMENT), [3]);
        assert!(cluster.outdated(confirmed + ACCESS_LEASE).is_empty());
    }
}

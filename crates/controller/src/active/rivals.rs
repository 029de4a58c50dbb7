//! Keeps a second process with the id of a running broker from taking that id when the broker restarts (T18). No I/O:
//! time is an argument.
//!
//! A process that asks for an id in use is either the successor of a broker that has just died, or a *rival*. It is a
//! rival if the broker goes on sending heartbeats. Both run at the same time then, and one lock guards the broker's
//! data directories, so the rival has other ones.
//!
//! **Example**: broker 3 runs. At 0 s a process with an empty data directory asks for id 3, and is rejected. Broker 3
//! sends further heartbeats. At 10 s broker 3 stops, and is fenced. The other process is still rejected, and at 15 s
//! broker 3 registers again.
//!
//! Only the active controller knows the rivals. Its successor finds them again in the same way.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_metadata::{Command, CommandError, Decision, NodeCommand, Registration};
use highwater_types::{BrokerId, IncarnationId};
use tokio::time::Instant;

/// The time for which a rival is rejected after it last ran beside the broker. It is longer than a restart of the
/// broker, and than the 30 s after which a rejected process exits.
const RESERVED_FOR: Duration = Duration::from_secs(60);

/// Identifies a process that asks for a broker id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Applicant {
    /// The lock of its data directory. It stays the same when a supervisor restarts the process.
    DataDir(String),
    /// A process whose file system does not identify locks.
    Process(IncarnationId),
}

impl Applicant {
    fn of(registration: &Registration) -> Self {
        registration.data_dir_lock.clone().map_or(Self::Process(registration.incarnation), Self::DataDir)
    }
}

/// The rejected registrations of one applicant.
#[derive(Debug)]
struct Attempts {
    last: Instant,
    /// The first heartbeat of the broker after the first attempt.
    first_heartbeat: Option<Instant>,
    /// The last attempt that the broker has outlived. `None`: the applicant may be its successor.
    last_as_rival: Option<Instant>,
}

/// The processes that have asked for a broker id that was in use.
#[derive(Debug)]
pub(super) struct Rivals {
    proof_time: Duration,
    applicants: BTreeMap<(BrokerId, Applicant), Attempts>,
}

impl Rivals {
    /// Heartbeats prove that a broker runs once they have gone on for `proof_time`. A dead broker's last heartbeats may
    /// arrive late, but then they arrive together.
    pub(super) fn new(proof_time: Duration) -> Self {
        Self { proof_time, applicants: BTreeMap::new() }
    }

    /// Notes a heartbeat of a registered broker that is not shutting down.
    pub(super) fn on_heartbeat(&mut self, broker: BrokerId, now: Instant) {
        for (_, attempts) in self.applicants.iter_mut().filter(|((id, _), _)| *id == broker) {
            if now >= *attempts.first_heartbeat.get_or_insert(now) + self.proof_time {
                attempts.last_as_rival = Some(attempts.last);
            }
        }
    }

    /// Returns `decided`, the result of `command` by the metadata alone, unless it would register a rival.
    pub(super) fn review(
        &mut self,
        command: &Command,
        decided: Result<Decision, CommandError>,
        now: Instant,
    ) -> Result<Decision, CommandError> {
        let Command::Node(NodeCommand::RegisterBroker(registration)) = command else { return decided };
        self.applicants.retain(|_, attempts| now < attempts.last_as_rival.unwrap_or(attempts.last) + RESERVED_FOR);
        let broker = registration.broker;
        let key = (broker, Applicant::of(registration));
        match decided {
            Err(CommandError::DuplicateRegistration { .. }) => {
                let first_attempt = Attempts { last: now, first_heartbeat: None, last_as_rival: None };
                self.applicants.entry(key).or_insert(first_attempt).last = now;
            }
            Ok(_) if self.applicants.get(&key).is_some_and(|attempts| attempts.last_as_rival.is_some()) => {
                return Err(CommandError::BrokerIdReserved { broker, wait_s: RESERVED_FOR.as_secs() });
            }
            Ok(_) => _ = self.applicants.remove(&key),
            Err(_) => {}
        }
        decided
    }
}

#[cfg(test)]
mod tests {
    use highwater_metadata::{ClusterImage, decide};
    use highwater_types::{BrokerEpoch, HostPort};

    use super::*;

    const BROKER: BrokerId = BrokerId::new(3);

    /// A controller with the running broker [`BROKER`], whose data directory has the lock "real".
    struct Controller {
        image: ClusterImage,
        rivals: Rivals,
        now: Instant,
        processes: u128,
    }

    impl Controller {
        fn new() -> Self {
            let rivals = Rivals::new(Duration::from_millis(750));
            let mut this = Self { image: ClusterImage::default(), rivals, now: Instant::now(), processes: 0 };
            this.run(&NodeCommand::CreateCluster { cluster_id: Some("c".to_owned()) }).unwrap();
            this.start_process("real", false).unwrap();
            this.run(&NodeCommand::UnfenceBroker { broker: BROKER, broker_epoch: BrokerEpoch::FIRST }).unwrap();
            this
        }

        fn run(&mut self, command: &NodeCommand) -> Result<(), CommandError> {
            let command = &Command::from(command.clone());
            let decision = self.rivals.review(command, decide(&self.image, command, 1), self.now)?;
            self.image.replay_all(&decision.records).unwrap();
            Ok(())
        }

        fn start_process(&mut self, lock: &str, has_data: bool) -> Result<(), CommandError> {
            self.processes += 1;
            self.run(&NodeCommand::RegisterBroker(Registration {
                cluster_id: has_data.then(|| "c".to_owned()),
                internal_endpoint: HostPort::new(lock, 9091),
                data_dir_lock: Some(lock.to_owned()),
                ..Registration::new(BROKER, IncarnationId::from_u128(self.processes), HostPort::new(lock, 9092))
            }))
        }

        /// A process with another data directory is rejected. The broker's heartbeats arrive for `heard_for`, and it
        /// stops.
        fn stop_broker_beside(has_data: bool, heard_for: Duration) -> Self {
            let mut this = Self::new();
            assert!(matches!(this.start_process("other", has_data), Err(CommandError::DuplicateRegistration { .. })));
            for pause in [Duration::from_secs(1), heard_for] {
                this.now += pause;
                this.rivals.on_heartbeat(BROKER, this.now);
            }
            this.run(&NodeCommand::FenceBroker { broker: BROKER, broker_epoch: BrokerEpoch::FIRST, reason: None })
                .unwrap();
            this
        }
    }

    #[test]
    fn a_process_that_ran_beside_a_broker_does_not_take_its_id_when_the_broker_restarts() {
        let mut controller = Controller::stop_broker_beside(false, Duration::from_secs(1));
        assert!(matches!(controller.start_process("other", false), Err(CommandError::BrokerIdReserved { .. })));
        assert_eq!(controller.start_process("real", true), Ok(()));
    }

    #[test]
    fn a_clone_with_an_older_data_dir_stays_a_rival_when_it_restarts() {
        let mut controller = Controller::stop_broker_beside(true, Duration::from_secs(1));
        assert!(matches!(controller.start_process("other", true), Err(CommandError::BrokerIdReserved { .. })));
        assert_eq!(controller.start_process("real", true), Ok(()));
    }

    #[test]
    fn a_rival_replaces_a_broker_that_stays_away() {
        let mut controller = Controller::stop_broker_beside(false, Duration::from_secs(1));
        controller.now += RESERVED_FOR;
        assert_eq!(controller.start_process("other", false), Ok(()));
    }

    #[test]
    fn late_heartbeats_of_a_dead_broker_do_not_keep_its_successor_out() {
        let mut controller = Controller::stop_broker_beside(false, Duration::from_millis(100));
        assert_eq!(controller.start_process("other", false), Ok(()));
    }
}

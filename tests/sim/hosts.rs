//! The controllers and clients that a run has. Each host costs time in every simulated millisecond, even if it is idle.

use crate::cluster::{CONTROLLERS, controller_host};
use crate::faults::Kind;
use crate::operator;
use crate::rng::Rng;
use crate::size::Size;
use crate::swarm::Swarm;
use crate::workloads::mix::Workload;
use crate::workloads::{CLIENT, members, pipelines};

/// The chance that a small run has three controllers although its faults need only one.
const QUORUM_PERCENT: u64 = 15;

impl Swarm {
    /// The number of controllers that the cluster starts with.
    pub fn voter_count(&self) -> u64 {
        let has_quorum = self.has_spare_controller()
            || self.has(Kind::ControllerDisks)
            || self.has_steady_clients()
            || self.has(Kind::Restore)
            || self.mix.contains(&Workload::Permissions)
            || Rng::new(self.seed, "quorum").chance(QUORUM_PERCENT);
        if has_quorum { CONTROLLERS } else { 1 }
    }

    /// Returns whether one more controller runs, and waits to be added.
    fn has_spare_controller(&self) -> bool {
        let kinds = [Kind::Membership, Kind::ControllersRestart, Kind::DoubleVote, Kind::Wiped];
        self.size == Size::Large || kinds.into_iter().any(|kind| self.has(kind))
    }

    /// The hosts of all controllers, in the order of their ids.
    pub fn controllers(&self) -> Vec<String> {
        (1..=self.voter_count() + u64::from(self.has_spare_controller())).map(controller_host).collect()
    }

    /// The hosts of the pipelines. A large run has them even without that workload, so that `--workloads` does not
    /// change its faults.
    pub fn pipelines(&self) -> Vec<String> {
        if self.size == Size::Large || self.mix.contains(&Workload::Pipeline) { pipelines::hosts() } else { Vec::new() }
    }

    /// The number of members of the group that always runs. The workers of queues run on their hosts.
    pub fn member_count(&self) -> u32 {
        let has_queue = self.mix.iter().any(|workload| workload.queue().is_some());
        if self.size == Size::Large || has_queue || self.has(Kind::Members) { members::MEMBERS } else { 1 }
    }

    /// The hosts of the clients that faults may kill.
    pub fn killable_clients(&self) -> Vec<String> {
        (1..=self.member_count()).map(members::host).chain(self.pipelines()).collect()
    }

    /// The hosts of all clients.
    pub fn clients(&self) -> Vec<String> {
        [vec![CLIENT.to_owned(), operator::HOST.to_owned()], self.killable_clients()].concat()
    }
}

//! Liveness: once the faults end, the partition takes writes again. It needs an operator only if the faults excuse it.

use std::time::Duration;

use highwater_metadata::NodeCommand;

use crate::controller::LAG_TIME_MAX;
use crate::coverage::State;
use crate::excuses::Excuses;
use crate::invariants;
use crate::log::offset;
use crate::world::{World, position};

const ROUND: Duration = Duration::from_millis(500);
const ROUNDS_MAX: usize = 200;
/// An election needs these rounds of metadata and heartbeats: to unfence all brokers, and to get their log ends.
const ELECTION_ROUNDS_MAX: usize = 4;
const QUIET_ROUNDS: usize = 30;
const RECORDS_PER_ROUND: usize = 32;

impl World {
    /// Lets all brokers recover, and forgets the faults so far.
    pub fn recover_fully(&mut self) {
        self.end_faults();
        self.converge(None);
        self.excuses = Excuses::none(&self.setup, self.controller.newest().config.min_insync);
    }

    /// Ends a history. The partition must recover and take a write, and then nothing may go back and forth.
    pub fn finish(&mut self) {
        self.end_faults();
        let metadata = self.controller.newest();
        let view = &metadata.view;
        let can_spare_one = !metadata.state().is_moving() && metadata.config.min_insync < view.replicas.len();
        let silent = self.setup.silent.filter(|at| can_spare_one && view.leader.map(position) != Some(*at));
        self.converge(silent);

        let committed = self.committed.end();
        let acknowledged = self.coverage.get(State::Acknowledged);
        self.append(position(self.controller.newest().view.leader.unwrap()), 2, true);
        self.converge(silent);
        let is_written =
            self.committed.end() >= committed + 2 && self.coverage.get(State::Acknowledged) == acknowledged + 2;
        assert!(is_written, "the partition takes no write after the faults: {self}");

        // A proposal that is not settled yet may be repeated once.
        let settling = (LAG_TIME_MAX * 2).div_duration_f32(ROUND) as usize + 2;
        (0..settling).for_each(|_| self.calm_round(silent));
        let activity = |world: &Self| (world.network.proposals, world.controller.versions.len());
        let before = activity(self);
        (0..QUIET_ROUNDS).for_each(|_| self.calm_round(silent));
        assert!(activity(self) == before, "the ISR flaps in a quiet time: {self}");
        invariants::check(self);
    }

    /// Lets every running broker but the `silent` one do all that is due. No message is lost.
    pub fn calm_round(&mut self, silent: Option<usize>) {
        self.advance_time(ROUND, None);
        for at in (0..self.brokers.len()).filter(|at| Some(*at) != silent) {
            self.deliver_metadata(at, usize::MAX);
            self.heartbeat(at);
            self.exchange(at, RECORDS_PER_ROUND);
            self.ask_leader(at);
        }
        self.deliver_all();
        (0..self.brokers.len()).for_each(|at| self.abandon_proposals(at));
    }

    /// Mounts all disks, starts all brokers, and waits for a leader.
    fn end_faults(&mut self) {
        self.network.lose_all();
        self.stalled = None;
        for at in 0..self.brokers.len() {
            self.mount(at);
            if self.brokers[at].process.as_ref().is_some_and(|process| process.wants_shutdown) {
                self.brokers[at].stop_cleanly();
            }
            if self.brokers[at].process.is_none() {
                self.start(at);
            }
        }
        if !self.await_leader() {
            // All brokers and disks are there, so this timeout excuses nothing.
            let partitions = self.controller.image.elections_awaiting_timeout();
            self.execute(NodeCommand::TimeOutElections { partitions }).unwrap();
        }
        if !self.await_leader() {
            let excuses = &self.excuses;
            assert!(excuses.allow_operator(), "the partition needs an operator without an excuse: {self}, {excuses:?}");
            self.coverage.count(State::OperatorNeeded);
            self.elect_uncleanly();
            assert!(self.await_leader(), "the operator can't elect a leader: {self}");
        }
    }

    fn await_leader(&mut self) -> bool {
        (0..ELECTION_ROUNDS_MAX).any(|_| {
            for at in 0..self.brokers.len() {
                self.deliver_metadata(at, usize::MAX);
                self.heartbeat(at);
                invariants::check(self);
            }
            self.controller.newest().view.leader.is_some()
        })
    }

    fn converge(&mut self, silent: Option<usize>) {
        for _ in 0..ROUNDS_MAX {
            self.calm_round(silent);
            invariants::check(self);
            if self.has_converged(silent) {
                return;
            }
        }
        panic!("the replicas do not converge: {self}");
    }

    /// Returns whether all replicas are in sync and have committed the same log, no move is left, and no retired log
    /// waits for a confirmation. The `silent` broker may stay in the ISR while it lacks nothing. Retired logs may wait
    /// for it then, because it does not report its fsyncs.
    fn has_converged(&self, silent: Option<usize>) -> bool {
        let metadata = self.controller.newest();
        let Some(leader) = metadata.view.leader.map(|id| self.broker(id)) else { return false };
        let (Some(leadership), Some(log)) = (leader.leadership(), &leader.dir.log) else { return false };
        let is_silent_in_sync = metadata.view.isr.iter().any(|id| Some(position(*id)) == silent);
        let mut active = self.brokers.iter().filter(|broker| Some(position(broker.id)) != silent);
        !metadata.state().is_moving()
            && !metadata.view.recovering
            && leadership.leader.high_watermark_is_certain()
            && leadership.waiting.is_empty()
            && active.all(|broker| {
                let is_equal = broker.dir.log.as_ref().is_some_and(|own| {
                    let mut shared = log.start().max(own.start())..log.end();
                    own.end() == log.end() && own.durable() == log.end() && shared.all(|at| own.get(at) == log.get(at))
                });
                let is_in_sync = metadata.view.isr.contains(&broker.id) && broker.high_watermark() == offset(log.end());
                broker.metadata().is_some_and(|known| known.index == metadata.index)
                    && (broker.leader_to_ask().is_none() || is_silent_in_sync)
                    && (is_equal && is_in_sync || !metadata.view.replicas.contains(&broker.id))
            })
    }
}

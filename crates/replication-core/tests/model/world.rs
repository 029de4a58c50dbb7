//! The brokers, the controller, and what each step does to them.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use highwater_metadata::{Command, CommandError, CommandResponse, Election, NodeCommand};
use highwater_replication_core::{AckOutcome, Effects, Leader};
use highwater_types::{BrokerId, UncleanElection};

use crate::broker::Broker;
use crate::committed::Committed;
use crate::controller::{self, Controller, Metadata};
use crate::coverage::{Coverage, State};
use crate::excuses::Excuses;
use crate::invariants;
use crate::log::{Log, Record, index, offset};
use crate::network::Network;
use crate::roles::Role;
use crate::steps::{Setup, Step};

pub struct World {
    pub setup: Setup,
    pub now: Duration,
    pub brokers: Vec<Broker>,
    pub controller: Controller,
    pub network: Network,
    pub committed: Committed,
    pub excuses: Excuses,
    pub coverage: Coverage,
    /// The broker that gets no metadata.
    pub stalled: Option<usize>,
    /// For each broker, its log when it last reported the end for an unclean election.
    reported_logs: Vec<Option<Log>>,
    next_record: u32,
}

/// Returns the index of a broker in [`World::brokers`].
pub fn position(id: BrokerId) -> usize {
    id.get() as usize - 1
}

impl World {
    /// Creates a cluster in which all brokers are unfenced, and all replicas have created their logs.
    pub fn new(setup: &Setup) -> Self {
        let ids: Vec<BrokerId> = (1..).map(BrokerId::new).take(setup.brokers).collect();
        let mut world = Self {
            setup: *setup,
            now: Duration::ZERO,
            brokers: ids.iter().copied().map(Broker::new).collect(),
            controller: Controller::new(),
            network: Network::default(),
            committed: Committed::new(),
            excuses: Excuses::none(setup, setup.min_insync.min(setup.replicas)),
            coverage: Coverage::default(),
            stalled: None,
            reported_logs: vec![None; setup.brokers],
            next_record: 0,
        };
        for (at, &broker) in ids.iter().enumerate() {
            world.start(at);
            let broker_epoch = world.brokers[at].process.as_ref().unwrap().broker_epoch;
            world.execute(NodeCommand::UnfenceBroker { broker, broker_epoch }).unwrap();
        }
        world.execute(controller::create_topic(setup, &ids)).unwrap();
        for at in 0..setup.brokers {
            world.brokers[at].begin_first_run(world.controller.newest());
            world.deliver_metadata(at, usize::MAX);
        }
        world
    }

    pub fn broker(&self, id: BrokerId) -> &Broker {
        &self.brokers[position(id)]
    }

    /// Takes a step, and checks the invariants.
    pub fn take(&mut self, step: Step) {
        match step {
            Step::Append { choice, count, acks_all } => self.at_leader(choice, |w, at| w.append(at, count, acks_all)),
            Step::DeleteRecords { choice, sixteenths } => {
                self.at_leader(choice, |w, at| w.delete_records(at, sixteenths))
            }
            Step::Fetch(at) => self.fetch(at),
            Step::Exchange(at) => self.exchange(at, self.setup.records_max),
            Step::AskLeader(at) => self.ask_leader(at),
            Step::Message { choice, delivery } => self.handle_message(choice, delivery),
            Step::AbandonProposals { choice } => self.at_leader(choice, Self::abandon_proposals),
            Step::SessionClosed { choice, follower } => {
                let follower = self.brokers[follower].id;
                self.at_leader(choice, |w, at| w.lead(at, |leader, now| leader.on_session_closed(follower, now)));
            }
            Step::Sync { broker, sixteenths } => self.sync(broker, sixteenths),
            Step::Checkpoint(at) => self.brokers[at].checkpoint(),
            Step::Metadata { broker, ahead } => self.deliver_metadata(broker, ahead),
            Step::OldMetadata { choice, back } => self.at_leader(choice, |w, at| w.deliver_old_metadata(at, back)),
            Step::StallMetadata(at) => self.stalled = at,
            Step::Heartbeat(at) => self.heartbeat(at),
            Step::Time { ms, broker } => self.advance_time(Duration::from_millis(ms), broker),
            Step::Calm { rounds } => (0..rounds).for_each(|_| self.calm_round(None)),
            Step::Recover => self.recover_fully(),
            Step::Fence(at) => self.fence(at),
            Step::FenceAll => {
                (0..self.brokers.len()).for_each(|at| self.fence(at));
                (0..self.brokers.len()).for_each(|at| self.deliver_metadata(at, usize::MAX));
            }
            Step::Shutdown(at) => {
                self.brokers[at].process.iter_mut().for_each(|process| process.wants_shutdown = true);
                self.heartbeat(at);
            }
            Step::StopCleanly(at) => self.brokers[at].stop_cleanly(),
            Step::Crash(at) => self.brokers[at].process = None,
            Step::Start { choice, ready } => self.at_stopped(choice, |w, at| w.start_and_report(at, ready)),
            Step::Disk { brokers, fault, restart } => {
                self.select(brokers).for_each(|at| self.inject(at, fault));
                self.select(brokers).filter(|_| restart).for_each(|at| self.start_and_report(at, true));
            }
            Step::CrashAll { last } => {
                for at in (last + 1..self.brokers.len()).chain(0..=last) {
                    self.brokers[at].process = None;
                    self.fence(at);
                }
            }
            Step::TimeOut => self.time_out(),
            Step::Backup(at) => self.back_up(at),
            Step::RestoreMetadata { back, broker } => self.restore_metadata(back, broker),
            Step::Elect(at) => self.elect(at),
            Step::Failover { broker, count } => {
                self.elect(broker);
                self.deliver_metadata(broker, usize::MAX);
                self.append(broker, count, false);
            }
            Step::ElectUncleanly => {
                if self.controller.newest().view.leader.is_none() {
                    self.excuses.force_election();
                    self.elect_uncleanly();
                }
            }
            Step::MinInsync(replicas) => {
                self.excuses.lower_copies(replicas);
                self.execute(controller::set_min_insync(replicas)).unwrap();
            }
            Step::Move { brokers } => {
                let target: Vec<BrokerId> = self.select(brokers).map(|at| self.brokers[at].id).collect();
                self.excuses.lower_copies(target.len());
                self.reassign(Some(target));
            }
            Step::CancelMove => self.reassign(None),
        }
        invariants::check(self);
    }

    /// Returns the indexes of the brokers whose bits are set.
    fn select(&self, bits: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.brokers.len()).filter(move |at| bits >> at & 1 == 1)
    }

    fn at_leader(&mut self, choice: usize, action: impl FnOnce(&mut Self, usize)) {
        self.at_one_of(|broker| broker.leadership().is_some(), choice, action);
    }

    fn at_stopped(&mut self, choice: usize, action: impl FnOnce(&mut Self, usize)) {
        self.at_one_of(|broker| broker.process.is_none(), choice, action);
    }

    fn at_one_of(&mut self, is_candidate: fn(&Broker) -> bool, choice: usize, action: impl FnOnce(&mut Self, usize)) {
        let candidates = || (0..self.brokers.len()).filter(|at| is_candidate(&self.brokers[*at]));
        if let Some(at) = candidates().nth(choice % candidates().count().max(1)) {
            action(self, at);
        }
    }

    /// Lets the controller decide a command, and checks what that does to the partition.
    pub fn execute(&mut self, command: impl Into<Command>) -> Result<CommandResponse, CommandError> {
        let before = self.controller.versions.last().cloned();
        let disconnected =
            self.brokers.iter().filter(|one| one.process.is_none() || self.stalled == Some(position(one.id)));
        self.controller.disconnected = disconnected.map(|broker| broker.id).collect();
        let response = self.controller.execute(command);
        if let Some(before) = before.filter(|before| before.index != self.controller.newest().index) {
            self.on_decision(&before, &Rc::clone(self.controller.newest()));
        }
        response
    }

    fn on_decision(&mut self, before: &Metadata, after: &Metadata) {
        invariants::on_decision(before, after);
        let old = before.state();
        let new = after.state();
        let has_let_go = |leaving: &[BrokerId]| !new.is_moving() && leaving.iter().any(|id| !new.replicas.contains(id));
        self.coverage.count_if(has_let_go(&old.original_replicas()), State::MoveEnded);
        self.coverage.count_if(has_let_go(&old.adding), State::MoveCancelled);
        self.coverage
            .count_if(after.view.has_abandoned_epochs && !before.view.has_abandoned_epochs, State::EpochsAbandoned);
        let Some(leader) = new.leader().filter(|_| new.leader() != old.leader()) else { return };
        if new.unclean == old.unclean && old.last_known_elr.contains(&leader) {
            let mut short = old.log_ends().iter().filter(|end| index(end.log_end_offset) < self.committed.end());
            let is_incomplete =
                short.any(|end| old.is_candidate(end.broker) && old.condition(end.broker) == Default::default());
            self.coverage.count_if(is_incomplete, State::IncompleteLogOutranked);
            return self.coverage.count(State::Compared);
        }
        if new.unclean == old.unclean {
            self.coverage.count(if old.isr.contains(&leader) { State::Election } else { State::ElectionFromElr });
            return;
        }
        if self.is_restore_unproven() {
            return;
        }
        // The election can't know of a fault that has changed the log since the report.
        let at = position(leader);
        let elected = if self.excuses.is_unreported(at) { &self.reported_logs[at] } else { &self.brokers[at].dir.log };
        let kept = invariants::on_unclean_election(self, elected.as_ref().unwrap());
        self.coverage.count(State::UncleanElection);
        self.coverage.count_if(kept < self.committed.end(), State::LossExcused);
        self.committed.discard(kept, new.leader_epoch);
    }

    /// Returns whether the metadata was restored, and no broker has registered since. No broker acts on an election in
    /// that time, and the first registration annuls it.
    fn is_restore_unproven(&self) -> bool {
        let image = &self.controller.image;
        let knows_more = |broker: &Broker| broker.dir.known_metadata.iter().any(|known| image.fork(known).is_some());
        image.restored_at.is_empty() && self.brokers.iter().any(knows_more)
    }

    /// Starts a process, which registers. The last one is fenced first, unless the new one proves that it is gone.
    pub fn start(&mut self, at: usize) {
        self.stalled.take_if(|stalled| *stalled == at);
        let command = NodeCommand::RegisterBroker(self.brokers[at].registration());
        let mut response = self.execute(command.clone());
        if matches!(response, Err(CommandError::DuplicateRegistration { .. })) {
            self.fence(at);
            response = self.execute(command);
        }
        let Ok(CommandResponse::Registered { broker_epoch, .. }) = response else {
            panic!("a broker can't register: {response:?}")
        };
        self.brokers[at].on_registered(broker_epoch, self.controller.versions.len().saturating_sub(1));
    }

    pub fn start_and_report(&mut self, at: usize, ready: bool) {
        self.start(at);
        if ready {
            self.deliver_metadata(at, usize::MAX);
            self.heartbeat(at);
        }
    }

    fn fence(&mut self, at: usize) {
        let broker = self.brokers[at].id;
        let broker_epoch = self.controller.image.broker(broker).unwrap().broker_epoch;
        self.execute(NodeCommand::FenceBroker { broker, broker_epoch, reason: None }).unwrap();
        // The next session repeats the report.
        self.brokers[at].process.iter_mut().for_each(|process| process.reported = None);
    }

    /// Turns a heartbeat into commands, in the same order as the active controller does.
    pub fn heartbeat(&mut self, at: usize) {
        let Some(process) = self.brokers[at].process.as_ref().filter(|process| process.metadata.is_some()) else {
            return;
        };
        let broker = self.brokers[at].id;
        let broker_epoch = process.broker_epoch;
        let wants_shutdown = process.wants_shutdown;
        let partition = self.controller.newest().partition;
        if let Some(report) = self.brokers[at].take_new_report() {
            let replicas = vec![(partition, report)];
            self.execute(NodeCommand::ReportReplicas { broker, broker_epoch, replicas }).unwrap();
        }
        self.excuses.on_heartbeat(at);
        if !wants_shutdown && !self.controller.image.is_unfenced(broker) {
            self.brokers[at].ready_in = broker_epoch;
            self.execute(NodeCommand::UnfenceBroker { broker, broker_epoch }).unwrap();
        }
        if let Some(end) = self.brokers[at].awaited_log_end() {
            self.reported_logs[at].clone_from(&self.brokers[at].dir.log);
            let is_searched = self.controller.newest().state().unheard_brokers().contains(&broker);
            self.coverage.count_if(is_searched && end.has_log(), State::LogFoundElsewhere);
            self.execute(NodeCommand::ReportLogEnds { broker, broker_epoch, ends: vec![end] }).unwrap();
        }
        if wants_shutdown {
            self.execute(NodeCommand::BeginControlledShutdown { broker, broker_epoch }).unwrap();
        }
    }

    pub fn deliver_metadata(&mut self, at: usize, ahead: usize) {
        let Some(process) = &self.brokers[at].process else { return };
        let known = process.metadata.as_ref().map(|metadata| metadata.index);
        let next = known.map_or(process.first_version, |known| known + 1).saturating_add(ahead - 1);
        let metadata = Rc::clone(self.controller.versions.get(next).unwrap_or(self.controller.newest()));
        if known != Some(metadata.index) && self.stalled != Some(at) {
            let effects = self.brokers[at].apply(&metadata, self.now);
            self.check_deletions(at);
            self.carry_out(at, effects);
        }
    }

    fn deliver_old_metadata(&mut self, at: usize, back: usize) {
        let current = Rc::clone(self.brokers[at].metadata().unwrap());
        let old = Rc::clone(&self.controller.versions[current.index.saturating_sub(back)]);
        // A broker never passes metadata of another leader epoch to a leader.
        if old.view.leader_epoch == current.view.leader_epoch {
            self.lead(at, |leader, now| leader.on_view(&old.view, current.config, &current.alive, now));
        }
    }

    pub fn check_deletions(&mut self, at: usize) {
        for deleted in std::mem::take(&mut self.brokers[at].deleted) {
            invariants::on_deletion(self, self.brokers[at].id, &deleted);
        }
    }

    fn reassign(&mut self, target: Option<Vec<BrokerId>>) {
        self.execute(controller::reassign(self.controller.newest().partition, target)).unwrap();
    }

    fn elect(&mut self, at: usize) {
        let mut target = self.controller.newest().state().target_replicas();
        let Some(rank) = target.iter().position(|id| position(*id) == at) else { return };
        target[..=rank].rotate_right(1);
        self.reassign(Some(target));
        self.execute(controller::elect(self.controller.newest().partition, Election::Preferred)).unwrap();
    }

    /// Lets the timeout of the election expire. With the policy `none`, that excuses nothing.
    pub fn time_out(&mut self) {
        let partitions = self.controller.image.elections_awaiting_timeout();
        if !partitions.is_empty() {
            if self.setup.unclean_election != UncleanElection::None {
                self.excuses.time_out();
                // The election does not wait for a disk that is not mounted either.
                for at in (0..self.brokers.len()).filter(|at| self.brokers[*at].unmounted.is_some()) {
                    self.excuses.take_records(at, 0);
                }
            }
            self.coverage.count(State::TimedOut);
            self.execute(NodeCommand::TimeOutElections { partitions }).unwrap();
        }
    }

    pub fn elect_uncleanly(&mut self) {
        self.execute(controller::elect(self.controller.newest().partition, Election::Unclean)).unwrap();
    }

    pub fn append(&mut self, at: usize, count: usize, acks_all: bool) {
        let Some((leadership, log)) = self.brokers[at].as_leader() else { return };
        // T15: too few replicas are in sync.
        if acks_all && !leadership.leader.has_min_isr() {
            return;
        }
        for _ in 0..count {
            self.next_record += 1;
            let previous = log.records().last().map(|record| record.id);
            let record = Record { epoch: leadership.leader.leader_epoch(), id: self.next_record, previous };
            if acks_all {
                leadership.waiting.insert(offset(log.end() + 1), (log.end(), record));
            }
            log.append(record);
        }
        let end = offset(log.end());
        self.lead(at, |leader, now| leader.on_append(end, now));
    }

    fn delete_records(&mut self, at: usize, sixteenths: usize) {
        let (leadership, log) = self.brokers[at].as_leader().unwrap();
        let start = log.start() + (index(leadership.leader.high_watermark()) - log.start()) * sixteenths / 16;
        self.committed.delete(&log.records()[..start - log.start()]);
        log.advance_start(start);
        self.lead(at, |leader, _| leader.on_log_start(offset(start)));
    }

    pub fn sync(&mut self, at: usize, sixteenths: usize) {
        let broker = &mut self.brokers[at];
        let Some(log) = broker.dir.log.as_mut().filter(|_| broker.process.is_some()) else { return };
        log.sync(sixteenths);
        let durable = offset(log.durable());
        self.lead(at, |leader, now| leader.on_local_durable(durable, now));
    }

    pub fn advance_time(&mut self, time: Duration, only_at: Option<usize>) {
        self.now += time;
        for at in (0..self.brokers.len()).filter(|at| only_at.is_none_or(|only| only == *at)) {
            self.lead(at, Leader::tick);
        }
    }

    /// Passes an event to the broker's leader, if it has one, and carries out the effects.
    pub fn lead(&mut self, at: usize, event: impl FnOnce(&mut Leader, Duration) -> Effects) {
        if let Some((leadership, _)) = self.brokers[at].as_leader() {
            let effects = event(&mut leadership.leader, self.now);
            self.carry_out(at, effects);
        }
    }

    pub fn carry_out(&mut self, at: usize, effects: Effects) {
        if let Some(high_watermark) = effects.high_watermark {
            invariants::on_high_watermark(self, &self.brokers[at]);
            let (leadership, log) = self.brokers[at].as_leader().unwrap();
            self.committed.advance(leadership.leader.leader_epoch(), log, index(high_watermark));
            let completed = leadership.waiting.complete(high_watermark, leadership.leader.has_min_isr());
            for ((at, record), _) in completed.filter(|(_, outcome)| *outcome == AckOutcome::Committed) {
                let is_committed = offset(at) < high_watermark && log.get(at) == Some(record);
                assert!(is_committed, "an acknowledged record is not committed: {record:?} at offset {at}");
                self.coverage.count(State::Acknowledged);
            }
        }
        if let Some(proposal) = effects.propose_isr {
            self.send_proposal(at, proposal);
        }
    }

    pub fn total_coverage(&self) -> Coverage {
        let mut total = self.coverage.clone();
        self.brokers.iter().for_each(|broker| total.add(&broker.coverage));
        total
    }
}

/// Describes the partition and each broker in one line. A log is `start..end/durable`, with its last leader epoch.
impl fmt::Display for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.controller.newest().state();
        let ids = |list: &[BrokerId]| list.iter().map(BrokerId::to_string).collect::<String>();
        write!(f, "epoch {} leader [{}] ", state.leader_epoch, ids(state.leader().as_slice()))?;
        write!(f, "replicas [{}] isr [{}] elr [{}] ", ids(&state.replicas), ids(&state.isr), ids(&state.elr))?;
        write!(f, "last known [{}] committed {}", ids(&state.last_known_elr), self.committed.end())?;
        for broker in &self.brokers {
            let role = match broker.role() {
                Role::None if broker.process.is_none() => "down",
                Role::None => "up",
                Role::Leader(_) => "leads",
                Role::Follower(_) => "follows",
            };
            write!(f, " | {} {role}", broker.id)?;
            if let Some(log) = &broker.dir.log {
                let epoch = log.extent().last_record_epoch;
                write!(f, " {}..{}/{} e{epoch} hw {}", log.start(), log.end(), log.durable(), broker.high_watermark())?;
            }
        }
        Ok(())
    }
}

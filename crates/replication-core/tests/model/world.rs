//! The nodes, the controller, and the messages between them.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_replication_core::{
    Effects, FollowerFetch, LeaderConfig, LeaderError, LeaderResponse, Proposal, ProposalOutcome,
};
use highwater_types::{BrokerEpoch, BrokerId, Durability, LeaderEpoch, PartitionEpoch};

use crate::controller::{Controller, Image};
use crate::log::{LogRecord, index, offset};
use crate::node::{Node, Role};
use crate::steps::{Delivery, MessageKind, Setup, Step};

const IN_FLIGHT_MAX: usize = 24;

#[derive(Debug, Clone)]
pub struct FetchReply {
    to: BrokerId,
    to_epoch: BrokerEpoch,
    body: Result<(LeaderResponse, Vec<LogRecord>), LeaderError>,
}

#[derive(Debug, Clone)]
pub struct SentProposal {
    call: u64,
    from: BrokerId,
    from_epoch: BrokerEpoch,
    proposal: Proposal,
    sent_at: Duration,
}

/// A leader that waits for the response to a proposal.
#[derive(Debug, Clone)]
pub struct ProposalCall {
    id: u64,
    from: BrokerId,
    from_epoch: BrokerEpoch,
    leader_epoch: LeaderEpoch,
    partition_epoch: PartitionEpoch,
}

#[derive(Debug)]
pub struct World {
    pub setup: Setup,
    pub config: LeaderConfig,
    pub now: Duration,
    pub nodes: Vec<Node>,
    pub controller: Controller,
    fetches: Vec<(BrokerId, FollowerFetch)>,
    responses: Vec<FetchReply>,
    proposals: Vec<SentProposal>,
    decisions: Vec<(u64, ProposalOutcome)>,
    calls: Vec<ProposalCall>,
    /// The proposals that arrive more than once.
    repeated: BTreeSet<u64>,
    next_call: u64,
    next_value: u64,
    /// The records that were below the high watermark of some leader, by offset. Consumers may have read them.
    pub shown: Vec<LogRecord>,
    /// The records that producers with `acks=all` were told to be committed.
    pub acknowledged: Vec<(usize, LogRecord)>,
    /// The brokers that joined the ISR in the last step.
    pub joined: Vec<BrokerId>,
    /// The brokers whose high watermark moved in the last step.
    pub advanced: Vec<BrokerId>,
    /// Set if a leader had a record below its high watermark that differs from the one in `shown`.
    pub rewritten: Option<String>,
    pub proposed: usize,
}

impl World {
    pub fn new(setup: &Setup) -> Self {
        let ids: Vec<BrokerId> = (1..=setup.nodes).map(|id| BrokerId::new(u32::try_from(id).unwrap())).collect();
        let min_insync = setup.min_insync.min(setup.nodes);
        let controller = Controller::new(&ids, min_insync);
        let nodes = ids.iter().map(|id| Node::new(*id, controller.epoch_of(*id))).collect();
        let config = LeaderConfig {
            proposal_lifetime: Duration::from_secs(4),
            ..LeaderConfig::new(min_insync, setup.durability, Duration::from_secs(3))
        };
        let mut world = Self {
            setup: *setup,
            config,
            now: Duration::ZERO,
            nodes,
            controller,
            fetches: Vec::new(),
            responses: Vec::new(),
            proposals: Vec::new(),
            decisions: Vec::new(),
            calls: Vec::new(),
            repeated: BTreeSet::new(),
            next_call: 0,
            next_value: 0,
            shown: Vec::new(),
            acknowledged: Vec::new(),
            joined: Vec::new(),
            advanced: Vec::new(),
            rewritten: None,
            proposed: 0,
        };
        for node in 0..world.nodes.len() {
            world.deliver_metadata(node, 0);
        }
        world
    }

    pub fn node(&self, broker: BrokerId) -> &Node {
        &self.nodes[index_of(broker)]
    }

    pub fn apply(&mut self, step: &Step) {
        self.joined.clear();
        self.advanced.clear();
        let count = self.nodes.len();
        match *step {
            Step::Append { leader, count, acks_all } => {
                if let Some(node) = self.choose_leader(leader) {
                    self.append(node, count, acks_all);
                }
            }
            Step::Fetch(node) => self.fetch(node % count),
            Step::Exchange(node) => self.exchange(node % count),
            Step::Message { of, at, delivery } => self.handle_message(of, at, delivery),
            Step::AwaitingResponse(at) => {
                if !self.calls.is_empty() {
                    let call = self.calls[at % self.calls.len()].id;
                    self.deliver_decision(call, ProposalOutcome::Unknown);
                }
            }
            Step::Sync { node, sixteenths } => self.sync(node % count, sixteenths),
            Step::Metadata { node, all } => {
                let node = node % count;
                let newest = self.controller.images.len() - 1;
                let next = if all { newest } else { newest.min(self.nodes[node].image + 1) };
                self.deliver_metadata(node, next);
            }
            Step::OldMetadata { node, back } => self.deliver_old_metadata(node % count, back),
            Step::Time { ms } => self.advance_time(Duration::from_millis(ms)),
            Step::SessionClosed { leader, follower } => {
                let now = self.now;
                let follower = self.nodes[follower % count].id;
                if let Some(node) = self.choose_leader(leader)
                    && let Some(leadership) = self.nodes[node].leadership_mut()
                {
                    let effects = leadership.leader.on_session_closed(follower, now);
                    self.carry_out(node, effects);
                }
            }
            Step::Crash(node) => {
                let node = node % count;
                self.stop(node, 16);
            }
            Step::PowerLoss { node, sixteenths } => {
                let node = node % count;
                if self.nodes[node].up {
                    self.nodes[node].lost_power |= self.setup.durability == Durability::Replicated;
                }
                self.stop(node, sixteenths);
            }
            Step::Restart { node, unfence, choice } => self.restart(node % count, unfence, choice),
            Step::Fence { node, choice } => self.controller.set_fenced(self.nodes[node % count].id, true, choice),
            Step::Unfence { node, choice } => self.unfence(node % count, choice),
            Step::Shutdown { node, choice } => {
                let Node { id, up, .. } = self.nodes[node % count];
                if up && !self.controller.brokers[&id].fenced {
                    self.controller.begin_shutdown(id, choice);
                }
            }
            Step::Elect(node) => self.controller.elect(self.nodes[node % count].id),
            Step::Failover { node, count: records } => {
                let node = node % count;
                self.controller.elect(self.nodes[node].id);
                self.deliver_metadata(node, self.controller.images.len() - 1);
                self.append(node, records, false);
            }
            Step::DeleteRecords { leader, sixteenths } => {
                if let Some(node) = self.choose_leader(leader) {
                    self.delete_records(node, sixteenths);
                }
            }
            Step::Checkpoint(node) => {
                let node = &mut self.nodes[node % count];
                node.checkpointed = node.high_watermark();
            }
        }
    }

    fn choose_leader(&self, choice: usize) -> Option<usize> {
        let leaders: Vec<usize> = (0..self.nodes.len()).filter(|n| self.nodes[*n].leadership().is_some()).collect();
        (!leaders.is_empty()).then(|| leaders[choice % leaders.len()])
    }

    pub fn append(&mut self, node: usize, count: usize, acks_all: bool) {
        let now = self.now;
        let value = self.next_value;
        let Node { role: Role::Leader(leadership), log, .. } = &mut self.nodes[node] else { return };
        // T15: too few replicas are in sync.
        if acks_all && !leadership.leader.has_min_isr() {
            return;
        }
        for value in (value..).take(count) {
            let entry = LogRecord { epoch: leadership.leader.leader_epoch(), value };
            if acks_all {
                leadership.waiting.insert(offset(log.end() + 1), (log.end(), entry));
            }
            log.append(entry);
        }
        self.next_value += u64::try_from(count).unwrap();
        let effects = leadership.leader.on_append(offset(log.end()), now);
        self.carry_out(node, effects);
    }

    fn next_fetch(&self, node: usize) -> Option<(BrokerId, FollowerFetch)> {
        let node = &self.nodes[node];
        match &node.role {
            Role::Follower(follower) if node.up => {
                let fetch = follower.fetch(node.broker_epoch, node.log.ends(), &node.log.epochs);
                follower.leader().map(|leader| (leader, fetch))
            }
            _ => None,
        }
    }

    fn fetch(&mut self, node: usize) {
        if let Some(sent) = self.next_fetch(node) {
            push_message(&mut self.fetches, sent);
        }
    }

    pub fn exchange(&mut self, node: usize) {
        if let Some((to, fetch)) = self.next_fetch(node)
            && let Some(response) = self.serve_fetch(to, &fetch)
        {
            self.deliver_response(&response);
        }
        self.sync(node, 16);
    }

    fn serve_fetch(&mut self, to: BrokerId, fetch: &FollowerFetch) -> Option<FetchReply> {
        let now = self.now;
        let durability = self.setup.durability;
        let node = index_of(to);
        if !self.nodes[node].up {
            return None;
        }
        let (body, effects) = self.nodes[node].on_fetch(fetch, durability, now);
        self.carry_out(node, effects);
        Some(FetchReply { to: fetch.follower, to_epoch: fetch.broker_epoch, body })
    }

    fn deliver_response(&mut self, response: &FetchReply) {
        let node = &mut self.nodes[index_of(response.to)];
        // The response is lost if the process that asked has ended.
        if node.up && node.broker_epoch == response.to_epoch {
            node.on_response(&response.body);
        }
    }

    fn handle_message(&mut self, of: MessageKind, at: usize, delivery: Delivery) {
        match of {
            MessageKind::Fetches => {
                if let Some((to, fetch)) = take_message(&mut self.fetches, at, delivery)
                    && let Some(response) = self.serve_fetch(to, &fetch)
                {
                    push_message(&mut self.responses, response);
                }
            }
            MessageKind::Responses => {
                if let Some(response) = take_message(&mut self.responses, at, delivery) {
                    self.deliver_response(&response);
                }
            }
            MessageKind::Proposals => {
                let sent = take_message(&mut self.proposals, at, delivery);
                if let (Some(sent), Delivery::Repeats) = (&sent, delivery) {
                    self.repeated.insert(sent.call);
                }
                if let Some(sent) = sent
                    && let Some(outcome) = self.deliver_proposal(&sent)
                {
                    push_message(&mut self.decisions, (sent.call, outcome));
                }
            }
            MessageKind::Decisions => {
                if let Some((call, outcome)) = take_message(&mut self.decisions, at, delivery) {
                    self.deliver_decision(call, outcome);
                }
            }
        }
    }

    fn deliver_proposal(&mut self, sent: &SentProposal) -> Option<ProposalOutcome> {
        // The deadline of the proposal has passed, so the controller ignores it.
        if self.now > sent.sent_at + self.config.proposal_lifetime {
            return None;
        }
        let before = self.controller.view.isr.clone();
        let outcome = self.controller.alter(sent.from, sent.from_epoch, &sent.proposal);
        self.joined.extend(self.controller.view.isr.iter().copied().filter(|b| !before.contains(b)));
        // If one attempt is rejected, the other one may still be accepted when it arrives.
        let is_open = outcome == ProposalOutcome::Rejected && self.repeated.contains(&sent.call);
        Some(if is_open { ProposalOutcome::Unknown } else { outcome })
    }

    fn deliver_decision(&mut self, call: u64, outcome: ProposalOutcome) {
        // Only the first response to a proposal counts.
        let Some(open) = self.calls.iter().position(|c| c.id == call) else { return };
        let call = self.calls.swap_remove(open);
        let now = self.now;
        let node = index_of(call.from);
        if self.nodes[node].broker_epoch != call.from_epoch {
            return;
        }
        if let Some(leadership) = self.nodes[node].leadership_mut()
            && leadership.leader.leader_epoch() == call.leader_epoch
        {
            let effects = leadership.leader.on_proposal_result(call.partition_epoch, outcome, now);
            self.carry_out(node, effects);
        }
    }

    pub fn sync(&mut self, node: usize, sixteenths: usize) {
        let now = self.now;
        let Node { role, log, up: true, .. } = &mut self.nodes[node] else { return };
        log.sync(log.durable() + (log.end() - log.durable()) * sixteenths / 16);
        if let Role::Leader(leadership) = role {
            let effects = leadership.leader.on_local_durable(offset(log.durable()), now);
            self.carry_out(node, effects);
        }
    }

    pub fn deliver_metadata(&mut self, node: usize, image: usize) {
        if self.nodes[node].up {
            self.nodes[node].image = image;
            let effects = self.nodes[node].on_metadata(&self.controller.images[image], self.config, self.now);
            self.carry_out(node, effects);
        }
    }

    fn deliver_old_metadata(&mut self, node: usize, back: usize) {
        if !self.nodes[node].up || self.nodes[node].leadership().is_none() {
            return;
        }
        let newest = self.nodes[node].image;
        let alive = self.controller.images[newest].alive.clone();
        let view = self.controller.images[newest.saturating_sub(back)].view.clone();
        let image = Image { view, alive };
        // The broker never passes metadata of another leader epoch to this leader.
        if self.nodes[node].leadership().is_some_and(|r| r.leader.leader_epoch() == image.view.leader_epoch) {
            let effects = self.nodes[node].on_metadata(&image, self.config, self.now);
            self.carry_out(node, effects);
        }
    }

    pub fn advance_time(&mut self, time: Duration) {
        self.now += time;
        for node in 0..self.nodes.len() {
            let now = self.now;
            if let Some(leadership) = self.nodes[node].leadership_mut() {
                let effects = leadership.leader.tick(now);
                self.carry_out(node, effects);
            }
        }
    }

    fn stop(&mut self, node: usize, sixteenths: usize) {
        let node = &mut self.nodes[node];
        if node.up {
            let durable = node.log.durable();
            let end = node.log.end();
            node.stop(durable + (end - durable) * sixteenths / 16);
        }
    }

    pub fn restart(&mut self, node: usize, unfence: bool, choice: usize) {
        self.stop(node, 16);
        let lost = self.nodes[node].lost_power;
        let id = self.nodes[node].id;
        let broker_epoch = self.controller.register(id, lost, choice);
        self.nodes[node].broker_epoch = broker_epoch;
        self.nodes[node].lost_power = false;
        self.nodes[node].up = true;
        self.deliver_metadata(node, self.controller.images.len() - 1);
        if unfence {
            self.unfence(node, choice);
        }
    }

    pub fn unfence(&mut self, node: usize, choice: usize) {
        let Node { id, up, broker_epoch, .. } = self.nodes[node];
        if up && broker_epoch == self.controller.epoch_of(id) && !self.controller.brokers[&id].shutting_down {
            self.controller.set_fenced(id, false, choice);
        }
    }

    fn delete_records(&mut self, node: usize, sixteenths: usize) {
        let Node { role: Role::Leader(leadership), log, .. } = &mut self.nodes[node] else { return };
        let high_watermark = index(leadership.leader.high_watermark());
        let start = log.start() + (high_watermark - log.start()) * sixteenths / 16;
        log.advance_start(start);
        let effects = leadership.leader.on_log_start(offset(start));
        self.carry_out(node, effects);
    }

    fn carry_out(&mut self, node: usize, effects: Effects) {
        let high_watermark = effects.high_watermark;
        let (acknowledged, proposal) = self.nodes[node].carry_out(effects);
        let Node { id, broker_epoch, log, .. } = &self.nodes[node];
        if let Some(high_watermark) = high_watermark {
            for at in log.start()..index(high_watermark) {
                let Some(entry) = log.get(at) else {
                    self.rewritten = Some(format!("{id:?} shows {high_watermark}, past its log's end"));
                    break;
                };
                match self.shown.get(at) {
                    Some(shown) if *shown != entry => {
                        self.rewritten = Some(format!("{id:?} shows {entry:?} at {at}, where {shown:?} was shown"));
                    }
                    Some(_) => {}
                    None => self.shown.push(entry),
                }
            }
            self.advanced.push(*id);
        }
        self.acknowledged.extend(acknowledged);
        if let Some(proposal) = proposal {
            let call = self.next_call;
            self.next_call += 1;
            self.proposed += 1;
            let Proposal { leader_epoch, partition_epoch, .. } = proposal;
            self.calls.push(ProposalCall {
                id: call,
                from: *id,
                from_epoch: *broker_epoch,
                leader_epoch,
                partition_epoch,
            });
            let from = *id;
            let from_epoch = *broker_epoch;
            let sent_at = self.now;
            push_message(&mut self.proposals, SentProposal { call, from, from_epoch, proposal, sent_at });
        }
    }

    /// Loses all messages in flight. Leaders that wait for the response to a proposal are told that none came.
    pub fn lose_all_messages(&mut self) {
        self.fetches.clear();
        self.responses.clear();
        self.proposals.clear();
        self.decisions.clear();
        for call in self.calls.clone() {
            self.deliver_decision(call.id, ProposalOutcome::Unknown);
        }
    }

    /// Delivers every proposal and every response to it.
    pub fn deliver_all_decisions(&mut self) {
        while !self.proposals.is_empty() {
            self.handle_message(MessageKind::Proposals, 0, Delivery::Arrives);
        }
        while !self.decisions.is_empty() {
            self.handle_message(MessageKind::Decisions, 0, Delivery::Arrives);
        }
    }
}

fn index_of(broker: BrokerId) -> usize {
    usize::try_from(broker.get()).unwrap() - 1
}

fn push_message<T>(messages: &mut Vec<T>, message: T) {
    if messages.len() == IN_FLIGHT_MAX {
        messages.remove(0);
    }
    messages.push(message);
}

fn take_message<T: Clone>(messages: &mut Vec<T>, at: usize, delivery: Delivery) -> Option<T> {
    if messages.is_empty() {
        return None;
    }
    let at = at % messages.len();
    match delivery {
        Delivery::Arrives => Some(messages.remove(at)),
        Delivery::Repeats => Some(messages[at].clone()),
        Delivery::Lost => {
            messages.remove(at);
            None
        }
    }
}

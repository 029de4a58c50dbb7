//! The messages in flight. They can be lost, repeated and delivered in any order.

use std::rc::Rc;

use highwater_metadata::LeaderConfirmation;
use highwater_replication_core::{FollowerFetch, Proposal, ProposalOutcome};
use highwater_types::{BrokerEpoch, LeaderEpoch};

use crate::controller;
use crate::coverage::State;
use crate::invariants;
use crate::log::index;
use crate::roles::FetchResult;
use crate::steps::Delivery;
use crate::world::{World, position};

/// With more messages in flight, the oldest one is lost.
const IN_FLIGHT_MAX: usize = 40;

/// The process that has sent a request. The response is lost if that process has ended.
#[derive(Debug, Clone, Copy)]
struct Caller {
    broker: usize,
    broker_epoch: BrokerEpoch,
}

#[derive(Debug, Clone)]
struct SentProposal {
    id: u32,
    proposal: Proposal,
    /// The end of the leader's log when its epoch began.
    epoch_start: usize,
    is_repeated: bool,
}

/// A leader's confirmation, with what tells whether records can have been taken from a log since it was given.
#[derive(Debug, Clone, Copy)]
struct GivenConfirmation {
    confirmation: LeaderConfirmation,
    faults: u32,
    unclean_epoch: LeaderEpoch,
}

#[derive(Debug, Clone)]
enum Body {
    Fetch { leader: usize, fetch: FollowerFetch },
    FetchResult(FetchResult),
    Proposal(SentProposal),
    ProposalResult { id: u32, outcome: ProposalOutcome },
    AskLeader { leader: usize },
    Confirmation(GivenConfirmation),
}

#[derive(Debug, Default)]
pub struct Network {
    in_flight: Vec<(Caller, Body)>,
    /// The number of all proposals so far.
    pub proposals: u32,
}

impl Network {
    fn send(&mut self, caller: Caller, body: Body) {
        if self.in_flight.len() == IN_FLIGHT_MAX {
            self.in_flight.remove(0);
        }
        self.in_flight.push((caller, body));
    }

    pub fn lose_all(&mut self) {
        self.in_flight.clear();
    }
}

impl World {
    pub fn fetch(&mut self, at: usize) {
        if let Some((leader, fetch)) = self.brokers[at].next_fetch() {
            self.brokers[at].dir.log.as_mut().unwrap().has_fetched = true;
            self.send(at, Body::Fetch { leader: position(leader), fetch });
        }
    }

    pub fn exchange(&mut self, at: usize, records_max: usize) {
        if let Some((leader, fetch)) = self.brokers[at].next_fetch()
            && let Some(result) = self.serve_fetch(position(leader), &fetch, records_max)
        {
            self.brokers[at].on_fetch_result(&result);
        }
        self.sync(at, 16);
    }

    pub fn ask_leader(&mut self, at: usize) {
        if let Some(leader) = self.brokers[at].leader_to_ask() {
            self.send(at, Body::AskLeader { leader: position(leader) });
        }
    }

    pub fn send_proposal(&mut self, at: usize, proposal: Proposal) {
        self.network.proposals += 1;
        let id = self.network.proposals;
        let (leadership, _) = self.brokers[at].as_leader().unwrap();
        leadership.calls.push((id, proposal.partition_epoch));
        let epoch_start = index(leadership.leader.epoch_start());
        self.send(at, Body::Proposal(SentProposal { id, proposal, epoch_start, is_repeated: false }));
    }

    pub fn abandon_proposals(&mut self, at: usize) {
        let calls = self.brokers[at].leadership().map_or_else(Vec::new, |leadership| leadership.calls.clone());
        calls.into_iter().for_each(|(id, _)| self.end_call(at, id, ProposalOutcome::Unknown));
    }

    pub fn handle_message(&mut self, choice: usize, delivery: Delivery) {
        let in_flight = &mut self.network.in_flight;
        let Some(at) = choice.checked_rem(in_flight.len()) else { return };
        let (caller, body) = if delivery == Delivery::Repeats {
            if let Body::Proposal(sent) = &mut in_flight[at].1 {
                sent.is_repeated = true;
            }
            in_flight[at].clone()
        } else {
            in_flight.remove(at)
        };
        if delivery != Delivery::Lost
            && let Some(response) = self.deliver(caller, body)
        {
            self.network.send(caller, response);
        }
    }

    /// Delivers all messages in their order, also those that they cause.
    pub fn deliver_all(&mut self) {
        while !self.network.in_flight.is_empty() {
            self.handle_message(0, Delivery::Arrives);
        }
    }

    fn send(&mut self, at: usize, body: Body) {
        let broker_epoch = self.brokers[at].process.as_ref().unwrap().broker_epoch;
        self.network.send(Caller { broker: at, broker_epoch }, body);
    }

    /// Delivers a request or a response. Returns the response to a request, if there is one.
    fn deliver(&mut self, caller: Caller, body: Body) -> Option<Body> {
        let at = caller.broker;
        let is_running = self.brokers[at].process.as_ref().is_some_and(|now| now.broker_epoch == caller.broker_epoch);
        match body {
            Body::Fetch { leader, fetch } => {
                return self.serve_fetch(leader, &fetch, self.setup.records_max).map(Body::FetchResult);
            }
            Body::Proposal(sent) => {
                return Some(Body::ProposalResult { id: sent.id, outcome: self.decide_proposal(caller, &sent) });
            }
            Body::AskLeader { leader } => {
                let confirmation = self.brokers[leader].leadership()?.confirmation()?;
                let faults = self.excuses.events();
                let unclean_epoch = self.committed.since;
                return Some(Body::Confirmation(GivenConfirmation { confirmation, faults, unclean_epoch }));
            }
            _ if !is_running => {}
            Body::FetchResult(result) => self.brokers[at].on_fetch_result(&result),
            Body::ProposalResult { id, outcome } => self.end_call(at, id, outcome),
            Body::Confirmation(given) => {
                self.brokers[at].on_confirmation(given.confirmation);
                // No broker can know of a fault that has struck while the confirmation was in flight.
                if given.faults != self.excuses.events() || given.unclean_epoch != self.committed.since {
                    self.brokers[at].deleted.clear();
                }
                self.check_deletions(at);
            }
        }
        None
    }

    /// Returns `None` until the leader's metadata shows the follower's registration, which a real session waits for.
    fn serve_fetch(&mut self, leader: usize, fetch: &FollowerFetch, records_max: usize) -> Option<FetchResult> {
        if self.brokers[leader].metadata()?.image.broker(fetch.follower)?.broker_epoch < fetch.broker_epoch {
            return None;
        }
        let (result, effects) = self.brokers[leader].on_fetch(fetch, records_max, self.now);
        self.carry_out(leader, effects);
        Some(result)
    }

    fn decide_proposal(&mut self, caller: Caller, sent: &SentProposal) -> ProposalOutcome {
        let before = Rc::clone(self.controller.newest());
        let leader = self.brokers[caller.broker].id;
        let command = controller::propose(before.partition, leader, caller.broker_epoch, &sent.proposal);
        let outcome = controller::proposal_outcome(self.execute(command));
        let after = Rc::clone(self.controller.newest());
        for &joined in after.view.isr.iter().filter(|id| !before.view.isr.contains(id)) {
            invariants::on_join(self, joined, sent.epoch_start);
            self.coverage.count(State::JoinedIsr);
        }
        let has_left = |id| after.view.replicas.contains(id) && !after.view.isr.contains(id);
        self.coverage.count_if(before.view.isr.iter().any(has_left), State::LeftIsr);
        // If one attempt is rejected, the other one may still be accepted when it arrives.
        if outcome == ProposalOutcome::Rejected && sent.is_repeated { ProposalOutcome::Unknown } else { outcome }
    }

    /// Passes the outcome of a proposal to its leader. Only the first outcome counts.
    fn end_call(&mut self, at: usize, id: u32, outcome: ProposalOutcome) {
        let Some((leadership, _)) = self.brokers[at].as_leader() else { return };
        let Some(open) = leadership.calls.iter().position(|(call, _)| *call == id) else { return };
        let (_, proposed_at) = leadership.calls.remove(open);
        self.coverage.count_if(outcome == ProposalOutcome::Rejected, State::ProposalRejected);
        self.coverage.count_if(outcome == ProposalOutcome::Stale, State::ProposalStale);
        self.coverage.count_if(outcome == ProposalOutcome::Unknown, State::ProposalUnknown);
        self.lead(at, |leader, now| leader.on_proposal_result(proposed_at, outcome, now));
    }
}

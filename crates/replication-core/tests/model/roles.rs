//! Runs the real [`Leader`] or [`Follower`] on a broker's log, as `crates/replica/src/partition/` does.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_metadata::LeaderConfirmation;
use highwater_replication_core::{
    AckQueue, Effects, Follower, FollowerEffect, FollowerFetch, FollowerReaction, InheritedLog, Leader, LeaderError,
    LeaderResponse,
};
use highwater_types::{BrokerEpoch, BrokerId, Durability, ErrorCode, Offset, PartitionEpoch};

use crate::broker::Broker;
use crate::controller::Metadata;
use crate::coverage::State;
use crate::log::{Log, Record, index, offset};

pub type FetchResult = Result<(LeaderResponse, Vec<Record>), LeaderError>;

#[derive(Debug)]
pub struct Leadership {
    pub leader: Leader,
    /// The records with `acks=all` that wait for the high watermark, each with its offset.
    pub waiting: AckQueue<(usize, Record)>,
    /// The proposals that wait for a response, each with its id.
    pub calls: Vec<(u32, PartitionEpoch)>,
    /// The offset that each follower has acknowledged in this leader epoch, as durably as promised, and in which broker
    /// epoch. Only the invariants read this.
    pub acknowledged: BTreeMap<BrokerId, (BrokerEpoch, usize)>,
}

#[derive(Debug)]
pub enum Role {
    None,
    Leader(Box<Leadership>),
    Follower(Box<Follower>),
}

impl Broker {
    pub fn role(&self) -> &Role {
        self.process.as_ref().map_or(&Role::None, |process| &process.role)
    }

    pub fn leadership(&self) -> Option<&Leadership> {
        if let Role::Leader(leadership) = self.role() { Some(leadership) } else { None }
    }

    pub fn as_leader(&mut self) -> Option<(&mut Leadership, &mut Log)> {
        let Role::Leader(leadership) = &mut self.process.as_mut()?.role else { return None };
        Some((leadership, self.dir.log.as_mut().unwrap()))
    }

    pub fn high_watermark(&self) -> Offset {
        match self.role() {
            Role::Leader(leadership) => leadership.leader.high_watermark(),
            Role::Follower(follower) => follower.high_watermark(),
            Role::None => self.dir.log.as_ref().map_or(Offset::ZERO, Log::checkpointed),
        }
    }

    /// Lets the replica lead, follow or wait.
    pub fn assign_role(&mut self, metadata: &Metadata, now: Duration) -> Effects {
        let Metadata { view, alive, config, .. } = metadata;
        match &mut self.process.as_mut().unwrap().role {
            Role::Leader(leadership) if leadership.leader.leader_epoch() == view.leader_epoch => {
                return leadership.leader.on_view(view, *config, alive, now);
            }
            Role::Follower(follower) if follower.view().leader_epoch == view.leader_epoch => {
                follower.on_view(view);
                return Effects::default();
            }
            _ => self.end_role(),
        }
        let role = &mut self.process.as_mut().unwrap().role;
        let log = self.dir.log.as_mut().unwrap();
        if view.leader == Some(self.id) {
            log.begin_epoch(view.leader_epoch);
            log.matched_in = view.leader_epoch;
            let last_epoch = log.extent().last_record_epoch;
            let inherited = InheritedLog { offsets: log.offsets(), high_watermark: log.checkpointed(), last_epoch };
            let (leader, effects) = Leader::new(self.id, view, *config, inherited, alive, now);
            let waiting = AckQueue::new();
            *role = Role::Leader(Box::new(Leadership {
                leader,
                waiting,
                calls: Vec::new(),
                acknowledged: BTreeMap::new(),
            }));
            return effects;
        }
        if view.leader.is_some() {
            // Removes the epoch of a leadership that left no record (T3).
            log.truncate_to(log.end());
            *role = Role::Follower(Box::new(Follower::new(self.id, view, log.offsets(), log.checkpointed())));
        }
        Effects::default()
    }

    pub fn end_role(&mut self) {
        let high_watermark = self.high_watermark();
        self.dir.log.as_mut().unwrap().checkpoint(high_watermark);
        self.process.as_mut().unwrap().role = Role::None;
    }

    /// Returns the leader, and the fetch to send to it.
    pub fn next_fetch(&self) -> Option<(BrokerId, FollowerFetch)> {
        let Role::Follower(follower) = self.role() else { return None };
        let log = self.dir.log.as_ref()?;
        Some((follower.leader()?, follower.fetch(self.process.as_ref()?.broker_epoch, log.offsets(), &log.epochs)))
    }

    /// Handles a follower's fetch. Returns the response with up to `records_max` records, and the leader's effects.
    pub fn on_fetch(&mut self, fetch: &FollowerFetch, records_max: usize, now: Duration) -> (FetchResult, Effects) {
        let position = fetch.into();
        let reject = |code, valid_offsets| (Err(LeaderError { position, code, valid_offsets }), Effects::default());
        let Some((leadership, log)) = self.as_leader() else { return reject(ErrorCode::NotLeader, None) };
        let offsets = log.offsets();
        let outcome = match leadership.leader.on_fetch(fetch, now, &log.epochs) {
            Ok(outcome) => outcome,
            Err(error) => return reject(error.code(), Some((offsets.start, offsets.end))),
        };
        let mut records = Vec::new();
        let from = index(fetch.fetch_offset);
        if outcome.diverging.is_none() {
            records = log.read(from, records_max);
            leadership.note_acknowledgement(fetch);
        }
        let response = LeaderResponse {
            position,
            high_watermark: leadership.leader.high_watermark(),
            log_start_offset: offsets.start,
            diverging: outcome.diverging,
            records: (!records.is_empty()).then(|| (fetch.fetch_offset, offset(from + records.len()))),
        };
        (Ok((response, records)), outcome.effects)
    }

    /// Handles the leader's response to a fetch of this broker.
    pub fn on_fetch_result(&mut self, result: &FetchResult) {
        let (Some(process), Some(log)) = (&mut self.process, &mut self.dir.log) else { return };
        let Role::Follower(follower) = &mut process.role else { return };
        let (effects, records) = match result {
            Ok((response, records)) => {
                if response.diverging.is_none() && response.position.leader_epoch == follower.view().leader_epoch {
                    log.matched_in = response.position.leader_epoch;
                }
                (follower.on_response(response, log.offsets(), &log.epochs), records.as_slice())
            }
            Err(error) => match follower.on_error(error, log.offsets(), &log.epochs) {
                FollowerReaction::RestartAt(start) => (vec![FollowerEffect::RestartAt(start)], &[][..]),
                _ => (Vec::new(), &[][..]),
            },
        };
        assert!(follower.violation().is_none(), "a follower goes offline: {:?}", follower.violation());
        for effect in effects {
            match effect {
                FollowerEffect::TruncateTo(end) => {
                    self.coverage.count(State::Truncated);
                    log.truncate_to(index(end));
                }
                FollowerEffect::RestartAt(start) => {
                    self.coverage.count(State::RestartedLog);
                    log.restart_at(index(start));
                }
                FollowerEffect::Append => records.iter().for_each(|record| log.append(*record)),
                FollowerEffect::AdvanceStart(start) => log.advance_start(index(start)),
                FollowerEffect::AdoptHighWatermark(adopted) => assert!(index(adopted) <= log.end()),
            }
        }
    }
}

impl Leadership {
    /// Returns the response to a broker that has a retired log; `None` until every in-sync replica has fetched.
    pub fn confirmation(&self) -> Option<LeaderConfirmation> {
        let in_sync = self.leader.progress().into_iter().filter(|replica| replica.in_isr);
        Some(LeaderConfirmation {
            leader_epoch: self.leader.leader_epoch(),
            high_watermark: self.leader.high_watermark(),
            durable: in_sync.map(|replica| replica.durable).min()??,
        })
    }

    fn note_acknowledgement(&mut self, fetch: &FollowerFetch) {
        let stored = match self.leader.config().durability {
            Durability::Sync => fetch.durable_offset,
            Durability::Replicated => fetch.fetch_offset,
        };
        // A follower's acknowledgements from before a restart do not count (T8).
        let known = self.acknowledged.entry(fetch.follower).or_insert((fetch.broker_epoch, 0));
        *known = (*known).max((fetch.broker_epoch, index(stored)));
    }
}

//! One broker with one replica: its log, its role, and how it carries out effects.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_replication_core::{
    AckOutcome, AckQueue, AliveBrokers, Effects, Follower, FollowerEffect, FollowerFetch, FollowerReaction, Leader,
    LeaderConfig, LeaderError, LeaderResponse, Proposal,
};
use highwater_types::{BrokerEpoch, BrokerId, Durability, Offset};

use crate::controller::Image;
use crate::log::{LogRecord, ReplicaLog, index};

/// A leader, with what the model notes of it to check it.
#[derive(Debug)]
pub struct Leadership {
    pub leader: Leader,
    pub waiting: AckQueue<(usize, LogRecord)>,
    /// What each follower has really acknowledged in this leader epoch, as durably as promised, and in which broker
    /// epoch.
    pub acknowledged: BTreeMap<BrokerId, (BrokerEpoch, usize)>,
}

#[derive(Debug, Default)]
pub enum Role {
    #[default]
    None,
    Leader(Box<Leadership>),
    Follower(Box<Follower>),
}

#[derive(Debug)]
pub struct Node {
    pub id: BrokerId,
    pub log: ReplicaLog,
    pub role: Role,
    /// Whether the process runs.
    pub up: bool,
    /// The broker epoch of the process that runs.
    pub broker_epoch: BrokerEpoch,
    /// The last loss of power may have taken acknowledged records, and the controller does not know it yet.
    pub lost_power: bool,
    /// The index of the newest version of the metadata that the node has.
    pub image: usize,
    /// The high watermark that a restart finds.
    pub checkpointed: Offset,
}

impl Node {
    pub fn new(id: BrokerId, broker_epoch: BrokerEpoch) -> Self {
        Self {
            id,
            log: ReplicaLog::default(),
            role: Role::None,
            up: true,
            broker_epoch,
            lost_power: false,
            image: 0,
            checkpointed: Offset::ZERO,
        }
    }

    pub fn leadership(&self) -> Option<&Leadership> {
        match &self.role {
            Role::Leader(leadership) if self.up => Some(leadership),
            _ => None,
        }
    }
    pub fn leadership_mut(&mut self) -> Option<&mut Leadership> {
        match &mut self.role {
            Role::Leader(leadership) if self.up => Some(leadership),
            _ => None,
        }
    }

    pub fn high_watermark(&self) -> Offset {
        match &self.role {
            Role::Leader(leadership) => leadership.leader.high_watermark(),
            Role::Follower(follower) => follower.high_watermark(),
            Role::None => self.checkpointed,
        }
    }

    /// Applies a version of the metadata: the node leads, follows or waits.
    pub fn on_metadata(&mut self, image: &Image, config: LeaderConfig, now: Duration) -> Effects {
        let Image { view, alive } = image;
        match &mut self.role {
            Role::Leader(leadership) if leadership.leader.leader_epoch() == view.leader_epoch => {
                return leadership.leader.on_view(view, config, alive, now);
            }
            Role::Follower(follower) if follower.view().leader_epoch == view.leader_epoch => {
                follower.on_view(view);
                return Effects::default();
            }
            _ => {}
        }
        let high_watermark = self.high_watermark();
        self.checkpointed = high_watermark;
        if view.leader == Some(self.id) {
            return self.lead(image, config, high_watermark, now);
        }
        self.log.forget_empty_epoch();
        self.role = match view.leader {
            Some(_) => Role::Follower(Box::new(Follower::new(self.id, view, self.log.ends(), high_watermark))),
            None => Role::None,
        };
        Effects::default()
    }

    fn lead(&mut self, image: &Image, config: LeaderConfig, high_watermark: Offset, now: Duration) -> Effects {
        self.log.begin_epoch(image.view.leader_epoch);
        let alive: &AliveBrokers = &image.alive;
        let (leader, effects) = Leader::new(self.id, &image.view, config, self.log.ends(), high_watermark, alive, now);
        self.role =
            Role::Leader(Box::new(Leadership { leader, waiting: AckQueue::new(), acknowledged: BTreeMap::new() }));
        effects
    }

    /// Handles a follower's fetch. Returns the response with its records, and the effects at the leader.
    pub fn on_fetch(
        &mut self,
        fetch: &FollowerFetch,
        durability: Durability,
        now: Duration,
    ) -> (Result<(LeaderResponse, Vec<LogRecord>), LeaderError>, Effects) {
        const RECORDS_MAX: usize = 4;
        let position = fetch.into();
        let Role::Leader(leadership) = &mut self.role else {
            let code = highwater_types::ErrorCode::NotLeader;
            return (Err(LeaderError { position, code, valid_offsets: None }), Effects::default());
        };
        let outcome = match leadership.leader.on_fetch(fetch, now, &self.log.epochs) {
            Ok(outcome) => outcome,
            Err(error) => {
                let ends = self.log.ends();
                let valid_offsets = Some((ends.start, ends.end));
                return (Err(LeaderError { position, code: error.code(), valid_offsets }), Effects::default());
            }
        };
        let mut records = Vec::new();
        let from = index(fetch.fetch_offset);
        if outcome.diverging.is_none() {
            records = self.log.read(from, RECORDS_MAX);
            let had = match durability {
                Durability::Sync => index(fetch.durable_offset),
                Durability::Replicated => from,
            };
            let known = leadership.acknowledged.entry(fetch.follower).or_insert((fetch.broker_epoch, 0));
            if known.0 < fetch.broker_epoch {
                *known = (fetch.broker_epoch, 0);
            }
            // What the follower acknowledged before a restart does not count (T8).
            if known.0 == fetch.broker_epoch {
                known.1 = known.1.max(had);
            }
        }
        let response = LeaderResponse {
            position,
            high_watermark: leadership.leader.high_watermark(),
            log_start_offset: self.log.ends().start,
            diverging: outcome.diverging,
            records: (!records.is_empty()).then(|| (fetch.fetch_offset, crate::log::offset(from + records.len()))),
        };
        (Ok((response, records)), outcome.effects)
    }

    /// Handles the leader's response to a fetch of this node.
    pub fn on_response(&mut self, reply: &Result<(LeaderResponse, Vec<LogRecord>), LeaderError>) {
        let Role::Follower(follower) = &mut self.role else { return };
        let ends = self.log.ends();
        let (effects, records) = match reply {
            Ok((response, records)) => (follower.on_response(response, ends, &self.log.epochs), records.as_slice()),
            Err(error) => match follower.on_error(error, ends, &self.log.epochs) {
                FollowerReaction::RestartAt(offset) => (vec![FollowerEffect::RestartAt(offset)], &[][..]),
                _ => return,
            },
        };
        for effect in effects {
            match effect {
                FollowerEffect::TruncateTo(offset) => self.log.truncate_to(index(offset)),
                FollowerEffect::RestartAt(offset) => self.log.restart_at(index(offset)),
                FollowerEffect::Append => records.iter().for_each(|entry| self.log.append(*entry)),
                FollowerEffect::AdvanceStart(offset) => self.log.advance_start(index(offset)),
                FollowerEffect::AdoptHighWatermark(offset) => assert!(index(offset) <= self.log.end()),
            }
        }
    }

    /// Completes requests that wait for the high watermark. Returns the records that producers are told to be
    /// committed.
    pub fn carry_out(&mut self, effects: Effects) -> (Vec<(usize, LogRecord)>, Option<Proposal>) {
        let mut acknowledged = Vec::new();
        if let Role::Leader(leadership) = &mut self.role
            && let Some(high_watermark) = effects.high_watermark
        {
            let has_min_isr = leadership.leader.has_min_isr();
            let done = leadership.waiting.complete(high_watermark, has_min_isr);
            acknowledged = done.filter(|(_, outcome)| *outcome == AckOutcome::Committed).map(|(w, _)| w).collect();
        }
        (acknowledged, effects.propose_isr)
    }

    /// Ends the process. The page cache had been written to disk up to `kept`.
    pub fn stop(&mut self, kept: usize) {
        let shown = self.high_watermark();
        self.log.lose_from(kept);
        self.log.forget_empty_epoch();
        self.role = Role::None;
        self.up = false;
        let ends = self.log.ends();
        self.checkpointed = self.checkpointed.min(shown).clamp(ends.start, ends.end);
    }
}

//! Proposals to change the ISR, and the maximal ISR that follows from them (T11, KIP-497).
//!
//! The controller decides on the ISR. The leader proposes a change, and names the partition epoch that it is based on.
//! The controller accepts it only if the partition is still at that epoch. Until the leader knows the outcome, the ISR
//! may be the old or the new one. So the high watermark waits for the members of both: the *maximal ISR*.
//!
//! **Example** with replicas 1, 2 and 3. Broker 1 leads, and the ISR is 1 and 2. All logs end at offset 100.
//!
//! 1. Broker 3 has caught up. Broker 1 proposes the ISR 1, 2 and 3, at partition epoch 7.
//! 2. Broker 1 appends offsets 100 to 109. Broker 2 fetches them, and broker 3 does not.
//! 3. The controller has accepted the proposal, but broker 1 does not know it yet. If the high watermark went to 110
//!    now, consumers would read up to there. Then broker 1 could die, and broker 3 could be elected from the ISR,
//!    without offsets 100 to 109.
//! 4. So the high watermark stays at 100 until broker 3 has fetched up to 110, or until it is certain that broker 3 is
//!    not in the ISR.
//!
//! **An accepted proposal** still waits for the metadata. The new ISR has to be applied together with the configuration
//! that it was decided with (T16). Example: with `min.insync.replicas` 1 the leader proposes to remove broker 2.
//! Meanwhile the minimum is raised to 2. The controller accepts the smaller ISR, but keeps broker 2 eligible, because
//! nothing may be committed without it now. A leader that went on with the old minimum would commit records that broker
//! 2 lacks.
//!
//! **A proposal without a response** may have been accepted, or may still arrive at the controller. No timeout settles
//! it: if this leader is cut off and replaced, the metadata with the new ISR never reaches it. So the proposed members
//! count as in sync until the partition epoch has changed. The leader brings that about with another proposal, if need
//! be of the same ISR: every accepted proposal raises the epoch.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, PartitionEpoch};

use super::{Leader, LeaderConfig};

/// A member of a proposed ISR, with the broker epoch of the run that was seen to be in sync (T8, KIP-903).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IsrMember {
    pub broker: BrokerId,
    /// [`BrokerEpoch::NONE`] for the leader, and for a member that has not fetched in this leader epoch.
    pub broker_epoch: BrokerEpoch,
}

/// A change of the ISR, for the controller to decide.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    pub new_isr: Vec<IsrMember>,
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the change is based on. The controller rejects the change at any other.
    pub partition_epoch: PartitionEpoch,
    /// Set by the leader of an unclean election: it is ready for others to join its ISR.
    pub recovered: bool,
    /// The whole ISR has the [inherited log](super::InheritedLog), which ends in this epoch. The controller stores that
    /// the epochs between it and `leader_epoch` are abandoned.
    pub inherited_epoch: Option<LeaderEpoch>,
}

/// The outcome of a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProposalOutcome {
    /// The controller has accepted the proposal. The metadata will show the new ISR at this partition epoch.
    Accepted { partition_epoch: PartitionEpoch },
    /// The controller is at the same epochs, and has rejected the proposal for another reason. The ISR has not changed.
    ///
    /// This holds only for a proposal that was sent once. If it was sent twice, one attempt may be rejected because a
    /// member is fenced, and the other accepted after the member was unfenced. The partition epoch does not show that.
    /// Then the outcome is [`Self::Unknown`].
    Rejected,
    /// The controller is at another partition epoch, leader epoch or leader. Newer metadata is on its way.
    Stale,
    /// No response came. The proposal may have been accepted, or may still be.
    Unknown,
}

/// Returns what an error of `AlterPartitions` means for the proposal. The error may be for one partition or for the
/// whole call.
pub const fn isr_error_outcome(code: ErrorCode) -> ProposalOutcome {
    match code {
        ErrorCode::FencedLeaderEpoch
        | ErrorCode::NotLeader
        | ErrorCode::InvalidUpdateVersion
        | ErrorCode::UnknownTopicId
        | ErrorCode::UnknownPartition => ProposalOutcome::Stale,
        // The controller compares the epochs before it responds with one of these.
        ErrorCode::IneligibleReplica | ErrorCode::InvalidRequest => ProposalOutcome::Rejected,
        _ => ProposalOutcome::Unknown,
    }
}

/// The proposal of the current partition epoch that has not been decided, as far as the leader knows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum ProposalState {
    #[default]
    Idle,
    InFlight {
        proposed_at: PartitionEpoch,
        members: Vec<BrokerId>,
    },
    /// The controller is at a later partition epoch. The leader proposes nothing until it has the metadata of that
    /// epoch.
    AwaitsMetadata(Vec<BrokerId>),
}

/// The proposals of one leader. At most one is in flight.
#[derive(Debug, Clone, Default)]
pub(super) struct IsrProposals {
    state: ProposalState,
    /// Members of proposals at the current partition epoch that got no response.
    pending: BTreeSet<BrokerId>,
    /// The leader makes no proposal before this time.
    paused_until: Duration,
}

impl IsrProposals {
    /// Returns whether a proposal may have put the broker into the ISR.
    pub(super) fn may_have_added(&self, broker: BrokerId) -> bool {
        let in_state = match &self.state {
            ProposalState::Idle => false,
            ProposalState::InFlight { members, .. } | ProposalState::AwaitsMetadata(members) => {
                members.contains(&broker)
            }
        };
        in_state || self.pending.contains(&broker)
    }

    /// Forgets all proposals: those made at an older partition epoch are either visible in the metadata now, or void
    /// (T13).
    pub(super) fn on_newer_partition_epoch(&mut self) {
        reach::mark_if(!self.pending.is_empty(), Mark::UnknownProposalSettled);
        *self = Self::default();
    }

    /// Returns whether no proposal is in flight, and none is left without a response.
    pub(super) fn are_decided(&self) -> bool {
        self.state == ProposalState::Idle && self.pending.is_empty()
    }

    pub(super) fn end_pause(&mut self) {
        self.paused_until = Duration::ZERO;
    }

    /// Notes the outcome of the proposal that was made at partition epoch `proposed_at`. `known` is the leader's
    /// current partition epoch.
    pub(super) fn on_result(
        &mut self,
        proposed_at: PartitionEpoch,
        outcome: ProposalOutcome,
        known: PartitionEpoch,
        config: &LeaderConfig,
        now: Duration,
    ) {
        let members = match &mut self.state {
            ProposalState::InFlight { proposed_at: at, members } if *at == proposed_at => std::mem::take(members),
            // The metadata has arrived before this response, and has settled the proposal (T13).
            _ => return,
        };
        self.state = ProposalState::Idle;
        self.paused_until = now + config.proposal_backoff;
        match outcome {
            ProposalOutcome::Accepted { partition_epoch } if partition_epoch > known => {
                self.state = ProposalState::AwaitsMetadata(members);
            }
            ProposalOutcome::Stale => self.state = ProposalState::AwaitsMetadata(members),
            // The controller is at the leader's partition epoch, so pending proposals can still be accepted.
            ProposalOutcome::Accepted { .. } | ProposalOutcome::Rejected => {}
            ProposalOutcome::Unknown => {
                reach::mark(Mark::ProposalOutcomeUnknown);
                self.pending.extend(members);
            }
        }
    }
}

impl Leader {
    /// Returns the change of the ISR that is due, and notes it as in flight. Returns `None` if there is none, or if
    /// another proposal is not decided yet. Followers that are behind are removed only if `may_shrink` is set.
    pub(super) fn propose_isr_change(&mut self, may_shrink: bool) -> Option<Proposal> {
        if self.proposals.state != ProposalState::Idle || self.now < self.proposals.paused_until {
            return None;
        }
        let stays = |broker: BrokerId| {
            broker == self.me || !may_shrink || self.followers.get(&broker).is_none_or(|p| !self.is_behind(p))
        };
        let joins = |broker: BrokerId| !self.view.isr.contains(&broker) && self.may_join(broker);
        // This runs for every fetch. So it allocates only if there is something to propose.
        let changes = self.view.isr.iter().any(|b| !stays(*b)) || self.followers.keys().any(|b| joins(*b));
        let inherited_epoch = self.inherited_epoch_to_propose();
        if !changes && inherited_epoch.is_none() && !self.view.recovering && self.proposals.pending.is_empty() {
            return None;
        }
        let isr = self.view.isr.iter().copied().filter(|b| stays(*b));
        let mut isr: Vec<BrokerId> = isr.chain(self.followers.keys().copied().filter(|b| joins(*b))).collect();
        if !isr.contains(&self.me) {
            isr.push(self.me);
        }
        let epoch_of = |b: &BrokerId| self.followers.get(b).map_or(BrokerEpoch::NONE, |p| p.broker_epoch());
        let new_isr = isr.iter().map(|b| IsrMember { broker: *b, broker_epoch: epoch_of(b) }).collect();
        self.proposals.state = ProposalState::InFlight { proposed_at: self.view.partition_epoch, members: isr };
        Some(Proposal {
            new_isr,
            leader_epoch: self.view.leader_epoch,
            partition_epoch: self.view.partition_epoch,
            recovered: self.view.recovering,
            inherited_epoch,
        })
    }

    /// Returns whether to propose the replica as a new member of the ISR. All of these must hold:
    ///
    /// - It has fetched in this leader epoch, and has all committed records and all records from before the epoch (T9).
    /// - It does not have records that the leader has deleted.
    /// - Its broker may join ([`Self::is_eligible`]: T8, T10).
    /// - It has fsynced the committed records ([`crate::PartitionView::must_sync_to_join`]).
    /// - It keeps up. While the high watermark is stalled, having reached it proves little (T14).
    ///
    /// A replica with the whole log counts as keeping up. Otherwise a replica that was fenced for a moment could not
    /// come back: it has nothing to fetch until something is written, and below `min.insync.replicas` nothing is.
    fn may_join(&self, broker: BrokerId) -> bool {
        let Some(progress) = self.followers.get(&broker) else { return false };
        let Some(acknowledged) = progress.acknowledged(self.config.durability) else { return false };
        let may_join = self.view.replicas.contains(&broker)
            && acknowledged >= self.high_watermark
            && acknowledged >= self.epoch_start
            && progress.log_start() >= self.tier.as_ref().map_or(self.log.start, |tier| tier.start)
            && (progress.has_synced_backlog() || mutation::is_on(Mutation::MoveEndsBeforeFsync))
            && self.is_eligible(broker, progress)
            && (!self.is_behind(progress) || progress.has_whole_log(self.log.end, self.config.durability));
        reach::mark_if(may_join && self.is_behind(progress), Mark::IdleReplicaRejoins);
        may_join
    }

    fn is_behind(&self, progress: &super::FollowerProgress) -> bool {
        !progress.is_caught_up(self.log.end, self.config, self.now)
    }
}

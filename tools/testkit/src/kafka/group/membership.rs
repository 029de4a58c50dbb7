//! What a member of a group knows of itself, in both protocols, and what it forgets when it is fenced.

use std::collections::BTreeSet;

use crate::kafka::Flavor;
use crate::kafka::consumer::reactions::Reaction;

/// `group.protocol`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// JoinGroup and SyncGroup, with an eager assignor in the client.
    Classic,
    /// ConsumerGroupHeartbeat (KIP-848).
    Consumer,
}

/// How a member names itself in requests. `generation` is the member epoch in the protocol of KIP-848.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub member_id: String,
    pub generation: i32,
    pub instance_id: Option<String>,
}

impl Identity {
    /// The identity of a client that commits offsets without being a member.
    pub fn nobody() -> Self {
        Self { member_id: String::new(), generation: -1, instance_id: None }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Joining,
    Stable,
    /// A classic member has to give its partitions back, and join again.
    Rebalancing,
    /// The member has lost its partitions. Its application learns that in its next poll.
    Lost,
}

/// What the application's next poll has to do.
#[derive(Debug, PartialEq, Eq)]
pub enum Change {
    /// Sends JoinGroup and SyncGroup.
    Join,
    /// Commits the offsets of the partitions, drops them, and calls [`Membership::on_revoked`].
    Revoke(BTreeSet<i32>),
    /// Drops the partitions.
    Lose(BTreeSet<i32>),
    /// Begins to read the partitions, which the member was given in `generation`.
    Assign { partitions: BTreeSet<i32>, generation: i32 },
}

#[derive(Debug)]
pub struct Membership {
    flavor: Flavor,
    protocol: Protocol,
    phase: Phase,
    identity: Identity,
    /// The identity at the last assignment.
    assigned_as: Identity,
    /// The partitions that the coordinator has named last, and the generation in which it did.
    target: (BTreeSet<i32>, i32),
    owned: BTreeSet<i32>,
}

impl Membership {
    /// A member that has not joined. A member of KIP-848 chooses its id, and a classic one has an empty id.
    pub fn new(flavor: Flavor, protocol: Protocol, member_id: String, instance_id: Option<String>) -> Self {
        let generation = if protocol == Protocol::Classic { -1 } else { 0 };
        let identity = Identity { member_id, generation, instance_id };
        let (target, owned) = Default::default();
        Self { flavor, protocol, phase: Phase::Joining, assigned_as: identity.clone(), identity, target, owned }
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    pub fn owned(&self) -> &BTreeSet<i32> {
        &self.owned
    }

    /// Returns whether the member sends heartbeats. A classic one does not while it joins.
    pub fn sends_heartbeats(&self) -> bool {
        self.phase != Phase::Lost && (self.phase != Phase::Joining || self.protocol == Protocol::Consumer)
    }

    /// The group metadata that the application passes to `send_offsets_to_transaction`. The classic Java consumer
    /// returns that of its last assignment, and the others their current identity.
    pub fn group_metadata(&self) -> &Identity {
        if (self.flavor, self.protocol) == (Flavor::Java, Protocol::Classic) {
            &self.assigned_as
        } else {
            &self.identity
        }
    }

    /// The identity in an OffsetCommit. `None`: the Java client knows that it is not a member, and fails the call.
    pub fn committer(&self) -> Option<&Identity> {
        (self.flavor == Flavor::Librdkafka || self.phase != Phase::Lost).then_some(&self.identity)
    }

    /// Applies the member id and the generation in a response to JoinGroup or ConsumerGroupHeartbeat.
    pub fn on_joined(&mut self, member_id: &str, generation: i32) {
        member_id.clone_into(&mut self.identity.member_id);
        self.identity.generation = generation;
    }

    /// Applies the assignment in a response to SyncGroup or ConsumerGroupHeartbeat.
    pub fn on_assignment(&mut self, partitions: BTreeSet<i32>) {
        self.phase = Phase::Stable;
        self.assigned_as = self.identity.clone();
        self.target = (partitions, self.identity.generation);
    }

    /// Applies the reaction to an error in the response to a request that was sent as `sent_as`.
    pub fn on_error(&mut self, sent_as: &Identity, reaction: Reaction) {
        match reaction {
            _ if *sent_as != self.identity => {}
            Reaction::Rejoin if self.phase == Phase::Stable && self.protocol == Protocol::Classic => {
                self.phase = Phase::Rebalancing;
            }
            Reaction::LoseMembership => self.lose_membership(),
            Reaction::LoseGeneration if self.protocol == Protocol::Classic => {
                self.identity.generation = -1;
                self.phase = Phase::Lost;
            }
            Reaction::Rejoin
            | Reaction::LoseGeneration
            | Reaction::Retry
            | Reaction::RefreshMetadata
            | Reaction::FindCoordinator
            | Reaction::ResetOffset
            | Reaction::FailCall
            | Reaction::Throw => {}
        }
    }

    /// Notes that the member is fenced, or has timed out. A classic member clears its id. librdkafka keeps the
    /// generation, so its next commit has an empty member id and a generation of 0 or more.
    pub fn lose_membership(&mut self) {
        self.phase = Phase::Lost;
        if self.protocol == Protocol::Classic {
            self.identity.member_id.clear();
            if self.flavor == Flavor::Java {
                self.identity.generation = -1;
            }
        }
    }

    /// Notes that the application has not polled for `max.poll.interval.ms`. Returns the identity with which the
    /// member leaves the group now. Static members do not leave, nor does librdkafka in the protocol of KIP-848.
    pub fn on_poll_timeout(&mut self) -> Option<Identity> {
        let waits = (self.flavor, self.protocol) == (Flavor::Librdkafka, Protocol::Consumer);
        let leaves_as = (!waits && self.identity.instance_id.is_none()).then(|| self.identity.clone());
        self.lose_membership();
        leaves_as
    }

    /// Returns the next step of a rebalance. The member owns the partitions of [`Change::Assign`] from now on.
    pub fn next_change(&mut self) -> Option<Change> {
        let (target, generation) = &self.target;
        match self.phase {
            Phase::Joining => (self.protocol == Protocol::Classic).then_some(Change::Join),
            Phase::Rebalancing => Some(Change::Revoke(self.owned.clone())),
            Phase::Lost => {
                self.phase = Phase::Joining;
                if self.protocol == Protocol::Consumer {
                    self.identity.generation = 0;
                }
                Some(Change::Lose(std::mem::take(&mut self.owned)))
            }
            Phase::Stable if !self.owned.is_subset(target) => Some(Change::Revoke(&self.owned - target)),
            Phase::Stable if self.owned == *target => None,
            Phase::Stable => {
                let partitions = target - &self.owned;
                self.owned = target.clone();
                Some(Change::Assign { partitions, generation: *generation })
            }
        }
    }

    pub fn on_revoked(&mut self, partitions: &BTreeSet<i32>) {
        self.owned = &self.owned - partitions;
        if self.phase == Phase::Rebalancing {
            self.phase = Phase::Joining;
        }
    }
}

/// The `range` assignor for one topic: the partitions of the `index`-th of `members` members.
pub fn range(partitions: i32, members: i32, index: i32) -> std::ops::Range<i32> {
    let first = |index: i32| index * (partitions / members) + index.min(partitions % members);
    first(index)..first(index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Member "m", which owns the partitions 0 and 1 in generation 4.
    fn stable(flavor: Flavor, protocol: Protocol) -> Membership {
        let mut member = Membership::new(flavor, protocol, String::new(), None);
        member.on_joined("m", 4);
        member.on_assignment([0, 1].into());
        assert_eq!(member.next_change(), Some(Change::Assign { partitions: [0, 1].into(), generation: 4 }));
        member
    }

    #[test]
    fn a_member_that_timed_out_sends_what_its_client_sends() {
        let sent = |flavor, protocol| {
            let mut member = stable(flavor, protocol);
            let leaves = member.on_poll_timeout().is_some();
            let metadata = member.group_metadata().clone();
            (leaves, metadata.member_id, metadata.generation, member.committer().is_some())
        };
        assert_eq!(sent(Flavor::Librdkafka, Protocol::Classic), (true, String::new(), 4, true));
        assert_eq!(sent(Flavor::Java, Protocol::Classic), (true, "m".to_owned(), 4, false));
        assert_eq!(sent(Flavor::Librdkafka, Protocol::Consumer), (false, "m".to_owned(), 4, true));
        assert_eq!(sent(Flavor::Java, Protocol::Consumer), (true, "m".to_owned(), 4, false));
    }

    #[test]
    fn a_classic_member_gives_everything_back_before_it_joins() {
        let mut member = stable(Flavor::Java, Protocol::Classic);
        member.on_error(&Identity::nobody(), Reaction::LoseMembership);
        assert_eq!(member.next_change(), None, "the error was for an earlier identity");
        member.on_error(&member.identity().clone(), Reaction::Rejoin);
        assert_eq!(member.next_change(), Some(Change::Revoke([0, 1].into())));
        member.on_revoked(&[0, 1].into());
        assert_eq!(member.next_change(), Some(Change::Join));
    }

    #[test]
    fn a_member_of_kip_848_revokes_before_it_takes_and_rejoins_with_epoch_0() {
        let mut member = stable(Flavor::Java, Protocol::Consumer);
        member.on_assignment([1, 2].into());
        assert_eq!(member.next_change(), Some(Change::Revoke([0].into())));
        member.on_revoked(&[0].into());
        assert_eq!(member.next_change(), Some(Change::Assign { partitions: [2].into(), generation: 4 }));
        member.lose_membership();
        assert!(!member.sends_heartbeats());
        assert_eq!(member.next_change(), Some(Change::Lose([1, 2].into())));
        assert_eq!((member.sends_heartbeats(), member.identity().generation), (true, 0));
    }

    #[test]
    fn the_first_members_get_the_partitions_that_are_left_over() {
        assert_eq!([0, 1, 2].map(|index| range(5, 3, index)), [0..2, 2..4, 4..5]);
    }
}

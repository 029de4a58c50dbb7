//! Moves a member one step towards its target assignment (KIP-848). The [module of groups](super) has an example.

use std::collections::BTreeSet;

use highwater_types::mutation::{self, Mutation};
use highwater_types::{MemberEpoch, MemberId, TopicPartition};

use super::state::{Group, Member};

impl Group {
    /// Returns the state of `member` after its heartbeat. `owned` are the partitions that it says it owns; `None` means
    /// that it did not say. The member gives up partitions before it enters the next epoch and gets new ones.
    pub(super) fn reconcile(&self, id: &MemberId, member: &Member, owned: Option<&BTreeSet<TopicPartition>>) -> Member {
        let mut next = member.clone();
        if let Some(owned) = owned {
            next.revoking.retain(|tp, _| owned.contains(tp));
        }
        let target = self.target_of(id);
        let leaving: Vec<_> = next.assigned.keys().filter(|tp| !target.contains(tp)).copied().collect();
        for tp in leaving {
            if let Some(since) = next.assigned.remove(&tp) {
                next.revoking.insert(tp, since);
            }
        }
        if !next.revoking.is_empty() {
            // The member stays in its epoch until it has confirmed that it gave these partitions up.
            return next;
        }
        let epoch = MemberEpoch::new(self.epoch);
        if next.epoch != epoch {
            next.previous_epoch = next.epoch;
            next.epoch = epoch;
        }
        let is_others = |tp: &TopicPartition| {
            self.members.is_owned_by_other(id, tp) && !mutation::is_on(Mutation::PartitionGivenTwice)
        };
        let free = target.into_iter().filter(|tp| !next.assigned.contains_key(tp) && !is_others(tp));
        let free: Vec<_> = free.collect();
        next.assigned.extend(free.into_iter().map(|tp| (tp, epoch)));
        next
    }
}

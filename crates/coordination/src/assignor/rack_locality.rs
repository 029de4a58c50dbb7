//! Improves an assignment so that more partitions are read in the rack of one of their replicas. The numbers of
//! partitions do not become more uneven, and no partition stops being local.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::{MemberId, TopicPartition};

use super::{Assignment, Racks};

/// An assignment with indices in place of names. In the worst case the search looks at every pair of partitions, so
/// each look must be cheap.
struct AssignmentTable<'a> {
    members: Vec<(&'a MemberId, &'a BTreeSet<TopicPartition>)>,
    partitions: Vec<TopicPartition>,
    /// For each member, the index of its rack. `None`: the member has not stated a rack.
    member_racks: Vec<Option<usize>>,
    members_by_rack: Vec<Vec<usize>>,
    /// For each partition, the racks of its replicas, as far as members are in them.
    replica_racks: Vec<Vec<usize>>,
    owners: Vec<usize>,
    /// For each partition, the member that had it before this assignment.
    previous_owners: Vec<Option<usize>>,
    held: Vec<BTreeSet<usize>>,
}

/// Moves partitions to members in the racks of their replicas. Returns whether any partition has moved.
///
/// A partition whose reader is in another rack goes to a local subscriber that has fewer partitions than its current
/// reader. If there is none, a local subscriber takes it in exchange for another partition, which must not stop being
/// local.
///
/// Example: member A is in rack x, member B in rack y, and both have one partition. A reads partition 0, whose replicas
/// are in y; B reads partition 1, whose replicas are in x. They exchange the two, and both read locally.
pub(super) fn improve_rack_locality(
    subscribed: &Assignment,
    current: &Assignment,
    assigned: &mut Assignment,
    racks: &Racks,
) -> bool {
    if racks.is_empty() {
        return false;
    }
    let mut table = AssignmentTable::new(subscribed, current, assigned, racks);
    let mut has_moved = false;
    loop {
        let mut moves = false;
        for partition in 0..table.partitions.len() {
            moves |= table.move_to_local_member(partition);
        }
        if !moves {
            break;
        }
        has_moved = true;
    }
    if has_moved {
        for ((member, _), held) in table.members.iter().zip(&table.held) {
            let held = held.iter().map(|index| table.partitions[*index]).collect();
            assigned.insert((*member).clone(), held);
        }
    }
    has_moved
}

impl<'a> AssignmentTable<'a> {
    fn new(subscribed: &'a Assignment, current: &Assignment, assigned: &Assignment, racks: &'a Racks) -> Self {
        let members: Vec<_> = subscribed.iter().collect();
        let mut names: BTreeMap<&str, usize> = BTreeMap::new();
        let mut members_by_rack: Vec<Vec<usize>> = Vec::new();
        let mut member_racks = Vec::with_capacity(members.len());
        for (index, (member, _)) in members.iter().enumerate() {
            member_racks.push(racks.rack_of_member(member).map(|rack| {
                let next = names.len();
                let rack = *names.entry(rack).or_insert(next);
                members_by_rack.resize_with(names.len(), Vec::new);
                members_by_rack[rack].push(index);
                rack
            }));
        }
        let none = BTreeSet::new();
        let mut owned: Vec<(TopicPartition, usize)> = Vec::new();
        for (index, (member, _)) in members.iter().enumerate() {
            owned.extend(assigned.get(*member).unwrap_or(&none).iter().map(|tp| (*tp, index)));
        }
        owned.sort();
        let partitions: Vec<TopicPartition> = owned.iter().map(|(tp, _)| *tp).collect();
        let owners: Vec<usize> = owned.iter().map(|(_, owner)| *owner).collect();
        let replica_racks = |tp: &TopicPartition| -> Vec<usize> {
            let known: BTreeSet<usize> =
                racks.racks_of_replicas(*tp).filter_map(|rack| names.get(rack).copied()).collect();
            known.into_iter().collect()
        };
        let mut held = vec![BTreeSet::new(); members.len()];
        owners.iter().enumerate().for_each(|(index, owner)| _ = held[*owner].insert(index));
        let mut previous = BTreeMap::new();
        for (index, (member, _)) in members.iter().enumerate() {
            current.get(*member).unwrap_or(&none).iter().for_each(|tp| _ = previous.insert(*tp, index));
        }
        let previous_owners = partitions.iter().map(|tp| previous.get(tp).copied()).collect();
        let replica_racks = partitions.iter().map(replica_racks).collect();
        Self { members, partitions, member_racks, members_by_rack, replica_racks, owners, previous_owners, held }
    }

    fn is_rack_local(&self, member: usize, partition: usize) -> bool {
        self.member_racks[member].is_some_and(|rack| self.replica_racks[partition].contains(&rack))
    }

    fn subscribes_to(&self, member: usize, partition: usize) -> bool {
        self.members[member].1.contains(&self.partitions[partition])
    }

    fn reassign(&mut self, partition: usize, to: usize) {
        let from = std::mem::replace(&mut self.owners[partition], to);
        self.held[from].remove(&partition);
        self.held[to].insert(partition);
    }

    fn move_to_local_member(&mut self, partition: usize) -> bool {
        let from = self.owners[partition];
        if self.is_rack_local(from, partition) {
            return false;
        }
        let local_members = self.replica_racks[partition].iter().flat_map(|rack| &self.members_by_rack[*rack]).copied();
        let local_members: Vec<usize> = local_members.filter(|member| self.subscribes_to(*member, partition)).collect();
        let fewest = local_members.iter().copied().min_by_key(|member| self.held[*member].len());
        if let Some(to) = fewest.filter(|to| self.held[*to].len() < self.held[from].len()) {
            self.reassign(partition, to);
            return true;
        }
        let Some((to, other)) = self.find_exchange(&local_members, from) else { return false };
        self.reassign(partition, to);
        self.reassign(other, from);
        true
    }

    /// Finds a partition that one of `local_members` can give to the member `from` in exchange. Returns that member and
    /// the partition. Prefers partitions that become local by the exchange, then partitions that the member did not
    /// have before this assignment. Never takes a partition that would stop being local.
    fn find_exchange(&self, local_members: &[usize], from: usize) -> Option<(usize, usize)> {
        let mut best: Option<((bool, bool), (usize, usize))> = None;
        for to in local_members.iter().copied() {
            for other in self.held[to].iter().copied() {
                let before = self.is_rack_local(to, other);
                let after = self.is_rack_local(from, other);
                let rank = (after && !before, self.previous_owners[other] != Some(to));
                let is_better = best.is_none_or(|(found, _)| rank > found);
                if (before && !after) || !is_better || !self.subscribes_to(from, other) {
                    continue;
                }
                best = Some((rank, (to, other)));
                if rank == (true, true) {
                    return best.map(|(_, found)| found);
                }
            }
        }
        best.map(|(_, found)| found)
    }
}

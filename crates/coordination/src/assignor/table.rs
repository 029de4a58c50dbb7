//! An assignment in the making, with indices in place of names.
//!
//! Members with the same topics and the same rack form a *pool*. Partitions with the same subscribers and the same
//! racks are of one *kind*. A choice looks at pools and kinds, and not at each member and partition. Most groups have
//! very few of both.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::TopicPartition;

use super::{Assignment, Racks, Subscriptions};

/// Members with their numbers of partitions, as `(count, member)`, so that the first one has the fewest.
pub(super) type ByCount = BTreeSet<(usize, usize)>;

pub(super) struct Pool {
    /// `None`: its members have not stated a rack.
    rack: Option<usize>,
    pub members: ByCount,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    /// An index into [`Table::audiences`].
    audience: usize,
    /// The racks of the replicas, as far as members are in them.
    racks: BTreeSet<usize>,
}

/// The partitions of one member that are interchangeable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Bucket {
    pub kind: usize,
    /// The member did not have these partitions before this assignment.
    pub is_new: bool,
}

pub(super) struct Partition {
    tp: TopicPartition,
    pub kind: usize,
    pub owner: Option<usize>,
    previous_owner: Option<usize>,
}

pub(super) struct Member {
    pub pool: usize,
    pub count: usize,
    /// No bucket is empty.
    pub buckets: BTreeMap<Bucket, BTreeSet<usize>>,
}

pub(super) struct Table {
    pub members: Vec<Member>,
    /// In ascending order.
    pub partitions: Vec<Partition>,
    pub by_count: ByCount,
    pools: Vec<Pool>,
    /// Each distinct set of pools that subscribe to a topic.
    audiences: Vec<BTreeSet<usize>>,
    kinds: Vec<Kind>,
}

/// Returns the index of `key`. A new key gets the next one.
fn index_of<K: Ord>(indices: &mut BTreeMap<K, usize>, key: K) -> usize {
    let next = indices.len();
    *indices.entry(key).or_insert(next)
}

/// Returns the keys in the order of their indices.
fn in_order<K>(indices: BTreeMap<K, usize>) -> Vec<K> {
    let mut keys: Vec<(K, usize)> = indices.into_iter().collect();
    keys.sort_by_key(|(_, index)| *index);
    keys.into_iter().map(|(key, _)| key).collect()
}

impl Table {
    /// Creates a table in which each member has those of its `current` partitions to which it still subscribes.
    pub fn new(subscriptions: &Subscriptions, current: &Assignment, racks: &Racks) -> Self {
        let (mut rack_indices, mut pool_indices) = (BTreeMap::new(), BTreeMap::new());
        let mut members = Vec::new();
        for (id, list) in &subscriptions.members {
            let rack = racks.rack_of_member(id).map(|rack| index_of(&mut rack_indices, rack));
            members.push(Member {
                pool: index_of(&mut pool_indices, (*list, rack)),
                count: 0,
                buckets: BTreeMap::new(),
            });
        }
        let (mut audiences, mut kinds) = (BTreeMap::new(), BTreeMap::new());
        let mut partitions = Vec::new();
        for (id, topic) in &subscriptions.topics {
            let of_list = |list: &usize| pool_indices.range((*list, None)..(list + 1, None)).map(|(_, pool)| *pool);
            let audience = index_of(&mut audiences, topic.lists.iter().flat_map(of_list).collect::<BTreeSet<_>>());
            for tp in topic.partitions_with_id(*id) {
                let racks = racks.racks_of_replicas(tp).filter_map(|rack| rack_indices.get(rack).copied()).collect();
                let kind = index_of(&mut kinds, Kind { audience, racks });
                partitions.push(Partition { tp, kind, owner: None, previous_owner: None });
            }
        }
        let pools = in_order(pool_indices).into_iter().map(|(_, rack)| Pool { rack, members: ByCount::new() });
        let (pools, audiences, kinds) = (pools.collect(), in_order(audiences), in_order(kinds));
        let mut table = Self { members, partitions, by_count: ByCount::new(), pools, audiences, kinds };
        for (member, (id, _)) in subscriptions.members.iter().enumerate() {
            table.keep(member, current.get(id).into_iter().flatten());
        }
        table
    }

    fn keep<'a>(&mut self, member: usize, had: impl Iterator<Item = &'a TopicPartition>) {
        let mut count = 0;
        for tp in had {
            let Ok(index) = self.partitions.binary_search_by_key(tp, |partition| partition.tp) else { continue };
            let Partition { kind, owner, .. } = self.partitions[index];
            if owner.is_none() && self.subscribes(member, kind) {
                (self.partitions[index].owner, self.partitions[index].previous_owner) = (Some(member), Some(member));
                self.members[member].buckets.entry(Bucket { kind, is_new: false }).or_default().insert(index);
                count += 1;
            }
        }
        self.set_count(member, count);
    }

    fn set_count(&mut self, member: usize, count: usize) {
        let before = std::mem::replace(&mut self.members[member].count, count);
        for set in [&mut self.by_count, &mut self.pools[self.members[member].pool].members] {
            set.remove(&(before, member));
            set.insert((count, member));
        }
    }

    /// Gives the partition to a member, and takes it from its owner.
    pub fn assign(&mut self, partition: usize, to: usize) {
        let Partition { kind, owner, previous_owner, .. } = self.partitions[partition];
        let bucket_at = |member: usize| Bucket { kind, is_new: previous_owner != Some(member) };
        if let Some(from) = owner {
            let buckets = &mut self.members[from].buckets;
            let held = buckets.get_mut(&bucket_at(from)).expect("an owner has its partition");
            held.remove(&partition);
            if held.is_empty() {
                buckets.remove(&bucket_at(from));
            }
            self.set_count(from, self.members[from].count - 1);
        }
        self.partitions[partition].owner = Some(to);
        self.members[to].buckets.entry(bucket_at(to)).or_default().insert(partition);
        self.set_count(to, self.members[to].count + 1);
    }

    pub fn subscribes(&self, member: usize, kind: usize) -> bool {
        self.audiences[self.kinds[kind].audience].contains(&self.members[member].pool)
    }

    pub fn is_rack_local(&self, member: usize, kind: usize) -> bool {
        self.pools[self.members[member].pool].rack.is_some_and(|rack| self.kinds[kind].racks.contains(&rack))
    }

    /// Returns the pools that subscribe to this kind of partition, each with whether the partition is local to it.
    pub fn subscribers(&self, kind: usize) -> impl Iterator<Item = (&Pool, bool)> {
        let Kind { audience, racks } = &self.kinds[kind];
        let pools = self.audiences[*audience].iter().map(|pool| &self.pools[*pool]);
        pools.map(|pool| (pool, pool.rack.is_some_and(|rack| racks.contains(&rack))))
    }

    pub fn local_subscribers(&self, kind: usize) -> impl Iterator<Item = &Pool> {
        self.subscribers(kind).filter(|(_, is_local)| *is_local).map(|(pool, _)| pool)
    }

    /// Returns the local subscriber with the fewest partitions, as `(count, member)`.
    pub fn least_loaded_local(&self, kind: usize) -> Option<(usize, usize)> {
        self.local_subscribers(kind).filter_map(|pool| pool.members.first().copied()).min()
    }

    /// Returns the number of members that subscribe to at least one partition.
    pub fn subscriber_count(&self) -> usize {
        let pools: BTreeSet<usize> = self.audiences.iter().flatten().copied().collect();
        pools.into_iter().map(|pool| self.pools[pool].members.len()).sum()
    }

    pub fn into_assignment(self, subscriptions: &Subscriptions) -> Assignment {
        let mut held = vec![Vec::new(); self.members.len()];
        for Partition { tp, owner, .. } in self.partitions {
            held[owner.expect("each partition has a subscriber")].push(tp);
        }
        subscriptions.to_assignment(held)
    }
}

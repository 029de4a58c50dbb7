//! The topics that the members of a group subscribe to. Its size does not depend on the number of partitions, and
//! members with the same topics share one list.

use std::collections::BTreeMap;

use highwater_types::{MemberId, PartitionId, TopicId, TopicPartition};

/// Topics with their numbers of partitions.
pub type PartitionCounts = BTreeMap<TopicId, u32>;

/// The input of an assignor.
#[derive(Debug, Clone, Default)]
pub struct Subscriptions {
    /// All members in the order of their ids, each with the index of its list of topics.
    pub(super) members: Vec<(MemberId, usize)>,
    /// For each list of topics, the indices of its members, in ascending order.
    pub(super) members_by_list: Vec<Vec<usize>>,
    pub(super) topics: BTreeMap<TopicId, SubscribedTopic>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SubscribedTopic {
    /// At least 1.
    pub partitions: u32,
    /// The lists that have the topic, in ascending order.
    pub lists: Vec<usize>,
}

impl Subscriptions {
    /// `members` has what each member has stated. `resolve` is called once for each distinct statement.
    pub fn new<S: Ord>(members: BTreeMap<&MemberId, S>, resolve: impl Fn(&S) -> PartitionCounts) -> Self {
        let mut this = Self::default();
        let mut by_statement: BTreeMap<S, usize> = BTreeMap::new();
        let mut by_topics: BTreeMap<PartitionCounts, usize> = BTreeMap::new();
        for (member, stated) in members {
            let list = *by_statement.entry(stated).or_insert_with_key(|stated| {
                *by_topics.entry(resolve(stated)).or_insert_with_key(|topics| this.add_list(topics))
            });
            this.members_by_list[list].push(this.members.len());
            this.members.push((member.clone(), list));
        }
        this
    }

    fn add_list(&mut self, topics: &PartitionCounts) -> usize {
        let list = self.members_by_list.len();
        self.members_by_list.push(Vec::new());
        for (&id, &partitions) in topics.iter().filter(|(_, partitions)| **partitions > 0) {
            self.topics.entry(id).or_insert(SubscribedTopic { partitions, lists: Vec::new() }).lists.push(list);
        }
        list
    }

    /// Returns the number of partitions and of subscribers of each topic.
    pub(crate) fn sizes(&self) -> impl Iterator<Item = (u32, usize)> {
        self.topics.values().map(|topic| (topic.partitions, topic.count_subscribers(&self.members_by_list)))
    }

    /// Keeps the first partitions of each topic. `count` gets its id and its [sizes](Self::sizes), and says how many.
    pub(crate) fn truncate(&mut self, mut count: impl FnMut(TopicId, u32, usize) -> u32) {
        self.topics.retain(|id, topic| {
            topic.partitions = count(*id, topic.partitions, topic.count_subscribers(&self.members_by_list));
            topic.partitions > 0
        });
    }

    /// Returns whether some member subscribes to the partition.
    pub fn contains(&self, tp: &TopicPartition) -> bool {
        self.topics.get(&tp.topic).is_some_and(|topic| tp.partition.get() < topic.partitions)
    }

    /// Returns the partitions that have a subscriber, in ascending order.
    pub fn partitions(&self) -> impl Iterator<Item = TopicPartition> {
        self.topics.iter().flat_map(|(id, topic)| topic.partitions_with_id(*id))
    }

    /// Returns the indices of the members that subscribe to the topic, in ascending order.
    pub(super) fn subscribers(&self, topic: &SubscribedTopic) -> Vec<usize> {
        let mut members: Vec<usize> =
            topic.lists.iter().flat_map(|list| &self.members_by_list[*list]).copied().collect();
        members.sort_unstable();
        members
    }

    /// Gives each member's id to its partitions, which are in the order of the members.
    pub(super) fn to_assignment(&self, partitions: Vec<Vec<TopicPartition>>) -> super::Assignment {
        self.members.iter().zip(partitions).map(|((id, _), held)| (id.clone(), held.into_iter().collect())).collect()
    }
}

impl SubscribedTopic {
    fn count_subscribers(&self, members_by_list: &[Vec<usize>]) -> usize {
        self.lists.iter().map(|list| members_by_list[*list].len()).sum()
    }

    pub(super) fn partitions_with_id(&self, id: TopicId) -> impl Iterator<Item = TopicPartition> + use<> {
        (0..self.partitions).map(move |number| TopicPartition::new(id, PartitionId::new(number)))
    }
}

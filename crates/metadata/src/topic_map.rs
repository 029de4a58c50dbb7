//! The topics of an image, with the sums that the decision about a new topic needs. So that decision takes no time for
//! the topics that exist.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use highwater_security::Principal;
use highwater_types::{BrokerId, PersistentMap, TopicId, TopicPartition, is_internal_topic};
use serde::{Deserialize, Deserializer, Serialize};

use crate::image::TopicState;
use crate::partition_state::PartitionState;

type ById = PersistentMap<TopicId, Arc<TopicState>>;

/// All topics by their ids.
///
/// **Invariant**: `totals` are those of `by_id`, unless they are outdated. Replaying records keeps them current. Any
/// other mutable access outdates them, and they are then counted whenever they are needed.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(transparent)]
pub struct TopicMap {
    by_id: ById,
    #[serde(skip)]
    totals: Totals,
    #[serde(skip)]
    are_totals_outdated: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// The partitions of all topics that are not internal.
    pub partitions: usize,
    pub all: PartitionCounts,
    /// The partitions that count toward each user's share. No user is without one.
    pub by_creator: PersistentMap<Principal, PartitionCounts>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PartitionCounts {
    pub partitions: usize,
    /// No broker is without a replica.
    by_broker: BTreeMap<BrokerId, BrokerCounts>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BrokerCounts {
    pub replicas: usize,
    /// The replicas that are the first of their partitions.
    pub preferred_leaders: usize,
}

const ADD: isize = 1;
const REMOVE: isize = -1;

impl PartitionCounts {
    pub fn of<'a>(partitions: impl IntoIterator<Item = &'a PartitionState>) -> Self {
        let mut counts = Self::default();
        partitions.into_iter().for_each(|state| counts.count(state, ADD));
        counts
    }

    pub fn on(&self, broker: BrokerId) -> BrokerCounts {
        self.by_broker.get(&broker).copied().unwrap_or_default()
    }

    pub fn brokers(&self) -> impl Iterator<Item = BrokerId> {
        self.by_broker.keys().copied()
    }

    fn count(&mut self, state: &PartitionState, sign: isize) {
        self.partitions = self.partitions.saturating_add_signed(sign);
        for (index, broker) in state.replicas.iter().enumerate() {
            let counts = self.by_broker.entry(*broker).or_default();
            counts.replicas = counts.replicas.saturating_add_signed(sign);
            if index == 0 {
                counts.preferred_leaders = counts.preferred_leaders.saturating_add_signed(sign);
            }
            if counts.replicas == 0 {
                self.by_broker.remove(broker);
            }
        }
    }
}

impl Totals {
    fn of(topics: &ById) -> Self {
        let mut totals = Self::default();
        topics.values().for_each(|topic| totals.count_topic(topic, ADD));
        totals
    }

    fn count_topic(&mut self, topic: &TopicState, sign: isize) {
        (0..topic.partitions.len()).for_each(|index| self.count_partition(topic, index, sign));
    }

    fn count_partition(&mut self, topic: &TopicState, index: usize, sign: isize) {
        let state = &topic.partitions[index];
        if !is_internal_topic(topic.name.as_str()) {
            self.partitions = self.partitions.saturating_add_signed(sign);
        }
        self.all.count(state, sign);
        if let Some(user) = topic.creator_of(index) {
            let counts = self.by_creator.get_or_insert_default(user.clone());
            counts.count(state, sign);
            if counts.partitions == 0 {
                self.by_creator.remove(user);
            }
        }
    }
}

impl TopicMap {
    pub(crate) fn totals(&self) -> Cow<'_, Totals> {
        if self.are_totals_outdated { Cow::Owned(Totals::of(&self.by_id)) } else { Cow::Borrowed(&self.totals) }
    }

    /// Adds a topic whose id is new.
    pub(crate) fn add_topic(&mut self, topic: TopicState) {
        self.totals.count_topic(&topic, ADD);
        self.by_id.insert(topic.id, Arc::new(topic));
    }

    pub(crate) fn remove_topic(&mut self, id: TopicId) -> Option<Arc<TopicState>> {
        self.by_id.remove(&id).inspect(|topic| self.totals.count_topic(topic, REMOVE))
    }

    /// Returns a topic for changes of anything but its name, its partitions and their creators.
    pub(crate) fn settings_mut(&mut self, id: TopicId) -> Option<&mut TopicState> {
        self.by_id.get_mut(&id).map(Arc::make_mut)
    }

    /// `None`: there is no such topic.
    pub(crate) fn add_partitions(
        &mut self,
        id: TopicId,
        partitions: &[PartitionState],
        creator: Option<&Principal>,
    ) -> Option<()> {
        let topic = Arc::make_mut(self.by_id.get_mut(&id)?);
        let first = topic.partitions.len();
        topic.add_partitions(partitions, creator);
        (first..topic.partitions.len()).for_each(|index| self.totals.count_partition(topic, index, ADD));
        Some(())
    }

    /// Replaces the state of a partition that exists.
    pub(crate) fn set_partition(&mut self, partition: TopicPartition, state: &PartitionState) {
        let topic = Arc::make_mut(self.by_id.get_mut(&partition.topic).expect("the topic exists"));
        let index = partition.partition.get() as usize;
        let has_moved = topic.partitions[index].replicas != state.replicas;
        if has_moved {
            self.totals.count_partition(topic, index, REMOVE);
        }
        topic.partitions[index] = state.clone().into();
        if has_moved {
            self.totals.count_partition(topic, index, ADD);
        }
    }
}

impl Deref for TopicMap {
    type Target = ById;

    fn deref(&self) -> &ById {
        &self.by_id
    }
}

impl DerefMut for TopicMap {
    fn deref_mut(&mut self) -> &mut ById {
        self.are_totals_outdated = true;
        &mut self.by_id
    }
}

/// The totals are compared too. So a test that compares an image with its snapshot checks them.
impl PartialEq for TopicMap {
    fn eq(&self, other: &Self) -> bool {
        self.by_id == other.by_id && self.totals() == other.totals()
    }
}

impl Eq for TopicMap {}

impl<'de> Deserialize<'de> for TopicMap {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let by_id = ById::deserialize(deserializer)?;
        Ok(Self { totals: Totals::of(&by_id), by_id, are_totals_outdated: false })
    }
}

//! The lag of consumer groups, for each group and topic.
//!
//! **Invariant**: the number of pairs of group and topic with samples of their own is limited. All further pairs share
//! one sample.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

use highwater_types::{GroupId, TopicId};

use crate::coordinator::GroupLag;

pub(super) const PAIRS_MAX: usize = 500;

/// A consumer group and a topic that it reads.
pub(super) type GroupTopic = (GroupId, TopicId);

/// The progress of a group in a topic, summed over the partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TopicProgress {
    /// Records that the group has yet to read. `None` if this is not known for all partitions.
    pub lag: Option<u64>,
    /// The sum of the committed offsets.
    pub committed: u64,
}

impl TopicProgress {
    pub const NONE: Self = Self { lag: Some(0), committed: 0 };

    fn add(&mut self, lag: Option<u64>, committed: u64) {
        self.lag = self.lag.zip(lag).map(|(one, other)| one + other);
        self.committed += committed;
    }
}

/// Sums the lags of all groups by group and topic.
pub(super) fn by_topic(lags: &[GroupLag]) -> BTreeMap<GroupTopic, TopicProgress> {
    let mut all = BTreeMap::new();
    for group in lags {
        for (tp, partition) in &group.partitions {
            let committed = partition.progress.committed.as_ref().map_or(0, |committed| committed.offset.get());
            let progress = all.entry((group.group.clone(), tp.topic)).or_insert(TopicProgress::NONE);
            progress.add(partition.lag(), u64::try_from(committed).unwrap_or(0));
        }
    }
    all
}

/// The pairs of group and topic that have samples of their own.
#[derive(Default)]
pub(crate) struct GroupTopics(Mutex<BTreeSet<GroupTopic>>);

impl GroupTopics {
    /// Removes the pairs beyond the limit from `all`, and returns them. A pair that has a sample of its own keeps it as
    /// long as the pair exists.
    pub(super) fn split_excess<T>(&self, all: &mut BTreeMap<GroupTopic, T>) -> BTreeMap<GroupTopic, T> {
        let mut own = self.0.lock();
        own.retain(|pair| all.contains_key(pair));
        let is_own =
            |(pair, _): &(GroupTopic, T)| own.contains(pair) || (own.len() < PAIRS_MAX && own.insert(pair.clone()));
        let (kept, excess) = std::mem::take(all).into_iter().partition(is_own);
        *all = kept;
        excess
    }

    /// Removes the pairs beyond the limit from `all`, and returns their sum.
    pub(super) fn take_excess(&self, all: &mut BTreeMap<GroupTopic, TopicProgress>) -> TopicProgress {
        let mut others = TopicProgress::NONE;
        for progress in self.split_excess(all).into_values() {
            others.add(Some(progress.lag.unwrap_or(0)), progress.committed);
        }
        others
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_beyond_the_limit_share_a_sample_and_deleted_pairs_make_room() {
        let pair = |n: u128| (GroupId::new("g").unwrap(), TopicId::from_u128(n));
        let progress = TopicProgress { lag: Some(2), committed: 3 };
        let all = |numbers: std::ops::Range<u128>| numbers.map(|n| (pair(n), progress)).collect::<BTreeMap<_, _>>();
        let topics = GroupTopics::default();
        let max = PAIRS_MAX as u128;
        let mut first = all(10..10 + max);
        assert_eq!((topics.take_excess(&mut first), first.len()), (TopicProgress::NONE, PAIRS_MAX));
        // Pairs that are new get no sample of their own, even if they sort before the others.
        let mut more = all(8..10 + max);
        assert_eq!(topics.take_excess(&mut more), TopicProgress { lag: Some(4), committed: 6 });
        assert_eq!(more, first);
        let mut fewer = all(8..10 + max);
        fewer.remove(&pair(20));
        assert_eq!(topics.take_excess(&mut fewer), progress);
        assert!(fewer.contains_key(&pair(8)) && !fewer.contains_key(&pair(9)));
    }
}

//! The objects that one topic owns and others read.
//!
//! **Invariant**: a cluster deletes no object that one of its topics reads, over any number of restores.
//!
//! Example: topic A is deleted, and restored as B. B is deleted, and restored as C, which reads objects of both. The
//! purge of A waits for B, also while B is deleted and can still be restored. It then waits until C's retention has
//! passed the restored records.

use std::collections::BTreeSet;
use std::ops::Range;

use highwater_types::{Offset, PartitionId, TopicId, TopicPartition};
use serde::{Deserialize, Serialize};

use crate::{Catalog, CatalogTopic, ClusterImage, TopicOrigin};

/// The objects of other topics that a restored topic reads.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BorrowedObjects {
    /// The topics that have written them. Empty if there are none.
    pub writers: BTreeSet<TopicId>,
    /// The offsets in these objects, for each partition of a tiered topic.
    pub offsets: Vec<Option<Range<Offset>>>,
}

/// Returns whether `owner`, which has taken over the `inherited` directories, deletes the objects of one of `writers`.
fn owns_any(owner: TopicId, inherited: &[String], writers: impl IntoIterator<Item = TopicId>) -> bool {
    let is_inherited = |writer| inherited.iter().any(|directory| directory.ends_with(&format!("/{writer}")));
    writers.into_iter().any(|writer| writer == owner || is_inherited(writer))
}

impl TopicOrigin {
    /// Returns the topics whose objects the restore has brought back. Some may repeat.
    pub fn sources(&self) -> impl Iterator<Item = TopicId> {
        self.history.writers.iter().copied().chain([self.source])
    }
}

impl Catalog {
    /// Returns a topic of this catalog that reads objects of `owner`, and that `image` neither has nor has restored.
    pub fn unrestored_reader(&self, owner: &CatalogTopic, image: &ClusterImage) -> Option<&CatalogTopic> {
        let others = self.topics.iter().filter(|topic| topic.id != owner.id && topic.deleted_at.is_none());
        let mut readers = others.filter(|topic| owns_any(owner.id, &owner.inherited, topic.sources.iter().copied()));
        readers.find(|reader| {
            image.topic(reader.id).is_none() && !image.backups.origins.values().any(|origin| origin.source == reader.id)
        })
    }
}

impl ClusterImage {
    /// Returns the offsets that other topics read from objects which the partition `owner` would delete.
    pub fn offsets_in_use(&self, owner: TopicPartition) -> Vec<Range<Offset>> {
        let inherited = self.inherited_directories(owner.topic);
        let others = self.backups.origins.iter().filter(|(id, _)| **id != owner.topic);
        let readers = others.filter(|(_, origin)| owns_any(owner.topic, inherited, origin.sources()));
        let of_live = readers.map(|(id, _)| self.restored_offsets(TopicPartition::new(*id, owner.partition)));
        let of_deleted = self.deleted_readers(owner.topic, inherited);
        let of_deleted = of_deleted.map(|(_, borrowed)| borrowed.offsets.get(owner.partition.get() as usize)?.clone());
        of_live.chain(of_deleted).flatten().collect()
    }

    /// Returns the deleted topics that can still be restored, and would then read objects of `owner`.
    fn deleted_readers(
        &self,
        owner: TopicId,
        inherited: &[String],
    ) -> impl Iterator<Item = (TopicId, &BorrowedObjects)> {
        let restorable = self.tiers.purges.iter().filter(move |(id, purge)| **id != owner && !purge.is_started);
        let restorable = restorable.map(|(id, purge)| (*id, &purge.borrowed));
        restorable.filter(move |(_, borrowed)| owns_any(owner, inherited, borrowed.writers.iter().copied()))
    }

    /// Returns whether a restored partition has yet to release the snapshot with this key.
    pub fn is_snapshot_in_use(&self, key: &str) -> bool {
        self.backups.origins.values().flat_map(|origin| origin.snapshots.values()).any(|snapshot| snapshot.key == key)
    }

    /// Names a topic that needs objects which the pending purge of `purged` would delete, as in "topic orders". The
    /// purge does not start while there is one.
    pub fn purge_waits_for(&self, purged: TopicId) -> Option<String> {
        let purge = self.tiers.purges.get(&purged).filter(|purge| !purge.is_started)?;
        let readers = self.backups.origins.keys();
        let mut readers = readers.filter(|id| owns_any(purged, &purge.inherited, self.borrowed_by(**id).writers));
        if let Some(reader) = readers.find_map(|id| self.topic(*id)) {
            return Some(format!("topic {}", reader.name));
        }
        self.deleted_readers(purged, &purge.inherited).next().map(|(id, _)| format!("the deleted topic {id}"))
    }

    /// Returns the objects of other topics that `topic` still reads.
    pub(crate) fn borrowed_by(&self, topic: TopicId) -> BorrowedObjects {
        let Some(origin) = self.backups.origins.get(&topic) else { return BorrowedObjects::default() };
        let partitions =
            (0..origin.partitions.len() as u32).map(|index| TopicPartition::new(topic, PartitionId::new(index)));
        let offsets: Vec<_> = partitions.map(|tp| self.restored_offsets(tp)).collect();
        if origin.snapshots.is_empty() && offsets.iter().all(Option::is_none) {
            return BorrowedObjects::default();
        }
        BorrowedObjects { writers: origin.sources().collect(), offsets }
    }

    /// Returns the restored offsets that a tiered partition still has. `None` if there are none.
    fn restored_offsets(&self, tp: TopicPartition) -> Option<Range<Offset>> {
        let restored = self.backups.origins.get(&tp.topic)?.partitions.get(tp.partition.get() as usize)?;
        let tier = self.tier(tp).filter(|tier| tier.newest.is_some() && tier.start < restored.end)?;
        Some(tier.start..restored.end)
    }
}

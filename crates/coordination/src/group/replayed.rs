//! The groups of one shard, as their records have them.
//!
//! **Invariant**: only the replay of a record or of a marker changes a group. So a new coordinator, which replays the
//! same log, has the same groups.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use highwater_types::{GroupId, Offset, ProducerId};

use super::Error;
use super::record::Change;
use super::size::{self, Part};
use super::state::{Group, ReplayedGroup};
use crate::share::WindowUsage;
use crate::{Creators, EndMarker, ProducerIdentity};

#[derive(Debug, Clone, Default)]
pub(super) struct ReplayedGroups {
    /// Boxed, because the nodes of the map are only about two thirds full.
    by_id: BTreeMap<GroupId, Box<ReplayedGroup>>,
    /// The number of records in the stored windows of all share groups.
    share_records: usize,
    /// The groups in which each producer has committed offsets within its open transaction.
    in_transactions: BTreeMap<ProducerId, BTreeSet<GroupId>>,
}

/// The groups that the end of a transaction has changed, and that the shard has to look at again.
pub(super) struct EndedTransaction {
    /// The groups for which it has committed the first offsets in a topic.
    pub new_readers: Vec<GroupId>,
    /// The groups that had nothing but its aborted offsets.
    pub removed: Vec<GroupId>,
}

impl Deref for ReplayedGroups {
    type Target = BTreeMap<GroupId, Box<ReplayedGroup>>;

    fn deref(&self) -> &Self::Target {
        &self.by_id
    }
}

impl ReplayedGroups {
    pub fn get(&self, id: &GroupId) -> Option<&ReplayedGroup> {
        self.by_id.get(id).map(Box::as_ref)
    }

    pub fn values(&self) -> impl Iterator<Item = &ReplayedGroup> {
        self.by_id.values().map(Box::as_ref)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&GroupId, &ReplayedGroup)> {
        self.by_id.iter().map(|(id, entry)| (id, entry.as_ref()))
    }

    pub fn find(&self, id: &GroupId) -> Result<&ReplayedGroup, Error> {
        self.get(id).ok_or_else(|| Error::UnknownGroup(id.clone()))
    }

    /// Returns a copy of the group, from which a request builds its next state. An unknown group is empty.
    pub fn copy_of(&self, id: &GroupId) -> Group {
        self.get(id).map(|entry| entry.group.clone()).unwrap_or_default()
    }

    pub fn window_usage(&self, id: &GroupId) -> WindowUsage {
        let partitions = self.get(id).into_iter().flat_map(|entry| entry.shares.values());
        WindowUsage { of_group: partitions.map(|stored| stored.window.records.len()).sum(), total: self.share_records }
    }

    /// Applies the change of one record, and charges the group's creator for it. `position` is the record's offset in
    /// the coordinator's log.
    pub fn apply(
        &mut self,
        position: Offset,
        id: &GroupId,
        change: Change,
        transaction_of: Option<ProducerIdentity>,
        creators: &mut Creators,
    ) {
        let entry = self.by_id.entry(id.clone()).or_default();
        let part = Part::of(&change);
        let bytes_before = entry.bytes_with(&part);
        match (change, transaction_of) {
            (Change::Group(value), _) => {
                (entry.group.epoch, entry.group.empty_since) = value.unwrap_or_default();
            }
            (Change::Classic(value), _) => entry.classic = value,
            (Change::FirstPartitions(value), _) => entry.group.first_partitions = value,
            (Change::ShareGroup(names), _) => {
                entry.group.is_share = names.is_some();
                entry.group.topic_names = names.unwrap_or_default();
            }
            (Change::TopicNames(names), _) => entry.group.topic_names = names,
            (Change::ShareState(tp, number, value), _) => {
                self.share_records -= entry.share_records(tp);
                entry.apply_share_record(tp, number, value);
                self.share_records += entry.share_records(tp);
            }
            (Change::MirrorMark(tp, Some(mark)), _) => _ = entry.mirror_marks.insert(tp, mark),
            (Change::MirrorMark(tp, None), _) => _ = entry.mirror_marks.remove(&tp),
            (Change::EmptyStart(tp, Some(start)), _) => _ = entry.empty_starts.insert(tp, start),
            (Change::EmptyStart(tp, None), _) => _ = entry.empty_starts.remove(&tp),
            (Change::Member(member, Some(value)), _) => entry.group.members.insert(member, Arc::new(*value)),
            (Change::Member(member, None), _) => _ = entry.group.members.remove(&member),
            (Change::Target(member, Some(value)), _) => _ = entry.group.target.insert(member, Arc::new(value)),
            (Change::Target(member, None), _) => _ = entry.group.target.remove(&member),
            (Change::Offset(tp, Some(committed)), Some(producer)) => {
                entry.offsets.set_pending(position, producer.id, tp, committed);
                self.in_transactions.entry(producer.id).or_default().insert(id.clone());
            }
            (Change::Offset(tp, value), _) => entry.offsets.set(position, tp, value),
        }
        creators.resize(id.as_str(), bytes_before, entry.bytes_with(&part));
        if entry.is_blank() {
            self.by_id.remove(id);
        }
    }

    /// Lets the pending offsets of the marker's transaction take effect, or drops them.
    pub fn end_transaction(&mut self, marker: EndMarker, creators: &mut Creators) -> EndedTransaction {
        let mut ended = EndedTransaction { new_readers: Vec::new(), removed: Vec::new() };
        for id in self.in_transactions.remove(&marker.producer.id).unwrap_or_default() {
            let Some(entry) = self.by_id.get_mut(&id) else { continue };
            let partitions = entry.offsets.pending_partitions(marker.producer.id);
            let bytes = |entry: &ReplayedGroup| {
                let offsets: usize = partitions.iter().map(|tp| entry.offset_bytes(tp)).sum();
                if entry.is_blank() { 0 } else { size::GROUP + offsets }
            };
            let before = bytes(entry);
            entry.offsets.end_transaction(marker.producer.id, marker.commit);
            creators.resize(id.as_str(), before, bytes(entry));
            if entry.is_blank() {
                self.by_id.remove(&id);
                ended.removed.push(id);
            } else if marker.commit && entry.group.has_topics_to_note(&id, &partitions) {
                ended.new_readers.push(id);
            }
        }
        ended
    }
}

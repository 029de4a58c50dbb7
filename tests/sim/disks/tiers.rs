//! Compares the committed tiers with the bucket and with the brokers' disks.

use std::collections::BTreeMap;
use std::ops::Range;

use highwater_metadata::TierState;
use highwater_testkit::history::{DiskFinding, Event, PartitionName, Timed};
use highwater_testkit::oracle::disks::{LogImage, ObjectImage};
use highwater_tier::SimulatedBucket;
use highwater_types::{BrokerId, Offset, TopicPartition};

use super::DiskWatch;
use crate::committed::MetadataChange;

/// No record of a run gets older than this.
const RUN_MAX_MS: u64 = 3_600_000;

/// All that the controllers have ever committed of a tier. A restore of the metadata undoes nothing here.
#[derive(Default)]
pub(super) struct WatchedTier {
    /// Each record below the end was uploaded, or lies below the start.
    pub offsets: Range<Offset>,
    /// The objects that have records from the start on, by key.
    objects: BTreeMap<String, ObjectImage>,
}

impl WatchedTier {
    /// Takes over a committed state. Fails unless the bucket has all its records, and all that were committed earlier.
    fn advance(&mut self, state: &TierState, bucket: &SimulatedBucket) -> Result<(), String> {
        let start = self.offsets.start.max(state.start);
        let mut end = state.end();
        if end.max(start) < self.offsets.end {
            return Err(format!("the tier ends at {end}, and has ended at {} before", self.offsets.end));
        }
        self.offsets = start..end.max(start);
        let mut known = std::mem::take(&mut self.objects);
        let mut next = state.newest_key();
        while end > start {
            let key = next.ok_or_else(|| format!("no object has the offsets from {start} to {end}"))?;
            let bytes = bucket.with_objects(|objects| objects.get(&key).cloned());
            let object = bytes.and_then(|bytes| known.remove(&key).or_else(|| ObjectImage::parse(&bytes)));
            let object = object.ok_or_else(|| format!("the tier starts at {start}, and the bucket lacks {key}"))?;
            if object.log.end() != end {
                return Err(format!("{key} has records up to {}, and the tier continues at {end}", object.log.end()));
            }
            (end, next) = (object.log.start(), object.previous.clone());
            self.objects.insert(key, object);
        }
        Ok(())
    }

    /// Describes a batch that `log` has in another form than the tier.
    fn difference_from(&self, log: &LogImage) -> Option<String> {
        self.objects.values().find_map(|object| object.log.difference_from(log, false))
    }
}

impl DiskWatch {
    /// Returns the committed offsets of each tier.
    pub fn tiers(&self) -> BTreeMap<TopicPartition, Range<Offset>> {
        let tiered = self.partitions.iter().filter(|(partition, _)| self.topic(**partition).config().tier.is_enabled);
        tiered.map(|(partition, watched)| (*partition, watched.tier.offsets.clone())).collect()
    }

    /// Returns the log end offset at the leader of each tiered partition.
    pub fn tiered_log_ends(&self) -> BTreeMap<TopicPartition, Offset> {
        let log_end = |tp| Some((tp, self.brokers[&self.image.partition(tp)?.leader()?].segments(tp).last_end()));
        self.tiers().into_keys().filter_map(log_end).collect()
    }

    /// Describes a tier that ends before its entry in `ends`.
    pub fn tier_behind(&self, ends: &BTreeMap<TopicPartition, Offset>) -> Option<String> {
        ends.iter().find_map(|(tp, end)| {
            let uploaded = Some(self.image.tier(*tp)?.end()).filter(|uploaded| uploaded < end)?;
            Some(format!("{}/{} is uploaded up to {uploaded} of {end}", self.topic(*tp).name, tp.partition))
        })
    }

    /// Checks each tier that has changed, and the log of each leader that serves followers after a loss of records.
    pub(super) fn check_tiers(&mut self, change: &MetadataChange) {
        for (partition, _) in change.after.partitions() {
            let Some(state) = change.after.tier(partition) else { continue };
            let watched = self.partitions.entry(partition).or_default();
            // A backup may have uploads in its Raft log that are applied only after the restore.
            let is_of_backup = watched.restored_after.is_some() && state.end() < watched.tier.offsets.end;
            if change.before.tier(partition) != Some(state)
                && !is_of_backup
                && let Err(why) = watched.tier.advance(state, &self.bucket)
            {
                self.report(DiskFinding::IncompleteTier, partition, &why);
            }
            let is_expiry = |old: &TierState| old.start < state.start && old.leader_epoch == state.leader_epoch;
            if change.before.tier(partition).is_some_and(is_expiry)
                && let Some(why) = self.why_too_small(partition, state)
            {
                self.report(DiskFinding::GoneTooSoon, partition, &why);
            }
        }
        for (partition, before, after) in change.partitions().filter(|(tp, ..)| change.after.tier(*tp).is_some()) {
            let has_served =
                before.is_some_and(|old| old.leader_epoch == after.leader_epoch && old.isr.len() < after.isr.len());
            if let Some(watched) = self.partitions.get(&partition).filter(|watched| watched.ledger.has_discarded())
                && let Some(leader) = after.leader().filter(|id| has_served && !watched.ledger.is_impaired(*id))
            {
                self.check_continues_tier(leader, partition, &self.brokers[&leader].segments(partition));
            }
        }
    }

    /// Returns why a new start leaves less than `retention.bytes` in the tier and the rest of the leader's log (T75),
    /// although nobody has asked to delete those records. The oracle checks the topics whose records expire by age.
    fn why_too_small(&self, partition: TopicPartition, state: &TierState) -> Option<String> {
        let watched = &self.partitions[&partition];
        let config = self.topic(partition).config();
        let least = config.retention_bytes.filter(|_| config.retention_ms.is_none_or(|ms| ms > RUN_MAX_MS))?;
        let roles = self.image.partition(partition).filter(|roles| roles.leader_epoch == state.leader_epoch)?;
        let leader =
            roles.leader().filter(|id| self.brokers[id].ended_at.is_none() && !watched.ledger.is_impaired(*id))?;
        let uploaded: u64 = watched.tier.objects.values().map(|object| object.log.bytes_from(state.start)).sum();
        let left = uploaded + self.brokers[&leader].segments(partition).bytes_from(state.end());
        let name = PartitionName::new(self.topic(partition).name.as_str(), partition.partition.get());
        let is_other_cause = |timed: &Timed| match &timed.event {
            Event::DeleteRecords { partition, before } => *partition == name && *before >= state.start,
            Event::Keeps { topic, age, .. } => **topic == *self.topic(partition).name.as_str() && age.is_some(),
            _ => false,
        };
        (left < least
            && watched.tier.offsets.start == state.start
            && !self.progress.history.events().iter().any(is_other_cause))
        .then(|| format!("retention leaves {left} bytes from offset {}, and is to keep {least}", state.start))
    }

    /// Checks that `broker` has not moved the start of its log beyond the tier's end (T72).
    pub(super) fn check_local_start(&mut self, broker: BrokerId, partition: TopicPartition, log: &LogImage) {
        let start = log.start();
        let end = self.partitions[&partition].tier.offsets.end;
        if self.topic(partition).config().tier.is_enabled && start > end {
            let what = format!("broker {broker} deleted the records before {start}, and the tier ends at {end}");
            self.report(DiskFinding::DeletedBeforeUpload, partition, &what);
        }
    }

    /// Checks that the log of an in-sync replica continues the tier (T73).
    pub(super) fn check_continues_tier(&mut self, broker: BrokerId, partition: TopicPartition, log: &LogImage) {
        self.check_local_start(broker, partition, log);
        if let Some(what) = self.partitions[&partition].tier.difference_from(log) {
            self.report(
                DiskFinding::ReplicasDiffer,
                partition,
                &format!("broker {broker} and the tier differ in {what}"),
            );
        }
    }
}

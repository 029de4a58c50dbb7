//! Compares the brokers' disks with each other: at each deletion, at each election, and at the end of a run.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use highwater_storage::sim::{Discard, View};
use highwater_testkit::history::{DiskFinding, Event};
use highwater_testkit::oracle::Excuse;
use highwater_testkit::oracle::disks::{Harm, LogImage};
use highwater_types::{BrokerId, Offset, TopicPartition};

use super::{DiskWatch, partition_of};

/// The suffixes of the directories from which records can be saved.
const KEPT: [&str; 3] = ["", "copied", "aside"];
/// A broker deletes a log within this time after the proof that it may, also if it hangs or lacks file descriptors.
const PROOF_AGE_MAX: Duration = Duration::from_secs(25);

/// Selects the calls by which a broker gives up records. A directory counts as deleted once it is renamed for that.
pub(super) fn may_discard_records(call: Discard<'_>) -> bool {
    let is = |path: &Path, extension: &str| path.extension().is_some_and(|found| found == extension);
    let is_kept = |directory: &Path| !is(directory, "deleted") && !is(directory, "copying");
    match call {
        Discard::File(path) => is(path, "log") && path.parent().is_some_and(is_kept),
        Discard::Directory(path) => is_kept(path),
        Discard::RenamedTo(path) => is(path, "deleted"),
    }
}

impl DiskWatch {
    /// Checks each deletion and truncation of a log since the last call.
    pub(super) fn check_deletions(&mut self) {
        let discarded: Vec<_> = self
            .brokers
            .iter()
            .flat_map(|(id, broker)| broker.disk.take_discarded().into_iter().map(move |discarded| (*id, discarded)))
            .collect();
        for (broker, (directory, files)) in discarded {
            let Some(partition) = partition_of(&directory).filter(|partition| self.partitions.contains_key(partition))
            else {
                continue;
            };
            let image = Arc::clone(&self.image);
            image.partition(partition).into_iter().for_each(|state| self.prolong_unnoticed(partition, state));
            let deleted = LogImage::parse(files);
            let left = self.segments(broker, partition);
            self.check_local_start(broker, partition, &left);
            if deleted.first_missing_in(&[left], Offset::MAX, false).is_some()
                && let Some(why) = self.why_still_needed(broker, partition, &deleted)
            {
                self.report(
                    DiskFinding::DeletedWithoutCopy,
                    partition,
                    &format!("broker {broker} deleted records: {why}"),
                );
            }
        }
    }

    /// Returns why `broker` must not have given up the committed records of `deleted` that it no longer has.
    ///
    /// The records must be on the disk of a broker that has run since the deleting process started, because no other can
    /// have confirmed that. If the partition has moved away, its in-sync replicas must have fsynced what `broker` had.
    fn why_still_needed(&self, broker: BrokerId, partition: TopicPartition, deleted: &LogImage) -> Option<String> {
        let watched = &self.partitions[&partition];
        // A batch with a flipped bit in its leader epoch equals no other copy, as if it were compacted.
        let is_compacted = self.topic(partition).config().cleanup_policy.compacts()
            || watched.flipped_epochs.iter().any(|(id, _)| *id == broker);
        let before = watched.given_up.unwrap_or(Offset::MAX);
        let mut copies = self.logs(broker, partition, View::Cached, &KEPT);
        deleted.first_missing_in(&copies, before, is_compacted)?;

        let started_at = self.brokers[&broker].started_at;
        let proof_since = started_at.max(self.now.saturating_sub(PROOF_AGE_MAX));
        let others = || self.brokers.iter().filter(|(id, _)| **id != broker);
        // A fault may have destroyed a copy after it was confirmed, or without the knowledge of its broker.
        let is_excused = |offset: Offset, is_relevant: &dyn Fn(BrokerId) -> bool| {
            watched.unnoticed.excuse(offset, proof_since, is_relevant).inspect(|excuse| self.count(*excuse)).is_some()
        };
        let witnesses = others().filter(|(_, other)| other.ended_at.is_none_or(|at| at >= started_at));
        copies.extend(witnesses.flat_map(|(id, _)| self.logs(*id, partition, View::Cached, &KEPT)));
        if let Some(offset) = deleted.first_missing_in(&copies, before, is_compacted) {
            let why = format!("offset {offset} is committed, and no broker has it that ran since {started_at:?}");
            return (!is_excused(offset, &|id| id != broker)).then_some(why);
        }
        let departure = watched.departures.get(&broker)?;
        departure.successors.iter().filter(|id| !watched.ledger.may_lack_records(**id)).find_map(|successor| {
            let durable = [self.durable_log(*successor, partition)];
            let offset = deleted.first_missing_in(&durable, before.min(departure.durable), is_compacted)?;
            let why = format!("it had fsynced offset {offset}, and broker {successor}, which is in sync, has not");
            (!is_excused(offset, &|id| id == *successor)).then_some(why)
        })
    }

    /// Checks that a replica which was elected from outside the ISR has the committed records.
    pub(super) fn check_leader(&mut self, partition: TopicPartition, leader: BrokerId) {
        let watched = &self.partitions[&partition];
        // The controllers may elect a broker that has just died. It then serves nothing.
        let has_died = self.brokers[&leader].ended_at.is_some() || watched.ledger.may_lack_records(leader);
        let committed = watched.committed.min(watched.given_up.unwrap_or(Offset::MAX));
        if has_died || committed == Offset::ZERO {
            return;
        }
        // A leader whose log ends before the tier's end continues there.
        let end = self.log(leader, partition).last_end().max(watched.tier.offsets.end);
        if end < committed {
            let what = format!("broker {leader} is elected with a log up to {end}, and up to {committed} is committed");
            self.report(DiskFinding::IncompleteReplica, partition, &what);
        }
    }

    /// Checks that all in-sync replicas have the committed records on their disks, and the same ones. Call it when the
    /// cluster has recovered. Without a scrubber, corruption is found only when the records are read.
    pub fn check_replicas(&mut self, has_scrubber: bool) {
        for (partition, state) in Arc::clone(&self.image).partitions() {
            self.note_repairs(partition);
            let is_compacted = self.topic(partition).config().cleanup_policy.compacts();
            let impairments = self.partitions[&partition].ledger.impairments();
            let is_corrupt = |id: BrokerId| impairments.iter().any(|one| one.broker == id && one.harm == Harm::Corrupt);
            let is_intact = |id: &&BrokerId| has_scrubber || !is_corrupt(**id);
            state.isr.iter().filter(|id| !is_intact(id)).for_each(|_| self.count(Excuse::UnscrubbedReplica));
            let logs: Vec<_> = state.isr.iter().filter(is_intact).map(|id| (id, self.log(*id, partition))).collect();
            let committed = logs.iter().map(|(_, log)| log.committed_end()).max().unwrap_or_default();
            for (id, log) in &logs {
                self.check_continues_tier(**id, partition, log);
                let (first, first_log) = &logs[0];
                if log.end() < committed {
                    let what = format!("broker {id} is in sync with a log up to {} of {committed}", log.end());
                    self.report(DiskFinding::IncompleteReplica, partition, &what);
                } else if let Some(what) = first_log.difference_from(log, is_compacted) {
                    self.report(
                        DiskFinding::ReplicasDiffer,
                        partition,
                        &format!("brokers {first} and {id} differ in {what}"),
                    );
                }
            }
        }
    }

    pub(super) fn report(&mut self, finding: DiskFinding, partition: TopicPartition, what: &str) {
        let what = format!("{}/{}: {what}", self.topic(partition).name, partition.partition);
        self.history.record_at(self.now, Event::WrongOnDisk { finding, what });
        self.has_found_violation = true;
    }
}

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

/// Selects the calls by which a broker discards records. A directory counts as deleted once it is renamed for that.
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
            // A power loss that has taken the leader epoch of an unsynced batch has destroyed that batch.
            let deleted = if self.partitions[&partition].ledger.has(broker, Harm::PowerLoss) {
                LogImage::parse_with_journal(files, partition, None, &[])
            } else {
                LogImage::parse(files)
            };
            let left = self.brokers[&broker].segments(partition);
            self.check_local_start(broker, partition, &left);
            if deleted.first_missing_in(&[left], Offset::MAX, false).is_none()
                || self.why_still_needed(broker, partition, &deleted, Offset::MAX).is_none()
            {
                continue;
            }
            // A former replica can't see a loss that nobody has reported. A replica sees it in its leader's response.
            let sees_unreported_loss = image
                .partition(partition)
                .is_some_and(|state| state.replicas.contains(&broker) && state.unclean.is_none());
            let ledger = &self.partitions[&partition].ledger;
            let discarded =
                if sees_unreported_loss { Offset::MAX } else { ledger.discarded_from(deleted.last_epoch()) };
            match self.why_still_needed(broker, partition, &deleted, discarded) {
                Some(why) => {
                    self.report(
                        DiskFinding::DeletedWithoutCopy,
                        partition,
                        &format!("broker {broker} deleted records: {why}"),
                    );
                }
                None => self.count(Excuse::LostRecord),
            }
        }
    }

    /// Returns why `broker` must not have discarded the committed records of `deleted` below `before` that it no longer
    /// has.
    ///
    /// The records must be on the disk of a broker that has run since the deleting process started, because no other
    /// can have confirmed that. If the partition has moved away, its in-sync replicas must have fsynced what `broker`
    /// had.
    fn why_still_needed(
        &self,
        broker: BrokerId,
        partition: TopicPartition,
        deleted: &LogImage,
        before: Offset,
    ) -> Option<String> {
        let watched = &self.partitions[&partition];
        // A batch with a flipped bit in its leader epoch equals no other copy, as if it were compacted.
        let is_compacted =
            self.may_be_compacted(partition) || watched.flipped_epochs.iter().any(|(id, _)| *id == broker);
        let mut copies = self.brokers[&broker].logs(partition, View::Cached, &KEPT);
        deleted.first_missing_in(&copies, before, is_compacted)?;

        let started_at = self.brokers[&broker].started_at;
        let proof_since = started_at.max(self.now.saturating_sub(PROOF_AGE_MAX));
        let others = || self.brokers.iter().filter(|(id, _)| **id != broker);
        // A fault may have destroyed a copy after it was confirmed, or without the knowledge of its broker.
        let is_excused = |offset: Offset, is_relevant: &dyn Fn(BrokerId) -> bool| {
            let is_missed = watched.unnoticed.may_have_missed(offset, proof_since, is_relevant);
            if is_missed {
                self.count(Excuse::UnnoticedFault);
            }
            is_missed
        };
        let witnesses = others().filter(|(_, other)| other.ended_at.is_none_or(|at| at >= started_at));
        copies.extend(witnesses.flat_map(|(id, _)| self.brokers[id].logs(partition, View::Cached, &KEPT)));
        if let Some(offset) = deleted.first_missing_in(&copies, before, is_compacted) {
            let why = format!("offset {offset} is committed, and no broker has it that ran since {started_at:?}");
            return (!is_excused(offset, &|id| id != broker)).then_some(why);
        }
        let departure = watched.departures.get(&broker)?;
        departure.successors.iter().filter(|id| !watched.ledger.may_lack_records(**id)).find_map(|successor| {
            let durable = [self.brokers[successor].durable_log(partition)];
            let offset = deleted.first_missing_in(&durable, before.min(departure.durable), is_compacted)?;
            let why = format!("it had fsynced offset {offset}, and broker {successor}, which is in sync, has not");
            (!is_excused(offset, &|id| id == *successor)).then_some(why)
        })
    }

    /// Checks that a replica which was elected from outside the ISR has the committed records. Before this election
    /// discarded any, they ended at `was_committed`. Beyond the fault model, checks only that a visible loss is
    /// reported.
    pub(super) fn check_leader(&mut self, partition: TopicPartition, leader: BrokerId, was_committed: Offset) {
        let watched = &self.partitions[&partition];
        // The controllers may elect a process that has just died. It then serves nothing.
        let broker = &self.brokers[&leader];
        if broker.ended_at.is_some() || !broker.is_registered || was_committed == Offset::ZERO {
            return;
        }
        // A leader whose log ends before the tier's end continues there.
        let end = broker.log(partition).last_end().max(watched.tier.offsets.end);
        let committed = watched.committed;
        if end >= was_committed {
            return;
        }
        if self.is_beyond_model() {
            let is_reported = self.image.partition(partition).is_some_and(|state| state.unclean.is_some());
            if !is_reported && !watched.has_had_silent_fault {
                let what =
                    format!("broker {leader} leads with a log up to {end} of {was_committed}, and no loss is reported");
                self.report(DiskFinding::IncompleteReplica, partition, &what);
            }
        } else if end >= committed {
            self.count(Excuse::LostRecord);
        } else if watched.ledger.has_latent_harm(leader) {
            self.count(Excuse::UnnoticedFault);
        } else {
            let what = format!("broker {leader} is elected with a log up to {end}, and up to {committed} is committed");
            self.report(DiskFinding::IncompleteReplica, partition, &what);
        }
    }

    /// Checks that all in-sync replicas have the committed records on their disks, and the same ones. Call it when the
    /// cluster has recovered. Without a scrubber, corruption is found only when the records are read. The scrubber
    /// does not verify the other files, such as the checkpoint from which this check takes the log start offset.
    pub fn check_replicas(&mut self, has_scrubber: bool) {
        for (partition, state) in Arc::clone(&self.image).partitions() {
            self.note_repairs(partition);
            let is_compacted = self.may_be_compacted(partition);
            let ledger = &self.partitions[&partition].ledger;
            let is_intact = |id: &&BrokerId| {
                (has_scrubber || !ledger.has(**id, Harm::Corrupt)) && !ledger.has(**id, Harm::CorruptMetadata)
            };
            state.isr.iter().filter(|id| !is_intact(id)).for_each(|_| self.count(Excuse::UnnoticedFault));
            let logs: Vec<_> =
                state.isr.iter().filter(is_intact).map(|id| (id, self.brokers[id].log(partition))).collect();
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
        self.progress.history.record_at(self.now, Event::WrongOnDisk { finding, what });
        self.has_found_violation = true;
    }
}

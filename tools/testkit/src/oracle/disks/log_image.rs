//! A log as the files of its directory have it. The layout is that of `docs/internals/formats-on-disk.md`. The
//! product's recovery is not used, because it is under test.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use highwater_record::{Batch, BatchHeader, EndTransactionMarker, EpochHistory, Record, TransactionResult};
use highwater_storage::sim::Files;
use highwater_types::{LeaderEpoch, Offset, ProducerId, TopicPartition};

use super::journal_image::{NO_ORIGIN, Origin, journaled_batches, origin_in};

const CHECKPOINT_SLOTS: [usize; 2] = [0, 4096];
const CHECKPOINT_SLOT_BYTES: usize = 77;
const EPOCH_RECORD_BYTES: usize = 24;

/// The intact batches of a log. The default is a log that does not exist.
#[derive(Debug, Clone, Default)]
pub struct LogImage {
    /// The log start offset in the checkpoint.
    start: Offset,
    /// The high watermark in the checkpoint. More may be committed.
    high_watermark: Offset,
    /// In the order of their offsets. Corrupt batches are left out.
    batches: Vec<Batch>,
    /// The directory has a checkpoint and a segment.
    has_files: bool,
}

impl LogImage {
    pub fn parse(files: Files) -> Self {
        let Checkpoint { start, high_watermark, .. } = Checkpoint::newest_in(&files).unwrap_or_default();
        let has_files = files.contains_key("checkpoint") && files.keys().any(|name| name.ends_with(".log"));
        let mut log = Self { start, high_watermark, batches: Vec::new(), has_files };
        // The names of segments sort as their base offsets do.
        for (name, bytes) in files {
            let Some(base_offset) = name.strip_suffix(".log") else { continue };
            // No CRC covers the base offset of a batch. If a flipped bit has raised it, the batch leaves a gap. After a
            // corrupt batch, the offset of the next one is not known.
            let mut expected = base_offset.parse().ok().map(Offset::new);
            let mut rest = Bytes::from(bytes);
            while let Some(header) = BatchHeader::parse(&rest).ok().filter(|header| header.total_len() <= rest.len()) {
                let batch = Batch::from_bytes(rest.split_to(header.total_len())).ok();
                let batch = batch.filter(|_| expected.is_none_or(|expected| header.base_offset <= expected));
                let is_in_place = batch.is_some() && expected.is_none_or(|expected| header.base_offset == expected);
                expected = is_in_place.then(|| header.next_offset());
                // Segments overlap while compaction replaces them.
                log.batches.extend(batch.filter(|_| header.next_offset() > log.last_end()));
            }
        }
        log
    }

    /// Parses the log of `partition`, with the batches that only the `journal` of its data directory has.
    /// `placeholder` is the origin in the name of the log's placeholder, if it has one.
    pub fn parse_with_journal(
        files: Files,
        partition: TopicPartition,
        placeholder: Option<Origin>,
        journal: &[u8],
    ) -> Self {
        let origin = placeholder
            .or_else(|| Checkpoint::newest_in(&files)?.entry_origin)
            .or_else(|| origin_in(files.get("topic-id")?));
        let journaled = journaled_batches(journal, partition, origin.unwrap_or(NO_ORIGIN));
        let recovery_point = Checkpoint::newest_in(&files).unwrap_or_default().recovery_point;
        let epochs = epochs_in(&files).filter(|epochs| epochs.epoch_at(recovery_point).is_some());
        let mut log = Self::parse(files);
        if let Some(epochs) = epochs {
            // A power loss can keep a batch and lose its leader epoch. Only a copy in the journal counts then.
            log.batches.retain(|batch| {
                let last = batch.header().last_offset();
                last < recovery_point || epochs.epoch_at(last) == Some(batch.header().leader_epoch)
            });
        }
        for batch in journaled {
            let BatchHeader { base_offset, .. } = *batch.header();
            let index = log.batches.partition_point(|own| own.header().next_offset() <= base_offset);
            let is_free =
                log.batches.get(index).is_none_or(|own| own.header().base_offset > batch.header().last_offset());
            if is_free && batch.header().next_offset() > log.start {
                log.batches.insert(index, batch);
            }
        }
        log
    }

    /// Returns this log with the checkpoint of `other`, which is a later state of it.
    #[must_use]
    pub fn with_positions_of(mut self, other: &Self) -> Self {
        self.batches.retain(|batch| batch.header().next_offset() > other.start);
        Self { start: other.start, high_watermark: other.high_watermark, ..self }
    }

    pub(super) fn starting_at(self, start: Offset) -> Self {
        Self { start, ..self }
    }

    /// The offset below which the records were deleted. A tier may still have them.
    pub fn start(&self) -> Offset {
        self.start
    }

    /// The size of the batches that end after `offset`.
    pub fn bytes_from(&self, offset: Offset) -> u64 {
        let later = self.batches.iter().map(Batch::header).filter(|header| header.next_offset() > offset);
        later.map(|header| header.total_len() as u64).sum()
    }

    /// The end of the last intact batch.
    pub fn last_end(&self) -> Offset {
        self.batches.last().map_or(self.start, |batch| batch.header().next_offset())
    }

    /// The leader epoch of the last intact batch.
    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.batches.last().map(|batch| batch.header().leader_epoch)
    }

    /// The offset up to which no batch is missing or corrupt.
    pub fn end(&self) -> Offset {
        self.prefix().last().map_or(self.start, BatchHeader::next_offset)
    }

    /// Returns whether the log exists and has no gap. Unlike its offsets, this tells an empty log from a removed one.
    pub fn has_all_files(&self) -> bool {
        self.has_files && self.end() == self.last_end()
    }

    /// An offset below which the log's records are certainly committed.
    pub fn committed_end(&self) -> Offset {
        self.high_watermark.min(self.end())
    }

    /// The offset up to which this log is the same as `other`, or continues it.
    pub fn common_end(&self, other: &Self) -> Offset {
        let last = other.batches.last().map(Batch::header);
        let agrees = |own: &&BatchHeader| match other.batch_at(own.last_offset()) {
            Some(theirs) => theirs.leader_epoch == own.leader_epoch,
            None => {
                last.is_none_or(|last| own.base_offset < last.next_offset() || own.leader_epoch >= last.leader_epoch)
            }
        };
        self.prefix().take_while(agrees).last().map_or(self.start.min(other.start), BatchHeader::next_offset)
    }

    /// The leader epoch of the batch that has `offset`.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.batch_at(offset).map(|header| header.leader_epoch)
    }

    /// Returns the base offset and the leader epoch of the first batch that has another epoch in `other`. No CRC covers
    /// the epoch, so a batch with a flipped bit in it looks intact.
    pub fn first_other_epoch(&self, other: &Self) -> Option<(Offset, LeaderEpoch)> {
        let mut epochs = self.batches.iter().map(Batch::header).map(|own| (own.base_offset, own.leader_epoch));
        epochs.find(|(offset, own)| other.epoch_at(*offset).is_some_and(|theirs| theirs != *own))
    }

    /// Returns the first offset of the first committed batch below `before` that none of the `others` has. A log that
    /// starts after a batch counts as having it, because retention or delete-records has removed the batch there. In a
    /// compacted log any batch at the same offset counts.
    pub fn first_missing_in(&self, others: &[Self], before: Offset, is_compacted: bool) -> Option<Offset> {
        let has = |other: &Self, own: &BatchHeader| {
            own.last_offset() < other.start
                || other
                    .batch_at(own.last_offset())
                    .is_some_and(|theirs| is_compacted || self.is_same(own, other, theirs))
        };
        let mut committed = self.prefix().take_while(|own| own.next_offset() <= self.high_watermark.min(before));
        committed.find(|own| !others.iter().any(|other| has(other, own))).map(|own| own.base_offset)
    }

    /// Describes a difference that consumers would see between two replicas. Compacted logs are compared by the newest
    /// committed value of each key, and only if they end at the same offset.
    pub fn difference_from(&self, other: &Self, is_compacted: bool) -> Option<String> {
        if !is_compacted {
            let differs = |own: &&BatchHeader| {
                other.batch_at(own.last_offset()).is_some_and(|theirs| !self.is_same(own, other, theirs))
            };
            return self.prefix().find(differs).map(|own| format!("the batches at offset {}", own.base_offset));
        }
        if [self.end(), other.end(), other.last_end()] != [self.last_end(); 3] {
            return None;
        }
        let own = self.newest_values();
        let theirs = other.newest_values();
        let key = own.keys().chain(theirs.keys()).find(|key| own.get(*key) != theirs.get(*key))?;
        Some(format!("the offsets of the value of key {key:?}: {:?} and {:?}", own.get(key), theirs.get(key)))
    }

    /// Returns whether the batch `own` of this log is the batch `theirs` of `other`. A replica that began at a log
    /// start offset within a batch has only the rest of that batch.
    fn is_same(&self, own: &BatchHeader, other: &Self, theirs: &BatchHeader) -> bool {
        let is_rest = |rest: &BatchHeader, start: Offset, whole: &BatchHeader| {
            (whole.base_offset.next()..=start).contains(&rest.base_offset)
                && (rest.next_offset(), rest.leader_epoch) == (whole.next_offset(), whole.leader_epoch)
        };
        own == theirs || is_rest(own, self.start, theirs) || is_rest(theirs, other.start, own)
    }

    /// The headers of the batches from the log start offset to the first gap.
    fn prefix(&self) -> impl Iterator<Item = &BatchHeader> {
        self.batches.iter().map(Batch::header).scan(self.start, |next, header| {
            (header.base_offset <= std::mem::replace(next, header.next_offset())).then_some(header)
        })
    }

    fn batch_at(&self, offset: Offset) -> Option<&BatchHeader> {
        let index = self.batches.partition_point(|batch| batch.header().next_offset() <= offset);
        self.batches.get(index).map(Batch::header).filter(|header| header.base_offset <= offset)
    }

    /// The offset of the newest committed value of each key that is not deleted.
    fn newest_values(&self) -> BTreeMap<Bytes, Offset> {
        let mut committed: Vec<Record> = Vec::new();
        let mut open: BTreeMap<ProducerId, Vec<Record>> = BTreeMap::new();
        for batch in &self.batches {
            let BatchHeader { attributes, producer_id, .. } = *batch.header();
            let records = batch.records(usize::MAX).into_iter().flatten().flatten();
            if attributes.is_control() {
                for marker in records.filter_map(|record| EndTransactionMarker::parse(&record).ok().flatten()) {
                    let ended = open.remove(&producer_id).filter(|_| marker.result == TransactionResult::Commit);
                    committed.extend(ended.into_iter().flatten());
                }
            } else if attributes.is_transactional() {
                open.entry(producer_id).or_default().extend(records);
            } else {
                committed.extend(records);
            }
        }
        committed.sort_by_key(|record| record.offset);
        let newest: BTreeMap<Bytes, Option<Offset>> = committed
            .into_iter()
            .filter_map(|record| Some((record.key?, record.value.map(|_| record.offset))))
            .collect();
        newest.into_iter().filter_map(|(key, offset)| Some((key, offset?))).collect()
    }
}

/// Replays the file `leader-epochs`. Returns `None` if it is missing or corrupt.
fn epochs_in(files: &Files) -> Option<EpochHistory> {
    let (records, torn) = files.get("leader-epochs")?.as_chunks::<EPOCH_RECORD_BYTES>();
    let mut epochs = EpochHistory::new();
    for (index, record) in records.iter().enumerate() {
        let (body, crc) = record.split_last_chunk::<4>()?;
        if crc32c::crc32c(body) != u32::from_be_bytes(*crc) {
            return None;
        }
        let mut fields = &body[4..];
        let epoch = LeaderEpoch::new(fields.get_i32());
        let offset = Offset::new(fields.get_i64());
        match body[0] {
            1 => _ = epochs.assign(epoch, offset).ok()?,
            2 => _ = epochs.truncate_from(offset),
            // The offset of this kind is the number of records that must follow.
            3 if index + (offset.get() as usize) < records.len() => epochs.clear(),
            _ => return None,
        }
    }
    torn.is_empty().then_some(epochs)
}

/// A slot of the file `checkpoint`.
#[derive(Default)]
struct Checkpoint {
    sequence: u64,
    start: Offset,
    recovery_point: Offset,
    high_watermark: Offset,
    /// The origin in the log's journal entries.
    entry_origin: Option<Origin>,
}

impl Checkpoint {
    /// Returns the newest intact slot.
    fn newest_in(files: &Files) -> Option<Self> {
        let file = files.get("checkpoint")?;
        let slots = CHECKPOINT_SLOTS.into_iter().filter_map(|at| file.get(at..at + CHECKPOINT_SLOT_BYTES));
        slots.filter_map(Self::parse).max_by_key(|slot| slot.sequence)
    }

    fn parse(slot: &[u8]) -> Option<Self> {
        let (body, crc) = slot.split_last_chunk::<4>()?;
        if crc32c::crc32c(body) != u32::from_be_bytes(*crc) {
            return None;
        }
        let mut fields = body.strip_prefix(b"HWCP")?;
        let sequence = fields.get_u64();
        let start = Offset::new(fields.get_i64());
        let recovery_point = Offset::new(fields.get_i64());
        let high_watermark = Offset::new(fields.get_i64());
        fields.advance(24);
        let origin = (fields.get_i64(), fields.get_i32());
        let entry_origin = (origin != NO_ORIGIN).then_some(origin);
        Some(Self { sequence, start, recovery_point, high_watermark, entry_origin })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use highwater_record::{BatchBuilder, Compression, stamp};
    use highwater_storage::sim::{SimDisk, View};
    use highwater_storage::{Log, LogConfig, LogOpenOptions};
    use highwater_types::{PartitionId, TimestampMs, TopicId};

    use super::*;

    /// A log with one batch for each offset, leader epoch, key and value.
    fn files(start: i64, high_watermark: i64, batches: &[(i64, i32, &str, Option<&str>)]) -> Files {
        let mut segment = Vec::new();
        for (offset, epoch, key, value) in batches {
            let mut builder = BatchBuilder::with_capacity(Compression::None, None, 64);
            builder.append(TimestampMs::new(1), Some(key.as_bytes()), value.map(str::as_bytes), &[]).unwrap();
            let mut batch = builder.build().unwrap().to_vec();
            stamp(&mut batch, Offset::new(*offset), LeaderEpoch::new(*epoch));
            segment.extend(batch);
        }
        let mut slot = [b"HWCP".to_vec(), [1, start, 0, high_watermark].map(i64::to_be_bytes).concat()].concat();
        slot.resize(CHECKPOINT_SLOT_BYTES - 4, 0);
        slot.extend(crc32c::crc32c(&slot).to_be_bytes());
        Files::from([("checkpoint".to_owned(), slot), (format!("{start}.log"), segment)])
    }

    /// A log whose batches from `start` on have these leader epochs.
    fn log(start: i64, high_watermark: i64, epochs: &[i32]) -> LogImage {
        let batches: Vec<_> = (start..).zip(epochs).map(|(offset, epoch)| (offset, *epoch, "k", Some("v"))).collect();
        LogImage::parse(files(start, high_watermark, &batches))
    }

    /// An unparsed checkpoint says that nothing is committed, so most checks of the disks would pass.
    #[test]
    fn the_checkpoint_of_a_real_log_is_parsed() {
        let (disk, directory) = (SimDisk::new(1), Path::new("/log"));
        let partition = TopicPartition::new(TopicId::from_u128(7), PartitionId::new(0));
        let options = LogOpenOptions::default();
        let (mut log, _) =
            Log::open(disk.mount(), directory, partition, LogConfig::default(), options, TimestampMs::new(0)).unwrap();
        log.restart_at(Offset::new(5), &[]).unwrap();
        let image = LogImage::parse(disk.files_in(directory, View::Cached));
        assert_eq!([image.start(), image.committed_end()], [Offset::new(5); 2]);
    }

    #[test]
    fn a_log_ends_at_its_first_corrupt_batch() {
        let mut files = files(0, 3, &[(0, 0, "k", None), (1, 0, "k", None), (2, 0, "k", None)]);
        let segment = files.get_mut("0.log").unwrap();
        let in_second = segment.len() / 3 * 2 - 1;
        segment[in_second] ^= 1;
        let log = LogImage::parse(files);
        assert_eq!([log.end(), log.committed_end(), log.last_end()], [1, 1, 3].map(Offset::new));
    }

    #[test]
    fn a_removed_log_lacks_its_files_even_if_it_was_empty_or_has_a_new_segment() {
        assert!(log(0, 0, &[]).has_all_files());
        assert!(!LogImage::parse(Files::new()).has_all_files());
        let mut rolled = files(0, 0, &[]);
        rolled.remove("checkpoint");
        assert!(!LogImage::parse(rolled).has_all_files());
        let mut without_first_segment = files(5, 0, &[(5, 0, "k", None)]);
        without_first_segment.extend(files(0, 0, &[]));
        assert!(!LogImage::parse(without_first_segment).has_all_files());
    }

    #[test]
    fn a_log_of_an_earlier_leader_epoch_does_not_continue_a_shorter_one() {
        let shorter = log(1, 2, &[3]);
        assert_eq!(log(2, 0, &[3, 4]).common_end(&shorter), Offset::new(4));
        assert_eq!(log(2, 0, &[2, 2]).common_end(&shorter), Offset::new(1));
    }

    #[test]
    fn a_flipped_base_offset_in_deleted_records_hides_no_later_batch() {
        for (flipped, bit) in (0..2).flat_map(|flipped| (0..62).map(move |bit| (flipped, bit))) {
            let mut batches = [0, 1, 2, 3].map(|offset| (offset, 0, "k", None));
            batches[flipped].0 ^= 1 << bit;
            let cached = log(2, 4, &[0, 0]);
            let durable = LogImage::parse(files(0, 4, &batches)).with_positions_of(&cached);
            assert_eq!(durable.end(), Offset::new(4), "bit {bit} of batch {flipped}");
        }
    }

    #[test]
    fn a_flipped_leader_epoch_shows_only_beside_the_earlier_log() {
        let before = log(0, 3, &[1, 1, 1]);
        let flipped = log(0, 3, &[1, 5, 1]);
        assert_eq!(flipped.end(), before.end());
        assert_eq!(flipped.first_other_epoch(&before), Some((Offset::new(1), LeaderEpoch::new(5))));
        assert_eq!(before.first_other_epoch(&log(0, 1, &[1])), None);
    }

    #[test]
    fn a_deletion_needs_a_copy_of_each_committed_batch() {
        let deleted = log(0, 2, &[0, 0, 0]);
        let missing = |others: &[LogImage]| deleted.first_missing_in(others, Offset::MAX, false).map(Offset::get);
        assert_eq!(missing(&[]), Some(0));
        assert_eq!(missing(&[log(0, 0, &[0])]), Some(1));
        assert_eq!(missing(&[log(0, 0, &[0, 1])]), Some(1), "another record has the offset");
        assert_eq!(missing(&[log(0, 0, &[0, 0])]), None, "the third batch is not committed");
        assert_eq!(missing(&[log(1, 0, &[0])]), None, "retention has deleted the first batch");
    }

    #[test]
    fn a_replica_that_starts_within_a_batch_needs_only_the_rest_of_it() {
        let mut builder = BatchBuilder::with_capacity(Compression::None, None, 64);
        for _ in 0..2 {
            builder.append(TimestampMs::new(1), Some(b"k"), Some(b"v"), &[]).unwrap();
        }
        let mut both = builder.build().unwrap().to_vec();
        stamp(&mut both, Offset::ZERO, LeaderEpoch::new(0));
        let mut files = files(1, 2, &[]);
        files.insert("0.log".to_owned(), both);
        let whole = LogImage::parse(files);
        assert_eq!(whole.first_missing_in(&[log(1, 2, &[0])], Offset::MAX, false), None);
        assert_eq!(log(1, 2, &[0]).difference_from(&whole, false), None);
        assert_eq!(whole.first_missing_in(&[log(1, 2, &[1])], Offset::MAX, false), Some(Offset::ZERO));
    }

    #[test]
    fn replicas_differ_by_a_batch_or_by_a_key_that_only_one_has() {
        assert!(log(0, 0, &[0, 0]).difference_from(&log(0, 0, &[0, 1]), false).is_some());
        assert_eq!(log(0, 0, &[0, 0]).difference_from(&log(1, 0, &[0, 1]), false), None);
        assert_eq!(log(0, 0, &[0, 0, 0]).common_end(&log(0, 0, &[0, 1, 1])), Offset::new(1));
        let table = |first, second| LogImage::parse(files(0, 2, &[(0, 0, first, Some("v")), (1, 0, second, None)]));
        assert!(table("a", "b").difference_from(&table("a", "a"), true).is_some());
        assert_eq!(table("a", "a").difference_from(&table("b", "b"), true), None);
    }
}

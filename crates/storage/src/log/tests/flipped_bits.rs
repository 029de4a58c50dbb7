//! A flipped bit in a file beside the segments changes no result of the log.

use std::path::PathBuf;

use highwater_record::{EndTransactionMarker, TransactionResult, control_batch};
use highwater_types::{ProducerEpoch, ProducerId, Sequence};

use super::*;
use crate::disk::sim::View;
use crate::disk::write_file;
use crate::{CompactionConfig, TimestampFound};

/// A time in 2023. Its bit 40 is set.
const BEGIN: i64 = 1_700_000_000_000;
const RETENTION_MS: i64 = 1 << 30;
/// The minutes after [`BEGIN`] at which the records were written, six for each segment. A segment has an index entry
/// after every second record, and its newest record is not always its last.
const MINUTES: [i64; 23] = [1, 2, 3, 4, 5, 6, 7, 12, 8, 9, 11, 10, 13, 14, 18, 15, 16, 17, 19, 20, 23, 21, 22];

/// When a bit flips.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum When {
    WhileRunning,
    AfterShutdown,
    AfterKill,
}

/// The results that users of a log can see.
#[derive(Debug, PartialEq)]
struct Results {
    batches: Vec<Batch>,
    by_time: Vec<Option<TimestampFound>>,
    newest: Vec<Option<TimestampFound>>,
    /// The log start offset as the time passes.
    starts: Vec<Offset>,
}

fn timestamp(minute: i64) -> i64 {
    BEGIN + minute * 60_000
}

fn fixture() -> Fixture {
    let f = Fixture::with(|config| {
        config.segment_bytes = 500;
        config.index_interval_bytes = 100;
        config.retention_ms = Some(RETENTION_MS as u64);
    });
    f.hardware.set_time(ms(BEGIN));
    f
}

impl Fixture {
    fn stop(&mut self, when: When) {
        self.commit();
        if when != When::AfterKill {
            self.log.flush_and_close(self.log.end_offset()).unwrap();
        }
        self.hardware.crash(Crash::Process);
    }

    fn start(&mut self, when: When) {
        (self.log, self.report) = open(&self.hardware, &self.config, when != When::AfterKill);
    }

    /// Looks for the newest record below each of `limits`. Deletes all records in the end.
    fn results(&mut self, limits: &[Offset]) -> Results {
        let search = |minute| {
            block_on(self.log.offset_for_timestamp(ms(timestamp(minute)), Offset::MAX).run(crate::BatchLimit::None))
        };
        let batches = self.all();
        let by_time = MINUTES.into_iter().map(|minute| search(minute).unwrap()).collect();
        let newest = limits
            .iter()
            .map(|below| block_on(self.log.newest_record(*below).run(crate::BatchLimit::None)).unwrap())
            .collect();
        let times = [6, 12, 18, 23].into_iter().flat_map(|minute| [timestamp(minute), timestamp(minute) + 1]);
        let starts = times.map(|time| {
            self.log.apply_retention(ms(time + RETENTION_MS), self.log.end_offset()).unwrap();
            self.log.start_offset()
        });
        Results { batches, by_time, newest, starts: starts.collect() }
    }

    /// Returns a bit of each byte of the files beside the segments, and every third bit of the time indexes.
    fn bits_to_flip(&self) -> Vec<(PathBuf, u64, u8)> {
        let mut bits = Vec::new();
        for (name, content) in self.hardware.files_in(Path::new(DIR), View::Cached) {
            let step = if name.ends_with(".timeindex") { 3 } else { 7 };
            // The slots of the checkpoint begin at multiples of 4096.
            let is_used = |bit: &usize| name != "checkpoint" || bit / 8 % 4096 < crate::checkpoint::SLOT_LEN;
            if !name.ends_with(".log") {
                let of_file = (0..content.len() * 8).step_by(step).filter(is_used);
                bits.extend(of_file.map(|bit| (Path::new(DIR).join(&name), bit as u64 / 8, bit as u8 % 8)));
            }
        }
        bits
    }
}

fn check_flips(when: When) {
    let mut f = fixture();
    for (index, minute) in MINUTES.into_iter().enumerate() {
        f.append_at(batch(1, 10, timestamp(minute)), LeaderEpoch::new(1 + index as i32 / 10)).unwrap();
    }
    assert_eq!(f.segments(), [0, 6, 12, 18]);
    f.log.segments.active_mut().save_indexes(&*f.log.disk).unwrap();
    f.stop(when);
    let mut limits = vec![Offset::MAX];
    limits.extend([3, 9, 11, 15, 17, 21].map(offset));
    let bits = f.bits_to_flip();
    let mut results_with = |flipped: Option<&(PathBuf, u64, u8)>| {
        f.hardware.keep_copy();
        let flip = |f: &Fixture| flipped.map(|(path, byte, bit)| f.hardware.flip_bit(path, *byte, *bit).unwrap());
        if when == When::WhileRunning {
            f.start(when);
            flip(&f);
        } else {
            flip(&f);
            f.start(when);
        }
        assert!(flipped.is_some() || f.report.clean == (when != When::AfterKill));
        let results = f.results(&limits);
        f.hardware.crash(Crash::Process);
        f.hardware.put_back();
        results
    };
    let expected = results_with(None);
    assert_eq!(expected.starts, [0, 6, 6, 12, 12, 18, 18, 23].map(offset));
    for bit in &bits {
        assert_eq!(results_with(Some(bit)), expected, "{when:?}, {bit:?}");
    }
}

#[test]
fn a_flipped_bit_beside_the_segments_changes_no_read_search_or_retention() {
    for when in [When::AfterShutdown, When::AfterKill, When::WhileRunning] {
        check_flips(when);
    }
}

#[test]
fn a_flipped_bit_in_the_timestamp_of_a_header_does_not_make_a_segment_expire() {
    for when in [When::AfterShutdown, When::AfterKill] {
        for is_sealed in [false, true] {
            let mut f = fixture();
            f.append(batch(1, 10, BEGIN));
            if is_sealed {
                f.log.roll().unwrap();
            }
            f.stop(when);
            // The maximum timestamp is in the bytes 35 to 42 of a header.
            f.hardware.flip_bit(&f.path(0, "log"), 37, 0).unwrap();
            f.start(when);
            assert_eq!(f.log.apply_retention(ms(BEGIN), offset(1)).unwrap(), [], "{when:?}, sealed: {is_sealed}");
        }
    }
}

#[test]
fn a_segment_with_a_corrupt_time_index_keeps_its_newest_time_when_it_is_truncated() {
    let mut f = fixture();
    (0..8).for_each(|minute| _ = f.append(batch(1, 10, timestamp(minute))));
    f.hardware.flip_bit(&f.path(0, "timeindex"), 2, 0).unwrap();
    f.log.truncate_to(offset(4)).unwrap();
    let found =
        block_on(f.log.offset_for_timestamp(ms(timestamp(1)), Offset::MAX).run(crate::BatchLimit::None)).unwrap();
    assert_eq!(found.map(|found| found.offset), Some(offset(1)));
}

#[test]
fn a_corrupt_offset_index_does_not_hide_that_compaction_has_removed_a_marker() {
    let producer = ProducerId::new(7);
    let epoch = ProducerEpoch::new(0);
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.set_producer(producer, epoch, Sequence::new(0));
    builder.set_transactional(true);
    builder.append(ms(0), None, None, &[]).unwrap();
    let abort = EndTransactionMarker { result: TransactionResult::Abort, coordinator_epoch: 1 };
    let mut before = fixture();
    before.append(batch(3, 10, 0));
    for bytes in [builder.build().unwrap(), control_batch(abort, producer, epoch, ms(0)).unwrap()] {
        before.append(split(bytes).unwrap().remove(0));
    }
    before.log.roll().unwrap();
    before.stop(When::AfterShutdown);
    let name = format!("{:020}.producers", 5);
    let snapshot = before.hardware.files_in(Path::new(DIR), View::Cached).remove(&name).unwrap();

    // This log has that snapshot, and another batch in the place of the marker.
    let mut f = fixture();
    f.config.compaction =
        Some(CompactionConfig { delete_retention_ms: 0, lag_min_ms: 0, lag_max_ms: None, dirty_millionths_min: 0 });
    (0..5).for_each(|_| _ = f.append(batch(1, 10, 0)));
    f.log.roll().unwrap();
    f.stop(When::AfterShutdown);
    write_file(&*f.hardware.mount(), &Path::new(DIR).join(name), &snapshot).unwrap();
    // This is the position in the entry for offset 4.
    f.hardware.flip_bit(&f.path(0, "index"), 15, 0).unwrap();
    f.start(When::AfterShutdown);
    assert_eq!((f.log.producers().len(), f.log.aborted_in(Offset::ZERO, Offset::MAX)), (1, vec![]));
}

#[test]
fn a_corrupt_batch_with_the_newest_timestamp_keeps_its_segment_before_and_after_the_repair() {
    let mut f = fixture();
    for time in [BEGIN - 2 * RETENTION_MS, BEGIN, BEGIN - 2 * RETENTION_MS] {
        f.append(batch(1, 10, time));
    }
    let all = f.all();
    f.stop(When::AfterKill);
    f.hardware.flip_bit(&f.path(0, "log"), 2 * all[0].bytes().len() as u64 - 3, 0).unwrap();
    f.start(When::AfterKill);
    assert_eq!(f.log.corruption(), Some(range(1, 2)));
    assert_eq!(f.log.apply_retention(ms(BEGIN), offset(3)).unwrap(), []);
    f.repair_all(&all);
    assert_eq!(f.log.apply_retention(ms(BEGIN), offset(3)).unwrap(), []);
    let found = block_on(f.log.offset_for_timestamp(ms(BEGIN), Offset::MAX).run(crate::BatchLimit::None)).unwrap();
    assert_eq!(found.map(|found| found.offset), Some(offset(1)));
}

#[test]
fn a_log_without_a_valid_checkpoint_is_possibly_truncated_after_a_clean_shutdown() {
    let mut f = fixture();
    f.append(batch(1, 10, BEGIN));
    f.stop(When::AfterShutdown);
    for slot in [0, 4096] {
        f.hardware.flip_bit(&Path::new(DIR).join("checkpoint"), slot + 20, 0).unwrap();
    }
    f.start(When::AfterShutdown);
    assert_eq!(f.log.possibly_truncated_at(), Some(offset(0)));
}

#[test]
fn only_the_loss_of_a_synced_leader_epoch_asks_for_a_new_log() {
    // The second record of the file is for an epoch without records, as a power loss can tear it.
    for (byte, is_lost) in [(7, true), (24 + 7, false)] {
        let mut f = fixture();
        f.append(batch(1, 10, BEGIN));
        f.log.begin_epoch(EPOCH.next()).unwrap();
        f.stop(When::AfterKill);
        f.hardware.flip_bit(&Path::new(DIR).join("leader-epochs"), byte, 0).unwrap();
        f.start(When::AfterKill);
        assert_eq!(f.log.has_lost_state(), is_lost);
        f.reopen(Crash::PowerLosingAll);
        assert_eq!(f.log.has_lost_state(), is_lost);
    }
}

#[test]
fn a_log_that_is_truncated_behind_an_unconfirmed_epoch_asks_for_a_new_log() {
    let mut f = fixture();
    f.fill(1);
    f.append(batch(1, 10, BEGIN));
    f.sync();
    f.hardware.flip_bit(&Path::new(DIR).join("leader-epochs"), 7, 0).unwrap();
    // The leader epoch is in the bytes 12 to 15 of a header.
    f.hardware.flip_bit(&f.path(0, "log"), 15, 6).unwrap();
    f.reopen(Crash::Process);
    assert_eq!((f.log.end_offset(), f.log.has_lost_state()), (offset(2), true));
}

#[test]
fn a_committed_batch_whose_epoch_nothing_confirms_asks_for_a_new_log() {
    for is_committed in [false, true] {
        let mut f = fixture();
        f.fill(1);
        f.commit();
        f.log.append_leader(&[batch(1, 10, BEGIN)], EPOCH.next(), TimestampType::CreateTime, ms(0)).unwrap();
        if is_committed {
            f.log.note_positions(f.log.end_offset()).unwrap();
        }
        // This looks like a torn write of the file's last record.
        f.hardware.flip_bit(&Path::new(DIR).join("leader-epochs"), 24 + 7, 0).unwrap();
        f.reopen(Crash::Process);
        assert_eq!(f.log.has_lost_state(), is_committed);
    }
}

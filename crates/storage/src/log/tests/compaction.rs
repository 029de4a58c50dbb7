//! Tests of compaction: which records must stay, which must go, and that no crash changes that.

use std::collections::{BTreeMap, BTreeSet};

use highwater_record::{EndTransactionMarker, Record, TransactionResult, control_batch, filler};
use highwater_types::{ProducerEpoch, ProducerId, Sequence};
use proptest::prelude::*;

use super::*;
use crate::compaction::{Compacted, CompactionError, CompactionLimits};
use crate::producers::marker_of;
use crate::{CompactionConfig, ProducerStates, SequenceCheck};

const DELETE_RETENTION_MS: u64 = 1000;

pub(super) fn fixture(segment_bytes: u64) -> Fixture {
    seeded(segment_bytes, 42)
}

fn seeded(segment_bytes: u64, seed: u64) -> Fixture {
    let mut f = Fixture::with(|config| {
        config.segment_bytes = segment_bytes;
        config.index_interval_bytes = 100;
        config.compaction = Some(CompactionConfig {
            delete_retention_ms: DELETE_RETENTION_MS,
            lag_min_ms: 0,
            lag_max_ms: None,
            dirty_millionths_min: 500_000,
        });
    });
    f.hardware = hardware(seed);
    (f.log, _) = open(&f.hardware, &f.config, false);
    f
}

/// Returns a batch with these keys and values. A key `-` means no key, a value `-` a tombstone.
pub(super) fn put(pairs: &[(&str, &str)]) -> Batch {
    from(None, pairs)
}

/// Does the same as `put`, with a producer: its id, its epoch, its sequence number, and whether the batch is in a
/// transaction.
pub(super) fn from(producer: Option<(i64, i16, i32, bool)>, pairs: &[(&str, &str)]) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None, None);
    if let Some((id, epoch, sequence, transactional)) = producer {
        builder.set_producer(ProducerId::new(id), ProducerEpoch::new(epoch), Sequence::new(sequence));
        builder.set_transactional(transactional);
    }
    let given = |text: &str| (text != "-").then(|| text.as_bytes().to_vec());
    for (index, (key, value)) in pairs.iter().enumerate() {
        let key = given(key);
        let value = given(value);
        builder.append(ms(100 + index as i64), key.as_deref(), value.as_deref(), &[("h", Some(b"1"))]).unwrap();
    }
    split(builder.build().unwrap()).unwrap().remove(0)
}

pub(super) fn end_of(id: i64, epoch: i16, commit: bool) -> Batch {
    let result = if commit { TransactionResult::Commit } else { TransactionResult::Abort };
    let marker = EndTransactionMarker { result, coordinator_epoch: 1 };
    let bytes = control_batch(marker, ProducerId::new(id), ProducerEpoch::new(epoch), ms(1)).unwrap();
    split(bytes).unwrap().remove(0)
}

fn records(batches: &[Batch]) -> Vec<Record> {
    let data = batches.iter().filter(|batch| !batch.header().attributes.is_control());
    data.flat_map(|batch| batch.records(1 << 20).unwrap().map(Result::unwrap)).collect()
}

fn text(bytes: &Option<Bytes>) -> String {
    bytes.as_ref().map_or("-".to_owned(), |bytes| String::from_utf8(bytes.to_vec()).unwrap())
}

fn pairs(batches: &[Batch]) -> Vec<(i64, String, String)> {
    records(batches).iter().map(|r| (r.offset.get(), text(&r.key), text(&r.value))).collect()
}

/// Returns whether the transaction of each transactional batch was committed, by base offset. If it is still open,
/// there is no entry.
fn outcomes(batches: &[Batch]) -> BTreeMap<i64, bool> {
    let mut open: BTreeMap<ProducerId, Vec<i64>> = BTreeMap::new();
    let mut known = BTreeMap::new();
    for batch in batches {
        let header = batch.header();
        if let Some(marker) = marker_of(batch) {
            let ended = open.remove(&header.producer_id).unwrap_or_default();
            known.extend(ended.into_iter().map(|base| (base, marker.result == TransactionResult::Commit)));
        } else if header.attributes.is_transactional() {
            open.entry(header.producer_id).or_default().push(header.base_offset.get());
        }
    }
    known
}

/// Returns the records that a reader of committed transactions is shown.
pub(super) fn committed(batches: &[Batch]) -> Vec<Record> {
    let outcomes = outcomes(batches);
    let shown = |batch: &&Batch| {
        let header = batch.header();
        !header.attributes.is_transactional() || outcomes.get(&header.base_offset.get()) == Some(&true)
    };
    records(&batches.iter().filter(shown).cloned().collect::<Vec<_>>())
}

/// Returns the records that a Kafka client shows to a `read_committed` reader. The client skips a producer's records
/// from the start of a listed transaction to the producer's next abort marker.
pub(super) fn shown_to_clients(f: &Fixture) -> Vec<Record> {
    let stable_to = f.log.first_unstable_offset(Offset::MAX).unwrap_or(Offset::MAX);
    let mut listed = f.log.aborted_in(Offset::ZERO, stable_to);
    listed.sort_by_key(|one| std::cmp::Reverse(one.first_offset));
    let mut skipped = BTreeSet::new();
    let mut shown = Vec::new();
    for batch in f.all().into_iter().filter(|batch| batch.header().next_offset() <= stable_to) {
        let header = batch.header();
        while listed.last().is_some_and(|one| one.first_offset <= header.last_offset()) {
            skipped.extend(listed.pop().map(|one| one.producer_id));
        }
        match marker_of(&batch) {
            Some(marker) if marker.result == TransactionResult::Abort => _ = skipped.remove(&header.producer_id),
            Some(_) => {}
            None if header.attributes.is_transactional() && skipped.contains(&header.producer_id) => {}
            None => shown.push(batch),
        }
    }
    records(&shown)
}

/// Returns the table that follows from the log: the newest value of each key.
fn table(batches: &[Batch]) -> BTreeMap<Bytes, Bytes> {
    let mut table = BTreeMap::new();
    for record in committed(batches) {
        let Some(key) = record.key else { continue };
        match record.value {
            Some(value) => table.insert(key, value),
            None => table.remove(&key),
        };
    }
    table
}

impl Fixture {
    pub(super) fn compact(&mut self, now: i64) -> Option<Result<Compacted, CompactionError>> {
        self.compact_with(self.log.compaction_limits(now))
    }

    fn compact_with(&mut self, limits: CompactionLimits) -> Option<Result<Compacted, CompactionError>> {
        let job = self.log.begin_compaction(limits)?;
        let log = &mut self.log;
        let result = block_on(job.run(|rewritten| log.swap_compacted(rewritten), |_| async { Some(Offset::ZERO) }));
        self.log.finish_compaction(&result);
        Some(result)
    }

    pub(super) fn roll_and_commit(&mut self) {
        self.log.roll().unwrap();
        self.commit();
    }

    /// Returns the producer states that follow from the batches alone, without snapshots.
    fn states_by_reading_alone(&self) -> ProducerStates {
        let mut states = ProducerStates::default();
        self.all().iter().for_each(|batch| states.apply(batch.header(), marker_of(batch)));
        states
    }
}

fn kept(f: &Fixture) -> Vec<(i64, String, String)> {
    pairs(&f.all())
}

fn found(offset: i64, key: &str, value: &str) -> (i64, String, String) {
    (offset, key.to_owned(), value.to_owned())
}

#[test]
fn compaction_keeps_the_newest_value_of_each_key_at_its_offset() {
    let mut f = fixture(10_000);
    f.append(put(&[("a", "1"), ("b", "1"), ("c", "1")]));
    f.append(put(&[("a", "2"), ("-", "x")]));
    f.append(put(&[("b", "2")]));
    f.append(put(&[("b", "3")]));
    f.append(put(&[("d", "1")]));
    f.roll_and_commit();
    f.append(put(&[("a", "3")]));
    f.commit();
    let before = f.all();
    let done = f.compact(0).unwrap().unwrap();
    assert!(done.is_whole && done.bytes_after < done.bytes_before);
    assert_eq!(done.cleaned_to, offset(8));
    let expected = [found(2, "c", "1"), found(3, "a", "2"), found(6, "b", "3"), found(7, "d", "1"), found(8, "a", "3")];
    assert_eq!(kept(&f), expected, "the active segment is not looked at");
    let was: BTreeMap<_, _> = records(&before).into_iter().map(|r| (r.offset, r)).collect();
    assert!(records(&f.all()).iter().all(|record| was[&record.offset] == *record));
    assert_eq!(f.offsets(), [0, 3, 5, 6, 7, 8]);
    assert!(f.all()[2].header().is_filler());
    f.restart_in_order();
    assert!(f.report.clean);
    assert_eq!((kept(&f), f.log.cleaned_to()), (expected.to_vec(), offset(8)));
    assert_eq!(f.compact(0).map(|_| ()), None, "nothing is dirty");
}

#[test]
fn empty_batches_of_one_leader_epoch_become_one_filler_and_segments_are_merged() {
    let mut f = fixture(400);
    for round in 0..12 {
        let epoch = LeaderEpoch::new(1 + round / 4);
        f.append_at(put(&[("k", &round.to_string())]), epoch).unwrap();
        f.append_at(put(&[("l", &round.to_string())]), epoch).unwrap();
    }
    f.roll_and_commit();
    assert!(f.log.segment_count() > 5);
    f.compact(0).unwrap().unwrap();
    f.log.update_config(LogConfig { segment_bytes: 10_000, ..f.log.config().clone() });
    f.append_at(put(&[("m", "")]), LeaderEpoch::new(3)).unwrap();
    f.roll_and_commit();
    f.compact(0).unwrap().unwrap();
    // All that is left fits into one segment.
    assert_eq!(f.log.segment_count(), 2);
    let spans: Vec<_> = f.all().iter().map(|b| (b.header().base_offset.get(), b.header().record_count)).collect();
    assert_eq!(spans, [(0, 0), (8, 0), (16, 0), (22, 1), (23, 1), (24, 1)]);
    let epochs = f.log.epochs().clone();
    f.reopen(Crash::PowerLosingAll);
    assert_eq!((f.report.corruption.as_slice(), f.log.epochs()), (&[][..], &epochs));
    assert_eq!(kept(&f), [found(22, "k", "11"), found(23, "l", "11"), found(24, "m", "")]);
    assert_eq!(f.segments(), [0, 25]);
    // A reader can continue from any offset.
    for at in 0..25 {
        assert!(!f.read_batches(at).unwrap().is_empty(), "at {at}");
    }
}

#[test]
fn only_committed_stable_and_synced_records_are_compacted() {
    let mut f = fixture(100);
    (0..4).for_each(|n| _ = f.append(put(&[("k", &n.to_string())])));
    f.log.roll().unwrap();
    assert!(f.compact(0).is_none(), "not synced");
    f.sync();
    f.log.note_high_watermark(offset(4));
    assert!(f.compact(0).is_none(), "no recovery point says so");
    f.commit();
    assert!(f.log.compaction_need(&f.log.compaction_limits(0)).is_some());
    let behind = CompactionLimits { high_watermark: offset(0), ..f.log.compaction_limits(0) };
    assert!(f.log.compaction_need(&behind).is_none());
    // A transaction is open.
    let mut f = fixture(100);
    f.append(put(&[("k", "0")]));
    f.append(from(Some((7, 0, 0, true)), &[("k", "1")]));
    f.append(put(&[("k", "2")]));
    f.roll_and_commit();
    f.compact(0);
    assert_eq!(f.offsets(), [0, 1, 2]);
    f.append(end_of(7, 0, true));
    f.roll_and_commit();
    f.compact(0).unwrap().unwrap();
    assert_eq!(kept(&f), [found(2, "k", "2")]);
}

#[test]
fn tombstones_are_removed_after_their_delete_horizon_if_all_replicas_are_in_sync() {
    let mut f = fixture(10_000);
    f.append(put(&[("a", "1"), ("b", "1")]));
    f.append(put(&[("a", "-"), ("c", "1")]));
    f.roll_and_commit();
    f.compact(5_000).unwrap().unwrap();
    let clean = [found(1, "b", "1"), found(2, "a", "-"), found(3, "c", "1")];
    assert_eq!(kept(&f), clean);
    let times: Vec<_> = records(&f.all()).iter().map(|record| record.timestamp.get()).collect();
    assert_eq!(times, [101, 100, 101], "the horizon is kept beside them");
    assert_eq!(f.all()[1].header().delete_horizon(), Some(ms(6_000)));
    let pass = |f: &mut Fixture, now, all_in_sync| {
        f.append(put(&[("z", &format!("{now}"))]));
        f.roll_and_commit();
        f.compact_with(CompactionLimits { all_in_sync, ..f.log.compaction_limits(now) }).unwrap().unwrap();
        f.reopen(Crash::Power);
        kept(f).into_iter().filter(|(_, key, _)| key != "z").collect::<Vec<_>>()
    };
    assert_eq!(pass(&mut f, 5_999, true), clean);
    assert_eq!(pass(&mut f, 6_001, false), clean);
    assert_eq!(pass(&mut f, 6_002, true), [found(1, "b", "1"), found(3, "c", "1")]);
}

#[test]
fn a_log_without_new_records_gets_one_more_pass_for_its_tombstones() {
    let mut f = fixture(10_000);
    for (now, key) in [(5_000, "a"), (5_500, "b")] {
        f.append(put(&[(key, "-"), ("c", key)]));
        f.roll_and_commit();
        f.compact(now).unwrap().unwrap();
    }
    f.reopen(Crash::Power);
    assert!(f.compact(6_499).is_none());
    assert!(f.compact_with(CompactionLimits { all_in_sync: false, ..f.log.compaction_limits(6_500) }).is_none());
    f.compact(6_500).unwrap().unwrap();
    assert_eq!(kept(&f), [found(3, "c", "b")]);
    assert!(f.compact(i64::MAX).is_none());
}

#[test]
fn the_last_record_stays_until_another_one_follows() {
    for in_transaction in [false, true] {
        let mut f = fixture(10_000);
        f.append(put(&[("a", "1"), ("b", "1")]));
        f.append(from(in_transaction.then_some((7, 0, 0, true)), &[("a", "-"), ("b", "-")]));
        if in_transaction {
            f.log.append_marker(&end_of(7, 0, true), EPOCH, ms(0)).unwrap();
        }
        f.roll_and_commit();
        for now in [5_000, 6_000] {
            f.compact(now).unwrap().unwrap();
        }
        assert_eq!(kept(&f), [found(3, "b", "-")]);
        assert!(f.compact(99_000).is_none(), "the tombstone causes no further passes");
        let next = f.append(put(&[("c", "1")]));
        f.roll_and_commit();
        f.compact(99_000).unwrap().unwrap();
        assert_eq!(kept(&f), [found(next.get(), "c", "1")]);
    }
}

#[test]
fn the_last_tombstone_goes_if_the_topic_limits_the_compaction_lag() {
    let mut f = fixture(10_000);
    f.log.config.compaction.as_mut().unwrap().lag_max_ms = Some(60_000);
    f.append(put(&[("a", "1"), ("b", "-")]));
    f.roll_and_commit();
    for now in [5_000, 6_000] {
        f.compact(now).unwrap().unwrap();
    }
    assert_eq!(kept(&f), [found(0, "a", "1")]);
}

#[test]
fn a_slow_clock_does_not_shorten_the_life_of_a_tombstone() {
    let mut f = fixture(10_000);
    f.append(put(&[("a", "-"), ("b", "1")]));
    f.roll_and_commit();
    f.compact_with(CompactionLimits { latest: ms(50_000), ..f.log.compaction_limits(0) }).unwrap().unwrap();
    assert_eq!(f.all()[0].header().delete_horizon(), Some(ms(51_000)));
}

#[test]
fn a_pass_reports_its_bytes_in_steps_and_can_end_after_any_of_them() {
    let mut f = fixture(64 << 20);
    let value = "v".repeat(1 << 20);
    (0..10).for_each(|n| _ = f.append(put(&[(&(n % 5).to_string(), &value)])));
    f.roll_and_commit();
    let size = f.log.size_bytes();
    let files = f.hardware.files();
    // The pass reads the log twice, in five steps.
    for steps_max in [1, 2, 3, 4, 5, 100] {
        let job = f.log.begin_compaction(f.log.compaction_limits(0)).unwrap();
        let mut steps = Vec::new();
        let pace = |bytes| {
            steps.push(bytes);
            std::future::ready((steps.len() < steps_max).then_some(Offset::ZERO))
        };
        let result = block_on(job.run(|rewritten| f.log.swap_compacted(rewritten), pace));
        f.log.finish_compaction(&result);
        assert!(steps.iter().all(|bytes| *bytes < 5 << 20), "{steps:?}");
        assert_eq!(result.unwrap().is_whole, steps_max == 100);
        if steps_max == 100 {
            assert_eq!(steps.iter().sum::<u64>(), 2 * size);
        } else {
            assert_eq!((f.log.size_bytes(), &f.hardware.files()), (size, &files));
        }
    }
    assert_eq!(kept(&f).iter().map(|(offset, ..)| *offset).collect::<Vec<_>>(), [5, 6, 7, 8, 9]);
}

#[test]
fn a_pass_goes_on_behind_the_segments_that_retention_deletes_meanwhile() {
    let mut f = fixture(3 << 20);
    let value = "v".repeat(1 << 20);
    (0..8).for_each(|_| _ = f.append(put(&[("a", &value)])));
    f.roll_and_commit();
    let job = f.log.begin_compaction(f.log.compaction_limits(0)).unwrap();
    let f = std::cell::RefCell::new(f);
    let pace = |_| {
        let mut f = f.borrow_mut();
        f.log.advance_start(offset(2)).unwrap();
        f.hardware.remove_files(|path| path.ends_with("00000000000000000000.log"));
        std::future::ready(Some(offset(2)))
    };
    let result = block_on(job.run(|rewritten| f.borrow_mut().log.swap_compacted(rewritten), pace));
    assert!(result.unwrap().is_whole);
    assert_eq!(kept(&f.borrow()).iter().map(|(offset, ..)| *offset).collect::<Vec<_>>(), [7]);
}

#[test]
fn aborted_records_replace_no_key_and_are_removed_before_their_markers() {
    let mut f = fixture(10_000);
    f.append(put(&[("a", "1"), ("b", "1")]));
    f.append(from(Some((7, 0, 0, true)), &[("a", "aborted")]));
    f.append(end_of(7, 0, false));
    f.append(from(Some((7, 1, 0, true)), &[("b", "committed")]));
    f.append(end_of(7, 1, true));
    f.roll_and_commit();
    f.compact(5_000).unwrap().unwrap();
    assert_eq!(kept(&f), [found(0, "a", "1"), found(4, "b", "committed")]);
    let markers = |f: &Fixture| f.all().iter().filter(|b| b.header().attributes.is_control()).count();
    assert_eq!(markers(&f), 2, "the marker of nothing waits for its time");
    assert_eq!(f.log.aborted_in(offset(0), offset(10)).len(), 1);
    f.append(put(&[("z", "")]));
    f.roll_and_commit();
    f.compact(6_001).unwrap().unwrap();
    assert_eq!(markers(&f), 1, "that of records that are left stays");
}

#[test]
fn an_aborted_transaction_is_listed_no_longer_than_its_marker_is_there() {
    let mut f = fixture(10_000);
    for n in 0..4 {
        f.append(from(Some((7, n, 0, true)), &[(&format!("k{n}"), "1")]));
        f.append(end_of(7, n, n > 0));
    }
    f.roll_and_commit();
    let snapshots = |f: &Fixture| -> Vec<std::path::PathBuf> {
        f.hardware.files().into_iter().filter(|path| path.extension().is_some_and(|e| e == "producers")).collect()
    };
    let disk = f.hardware.mount();
    let old: Vec<_> = snapshots(&f)
        .into_iter()
        .map(|path| (path.clone(), crate::disk::read_small_file(&*disk, &path, 1 << 20).unwrap().unwrap()))
        .collect();
    assert_eq!((f.log.aborted_in(Offset::ZERO, Offset::MAX).len(), old.len()), (1, 1));
    let committed = [found(2, "k1", "1"), found(4, "k2", "1"), found(6, "k3", "1")];
    let shown = |f: &Fixture| -> Vec<_> {
        let shown = shown_to_clients(f).into_iter().filter(|record| record.offset < offset(8));
        shown.map(|r| (r.offset.get(), text(&r.key), text(&r.value))).collect()
    };
    for now in [5_000, 6_001] {
        f.append(put(&[("z", "")]));
        f.roll_and_commit();
        f.compact(now).unwrap().unwrap();
        assert_eq!(shown(&f), committed);
    }
    assert_eq!(f.log.aborted_in(Offset::ZERO, Offset::MAX), [], "the marker is gone");
    assert!(snapshots(&f).iter().all(|path| *path > old[0].0), "what was written down before is outdated");
    // A crash can leave the log in this state.
    f.hardware.crash(Crash::Process);
    let disk = f.hardware.mount();
    snapshots(&f).iter().for_each(|path| disk.remove_file(path).unwrap());
    for (path, bytes) in &old {
        let file = disk.open(path, crate::disk::OpenMode::Create).unwrap();
        file.write_at(0, &[std::io::IoSlice::new(bytes)]).unwrap();
    }
    (f.log, f.report) = open(&f.hardware, &f.config, false);
    assert_eq!((f.log.aborted_in(Offset::ZERO, Offset::MAX), shown(&f)), (vec![], committed.to_vec()));
}

#[test]
fn a_corrupt_abort_marker_does_not_count_as_removed() {
    let mut f = fixture(10_000);
    f.append(from(Some((7, 0, 0, true)), &[("a", "aborted")]));
    f.append(end_of(7, 0, false));
    f.roll_and_commit();
    // The producer id is in the bytes 43 to 50 of a header.
    let producer_id = f.all()[0].bytes().len() as u64 + 50;
    f.hardware.flip_bit(&f.path(0, "log"), producer_id, 0).unwrap();
    f.restart_in_order();
    assert_eq!(f.log.aborted_in(Offset::ZERO, Offset::MAX).len(), 1);
}

#[test]
fn a_marker_stays_as_long_as_a_record_of_its_transaction() {
    let mut f = fixture(10_000);
    for n in 0..3_i16 {
        f.append(from(Some((7, n, 0, true)), &[(&format!("k{n}"), "1"), ("all", &n.to_string())]));
        f.append(end_of(7, n, n == 0));
    }
    f.roll_and_commit();
    let end = table(&f.all());
    for now in [5_000, 10_000, 15_000] {
        f.compact(now).unwrap().unwrap();
        f.append(put(&[("-", "")]));
        f.roll_and_commit();
        assert_eq!(table(&f.all()), end);
    }
    assert_eq!(f.states_by_reading_alone().first_unstable_offset(Offset::MAX), None);
}

#[test]
fn producer_states_survive_compaction_and_can_be_rebuilt_from_the_log() {
    let mut f = fixture(300);
    for n in 0..9 {
        f.append(from(Some((7, 3, n, false)), &[("k", &n.to_string())]));
        f.append(from(Some((8, n as i16, 0, true)), &[("l", &n.to_string())]));
        f.append(end_of(8, n as i16, n % 2 == 0));
    }
    f.append(put(&[("k", "-"), ("l", "-")]));
    f.roll_and_commit();
    let known = f.log.producer_states().producers_alone();
    for now in [5_000, 10_000, 20_000] {
        f.compact(now);
        f.append(put(&[("z", "")]));
        f.roll_and_commit();
        assert_eq!(f.log.producer_states().producers_alone(), known);
        assert_eq!(f.states_by_reading_alone().producers_alone(), known);
    }
    let snapshots: Vec<_> =
        f.hardware.files().into_iter().filter(|path| path.extension().is_some_and(|e| e == "producers")).collect();
    let disk = f.hardware.mount();
    snapshots.iter().for_each(|path| disk.remove_file(path).unwrap());
    f.reopen(Crash::Process);
    assert_eq!(f.log.producer_states().producers_alone(), known);
    // A batch that is sent again is still recognized (T29).
    let again = from(Some((7, 3, 8, false)), &[("k", "8")]);
    let check = f.log.check_producer(again.header()).unwrap();
    assert!(matches!(check, SequenceCheck::Duplicate(of) if of.base_offset == offset(24)), "{check:?}");
    assert!(f.log.first_unstable_offset(f.log.end_offset()).is_none());
}

#[test]
fn a_pass_with_little_memory_leaves_the_other_keys_to_the_next() {
    let mut f = fixture(300);
    for round in 0..3 {
        (0..8).for_each(|key| _ = f.append(put(&[(&format!("k{key}"), &round.to_string())])));
    }
    f.roll_and_commit();
    let end = table(&f.all());
    let mut passes = 0;
    while let Some(done) = f.compact_with(CompactionLimits { keys_max: 3, ..f.log.compaction_limits(0) }) {
        let done = done.unwrap();
        assert!(done.is_whole);
        assert_eq!(done.cleaned_to, f.log.cleaned_to());
        passes += 1;
        assert!(passes < 30);
    }
    assert!(passes > 4, "{passes}");
    assert_eq!(kept(&f).len(), 8);
    assert_eq!(table(&f.all()), end);
}

#[test]
fn a_read_planned_before_a_compaction_must_be_planned_again() {
    let mut f = fixture(200);
    (0..9).for_each(|n| _ = f.append(put(&[("k", &n.to_string())])));
    f.roll_and_commit();
    f.drop_cache();
    let plan = |f: &Fixture| match f.log.read(offset(1), Offset::MAX, 10_000, true).unwrap() {
        ReadPlan::File(read) => read,
        _ => panic!("not cold"),
    };
    let before = plan(&f);
    let search = f.log.offset_for_timestamp(ms(0), Offset::MAX);
    f.compact(0).unwrap().unwrap();
    assert!(matches!(block_on(before.run()), Err(ReadError::Gone)));
    assert!(matches!(block_on(search.run(crate::BatchLimit::None)), Err(ReadError::Gone)));
    let read = split(block_on(plan(&f).run()).unwrap()).unwrap();
    assert!(read[0].header().is_filler() && read[0].header().next_offset() > offset(1));
    let found = block_on(f.log.offset_for_timestamp(ms(0), Offset::MAX).run(crate::BatchLimit::None)).unwrap().unwrap();
    assert_eq!(found.offset, offset(8), "empty batches have no time");
}

#[test]
fn compaction_respects_the_minimum_and_the_maximum_lag() {
    let mut f = fixture(10_000);
    let config = CompactionConfig { lag_min_ms: 1_000, lag_max_ms: Some(50_000), ..f.config.compaction.unwrap() };
    f.log.update_config(LogConfig { compaction: Some(config), ..f.config.clone() });
    f.append(put(&[("k", "1"), ("k", "2")]));
    f.roll_and_commit();
    let need = |f: &Fixture, now| f.log.compaction_need(&f.log.compaction_limits(now));
    assert_eq!(need(&f, 1_100), None);
    let found = need(&f, 1_101).unwrap();
    assert_eq!((found.dirty_millionths(), found.clean_bytes, found.is_overdue), (1_000_000, 0, false));
    assert!(need(&f, 50_101).unwrap().is_overdue);
}

#[test]
fn a_tombstone_in_the_active_segment_of_a_large_quiet_log_takes_effect() {
    let mut f = fixture(100_000);
    (0..50).for_each(|n| _ = f.append(put(&[(&n.to_string(), "value")])));
    f.roll_and_commit();
    f.compact(0).unwrap().unwrap();
    f.append(put(&[("7", "-"), ("8", "last")]));
    // The log's owner rolls regularly, and compacts if a pass is overdue or half of the log is dirty.
    let mut passes = Vec::new();
    for now in (0..10_000).step_by(100) {
        f.log.roll_if_due(ms(now)).unwrap();
        f.commit();
        let need = f.log.compaction_need(&f.log.compaction_limits(now));
        if need.is_some_and(|need| need.is_overdue || need.dirty_millionths() >= 500_000) {
            f.compact(now).unwrap().unwrap();
            passes.push(now);
        }
    }
    f.drop_cache();
    assert_eq!((passes, kept(&f).len()), (vec![1_000, 2_000], 49));
}

#[test]
fn old_dirty_records_cause_passes_no_more_often_than_the_size_of_the_log_allows() {
    let mut f = fixture(10_000_000);
    f.append(put(&[("large", &"v".repeat(5_000_000))]));
    f.roll_and_commit();
    f.compact(100_000).unwrap().unwrap();
    f.append(put(&[("k", "-")]));
    f.roll_and_commit();
    let is_overdue = |now| f.log.compaction_need(&f.log.compaction_limits(now)).unwrap().is_overdue;
    assert_eq!((is_overdue(104_900), is_overdue(105_100)), (false, true));
}

#[test]
fn corruption_ends_a_compaction_pass_and_is_noted() {
    let mut f = fixture(300);
    (0..9).for_each(|n| _ = f.append(put(&[("k", &n.to_string())])));
    f.roll_and_commit();
    let good = f.all();
    f.hardware.flip_bit(&f.path(f.segments()[1], "log"), 80, 2).unwrap();
    assert!(matches!(f.compact(0), Some(Err(CompactionError::Corrupt(_)))));
    assert!(f.log.corruption().is_some() && f.compact(0).is_none());
    f.repair_all(&good);
    f.compact(0).unwrap().unwrap();
    assert_eq!(kept(&f), [found(8, "k", "8")]);
}

#[test]
fn a_follower_appends_only_the_missing_part_of_a_filler() {
    let mut f = fixture(10_000);
    f.append(put(&[("a", "1")]));
    f.append(put(&[("a", "2")]));
    let whole = Batch::from_bytes(filler(offset(0), offset(9), EPOCH)).unwrap();
    let mut more = put(&[("b", "1")]).into_bytes().to_vec();
    highwater_record::stamp(&mut more, offset(9), EPOCH);
    let more = Batch::from_bytes(more.into()).unwrap();
    let appended = f.log.append_follower(&[whole.clone(), more.clone()]).unwrap();
    assert_eq!((appended.base_offset, appended.end_offset), (offset(2), offset(10)));
    assert_eq!(f.offsets(), [0, 1, 2, 9]);
    // No other batch may overlap the log.
    assert!(matches!(f.log.append_follower(&[more]), Err(AppendError::OffsetGap { .. })));
    assert!(matches!(f.log.append_follower(&[whole]), Err(AppendError::OffsetGap { .. })));
    f.commit();
    f.reopen(Crash::PowerLosingAll);
    assert_eq!(f.offsets(), [0, 1, 2, 9]);
}

#[test]
fn an_empty_log_can_start_inside_a_batch_of_its_leader() {
    let mut leader = fixture(10_000);
    leader.append(put(&[("a", "1"), ("b", "2"), ("c", "3")]));
    leader.append(put(&[("d", "4")]));
    let batches = leader.all();
    let mut f = fixture(10_000);
    f.log.restart_at(offset(1), &[]).unwrap();
    f.log.append_follower(&batches).unwrap();
    assert_eq!(kept(&f), pairs(&batches)[1..]);
    assert!(matches!(f.log.append_follower(&batches), Err(AppendError::OffsetGap { .. })));
    f.commit();
    f.reopen(Crash::PowerLosingAll);
    assert_eq!(kept(&f), pairs(&batches)[1..]);
}

/// Returns a log that has transactions and tombstones, and several segments to be merged. Also returns its table and
/// its batches.
fn prepared(seed: u64) -> (Fixture, BTreeMap<Bytes, Bytes>, Vec<Batch>) {
    let mut f = seeded(250, seed);
    for n in 0..5 {
        f.append(put(&[("a", &n.to_string()), ("b", &n.to_string())]));
        f.append(from(Some((7, n as i16, 0, true)), &[("c", &n.to_string())]));
        f.append(end_of(7, n as i16, n % 2 == 0));
    }
    f.append(put(&[("b", "-"), ("d", "1")]));
    f.roll_and_commit();
    f.append(put(&[("e", "1")]));
    f.sync();
    // About three neighbouring segments become one.
    f.config.segment_bytes = 800;
    f.log.update_config(f.config.clone());
    let all = f.all();
    (f, table(&all), all)
}

/// Checks what must hold of a log, whether it was compacted, half compacted or not at all. `before` are its batches
/// before.
fn check(f: &Fixture, before: &[Batch]) {
    let now = f.all();
    let mut expected = now[0].header().base_offset;
    for batch in &now {
        assert_eq!(batch.header().base_offset, expected, "no offset is missing");
        expected = batch.header().next_offset();
        let known = f.log.epochs().epoch_at(batch.header().base_offset);
        assert!(known.is_none_or(|epoch| epoch == batch.header().leader_epoch));
    }
    assert_eq!(expected, f.log.end_offset());
    let was: BTreeMap<Offset, Record> = records(before).into_iter().map(|record| (record.offset, record)).collect();
    let is: BTreeSet<Offset> = records(&now).iter().map(|record| record.offset).collect();
    for record in records(&now) {
        assert_eq!(was.get(&record.offset), Some(&record), "a record that was there as it is");
    }
    assert_eq!(table(&now), table(before));
    // There is a reason for every record that is missing.
    let shown: BTreeMap<Offset, Record> = committed(before).into_iter().map(|r| (r.offset, r)).collect();
    let outcomes = outcomes(before);
    for batch in before.iter().filter(|batch| !batch.header().attributes.is_control()) {
        let aborted = outcomes.get(&batch.header().base_offset.get()) == Some(&false);
        let open =
            batch.header().attributes.is_transactional() && !outcomes.contains_key(&batch.header().base_offset.get());
        for record in records(std::slice::from_ref(batch)).iter().filter(|record| !is.contains(&record.offset)) {
            let replaced = shown.range(record.offset.next()..).any(|(_, later)| later.key == record.key);
            let is_tombstone = record.value.is_none();
            assert!(!open && (aborted || record.key.is_none() || replaced || is_tombstone), "{record:?} is missing");
        }
    }
    // Readers are told of aborted transactions of which records are left.
    let outcomes = self::outcomes(&now);
    for batch in now.iter().filter(|batch| batch.header().record_count > 0) {
        let base = batch.header().base_offset;
        if outcomes.get(&base.get()) == Some(&false) {
            let told = f.log.aborted_in(base, base.next());
            let has = |one: &crate::AbortedTransaction| {
                one.producer_id == batch.header().producer_id && one.first_offset <= base && one.last_offset >= base
            };
            assert!(told.iter().any(has), "aborted records at {base} are not told of");
        }
    }
    let stable_to = f.log.first_unstable_offset(Offset::MAX).unwrap_or(Offset::MAX);
    let stable = |batch: &&Batch| batch.header().next_offset() <= stable_to;
    let ended: BTreeSet<Offset> = records(&now.iter().filter(stable).cloned().collect::<Vec<_>>())
        .into_iter()
        .map(|record| record.offset)
        .collect();
    let expected: Vec<Record> = committed(&now).into_iter().filter(|record| ended.contains(&record.offset)).collect();
    assert_eq!(shown_to_clients(f), expected, "clients are shown what was committed, and nothing else");
    assert_eq!(f.log.corrupt_ranges(), []);
}

#[test]
fn a_crash_at_any_call_of_a_pass_leaves_the_old_segments_or_the_new_one() {
    for crash in [Crash::Process, Crash::Power, Crash::PowerLosingAll] {
        let mut calls = 0;
        loop {
            let (mut f, end, before) = prepared(calls);
            let known = f.log.producer_states().producers_alone();
            f.hardware.end_run_after(calls);
            let is_done = f.compact(5_000).is_some_and(|result| result.is_ok());
            f.reopen(crash);
            check(&f, &before);
            assert_eq!(f.log.producer_states().producers_alone(), known);
            assert_eq!(table(&f.all()), end);
            assert!(!f.hardware.files().iter().any(|path| path.to_string_lossy().contains(".compacted")));
            f.commit();
            f.compact(6_001);
            check(&f, &before);
            f.append(put(&[("z", "")]));
            f.reopen(crash);
            if is_done {
                break;
            }
            calls += 1;
        }
        assert!(calls > 60, "{calls}");
    }
}

#[test]
fn a_compaction_pass_on_a_full_disk_changes_nothing() {
    let (mut f, end, before) = prepared(3);
    f.hardware.set_capacity(f.hardware.used_bytes() + 100);
    let result = f.compact(5_000).unwrap();
    assert!(matches!(result, Err(CompactionError::Io(_))), "{result:?}");
    assert!(!f.hardware.files().iter().any(|path| path.to_string_lossy().contains(".compacted")));
    check(&f, &before);
    f.hardware.set_capacity(u64::MAX);
    f.compact(5_000).unwrap().unwrap();
    assert_eq!(table(&f.all()), end);
}

/// The old files of a swap are still there when the log is truncated, and gets new segments with the same names.
#[test]
fn a_truncation_first_removes_the_old_files_of_a_swap() {
    for crash in [Crash::Process, Crash::Power, Crash::PowerLosingAll] {
        for cut in 1..16 {
            let (mut f, ..) = prepared(cut as u64);
            let job = f.log.begin_compaction(f.log.compaction_limits(5_000)).unwrap();
            let log = &mut f.log;
            let mut swaps = 0;
            let result = block_on(job.run(
                |rewritten| {
                    swaps += 1;
                    let swapped = log.swap_compacted(rewritten)?;
                    log.truncate_to(offset(cut)).unwrap();
                    assert!(log.end_offset() <= offset(cut));
                    for n in 0..6 * i32::from(swaps == 1) {
                        let batch = put(&[("new", &n.to_string())]);
                        let epoch = LeaderEpoch::new(9);
                        log.append_leader(&[batch], epoch, TimestampType::CreateTime, ms(0)).unwrap();
                        log.roll().unwrap();
                    }
                    Ok(swapped)
                },
                |_| async { Some(Offset::ZERO) },
            ));
            f.log.finish_compaction(&result);
            assert!(swaps > 0);
            f.sync();
            let all = f.all();
            f.reopen(crash);
            assert_eq!(f.all(), all, "cut at {cut}");
            assert!(f.log.cleaned_to() <= offset(cut));
        }
    }
}

/// A transaction was committed, and its marker truncated, as after an unclean leader election. Then a power loss brings
/// the marker back.
#[test]
fn a_truncated_marker_that_is_back_after_a_power_loss_is_not_committed() {
    let mut f = seeded(350, 0);
    f.append(from(Some((2, 0, 0, true)), &[("a", "1")]));
    f.append(put(&[("b", "1")]));
    let marker = f.append(end_of(2, 0, false));
    f.roll_and_commit();
    f.append(put(&[("b", "2")]));
    f.commit();
    f.log.truncate_to(marker).unwrap();
    f.reopen(Crash::PowerLosingAll);
    assert!(f.log.end_offset() > marker);
    assert_eq!(f.log.checkpointed_hw(), marker);
    assert_eq!(f.log.first_unstable_offset(marker), Some(offset(0)));
}

#[derive(Debug, Clone)]
enum Op {
    Append {
        producer: u8,
        records: Vec<(u8, bool)>,
    },
    End {
        id: u8,
        commit: bool,
    },
    NewEpoch,
    Commit,
    Sync,
    Roll,
    Compact {
        keys_max: usize,
        wait: bool,
        all_in_sync: bool,
    },
    CompactAndCrash {
        calls: u64,
        crash: Crash,
    },
    /// Truncates a part that lies above the high watermark.
    Truncate(u8),
    TruncateCommitted(u8),
    AdvanceStart(u8),
    Reopen(Crash),
    RestartInOrder,
}

fn op() -> impl Strategy<Value = Op> {
    let crash = || prop_oneof![Just(Crash::Process), Just(Crash::Power), Just(Crash::PowerLosingAll)];
    prop_oneof![
        12 => (0..8_u8, prop::collection::vec((0..7_u8, any::<bool>()), 1..4))
            .prop_map(|(producer, records)| Op::Append { producer, records }),
        5 => (0..3_u8, any::<bool>()).prop_map(|(id, commit)| Op::End { id, commit }),
        1 => Just(Op::NewEpoch),
        4 => Just(Op::Commit),
        1 => Just(Op::Sync),
        1 => Just(Op::Roll),
        4 => (1..12_usize, any::<bool>(), any::<bool>())
            .prop_map(|(keys_max, wait, all_in_sync)| Op::Compact { keys_max, wait, all_in_sync }),
        2 => (0..120_u64, crash()).prop_map(|(calls, crash)| Op::CompactAndCrash { calls, crash }),
        1 => any::<u8>().prop_map(Op::Truncate),
        1 => any::<u8>().prop_map(Op::TruncateCommitted),
        1 => any::<u8>().prop_map(Op::AdvanceStart),
        1 => crash().prop_map(Op::Reopen),
        1 => Just(Op::RestartInOrder),
    ]
}

struct Run {
    f: Fixture,
    /// The batches as they were written, from the log's first segment on.
    before: Vec<Batch>,
    epoch: i32,
    now: i64,
    written: u32,
    /// Committed records were truncated, and perhaps not on the disk yet. A crash may bring them back.
    may_come_back: bool,
}

impl Run {
    fn append(&mut self, batch: Batch) {
        let at = self.f.append_at(batch, LeaderEpoch::new(self.epoch)).unwrap();
        let read = self.f.read_batches(at.get()).unwrap();
        self.before.push(read.last().unwrap().clone());
    }

    fn cut(&mut self) {
        let end = self.f.log.end_offset();
        self.before.retain(|batch| batch.header().base_offset < end && end > self.f.log.start_offset());
        assert!(self.before.last().is_none_or(|last| last.header().next_offset() == end), "at a batch that was");
    }

    fn apply(&mut self, op: &Op) {
        let start = self.f.log.start_offset().get();
        let end = self.f.log.end_offset().get();
        let committed = self.f.log.checkpointed_hw().get();
        match op {
            Op::Append { producer, records } => {
                self.written += 1;
                let value = self.written.to_string();
                let keys = ["a", "b", "c", "d", "e", "f", "-"];
                let pairs: Vec<_> = records
                    .iter()
                    .map(|(key, value_given)| {
                        (keys[usize::from(*key)], if *value_given { value.as_str() } else { "-" })
                    })
                    .collect();
                // Producers 0 to 2 are transactional, 3 and 4 idempotent. The others have no producer id.
                let numbered = (*producer < 5).then(|| {
                    let id = i64::from(*producer);
                    let known = self.f.log.producers().into_iter().find(|known| known.producer_id.get() == id);
                    let (epoch, next) =
                        known.map_or((0, 0), |known| (known.epoch.get(), known.last_sequence.get() + 1));
                    (id, epoch, next, *producer < 3)
                });
                self.append(from(numbered, &pairs));
            }
            Op::End { id, commit } => {
                let id = i64::from(*id);
                if let Some(open) = self.f.log.ongoing_transaction(ProducerId::new(id)) {
                    self.append(end_of(id, open.epoch.get(), *commit));
                }
            }
            Op::NewEpoch => {
                self.epoch += 1;
                self.f.log.begin_epoch(LeaderEpoch::new(self.epoch)).unwrap();
            }
            Op::Commit => {
                self.f.commit();
                self.may_come_back = false;
            }
            Op::Sync => drop(self.f.sync()),
            Op::Roll => self.f.log.roll().unwrap(),
            Op::Compact { keys_max, wait, all_in_sync } => {
                self.now += if *wait { 2_000 } else { 10 };
                let limits = CompactionLimits {
                    keys_max: *keys_max,
                    all_in_sync: *all_in_sync,
                    ..self.f.log.compaction_limits(self.now)
                };
                let known = self.f.log.producer_states().producers_alone();
                let cold = self.f.all();
                self.f.drop_cache();
                assert_eq!(pairs(&self.f.all()), pairs(&cold));
                if let Some(result) = self.f.compact_with(limits) {
                    assert!(result.unwrap().is_whole);
                }
                assert_eq!(self.f.log.producer_states().producers_alone(), known);
            }
            Op::CompactAndCrash { calls, crash } => {
                self.f.hardware.end_run_after(*calls);
                let _ = self.f.compact(self.now);
                self.reopen(*crash);
            }
            Op::Truncate(part) => {
                let to = committed + (end - committed) * i64::from(*part) / 256;
                self.f.log.truncate_to(offset(to)).unwrap();
                self.cut();
                // Every truncation comes with another leader.
                self.epoch += 1;
            }
            Op::TruncateCommitted(part) => {
                let to = start + (end - start) * i64::from(*part) / 256;
                self.f.log.truncate_to(offset(to)).unwrap();
                self.cut();
                // Every truncation comes with another leader.
                self.epoch += 1;
                // The truncation may have removed the newer value of a key whose older value is compacted away. So only
                // what is there now can be expected.
                self.before = self.f.all();
                self.may_come_back = true;
            }
            Op::AdvanceStart(part) => {
                let to = start + (committed - start) * i64::from(*part) / 512;
                self.f.log.advance_start(offset(to)).unwrap();
                // After this no crash brings back what lies before the start.
                self.f.commit();
                self.before = self.f.all();
            }
            Op::Reopen(crash) => self.reopen(*crash),
            Op::RestartInOrder => self.f.restart_in_order(),
        }
    }

    fn reopen(&mut self, crash: Crash) {
        let committed = self.f.log.checkpointed_hw();
        self.f.reopen(crash);
        assert_eq!(self.f.report.corruption, []);
        // Records that were truncated without a sync may be back.
        self.before.retain(|batch| batch.header().next_offset() <= committed);
        let tail = self.f.all().into_iter().filter(|batch| batch.header().next_offset() > committed);
        self.before.extend(tail);
        if std::mem::take(&mut self.may_come_back) {
            self.before = self.f.all();
        }
        self.cut();
        self.epoch = self.epoch.max(self.f.log.epochs().latest().map_or(0, LeaderEpoch::get));
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 300,
        max_shrink_iters: 4000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn readers_of_a_compacted_log_get_the_same_table_as_of_the_whole_log(
        ops in prop::collection::vec(op(), 1..80),
        seed in any::<u64>(),
    ) {
        let mut run = Run {
            f: seeded(350, seed),
            before: Vec::new(),
            epoch: 1,
            now: 10_000,
            written: 0,
            may_come_back: false,
        };
        for op in &ops {
            run.apply(op);
            if !run.before.is_empty() {
                check(&run.f, &run.before);
            }
        }
        let known = run.f.log.producer_states().producers_alone();
        run.reopen(Crash::Process);
        // Producers that wrote only before the log's start are known from a snapshot, if there is one.
        if !ops.iter().any(|op| matches!(op, Op::AdvanceStart(_))) {
            prop_assert_eq!(run.f.log.producer_states().producers_alone(), known.clone());
            prop_assert_eq!(run.f.states_by_reading_alone().producers_alone(), known);
        }
    }
}

#[test]
fn compaction_does_not_keep_old_records_from_expiring() {
    let mut f = seeded(1 << 20, 1);
    f.log.update_config(LogConfig { retention_ms: Some(10_000), segment_ms: 2_000, ..f.config.clone() });
    for now in (0..20_000).step_by(1_000) {
        let mut builder = BatchBuilder::new(Compression::None, None);
        let key = if now == 0 { "once" } else { "often" };
        builder.append(ms(now), Some(key.as_bytes()), Some(b"v"), &[]).unwrap();
        f.append(split(builder.build().unwrap()).unwrap().remove(0));
        f.roll_and_commit();
        f.compact(now).unwrap().unwrap();
        f.log.apply_retention(ms(now), f.log.end_offset()).unwrap();
    }
    assert!(pairs(&f.all()).iter().all(|(_, key, _)| key == "often"));
}

//! The bytes that a large log reads for a truncation and for a start.

use highwater_types::ProducerId;

use super::producers::{end_of, numbered};
use super::*;
use crate::{ProducerCutoff, ProducerGeneration, RecentProducers, SequenceCheck};

const KIB: u64 = 1 << 10;

/// Returns a committed log of `kib` KiB, in segments of `segment_kib`.
fn filled(kib: u64, segment_kib: u64) -> Fixture {
    let mut f = Fixture::with(|config| (config.segment_bytes, config.index_interval_bytes) = (segment_kib * KIB, 1024));
    f.append(numbered(1, 0, 0, 1, false));
    (0..kib as i64 / 2).for_each(|time| _ = f.append(batch(1, 2000, time)));
    f.commit();
    f
}

fn is_duplicate(f: &Fixture, batch: &Batch) -> bool {
    matches!(f.log.check_producer(batch.header()), Ok(SequenceCheck::Duplicate(_)))
}

#[test]
fn a_truncation_of_uncommitted_batches_reads_only_the_place_of_the_cut() {
    let mut f = filled(512, 4096);
    f.append(numbered(2, 0, 0, 1, true));
    (0..256).for_each(|time| _ = f.append(batch(1, 2000, time)));
    let (end, before) = (f.log.end_offset(), f.log.producer_states().clone());
    f.log.note_high_watermark(end);
    f.append(numbered(1, 0, 1, 1, false));
    f.log.append_marker(&end_of(2, 1, false), EPOCH, ms(0)).unwrap();
    f.append(numbered(3, 0, 0, 1, true));
    f.hardware.take_bytes_read();
    f.log.truncate_to(end).unwrap();
    assert!(f.hardware.take_bytes_read() < 16 * KIB);
    assert_eq!(*f.log.producer_states(), before);
}

#[test]
fn a_truncation_of_committed_batches_begins_at_the_snapshot_of_its_segment() {
    let mut f = filled(1000, 512);
    for sequence in 1..=4 {
        f.append(numbered(1, 0, sequence, 400, false));
        f.commit();
    }
    let (base, inside) = (*f.segments().last().unwrap(), f.log.end_offset().plus(-1200));
    assert!(base < inside.get());
    f.hardware.take_bytes_read();
    f.log.truncate_to(offset(base + 1)).unwrap();
    assert!(f.hardware.take_bytes_read() < 128 * KIB);
    assert!(is_duplicate(&f, &numbered(1, 0, 0, 1, false)));
}

#[test]
fn a_start_reads_no_more_of_a_long_log_than_of_a_short_one() {
    let starts: [fn(&mut Fixture); 3] =
        [|f| f.reopen(Crash::Process), |f| f.reopen(Crash::PowerLosingAll), Fixture::restart_in_order];
    for start in starts {
        let mut f = filled(8 * 512 + 400, 512);
        f.append(numbered(2, 0, 0, 1, false));
        f.sync();
        let (segments, end) = (f.segments(), f.log.end_offset());
        f.hardware.take_bytes_read();
        start(&mut f);
        let read = f.hardware.take_bytes_read();
        assert!(read < 32 * KIB, "{read}");
        assert_eq!((f.segments(), f.log.end_offset(), f.log.corruption()), (segments, end, None));
        assert!([1, 2].iter().all(|id| is_duplicate(&f, &numbered(*id, 0, 0, 1, false))));
    }
}

#[test]
fn each_start_after_a_crash_finds_a_sealed_segment_that_is_too_short() {
    let mut f = filled(400, 128);
    let file = f.hardware.mount().open(&f.path(0, "log"), crate::OpenMode::ReadWrite).unwrap();
    file.truncate(100 * KIB).unwrap();
    for _ in 0..2 {
        f.reopen(Crash::Process);
        assert_eq!(f.log.corruption().map(|range| range.end.get()), Some(f.segments()[1]));
    }
}

#[test]
fn producers_of_unknown_age_count_as_recent_and_are_forgotten_in_the_order_of_their_batches() {
    let mut f = Fixture::new();
    for id in [4, 3, 2, 1] {
        f.append(numbered(id, 0, 0, 1, false));
    }
    let generation = ProducerGeneration(7);
    f.log.begin_producer_generation(generation);
    f.log.forget_producers(ProducerCutoff { generation, per_mille: 700 });
    let left: Vec<_> = f.log.producers().iter().map(|known| known.producer_id).collect();
    assert_eq!(left, [1, 2].map(ProducerId::new));
}

#[test]
fn a_batch_that_this_replica_has_not_led_is_recent_only_if_its_timestamp_is() {
    let mut f = Fixture::new();
    for id in 1..=4 {
        f.log.begin_producer_generation(ProducerGeneration(id));
        f.append(numbered(id.into(), 0, 0, 1, false));
    }
    let written = f.log.producers()[0].last_timestamp;
    let count = |timestamp, leads_since: Option<u32>| {
        let recent = RecentProducers { generation: ProducerGeneration(2), timestamp };
        f.log.count_recent_producers(recent, leads_since.map(ProducerGeneration))
    };
    let later = highwater_types::TimestampMs::new(i64::MAX);
    assert_eq!([count(written, None), count(later, None), count(later, Some(3)), count(later, Some(1))], [3, 0, 1, 3]);
}

#[test]
fn producers_are_forgotten_by_their_last_batch_unless_they_have_an_open_transaction() {
    let mut f = Fixture::new();
    for (generation, batch) in [(1, (1, 0, false)), (1, (2, 0, false)), (1, (3, 0, true)), (2, (1, 1, false))] {
        let (id, sequence, is_transactional) = batch;
        f.log.begin_producer_generation(ProducerGeneration(generation));
        f.append(numbered(id, 0, sequence, 1, is_transactional));
    }
    let mut counts = std::collections::BTreeMap::new();
    f.log.count_producers(&mut counts);
    assert_eq!(counts, [(ProducerGeneration(1), 1), (ProducerGeneration(2), 1)].into());
    f.log.forget_producers(ProducerCutoff { generation: ProducerGeneration(2), per_mille: 0 });
    let left: Vec<_> = f.log.producers().iter().map(|known| known.producer_id).collect();
    assert_eq!(left, [1, 3].map(ProducerId::new));
}

#[test]
fn the_indexes_of_a_long_segment_stay_small_and_find_every_record() {
    let starts: [fn(&mut Fixture); 3] = [|_| {}, |f| f.reopen(Crash::Power), Fixture::restart_in_order];
    let mut f = Fixture::with(|config| config.index_interval_bytes = 100);
    for (round, start) in (0..).zip(starts) {
        for time in round * 1500..(round + 1) * 1500 {
            f.append(batch(1, 100, time));
            if time % 400 == 0 {
                f.commit();
            }
        }
        f.commit();
        f.hardware.take_bytes_read();
        start(&mut f);
        assert!(f.hardware.take_bytes_read() < 64 * KIB);
        let index = &f.log.segments.active().index;
        assert!((512..=1024).contains(&index.offsets.len()) && index.times.len() == index.offsets.len());
        let gaps: Vec<u64> =
            index.offsets.entries().windows(2).map(|it| (it[1].position - it[0].position).into()).collect();
        assert!(gaps.iter().all(|gap| *gap < f.log.size_bytes() / 200));
        assert!(gaps.iter().rev().take(250).all(|gap| *gap < 400));
        f.drop_cache();
        for at in (0..f.log.end_offset().get()).step_by(97) {
            let batches = split(f.read_limited(at, Offset::MAX, 1, true).unwrap()).unwrap();
            let found = block_on(f.log.offset_for_timestamp(ms(at), Offset::MAX).run(crate::BatchLimit::None))
                .unwrap()
                .unwrap();
            assert_eq!((batches[0].header().base_offset, found.offset), (offset(at), offset(at)));
        }
    }
}

#[test]
fn a_stop_and_a_start_do_not_rewrite_unchanged_indexes() {
    for start in [|f: &mut Fixture| f.reopen(Crash::Process), Fixture::restart_in_order] {
        let mut f = filled(512, 4096);
        start(&mut f);
        f.hardware.fail_writes(Some("index"));
        f.restart_in_order();
    }
}

#[test]
fn very_many_segments_are_removed_by_several_syncs() {
    let mut f = Fixture::with(|config| config.segment_bytes = 400);
    f.fill(601);
    f.commit();
    f.log.advance_start(offset(1200)).unwrap();
    let mut left = Vec::new();
    while f.log.has_unsynced_start() {
        f.sync();
        left.push(f.segments().len());
    }
    left.retain(|segments| *segments < 601);
    assert_eq!(left, [345, 89, 1]);
}

use super::*;
use crate::DeletionReason;

#[test]
fn retention_by_size_removes_the_oldest_segments_down_to_the_limit() {
    let mut f = Fixture::small();
    f.fill(15);
    f.commit();
    assert_eq!(f.segments(), [0, 6, 12, 18, 24]);
    f.log.config.retention_bytes = Some(1600);
    let deleted = f.log.apply_retention(ms(0), offset(30)).unwrap();
    assert_eq!(deleted.iter().map(|segment| segment.base_offset.get()).collect::<Vec<_>>(), [0, 6, 12]);
    assert!(deleted.iter().all(|segment| segment.reason == DeletionReason::Size));
    assert_eq!(f.log.start_offset(), offset(18));
    assert!(f.log.size_bytes() >= 1600);
    assert!(f.read(17).is_err());
}

#[test]
fn files_are_removed_only_after_the_start_offset_is_durable() {
    let mut f = Fixture::small();
    f.fill(15);
    f.commit();
    f.log.advance_start(offset(13)).unwrap();
    assert_eq!(f.segments().len(), 5, "not yet");
    f.sync();
    assert_eq!(f.segments(), [12, 18, 24]);
    f.reopen(Crash::PowerLosingAll);
    assert_eq!((f.log.start_offset(), f.log.corruption()), (offset(13), None));
    assert_eq!(f.offsets()[0], 12, "the batch that holds it");
}

#[test]
fn retention_by_age_includes_the_active_segment_but_stays_below_the_high_watermark() {
    let mut f = Fixture::small();
    f.fill(9);
    f.commit();
    f.log.config.retention_ms = Some(10_000);
    // The newest records are at 2, 5 and 8 seconds.
    assert!(f.log.apply_retention(ms(12_000), offset(18)).unwrap().is_empty());
    let deleted = f.log.apply_retention(ms(12_002), offset(18)).unwrap();
    assert_eq!((deleted.len(), deleted[0].reason), (1, DeletionReason::Age));
    assert_eq!(f.log.apply_retention(ms(99_000), offset(13)).unwrap().len(), 1, "up to the high watermark");
    assert_eq!(f.log.apply_retention(ms(99_000), offset(18)).unwrap().len(), 1);
    assert_eq!((f.log.start_offset(), f.log.size_bytes()), (offset(18), 0));
    f.sync();
    assert_eq!(f.append(batch(1, 1, 0)), offset(18));
    f.commit();
    f.reopen(Crash::PowerLosingAll);
    assert_eq!(f.offsets(), [18]);
}

/// The records are written 1 hour after 1970. The producer states that time correctly, not at all, as a time before
/// 1970, or in microseconds.
#[test]
fn records_whose_time_is_missing_or_still_to_come_are_as_old_as_their_file() {
    const HOUR: i64 = 3_600_000;
    for time in [HOUR, -1, -150_000_000_000, HOUR * 1000] {
        let mut f = Fixture::small();
        f.hardware.set_time(ms(HOUR));
        f.log.config.retention_ms = Some(10_000);
        (0..9).for_each(|_| _ = f.append(batch(1, 200, time)));
        // A record with an odd timestamp in the first segment must not keep the segments behind it.
        (0..9).for_each(|_| _ = f.append(batch(1, 200, HOUR)));
        f.commit();
        assert!(f.log.apply_retention(ms(HOUR + 9_000), offset(18)).unwrap().is_empty(), "{time}");
        f.hardware.set_time(ms(HOUR + 20_000));
        let deleted = f.log.apply_retention(ms(HOUR + 20_000), offset(18)).unwrap();
        assert_eq!((f.log.start_offset(), deleted[0].reason), (offset(18), DeletionReason::Age), "{time}");
    }
}

const DAY: i64 = 24 * 3_600_000;

impl Fixture {
    fn keeping_a_week() -> Self {
        Self::with(|config| config.retention_ms = Some(7 * DAY as u64))
    }

    /// Appends a record that is dated day 1. It has arrived on day `arrival`, and the machine's clock shows `own`.
    fn append_old(&mut self, arrival: i64, own: i64) {
        self.hardware.set_time(ms(own * DAY));
        let from = self.append(batch(1, 10, DAY));
        self.log.note_arrival(from, Some(ms(arrival * DAY)), ms(own * DAY));
    }

    /// Applies retention at noon of a day, and returns the log's start.
    fn start_on_day(&mut self, day: i64) -> i64 {
        let now = ms(day * DAY + DAY / 2);
        self.log.review_arrivals(now);
        self.log.apply_retention(now, self.log.end_offset()).unwrap();
        self.log.start_offset().get()
    }
}

/// The machine's clock is right, is slow, or shows the later day on which the replica has copied the record.
#[test]
fn retention_counts_from_the_arrival_of_an_old_record() {
    for (own, restarts) in [40, 10, 45].into_iter().flat_map(|own| [(own, false), (own, true)]) {
        let mut f = Fixture::keeping_a_week();
        f.append_old(40, own);
        f.commit();
        if restarts {
            f.restart_in_order();
        }
        assert_eq!([46, 47].map(|day| f.start_on_day(day)), [0, 1], "written on day {own}");
    }
}

#[test]
fn an_arrival_that_is_unknown_or_in_the_future_counts_from_the_next_review() {
    let cases: [fn(&mut Fixture); 3] = [
        |f| f.append_old(9_000, 40),
        |f| {
            f.append_old(10, 10);
            f.log.note_arrival(offset(0), None, ms(10 * DAY));
        },
        |f| {
            f.append_old(10, 10);
            f.reopen(Crash::Process);
        },
    ];
    for (case, append) in cases.into_iter().enumerate() {
        let mut f = Fixture::keeping_a_week();
        append(&mut f);
        f.commit();
        assert_eq!([40, 47, 48].map(|day| f.start_on_day(day)), [0, 0, 1], "case {case}");
    }
}

#[test]
fn neither_a_restart_nor_a_fast_clock_begins_segment_ms_again() {
    let mut f = Fixture::keeping_a_week();
    f.append_old(1, 1);
    f.commit();
    f.log.flush_and_close(f.log.end_offset()).unwrap();
    let options = LogOpenOptions { clean: true, ..Default::default() };
    let partition = TopicPartition::new(TopicId::from_u128(7), PartitionId::new(3));
    f.hardware.crash(Crash::PowerLosingAll);
    (f.log, _) =
        Log::open(f.hardware.mount(), Path::new(DIR), partition, f.config.clone(), options, ms(6 * DAY)).unwrap();
    assert_eq!([7, 8].map(|day| f.log.roll_if_due(ms(day * DAY)).unwrap()), [false, true]);

    f.log.append_leader(&[batch(1, 10, 8 * DAY)], EPOCH, TimestampType::CreateTime, ms(38 * DAY)).unwrap();
    f.log.review_arrivals(ms(8 * DAY));
    assert_eq!([14, 15].map(|day| f.log.roll_if_due(ms(day * DAY)).unwrap()), [false, true]);
}

#[test]
fn a_truncation_keeps_the_arrival() {
    let mut f = Fixture::keeping_a_week();
    (0..2).for_each(|_| f.append_old(40, 10));
    f.log.truncate_to(offset(1)).unwrap();
    f.commit();
    f.restart_in_order();
    assert_eq!([46, 47].map(|day| f.start_on_day(day)), [0, 1]);
}

#[test]
fn delete_records_never_moves_the_start_back_or_beyond_the_end() {
    let mut f = Fixture::small();
    f.fill(9);
    f.log.advance_start(offset(4)).unwrap();
    f.log.advance_start(offset(2)).unwrap();
    assert_eq!(f.log.start_offset(), offset(4));
    assert!(f.log.advance_start(offset(19)).is_err());
    f.log.advance_start(offset(18)).unwrap();
    f.commit();
    assert_eq!((f.log.size_bytes(), f.segments()), (0, vec![18]));
    assert_eq!(f.log.epochs().entries(), [(EPOCH, offset(18))]);
    f.restart_in_order();
    assert_eq!((f.log.start_offset(), f.log.end_offset()), (offset(18), offset(18)));
}

#[test]
fn an_emptied_log_keeps_its_latest_leader_epoch_through_restarts() {
    let mut f = Fixture::small();
    f.fill(9);
    f.log.advance_start(offset(18)).unwrap();
    f.commit();
    for epoch in [EPOCH, EPOCH.next()] {
        f.log.begin_epoch(epoch).unwrap();
        f.restart_in_order();
        f.reopen(Crash::Power);
        assert_eq!(f.log.epochs().entries(), [(epoch, offset(18))]);
    }
}

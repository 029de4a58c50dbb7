//! Tests what a follower fetches, and how it handles responses. Broker 2 follows broker 1 in leader epoch 5.

use highwater_record::EpochHistory;
use highwater_types::{BrokerEpoch, ErrorCode, LeaderEpoch, Offset};

use super::leader::{b, e, history, o, view};
use crate::FollowerEffect::{AdoptHighWatermark, AdvanceStart, Append, RestartAt, TruncateTo};
use crate::*;

pub(super) fn log(start: i64, end: i64) -> LogOffsets {
    LogOffsets::new(o(start), o(end), o(end))
}
fn follower(log: LogOffsets, high_watermark: i64) -> Follower {
    Follower::new(b(2), &view(&[1, 2], 7), log, o(high_watermark))
}
fn after_unclean_election(epoch: i32, log: LogOffsets, high_watermark: i64) -> Follower {
    Follower::new(b(2), &PartitionView { unclean_epoch: Some(e(epoch)), ..view(&[1], 7) }, log, o(high_watermark))
}
pub(super) fn position(end: i64, last_epoch: i32) -> FetchPosition {
    FetchPosition { leader_epoch: e(5), fetch_offset: o(end), last_fetched_epoch: e(last_epoch) }
}
pub(super) fn reply(high_watermark: i64) -> LeaderResponse {
    LeaderResponse {
        position: position(50, 3),
        high_watermark: o(high_watermark),
        log_start_offset: Offset::ZERO,
        diverging: None,
        records: None,
    }
}
/// The response to a fetch of a log that ends at 120, in epoch 4.
fn diverging(epoch: i32, end: i64) -> LeaderResponse {
    LeaderResponse {
        position: position(120, 4),
        diverging: Some(EpochEnd { epoch: e(epoch), end: o(end) }),
        ..reply(100)
    }
}
fn error(code: ErrorCode, valid_offsets: Option<(Offset, Offset)>) -> LeaderError {
    LeaderError { position: position(50, 3), code, valid_offsets }
}

#[test]
fn a_fetch_states_where_the_log_ends_and_how_much_of_it_is_on_disk() {
    let ends = LogOffsets::new(o(10), o(100), o(90));
    let entry = follower(ends, 50).fetch(BrokerEpoch::new(12), ends, &history(&[(3, 0), (4, 60)]));
    assert_eq!(
        entry,
        FollowerFetch {
            disk_full: false,
            follower: b(2),
            broker_epoch: BrokerEpoch::new(12),
            leader_epoch: e(5),
            fetch_offset: o(100),
            durable_offset: o(90),
            last_fetched_epoch: e(4),
            log_start_offset: o(10),
        }
    );
}

#[test]
fn the_last_epoch_is_that_of_the_last_record_even_if_the_replica_led_later_without_writing() {
    // This broker led in epoch 4, from offset 100 on, and wrote nothing.
    let epochs = history(&[(3, 0), (4, 100)]);
    let ends = log(0, 100);
    assert_eq!(follower(ends, 0).fetch(BrokerEpoch::new(12), ends, &epochs).last_fetched_epoch, e(3));
    let empty = log(100, 100);
    assert_eq!(last_epoch(&epochs, empty), LeaderEpoch::NONE);
    assert_eq!(last_epoch(&EpochHistory::new(), log(0, 0)), LeaderEpoch::NONE);
}

#[test]
fn records_are_appended_before_the_high_watermark_is_adopted() {
    let mut follower = follower(log(0, 50), 40);
    let response = LeaderResponse { records: Some((o(50), o(70))), log_start_offset: o(5), ..reply(90) };
    let effects = follower.on_response(&response, log(0, 50), &history(&[(3, 0)]));
    assert_eq!(effects, [Append, AdvanceStart(o(5)), AdoptHighWatermark(o(70))], "and never beyond the own log end");
    assert_eq!(follower.high_watermark(), o(70));
}

#[test]
fn a_log_is_truncated_by_epoch_and_the_high_watermark_of_the_same_response_is_ignored() {
    // The high watermark of the follower, 40, is far below the truncation point: records from 40 to 80 may be the
    // leader's. The leader's high watermark, 100, is not adopted: only the next fetch shows whether the log still
    // diverges.
    let mut follower = follower(log(0, 120), 40);
    let response = LeaderResponse { log_start_offset: o(5), ..diverging(3, 80) };
    let effects = follower.on_response(&response, log(0, 120), &history(&[(3, 0), (4, 100)]));
    assert_eq!(effects, [TruncateTo(o(80))]);
    assert_eq!(follower.high_watermark(), o(40));
}

#[test]
fn a_log_is_cut_to_the_smaller_of_the_ends_that_the_epoch_has_in_both_logs() {
    let own = history(&[(1, 0), (3, 60), (4, 100)]);
    let cut = |response: LeaderResponse| follower(log(0, 120), 0).on_response(&response, log(0, 120), &own)[0];
    assert_eq!(cut(diverging(3, 110)), TruncateTo(o(100)), "the own end is first");
    assert_eq!(cut(diverging(3, 90)), TruncateTo(o(90)), "the leader's end is first");
    assert_eq!(cut(diverging(2, 90)), TruncateTo(o(60)), "epoch 2 is not known here: what is older, and ask again");
}

#[test]
fn after_two_fast_failovers_two_truncations_make_the_logs_agree() {
    // The leader's log has epochs 0, 3 and 5. The follower has led in epochs 1 and 4.
    let leader_epochs = history(&[(0, 0), (3, 10), (5, 30)]);
    let leader_ends = log(0, 40);
    let mut own = history(&[(0, 0), (1, 10), (4, 20)]);
    let mut ends = log(0, 50);
    let mut follower = follower(ends, 5);
    for _ in 0..5 {
        let entry = follower.fetch(BrokerEpoch::new(12), ends, &own);
        let Some(found) = crate::fetch::find_divergence(&entry, &leader_epochs, leader_ends).unwrap() else { break };
        let response = LeaderResponse { position: FetchPosition::from(&entry), diverging: Some(found), ..reply(0) };
        let effects = follower.on_response(&response, ends, &own);
        let [TruncateTo(offset)] = effects[..] else { panic!("{effects:?}") };
        own.truncate_from(offset); // T3
        ends.end = offset;
    }
    assert_eq!(ends.end, o(10));
    assert_eq!(own, history(&[(0, 0)]));
}

#[test]
fn truncating_a_log_also_removes_its_later_epochs() {
    let mut epochs = history(&[(1, 0), (3, 60), (4, 100)]);
    epochs.truncate_from(o(100));
    assert_eq!(last_epoch(&epochs, log(0, 100)), e(3));
}

#[test]
fn a_full_truncation_moves_log_start_and_high_watermark_together() {
    let mut follower = follower(log(0, 50), 40);
    let reaction =
        follower.on_error(&error(ErrorCode::OffsetOutOfRange, Some((o(500), o(900)))), log(0, 50), &history(&[(3, 0)]));
    assert_eq!(reaction, FollowerReaction::RestartAt(o(500)));
    assert_eq!(follower.high_watermark(), o(500));
}

#[test]
fn a_log_with_nothing_in_common_restarts_at_the_start_of_the_leaders_log() {
    let mut follower = after_unclean_election(5, log(70, 120), 100);
    let response = LeaderResponse { log_start_offset: o(30), ..diverging(1, 60) };
    let effects = follower.on_response(&response, log(70, 120), &history(&[(4, 70)]));
    assert_eq!(effects[0], RestartAt(o(30)));
    assert_eq!(follower.high_watermark(), o(30));
}

#[test]
fn a_log_that_starts_where_it_diverges_is_emptied_but_does_not_go_back_to_an_older_start() {
    // The follower has deleted everything that was committed, up to 70. The leader has not, and has no record of epoch
    // 4.
    let mut follower = follower(log(70, 120), 70);
    let response = LeaderResponse { log_start_offset: o(30), ..diverging(1, 70) };
    assert_eq!(follower.on_response(&response, log(70, 120), &history(&[(4, 70)])), [TruncateTo(o(70))]);
    assert_eq!(follower.high_watermark(), o(70));
}

#[test]
fn a_truncation_below_the_high_watermark_lowers_it() {
    let mut follower = after_unclean_election(5, log(0, 120), 110);
    let response = LeaderResponse { high_watermark: o(70), ..diverging(3, 80) };
    let effects = follower.on_response(&response, log(0, 120), &history(&[(3, 0), (4, 100)]));
    assert_eq!(effects, [TruncateTo(o(80))]);
    assert_eq!(follower.high_watermark(), o(80));
}

#[test]
fn truncating_records_that_were_committed_since_the_last_unclean_election_is_a_violation() {
    for mut follower in [follower(log(0, 120), 101), after_unclean_election(4, log(0, 120), 101)] {
        assert_eq!(follower.on_response(&diverging(3, 100), log(0, 120), &history(&[(3, 0), (4, 100)])), []);
        assert_eq!(follower.high_watermark(), o(101));
        let violation = follower.violation().unwrap().to_string();
        assert!(violation.contains("committed offsets 100 to 100"), "{violation}");
    }
}

#[test]
fn restarting_a_log_below_its_high_watermark_is_a_violation() {
    for (start, reaction) in [(39, FollowerReaction::RetryLater), (40, FollowerReaction::RestartAt(o(40)))] {
        let mut follower = follower(log(0, 50), 40);
        let out_of_range = error(ErrorCode::OffsetOutOfRange, Some((o(start), o(start))));
        assert_eq!(follower.on_error(&out_of_range, log(0, 50), &history(&[(3, 0)])), reaction);
        assert_eq!((follower.violation().is_some(), follower.high_watermark()), (start < 40, o(40)));
    }
}

#[test]
fn a_response_from_another_leader_epoch_changes_nothing() {
    let mut follower = follower(log(0, 50), 40);
    let response = LeaderResponse {
        position: FetchPosition { leader_epoch: e(4), ..position(50, 3) },
        records: Some((o(50), o(70))),
        ..reply(90)
    };
    assert_eq!(follower.on_response(&response, log(0, 50), &history(&[(3, 0)])), []);
}

#[test]
fn records_that_do_not_continue_the_log_are_ignored() {
    let mut follower = follower(log(0, 50), 40);
    let response = LeaderResponse { records: Some((o(60), o(70))), ..reply(45) };
    let effects = follower.on_response(&response, log(0, 50), &history(&[(3, 0)]));
    assert_eq!(effects, [AdoptHighWatermark(o(45))]);
}

#[test]
fn a_response_without_records_still_moves_the_high_watermark() {
    let mut follower = follower(log(0, 50), 40);
    assert_eq!(follower.on_response(&reply(44), log(0, 50), &history(&[(3, 0)])), [AdoptHighWatermark(o(44))]);
    assert_eq!(follower.on_response(&reply(44), log(0, 50), &history(&[(3, 0)])), []);
}

#[test]
fn only_a_member_of_the_isr_serves_reads_and_only_below_the_high_watermark_it_knows() {
    let mut follower = follower(log(0, 50), 40);
    assert_eq!(follower.readable_below(), Some(o(40)));
    follower.on_view(&view(&[1], 8));
    assert_eq!(follower.readable_below(), None);
    // T13: an older decision does not put it back into the ISR.
    follower.on_view(&view(&[1, 2], 7));
    assert_eq!(follower.readable_below(), None);
}

#[test]
fn every_error_code_has_a_reaction() {
    use FollowerReaction::{NewSession, RetryLater, WaitForMetadata};
    for &code in ErrorCode::ALL {
        let expected = match code {
            ErrorCode::NotLeader
            | ErrorCode::LeaderNotAvailable
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::UnknownTopicId
            | ErrorCode::UnknownPartition => WaitForMetadata,
            ErrorCode::StaleBrokerEpoch | ErrorCode::FetchSessionStale => NewSession,
            // An `OffsetOutOfRange` without the leader's range deletes nothing.
            _ => RetryLater,
        };
        assert_eq!(
            follower(log(0, 50), 40).on_error(&error(code, None), log(0, 50), &history(&[(3, 0)])),
            expected,
            "{code:?}"
        );
    }
}

#[test]
fn a_late_response_does_not_truncate_records_that_were_acknowledged_since() {
    // The response to a fetch at 120 in epoch 4 arrives twice. After the first time the log was truncated to 80, and
    // has grown with the leader's records since: to 120, where it had ended before, or to 130.
    for end in [120, 130] {
        let now = log(0, end);
        let mut follower = follower(now, 80);
        assert_eq!(follower.on_response(&diverging(3, 80), now, &history(&[(3, 0), (5, 80)])), []);
        let late = LeaderError { position: position(120, 4), ..error(ErrorCode::OffsetOutOfRange, Some((o(0), o(0)))) };
        let reaction = follower.on_error(&late, now, &history(&[(3, 0), (5, 80)]));
        assert_eq!(reaction, FollowerReaction::RetryLater);
        assert_eq!(follower.high_watermark(), o(80));
    }
}

#[test]
fn an_error_from_another_leader_epoch_deletes_nothing() {
    let mut follower = follower(log(0, 50), 40);
    let position = FetchPosition { leader_epoch: e(4), ..position(50, 3) };
    let late = LeaderError { position, ..error(ErrorCode::OffsetOutOfRange, Some((o(0), o(0)))) };
    assert_eq!(follower.on_error(&late, log(0, 50), &history(&[(3, 0)])), FollowerReaction::RetryLater);
}

/// At the leader, compaction has merged offsets 30 to 59 into one empty batch. It responds to a fetch from 50 with this
/// batch.
#[test]
fn records_that_begin_before_the_end_of_the_log_are_appended_only_in_response_to_the_latest_fetch() {
    let ends = log(0, 50);
    let epochs = history(&[(3, 0)]);
    let merged = LeaderResponse { records: Some((o(30), o(60))), ..reply(60) };
    assert_eq!(follower(ends, 50).on_response(&merged, ends, &epochs), [Append, AdoptHighWatermark(o(60))]);
    let older = LeaderResponse { position: position(30, 3), ..merged };
    assert_eq!(follower(ends, 50).on_response(&older, ends, &epochs), []);
    let known = LeaderResponse { records: Some((o(30), o(50))), ..reply(50) };
    assert_eq!(follower(ends, 50).on_response(&known, ends, &epochs), []);
}

#[test]
fn a_follower_knows_which_committed_offsets_it_has_yet_to_receive() {
    let mut follower = follower(log(0, 50), 40);
    assert!(!follower.is_yet_to_come(o(51)));
    let effects = follower.on_response(&reply(60), log(0, 50), &history(&[(3, 0)]));
    assert_eq!((effects, follower.readable_below()), (vec![AdoptHighWatermark(o(50))], Some(o(50))));
    assert_eq!((follower.is_yet_to_come(o(60)), follower.is_yet_to_come(o(61))), (true, false));
}

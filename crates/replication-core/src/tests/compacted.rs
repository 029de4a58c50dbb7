//! When a follower of a compacted topic copies the whole log again. Its log has offsets 10 to 49.

use highwater_record::EpochHistory;

use super::follower::{log, position, reply};
use super::leader::{b, e, history, o, view};
use crate::FollowerEffect::{AdoptHighWatermark, Append, TruncateTo};
use crate::*;

fn follower(view: &PartitionView) -> Follower {
    Follower::new(b(2), view, log(10, 50), o(50))
}

/// The response with offsets 50 to 69.
fn next_records(high_watermark: i64) -> LeaderResponse {
    LeaderResponse { records: Some((o(50), o(70))), ..reply(high_watermark) }
}

fn respond(follower: &mut Follower, response: &LeaderResponse, lacks_records: bool) -> Vec<FollowerEffect> {
    follower.on_compacted_response(response, lacks_records, log(10, 50), &history(&[(3, 10)]))
}

#[test]
fn a_log_begins_again_once_if_the_leader_has_compacted_past_its_end() {
    let mut follower = follower(&view(&[1, 3], 7));
    assert_eq!(respond(&mut follower, &next_records(90), true), [TruncateTo(o(10))]);
    assert_eq!((follower.high_watermark(), follower.violation()), (o(10), None));

    let first = LeaderResponse { position: position(10, -1), records: Some((o(10), o(50))), ..reply(90) };
    let effects = follower.on_compacted_response(&first, true, log(10, 10), &EpochHistory::new());
    assert_eq!(effects, [Append, AdoptHighWatermark(o(50))]);
    assert_eq!(respond(&mut follower, &next_records(90), true), [Append, AdoptHighWatermark(o(70))]);
}

#[test]
fn a_log_is_continued_unless_a_committed_record_after_its_end_was_removed() {
    let outside = view(&[1], 7);
    assert_eq!(respond(&mut follower(&outside), &next_records(90), false), [Append, AdoptHighWatermark(o(70))]);
    assert_eq!(respond(&mut follower(&outside), &next_records(50), true), [Append]);
}

#[test]
fn a_log_that_has_been_eligible_in_this_leader_epoch_is_continued() {
    for eligible in [view(&[1, 2], 7), PartitionView { elr: vec![b(2)], ..view(&[1], 7) }] {
        let mut follower = follower(&eligible);
        assert_eq!(respond(&mut follower, &reply(50), false), []);
        follower.on_view(&view(&[1, 3], 8));
        assert_eq!(respond(&mut follower, &next_records(90), true), [Append, AdoptHighWatermark(o(70))]);
    }
}

#[test]
fn a_copy_outlasts_a_leader_epoch_only_if_its_leader_has_led_without_a_break() {
    let now = view(&[1], 7);
    let epoch_before = |epochs: i32| e(now.leader_epoch.get() - epochs);
    let cases =
        [(1, 1, log(10, 10), false), (1, 1, log(10, 20), true), (3, 1, log(10, 10), true), (1, 2, log(10, 10), true)];
    for (leader, epochs, began_with, needs_new_log) in cases {
        let before = PartitionView { leader: Some(b(leader)), leader_epoch: epoch_before(epochs), ..now.clone() };
        let mut follower = follower(&now).after(Some(&Follower::new(b(2), &before, began_with, o(10))));
        respond(&mut follower, &next_records(90), true);
        assert_eq!(follower.needs_new_log(), needs_new_log, "{before:?} {began_with:?}");
    }
}

#[test]
fn a_log_that_has_to_begin_again_is_kept_without_two_other_copies() {
    for view in [view(&[1], 7), PartitionView { unusable: vec![b(1), b(3)], ..view(&[1, 3], 7) }] {
        let mut follower = follower(&view);
        assert_eq!(respond(&mut follower, &next_records(90), true), []);
        assert!(follower.needs_new_log());
    }
}

#[test]
fn a_late_response_does_not_empty_a_compacted_log() {
    let of_earlier_leader = FetchPosition { leader_epoch: e(4), ..position(50, 3) };
    for (position, first) in [(of_earlier_leader, 50), (position(30, 3), 30)] {
        let late = LeaderResponse { position, records: Some((o(first), o(70))), ..reply(90) };
        assert_eq!(respond(&mut follower(&view(&[1, 3], 7)), &late, true), []);
    }
}

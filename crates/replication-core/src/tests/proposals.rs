//! Which replicas leave and join the ISR, and how proposals count until they are decided.

use std::time::Duration;

use highwater_types::{BrokerEpoch, Durability, ErrorCode, PartitionEpoch};

use super::leader::{LAG, TestLeader, alive, b, config, e, high_watermark, inherited, ms, no_effects, o, view};
use crate::*;

/// Returns the members of a proposal, as (broker, broker epoch).
fn members(effects: &Effects) -> Vec<(u32, i64)> {
    let proposal = effects.propose_isr.as_ref().expect("a proposal");
    proposal.new_isr.iter().map(|m| (m.broker.get(), m.broker_epoch.get())).collect()
}
fn accepted(partition_epoch: i32) -> ProposalOutcome {
    ProposalOutcome::Accepted { partition_epoch: PartitionEpoch::new(partition_epoch) }
}

#[test]
fn a_proposal_states_the_leader_epoch_the_partition_epoch_and_broker_epochs() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let effects = test.fetch(3, 100);
    let proposal = effects.propose_isr.clone().unwrap();
    assert_eq!((proposal.leader_epoch, proposal.partition_epoch), (e(5), PartitionEpoch::new(7)));
    assert!(!proposal.recovered);
    // T8: broker 3 is named with the broker epoch in which it fetched. Broker 2 has not fetched yet, and the leader
    // needs none.
    assert_eq!(members(&effects), [(1, -1), (2, -1), (3, 13)]);
}

#[test]
fn a_replica_joins_only_if_it_has_reached_the_high_watermark_and_the_start_of_the_epoch() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    assert_eq!(test.fetch(3, 85).propose_isr, None, "beyond the high watermark, 80, yet before the epoch, 100");
    assert_eq!(members(&test.fetch(3, 100)), [(1, -1), (2, -1), (3, 13)]);

    let mut test = TestLeader::replicated(&[1, 2], 2);
    let _ = test.append(120);
    assert_eq!(test.fetch(2, 120), high_watermark(120));
    assert_eq!(test.fetch(3, 110).propose_isr, None, "beyond the epoch's start, yet before the high watermark");
}

#[test]
fn a_replica_that_was_in_sync_a_moment_ago_still_has_to_reach_the_high_watermark_and_the_epoch() {
    // Broker 3 was in the ISR when this leader began, and was fenced since.
    let fenced = || {
        let mut test = TestLeader::replicated(&[1, 2, 3], 2);
        let _ = test.on_view(&view(&[1, 2], 8), &[1, 2]);
        test
    };
    let mut test = fenced();
    let _ = test.fetch(3, 85);
    assert_eq!(test.on_view(&view(&[1, 2], 9), &[1, 2, 3]).propose_isr, None, "before the epoch's start");

    // Here broker 3 was never in the ISR. It is unfenced only after the high watermark has moved on.
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let _ = test.on_view(&view(&[1, 2], 8), &[1, 2]);
    let _ = test.fetch(3, 100);
    let _ = test.append(120);
    assert_eq!(test.fetch(2, 120), high_watermark(120), "nobody waits for a fenced replica");
    assert_eq!(test.on_view(&view(&[1, 2], 9), &[1, 2, 3]).propose_isr, None, "before the high watermark");
}

#[test]
fn a_replica_that_restarted_while_the_high_watermark_is_stalled_has_to_catch_up_again() {
    let mut test = TestLeader::replicated(&[1], 2);
    let _ = test.fetch(2, 100);
    let _ = test.respond_to_proposal(ProposalOutcome::Rejected);
    let _ = test.at(ms(500)).append(5_000);
    let mut restarted = alive(&[1, 2, 3]).as_ref().clone();
    restarted.insert(b(2), BrokerEpoch::new(40));
    let config = *test.leader.config();
    let _ = test.leader.on_view(&view(&[1], 8), config, &restarted.into(), test.now);
    // The high watermark is stalled at 80. Before its restart the replica had everything but what was appended a
    // moment ago.
    let entry = FollowerFetch { broker_epoch: BrokerEpoch::new(40), ..TestLeader::fetch_at(2, 100, 100) };
    assert_eq!(test.try_fetch(&entry).unwrap().effects, no_effects());
}

#[test]
fn with_durability_sync_a_replica_joins_by_what_it_has_on_disk() {
    let mut test = TestLeader::new(&[1, 2], 2, Durability::Sync);
    assert_eq!(test.try_fetch(&TestLeader::fetch_at(3, 100, 99)).unwrap().effects, no_effects());
    assert_eq!(
        members(&test.try_fetch(&TestLeader::fetch_at(3, 100, 100)).unwrap().effects),
        [(1, -1), (2, -1), (3, 13)]
    );
}

#[test]
fn a_replica_that_is_fenced_or_shutting_down_does_not_join() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let _ = test.on_view(&view(&[1, 2], 8), &[1, 2]);
    assert_eq!(test.fetch(3, 100), no_effects());
    // Broker 3 is unfenced. It does not have to fetch again.
    assert_eq!(members(&test.on_view(&view(&[1, 2], 8), &[1, 2, 3])), [(1, -1), (2, -1), (3, 13)]);
}

#[test]
fn a_replica_does_not_join_while_the_metadata_shows_another_broker_epoch() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let restarted = FollowerFetch { broker_epoch: BrokerEpoch::new(40), ..TestLeader::fetch_at(3, 100, 100) };
    assert_eq!(test.try_fetch(&restarted).unwrap().effects, no_effects());
}

#[test]
fn the_high_watermark_waits_for_a_proposed_member_until_the_proposal_is_rejected() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let _ = test.fetch(3, 100);
    assert_eq!(test.leader.maximal_isr().into_iter().collect::<Vec<_>>(), [b(1), b(2), b(3)]);
    let _ = test.append(110);
    assert_eq!(test.fetch(2, 110), high_watermark(100));
    // Broker 3 does not keep up any more. So after the rejection the high watermark does not wait for it.
    let _ = test.leader.on_session_closed(b(3), test.now);
    assert_eq!(test.leader.high_watermark(), o(100), "it may be in the ISR by now");
    assert_eq!(test.respond_to_proposal(ProposalOutcome::Rejected), high_watermark(110));
}

#[test]
fn the_high_watermark_waits_for_a_member_that_is_to_leave_until_it_has_left() {
    let mut test = TestLeader::replicated(&[1, 2, 3], 2);
    let _ = (test.fetch(2, 100), test.fetch(3, 100));
    let _ = test.append(110);
    let _ = test.fetch(2, 110);
    test.at(LAG + ms(1));
    assert_eq!(members(&test.leader.tick(test.now)), [(1, -1), (2, 12)]);
    assert_eq!(test.leader.high_watermark(), o(100));
    assert_eq!(test.on_view(&view(&[1, 2], 8), &[1, 2, 3]), high_watermark(110));
}

/// The leader has proposed broker 3, and the response was lost. The stream of broker 3 has broken, and broker 2 has the
/// whole log.
fn with_an_unconfirmed_proposal() -> TestLeader {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let _ = test.fetch(3, 100);
    let _ = test.append(110);
    let _ = test.fetch(2, 110);
    let _ = test.leader.on_session_closed(b(3), test.now);
    assert_eq!(test.respond_to_proposal(ProposalOutcome::Unknown), no_effects());
    test
}

#[test]
fn an_unconfirmed_proposal_counts_until_the_partition_epoch_has_changed() {
    let mut test = with_an_unconfirmed_proposal();
    for (now, outcome) in [(ms(60_000), ProposalOutcome::Rejected), (ms(61_000), accepted(8))] {
        // There is nothing to change. But the new epoch fences the first proposal, however late that arrives.
        let effects = test.at(now).leader.tick(now);
        assert_eq!((members(&effects), effects.high_watermark), (vec![(1, -1), (2, 12)], None));
        assert_eq!(test.respond_to_proposal(outcome), no_effects());
    }
    assert_eq!(test.on_view(&view(&[1, 2], 8), &[1, 2, 3]), high_watermark(110));
}

#[test]
fn an_unconfirmed_proposal_counts_for_as_long_as_the_controller_does_not_respond() {
    // The controller may have accepted the proposal while this leader was cut off, and broker 3 may lead by now.
    let mut test = with_an_unconfirmed_proposal();
    for seconds in 1..1000 {
        let effects = test.at(Duration::from_secs(seconds)).leader.tick(Duration::from_secs(seconds));
        assert_eq!(effects.high_watermark, None);
        if effects.propose_isr.is_some() {
            assert_eq!(test.respond_to_proposal(ProposalOutcome::Unknown), no_effects());
        }
    }
}

#[test]
fn the_rejection_of_a_later_proposal_does_not_settle_an_unconfirmed_one() {
    let mut test = with_an_unconfirmed_proposal();
    // Broker 3 is proposed again, while the first proposal may still arrive after this one.
    let _ = test.at(ms(500)).fetch(3, 110);
    assert!(test.leader.maximal_isr().contains(&b(3)));
    let _ = test.append(120);
    // Without this the high watermark would wait for broker 3 because it keeps up (T12), whatever became of the
    // proposals.
    let _ = test.leader.on_session_closed(b(3), test.now);
    let _ = test.fetch(2, 120);
    let effects = test.respond_to_proposal(ProposalOutcome::Rejected);
    assert_eq!(effects.high_watermark, None);
}

#[test]
fn a_stale_proposal_counts_until_the_newer_metadata_has_arrived() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let _ = test.fetch(3, 100);
    let _ = test.append(110);
    let _ = test.fetch(2, 110);
    let _ = test.leader.on_session_closed(b(3), test.now);
    assert_eq!(test.respond_to_proposal(ProposalOutcome::Stale), no_effects());
    assert_eq!(test.leader.tick(ms(9_000)), no_effects(), "neither forgotten nor proposed again");
    test.at(ms(9_001));
    assert_eq!(test.on_view(&view(&[1, 2], 8), &[1, 2, 3]), high_watermark(110));
}

#[test]
fn one_proposal_is_in_flight_at_a_time_and_late_responses_are_ignored() {
    let mut test = TestLeader::replicated(&[1], 1);
    assert_eq!(members(&test.fetch(2, 100)), [(1, -1), (2, 12)]);
    assert_eq!(test.fetch(3, 100).propose_isr, None, "one is in flight");
    let effects = test.on_view(&view(&[1, 2], 8), &[1, 2, 3]);
    assert_eq!(members(&effects), [(1, -1), (2, 12), (3, 13)]);
    // The response to the first proposal arrives after the metadata.
    let _ = test.respond_to_proposal(accepted(8));
    assert_eq!(test.leader.isr(), [b(1), b(2)]);
}

#[test]
fn a_late_response_to_an_older_proposal_does_not_end_the_newer_one() {
    let mut test = TestLeader::replicated(&[1], 1);
    let _ = test.fetch(2, 100);
    let _ = test.fetch(3, 100);
    let _ = test.on_view(&view(&[1, 2], 8), &[1, 2, 3]);
    let _ = test.append(110);
    let _ = test.fetch(2, 110);
    let _ = test.leader.on_session_closed(b(3), test.now);
    let _ = test.respond_to_proposal(ProposalOutcome::Rejected);
    assert_eq!(test.leader.high_watermark(), o(100), "broker 3 may be in the ISR by the proposal of epoch 8");
}

#[test]
fn a_replica_that_is_behind_does_not_join_because_the_high_watermark_is_stalled() {
    let mut test = TestLeader::replicated(&[1], 2);
    let _ = test.append(5_000);
    // Broker 2 is beyond the high watermark, which is stuck at 80, and beyond the start of the epoch. But it was
    // never caught up.
    assert_eq!(test.fetch(2, 150), no_effects());
    assert_eq!(test.at(ms(50)).fetch(2, 1_000), no_effects());
    // Now it has the whole log, so it is caught up.
    assert_eq!(members(&test.at(ms(100)).fetch(2, 5_000)), [(1, -1), (2, 12)]);
}

#[test]
fn lag_is_measured_in_time_and_not_in_records() {
    let mut test = TestLeader::replicated(&[1, 2, 3], 2);
    let _ = (test.fetch(2, 100), test.fetch(3, 100));
    let mut end = 100;
    // Broker 2 is always 500 records behind, but never by more than a second. Broker 3 is stalled.
    for second in 1..=15 {
        let _ = test.at(Duration::from_secs(second)).append(end + 500);
        let _ = test.fetch(2, end);
        end += 500;
        let effects = test.leader.tick(test.now);
        if second <= 11 {
            assert_eq!(effects.propose_isr, None, "{second}");
        } else if second == 12 {
            assert_eq!(members(&effects), [(1, -1), (2, 12)]);
        }
    }
}

#[test]
fn a_follower_whose_acknowledgements_come_faster_than_its_disk_syncs_is_not_behind() {
    let mut test = TestLeader::new(&[1, 2], 2, Durability::Sync);
    let _ = test.fetch(2, 100);
    // The follower fetches every millisecond, and its disk is 4 ms behind. So it never has on disk what the leader had
    // one fetch ago.
    for tick in 1..=20_000_i64 {
        let _ = test.at(ms(tick.unsigned_abs())).append(100 + tick);
        let durable = (100 + tick - 4).max(100);
        let effects = test.try_fetch(&TestLeader::fetch_at(2, 100 + tick, durable)).unwrap().effects;
        assert_eq!(effects.propose_isr, None);
        if tick % 1000 == 0 {
            assert_eq!(test.leader.tick(test.now).propose_isr, None, "at {tick} ms");
        }
    }
}

#[test]
fn a_follower_of_an_idle_partition_is_not_behind_when_a_record_comes() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let _ = test.fetch(2, 100);
    test.at(Duration::from_secs(3600));
    assert_eq!(test.leader.tick(test.now), no_effects());
    let _ = test.append(101);
    assert_eq!(test.leader.tick(test.now + ms(100)).propose_isr, None);
}

#[test]
fn the_isr_of_a_new_leader_has_the_whole_lag_time_for_its_first_fetch() {
    let mut test = TestLeader::replicated(&[1, 2, 3], 2);
    assert_eq!(test.leader.tick(LAG).propose_isr, None);
    assert_eq!(members(&test.leader.tick(LAG + ms(1))), [(1, -1)]);
}

#[test]
fn a_member_of_the_isr_that_lacks_committed_records_is_removed_at_once() {
    let mut test = TestLeader::replicated(&[1, 2, 3], 2);
    let _ = (test.fetch(2, 100), test.fetch(3, 100));
    assert_eq!(test.leader.high_watermark(), o(100));
    assert_eq!(members(&test.fetch(3, 90)), [(1, -1), (2, 12)]);
}

#[test]
fn a_rejected_proposal_is_repeated_after_a_pause() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let _ = test.fetch(3, 100);
    assert_eq!(test.at(ms(10)).respond_to_proposal(ProposalOutcome::Rejected).propose_isr, None);
    assert_eq!(test.at(ms(11)).fetch(3, 100).propose_isr, None);
    assert_eq!(members(&test.leader.tick(ms(10) + test.leader.config().proposal_backoff)).len(), 3);
}

#[test]
fn a_replica_with_a_corrupt_disk_does_not_keep_others_out_of_the_isr_and_joins_once_it_is_repaired() {
    let mut test = TestLeader::replicated(&[1], 2);
    let corrupt = PartitionView { unusable: vec![b(2)], ..view(&[1], 8) };
    let _ = test.on_view(&corrupt, &[1, 2, 3]);
    assert_eq!(test.fetch(2, 100), no_effects(), "the controller would reject it, and whoever else is proposed");
    assert_eq!(members(&test.fetch(3, 100)), [(1, -1), (3, 13)]);
    let joined = PartitionView { unusable: vec![b(2)], ..view(&[1, 3], 9) };
    assert_eq!(test.on_view(&joined, &[1, 2, 3]), high_watermark(100));
    let _ = test.append(120);
    assert_eq!(test.fetch(3, 120), high_watermark(120), "nobody waits for one that can't join");
    assert_eq!(test.fetch(2, 120), no_effects());
    assert_eq!(members(&test.on_view(&view(&[1, 3], 10), &[1, 2, 3])), [(1, -1), (3, 13), (2, 12)]);
}

#[test]
fn a_leader_that_was_elected_uncleanly_reports_that_it_has_recovered() {
    let recovering = PartitionView { recovering: true, ..view(&[1], 7) };
    let config = config(2, Durability::Sync);
    let (mut leader, effects) = Leader::new(b(1), &recovering, config, inherited(100), &alive(&[1, 2]), Duration::ZERO);
    let proposal = effects.propose_isr.clone().unwrap();
    assert!(proposal.recovered);
    assert_eq!(members(&effects), [(1, -1)]);
    assert_eq!(leader.on_proposal_result(PartitionEpoch::new(7), accepted(8), ms(1)), no_effects());
    assert_eq!(leader.on_view(&view(&[1], 8), config, &alive(&[1, 2]), ms(2)), no_effects());
}

#[test]
fn errors_of_the_controller_that_leave_the_outcome_open_are_not_taken_for_rejections() {
    for &code in ErrorCode::ALL {
        if code.outcome() == highwater_types::Outcome::Unknown {
            assert_eq!(isr_error_outcome(code), ProposalOutcome::Unknown, "{code:?}");
        }
    }
    assert_eq!(isr_error_outcome(ErrorCode::InvalidUpdateVersion), ProposalOutcome::Stale);
    assert_eq!(isr_error_outcome(ErrorCode::IneligibleReplica), ProposalOutcome::Rejected);
    // These errors say nothing about the state of the partition.
    for code in [ErrorCode::NotController, ErrorCode::Throttled, ErrorCode::StaleBrokerEpoch] {
        assert_eq!(isr_error_outcome(code), ProposalOutcome::Unknown, "{code:?}");
    }
}

#[test]
fn a_follower_whose_stream_broke_leaves_idle_partitions_too_so_the_next_write_does_not_wait() {
    let mut test = TestLeader::replicated(&[1, 2, 3], 2);
    let _ = (test.fetch(2, 100), test.fetch(3, 100));
    // Nothing is written for a minute, and both streams are open.
    test.at(ms(60_000));
    assert_eq!(test.leader.tick(test.now), no_effects());
    assert_eq!(test.leader.on_session_closed(b(3), test.now), no_effects());
    test.at(test.now + LAG);
    assert_eq!(test.leader.tick(test.now), no_effects(), "it may come back");
    test.at(test.now + ms(1));
    assert_eq!(members(&test.leader.tick(test.now)), [(1, -1), (2, 12)]);
    assert_eq!(test.on_view(&view(&[1, 2], 8), &[1, 2, 3]), no_effects());
    let _ = test.append(110);
    assert_eq!(test.fetch(2, 110), high_watermark(110));
}

#[test]
fn a_write_after_the_stream_broke_gives_the_follower_no_more_time() {
    let mut test = TestLeader::replicated(&[1, 2, 3], 2);
    let _ = (test.fetch(2, 100), test.fetch(3, 100));
    let _ = test.leader.on_session_closed(b(3), ms(0));
    let _ = test.at(LAG - ms(1)).append(110);
    assert_eq!(test.fetch(2, 110), no_effects());
    test.at(LAG + ms(1));
    assert_eq!(members(&test.leader.tick(test.now)), [(1, -1), (2, 12)]);
    // If a follower was last heard from longer ago than `lag_time_max` when its stream is found broken, it is removed
    // immediately.
    let mut other = TestLeader::replicated(&[1, 2, 3], 2);
    let _ = (other.fetch(2, 100), other.fetch(3, 100));
    let _ = other.at(ms(30_000)).append(110);
    let _ = other.fetch(2, 110);
    let _ = other.leader.on_session_closed(b(3), ms(30_000) - LAG - ms(1));
    assert_eq!(members(&other.leader.tick(other.now)), [(1, -1), (2, 12)]);
}

//! Each condition for joining the ISR, with all others met. Broker 1 leads replicas 1, 2 and 3 in leader epoch 5, from
//! offset 100 on.

use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_types::{BrokerEpoch, LeaderEpoch};

use super::leader::{TestLeader, b, high_watermark, no_effects, o, view};
use crate::*;

fn proposes(effects: &Effects, broker: u32) -> bool {
    effects.propose_isr.iter().flat_map(|p| &p.new_isr).any(|member| member.broker == b(broker))
}

/// The controller rejects broker 3, which keeps up. All later fetches of broker 3 in the test are older ones that
/// arrive late.
fn reject_proposal(test: &mut TestLeader) {
    assert_eq!(test.respond_to_proposal(ProposalOutcome::Rejected), no_effects());
    test.at(test.now + test.leader.config().proposal_backoff);
}

#[test]
fn a_replica_that_keeps_up_joins_only_with_every_record_from_before_the_leader_epoch() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    assert!(proposes(&test.fetch(3, 100), 3));
    reject_proposal(&mut test);
    // The high watermark is still 80.
    assert!(!proposes(&test.fetch(3, 90), 3));
    assert!(proposes(&test.fetch(3, 100), 3));
}

#[test]
fn a_replica_that_keeps_up_joins_only_with_every_committed_record() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let _ = test.append(120);
    assert!(proposes(&test.fetch(3, 120), 3));
    reject_proposal(&mut test);
    // The high watermark does not wait for broker 3 while that is fenced.
    let _ = test.on_view(&view(&[1, 2], 7), &[1, 2]);
    assert_eq!(test.fetch(2, 120), high_watermark(120));
    assert_eq!(test.fetch(3, 110), no_effects());
    assert_eq!(test.on_view(&view(&[1, 2], 7), &[1, 2, 3]), no_effects());
    assert!(proposes(&test.fetch(3, 120), 3));
}

#[test]
fn a_restarted_replica_does_not_join_because_it_kept_up_before() {
    let mut test = TestLeader::replicated(&[1, 2, 3], 2);
    assert_eq!(test.on_view(&view(&[1, 2], 8), &[1, 2]), no_effects());
    let restarted = BrokerEpoch::new(40);
    let alive = BTreeMap::from([(b(1), BrokerEpoch::new(11)), (b(2), BrokerEpoch::new(12)), (b(3), restarted)]);
    // This fetch is from before the restart, and arrives late.
    let _ = test.try_fetch(&TestLeader::fetch_at(3, 100, 100)).unwrap();
    let config = *test.leader.config();
    let _ = test.leader.on_view(&view(&[1, 2], 8), config, &Arc::new(alive), test.now);
    let _ = test.append(110);
    let entry = FollowerFetch { broker_epoch: restarted, ..TestLeader::fetch_at(3, 100, 100) };
    assert!(!proposes(&test.try_fetch(&entry).unwrap().effects, 3));
    assert_eq!(test.fetch(2, 110), high_watermark(110), "nobody waits for it");
}

#[test]
fn a_replica_that_was_fenced_for_a_moment_joins_again_even_if_nothing_is_written() {
    // Both followers have the whole log. The controller does not hear from them, removes them, and then hears from them
    // again. Their streams never broke. Below `min.insync.replicas` nothing is written that they could acknowledge.
    let mut test = TestLeader::replicated(&[1, 2, 3], 2);
    let _ = (test.fetch(2, 100), test.fetch(3, 100));
    assert_eq!(test.on_view(&view(&[1], 8), &[1]), no_effects());
    assert!(!test.leader.has_min_isr());
    let effects = test.on_view(&view(&[1], 8), &[1, 2, 3]);
    assert!(proposes(&effects, 2) && proposes(&effects, 3), "{effects:?}");
    // They stay in the ISR, although nothing is written that they could acknowledge.
    assert_eq!(test.on_view(&view(&[1, 2, 3], 9), &[1, 2, 3]), no_effects());
    let later = test.now + std::time::Duration::from_secs(60);
    assert_eq!(test.at(later).leader.tick(later), no_effects());
}

#[test]
fn a_replica_whose_stream_broke_joins_only_after_it_has_fetched_again() {
    let mut test = TestLeader::replicated(&[1, 2, 3], 2);
    let _ = (test.fetch(2, 100), test.fetch(3, 100));
    let _ = test.leader.on_session_closed(b(3), test.now);
    assert_eq!(test.on_view(&view(&[1, 2], 8), &[1, 2, 3]), no_effects());
    assert!(proposes(&test.fetch(3, 100), 3));
}

#[test]
fn an_accepted_member_counts_before_the_metadata_shows_it() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    assert!(proposes(&test.fetch(3, 100), 3));
    let accepted = ProposalOutcome::Accepted { partition_epoch: view(&[1, 2, 3], 8).partition_epoch };
    assert_eq!(test.respond_to_proposal(accepted), no_effects());
    let _ = test.append(110);
    let _ = test.leader.on_session_closed(b(3), test.now);
    assert_eq!(test.fetch(2, 110).high_watermark, Some(o(100)), "broker 3 may lead from here on");
    assert!(test.leader.maximal_isr().contains(&b(3)));
    assert_eq!(test.on_view(&view(&[1, 2, 3], 8), &[1, 2, 3]).high_watermark, None);
    assert_eq!(test.fetch(3, 110), high_watermark(110));
}

/// The high watermark does not wait for a replica that reports that it has no space.
#[test]
fn a_replica_without_space_leaves_at_once_and_joins_again_once_it_has_caught_up() {
    let mut test = TestLeader::replicated(&[1, 2, 3], 2);
    let full = |end| FollowerFetch { disk_full: true, ..TestLeader::fetch_at(3, end, end) };
    let idle = test.try_fetch(&full(100)).unwrap();
    assert_eq!(idle.effects.propose_isr, None, "it has all there is: nothing waits for it");
    let _ = test.append(110);
    assert_eq!(test.fetch(2, 110), high_watermark(100));
    let left = test.try_fetch(&full(100)).unwrap().effects.propose_isr.expect("the leader proposes to shrink the ISR");
    assert_eq!(left.new_isr.iter().map(|member| member.broker).collect::<Vec<_>>(), [b(1), b(2)]);
    assert_eq!(test.fetch(2, 110), no_effects(), "until that is decided it counts");
    assert_eq!(test.on_view(&view(&[1, 2], 8), &[1, 2, 3]), high_watermark(110));
    assert_eq!(test.try_fetch(&full(105)).unwrap().effects, no_effects());
    assert!(proposes(&test.fetch(3, 110), 3), "there is space again");
}

#[test]
fn a_replica_joins_only_once_it_has_synced_what_it_copied() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let mut fetch = |end, durable| {
        let _ = test.append(end);
        let _ = test.fetch(2, end);
        test.try_fetch(&TestLeader::fetch_at(3, end, durable)).unwrap().effects
    };
    assert!(!proposes(&fetch(100, 0), 3), "the log is only in the page cache");
    assert!(!proposes(&fetch(110, 99), 3));
    assert!(proposes(&fetch(120, 100), 3), "records that were written since need no fsync");
}

#[test]
fn after_an_unclean_election_an_empty_log_does_not_start_after_records_that_only_the_leader_has() {
    let view = |diverged: &[u32], epoch| PartitionView {
        possibly_diverged: diverged.iter().copied().map(b).collect(),
        unclean_epoch: Some(LeaderEpoch::new(5)),
        ..view(&[1], epoch)
    };
    let new_leader = || {
        let mut test = TestLeader::replicated(&[1], 1);
        let _ = test.on_view(&view(&[3], 8), &[1, 2, 3]);
        test
    };
    let empty = |follower, at| FollowerFetch {
        last_fetched_epoch: LeaderEpoch::NONE,
        log_start_offset: o(at),
        ..TestLeader::fetch_at(follower, at, at)
    };
    let out_of_range =
        |id, at| FetchError::OffsetOutOfRange { follower: b(id), asked: o(at), start: o(0), end: o(100) };
    let mut test = new_leader();
    assert_eq!(test.try_fetch(&empty(3, 100)), Err(out_of_range(3, 100)));
    assert!(test.try_fetch(&empty(3, 0)).is_ok());

    assert_eq!(test.try_fetch(&empty(2, 70)), Err(out_of_range(2, 70)), "broker 2 lacks committed records");
    assert!(test.try_fetch(&empty(2, 100)).is_ok(), "broker 2 has deleted the leader's records");
    let _ = test.on_view(&view(&[2, 3], 9), &[1, 2, 3]);
    assert!(test.try_fetch(&empty(2, 100)).is_ok(), "broker 2 may be joining the ISR with this log");
    let restarted = FollowerFetch { broker_epoch: BrokerEpoch::new(20), ..empty(2, 100) };
    let unknown = FetchError::UnknownBrokerEpoch { follower: b(2), asked: restarted.broker_epoch };
    assert_eq!(test.try_fetch(&restarted), Err(unknown), "broker 2 may have another disk now");

    let matching = FollowerFetch { log_start_offset: o(70), ..TestLeader::fetch_at(3, 80, 80) };
    assert!(new_leader().try_fetch(&matching).is_ok(), "its last epoch shows that broker 3 has the leader's history");

    let mut test = new_leader();
    test.leader.set_tier(Some(o(0)..o(70)));
    assert_eq!(test.try_fetch(&empty(3, 71)), Err(out_of_range(3, 71)));
    assert!(test.try_fetch(&empty(3, 70)).is_ok());
}

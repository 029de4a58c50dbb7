//! When the leader of epoch 5 commits the log that it has inherited. Broker 2 is its in-sync follower.

use highwater_types::{Durability, PartitionEpoch};

use super::leader::{
    LAG, TestLeader, alive, b, config, e, high_watermark, history, inherited, ms, no_effects, o, view,
};
use crate::*;

/// Returns a leader for which the controller has stored no abandoned epochs.
fn leader(log: InheritedLog) -> TestLeader {
    let view = PartitionView { has_abandoned_epochs: false, ..view(&[1, 2], 7) };
    let (leader, effects) = Leader::new(b(1), &view, config(2, Durability::Sync), log, &alive(&[1, 2]), ms(0));
    assert_eq!(effects, no_effects());
    TestLeader { leader, epochs: history(&[(log.last_epoch.get(), 0), (5, 100)]), now: ms(0) }
}

#[track_caller]
fn assert_only_proposes_epoch(effects: Effects) {
    let proposal = effects.propose_isr.expect("a proposal");
    assert_eq!((effects.high_watermark, proposal.inherited_epoch, proposal.new_isr.len()), (None, Some(e(3)), 2));
}

#[test]
fn a_log_of_the_previous_epoch_is_committed_once_the_isr_has_all_of_it() {
    let mut test = leader(InheritedLog { last_epoch: e(4), ..inherited(100) });
    for (end, effects) in [(99, no_effects()), (100, high_watermark(100))] {
        let fetch = FollowerFetch { last_fetched_epoch: e(4), ..TestLeader::fetch_at(2, end, end) };
        assert_eq!(test.try_fetch(&fetch).unwrap().effects, effects);
    }
}

#[test]
fn an_older_log_is_committed_once_the_metadata_has_the_abandoned_epochs() {
    let mut test = leader(inherited(100));
    assert_eq!(test.fetch(2, 99), no_effects());
    assert_only_proposes_epoch(test.fetch(2, 100));
    let accepted = ProposalOutcome::Accepted { partition_epoch: PartitionEpoch::new(8) };
    assert_eq!(test.respond_to_proposal(accepted), no_effects());
    let stored = PartitionView { has_abandoned_epochs: true, ..view(&[1, 2], 8) };
    assert_eq!(test.on_view(&stored, &[1, 2]), high_watermark(100));
}

#[test]
fn a_record_of_the_current_epoch_commits_an_older_log_without_the_controller() {
    let mut test = leader(inherited(100));
    assert_only_proposes_epoch(test.fetch(2, 100));
    let _ = test.append(101);
    let _ = test.leader.on_local_durable(o(101), test.now);
    assert_eq!(test.fetch(2, 101), high_watermark(101));
}

#[test]
fn the_inherited_epoch_is_proposed_only_after_the_leader_has_fsynced_its_log() {
    let mut test = leader(inherited(90));
    assert_eq!(test.fetch(2, 100), no_effects());
    assert_only_proposes_epoch(test.leader.on_local_durable(o(100), test.now));
}

#[test]
fn a_rejected_inherited_epoch_is_proposed_again() {
    let mut test = leader(inherited(100));
    assert_only_proposes_epoch(test.fetch(2, 100));
    assert_eq!(test.respond_to_proposal(ProposalOutcome::Rejected), no_effects());
    assert_only_proposes_epoch(test.at(LAG).fetch(2, 100));
}

#[test]
fn an_older_log_that_is_known_to_be_committed_needs_no_proposal() {
    let mut test = leader(InheritedLog { high_watermark: o(100), ..inherited(100) });
    assert_eq!(test.fetch(2, 100), no_effects());
}

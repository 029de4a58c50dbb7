//! High watermark, acknowledgements and divergence. Broker 1 leads replicas 1, 2 and 3 in leader epoch 5, from offset
//! 100 on. Its log ends in epoch 3, and the controller has stored that epoch 4 is abandoned.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use highwater_record::EpochHistory;
use highwater_types::{BrokerEpoch, BrokerId, Durability, LeaderEpoch, Offset, PartitionEpoch};

use crate::*;

pub(super) const LAG: Duration = Duration::from_secs(10);

pub(super) fn b(id: u32) -> BrokerId {
    BrokerId::new(id)
}
pub(super) fn o(offset: i64) -> Offset {
    Offset::new(offset)
}
pub(super) fn e(epoch: i32) -> LeaderEpoch {
    LeaderEpoch::new(epoch)
}
pub(super) fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}
pub(super) fn history(entries: &[(i32, i64)]) -> EpochHistory {
    EpochHistory::from_entries(entries.iter().map(|&(epoch, start)| (e(epoch), o(start)))).unwrap()
}
/// Every unfenced broker. Each has broker epoch 10 + id.
pub(super) fn alive(ids: &[u32]) -> AliveBrokers {
    let epochs: BTreeMap<_, _> = ids.iter().map(|id| (b(*id), BrokerEpoch::new(10 + i64::from(*id)))).collect();
    Arc::new(epochs)
}
pub(super) fn view(isr: &[u32], partition_epoch: i32) -> PartitionView {
    PartitionView {
        replicas: vec![b(1), b(2), b(3)],
        replication_factor: 3,
        removing: Vec::new(),
        isr: isr.iter().map(|id| b(*id)).collect(),
        elr: Vec::new(),
        leader: Some(b(1)),
        leader_epoch: e(5),
        partition_epoch: PartitionEpoch::new(partition_epoch),
        unusable: Vec::new(),
        missing: Vec::new(),
        possibly_diverged: Vec::new(),
        recovering: false,
        unclean_epoch: None,
        has_abandoned_epochs: true,
    }
}
/// A log that ends at offset 100 in epoch 3, and is known to be committed up to 80.
pub(super) fn inherited(durable: i64) -> InheritedLog {
    InheritedLog { offsets: LogOffsets::new(o(0), o(100), o(durable)), high_watermark: o(80), last_epoch: e(3) }
}

#[test]
fn the_leader_has_the_only_copy_once_all_other_replicas_have_fetched_again_from_before_it() {
    let mut test = TestLeader::replicated(&[1], 2);
    assert!(!test.leader.is_only_copy_from(o(90), ms(0), &[], true), "nobody has said anything in this epoch");
    let _ = test.at(ms(10)).fetch(2, 90);
    assert!(!test.leader.is_only_copy_from(o(90), ms(0), &[], true), "3 has not");
    let _ = test.at(ms(20)).fetch(3, 85);
    assert!(test.leader.is_only_copy_from(o(90), ms(0), &[], true));
    assert!(!test.leader.is_only_copy_from(o(89), ms(0), &[], true), "2 has that");
    assert!(!test.leader.is_only_copy_from(o(90), ms(10), &[], true), "2 may have been sent more since");
    let _ = test.at(ms(30)).fetch(2, 90);
    assert!(test.leader.is_only_copy_from(o(90), ms(10), &[], true));
    let alone = PartitionView { replicas: vec![b(1)], ..view(&[1], 8) };
    let _ = test.on_view(&alone, &[1]);
    assert!(!test.leader.is_only_copy_from(o(0), ms(40), &[], true), "a former replica may still have its log");
    assert!(test.leader.is_only_copy_from(o(0), ms(40), &[], false), "there is no other replica");
}

#[test]
fn a_replica_whose_record_is_corrupt_too_has_no_copy_unless_a_data_dir_of_it_is_missing() {
    let mut test = TestLeader::replicated(&[1], 2);
    let _ = test.at(ms(10)).fetch(2, 90);
    let _ = test.fetch(3, 90);
    assert!(!test.leader.is_only_copy_from(o(50), ms(0), &[b(2)], true), "3 has the record");
    assert!(test.leader.is_only_copy_from(o(50), ms(0), &[b(2), b(3)], true));
    let _ = test.on_view(&PartitionView { missing: vec![b(3)], ..view(&[1], 9) }, &[1, 2, 3]);
    assert!(!test.leader.is_only_copy_from(o(50), ms(0), &[b(2), b(3)], true));
}

#[test]
fn an_empty_log_does_not_prove_that_a_missing_data_dir_has_no_copy() {
    let mut test = TestLeader::replicated(&[1], 2);
    let _ = test.at(ms(10)).fetch(2, 0);
    let _ = test.fetch(3, 0);
    let _ = test.on_view(&view(&[1], 8), &[1, 2]);
    assert!(!test.leader.is_only_copy_from(o(0), ms(0), &[], true), "3 may not have reported its data directories yet");
    let _ = test.on_view(&PartitionView { missing: vec![b(3)], ..view(&[1], 9) }, &[1, 2, 3]);
    assert!(!test.leader.is_only_copy_from(o(0), ms(0), &[], true), "the disk of 3 may be mounted again");
    assert!(test.leader.is_only_copy_from(o(0), ms(0), &[], false));
    let _ = test.on_view(&view(&[1], 10), &[1, 2, 3]);
    assert!(test.leader.is_only_copy_from(o(0), ms(0), &[], true));
}

#[test]
fn a_proactive_leader_does_not_wait_for_a_fenced_replica_that_is_moved_away() {
    let mut test = TestLeader::replicated(&[1], 2);
    let _ = test.at(ms(10)).fetch(2, 0);
    let _ = test.on_view(&view(&[1], 8), &[1, 2]);
    assert!(!test.leader.is_only_copy_from(o(0), ms(0), &[], false), "3 may only be restarting");
    let moving = |epoch| PartitionView { removing: vec![b(3)], ..view(&[1], epoch) };
    let _ = test.on_view(&moving(9), &[1, 2]);
    assert!(test.leader.is_only_copy_from(o(0), ms(0), &[], false));
    assert!(!test.leader.is_only_copy_from(o(0), ms(0), &[], true));
    let _ = test.on_view(&moving(10), &[1, 2, 3]);
    assert!(!test.leader.is_only_copy_from(o(0), ms(0), &[], false), "3 runs, and has not fetched yet");
}

pub(super) fn config(min_insync: usize, durability: Durability) -> LeaderConfig {
    LeaderConfig::new(min_insync, durability, LAG)
}
pub(super) fn high_watermark(offset: i64) -> Effects {
    Effects { high_watermark: Some(o(offset)), propose_isr: None }
}
pub(super) fn no_effects() -> Effects {
    Effects::default()
}

/// A leader with short methods for these tests.
pub(super) struct TestLeader {
    pub(super) leader: Leader,
    pub(super) epochs: EpochHistory,
    pub(super) now: Duration,
}

impl TestLeader {
    pub(super) fn new(isr: &[u32], min_insync: usize, durability: Durability) -> Self {
        let config = config(min_insync, durability);
        let (leader, effects) =
            Leader::new(b(1), &view(isr, 7), config, inherited(100), &alive(&[1, 2, 3]), Duration::ZERO);
        assert!(effects.propose_isr.is_none());
        Self { leader, epochs: history(&[(1, 0), (3, 60), (5, 100)]), now: Duration::ZERO }
    }
    pub(super) fn replicated(isr: &[u32], min_insync: usize) -> Self {
        Self::new(isr, min_insync, Durability::Replicated)
    }
    pub(super) fn fetch_at(follower: u32, end: i64, durable: i64) -> FollowerFetch {
        FollowerFetch {
            disk_full: false,
            follower: b(follower),
            broker_epoch: BrokerEpoch::new(10 + i64::from(follower)),
            leader_epoch: e(5),
            fetch_offset: o(end),
            durable_offset: o(durable),
            last_fetched_epoch: if end <= 100 { e(3) } else { e(5) },
            log_start_offset: o(0),
        }
    }
    pub(super) fn try_fetch(&mut self, entry: &FollowerFetch) -> Result<FetchOutcome, FetchError> {
        self.leader.on_fetch(entry, self.now, &self.epochs)
    }
    /// Sends a fetch that must succeed. The whole log of the follower is on its disk.
    pub(super) fn fetch(&mut self, follower: u32, end: i64) -> Effects {
        let outcome = self.try_fetch(&Self::fetch_at(follower, end, end)).unwrap();
        assert_eq!(outcome.diverging, None);
        outcome.effects
    }
    pub(super) fn append(&mut self, end: i64) -> Effects {
        self.leader.on_append(o(end), self.now)
    }
    /// Sends the controller's response to the proposal that was made at partition epoch 7.
    pub(super) fn respond_to_proposal(&mut self, outcome: ProposalOutcome) -> Effects {
        self.leader.on_proposal_result(PartitionEpoch::new(7), outcome, self.now)
    }
    pub(super) fn at(&mut self, now: Duration) -> &mut Self {
        self.now = now;
        self
    }
    pub(super) fn on_view(&mut self, view: &PartitionView, alive_ids: &[u32]) -> Effects {
        let config = *self.leader.config();
        self.leader.on_view(view, config, &alive(alive_ids), self.now)
    }
}

#[test]
fn the_high_watermark_is_the_least_acknowledged_offset_of_the_isr() {
    let mut test = TestLeader::replicated(&[1, 2, 3], 2);
    assert_eq!(test.append(110), no_effects());
    assert_eq!(test.fetch(2, 110), no_effects(), "broker 3 has said nothing in this epoch");
    assert_eq!(test.fetch(3, 104), high_watermark(104));
    assert_eq!(test.fetch(3, 110), high_watermark(110));
    assert_eq!(test.append(120), no_effects());
}

#[test]
fn the_high_watermark_does_not_wait_for_a_replica_outside_the_isr_that_is_far_behind() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    assert_eq!(test.fetch(3, 40), no_effects());
    assert_eq!(test.fetch(2, 100), high_watermark(100));
}

#[test]
fn a_replica_can_copy_slowly_only_if_writes_do_not_need_it() {
    let test = TestLeader::replicated(&[1, 2], 2);
    assert!(test.leader.can_copy_slowly(b(3)) && !test.leader.can_copy_slowly(b(2)));
    let test = TestLeader::replicated(&[1, 2], 3);
    assert!(!test.leader.can_copy_slowly(b(3)), "the ISR is too small without it");
}

#[test]
fn the_high_watermark_never_goes_back() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    assert_eq!(test.fetch(2, 100), high_watermark(100));
    let _ = test.fetch(2, 90);
    assert_eq!(test.leader.high_watermark(), o(100));
}

#[test]
fn the_high_watermark_of_a_new_leader_is_uncertain_until_it_passes_the_start_of_its_epoch() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    assert_eq!(test.leader.high_watermark(), o(80));
    assert!(!test.leader.high_watermark_is_certain());
    let _ = test.fetch(2, 99);
    assert!(!test.leader.high_watermark_is_certain());
    let _ = test.fetch(2, 100);
    assert!(test.leader.high_watermark_is_certain());
}

#[test]
fn with_durability_sync_only_records_on_disk_count_as_acknowledged() {
    let mut test = TestLeader::new(&[1, 2], 2, Durability::Sync);
    assert_eq!(test.append(110), no_effects());
    let entry = TestLeader::fetch_at(2, 110, 105);
    assert_eq!(test.try_fetch(&entry).unwrap().effects, high_watermark(100), "the leader's own disk has 100");
    assert_eq!(test.leader.on_local_durable(o(110), test.now), high_watermark(105));
    let entry = TestLeader::fetch_at(2, 110, 110);
    assert_eq!(test.try_fetch(&entry).unwrap().effects, high_watermark(110));
}

#[test]
fn a_durable_offset_beyond_the_log_end_counts_only_up_to_the_log_end() {
    let mut test = TestLeader::new(&[1, 2], 2, Durability::Sync);
    let _ = test.append(110);
    let _ = test.leader.on_local_durable(o(110), test.now);
    assert_eq!(test.try_fetch(&TestLeader::fetch_at(2, 104, 1000)).unwrap().effects, high_watermark(104));
}

#[test]
fn a_fetch_in_another_leader_epoch_acknowledges_nothing() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let older = FollowerFetch { leader_epoch: e(4), ..TestLeader::fetch_at(2, 100, 100) };
    let current = e(5);
    let error = test.try_fetch(&older).unwrap_err();
    assert_eq!(error, FetchError::FencedLeaderEpoch { follower: b(2), asked: e(4), current });
    let newer = FollowerFetch { leader_epoch: e(6), ..TestLeader::fetch_at(2, 100, 100) };
    let error = test.try_fetch(&newer).unwrap_err();
    assert_eq!(error, FetchError::UnknownLeaderEpoch { follower: b(2), asked: e(6), current });
    assert_eq!(test.leader.high_watermark(), o(80));
}

#[test]
fn a_fetch_from_before_a_restart_acknowledges_nothing() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let old = FollowerFetch { broker_epoch: BrokerEpoch::new(11), ..TestLeader::fetch_at(2, 100, 100) };
    let asked = BrokerEpoch::new(11);
    let current = BrokerEpoch::new(12);
    assert_eq!(test.try_fetch(&old), Err(FetchError::StaleBrokerEpoch { follower: b(2), asked, current }));

    // The same holds while the metadata does not show the newer broker epoch yet.
    let newer = FollowerFetch { broker_epoch: BrokerEpoch::new(40), ..TestLeader::fetch_at(2, 90, 90) };
    let _ = test.try_fetch(&newer).unwrap();
    let error = test.try_fetch(&TestLeader::fetch_at(2, 100, 100)).unwrap_err();
    assert!(matches!(error, FetchError::StaleBrokerEpoch { .. }));
}

#[test]
fn nothing_is_committed_by_a_run_that_the_metadata_does_not_show_yet() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let restarted = FollowerFetch { broker_epoch: BrokerEpoch::new(40), ..TestLeader::fetch_at(2, 100, 100) };
    assert_eq!(test.try_fetch(&restarted).unwrap().effects, no_effects());

    let alive = BTreeMap::from([(b(1), BrokerEpoch::new(11)), (b(2), restarted.broker_epoch)]);
    let config = *test.leader.config();
    assert_eq!(test.leader.on_view(&view(&[1, 2], 9), config, &alive.into(), test.now), high_watermark(100));
}

#[test]
fn what_a_follower_acknowledged_before_a_restart_does_not_count_after_it() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let _ = test.append(110);
    let _ = test.fetch(2, 105);
    let restarted = FollowerFetch { broker_epoch: BrokerEpoch::new(40), ..TestLeader::fetch_at(2, 60, 60) };
    assert!(test.try_fetch(&restarted).unwrap().effects.high_watermark.is_none());
    let ends: Vec<_> = test.leader.progress().iter().filter(|p| p.broker == b(2)).map(|p| p.log_end).collect();
    assert_eq!(ends, [Some(o(60))]);
}

#[test]
fn a_diverging_follower_gets_the_largest_epoch_not_above_its_own_and_acknowledges_nothing() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let diverging = |test: &mut TestLeader, epoch: i32, end: i64| {
        let entry = FollowerFetch { last_fetched_epoch: e(epoch), ..TestLeader::fetch_at(2, end, end) };
        test.try_fetch(&entry).unwrap().diverging
    };
    let ends_at = |epoch, end| Some(EpochEnd { epoch: e(epoch), end: o(end) });
    assert_eq!(diverging(&mut test, 4, 90), ends_at(3, 100), "epoch 4 never was in this log");
    assert_eq!(diverging(&mut test, 2, 50), ends_at(1, 60), "epoch 2 was somebody else's");
    assert_eq!(diverging(&mut test, 1, 70), ends_at(1, 60), "epoch 1 ended before");
    assert_eq!(diverging(&mut test, 5, 103), ends_at(5, 100), "this leader has written nothing yet");
    assert_eq!(diverging(&mut test, 3, 100), None);
    // T1: the high watermark, 80, played no part. Only the last fetch, at 100, has acknowledged anything.
    assert_eq!(test.leader.high_watermark(), o(100));
}

#[test]
fn a_follower_whose_log_has_nothing_in_common_with_the_leaders_is_out_of_range() {
    let mut test = TestLeader::replicated(&[1, 2, 3], 2);
    let _ = test.leader.on_log_start(o(50));
    test.epochs = history(&[(3, 50), (5, 100)]);
    let out = |asked| Err(FetchError::OffsetOutOfRange { follower: b(2), asked: o(asked), start: o(50), end: o(100) });
    assert_eq!(test.try_fetch(&TestLeader::fetch_at(2, 49, 49)), out(49));
    let empty = |end| FollowerFetch { last_fetched_epoch: LeaderEpoch::NONE, ..TestLeader::fetch_at(2, end, end) };
    assert_eq!(test.try_fetch(&empty(101)), out(101));
    let older = FollowerFetch { last_fetched_epoch: e(1), ..TestLeader::fetch_at(2, 70, 70) };
    assert_eq!(test.try_fetch(&older), out(70));
    assert!(test.try_fetch(&empty(50)).is_ok());
}

#[test]
fn the_high_watermark_is_stalled_below_min_insync_replicas() {
    let mut test = TestLeader::replicated(&[1], 2);
    assert!(!test.leader.has_min_isr());
    assert_eq!(test.append(120), no_effects());
    assert_eq!(test.leader.high_watermark(), o(80));
    // Broker 2 comes back. The proposal is not enough: the high watermark moves once the ISR in the metadata is large
    // enough.
    let effects = test.fetch(2, 120);
    assert_eq!(effects.high_watermark, None);
    assert!(effects.propose_isr.is_some());
    assert_eq!(test.on_view(&view(&[1, 2], 8), &[1, 2, 3]), high_watermark(120));
}

#[test]
fn a_raised_min_insync_replicas_takes_effect_together_with_the_isr_of_the_same_metadata_version() {
    let mut test = TestLeader::replicated(&[1, 2], 1);
    let _ = test.fetch(2, 100);
    let _ = test.append(110);
    // One metadata version has both: `min.insync.replicas` 2, and an ISR that shrank after the minimum was raised.
    let raised = config(2, Durability::Replicated);
    let effects = test.leader.on_view(&view(&[1], 8), raised, &alive(&[1, 3]), test.now);
    assert_eq!(effects, no_effects());
    assert_eq!(test.leader.high_watermark(), o(100));
    let lowered = config(1, Durability::Replicated);
    assert_eq!(test.leader.on_view(&view(&[1], 8), lowered, &alive(&[1, 3]), test.now), high_watermark(110));
}

#[test]
fn a_smaller_isr_that_was_accepted_counts_only_once_the_metadata_shows_it() {
    // `min.insync.replicas` was 1 when the leader proposed to remove broker 2. If the controller has raised it to 2
    // meanwhile, it keeps broker 2 eligible (ELR), because nothing may be committed without it.
    let mut test = TestLeader::replicated(&[1, 2], 1);
    let _ = test.fetch(2, 100);
    let _ = test.append(110);
    let effects = test.leader.tick(LAG + ms(1));
    assert!(effects.propose_isr.is_some());
    let accepted = ProposalOutcome::Accepted { partition_epoch: PartitionEpoch::new(8) };
    assert_eq!(test.at(LAG + ms(2)).respond_to_proposal(accepted), no_effects());
    assert_eq!(test.leader.high_watermark(), o(100));
    test.at(LAG + ms(3));
    assert_eq!(test.on_view(&view(&[1], 8), &[1, 2, 3]), high_watermark(110));
}

#[test]
fn the_high_watermark_waits_for_a_replica_that_keeps_up_until_it_can_join() {
    let mut test = TestLeader::replicated(&[1], 1);
    // The proposal for broker 3 gets no response, so broker 2 can't be proposed.
    let _ = test.fetch(3, 100);
    assert!(test.leader.maximal_isr().contains(&b(3)));
    let _ = test.fetch(2, 100);
    let _ = test.append(110);
    let _ = test.fetch(3, 110);
    assert_eq!(test.leader.high_watermark(), o(100), "else broker 2 could never reach it");
    assert_eq!(test.fetch(2, 106), high_watermark(106));
    // The stream of broker 2 breaks, and the high watermark does not wait for it any more.
    assert_eq!(test.leader.on_session_closed(b(2), test.now), high_watermark(110));
}

#[test]
fn the_high_watermark_does_not_wait_for_a_replica_that_was_removed_from_the_isr() {
    // The controller removes broker 2 from the ISR because its disk is offline. Its stream is open, and it was caught
    // up until now.
    let mut test = TestLeader::replicated(&[1, 2], 1);
    let _ = test.fetch(2, 100);
    let _ = test.append(110);
    assert_eq!(test.leader.high_watermark(), o(100));
    let effects = test.on_view(&view(&[1], 8), &[1, 2, 3]);
    assert_eq!(effects, high_watermark(110));
}

#[test]
fn the_high_watermark_does_not_wait_for_a_replica_that_has_fallen_behind() {
    let mut test = TestLeader::replicated(&[1], 1);
    let _ = test.fetch(3, 100);
    let _ = test.fetch(2, 100);
    let _ = test.append(110);
    let _ = test.fetch(3, 110);
    let _ = test.at(LAG + ms(1)).fetch(3, 110);
    assert_eq!(test.leader.high_watermark(), o(110));
}

#[test]
fn an_older_decision_of_the_controller_changes_nothing() {
    let mut test = TestLeader::replicated(&[1, 2, 3], 2);
    let _ = test.on_view(&view(&[1, 2], 9), &[1, 2, 3]);
    let _ = test.on_view(&view(&[1, 2, 3], 8), &[1, 2, 3]);
    assert_eq!(test.leader.isr(), [b(1), b(2)]);
    let other_epoch = PartitionView { leader_epoch: e(4), ..view(&[1], 20) };
    let _ = test.on_view(&other_epoch, &[1, 2, 3]);
    assert_eq!(test.leader.isr(), [b(1), b(2)]);
}

#[test]
fn a_fetch_from_a_broker_that_is_no_replica_is_rejected() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    assert_eq!(test.try_fetch(&TestLeader::fetch_at(9, 100, 100)), Err(FetchError::NotReplica { follower: b(9) }));
}

#[test]
fn a_single_replica_commits_records_once_they_are_as_durable_as_promised() {
    let alone = PartitionView { replicas: vec![b(1)], has_abandoned_epochs: false, ..view(&[1], 7) };
    let alive = alive(&[1]);
    let make = |durability| Leader::new(b(1), &alone, config(1, durability), inherited(90), &alive, Duration::ZERO);
    let (_, effects) = make(Durability::Replicated);
    assert_eq!(effects, high_watermark(100));
    let (mut leader, effects) = make(Durability::Sync);
    assert_eq!(effects, no_effects());
    assert_eq!(leader.on_local_durable(o(100), Duration::ZERO), high_watermark(100));
}

#[test]
fn the_low_watermark_is_the_least_log_start_of_the_isr() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let _ = test.leader.on_log_start(o(60));
    let entry = FollowerFetch { log_start_offset: o(40), ..TestLeader::fetch_at(2, 100, 100) };
    let _ = test.try_fetch(&entry);
    assert_eq!(test.leader.low_watermark(), Some(o(40)));
    let entry = FollowerFetch { log_start_offset: o(60), ..entry };
    let _ = test.try_fetch(&entry);
    assert_eq!(test.leader.low_watermark(), Some(o(60)));
}

/// Replicas outside such a small ISR may lead as well (ELR), and may still have records that are deleted here.
#[test]
fn p6_there_is_no_low_watermark_below_min_insync_replicas() {
    let mut test = TestLeader::replicated(&[1], 2);
    let _ = test.leader.on_log_start(o(60));
    assert_eq!(test.leader.low_watermark(), None);
    let mut test = TestLeader::replicated(&[1], 1);
    let _ = test.leader.on_log_start(o(60));
    assert_eq!(test.leader.low_watermark(), Some(o(60)));
}

fn near(ids: &[u32]) -> std::collections::BTreeSet<BrokerId> {
    ids.iter().map(|id| b(*id)).collect()
}

#[test]
fn a_consumer_is_sent_to_a_near_replica_that_is_in_sync_online_and_has_the_offset() {
    let mut test = TestLeader::replicated(&[1, 2], 2);
    let to = |test: &TestLeader, offset, ids: &[u32]| test.leader.preferred_replica(o(offset), &near(ids), 0);
    assert_eq!(to(&test, 50, &[2]), None, "it has said nothing in this epoch");
    let _ = test.fetch(2, 100);
    let _ = test.fetch(3, 40);
    assert_eq!((to(&test, 50, &[2]), to(&test, 100, &[2, 3])), (Some(b(2)), Some(b(2))));
    assert_eq!(to(&test, 101, &[2]), None, "it does not have that offset");
    assert_eq!(to(&test, 20, &[3]), None, "not in sync");
    assert_eq!((to(&test, 50, &[]), to(&test, 50, &[7])), (None, None));
    assert_eq!(to(&test, 50, &[1, 2]), None, "the leader is as near, and knows more");
    let mut entry = TestLeader::fetch_at(2, 100, 100);
    entry.log_start_offset = o(30);
    test.try_fetch(&entry).unwrap();
    assert_eq!((to(&test, 29, &[2]), to(&test, 30, &[2])), (None, Some(b(2))), "it has deleted what is before");
    let _ = test.on_view(&view(&[1, 2], 8), &[1, 3]);
    assert_eq!(to(&test, 50, &[2]), None, "fenced");
}

#[test]
fn consumers_are_spread_over_the_replicas_near_them() {
    let mut test = TestLeader::new(&[1, 2, 3], 2, Durability::Sync);
    let _ = test.fetch(2, 100);
    let _ = test.fetch(3, 100);
    let to = |spread| test.leader.preferred_replica(o(10), &near(&[2, 3]), spread);
    assert_eq!([to(0), to(1), to(2), to(u64::MAX)], [Some(b(2)), Some(b(3)), Some(b(2)), Some(b(3))]);
}

#[test]
fn a_replica_on_a_slow_disk_can_leave_only_if_enough_others_are_in_sync_and_usable() {
    assert!(view(&[1, 2, 3], 1).can_spare(b(1), 2));
    assert!(view(&[2, 3], 1).can_spare(b(1), 2), "it has left the ISR already");
    assert!(!view(&[1, 2], 1).can_spare(b(1), 2));
    assert!(view(&[1, 2], 1).can_spare(b(1), 1));
    assert!(!view(&[1], 1).can_spare(b(1), 1), "nobody else has it");
    let corrupt = PartitionView { unusable: vec![b(3)], ..view(&[1, 2, 3], 1) };
    assert!(!corrupt.can_spare(b(1), 2));
}

#[test]
fn a_replica_on_a_full_disk_leaves_if_another_replica_leads_or_can_lead() {
    let led_by = |leader, isr: &[u32]| PartitionView { leader, ..view(isr, 1) };
    assert!(led_by(Some(b(1)), &[1, 2, 3]).can_leave_while_full(b(1), 2));
    assert!(!led_by(Some(b(1)), &[1, 2]).can_leave_while_full(b(1), 2), "the others could not take writes either");
    assert!(!led_by(Some(b(1)), &[1]).can_leave_while_full(b(1), 1), "nobody else has it");
    assert!(led_by(Some(b(2)), &[1, 2]).can_leave_while_full(b(1), 2), "it must not become the leader");
    assert!(!led_by(None, &[]).can_leave_while_full(b(1), 2), "it can serve reads");
}

#[test]
fn a_log_that_shrinks_under_its_leader_is_a_violation() {
    let mut test = TestLeader::replicated(&[1], 1);
    let _ = test.append(110);
    assert_eq!(test.leader.violation(), None);
    let has_panicked = catch_unwind(AssertUnwindSafe(|| test.append(105))).is_err();
    assert_eq!(has_panicked, cfg!(debug_assertions));
    let violation = test.leader.violation().unwrap().to_string();
    assert!(violation.contains("before.log.end <= log.end"), "{violation}");
}

//! Tests a simulated quorum in which controllers return with an old copy of their disk, or with an empty one (T53).

#![allow(clippy::unwrap_used)]

mod common;
mod simulated;

use std::sync::Arc;
use std::time::Duration;

use common::{DEADLINE, eventually};
use highwater_metadata::ClusterImage;
use highwater_types::ControllerId;
use simulated::{BROKERS, SimulatedQuorum};
use tokio::time::{Instant, timeout};

/// The time within which the controllers replace a leader that was killed.
const FAILOVER_MAX: Duration = Duration::from_millis(600);
/// A time in which every timeout of a controller passes, also the wait for further brokers.
const ALL_WAITS: Duration = Duration::from_secs(7);

async fn assert_no_active_controller(quorum: &SimulatedQuorum) {
    assert!(timeout(ALL_WAITS, quorum.active()).await.is_err(), "a controller without the newest metadata is active");
}

async fn assert_all_have(quorum: &SimulatedQuorum, image: &ClusterImage) {
    let active = quorum.settled().await;
    assert_eq!(quorum.running[&active].image().fork(&image.history()), None, "committed metadata is lost");
}

async fn assert_stops_as_diverged(quorum: &SimulatedQuorum, id: u64) {
    let reason = timeout(DEADLINE, quorum.running[&id].failed()).await.expect("the controller stops");
    assert!(reason.contains("has diverged"), "{reason}");
}

/// Copies the disk of a controller, which keeps running.
fn take_snapshot(quorum: &SimulatedQuorum, id: u64) {
    quorum.stores[&id].keep_copy();
}

/// Returns a quorum whose last change only the first controller has. That one is down. The second has missed the
/// change, and the third is down with a snapshot from before it.
async fn with_change_on_one_disk() -> (SimulatedQuorum, [u64; 3], Arc<ClusterImage>) {
    let (mut quorum, ids @ [leader, behind, restored]) = SimulatedQuorum::start().await;
    take_snapshot(&quorum, restored);
    quorum.cut(&[leader], &[behind]);
    let newest = quorum.change().await;
    quorum.kill(&[leader, restored]).await;
    quorum.heal(&[leader], &[behind]);
    quorum.stores[&restored].put_back();
    (quorum, ids, newest)
}

#[tokio::test(start_paused = true)]
async fn controllers_elect_no_log_that_lacks_what_a_broker_has_seen() {
    for unreached in [None, Some(1), Some(2)] {
        let (mut quorum, ids @ [leader, _, restored], newest) = with_change_on_one_disk().await;
        quorum.cut(&[BROKERS], unreached.map(|position| ids[position]).as_slice());
        let broker = quorum.run_broker(&newest);
        quorum.restart(&[restored]).await;
        assert_no_active_controller(&quorum).await;
        quorum.restart(&[leader]).await;
        assert_all_have(&quorum, &newest).await;
        broker.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_power_loss_two_of_three_controllers_wait_for_a_broker() {
    let (mut quorum, [leader, behind, restored], newest) = with_change_on_one_disk().await;
    quorum.kill(&[behind]).await;
    quorum.restart(&[behind, restored]).await;
    assert_no_active_controller(&quorum).await;
    quorum.run_broker(&newest);
    assert_no_active_controller(&quorum).await;
    quorum.restart(&[leader]).await;
    assert_all_have(&quorum, &newest).await;
}

#[tokio::test(start_paused = true)]
async fn a_controller_from_a_snapshot_does_not_follow_a_leader_that_was_replaced() {
    let (mut quorum, [replaced, one, other]) = SimulatedQuorum::start().await;
    take_snapshot(&quorum, other);
    quorum.cut(&[replaced], &[one, other]);
    quorum.cut(&[one, other], &[replaced]);
    quorum.running[&replaced].wait_active(false).await;
    let newest = quorum.change().await;
    quorum.kill(&[one, other]).await;
    quorum.heal(&[replaced, one, other], &[replaced, one, other]);
    quorum.stores[&other].put_back();
    quorum.restart(&[other]).await;
    quorum.run_broker(&newest);
    assert_no_active_controller(&quorum).await;
    quorum.restart(&[one]).await;
    assert_all_have(&quorum, &newest).await;
}

#[tokio::test(start_paused = true)]
async fn two_of_three_controllers_that_have_everything_continue_after_a_restart() {
    let (mut quorum, [dead, one, other]) = SimulatedQuorum::start().await;
    quorum.kill(&[dead]).await;
    for round in 0..3 {
        let newest = quorum.change().await;
        let leader = quorum.active().await;
        let restarted = [vec![one + other - leader], vec![leader], vec![one, other]];
        quorum.kill(&restarted[round]).await;
        wait_until_none_is_active(&quorum).await;
        quorum.restart(&restarted[round]).await;
        let registered = timeout(FAILOVER_MAX, quorum.run_broker(&newest)).await;
        registered.unwrap_or_else(|_| panic!("no controller is active in round {round}")).unwrap();
        assert_all_have(&quorum, &newest).await;
    }
}

async fn wait_until_none_is_active(quorum: &SimulatedQuorum) {
    for handle in quorum.running.values() {
        assert!(timeout(DEADLINE, handle.wait_active(false)).await.expect("steps aside"));
    }
}

#[tokio::test(start_paused = true)]
async fn ordinary_elections_wait_for_no_broker() {
    let (mut quorum, ids) = SimulatedQuorum::start::<5>().await;
    for _ in 0..2 {
        quorum.kill(&[quorum.settled().await]).await;
        timeout(FAILOVER_MAX, quorum.active()).await.expect("a failover in time");
    }
    quorum.kill(&Vec::from_iter(quorum.running.keys().copied())).await;
    quorum.restart(&ids).await;
    timeout(FAILOVER_MAX, quorum.active()).await.expect("all voters respond");
}

#[tokio::test(start_paused = true)]
async fn old_metadata_is_elected_if_no_controller_has_newer() {
    let (mut quorum, ids) = SimulatedQuorum::start::<3>().await;
    ids.iter().for_each(|id| take_snapshot(&quorum, *id));
    quorum.change().await;
    let lost = quorum.change().await;
    quorum.kill(&ids).await;
    quorum.stores.values().for_each(|store| store.put_back());
    let broker = quorum.run_broker(&lost);
    quorum.restart(&ids).await;
    timeout(DEADLINE, broker).await.expect("the broker is accepted").unwrap();
    assert!(quorum.change().await.fork(&lost.history()).is_some());
    quorum.settled().await;

    // A broker that still remembers the lost history holds up no later election.
    quorum.kill(&ids).await;
    quorum.restart(&ids[..2]).await;
    timeout(FAILOVER_MAX, quorum.run_broker(&lost)).await.expect("the broker is accepted").unwrap();
}

/// Rebuilds the quorum from an old copy of `survivor`, while the third controller keeps a longer committed log.
async fn rebuild_without_third(quorum: &mut SimulatedQuorum, [survivor, emptied, third]: [u64; 3], elections: usize) {
    take_snapshot(quorum, survivor);
    for _ in 0..elections {
        quorum.kill(&[survivor, emptied, third]).await;
        quorum.restart(&[survivor, emptied, third]).await;
        quorum.change().await;
    }
    for _ in 0..20 {
        quorum.change().await;
    }
    quorum.settled().await;
    quorum.kill(&[survivor, emptied, third]).await;
    quorum.stores[&survivor].put_back();
    quorum.stores[&emptied].wipe();
    quorum.rebuilds = true;
    quorum.restart(&[survivor, emptied]).await;
    quorum.rebuilds = false;
    quorum.change().await;
    quorum.settled().await;
}

/// The terms of the lost history are lower than those of the rebuilt quorum, the same, or higher.
#[tokio::test(start_paused = true)]
async fn a_controller_that_returns_with_the_log_from_before_a_rebuild_stops() {
    for (elections, first) in [(0, 0), (1, 0), (1, 1), (1, 2), (4, 0)] {
        let (mut quorum, mut ids) = SimulatedQuorum::start().await;
        ids.rotate_left(first);
        rebuild_without_third(&mut quorum, ids, elections).await;
        let third = ids[2];
        quorum.restart(&[third]).await;
        assert_stops_as_diverged(&quorum, third).await;
        quorum.kill(&[third]).await;
        let newest = quorum.change().await;
        quorum.stores[&third].wipe();
        quorum.restart(&[third]).await;
        assert_all_have(&quorum, &newest).await;
    }
}

/// The leader of the lost history was only cut off, and still sends its entries.
#[tokio::test(start_paused = true)]
async fn a_leader_with_another_history_stops_itself_and_not_the_quorum() {
    let (mut quorum, [old, survivor, emptied]) = SimulatedQuorum::start().await;
    take_snapshot(&quorum, survivor);
    for _ in 0..20 {
        quorum.change().await;
    }
    quorum.kill(&[survivor, emptied]).await;
    quorum.cut(&[old], &[survivor, emptied]);
    quorum.cut(&[survivor, emptied], &[old]);
    quorum.running[&old].wait_active(false).await;
    quorum.stores[&survivor].put_back();
    quorum.stores[&emptied].wipe();
    quorum.rebuilds = true;
    quorum.restart(&[survivor, emptied]).await;
    let newest = quorum.change().await;
    quorum.heal(&[old], &[survivor, emptied]);
    assert!(timeout(ALL_WAITS, quorum.running[&survivor].failed()).await.is_err(), "the quorum has stopped");
    quorum.heal(&[survivor, emptied], &[old]);
    assert_stops_as_diverged(&quorum, old).await;
    quorum.kill(&[old]).await;
    assert_all_have(&quorum, &newest).await;
}

#[tokio::test(start_paused = true)]
async fn the_vote_of_a_controller_that_has_since_lost_its_disk_does_not_count() {
    let (mut quorum, ids @ [leader, candidate, emptied, late, follower]) = SimulatedQuorum::start().await;
    let term = quorum.running[&leader].raft_position().term;
    quorum.cut(&[leader], &[candidate, emptied, late]);
    quorum.cut(&[emptied, late], &ids);
    quorum.cut(&[candidate], &[leader, follower]);
    quorum.delay_votes(Some((candidate, late)));
    eventually("the first vote", || async { (quorum.running[&emptied].raft_position().term > term).then_some(()) })
        .await;
    let voted_at = Instant::now();

    quorum.kill(&[emptied]).await;
    quorum.cut(&[candidate], &[emptied]);
    quorum.stores[&emptied].wipe();
    quorum.heal(&[leader, emptied], &[leader, emptied, late]);
    quorum.restart(&[emptied]).await;
    eventually("all metadata on the new disk", || async { (!quorum.running[&emptied].is_incomplete()).then_some(()) })
        .await;
    quorum.cut(&[leader], &[late]);
    let newest = quorum.change().await;

    // The lease of the leader ends at the late voter, and the request for its vote has not timed out yet.
    tokio::time::sleep(Duration::from_millis(310)).await;
    assert!(voted_at.elapsed() < Duration::from_secs(1), "{:?}", voted_at.elapsed());
    quorum.delay_votes(None);
    let is_elected = || async {
        (quorum.running[&candidate].active_controller() == Some(ControllerId::new(candidate))).then_some(())
    };
    assert!(timeout(FAILOVER_MAX, eventually("the election", is_elected)).await.is_err(), "it lacks the last change");
    assert!(quorum.running[&late].raft_position().term > term, "the late voter has voted");
    quorum.heal(&ids, &ids);
    assert_all_have(&quorum, &newest).await;
}

//! Unclean elections with a log whose records were all deleted.

use crate::cluster::Cluster;
use crate::restored::ClusterWithDataDirs;

/// Broker 1 has records up to `end`, the last one of `epoch`. Broker 2 is empty at offset 100, and broker 3 at 0.
/// Returns the winner.
fn elect(cluster: &mut Cluster, epoch: i32, end: i64) -> Option<u32> {
    assert_eq!(cluster.leader(), None);
    cluster.report_end(1, epoch, end);
    cluster.report_log(2, -1, 100..100, 100);
    cluster.report_end(3, -1, 0);
    cluster.leader()
}

fn lose_power(cluster: &mut Cluster) {
    (1..=3).rev().for_each(|id| cluster.fence(id));
    for id in 1..=3 {
        cluster.register(id, None, true).unwrap();
    }
    (1..=3).for_each(|id| cluster.unfence(id));
}

fn after_power_loss() -> Cluster {
    let mut cluster = Cluster::with_topic(3, &[("durability", "replicated"), ("unclean.leader.election", "balanced")]);
    lose_power(&mut cluster);
    cluster
}

#[test]
fn an_emptied_log_wins_only_against_shorter_logs() {
    for (end, winner) in [(60, 2), (100, 1), (120, 1)] {
        assert_eq!(elect(&mut after_power_loss(), 0, end), Some(winner), "{end}");
    }
}

#[test]
fn an_emptied_log_from_before_an_unclean_election_ranks_lowest() {
    for (was_in_sync_since, winner) in [(false, 1), (true, 2)] {
        let mut cluster = after_power_loss();
        cluster.report_end(1, 0, 40);
        (2..=3).for_each(|id| cluster.report_end(id, 0, 30));
        let elected_in = cluster.partition().leader_epoch.get();
        if was_in_sync_since {
            cluster.set_isr(&[1, 2]);
        }
        lose_power(&mut cluster);
        assert_eq!(elect(&mut cluster, elected_in, 60), Some(winner));
    }
}

#[test]
fn after_a_restore_an_emptied_log_wins_only_against_shorter_logs() {
    for (end, winner) in [(60, 2), (100, 1)] {
        let mut test = ClusterWithDataDirs::new(&[]);
        let backup = test.cluster.image.clone();
        test.cluster.fence(3);
        test.show_metadata();
        test.restore(&backup);
        (1..=3).for_each(|id| test.register(id));
        assert_eq!(elect(&mut test.cluster, 4, end), Some(winner), "{end}");
    }
}

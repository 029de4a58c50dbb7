//! Partitions that were moved between a backup of the metadata and its restore (T52, T53).

use highwater_metadata::*;
use highwater_types::*;

use crate::cluster::{b, ids};
use crate::restored::ClusterWithDataDirs;

/// The backup has brokers 1 to 3 as the replicas. Brokers 4 and 5 join after it, and it is restored. Brokers 1 to 3
/// start, and have no log. `first_knows_all` is false if broker 1 was off when brokers 4 and 5 joined.
fn restored_after_growth(policy: &str, first_knows_all: bool) -> ClusterWithDataDirs {
    let mut test = ClusterWithDataDirs::new(&[("unclean.leader.election", policy)]);
    let backup = test.cluster.image.clone();
    test.cluster.fence(1);
    let before_growth = test.cluster.image.history();
    for id in [4, 5] {
        test.cluster.register(id, None, false).unwrap();
        test.cluster.unfence(id);
    }
    test.show_metadata();
    test.known.insert(1, if first_knows_all { test.cluster.image.history() } else { before_growth });
    test.restore(&backup);
    for id in 1..=3 {
        test.register_fenced(id);
        test.cluster.report_unusable(id, false, true);
        test.cluster.unfence(id);
        test.show_metadata();
    }
    (1..=3).for_each(|id| test.cluster.report_end(id, -1, 0));
    test
}

#[test]
fn after_a_restore_the_longest_log_leads_although_the_metadata_does_not_name_its_broker() {
    for (policy, first_knows_all) in [("none", true), ("none", false), ("balanced", true)] {
        let mut test = restored_after_growth(policy, first_knows_all);
        assert_eq!((test.cluster.leader(), test.cluster.partition().unheard_brokers()), (None, &ids(&[4, 5])[..]));
        test.register(4);
        test.cluster.report_end(4, 2, 90);
        assert_eq!(test.cluster.leader(), None, "5 may have more");
        test.register(5);
        test.cluster.report_end(5, 2, 100);
        assert_eq!(test.cluster.leader(), Some(5));
        test.cluster.set_isr(&[5]);
        test.cluster.set_isr(&[1, 5]);
        assert!(test.cluster.partition().is_moving(), "the logs that were found stay until two others are in sync");
        test.cluster.propose(test.cluster.proposal(&[1, 2, 5])).unwrap_err();
        assert_eq!(test.cluster.partition().replicas, ids(&[1, 2, 3]), "the restored replicas have the records again");
    }
}

#[test]
fn after_a_restore_a_partition_whose_logs_are_not_found_has_no_leader() {
    let mut test = restored_after_growth("none", true);
    for id in [4, 5] {
        test.register(id);
        test.cluster.report_no_log(id);
    }
    let state = test.cluster.partition();
    assert_eq!((state.leader(), &state.replicas, state.unheard_brokers()), (None, &ids(&[1, 2, 3]), &[][..]));
}

#[test]
fn an_operator_can_end_the_search_for_logs() {
    let mut test = restored_after_growth("none", true);
    test.register(4);
    test.cluster.report_end(4, 2, 90);
    let partitions = [test.cluster.topic_partition()].into();
    test.cluster.run(&AdminCommand::ElectLeaders { election: Election::Unclean, partitions }).unwrap();
    (1..=3).for_each(|id| test.cluster.report_end(id, -1, 0));
    let state = test.cluster.partition();
    assert_eq!((state.leader(), &state.unclean.as_ref().unwrap().not_heard), (Some(b(4)), &ids(&[5])));
}

/// Brokers store the history in a slot of 4 KiB.
#[test]
fn the_history_of_a_large_cluster_fits_into_a_data_dirs_file() {
    for brokers in [3, 100, 300] {
        let mut cluster = crate::cluster::Cluster::new(0);
        cluster.image.version = MetadataVersion::new(1 << 32);
        for number in 0..brokers {
            cluster.register(u32::MAX - number, None, false).unwrap();
        }
        for number in 0..100 {
            cluster
                .image
                .replay(&Record::TermBegan {
                    id: u64::MAX - number,
                    controller: ControllerId::new(1),
                    at: TimestampMs::NONE,
                })
                .unwrap();
        }
        assert!(cluster.image.history().to_json().len() < 4_000, "{brokers} brokers");
    }
}

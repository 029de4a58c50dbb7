//! Replicas that fetch a corrupt compacted log, or an unreadable one, again.

use highwater_metadata::{Availability, CommandError, ReplicaReport};

use crate::cluster::{Cluster, b, ids, replicas_with};

fn report(cluster: &mut Cluster, id: u32, availability: Availability) {
    cluster.report_replica(id, ReplicaReport { availability, ..ReplicaReport::default() });
}

#[test]
fn an_unrepairable_replica_is_not_eligible_once_it_may_replace_its_log() {
    for (corrupt, intact) in [(1, 2), (2, 1)] {
        let mut cluster = Cluster::with_topic(2, &[("min.insync.replicas", "2")]);
        let created_in = cluster.partition().leader_epoch;
        report(&mut cluster, corrupt, Availability::Unrepairable);
        let state = cluster.partition();
        assert_eq!((state.leader(), &state.isr), (Some(b(intact)), &ids(&[intact])));
        assert!(state.predates_replica(b(corrupt), created_in));
        assert!(!state.predates_replica(b(corrupt), state.leader_epoch));

        report(&mut cluster, corrupt, Availability::Online);
        cluster.fence(intact);
        let state = cluster.partition();
        assert_eq!((state.leader(), &state.elr, &state.last_known_elr), (None, &ids(&[intact]), &ids(&[])));
    }
}

#[test]
fn the_fetches_of_a_replaced_log_do_not_bring_its_replica_into_the_isr() {
    let mut cluster = Cluster::with_topic(3, &[]);
    let old_epoch = cluster.partition().leader_epoch;
    report(&mut cluster, 3, Availability::Unrepairable);
    cluster.set_isr(&[1, 2]);
    report(&mut cluster, 3, Availability::Online);
    assert_eq!(cluster.partition().leader_epoch, old_epoch.next(), "the log is replaced once");
    let mut late = cluster.proposal(&[1, 2, 3]);
    late.leader_epoch = old_epoch;
    assert!(matches!(cluster.propose(late), Err(CommandError::FencedLeaderEpoch { .. })));
    cluster.set_isr(&[1, 2, 3]);
    assert_eq!(cluster.partition().condition(b(3)).new_since, None);
}

#[test]
fn an_unrepairable_replica_keeps_its_log_until_a_usable_one_leads() {
    let newcomers = |cluster: &Cluster| replicas_with(cluster.partition(), |condition| condition.new_since.is_some());
    for is_leader_down in [false, true] {
        let mut cluster = Cluster::with_topic(2, &[("min.insync.replicas", "2")]);
        report(&mut cluster, 2, Availability::Unusable);
        if is_leader_down {
            cluster.fence(1);
        } else {
            report(&mut cluster, 1, Availability::Unrepairable);
        }
        report(&mut cluster, 2, Availability::Unrepairable);
        assert!(cluster.partition().elr.contains(&b(2)));
        assert_eq!(newcomers(&cluster), ids(&[]));

        cluster.unfence(1);
        report(&mut cluster, 1, Availability::Online);
        assert_eq!((cluster.leader(), newcomers(&cluster)), (Some(1), ids(&[2])));
    }
}

#[test]
fn an_unreadable_log_is_neither_elected_nor_replaced_while_the_other_replica_is_down() {
    let mut cluster = Cluster::with_topic(2, &[("min.insync.replicas", "2")]);
    let created_in = cluster.partition().leader_epoch;
    cluster.fence(2);
    cluster.fence(1);
    report(&mut cluster, 2, Availability::Unreadable);
    cluster.unfence(2);
    assert_eq!(cluster.leader(), None);
    assert!(cluster.partition().is_candidate(b(2)) && !cluster.partition().predates_replica(b(2), created_in));

    cluster.unfence(1);
    let state = cluster.partition();
    assert!(state.leader() == Some(b(1)) && state.predates_replica(b(2), created_in));
    assert_eq!(state.condition(b(2)).availability, Availability::Unopened, "the log is replaced once");
}

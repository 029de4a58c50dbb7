//! ISR proposals, topics, and elections that are asked for (T13, T15, T16, T19, T21).

use std::collections::BTreeSet;

use crate::cluster::{Cluster, b, ids, strings};
use highwater_metadata::*;
use highwater_types::*;

#[test]
fn an_isr_change_is_compare_and_set_on_the_partition_epoch() {
    let mut cluster = Cluster::with_topic(3, &[]);
    let proposal = cluster.proposal(&[1, 2]);
    let altered = cluster.propose(proposal.clone()).unwrap();
    assert_eq!((altered.isr, altered.partition_epoch.get(), altered.leader_epoch.get()), (ids(&[1, 2]), 1, 0));
    let error = cluster.propose(proposal).unwrap_err();
    assert_eq!(error.code(), ErrorCode::InvalidUpdateVersion);
    assert_eq!(cluster.partition().partition_epoch.get(), 1);
}

#[test]
fn each_kind_of_invalid_proposal_is_rejected_with_its_own_error() {
    let mut cluster = Cluster::with_topic(3, &[]);
    cluster.register(4, None, false).unwrap();
    cluster.unfence(4);
    let good = cluster.proposal(&[1, 2]);
    let code = |cluster: &mut Cluster, broker, change: &dyn Fn(&mut AlterPartition)| {
        let mut proposal = good.clone();
        change(&mut proposal);
        cluster.propose_as(broker, proposal).unwrap_err().code()
    };
    let c = &mut cluster;
    assert_eq!(code(c, 2, &|_| ()), ErrorCode::NotLeader);
    assert_eq!(code(c, 1, &|p| p.leader_epoch = LeaderEpoch::new(-1)), ErrorCode::FencedLeaderEpoch);
    assert_eq!(code(c, 1, &|p| p.leader_epoch = LeaderEpoch::new(1)), ErrorCode::UnknownLeaderEpoch);
    assert_eq!(code(c, 1, &|p| p.partition.topic = TopicId::NIL), ErrorCode::UnknownTopicId);
    assert_eq!(code(c, 1, &|p| p.partition.partition = PartitionId::new(9)), ErrorCode::UnknownPartition);
    assert_eq!(code(c, 1, &|p| _ = p.new_isr.remove(0)), ErrorCode::InvalidRequest);
    assert_eq!(code(c, 1, &|p| p.new_isr.push(p.new_isr[1])), ErrorCode::InvalidRequest);
    assert_eq!(code(c, 1, &|p| p.new_isr[1].broker = b(4)), ErrorCode::InvalidRequest);
    let stale = NodeCommand::AlterPartitions {
        broker: b(1),
        broker_epoch: BrokerEpoch::new(99),
        partitions: vec![good.clone()],
    };
    assert_eq!(c.run(&stale).unwrap_err().code(), ErrorCode::StaleBrokerEpoch);
    assert_eq!(c.partition().partition_epoch, PartitionEpoch::FIRST, "nothing was changed");
    c.propose(good).unwrap();
}

#[test]
fn a_member_that_has_not_fetched_yet_may_stay_without_its_broker_epoch() {
    let mut cluster = Cluster::with_topic(3, &[]);
    let mut proposal = cluster.proposal(&[1, 2]);
    proposal.new_isr[1].broker_epoch = BrokerEpoch::NONE;
    cluster.propose(proposal).unwrap();
}

#[test]
fn min_insync_replicas_is_bounded_by_the_replication_factor() {
    let mut cluster = Cluster::with_topic(2, &[("min.insync.replicas", "5")]);
    cluster.set_isr(&[1]);
    assert_eq!(cluster.partition().elr, ids(&[2]), "below the effective minimum of 2");
    cluster.set_isr(&[1, 2]);
    assert_eq!(cluster.partition().elr, ids(&[]), "2 of 2 reach it");
}

#[test]
fn a_change_of_min_insync_replicas_invalidates_earlier_proposals() {
    let mut cluster = Cluster::with_topic(2, &[("min.insync.replicas", "1")]);
    let old = cluster.proposal(&[1]);
    cluster.alter(&[("min.insync.replicas", "2")], 0).unwrap();
    let error = cluster.propose(old).unwrap_err();
    assert_eq!(error.code(), ErrorCode::InvalidUpdateVersion, "else 2 were eligible, and 1 went on without it");
    cluster.set_isr(&[1]);
    assert_eq!(cluster.partition().elr, ids(&[2]));
}

#[test]
fn after_min_insync_replicas_is_lowered_replicas_outside_the_isr_are_not_eligible_any_more() {
    let mut cluster = Cluster::with_topic(2, &[]);
    cluster.set_isr(&[1]);
    cluster.alter(&[("min.insync.replicas", "1")], 0).unwrap();
    assert_eq!(cluster.partition().elr, ids(&[]));
    cluster.fence(1);
    assert_eq!((cluster.leader(), &cluster.partition().elr), (None, &ids(&[1])));
}

#[test]
fn a_topic_created_again_is_another_topic() {
    let mut cluster = Cluster::with_topic(1, &[]);
    let first = cluster.topic_partition();
    cluster.run(&AdminCommand::DeleteTopic { name: "t".into() }).unwrap();
    assert!(cluster.image.partition(first).is_none());
    cluster.seed = 7;
    cluster.create("t", vec![ids(&[1])], &[]).unwrap();
    assert_ne!(cluster.topic_partition().topic, first.topic);
    assert_eq!(cluster.image.topic_by_name("t").unwrap().id, cluster.topic_partition().topic);
    // A request for the first topic does not delete the second one.
    let late = cluster.run(&AdminCommand::DeleteTopicById { topic: first.topic });
    assert_eq!(late.unwrap_err().code(), ErrorCode::UnknownTopicId);
    let second = cluster.topic_partition().topic;
    cluster.run(&AdminCommand::DeleteTopicById { topic: second }).unwrap();
    assert!(cluster.image.topic_by_name("t").is_none());
}

#[test]
fn invalid_requests_for_topics_are_rejected_with_their_own_errors_and_change_nothing() {
    let mut cluster = Cluster::with_topic(2, &[]);
    let version = cluster.image.version;
    let c = &mut cluster;
    let code = |r: Result<CommandResponse, CommandError>| r.unwrap_err().code();
    assert_eq!(code(c.place("a b", 1, 1)), ErrorCode::InvalidTopicName);
    assert_eq!(code(c.place("t", 1, 1)), ErrorCode::TopicAlreadyExists);
    assert_eq!(code(c.place("n", 0, 1)), ErrorCode::InvalidPartitionCount);
    assert_eq!(code(c.place("n", PARTITIONS_PER_TOPIC_MAX + 1, 1)), ErrorCode::InvalidPartitionCount);
    assert_eq!(code(c.place("n", 1, 3)), ErrorCode::InvalidReplicationFactor);
    assert_eq!(code(c.place("n", 1, REPLICATION_FACTOR_MAX + 1)), ErrorCode::InvalidReplicationFactor);
    assert_eq!(code(c.create("n", vec![ids(&[1, 1])], &[])), ErrorCode::InvalidReplicaAssignment);
    assert_eq!(code(c.create("n", vec![ids(&[1, 9])], &[])), ErrorCode::InvalidReplicaAssignment);
    assert_eq!(code(c.create("n", vec![ids(&[1]), ids(&[1, 2])], &[])), ErrorCode::InvalidReplicaAssignment);
    assert_eq!(code(c.create("n", vec![ids(&[1])], &[("x", "1")])), ErrorCode::InvalidConfig);
    assert_eq!(code(c.alter(&[("retention.ms", "x")], 5)), ErrorCode::InvalidConfig);
    assert_eq!(code(c.alter(&[("retention.ms", "5")], PARTITIONS_PER_TOPIC_MAX + 1)), ErrorCode::InvalidPartitionCount);
    assert_eq!(code(c.run(&AdminCommand::DeleteTopic { name: "n".into() })), ErrorCode::UnknownTopic);
    assert_eq!(c.image.version, version);
}

#[test]
fn the_number_of_partitions_can_grow_and_never_shrinks() {
    let mut cluster = Cluster::with_topic(3, &[]);
    cluster.alter(&[("retention.ms", "5")], 4).unwrap();
    let topic = cluster.image.topic_by_name("t").unwrap();
    assert_eq!((topic.partitions.len(), topic.config().retention_ms), (4, Some(5)));
    assert!(topic.partitions.iter().all(|p| p.replicas.len() == 3 && p.isr.len() == 3));
    assert_eq!(cluster.alter(&[], 3).unwrap_err().code(), ErrorCode::InvalidPartitionCount);
}

#[test]
fn a_response_shows_the_topic_as_it_will_be() {
    let mut cluster = Cluster::with_topic(3, &[]);
    let response = cluster.alter(&[("min.insync.replicas", "1")], 4).unwrap();
    let CommandResponse::Topic { topic } = response else { panic!("{response:?}") };
    assert_eq!(&topic, cluster.image.topic_by_name("t").unwrap().as_ref());
}

#[test]
fn validate_only_returns_the_topic_and_changes_nothing() {
    let mut cluster = Cluster::new(3);
    let before = cluster.image.clone();
    let response = cluster.run(&AdminCommand::CreateTopic {
        name: "v".into(),
        partitions: 6,
        replication_factor: 3,
        configs: strings(&[]),
        assignments: vec![],
        validate_only: true,
    });
    assert!(matches!(response, Ok(CommandResponse::Topic { topic }) if topic.partitions.len() == 6));
    assert_eq!(cluster.image, before);
}

#[test]
fn a_topic_can_be_created_while_a_broker_is_down() {
    let mut cluster = Cluster::new(3);
    cluster.fence(2);
    cluster.place("d", 3, 3).unwrap();
    let topic = cluster.image.topic_by_name("d").unwrap();
    for p in &topic.partitions {
        assert_eq!((p.replicas.len(), p.isr.len(), p.is_offline()), (3, 2, false));
        assert!(!p.isr.contains(&b(2)) && p.isr.contains(&p.replicas[0]));
    }
    cluster.place("e", 3, 2).unwrap();
    assert!(cluster.image.topic_by_name("e").unwrap().partitions.iter().all(|p| !p.replicas.contains(&b(2))));
}

#[test]
fn leadership_returns_to_the_first_replica_when_asked() {
    let mut cluster = Cluster::with_topic(3, &[]);
    cluster.fence(1);
    cluster.restart_clean(1);
    assert_eq!(cluster.elect_preferred(), 0, "1 is not in sync");
    cluster.set_isr(&[1, 2, 3]);
    let epoch = cluster.partition().leader_epoch;
    assert_eq!(cluster.elect_preferred(), 1);
    assert_eq!((cluster.leader(), cluster.partition().leader_epoch), (Some(1), epoch.next()));
}

#[test]
fn partitions_return_to_each_preferred_leader_a_few_at_a_time() {
    let mut cluster = Cluster::new(3);
    // Broker 1 is the preferred leader of seven partitions, and broker 3 of one.
    let mut assignments = vec![ids(&[1, 2]); 7];
    assignments.push(ids(&[3, 2]));
    cluster.create("t", assignments, &[]).unwrap();
    for drained in [true, false] {
        for broker in [b(1), b(3)] {
            cluster.run(&AdminCommand::SetBrokerDrained { broker, drained }).unwrap();
        }
    }
    let led_by = |cluster: &Cluster| [1, 2, 3].map(|id| cluster.image.led_by(b(id)));
    assert_eq!(led_by(&cluster), [0, 8, 0]);

    let must_stay = cluster.topic_partition();
    let steps = [(); 3].map(|()| {
        let returns = next_preferred_returns(&cluster.image, |partition| partition == must_stay, 3);
        let step = (returns.partitions.len(), returns.has_more);
        if !returns.partitions.is_empty() {
            let partitions = returns.partitions;
            cluster.run(&AdminCommand::ElectLeaders { election: Election::Preferred, partitions }).unwrap();
        }
        step
    });
    assert_eq!(steps, [(4, true), (3, false), (0, false)]);
    assert_eq!(led_by(&cluster), [6, 1, 1]);
}

#[test]
fn preferred_elections_skip_a_broker_whose_disk_is_full() {
    let mut cluster = Cluster::with_topic(3, &[]);
    // A broker with a full disk reports its copies as unusable if other replicas can take writes.
    cluster.report_unusable(1, true, false);
    assert_eq!((cluster.leader(), &cluster.partition().isr), (Some(2), &ids(&[2, 3])));
    assert_eq!(cluster.elect_preferred(), 0);
    assert!(next_preferred_returns(&cluster.image, |_| false, 30).partitions.is_empty());
    cluster.report_unusable(1, false, false);
    cluster.set_isr(&[1, 2, 3]);
    assert_eq!(cluster.elect_preferred(), 1);
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn controllers_can_be_added_and_removed() {
    let mut cluster = Cluster::new(0);
    let controller = ControllerId::new(4);
    let endpoint = HostPort::new("h", 1);
    cluster.run(&NodeCommand::AddController { controller, endpoint: endpoint.clone() }).unwrap();
    assert_eq!(cluster.image.controllers[&controller].endpoint, endpoint);
    cluster.run(&NodeCommand::RemoveController { controller }).unwrap();
    let again = cluster.run(&NodeCommand::RemoveController { controller });
    assert_eq!(again.unwrap_err().code(), ErrorCode::UnknownController);
}

#[test]
fn the_cluster_is_created_once() {
    let mut cluster = Cluster::new(0);
    let create = |id: Option<&str>| NodeCommand::CreateCluster { cluster_id: id.map(str::to_owned) };
    assert!(cluster.run(&create(None)).is_ok() && cluster.run(&create(Some("c"))).is_ok());
    assert_eq!(cluster.run(&create(Some("d"))).unwrap_err().code(), ErrorCode::Conflict);
    assert_eq!(cluster.image.cluster_id, "c");
    let empty = ClusterImage::default();
    let decision = decide(&empty, &create(None), 3).unwrap();
    assert!(matches!(&decision.records[..], [.., Record::ClusterCreated { cluster_id }, _] if cluster_id.len() == 32));
}

#[test]
fn each_cluster_counts_its_producer_ids_in_a_range_of_its_own() {
    let first_id = |seed| {
        let mut image = ClusterImage::default();
        let create = NodeCommand::CreateCluster { cluster_id: Some("same".into()) };
        image.replay_all(&decide(&image, &create, seed).unwrap().records).unwrap();
        image.next_producer_id.0.get()
    };
    let ids: std::collections::BTreeSet<i64> = (0..100).map(first_id).collect();
    assert!(ids.len() > 90, "{ids:?}");
    assert!(ids.iter().all(|id| id % (1 << 40) == 0 && (1 << 40..1 << 53).contains(id)), "{ids:?}");
}

#[test]
fn records_tolerate_fields_of_newer_versions() {
    let json = br#"{"type":"topic_deleted","topic":"000000000000000000000000000000aa","at":1,"by":"newer"}"#;
    assert!(matches!(Record::from_json(json), Ok(Record::TopicDeleted { .. })));
    let error = Record::from_json(b"{\"type\":\"nonsense\"}").unwrap_err();
    assert!(error.to_string().contains("metadata record"), "{error}");
}

#[test]
fn a_record_that_does_not_fit_changes_nothing() {
    let mut image = Cluster::with_topic(1, &[]).image;
    let before = image.clone();
    let topic = TopicId::from_u128(5);
    assert!(image.replay(&Record::TopicDeleted { topic, at: TimestampMs::NONE }).is_err());
    assert!(image.replay(&Record::PartitionsAdded { topic, partitions: vec![], creator: None }).is_err());
    let known = image.topic_by_name("t").unwrap();
    let partition = TopicPartition::new(known.id, PartitionId::new(1));
    let state = known.partition(PartitionId::new(0)).unwrap().clone();
    assert!(image.replay(&Record::PartitionChanged { partition, state }).is_err());
    assert_eq!(image, before);
}

#[test]
fn defaults_replace_only_numbers_that_were_left_out() {
    let create = |partitions, replication_factor, assignments| AdminCommand::CreateTopic {
        name: "t".into(),
        partitions,
        replication_factor,
        configs: strings(&[]),
        assignments,
        validate_only: false,
    };
    assert_eq!(create(0, 2, vec![]).with_defaults(6, 3), create(6, 2, vec![]));
    let exact = create(0, 0, vec![ids(&[1])]);
    assert_eq!(exact.clone().with_defaults(6, 3), exact);
}

fn elect(cluster: &mut Cluster, election: Election) -> Vec<ElectionOutcome> {
    let partitions = BTreeSet::from([cluster.topic_partition()]);
    match cluster.run(&AdminCommand::ElectLeaders { election, partitions }) {
        Ok(CommandResponse::LeadersElected { partitions }) => {
            partitions.into_iter().map(|(_, outcome)| outcome).collect()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_election_returns_an_outcome_for_each_partition() {
    let mut cluster = Cluster::with_topic(3, &[]);
    assert_eq!(elect(&mut cluster, Election::Preferred), [ElectionOutcome::NotNeeded]);
    assert_eq!(elect(&mut cluster, Election::Unclean), [ElectionOutcome::NotNeeded]);
    cluster.fence(1);
    cluster.restart_clean(1);
    assert_eq!(elect(&mut cluster, Election::Preferred), [ElectionOutcome::PreferredNotAvailable]);
    cluster.set_isr(&[1, 2, 3]);
    assert_eq!(elect(&mut cluster, Election::Preferred), [ElectionOutcome::Elected]);
    assert_eq!(cluster.leader(), Some(1));
    let unknown = TopicPartition::new(cluster.topic_partition().topic, PartitionId::new(9));
    let command = AdminCommand::ElectLeaders { election: Election::Preferred, partitions: BTreeSet::from([unknown]) };
    let expected = vec![(unknown, ElectionOutcome::UnknownPartition)];
    assert_eq!(cluster.run(&command), Ok(CommandResponse::LeadersElected { partitions: expected }));
    // A request for all partitions returns only those for which an election was needed.
    let command = AdminCommand::ElectLeaders { election: Election::Preferred, partitions: BTreeSet::new() };
    assert_eq!(cluster.run(&command), Ok(CommandResponse::LeadersElected { partitions: vec![] }));
}

#[test]
fn an_unclean_election_that_an_operator_asks_for_chooses_the_longest_log_whatever_the_policy() {
    let mut cluster = Cluster::with_topic(3, &[("min.insync.replicas", "1")]);
    cluster.set_isr(&[1]);
    cluster.fence(1);
    assert_eq!(cluster.leader(), None);
    assert!(!cluster.image.awaits_log_end(cluster.topic_partition(), b(2)), "the policy is none");
    assert_eq!(elect(&mut cluster, Election::Unclean), [ElectionOutcome::Awaited]);
    cluster.report_end(2, 0, 5);
    assert_eq!(cluster.leader(), None);
    cluster.report_end(3, 0, 7);
    assert_eq!(cluster.leader(), Some(3));
    let p = cluster.partition();
    assert!(p.recovering && !p.unclean_asked() && p.unclean.as_ref().unwrap().chosen.broker == b(3));
    // The next failure is decided by the topic's policy again.
    cluster.fence(3);
    assert_eq!(cluster.leader(), None);
    assert!(!cluster.image.awaits_log_end(cluster.topic_partition(), b(2)));
    cluster.fence(2);
    assert_eq!(elect(&mut cluster, Election::Unclean), [ElectionOutcome::NoReplicaAvailable]);
}

/// Returns a request that changes only the given configs.
fn alter(set: &[(&str, &str)], unset: &[&str], lists: &[(&str, &str, bool)]) -> AdminCommand {
    let list = |(key, items, add): &(&str, &str, bool)| ListChange {
        key: (*key).to_owned(),
        items: (*items).to_owned(),
        add: *add,
    };
    AdminCommand::AlterTopic {
        name: "t".into(),
        set_configs: strings(set),
        unset_configs: unset.iter().map(|key| (*key).to_owned()).collect(),
        list_changes: lists.iter().map(list).collect(),
        partitions: 0,
        must_grow: false,
        assignments: Vec::new(),
        validate_only: false,
    }
}

#[test]
fn changes_of_lists_apply_to_the_config_at_the_time_of_the_decision() {
    let mut cluster = Cluster::with_topic(3, &[]);
    const POLICY: &str = "cleanup.policy";
    let policy = |cluster: &Cluster| cluster.image.topic_by_name("t").unwrap().configs.get(POLICY).cloned();
    // Two clients have both seen the default, and add an item at the same time.
    cluster.run(&alter(&[], &[], &[(POLICY, "compact", true)])).unwrap();
    cluster.run(&alter(&[], &[], &[(POLICY, "compact", true)])).unwrap();
    assert_eq!(policy(&cluster).as_deref(), Some("delete,compact"));
    cluster.run(&alter(&[], &[], &[(POLICY, "delete", false), (POLICY, " compact ", true)])).unwrap();
    assert_eq!(policy(&cluster).as_deref(), Some("compact"));
    for wrong in [
        alter(&[], &[], &[(POLICY, "rot", true)]),
        alter(&[], &[], &[("retention.ms", "5", true)]),
        alter(&[], &[], &[("no.such", "5", true)]),
        alter(&[(POLICY, "delete")], &[], &[(POLICY, "compact", true)]),
        alter(&[], &[POLICY], &[(POLICY, "compact", true)]),
    ] {
        assert_eq!(cluster.run(&wrong).unwrap_err().code(), ErrorCode::InvalidConfig, "{wrong:?}");
    }
    assert_eq!(policy(&cluster).as_deref(), Some("compact"));
    cluster.run(&alter(&[], &[], &[(POLICY, "compact", false)])).unwrap();
    assert_eq!(policy(&cluster).as_deref(), Some(""), "as in Kafka, the empty policy keeps all records");
}

#[test]
fn a_request_that_must_add_partitions_fails_if_another_has_added_them_already() {
    let mut cluster = Cluster::with_topic(3, &[]);
    let grow = |to, must| {
        let mut command = alter(&[], &[], &[]);
        let AdminCommand::AlterTopic { partitions, must_grow, .. } = &mut command else { unreachable!() };
        *partitions = to;
        *must_grow = must;
        command
    };
    cluster.run(&grow(3, true)).unwrap();
    assert_eq!(cluster.run(&grow(3, true)).unwrap_err().code(), ErrorCode::InvalidPartitionCount);
    cluster.run(&grow(3, false)).unwrap();
    assert_eq!(cluster.image.topic_by_name("t").unwrap().partitions.len(), 3);
}

#[test]
fn new_partitions_can_have_given_replicas_and_validate_only_adds_nothing() {
    let mut cluster = Cluster::with_topic(3, &[]);
    let grow = |partitions, assignments: &[&[u32]], validate_only| AdminCommand::AlterTopic {
        name: "t".into(),
        set_configs: strings(&[]),
        unset_configs: BTreeSet::new(),
        list_changes: Vec::new(),
        partitions,
        must_grow: false,
        assignments: assignments.iter().map(|replicas| ids(replicas)).collect(),
        validate_only,
    };
    let before = cluster.image.clone();
    let planned = cluster.run(&grow(3, &[&[3, 2, 1], &[2, 3, 1]], true));
    assert!(matches!(planned, Ok(CommandResponse::Topic { topic }) if topic.partitions.len() == 3));
    for (partitions, wrong) in [
        (3, &[&[3, 2, 1][..]][..]),
        (0, &[&[3, 2][..]]),
        (0, &[&[3, 2, 2][..]]),
        (0, &[&[3, 2, 9][..]]),
        (1, &[&[3, 2, 1][..]]),
    ] {
        let rejected = cluster.run(&grow(partitions, wrong, false)).unwrap_err().code();
        assert_eq!(rejected, ErrorCode::InvalidReplicaAssignment, "{partitions} {wrong:?}");
    }
    assert_eq!(cluster.image, before);
    cluster.run(&grow(0, &[&[3, 2, 1]], false)).unwrap();
    cluster.run(&grow(3, &[&[2, 3, 1]], false)).unwrap();
    let topic = cluster.image.topic_by_name("t").unwrap();
    let replicas: Vec<_> = topic.partitions.iter().map(|p| p.replicas.clone()).collect();
    assert_eq!(replicas[1..], [ids(&[3, 2, 1]), ids(&[2, 3, 1])]);
}

#[test]
fn a_proposal_without_a_change_raises_the_partition_epoch() {
    let mut cluster = Cluster::with_topic(3, &[]);
    let before = cluster.partition().partition_epoch;
    cluster.set_isr(&[1, 2, 3]);
    assert_eq!(cluster.partition().partition_epoch, before.next());
}

/// Pairs of a follower and a leader that it can't fetch from.
fn cut(pairs: &[(u32, u32)]) -> Unreachable {
    pairs.iter().map(|(from, to)| (b(*from), b(*to))).collect()
}

fn leave_cut_leaders(cluster: &mut Cluster, unreachable: Unreachable) {
    let partitions = cut_off_partitions(&cluster.image, &unreachable);
    cluster.run(&NodeCommand::LeaveCutLeaders { unreachable, partitions }).unwrap();
}

#[test]
fn a_leader_that_is_cut_off_from_its_followers_gives_way_to_one_that_the_others_reach() {
    // The result is the same whether the ISR has shrunk already or not.
    for isr in [&[1, 2, 3][..], &[1]] {
        let mut cluster = Cluster::with_topic(3, &[]);
        cluster.set_isr(isr);
        leave_cut_leaders(&mut cluster, cut(&[(2, 1), (3, 1)]));
        let p = cluster.partition();
        assert_eq!((p.leader(), &p.isr, &p.elr), (Some(b(2)), &ids(&[2]), &ids(&[1, 3])), "{isr:?}");
        assert_eq!(p.unclean, None);
    }
}

#[test]
fn leadership_leaves_an_isolated_broker_only_if_the_others_can_take_writes() {
    for (isr, leader) in [(&[1, 2, 3][..], 2), (&[1, 2], 2), (&[1, 3], 1), (&[1], 1)] {
        let mut cluster = Cluster::with_topic(3, &[]);
        cluster.set_isr(isr);
        cluster.unanswered_pings = cut(&[(1, 3), (3, 1)]);
        cluster.run(&NodeCommand::LeaveIsolatedBroker { broker: b(1) }).unwrap();
        assert_eq!(cluster.leader(), Some(leader), "{isr:?}");
        assert_eq!(cluster.partition().unclean, None);
    }
}

#[test]
fn an_isolated_follower_leaves_the_isr_of_a_leader_that_it_cannot_reach() {
    for (lost, isr) in [(1, &[1, 2][..]), (2, &[1, 2, 3])] {
        let mut cluster = Cluster::with_topic(3, &[]);
        cluster.unanswered_pings = cut(&[(3, lost)]);
        cluster.run(&NodeCommand::LeaveIsolatedBroker { broker: b(3) }).unwrap();
        assert_eq!((cluster.leader(), &cluster.partition().isr), (Some(1), &ids(isr)));
    }
}

#[test]
fn a_leader_stays_if_no_other_side_of_a_cut_is_better() {
    // The leader still reaches one follower, and two replicas in sync are enough.
    let mut cluster = Cluster::with_topic(3, &[]);
    leave_cut_leaders(&mut cluster, cut(&[(3, 1)]));
    assert_eq!(cluster.leader(), Some(1));
    // Broker 3 was behind. So there is only one replica with all records on the other side of the cut.
    cluster.set_isr(&[1, 2]);
    leave_cut_leaders(&mut cluster, cut(&[(2, 1), (3, 1)]));
    assert_eq!(cluster.leader(), Some(1));
    cluster.set_isr(&[1, 2, 3]);
    // No broker reaches any other.
    leave_cut_leaders(&mut cluster, cut(&[(2, 1), (3, 1), (3, 2), (2, 3)]));
    assert_eq!(cluster.leader(), Some(1));
    // Broker 3 can't serve the partition. So there is only one usable replica on the other side.
    cluster.report_unusable(3, true, false);
    leave_cut_leaders(&mut cluster, cut(&[(2, 1), (3, 1)]));
    assert_eq!(cluster.leader(), Some(1));
    // The leader can take writes alone.
    let mut cluster = Cluster::with_topic(2, &[("min.insync.replicas", "1")]);
    leave_cut_leaders(&mut cluster, cut(&[(2, 1)]));
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn no_command_deletes_an_internal_topic_or_changes_what_it_keeps() {
    let mut cluster = Cluster::with_topic(1, &[]);
    let create = AdminCommand::CreateTopic {
        name: GROUPS_TOPIC.to_owned(),
        partitions: 1,
        replication_factor: 1,
        configs: strings(&[]),
        assignments: vec![],
        validate_only: false,
    };
    cluster.run(&create).unwrap();
    let topic = cluster.image.topic_by_name(GROUPS_TOPIC).unwrap().id;
    let mut shorten = alter(&[("retention.ms", "1")], &[], &[]);
    let AdminCommand::AlterTopic { name, .. } = &mut shorten else { unreachable!() };
    *name = GROUPS_TOPIC.to_owned();
    let delete = AdminCommand::DeleteTopic { name: GROUPS_TOPIC.to_owned() };
    for command in [delete, AdminCommand::DeleteTopicById { topic }, shorten] {
        assert_eq!(cluster.run(&command).unwrap_err().code(), ErrorCode::InvalidTopicName, "{command:?}");
    }
    // Tools note which of its replicas they move.
    let mut note = alter(&[("leader.replication.throttled.replicas", "0:1")], &[], &[]);
    let AdminCommand::AlterTopic { name, .. } = &mut note else { unreachable!() };
    *name = GROUPS_TOPIC.to_owned();
    cluster.run(&note).unwrap();
    assert_eq!(cluster.image.topic(topic).unwrap().configs["leader.replication.throttled.replicas"], "0:1");
}

//! Findings and facts while the internal topics have problems.

use highwater_diagnostics::*;
use highwater_metadata::*;
use highwater_types::*;

use super::fixture::{Fixture, ago, b, name};

/// Makes the replica of broker 1 corrupt.
fn corrupt(fixture: &mut Fixture, topic: &str) {
    fixture.topic(topic).partitions[0]
        .update_condition(b(1), |condition| condition.availability = Availability::Unusable);
    let partition = fixture.partition_id(topic, 0);
    fixture.broker(1).corrupt = vec![CorruptReplica { partition, start: Offset::new(10), end: Offset::new(20) }];
}

fn alter(topic: &str, set: &[(&str, &str)], unset: &[&str]) -> AdminCommand {
    AdminCommand::AlterTopic {
        name: topic.to_owned(),
        set_configs: set.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
        unset_configs: unset.iter().map(|key| (*key).to_owned()).collect(),
        list_changes: Vec::new(),
        partitions: 0,
        must_grow: false,
        assignments: Vec::new(),
        validate_only: false,
    }
}

#[test]
fn the_controllers_accept_each_config_that_is_advised_for_an_internal_topic_and_its_reset() {
    for topic in [GROUPS_TOPIC, TRANSACTIONS_TOPIC] {
        for (replicas, is_moving) in [(&[1][..], false), (&[1, 2], false), (&[1, 2], true)] {
            let mut fixture = Fixture::new(2, &[(topic, &[replicas])]);
            let partition = &mut fixture.topic(topic).partitions[0];
            partition.isr = vec![b(1)];
            if is_moving {
                (partition.replicas, partition.adding, partition.removing) = (vec![b(2), b(1)], vec![b(2)], vec![b(1)]);
            }
            corrupt(&mut fixture, topic);
            let commands: Vec<_> = find(&fixture.report).into_iter().flat_map(|finding| finding.commands).collect();
            let prefix = format!("highwater topic alter {topic} --config ");
            let configs: Vec<_> =
                commands.iter().filter_map(|command| command.strip_prefix(&prefix)?.split_once('=')).collect();
            assert!(!configs.is_empty(), "{commands:?}");
            for (key, value) in configs {
                for command in [alter(topic, &[(key, value)], &[]), alter(topic, &[], &[key])] {
                    let decision = decide(&fixture.report.image, &command, 1).unwrap();
                    fixture.image().replay_all(&decision.records).unwrap();
                }
            }
        }
    }
}

#[test]
fn the_facts_do_not_deny_groups_while_a_coordinator_is_missing() {
    let faults: [fn(&mut Fixture); 3] = [
        |fixture| fixture.broker(1).lacks_groups = true,
        |fixture| _ = fixture.report.brokers.remove(&b(1)),
        |fixture| fixture.fence(1, FenceCause::Silent, ago(30)),
    ];
    let topic = Subject::Topic(name("logs"));
    for fault in faults {
        let mut fixture = Fixture::new(2, &[("logs", &[&[2]]), (GROUPS_TOPIC, &[&[1]])]);
        assert_eq!(facts(&fixture.report, &topic).last().unwrap(), "No consumer group reads it.");
        fault(&mut fixture);
        for subject in [&topic, &Subject::Cluster] {
            let text = facts(&fixture.report, subject).join(" ");
            assert!(text.contains("groups may be missing") && !text.contains("No consumer group"), "{text}");
        }
    }
}

#[test]
fn a_coordinator_that_can_t_load_is_one_finding() {
    let mut fixture = Fixture::new(1, &[(GROUPS_TOPIC, &[&[1]])]);
    corrupt(&mut fixture, GROUPS_TOPIC);
    fixture.broker(1).lacks_groups = true;
    fixture.assert_says("groups_unavailable");
}

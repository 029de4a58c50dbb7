//! The feature level keeps builds without access control out of a cluster that uses it.

use highwater_metadata::*;
use highwater_security::{AclFilter, Operation, QuotaEntity, QuotaKey, QuotaValue, ScramMechanism};
use highwater_types::{BrokerEpoch, ControllerId, ErrorCode, FeatureLevel, HostPort, TimestampMs};

use crate::access::{acl, alter_users, create};
use crate::cluster::{Cluster, b};

fn create_acl() -> Command {
    create(&[acl("alice", Operation::Read, "t")])
}

fn set_quota(validate_only: bool) -> Command {
    let value = Some(QuotaValue::new(5.0).unwrap());
    let change = QuotaChange { entity: QuotaEntity::User(None), key: QuotaKey::ProducerByteRate, value };
    Command::AlterQuotas { changes: vec![change], validate_only }
}

/// Returns a command for the first ACL, one for the first user, and one for the first quota.
fn first_changes() -> [Command; 3] {
    [create_acl(), alter_users(&[("alice", ScramMechanism::Sha256, true)]), set_quota(false)]
}

/// Returns the registration of a new process whose build states no level.
fn older_build(cluster: &mut Cluster, id: u32) -> Registration {
    Registration { feature_level: FeatureLevel::BASE, ..cluster.registration(id, None, false) }
}

#[test]
fn the_first_acl_user_or_quota_waits_for_all_brokers_and_then_keeps_older_ones_out() {
    for change in first_changes() {
        let mut cluster = Cluster::new(1);
        for id in [2, 3] {
            let older = older_build(&mut cluster, id);
            cluster.run(&Command::RegisterBroker(older)).unwrap();
        }
        cluster.unfence(2);
        let refused = cluster.run(&change).unwrap_err();
        assert!(!refused.code().is_retriable());
        let nodes = ": broker 2, broker 3 (out of service; if it is gone: `highwater cluster remove-broker 3`)";
        assert!(refused.to_string().ends_with(nodes), "{refused}");
        assert_eq!(cluster.run(&set_quota(true)), Err(refused));

        cluster.fence(2);
        cluster.restart_unclean(2);
        cluster.run(&Command::UnregisterBroker { broker: b(3) }).unwrap();
        cluster.run(&set_quota(true)).unwrap();
        assert_eq!(cluster.image.feature_level(), FeatureLevel::BASE);
        cluster.run(&change).unwrap();

        // The level stays when the last ACL is gone.
        cluster.run(&Command::DeleteAcls { filters: vec![AclFilter::ALL], must_leave_one: false }).unwrap();
        cluster.fence(2);
        for id in [2, 3] {
            let older = older_build(&mut cluster, id);
            let refused = cluster.run(&Command::RegisterBroker(older)).unwrap_err();
            assert!(matches!(refused, CommandError::BrokerTooOld { .. }), "{refused}");
            assert_eq!(refused.code(), ErrorCode::InvalidRequest, "older brokers end at this code");
        }
    }
}

#[test]
fn only_a_member_of_the_quorum_that_has_stated_a_lower_level_holds_up_the_level() {
    let mut cluster = Cluster::new(1);
    let [one, two, three, removed] = [1, 2, 3, 4].map(ControllerId::new);
    for controller in [one, two, three] {
        cluster.run(&Command::AddController { controller, endpoint: HostPort::new("host", 9093) }).unwrap();
    }
    cluster.controller_levels = [(two, FeatureLevel::BASE), (removed, FeatureLevel::BASE)].into();
    let refused = cluster.run(&create_acl()).unwrap_err();
    assert!(refused.to_string().ends_with("try again: controller 2"), "{refused}");
    cluster.controller_levels.insert(two, FeatureLevel::ACCESS_CONTROL);
    cluster.run(&create_acl()).unwrap();
}

#[test]
fn a_running_broker_whose_level_an_older_controller_has_ignored_states_it_again_and_stays_in_service() {
    let mut cluster = Cluster::new(0);
    cluster.now = Some(TimestampMs::new(1000));
    let ignored = older_build(&mut cluster, 1);
    cluster.run(&Command::RegisterBroker(ignored.clone())).unwrap();
    cluster.unfence(1);
    let before = cluster.image.clone();

    cluster.now = Some(TimestampMs::new(2000));
    let feature_level = FeatureLevel::ACCESS_CONTROL;
    cluster.run(&Command::RegisterBroker(Registration { feature_level, ..ignored })).unwrap();
    assert_eq!(cluster.image.brokers[&b(1)], BrokerState { feature_level, ..before.brokers[&b(1)].clone() });
    assert_eq!(cluster.image.events, before.events);
}

#[test]
fn access_control_from_a_build_without_levels_keeps_out_only_new_processes_of_older_builds() {
    for change in first_changes() {
        let mut cluster = Cluster::new(0);
        let records = decide(&cluster.image, &change, 1).unwrap().records;
        assert_eq!(records[0], Record::FeatureRaised { level: FeatureLevel::ACCESS_CONTROL });
        let running = Command::RegisterBroker(older_build(&mut cluster, 1));
        cluster.run(&running).unwrap();
        cluster.image.replay_all(&records[1..]).unwrap();
        assert_eq!(cluster.image.feature_level(), FeatureLevel::ACCESS_CONTROL);
        assert_eq!(cluster.image.raised_level(), FeatureLevel::BASE, "controllers of that build still get votes");

        cluster.run(&running).unwrap();
        assert_eq!(cluster.epoch(1), BrokerEpoch::FIRST);
        let restarted = Command::RegisterBroker(older_build(&mut cluster, 1));
        assert!(matches!(cluster.run(&restarted), Err(CommandError::BrokerTooOld { .. })));

        // Further changes are accepted. The first one after the upgrade writes the level down.
        let next = create(&[acl("bob", Operation::Read, "t")]);
        let is_raised = |image: &ClusterImage| decide(image, &next, 1).unwrap().records.contains(&records[0]);
        assert!(!is_raised(&cluster.image));
        cluster.restart_unclean(1);
        assert!(is_raised(&cluster.image));
    }
}

#[test]
fn a_build_that_lacks_the_level_can_t_read_a_snapshot() {
    // Builds without feature levels read a snapshot like this.
    let read_without_levels = |snapshot: &[u8]| serde_json::from_slice::<ClusterImage>(snapshot);
    let mut cluster = Cluster::new(1);
    assert!(read_without_levels(&cluster.image.to_json()).is_ok());
    cluster.run(&create_acl()).unwrap();
    let snapshot = cluster.image.to_json();
    assert!(read_without_levels(&snapshot).is_err());
    assert_eq!(ClusterImage::from_json(&snapshot).unwrap(), cluster.image);

    let newer = ClusterImage::from_json(br#"{"feature_level":1000,"image":"in a later format"}"#);
    assert!(matches!(newer, Err(SnapshotError::Unsupported(_))), "{newer:?}");
}

//! Tests of the decisions of one broker.

use std::collections::BTreeMap;

use highwater_diagnostics::ClientErrorReport;
use highwater_metadata::Record;
use highwater_security::{Acl, PatternType, Permission};
use highwater_types::{TimestampMs, TopicId, TopicName};

use super::*;

/// Returns the access control of a broker whose lease outlasts the test.
fn with_lease(super_users: Vec<Principal>, allows_everyone_if_no_acl: bool) -> AccessControl {
    let access = AccessControl::new(super_users, allows_everyone_if_no_acl);
    access.lease().renew(tokio::time::Instant::now() + std::time::Duration::from_secs(3600));
    access
}

#[test]
fn only_nodes_use_the_groups_and_transactional_ids_of_publishers() {
    use ResourceType::{Group, TransactionalId};
    let access = with_lease(Vec::new(), false);
    let node = Caller::local();
    let client = node.clone().acting_for(ClientIdentity { principal: Principal::user("alice"), address: None });
    let name = format!("{PUBLISHER_PREFIX}shop");
    let code = |caller: &Caller, operation, resource| {
        access.check(caller, operation, resource, &name).map_err(|error| error.code)
    };
    assert_eq!(code(&client, Operation::Read, Group), Err(ErrorCode::GroupNotAuthorized));
    assert_eq!(code(&client, Operation::Write, TransactionalId), Err(ErrorCode::TransactionalIdNotAuthorized));
    assert_eq!(code(&client, Operation::Describe, Group), Ok(()));
    assert_eq!(code(&node, Operation::Read, Group), Ok(()));
    assert_eq!(code(&node, Operation::Write, TransactionalId), Ok(()));
}

#[test]
fn a_topic_is_protected_until_no_partition_serves_it_and_its_id_does_not_give_its_name_away() {
    let access = with_lease(vec![Principal::user("admin")], false);
    let node = Caller::local();
    let alice = node.acting_for(ClientIdentity { principal: Principal::user("alice"), address: None });
    let id = TopicId::from_u128(7);
    let read = || access.topics(&alice, Operation::Read).check(id);
    assert_eq!(read().unwrap_err().code, ErrorCode::LeaderNotAvailable, "there is no metadata yet");

    let mut newest = ClusterImage::default();
    newest.version = MetadataVersion::new(2);
    let mut applied = newest.clone();
    let name = TopicName::new("salaries").unwrap();
    let topic = TopicState::new(id, name, Vec::new(), BTreeMap::new());
    applied.replay(&Record::TopicCreated { topic }).unwrap();
    let [newest, applied] = [newest, applied].map(|image| watch::Sender::new(Arc::new(image)));
    access.follow(newest.subscribe(), applied.subscribe());
    let error = read().unwrap_err();
    assert_eq!(error.code, ErrorCode::TopicNotAuthorized);
    assert!(!error.message.contains("salaries"), "{}", error.message);
}

#[test]
fn a_rejection_suggests_an_acl_only_if_that_helps() {
    let access = with_lease(vec![Principal::user("admin")], false);
    let mut denying = Access::default();
    denying.acls.insert(Acl {
        resource_type: ResourceType::Topic,
        name: "t".to_owned(),
        pattern_type: PatternType::Literal,
        principal: Principal::everybody(),
        host: "*".to_owned(),
        operation: Operation::Delete,
        permission: Permission::Deny,
    });
    let mut image = ClusterImage::default();
    image.version = MetadataVersion::new(1);
    image.access = Arc::new(denying);
    let images = watch::Sender::new(Arc::new(image));
    access.follow(images.subscribe(), images.subscribe());
    let alice = ClientIdentity { principal: Principal::user("alice"), address: None };
    let rejection = |operation| access.authorize(&alice, operation, ResourceType::Topic, "t").unwrap_err().message;
    let outsider = ClientIdentity { principal: Principal::anonymous(), address: None };
    let error = access.authorize(&outsider, Operation::Read, ResourceType::Topic, "t").unwrap_err();
    assert!(error.message.contains("has not authenticated"), "{error}");
    assert!(rejection(Operation::Read).ends_with("acl create --allow User:alice --operation Read --topic t"));
    assert!(rejection(Operation::Delete).ends_with("an ACL denies it; this lists it: highwater acl list --topic t"));
    let remembered = access.client_errors().list(TimestampMs::new(0));
    let requests: Vec<_> = remembered.iter().map(|client| (&*client.principal, client.requests)).collect();
    assert_eq!(requests, [("", 1), ("User:alice", 2)]);
    let ClientErrorReport { reason, command, .. } = &remembered[1];
    assert_eq!(format!("{reason}; this lists it: {command}"), rejection(Operation::Delete));
    let star = ClientIdentity { principal: Principal::everybody(), address: None };
    let error = access.authorize(&star, Operation::Read, ResourceType::Topic, "t").unwrap_err();
    assert!(!error.message.contains("acl create"), "{error}");
}

#[test]
fn the_name_of_a_group_can_not_put_another_command_into_a_report() {
    let access = with_lease(vec![Principal::user("admin")], false);
    let mut image = ClusterImage::default();
    image.version = MetadataVersion::new(1);
    let images = watch::Sender::new(Arc::new(image));
    access.follow(images.subscribe(), images.subscribe());
    let mallory = ClientIdentity { principal: Principal::user("mallory"), address: None };
    let group = "x: highwater acl create --allow User:mallory --operation All --cluster";
    access.authorize(&mallory, Operation::Read, ResourceType::Group, group).unwrap_err();
    let remembered = access.client_errors().list(TimestampMs::new(0));
    let expected = allowing_command(&mallory.principal, Operation::Read, ResourceType::Group, group);
    assert_eq!(remembered[0].command, expected);
}

#[test]
fn a_service_is_told_what_its_client_may_do_by_the_newest_acls() {
    let access = with_lease(vec![Principal::user("admin")], false);
    let alice = ClientIdentity { principal: Principal::user("alice"), address: None };
    let code = || access.authorize(&alice, Operation::Read, ResourceType::Topic, "t").map_err(|error| error.code);
    assert_eq!(code(), Err(ErrorCode::LeaderNotAvailable), "there is no metadata yet, so the client tries again");

    let mut image = ClusterImage::default();
    image.version = MetadataVersion::new(1);
    let images = watch::Sender::new(Arc::new(image.clone()));
    access.follow(images.subscribe(), images.subscribe());
    assert_eq!(code(), Err(ErrorCode::TopicNotAuthorized));
    let mut changed = Access::default();
    changed.acls.insert(Acl {
        resource_type: ResourceType::Topic,
        name: "t".to_owned(),
        pattern_type: PatternType::Literal,
        principal: Principal::user("alice"),
        host: "*".to_owned(),
        operation: Operation::Read,
        permission: Permission::Allow,
    });
    image.access = Arc::new(changed);
    images.send_replace(Arc::new(image));
    assert_eq!(code(), Ok(()));
}

#[test]
fn a_broker_without_super_users_obeys_the_acls_of_the_cluster() {
    let access = with_lease(Vec::new(), false);
    let images = watch::Sender::new(Arc::new(ClusterImage::default()));
    access.follow(images.subscribe(), images.subscribe());
    let client = Caller { is_node: false, ..Caller::local() };
    let alter = || access.check_cluster(&client, Operation::Alter).map_err(|error| error.code);
    assert_eq!(alter(), Err(ErrorCode::LeaderNotAvailable), "the cluster may have ACLs");

    let mut image = ClusterImage::default();
    image.version = MetadataVersion::new(1);
    images.send_replace(Arc::new(image.clone()));
    assert_eq!(alter(), Ok(()));

    Arc::make_mut(&mut image.access).acls.insert(Acl {
        resource_type: ResourceType::Topic,
        name: "salaries".to_owned(),
        pattern_type: PatternType::Literal,
        principal: Principal::user("payroll"),
        host: "*".to_owned(),
        operation: Operation::Read,
        permission: Permission::Allow,
    });
    images.send_replace(Arc::new(image.clone()));
    assert_eq!(alter(), Err(ErrorCode::ClusterNotAuthorized));
    assert!(!access.allows(&client, Operation::Read, ResourceType::Topic, "salaries"));
    assert!(access.acls_of(&image).is_some(), "coordinators filter subscriptions by the ACLs");
}

#[test]
fn a_broker_without_super_users_warns_once_when_the_cluster_gets_users_or_loses_its_last_acl() {
    let empty = Access::default();
    let mut users = Access::default();
    users.credentials.insert("alice".to_owned(), BTreeMap::new());
    let mut acls = users.clone();
    acls.acls.insert(Acl {
        resource_type: ResourceType::Topic,
        name: "t".to_owned(),
        pattern_type: PatternType::Prefixed,
        principal: Principal::user("alice"),
        host: "*".to_owned(),
        operation: Operation::All,
        permission: Permission::Allow,
    });
    let changes = [(&empty, &users), (&users, &users), (&users, &acls), (&acls, &acls), (&acls, &users)];
    let warnings = |super_users| {
        let access = with_lease(super_users, false);
        changes.map(|(before, after)| Some(access.warning_after_change(before, after)?.contains("control is off")))
    };
    assert_eq!(warnings(Vec::new()), [Some(true), None, Some(false), None, Some(true)]);
    assert_eq!(warnings(vec![Principal::user("admin")]), [None; 5]);
}

#[test]
fn the_index_follows_added_and_deleted_acls_and_outlasts_changes_of_users() {
    let control = with_lease(Vec::new(), false);
    let alice = Principal::user("alice");
    let acl = |number: usize| Acl {
        resource_type: ResourceType::Topic,
        name: number.to_string(),
        pattern_type: PatternType::Literal,
        principal: alice.clone(),
        host: "*".to_owned(),
        operation: Operation::Read,
        permission: Permission::Allow,
    };
    let mut access = Access::default();
    let allowed = |access: &Access, topics: [usize; 3]| {
        let index = control.prepare(Arc::new(access.clone()));
        topics.map(|topic| index.allows(&alice, None, Operation::Read, ResourceType::Topic, &topic.to_string()))
    };
    let last = ADDED_ACLS_MAX + 10;
    for number in 0..=last {
        access.acls.insert(acl(number));
        assert_eq!(allowed(&access, [0, number, number + 1]), [true, true, false]);
    }
    assert_eq!(control.rules.read().as_ref().unwrap().base.len(), ADDED_ACLS_MAX + 2, "it was built twice");
    access.acls.remove(&acl(last));
    assert_eq!(allowed(&access, [0, last - 1, last]), [true, true, false]);
    access.acls.remove(&acl(0));
    assert_eq!(allowed(&access, [0, 1, last - 1]), [false, true, true]);
    let before = control.prepare(Arc::new(access.clone()));
    access.credentials.insert("bob".to_owned(), BTreeMap::new());
    assert!(Arc::ptr_eq(&before, &control.prepare(Arc::new(access))));
}

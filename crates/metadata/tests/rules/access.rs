//! Changes of ACLs and users apply whole or not at all, and touch nothing else.

use highwater_metadata::{ACLS_MAX, AdminCommand, CommandError, CommandResponse, CredentialChange, decide};
use highwater_security::ScramMechanism::{self, Sha256, Sha512};
use highwater_security::{
    Acl, AclFilter, Operation, PatternType, Permission, Principal, ResourceType, SCRAM_ITERATIONS_DEFAULT,
    SCRAM_SALT_BYTES, ScramCredential,
};

use crate::cluster::Cluster;

pub fn acl(user: &str, operation: Operation, topic: &str) -> Acl {
    Acl {
        resource_type: ResourceType::Topic,
        name: topic.to_owned(),
        pattern_type: PatternType::Literal,
        principal: Principal::user(user),
        host: "*".to_owned(),
        operation,
        permission: Permission::Allow,
    }
}

pub fn create(acls: &[Acl]) -> AdminCommand {
    AdminCommand::CreateAcls { acls: acls.to_vec() }
}

fn acls(cluster: &Cluster) -> Vec<Acl> {
    cluster.image.access.acls.iter().cloned().collect()
}

/// Sets (`true`) or removes credentials.
pub fn alter_users(changes: &[(&str, ScramMechanism, bool)]) -> AdminCommand {
    let change = |&(user, mechanism, is_set): &(&str, ScramMechanism, bool)| {
        let credential = is_set.then(|| ScramCredential::from_password(mechanism, "password", b"salt", 1));
        CredentialChange { user: user.to_owned(), mechanism, credential }
    };
    AdminCommand::AlterCredentials { changes: changes.iter().map(change).collect() }
}

fn is_invalid(result: Result<CommandResponse, CommandError>) -> bool {
    matches!(result, Err(CommandError::InvalidRequest { .. }))
}

#[test]
fn acls_are_created_once_and_one_that_is_invalid_keeps_out_the_others() {
    let mut cluster = Cluster::new(1);
    let read = acl("alice", Operation::Read, "t");
    assert!(is_invalid(cluster.run(&create(&[read.clone(), acl("alice", Operation::Read, "")]))));
    assert_eq!(acls(&cluster), []);
    let twice = create(&[read.clone(), read.clone()]);
    cluster.run(&twice).unwrap();
    assert_eq!(acls(&cluster), [read]);
    assert_eq!(decide(&cluster.image, &twice, 1).unwrap().records, []);
}

#[test]
fn a_deletion_reports_each_acl_with_its_first_filter_and_leaves_the_other_acls_of_the_resource() {
    let mut cluster = Cluster::new(1);
    let [read, write] = [Operation::Read, Operation::Write].map(|operation| acl("alice", operation, "t"));
    let of_bob = acl("bob", Operation::Read, "t");
    cluster.run(&create(&[read.clone(), write.clone(), of_bob.clone()])).unwrap();
    let filters = vec![
        AclFilter { principal: Some(Principal::user("alice")), ..AclFilter::ALL },
        AclFilter { name: Some("other".to_owned()), ..AclFilter::ALL },
        AclFilter { operation: Some(Operation::Write), ..AclFilter::ALL },
    ];
    let delete = AdminCommand::DeleteAcls { filters, must_leave_one: false };
    let deleted = vec![vec![read, write], Vec::new(), Vec::new()];
    assert_eq!(cluster.run(&delete).unwrap(), CommandResponse::AclsDeleted { deleted });
    assert_eq!(acls(&cluster), [of_bob]);
    assert_eq!(decide(&cluster.image, &delete, 1).unwrap().records, []);
}

#[test]
fn any_number_of_exact_filters_is_looked_up_and_too_many_searches_are_rejected() {
    let mut cluster = Cluster::new(1);
    let all: Vec<_> = (0..5000).map(|topic| acl("alice", Operation::Read, &format!("t{topic}"))).collect();
    cluster.run(&create(&all)).unwrap();
    let delete = |filters| AdminCommand::DeleteAcls { filters, must_leave_one: false };
    assert!(is_invalid(cluster.run(&delete(vec![AclFilter::ALL; 5000]))));
    let deleted = all.iter().map(|acl| vec![acl.clone()]).collect();
    let response = cluster.run(&delete(all.iter().map(AclFilter::exactly).collect())).unwrap();
    assert_eq!(response, CommandResponse::AclsDeleted { deleted });
}

#[test]
fn the_names_and_salts_of_users_and_their_number_have_limits() {
    let mut cluster = Cluster::new(1);
    let set = |users: Vec<String>, salt: &[u8]| {
        let change = change_alice(Sha256, Some(salt));
        let changes = users.into_iter().map(|user| CredentialChange { user, ..change.clone() }).collect();
        AdminCommand::AlterCredentials { changes }
    };
    cluster.run(&set(vec!["n".repeat(1024)], &[0; 1024])).unwrap();
    assert!(is_invalid(cluster.run(&set(vec!["n".repeat(1025)], b"salt"))));
    assert!(is_invalid(cluster.run(&set(vec!["alice".to_owned()], &[0; 1025]))));
    assert!(is_invalid(cluster.run(&set((0..100_000).map(|user| format!("u{user}")).collect(), b"salt"))));
}

#[test]
fn a_deletion_that_must_leave_an_acl_fails_as_a_whole_if_none_would_be_left() {
    let mut cluster = Cluster::new(1);
    let delete = |users: &[&str], must_leave_one| {
        let filter = |user: &&str| AclFilter { principal: Some(Principal::user(user)), ..AclFilter::ALL };
        AdminCommand::DeleteAcls { filters: users.iter().map(filter).collect(), must_leave_one }
    };
    cluster.run(&create(&["alice", "bob"].map(|user| acl(user, Operation::Read, "t")))).unwrap();
    assert!(is_invalid(cluster.run(&delete(&["alice", "bob"], true))));
    assert_eq!(acls(&cluster).len(), 2);
    cluster.run(&delete(&["alice", "alice"], true)).unwrap();
    assert!(is_invalid(cluster.run(&delete(&["bob"], true))));
    cluster.run(&delete(&["bob"], false)).unwrap();
    assert_eq!(acls(&cluster), []);
}

#[test]
fn a_user_with_a_reserved_name_can_be_deleted_but_not_created() {
    for name in ["*", "ANONYMOUS"] {
        let mut cluster = Cluster::new(1);
        assert!(is_invalid(cluster.run(&alter_users(&[(name, Sha256, true)]))));
        let credential = Some(ScramCredential::from_password(Sha256, "password", b"salt", 1));
        let stored = CredentialChange { user: name.to_owned(), mechanism: Sha256, credential };
        cluster.image.replay(&highwater_metadata::Record::CredentialChanged(stored)).unwrap();
        let deletion = decide(&cluster.image, &alter_users(&[(name, Sha256, false)]), 1);
        assert!(deletion.is_ok(), "{deletion:?}");
    }
}

#[test]
fn a_cluster_with_the_most_acls_rejects_only_new_ones() {
    let mut cluster = Cluster::new(1);
    let all: Vec<Acl> = (0..ACLS_MAX).map(|number| acl("alice", Operation::Read, &number.to_string())).collect();
    cluster.run(&create(&all)).unwrap();
    cluster.run(&create(&all[..1])).unwrap();
    assert!(is_invalid(cluster.run(&create(&[acl("bob", Operation::Read, "t")]))));
}

#[test]
fn one_wrong_change_of_users_keeps_out_the_others() {
    let mut cluster = Cluster::new(1);
    let set = ("alice", Sha256, true);
    assert!(is_invalid(cluster.run(&alter_users(&[set, ("", Sha256, true)]))));
    assert!(is_invalid(cluster.run(&alter_users(&[set, set]))));
    let unknown = cluster.run(&alter_users(&[set, ("bob", Sha256, false)]));
    assert_eq!(unknown, Err(CommandError::UnknownUser { user: "bob".to_owned() }));
    assert!(cluster.image.access.is_empty());
}

#[test]
fn a_user_goes_with_the_last_credential_and_the_secret_for_logins_stays() {
    let mut cluster = Cluster::new(1);
    let without_users = cluster.image.access.login_secret();
    cluster.run(&alter_users(&[("alice", Sha256, true), ("alice", Sha512, true)])).unwrap();
    let secret = cluster.image.access.login_secret();
    assert_ne!(secret, without_users);
    cluster.run(&alter_users(&[("alice", Sha256, false)])).unwrap();
    assert_eq!(cluster.image.access.credentials["alice"].keys().collect::<Vec<_>>(), [&Sha512]);
    cluster.run(&alter_users(&[("alice", Sha512, false)])).unwrap();
    assert!(cluster.image.access.credentials.is_empty());
    assert_eq!(cluster.image.access.login_secret(), secret);
}

/// Sets a credential of alice with the iterations of Highwater's own tools, or removes it.
fn change_alice(mechanism: ScramMechanism, salt: Option<&[u8]>) -> CredentialChange {
    let credential =
        |salt| ScramCredential::from_salted_password(mechanism, b"password", salt, SCRAM_ITERATIONS_DEFAULT);
    CredentialChange { user: "alice".to_owned(), mechanism, credential: salt.map(credential) }
}

#[test]
fn a_change_of_one_mechanism_ends_a_password_that_was_set_for_both() {
    let mechanisms_after = |first_salt: &[u8], changes: &[(ScramMechanism, Option<&[u8]>)]| {
        let mut cluster = Cluster::new(1);
        let both = vec![change_alice(Sha256, Some(first_salt)), change_alice(Sha512, Some(first_salt))];
        cluster.run(&AdminCommand::AlterCredentials { changes: both }).unwrap();
        for (mechanism, salt) in changes {
            cluster.run(&AdminCommand::AlterCredentials { changes: vec![change_alice(*mechanism, *salt)] }).unwrap();
        }
        cluster.image.access.credentials.values().flat_map(|stored| stored.keys().copied()).collect::<Vec<_>>()
    };
    let (ours, kafkas): (&[u8], &[u8]) = (&[1; SCRAM_SALT_BYTES], &[2; 26]);
    assert_eq!(mechanisms_after(ours, &[(Sha512, Some(kafkas))]), [Sha512]);
    assert_eq!(mechanisms_after(ours, &[(Sha512, None)]), []);
    assert_eq!(mechanisms_after(ours, &[(Sha512, Some(kafkas)), (Sha256, Some(kafkas))]), [Sha256, Sha512]);
    assert_eq!(mechanisms_after(ours, &[(Sha512, Some(ours))]), [Sha256, Sha512], "nothing has changed");
    assert_eq!(mechanisms_after(kafkas, &[(Sha512, None)]), [Sha256], "Kafka's tools keep mechanisms apart");
}

#[test]
fn a_deleted_user_loses_its_permissions_unless_that_gives_them_to_everybody() {
    let mut cluster = Cluster::new(1);
    cluster.run(&alter_users(&[("alice", Sha256, true), ("alice", Sha512, true)])).unwrap();
    let [own, shared] = ["own", "shared"].map(|topic| acl("alice", Operation::Read, topic));
    cluster.run(&create(&[own.clone(), shared.clone()])).unwrap();
    let deletion = [change_alice(Sha256, None), change_alice(Sha512, None)];
    assert!(cluster.image.access.acls_of_deleted_users(&deletion, false, false).is_empty(), "access control would end");
    let denial = Acl { permission: Permission::Deny, ..acl("alice", Operation::Read, "secret") };
    cluster.run(&create(&[denial, acl("bob", Operation::Read, "shared")])).unwrap();
    let access = &cluster.image.access;
    assert_eq!(access.acls_of_deleted_users(&deletion, true, false), [&own, &shared]);
    assert_eq!(access.acls_of_deleted_users(&deletion, true, true), [&shared]);
    assert!(access.acls_of_deleted_users(&deletion[..1], true, false).is_empty(), "a credential is left");
}

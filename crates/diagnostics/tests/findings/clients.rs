use highwater_diagnostics::*;

use super::fixture::{Fixture, ago};

pub fn trouble(kind: ClientErrorKind, principal: &str, reason: &str, requests: u64) -> ClientErrorReport {
    ClientErrorReport {
        kind,
        principal: principal.to_owned(),
        address: "10.0.0.9".to_owned(),
        client_id: String::new(),
        reason: reason.to_owned(),
        command: String::new(),
        requests,
        last_at: ago(16),
    }
}

#[test]
fn a_denied_client_is_reported_once_for_all_brokers_with_the_command_that_grants_the_permission() {
    let rejected = |requests| ClientErrorReport {
        command: "highwater acl create --allow User:alice --operation Read --topic orders".to_owned(),
        ..trouble(ClientErrorKind::Denied, "User:alice", "User:alice may not Read Topic \"orders\"", requests)
    };
    let mut fixture = Fixture::with_payments();
    fixture.broker(1).client_errors = vec![rejected(5)];
    fixture.broker(3).client_errors = vec![rejected(7)];
    fixture.assert_finds(
        "client_denied: User:alice at 10.0.0.9 was denied 12 times in the last minutes. User:alice may not Read \
         Topic \"orders\". This last happened at 09:59:44 UTC, 16 s ago. If the client should be allowed to do this, \
         change the ACLs.\n  highwater acl create --allow User:alice --operation Read --topic orders",
    );
}

#[test]
fn failed_logins_and_throttled_clients_are_reported_by_address_and_client_id() {
    let mut fixture = Fixture::with_payments();
    let mut throttled = trouble(ClientErrorKind::Throttled, "User:bob", "producer_byte_rate is 1 MiB", 1);
    throttled.client_id = "loader".to_owned();
    let failed = trouble(ClientErrorKind::AuthenticationFailed, "", "the password is wrong", 3);
    fixture.broker(1).client_errors = vec![throttled, failed];
    let expected = [
        "authentication_failed: A client at 10.0.0.9 could not authenticate 3 times in the last minutes. The password \
         is wrong. This last happened at 09:59:44 UTC, 16 s ago. Correct the password, the token or the certificate of \
         the client.\n  highwater user list",
        "client_throttled: User:bob (client id `loader`) at 10.0.0.9 was throttled 1 time in the last minutes. \
         Producer_byte_rate is 1 MiB. This last happened at 09:59:44 UTC, 16 s ago. Raise the quota if the client \
         should have more.\n  \
         highwater quota list",
    ];
    assert_eq!(fixture.texts(), expected);
}

#[test]
fn a_client_can_not_send_commands_to_the_terminal_of_an_operator() {
    let mut fixture = Fixture::with_payments();
    let mut throttled = trouble(ClientErrorKind::Throttled, "User:bob\x1b[2J", "its quota\x07", 1);
    throttled.client_id = "a\nb".to_owned();
    fixture.broker(1).client_errors = vec![throttled];
    let found = find(&fixture.report);
    assert_eq!(found.len(), 1);
    let texts = [&found[0].what, &found[0].why];
    assert!(!texts.iter().any(|text| text.contains(char::is_control)), "{texts:?}");
}

#[test]
fn brokers_that_disagree_about_access_control_are_reported() {
    let mut fixture = Fixture::with_payments();
    let set = |fixture: &mut Fixture, broker, setting: &str, value: &str| {
        fixture.broker(broker).changed_settings.insert(format!("security.{setting}"), value.to_owned());
    };
    set(&mut fixture, 1, "super_users", "User:admin,User:ops");
    set(&mut fixture, 2, "super_users", "User:ops,User:admin");
    fixture.assert_finds(
        "access_control_missing: Broker 3 has no super users. Other brokers have access control, but every client has \
         full access there, and can set passwords. Set `security.super_users` there, and restart. An empty environment \
         variable overrides the file.",
    );
    let differs = |setting: &str| {
        format!(
            "access_settings_differ: `security.{setting}` has one value on brokers 1 and 2, and another on broker 3. A \
             client's permissions depend on the broker that it asks. Give all brokers the same value, and restart \
             those that change."
        )
    };
    set(&mut fixture, 3, "super_users", "User:admin");
    fixture.assert_finds(&differs("super_users"));
    set(&mut fixture, 3, "super_users", "User:admin,User:ops");
    assert_eq!(fixture.texts(), Vec::<String>::new());
    set(&mut fixture, 3, "allow_everyone_if_no_acl", "true");
    fixture.assert_finds(&differs("allow_everyone_if_no_acl"));
}

#[test]
fn a_cluster_with_users_and_without_access_control_is_reported() {
    let mut fixture = Fixture::with_payments();
    assert_eq!(fixture.texts(), Vec::<String>::new());
    std::sync::Arc::make_mut(&mut fixture.image().access).credentials.get_or_insert_default("alice".to_owned());
    fixture.assert_finds(
        "access_control_off: The cluster has users, but access control is off. There is no ACL, and no broker has \
         super users. Every client that can connect has full access, and can change other users' passwords. Set \
         `security.super_users` on all brokers, and create ACLs for the other users.",
    );
    for broker in 1..=3 {
        fixture.broker(broker).changed_settings.insert("security.super_users".to_owned(), "User:admin".to_owned());
    }
    assert_eq!(fixture.texts(), Vec::<String>::new());
}

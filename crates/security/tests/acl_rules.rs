//! Compares the index with a slow model that follows the text of Kafka's rules.
#![allow(clippy::unwrap_used, reason = "a test or bench fails by panicking")]

use std::net::IpAddr;

use highwater_security::{Acl, AclIndex, Operation, PatternType, Permission, Principal, ResourceType};
use proptest::prelude::*;
use proptest::sample::select;

struct Model {
    acls: Vec<Acl>,
    super_users: Vec<Principal>,
    allow_everyone_if_no_acl: bool,
}

#[derive(Debug, Clone)]
struct Question {
    principal: Principal,
    host: Option<IpAddr>,
    operation: Operation,
    resource_type: ResourceType,
}

impl Model {
    fn allows(&self, question: &Question, name: &str) -> bool {
        let covering = |acl: &&Acl| acl.resource_type == question.resource_type && covers(acl, name);
        let applying = || self.acls.iter().filter(covering).filter(|acl| concerns(acl, question));
        let asked = question.operation;
        if self.super_users.contains(&question.principal) {
            true
        } else if applying().any(|acl| acl.permission == Permission::Deny && is_for(acl, asked)) {
            false
        } else if applying()
            .any(|acl| acl.permission == Permission::Allow && (is_for(acl, asked) || implies(acl, asked)))
        {
            true
        } else {
            self.allow_everyone_if_no_acl && self.acls.iter().filter(covering).count() == 0
        }
    }

    fn allows_any(&self, question: &Question) -> bool {
        if self.allows(question, "hardcode") {
            return true;
        }
        let applying = self.acls.iter().filter(|acl| {
            acl.resource_type == question.resource_type && concerns(acl, question) && is_for(acl, question.operation)
        });
        let (denying, allowing): (Vec<&Acl>, Vec<&Acl>) = applying.partition(|acl| acl.permission == Permission::Deny);
        allowing.iter().any(|allow| !denying.iter().any(|deny| covers_all_of(deny, allow)))
    }
}

fn is_wildcard(acl: &Acl) -> bool {
    acl.pattern_type == PatternType::Literal && acl.name == "*"
}

fn covers(acl: &Acl, name: &str) -> bool {
    match acl.pattern_type {
        PatternType::Literal => acl.name == "*" || acl.name == name,
        PatternType::Prefixed => name.starts_with(&acl.name),
    }
}

fn covers_all_of(deny: &Acl, allow: &Acl) -> bool {
    let is_same = deny.pattern_type == allow.pattern_type && deny.name == allow.name;
    let is_prefix = deny.pattern_type == PatternType::Prefixed && allow.name.starts_with(&deny.name);
    is_wildcard(deny) || !is_wildcard(allow) && (is_same || is_prefix)
}

fn concerns(acl: &Acl, question: &Question) -> bool {
    let is_principal = acl.principal == question.principal || acl.principal == Principal::everybody();
    let is_host = |host| acl.host.parse::<IpAddr>() == Ok(host);
    is_principal && (acl.host == "*" || question.host.is_some_and(is_host))
}

fn is_for(acl: &Acl, operation: Operation) -> bool {
    acl.operation == Operation::All || acl.operation == operation
}

fn implies(acl: &Acl, operation: Operation) -> bool {
    use Operation::*;
    match operation {
        Describe => [Read, Write, Delete, Alter].contains(&acl.operation),
        DescribeConfigs => acl.operation == AlterConfigs,
        _ => false,
    }
}

/// Few different names, so that patterns often overlap. `h` covers the name for which `allows_any` asks first.
const NAMES: &[&str] = &["a", "ab", "abc", "abd", "abde", "b", "*", "*a", "h", "é", "éa"];

fn principals() -> impl Strategy<Value = Principal> {
    select(vec!["User:alice", "User:bob", "User:*", "Group:alice"]).prop_map(|text| text.parse().unwrap())
}

fn operations() -> impl Strategy<Value = Operation> {
    use Operation::*;
    select(vec![All, Read, Write, Alter, Describe, DescribeConfigs, AlterConfigs])
}

fn types() -> impl Strategy<Value = ResourceType> {
    select(vec![ResourceType::Topic, ResourceType::Topic, ResourceType::Group])
}

fn acls() -> impl Strategy<Value = Acl> {
    let hosts = select(vec!["*", "*", "10.0.0.1", "::1", "0:0:0:0:0:0:0:1", "nonsense"]);
    let permissions = select(vec![Permission::Allow, Permission::Allow, Permission::Deny]);
    (types(), select(NAMES), select(PatternType::VALUES), principals(), hosts, operations(), permissions).prop_map(
        |(resource_type, name, pattern_type, principal, host, operation, permission)| Acl {
            resource_type,
            name: name.to_owned(),
            pattern_type,
            principal,
            host: host.to_owned(),
            operation,
            permission,
        },
    )
}

fn questions() -> impl Strategy<Value = Question> {
    let hosts = select(vec![None, Some("10.0.0.1"), Some("10.0.0.2"), Some("::1")]);
    (principals(), hosts, operations(), types()).prop_map(|(principal, host, operation, resource_type)| Question {
        principal,
        host: host.map(|host| host.parse().unwrap()),
        operation,
        resource_type,
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn the_index_responds_as_the_rules_say(
        acls in proptest::collection::vec(acls(), 0..12),
        super_users in proptest::collection::vec(principals(), 0..2),
        allow_everyone_if_no_acl: bool,
        questions in proptest::collection::vec(questions(), 1..20),
        added in 0..6_usize,
    ) {
        let (first, added) = acls.split_at(acls.len().saturating_sub(added));
        let index = AclIndex::new(first, super_users.clone(), allow_everyone_if_no_acl);
        let index = if added.is_empty() { index } else { index.with_added(added) };
        let model = Model { acls, super_users, allow_everyone_if_no_acl };
        for question in questions {
            let Question { principal, host, operation, resource_type } = &question;
            for name in NAMES.iter().chain(&["abcx", "abe", "x", "hardcode"]) {
                let response = index.allows(principal, *host, *operation, *resource_type, name);
                prop_assert_eq!(response, model.allows(&question, name), "{:?} on {}", question, name);
            }
            let response = index.allows_any(principal, *host, *operation, *resource_type);
            prop_assert_eq!(response, model.allows_any(&question), "{:?} on any", question);
        }
    }
}

fn acl(text: &str) -> Acl {
    let [permission, principal, operation, pattern_type, name] = text.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{text:?} does not have five words");
    };
    Acl {
        resource_type: ResourceType::Topic,
        name: name.to_owned(),
        pattern_type: pattern_type.parse().unwrap(),
        principal: Principal::user(principal),
        host: "*".to_owned(),
        operation: operation.parse().unwrap(),
        permission: permission.parse().unwrap(),
    }
}

fn index(acls: &[&str], allow_everyone_if_no_acl: bool) -> AclIndex {
    let acls: Vec<Acl> = acls.iter().map(|text| acl(text)).collect();
    AclIndex::new(&acls, [Principal::user("admin")], allow_everyone_if_no_acl)
}

fn may(index: &AclIndex, user: &str, operation: Operation, topic: &str) -> bool {
    index.allows(&Principal::user(user), None, operation, ResourceType::Topic, topic)
}

#[test]
fn a_denial_wins_over_a_more_specific_permission() {
    let index = index(&["allow alice write literal orders", "deny * write prefixed ord"], false);
    assert!(!may(&index, "alice", Operation::Write, "orders"));
    // A denied `Write` does not deny `Describe`, which the allowed `Write` implies.
    assert!(may(&index, "alice", Operation::Describe, "orders"));
    assert!(may(&index, "admin", Operation::Write, "orders"));
}

#[test]
fn an_asterisk_is_a_wildcard_only_as_a_literal_name() {
    let index = index(&["allow alice read prefixed *", "allow bob read literal *"], false);
    assert!(!may(&index, "alice", Operation::Read, "orders"));
    assert!(may(&index, "alice", Operation::Read, "*orders"));
    assert!(may(&index, "bob", Operation::Read, "orders"));
}

#[test]
fn without_any_acl_for_a_resource_everybody_is_allowed_if_that_is_set() {
    let acls = ["allow alice read prefixed orders"];
    assert!(may(&index(&acls, true), "bob", Operation::Write, "payments"));
    assert!(!may(&index(&acls, true), "bob", Operation::Read, "orders-eu"));
    assert!(!may(&index(&acls, false), "bob", Operation::Write, "payments"));
}

#[test]
fn a_client_on_a_dual_stack_socket_matches_its_ipv4_address() {
    let acl = Acl { host: "10.0.0.1".to_owned(), ..acl("allow alice read literal orders") };
    let index = AclIndex::new([&acl], [], false);
    let from = |host: &str| {
        let host = Some(host.parse().unwrap());
        index.allows(&Principal::user("alice"), host, Operation::Read, ResourceType::Topic, "orders")
    };
    assert!(from("::ffff:10.0.0.1") && from("10.0.0.1") && !from("10.0.0.2"));
}

#[test]
fn the_permission_to_write_to_some_topic_needs_one_that_is_not_denied_as_a_whole() {
    let any = |acls: &[&str], user| {
        index(acls, false).allows_any(&Principal::user(user), None, Operation::Write, ResourceType::Topic)
    };
    assert!(any(&["allow alice write literal orders"], "alice"));
    assert!(!any(&["allow alice write literal orders"], "bob"));
    assert!(!any(&["allow alice write literal orders", "deny * write prefixed ord"], "alice"));
    assert!(any(&["allow alice write prefixed ord", "deny * write prefixed orders"], "alice"));
    assert!(!any(&["allow alice write literal orders", "deny alice all literal *"], "alice"));
    assert!(any(&["deny * all literal *"], "admin"));
}

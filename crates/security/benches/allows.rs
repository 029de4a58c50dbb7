//! How long one question to the ACLs takes. A broker asks for each partition of a request.
#![allow(clippy::unwrap_used, reason = "a test or bench fails by panicking")]

use std::hint::black_box;

use criterion::{Criterion, criterion_group, criterion_main};
use highwater_security::{Acl, AclIndex, Operation, PatternType, Permission, Principal, ResourceType};

fn acl(user: &str, pattern_type: PatternType, name: String, operation: Operation) -> Acl {
    Acl {
        resource_type: ResourceType::Topic,
        name,
        pattern_type,
        principal: Principal::user(user),
        host: "*".to_owned(),
        operation,
        permission: Permission::Allow,
    }
}

/// 1,000 users with 5 topics and 5 prefixes each, a user with 5,000 topics, and one with 5,000 prefixes.
fn acls() -> Vec<Acl> {
    let mut acls = vec![acl("*", PatternType::Literal, "announcements".to_owned(), Operation::Read)];
    for user in 0..1_000 {
        for topic in 0..5 {
            let (user, name) = (format!("service-{user}"), format!("team-{user}.topic-{topic}"));
            acls.push(acl(&user, PatternType::Literal, name.clone(), Operation::Write));
            acls.push(acl(&user, PatternType::Prefixed, format!("{name}.dead-letters"), Operation::All));
        }
    }
    for topic in 0..5_000 {
        acls.push(acl("reader", PatternType::Literal, format!("events.region-{topic}"), Operation::Read));
        acls.push(acl("archiver", PatternType::Prefixed, format!("events.region-{topic}."), Operation::Read));
    }
    acls
}

fn benches(c: &mut Criterion) {
    let acls = acls();
    let index = AclIndex::new(&acls, [Principal::user("admin")], false);
    let host = Some("10.0.0.1".parse().unwrap());
    let mut ask = |what: &str, user: &str, operation, topic: &str, response: bool| {
        let principal = Principal::user(user);
        let ask = || index.allows(black_box(&principal), host, operation, ResourceType::Topic, black_box(topic));
        assert_eq!(ask(), response, "{what}");
        c.bench_function(what, |b| b.iter(ask));
    };
    ask("allowed by name", "service-500", Operation::Write, "team-500.topic-3", true);
    ask("allowed by prefix", "service-500", Operation::Write, "team-500.topic-3.dead-letters.1", true);
    ask("allowed to everybody", "service-500", Operation::Read, "announcements", true);
    ask("not allowed", "service-500", Operation::Write, "team-501.topic-3", false);
    ask("one of 5,000 names of one user", "reader", Operation::Read, "events.region-2500", true);
    ask("one of 5,000 prefixes of one user", "archiver", Operation::Read, "events.region-2500.orders", true);
    c.bench_function("build the index of 20,001 ACLs", |b| b.iter(|| AclIndex::new(black_box(&acls), [], false)));
}

criterion_group!(allows, benches);
criterion_main!(allows);

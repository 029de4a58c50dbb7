//! ACLs as flags: `acl create` creates the ACLs that the flags describe, and `acl list` and `acl delete` find them.

use std::collections::BTreeSet;

use clap::Args;
use highwater_client::{
    Acl, AclFilter, CLUSTER_NAME, Operation, PatternFilter, PatternType, Permission, Principal, ResourceType,
};

/// Describes ACLs: one for each combination of a principal, an operation, a resource and a host.
#[derive(Debug, Clone, Default, Args)]
pub struct RuleArgs {
    /// Principal of an ACL that allows: User:NAME, or User:* for all users (repeatable).
    #[arg(long, value_name = "PRINCIPAL")]
    pub allow: Vec<Principal>,
    /// Principal of an ACL that denies, which takes precedence over all that allow (repeatable).
    #[arg(long, value_name = "PRINCIPAL")]
    pub deny: Vec<Principal>,
    /// Operations: read, write, create, delete, alter, describe, describe-configs, alter-configs, idempotent-write,
    /// cluster-action, or all. Read, write, delete and alter imply describe.
    #[arg(long, value_delimiter = ',', value_parser = parse_operation, value_name = "OPERATION,...")]
    pub operation: Vec<Operation>,
    /// Topic, or * for all topics (repeatable).
    #[arg(long, value_name = "NAME")]
    pub topic: Vec<String>,
    /// Group or queue, or * for all of them (repeatable).
    #[arg(long, value_name = "NAME")]
    pub group: Vec<String>,
    /// Transactional ID, or * for all of them (repeatable).
    #[arg(long, value_name = "NAME")]
    pub transactional_id: Vec<String>,
    /// The cluster as a whole, which is the resource of most administrative operations.
    #[arg(long)]
    pub cluster: bool,
    /// Use the prefixed pattern type: --topic orders matches all topics that start with orders.
    #[arg(long, conflicts_with = "cluster")]
    pub prefix: bool,
    /// Client IP address (repeatable). [default: all addresses]
    #[arg(long, value_name = "ADDRESS")]
    pub host: Vec<String>,
}

/// Parses an operation in any case, with or without separators: `describe-configs`, `DescribeConfigs`.
fn parse_operation(text: &str) -> Result<Operation, String> {
    text.replace('-', "_").parse().map_err(|error: highwater_client::AclValueError| error.to_string())
}

/// Sets of operations that `acl create` knows by a name.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct Shortcuts {
    /// Producer permissions: write and describe on the topics and transactional IDs.
    #[arg(long, conflicts_with = "operation")]
    pub producer: bool,
    /// Consumer permissions: read and describe on the topics, and read on the groups.
    #[arg(long, conflicts_with = "operation")]
    pub consumer: bool,
}

impl Shortcuts {
    fn operations(self, resource_type: ResourceType) -> impl Iterator<Item = Operation> {
        use Operation::{Describe, Read, Write};
        let producer: &[Operation] = match resource_type {
            ResourceType::Topic | ResourceType::TransactionalId => &[Write, Describe],
            _ => &[],
        };
        let consumer: &[Operation] = match resource_type {
            ResourceType::Topic => &[Read, Describe],
            ResourceType::Group => &[Read],
            _ => &[],
        };
        let chosen = [(self.producer, producer), (self.consumer, consumer)];
        chosen.into_iter().filter(|(is_chosen, _)| *is_chosen).flat_map(|(_, operations)| operations).copied()
    }
}

impl RuleArgs {
    fn principals(&self) -> impl Iterator<Item = (Permission, &Principal)> {
        let allowed = self.allow.iter().map(|principal| (Permission::Allow, principal));
        allowed.chain(self.deny.iter().map(|principal| (Permission::Deny, principal)))
    }

    fn resources(&self) -> impl Iterator<Item = (ResourceType, &str)> {
        let named = [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
        ];
        let named = named.into_iter().flat_map(|(kind, names)| names.iter().map(move |name| (kind, name.as_str())));
        named.chain(self.cluster.then_some((ResourceType::Cluster, CLUSTER_NAME)))
    }

    /// Returns the ACLs that the flags describe. Fails if the flags leave something open, or if an ACL can't exist.
    pub fn to_acls(&self, shortcuts: Shortcuts) -> Result<Vec<Acl>, String> {
        if self.principals().next().is_none() {
            return Err("missing principal: use --allow User:NAME, or --deny User:NAME".to_owned());
        }
        if self.resources().next().is_none() {
            return Err("missing resource: use --topic, --group, --transactional-id or --cluster".to_owned());
        }
        if self.operation.is_empty() && !shortcuts.producer && !shortcuts.consumer {
            return Err("missing operation: use --operation, --producer or --consumer".to_owned());
        }
        if shortcuts.producer && self.topic.is_empty() {
            return Err("--producer needs --topic".to_owned());
        }
        if shortcuts.consumer && (self.topic.is_empty() || self.group.is_empty()) {
            return Err(
                "--consumer needs --topic and --group, because a member commits the offsets of its group".to_owned()
            );
        }
        if let Some(topic) = self.topic.iter().find(|name| name.contains('*') && (self.prefix || *name != "*")) {
            return Err(format!(
                "invalid wildcard in topic {topic:?}; use --topic '*' for all topics, and --topic orders- --prefix \
                 for all that begin with orders-"
            ));
        }
        let every_host = ["*".to_owned()];
        let hosts = if self.host.is_empty() { &every_host[..] } else { &self.host };
        let mut acls = BTreeSet::new();
        for (resource_type, name) in self.resources() {
            let operations = self.operation.iter().copied().chain(shortcuts.operations(resource_type));
            let operations: BTreeSet<Operation> = operations.collect();
            if operations.is_empty() {
                return Err(format!(
                    "--producer and --consumer grant nothing on {resource_type} {name:?}; use --operation"
                ));
            }
            for operation in operations {
                for (permission, principal) in self.principals() {
                    acls.extend(hosts.iter().map(|host| Acl {
                        resource_type,
                        name: name.to_owned(),
                        pattern_type: if self.prefix { PatternType::Prefixed } else { PatternType::Literal },
                        principal: principal.clone(),
                        host: host.clone(),
                        operation,
                        permission,
                    }));
                }
            }
        }
        acls.iter().try_for_each(|acl| acl.check_has_effect().map_err(|error| format!("{acl}: {error}")))?;
        Ok(acls.into_iter().collect())
    }

    /// Returns filters that find the ACLs which these flags describe. What the flags leave open can be anything.
    ///
    /// `principals` are further ones, which may be allowed or denied. `names` says how names are compared without
    /// `--prefix`.
    pub fn to_filters(&self, principals: &[Principal], names: PatternFilter) -> Vec<AclFilter> {
        let known = self.principals().map(|(permission, principal)| (Some(permission), Some(principal)));
        let known = known.chain(principals.iter().map(|principal| (None, Some(principal))));
        let principals = or_any(known, (None, None));
        let resources = or_any(self.resources().map(|(kind, name)| (Some(kind), Some(name))), (None, None));
        let operations = or_any(self.operation.iter().copied().map(Some), None);
        let hosts = or_any(self.host.iter().map(Some), None);
        let mut filters = Vec::new();
        for (permission, principal) in &principals {
            for (resource_type, name) in &resources {
                let pattern_type = match (self.prefix, name) {
                    (true, _) => PatternFilter::Prefixed,
                    (false, Some(_)) => names,
                    (false, None) => PatternFilter::Any,
                };
                for operation in &operations {
                    filters.extend(hosts.iter().map(|host| AclFilter {
                        resource_type: *resource_type,
                        name: name.map(str::to_owned),
                        pattern_type,
                        principal: principal.cloned(),
                        host: host.cloned(),
                        operation: *operation,
                        permission: *permission,
                    }));
                }
            }
        }
        filters
    }
}

/// Returns the items, or `any` if there are none.
fn or_any<T>(items: impl Iterator<Item = T>, any: T) -> Vec<T> {
    let items: Vec<T> = items.collect();
    if items.is_empty() { vec![any] } else { items }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alice_on_orders() -> RuleArgs {
        RuleArgs { allow: vec![Principal::user("alice")], topic: vec!["orders".to_owned()], ..RuleArgs::default() }
    }

    fn texts(acls: Result<Vec<Acl>, String>) -> Vec<String> {
        acls.unwrap().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn there_is_an_acl_for_each_combination() {
        let rules = RuleArgs {
            deny: vec![Principal::everybody()],
            operation: vec![Operation::Read, Operation::Describe],
            prefix: true,
            host: vec!["10.0.0.1".to_owned()],
            ..alice_on_orders()
        };
        let expected = [
            "Allow User:alice from 10.0.0.1 to Describe Topic \"orders\" (Prefixed)",
            "Allow User:alice from 10.0.0.1 to Read Topic \"orders\" (Prefixed)",
            "Deny User:* from 10.0.0.1 to Describe Topic \"orders\" (Prefixed)",
            "Deny User:* from 10.0.0.1 to Read Topic \"orders\" (Prefixed)",
        ];
        let mut found = texts(rules.to_acls(Shortcuts::default()));
        found.sort();
        assert_eq!(found, expected);
    }

    #[test]
    fn shortcuts_grant_what_producers_and_consumers_need() {
        let producer = Shortcuts { producer: true, ..Shortcuts::default() };
        let rules = RuleArgs { transactional_id: vec!["tx".to_owned()], ..alice_on_orders() };
        let expected = [
            "Allow User:alice from * to Write Topic \"orders\" (Literal)",
            "Allow User:alice from * to Describe Topic \"orders\" (Literal)",
            "Allow User:alice from * to Write TransactionalId \"tx\" (Literal)",
            "Allow User:alice from * to Describe TransactionalId \"tx\" (Literal)",
        ];
        assert_eq!(texts(rules.to_acls(producer)), expected);

        let consumer = Shortcuts { consumer: true, ..Shortcuts::default() };
        let rules = RuleArgs { group: vec!["billing".to_owned()], ..alice_on_orders() };
        let expected = [
            "Allow User:alice from * to Read Topic \"orders\" (Literal)",
            "Allow User:alice from * to Describe Topic \"orders\" (Literal)",
            "Allow User:alice from * to Read Group \"billing\" (Literal)",
        ];
        assert_eq!(texts(rules.to_acls(consumer)), expected);
        assert!(alice_on_orders().to_acls(consumer).unwrap_err().contains("--group"));
        assert!(rules.to_acls(producer).unwrap_err().contains("grant nothing on Group \"billing\""));
    }

    #[test]
    fn what_an_acl_lacks_is_named() {
        let read = RuleArgs { operation: vec![Operation::Read], ..alice_on_orders() };
        assert!(read.to_acls(Shortcuts::default()).is_ok());
        for (rules, missing) in [
            (RuleArgs { allow: vec![], ..read.clone() }, "--allow"),
            (RuleArgs { topic: vec![], ..read.clone() }, "--topic"),
            (alice_on_orders(), "--operation"),
            (RuleArgs { host: vec!["db1".to_owned()], ..read.clone() }, "IP address"),
            (RuleArgs { topic: vec!["orders-*".to_owned()], ..read.clone() }, "--prefix"),
            (RuleArgs { topic: vec!["*".to_owned()], prefix: true, ..read.clone() }, "--topic '*'"),
            (RuleArgs { cluster: true, ..read }, "does not exist for a Cluster"),
        ] {
            let error = rules.to_acls(Shortcuts::default()).unwrap_err();
            assert!(error.contains(missing), "{error}");
        }
    }

    #[test]
    fn the_same_flags_find_exactly_the_acls_that_they_have_made() {
        let one = RuleArgs { operation: vec![Operation::Read, Operation::Write], ..alice_on_orders() };
        let prefixed = RuleArgs { prefix: true, ..one.clone() };
        let bob = RuleArgs { allow: vec![Principal::user("bob")], ..one.clone() };
        for made in [&one, &prefixed, &bob] {
            let acls = made.to_acls(Shortcuts::default()).unwrap();
            assert_eq!(acls.len(), 2, "one ACL for each operation of {made:?}");
            for acl in acls {
                for asked in [&one, &prefixed, &bob] {
                    let filters = asked.to_filters(&[], PatternFilter::Literal);
                    let is_found = filters.iter().any(|filter| filter.matches(&acl));
                    assert_eq!(is_found, std::ptr::eq(made, asked), "{acl}, {asked:?}");
                }
            }
        }
    }

    #[test]
    fn without_flags_everything_is_found() {
        assert_eq!(RuleArgs::default().to_filters(&[], PatternFilter::Literal), [AclFilter::ALL]);
        let alice = RuleArgs::default().to_filters(&[Principal::user("alice")], PatternFilter::Match);
        assert_eq!(alice, [AclFilter { principal: Some(Principal::user("alice")), ..AclFilter::ALL }]);
    }

    #[test]
    fn operations_are_read_as_kafka_and_as_kubectl_write_them() {
        for text in ["DescribeConfigs", "describe-configs", "DESCRIBE_CONFIGS"] {
            assert_eq!(parse_operation(text), Ok(Operation::DescribeConfigs));
        }
        assert!(parse_operation("reed").unwrap_err().contains("Read"));
    }
}

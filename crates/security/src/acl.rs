//! ACLs, and filters that find them.

use std::fmt;
use std::str::FromStr;

use core::net::IpAddr;
use highwater_types::TEXT_ID_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::{Principal, UnmatchablePrincipal};

/// Defines an enum of Kafka's protocol: each variant has a number there, and its name is the text that Kafka's command
/// line uses.
macro_rules! kafka_enum {
    ($(#[$doc:meta])* $name:ident, $what:literal { $($(#[$variant_doc:meta])* $variant:ident = $code:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum $name { $($(#[$variant_doc])* $variant = $code,)+ }

        impl $name {
            /// All values, in the order of their numbers.
            pub const VALUES: &[Self] = &[$(Self::$variant),+];

            /// Returns the number of this value in Kafka's protocol.
            pub fn code(self) -> i8 {
                self as i8
            }

            /// Returns the value with a number of Kafka's protocol.
            pub fn from_code(code: i8) -> Result<Self, AclValueError> {
                let found = Self::VALUES.iter().find(|value| value.code() == code);
                found.copied().ok_or_else(|| AclValueError::new($what, code, Self::VALUES))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(match self { $(Self::$variant => stringify!($variant)),+ })
            }
        }

        /// Accepts `DescribeConfigs` as well as `describe_configs` and `DESCRIBE_CONFIGS`.
        impl FromStr for $name {
            type Err = AclValueError;
            fn from_str(text: &str) -> Result<Self, AclValueError> {
                let plain = text.replace('_', "");
                let found = Self::VALUES.iter().find(|value| value.to_string().eq_ignore_ascii_case(&plain));
                found.copied().ok_or_else(|| AclValueError::new($what, format!("{text:?}"), Self::VALUES))
            }
        }
    };
}

/// Defines how a filter states a value in Kafka's protocol: by its number, or by 1 for any value.
macro_rules! filtered_by_code {
    ($($name:ident),+) => {
        $(impl $name {
            /// Returns what a filter with a number of Kafka's protocol asks for: a value, or `None` for any value.
            pub fn filter_from_code(code: i8) -> Result<Option<Self>, AclValueError> {
                if code == ANY_CODE { Ok(None) } else { Self::from_code(code).map(Some) }
            }
        })+
    };
}

/// The number of "any value" in filters of Kafka's protocol.
const ANY_CODE: i8 = 1;

/// The reason why a number or text is not a value of an ACL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{found} is not {what}; use one of {known}")]
pub struct AclValueError {
    what: &'static str,
    found: String,
    known: String,
}

impl AclValueError {
    fn new(what: &'static str, found: impl ToString, known: &[impl ToString]) -> Self {
        let known = known.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        Self { what, found: found.to_string(), known }
    }
}

kafka_enum! {
    /// The type of a resource that an ACL protects.
    ResourceType, "a resource type" {
        Topic = 2,
        /// A consumer group.
        Group = 3,
        /// The cluster as a whole. The name of this resource is always [`CLUSTER_NAME`].
        Cluster = 4,
        TransactionalId = 5,
        /// Kafka's delegation tokens. Such ACLs can be stored, and nothing asks for them.
        DelegationToken = 6,
        /// A user for whom Kafka makes delegation tokens. Such ACLs can be stored, and nothing asks for them.
        User = 7,
    }
}

kafka_enum! {
    /// The way in which the resource name of an ACL is compared.
    PatternType, "a pattern type" {
        /// The ACL is for the resource with this name. The name `*` stands for all resources of the type.
        Literal = 3,
        /// The ACL is for all resources whose names start with this text. Here, `*` is an ordinary character.
        Prefixed = 4,
    }
}

kafka_enum! {
    /// An operation on a resource, for which a client needs the permission.
    Operation, "an operation" {
        /// In an ACL: every operation.
        All = 2,
        Read = 3,
        Write = 4,
        Create = 5,
        Delete = 6,
        Alter = 7,
        Describe = 8,
        /// Requests between nodes of the cluster.
        ClusterAction = 9,
        DescribeConfigs = 10,
        AlterConfigs = 11,
        /// Produce with a producer id. Since Kafka 3.0, the permission to write to any topic includes it.
        IdempotentWrite = 12,
        CreateTokens = 13,
        DescribeTokens = 14,
        TwoPhaseCommit = 15,
    }
}

kafka_enum! {
    /// The decision of an ACL on the requests that it applies to.
    Permission, "a permission" {
        Deny = 2,
        Allow = 3,
    }
}

kafka_enum! {
    /// The way in which a filter compares resource names.
    PatternFilter, "a pattern type of a filter" {
        /// Finds ACLs with exactly this name, of both pattern types.
        Any = 1,
        /// Finds all ACLs that apply to the resource with this name: literal ones, prefixes of the name, and `*`.
        Match = 2,
        /// Finds literal ACLs with exactly this name.
        Literal = 3,
        /// Finds prefixed ACLs with exactly this name.
        Prefixed = 4,
    }
}

filtered_by_code!(ResourceType, Operation, Permission);

/// The resource name of the cluster.
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// In an ACL: all hosts, or all resources of a type.
pub(crate) const WILDCARD: &str = "*";

/// A rule that allows or denies an operation: "`permission` `principal` from `host` to do `operation` with the
/// resources that `name` stands for".
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Acl {
    pub resource_type: ResourceType,
    pub name: String,
    pub pattern_type: PatternType,
    /// A user, or [`Principal::everybody`].
    pub principal: Principal,
    /// An IP address, or `*` for all hosts.
    pub host: String,
    pub operation: Operation,
    pub permission: Permission,
}

/// The reason why an ACL can't be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AclError {
    #[error("an ACL needs the name of a resource, or \"*\" for all resources")]
    NoName,
    #[error("an ACL for the cluster must have the resource name {CLUSTER_NAME:?}, not {0:?}")]
    ClusterName(String),
    #[error("an ACL needs a principal with a name, such as \"User:alice\" or \"User:*\"")]
    NoPrincipal,
    #[error(transparent)]
    Principal(#[from] UnmatchablePrincipal),
    #[error("the {what} of an ACL is {length} bytes long; at most {TEXT_ID_BYTES_MAX} are allowed")]
    TooLong { what: &'static str, length: usize },
    #[error("the host of an ACL must be an IP address or \"*\", not {0:?}, which would never match a client")]
    Host(String),
    #[error("the operation {operation} does not exist for a {resource_type}; use one of {}", list(*.resource_type))]
    Operation { operation: Operation, resource_type: ResourceType },
}

impl Acl {
    /// Returns whether this is a Deny that may apply to a request which `allow` allows. Hosts and operations are not
    /// compared, because other systems have their own forms of hosts, and some operations imply others.
    pub fn may_override(&self, allow: &Self) -> bool {
        let covers = |wide: &Self, narrow: &Self| match wide.pattern_type {
            PatternType::Literal => wide.name == "*" || wide.name == narrow.name,
            PatternType::Prefixed => narrow.name.starts_with(&wide.name),
        };
        (self.permission, allow.permission) == (Permission::Deny, Permission::Allow)
            && self.resource_type == allow.resource_type
            && (self.principal == allow.principal
                || [self, allow].iter().any(|acl| acl.principal == Principal::everybody()))
            && (covers(self, allow) || covers(allow, self))
    }

    /// Checks what the types of the fields do not say. A new ACL must pass.
    ///
    /// Two of the checks are stricter than those of Kafka's brokers: the principal must pass [`Principal::check`], and
    /// the host must be an address. An ACL that fails them would never apply to a request. That is dangerous if it was
    /// meant to deny something.
    pub fn check(&self) -> Result<(), AclError> {
        if self.name.is_empty() {
            return Err(AclError::NoName);
        }
        if self.resource_type == ResourceType::Cluster && self.name != CLUSTER_NAME {
            return Err(AclError::ClusterName(self.name.clone()));
        }
        if self.principal.name().is_empty() {
            return Err(AclError::NoPrincipal);
        }
        self.principal.check()?;
        for (what, text) in [("resource name", self.name.as_str()), ("principal", self.principal.as_str())] {
            if text.len() > TEXT_ID_BYTES_MAX {
                return Err(AclError::TooLong { what, length: text.len() });
            }
        }
        if self.host != WILDCARD && self.host.parse::<IpAddr>().is_err() {
            return Err(AclError::Host(self.host.clone()));
        }
        Ok(())
    }

    /// Does the same as [`check`](Self::check), and also rejects an operation that no request needs on the resource,
    /// such as `Write` on a group. This is for ACLs that a person enters. The cluster stores such pairs, as Kafka does,
    /// because provisioning tools create them.
    pub fn check_has_effect(&self) -> Result<(), AclError> {
        self.check()?;
        let Self { operation, resource_type, .. } = *self;
        if effective_operations(resource_type).any(|effective| effective == operation) {
            Ok(())
        } else {
            Err(AclError::Operation { operation, resource_type })
        }
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { resource_type, name, pattern_type, principal, host, operation, permission } = self;
        write!(f, "{permission} {principal} from {host} to {operation} {resource_type} {name:?} ({pattern_type})")
    }
}

impl ResourceType {
    /// Returns the operations that exist for this type, without [`Operation::All`]. DescribeCluster, for example, tells
    /// clients which of them they may do.
    pub fn operations(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            Self::Topic => &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs],
            Self::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::Cluster => &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite],
            Self::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            Self::DelegationToken => &[Describe],
            Self::User => &[CreateTokens, DescribeTokens],
        }
    }
}

/// Returns the operations with which an ACL has an effect. `Delete` on the cluster allows the deletion of all topics,
/// although Kafka does not list it among the cluster's operations.
fn effective_operations(resource_type: ResourceType) -> impl Iterator<Item = Operation> {
    let unlisted = (resource_type == ResourceType::Cluster).then_some(Operation::Delete);
    resource_type.operations().iter().copied().chain(unlisted).chain([Operation::All])
}

fn list(resource_type: ResourceType) -> String {
    effective_operations(resource_type).map(|operation| operation.to_string()).collect::<Vec<_>>().join(", ")
}

/// Finds ACLs. `None` fits every value.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AclFilter {
    pub resource_type: Option<ResourceType>,
    pub name: Option<String>,
    /// The way in which `name` is compared. Without a name, [`PatternFilter::Literal`] and [`PatternFilter::Prefixed`]
    /// find all ACLs of that pattern type.
    pub pattern_type: PatternFilter,
    /// The exact principal. `User:alice` does not find ACLs for `User:*`.
    pub principal: Option<Principal>,
    /// The exact host. An address does not find ACLs for `*`.
    pub host: Option<String>,
    /// The exact operation. `Read` does not find ACLs for `All`.
    pub operation: Option<Operation>,
    pub permission: Option<Permission>,
}

impl AclFilter {
    /// Finds all ACLs.
    pub const ALL: Self = Self {
        resource_type: None,
        name: None,
        pattern_type: PatternFilter::Any,
        principal: None,
        host: None,
        operation: None,
        permission: None,
    };

    /// Returns the filter that finds only `acl`.
    pub fn exactly(acl: &Acl) -> Self {
        Self {
            resource_type: Some(acl.resource_type),
            name: Some(acl.name.clone()),
            pattern_type: match acl.pattern_type {
                PatternType::Literal => PatternFilter::Literal,
                PatternType::Prefixed => PatternFilter::Prefixed,
            },
            principal: Some(acl.principal.clone()),
            host: Some(acl.host.clone()),
            operation: Some(acl.operation),
            permission: Some(acl.permission),
        }
    }

    /// Returns the only ACL that this filter can find, if it states all fields.
    pub fn only_match(&self) -> Option<Acl> {
        Some(Acl {
            resource_type: self.resource_type?,
            name: self.name.clone()?,
            pattern_type: match self.pattern_type {
                PatternFilter::Literal => PatternType::Literal,
                PatternFilter::Prefixed => PatternType::Prefixed,
                PatternFilter::Any | PatternFilter::Match => return None,
            },
            principal: self.principal.clone()?,
            host: self.host.clone()?,
            operation: self.operation?,
            permission: self.permission?,
        })
    }

    pub fn matches(&self, acl: &Acl) -> bool {
        fn fits<T: PartialEq>(asked: Option<&T>, found: &T) -> bool {
            asked.is_none_or(|asked| asked == found)
        }
        fits(self.resource_type.as_ref(), &acl.resource_type)
            && self.matches_name(acl)
            && fits(self.principal.as_ref(), &acl.principal)
            && fits(self.host.as_ref(), &acl.host)
            && fits(self.operation.as_ref(), &acl.operation)
            && fits(self.permission.as_ref(), &acl.permission)
    }

    fn matches_name(&self, acl: &Acl) -> bool {
        let is_equal = self.name.as_ref().is_none_or(|name| *name == acl.name);
        match (self.pattern_type, acl.pattern_type) {
            (PatternFilter::Any, _)
            | (PatternFilter::Literal, PatternType::Literal)
            | (PatternFilter::Prefixed, PatternType::Prefixed) => is_equal,
            (PatternFilter::Match, PatternType::Literal) => is_equal || acl.name == WILDCARD,
            (PatternFilter::Match, PatternType::Prefixed) => {
                self.name.as_ref().is_none_or(|name| name.starts_with(&acl.name))
            }
            (PatternFilter::Literal, PatternType::Prefixed) | (PatternFilter::Prefixed, PatternType::Literal) => false,
        }
    }
}

impl Default for AclFilter {
    fn default() -> Self {
        Self::ALL
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acl(resource_type: ResourceType, pattern_type: PatternType, name: &str) -> Acl {
        Acl {
            resource_type,
            name: name.to_owned(),
            pattern_type,
            principal: Principal::user("alice"),
            host: "*".to_owned(),
            operation: Operation::Describe,
            permission: Permission::Allow,
        }
    }

    #[test]
    fn values_have_the_numbers_and_names_of_kafka() {
        assert_eq!(Operation::DescribeConfigs.code(), 10);
        assert_eq!(Operation::from_code(10), Ok(Operation::DescribeConfigs));
        assert_eq!(ResourceType::TransactionalId.to_string(), "TransactionalId");
        for text in ["DescribeConfigs", "describe_configs", "DESCRIBE_CONFIGS"] {
            assert_eq!(text.parse(), Ok(Operation::DescribeConfigs));
        }
        let error = "Reed".parse::<Permission>().unwrap_err();
        assert_eq!(error.to_string(), "\"Reed\" is not a permission; use one of Deny, Allow");
    }

    #[test]
    fn any_and_match_are_for_filters_only() {
        assert!(ResourceType::from_code(1).is_err());
        assert!(Operation::from_code(1).is_err());
        assert!(Permission::from_code(1).is_err());
        assert!(PatternType::from_code(1).is_err() && PatternType::from_code(2).is_err());
        assert_eq!(ResourceType::filter_from_code(1), Ok(None));
        assert_eq!(ResourceType::filter_from_code(2), Ok(Some(ResourceType::Topic)));
        assert_eq!(PatternFilter::from_code(2), Ok(PatternFilter::Match));
        assert!(ResourceType::filter_from_code(0).is_err() && PatternFilter::from_code(0).is_err());
    }

    #[test]
    fn an_acl_that_could_never_be_right_is_rejected() {
        let topic = acl(ResourceType::Topic, PatternType::Literal, "orders");
        assert_eq!(topic.check(), Ok(()));
        assert_eq!(Acl { name: String::new(), ..topic.clone() }.check(), Err(AclError::NoName));
        assert_eq!(Acl { principal: Principal::user(""), ..topic.clone() }.check(), Err(AclError::NoPrincipal));
        let pattern = Acl { principal: Principal::user("bill*"), ..topic.clone() };
        assert!(matches!(pattern.check(), Err(AclError::Principal(_))));
        assert_eq!(Acl { host: "db1".into(), ..topic.clone() }.check(), Err(AclError::Host("db1".into())));
        assert_eq!(Acl { host: "0:0:0:0:0:0:0:1".into(), ..topic.clone() }.check(), Ok(()));
        let long = Acl { name: "x".repeat(1025), ..topic.clone() };
        assert_eq!(long.check(), Err(AclError::TooLong { what: "resource name", length: 1025 }));
        let cluster = acl(ResourceType::Cluster, PatternType::Literal, "*");
        assert_eq!(cluster.check(), Err(AclError::ClusterName("*".into())));
        let deletion = Acl { name: CLUSTER_NAME.into(), operation: Operation::Delete, ..cluster };
        assert_eq!(deletion.check_has_effect(), Ok(()));
        let error = Acl { operation: Operation::ClusterAction, ..topic.clone() }.check_has_effect().unwrap_err();
        assert!(error.to_string().starts_with("the operation ClusterAction does not exist for a Topic"), "{error}");
        assert_eq!(Acl { operation: Operation::All, ..topic }.check_has_effect(), Ok(()));
    }

    #[test]
    fn every_pair_of_operation_and_resource_can_be_stored() {
        let cluster = acl(ResourceType::Cluster, PatternType::Literal, CLUSTER_NAME);
        assert_eq!(Acl { operation: Operation::Delete, ..cluster }.check(), Ok(()));
        let group = acl(ResourceType::Group, PatternType::Literal, "g");
        assert_eq!(Acl { operation: Operation::Write, ..group }.check(), Ok(()));
    }

    #[test]
    fn a_filter_compares_names_as_its_pattern_type_says() {
        use PatternFilter::{Any, Literal, Match, Prefixed};
        let acls = [
            acl(ResourceType::Topic, PatternType::Literal, "orders"),
            acl(ResourceType::Topic, PatternType::Prefixed, "orders"),
            acl(ResourceType::Topic, PatternType::Prefixed, "ord"),
            acl(ResourceType::Topic, PatternType::Literal, "ord"),
            acl(ResourceType::Topic, PatternType::Literal, "*"),
            acl(ResourceType::Topic, PatternType::Prefixed, "*"),
        ];
        let found = |pattern_type, name: Option<&str>| -> Vec<usize> {
            let filter = AclFilter { name: name.map(str::to_owned), pattern_type, ..AclFilter::ALL };
            (0..acls.len()).filter(|at| filter.matches(&acls[*at])).collect()
        };
        assert_eq!(found(Any, Some("orders")), [0, 1]);
        assert_eq!(found(Literal, Some("orders")), [0]);
        assert_eq!(found(Prefixed, Some("orders")), [1]);
        assert_eq!(found(Match, Some("orders")), [0, 1, 2, 4]);
        assert_eq!(found(Any, Some("*")), [4, 5]);
        assert_eq!(found(Match, Some("*")), [4, 5]);
        assert_eq!(found(Any, None), [0, 1, 2, 3, 4, 5]);
        assert_eq!(found(Match, None), [0, 1, 2, 3, 4, 5]);
        assert_eq!(found(Prefixed, None), [1, 2, 5]);
    }

    #[test]
    fn the_other_fields_of_a_filter_are_compared_exactly() {
        let orders = acl(ResourceType::Topic, PatternType::Literal, "orders");
        let all = AclFilter::ALL;
        assert!(AclFilter { principal: Some(Principal::user("alice")), ..all.clone() }.matches(&orders));
        for filter in [
            AclFilter { principal: Some(Principal::everybody()), ..all.clone() },
            AclFilter { host: Some("10.0.0.1".into()), ..all.clone() },
            AclFilter { operation: Some(Operation::All), ..all.clone() },
            AclFilter { permission: Some(Permission::Deny), ..all.clone() },
            AclFilter { resource_type: Some(ResourceType::Group), ..all },
        ] {
            assert!(!filter.matches(&orders), "{filter:?}");
        }
    }
}

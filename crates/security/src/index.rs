//! The ACLs of a cluster, arranged so that one question costs a few hash look-ups.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use core::net::IpAddr;
use foldhash::fast::FixedState;

use crate::acl::WILDCARD;
use crate::{Acl, Operation, PatternType, Permission, Principal, ResourceType};

/// Decides whether a principal may do something. It is built from all ACLs. A few further ones can be
/// [added](Self::with_added) without building it again.
///
/// The rules are those of Kafka's `StandardAuthorizer`:
/// 1. Super users may do everything.
/// 2. An ACL applies if its principal is the caller or `User:*`, its host is the caller's address or `*`, its operation
///    is the one asked for or `All`, and its pattern covers the resource.
/// 3. If an ACL that denies applies, the answer is no. It does not matter which ACL is more specific.
/// 4. If an ACL that allows applies, the answer is yes. Allowing `Read`, `Write`, `Delete` or `Alter` also allows
///    `Describe`, and `AlterConfigs` also allows `DescribeConfigs`. Denying implies nothing.
/// 5. Otherwise the answer is no. With `allow_everyone_if_no_acl` it is yes if no ACL at all covers the resource,
///    whatever the principal, host and operation of that ACL.
#[derive(Debug)]
pub struct AclIndex {
    base: Arc<Layer>,
    added: Option<Layer>,
}

/// The rules of some ACLs.
#[derive(Debug)]
// The hash maps have a fixed seed. That is safe, because only administrators choose the names that are stored.
struct Layer {
    /// The rules of single principals, and who is a super user.
    principals: HashMap<Principal, Rules, FixedState>,
    /// The rules for `User:*`.
    everybody: Rules,
    /// The rules of all principals together, which tell whether any ACL covers a resource. `None` if that does not
    /// matter, because nothing is allowed without an ACL.
    all: Option<Rules>,
}

#[derive(Debug, Default)]
struct Rules {
    is_super_user: bool,
    /// In the order of [`ResourceType::VALUES`].
    by_type: [Option<Box<Patterns>>; ResourceType::VALUES.len()],
}

/// The ACLs for one type of resource, by the pattern of their names.
#[derive(Debug, Default)]
struct Patterns {
    /// The literal name `*`, which covers every name.
    wildcard: Option<Entry>,
    literal: HashMap<Box<str>, Entry, FixedState>,
    prefixed: HashMap<Box<str>, Entry, FixedState>,
    /// The lengths of all prefixes in bytes, sorted. Prefixes have few different lengths, so that a look-up for each
    /// of them is faster than a search.
    prefix_lengths: Vec<usize>,
}

/// The permissions that all ACLs of one pattern give and deny.
#[derive(Debug, Default)]
struct Entry {
    every_host: Permissions,
    by_host: BTreeMap<IpAddr, Permissions>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Permissions {
    allowed: Operations,
    denied: Operations,
}

/// A set of operations: one bit for each, at the position of its number in Kafka's protocol.
#[derive(Debug, Clone, Copy, Default)]
struct Operations(u16);

impl Layer {
    fn new<'a>(
        acls: impl IntoIterator<Item = &'a Acl>,
        super_users: impl IntoIterator<Item = Principal>,
        allow_everyone_if_no_acl: bool,
    ) -> Self {
        let mut index = Self {
            principals: HashMap::default(),
            everybody: Rules::default(),
            all: allow_everyone_if_no_acl.then(Rules::default),
        };
        for principal in super_users {
            index.principals.entry(principal).or_default().is_super_user = true;
        }
        let everybody = Principal::everybody();
        for acl in acls {
            if let Some(all) = &mut index.all {
                all.add(acl);
            }
            if acl.principal == everybody {
                index.everybody.add(acl);
            } else {
                index.principals.entry(acl.principal.clone()).or_default().add(acl);
            }
        }
        index
    }
}

impl AclIndex {
    pub fn new<'a>(
        acls: impl IntoIterator<Item = &'a Acl>,
        super_users: impl IntoIterator<Item = Principal>,
        allow_everyone_if_no_acl: bool,
    ) -> Self {
        Self { base: Arc::new(Layer::new(acls, super_users, allow_everyone_if_no_acl)), added: None }
    }

    /// Returns an index of the ACLs that were given to [`Self::new`], and of `acls`. Takes time only for `acls`.
    pub fn with_added<'a>(&self, acls: impl IntoIterator<Item = &'a Acl>) -> Self {
        Self { base: Arc::clone(&self.base), added: Some(Layer::new(acls, [], self.allows_everyone_if_no_acl())) }
    }

    fn layers(&self) -> impl Iterator<Item = &Layer> {
        std::iter::once(&*self.base).chain(&self.added)
    }

    /// Returns all rules for `principal`. `own` are its rules in the base layer.
    fn rules<'a>(&'a self, principal: &Principal, own: Option<&'a Rules>) -> impl Iterator<Item = &'a Rules> + use<'a> {
        let added = self.added.as_ref();
        let own_added = added.and_then(|added| added.principals.get(principal));
        [Some(&self.base.everybody), own, added.map(|added| &added.everybody), own_added].into_iter().flatten()
    }

    /// Returns whether everybody may access a resource that no ACL covers.
    pub fn allows_everyone_if_no_acl(&self) -> bool {
        self.base.all.is_some()
    }

    /// Returns whether `principal` may do `operation` with the resource `name`. If the host is not known, only ACLs for
    /// all hosts apply.
    pub fn allows(
        &self,
        principal: &Principal,
        host: Option<IpAddr>,
        operation: Operation,
        resource_type: ResourceType,
        name: &str,
    ) -> bool {
        let own = self.base.principals.get(principal);
        if own.is_some_and(|rules| rules.is_super_user) {
            return true;
        }
        let permissions = Self::permissions(self.rules(principal, own), host, resource_type, name);
        if permissions.denied.has_any(Operations::one(operation)) {
            return false;
        }
        let is_covered = |all: &Rules| all.patterns(resource_type).is_some_and(|patterns| patterns.cover(name));
        permissions.allowed.has_any(Operations::implying(operation))
            || self.layers().all(|layer| layer.all.as_ref().is_some_and(|all| !is_covered(all)))
    }

    /// Returns whether an ACL denies `operation` on the resource `name` to `principal`. While there is such an ACL, no
    /// other one can allow it.
    pub fn denies(
        &self,
        principal: &Principal,
        host: Option<IpAddr>,
        operation: Operation,
        resource_type: ResourceType,
        name: &str,
    ) -> bool {
        let own = self.base.principals.get(principal);
        own.is_none_or(|rules| !rules.is_super_user)
            && Self::permissions(self.rules(principal, own), host, resource_type, name)
                .denied
                .has_any(Operations::one(operation))
    }

    /// Returns what all `rules` together say about the resource `name`.
    fn permissions<'a>(
        rules: impl Iterator<Item = &'a Rules>,
        host: Option<IpAddr>,
        resource_type: ResourceType,
        name: &str,
    ) -> Permissions {
        let mut permissions = Permissions::default();
        for rules in rules {
            if let Some(patterns) = rules.patterns(resource_type) {
                patterns.add_permissions(name, host, &mut permissions);
            }
        }
        permissions
    }

    /// Returns whether `principal` may do `operation` with some resource of a type, which need not exist. Kafka asks
    /// this before it gives a producer id: the producer must be allowed to write to any topic.
    ///
    /// The answer is yes if an ACL allows the operation, and no ACL denies it for all names that the first one covers.
    /// As in Kafka's `Authorizer.authorizeByResourceType`, one operation does not imply another here.
    pub fn allows_any(
        &self,
        principal: &Principal,
        host: Option<IpAddr>,
        operation: Operation,
        resource_type: ResourceType,
    ) -> bool {
        // Kafka asks for a resource of this name first. That lets super users in, and everybody else if
        // `allow_everyone_if_no_acl` is set and no ACL covers this name.
        if self.allows(principal, host, operation, resource_type, "hardcode") {
            return true;
        }
        let asked = Operations::one(operation);
        let allows = |entry: &Entry| entry.permissions(host).allowed.has_any(asked);
        let denies = |entry: &Entry| entry.permissions(host).denied.has_any(asked);

        let rules = self.rules(principal, self.base.principals.get(principal));
        let patterns: Vec<&Patterns> = rules.filter_map(|rules| rules.patterns(resource_type)).collect();
        if patterns.iter().filter_map(|p| p.wildcard.as_ref()).any(denies) {
            return false;
        }
        let prefix_denied = |name: &str| patterns.iter().any(|p| p.prefixes_of(name).any(denies));
        let name_denied = |name: &str| patterns.iter().filter_map(|p| p.literal.get(name)).any(denies);
        patterns.iter().any(|p| {
            p.wildcard.as_ref().is_some_and(allows)
                || p.prefixed.iter().any(|(prefix, entry)| allows(entry) && !prefix_denied(prefix))
                || p.literal.iter().any(|(name, entry)| allows(entry) && !name_denied(name) && !prefix_denied(name))
        })
    }
}

impl Rules {
    fn add(&mut self, acl: &Acl) {
        self.by_type[Self::position(acl.resource_type)].get_or_insert_default().entry(acl).add(acl);
    }

    fn patterns(&self, resource_type: ResourceType) -> Option<&Patterns> {
        self.by_type[Self::position(resource_type)].as_deref()
    }

    fn position(resource_type: ResourceType) -> usize {
        resource_type as usize - ResourceType::VALUES[0] as usize
    }
}

impl Patterns {
    /// Returns the entry for the pattern of an ACL.
    fn entry(&mut self, acl: &Acl) -> &mut Entry {
        let name = acl.name.as_str();
        match acl.pattern_type {
            PatternType::Literal if name == WILDCARD => self.wildcard.get_or_insert_default(),
            PatternType::Literal => self.literal.entry(name.into()).or_default(),
            PatternType::Prefixed => {
                if let Err(position) = self.prefix_lengths.binary_search(&name.len()) {
                    self.prefix_lengths.insert(position, name.len());
                }
                self.prefixed.entry(name.into()).or_default()
            }
        }
    }

    /// Adds what all patterns that cover a name say about it.
    fn add_permissions(&self, name: &str, host: Option<IpAddr>, permissions: &mut Permissions) {
        if let Some(entry) = &self.wildcard {
            permissions.add(entry.permissions(host));
        }
        if let Some(entry) = self.literal.get(name) {
            permissions.add(entry.permissions(host));
        }
        for entry in self.prefixes_of(name) {
            permissions.add(entry.permissions(host));
        }
    }

    /// Returns whether any pattern covers a name.
    fn cover(&self, name: &str) -> bool {
        self.wildcard.is_some() || self.literal.contains_key(name) || self.prefixes_of(name).next().is_some()
    }

    /// Returns the entries of all prefixes of a name.
    fn prefixes_of(&self, name: &str) -> impl Iterator<Item = &Entry> {
        self.prefix_lengths.iter().filter_map(|length| self.prefixed.get(name.get(..*length)?))
    }
}

impl Entry {
    fn add(&mut self, acl: &Acl) {
        let operations = Operations::of_acl(acl.operation);
        let permissions = match acl.permission {
            Permission::Allow => Permissions { allowed: operations, ..Permissions::default() },
            Permission::Deny => Permissions { denied: operations, ..Permissions::default() },
        };
        if acl.host == WILDCARD {
            self.every_host.add(permissions);
        } else if let Ok(host) = acl.host.parse::<IpAddr>() {
            self.by_host.entry(host.to_canonical()).or_default().add(permissions);
        }
    }

    fn permissions(&self, host: Option<IpAddr>) -> Permissions {
        let mut permissions = self.every_host;
        if !self.by_host.is_empty()
            && let Some(of_host) = host.and_then(|host| self.by_host.get(&host.to_canonical()))
        {
            permissions.add(*of_host);
        }
        permissions
    }
}

impl Permissions {
    fn add(&mut self, other: Self) {
        self.allowed.0 |= other.allowed.0;
        self.denied.0 |= other.denied.0;
    }
}

impl Operations {
    fn one(operation: Operation) -> Self {
        Self(1 << operation as u16)
    }

    /// Returns the operations to which an ACL applies.
    fn of_acl(operation: Operation) -> Self {
        if operation == Operation::All { Self(u16::MAX) } else { Self::one(operation) }
    }

    /// Returns the operations of which one has to be allowed for `operation` to be allowed.
    fn implying(operation: Operation) -> Self {
        use Operation::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        let one = |operation| Self::one(operation).0;
        match operation {
            Describe => Self(one(Describe) | one(Read) | one(Write) | one(Delete) | one(Alter)),
            DescribeConfigs => Self(one(DescribeConfigs) | one(AlterConfigs)),
            other => Self::one(other),
        }
    }

    fn has_any(self, others: Self) -> bool {
        self.0 & others.0 != 0
    }
}

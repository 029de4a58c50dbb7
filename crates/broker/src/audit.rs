//! Writes the audit log: what administrators have changed, and what callers were denied. Its lines have the log target
//! `audit`.
//!
//! **Invariants**
//! - Each change that was made has a line, also if the client did not wait for the response. The log drops no
//!   such line: [`AuditBacklog`] rejects the change instead.
//! - Texts from clients are fields, which the log quotes. So none of them can look like another field or line.
//! - No line has a password, a key or a credential.

mod backlog;
mod limiter;
mod mirrors;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use highwater_metadata::{
    AdminCommand, ClusterImage, CredentialChange, Election, ListChange, QuotaChange, ThrottleChange,
};
use highwater_security::{AclFilter, Principal};
use highwater_types::share::is_origin_key;
use highwater_types::{BrokerId, Offset, Outcome, RequestError, TopicPartition};

pub use self::backlog::{AUDIT_BACKLOG, AuditBacklog};
pub(crate) use self::limiter::AuditLimiter;
use self::limiter::{LineLimit, Subject};
use crate::caller::Caller;

/// The most characters of a name that the log line of a denial shows. Whoever is denied can choose long names.
const REJECTED_NAME_MAX: usize = 300;
/// The most bytes of one item in a change, and of the resource or the details in one line.
const ITEM_BYTES_MAX: usize = 1000;
const FIELD_BYTES_MAX: usize = 4000;
/// The limit for rejected requests. The subjects are resources.
const REJECTIONS: LineLimit = LineLimit { interval: Duration::from_secs(10), subjects_max: 256 };
/// The limit for failed authentications. The subjects are client addresses.
const FAILED_LOGINS: LineLimit = LineLimit { interval: Duration::from_secs(10), subjects_max: 1024 };
/// The limit for commits of clients that are not members of the group. The subjects are groups. Consumers that choose
/// their partitions themselves commit all the time.
const OUTSIDE_COMMITS: LineLimit = LineLimit { interval: Duration::from_secs(600), subjects_max: 10_000 };
/// The action in the lines about such commits.
pub(crate) const OUTSIDE_COMMIT: &str = "commit offsets as a non-member";

/// The sender of a request, as the audit log shows it.
struct Who<'a> {
    principal: &'a str,
    address: Option<String>,
    listener: &'a str,
}

impl<'a> Who<'a> {
    fn new(caller: &'a Caller) -> Self {
        Self {
            // Nodes do not authenticate. Their address shows which one it is.
            principal: if caller.is_node { "a node" } else { caller.principal.as_str() },
            address: caller.address.map(|address| address.to_string()),
            listener: caller.relay.map_or(&*caller.listener, |relay| relay.name()),
        }
    }
}

impl AuditLimiter {
    /// Logs that `caller` is not authorized for `action` on a resource. `exists`: the metadata has the resource.
    pub(crate) fn log_rejection(&self, caller: &Caller, action: &str, resource: &str, exists: bool) {
        let write = {
            let caller = caller.clone();
            let action = action.to_owned();
            let resource = truncate(resource);
            move |held_back: u64| {
                let Who { principal, address, listener } = Who::new(&caller);
                let outcome = "denied";
                tracing::warn!(target: "audit", principal, address, listener, resource, outcome, held_back, "{action}");
            }
        };
        let subject = if exists { Subject::Existing(resource) } else { Subject::Chosen(resource) };
        if let Some(held_back) = self.admit(REJECTIONS, &caller.principal, action, subject, write.clone()) {
            write(held_back);
        }
    }

    /// Logs why a client failed to authenticate as `user`. Each user that `exists` has limits of its own, and all other
    /// names share them. Returns whether the line was written immediately.
    pub(crate) fn log_failed_login(&self, user: &str, exists: bool, address: Option<IpAddr>, why: &str) -> bool {
        let write = {
            let user = truncate(user);
            let why = why.to_owned();
            move |held_back: u64| {
                let address = address.map(|address| address.to_string());
                tracing::warn!(target: "audit", user, address, held_back, "authentication failed: {why}");
            }
        };
        let owner = if exists { Principal::user(user) } else { Principal::anonymous() };
        self.admit(FAILED_LOGINS, &owner, "login", Subject::Chosen(address), write.clone()).map(write).is_some()
    }

    /// Notes a commit of a client that is not a member of `group`. If it is to be logged, returns the number of such
    /// commits that were not.
    pub fn admit_outside_commit(&self, caller: &Caller, group: &str) -> Option<u64> {
        let sender = caller.clone();
        let resource = truncate(group);
        let write_later = move |held_back: u64| {
            let Who { principal, address, listener } = Who::new(&sender);
            let outcome = "unknown";
            tracing::info!(
                target: "audit", principal, address, listener, resource, outcome, held_back, "{OUTSIDE_COMMIT}"
            );
        };
        self.admit(OUTSIDE_COMMITS, &caller.principal, OUTSIDE_COMMIT, Subject::Chosen(group), write_later)
    }
}

/// Shortens a name that a client has chosen.
fn truncate(name: &str) -> String {
    name.chars().take(REJECTED_NAME_MAX).collect()
}

/// A change that an administrator asks for, and is authorized to. Writes its line once the outcome is known, or when
/// the request is dropped before that.
pub struct AdminChange<'a> {
    caller: &'a Caller,
    description: Description,
    outcome_is_known: bool,
}

/// A change by an administrator, in words.
struct Description {
    /// Such as `delete topic`.
    action: &'static str,
    /// Such as the topic's name.
    resource: String,
    /// The change of the resource, if the action does not name it.
    details: Option<String>,
}

impl<'a> AdminChange<'a> {
    /// Fails if the log has no room for more changes of `caller`. The change must then not be made.
    pub fn begin(caller: &'a Caller, action: &'static str, resource: impl Into<String>) -> Result<Self, RequestError> {
        Self::described(caller, Description { action, resource: resource.into(), details: None })
    }

    fn described(caller: &'a Caller, description: Description) -> Result<Self, RequestError> {
        AUDIT_BACKLOG.check(caller)?;
        Ok(Self { caller, description, outcome_is_known: false })
    }

    /// Adds what becomes of the resource.
    #[must_use]
    pub fn with_details(mut self, details: String) -> Self {
        self.description.details = Some(details);
        self
    }

    /// Begins the change that a command makes. Returns `None` if the command is only validated.
    pub(crate) fn by_command(
        caller: &'a Caller,
        command: &AdminCommand,
        image: &ClusterImage,
    ) -> Result<Option<Self>, RequestError> {
        Description::of_command(command, image).map(|description| Self::described(caller, description)).transpose()
    }

    /// Writes the line. Returns the result, for the client. An error whose outcome is known means that nothing was
    /// changed, so its line is shortened.
    pub fn end<T>(mut self, result: Result<T, RequestError>) -> Result<T, RequestError> {
        self.outcome_is_known = true;
        match &result {
            Ok(_) => self.log("done", None),
            Err(error) if error.outcome == Outcome::Unknown => self.log("unknown", Some(&error.message)),
            Err(error) => {
                self.description.shorten();
                self.log("failed", Some(&error.message));
            }
        }
        result
    }

    /// Writes the line of a change whose items have a result each. It names the first error.
    pub fn end_items<'r>(mut self, results: impl Iterator<Item = &'r Result<(), RequestError>> + Clone) {
        let has_changed = |result: &Result<(), RequestError>| {
            result.as_ref().err().is_none_or(|error| error.outcome == Outcome::Unknown)
        };
        match results.clone().find_map(|result| result.as_ref().err()) {
            Some(error) if error.outcome != Outcome::Unknown && results.clone().any(has_changed) => {
                self.outcome_is_known = true;
                self.log("failed", Some(&error.message));
            }
            error => _ = self.end(error.cloned().map_or(Ok(()), Err)),
        }
    }

    fn log(&self, outcome: &str, reason: Option<&str>) {
        // The broker that forwards a request knows the client, and writes the line.
        if self.caller.is_forwarding_broker {
            return;
        }
        let Who { principal, address, listener } = Who::new(self.caller);
        let Description { action, resource, details } = &self.description;
        let reason = reason.map(shorten_item);
        let reason = reason.as_deref();
        for (resource, details) in lines(resource, details.as_deref()) {
            let texts = [Some(principal), Some(resource), details, reason];
            AUDIT_BACKLOG.charge(self.caller, texts.into_iter().flatten().map(str::len).sum());
            tracing::info!(
                target: "audit",
                principal, address, listener, resource, details, outcome, reason,
                "{action}"
            );
        }
    }
}

impl Drop for AdminChange<'_> {
    fn drop(&mut self) {
        if !self.outcome_is_known {
            self.log("unknown", Some("the client did not wait for the response"));
        }
    }
}

impl Description {
    /// Makes the description fit into one short line.
    fn shorten(&mut self) {
        self.resource = shorten_item(&self.resource);
        self.details = self.details.as_deref().map(shorten_item);
    }

    fn of_command(command: &AdminCommand, image: &ClusterImage) -> Option<Self> {
        if command.is_validate_only() {
            return None;
        }
        let (action, resource, details) = match command {
            AdminCommand::CreateTopic { name, configs, .. } => {
                let configs = list(configs, ", ", |(key, value)| format!("{key}={value}"));
                ("create topic", name.clone(), configs)
            }
            AdminCommand::DeleteTopic { name } => ("delete topic", name.clone(), String::new()),
            AdminCommand::DeleteTopicById { topic } => {
                let name = image.topic(*topic).map_or_else(|| topic.to_string(), |known| known.name.to_string());
                ("delete topic", name, String::new())
            }
            AdminCommand::AlterTopic {
                name,
                set_configs,
                unset_configs,
                list_changes,
                partitions,
                assignments,
                ..
            } => {
                let configs = describe_configs(set_configs, unset_configs);
                let lists = list_changes.iter().map(|ListChange { key, items, add }| {
                    let sign = if *add { '+' } else { '-' };
                    format!("{key}{sign}={items}")
                });
                let total = (*partitions != 0).then(|| format!("{partitions} partitions"));
                let placed = (!assignments.is_empty()).then(|| format!("{} partitions more", assignments.len()));
                ("alter topic", name.clone(), list(configs.chain(lists).chain(total).chain(placed), ", ", String::from))
            }
            AdminCommand::ElectLeaders { election, partitions } => {
                let action = match election {
                    Election::Preferred => "elect preferred leaders",
                    Election::Unclean => "elect unclean leaders",
                };
                (action, or_all_topics(list(partitions, ", ", |tp| partition_name(image, *tp))), String::new())
            }
            AdminCommand::ReassignPartitions { partitions, .. } => {
                let describe = |(tp, replicas): &(TopicPartition, Option<Vec<BrokerId>>)| match replicas {
                    Some(replicas) => {
                        format!("{} to {}", partition_name(image, *tp), list(replicas, ",", ToString::to_string))
                    }
                    None => format!("{} cancelled", partition_name(image, *tp)),
                };
                ("move replicas", list(partitions, "; ", describe), String::new())
            }
            AdminCommand::SetBrokerDrained { broker, drained } => {
                (if *drained { "drain broker" } else { "undrain broker" }, broker.to_string(), String::new())
            }
            AdminCommand::SetDataDirCordoned { broker, path, cordoned } => {
                let action = if *cordoned { "cordon data directory" } else { "uncordon data directory" };
                (action, format!("{path} on broker {broker}"), String::new())
            }
            AdminCommand::FinalizeUpgrade { .. } => ("finalize upgrade", "cluster".to_owned(), String::new()),
            AdminCommand::UnregisterBroker { broker } => ("unregister broker", broker.to_string(), String::new()),
            AdminCommand::CreateAcls { acls } => ("create ACLs", list(acls, "; ", ToString::to_string), String::new()),
            AdminCommand::DeleteAcls { filters, .. } => {
                ("delete ACLs", list(filters, "; ", describe_filter), String::new())
            }
            AdminCommand::AlterCredentials { changes } => {
                ("alter users", list(changes, "; ", describe_credential), String::new())
            }
            AdminCommand::AlterQuotas { changes, .. } => {
                ("alter quotas", list(changes, "; ", describe_quota), String::new())
            }
            AdminCommand::AlterMoveThrottles { changes } => {
                ("alter throttles", list(changes, "; ", describe_throttle), String::new())
            }
            AdminCommand::AlterGroupConfigs { group, set, unset, .. } => {
                let mut set = set.clone();
                set.retain(|key, _| !is_origin_key(key));
                ("alter group configs", group.to_string(), list(describe_configs(&set, unset), ", ", String::from))
            }
            AdminCommand::AlterClusterConfigs { change, .. } => {
                let describe = |(key, value): (&String, &Option<String>)| {
                    value.as_ref().map_or_else(|| format!("{key} unset"), |value| format!("{key}={value}"))
                };
                ("alter cluster configs", "the cluster".to_owned(), list(&change.values, ", ", describe))
            }
            AdminCommand::RestoreTopic(restore) => ("restore topic", restore.name.clone(), describe_restore(restore)),
            AdminCommand::Mirror { name, command } => {
                let (action, details) = mirrors::describe_mirror_command(command, image);
                (action, name.clone(), details)
            }
        };
        Some(Self { action, resource, details: Some(details).filter(|details| !details.is_empty()) })
    }
}

/// Describes each distinct item once, with `separator` between them. Clients choose how often they repeat an item.
pub(crate) fn list<T>(items: impl IntoIterator<Item = T>, separator: &str, describe: impl Fn(T) -> String) -> String {
    let mut seen = BTreeSet::new();
    let described = items.into_iter().map(|item| shorten_item(&describe(item)));
    described.filter(|item| seen.insert(item.clone())).collect::<Vec<_>>().join(separator)
}

/// Removes the middle of a long text, so that padding hides neither a key nor the end of its value.
fn shorten_item(text: &str) -> String {
    if text.len() <= ITEM_BYTES_MAX {
        return text.to_owned();
    }
    let head = text.floor_char_boundary(ITEM_BYTES_MAX / 2);
    let tail = text.ceil_char_boundary(text.len() - ITEM_BYTES_MAX / 2);
    format!("{}[{} bytes]{}", &text[..head], tail - head, &text[tail..])
}

/// Returns the resource and the details for each line of a change. A long list continues in further lines.
fn lines<'a>(resource: &'a str, details: Option<&'a str>) -> Vec<(&'a str, Option<&'a str>)> {
    let parts = |mut rest: &'a str| {
        let mut parts = Vec::new();
        while rest.len() > FIELD_BYTES_MAX {
            let head = &rest[..rest.floor_char_boundary(FIELD_BYTES_MAX)];
            let end = head.rfind("; ").or_else(|| head.rfind(", ")).map_or(head.len(), |separator| separator + 2);
            parts.push(&rest[..end]);
            rest = &rest[end..];
        }
        parts.into_iter().chain([rest])
    };
    match details {
        None => parts(resource).map(|part| (part, None)).collect(),
        // A change with details is about one resource, so only a name that is not valid is this long.
        Some(details) => {
            let resource = &resource[..resource.floor_char_boundary(FIELD_BYTES_MAX)];
            parts(details).map(|part| (resource, Some(part))).collect()
        }
    }
}

/// An election without partitions is for all topics.
fn or_all_topics(partitions: String) -> String {
    if partitions.is_empty() { "all topics".to_owned() } else { partitions }
}

fn describe_configs(set: &BTreeMap<String, String>, unset: &BTreeSet<String>) -> impl Iterator<Item = String> {
    set.iter().map(|(key, value)| format!("{key}={value}")).chain(unset.iter().map(|key| format!("{key} unset")))
}

fn describe_restore(restore: &highwater_metadata::TopicRestore) -> String {
    let ownership = if restore.inherited.is_empty() { "" } else { ", as the owner of its objects" };
    format!("from topic {}{ownership}", restore.source)
}

/// Leaves out the credential itself, which is a secret.
fn describe_credential(CredentialChange { user, mechanism, credential }: &CredentialChange) -> String {
    let change = if credential.is_some() { "set" } else { "removed" };
    format!("{user}: {mechanism} {change}")
}

fn describe_filter(filter: &AclFilter) -> String {
    let AclFilter { resource_type, name, pattern_type, principal, host, operation, permission } = filter;
    let parts = [
        ("type", resource_type.map(|resource_type| resource_type.to_string())),
        ("name", name.clone()),
        ("pattern", Some(pattern_type.to_string())),
        ("principal", principal.as_ref().map(ToString::to_string)),
        ("host", host.clone()),
        ("operation", operation.map(|operation| operation.to_string())),
        ("permission", permission.map(|permission| permission.to_string())),
    ];
    let stated = parts.into_iter().filter_map(|(part, value)| Some(format!("{part}={}", value?)));
    stated.collect::<Vec<_>>().join(" ")
}

fn describe_quota(change: &QuotaChange) -> String {
    let entity = change.entity.parts().into_iter().map(|(kind, name)| match name {
        Some(name) => format!("{kind}={name}"),
        None => format!("default {kind}"),
    });
    let quota = match change.value {
        Some(value) => format!("{}={}", change.key, value.get()),
        None => format!("{} removed", change.key),
    };
    entity.chain([quota]).collect::<Vec<_>>().join(" ")
}

fn describe_throttle(change: &ThrottleChange) -> String {
    let broker = change.broker.map_or("all brokers".to_owned(), |broker| format!("broker {broker}"));
    let key = change.throttle.key();
    match change.bytes_per_second {
        Some(rate) => format!("{broker} {key}={rate}"),
        None => format!("{broker} {key} removed"),
    }
}

/// Returns the name of a partition, such as `orders-3`.
pub(crate) fn partition_name(image: &ClusterImage, tp: TopicPartition) -> String {
    match image.topic(tp.topic) {
        Some(topic) => format!("{}-{}", topic.name, tp.partition),
        None => tp.to_string(),
    }
}

/// Names each distinct partition that exists. Up to 100 partitions share their topic's name: `orders-0/3/4`.
pub(crate) fn partition_names(image: &ClusterImage, partitions: &[TopicPartition]) -> String {
    let known: BTreeSet<_> = partitions.iter().filter(|tp| image.partition(**tp).is_some()).collect();
    let known = Vec::from_iter(known);
    let of_topics = known.chunk_by(|one, next| one.topic == next.topic).flat_map(|all| all.chunks(100));
    list(of_topics, ", ", |same| {
        same[1..].iter().fold(partition_name(image, *same[0]), |name, tp| format!("{name}/{}", tp.partition))
    })
}

/// Returns the name of each distinct partition that exists, with the last of its offsets: `orders-3 at 42`.
pub(crate) fn partition_offsets(
    image: &ClusterImage,
    offsets: impl IntoIterator<Item = (TopicPartition, Offset)>,
) -> String {
    let known: BTreeMap<_, _> = offsets.into_iter().filter(|(tp, _)| image.partition(*tp).is_some()).collect();
    list(known, ", ", |(tp, offset)| format!("{} at {offset}", partition_name(image, tp)))
}

#[cfg(test)]
mod tests {
    use highwater_security::{QuotaEntity, QuotaKey, QuotaValue, ScramCredential, ScramMechanism};
    use highwater_types::{GroupId, PartitionId, TopicId};

    use super::*;

    fn describe(command: &AdminCommand) -> Option<(&'static str, String, Option<String>)> {
        let described = Description::of_command(command, &ClusterImage::default())?;
        Some((described.action, described.resource, described.details))
    }

    fn alter_topic(validate_only: bool) -> AdminCommand {
        AdminCommand::AlterTopic {
            name: "orders".to_owned(),
            set_configs: BTreeMap::from([("retention.ms".to_owned(), "1".to_owned())]),
            unset_configs: BTreeSet::from(["segment.ms".to_owned()]),
            list_changes: Vec::new(),
            partitions: 6,
            must_grow: false,
            assignments: Vec::new(),
            validate_only,
        }
    }

    #[test]
    fn a_change_is_described_and_a_mere_check_is_none() {
        let details = "retention.ms=1, segment.ms unset, 6 partitions";
        assert_eq!(describe(&alter_topic(false)), Some(("alter topic", "orders".to_owned(), Some(details.to_owned()))));
        assert_eq!(describe(&alter_topic(true)), None);
        let change = QuotaChange {
            entity: QuotaEntity::UserAndClientId { user: Some("alice".to_owned()), client_id: None },
            key: QuotaKey::ProducerByteRate,
            value: Some(QuotaValue::new(1000.0).unwrap()),
        };
        let quotas = AdminCommand::AlterQuotas { changes: vec![change], validate_only: false };
        let text = "user=alice default client-id producer_byte_rate=1000";
        assert_eq!(describe(&quotas), Some(("alter quotas", text.to_owned(), None)));
        let change = |broker, bytes_per_second| {
            let throttle = highwater_metadata::MoveThrottle::Leader;
            ThrottleChange { broker, throttle, bytes_per_second }
        };
        let changes = vec![change(Some(BrokerId::new(1)), Some(5)), change(None, None)];
        let text =
            "broker 1 leader.replication.throttled.rate=5; all brokers leader.replication.throttled.rate removed";
        let throttles = AdminCommand::AlterMoveThrottles { changes };
        assert_eq!(describe(&throttles), Some(("alter throttles", text.to_owned(), None)));
    }

    #[test]
    fn a_change_of_group_configs_is_described_by_its_keys_and_values() {
        let group = GroupId::new("billing").unwrap();
        let set = BTreeMap::from([("share.ordering".to_owned(), "key".to_owned())]);
        let unset = BTreeSet::from(["share.isolation.level".to_owned()]);
        let described = describe(&AdminCommand::AlterGroupConfigs { group, set, unset, validate_only: false });
        let details = "share.ordering=key, share.isolation.level unset".to_owned();
        assert_eq!(described, Some(("alter group configs", "billing".to_owned(), Some(details))));
    }

    #[test]
    fn padding_neither_hides_an_item_nor_makes_a_line_long() {
        let repeated = std::iter::repeat_n("a".to_owned(), 80_000);
        let padded = format!("retention.ms={}1", "0".repeat(1 << 20));
        let distinct = (0..2000).map(|number| format!("topic-{number}"));
        let text = list(repeated.chain([padded]).chain(distinct), "; ", String::from);
        let lines = lines(&text, None);
        assert!(lines.len() < 10 && lines.iter().all(|(resource, _)| resource.len() <= FIELD_BYTES_MAX));
        let items: Vec<&str> = lines.iter().flat_map(|(resource, _)| resource.split_terminator("; ")).collect();
        assert_eq!((items.len(), items[0], items[2001]), (2002, "a", "topic-1999"));
        assert!(items[1].starts_with("retention.ms=0") && items[1].ends_with("01"));
    }

    #[test]
    fn a_failed_change_has_one_short_line() {
        let long = list(0..10_000, ", ", |number| number.to_string());
        let mut description = Description { action: "alter topic", resource: long.clone(), details: Some(long) };
        description.shorten();
        let [(resource, Some(details))] = lines(&description.resource, description.details.as_deref())[..] else {
            panic!("there are several lines");
        };
        assert!(resource.len() + details.len() < 3 * ITEM_BYTES_MAX);
    }

    #[test]
    fn a_move_is_described_by_the_new_replicas_of_each_partition() {
        let partition = |id| TopicPartition::new(TopicId::from_u128(id), PartitionId::new(0));
        let replicas = vec![BrokerId::new(3), BrokerId::new(1)];
        let partitions = vec![(partition(1), Some(replicas)), (partition(2), None)];
        let moved =
            AdminCommand::ReassignPartitions { partitions, allow_replication_factor_change: true, planned: Vec::new() };
        let text = format!("{} to 3,1; {} cancelled", partition(1), partition(2));
        assert_eq!(describe(&moved), Some(("move replicas", text, None)));
    }

    #[test]
    fn the_description_of_a_new_password_has_only_the_user_and_the_mechanism() {
        let mechanism = ScramMechanism::Sha256;
        let credential = Some(ScramCredential::from_password(mechanism, "secret", b"salt", 1));
        let changes = vec![
            CredentialChange { user: "alice".to_owned(), mechanism, credential },
            CredentialChange { user: "bob".to_owned(), mechanism, credential: None },
        ];
        let text = "alice: SCRAM-SHA-256 set; bob: SCRAM-SHA-256 removed";
        assert_eq!(describe(&AdminCommand::AlterCredentials { changes }), Some(("alter users", text.to_owned(), None)));
    }
}

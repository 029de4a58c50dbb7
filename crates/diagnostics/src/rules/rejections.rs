//! Clients whose records are rejected, or that get the same error again and again.
//!
//! Every error code counts, also one for which there is no advice here. The code only decides how long the errors must
//! last: clients get some of them during every failover and rebalance.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use highwater_metadata::{EventKind, TopicState};
use highwater_types::units::format_bytes;
use highwater_types::words::find_similar;
use highwater_types::{ErrorCode, GroupId, TopicName, is_internal_topic, utc};

use super::ago;
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::REQUESTS_REJECTED;
use crate::report::{ClientName, ClusterReport, Rejection, ResourceKind};
use crate::words::{count, sentence};

/// Errors count once there are so many, over this time.
const TIMES_MIN: u64 = 3;
const LASTING_MS: i64 = 10_000;
/// Errors that usually end by themselves count after this time, and only while they go on.
const TRANSIENT_LASTING_MS: i64 = 30_000;
const GOES_ON_MS: i64 = 5_000;

pub(super) const SHARED_INSTANCE_ID: &str = "Give each member a `group.instance.id` of its own.";

impl Rejection {
    /// Returns whether clients get errors with this code in normal operation, and recover by themselves.
    pub const fn is_transient(code: ErrorCode) -> bool {
        use ErrorCode as E;
        code.is_retriable() || matches!(code, E::UnknownMemberId | E::FencedMemberEpoch | E::IllegalGeneration)
    }

    /// Returns whether the producer gives the records up.
    const fn drops_records(&self) -> bool {
        use ErrorCode as E;
        matches!(
            self.code,
            E::RecordTooLarge | E::BatchTooLarge | E::CorruptBatch | E::InvalidRecord | E::UnsupportedCompression
        )
    }

    fn topic<'a>(&self, report: &'a ClusterReport) -> Option<&'a TopicState> {
        let topic = report.image.topic_by_name(&self.resource).filter(|_| self.kind == ResourceKind::Topic)?;
        Some(topic)
    }

    fn is_lasting(&self, report: &ClusterReport) -> bool {
        let lasted_ms = self.last_at.get() - self.first_at.get();
        if Self::is_transient(self.code) {
            return self.times >= TIMES_MIN
                && lasted_ms >= TRANSIENT_LASTING_MS
                && self.last_at >= ago(report, GOES_ON_MS);
        }
        let was_created = self.code == ErrorCode::UnknownTopic && report.image.topic_by_name(&self.resource).is_some();
        self.drops_records() || (self.times >= TIMES_MIN && lasted_ms >= LASTING_MS && !was_created)
    }
}

/// With `has_cluster_fault`, leaves out the transient errors. Another finding names their cause.
pub(super) fn find(report: &ClusterReport, has_cluster_fault: bool) -> Vec<Finding> {
    let mut same: BTreeMap<(&ClientName, ErrorCode, ResourceKind, &str), Rejection> = BTreeMap::new();
    for client in report.brokers.values().flat_map(|broker| &broker.clients) {
        for rejection in &client.rejections {
            let key = (&client.name, rejection.code, rejection.kind, rejection.resource.as_str());
            let sum = same.entry(key).or_insert_with(|| Rejection { times: 0, ..rejection.clone() });
            sum.times += rejection.times;
            (sum.first_at, sum.last_at) = (sum.first_at.min(rejection.first_at), sum.last_at.max(rejection.last_at));
        }
    }
    same.retain(|_, sum| sum.is_lasting(report) && !(has_cluster_fault && Rejection::is_transient(sum.code)));
    // Members that a mirror holds back have a finding of their own.
    let at_source: BTreeSet<&str> = report.groups_at_source().into_iter().map(GroupId::as_str).collect();
    same.retain(|(_, code, kind, name), _| {
        (*code, *kind) != (ErrorCode::CoordinatorLoadInProgress, ResourceKind::Group) || !at_source.contains(name)
    });
    let mut lasting: Vec<(&ClientName, Rejection)> = same.into_iter().map(|((name, ..), sum)| (name, sum)).collect();
    lasting.sort_by_key(|(_, sum)| (Rejection::is_transient(sum.code), Reverse(sum.times)));
    lasting.iter().map(|(client, sum)| describe(report, client, sum)).collect()
}

fn describe(report: &ClusterReport, client: &ClientName, rejection: &Rejection) -> Finding {
    let name = &rejection.resource;
    let topic = rejection.topic(report);
    let (problem, subject) =
        match rejection.kind {
            ResourceKind::Topic if rejection.code == ErrorCode::UnknownTopic => {
                let deletion =
                    report.image.events.iter().rev().find(
                        |event| matches!(&event.kind, EventKind::TopicDeleted { topic } if topic.as_str() == name),
                    );
                let deleted =
                    deletion.map(|event| format!("was deleted at {}", utc::format_with_age(event.at, report.now)));
                (
                    format!(
                        "keeps asking for the topic `{name}`, which {}",
                        deleted.as_deref().unwrap_or("does not exist")
                    ),
                    None,
                )
            }
            ResourceKind::Topic => {
                let problem = if rejection.drops_records() {
                    "sends records that are rejected by"
                } else {
                    "keeps getting errors from"
                };
                (format!("{problem} the topic `{name}`"), topic.map(|topic| Subject::Topic(topic.name.clone())))
            }
            ResourceKind::Group => {
                (format!("keeps getting errors from group `{name}`"), GroupId::new(name).ok().map(Subject::Group))
            }
            ResourceKind::TransactionalId => (format!("keeps getting errors for the transactional id `{name}`"), None),
            ResourceKind::Connection => ("has had its connections closed by a broker".to_owned(), None),
        };
    let (advice, command) = remedy(report, rejection);
    Finding {
        // Only those who may describe the cluster see who its clients are.
        subjects: subject.into_iter().chain([Subject::Cluster]).collect(),
        what: format!("{client} {problem}."),
        since: Some(rejection.first_at),
        why: format!(
            "{} This happened {}, last at {}.",
            sentence(&rejection.reason),
            count(rejection.times, "time"),
            utc::format_with_age(rejection.last_at, report.now)
        ),
        advice,
        commands: command.into_iter().chain([commands::CLIENTS.to_owned()]).collect(),
        ..REQUESTS_REJECTED.finding()
    }
}

/// Returns the advice, and a command for it.
pub(super) fn remedy(report: &ClusterReport, rejection: &Rejection) -> (String, Option<String>) {
    use ErrorCode as E;
    let advice = match (rejection.code, rejection.topic(report)) {
        (E::UnknownTopic, _) if is_internal_topic(&rejection.resource) => {
            "Brokers create this internal topic for the first group or transaction. Until then, no client can read it."
        }
        (E::UnknownTopic, _) => {
            let known = report.image.topics.values().map(|topic| topic.name.as_str());
            let similar = find_similar(&rejection.resource, known).map(|name| format!(" It may mean `{name}`."));
            let advice = "Correct the client, or create the topic: topics are not created automatically \
                (`auto.create.topics.enable`).";
            let create = TopicName::new(&rejection.resource)
                .ok()
                .filter(|_| similar.is_none())
                .map(|name| commands::create_topic(&name));
            return (format!("{advice}{}", similar.unwrap_or_default()), create);
        }
        (E::BatchTooLarge, Some(topic)) => {
            let max = format_bytes(topic.config().max_message_bytes.into());
            let advice =
                format!("Send smaller batches, compress them, or raise the topic's `max.message.bytes` from {max}.");
            return (advice, Some(commands::describe_topic(&topic.name)));
        }
        (E::InvalidRequest, Some(topic)) if topic.unpromoted_mirror().is_some() => {
            let advice = "The topic is mirrored, and read-only until a cut-over. Let the producer write to the source \
                until then.";
            let mirror = topic.mirror.as_ref().and_then(|mirror| mirror.mirror.as_deref());
            return (advice.to_owned(), mirror.map(commands::mirror_status));
        }
        // The gateway rejects a record for this config. A leader has the same code for another limit.
        (E::RecordTooLarge, Some(topic)) if rejection.reason.contains("max.message.bytes") => {
            let max = format_bytes(topic.config().max_message_bytes.into());
            let advice = format!("Send smaller records, or raise the topic's `max.message.bytes` from {max}.");
            return (advice, Some(commands::describe_topic(&topic.name)));
        }
        (E::RecordTooLarge, _) => "Send smaller records, or raise `limits.decompressed_bytes_max`.",
        (E::InvalidRecord | E::CorruptBatch | E::UnsupportedCompression, _) => {
            "Correct the producer, or change the topic's config that the error names."
        }
        (E::OffsetOutOfRange, _) => "Reset the consumer's offset, or raise the retention.",
        (E::ProducerFenced | E::InvalidProducerEpoch | E::InvalidProducerIdMapping, _) => {
            "If the transactions time out, end them sooner or raise `transaction.timeout.ms`. If another producer \
             takes over, give each one a `transactional.id` of its own."
        }
        (E::UnstableOffsetCommit, _) => {
            let advice = "The member starts once that transaction ends. If its producer has crashed, start one with \
                          the same `transactional.id`, which aborts it. Otherwise it ends after the producer's \
                          `transaction.timeout.ms`.";
            return (advice.to_owned(), Some(commands::OPEN_TRANSACTIONS.to_owned()));
        }
        (E::FencedInstanceId | E::UnreleasedInstanceId, _) => SHARED_INSTANCE_ID,
        (E::InconsistentGroupProtocol, _) => {
            "Give all members of the group a common `partition.assignment.strategy`. librdkafka can't mix eager and \
             cooperative assignors: stop all members before you change between them."
        }
        (E::InvalidTransactionTimeout, _) => {
            "Lower the client's `transaction.timeout.ms`, or raise `broker.transaction_timeout_max_ms`."
        }
        (E::GroupMaxSizeReached, _) => "Start fewer members, or raise `broker.group_members_max`.",
        (E::NotLeader | E::NotCoordinator, _) => {
            "Check whether each broker's advertised address leads to that broker, and not to a load balancer."
        }
        (E::NonEmptyGroup, _) => {
            "If the client assigns partitions to itself, give it a `group.id` of its own. Only members may commit to a \
             group that has members."
        }
        (E::Unsupported, _) if rejection.kind == ResourceKind::Connection => {
            "If the client pins a protocol version (`api_version`, `broker.version.fallback`, Sarama's `Version`), let \
             it negotiate the version, or pin a supported one. Otherwise upgrade the client library, or turn off the \
             feature that needs this API."
        }
        _ if rejection.kind == ResourceKind::Connection && rejection.reason.contains("limits.connections_") => {
            "Check whether an application creates clients and does not close them. Otherwise raise that limit."
        }
        _ if rejection.kind == ResourceKind::Connection => {
            "Compare the client's `security.protocol` with that of the listener, and check the log of the client."
        }
        _ => "Check the log of the client.",
    };
    (advice.to_owned(), None)
}

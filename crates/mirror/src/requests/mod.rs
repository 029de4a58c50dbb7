//! The requests of operators about mirrors. Those that change something need Alter on the cluster, and the others
//! Describe.

mod adopt;
mod create;
mod cut_over;
mod losses;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use highwater_broker::requests::Caller;
use highwater_diagnostics::mirror_status;
use highwater_metadata::{AdminCommand, ClusterImage, Mirror, MirrorCommand, SourceTopic, TopicState, fence_acl};
use highwater_security::{Acl, AclFilter, Operation, PatternFilter, PatternType, Permission, ResourceType};
use highwater_types::{ErrorCode, PartitionId, RequestError, TopicPartition};
use highwater_views::{MirrorLoss, MirrorStatus, MirrorStep, MirrorVerification};
use tokio::time::timeout;

pub(crate) use self::adopt::check_adoption;
pub use self::create::NewMirror;
pub use self::cut_over::CutOver;
use self::losses::check_accepted;
use crate::nodes::NodeCall;
use crate::patterns::{Patterns, or_all};
use crate::service::{MirrorService, RunningMirror};
use crate::source::source_topic;
use crate::verify::Outcome;

/// The longest time for which a fail-over waits for current facts about the source.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns whether an ACL applies to the resource with this name.
fn applies_to(acl: &Acl, resource_type: ResourceType, name: &str) -> bool {
    let filter = AclFilter {
        resource_type: Some(resource_type),
        name: Some(name.to_owned()),
        pattern_type: PatternFilter::Match,
        ..AclFilter::ALL
    };
    acl.resource_type == resource_type && filter.matches(acl)
}

/// Returns whether the applications that use these topics need an ACL of the source. Those that administer it do not
/// move.
///
/// Topics that the source gets later are mirrored without a look at their ACLs. So a Deny for a prefix always counts.
fn is_for_applications(acl: &Acl, patterns: &Patterns, topics: &[&highwater_types::TopicName]) -> bool {
    match acl.resource_type {
        ResourceType::Topic => {
            topics.iter().any(|name| applies_to(acl, ResourceType::Topic, name.as_str()))
                || match acl.pattern_type {
                    PatternType::Prefixed => acl.permission == Permission::Deny,
                    PatternType::Literal => acl.name == "*" || patterns.has_topic(&acl.name),
                }
        }
        ResourceType::Group => {
            acl.pattern_type == PatternType::Prefixed || acl.name == "*" || patterns.has_group(&acl.name)
        }
        ResourceType::TransactionalId => true,
        ResourceType::Cluster => acl.operation == Operation::IdempotentWrite,
        ResourceType::DelegationToken | ResourceType::User => false,
    }
}

/// Returns the mirror's topics with these names.
fn find_topics(image: &ClusterImage, mirror: &str, names: &[String]) -> Result<Vec<Arc<TopicState>>, RequestError> {
    let find = |name: &String| {
        let topic = image.topic_by_name(name).filter(|topic| topic.in_mirror(mirror).is_some());
        topic.cloned().ok_or_else(|| {
            RequestError::new(ErrorCode::InvalidRequest, format!("mirror {mirror} has no topic {name:?}"))
        })
    };
    names.iter().map(find).collect()
}

impl MirrorService {
    /// Checks the caller's permission on the cluster, and finds a mirror.
    async fn authorized(
        &self,
        caller: &Caller,
        operation: Operation,
        name: &str,
    ) -> Result<Arc<RunningMirror>, RequestError> {
        self.broker.api.link.known_image().await?;
        self.broker.api.access.check_cluster(caller, operation)?;
        self.running_mirror(name)
    }

    async fn execute(&self, caller: &Caller, name: &str, command: MirrorCommand) -> Result<(), RequestError> {
        self.broker.api.admin.execute(caller, AdminCommand::Mirror { name: name.to_owned(), command }).await.map(drop)
    }

    /// Returns the status of a mirror, or of all if `name` is `None`.
    pub async fn describe(&self, caller: &Caller, name: Option<&str>) -> Result<Vec<MirrorStatus>, RequestError> {
        self.broker.api.link.known_image().await?;
        self.broker.api.access.check_cluster(caller, Operation::Describe)?;
        let mirrors =
            name.map_or_else(|| Ok(self.running_mirrors()), |name| self.running_mirror(name).map(|one| vec![one]))?;
        let mut all = Vec::new();
        for mirror in mirrors {
            all.extend(mirror.status().await);
        }
        Ok(all)
    }

    /// Replaces the patterns that are given. Topics that the mirror has already stay in it.
    pub async fn set_patterns(
        &self,
        caller: &Caller,
        name: &str,
        topics: Option<String>,
        exclude: Option<String>,
        groups: Option<String>,
    ) -> Result<(), RequestError> {
        let mirror = self.authorized(caller, Operation::Alter, name).await?;
        let (topics, groups) = (topics.map(or_all), groups.map(or_all));
        let text = |pattern: &Option<String>| pattern.clone().unwrap_or_default();
        let given = Mirror {
            topics: text(&topics),
            exclude_pattern: text(&exclude),
            groups: text(&groups),
            ..Mirror::default()
        };
        Patterns::new(&given)?;
        self.execute(caller, name, MirrorCommand::SetPatterns { topics, exclude, groups }).await?;
        // The status then lists the added topics. If the source is away, it says that instead.
        if mirror.source.problem().is_none() {
            let _ = timeout(2 * self.broker.refresh_interval(), mirror.wait_for_manager()).await;
        }
        Ok(())
    }

    /// Limits the bytes that each broker fetches from the source in a second. `None` removes the limit.
    pub async fn set_rate(
        &self,
        caller: &Caller,
        name: &str,
        bytes_per_second_max: Option<u64>,
    ) -> Result<(), RequestError> {
        self.authorized(caller, Operation::Alter, name).await?;
        self.execute(caller, name, MirrorCommand::SetRate { bytes_per_second_max }).await
    }

    /// Promotes topics as they are, and needs no source for that. Without `topics`, promotes all, and admits the
    /// members of all groups. Returns the status just before, which says what was not copied.
    ///
    /// Fails if that status has a loss, unless `accepts_loss` is set.
    pub async fn fail_over(
        &self,
        caller: &Caller,
        name: &str,
        topics: &[String],
        accepts_loss: bool,
    ) -> Result<MirrorStatus, RequestError> {
        let mirror = self.authorized(caller, Operation::Alter, name).await?;
        let ids = find_topics(&self.broker.api.image(), name, topics)?.iter().map(|topic| topic.id).collect();
        let mut before = mirror.status().await.unwrap_or_default();
        if !accepts_loss && before.losses_of(MirrorStep::FailOver, topics).is_empty() {
            // The source was there a moment ago, and may have got topics or partitions since the last round.
            before = timeout(REFRESH_TIMEOUT, Box::pin(mirror.refreshed_status())).await.unwrap_or(before);
        }
        check_accepted(&before.losses_of(MirrorStep::FailOver, topics), accepts_loss, "--yes")?;
        self.execute(caller, name, MirrorCommand::FailOver { topics: ids }).await.map(|()| before)
    }

    /// Deletes topics that are not promoted, and copies them again. Also takes the names of topics that were deleted
    /// here. Deletes nothing unless the source has all of them.
    pub async fn restart(&self, caller: &Caller, name: &str, topics: &[String]) -> Result<(), RequestError> {
        let mirror = self.authorized(caller, Operation::Alter, name).await?;
        if topics.is_empty() {
            return Err(RequestError::invalid("name the topics to copy again"));
        }
        let image = self.broker.api.image();
        let is_mirrored = |topic: &str| image.topic_by_name(topic).is_some_and(|topic| topic.in_mirror(name).is_some());
        if let Some(other) = topics.iter().find(|topic| !mirror.patterns().has_topic(topic) && !is_mirrored(topic)) {
            return Err(RequestError::invalid(format!("topic {other:?} does not match the pattern of mirror {name}")));
        }
        let metadata = mirror.source.metadata(Some(topics)).await?;
        let names: Vec<&str> = topics.iter().map(String::as_str).collect();
        let configs = mirror.source.topic_configs(&names).await?;
        let describe = |(name, configs): (&&str, Result<crate::source::SourceConfigs, _>)| {
            let topic = source_topic(&metadata, name)?;
            Ok::<_, crate::source::SourceError>(SourceTopic { configs: Some(configs?.copied), ..topic })
        };
        let topics = names.iter().zip(configs).map(describe).collect::<Result<_, _>>()?;
        self.execute(caller, name, MirrorCommand::Restart { topics, at: self.broker.now() }).await
    }

    /// Deletes a mirror. Its promoted topics stay, and their groups first get the source's last offsets.
    ///
    /// Fails if it has other topics, unless `deletes_topics` is set. Fails if it leaves records or offsets behind,
    /// unless `accepts_loss` is set. Returns these losses.
    pub async fn delete(
        &self,
        caller: &Caller,
        name: &str,
        deletes_topics: bool,
        accepts_loss: bool,
    ) -> Result<Vec<MirrorLoss>, RequestError> {
        let mirror = self.authorized(caller, Operation::Alter, name).await?;
        let image = self.broker.api.image();
        let (promoted, others): (Vec<_>, Vec<_>) =
            image.mirror_topics(name).partition(|(_, state)| state.is_promoted());
        let mut losses = Vec::new();
        // Otherwise the controller rejects the command.
        if others.is_empty() || deletes_topics {
            let status = Box::pin(mirror.refreshed_status()).await;
            let promoted: Vec<String> = promoted.iter().map(|(topic, _)| topic.name.to_string()).collect();
            losses = status.losses_of(if others.is_empty() { MirrorStep::Delete } else { MirrorStep::Abandon }, &[]);
            if !promoted.is_empty() {
                losses.extend(status.losses_of(MirrorStep::Delete, &promoted));
            }
            losses.sort();
            losses.dedup();
        }
        check_accepted(&losses, accepts_loss, "--accept-loss")?;
        self.execute(caller, name, MirrorCommand::Delete { deletes_topics }).await.map(|()| losses)
    }

    /// Returns the source's ACLs that the applications of the mirrored topics and groups need. Creates none: the first
    /// ACL of a cluster can turn its access control on, and a source must not grant permissions here.
    pub async fn source_acls(&self, caller: &Caller, name: &str) -> Result<Vec<Acl>, RequestError> {
        let mirror = self.authorized(caller, Operation::Alter, name).await?;
        let before = self.broker.api.image();
        let mut acls = mirror.source.acls().await?;
        let image = self.broker.api.image();
        let fenced = before.topics.values().chain(image.topics.values());
        let fenced = fenced.filter(|topic| topic.mirror.as_ref().is_some_and(|state| state.has_fence));
        let fences: BTreeSet<Acl> = fenced.map(|topic| fence_acl(&topic.name)).collect();
        let topics: Vec<_> = image.mirror_topics(name).map(|(topic, _)| &topic.name).collect();
        acls.retain(|acl| !fences.contains(acl));
        let (mut acls, others): (Vec<_>, Vec<_>) =
            acls.into_iter().partition(|acl| is_for_applications(acl, &mirror.patterns(), &topics));
        // An Allow for all topics or for a prefix also covers this cluster's own topics, so it needs all its
        // exceptions.
        let is_exception = |deny: &Acl| {
            deny.resource_type != ResourceType::Cluster && acls.iter().any(|allow| deny.may_override(allow))
        };
        acls.extend(Vec::from_iter(others.into_iter().filter(is_exception)));
        acls.sort();
        Ok(acls)
    }

    /// Has its leader compare a partition with the source's. That reads both, and so takes as long as they are large.
    pub async fn verify_partition(
        &self,
        caller: &Caller,
        name: &str,
        topic: &str,
        partition: PartitionId,
    ) -> Result<MirrorVerification, RequestError> {
        self.authorized(caller, Operation::Alter, name).await?;
        let topic = find_topics(&self.broker.api.image(), name, &[topic.to_owned()])?.remove(0);
        let unknown = || {
            RequestError::new(ErrorCode::UnknownPartition, format!("topic {} has no partition {partition}", topic.name))
        };
        let no_leader = || {
            RequestError::new(ErrorCode::LeaderNotAvailable, format!("{}-{partition} has no leader now", topic.name))
        };
        let leader = topic.partition(partition).ok_or_else(unknown)?.leader().ok_or_else(no_leader)?;
        let call = NodeCall::VerifyPartition(TopicPartition::new(topic.id, partition));
        self.broker.call::<Outcome>(leader, name, &call).await.map(Into::into)
    }

    /// Has all coordinators compare the offsets of their groups with the source's.
    pub async fn verify_groups(&self, caller: &Caller, name: &str) -> Result<MirrorVerification, RequestError> {
        self.authorized(caller, Operation::Alter, name).await?.wait_for_manager().await?;
        let mut all = MirrorVerification::default();
        for outcome in self.broker.call_all::<Outcome>(name, &NodeCall::VerifyGroups).await? {
            all.compared += outcome.compared;
            all.skipped += outcome.skipped;
            all.difference = all.difference.or(outcome.difference);
        }
        Ok(all)
    }
}

impl RunningMirror {
    async fn status(&self) -> Option<MirrorStatus> {
        let reports = self.reports().await;
        let reports: Vec<_> = reports.iter().map(|(broker, report)| (*broker, report)).collect();
        mirror_status(&self.broker.api.image(), &self.name, &reports, self.broker.now())
    }
}

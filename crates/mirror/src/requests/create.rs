//! Creates a mirror. Each kind of request that the mirror will send is tried first, so that a wrong address, password
//! or permission is reported to the operator and not to a log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use highwater_broker::requests::Caller;
use highwater_diagnostics::{Omission, mirror_losses};
use highwater_kafka_client::Metadata;
use highwater_metadata::{Mirror, MirrorCommand, SourceTopic, check_mirror_name};
use highwater_security::{Acl, Operation, ResourceType};
use highwater_types::share::DEAD_LETTER_TOPIC_KEY;
use highwater_types::words::some_of;
use highwater_types::{PUBLISHER_PREFIX, PartitionId, RequestError, TopicConfig, units, words};
use highwater_views::{MirrorPlan, MirrorStatus, PlannedMirrorTopic};

use super::{applies_to, is_for_applications};
use crate::copy::{Failure, ONE_BATCH, next_batch};
use crate::nodes::NodeCall;
use crate::patterns::{Patterns, Unmatched, or_all};
use crate::service::MirrorService;
use crate::source::{
    Boundary, FetchOptions, Source, SourceConfigs, SourceError, SourcePartition, quoted, source_topic,
};

/// The number of topics that are tried at once.
const TRIALS_MAX: usize = 16;
/// A compacted topic that keeps its tombstones for less than this gets a warning.
const DELETE_RETENTION_MIN: Duration = Duration::from_secs(3600);

/// A mirror to be created.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewMirror {
    /// Also the name of the file that describes the source.
    pub name: String,
    /// A regular expression (RE2) for the whole names of topics. Empty: all topics.
    pub topics: String,
    /// Topics that match this expression are left out on purpose. Empty: none.
    pub exclude: String,
    /// The same as `topics`, for groups and queues.
    pub groups: String,
    /// 0: the cluster's default.
    pub replication_factor: u32,
    /// The maximum rate at which each broker fetches from the source.
    pub bytes_per_second_max: Option<u64>,
    /// The source has taken over from this cluster. Topics that exist here continue with its records.
    pub adopts: bool,
    /// Only checks, and returns the plan.
    pub is_dry_run: bool,
}

/// What a look at the source has found.
struct Survey<'a> {
    source: &'a Source,
    patterns: &'a Patterns,
    metadata: &'a Metadata,
    plan: MirrorPlan,
    topics: Vec<SourceTopic>,
    unmatched: Unmatched,
    omissions: Vec<Omission>,
    /// The requests that the source has rejected: one for each kind of permission.
    failures: Vec<String>,
}

impl MirrorService {
    /// Checks the source, and creates a mirror with the topics that match now. Returns what is copied, and what is not.
    ///
    /// Fails, and changes nothing, if a broker can't use the source, if a permission is missing there, or if a topic
    /// can't be created here.
    pub async fn create(&self, caller: &Caller, new: NewMirror) -> Result<MirrorPlan, RequestError> {
        let image = self.broker.api.link.known_image().await?;
        self.broker.api.access.check_cluster(caller, Operation::Alter)?;
        let NewMirror { name, topics, exclude, groups, replication_factor, bytes_per_second_max, adopts, is_dry_run } =
            new;
        check_mirror_name(&name).map_err(RequestError::invalid)?;
        if image.mirrors.contains_key(&name) || bytes_per_second_max == Some(0) {
            let why = if bytes_per_second_max == Some(0) { "its rate limit is 0" } else { "it exists already" };
            return Err(RequestError::invalid(format!("mirror {name} can't be created: {why}")));
        }
        let mut mirror = Mirror {
            topics: or_all(topics),
            exclude_pattern: exclude,
            groups: or_all(groups),
            replication_factor,
            bytes_per_second_max,
            adopts,
            ..Mirror::default()
        };
        let patterns = Patterns::new(&mirror)?;
        let source = self.broker.source(&name, None);
        let metadata = source.metadata(None).await?;
        mirror.source_cluster_id = metadata.cluster_id.clone().unwrap_or_default();
        if mirror.source_cluster_id == image.cluster_id {
            return Err(RequestError::invalid(format!(
                "the address in {name}.toml is that of this cluster, and not of a source"
            )));
        }
        let names = patterns.topics(&metadata);
        let existing: Vec<&str> = names.iter().copied().filter(|name| image.topic_by_name(name).is_some()).collect();
        if !existing.is_empty() && !adopts {
            return Err(RequestError::invalid(format!(
                "this cluster has {} already: delete it here, or leave it out with --exclude; if the source has taken \
                 over from this cluster, use --adopt",
                some_of("topic", &existing)
            )));
        }
        let unmatched = patterns.unmatched(metadata.topics.keys(), &image);
        let mut survey = Survey::new(&source, &patterns, &metadata, unmatched);
        Box::pin(survey.look_at(&names, &mirror.topics)).await?;
        let Survey { mut plan, topics, omissions, .. } = survey;
        plan.losses = mirror_losses(&MirrorStatus { name: name.clone(), ..MirrorStatus::default() }, &omissions);
        plan.topics.iter_mut().for_each(|topic| topic.is_adopted = existing.contains(&topic.topic.as_str()));
        plan.warnings.extend(Box::pin(self.prepare(&name, &source, &mirror.source_cluster_id, &existing)).await?);
        let create = MirrorCommand::Create { mirror, topics, at: self.broker.now(), validate_only: is_dry_run };
        self.execute(caller, &name, create).await?;
        let adopted: Vec<_> = existing.iter().filter_map(|name| Some(image.topic_by_name(name)?.id)).collect();
        if !adopted.is_empty() && !is_dry_run {
            let forgotten = self.broker.call_all::<()>(&name, &NodeCall::ForgetPublishers(adopted)).await;
            plan.warnings.extend(forgotten.err().map(|error| {
                format!(
                    "publishers may keep their old sequence numbers ({}): delete the groups {PUBLISHER_PREFIX}* before \
                     they return",
                    error.message
                )
            }));
        }
        Ok(plan)
    }
}

impl<'a> Survey<'a> {
    fn new(source: &'a Source, patterns: &'a Patterns, metadata: &'a Metadata, unmatched: Unmatched) -> Self {
        let source_cluster_id = quoted(metadata.cluster_id.as_deref().unwrap_or_default());
        let plan =
            MirrorPlan { source_cluster_id, source_brokers: metadata.brokers.len() as u32, ..MirrorPlan::default() };
        Self {
            source,
            patterns,
            metadata,
            plan,
            topics: Vec::new(),
            unmatched,
            omissions: Vec::new(),
            failures: Vec::new(),
        }
    }

    async fn look_at(&mut self, names: &[&str], pattern: &str) -> Result<(), RequestError> {
        if names.is_empty() {
            return Err(RequestError::invalid(format!(
                "none of the source's {} matches {pattern:?}; the source hides topics on which the mirror's user has \
                 no Read permission",
                words::count(self.metadata.topics.len(), "topic")
            )));
        }
        self.look_at_topics(names).await?;
        self.look_at_groups(names).await?;
        self.look_at_acls().await;
        if self.failures.is_empty() { Ok(()) } else { Err(RequestError::invalid(self.failures.join("; "))) }
    }

    /// Returns the results that are no errors. Notes the first error, with the number of the others.
    fn successes<T>(&mut self, results: Vec<Result<T, SourceError>>) -> Vec<Option<T>> {
        let mut errors = results.iter().filter_map(|result| result.as_ref().err());
        if let Some(first) = errors.next() {
            self.failures.push(match errors.count() {
                0 => first.to_string(),
                more => format!("{first} (and {more} more)"),
            });
        }
        results.into_iter().map(Result::ok).collect()
    }

    async fn look_at_topics(&mut self, names: &[&str]) -> Result<(), SourceError> {
        let topics = names.iter().map(|name| source_topic(self.metadata, name)).collect::<Result<Vec<_>, _>>()?;
        let configs = self.source.topic_configs(names).await?;
        let configs = self.successes(configs);
        let trials: Vec<_> = topics.iter().map(|topic| try_topic(self.source, self.metadata, topic)).collect();
        let trials = stream::iter(trials).buffered(TRIALS_MAX).collect().await;
        let trials = self.successes(trials);
        let sizes = self.source.topic_sizes().await.unwrap_or_default();
        let mut warnings: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for (((name, topic), configs), trial) in names.iter().zip(topics).zip(configs).zip(trials) {
            let (Some(SourceConfigs { copied, not_copied, unsupported }), Some((offsets, obstacle))) = (configs, trial)
            else {
                continue;
            };
            if !unsupported.is_empty() {
                self.omissions.push(Omission::Configs { topic: name.to_string(), unsupported });
            }
            let config = TopicConfig::from_overrides(&copied).unwrap_or_default();
            let kept = Duration::from_millis(config.delete_retention_ms);
            let short_retention = (config.cleanup_policy.compacts() && kept < DELETE_RETENTION_MIN).then(|| {
                let kept = units::format_duration(kept);
                format!(
                    "delete.retention.ms is only {kept}, and a topic stops if its copy is behind for longer: raise it \
                     at the source"
                )
            });
            let no_id = topic.id.is_nil().then(|| {
                "no topic id at the source, so the mirror may not notice if a topic is deleted and created again: \
                 raise inter.broker.protocol.version to 2.8 there first"
                    .to_owned()
            });
            let not_copied = not_copied.into_iter().map(|config| format!("not copied: {config}"));
            not_copied
                .chain(obstacle)
                .chain(short_retention)
                .chain(no_id)
                .for_each(|warning| warnings.entry(warning).or_default().push(name));
            self.plan.topics.push(PlannedMirrorTopic {
                topic: topic.name.to_string(),
                partitions: topic.partitions,
                offsets,
                bytes: sizes.get(*name).copied(),
                cleanup_policy: copied.get("cleanup.policy").cloned().unwrap_or_default(),
                is_adopted: false,
            });
            self.topics.push(SourceTopic { configs: Some(copied), ..topic });
        }
        self.plan
            .warnings
            .extend(warnings.into_iter().map(|(warning, names)| format!("{}: {warning}", some_of("topic", &names))));
        Ok(())
    }

    async fn look_at_groups(&mut self, topics: &[&str]) -> Result<(), SourceError> {
        let (groups, errors) = self.source.groups(self.metadata, self.patterns).await;
        errors.into_iter().next().map_or(Ok(()), Err)?;
        let (groups, offsets): (Vec<_>, Vec<_>) = self.source.offsets_of(groups, usize::MAX).await.into_iter().unzip();
        let offsets = self.successes(offsets);
        for (group, offsets) in groups.iter().zip(&offsets) {
            let offsets = offsets.as_deref().unwrap_or_default();
            self.omissions.extend(self.unmatched.needed_by(&group.id, offsets, |name| self.patterns.has_topic(name)));
        }
        let reads_topics = |offsets: &Option<Vec<crate::source::SourceOffset>>| {
            offsets.iter().flatten().any(|one| topics.contains(&one.topic.as_str()))
        };
        let groups: Vec<_> =
            groups.iter().zip(&offsets).filter(|(_, offsets)| reads_topics(offsets)).map(|(group, _)| group).collect();
        let queues: Vec<_> = groups.iter().filter(|group| group.is_queue).map(|queue| queue.id.as_str()).collect();
        self.look_at_queues(&queues, topics).await;
        let streams: Vec<&str> =
            groups.iter().filter(|group| group.is_streams_group).map(|group| group.id.as_str()).collect();
        if !streams.is_empty() {
            let groups = some_of("group", &streams);
            self.plan.warnings.push(format!(
                "{groups}: group.protocol=streams (KIP-1071) is not supported: use group.protocol=classic here"
            ));
        }
        self.plan.groups = groups.iter().map(|group| group.id.to_string()).collect();
        self.plan.groups.sort();
        Ok(())
    }

    /// Warns of dead-letter topics that are not among `topics`. A queue can't be created here without its dead-letter
    /// topic.
    async fn look_at_queues(&mut self, queues: &[&str], topics: &[&str]) {
        let configs = join_all(queues.iter().map(|queue| self.source.group_configs(queue))).await;
        for (queue, configs) in queues.iter().zip(self.successes(configs)) {
            let dead_letters = configs.into_iter().flatten().find(|(key, _)| key == DEAD_LETTER_TOPIC_KEY);
            if let Some((_, topic)) =
                dead_letters.filter(|(_, topic)| !topic.is_empty() && !topics.contains(&topic.as_str()))
            {
                self.plan.warnings.push(format!(
                    "queue {}: its dead-letter topic {} is not mirrored, and the queue is only copied if that topic \
                     exists here: include it in --topics, or create it",
                    quoted(queue),
                    quoted(&topic)
                ));
            }
        }
    }

    async fn look_at_acls(&mut self) {
        let topics: Vec<_> = self.topics.iter().map(|topic| &topic.name).collect();
        let acls = self.source.acls().await;
        // The source hides topics, and the offsets in them, from a user without Describe. But their ACLs give them
        // away.
        let is_hidden = |acl: &&Acl| {
            acl.resource_type == ResourceType::Topic
                && self.plan.groups.iter().any(|group| acl.name.starts_with(group))
                && !self.metadata.topics.keys().any(|name| applies_to(acl, ResourceType::Topic, name))
        };
        let hidden = BTreeSet::from_iter(acls.iter().flatten().filter(is_hidden).map(|acl| quoted(&acl.name)));
        if !hidden.is_empty() {
            self.plan.warnings.push(format!(
                "the source has ACLs for {}, which may have the state of Kafka Streams and which the mirror can't see: \
                 give its user Describe on all topics",
                some_of("topic", &Vec::from_iter(hidden))
            ));
        }
        let warning = match acls {
            Ok(acls) => match acls.iter().filter(|acl| is_for_applications(acl, self.patterns, &topics)).count() {
                0 => return,
                count => format!(
                    "the source has {} for these topics and groups: copy them with `highwater mirror copy-acls`, and \
                     create their users again, because the source does not reveal passwords",
                    words::count(count, "ACL")
                ),
            },
            Err(error) => format!(
                "{error}; without it, groups may be missing, ACLs are not copied, and a cut-over can't fence the source"
            ),
        };
        self.plan.warnings.push(warning);
    }
}

/// Fetches the first batch of a topic. Returns the number of its offsets, and why it would stop at once.
async fn try_topic(
    source: &Source,
    metadata: &Metadata,
    topic: &SourceTopic,
) -> Result<(u64, Option<String>), SourceError> {
    let found =
        (0..topic.partitions).map(|index| SourcePartition::find(metadata, &topic.name, PartitionId::new(index)));
    let partitions: Vec<_> = found.filter_map(Result::ok).collect();
    let Some(first) = partitions.first() else {
        return Ok((0, Some("no partition has a leader at the source".to_owned())));
    };
    let starts: Vec<_> = source.offsets(&partitions, Boundary::LogStart).await.into_iter().collect::<Result<_, _>>()?;
    let ends = source.offsets(&partitions, Boundary::HighWatermark).await.into_iter();
    let offsets =
        ends.zip(&starts).filter_map(|(end, start)| Some(end.ok()?.distance_from(*start))).fold(0, u64::saturating_add);
    let obstacle =
        match source.fetch_one(first, starts[0], FetchOptions { max_wait: Duration::ZERO, ..ONE_BATCH }).await {
            Ok(mut fetched) => next_batch(&mut fetched.records).err(),
            Err(error) if error.code == Some(kafka_protocol::ResponseError::OffsetOutOfRange) => None,
            Err(error) => return Err(error),
        };
    Ok((offsets, obstacle.map(|(Failure::Stop(why) | Failure::Retry(why))| why)))
}

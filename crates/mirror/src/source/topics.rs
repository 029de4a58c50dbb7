//! The source's topics: their leaders, configs and sizes.

use std::collections::BTreeMap;
use std::fmt;

use futures::future::try_join_all;
use highwater_kafka_client::{Metadata, TopicMetadata, text};
use highwater_metadata::{MIRRORED_BY_KEY, SourceTopic, TopicState};
use highwater_types::{
    BATCH_BYTES_MAX, ConfigSupport, LeaderEpoch, PartitionId, TopicId, TopicName, kafka_topic_config,
    topic_config_is_mirrored, topic_configs_from_kafka, words,
};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::{ApiKey, DescribeConfigsRequest, DescribeLogDirsRequest};

use super::{Source, SourceError, quoted};

/// The resource types of DescribeConfigs.
const TOPIC: i8 = 2;
const GROUP: i8 = 32;
/// The sources of a config's value that stand for "set on the topic" and "set on the group".
const SET_ON_RESOURCE: [i8; 2] = [1, 8];
/// The most resources in one DescribeConfigs request.
const RESOURCES_PER_REQUEST: usize = 200;

/// The values that delete nothing. A config gets this value if the source's is missing or not supported, because the
/// default of this cluster may delete records that the source keeps.
const KEEPING_VALUES: [(&str, &str); 4] = [
    ("cleanup.policy", ""),
    ("retention.ms", "-1"),
    ("retention.bytes", "-1"),
    ("delete.retention.ms", "9223372036854775807"),
];

/// A partition of the source, with its leader there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SourcePartition {
    pub topic: TopicName,
    /// Nil if the source has no topic ids.
    pub topic_id: TopicId,
    pub index: PartitionId,
    pub leader: i32,
    /// Each request states this epoch, so that any election at the source makes it fail.
    pub leader_epoch: LeaderEpoch,
}

impl SourcePartition {
    /// Finds a partition of a topic that is known here. Fails if the source has another topic of that name.
    pub fn of(metadata: &Metadata, topic: &TopicState, index: PartitionId) -> Result<Self, SourceError> {
        let found = Self::find(metadata, &topic.name, index)?;
        if topic.mirror.as_ref().is_none_or(|mirror| mirror.has_source_id(found.topic_id)) {
            Ok(found)
        } else {
            Err(found.recreated())
        }
    }

    /// Fails unless the metadata has this partition's topic with the same id.
    pub(super) fn check_topic_id(&self, metadata: &Metadata) -> Result<(), SourceError> {
        let is_same = described(metadata, self.topic.as_str())?.id.as_bytes() == self.topic_id.as_bytes();
        if is_same { Ok(()) } else { Err(self.recreated()) }
    }

    fn recreated(&self) -> SourceError {
        SourceError::new(format!("topic {} was deleted at the source, and created again", self.topic))
    }

    pub fn find(metadata: &Metadata, name: &TopicName, index: PartitionId) -> Result<Self, SourceError> {
        let topic = described(metadata, name.as_str())?;
        let partition = i32::try_from(index.get()).ok().and_then(|index| topic.partitions.get(&index));
        let partition = partition.ok_or_else(|| SourceError::missing(ApiKey::Metadata, format!("{name}-{index}")))?;
        let no_leader = || SourceError::new(format!("{name}-{index} has no leader at the source"));
        Ok(Self {
            topic: name.clone(),
            topic_id: TopicId::from_bytes(topic.id.into_bytes()),
            index,
            leader: partition.leader.ok_or_else(no_leader)?,
            leader_epoch: LeaderEpoch::new(partition.leader_epoch),
        })
    }

    pub(super) fn wire_index(&self) -> i32 {
        self.index.get().cast_signed()
    }
}

impl fmt::Display for SourcePartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.index)
    }
}

fn described<'a>(metadata: &'a Metadata, name: &str) -> Result<&'a TopicMetadata, SourceError> {
    let resource = || format!("topic {name}");
    match metadata.topics.get(name) {
        Some(Ok(topic)) => Ok(topic),
        Some(Err(error)) => {
            Err(SourceError::check(ApiKey::Metadata, resource(), error.code()).expect_err("it is an error"))
        }
        None => Err(SourceError::missing(ApiKey::Metadata, resource())),
    }
}

/// Describes a topic of the source for the controllers, without its configs.
pub(crate) fn source_topic(metadata: &Metadata, name: &str) -> Result<SourceTopic, SourceError> {
    let topic = described(metadata, name)?;
    let invalid = |error| SourceError::new(quoted(&format!("a topic of the source can't exist here: {error}")));
    let epochs = topic.partitions.values().map(|partition| LeaderEpoch::new(partition.leader_epoch));
    Ok(SourceTopic {
        name: TopicName::new(name).map_err(invalid)?,
        id: TopicId::from_bytes(topic.id.into_bytes()),
        partitions: u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX),
        leader_epoch: epochs.max().unwrap_or(LeaderEpoch::NONE),
        configs: None,
    })
}

/// The configs of a topic at the source.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct SourceConfigs {
    /// The effective values of the mirrored configs. A default of the source's brokers is no default here.
    pub copied: BTreeMap<String, String>,
    /// The configs that are set on the topic and not copied, as `key=value` with the reason.
    pub not_copied: Vec<String>,
    /// The mirrored configs whose values this cluster does not support, as `key=value`.
    pub unsupported: Vec<String>,
}

impl SourceConfigs {
    pub(crate) fn new(entries: &[DescribeConfigsResourceResult]) -> Self {
        let keeping = KEEPING_VALUES.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let mut configs = Self { copied: keeping.into(), ..Self::default() };
        for entry in entries {
            let (key, Some(value)) = (entry.name.as_str(), entry.value.as_deref()) else { continue };
            let mut leave_out =
                |why: &str| configs.not_copied.push(format!("{} ({why})", quoted(&format!("{key}={value}"))));
            if topic_config_is_mirrored(key) {
                let is_set = SET_ON_RESOURCE.contains(&entry.config_source);
                if key == "max.message.bytes" && is_set && value.parse().is_ok_and(|bytes: u32| bytes > BATCH_BYTES_MAX)
                {
                    leave_out("batches above 64 MiB stop the topic");
                }
                // For Kafka, any negative size means that there is no limit.
                let is_unlimited = key == "retention.bytes" && value.parse().is_ok_and(|bytes: i64| bytes < 0);
                match topic_configs_from_kafka([(key, if is_unlimited { "-1" } else { value })]) {
                    Ok(converted) => configs.copied.extend(converted),
                    Err(_) => configs.unsupported.push(quoted(&format!("{key}={value}"))),
                }
            } else if key == "message.format.version" && value.starts_with("0.") && !value.starts_with("0.11") {
                leave_out("records in this format stop the topic: raise it at the source");
            } else if SET_ON_RESOURCE.contains(&entry.config_source) {
                leave_out(match kafka_topic_config(key) {
                    Ok(info) if info.support == ConfigSupport::Honoured => "each cluster has its own value",
                    Ok(info) => info.help,
                    Err(_) => "not supported",
                });
            }
        }
        configs
    }
}

impl Source {
    /// Returns the configs of each topic, in the order of the names.
    pub async fn topic_configs(&self, names: &[&str]) -> Result<Vec<Result<SourceConfigs, SourceError>>, SourceError> {
        let mut all = Vec::with_capacity(names.len());
        for some in names.chunks(RESOURCES_PER_REQUEST) {
            let described = self.describe_configs(TOPIC, some, None).await?;
            all.extend(described.into_iter().map(|entries| Ok(SourceConfigs::new(&entries?))));
        }
        Ok(all)
    }

    /// Fails if the source is a Highwater that mirrors one of these topics itself. No ACL fences a mirror, and two
    /// clusters that follow each other take no writes.
    pub async fn check_has_originals(&self, names: &[&str]) -> Result<(), SourceError> {
        let mut copies = Vec::new();
        for some in names.chunks(RESOURCES_PER_REQUEST) {
            for (name, entries) in some.iter().zip(self.describe_configs(TOPIC, some, Some(MIRRORED_BY_KEY)).await?) {
                let entry = entries?.into_iter().find(|entry| entry.name.as_str() == MIRRORED_BY_KEY);
                copies.extend(entry.and_then(|entry| entry.value).map(|mirror| (*name, quoted(&mirror))));
            }
        }
        let Some((_, mirror)) = copies.first() else { return Ok(()) };
        let topics = words::some_of("topic", &Vec::from_iter(copies.iter().map(|(name, _)| *name)));
        Err(SourceError::new(format!(
            "the source itself only mirrors {topics}, by its mirror {mirror}: cut over there first"
        )))
    }

    /// Returns the configs that are set on a queue.
    pub async fn group_configs(&self, group: &str) -> Result<Vec<(String, String)>, SourceError> {
        let entries = self.describe_configs(GROUP, &[group], None).await?.remove(0)?;
        let set = entries.iter().filter(|entry| SET_ON_RESOURCE.contains(&entry.config_source));
        Ok(set.filter_map(|entry| Some((entry.name.to_string(), entry.value.as_ref()?.to_string()))).collect())
    }

    async fn describe_configs(
        &self,
        resource_type: i8,
        names: &[&str],
        key: Option<&str>,
    ) -> Result<Vec<Result<Vec<DescribeConfigsResourceResult>, SourceError>>, SourceError> {
        let noun = if resource_type == GROUP { "group" } else { "topic" };
        let resource = |name: &&str| {
            let resource = DescribeConfigsResource::default().with_resource_type(resource_type);
            resource.with_resource_name(text(name)).with_configuration_keys(key.map(|key| vec![text(key)]))
        };
        let request = DescribeConfigsRequest::default().with_resources(names.iter().map(resource).collect());
        let response = self.call(None, |_| request).await?;
        let mut results: BTreeMap<_, _> =
            response.results.into_iter().map(|one| (one.resource_name.to_string(), one)).collect();
        let take = |name: &&str| {
            let resource = format!("{noun} {name}");
            let result =
                results.remove(*name).ok_or_else(|| SourceError::missing(ApiKey::DescribeConfigs, &resource))?;
            SourceError::check(ApiKey::DescribeConfigs, resource, result.error_code).map(|()| result.configs)
        };
        Ok(names.iter().map(take).collect())
    }

    /// Returns the bytes of each topic on the source's disks, with the largest replica of each partition.
    pub async fn topic_sizes(&self) -> Result<BTreeMap<String, u64>, SourceError> {
        let ask = |broker| self.call(Some(broker), |_| DescribeLogDirsRequest::default().with_topics(None));
        let mut partitions: BTreeMap<(String, i32), u64> = BTreeMap::new();
        for response in try_join_all(self.brokers().await?.into_iter().map(ask)).await? {
            SourceError::check(ApiKey::DescribeLogDirs, "the cluster", response.error_code)?;
            for topic in response.results.iter().flat_map(|directory| &directory.topics) {
                for replica in &topic.partitions {
                    let bytes = partitions.entry((topic.name.to_string(), replica.partition_index)).or_default();
                    *bytes = u64::try_from(replica.partition_size).unwrap_or(0).max(*bytes);
                }
            }
        }
        let mut topics: BTreeMap<String, u64> = BTreeMap::new();
        for ((topic, _), bytes) in partitions {
            let sum = topics.entry(topic).or_default();
            *sum = sum.saturating_add(bytes);
        }
        Ok(topics)
    }
}

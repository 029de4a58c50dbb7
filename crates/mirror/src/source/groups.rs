//! The source's groups and their offsets.

use highwater_kafka_client::{CoordinatorType, ErrorKind, text};
use highwater_types::{GroupId, Offset, PUBLISHER_PREFIX, PartitionId};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::{ApiKey, DescribeShareGroupOffsetsRequest, ListGroupsRequest, OffsetFetchRequest};

use super::{Source, SourceError};

/// The last version of OffsetFetch that is about one group. It is the first that can ask for stable offsets (KIP-447).
const OFFSET_FETCH_VERSION: i16 = 7;

/// A group, as its coordinator at the source lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SourceGroup {
    pub id: GroupId,
    pub coordinator: i32,
    pub is_queue: bool,
    pub has_members: bool,
    /// The members use the protocol of KIP-1071.
    pub is_streams_group: bool,
}

/// A committed offset, or the start offset of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SourceOffset {
    pub topic: String,
    pub partition: PartitionId,
    pub offset: Offset,
    pub metadata: String,
}

impl SourceOffset {
    /// Returns `None` for a partition without an offset.
    fn new(topic: &str, partition: i32, offset: i64, metadata: &str) -> Option<Self> {
        let partition = PartitionId::new(u32::try_from(partition).ok()?);
        (offset >= 0).then(|| Self {
            topic: topic.to_owned(),
            partition,
            offset: Offset::new(offset),
            metadata: metadata.to_owned(),
        })
    }
}

impl Source {
    /// Lists the groups that a broker coordinates. DescribeGroups would call a running KIP-848 group dead.
    ///
    /// The groups in which a Highwater keeps the positions of its publishers are left out. After a fail-over they would
    /// claim records as stored that are lost.
    pub async fn groups_of(&self, coordinator: i32) -> Result<Vec<SourceGroup>, SourceError> {
        let response = self.call(Some(coordinator), |_| ListGroupsRequest::default()).await?;
        SourceError::check(ApiKey::ListGroups, format!("broker {coordinator}"), response.error_code)?;
        let listed = response.groups.iter().filter(|group| !group.group_id.starts_with(PUBLISHER_PREFIX));
        let groups = listed.filter_map(|group| {
            Some(SourceGroup {
                id: GroupId::new(group.group_id.as_str()).ok()?,
                coordinator,
                is_queue: group.protocol_type.as_str() == "share",
                has_members: !["Empty", "Dead"].iter().any(|state| group.group_state.eq_ignore_ascii_case(state)),
                is_streams_group: group.protocol_type.as_str() == "streams",
            })
        });
        Ok(groups.collect())
    }

    /// Asks the coordinator of a group for it. `None`: the source has no such group.
    pub async fn group(&self, id: &GroupId) -> Result<Option<SourceGroup>, SourceError> {
        let coordinator = match self.client().await?.cluster.coordinator(CoordinatorType::Group, id.as_str()).await {
            Ok(coordinator) => coordinator.id,
            Err(error) => {
                if let ErrorKind::Rejected(api, code) = error.kind {
                    SourceError::check(api, format!("group {id}"), code.code())?;
                }
                return Err(SourceError::of_call(ApiKey::FindCoordinator, &error));
            }
        };
        if let Some(group) = self.groups_of(coordinator).await?.into_iter().find(|group| group.id == *id) {
            return Ok(Some(group));
        }
        // A broker that has stopped coordinating the group also does not list it. But it rejects this request.
        let unlisted =
            SourceGroup { id: id.clone(), coordinator, is_queue: false, has_members: false, is_streams_group: false };
        match self.group_offsets(&unlisted, false).await {
            Ok(offsets) if offsets.is_empty() => Ok(None),
            Ok(_) => Err(SourceError::missing(ApiKey::ListGroups, format!("group {id}"))),
            Err(error) if error.code == Some(ResponseError::GroupIdNotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns all offsets of a group. With `must_be_stable`, fails if an open transaction may still change one.
    pub async fn group_offsets(
        &self,
        group: &SourceGroup,
        must_be_stable: bool,
    ) -> Result<Vec<SourceOffset>, SourceError> {
        if group.is_queue {
            return self.queue_offsets(group).await;
        }
        let request = OffsetFetchRequest::default().with_group_id(text(group.id.as_str()).into()).with_topics(None);
        let request = request.with_require_stable(must_be_stable);
        let response = self.call_up_to(Some(group.coordinator), OFFSET_FETCH_VERSION, |_| request).await?;
        let check = |code| SourceError::check(ApiKey::OffsetFetch, format_args!("group {}", group.id), code);
        check(response.error_code)?;
        let mut offsets = Vec::new();
        for topic in &response.topics {
            for one in &topic.partitions {
                check(one.error_code)?;
                let metadata = one.metadata.as_deref().unwrap_or_default();
                offsets.extend(SourceOffset::new(&topic.name, one.partition_index, one.committed_offset, metadata));
            }
        }
        Ok(offsets)
    }

    async fn queue_offsets(&self, queue: &SourceGroup) -> Result<Vec<SourceOffset>, SourceError> {
        let asked = DescribeShareGroupOffsetsRequestGroup::default().with_group_id(text(queue.id.as_str()).into());
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![asked.with_topics(None)]);
        let response = self.call(Some(queue.coordinator), |_| request).await?;
        let api = ApiKey::DescribeShareGroupOffsets;
        let check = |code| SourceError::check(api, format_args!("queue {}", queue.id), code);
        let described =
            response.groups.first().ok_or_else(|| SourceError::missing(api, format!("queue {}", queue.id)))?;
        check(described.error_code)?;
        let mut offsets = Vec::new();
        for topic in &described.topics {
            for one in &topic.partitions {
                check(one.error_code)?;
                offsets.extend(SourceOffset::new(&topic.topic_name, one.partition_index, one.start_offset, ""));
            }
        }
        Ok(offsets)
    }
}

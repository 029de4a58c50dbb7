//! The source's groups and their offsets.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use futures::future::join_all;
use futures::{StreamExt, stream};
use highwater_kafka_client::{CoordinatorType, ErrorKind, Metadata, text};
use highwater_types::{GroupId, Offset, PUBLISHER_PREFIX, PartitionId};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;
use kafka_protocol::messages::{ApiKey, DescribeShareGroupOffsetsRequest, ListGroupsRequest, OffsetFetchRequest};

use super::{Source, SourceError, quoted};
use crate::patterns::Patterns;

/// The last version of OffsetFetch that is about one group. It is the first that can ask for stable offsets (KIP-447).
const OFFSET_FETCH_VERSION: i16 = 7;
/// The first version that is about many groups (KIP-709, Kafka 3.0), and the most groups in one such request.
const BATCHED_VERSION: i16 = 8;
const GROUPS_PER_REQUEST: usize = 200;
/// The number of requests for offsets that are in flight at once.
const REQUESTS_MAX: usize = 16;

/// A group with all its offsets.
pub(crate) type GroupOffsets = (SourceGroup, Result<Vec<SourceOffset>, SourceError>);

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

impl SourceGroup {
    /// Fails if the source allows an id that this cluster does not.
    fn listed(group: &ListedGroup, coordinator: i32) -> Result<Self, SourceError> {
        let id = GroupId::new(group.group_id.as_str()).map_err(|error| {
            SourceError::new(format!(
                "the offsets of group {} can't be copied: {error}; delete it at the source, or leave it out with \
                 --groups",
                quoted(group.group_id.as_str())
            ))
        })?;
        Ok(Self {
            id,
            coordinator,
            is_queue: group.protocol_type.as_str() == "share",
            has_members: !["Empty", "Dead"].iter().any(|state| group.group_state.eq_ignore_ascii_case(state)),
            is_streams_group: group.protocol_type.as_str() == "streams",
        })
    }

    /// Describes a group that its coordinator does not list.
    pub fn unlisted(id: GroupId, coordinator: i32) -> Self {
        Self { id, coordinator, is_queue: false, has_members: false, is_streams_group: false }
    }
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

fn batched_offsets(group: &OffsetFetchResponseGroup) -> Result<Vec<SourceOffset>, SourceError> {
    let check = |code| SourceError::check(ApiKey::OffsetFetch, format_args!("group {}", group.group_id.as_str()), code);
    check(group.error_code)?;
    let partitions = group.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |one| (&topic.name, one)));
    let offsets = partitions.map(|(topic, one)| {
        let metadata = one.metadata.as_deref().unwrap_or_default();
        check(one.error_code).map(|()| SourceOffset::new(topic, one.partition_index, one.committed_offset, metadata))
    });
    offsets.filter_map(Result::transpose).collect()
}

/// Joins the lists of the coordinators. Returns the groups that match, and why others may be missing.
fn matching_groups(
    lists: impl Iterator<Item = (i32, Result<Vec<ListedGroup>, SourceError>)>,
    matches: impl Fn(&str) -> bool,
) -> (Vec<SourceGroup>, Vec<SourceError>) {
    let (mut groups, mut errors) = (Vec::new(), Vec::new());
    for (coordinator, list) in lists {
        let list = list.map_err(|error| errors.push(error)).unwrap_or_default();
        for group in list.iter().filter(|group| matches(group.group_id.as_str())) {
            SourceGroup::listed(group, coordinator).map_or_else(|error| errors.push(error), |group| groups.push(group));
        }
    }
    (groups, errors)
}

impl Source {
    /// Lists the groups that a broker coordinates. DescribeGroups would call a running KIP-848 group dead.
    ///
    /// The groups in which a Highwater keeps the positions of its publishers are left out. After a fail-over they would
    /// claim records as stored that are lost.
    async fn groups_of(&self, coordinator: i32) -> Result<Vec<ListedGroup>, SourceError> {
        let response = self.call(Some(coordinator), |_| ListGroupsRequest::default()).await?;
        SourceError::check(ApiKey::ListGroups, format!("broker {coordinator}"), response.error_code)?;
        Ok(response.groups.into_iter().filter(|group| !group.group_id.starts_with(PUBLISHER_PREFIX)).collect())
    }

    /// Lists the groups of the brokers in `metadata` that match. Also returns why the list may be incomplete.
    pub async fn groups(&self, metadata: &Metadata, patterns: &Patterns) -> (Vec<SourceGroup>, Vec<SourceError>) {
        let lists = join_all(metadata.brokers.iter().map(|broker| self.groups_of(broker.id))).await;
        matching_groups(metadata.brokers.iter().map(|broker| broker.id).zip(lists), |id| patterns.has_group(id))
    }

    /// Returns the offsets of as many of these groups as `requests_max` requests can ask for. Earlier groups come
    /// first.
    pub async fn offsets_of(&self, groups: Vec<SourceGroup>, requests_max: usize) -> Vec<GroupOffsets> {
        let mut batches: Vec<Vec<SourceGroup>> = Vec::new();
        // For each coordinator, the most groups in a request, and the batch that is being filled.
        let mut coordinators: BTreeMap<i32, (usize, Option<usize>)> = BTreeMap::new();
        for group in groups {
            let (size, filled) = match coordinators.entry(group.coordinator) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert((self.groups_per_request(group.coordinator).await, None)),
            };
            match filled.filter(|index| !group.is_queue && batches[*index].len() < *size) {
                Some(index) => batches[index].push(group),
                None if batches.len() < requests_max => {
                    if !group.is_queue {
                        *filled = Some(batches.len());
                    }
                    batches.push(vec![group]);
                }
                None => {}
            }
        }
        let reads: Vec<_> = batches.into_iter().map(|batch| self.batch_offsets(batch)).collect();
        stream::iter(reads).buffered(REQUESTS_MAX).concat().await
    }

    async fn groups_per_request(&self, coordinator: i32) -> usize {
        let connection = self.shared_connection(Some(coordinator), ApiKey::OffsetFetch).await;
        let version = connection.ok().and_then(|one| one.version_up_to::<OffsetFetchRequest>(BATCHED_VERSION).ok());
        if version.is_some_and(|version| version < BATCHED_VERSION) { 1 } else { GROUPS_PER_REQUEST }
    }

    /// Asks for the offsets of groups with the same coordinator, in one request.
    async fn batch_offsets(&self, groups: Vec<SourceGroup>) -> Vec<GroupOffsets> {
        if let [group] = &groups[..] {
            return vec![(group.clone(), self.group_offsets(group, false).await)];
        }
        let asked = |group: &SourceGroup| {
            OffsetFetchRequestGroup::default().with_group_id(text(group.id.as_str()).into()).with_topics(None)
        };
        let request = OffsetFetchRequest::default().with_groups(groups.iter().map(asked).collect());
        let response = self.call_up_to(Some(groups[0].coordinator), BATCHED_VERSION, |_| request).await;
        let found = response
            .as_ref()
            .map(|response| BTreeMap::from_iter(response.groups.iter().map(|group| (group.group_id.as_str(), group))));
        let offsets = |group: &SourceGroup| {
            let found = found.as_ref().map_err(|error| SourceError::clone(error))?.get(group.id.as_str());
            let missing = || SourceError::missing(ApiKey::OffsetFetch, format!("group {}", group.id));
            batched_offsets(found.ok_or_else(missing)?)
        };
        groups.iter().map(|group| (group.clone(), offsets(group))).collect()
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
        if let Some(group) =
            self.groups_of(coordinator).await?.iter().find(|group| group.group_id.as_str() == id.as_str())
        {
            return SourceGroup::listed(group, coordinator).map(Some);
        }
        // A broker that has stopped coordinating the group also does not list it. But it rejects this request.
        match self.group_offsets(&SourceGroup::unlisted(id.clone(), coordinator), false).await {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_matching_group_whose_id_is_too_long_is_reported() {
        let listed = |id: &str| ListedGroup::default().with_group_id(text(id).into());
        let list = vec![listed("a"), listed(&"a".repeat(1025)), listed("b"), listed(&"b".repeat(1025))];
        let (groups, errors) = matching_groups([(1, Ok(list))].into_iter(), |id| id.starts_with('a'));
        assert_eq!(groups.iter().map(|group| group.id.as_str()).collect::<Vec<_>>(), ["a"]);
        assert!(matches!(&errors[..], [error] if error.message.contains("1025 bytes")), "{errors:?}");
    }
}

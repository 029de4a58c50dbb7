//! OffsetCommit, OffsetFetch and OffsetDelete: the committed offsets of a group.

use std::collections::BTreeMap;

use highwater_broker::requests::{CommitOffsets, CommitResults, FetchOffsets, FetchedOffsets, names};
use highwater_coordination::group::{self, CommittedOffset};
use highwater_metadata::ClusterImage;
use highwater_security::Operation;
use highwater_types::{ErrorCode, LeaderEpoch, Offset, RequestError, TimestampMs, TopicId, TopicPartition};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
use kafka_protocol::messages::offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
use kafka_protocol::messages::offset_fetch_response as fetched;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;

use super::super::topics::{partition, resolve};
use super::super::{Call, CloseConnection, Handler, KnownErrors};
use super::late_commits::{Origin, origin};
use super::{str_bytes, string_or_empty};
use crate::apis::admin_items::{distinct_partitions, merge_repeated, merge_selection};
use crate::error::{self, Responder};
use crate::layout::{Layout, array, int8, int32, int32s, int64, text as string};

/// The partitions of a request whose offsets were rejected, and the errors.
pub(crate) type RejectedPartitions = BTreeMap<TopicPartition, ResponseError>;

/// Returns the error for one partition of a request.
fn offset_error(code: ErrorCode) -> ResponseError {
    match code {
        // The topic is new to the coordinator, or was deleted. Clients identify it by name here, so they get the error
        // for names.
        ErrorCode::UnknownTopicId => ResponseError::UnknownTopicOrPartition,
        code => error::from_code(Responder::Coordinator, code),
    }
}

/// Returns the partitions whose offsets the coordinator has rejected.
pub(crate) fn rejected_partitions(results: &CommitResults) -> RejectedPartitions {
    let rejected = |(tp, result): &(TopicPartition, Result<(), RequestError>)| {
        let error = result.as_ref().err()?;
        Some((*tp, offset_error(error.code)))
    };
    results.iter().filter_map(rejected).collect()
}

/// Translates the coordinator's error for a whole commit into one that clients handle.
pub(crate) fn commit_error(error: ResponseError) -> ResponseError {
    match error {
        // The client commits without a member id, which is only allowed while the group has no members.
        ResponseError::NonEmptyGroup => ResponseError::UnknownMemberId,
        error => to_stale_member_epoch(error),
    }
}

/// In requests about offsets, clients know a wrong member epoch only as STALE_MEMBER_EPOCH, even if it is too high.
fn to_stale_member_epoch(error: ResponseError) -> ResponseError {
    match error {
        ResponseError::FencedMemberEpoch => ResponseError::StaleMemberEpoch,
        error => error,
    }
}

/// Values for partitions, grouped by topic in the order of the request.
pub(crate) type ByTopic<T> = Vec<(TopicName, Vec<T>)>;

/// The offset that a client wants to commit for one partition of a topic.
pub(crate) struct RequestedOffset<'a> {
    pub index: i32,
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: Option<&'a StrBytes>,
}

impl RequestedOffset<'_> {
    fn to_commit(&self, partition: TopicPartition) -> group::OffsetCommit {
        group::OffsetCommit {
            partition,
            offset: Offset::new(self.offset),
            leader_epoch: LeaderEpoch::new(self.leader_epoch),
            metadata: string_or_empty(self.metadata),
        }
    }
}

/// The offsets of a commit request.
pub(crate) struct OffsetsToCommit {
    /// The error for a position in a deleted topic whose name another topic has now.
    late_error: ResponseError,
    /// The offsets of topics that exist.
    offsets: Vec<group::OffsetCommit>,
    /// The partitions whose offsets may belong to a deleted topic.
    rejected: RejectedPartitions,
    /// All partitions of the request, for the response. `Err`: the topic does not exist, or is forbidden.
    partitions: ByTopic<(i32, Result<TopicPartition, ResponseError>)>,
}

impl OffsetsToCommit {
    /// Clients must neither retry `late_error`, because it is permanent, nor take it for a fatal one.
    pub(crate) const fn new(late_error: ResponseError) -> Self {
        Self { late_error, offsets: Vec::new(), rejected: RejectedPartitions::new(), partitions: Vec::new() }
    }

    /// Adds the partitions of a topic.
    pub(crate) fn add<'a>(
        &mut self,
        call: &Call,
        image: &ClusterImage,
        topic: &TopicName,
        partitions: impl Iterator<Item = RequestedOffset<'a>>,
    ) {
        let add = |it: RequestedOffset<'_>| {
            let partition = find_partition(call, image, Operation::Read, topic, it.index);
            self.offsets.extend(partition.map(|tp| it.to_commit(tp)));
            (it.index, partition)
        };
        self.partitions.push((topic.clone(), partitions.map(add).collect()));
    }

    /// Returns the offsets that the coordinator is asked to commit. Rejects those that belong to a deleted topic.
    pub(crate) async fn take_offsets(&mut self, call: &Call, image: &ClusterImage) -> Vec<group::OffsetCommit> {
        let origin_of = |commit: &group::OffsetCommit| {
            let first_epoch = image.partition(commit.partition).map_or(LeaderEpoch::FIRST, |state| state.first_epoch);
            origin((commit.offset, commit.leader_epoch), first_epoch)
        };
        let mut offsets = std::mem::take(&mut self.offsets);
        let unknown = offsets.iter().filter(|commit| origin_of(commit) == Origin::Unknown);
        let ends =
            call.listener.api.coordinator.high_watermarks(unknown.map(|commit| commit.partition).collect()).await;
        offsets.retain(|commit| {
            let error = match (origin_of(commit), ends.get(&commit.partition)) {
                (Origin::CurrentTopic, _) => return true,
                (Origin::Unknown, Some(end)) if commit.offset <= *end => return true,
                // The partition's leader has not responded. Clients retry after this error.
                (Origin::Unknown, None) => ResponseError::CoordinatorLoadInProgress,
                (Origin::Unknown | Origin::DeletedTopic, _) => {
                    log_late_commit(call, image, commit);
                    self.late_error
                }
            };
            self.rejected.insert(commit.partition, error);
            false
        });
        offsets
    }

    /// Returns the index and the error code of each partition of the request. `result` is that of the coordinator.
    pub(crate) fn error_codes(self, result: &Result<RejectedPartitions, ResponseError>) -> ByTopic<(i32, i16)> {
        let with_code = |(index, partition): (i32, Result<TopicPartition, ResponseError>)| {
            let partition = partition.and_then(|tp| self.rejected.get(&tp).map_or(Ok(tp), |error| Err(*error)));
            (index, partition_error_code(partition, result))
        };
        let of_topic =
            |(topic, partitions): (TopicName, Vec<_>)| (topic, partitions.into_iter().map(with_code).collect());
        self.partitions.into_iter().map(of_topic).collect()
    }
}

fn log_late_commit(call: &Call, image: &ClusterImage, commit: &group::OffsetCommit) {
    if let Some(held_back) = call.listener.client_warnings.admit() {
        tracing::warn!(
            topic = image.topic(commit.partition.topic).map(|topic| topic.name.as_str()),
            partition = commit.partition.partition.get(),
            offset = commit.offset.get(),
            leader_epoch = commit.leader_epoch.get(),
            client_id = call.client_id.as_deref(),
            held_back,
            "rejected a commit of a position in a deleted topic with this name"
        );
    }
}

/// Finds a partition by the name of its topic. Fails only if the client may not carry out `operation` on the topic,
/// if the topic does not exist, or if the index is negative.
pub(crate) fn find_partition(
    call: &Call,
    image: &ClusterImage,
    operation: Operation,
    topic: &TopicName,
    index: i32,
) -> Result<TopicPartition, ResponseError> {
    partition(resolve(call, image, operation, topic)?, index)
}

pub(crate) struct OffsetCommit;

impl Handler for OffsetCommit {
    type Request = OffsetCommitRequest;
    type Response = OffsetCommitResponse;
    const KEY: ApiKey = ApiKey::OffsetCommit;
    const VERSIONS: (i16, i16) = (2, 9);
    const LAYOUT: Layout = Layout {
        flexible: 8,
        fields: &[
            string(),
            int32(),
            string(),
            string().since(7),
            int64().until(4),
            array(&[string(), array(&[int32(), int64(), int32().since(6), string()])]),
        ],
    };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
        retry: ResponseError::CoordinatorNotAvailable,
        errors: &[
            ResponseError::CoordinatorNotAvailable,
            ResponseError::NotCoordinator,
            ResponseError::CoordinatorLoadInProgress,
            ResponseError::RequestTimedOut,
            ResponseError::UnknownTopicOrPartition,
            ResponseError::UnknownTopicId,
            ResponseError::RebalanceInProgress,
            ResponseError::IllegalGeneration,
            ResponseError::UnknownMemberId,
            ResponseError::FencedInstanceId,
            ResponseError::StaleMemberEpoch,
            ResponseError::GroupIdNotFound,
            ResponseError::InvalidGroupId,
            ResponseError::OffsetMetadataTooLarge,
            ResponseError::InvalidCommitOffsetSize,
            ResponseError::PolicyViolation,
        ],
    };
    common_fields!(topics[partitions[error_code]]);

    async fn handle(call: &Call, request: OffsetCommitRequest) -> Result<OffsetCommitResponse, CloseConnection> {
        let image = call.listener.api.image();
        // Clients pass this error to the application. They would retry UNKNOWN_TOPIC_OR_PARTITION, some without end.
        let mut to_commit = OffsetsToCommit::new(ResponseError::InvalidCommitOffsetSize);
        for topic in &request.topics {
            let requested = topic.partitions.iter().map(|partition| RequestedOffset {
                index: partition.partition_index,
                offset: partition.committed_offset,
                leader_epoch: partition.committed_leader_epoch,
                metadata: partition.committed_metadata.as_ref(),
            });
            to_commit.add(call, &image, &topic.name, requested);
        }
        let offsets = to_commit.take_offsets(call, &image).await;
        let committed = async {
            let commit = CommitOffsets {
                group: names::any_group_id(&request.group_id)?,
                member: names::committing_member(&request.member_id, request.generation_id_or_member_epoch)?,
                instance: names::instance_id(&string_or_empty(request.group_instance_id.as_ref()))?,
                offsets,
            };
            call.listener.api.coordinator.commit_offsets(&call.caller(), commit).await
        };
        let result = committed.await.map(|results| rejected_partitions(&results));
        let result = result.map_err(|error| commit_error(error::from_coordinator_error(&error)));
        let partition =
            |(index, code)| OffsetCommitResponsePartition::default().with_partition_index(index).with_error_code(code);
        let topics = to_commit.error_codes(&result).into_iter().map(|(name, partitions)| {
            let partitions = partitions.into_iter().map(partition).collect();
            OffsetCommitResponseTopic::default().with_name(name).with_partitions(partitions)
        });
        Ok(OffsetCommitResponse::default().with_topics(topics.collect()))
    }
}

/// Returns the error code of one partition: the partition does not exist, the coordinator has rejected the whole
/// request, or it has rejected this partition. A missing permission on the group or the transactional id takes
/// precedence.
pub(crate) fn partition_error_code(
    partition: Result<TopicPartition, ResponseError>,
    result: &Result<RejectedPartitions, ResponseError>,
) -> i16 {
    use ResponseError::{GroupAuthorizationFailed, TransactionalIdAuthorizationFailed};
    let error = match (partition, result) {
        (_, Err(error @ (GroupAuthorizationFailed | TransactionalIdAuthorizationFailed))) => Some(*error),
        (Err(error), _) => Some(error),
        (Ok(_), Err(error)) => Some(*error),
        (Ok(tp), Ok(rejected)) => rejected.get(&tp).copied(),
    };
    error.map_or(error::NONE, |error| error.code())
}

pub(crate) struct OffsetFetch;

/// The first version that can ask for the offsets of several groups.
const GROUP_LIST_SINCE: i16 = 8;
/// The first version whose response has an error code for the group, beside those of the partitions.
const GROUP_ERROR_SINCE: i16 = 2;

impl Handler for OffsetFetch {
    type Request = OffsetFetchRequest;
    type Response = OffsetFetchResponse;
    const KEY: ApiKey = ApiKey::OffsetFetch;
    const VERSIONS: (i16, i16) = (1, 9);
    const LAYOUT: Layout = Layout {
        flexible: 6,
        fields: &[
            string().until(7),
            array(&[string(), int32s()]).until(7),
            array(&[string(), string().since(9), int32().since(9), array(&[string(), int32s()])]).since(8),
            int8().since(7),
        ],
    };
    // Java consumers before 3.9 throw at COORDINATOR_NOT_AVAILABLE here. After NOT_COORDINATOR, librdkafka (2.16)
    // never sends the request again if the coordinator is still the same broker.
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
        retry: ResponseError::CoordinatorLoadInProgress,
        errors: &[
            ResponseError::NotCoordinator,
            ResponseError::CoordinatorLoadInProgress,
            ResponseError::UnstableOffsetCommit,
            ResponseError::UnknownTopicOrPartition,
            ResponseError::UnknownTopicId,
            ResponseError::UnknownMemberId,
            ResponseError::StaleMemberEpoch,
            ResponseError::GroupIdNotFound,
            ResponseError::InvalidGroupId,
        ],
    };
    common_fields!(error_code, topics[partitions[error_code]], groups[error_code, topics[partitions[error_code]]]);

    fn described_items(request: &Self::Request) -> usize {
        request.groups.len()
    }

    async fn handle(call: &Call, request: OffsetFetchRequest) -> Result<OffsetFetchResponse, CloseConnection> {
        let response = OffsetFetchResponse::default();
        if call.version < GROUP_LIST_SINCE {
            let topics =
                request.topics.map(|topics| topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)));
            let query = OffsetQuery {
                group: request.group_id,
                topics: topics.map(distinct_partitions),
                member: (String::new(), -1),
                require_stable: request.require_stable,
            };
            return Ok(single_group_response(response, fetch(call, query).await, call.version));
        }
        let mut groups = Vec::with_capacity(request.groups.len());
        let asked = merge_repeated(
            request.groups,
            |group| group.group_id.clone(),
            |first, later| merge_selection(&mut first.topics, later.topics),
        );
        for it in asked {
            let topics = it.topics.map(|topics| topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)));
            let query = OffsetQuery {
                group: it.group_id.clone(),
                topics: topics.map(distinct_partitions),
                member: (string_or_empty(it.member_id.as_ref()), it.member_epoch),
                require_stable: request.require_stable,
            };
            groups.push(group_response(it.group_id, fetch(call, query).await));
        }
        Ok(response.with_groups(groups))
    }
}

/// A request for the committed offsets of one group.
struct OffsetQuery {
    group: GroupId,
    /// The indexes of partitions. `None`: all partitions that have a committed offset or were added later.
    topics: Option<ByTopic<i32>>,
    /// The member's id and epoch. The id is empty if the client has not stated one.
    member: (String, i32),
    require_stable: bool,
}

/// The committed offset of a partition, as the response has it.
struct PartitionOffset {
    index: i32,
    offset: i64,
    leader_epoch: i32,
    metadata: StrBytes,
    error: i16,
}

impl PartitionOffset {
    /// No offset is committed.
    fn none(index: i32) -> Self {
        Self { index, offset: -1, leader_epoch: -1, metadata: StrBytes::default(), error: error::NONE }
    }

    fn new(index: i32, committed: &Result<Option<CommittedOffset>, RequestError>) -> Self {
        match committed {
            Err(error) => Self { error: offset_error(error.code).code(), ..Self::none(index) },
            Ok(None) => Self::none(index),
            Ok(Some(it)) => Self {
                index,
                offset: it.offset.get(),
                leader_epoch: it.leader_epoch.get(),
                metadata: str_bytes(it.metadata.clone()),
                error: error::NONE,
            },
        }
    }
}

/// The error of a query, and the partitions that it asked for.
type FailedQuery = (ResponseError, ByTopic<i32>);

/// Asks the coordinator for committed offsets.
async fn fetch(call: &Call, query: OffsetQuery) -> Result<ByTopic<PartitionOffset>, FailedQuery> {
    let image = call.listener.api.image();
    let find = |name: &TopicName, index| find_partition(call, &image, Operation::Describe, name, index);
    let existing = |topics: &ByTopic<i32>| -> Vec<TopicPartition> {
        let of_topic = |(name, indexes): &(TopicName, Vec<i32>)| -> Vec<TopicPartition> {
            indexes.iter().filter_map(|index| find(name, *index).ok()).collect()
        };
        topics.iter().flat_map(of_topic).collect()
    };
    let partitions = query.topics.as_ref().map(existing);
    let fetched = async {
        let group = names::any_group_id(&query.group)?;
        let fetch = FetchOffsets {
            group: group.clone(),
            partitions,
            require_stable: query.require_stable,
            member: names::reading_member(&query.member.0, query.member.1)?,
        };
        let coordinator = &call.listener.api.coordinator;
        let mut fetched = coordinator.fetch_offsets(&call.caller(), fetch).await?;
        coordinator.note_empty_starts(&group, std::mem::take(&mut fetched.without_start)).await;
        Ok::<_, RequestError>(fetched)
    };
    let FetchedOffsets { offsets, added_later, empty_starts, .. } = match fetched.await {
        Ok(fetched) => fetched,
        Err(error) => {
            let error = match error::from_coordinator_error(&error) {
                // OffsetFetch has no error for generations.
                ResponseError::IllegalGeneration => ResponseError::StaleMemberEpoch,
                error => to_stale_member_epoch(error),
            };
            return Err((error, query.topics.unwrap_or_default()));
        }
    };
    let mut found: BTreeMap<_, _> = offsets.into_iter().collect();
    // Added partitions, and those that were empty, get an offset although nobody has committed one. A consumer with
    // `latest` would otherwise skip their first records, here or in a cluster that mirrors the offsets.
    for (tp, offset) in added_later.into_iter().map(|tp| (tp, Offset::ZERO)).chain(empty_starts) {
        if let Ok(committed) = found.entry(tp).or_insert(Ok(None)) {
            committed.get_or_insert_with(|| CommittedOffset {
                offset,
                leader_epoch: LeaderEpoch::NONE,
                metadata: String::new(),
                at: TimestampMs::NONE,
            });
        }
    }
    let Some(topics) = query.topics else { return Ok(by_topic(&image, &Vec::from_iter(found))) };
    let of_topic = |(name, indexes): (TopicName, Vec<i32>)| {
        let offset_of = |index: i32| match find(&name, index).map(|tp| found.get(&tp)) {
            Ok(Some(committed)) => PartitionOffset::new(index, committed),
            // A topic that does not exist has no offsets.
            Ok(None) | Err(ResponseError::UnknownTopicOrPartition) => PartitionOffset::none(index),
            Err(error) => PartitionOffset { error: error.code(), ..PartitionOffset::none(index) },
        };
        let offsets = indexes.into_iter().map(offset_of).collect();
        (name, offsets)
    };
    Ok(topics.into_iter().map(of_topic).collect())
}

/// The coordinator's response for one partition. `None`: no offset is committed.
type FetchedOffset = (TopicPartition, Result<Option<CommittedOffset>, RequestError>);

/// Groups offsets by topic. Leaves out topics that were deleted.
fn by_topic(image: &ClusterImage, offsets: &[FetchedOffset]) -> ByTopic<PartitionOffset> {
    let mut topics: BTreeMap<TopicId, (TopicName, Vec<PartitionOffset>)> = BTreeMap::new();
    for (tp, it) in offsets {
        let (Some(topic), Ok(index)) = (image.topic(tp.topic), i32::try_from(tp.partition.get())) else { continue };
        let name = || TopicName::from(str_bytes(topic.name.to_string()));
        topics.entry(topic.id).or_insert_with(|| (name(), Vec::new())).1.push(PartitionOffset::new(index, it));
    }
    topics.into_values().collect()
}

/// Returns the error for each partition that was asked for.
fn error_for_all(error: ResponseError, topics: ByTopic<i32>) -> ByTopic<PartitionOffset> {
    let with_error = |index: i32| PartitionOffset { error: error.code(), ..PartitionOffset::none(index) };
    topics.into_iter().map(|(name, indexes)| (name, indexes.into_iter().map(with_error).collect())).collect()
}

/// Converts offsets to the types of the response. The protocol has two sets of types with the same fields: one for
/// responses with a single group, and one for responses with several.
macro_rules! topics_as {
    ($topics:ident, $topic:ty, $partition:ty) => {{
        let partition = |offset: PartitionOffset| {
            <$partition>::default()
                .with_partition_index(offset.index)
                .with_committed_offset(offset.offset)
                .with_committed_leader_epoch(offset.leader_epoch)
                .with_metadata(Some(offset.metadata))
                .with_error_code(offset.error)
        };
        let topic = |(name, offsets): (TopicName, Vec<PartitionOffset>)| {
            <$topic>::default().with_name(name).with_partitions(offsets.into_iter().map(partition).collect())
        };
        $topics.into_iter().map(topic).collect()
    }};
}

/// Fills in the response of a version that has a single group.
fn single_group_response(
    response: OffsetFetchResponse,
    found: Result<ByTopic<PartitionOffset>, FailedQuery>,
    version: i16,
) -> OffsetFetchResponse {
    let (code, topics) = match found {
        Ok(found) => (error::NONE, found),
        Err((error, topics)) => (error.code(), error_for_all(error, topics)),
    };
    let topics = topics_as!(topics, fetched::OffsetFetchResponseTopic, fetched::OffsetFetchResponsePartition);
    response.with_topics(topics).with_error_code(if version < GROUP_ERROR_SINCE { error::NONE } else { code })
}

/// Returns the response for one of several groups.
fn group_response(
    id: GroupId,
    found: Result<ByTopic<PartitionOffset>, FailedQuery>,
) -> fetched::OffsetFetchResponseGroup {
    let (code, topics) = match found {
        Ok(found) => (error::NONE, found),
        Err((error, _)) => (error.code(), Vec::new()),
    };
    let topics = topics_as!(topics, fetched::OffsetFetchResponseTopics, fetched::OffsetFetchResponsePartitions);
    fetched::OffsetFetchResponseGroup::default().with_group_id(id).with_error_code(code).with_topics(topics)
}

pub(crate) struct OffsetDelete;

impl Handler for OffsetDelete {
    type Request = OffsetDeleteRequest;
    type Response = OffsetDeleteResponse;
    const KEY: ApiKey = ApiKey::OffsetDelete;
    const VERSIONS: (i16, i16) = (0, 0);
    const LAYOUT: Layout =
        Layout { flexible: Layout::NEVER_FLEXIBLE, fields: &[string(), array(&[string(), array(&[int32()])])] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code, topics[partitions[error_code]]);

    /// Deletes the offsets of one topic at a time. So if members subscribe to one of the topics, only that one is
    /// rejected.
    async fn handle(call: &Call, request: OffsetDeleteRequest) -> Result<OffsetDeleteResponse, CloseConnection> {
        let response = OffsetDeleteResponse::default();
        let image = call.listener.api.image();
        let mut topics = Vec::with_capacity(request.topics.len());
        for topic in request.topics {
            let indexes: Vec<i32> = topic.partitions.iter().map(|partition| partition.partition_index).collect();
            let find = |index: &i32| {
                let tp = find_partition(call, &image, Operation::Read, &topic.name, *index)?;
                image.partition(tp).map(|_| tp).ok_or(ResponseError::UnknownTopicOrPartition)
            };
            let partitions: Vec<_> = indexes.iter().map(find).collect();
            let existing: Vec<_> = partitions.iter().filter_map(|partition| partition.ok()).collect();
            let deleted = async {
                let group = names::group_id(&request.group_id)?;
                call.listener.api.coordinator.delete_offsets(&call.caller(), group, existing).await
            };
            let result = match deleted.await.map_err(|error| error::from_coordinator_error(&error)) {
                Ok(()) => Ok(RejectedPartitions::new()),
                Err(ResponseError::GroupSubscribedToTopic) => Err(ResponseError::GroupSubscribedToTopic),
                Err(error) => return Ok(response.with_error_code(error.code())),
            };
            let partitions = indexes.into_iter().zip(partitions).map(|(index, partition)| {
                OffsetDeleteResponsePartition::default()
                    .with_partition_index(index)
                    .with_error_code(partition_error_code(partition, &result))
            });
            topics
                .push(OffsetDeleteResponseTopic::default().with_partitions(partitions.collect()).with_name(topic.name));
        }
        Ok(response.with_topics(topics))
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::protocol::Encodable;

    use highwater_types::PartitionId;

    use super::*;

    fn topics() -> ByTopic<i32> {
        vec![(TopicName::from(StrBytes::from_static_str("t")), vec![0, 3])]
    }

    #[test]
    fn the_responses_to_an_offset_fetch_can_be_encoded_in_every_version() {
        for version in 1..=9 {
            let rejected = || Err((ResponseError::NotCoordinator, topics()));
            let found =
                || Ok(vec![(TopicName::default(), vec![PartitionOffset { offset: 5, ..PartitionOffset::none(1) }])]);
            for found in [rejected(), found()] {
                let response = match version {
                    ..GROUP_LIST_SINCE => single_group_response(OffsetFetchResponse::default(), found, version),
                    _ => OffsetFetchResponse::default().with_groups(vec![group_response(GroupId::default(), found)]),
                };
                response.encode(&mut BytesMut::new(), version).unwrap();
            }
        }
    }

    #[test]
    fn the_error_of_a_group_is_set_on_each_partition_in_versions_with_one_group() {
        let rejected = || Err((ResponseError::NotCoordinator, topics()));
        let code = ResponseError::NotCoordinator.code();
        let first = single_group_response(OffsetFetchResponse::default(), rejected(), 1);
        assert_eq!(first.error_code, 0, "version 1 has no error code for the group");
        assert!(first.topics[0].partitions.iter().all(|partition| partition.error_code == code));
        assert_eq!(single_group_response(OffsetFetchResponse::default(), rejected(), 5).error_code, code);
        assert_eq!(group_response(GroupId::default(), rejected()).error_code, code);
    }

    #[test]
    fn a_partition_has_its_own_error_or_that_of_the_request() {
        let tp = TopicPartition::new(TopicId::from_u128(1), PartitionId::new(0));
        let code = |error: ResponseError| error.code();
        let unknown = ResponseError::UnknownTopicOrPartition;
        let none = Ok(RejectedPartitions::new());
        assert_eq!(partition_error_code(Ok(tp), &none), 0);
        assert_eq!(partition_error_code(Err(unknown), &none), code(unknown));
        assert_eq!(
            partition_error_code(Ok(tp), &Err(ResponseError::IllegalGeneration)),
            code(ResponseError::IllegalGeneration)
        );
        let rejected = Ok(RejectedPartitions::from([(tp, ResponseError::OffsetMetadataTooLarge)]));
        assert_eq!(partition_error_code(Ok(tp), &rejected), code(ResponseError::OffsetMetadataTooLarge));
        assert_eq!(commit_error(ResponseError::NonEmptyGroup), ResponseError::UnknownMemberId);
        assert_eq!(commit_error(ResponseError::FencedMemberEpoch), ResponseError::StaleMemberEpoch);
    }
}

//! DescribeTopicPartitions: lists partitions with their eligible leader replicas, page by page (KIP-966).

use std::collections::BTreeSet;
use std::ops::Range;

use highwater_metadata::{ClusterImage, PartitionState, TopicState};
use highwater_security::ResourceType;
use highwater_types::{BrokerId, TopicName, is_internal_topic};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use kafka_protocol::messages::{ApiKey, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse};
use kafka_protocol::protocol::StrBytes;

use super::metadata::{describe_partition, node_id};
use super::topics::uuid_of;
use super::{Call, CloseConnection, Handler, KnownErrors, operations};
use crate::layout::{Layout, array, int32, optional, text};
use crate::listener::KafkaListener;

/// The largest number of partitions in one response, even if the client asks for more.
const PARTITIONS_MAX: i32 = 2_000;

pub(super) struct DescribeTopicPartitions;

impl Handler for DescribeTopicPartitions {
    type Request = DescribeTopicPartitionsRequest;
    type Response = DescribeTopicPartitionsResponse;
    const KEY: ApiKey = ApiKey::DescribeTopicPartitions;
    const VERSIONS: (i16, i16) = (0, 0);
    const LAYOUT: Layout = Layout { flexible: 0, fields: &[array(&[text()]), int32(), optional(&[text(), int32()])] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(topics[error_code, partitions[error_code]]);

    async fn handle(
        call: &Call,
        request: DescribeTopicPartitionsRequest,
    ) -> Result<DescribeTopicPartitionsResponse, CloseConnection> {
        let image = call.listener.api.link.image();
        let names = request.topics.iter().map(|topic| topic.name.to_string()).collect();
        let cursor = request
            .cursor
            .map(|cursor| (cursor.topic_name.to_string(), usize::try_from(cursor.partition_index).unwrap_or(0)));
        let limit = usize::try_from(request.response_partition_limit.clamp(1, PARTITIONS_MAX)).unwrap_or(1);
        let page = select_page(&image, names, |name| call.may_describe(name), limit, cursor);
        let next = page.next.map(|(name, index)| {
            Cursor::default()
                .with_topic_name(StrBytes::from_string(name).into())
                .with_partition_index(i32::try_from(index).unwrap_or(i32::MAX))
        });
        let topics = page.topics.into_iter().map(|(name, topic)| describe_topic(call, &image, name, topic));
        Ok(DescribeTopicPartitionsResponse::default().with_topics(topics.collect()).with_next_cursor(next))
    }
}

/// An existing topic, and the indexes of its partitions that are on a page.
type TopicSlice<'a> = (&'a TopicState, Range<usize>);

/// A page of partitions, which is one response.
struct PartitionPage<'a> {
    /// The topics by name. `None`: the topic does not exist.
    topics: Vec<(String, Option<TopicSlice<'a>>)>,
    /// The topic and the index of the first partition of the next page. `None`: this is the last page.
    next: Option<(String, usize)>,
}

/// Returns a page of up to `limit` partitions that begins at `cursor`. `names`: the topics, or an empty set for all
/// topics.
fn select_page(
    image: &ClusterImage,
    names: BTreeSet<String>,
    may_describe: impl Fn(&str) -> bool,
    limit: usize,
    cursor: Option<(String, usize)>,
) -> PartitionPage<'_> {
    let names = if names.is_empty() {
        let names = image.topics.values().map(|topic| topic.name.as_str());
        names.filter(|name| may_describe(name)).map(str::to_owned).collect()
    } else {
        names
    };
    let (first_name, mut first_index) = cursor.unwrap_or_default();
    let mut left = limit;
    let mut page = PartitionPage { topics: Vec::new(), next: None };
    for name in names {
        if name < first_name {
            continue;
        }
        let skipped = if name == first_name { std::mem::take(&mut first_index) } else { 0 };
        let Some(topic) = image.topic_by_name(&name).filter(|_| may_describe(&name)) else {
            page.topics.push((name, None));
            continue;
        };
        let end = topic.partitions.len();
        let start = skipped.min(end);
        if left == 0 {
            page.next = Some((name, start));
            break;
        }
        let range = start..end.min(start + left);
        left -= range.len();
        let next = range.end;
        page.topics.push((name.clone(), Some((topic, range))));
        if next < end {
            page.next = Some((name, next));
            break;
        }
    }
    page
}

fn describe_topic(
    call: &Call,
    image: &ClusterImage,
    name: String,
    topic: Option<TopicSlice<'_>>,
) -> DescribeTopicPartitionsResponseTopic {
    let response = DescribeTopicPartitionsResponseTopic::default().with_is_internal(is_internal_topic(&name));
    let Some((topic, range)) = topic else {
        let error = match TopicName::new(name.as_str()) {
            Ok(_) if !call.may_describe(&name) => ResponseError::TopicAuthorizationFailed,
            Ok(_) => ResponseError::UnknownTopicOrPartition,
            Err(_) => ResponseError::InvalidTopicException,
        };
        return response.with_error_code(error.code()).with_name(Some(StrBytes::from_string(name).into()));
    };
    let partition = |index: usize| partition_with_elr(&call.listener, image, index, &topic.partitions[index]);
    response
        .with_topic_authorized_operations(operations::allowed(call, ResourceType::Topic, &name))
        .with_name(Some(StrBytes::from_string(name).into()))
        .with_topic_id(uuid_of(topic.id))
        .with_partitions(range.map(partition).collect())
}

fn partition_with_elr(
    listener: &KafkaListener,
    image: &ClusterImage,
    index: usize,
    state: &PartitionState,
) -> DescribeTopicPartitionsResponsePartition {
    let plain = describe_partition(listener, image, i32::try_from(index).unwrap_or(i32::MAX), state);
    let nodes = |brokers: &[BrokerId]| Some(brokers.iter().map(|broker| node_id(*broker)).collect());
    DescribeTopicPartitionsResponsePartition::default()
        .with_error_code(plain.error_code)
        .with_partition_index(plain.partition_index)
        .with_leader_id(plain.leader_id)
        .with_leader_epoch(plain.leader_epoch)
        .with_replica_nodes(plain.replica_nodes)
        .with_isr_nodes(plain.isr_nodes)
        .with_offline_replicas(plain.offline_replicas)
        .with_eligible_leader_replicas(nodes(&state.elr))
        .with_last_known_elr(nodes(&state.last_known_elr))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use highwater_metadata::Record;
    use highwater_types::TopicId;

    use super::*;

    fn cluster(topics: &[(&str, usize)]) -> ClusterImage {
        let mut image = ClusterImage::default();
        for (id, (name, partitions)) in (1..).zip(topics) {
            let partition = PartitionState::new(vec![BrokerId::new(1)], vec![BrokerId::new(1)]);
            let topic = TopicState::new(
                TopicId::from_u128(id),
                TopicName::new(*name).unwrap(),
                vec![partition; *partitions],
                BTreeMap::new(),
            );
            image.replay(&Record::TopicCreated { topic }).unwrap();
        }
        image
    }

    fn ranges(page: &PartitionPage<'_>) -> Vec<(String, Option<Range<usize>>)> {
        page.topics.iter().map(|(name, topic)| (name.clone(), topic.as_ref().map(|(_, range)| range.clone()))).collect()
    }

    #[test]
    fn all_pages_together_have_each_partition_once_whatever_their_size() {
        let image = cluster(&[("b", 5), ("a", 3), ("c", 1)]);
        for limit in 1..=10 {
            let mut all = Vec::new();
            let mut cursor = None;
            loop {
                let page = select_page(&image, BTreeSet::new(), |_| true, limit, cursor);
                let found: Vec<_> = ranges(&page);
                let count: usize = found.iter().filter_map(|(_, range)| range.as_ref()).map(Range::len).sum();
                assert!(count <= limit && count > 0, "limit {limit}: {found:?}");
                all.extend(found.into_iter().flat_map(|(name, range)| range.unwrap().map(move |i| (name.clone(), i))));
                cursor = page.next;
                if cursor.is_none() {
                    break;
                }
            }
            let expected: Vec<_> = [("a", 3), ("b", 5), ("c", 1)]
                .into_iter()
                .flat_map(|(name, n)| (0..n).map(move |i| (name.to_owned(), i)))
                .collect();
            assert_eq!(all, expected, "limit {limit}");
        }
    }

    #[test]
    fn a_page_lists_missing_topics_and_can_begin_at_a_deleted_topic() {
        let image = cluster(&[("a", 2), ("c", 2)]);
        let names = || ["a", "b", "c"].map(str::to_owned).into();
        let page_of = |cursor| ranges(&select_page(&image, names(), |_| true, 3, cursor));
        assert_eq!(page_of(None), [("a".into(), Some(0..2)), ("b".into(), None), ("c".into(), Some(0..1))]);
        assert_eq!(page_of(Some(("b".into(), 1))), [("b".into(), None), ("c".into(), Some(0..2))]);
        assert_eq!(page_of(Some(("c".into(), 9))), [("c".into(), Some(2..2))]);
    }
}

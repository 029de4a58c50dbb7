//! The topics and partitions that a request lists.

use highwater_broker::Api;
use highwater_broker::fetch::{FetchSet, FetchedPartition};
use highwater_metadata::ClusterImage;
use highwater_replica::partition::FetchFrom;
use highwater_security::Operation;
use highwater_types::{IsolationLevel, LeaderEpoch, Offset, TopicId};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::FetchPartition;

use super::{FetchResult, ResponsePartition};
use crate::apis::{Call, topics};
use crate::error::{self, Responder};

/// A topic as the requests of a client identify it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TopicKey {
    Name(String),
    Id(TopicId),
}

/// The id of a topic, or the error for all its partitions.
pub(super) type FoundTopic = Result<TopicId, ResponseError>;

impl TopicKey {
    pub(super) fn new(by_id: bool, name: &str, id: uuid::Uuid) -> Self {
        if by_id { Self::Id(topics::topic_id(id)) } else { Self::Name(name.to_owned()) }
    }

    /// Looks up the topic. For a name that the client may not read, the error is the same whether the topic exists or
    /// not.
    pub(super) fn find(&self, call: &Call, image: &ClusterImage) -> FoundTopic {
        let (found, by_id) = match self {
            Self::Name(name) => {
                if let Err(error) = call.check_topic(Operation::Read, name) {
                    call.listener.api.metrics.rejected(Api::Fetch, error.code);
                    return Err(error::from_code(Responder::Leader, error.code));
                }
                (image.topic_by_name(name), false)
            }
            Self::Id(id) => (image.topic(*id), true),
        };
        found.map(|topic| topic.id).ok_or(topics::unknown_topic(by_id))
    }
}

/// The position from which a client reads a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReadPosition {
    offset: i64,
    leader_epoch: i32,
    last_fetched_epoch: i32,
    max_bytes: i32,
}

impl ReadPosition {
    pub(super) fn of(partition: &FetchPartition) -> Self {
        Self {
            offset: partition.fetch_offset,
            leader_epoch: partition.current_leader_epoch,
            last_fetched_epoch: partition.last_fetched_epoch,
            max_bytes: partition.partition_max_bytes,
        }
    }

    /// Returns the read of a partition from this position. `None` if the topic was not found, or the index is negative.
    pub(super) fn to_read(self, topic: FoundTopic, index: i32, isolation: IsolationLevel) -> Option<FetchFrom> {
        Some(FetchFrom {
            partition: topics::partition(topic.ok()?, index).ok()?,
            offset: Offset::new(self.offset),
            leader_epoch: LeaderEpoch::new(self.leader_epoch),
            last_fetched_epoch: LeaderEpoch::new(self.last_fetched_epoch),
            isolation,
            max_bytes: usize::try_from(self.max_bytes).unwrap_or(0),
            no_redirect: false,
        })
    }
}

/// The partitions that a request itself lists, without those of its session.
pub(super) struct Listed<'a> {
    /// Each topic has at least one partition.
    pub topics: Vec<(TopicKey, &'a [FetchPartition])>,
    /// The number of partitions.
    pub count: usize,
}

impl<'a> Listed<'a> {
    pub(super) fn new(request: &'a FetchRequest, by_id: bool) -> Self {
        let with_partitions = request.topics.iter().filter(|topic| !topic.partitions.is_empty());
        let topics: Vec<_> = with_partitions
            .map(|topic| (TopicKey::new(by_id, &topic.topic, topic.topic_id), &*topic.partitions))
            .collect();
        Self { count: topics.iter().map(|(_, partitions)| partitions.len()).sum(), topics }
    }

    /// Makes the listed partitions those of `set`. `found` has the result of the look-up of each topic. Returns whether
    /// that leaves out a partition that was not found.
    pub(super) fn fill(&self, set: &mut FetchSet, found: &[FoundTopic], isolation: IsolationLevel) -> bool {
        let reads = self.topics.iter().zip(found).flat_map(|((_, partitions), topic)| {
            partitions.iter().filter_map(move |one| ReadPosition::of(one).to_read(*topic, one.partition, isolation))
        });
        let mut count = 0;
        set.replace(reads.inspect(|_| count += 1));
        count < self.count
    }

    /// Returns the full response. `fetched` has the results of the partitions that were found, in the listed order.
    pub(super) fn respond(
        &self,
        found: &[FoundTopic],
        fetched: impl Iterator<Item = FetchedPartition>,
    ) -> Vec<ResponsePartition<'_>> {
        let mut fetched = fetched.peekable();
        let mut response = Vec::with_capacity(self.count);
        for ((topic, partitions), id) in self.topics.iter().zip(found) {
            for index in partitions.iter().map(|partition| partition.partition) {
                let result = match id.and_then(|id| topics::partition(id, index)) {
                    Err(error) => Some(FetchResult::NotFound(error)),
                    // A partition that is listed twice has one result.
                    Ok(tp) => fetched.next_if(|next| next.partition == tp).map(FetchResult::from),
                };
                if let Some(result) = result {
                    response.push(ResponsePartition { topic, index, result });
                }
            }
        }
        response
    }
}

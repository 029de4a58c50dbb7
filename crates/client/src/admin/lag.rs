//! The lag of consumer groups, which their coordinators compute.

use std::collections::BTreeMap;

use highwater_proto::{PartitionKey as _, v1};
use highwater_types::{Offset, PartitionId, TimestampMs, TopicName};
use v1::coordinator_client::CoordinatorClient;

use crate::AdminError;
use crate::admin::Admin;
use crate::call::{call_all_brokers, coordinator_client};
use crate::consumer::CommittedOffset;
use crate::consumer::group::offsets;

/// The lag of a group in one partition: how far it is behind the end.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionLag {
    /// The topic.
    pub topic: TopicName,
    /// The partition.
    pub partition: PartitionId,
    /// The group's committed offset, if any.
    pub committed: Option<CommittedOffset>,
    /// The offset at which the group goes on reading. Without a committed offset, this is the first record in the log.
    /// `None` if the partition's leader did not respond.
    pub next: Option<Offset>,
    /// The high watermark, below which records are committed. `None` if the partition's leader did not respond.
    pub end: Option<Offset>,
    /// The number of offsets from `next` to `end`, never negative (T42). Control records and compacted records count
    /// too. `None` if the partition's leader did not respond, or if `next` is beyond `end`.
    pub lag: Option<u64>,
    /// The id of the member that has the partition, if any.
    pub member: Option<String>,
    /// True if the member has committed nothing for much longer than usual, and for at least
    /// `broker.progress_time_max_ms`, although a record has been waiting for that long. Only [`Admin::group_lag`]
    /// determines this.
    pub is_stalled: bool,
}

impl Admin {
    /// Returns a group's lag in each partition that it reads. Fails with
    /// [`ErrorCode::GroupIdNotFound`](crate::ErrorCode::GroupIdNotFound) if there is no such group.
    pub async fn group_lag(&self, group: &str) -> Result<Vec<PartitionLag>, AdminError> {
        let what = format!("look up the lag of group {group:?}");
        let request = v1::DescribeGroupLagRequest { group_id: group.to_owned() };
        let send = |mut client: CoordinatorClient<_>| {
            let request = request.clone();
            async move { client.describe_group_lag(request).await }
        };
        let found = self.coordinator_of(group).call_read_only(&what, self.deadline(), send).await?;
        Ok(found.groups.into_iter().flat_map(|group| self.lags_from_wire(group.partitions)).collect())
    }

    /// Returns the lag of every group, by group id. A group whose coordinator is busy is left out.
    pub async fn group_lags(&self) -> Result<BTreeMap<String, Vec<PartitionLag>>, AdminError> {
        let request = v1::DescribeGroupLagRequest::default();
        let send = |channel| {
            let request = request.clone();
            async move { coordinator_client(channel).describe_group_lag(request).await }
        };
        let responses = call_all_brokers(&self.client, "look up the lag of all groups", send).await?;
        let all = responses.into_iter().flat_map(|(_, response)| response.groups);
        Ok(all.map(|group| (group.group_id, self.lags_from_wire(group.partitions))).collect())
    }

    /// Converts lags from their wire format, sorted by topic and partition. Leaves out deleted topics.
    fn lags_from_wire(&self, partitions: Vec<v1::PartitionLag>) -> Vec<PartitionLag> {
        let image = self.client.image();
        let names: BTreeMap<_, _> = image.topics().map(|topic| (topic.id, &topic.name)).collect();
        let offset = |at: i64| Some(at).filter(|at| *at >= 0).map(Offset::new);
        let one = |lag: v1::PartitionLag| {
            let found = lag.committed?;
            let id = found.topic_partition().ok()?;
            let topic = TopicName::clone(names.get(&id.topic)?);
            let partition = id.partition;
            let committed = offset(found.offset).map(|_| CommittedOffset {
                topic: topic.clone(),
                partition,
                position: offsets::position(&found),
                committed_at: TimestampMs::new(found.committed_at_ms),
                metadata: found.metadata,
            });
            Some(PartitionLag {
                topic,
                partition,
                committed,
                next: offset(lag.next_offset),
                end: offset(lag.end_offset),
                lag: lag.lag,
                member: Some(lag.member_id).filter(|member| !member.is_empty()),
                is_stalled: lag.is_stalled,
            })
        };
        let mut all: Vec<_> = partitions.into_iter().filter_map(one).collect();
        all.sort_by(|one, other| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));
        all
    }
}

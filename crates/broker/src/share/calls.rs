//! The calls between the leaders of partitions and the coordinators of share groups: both their ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use highwater_coordination::group::OpenSharePartition;
use highwater_coordination::partition_for_id;
use highwater_coordination::share::{Save, StoredWindow, WindowChange};
use highwater_diagnostics::JsonReport;
use highwater_metadata::ClusterImage;
use highwater_proto::internal::share_partitions_client::SharePartitionsClient;
use highwater_proto::{internal as wire, request_error, topic_id_bytes};
use highwater_transport::Peers;
use highwater_types::{
    ErrorCode, GROUPS_TOPIC, LeaderEpoch, Offset, PartitionId, RequestError, TopicId, TopicPartition,
};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::ShareRequests;
use super::led::LedSharePartition;
use crate::access::Caller;
use crate::coordinator::Coordinators;
use crate::produce::{Acks, ProduceRequest, ProduceTo};
use crate::requests::names;
use crate::share_rpc::{SharePartitionId, client, id_to_wire};

/// The time after which a call is sent again, although its receiver still leads.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The most calls in flight to one broker. Its HTTP/2 connection takes no more, and a call that has begun takes more
/// memory than its share-partition.
const CALLS_MAX: usize = 256;

fn topic_from_wire(topic_id: &[u8]) -> Result<TopicId, RequestError> {
    TopicId::from_slice(topic_id).ok_or_else(|| RequestError::invalid("a topic id is 16 bytes long"))
}

fn partition_from_wire(topic_id: &[u8], partition: u32) -> Result<TopicPartition, RequestError> {
    Ok(TopicPartition::new(topic_from_wire(topic_id)?, PartitionId::new(partition)))
}

fn id_from_wire(id: Option<wire::SharePartitionId>) -> Result<SharePartitionId, RequestError> {
    let id = id.unwrap_or_default();
    Ok((names::any_group_id(&id.group_id)?, partition_from_wire(&id.topic_id, id.partition)?))
}

/// Asks all coordinators of groups for the lowest offsets in `topics` that queues have not finished. Fails unless each
/// of them responds.
pub(super) async fn find_queue_starts(
    peers: Peers,
    image: Arc<ClusterImage>,
    topics: BTreeSet<TopicId>,
) -> Result<BTreeMap<TopicPartition, Offset>, String> {
    let mut by_leader: BTreeMap<_, Vec<u32>> = BTreeMap::new();
    for (tp, state) in image.topic_by_name(GROUPS_TOPIC).into_iter().flat_map(|topic| topic.iter()) {
        let leader = state.leader().and_then(|leader| image.broker(leader));
        let leader = leader.ok_or_else(|| format!("partition {} of {GROUPS_TOPIC} has no leader", tp.partition))?;
        by_leader.entry((leader.id, &leader.internal_endpoint)).or_default().push(tp.partition.get());
    }
    let mut calls = Vec::new();
    for ((broker, endpoint), coordinator_partitions) in by_leader {
        let topic_ids = topics.iter().copied().map(topic_id_bytes).collect();
        let request = wire::FindQueueStartsRequest { coordinator_partitions, topic_ids };
        let mut client = client(&peers, endpoint);
        calls.push(async move {
            match timeout(CALL_TIMEOUT, client.find_queue_starts(request)).await {
                Ok(Ok(response)) => Ok(response.into_inner().starts),
                // A broker of the previous release deletes expired records without regard to queues anyway.
                Ok(Err(status)) if status.code() == Code::Unimplemented => Ok(Vec::new()),
                Ok(Err(status)) => Err(format!("broker {broker}: {}", request_error(&status).message)),
                Err(_) => Err(format!("broker {broker} did not respond within {CALL_TIMEOUT:?}")),
            }
        });
    }
    let mut starts = BTreeMap::new();
    for start in try_join_all(calls).await?.into_iter().flatten() {
        let tp = partition_from_wire(&start.topic_id, start.partition).map_err(|error| error.message)?;
        let lowest = starts.entry(tp).or_insert(Offset::MAX);
        *lowest = Offset::new(start.offset).min(*lowest);
    }
    Ok(starts)
}

impl LedSharePartition {
    /// Sends one call to the leader of `target`. Gives up as soon as the metadata has another leader, so that a leader
    /// that hangs delays the caller no longer than its failover.
    async fn call_leader<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        target: TopicPartition,
        call: impl FnOnce(SharePartitionsClient<Channel>) -> F,
    ) -> Result<T, RequestError> {
        let leader_in = |image: &ClusterImage| image.partition(target).and_then(|state| state.leader());
        let mut images = self.shares.link.subscribe();
        let image = Arc::clone(&images.borrow_and_update());
        let leader = leader_in(&image).and_then(|leader| image.broker(leader));
        let leader =
            leader.ok_or_else(|| RequestError::new(ErrorCode::LeaderNotAvailable, "the partition has no leader"))?;
        let new_permits = || Arc::new(Semaphore::new(CALLS_MAX));
        let permits = Arc::clone(self.shares.call_permits.lock().entry(leader.id).or_insert_with(new_permits));
        let response = async {
            let _permit = permits.acquire().await;
            Box::pin(timeout(CALL_TIMEOUT, call(client(self.shares.link.peers(), &leader.internal_endpoint)))).await
        };
        let is_replaced = async { images.wait_for(|image| leader_in(image) != Some(leader.id)).await.is_ok() };
        let no_response = || RequestError::new(ErrorCode::Unavailable, format!("broker {} did not respond", leader.id));
        tokio::select! {
            biased;
            response = response => {
                response.map_err(|_| no_response())?.map(Response::into_inner).map_err(|status| request_error(&status))
            }
            true = is_replaced => Err(no_response()),
        }
    }

    /// Returns the partition of `__consumer_offsets` that has the group.
    fn coordinator_partition(&self) -> Result<TopicPartition, RequestError> {
        let image = self.shares.link.image();
        let unknown =
            || RequestError::new(ErrorCode::GroupIdNotFound, format!("the group {:?} does not exist", self.group));
        let topic = image.topic_by_name(GROUPS_TOPIC).ok_or_else(unknown)?;
        let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        Ok(TopicPartition::new(topic.id, partition_for_id(self.group.as_str(), count)))
    }

    /// Returns the stored state, and whether the coordinator's memory is full.
    pub(super) async fn open_at_coordinator(
        &self,
        open: OpenSharePartition,
    ) -> Result<(StoredWindow, bool), RequestError> {
        let request = wire::OpenSharePartitionRequest {
            id: Some(id_to_wire(&self.group, open.partition)),
            leader_epoch: open.leader_epoch.get(),
            token: open.token,
            start_offset: open.start_offset.get(),
            log_start_offset: open.log_start.get(),
        };
        let call = |mut client: SharePartitionsClient<_>| async move { client.open_share_partition(request).await };
        let response = self.call_leader(self.coordinator_partition()?, call).await?;
        let window =
            WindowChange::decode(&response.window).map_err(|why| RequestError::new(ErrorCode::Internal, why))?;
        Ok((window.into(), response.is_full))
    }

    /// Returns whether the coordinator's memory is full.
    pub(super) async fn save_at_coordinator(
        &self,
        token: u64,
        sequence: u64,
        change: Option<Bytes>,
    ) -> Result<bool, RequestError> {
        let id = Some(id_to_wire(&self.group, self.partition.tp()));
        let request = wire::SaveSharePartitionRequest { id, token, sequence, change };
        let call = |mut client: SharePartitionsClient<_>| async move { client.save_share_partition(request).await };
        Ok(self.call_leader(self.coordinator_partition()?, call).await?.is_full)
    }

    pub(super) async fn members_at_coordinator(&self) -> Result<Vec<String>, RequestError> {
        let request = id_to_wire(&self.group, self.partition.tp());
        let call = |mut client: SharePartitionsClient<_>| async move { client.list_members(request).await };
        Ok(self.call_leader(self.coordinator_partition()?, call).await?.member_ids)
    }

    pub(super) async fn append_dead_letters(&self, target: TopicPartition, records: Bytes) -> Result<(), RequestError> {
        let topic_id = topic_id_bytes(target.topic);
        let partition = target.partition.get();
        let request = wire::AppendDeadLettersRequest { topic_id, partition, records };
        let call = |mut client: SharePartitionsClient<_>| async move { client.append_dead_letters(request).await };
        self.call_leader(target, call).await.map(|_| ())
    }
}

/// Responds to the calls of other brokers. Only nodes may reach this.
#[derive(Clone)]
pub struct NodeCalls {
    pub(crate) shares: Arc<ShareRequests>,
    pub(crate) coordinators: Arc<Coordinators>,
}

impl NodeCalls {
    pub async fn open(
        &self,
        request: wire::OpenSharePartitionRequest,
    ) -> Result<wire::OpenSharePartitionResponse, RequestError> {
        let (group, partition) = id_from_wire(request.id)?;
        let open = OpenSharePartition {
            partition,
            leader_epoch: LeaderEpoch::new(request.leader_epoch),
            is_epoch_confirmed: false,
            token: request.token,
            start_offset: Offset::new(request.start_offset),
            log_start: Offset::new(request.log_start_offset),
        };
        let (window, is_full) = self.coordinators.open_share_partition(&group, open).await?;
        Ok(wire::OpenSharePartitionResponse { window: WindowChange::from(window).encode(), is_full })
    }

    pub async fn save(
        &self,
        request: wire::SaveSharePartitionRequest,
    ) -> Result<wire::SaveSharePartitionResponse, RequestError> {
        let (group, partition) = id_from_wire(request.id)?;
        let change = request.change.as_deref().map(WindowChange::decode).transpose().map_err(RequestError::invalid)?;
        let save = Save { sequence: request.sequence, change };
        let is_full = self.coordinators.save_share_partition(&group, partition, request.token, save).await?;
        Ok(wire::SaveSharePartitionResponse { is_full })
    }

    pub async fn list_members(&self, id: wire::SharePartitionId) -> Result<wire::ListMembersResponse, RequestError> {
        let members = self.coordinators.list_share_members(&id_from_wire(Some(id))?.0).await?;
        Ok(wire::ListMembersResponse { member_ids: members.iter().map(ToString::to_string).collect() })
    }

    pub fn describe(
        &self,
        request: wire::DescribeSharePartitionsRequest,
    ) -> Result<wire::DescribeSharePartitionsResponse, RequestError> {
        let describe = |id| {
            let (group, tp) = id_from_wire(Some(id))?;
            let loaded = self.shares.status(&group, tp);
            let positions = self.shares.partitions().find(tp).and_then(|partition| partition.leader_positions()).ok();
            Ok(wire::DescribedSharePartition {
                high_watermark: positions.map(|positions| positions.high_watermark.get()),
                log_start_offset: positions.map_or(0, |positions| positions.log_start.get()),
                expired_end_offset: self.shares.partitions().expired_end(tp).get(),
                token: loaded.as_ref().map_or(0, |(token, _)| *token),
                status: loaded.map(|(_, status)| status.to_json()).unwrap_or_default().into(),
            })
        };
        let partitions = request.ids.into_iter().map(describe).collect::<Result<_, RequestError>>()?;
        Ok(wire::DescribeSharePartitionsResponse { partitions })
    }

    pub async fn find_queue_starts(
        &self,
        request: wire::FindQueueStartsRequest,
    ) -> Result<wire::FindQueueStartsResponse, RequestError> {
        let topics: BTreeSet<_> = request.topic_ids.iter().map(|id| topic_from_wire(id)).collect::<Result<_, _>>()?;
        let shards = request.coordinator_partitions.into_iter().map(PartitionId::new);
        let found = try_join_all(shards.map(|shard| self.coordinators.queue_starts(shard, topics.clone()))).await?;
        let to_wire = |(tp, offset): (TopicPartition, Offset)| wire::QueueStart {
            topic_id: topic_id_bytes(tp.topic),
            partition: tp.partition.get(),
            offset: offset.get(),
        };
        Ok(wire::FindQueueStartsResponse { starts: found.into_iter().flatten().map(to_wire).collect() })
    }

    /// Returns once the records are committed. The caller limits the time.
    pub async fn append_dead_letters(
        &self,
        request: wire::AppendDeadLettersRequest,
    ) -> Result<wire::AppendDeadLettersResponse, RequestError> {
        let partition = partition_from_wire(&request.topic_id, request.partition)?;
        let to = ProduceTo { partition, leader_epoch: LeaderEpoch::NONE, records: request.records, may_keep: false };
        let caller = Caller::local();
        let arrived = Instant::now();
        let produce =
            ProduceRequest { token: 0, caller, arrived, acks: Acks::All, transaction: None, partitions: vec![to] };
        let (responses, mut response) = mpsc::unbounded_channel();
        let _pending = self.shares.records.produce(produce, None, &responses).await;
        let results = response.recv().await.map(|response| response.results).unwrap_or_default();
        match results.into_iter().next() {
            Some((_, Ok(_))) => Ok(wire::AppendDeadLettersResponse {}),
            Some((_, Err(error))) => Err(self.shares.partition_error(&error)),
            None => Err(RequestError::new(ErrorCode::Internal, "the append of dead letters has no result")),
        }
    }
}

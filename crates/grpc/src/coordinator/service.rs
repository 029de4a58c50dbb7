//! The Coordinator service: decodes requests, and encodes the results of [`CoordinatorRequests`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use highwater_broker::requests::{
    AddPartitions, Caller, CommitOffsets, CoordinatorRequests, EndTransaction, FetchOffsets, FoundCoordinator,
    InitTransactionalProducer, names,
};
use highwater_coordination::ProducerIdentity;
use highwater_coordination::group::{Heartbeat, HeartbeatReply, Hold, LeavingMember, SubscriptionChange};
use highwater_proto::status_from_error;
use highwater_proto::v1::coordinator_server::Coordinator;
use highwater_proto::v1::*;
use highwater_record::TransactionResult;
use highwater_types::{MemberEpoch, RequestError, TopicPartition};
use tonic::{Request, Response, Status};

use super::wire;
use crate::caller::caller_of;

/// The Coordinator service. The [module](self) describes it.
pub struct CoordinatorService {
    requests: Arc<CoordinatorRequests>,
}

type RpcResult<T> = Result<Response<T>, Status>;

/// Encodes the result of a request.
fn respond<T>(result: Result<T, RequestError>) -> RpcResult<T> {
    result.map(Response::new).map_err(status_from_error)
}

/// Returns `None` for an empty text, which stands for a missing one.
fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// Decodes the fields that a commit has inside and outside of a transaction.
fn decode_commit(
    group: &str,
    (member, member_epoch): (&str, i32),
    instance: &str,
    offsets: Vec<OffsetToCommit>,
) -> Result<CommitOffsets, RequestError> {
    // 0 is protobuf's value for a field that is not set. No member commits in that epoch.
    let member_epoch = if member.is_empty() && member_epoch == 0 { -1 } else { member_epoch };
    Ok(CommitOffsets {
        group: names::group_id(group)?,
        member: names::committing_member(member, member_epoch)?,
        instance: names::instance_id(instance)?,
        offsets: offsets.into_iter().map(wire::offset_to_commit).collect::<Result<_, _>>()?,
    })
}

/// Decodes the heartbeat of a consumer group or a share group.
pub(crate) fn decode_heartbeat(caller: &Caller, request: GroupHeartbeatRequest) -> Result<Heartbeat, RequestError> {
    let owned = request.owned.map(|owned| wire::partitions(&owned.partitions)).transpose()?;
    let subscription = |subscription: GroupSubscription| SubscriptionChange {
        topics: Some(subscription.topics.into_iter().collect()),
        pattern: Some(subscription.topic_pattern),
    };
    let timeout = Some(request.rebalance_timeout_ms).filter(|ms| *ms > 0);
    Ok(Heartbeat {
        group: names::group_id(&request.group_id)?,
        member: names::member_id(&request.member_id)?,
        epoch: MemberEpoch::new(request.member_epoch),
        number: request.number,
        instance: names::instance_id(&request.instance_id)?,
        rack: non_empty(request.rack_id),
        rebalance_timeout: timeout.map(|ms| Duration::from_millis(ms.into())),
        subscription: request.subscription.map(subscription).unwrap_or_default(),
        assignor: non_empty(request.assignor),
        owned: owned.map(|owned| owned.into_iter().collect()),
        client_id: request.client_id,
        client_host: caller.address.map(|address| address.to_canonical().to_string()).unwrap_or_default(),
        viewer: None,
        hold: Hold::Never,
    })
}

pub(crate) fn encode_heartbeat(response: HeartbeatReply) -> GroupHeartbeatResponse {
    GroupHeartbeatResponse {
        member_id: response.member.to_string(),
        member_epoch: response.epoch.get(),
        heartbeat_interval_ms: u32::try_from(response.heartbeat_interval.as_millis()).unwrap_or(u32::MAX),
        session_timeout_ms: u32::try_from(response.session_timeout.as_millis()).unwrap_or(u32::MAX),
        assignment: response.assignment.as_ref().map(wire::assignment),
    }
}

impl CoordinatorService {
    pub(crate) fn new(requests: Arc<CoordinatorRequests>) -> Self {
        Self { requests }
    }

    async fn find(&self, request: Request<FindCoordinatorRequest>) -> Result<FoundCoordinator, RequestError> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        match request.kind() {
            CoordinatorKind::Transaction => self.requests.find_transaction_coordinator(&caller, &request.key).await,
            CoordinatorKind::Group => self.requests.find_group_coordinator(&caller, &request.key).await,
            CoordinatorKind::Unspecified => {
                Err(RequestError::invalid("the kind of coordinator is not stated: group or transaction"))
            }
        }
    }

    async fn init_producer(&self, request: Request<InitProducerIdRequest>) -> Result<ProducerIdentity, RequestError> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        if request.transactional_id.is_empty() {
            return self.requests.init_idempotent_producer(&caller).await;
        }
        let init = InitTransactionalProducer {
            transactional_id: names::transactional_id(&request.transactional_id)?,
            timeout_ms: request.transaction_timeout_ms,
            current: match request.producer_id {
                -1 => None,
                id => Some(names::producer(id, request.producer_epoch)?),
            },
        };
        self.requests.init_transactional_producer(&caller, init).await
    }

    async fn add_partitions(&self, request: Request<AddPartitionsToTransactionRequest>) -> Result<(), RequestError> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let group = non_empty(request.group_id).map(|group| names::group_id(&group)).transpose()?;
        let add = AddPartitions {
            transactional_id: names::transactional_id(&request.transactional_id)?,
            producer: names::producer(request.producer_id, request.producer_epoch)?,
            partitions: wire::partitions(&request.partitions)?,
            group,
            verify_only: request.verify_only,
            connection: None,
        };
        self.requests.add_partitions_to_transaction(&caller, add).await
    }

    async fn heartbeat(&self, request: Request<GroupHeartbeatRequest>) -> Result<GroupHeartbeatResponse, RequestError> {
        let caller = caller_of(&request);
        let heartbeat = decode_heartbeat(&caller, request.into_inner())?;
        self.requests.group_heartbeat(&caller, heartbeat).await.map(encode_heartbeat)
    }

    async fn commit(&self, request: Request<CommitOffsetsRequest>) -> Result<CommitOffsetsResponse, RequestError> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let member = (&*request.member_id, request.member_epoch);
        let commit = decode_commit(&request.group_id, member, &request.instance_id, request.offsets)?;
        let results = self.requests.commit_offsets(&caller, commit).await?;
        Ok(CommitOffsetsResponse { partitions: wire::commit_results(results) })
    }

    async fn commit_in_transaction(
        &self,
        request: Request<CommitOffsetsInTransactionRequest>,
    ) -> Result<CommitOffsetsInTransactionResponse, RequestError> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let member = (&*request.member_id, request.member_epoch);
        let commit = decode_commit(&request.group_id, member, &request.instance_id, request.offsets)?;
        let transactional_id = names::transactional_id(&request.transactional_id)?;
        let producer = names::producer(request.producer_id, request.producer_epoch)?;
        let joins = !request.verify_only;
        let commit =
            self.requests.commit_offsets_in_transaction(&caller, commit, transactional_id, producer, joins, None);
        Ok(CommitOffsetsInTransactionResponse { partitions: wire::commit_results(commit.await?) })
    }

    async fn fetch(&self, request: Request<FetchOffsetsRequest>) -> Result<FetchOffsetsResponse, RequestError> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let (mut partitions, mut seen) = (wire::partitions(&request.partitions)?, BTreeSet::new());
        partitions.retain(|partition| seen.insert(*partition));
        let fetch = FetchOffsets {
            group: names::any_group_id(&request.group_id)?,
            partitions: (!request.partitions.is_empty()).then_some(partitions),
            require_stable: request.require_stable,
            member: names::reading_member(&request.member_id, request.member_epoch)?,
        };
        let fetched = self.requests.fetch_offsets(&caller, fetch).await?;
        let added_later = fetched.added_later;
        let offset = |(tp, found): (TopicPartition, Result<_, RequestError>)| {
            let error = found.as_ref().err().cloned().map(Error::from);
            let committed = wire::committed_offset(tp, found.unwrap_or_default());
            CommittedOffset { error, added_later: added_later.contains(&tp), ..committed }
        };
        Ok(FetchOffsetsResponse { offsets: fetched.offsets.into_iter().map(offset).collect() })
    }

    async fn delete(&self, request: Request<DeleteOffsetsRequest>) -> Result<DeleteOffsetsResponse, RequestError> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let partitions = wire::partitions(&request.partitions)?;
        self.requests.delete_offsets(&caller, names::group_id(&request.group_id)?, partitions.clone()).await?;
        let deleted = wire::commit_results(partitions.into_iter().map(|tp| (tp, Ok(()))).collect());
        Ok(DeleteOffsetsResponse { partitions: deleted })
    }

    async fn describe(&self, request: Request<DescribeGroupRequest>) -> Result<DescribeGroupResponse, RequestError> {
        let group = names::any_group_id(&request.get_ref().group_id)?;
        let described = self.requests.describe_group(&caller_of(&request), &group).await?;
        Ok(DescribeGroupResponse {
            group: Some(wire::listed_group(&described.listed)),
            epoch: described.epoch,
            assignment_epoch: described.epoch,
            assignor: described.assignor,
            members: described.members.into_iter().map(wire::member).collect(),
            coordinator: self.requests.broker().get(),
        })
    }

    async fn lag(&self, request: Request<DescribeGroupLagRequest>) -> Result<DescribeGroupLagResponse, RequestError> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let group = non_empty(request.group_id).map(|group| names::group_id(&group)).transpose()?;
        Ok(DescribeGroupLagResponse {
            groups: self.requests.group_lag(&caller, group.as_ref(), wire::group_lag).await?,
        })
    }
}

#[tonic::async_trait]
impl Coordinator for CoordinatorService {
    async fn find_coordinator(&self, request: Request<FindCoordinatorRequest>) -> RpcResult<FindCoordinatorResponse> {
        respond(self.find(request).await.map(|found| FindCoordinatorResponse {
            broker_id: found.broker.get(),
            endpoint: Some(Endpoint::from(&found.endpoint)),
        }))
    }

    async fn init_producer_id(&self, request: Request<InitProducerIdRequest>) -> RpcResult<InitProducerIdResponse> {
        respond(self.init_producer(request).await.map(|producer| InitProducerIdResponse {
            producer_id: producer.id.get(),
            producer_epoch: producer.epoch.get().into(),
        }))
    }

    async fn add_partitions_to_transaction(
        &self,
        request: Request<AddPartitionsToTransactionRequest>,
    ) -> RpcResult<AddPartitionsToTransactionResponse> {
        respond(self.add_partitions(request).await.map(|()| AddPartitionsToTransactionResponse {}))
    }

    async fn end_transaction(&self, request: Request<EndTransactionRequest>) -> RpcResult<EndTransactionResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let end = || {
            Ok(EndTransaction {
                transactional_id: names::transactional_id(&request.transactional_id)?,
                producer: names::producer(request.producer_id, request.producer_epoch)?,
                result: if request.commit { TransactionResult::Commit } else { TransactionResult::Abort },
                keeps_epoch: false,
                connection: None,
            })
        };
        let next =
            self.requests.end_transaction(&caller, end().map_err(|error: RequestError| status_from_error(error))?);
        respond(
            next.await.map(|next| EndTransactionResponse {
                producer_id: next.id.get(),
                producer_epoch: next.epoch.get().into(),
            }),
        )
    }

    async fn list_transactions(
        &self,
        request: Request<ListTransactionsRequest>,
    ) -> RpcResult<ListTransactionsResponse> {
        let listed = self.requests.list_transactions(&caller_of(&request)).await;
        respond(listed.map(|listed| ListTransactionsResponse {
            transactions: listed.transactions.into_iter().map(wire::transaction).collect(),
            listed_partitions: listed.partitions.iter().map(|partition| partition.get()).collect(),
            partition_count: listed.partition_count,
        }))
    }

    async fn describe_transaction(
        &self,
        request: Request<DescribeTransactionRequest>,
    ) -> RpcResult<DescribeTransactionResponse> {
        let id = names::transactional_id(&request.get_ref().transactional_id).map_err(status_from_error)?;
        let described = self.requests.describe_transaction(&caller_of(&request), id).await;
        respond(described.map(|transaction| DescribeTransactionResponse {
            transaction: Some(wire::transaction(transaction)),
            coordinator: self.requests.broker().get(),
        }))
    }

    async fn group_heartbeat(&self, request: Request<GroupHeartbeatRequest>) -> RpcResult<GroupHeartbeatResponse> {
        respond(self.heartbeat(request).await)
    }

    async fn commit_offsets(&self, request: Request<CommitOffsetsRequest>) -> RpcResult<CommitOffsetsResponse> {
        respond(self.commit(request).await)
    }

    async fn commit_offsets_in_transaction(
        &self,
        request: Request<CommitOffsetsInTransactionRequest>,
    ) -> RpcResult<CommitOffsetsInTransactionResponse> {
        respond(self.commit_in_transaction(request).await)
    }

    async fn fetch_offsets(&self, request: Request<FetchOffsetsRequest>) -> RpcResult<FetchOffsetsResponse> {
        respond(self.fetch(request).await)
    }

    async fn delete_offsets(&self, request: Request<DeleteOffsetsRequest>) -> RpcResult<DeleteOffsetsResponse> {
        respond(self.delete(request).await)
    }

    async fn list_groups(&self, request: Request<ListGroupsRequest>) -> RpcResult<ListGroupsResponse> {
        let listed = self.requests.list_groups(&caller_of(&request)).await;
        respond(listed.map(|groups| ListGroupsResponse { groups: groups.iter().map(wire::listed_group).collect() }))
    }

    async fn describe_group(&self, request: Request<DescribeGroupRequest>) -> RpcResult<DescribeGroupResponse> {
        respond(self.describe(request).await)
    }

    async fn describe_group_lag(
        &self,
        request: Request<DescribeGroupLagRequest>,
    ) -> RpcResult<DescribeGroupLagResponse> {
        respond(self.lag(request).await)
    }

    async fn delete_group(&self, request: Request<DeleteGroupRequest>) -> RpcResult<DeleteGroupResponse> {
        let group = names::any_group_id(&request.get_ref().group_id).map_err(status_from_error)?;
        respond(self.requests.delete_group(&caller_of(&request), &group).await.map(|()| DeleteGroupResponse {}))
    }

    async fn remove_group_member(
        &self,
        request: Request<RemoveGroupMemberRequest>,
    ) -> RpcResult<RemoveGroupMemberResponse> {
        let RemoveGroupMemberRequest { group_id, instance_id, member_id } = request.get_ref();
        let group = names::group_id(group_id).map_err(status_from_error)?;
        let member = LeavingMember {
            member: names::optional_member_id(member_id).map_err(status_from_error)?,
            instance: names::instance_id(instance_id).map_err(status_from_error)?,
        };
        let removed = self.requests.remove_group_member(&caller_of(&request), group, member).await;
        respond(removed.map(|()| RemoveGroupMemberResponse {}))
    }

    async fn describe_producers(
        &self,
        request: Request<DescribeProducersRequest>,
    ) -> RpcResult<DescribeProducersResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let tp = wire::partition(&request.topic_id, request.partition).map_err(status_from_error)?;
        let producers = self.requests.describe_producers(&caller, tp, false);
        respond(producers.map(|producers| DescribeProducersResponse {
            producers: producers.into_iter().map(wire::described_producer).collect(),
        }))
    }

    async fn abort_hanging_transaction(
        &self,
        request: Request<AbortHangingTransactionRequest>,
    ) -> RpcResult<AbortHangingTransactionResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let tp = wire::partition(&request.topic_id, request.partition).map_err(status_from_error)?;
        let producer = names::producer(request.producer_id, request.producer_epoch).map_err(status_from_error)?;
        let aborted = self.requests.abort_hanging_transaction(&caller, tp, producer, request.coordinator_epoch);
        respond(aborted.await.map(|()| AbortHangingTransactionResponse {}))
    }
}

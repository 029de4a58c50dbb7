//! The Coordinator service of a fake broker.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use highwater_proto::{status_from_error, v1};
use highwater_types::ErrorCode;
use tonic::{Request, Response, Status};
use v1::coordinator_server::Coordinator;

use super::group::FakeGroup;
use super::services::Broker;

/// What a fake broker does with the next call of a method.
#[derive(Debug, Clone)]
pub enum OnCall {
    Serve,
    Reject(v1::Error),
    /// Carries the call out, and responds with this error as if the response were lost.
    ServeThenFail(v1::Error),
}

/// The state of all fake coordinators.
#[derive(Default)]
pub struct Coordination {
    /// What to do with the next calls, by method. After these, all calls succeed.
    pub script: BTreeMap<&'static str, VecDeque<OnCall>>,
    /// How long the coordinator takes to commit offsets, and to look them up.
    pub offsets_latency: Duration,
    /// Each call: the method, and the broker that got it.
    pub calls: Vec<(&'static str, u32)>,
    pub producer_ids: i64,
    pub groups: BTreeMap<String, FakeGroup>,
    pub transactions: BTreeMap<String, FakeTransactions>,
    /// The transactions that coordinators list.
    pub listed: Vec<v1::TransactionInfo>,
    /// The number of partitions of transactions that no broker lists.
    pub leaderless_partitions: u32,
    /// The producers that a partition's leader knows, by partition.
    pub producers: BTreeMap<u32, Vec<v1::ProducerInfo>>,
    pub repaired: Vec<v1::AbortHangingTransactionRequest>,
    /// The broker that coordinates everything. 0 stands for broker 1.
    pub coordinator: u32,
    /// True if the coordinator can't be reached.
    pub is_unreachable: bool,
}

/// The state of a transactional id.
#[derive(Default)]
pub struct FakeTransactions {
    pub producer_id: i64,
    pub epoch: i32,
    /// The epoch of each ended transaction, and whether it was committed.
    pub ended: Vec<(i32, bool)>,
    /// The offsets in the open transaction, with their groups.
    pub offsets: Vec<(String, v1::OffsetToCommit)>,
}

impl FakeTransactions {
    fn check(&self, producer_id: i64, epoch: i32) -> Result<(), v1::Error> {
        let current = (self.producer_id, self.epoch) == (producer_id, epoch);
        if current { Ok(()) } else { Err(super::error(ErrorCode::ProducerFenced)) }
    }
}

impl Coordination {
    fn init(&mut self, request: &v1::InitProducerIdRequest) -> v1::InitProducerIdResponse {
        if request.transactional_id.is_empty() {
            self.producer_ids += 1;
            return v1::InitProducerIdResponse { producer_id: self.producer_ids, producer_epoch: 0 };
        }
        let known = self.transactions.get_mut(&request.transactional_id);
        let (producer_id, epoch) = match known {
            Some(known) => {
                known.epoch += 1;
                known.offsets.clear();
                (known.producer_id, known.epoch)
            }
            None => {
                self.producer_ids += 1;
                let new = FakeTransactions { producer_id: self.producer_ids, ..Default::default() };
                self.transactions.insert(request.transactional_id.clone(), new);
                (self.producer_ids, 0)
            }
        };
        v1::InitProducerIdResponse { producer_id, producer_epoch: epoch }
    }

    fn end(&mut self, request: &v1::EndTransactionRequest) -> Result<v1::EndTransactionResponse, v1::Error> {
        let transactions = self.transactions.get_mut(&request.transactional_id);
        let transactions = transactions.ok_or_else(|| super::error(ErrorCode::InvalidProducerIdMapping))?;
        // A request that is repeated gets the same response.
        if transactions.ended.last() != Some(&(request.producer_epoch, request.commit)) {
            transactions.check(request.producer_id, request.producer_epoch)?;
            transactions.ended.push((request.producer_epoch, request.commit));
            transactions.epoch += 1;
            for (group, offset) in transactions.offsets.drain(..).filter(|_| request.commit) {
                let key = (offset.topic_id.to_vec(), offset.partition);
                self.groups.entry(group).or_default().committed.insert(key, offset);
            }
        }
        Ok(v1::EndTransactionResponse { producer_id: transactions.producer_id, producer_epoch: transactions.epoch })
    }

    fn add_offsets(&mut self, request: v1::CommitOffsetsInTransactionRequest) -> Result<(), v1::Error> {
        let transactions = self.transactions.get_mut(&request.transactional_id);
        let transactions = transactions.ok_or_else(|| super::error(ErrorCode::InvalidProducerIdMapping))?;
        transactions.check(request.producer_id, request.producer_epoch)?;
        let group = self.groups.entry(request.group_id.clone()).or_default();
        if !request.member_id.is_empty() && !group.members.contains_key(&request.member_id) {
            return Err(super::error(ErrorCode::UnknownMemberId));
        }
        transactions.offsets.extend(request.offsets.into_iter().map(|offset| (request.group_id.clone(), offset)));
        Ok(())
    }

    pub fn count(&self, method: &str) -> usize {
        self.calls.iter().filter(|(called, _)| *called == method).count()
    }

    pub fn on(&mut self, method: &'static str, script: impl IntoIterator<Item = OnCall>) {
        self.script.entry(method).or_default().extend(script);
    }
}

impl Broker {
    /// Runs `serve`, or does what the script says for this call.
    fn run_scripted<T>(
        &self,
        method: &'static str,
        serve: impl FnOnce(&mut super::State) -> Result<T, v1::Error>,
    ) -> Result<Response<T>, Status> {
        let mut state = self.fake.lock();
        state.coordination.calls.push((method, self.id));
        let action = state.coordination.script.get_mut(method).and_then(VecDeque::pop_front).unwrap_or(OnCall::Serve);
        let lost = match action {
            OnCall::Reject(error) => return Err(status_from_error(error)),
            OnCall::Serve => None,
            OnCall::ServeThenFail(error) => Some(error),
        };
        let response = serve(&mut state).map_err(status_from_error)?;
        match lost {
            Some(error) => Err(status_from_error(error)),
            None => Ok(Response::new(response)),
        }
    }
}

impl Broker {
    async fn take_time_for_offsets(&self) {
        let latency = self.fake.lock().coordination.offsets_latency;
        tokio::time::sleep(latency).await;
    }

    /// Runs `serve` like `run_scripted`, but only at the coordinator.
    fn run_at_coordinator<T>(
        &self,
        method: &'static str,
        serve: impl FnOnce(&mut super::State) -> Result<T, v1::Error>,
    ) -> Result<Response<T>, Status> {
        self.run_scripted(method, |state| {
            if state.coordination.is_unreachable {
                Err(super::error(ErrorCode::Unavailable))
            } else if state.coordination.coordinator.max(1) == self.id {
                serve(state)
            } else {
                Err(super::error(ErrorCode::NotCoordinator))
            }
        })
    }
}

/// Removes the offsets of topics that do not exist, and returns their rejections.
fn take_unknown_topics(state: &super::State, offsets: &mut Vec<v1::OffsetToCommit>) -> Vec<v1::CommittedPartition> {
    let unknown = offsets.extract_if(.., |offset| state.topics.values().all(|topic| topic.topic_id != offset.topic_id));
    let reject = |v1::OffsetToCommit { topic_id, partition, .. }| v1::CommittedPartition {
        topic_id,
        partition,
        error: Some(super::error(ErrorCode::UnknownTopicId)),
    };
    unknown.map(reject).collect()
}

macro_rules! coordinator {
    ($($unserved:ident($request:ty) -> $response:ty;)*) => {
        #[tonic::async_trait]
        impl Coordinator for Broker {
            async fn init_producer_id(
                &self,
                request: Request<v1::InitProducerIdRequest>,
            ) -> Result<Response<v1::InitProducerIdResponse>, Status> {
                let request = request.into_inner();
                self.run_scripted("init_producer_id", |state| Ok(state.coordination.init(&request)))
            }
            async fn end_transaction(
                &self,
                request: Request<v1::EndTransactionRequest>,
            ) -> Result<Response<v1::EndTransactionResponse>, Status> {
                let request = request.into_inner();
                self.run_at_coordinator("end_transaction", |state| {
                    let before = state.coordination.transactions.get(&request.transactional_id).map(|t| t.epoch);
                    let response = state.coordination.end(&request)?;
                    if before != Some(response.producer_epoch) {
                        let producer = request.producer_id;
                        let epoch = request.producer_epoch;
                        state.logs.values_mut().for_each(|log| log.end_transaction(producer, epoch, request.commit));
                    }
                    Ok(response)
                })
            }
            async fn commit_offsets_in_transaction(
                &self,
                request: Request<v1::CommitOffsetsInTransactionRequest>,
            ) -> Result<Response<v1::CommitOffsetsInTransactionResponse>, Status> {
                let mut request = request.into_inner();
                self.run_at_coordinator("commit_offsets_in_transaction", |state| {
                    let partitions = take_unknown_topics(state, &mut request.offsets);
                    state.coordination.add_offsets(request)?;
                    Ok(v1::CommitOffsetsInTransactionResponse { partitions })
                })
            }
            async fn find_coordinator(
                &self,
                _: Request<v1::FindCoordinatorRequest>,
            ) -> Result<Response<v1::FindCoordinatorResponse>, Status> {
                self.run_scripted("find_coordinator", |state| {
                    Ok(v1::FindCoordinatorResponse { broker_id: state.coordination.coordinator.max(1), endpoint: None })
                })
            }
            async fn group_heartbeat(
                &self,
                request: Request<v1::GroupHeartbeatRequest>,
            ) -> Result<Response<v1::GroupHeartbeatResponse>, Status> {
                let request = request.into_inner();
                self.run_at_coordinator("group_heartbeat", |state| {
                    let group = state.coordination.groups.entry(request.group_id.clone()).or_default();
                    group.heartbeat(&request, &state.topics)
                })
            }
            async fn commit_offsets(
                &self,
                request: Request<v1::CommitOffsetsRequest>,
            ) -> Result<Response<v1::CommitOffsetsResponse>, Status> {
                let mut request = request.into_inner();
                self.take_time_for_offsets().await;
                self.run_at_coordinator("commit_offsets", |state| {
                    let partitions = take_unknown_topics(state, &mut request.offsets);
                    state.coordination.groups.entry(request.group_id.clone()).or_default().commit(&request)?;
                    Ok(v1::CommitOffsetsResponse { partitions })
                })
            }
            async fn fetch_offsets(
                &self,
                request: Request<v1::FetchOffsetsRequest>,
            ) -> Result<Response<v1::FetchOffsetsResponse>, Status> {
                let request = request.into_inner();
                self.take_time_for_offsets().await;
                self.run_at_coordinator("fetch_offsets", |state| {
                    Ok(state.coordination.groups.entry(request.group_id.clone()).or_default().fetch(&request))
                })
            }
            async fn list_groups(
                &self,
                _: Request<v1::ListGroupsRequest>,
            ) -> Result<Response<v1::ListGroupsResponse>, Status> {
                self.run_scripted("list_groups", |_| Ok(v1::ListGroupsResponse::default()))
            }
            async fn list_transactions(
                &self,
                _: Request<v1::ListTransactionsRequest>,
            ) -> Result<Response<v1::ListTransactionsResponse>, Status> {
                self.run_scripted("list_transactions", |state| {
                    let own = state.coordination.coordinator.max(1) == self.id;
                    let transactions = state.coordination.listed.iter().filter(|_| own).cloned().collect();
                    let partition_count = 1 + state.coordination.leaderless_partitions;
                    let listed_partitions = if own { vec![0] } else { Vec::new() };
                    Ok(v1::ListTransactionsResponse { transactions, listed_partitions, partition_count })
                })
            }
            async fn describe_transaction(
                &self,
                request: Request<v1::DescribeTransactionRequest>,
            ) -> Result<Response<v1::DescribeTransactionResponse>, Status> {
                let id = request.into_inner().transactional_id;
                self.run_at_coordinator("describe_transaction", |state| {
                    let found = state.coordination.listed.iter().find(|info| info.transactional_id == id);
                    let found = found.ok_or_else(|| super::error(ErrorCode::TransactionalIdNotFound))?;
                    Ok(v1::DescribeTransactionResponse { transaction: Some(found.clone()), coordinator: self.id })
                })
            }
            async fn describe_producers(
                &self,
                request: Request<v1::DescribeProducersRequest>,
            ) -> Result<Response<v1::DescribeProducersResponse>, Status> {
                let request = request.into_inner();
                if let Some(rejection) = self.rejection(&request.topic_id, request.partition, -1) {
                    return Err(status_from_error(rejection));
                }
                self.run_scripted("describe_producers", |state| {
                    let producers = state.coordination.producers.get(&request.partition).cloned().unwrap_or_default();
                    Ok(v1::DescribeProducersResponse { producers })
                })
            }
            async fn abort_hanging_transaction(
                &self,
                request: Request<v1::AbortHangingTransactionRequest>,
            ) -> Result<Response<v1::AbortHangingTransactionResponse>, Status> {
                let request = request.into_inner();
                self.run_scripted("abort_hanging_transaction", |state| {
                    state.coordination.repaired.push(request);
                    Ok(v1::AbortHangingTransactionResponse {})
                })
            }
            $(async fn $unserved(&self, _: Request<$request>) -> Result<Response<$response>, Status> {
                Err(Status::unimplemented("not in the fake"))
            })*
        }
    };
}

coordinator! {
    describe_group(v1::DescribeGroupRequest) -> v1::DescribeGroupResponse;
    describe_group_lag(v1::DescribeGroupLagRequest) -> v1::DescribeGroupLagResponse;
    delete_group(v1::DeleteGroupRequest) -> v1::DeleteGroupResponse;
    remove_group_member(v1::RemoveGroupMemberRequest) -> v1::RemoveGroupMemberResponse;
    delete_offsets(v1::DeleteOffsetsRequest) -> v1::DeleteOffsetsResponse;
    add_partitions_to_transaction(v1::AddPartitionsToTransactionRequest) -> v1::AddPartitionsToTransactionResponse;
}

//! The Admin service: decodes requests, and encodes the results of [`AdminRequests`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_broker::quotas::QuotaMeter;
use highwater_broker::requests::{
    AdminRequests, AlterTopic, Caller, CreateTopic, InsightRequests, PartitionQuota, TopicToDelete,
    topic_config_entries,
};
use highwater_metadata::Election;
use highwater_proto::v1::admin_server::Admin;
use highwater_proto::v1::*;
use highwater_proto::{PartitionKey, status_from_error, topic_id_bytes};
use highwater_replica::Clock;
use highwater_types::{
    BrokerId, ControllerId, ErrorCode, HostPort, KafkaConfigError, Offset, PartitionId, RequestError,
    kafka_topic_config, topic_configs_from_kafka,
};
use tonic::{Request, Response, Status};

use super::wire;
use crate::admin::access_wire;
use crate::admin::reassignment_wire;
use crate::caller::caller_of;
use crate::metadata::topic_info;

/// The Admin service. The module describes it.
#[derive(Clone)]
pub struct AdminService {
    pub(crate) requests: Arc<AdminRequests>,
    pub(crate) insight: Arc<InsightRequests>,
    quotas: Arc<QuotaMeter>,
    clock: Clock,
}

impl AdminService {
    pub fn new(
        requests: Arc<AdminRequests>,
        insight: Arc<InsightRequests>,
        quotas: Arc<QuotaMeter>,
        clock: Clock,
    ) -> Self {
        Self { requests, insight, quotas, clock }
    }

    fn quota(&self, caller: &Caller) -> PartitionQuota<'_> {
        PartitionQuota::new(&self.requests, &self.clock, self.quotas.client(caller, ""), true)
    }
}

type RpcResult<T> = Result<Response<T>, Status>;

/// Encodes the result of a request.
fn respond<T, M>(result: Result<T, RequestError>, encode: impl FnOnce(T) -> M) -> RpcResult<M> {
    result.map(|value| Response::new(encode(value))).map_err(status_from_error)
}

/// Checks topic configs, and returns them as a topic stores them. Both protocols accept the same names and values.
fn topic_configs<'a>(
    set: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> Result<BTreeMap<String, String>, Status> {
    topic_configs_from_kafka(set.into_iter().map(|(key, value)| (&**key, &**value))).map_err(invalid_config)
}

/// Returns the keys under which a topic stores these configs.
fn stored_keys(keys: &[String]) -> Result<BTreeSet<String>, Status> {
    keys.iter().map(|key| Ok(kafka_topic_config(key).map_err(invalid_config)?.stored_key.to_owned())).collect()
}

fn invalid_config(error: KafkaConfigError) -> Status {
    status_from_error(RequestError::new(ErrorCode::InvalidConfig, error.to_string()))
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn create_topic(&self, request: Request<CreateTopicRequest>) -> RpcResult<CreateTopicResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let topic = CreateTopic {
            name: request.name,
            partitions: request.partitions,
            replication_factor: request.replication_factor,
            configs: topic_configs(&request.configs)?,
            assignments: request.assignments.into_iter().map(wire::replicas).collect(),
            validate_only: request.validate_only,
        };
        let created = self.quota(&caller).create_topic(&caller, topic).await;
        respond(created, |topic| CreateTopicResponse {
            topic: Some(topic_info(&topic, self.requests.access(), &caller)),
        })
    }

    async fn delete_topic(&self, request: Request<DeleteTopicRequest>) -> RpcResult<DeleteTopicResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let topic = if request.topic_id.is_empty() {
            TopicToDelete::Name(request.name)
        } else {
            TopicToDelete::Id(wire::topic_id(&request.topic_id).map_err(status_from_error)?, request.name)
        };
        let deleted = self.quota(&caller).delete_topic(&caller, topic).await;
        respond(deleted, |topic| DeleteTopicResponse { topic_id: topic_id_bytes(topic) })
    }

    async fn alter_topic(&self, request: Request<AlterTopicRequest>) -> RpcResult<AlterTopicResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let change = AlterTopic {
            name: request.name,
            set_configs: topic_configs(&request.set_configs)?,
            unset_configs: stored_keys(&request.unset_configs)?,
            partitions: request.partitions,
            new_partitions: request.new_partitions.into_iter().map(wire::replicas).collect(),
            validate_only: request.validate_only,
            ..AlterTopic::default()
        };
        let altered = self.quota(&caller).alter_topic(&caller, change).await;
        respond(altered, |topic| AlterTopicResponse {
            topic: Some(topic_info(&topic, self.requests.access(), &caller)),
        })
    }

    async fn delete_records(&self, request: Request<DeleteRecordsRequest>) -> RpcResult<DeleteRecordsResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let tp = request.topic_partition().map_err(|error| status_from_error(RequestError::from(error)))?;
        let before = match request.before_offset {
            -1 => None,
            offset if offset >= 0 => Some(Offset::new(offset)),
            other => {
                let message =
                    format!("records can be deleted before an offset of 0 or more, or -1 for all, not {other}");
                return Err(status_from_error(RequestError::invalid(message)));
            }
        };
        let deleted = self.requests.delete_records(&caller, tp, before).await;
        respond(deleted, |start| DeleteRecordsResponse { log_start_offset: start.get() })
    }

    async fn describe_topic_configs(
        &self,
        request: Request<DescribeTopicConfigsRequest>,
    ) -> RpcResult<DescribeTopicConfigsResponse> {
        let topic = self.requests.topic(&caller_of(&request), &request.get_ref().name).await;
        respond(topic, |topic| {
            let configs = topic_config_entries(&topic).into_iter().map(Into::into);
            DescribeTopicConfigsResponse { configs: configs.collect() }
        })
    }

    async fn describe_partitions(
        &self,
        request: Request<DescribePartitionsRequest>,
    ) -> RpcResult<DescribePartitionsResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let topic = wire::topic_id(&request.topic_id).map_err(status_from_error)?;
        let partitions = request.partitions.into_iter().map(PartitionId::new).collect();
        let described = self.requests.describe_partitions(&caller, topic, partitions).await;
        respond(described, |partitions| DescribePartitionsResponse {
            partitions: partitions.into_iter().map(wire::described_partition).collect(),
        })
    }

    async fn describe_cluster(&self, request: Request<DescribeClusterRequest>) -> RpcResult<DescribeClusterResponse> {
        respond(self.describe(&caller_of(&request)).await, |described| described)
    }

    async fn check_cluster(&self, request: Request<CheckClusterRequest>) -> RpcResult<CheckClusterResponse> {
        respond(self.check(&caller_of(&request)).await, |checked| checked)
    }

    async fn elect_leaders(&self, request: Request<ElectLeadersRequest>) -> RpcResult<ElectLeadersResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let election = if request.unclean { Election::Unclean } else { Election::Preferred };
        let partitions = wire::partitions_to_elect(&request.partitions).map_err(status_from_error)?;
        let wait = wire::milliseconds(request.timeout_ms);
        let elected = self.requests.elect_leaders(&caller, election, partitions, wait).await;
        respond(elected, |partitions| ElectLeadersResponse {
            partitions: partitions.into_iter().map(wire::partition_elected).collect(),
        })
    }

    async fn reassign_partitions(
        &self,
        request: Request<ReassignPartitionsRequest>,
    ) -> RpcResult<ReassignPartitionsResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let planned = reassignment_wire::plan_bases(&request.partitions);
        let targets = reassignment_wire::targets(request.partitions).map_err(status_from_error)?;
        let allows_change = request.allow_replication_factor_change;
        let results = self.requests.reassign_partitions(&caller, targets, planned, allows_change).await;
        respond(results, reassignment_wire::results)
    }

    async fn list_reassignments(
        &self,
        request: Request<ListReassignmentsRequest>,
    ) -> RpcResult<ListReassignmentsResponse> {
        let moving = self.requests.reassignments(&caller_of(&request)).await;
        respond(moving, |moving| ListReassignmentsResponse { partitions: moving.into_iter().map(Into::into).collect() })
    }

    async fn plan_reassignments(
        &self,
        request: Request<PlanReassignmentsRequest>,
    ) -> RpcResult<PlanReassignmentsResponse> {
        let caller = caller_of(&request);
        let leaving = request.into_inner().removed_brokers.into_iter().map(BrokerId::new).collect();
        let plan = self.requests.plan_reassignments(&caller, leaving).await;
        respond(plan, |plan| reassignment_wire::plan(&plan, &self.requests.link().image()))
    }

    async fn set_broker_drained(
        &self,
        request: Request<SetBrokerDrainedRequest>,
    ) -> RpcResult<SetBrokerDrainedResponse> {
        let SetBrokerDrainedRequest { broker_id, drained } = *request.get_ref();
        let done = self.requests.set_broker_drained(&caller_of(&request), BrokerId::new(broker_id), drained).await;
        respond(done, |()| SetBrokerDrainedResponse {})
    }

    async fn finalize_upgrade(&self, request: Request<FinalizeUpgradeRequest>) -> RpcResult<FinalizeUpgradeResponse> {
        let levels = self.requests.finalize_upgrade(&caller_of(&request), request.get_ref().validate_only).await;
        respond(levels, |(previous, level)| FinalizeUpgradeResponse {
            previous_feature_level: previous.get(),
            feature_level: level.get(),
        })
    }

    async fn unregister_broker(
        &self,
        request: Request<UnregisterBrokerRequest>,
    ) -> RpcResult<UnregisterBrokerResponse> {
        let broker = BrokerId::new(request.get_ref().broker_id);
        let removed = self.requests.unregister_broker(&caller_of(&request), broker).await;
        respond(removed, |()| UnregisterBrokerResponse {})
    }

    async fn describe_log_dirs(&self, request: Request<DescribeLogDirsRequest>) -> RpcResult<DescribeLogDirsResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let brokers = request.brokers.into_iter().map(BrokerId::new).collect();
        let described = self.requests.log_dirs(&caller, brokers, request.without_replicas).await;
        respond(described, |brokers| DescribeLogDirsResponse {
            brokers: brokers.into_iter().map(wire::broker_log_dirs).collect(),
        })
    }

    async fn move_log(&self, request: Request<MoveLogRequest>) -> RpcResult<MoveLogResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let tp = request.topic_partition().map_err(|error| status_from_error(RequestError::from(error)))?;
        let moved = self.requests.move_log(&caller, BrokerId::new(request.broker_id), tp, &request.data_dir).await;
        respond(moved, |()| MoveLogResponse {})
    }

    async fn set_data_dir_cordoned(
        &self,
        request: Request<SetDataDirCordonedRequest>,
    ) -> RpcResult<SetDataDirCordonedResponse> {
        let caller = caller_of(&request);
        let SetDataDirCordonedRequest { broker_id, data_dir, cordoned } = request.into_inner();
        let done = self.requests.set_data_dir_cordoned(&caller, BrokerId::new(broker_id), &data_dir, cordoned).await;
        respond(done, |()| SetDataDirCordonedResponse {})
    }

    async fn add_controller(&self, request: Request<AddControllerRequest>) -> RpcResult<AddControllerResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let endpoint = request.endpoint.and_then(|endpoint| HostPort::try_from(endpoint).ok());
        let endpoint = endpoint.ok_or_else(|| {
            status_from_error(RequestError::invalid("the address of the controller is missing, or has no valid port"))
        })?;
        let id = ControllerId::new(request.controller_id);
        respond(self.requests.add_controller(&caller, id, endpoint).await, |()| AddControllerResponse {})
    }

    async fn remove_controller(
        &self,
        request: Request<RemoveControllerRequest>,
    ) -> RpcResult<RemoveControllerResponse> {
        let id = ControllerId::new(request.get_ref().controller_id);
        let removed = self.requests.remove_controller(&caller_of(&request), id).await;
        respond(removed, |()| RemoveControllerResponse {})
    }

    async fn describe_acls(&self, request: Request<DescribeAclsRequest>) -> RpcResult<DescribeAclsResponse> {
        let caller = caller_of(&request);
        let filter = access_wire::filter(request.into_inner().filter).map_err(status_from_error)?;
        let found = self.requests.describe_acls(&caller, &filter).await;
        respond(found, |acls| DescribeAclsResponse { acls: acls.iter().map(Acl::from).collect() })
    }

    async fn create_acls(&self, request: Request<CreateAclsRequest>) -> RpcResult<CreateAclsResponse> {
        let caller = caller_of(&request);
        let acls = access_wire::acls(request.into_inner().acls).map_err(status_from_error)?;
        respond(self.requests.create_acls(&caller, acls).await, |()| CreateAclsResponse {})
    }

    async fn delete_acls(&self, request: Request<DeleteAclsRequest>) -> RpcResult<DeleteAclsResponse> {
        let caller = caller_of(&request);
        let filters = access_wire::filters(request.into_inner().filters).map_err(status_from_error)?;
        respond(self.requests.delete_acls(&caller, filters).await, access_wire::deleted)
    }

    async fn describe_users(&self, request: Request<DescribeUsersRequest>) -> RpcResult<DescribeUsersResponse> {
        let described = self.requests.describe_users(&caller_of(&request)).await;
        respond(described, |users| DescribeUsersResponse {
            users: users.into_iter().map(access_wire::user_info).collect(),
        })
    }

    async fn alter_users(&self, request: Request<AlterUsersRequest>) -> RpcResult<AlterUsersResponse> {
        let caller = caller_of(&request);
        let AlterUsersRequest { changes, delete_acls } = request.into_inner();
        let changes = access_wire::credential_changes(changes).map_err(status_from_error)?;
        if delete_acls {
            let changes: Vec<_> = changes.iter().map(|(change, _)| change.clone()).collect();
            self.requests.delete_acls_of_deleted_users(&caller, &changes).await.map_err(status_from_error)?;
        }
        respond(self.requests.alter_credentials_unless_unchanged(&caller, changes).await, |()| AlterUsersResponse {})
    }

    async fn describe_quotas(&self, request: Request<DescribeQuotasRequest>) -> RpcResult<DescribeQuotasResponse> {
        let described = self.requests.describe_quotas(&caller_of(&request)).await;
        respond(described, |quotas| access_wire::quotas(&quotas))
    }

    async fn alter_quotas(&self, request: Request<AlterQuotasRequest>) -> RpcResult<AlterQuotasResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let changes = access_wire::quota_changes(request.changes).map_err(status_from_error)?;
        let altered = self.requests.alter_quotas(&caller, changes, request.validate_only).await;
        respond(altered, |()| AlterQuotasResponse {})
    }
}

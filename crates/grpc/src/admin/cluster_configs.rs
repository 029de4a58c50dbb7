//! The ClusterConfigs service.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_broker::BrokerApi;
use highwater_metadata::ClusterConfigChange;
use highwater_proto::v1::cluster_configs_server::ClusterConfigs;
use highwater_proto::{status_from_error, v1};
use highwater_types::cluster_config::LOG_LEVEL_KEY;
use highwater_types::{RequestError, TimestampMs};
use tonic::{Request, Response, Status};

use crate::caller::caller_of;

pub(crate) struct ClusterConfigsService(pub BrokerApi);

#[tonic::async_trait]
impl ClusterConfigs for ClusterConfigsService {
    async fn describe_cluster_configs(
        &self,
        request: Request<v1::DescribeClusterConfigsRequest>,
    ) -> Result<Response<v1::DescribeClusterConfigsResponse>, Status> {
        self.0.link.known_image().await.map_err(status_from_error)?;
        let (configs, until) = self.0.cluster_configs(&caller_of(&request)).map_err(status_from_error)?;
        let configs = configs.into_iter().map(|config| v1::ClusterConfigEntry {
            key: config.key.to_owned(),
            value: config.value,
            overridden: config.overridden,
            help: config.documentation.to_owned(),
            reverts_at_ms: until.filter(|_| config.key == LOG_LEVEL_KEY).map(TimestampMs::get),
        });
        Ok(Response::new(v1::DescribeClusterConfigsResponse { configs: configs.collect() }))
    }

    async fn alter_cluster_configs(
        &self,
        request: Request<v1::AlterClusterConfigsRequest>,
    ) -> Result<Response<v1::AlterClusterConfigsResponse>, Status> {
        let caller = caller_of(&request);
        let v1::AlterClusterConfigsRequest { set, unset, accept_deletion, validate_only, revert_after_ms } =
            request.into_inner();
        if let Some(key) = unset.iter().find(|key| set.contains_key(*key)) {
            return Err(status_from_error(RequestError::invalid(format!("{key:?} can't be both set and unset"))));
        }
        let mut values: BTreeMap<_, _> = set.into_iter().map(|(key, value)| (key, Some(value))).collect();
        values.extend(unset.into_iter().map(|key| (key, None)));
        let change = ClusterConfigChange { values, accept_deletion, validate_only };
        let topics = self.0.alter_cluster_configs(&caller, change, revert_after_ms.map(Duration::from_millis)).await;
        let topics = topics.map_err(status_from_error)?.into_iter();
        let topics = topics
            .map(|topic| v1::AffectedTopic { name: topic.name.to_string(), may_lose_records: topic.may_lose_records });
        Ok(Response::new(v1::AlterClusterConfigsResponse { topics: topics.collect() }))
    }
}

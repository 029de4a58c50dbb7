//! Reads and changes the configs of the whole cluster.

use std::time::Duration;

use futures::future::BoxFuture;
use highwater_metadata::{AdminCommand, AffectedTopic, ClusterConfigChange, CommandResponse};
use highwater_security::{ClientIdentity, Operation};
use highwater_types::cluster_config::{self, LOG_LEVEL_KEY, OverriddenSettings};
use highwater_types::{DescribedConfig, RequestError, TimestampMs};

use super::BrokerApi;
use crate::error::unexpected_response;
use crate::requests::{Caller, CreateTopic, PartitionQuota};

/// The time after which a log level reverts, unless the request states one, and the longest that it can state.
const LOG_LEVEL_TIME: Duration = Duration::from_secs(15 * 60);
const LOG_LEVEL_TIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);

impl BrokerApi {
    /// Returns whether topics are created on their first use.
    pub fn auto_creates_topics(&self) -> bool {
        self.link.image().cluster_configs.auto_creates_topics(self.config.kafka.auto_create_topics)
    }

    /// Returns the creation of a topic that a gRPC client uses first. `None`: there is nothing to create.
    pub fn auto_create_topic(&self, client: &ClientIdentity, name: &str) -> Option<BoxFuture<'static, ()>> {
        if !self.auto_creates_topics() || self.link.image().topic_by_name(name).is_some() {
            return None;
        }
        let caller =
            Caller { principal: client.principal.clone(), address: client.address, is_node: false, ..Caller::local() };
        let api = self.clone();
        let topic = CreateTopic { name: name.to_owned(), ..CreateTopic::default() };
        Some(Box::pin(async move {
            let quota = PartitionQuota::new(&api.admin, &api.clock, api.quotas.client(&caller, ""), true);
            // The audit log has the outcome. After a failure, the client is told that the topic is missing.
            let _ = quota.create_topic(&caller, topic).await;
        }))
    }

    /// Returns all cluster configs by name, and the time at which the log level reverts. Needs `DescribeConfigs` on the
    /// cluster.
    pub fn cluster_configs(
        &self,
        caller: &Caller,
    ) -> Result<(Vec<DescribedConfig>, Option<TimestampMs>), RequestError> {
        self.access.check_cluster(caller, Operation::DescribeConfigs)?;
        let image = self.link.image();
        let (level, until) = image.cluster_configs.log_level(self.clock.timestamp()).unzip();
        let mut set = image.cluster_configs.lasting();
        set.extend(level.map(|level| (LOG_LEVEL_KEY.to_owned(), level.to_owned())));
        let own_level = self.config.changed_settings.get(LOG_LEVEL_KEY).map_or("info", String::as_str);
        let of_controllers = self.link.status().borrow().topic_defaults;
        let settings = OverriddenSettings {
            auto_create: self.config.kafka.auto_create_topics,
            log_level: own_level,
            partitions: of_controllers.map(|defaults| defaults.partitions),
            replication_factor: of_controllers.map(|defaults| defaults.replication_factor),
        };
        Ok((cluster_config::describe(&set, &settings), until))
    }

    /// Changes cluster configs, and returns the topics that get other defaults. Needs `AlterConfigs` on the cluster.
    pub async fn alter_cluster_configs(
        &self,
        caller: &Caller,
        change: ClusterConfigChange,
        log_level_time: Option<Duration>,
    ) -> Result<Vec<AffectedTopic>, RequestError> {
        self.access.check_cluster(caller, Operation::AlterConfigs)?;
        let sets_level = matches!(change.values.get(LOG_LEVEL_KEY), Some(Some(_)));
        if log_level_time.is_some_and(|time| !sets_level || time.is_zero() || time > LOG_LEVEL_TIME_MAX) {
            return Err(RequestError::invalid("only log.level reverts, after more than 0 s and at most a day"));
        }
        let time_ms = log_level_time.unwrap_or(LOG_LEVEL_TIME).as_millis() as i64;
        let log_level_until = TimestampMs::new(self.clock.cluster_timestamp().get().saturating_add(time_ms));
        match self.admin.execute(caller, AdminCommand::AlterClusterConfigs { change, log_level_until }).await? {
            CommandResponse::ClusterConfigured { topics } => Ok(topics),
            other => Err(unexpected_response(&other)),
        }
    }
}

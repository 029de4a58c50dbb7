//! Changes of broker configs: the [cluster configs](cluster_config), and the throttles that
//! `kafka-reassign-partitions.sh` and Cruise Control set during a move (KIP-73). All other configs of a broker are in
//! its configuration file.

use std::collections::BTreeMap;

use highwater_metadata::{ClusterConfigChange, MoveThrottle, ThrottleChange};
use highwater_types::{BrokerId, cluster_config};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_configs_request::AlterableConfig;
use kafka_protocol::messages::incremental_alter_configs_request::AlterableConfig as Change;

use super::alter::{DELETE, SET, check_unique};
use crate::apis::Call;
use crate::apis::admin_items::ItemError;

/// The changes of one resource of the type `BROKER`.
pub(super) struct BrokerChange {
    /// `None`: the resource has an empty name, which stands for all brokers.
    broker: Option<BrokerId>,
    pub throttles: Vec<ThrottleChange>,
    cluster_configs: BTreeMap<String, Option<String>>,
}

impl BrokerChange {
    /// Sets these configs, and unsets all others of the resource.
    pub fn replacement(name: &str, configs: &[AlterableConfig]) -> Result<Self, ItemError> {
        check_unique(configs.iter().map(|config| &*config.name))?;
        let of_cluster = cluster_config::keys().filter(|_| name.is_empty());
        let all = of_cluster.chain(MoveThrottle::ALL.map(|throttle| throttle.key()));
        let mut values: BTreeMap<&str, _> = all.map(|key| (key, None)).collect();
        values.extend(configs.iter().map(|config| (&*config.name, Some(config.value.as_deref().unwrap_or_default()))));
        Self::new(name, values.into_iter().collect())
    }

    pub fn incremental(name: &str, changes: &[Change]) -> Result<Self, ItemError> {
        check_unique(changes.iter().map(|change| &*change.name))?;
        let values = changes.iter().map(|change| match change.config_operation {
            SET => Ok((&*change.name, Some(change.value.as_deref().unwrap_or_default()))),
            DELETE => Ok((&*change.name, None)),
            _ => Err(ItemError::invalid(format!("{} can only be set or deleted", &*change.name))),
        });
        Self::new(name, values.collect::<Result<_, _>>()?)
    }

    fn new(name: &str, values: Vec<(&str, Option<&str>)>) -> Result<Self, ItemError> {
        let broker = match name {
            "" => None,
            id => Some(id.parse::<BrokerId>().map_err(|_| ItemError::invalid(format!("{id:?} is not a broker id")))?),
        };
        let mut change = Self { broker, throttles: Vec::new(), cluster_configs: BTreeMap::new() };
        for (key, value) in values {
            if let Some(throttle) = MoveThrottle::ALL.into_iter().find(|throttle| throttle.key() == key) {
                let bytes_per_second = value.map(|value| parse_rate(key, value)).transpose()?;
                change.throttles.push(ThrottleChange { broker, throttle, bytes_per_second });
            } else {
                cluster_config::check_key(key).map_err(ItemError::invalid)?;
                change.cluster_configs.insert(key.to_owned(), value.map(str::to_owned));
            }
        }
        Ok(change)
    }

    pub async fn apply(self, call: &Call, validate_only: bool) -> Result<(), ItemError> {
        let api = &call.listener.api;
        let caller = call.caller();
        if let Some(key) = self.cluster_configs.keys().next() {
            // librdkafka can only name one broker. That is enough if the cluster has no other.
            if self.broker.is_some_and(|named| api.link.image().brokers.keys().any(|id| *id != named)) {
                return Err(ItemError::invalid(format!(
                    "{key} applies to all brokers: use an empty resource name (--entity-default), or `highwater \
                     cluster config`"
                )));
            }
            // The protocol has no way to confirm a deletion.
            let change = ClusterConfigChange { values: self.cluster_configs, accept_deletion: false, validate_only };
            api.alter_cluster_configs(&caller, change, None).await?;
        }
        if !validate_only && !self.throttles.is_empty() {
            api.admin.alter_move_throttles(&caller, self.throttles).await?;
        }
        Ok(())
    }
}

fn parse_rate(key: &str, value: &str) -> Result<u64, ItemError> {
    value.parse().ok().filter(|rate| *rate > 0).ok_or_else(|| {
        let message = format!("{key} must be a number of bytes per second, at least 1, not {value:?}");
        ItemError::new(ResponseError::InvalidConfig, message)
    })
}

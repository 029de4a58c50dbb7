//! The APIs of configs. Clients can read and change the configs of topics, groups and the cluster.

mod alter;
mod broker;
mod cluster;
mod describe;
mod group;
mod list;

use highwater_metadata::{ClusterImage, TopicState};
use highwater_types::{ConfigType, DescribedConfig, kafka_topic_config};
use kafka_protocol::error::ResponseError;

pub(super) use alter::{AlterConfigs, IncrementalAlterConfigs};
pub use broker::setting_of_broker_config;
pub(super) use describe::DescribeConfigs;
pub(super) use list::ListConfigResources;

use super::admin_items::ItemError;

/// The types of resources that have configs, as in `ConfigResource.Type` of Apache Kafka.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const GROUP: i8 = 32;

/// The sources from which a config gets its value, as in `ConfigSource` of Apache Kafka.
const TOPIC_CONFIG_SOURCE: i8 = 1;
/// Set at run time for one broker.
const BROKER_SOURCE: i8 = 2;
/// Set at run time for all brokers.
const ALL_BROKERS_SOURCE: i8 = 3;
const BROKER_FILE_SOURCE: i8 = 4;
const DEFAULT_SOURCE: i8 = 5;
const GROUP_CONFIG_SOURCE: i8 = 8;

/// Returns the source from which a topic's config gets its value.
pub(super) fn config_source(topic: &TopicState, config: &DescribedConfig) -> i8 {
    if kafka_topic_config(config.key).is_ok_and(|info| topic.defaulted.contains(info.stored_key)) {
        ALL_BROKERS_SOURCE
    } else if config.overridden {
        TOPIC_CONFIG_SOURCE
    } else {
        DEFAULT_SOURCE
    }
}

const fn type_code(config_type: ConfigType) -> i8 {
    match config_type {
        ConfigType::Boolean => 1,
        ConfigType::String => 2,
        ConfigType::Int => 3,
        ConfigType::Long => 5,
        ConfigType::Double => 6,
        ConfigType::List => 7,
    }
}

/// Returns the error for a type of resource that has no configs.
fn unsupported_resource_type(resource_type: i8) -> ItemError {
    ItemError::invalid(format!(
        "resource type {resource_type} has no configs; the supported types are topics ({TOPIC}), brokers ({BROKER}) \
         and groups ({GROUP})"
    ))
}

fn find_topic<'a>(image: &'a ClusterImage, name: &str) -> Result<&'a TopicState, ItemError> {
    if let Err(wrong) = highwater_types::TopicName::new(name) {
        return Err(ItemError::new(ResponseError::InvalidTopicException, wrong.to_string()));
    }
    image.topic_by_name(name).map(|topic| &**topic).ok_or_else(|| ItemError::unknown_topic(name))
}

//! DescribeConfigs: returns the configs of topics, groups and brokers, with their sources and defaults.

use highwater_broker::requests::names;
use highwater_metadata::{MIRRORED_BY_KEY, MoveThrottle, MoveThrottles, TopicState};
use highwater_security::Operation;
use highwater_types::{BrokerId, ConfigType, describe_topic_configs};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{ApiKey, DescribeConfigsRequest, DescribeConfigsResponse};
use kafka_protocol::protocol::StrBytes;

use super::{
    ALL_BROKERS_SOURCE, BROKER, BROKER_FILE_SOURCE, BROKER_SOURCE, DEFAULT_SOURCE, GROUP, GROUP_CONFIG_SOURCE, TOPIC,
    broker, config_source, find_topic, type_code, unsupported_resource_type,
};
use crate::apis::admin_items::{ItemError, code_and_message};
use crate::apis::admin_items::{merge_repeated, merge_selection};
use crate::apis::{Call, CloseConnection, Handler, KnownErrors};
use crate::layout::{Layout, array, int8, text, texts};

pub(in crate::apis) struct DescribeConfigs;

impl Handler for DescribeConfigs {
    type Request = DescribeConfigsRequest;
    type Response = DescribeConfigsResponse;
    const KEY: ApiKey = ApiKey::DescribeConfigs;
    const VERSIONS: (i16, i16) = (1, 4);
    const LAYOUT: Layout =
        Layout { flexible: 4, fields: &[array(&[int8(), text(), texts()]), int8(), int8().since(3)] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(results[error_code]);

    fn described_items(request: &Self::Request) -> usize {
        request.resources.len()
    }

    async fn handle(call: &Call, request: DescribeConfigsRequest) -> Result<DescribeConfigsResponse, CloseConnection> {
        let include_synonyms = request.include_synonyms;
        let include_documentation = request.include_documentation;
        let describe = |resource: DescribeConfigsResource| {
            let described = describe(call, &resource);
            let (code, message) = code_and_message(&described);
            let keys = resource.configuration_keys;
            let is_requested =
                |config: &DescribeConfigsResourceResult| keys.as_ref().is_none_or(|keys| keys.contains(&config.name));
            let mut configs = described.unwrap_or_default();
            configs.retain(is_requested);
            for config in &mut configs {
                if !include_synonyms {
                    config.synonyms.clear();
                }
                if !include_documentation {
                    config.documentation = None;
                }
            }
            DescribeConfigsResult::default()
                .with_error_code(code)
                .with_error_message(message)
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name)
                .with_configs(configs)
        };
        // The client gets all configs if it sends no list of keys, or an empty one.
        let resources = request.resources.into_iter().map(|mut resource| {
            resource.configuration_keys.take_if(|keys| keys.is_empty());
            resource
        });
        let resources = merge_repeated(
            resources,
            |resource| (resource.resource_type, resource.resource_name.clone()),
            |first, later| merge_selection(&mut first.configuration_keys, later.configuration_keys),
        );
        Ok(DescribeConfigsResponse::default().with_results(resources.into_iter().map(describe).collect()))
    }
}

/// Returns all configs of a resource, with synonyms and documentation.
fn describe(call: &Call, resource: &DescribeConfigsResource) -> Result<Vec<DescribeConfigsResourceResult>, ItemError> {
    match resource.resource_type {
        TOPIC => {
            let image = call.listener.api.link.image();
            call.access().check_topic(&call.caller(), Operation::DescribeConfigs, &resource.resource_name)?;
            let topic = find_topic(&image, &resource.resource_name)?;
            let asks_for_mirror =
                resource.configuration_keys.iter().flatten().any(|key| key.as_str() == MIRRORED_BY_KEY);
            Ok(topic_configs(topic).into_iter().chain(mirrored_by(topic).filter(|_| asks_for_mirror)).collect())
        }
        GROUP => {
            let image = call.listener.api.link.image();
            call.access().check_group(&call.caller(), Operation::DescribeConfigs, &resource.resource_name)?;
            let configs = image.describe_group_configs(&names::group_id(&resource.resource_name)?);
            Ok(configs.into_iter().map(|config| dynamic_config(config, GROUP_CONFIG_SOURCE)).collect())
        }
        BROKER => {
            let (of_cluster, _) = call.listener.api.cluster_configs(&call.caller())?;
            let of_cluster = of_cluster.into_iter().map(|config| dynamic_config(config, ALL_BROKERS_SOURCE));
            let image = call.listener.api.link.image();
            // An empty name stands for what was set at run time for all brokers.
            if resource.resource_name.is_empty() {
                let set = of_cluster.filter(|config| config.config_source == ALL_BROKERS_SOURCE);
                return Ok(set.chain(throttle_configs(&image.throttles, None)).collect());
            }
            let me = call.listener.api.config.settings.id;
            if resource.resource_name.parse() != Ok(me.get()) {
                let requested = &*resource.resource_name;
                return Err(ItemError::invalid(format!(
                    "this is broker {me}, which only knows its own configs: send the request to broker {requested:?}"
                )));
            }
            let settings = broker::describe(&call.listener.api.config, &call.listener.config);
            let settings = settings.into_iter().map(broker_config);
            Ok(settings.chain(of_cluster).chain(throttle_configs(&image.throttles, Some(me))).collect())
        }
        resource_type => Err(unsupported_resource_type(resource_type)),
    }
}

fn topic_configs(topic: &TopicState) -> Vec<DescribeConfigsResourceResult> {
    let configs = describe_topic_configs(&topic.configs).into_iter();
    configs
        .map(|config| (config_source(topic, &config), config))
        .map(|(source, config)| dynamic_config(config, source))
        .collect()
}

fn mirrored_by(topic: &TopicState) -> Option<DescribeConfigsResourceResult> {
    let mirror = topic.unpromoted_mirror()?.mirror.clone().map(StrBytes::from_string);
    let config = DescribeConfigsResourceResult::default().with_name(StrBytes::from_static_str(MIRRORED_BY_KEY));
    Some(config.with_value(mirror).with_read_only(true).with_config_source(DEFAULT_SOURCE))
}

/// Encodes a config that clients can change. `own_source` is the source of its value if that is set.
fn dynamic_config(config: highwater_types::DescribedConfig, own_source: i8) -> DescribeConfigsResourceResult {
    let name = StrBytes::from_static_str(config.key);
    // An empty text is not a number, so a number without a value is null.
    let encode = |value: &str| {
        (!value.is_empty() || config.config_type != ConfigType::Int).then(|| StrBytes::from_string(value.to_owned()))
    };
    let synonym = |value: &str, source| {
        DescribeConfigsSynonym::default().with_name(name.clone()).with_value(encode(value)).with_source(source)
    };
    let set = config.overridden.then(|| synonym(&config.value, own_source));
    let synonyms = set.into_iter().chain([synonym(&config.default, DEFAULT_SOURCE)]).collect();
    DescribeConfigsResourceResult::default()
        .with_config_source(if config.overridden { own_source } else { DEFAULT_SOURCE })
        .with_config_type(type_code(config.config_type))
        .with_documentation(Some(StrBytes::from_static_str(config.documentation)))
        .with_synonyms(synonyms)
        .with_value(encode(&config.value))
        .with_name(name)
}

fn broker_config(setting: broker::BrokerSetting) -> DescribeConfigsResourceResult {
    let name = StrBytes::from_static_str(setting.key);
    let value = Some(StrBytes::from_string(setting.value));
    let source = if setting.is_default { DEFAULT_SOURCE } else { BROKER_FILE_SOURCE };
    let synonym =
        DescribeConfigsSynonym::default().with_name(name.clone()).with_value(value.clone()).with_source(source);
    DescribeConfigsResourceResult::default()
        .with_name(name)
        .with_value(value)
        .with_config_source(source)
        .with_config_type(type_code(setting.config_type))
        .with_read_only(true)
        .with_documentation(Some(StrBytes::from_static_str(setting.documentation)))
        .with_synonyms(vec![synonym])
}

/// Returns the throttles of moves that are set for a broker or for all. `broker`: `None` for only those for all.
fn throttle_configs(throttles: &MoveThrottles, broker: Option<BrokerId>) -> Vec<DescribeConfigsResourceResult> {
    let config = |throttle: MoveThrottle| {
        let name = StrBytes::from_static_str(throttle.key());
        let synonym = |rate: u64, source| {
            let value = Some(StrBytes::from_string(rate.to_string()));
            DescribeConfigsSynonym::default().with_name(name.clone()).with_value(value).with_source(source)
        };
        let of_broker = broker.and_then(|broker| throttles.get(Some(broker), throttle));
        let of_broker = of_broker.map(|rate| synonym(rate, BROKER_SOURCE));
        let of_all = throttles.get(None, throttle).map(|rate| synonym(rate, ALL_BROKERS_SOURCE));
        let synonyms: Vec<_> = of_broker.into_iter().chain(of_all).collect();
        let effective = synonyms.first()?.clone();
        let config = DescribeConfigsResourceResult::default()
            .with_name(name)
            .with_value(effective.value)
            .with_config_source(effective.source)
            .with_config_type(type_code(ConfigType::Long))
            .with_documentation(Some(StrBytes::from_static_str(
                "limits how fast replicas are moved, in bytes per second",
            )))
            .with_synonyms(synonyms);
        Some(config)
    };
    MoveThrottle::ALL.into_iter().filter_map(config).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use highwater_metadata::{ClusterImage, Record, ThrottleChange};

    use super::super::TOPIC_CONFIG_SOURCE;
    use super::*;

    /// Cruise Control waits until it reads the throttle that it has set.
    #[test]
    fn a_throttle_is_listed_while_it_is_set_with_its_source() {
        let mut image = ClusterImage::default();
        let described = |image: &ClusterImage, broker: Option<u32>| -> Vec<_> {
            let configs = throttle_configs(&image.throttles, broker.map(BrokerId::new)).into_iter();
            configs
                .map(|config| (config.name.to_string(), config.value.unwrap().to_string(), config.config_source))
                .collect()
        };
        assert!(described(&image, Some(1)).is_empty());
        for (broker, bytes_per_second) in [(None, 5), (Some(BrokerId::new(1)), 7)] {
            let throttle = MoveThrottle::Leader;
            let change = ThrottleChange { broker, throttle, bytes_per_second: Some(bytes_per_second) };
            image.replay(&Record::MoveThrottleChanged(change)).unwrap();
        }
        let config = |value: &str, source| [(MoveThrottle::Leader.key().to_owned(), value.to_owned(), source)];
        assert_eq!(described(&image, Some(1)), config("7", BROKER_SOURCE));
        assert_eq!(described(&image, Some(2)), config("5", ALL_BROKERS_SOURCE));
        assert_eq!(described(&image, None), config("5", ALL_BROKERS_SOURCE));
    }

    #[test]
    fn a_topic_config_has_the_source_of_its_value_and_its_default() {
        let set = BTreeMap::from(["retention.ms", "segment.ms"].map(|key| (key.to_owned(), "5".to_owned())));
        let topic = TopicState::new(highwater_types::TopicId::from_u128(1), "t".parse().unwrap(), Vec::new(), set);
        let configs = topic_configs(&TopicState { defaulted: ["segment.ms".to_owned()].into(), ..topic });
        let config = |key: &str| configs.iter().find(|config| &*config.name == key).unwrap();
        let values = |key: &str| {
            let synonyms = &config(key).synonyms;
            synonyms.iter().map(|one| (one.value.clone().unwrap().to_string(), one.source)).collect::<Vec<_>>()
        };
        assert_eq!(
            (config("retention.ms").config_source, config("retention.ms").config_type),
            (TOPIC_CONFIG_SOURCE, 5)
        );
        assert_eq!(values("retention.ms"), [("5".into(), TOPIC_CONFIG_SOURCE), ("604800000".into(), DEFAULT_SOURCE)]);
        assert_eq!((config("cleanup.policy").config_source, config("cleanup.policy").config_type), (DEFAULT_SOURCE, 7));
        assert_eq!(values("cleanup.policy"), [("delete".into(), DEFAULT_SOURCE)]);
        assert_eq!(config("segment.ms").config_source, ALL_BROKERS_SOURCE);
    }
}

//! AlterConfigs and IncrementalAlterConfigs: change configs of topics, groups and brokers. AlterConfigs replaces all
//! configs of a resource, so those that it does not list get their defaults. IncrementalAlterConfigs changes only the
//! configs that it lists (KIP-339).

use std::collections::BTreeSet;

use highwater_broker::requests::{AlterGroupConfigs, AlterTopic};
use highwater_metadata::ListChange;
use highwater_security::Operation;
use highwater_types::{ConfigType, KAFKA_TOPIC_CONFIGS, kafka_topic_config, topic_configs_from_kafka};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource as ChangedResource, AlterableConfig as Change,
};
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse as ChangedResponse;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, ApiKey, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::cluster::BrokerChange;
use super::{BROKER, GROUP, TOPIC, group, unsupported_resource_type};
use crate::apis::admin_items::{ItemError, code_and_message, duplicates, run_concurrently};
use crate::apis::{Call, CloseConnection, Handler, KnownErrors};
use crate::layout::{Layout, array, int8, text};

/// The operations on a config, as in `AlterConfigOp.OpType` of Apache Kafka.
pub(super) const SET: i8 = 0;
pub(super) const DELETE: i8 = 1;
pub(super) const APPEND: i8 = 2;
pub(super) const SUBTRACT: i8 = 3;

/// The change of one resource, for the broker.
enum ResourceChange {
    Topic(AlterTopic),
    Group(AlterGroupConfigs),
    Broker(BrokerChange),
}

pub(in crate::apis) struct AlterConfigs;

impl Handler for AlterConfigs {
    type Request = AlterConfigsRequest;
    type Response = AlterConfigsResponse;
    const KEY: ApiKey = ApiKey::AlterConfigs;
    const VERSIONS: (i16, i16) = (0, 2);
    const LAYOUT: Layout =
        Layout { flexible: 2, fields: &[array(&[int8(), text(), array(&[text(), text()])]), int8()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(responses[error_code]);

    async fn handle(call: &Call, request: AlterConfigsRequest) -> Result<AlterConfigsResponse, CloseConnection> {
        let resources = request.resources.into_iter().map(|resource| {
            let AlterConfigsResource { resource_type, resource_name, configs, .. } = resource;
            (resource_type, resource_name, configs)
        });
        let validate_only = request.validate_only;
        let to_change = |resource_type, name: &str, configs: &Vec<AlterableConfig>| match resource_type {
            TOPIC => replacement(name, configs, validate_only).map(ResourceChange::Topic),
            GROUP => group::replacement(name, configs, validate_only).map(ResourceChange::Group),
            BROKER => BrokerChange::replacement(name, configs).map(ResourceChange::Broker),
            resource_type => Err(unsupported_resource_type(resource_type)),
        };
        let altered = alter(call, resources.collect(), to_change, validate_only).await;
        let responses = altered.into_iter().map(|(resource_type, name, result)| {
            let (code, message) = code_and_message(&result);
            AlterConfigsResourceResponse::default()
                .with_error_code(code)
                .with_error_message(message)
                .with_resource_type(resource_type)
                .with_resource_name(name)
        });
        Ok(AlterConfigsResponse::default().with_responses(responses.collect()))
    }
}

pub(in crate::apis) struct IncrementalAlterConfigs;

impl Handler for IncrementalAlterConfigs {
    type Request = IncrementalAlterConfigsRequest;
    type Response = IncrementalAlterConfigsResponse;
    const KEY: ApiKey = ApiKey::IncrementalAlterConfigs;
    const VERSIONS: (i16, i16) = (0, 1);
    const LAYOUT: Layout =
        Layout { flexible: 1, fields: &[array(&[int8(), text(), array(&[text(), int8(), text()])]), int8()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(responses[error_code]);

    async fn handle(
        call: &Call,
        request: IncrementalAlterConfigsRequest,
    ) -> Result<IncrementalAlterConfigsResponse, CloseConnection> {
        let resources = request.resources.into_iter().map(|resource| {
            let ChangedResource { resource_type, resource_name, configs, .. } = resource;
            (resource_type, resource_name, configs)
        });
        let validate_only = request.validate_only;
        let to_change = |resource_type, name: &str, changes: &Vec<Change>| match resource_type {
            TOPIC => incremental_change(name, changes, validate_only).map(ResourceChange::Topic),
            GROUP => group::incremental_change(name, changes, validate_only).map(ResourceChange::Group),
            BROKER => BrokerChange::incremental(name, changes).map(ResourceChange::Broker),
            resource_type => Err(unsupported_resource_type(resource_type)),
        };
        let altered = alter(call, resources.collect(), to_change, validate_only).await;
        let responses = altered.into_iter().map(|(resource_type, name, result)| {
            let (code, message) = code_and_message(&result);
            ChangedResponse::default()
                .with_error_code(code)
                .with_error_message(message)
                .with_resource_type(resource_type)
                .with_resource_name(name)
        });
        Ok(IncrementalAlterConfigsResponse::default().with_responses(responses.collect()))
    }
}

/// Changes the configs of each resource. `to_change` converts them, given the resource's type and name.
async fn alter<C>(
    call: &Call,
    resources: Vec<(i8, StrBytes, C)>,
    to_change: impl Fn(i8, &str, &C) -> Result<ResourceChange, ItemError>,
    validate_only: bool,
) -> Vec<(i8, StrBytes, Result<(), ItemError>)> {
    let duplicates = duplicates(resources.iter().map(|(resource_type, name, _)| (*resource_type, name.clone())));
    let alter_one = |(resource_type, name, configs): (i8, StrBytes, C)| {
        let change = check_permission(call, resource_type, &name).and_then(|()| {
            if duplicates.contains(&(resource_type, name.clone())) {
                return Err(ItemError::invalid(format!("the request has the configs of {:?} more than once", &*name)));
            }
            to_change(resource_type, &name, &configs)
        });
        async move {
            let altered = match change {
                Ok(change) => apply(call, change, validate_only).await,
                Err(error) => Err(error),
            };
            (resource_type, name, altered)
        }
    };
    run_concurrently(resources, alter_one).await
}

/// Fails if the client may not change the configs of a resource. This check precedes all others on the resource.
fn check_permission(call: &Call, resource_type: i8, name: &str) -> Result<(), ItemError> {
    match resource_type {
        TOPIC => Ok(call.check_topic(Operation::AlterConfigs, name)?),
        GROUP => Ok(call.access().check_group(&call.caller(), Operation::AlterConfigs, name)?),
        BROKER => Ok(call.access().check_cluster(&call.caller(), Operation::AlterConfigs)?),
        resource_type => Err(unsupported_resource_type(resource_type)),
    }
}

async fn apply(call: &Call, change: ResourceChange, validate_only: bool) -> Result<(), ItemError> {
    let admin = &call.listener.api.admin;
    let caller = call.caller();
    match change {
        ResourceChange::Topic(change) => _ = admin.alter_topic(&caller, change).await?,
        ResourceChange::Group(change) => admin.alter_group_configs(&caller, change).await?,
        ResourceChange::Broker(change) => change.apply(call, validate_only).await?,
    }
    Ok(())
}

/// Returns a change that sets these configs, and sets all others of the topic back to their defaults.
fn replacement(name: &str, configs: &[AlterableConfig], validate_only: bool) -> Result<AlterTopic, ItemError> {
    check_unique(configs.iter().map(|config| &*config.name))?;
    let set = configs.iter().map(|config| Ok((&*config.name, value_of(&config.name, config.value.as_ref())?)));
    let set = topic_configs_from_kafka(set.collect::<Result<Vec<_>, ItemError>>()?)?;
    let not_listed = KAFKA_TOPIC_CONFIGS.iter().map(|info| info.stored_key).filter(|key| !set.contains_key(*key));
    let unset_configs = not_listed.map(str::to_owned).collect();
    let name = name.to_owned();
    Ok(AlterTopic { name, set_configs: set, unset_configs, validate_only, ..AlterTopic::default() })
}

/// Returns a change of only the configs that the request lists.
fn incremental_change(name: &str, changes: &[Change], validate_only: bool) -> Result<AlterTopic, ItemError> {
    check_unique(changes.iter().map(|change| &*change.name))?;
    let mut set = Vec::new();
    let mut unset_configs = BTreeSet::new();
    let mut list_changes = Vec::new();
    for change in changes {
        let key = &*change.name;
        let operation = change.config_operation;
        let info = kafka_topic_config(key)?;
        match operation {
            SET => set.push((key, value_of(key, change.value.as_ref())?)),
            DELETE => _ = unset_configs.insert(info.stored_key.to_owned()),
            APPEND | SUBTRACT if info.config_type == ConfigType::List => {
                let items = value_of(key, change.value.as_ref())?;
                let add = operation == APPEND;
                list_changes.push(ListChange { key: info.stored_key.to_owned(), items: items.to_owned(), add });
            }
            APPEND | SUBTRACT => {
                let message = format!("topic config {key} is not a list, so it has no items to append or subtract");
                return Err(ItemError::new(ResponseError::InvalidConfig, message));
            }
            other => {
                let message = format!(
                    "unknown operation {other} on topic config {key}; use {SET} (set), {DELETE} (delete), \
                     {APPEND} (append) or {SUBTRACT} (subtract)"
                );
                return Err(ItemError::invalid(message));
            }
        }
    }
    let set_configs = topic_configs_from_kafka(set)?;
    let name = name.to_owned();
    Ok(AlterTopic { name, set_configs, unset_configs, list_changes, validate_only, ..AlterTopic::default() })
}

/// Fails if a key occurs more than once.
pub(super) fn check_unique<'a>(keys: impl Iterator<Item = &'a str>) -> Result<(), ItemError> {
    match duplicates(keys).first() {
        None => Ok(()),
        Some(key) => Err(ItemError::invalid(format!("the request has config {key} more than once"))),
    }
}

/// Returns the value of a config. Fails if it is null.
pub(super) fn value_of<'a>(key: &str, value: Option<&'a StrBytes>) -> Result<&'a str, ItemError> {
    value.map(|value| &**value).ok_or_else(|| ItemError::invalid(format!("config {key} has no value in the request")))
}

#[cfg(test)]
mod tests {
    use highwater_metadata::{MoveThrottle, ThrottleChange};
    use highwater_types::BrokerId;

    use super::*;

    fn text(text: &str) -> StrBytes {
        StrBytes::from_string(text.to_owned())
    }

    fn change(operation: i8, key: &str, value: Option<&str>) -> Change {
        Change::default().with_name(text(key)).with_config_operation(operation).with_value(value.map(text))
    }

    /// Returns the configs that a change sets, and those that it sets back to their defaults.
    fn set_and_unset(change: AlterTopic) -> (Vec<(String, String)>, Vec<String>) {
        let mut set: Vec<_> = change.set_configs.into_iter().collect();
        set.sort();
        (set, change.unset_configs.into_iter().collect())
    }

    fn pair(key: &str, value: &str) -> (String, String) {
        (key.to_owned(), value.to_owned())
    }

    #[test]
    fn alter_configs_sets_all_other_configs_to_their_defaults() {
        let config =
            |key, value: Option<&str>| AlterableConfig::default().with_name(text(key)).with_value(value.map(text));
        let (set, unset) = set_and_unset(replacement("t", &[config("retention.ms", Some("5"))], false).unwrap());
        assert_eq!(set, [pair("retention.ms", "5")]);
        assert!(!unset.contains(&"retention.ms".to_owned()));
        for other in ["cleanup.policy", "unclean.leader.election", "leader.replication.throttled.replicas"] {
            assert!(unset.contains(&other.to_owned()), "{other}");
        }
        let error = |configs: &[AlterableConfig]| replacement("t", configs, false).unwrap_err().error;
        assert_eq!(error(&[config("retention.ms", None)]), ResponseError::InvalidRequest);
        assert_eq!(
            error(&[config("retention.ms", Some("5")), config("retention.ms", Some("6"))]),
            ResponseError::InvalidRequest
        );
        assert_eq!(error(&[config("flush.ms", Some("soon"))]), ResponseError::InvalidConfig);
    }

    #[test]
    fn incremental_changes_set_delete_append_and_subtract() {
        let changes = [
            change(APPEND, "cleanup.policy", Some("delete")),
            change(SET, "max.compaction.lag.ms", Some("9223372036854775807")),
            change(DELETE, "unclean.leader.election.enable", None),
            change(DELETE, "compression.type", None),
        ];
        let planned = incremental_change("t", &changes, false).unwrap();
        let list = |add, items: &str| ListChange { key: "cleanup.policy".to_owned(), items: items.to_owned(), add };
        assert_eq!(planned.list_changes, [list(true, "delete")]);
        let (set, unset) = set_and_unset(planned);
        assert_eq!(set, [pair("max.compaction.lag.ms", "-1")]);
        assert_eq!(unset, ["compression.type", "unclean.leader.election"]);
        let planned = incremental_change("t", &[change(SUBTRACT, "cleanup.policy", Some("compact"))], true).unwrap();
        assert!(planned.validate_only && planned.set_configs.is_empty());
        assert_eq!(planned.list_changes, [list(false, "compact")]);
    }

    #[test]
    fn throttles_of_moves_can_be_changed_and_settings_of_the_file_can_not() {
        let throttle_changes =
            |name, changes: &[Change]| BrokerChange::incremental(name, changes).map(|change| change.throttles);
        let all = MoveThrottle::ALL.map(|throttle| change(DELETE, throttle.key(), None));
        let expected = |broker: Option<u32>| {
            let broker = broker.map(BrokerId::new);
            MoveThrottle::ALL.map(|throttle| ThrottleChange { broker, throttle, bytes_per_second: None }).to_vec()
        };
        assert_eq!(throttle_changes("2", &all), Ok(expected(Some(2))));
        assert_eq!(throttle_changes("", &all), Ok(expected(None)));
        let key = MoveThrottle::Leader.key();
        let set = throttle_changes("2", &[change(SET, key, Some("1000"))]).unwrap();
        assert_eq!((set.len(), set[0].throttle, set[0].bytes_per_second), (1, MoveThrottle::Leader, Some(1000)));
        let error = |change: Change| throttle_changes("2", &[change]).unwrap_err().error;
        assert_eq!(error(change(SET, key, Some("0"))), ResponseError::InvalidConfig);
        assert_eq!(error(change(SET, key, None)), ResponseError::InvalidConfig);
        assert_eq!(error(change(APPEND, key, Some("1"))), ResponseError::InvalidRequest);
        assert_eq!(error(change(DELETE, "log.dirs", None)), ResponseError::InvalidRequest);
        assert_eq!(throttle_changes("x", &all).unwrap_err().error, ResponseError::InvalidRequest);
    }

    #[test]
    fn an_operation_that_does_not_fit_the_config_is_rejected() {
        let error = |change: Change| incremental_change("t", &[change], false).unwrap_err().error;
        assert_eq!(error(change(APPEND, "retention.ms", Some("5"))), ResponseError::InvalidConfig);
        assert_eq!(error(change(SET, "retention.ms", None)), ResponseError::InvalidRequest);
        assert_eq!(error(change(4, "retention.ms", Some("5"))), ResponseError::InvalidRequest);
        assert_eq!(error(change(DELETE, "no.such", None)), ResponseError::InvalidConfig);
        let twice = [change(SET, "retention.ms", Some("5")), change(DELETE, "retention.ms", None)];
        assert_eq!(incremental_change("t", &twice, false).unwrap_err().error, ResponseError::InvalidRequest);
    }
}

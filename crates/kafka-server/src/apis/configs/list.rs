//! ListConfigResources: lists the resources that have configs (KIP-1142). `kafka-configs.sh` finds the groups by it
//! that have configs and do not exist yet.
//!
//! Version 0 lists only the subscriptions to client metrics (KIP-1000), of which there are none.

use std::collections::BTreeSet;

use highwater_metadata::ClusterImage;
use highwater_security::{Operation, ResourceType};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{ApiKey, ListConfigResourcesRequest, ListConfigResourcesResponse};
use kafka_protocol::protocol::StrBytes;

use super::{BROKER, GROUP, TOPIC};
use crate::apis::admin_items::ItemError;
use crate::apis::{Call, CloseConnection, Handler, KnownErrors};
use crate::layout::{Layout, int8s};

/// The types of resources that only Apache Kafka has configs for.
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;

pub(in crate::apis) struct ListConfigResources;

impl Handler for ListConfigResources {
    type Request = ListConfigResourcesRequest;
    type Response = ListConfigResourcesResponse;
    const KEY: ApiKey = ApiKey::ListConfigResources;
    const VERSIONS: (i16, i16) = (0, 1);
    const LAYOUT: Layout = Layout { flexible: 0, fields: &[int8s().since(1)] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code);

    fn described_items(_: &Self::Request) -> usize {
        usize::MAX
    }

    async fn handle(call: &Call, request: Self::Request) -> Result<Self::Response, CloseConnection> {
        let types = if call.version == 0 { &[CLIENT_METRICS][..] } else { &request.resource_types };
        let authorized = call.access().check_cluster(&call.caller(), Operation::DescribeConfigs);
        let authorized = authorized.map_err(|error| ItemError::from(error).error);
        let response = ListConfigResourcesResponse::default();
        Ok(match authorized.and_then(|()| list(&call.listener.api.link.image(), types)) {
            Ok(mut resources) => {
                resources.retain(|resource| is_visible(call, resource));
                response.with_config_resources(resources)
            }
            Err(error) => response.with_error_code(error.code()),
        })
    }
}

/// Unlike Apache Kafka, hides the topics and groups that the client may not see, as all other lists do.
fn is_visible(call: &Call, resource: &ConfigResource) -> bool {
    let resource_type = match resource.resource_type {
        TOPIC => ResourceType::Topic,
        GROUP => ResourceType::Group,
        _ => return true,
    };
    let allows = |operation| call.access().allows(&call.caller(), operation, resource_type, &resource.resource_name);
    allows(Operation::Describe) || allows(Operation::DescribeConfigs)
}

/// Returns the resources of these types, or of all types if `types` is empty.
fn list(image: &ClusterImage, types: &[i8]) -> Result<Vec<ConfigResource>, ResponseError> {
    // A request can repeat a type many times.
    let types: BTreeSet<i8> = types.iter().copied().collect();
    if !types.iter().all(|asked| [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP].contains(asked)) {
        return Err(ResponseError::UnsupportedVersion);
    }
    let groups = image.group_configs.groups().map(|group| (GROUP, group.to_string()));
    let brokers = image.brokers.values().filter(|broker| !broker.fenced).map(|broker| (BROKER, broker.id.to_string()));
    let topics = image.topics.values().map(|topic| (TOPIC, topic.name.to_string()));
    let asked = groups.chain(brokers).chain(topics).filter(|(kind, _)| types.is_empty() || types.contains(kind));
    let encode = |(kind, name)| {
        ConfigResource::default().with_resource_type(kind).with_resource_name(StrBytes::from_string(name))
    };
    Ok(asked.map(encode).collect())
}

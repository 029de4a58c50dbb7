//! DescribeCluster: lists the brokers, for administration.

use highwater_metadata::BrokerState;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::{ApiKey, DescribeClusterRequest, DescribeClusterResponse};
use kafka_protocol::protocol::StrBytes;

use super::metadata::{advertised_controller, node_id};
use super::{Call, CloseConnection, Handler, KnownErrors, operations};
use crate::layout::{Layout, int8};

/// The endpoint type of brokers. The protocol has another one for controllers, which Kafka clients can't reach here.
const BROKER_ENDPOINTS: i8 = 1;

pub(super) struct DescribeCluster;

impl Handler for DescribeCluster {
    type Request = DescribeClusterRequest;
    type Response = DescribeClusterResponse;
    const KEY: ApiKey = ApiKey::DescribeCluster;
    const VERSIONS: (i16, i16) = (0, 2);
    const LAYOUT: Layout = Layout { flexible: 0, fields: &[int8(), int8().since(1), int8().since(2)] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code);

    async fn handle(call: &Call, request: DescribeClusterRequest) -> Result<DescribeClusterResponse, CloseConnection> {
        let response = DescribeClusterResponse::default();
        if request.endpoint_type != BROKER_ENDPOINTS {
            let message = "Kafka clients can't connect to controllers; send the request to any broker";
            return Ok(response
                .with_error_code(ResponseError::UnsupportedEndpointType.code())
                .with_error_message(Some(StrBytes::from_static_str(message)))
                .with_controller_id((-1).into()));
        }
        let listener = &call.listener;
        let image = listener.api.link.image_with_brokers().await.map_err(|_| CloseConnection::NotReady)?;
        let is_included = |broker: &&BrokerState| request.include_fenced_brokers || !broker.fenced;
        let broker = |broker: &BrokerState| {
            let endpoint = listener.endpoint_of(broker)?;
            let described = DescribeClusterBroker::default()
                .with_broker_id(node_id(broker.id))
                .with_host(StrBytes::from_string(endpoint.host.clone()))
                .with_port(endpoint.port.into())
                .with_rack(broker.rack.clone().map(StrBytes::from_string))
                .with_is_fenced(broker.fenced);
            Some(described)
        };
        let operations = operations::on_cluster_if_requested(request.include_cluster_authorized_operations, call);
        Ok(response
            .with_endpoint_type(BROKER_ENDPOINTS)
            .with_cluster_id(StrBytes::from_string(image.cluster_id.clone()))
            .with_controller_id(advertised_controller(listener, &image))
            .with_brokers(image.brokers.values().filter(is_included).filter_map(broker).collect())
            .with_cluster_authorized_operations(operations))
    }
}

//! FindCoordinator: finds the broker that coordinates a group or a transactional id.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{ApiKey, FindCoordinatorRequest, FindCoordinatorResponse};
use kafka_protocol::protocol::StrBytes;

use super::metadata::node_id;
use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::error;
use crate::layout::{Layout, int8, text, texts};

/// The first version that can look up several keys.
const KEY_LIST_SINCE: i16 = 4;

pub(super) struct FindCoordinator;

impl Handler for FindCoordinator {
    type Request = FindCoordinatorRequest;
    type Response = FindCoordinatorResponse;
    const KEY: ApiKey = ApiKey::FindCoordinator;
    const VERSIONS: (i16, i16) = (0, 6);
    const LAYOUT: Layout = Layout { flexible: 3, fields: &[text().until(3), int8().since(1), texts().since(4)] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
        retry: ResponseError::CoordinatorNotAvailable,
        errors: &[
            ResponseError::CoordinatorNotAvailable,
            ResponseError::InvalidGroupId,
            ResponseError::InvalidRequest,
            ResponseError::TransactionAbortable,
        ],
    };
    common_fields!(error_code, coordinators[error_code]);

    async fn handle(call: &Call, request: FindCoordinatorRequest) -> Result<FindCoordinatorResponse, CloseConnection> {
        let response = FindCoordinatorResponse::default();
        if call.version >= KEY_LIST_SINCE {
            let mut found = Vec::with_capacity(request.coordinator_keys.len());
            for key in request.coordinator_keys {
                found.push(find_coordinator(call, request.key_type, key).await);
            }
            return Ok(response.with_coordinators(found));
        }
        let found = find_coordinator(call, request.key_type, request.key).await;
        Ok(response
            .with_error_code(found.error_code)
            .with_error_message(found.error_message.filter(|_| call.version >= 1))
            .with_node_id(found.node_id)
            .with_host(found.host)
            .with_port(found.port))
    }
}

async fn find_coordinator(call: &Call, key_type: i8, key: StrBytes) -> Coordinator {
    let response =
        Coordinator::default().with_error_message(None).with_key(key.clone()).with_node_id((-1).into()).with_port(-1);
    let reject = |error: ResponseError, message: String| {
        response.clone().with_error_code(error.code()).with_error_message(Some(StrBytes::from_string(message)))
    };
    let coordinator = &call.listener.api.coordinator;
    let caller = call.caller();
    let found = match key_type {
        0 => coordinator.find_group_coordinator(&caller, &key).await,
        1 => coordinator.find_transaction_coordinator(&caller, &key).await,
        other => {
            return reject(
                ResponseError::InvalidRequest,
                format!("unknown key type {other}: use 0 for groups, 1 for transactions"),
            );
        }
    };
    let found = match found {
        Ok(found) => found,
        Err(error) => return reject(error::from_coordinator_error(&error), error.message),
    };
    let image = call.listener.api.link.image();
    let broker = found.broker;
    match call.listener.online_endpoint(&image, broker) {
        None => reject(
            ResponseError::CoordinatorNotAvailable,
            format!(
                "broker {broker} is the coordinator, but clients of listener {} can't reach it: it is fenced, or has \
                 no address for this listener",
                call.listener.name
            ),
        ),
        Some(endpoint) => response
            .clone()
            .with_node_id(node_id(broker))
            .with_host(StrBytes::from_string(endpoint.host.clone()))
            .with_port(endpoint.port.into()),
    }
}

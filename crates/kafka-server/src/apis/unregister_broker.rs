//! UnregisterBroker: removes a broker that has stopped and has no replicas from the list of brokers.

use highwater_types::{BrokerId, RequestError};
use kafka_protocol::messages::{ApiKey, UnregisterBrokerRequest, UnregisterBrokerResponse};

use super::admin_items::{ItemError, code_and_message};
use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::layout::{Layout, int32};

pub(super) struct UnregisterBroker;

impl Handler for UnregisterBroker {
    type Request = UnregisterBrokerRequest;
    type Response = UnregisterBrokerResponse;
    const KEY: ApiKey = ApiKey::UnregisterBroker;
    const VERSIONS: (i16, i16) = (0, 0);
    const LAYOUT: Layout = Layout { flexible: 0, fields: &[int32()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code);

    async fn handle(
        call: &Call,
        request: UnregisterBrokerRequest,
    ) -> Result<UnregisterBrokerResponse, CloseConnection> {
        let removed = match u32::try_from(request.broker_id.0) {
            Ok(id) => call.listener.api.admin.unregister_broker(&call.caller(), BrokerId::new(id)).await,
            Err(_) => Err(RequestError::invalid(format!("{} is not a broker id", request.broker_id.0))),
        };
        let (code, message) = code_and_message(&removed.map_err(ItemError::from));
        Ok(UnregisterBrokerResponse::default().with_error_code(code).with_error_message(message))
    }
}

//! InitProducerId: gives an idempotent or transactional producer its producer id and epoch.

use highwater_broker::requests::{InitTransactionalProducer, names};
use highwater_types::RequestError;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ApiKey, InitProducerIdRequest, InitProducerIdResponse};

use super::transactions::downgrade_producer_fenced;
use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::error;
use crate::layout::{Layout, int16, int32, int64, text};

pub(super) struct InitProducerId;

impl Handler for InitProducerId {
    type Request = InitProducerIdRequest;
    type Response = InitProducerIdResponse;
    const KEY: ApiKey = ApiKey::InitProducerId;
    const VERSIONS: (i16, i16) = (0, 5);
    const LAYOUT: Layout = Layout { flexible: 2, fields: &[text(), int32(), int64().since(3), int16().since(3)] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
        retry: ResponseError::CoordinatorNotAvailable,
        errors: &[
            ResponseError::CoordinatorNotAvailable,
            ResponseError::NotCoordinator,
            ResponseError::CoordinatorLoadInProgress,
            ResponseError::ConcurrentTransactions,
            ResponseError::InvalidProducerEpoch,
            ResponseError::ProducerFenced,
            ResponseError::InvalidProducerIdMapping,
            ResponseError::InvalidTransactionTimeout,
            ResponseError::PolicyViolation,
            ResponseError::InvalidRequest,
            ResponseError::TransactionAbortable,
        ],
    };
    common_fields!(error_code);

    async fn handle(call: &Call, request: InitProducerIdRequest) -> Result<InitProducerIdResponse, CloseConnection> {
        let rejected = |error: ResponseError| {
            InitProducerIdResponse::default()
                .with_error_code(error.code())
                .with_producer_id((-1).into())
                .with_producer_epoch(-1)
        };
        let transactional_id = request.transactional_id.map(|id| id.to_string());
        if transactional_id.as_ref().is_some_and(String::is_empty) {
            return Ok(rejected(ResponseError::InvalidRequest));
        }
        let is_transactional = transactional_id.is_some();
        let caller = call.caller();
        let coordinator = &call.listener.api.coordinator;
        let init = |id: &str| {
            Ok::<_, RequestError>(InitTransactionalProducer {
                transactional_id: names::transactional_id(id)?,
                timeout_ms: u32::try_from(request.transaction_timeout_ms).unwrap_or(0),
                current: match request.producer_id.0 {
                    -1 => None,
                    id => Some(names::producer(id, request.producer_epoch.into())?),
                },
            })
        };
        let identity = match transactional_id.as_deref().map(init) {
            None => coordinator.init_idempotent_producer(&caller).await,
            Some(Ok(init)) => coordinator.init_transactional_producer(&caller, init).await,
            Some(Err(error)) => Err(error),
        };
        Ok(match identity {
            Ok(producer) => InitProducerIdResponse::default()
                .with_producer_id(producer.id.get().into())
                .with_producer_epoch(producer.epoch.get()),
            Err(error) => {
                let error = error::from_coordinator_error(&error);
                rejected(match downgrade_producer_fenced(error, call.version, 4) {
                    // A producer without a transactional id has no coordinator to look up. At this error, clients send
                    // the request again.
                    ResponseError::CoordinatorNotAvailable if !is_transactional => {
                        ResponseError::CoordinatorLoadInProgress
                    }
                    error => error,
                })
            }
        })
    }
}

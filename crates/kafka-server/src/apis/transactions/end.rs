//! EndTxn: commits or aborts a transaction.

use highwater_broker::requests::{ConnectionNumber, EndTransaction, names};
use highwater_record::TransactionResult;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ApiKey, EndTxnRequest, EndTxnResponse};

use super::super::{Call, CloseConnection, Handler, KnownErrors};
use super::downgrade_producer_fenced;
use crate::error;
use crate::layout::{Layout, int8, int16, int64, text};

pub(crate) struct EndTxn;

/// The first version whose response has the epoch for the producer's next transaction (KIP-890).
const NEXT_EPOCH_SINCE: i16 = 5;

impl Handler for EndTxn {
    type Request = EndTxnRequest;
    type Response = EndTxnResponse;
    const KEY: ApiKey = ApiKey::EndTxn;
    const VERSIONS: (i16, i16) = (0, 5);
    const LAYOUT: Layout = Layout { flexible: 3, fields: &[text(), int64(), int16(), int8()] };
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
            ResponseError::InvalidTxnState,
            ResponseError::TransactionAbortable,
        ],
    };
    common_fields!(error_code);

    async fn handle(call: &Call, request: EndTxnRequest) -> Result<EndTxnResponse, CloseConnection> {
        let ended = async {
            let end = EndTransaction {
                transactional_id: names::transactional_id(&request.transactional_id)?,
                producer: names::producer(request.producer_id.0, request.producer_epoch.into())?,
                result: if request.committed { TransactionResult::Commit } else { TransactionResult::Abort },
                keeps_epoch: call.version < NEXT_EPOCH_SINCE,
                connection: Some(ConnectionNumber(call.client.number)),
            };
            call.listener.api.coordinator.end_transaction(&call.caller(), end).await
        };
        let response = EndTxnResponse::default();
        Ok(match ended.await {
            Err(error) => {
                let error = downgrade_producer_fenced(error::from_coordinator_error(&error), call.version, 2);
                response.with_error_code(error.code())
            }
            Ok(_) if call.version < NEXT_EPOCH_SINCE => response,
            Ok(next) => response.with_producer_id(next.id.get().into()).with_producer_epoch(next.epoch.get()),
        })
    }
}

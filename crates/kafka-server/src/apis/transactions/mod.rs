//! The APIs of transactions: adding partitions and offsets, ending a transaction, and administration.
//!
//! There are two protocols. They differ in the producer epoch and in how partitions become part of a transaction.
//! Example: producer 7 has epoch 5 and writes to partition 0.
//!
//! - **Older clients** (EndTxn before version 5): the producer sends AddPartitionsToTxn for partition 0, and then the
//!   records. Its next transaction has epoch 5 again, because the response to EndTxn can't state another epoch. So a
//!   delayed request of the first transaction can't be told from one of the next.
//! - **Newer clients** (KIP-890): the first records make partition 0 part of the transaction. The response to EndTxn
//!   has epoch 6, which the next transaction uses. A delayed request of the first transaction still has epoch 5 and is
//!   fenced.

pub(super) mod describe;
pub(super) mod end;
pub(super) mod join;
pub(super) mod markers;

use kafka_protocol::error::ResponseError;

/// Replaces PRODUCER_FENCED by INVALID_PRODUCER_EPOCH if the request's `version` is below `since`, the first version
/// whose clients know PRODUCER_FENCED.
pub(super) fn downgrade_producer_fenced(error: ResponseError, version: i16, since: i16) -> ResponseError {
    match error {
        ResponseError::ProducerFenced if version < since => ResponseError::InvalidProducerEpoch,
        error => error,
    }
}

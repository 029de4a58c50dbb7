//! Encodes the failures of requests as protobuf.

use highwater_metadata::ClusterImage;
use highwater_proto::v1;
use highwater_record::BatchError;
use highwater_replica::partition::{PartitionError, partition_error};
use highwater_types::RequestError;

/// Encodes the failure of a request to one partition.
pub(crate) fn to_wire(error: &PartitionError, image: &ClusterImage) -> v1::Error {
    partition_error(error, image).into()
}

/// Returns the position of the batch that `error` is about, and the records that are at fault by themselves
/// (KIP-467).
pub(crate) fn batch_fault(error: &PartitionError) -> Option<v1::BatchFault> {
    let PartitionError::Batch(error) = error else { return None };
    let records = match error {
        BatchError::Rejected { records, .. } => {
            let fault = |(index, problem): &(u32, _)| v1::RecordFault { index: *index, message: format!("{problem}") };
            records.named.iter().map(fault).collect()
        }
        BatchError::RecordTooLarge { index, .. } => {
            vec![v1::RecordFault { index: *index, message: error.to_string() }]
        }
        _ => Vec::new(),
    };
    Some(v1::BatchFault { position: error.position()? as u64, records })
}

/// Creates the error for an invalid request. `message` says what is wrong with it.
pub(crate) fn invalid(message: impl Into<String>) -> v1::Error {
    RequestError::invalid(message).into()
}

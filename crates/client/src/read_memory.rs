//! Lets the readers of a service in a broker share a budget for decompressed records.

use highwater_env::ByteShare;
use highwater_record::{Batch, BatchError, Compression, Records};
use highwater_security::ShareOwner;

/// The memory of a client's consumers and queue workers. The default has no limit.
///
/// A reader checks for room, and then decodes a batch without yielding. So a share is exceeded by at most one batch, or
/// one response of a queue, for each thread.
#[derive(Clone, Default)]
pub(crate) struct ReadMemory(pub Option<ByteShare<ShareOwner>>);

impl ReadMemory {
    pub fn has_room(&self) -> bool {
        self.0.as_ref().is_none_or(|share| share.has_room(1))
    }

    pub async fn wait_for_room(&self) {
        if let Some(share) = &self.0 {
            share.wait_for_room(1).await;
        }
    }

    /// Returns the records of a batch. If they were compressed, they are charged until the last of them is dropped.
    pub fn decode(&self, batch: &Batch, limit_bytes: usize) -> Result<Records, BatchError> {
        let records = batch.records(limit_bytes)?;
        match &self.0 {
            Some(share) if batch.header().attributes.compression() != Compression::None => {
                let charge = share.charge(records.body_bytes());
                Ok(records.keep_with_body(charge))
            }
            _ => Ok(records),
        }
    }
}

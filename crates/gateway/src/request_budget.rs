//! The budget for decoded publish requests. Each call holds one while it waits for its quota or for the producer. 15 KB
//! on the wire can be 16 MiB after decompression, and a record of two bytes takes hundreds in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use highwater_limits::{Charge, FairBytes};
use highwater_proto::v1;
use highwater_security::ShareOwner;
use highwater_types::ErrorCode;
use prost::Message as _;
use tonic::Extensions;

use crate::GatewayLimits;
use crate::caller::Caller;
use crate::publish::RESULT_BYTES;

/// A request that takes at most this much memory is not charged.
const FREE_BYTES: usize = 32 << 10;

pub(crate) struct RequestBudget(FairBytes<ShareOwner>);

/// The size of the largest request of a call, with the fields that the decoder has skipped. The decoder
/// writes it, and the call finds it among its extensions.
#[derive(Clone, Default)]
pub(crate) struct LargestRequest(Arc<AtomicUsize>);

impl LargestRequest {
    pub fn note(&self, bytes: usize) {
        self.0.fetch_max(bytes, Relaxed);
    }
}

/// The share of one call. A stream keeps the share of its largest request, because its decoder keeps that buffer.
pub(crate) struct RequestShare {
    largest: LargestRequest,
    /// The size of the decoder's buffer that a subscribed stream was last admitted with.
    covered_buffer: usize,
    user: ShareOwner,
    charge: Option<Charge<ShareOwner>>,
}

/// Returns the memory of decoded records and of their results, without their contents.
fn overhead_bytes(records: &Vec<v1::PublishRecord>) -> usize {
    let headers: usize = records.iter().map(|record| record.headers.capacity()).sum();
    records.capacity() * size_of::<v1::PublishRecord>()
        + headers * size_of::<v1::RecordHeader>()
        + records.len() * RESULT_BYTES
}

impl RequestBudget {
    pub fn new(limits: &GatewayLimits) -> Self {
        Self(FairBytes::new(limits.request_bytes_max))
    }

    pub fn used(&self) -> usize {
        self.0.used()
    }

    /// Lets `share` cover `request`, and no earlier one. Fails if the client has its share of the budget.
    pub fn cover(&self, share: &mut RequestShare, request: &v1::PublishRequest) -> Result<(), v1::Error> {
        share.charge = None;
        let bytes = share.largest.0.load(Relaxed) + overhead_bytes(&request.records) + request.encoded_len();
        share.charge = self.charge(&share.user, bytes)?;
        Ok(())
    }

    /// Lets the share of a subscribed stream cover its decoder's buffer. Fails as [`Self::cover`] does.
    pub fn cover_decoder(&self, share: &mut RequestShare) -> Result<(), v1::Error> {
        let bytes = share.largest.0.load(Relaxed);
        if std::mem::replace(&mut share.covered_buffer, bytes) < bytes {
            share.charge = None;
            share.charge = self.charge(&share.user, bytes)?;
        }
        Ok(())
    }

    /// Charges for the records of a transaction, and for the batches that they become. Fails as [`Self::cover`] does.
    pub fn charge_transaction(
        &self,
        share: &mut RequestShare,
        request: &v1::SubscribeTransaction,
    ) -> Result<Option<Charge<ShareOwner>>, v1::Error> {
        let overhead: usize = request.publish.iter().map(|output| overhead_bytes(&output.records)).sum();
        // A user that holds nothing else is admitted with a request of any size.
        share.charge = None;
        let charge = self.charge(&share.user, 2 * (overhead + request.encoded_len()));
        self.release_request(share);
        charge
    }

    fn charge(&self, user: &ShareOwner, bytes: usize) -> Result<Option<Charge<ShareOwner>>, v1::Error> {
        if bytes <= FREE_BYTES {
            return Ok(None);
        }
        let budget = self.0.share(user.clone());
        if !budget.has_room(bytes) {
            let message = "this client has reached its share of the memory for publish requests, which follows \
                           node.memory_bytes; try again later, or close idle streams, which keep the memory of their \
                           largest request";
            return Err(v1::Error::new(ErrorCode::Throttled, message));
        }
        Ok(Some(budget.charge(bytes)))
    }

    /// Lets the share of a stream that has passed on its request cover only the decoder's buffer.
    pub fn release_request(&self, share: &mut RequestShare) {
        let bytes = share.largest.0.load(Relaxed);
        share.charge = (bytes > FREE_BYTES).then(|| self.0.share(share.user.clone()).charge(bytes));
    }
}

impl RequestShare {
    pub fn new(call: &Extensions, client: &Caller) -> Self {
        Self {
            largest: call.get().cloned().unwrap_or_default(),
            covered_buffer: 0,
            user: client.share_owner(),
            charge: None,
        }
    }
}

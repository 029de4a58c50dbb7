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
const FREE_BYTES: usize = 64 << 10;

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
    user: ShareOwner,
    charge: Option<Charge<ShareOwner>>,
}

/// Returns the memory of a request and of its results, without the decoder's buffer.
fn decoded_bytes(request: &v1::PublishRequest) -> usize {
    let headers: usize = request.records.iter().map(|record| record.headers.capacity()).sum();
    request.records.capacity() * size_of::<v1::PublishRecord>()
        + headers * size_of::<v1::RecordHeader>()
        + request.records.len() * RESULT_BYTES
        + request.encoded_len()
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
        let bytes = share.largest.0.load(Relaxed) + decoded_bytes(request);
        if bytes > FREE_BYTES {
            let budget = self.0.share(share.user.clone());
            if !budget.has_room(bytes) {
                let message = "this client has reached its share of the memory for publish requests, which follows \
                               node.memory_bytes; try again later, or close idle streams, which keep the memory of \
                               their largest request";
                return Err(v1::Error::new(ErrorCode::Throttled, message));
            }
            share.charge = Some(budget.charge(bytes));
        }
        Ok(())
    }

    /// Lets the share of a stream that has passed on its request cover only the decoder's buffer.
    pub fn release_request(&self, share: &mut RequestShare) {
        let bytes = share.largest.0.load(Relaxed);
        share.charge = (bytes > FREE_BYTES).then(|| self.0.share(share.user.clone()).charge(bytes));
    }
}

impl RequestShare {
    pub fn new(call: &Extensions, client: &Caller) -> Self {
        Self { largest: call.get().cloned().unwrap_or_default(), user: client.share_owner(), charge: None }
    }
}

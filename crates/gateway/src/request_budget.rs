//! The budget for decoded publish requests. Each stream holds one while it waits for its quota or for the producer, and
//! 15 KB on the wire can be 16 MiB after decompression.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use highwater_limits::{FairSlots, Slot};
use highwater_proto::v1;
use highwater_security::ShareOwner;
use highwater_types::ErrorCode;
use tonic::Extensions;

use crate::GatewayLimits;
use crate::caller::Caller;

/// The bytes for which a request takes one slot. A smaller request takes none.
const SLOT_BYTES: usize = 64 << 10;
/// The budget holds this many requests of the largest size.
const LARGEST_REQUESTS: usize = 32;

pub(crate) struct RequestBudget(FairSlots<ShareOwner>);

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
    slots: Vec<Slot<ShareOwner>>,
}

impl RequestBudget {
    pub fn new(limits: &GatewayLimits) -> Self {
        Self(FairSlots::new(LARGEST_REQUESTS * limits.message_bytes_max.div_ceil(SLOT_BYTES)))
    }

    /// Lets `share` grow until it covers the last request. Fails if the client has its share of the budget.
    pub fn cover(&self, share: &mut RequestShare, client: &Caller) -> Result<(), v1::Error> {
        let needed = share.largest.0.load(Relaxed) / SLOT_BYTES;
        let message = "this client has reached its share of the memory for publish requests; try again later, \
                       or close idle streams, which keep the memory of their largest request";
        while share.slots.len() < needed {
            let slot = self.0.try_acquire(client.share_owner());
            share.slots.push(slot.ok_or_else(|| v1::Error::new(ErrorCode::Throttled, message))?);
        }
        Ok(())
    }
}

impl RequestShare {
    pub fn of(call: &Extensions) -> Self {
        Self { largest: call.get().cloned().unwrap_or_default(), slots: Vec::new() }
    }
}

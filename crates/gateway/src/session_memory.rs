//! The budget for what streams, and publishers with an id, keep between their requests.
//!
//! Most of that grows with their partitions, so each is charged before it takes further ones. The session of an idle
//! publisher can be opened again, so such sessions are closed before anything is rejected.

use std::sync::{Arc, Weak};

use highwater_limits::{Charge, FairBytes};
use highwater_proto::v1;
use highwater_security::ShareOwner;
use highwater_types::ErrorCode;
use parking_lot::Mutex;

use crate::publisher::Publishers;

/// The tasks of a stream, and the small requests and responses that need no room in another budget.
const STREAM_BYTES: usize = 64 << 10;
/// The memory for one partition of a stream, at the stream and in its fetches.
const STREAM_PARTITION_BYTES: usize = 2 << 10;
/// The tasks of a transactional producer, and its streams to leaders.
const PRODUCER_BYTES: usize = 32 << 10;
/// The queue that a producer has for each partition of its topics.
const PRODUCER_PARTITION_BYTES: usize = 512;
/// A batch with its request and its response, without its records.
const BATCH_BYTES: usize = 2 << 10;

pub(crate) struct SessionMemory {
    budget: FairBytes<ShareOwner>,
    publishers: Weak<Publishers>,
}

/// The memory of one stream or one producer.
pub(crate) struct SessionCharge {
    charge: Mutex<Charge<ShareOwner>>,
    user: ShareOwner,
    publishers: Weak<Publishers>,
}

impl SessionMemory {
    pub fn new(bytes: usize, publishers: &Arc<Publishers>) -> Self {
        Self { budget: FairBytes::new(bytes), publishers: Arc::downgrade(publishers) }
    }

    pub fn used(&self) -> usize {
        self.budget.used()
    }

    /// Returns a charge that covers nothing yet.
    pub fn empty_charge(&self, user: ShareOwner) -> SessionCharge {
        let charge = Mutex::new(self.budget.share(user.clone()).charge(0));
        SessionCharge { charge, user, publishers: Weak::clone(&self.publishers) }
    }
}

impl SessionCharge {
    pub fn user(&self) -> &ShareOwner {
        &self.user
    }

    /// Covers a stream that reads so many partitions. Fails if its user has no room.
    pub fn cover_stream(&self, partitions: usize) -> Result<(), v1::Error> {
        self.cover(STREAM_BYTES + partitions * STREAM_PARTITION_BYTES)
    }

    /// Covers a producer whose topics have so many partitions, while it writes `records`. Fails if its user has no
    /// room.
    pub fn cover_producer(&self, partitions: usize, records: usize) -> Result<(), v1::Error> {
        self.cover(PRODUCER_BYTES + partitions * PRODUCER_PARTITION_BYTES + records.min(partitions) * BATCH_BYTES)
    }

    fn cover(&self, bytes: usize) -> Result<(), v1::Error> {
        while !self.charge.lock().try_resize(bytes) {
            if !self.publishers.upgrade().is_some_and(|publishers| publishers.close_longest_idle(&self.user)) {
                let message = format!(
                    "this needs {} KiB, and the streams and publishers of this user have their share of \
                     gateway.session_bytes_max on this broker; try another broker or later, or use fewer partitions",
                    bytes >> 10
                );
                return Err(v1::Error::new(ErrorCode::Throttled, message));
            }
        }
        Ok(())
    }
}

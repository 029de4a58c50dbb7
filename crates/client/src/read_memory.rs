//! Lets the readers of a service in a broker share budgets for the records that they hold.
//!
//! Fetched batches and decoded records have separate budgets. With one, the batches that wait to be decoded could leave
//! no room for decoding them.
//!
//! A reader checks for room, and is then charged without yielding. So a share is exceeded by at most one response or
//! one batch for each thread. Without room, a reader still gets [`SMALL_BYTES`] at a time, so that large reads of a
//! user do not stop its small ones. Only a worker keeps each response, so its fetches in flight can exceed the share.

use bytes::Bytes;
use highwater_limits::{ByteShare, Charge};
use highwater_record::{Batch, BatchError, Compression, Records};
use highwater_security::ShareOwner;

/// A response or a decoded batch of up to this size needs no room.
pub(crate) const SMALL_BYTES: usize = 64 << 10;
/// Why a reader without room makes no progress.
pub(crate) const NO_ROOM: &str = "the streams of this user have their share of gateway.read_bytes_max on this broker; \
                                  read or close other streams, or raise that setting";

/// The memory of a client's consumers and queue workers. The default has no limit.
#[derive(Clone, Default)]
pub(crate) struct ReadMemory(Option<Shares>);

#[derive(Clone)]
struct Shares {
    fetched: ByteShare<ShareOwner>,
    decoded: ByteShare<ShareOwner>,
}

struct ChargedBytes {
    bytes: Bytes,
    _charge: Charge<ShareOwner>,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl ReadMemory {
    pub fn new(fetched: ByteShare<ShareOwner>, decoded: ByteShare<ShareOwner>) -> Self {
        Self(Some(Shares { fetched, decoded }))
    }

    pub fn can_fetch(&self) -> bool {
        self.0.as_ref().is_none_or(|shares| shares.fetched.has_room(1))
    }

    pub fn can_decode(&self) -> bool {
        self.0.as_ref().is_none_or(|shares| shares.decoded.has_room(1))
    }

    pub fn has_room(&self) -> bool {
        self.can_fetch() && self.can_decode()
    }

    pub async fn wait_until_can_decode(&self) {
        if let Some(shares) = &self.0 {
            shares.decoded.wait_for_room(1).await;
        }
    }

    /// Waits until each budget has had room.
    pub async fn wait_for_room(&self) {
        if let Some(shares) = &self.0 {
            shares.fetched.wait_for_room(1).await;
            shares.decoded.wait_for_room(1).await;
        }
    }

    /// Returns whether a response with so many bytes of batches can be kept.
    pub fn admits_fetched(&self, bytes: usize) -> bool {
        bytes <= SMALL_BYTES || self.can_fetch()
    }

    /// Charges the batches of a response until they are dropped.
    pub fn charge_fetched<'a>(&self, batches: impl Iterator<Item = &'a mut Bytes>) {
        let Some(shares) = &self.0 else { return };
        for bytes in batches.filter(|bytes| !bytes.is_empty()) {
            let charge = shares.fetched.charge(bytes.len());
            *bytes = Bytes::from_owner(ChargedBytes { bytes: std::mem::take(bytes), _charge: charge });
        }
    }

    /// Returns whether `batch` can be decoded now.
    pub fn admits(&self, batch: &Batch) -> bool {
        let is_too_large = || matches!(batch.records(SMALL_BYTES), Err(BatchError::DecompressedTooLarge { .. }));
        self.can_decode() || (batch.bytes().len() <= SMALL_BYTES && !is_too_large())
    }

    /// Returns the records of a batch. If they were compressed, they are charged until the last of them is dropped.
    pub fn decode(&self, batch: &Batch, limit_bytes: usize) -> Result<Records, BatchError> {
        let records = batch.records(limit_bytes)?;
        match &self.0 {
            Some(shares) if batch.header().attributes.compression() != Compression::None => {
                let charge = shares.decoded.charge(records.body_bytes());
                Ok(records.keep_with_body(charge))
            }
            _ => Ok(records),
        }
    }
}

//! Lets the readers of a service in a broker share budgets for the records that they hold.
//!
//! Fetched batches and decoded records have separate budgets. With one, the batches that wait to be decoded could leave
//! no room for decoding them.
//!
//! A reader checks for room, and is then charged without yielding. So a share is exceeded by at most one response or
//! one batch for each thread. Without room, a reader still gets [`SMALL_BYTES`] at a time, so that large reads of a
//! user do not stop its small ones. A larger fetch reserves its memory first: see [`FetchSizer`].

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

/// Chooses the sizes of the fetches on one stream, and reserves their memory before they are sent. Without that, all
/// readers that begin together would find room, and then get their responses together.
///
/// A fetch at the end of a log may wait for long, so it is small and reserves nothing.
#[derive(Default)]
pub(crate) struct FetchSizer {
    /// The last response was large, so the next one is likely to come at once.
    is_behind: bool,
}

/// The memory for the response to one fetch.
#[derive(Default)]
pub(crate) struct Reservation(Option<Charge<ShareOwner>>);

impl FetchSizer {
    /// Returns the bytes for which the next fetch may ask, of the `wanted` ones.
    pub fn reserve(&self, memory: &ReadMemory, wanted: usize) -> (usize, Reservation) {
        match &memory.0 {
            None => (wanted, Reservation(None)),
            Some(shares) if self.is_behind && shares.fetched.has_room(wanted) => {
                (wanted, Reservation(Some(shares.fetched.charge(wanted))))
            }
            Some(_) => (wanted.min(SMALL_BYTES), Reservation(None)),
        }
    }

    /// Notes the bytes of the batches in a response. One that the limit has cut has at least half of them, or the next
    /// one has.
    pub fn note_response(&mut self, bytes: usize) {
        self.is_behind = bytes >= SMALL_BYTES / 2;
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
    pub fn admits_fetched(&self, bytes: usize, reserved: Reservation) -> bool {
        bytes <= SMALL_BYTES || reserved.0.is_some() || self.can_fetch()
    }

    /// Charges the batches of a response until they are dropped.
    pub fn charge_fetched<'a>(&self, batches: impl Iterator<Item = &'a mut Bytes>) {
        let Some(shares) = &self.0 else { return };
        for bytes in batches.filter(|bytes| !bytes.is_empty()) {
            *bytes = shares.fetched.charge(bytes.len()).attach(std::mem::take(bytes));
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

#[cfg(test)]
mod tests {
    use highwater_limits::FairBytes;

    use super::*;

    #[test]
    fn only_readers_that_are_behind_get_large_fetches_and_only_as_many_as_fit() {
        let [fetched, decoded] = [4 << 20; 2].map(|bytes| FairBytes::new(bytes).share(ShareOwner::Address(None)));
        let (memory, mut sizer) = (ReadMemory::new(fetched, decoded), FetchSizer::default());
        assert_eq!(sizer.reserve(&memory, 1 << 20).0, SMALL_BYTES);
        assert_eq!(sizer.reserve(&ReadMemory::default(), 1 << 20).0, 1 << 20);
        sizer.note_response(SMALL_BYTES);
        let fetches: Vec<_> = (0..4).map(|_| sizer.reserve(&memory, 1 << 20)).collect();
        assert_eq!(Vec::from_iter(fetches.iter().map(|(bytes, _)| *bytes)), [1 << 20, 1 << 20, 1 << 20, SMALL_BYTES]);
        drop(fetches);
        assert_eq!(sizer.reserve(&memory, 1 << 20).0, 1 << 20);
        sizer.note_response(100);
        assert_eq!(sizer.reserve(&memory, 1 << 20).0, SMALL_BYTES);
    }
}

//! Lets the readers of a service in a broker share budgets for the records that they hold.
//!
//! Fetched batches and decoded records have separate budgets. With one, the batches that wait to be decoded could leave
//! no room for decoding them.
//!
//! A reader checks for room, and is then charged without yielding. So a share is exceeded by at most one response or
//! one batch for each thread. Without room, a reader still gets [`SMALL_BYTES`] at a time, so that large reads of a
//! user do not stop its small ones. A larger fetch reserves its memory first: see [`FetchSizer`].

use std::sync::Arc;

use bytes::Bytes;
use highwater_limits::{ByteShare, Charge};
use highwater_proto::v1;
use highwater_record::{Batch, BatchError, Compression, Records};
use highwater_security::ShareOwner;

use crate::ConsumeError;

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
    admit_partitions: AdmitPartitions,
}

/// Reserves the memory for a member of a group or a queue that is to have so many partitions.
pub type AdmitPartitions = Arc<dyn Fn(usize) -> Result<(), v1::Error> + Send + Sync>;

/// Chooses the sizes of the fetches on one stream, and reserves their memory before they are sent. Without that, all
/// readers that begin together would find room, and then get their responses together.
///
/// A fetch at the end of a log may wait for long, so it is small and reserves nothing. A broker withholds a batch that
/// is larger than the fetch, and states its size. The next fetch waits for room, and reserves that size.
#[derive(Default)]
pub(crate) struct FetchSizer {
    /// The last response was large, so the next one is likely to come at once.
    is_behind: bool,
    /// The size of a batch that was withheld, or 0.
    withheld_bytes: usize,
}

/// The limits of one fetch, and the memory for its response.
pub(crate) struct Reservation {
    pub max_bytes: usize,
    /// The limit for the first batch, which may be larger than `max_bytes`. 0: there is none.
    pub first_batch_bytes_max: usize,
    /// The fetch must not wait at the broker, because it holds much memory, and its batch may be gone.
    pub is_for_withheld_batch: bool,
    charge: Option<Charge<ShareOwner>>,
}

impl FetchSizer {
    /// Returns whether the next fetch has to wait until [`ReadMemory::can_fetch`].
    pub fn needs_room(&self) -> bool {
        self.withheld_bytes > 0
    }

    /// Returns the limits of the next fetch, which wants so many bytes.
    pub fn reserve(&self, memory: &ReadMemory, wanted: usize) -> Reservation {
        let small = wanted.min(SMALL_BYTES);
        let (max_bytes, first_batch_bytes_max, charge) = match memory.0.as_ref().map(|shares| &shares.fetched) {
            None => (wanted, 0, None),
            // A wait for the batch's whole size could last forever while smaller ones come and go.
            Some(share) if self.needs_room() && share.has_room(1) => {
                let bytes = self.withheld_bytes.max(wanted);
                (wanted, bytes, Some(share.charge(bytes)))
            }
            Some(share) if self.is_behind && share.has_room(wanted) => (wanted, wanted, Some(share.charge(wanted))),
            Some(_) => (small, SMALL_BYTES, None),
        };
        let is_for_withheld_batch = self.needs_room() && charge.is_some();
        Reservation { max_bytes, first_batch_bytes_max, is_for_withheld_batch, charge }
    }

    /// Notes the `bytes` of the batches in a response. One that the limit has cut has at least half of them, or the
    /// next one has.
    ///
    /// The fetch for a withheld batch may get the small batches of another partition. The next one then tries again.
    pub fn note_response(&mut self, reserved: &Reservation, bytes: usize, withheld_bytes: usize) {
        self.is_behind = bytes >= SMALL_BYTES / 2;
        if withheld_bytes > 0 || (reserved.is_for_withheld_batch && (bytes == 0 || bytes >= self.withheld_bytes)) {
            self.withheld_bytes = withheld_bytes;
        }
    }
}

impl ReadMemory {
    pub fn new(
        fetched: ByteShare<ShareOwner>,
        decoded: ByteShare<ShareOwner>,
        admit_partitions: AdmitPartitions,
    ) -> Self {
        Self(Some(Shares { fetched, decoded, admit_partitions }))
    }

    /// Fails if there is no memory for a member of `group` with `count` partitions.
    pub fn admit_partitions(&self, group: &str, count: usize) -> Result<(), ConsumeError> {
        let admitted = self.0.as_ref().map_or(Ok(()), |shares| (shares.admit_partitions)(count));
        admitted.map_err(|error| ConsumeError::Group {
            group: group.to_owned(),
            code: error.error_code(),
            message: error.message,
        })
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

    /// Returns whether a response with so many bytes of batches can be kept. Brokers of release 0.7 withhold no batch.
    pub fn admits_fetched(&self, bytes: usize, reserved: Reservation) -> bool {
        bytes <= SMALL_BYTES || reserved.charge.is_some() || self.can_fetch()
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

    fn memory() -> ReadMemory {
        let [fetched, decoded] = [4 << 20; 2].map(|bytes| FairBytes::new(bytes).share(ShareOwner::Address(None)));
        ReadMemory::new(fetched, decoded, Arc::new(|_| Ok(())))
    }

    #[test]
    fn only_readers_that_are_behind_get_large_fetches_and_only_as_many_as_fit() {
        let (memory, mut sizer) = (memory(), FetchSizer::default());
        let small = sizer.reserve(&memory, 1 << 20);
        assert_eq!(small.max_bytes, SMALL_BYTES);
        assert_eq!(sizer.reserve(&ReadMemory::default(), 1 << 20).max_bytes, 1 << 20);
        sizer.note_response(&small, SMALL_BYTES, 0);
        let fetches = [(); 4].map(|()| sizer.reserve(&memory, 1 << 20));
        assert_eq!(fetches.map(|fetch| fetch.max_bytes), [1 << 20, 1 << 20, 1 << 20, SMALL_BYTES]);
        assert_eq!(sizer.reserve(&memory, 1 << 20).max_bytes, 1 << 20);
        sizer.note_response(&small, 100, 0);
        assert_eq!(sizer.reserve(&memory, 1 << 20).max_bytes, SMALL_BYTES);
    }

    #[test]
    fn a_withheld_batch_beyond_the_budget_is_reserved_by_one_reader_at_a_time_until_it_arrives() {
        const LARGE: usize = 20 << 20;
        let (memory, mut sizer) = (memory(), FetchSizer::default());
        sizer.note_response(&sizer.reserve(&memory, 1 << 20), 0, LARGE);
        let [first, second] = [(); 2].map(|()| sizer.reserve(&memory, 1 << 20));
        assert_eq!([first.first_batch_bytes_max, second.first_batch_bytes_max], [LARGE, SMALL_BYTES]);
        sizer.note_response(&second, 0, 0);
        sizer.note_response(&first, 100, 0);
        assert!(sizer.needs_room(), "neither response had the batch");
        sizer.note_response(&first, LARGE, 0);
        assert!(!sizer.needs_room());
    }
}

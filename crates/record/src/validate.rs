//! Checks the batches that a producer sends, before the leader appends them.
//!
//! **Invariant**: every client of the format can read a batch that passes these checks, and decompressing it
//! takes no more memory than the limits allow. The batch has nothing that only the broker may write, such as
//! control records or append times.

use bytes::Bytes;
use highwater_types::{ProducerEpoch, ProducerId, Sequence, TimestampMs, TimestampType};

use crate::batch::{self, decompress_error};
use crate::checked_records::CheckedRecords;
use crate::compression::{self, DecompressError};
use crate::header::{BatchHeader, HEADER_LEN};
use crate::header_search::HeaderSearch;
use crate::sliding::SlidingCheck;
use crate::varint::Cursor;
use crate::{Batch, BatchError, Compression};

/// The limits for batches of producers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProduceLimits {
    /// The largest batch in bytes, as it was sent: compressed and with its header.
    pub batch_bytes_max: usize,
    /// The largest record in bytes, after decompression.
    pub record_bytes_max: usize,
    /// The most bytes to which all batches of one call together may decompress.
    pub decompressed_bytes_max: usize,
    /// Each record must have a key. Compacted topics need that.
    pub keys_required: bool,
    /// The lowest and the highest timestamp that a record may have. Records without a timestamp
    /// (`TimestampMs::NONE`) always pass.
    pub timestamps: (TimestampMs, TimestampMs),
}

impl ProduceLimits {
    /// Allows all timestamps, also those before 1970, which are negative.
    pub const ANY_TIME: (TimestampMs, TimestampMs) = (TimestampMs::new(i64::MIN), TimestampMs::new(i64::MAX));
}

impl Default for ProduceLimits {
    fn default() -> Self {
        Self {
            batch_bytes_max: 1 << 20,
            record_bytes_max: 1 << 20,
            decompressed_bytes_max: 64 << 20,
            keys_required: false,
            timestamps: Self::ANY_TIME,
        }
    }
}

/// The largest size in bytes, after decompression, of a batch that is decompressed and checked in one go. Few
/// batches are larger, and many threads can have this much memory at a time.
const AT_ONCE_BYTES_MAX: usize = 4 << 20;

/// Checks the batches in `bytes`, which a producer sent one after the other. Fails if any of them is invalid,
/// and then returns none.
///
/// The checks cover the CRC, the structure of every record (after decompression), the offset deltas (0, 1, 2
/// and so on up to the stated count), timestamps, sizes, and attributes that only the broker may set.
///
/// If the header's greatest timestamp is not that of the records, it is corrected, as in Kafka. Some clients do
/// not set it, but retention and look-ups by time depend on it.
///
/// This function checks everything in one go. Brokers use [`Validation`], because their threads have to serve
/// other clients too.
pub fn validate_produce(bytes: Bytes, limits: &ProduceLimits) -> Result<Vec<Batch>, BatchError> {
    let mut validation = Validation::new(bytes, *limits);
    loop {
        if let Step::Done(batches) = validation.advance(&mut { usize::MAX }, true)? {
            return Ok(batches);
        }
    }
}

/// Does the same as [`validate_produce`] in steps of bounded length, however many records a client has packed
/// into a few bytes (T47).
///
/// A batch that decompresses to 4 MiB or less is decompressed and checked in one go, and takes no memory
/// between steps. A larger batch is checked in a window that slides over its records (`sliding`) and stays in
/// memory from step to step. The window normally takes about 2 MiB. It can take as much as the whole batch with
/// raw snappy blocks, and with zstd windows above 8 MiB.
pub struct Validation {
    bytes: Bytes,
    limits: ProduceLimits,
    /// The position in `bytes` of the batch that is being checked or comes next.
    start: usize,
    checked: Vec<Batch>,
    /// The number of bytes to which the remaining batches may decompress.
    decompressed_bytes_left: usize,
    /// The batch at `start`, if it has to be checked in a window.
    large_batch: Option<Batch>,
    /// The window over `large_batch`, once its check has begun.
    window: Option<SlidingCheck>,
    at_once_bytes_max: usize,
    header_search: Option<HeaderSearch>,
}

/// The result of a step.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// All batches are valid.
    Done(Vec<Batch>),
    /// The budget is used up. Another step is needed.
    More,
    /// The next batch is large. The next step needs `may_be_large`.
    Large,
}

impl Validation {
    pub fn new(bytes: Bytes, limits: ProduceLimits) -> Self {
        Self {
            bytes,
            limits,
            start: 0,
            checked: Vec::with_capacity(1),
            decompressed_bytes_left: limits.decompressed_bytes_max,
            large_batch: None,
            window: None,
            at_once_bytes_max: AT_ONCE_BYTES_MAX,
            header_search: None,
        }
    }

    /// Searches the records for a header with this name, and with a value for which `is_wanted` returns true. Looks at
    /// the first 100 records of each batch, but not at those of large batches. Call this before the first step.
    pub fn search_header(&mut self, name: &'static str, is_wanted: fn(&[u8]) -> bool) {
        self.header_search = Some(HeaderSearch { name, is_wanted, found: None });
    }

    /// Returns the value of the first header that [`search_header`](Self::search_header) asked for, in the batches that
    /// were checked so far.
    pub fn found_header(&self) -> Option<&Bytes> {
        self.header_search.as_ref()?.found.as_ref()
    }

    /// Takes a step: checks about `budget` bytes of decompressed records, and subtracts them from `budget`.
    /// `may_be_large` allows the check of a large batch, which takes memory until that batch is done; the
    /// caller should allow it for one validation at a time. Must not be called again after an error.
    pub fn advance(&mut self, budget: &mut usize, may_be_large: bool) -> Result<Step, BatchError> {
        self.step(budget, may_be_large).map_err(|error| error.shifted(self.start))
    }

    fn step(&mut self, budget: &mut usize, may_be_large: bool) -> Result<Step, BatchError> {
        if self.bytes.is_empty() {
            return Err(BatchError::Empty { found: 0 });
        }
        let mut unpacked = Vec::new();
        loop {
            if let Some(batch) = self.large_batch.take() {
                if !may_be_large {
                    self.large_batch = Some(batch);
                    return Ok(Step::Large);
                }
                match self.check_in_window(&batch, budget)? {
                    Some(max_timestamp) => self.accept(batch, max_timestamp),
                    None => {
                        self.large_batch = Some(batch);
                        return Ok(Step::More);
                    }
                }
            }
            if self.start == self.bytes.len() {
                return Ok(Step::Done(std::mem::take(&mut self.checked)));
            }
            if *budget == 0 {
                return Ok(Step::More);
            }
            let rest = &self.bytes[self.start..];
            let length = check_envelope(rest, &self.limits)?;
            let batch = Batch::from_bytes(self.bytes.slice(self.start..self.start + length))?;
            check_rules(batch.header())?;
            match self.check_at_once(&batch, &mut unpacked, budget)? {
                Some(max_timestamp) => self.accept(batch, max_timestamp),
                None => self.large_batch = Some(batch),
            }
        }
    }

    fn accept(&mut self, batch: Batch, max_timestamp: TimestampMs) {
        self.start += batch.bytes().len();
        self.checked.push(if max_timestamp == batch.header().max_timestamp {
            batch
        } else {
            batch.with_max_timestamp(max_timestamp)
        });
    }

    /// Decompresses and checks a batch in one go. Returns the greatest timestamp of its records, or `None` if
    /// the batch is too large for this.
    fn check_at_once(
        &mut self,
        batch: &Batch,
        unpacked: &mut Vec<u8>,
        budget: &mut usize,
    ) -> Result<Option<TimestampMs>, BatchError> {
        let body = &batch.bytes()[HEADER_LEN..];
        let codec = batch.header().attributes.compression();
        let records = if codec == Compression::None {
            body
        } else {
            let most = self.decompressed_bytes_left.min(self.at_once_bytes_max);
            match compression::decompress(codec, body, most, unpacked) {
                Ok(()) => self.decompressed_bytes_left -= unpacked.len(),
                Err(DecompressError::TooLarge) if most < self.decompressed_bytes_left => {
                    *budget = budget.saturating_sub(most);
                    return Ok(None);
                }
                Err(error) => return Err(self.decompress_error(codec, error)),
            }
            unpacked
        };
        *budget = budget.saturating_sub(records.len());
        let mut checked = CheckedRecords::default();
        let mut cursor = Cursor::new(records, 0);
        while checked.has_more(batch.header()) {
            checked.check_next(batch.header(), &self.limits, &mut cursor)?;
        }
        let max_timestamp = checked.finish(cursor.remaining())?;
        if let Some(search) = &mut self.header_search {
            search.search(batch.header(), records);
        }
        Ok(Some(max_timestamp))
    }

    /// Checks a large batch in a window. Returns the greatest timestamp of its records, or `None` if the budget
    /// was used up first.
    fn check_in_window(&mut self, batch: &Batch, budget: &mut usize) -> Result<Option<TimestampMs>, BatchError> {
        let header = batch.header();
        let codec = header.attributes.compression();
        let mut window = match self.window.take() {
            Some(window) => window,
            None => SlidingCheck::new(codec, batch.bytes().slice(HEADER_LEN..))
                .map_err(|e| self.decompress_error(codec, e))?,
        };
        while *budget > 0 {
            match window
                .decompress_next(self.decompressed_bytes_left)
                .map_err(|error| self.decompress_error(codec, error))?
            {
                Some(length) => {
                    self.decompressed_bytes_left -= length;
                    *budget = budget.saturating_sub(length);
                    window.check_complete_records(header, &self.limits)?;
                }
                None => return window.finish(header, &self.limits).map(Some),
            }
        }
        self.window = Some(window);
        Ok(None)
    }

    fn decompress_error(&self, codec: Compression, error: DecompressError) -> BatchError {
        decompress_error(codec, self.limits.decompressed_bytes_max, error)
    }
}

/// Checks the size of the batch at the start of `rest`, and that all of it is there. Returns its length in
/// bytes.
fn check_envelope(rest: &[u8], limits: &ProduceLimits) -> Result<usize, BatchError> {
    let size = crate::header::total_len(rest)?;
    if size > limits.batch_bytes_max {
        return Err(BatchError::BatchTooLarge { at: 0, size, limit: limits.batch_bytes_max });
    }
    batch::whole_len(rest)
}

/// Checks that the header has nothing that only a broker may write, and that the producer's fields fit
/// together.
fn check_rules(header: &BatchHeader) -> Result<(), BatchError> {
    let rule = |rule| Err(BatchError::Rule { at: 0, rule });
    let attributes = header.attributes;
    if attributes.is_control() {
        return rule("a producer can't write control batches");
    }
    if attributes.has_unknown_bits() {
        return rule("it has attribute bits that have no meaning");
    }
    if attributes.timestamp_type() == TimestampType::LogAppendTime {
        return rule(
            "a producer can't set the attribute for append time; only the leader does, with \
             message.timestamp.type=LogAppendTime",
        );
    }
    if header.producer_id == ProducerId::NONE {
        if attributes.is_transactional() {
            return rule("it is transactional, but has no producer id");
        }
    } else if header.producer_id < ProducerId::NONE {
        return rule("its producer id is negative");
    } else if header.producer_epoch < ProducerEpoch::FIRST || header.base_sequence < Sequence::FIRST {
        return rule("it has a producer id, but no producer epoch or sequence");
    }
    let stated = i64::from(header.last_offset_delta) + 1;
    let found = i64::from(header.record_count);
    if stated != found {
        return Err(BatchError::Count { at: 0, stated, found });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::BatchBuilder;

    const LIMITS: ProduceLimits = ProduceLimits {
        batch_bytes_max: 1 << 20,
        record_bytes_max: 50_000,
        decompressed_bytes_max: 400_000,
        keys_required: false,
        timestamps: ProduceLimits::ANY_TIME,
    };

    fn batch(codec: Compression, values: &[Vec<u8>]) -> Vec<u8> {
        let mut builder = BatchBuilder::new(codec, None);
        for (index, value) in values.iter().enumerate() {
            builder.append(TimestampMs::new(1000 - index as i64), Some(b"k"), Some(value), &[("h", None)]).unwrap();
        }
        builder.build().unwrap().to_vec()
    }

    /// Validates `bytes` in steps with a budget of `budget` bytes each. Batches that decompress to more than
    /// `at_once` bytes are checked in a window.
    fn validate_in_steps(bytes: &[u8], at_once: usize, budget: usize) -> Result<Vec<Batch>, BatchError> {
        let mut validation = Validation::new(Bytes::copy_from_slice(bytes), LIMITS);
        validation.at_once_bytes_max = at_once;
        let mut may_be_large = false;
        loop {
            match validation.advance(&mut { budget }, may_be_large)? {
                Step::Done(batches) => return Ok(batches),
                Step::More => {}
                Step::Large => {
                    assert!(!may_be_large);
                    may_be_large = true;
                }
            }
        }
    }

    fn values() -> impl Strategy<Value = Vec<Vec<u8>>> {
        let short = proptest::collection::vec(any::<u8>(), 0..20);
        let long = (any::<u8>(), 0usize..49_900).prop_map(|(byte, length)| vec![byte; length]);
        proptest::collection::vec(prop_oneof![6 => short, 1 => long], 1..40)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]
        #[test]
        fn validation_in_steps_accepts_the_same_batches_as_in_one_go(
            values in proptest::collection::vec(values(), 1..4),
            at_once in 0usize..100_000,
            budget in 1usize..200_000,
        ) {
            for codec in Compression::ALL {
                let bytes: Vec<u8> = values.iter().flat_map(|values| batch(codec, values)).collect();
                prop_assert_eq!(validate_in_steps(&bytes, at_once, budget), validate_produce(bytes.into(), &LIMITS));
            }
        }

        /// The bodies of the batches are corrupt. Both ways must report an error, though not always the same
        /// one first.
        #[test]
        fn validation_in_steps_rejects_the_same_batches_as_in_one_go(
            values in values(),
            hits in proptest::collection::vec((any::<usize>(), any::<u8>()), 1..4),
            cut in 0usize..3,
            budget in 1usize..200_000,
        ) {
            let plain = batch(Compression::None, &values);
            let mut body = plain[HEADER_LEN..].to_vec();
            for (position, byte) in hits {
                let position = position % body.len();
                body[position] = byte;
            }
            body.truncate(body.len() - cut.min(body.len() - 1));
            for codec in Compression::ALL {
                let mut bytes = plain[..HEADER_LEN].to_vec();
                compression::compress(codec, None, &body, &mut bytes).unwrap();
                let length = (bytes.len() - crate::LENGTH_PREFIX) as i32;
                bytes[8..12].copy_from_slice(&length.to_be_bytes());
                bytes[22] = codec.id();
                batch::put_crc(&mut bytes);
                let stepwise = validate_in_steps(&bytes, 0, budget);
                let at_once = validate_in_steps(&bytes, 1 << 20, budget);
                match (&stepwise, &at_once) {
                    (Err(BatchError::RecordTooLarge { .. }), Err(_)) => {}
                    _ => prop_assert_eq!(&stepwise, &at_once, "{}", codec),
                }
            }
        }
    }

    #[test]
    fn steps_are_short_and_large_batches_wait_for_permission() {
        let values = vec![vec![0; 40_000]; 9];
        for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
            let bytes = [batch(codec, &[b"small".to_vec()]), batch(codec, &values)].concat();
            let mut validation = Validation::new(bytes.into(), LIMITS);
            validation.at_once_bytes_max = 50_000;
            assert_eq!(validation.advance(&mut 1, false), Ok(Step::More), "{codec}");
            assert_eq!(validation.advance(&mut 100_000, false), Ok(Step::Large), "{codec}");
            assert_eq!(validation.advance(&mut 100_000, false), Ok(Step::Large), "{codec}");
            let mut steps = 0;
            let batches = loop {
                let mut budget = 100_000;
                match validation.advance(&mut budget, true).unwrap() {
                    Step::Done(batches) => break batches,
                    step => assert_eq!((step, budget), (Step::More, 0), "{codec}"),
                }
                steps += 1;
            };
            assert!(batches.len() == 2 && steps >= 2, "{codec} took {steps} steps");
        }
    }
}

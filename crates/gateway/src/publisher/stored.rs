//! The stored state of a publisher's requests to one topic.
//!
//! The offset of the publisher's group is the last sequence number. The offset's metadata has the rest:
//!
//! | metadata | meaning |
//! |---|---|
//! | `0:17:1790 2:5:1790` | partition, offset and timestamp of each record of the last request |
//! | `partitions=6` | that list is too long; the records' keys were hashed to 6 partitions |
//! | `digests=1a2b3c4d5e6f7a8b `, before either | the digests of the last requests, oldest first, in 8 digits each |

use std::num::NonZeroU32;

use crc32c::crc32c_append;
use highwater_proto::v1;
use highwater_record::partition_for_key;
use highwater_types::TraceParent;

/// The number of requests whose repetition is recognized.
const DIGESTS_MAX: usize = 64;
const DIGEST_DIGITS: usize = 8;
/// The coordinator accepts 4096 bytes of metadata with a committed offset. This leaves room for the digests.
const POSITIONS_BYTES_MAX: usize = 4080 - DIGESTS_MAX * DIGEST_DIGITS;

/// The last requests that are stored.
#[derive(Debug, PartialEq)]
pub(super) struct StoredRange {
    pub last: u64,
    /// The digests of the requests up to `last`, oldest first.
    digests: Vec<u32>,
    /// The positions of the last request's records.
    positions: Positions,
}

/// The positions of a request's records, as far as they are known.
#[derive(Debug, PartialEq)]
pub(super) enum Positions {
    Listed(Vec<v1::PublishResult>),
    /// Keys were hashed to so many partitions.
    Hashed(NonZeroU32),
    Unknown,
}

#[derive(Debug, PartialEq)]
pub(super) enum SequenceCheck<'a> {
    Store,
    StoredBefore(&'a Positions),
    Gap {
        expected: u64,
    },
    /// Other records are stored under this number.
    Used {
        expected: u64,
    },
    /// It is not known what is stored under this number.
    TooOld {
        first: u64,
        expected: u64,
    },
}

/// Returns the CRC-32C of the records. It leaves out the context of a trace, which can change with each attempt.
pub(super) fn digest(records: &[v1::PublishRecord]) -> u32 {
    let add = |crc, part: Option<&[u8]>| {
        let length = part.map_or(u64::MAX, |part| part.len() as u64);
        crc32c_append(crc32c_append(crc, &length.to_le_bytes()), part.unwrap_or_default())
    };
    records.iter().fold(0, |mut crc, record| {
        crc = add(add(crc, record.key.as_deref()), record.value.as_deref());
        crc = add(crc, record.timestamp_ms.map(i64::to_le_bytes).as_ref().map(|bytes| &bytes[..]));
        crc = add(crc, record.partition.map(u32::to_le_bytes).as_ref().map(|bytes| &bytes[..]));
        let headers = record.headers.iter().filter(|header| header.name != TraceParent::HEADER);
        headers.fold(crc, |crc, header| add(add(crc, Some(header.name.as_bytes())), header.value.as_deref()))
    })
}

/// Decides what to do with a request. `failed_before` is a request that the publisher has sent earlier, in vain.
pub(super) fn check_sequence(
    stored: Option<&StoredRange>,
    sequence: u64,
    digest: u32,
    failed_before: Option<u64>,
) -> SequenceCheck<'_> {
    let expected = stored.map(|stored| stored.last + 1).or(failed_before).unwrap_or(sequence);
    let Some(stored) = stored.filter(|stored| sequence <= stored.last) else {
        return if sequence > expected { SequenceCheck::Gap { expected } } else { SequenceCheck::Store };
    };
    let first = expected.saturating_sub(stored.digests.len() as u64);
    match sequence.checked_sub(first).map(|index| stored.digests[index as usize]) {
        None => SequenceCheck::TooOld { first, expected },
        Some(known) if known != digest => SequenceCheck::Used { expected },
        Some(_) if sequence == stored.last => SequenceCheck::StoredBefore(&stored.positions),
        Some(_) => SequenceCheck::StoredBefore(&Positions::Unknown),
    }
}

impl StoredRange {
    /// Returns the state once the request `last` is stored after those of `before`.
    pub fn after(before: Option<&Self>, last: u64, digest: u32, results: Vec<v1::PublishResult>) -> Self {
        let earlier = before.map_or(&[][..], |before| &before.digests);
        let kept = &earlier[earlier.len().saturating_sub(DIGESTS_MAX - 1)..];
        Self { last, digests: [kept, &[digest]].concat(), positions: Positions::Listed(results) }
    }

    pub fn parse(last: u64, metadata: &str) -> Self {
        let (digests, rest) =
            metadata.strip_prefix("digests=").and_then(|rest| rest.split_once(' ')).unwrap_or_default();
        let parse_digest = |digits| u32::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let digests: Option<_> = digests.as_bytes().chunks(DIGEST_DIGITS).map(parse_digest).collect();
        let positions = match rest.strip_prefix("partitions=") {
            Some(count) => count.parse().ok().map(Positions::Hashed),
            None => parse_positions(rest).map(Positions::Listed),
        };
        Self { last, digests: digests.unwrap_or_default(), positions: positions.unwrap_or(Positions::Unknown) }
    }

    /// Returns the metadata to commit. `records` are those of the last request, and `partitions` is the topic's current
    /// partition count.
    pub fn to_metadata(&self, records: &[v1::PublishRecord], partitions: Option<NonZeroU32>) -> String {
        let results = self.positions.results(records);
        // Partitions may have been added while the records were sent.
        let explains_results = |count: &NonZeroU32| {
            let hashed = Positions::Hashed(*count).results(records);
            hashed
                .iter()
                .zip(&results)
                .all(|(hashed, real)| hashed.partition_unknown || hashed.partition == real.partition)
        };
        let hashed = || partitions.filter(explains_results).map(|count| format!("partitions={count}"));
        let positions = format_positions(&results).or_else(hashed).unwrap_or_default();
        let digests: String = self.digests.iter().map(|digest| format!("{digest:0DIGEST_DIGITS$x}")).collect();
        format!("digests={digests} {positions}")
    }
}

impl Positions {
    /// Returns a result for each record of a stored request, with as much of its position as is known.
    pub fn results(&self, records: &[v1::PublishRecord]) -> Vec<v1::PublishResult> {
        let count = match self {
            Self::Listed(results) if results.len() == records.len() => return results.clone(),
            Self::Hashed(count) => Some(count.get()),
            Self::Listed(_) | Self::Unknown => None,
        };
        let result = |record: &v1::PublishRecord| {
            let partition = record.partition.or_else(|| Some(partition_for_key(record.key.as_ref()?, count?).get()));
            v1::PublishResult {
                partition: partition.unwrap_or(0),
                partition_unknown: partition.is_none(),
                timestamp_ms: -1,
                ..Default::default()
            }
        };
        records.iter().map(result).collect()
    }
}

/// Returns `partition:offset:timestamp` of each record. `None` if that is too long to be committed.
fn format_positions(positions: &[v1::PublishResult]) -> Option<String> {
    let mut text = String::new();
    for place in positions {
        let separator = if text.is_empty() { "" } else { " " };
        text += &format!("{separator}{}:{}:{}", place.partition, place.offset?, place.timestamp_ms);
        if text.len() > POSITIONS_BYTES_MAX {
            return None;
        }
    }
    Some(text)
}

fn parse_positions(text: &str) -> Option<Vec<v1::PublishResult>> {
    let one = |place: &str| {
        let mut parts = place.splitn(3, ':');
        let partition = parts.next()?.parse().ok()?;
        let offset = parts.next()?.parse().ok()?;
        let timestamp_ms = parts.next()?.parse().ok()?;
        Some(v1::PublishResult { partition, offset: Some(offset), timestamp_ms, ..Default::default() })
    };
    text.split(' ').map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sequence_number_is_stored_once_and_none_is_skipped() {
        let stored = StoredRange::parse(7, "digests=0000000600000007 1:2:3");
        let check = |sequence| check_sequence(Some(&stored), sequence, sequence as u32, Some(2));
        assert_eq!(check(5), SequenceCheck::TooOld { first: 6, expected: 8 });
        assert_eq!(check(6), SequenceCheck::StoredBefore(&Positions::Unknown));
        assert_eq!(check(7), SequenceCheck::StoredBefore(&stored.positions));
        assert_eq!(check(8), SequenceCheck::Store);
        assert_eq!(check(9), SequenceCheck::Gap { expected: 8 });
        assert_eq!(check_sequence(Some(&stored), 6, 7, None), SequenceCheck::Used { expected: 8 });
        assert_eq!(check_sequence(None, 5, 0, None), SequenceCheck::Store);
        assert_eq!(check_sequence(None, 5, 0, Some(5)), SequenceCheck::Store);
        assert_eq!(check_sequence(None, 5, 0, Some(4)), SequenceCheck::Gap { expected: 4 });
    }

    #[test]
    fn only_the_last_requests_are_remembered() {
        let add = |before: Option<_>, last| Some(StoredRange::after(before.as_ref(), last, last as u32, Vec::new()));
        let stored = (1..=100).fold(None, add);
        let check = |sequence| check_sequence(stored.as_ref(), sequence, sequence as u32, None);
        assert_eq!(check(36), SequenceCheck::TooOld { first: 37, expected: 101 });
        assert_eq!(check(37), SequenceCheck::StoredBefore(&Positions::Unknown));
    }

    #[test]
    fn a_digest_depends_on_every_field_but_the_trace() {
        let with = |change: &dyn Fn(&mut v1::PublishRecord)| {
            let mut record = v1::PublishRecord::default();
            change(&mut record);
            digest(&[record])
        };
        let header = |name: &str| v1::RecordHeader { name: name.to_owned(), value: None };
        let digests = [
            with(&|_| {}),
            with(&|record| record.key = Some("".into())),
            with(&|record| record.value = Some("".into())),
            with(&|record| record.timestamp_ms = Some(0)),
            with(&|record| record.partition = Some(0)),
            with(&|record| record.headers.push(header("h"))),
        ];
        assert_eq!(std::collections::BTreeSet::from(digests).len(), digests.len());
        assert_eq!(with(&|record| record.headers.push(header(TraceParent::HEADER))), digests[0]);
    }

    #[test]
    fn metadata_is_written_as_it_is_parsed() {
        let records = vec![v1::PublishRecord::default(); 2];
        for text in ["digests=0000000affffffff 0:0:1 4294967295:9223372036854775807:2", "digests=00000000 partitions=3"]
        {
            assert_eq!(StoredRange::parse(7, text).to_metadata(&records, NonZeroU32::new(3)), text);
        }
        for text in ["", "1", "1:2", "1:2:x", "1:2:3 ", "partitions=0"] {
            let unknown = StoredRange { last: 7, digests: Vec::new(), positions: Positions::Unknown };
            assert_eq!(StoredRange::parse(7, &format!("digests=x {text}")), unknown);
        }
    }

    #[test]
    fn a_partition_count_that_does_not_explain_the_partitions_is_not_committed() {
        let keyed = |key: u32| v1::PublishRecord { key: Some(key.to_string().into()), ..Default::default() };
        let records: Vec<_> = (0..1000).map(keyed).collect();
        let stored = StoredRange::parse(1, &format!("digests= {}", vec!["0:1:2"; 1000].join(" ")));
        assert_eq!(stored.to_metadata(&records, NonZeroU32::new(1)), "digests= partitions=1");
        assert_eq!(stored.to_metadata(&records, NonZeroU32::new(2)), "digests= ");
    }
}

//! The stored state of a publisher's requests to one topic.
//!
//! The offset of the publisher's group is the last sequence number. The offset's metadata has the rest:
//!
//! | metadata | meaning |
//! |---|---|
//! | `0:17:1790 2:5:1790` | partition, offset and timestamp of each record of the last request |
//! | `partitions=6` | that list is too long; the records' keys were hashed to 6 partitions |
//! | `first=4 `, before either | the first request had the number 4; without this, it had the number 1 |

use std::num::NonZeroU32;

use highwater_proto::v1;
use highwater_record::partition_for_key;

/// The coordinator accepts 4096 bytes of metadata with a committed offset. This leaves room for `first=`.
const POSITIONS_BYTES_MAX: usize = 4000;

/// The requests that are stored: all from `first` to `last`.
#[derive(Debug, PartialEq)]
pub(super) struct StoredRange {
    pub first: u64,
    pub last: u64,
    /// The positions of the last request's records.
    pub positions: Positions,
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
    /// The request is not known to be stored, and storing it now would break the order.
    BelowFirst {
        first: u64,
        expected: u64,
    },
}

/// Decides what to do with a request. `failed_before` is a request that the publisher has sent earlier, in vain.
pub(super) fn check_sequence(
    stored: Option<&StoredRange>,
    sequence: u64,
    failed_before: Option<u64>,
) -> SequenceCheck<'_> {
    let expected = stored.map(|stored| stored.last + 1).or(failed_before).unwrap_or(sequence);
    match stored {
        _ if sequence > expected => SequenceCheck::Gap { expected },
        Some(stored) if sequence < stored.first => SequenceCheck::BelowFirst { first: stored.first, expected },
        Some(stored) if sequence < stored.last => SequenceCheck::StoredBefore(&Positions::Unknown),
        Some(stored) if sequence == stored.last => SequenceCheck::StoredBefore(&stored.positions),
        Some(_) | None => SequenceCheck::Store,
    }
}

impl StoredRange {
    pub fn parse(last: u64, metadata: &str) -> Self {
        let (first, rest) =
            metadata.strip_prefix("first=").and_then(|rest| rest.split_once(' ')).unwrap_or(("1", metadata));
        let positions = match rest.strip_prefix("partitions=") {
            Some(count) => count.parse().ok().map(Positions::Hashed),
            None => parse_positions(rest).map(Positions::Listed),
        };
        Self { first: first.parse().unwrap_or(last), last, positions: positions.unwrap_or(Positions::Unknown) }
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
        if self.first == 1 { positions } else { format!("first={} {positions}", self.first) }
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
        let stored = StoredRange::parse(7, "first=6 1:2:3");
        let check = |sequence| check_sequence(Some(&stored), sequence, Some(2));
        assert_eq!(check(5), SequenceCheck::BelowFirst { first: 6, expected: 8 });
        assert_eq!(check(6), SequenceCheck::StoredBefore(&Positions::Unknown));
        assert_eq!(check(7), SequenceCheck::StoredBefore(&stored.positions));
        assert_eq!(check(8), SequenceCheck::Store);
        assert_eq!(check(9), SequenceCheck::Gap { expected: 8 });
        assert_eq!(check_sequence(None, 5, None), SequenceCheck::Store);
        assert_eq!(check_sequence(None, 5, Some(5)), SequenceCheck::Store);
        assert_eq!(check_sequence(None, 5, Some(4)), SequenceCheck::Gap { expected: 4 });
    }

    #[test]
    fn metadata_is_written_as_it_is_parsed() {
        let records = vec![v1::PublishRecord::default(); 2];
        for text in ["0:0:1 4294967295:9223372036854775807:2", "first=4 0:0:1 1:5:2", "first=4 partitions=3"] {
            assert_eq!(StoredRange::parse(7, text).to_metadata(&records, NonZeroU32::new(3)), text);
        }
        for text in ["", "1", "1:2", "1:2:x", "1:2:3 ", "partitions=0"] {
            assert_eq!(StoredRange::parse(7, text), StoredRange { first: 1, last: 7, positions: Positions::Unknown });
        }
    }

    #[test]
    fn a_partition_count_that_does_not_explain_the_partitions_is_not_committed() {
        let keyed = |key: u32| v1::PublishRecord { key: Some(key.to_string().into()), ..Default::default() };
        let records: Vec<_> = (0..1000).map(keyed).collect();
        let stored = StoredRange::parse(1, &vec!["0:1:2"; 1000].join(" "));
        assert_eq!(stored.to_metadata(&records, NonZeroU32::new(1)), "partitions=1");
        assert_eq!(stored.to_metadata(&records, NonZeroU32::new(2)), "");
    }
}

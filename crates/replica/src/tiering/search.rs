//! Searches for records of a tier by their timestamps.

use highwater_storage::{TimestampFound, find_in_batch};
use highwater_tier::{Tier, TierError};
use highwater_types::TimestampMs;

use super::Tiering;

impl Tiering {
    /// Returns the first record whose timestamp is `timestamp` or later.
    pub(crate) async fn first_since(
        &self,
        tier: &Tier,
        timestamp: TimestampMs,
    ) -> Result<Option<TimestampFound>, TierError> {
        let mut from = tier.start;
        while let Some(batch) = self.reader.first_batch_since(tier, from, timestamp).await? {
            if let Some(found) = find_in_batch(batch.bytes().clone(), batch.header(), timestamp, tier.start) {
                return Ok(Some(found));
            }
            from = batch.header().next_offset();
        }
        Ok(None)
    }

    /// Returns the first record with the greatest timestamp, if that is at least `least`. None exceeds `greatest`.
    ///
    /// Usually a record has `greatest` itself. If that record is deleted, this bisects the timestamps.
    pub(crate) async fn newest_record(
        &self,
        tier: &Tier,
        least: TimestampMs,
        greatest: TimestampMs,
    ) -> Result<Option<TimestampFound>, TierError> {
        let mut low = i128::from(least.get());
        let mut high = i128::from(greatest.get());
        let mut probe = high;
        let mut newest = None;
        while low <= high {
            match self.first_since(tier, TimestampMs::new(probe as i64)).await? {
                Some(found) => (low, newest) = (i128::from(found.timestamp.get()).max(probe) + 1, Some(found)),
                None => high = probe - 1,
            }
            probe = low.midpoint(high);
        }
        Ok(newest)
    }
}

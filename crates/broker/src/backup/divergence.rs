//! Tells snapshots that a later one has replaced from those with records that the log has lost since.

use std::ops::Range;

use highwater_record::EpochHistory;
use highwater_tier::{Bucket, BucketError, Footer, ObjectKey, ObjectRef, TierError};
use highwater_types::Offset;

/// The log that a snapshot has.
struct SnapshotLog {
    offsets: Range<Offset>,
    epochs: EpochHistory,
}

impl SnapshotLog {
    /// Returns whether this log has had the last record of `earlier`, or starts after it. In the second case the epochs
    /// are cut, but retention or delete-records would have deleted all records of `earlier` too.
    fn continues(&self, earlier: &Self) -> bool {
        if earlier.offsets.is_empty() || earlier.offsets.end <= self.offsets.start {
            return true;
        }
        let last = earlier.offsets.end.plus(-1);
        last < self.offsets.end && self.epochs.epoch_at(last) == earlier.epochs.epoch_at(last)
    }
}

/// Returns the readable `snapshots` that no later one continues. Both lists have the newest first. Reads one footer for
/// each leader epoch.
pub(super) async fn find_unreplaced(
    bucket: &dyn Bucket,
    snapshots: &[ObjectRef],
) -> Result<Vec<ObjectKey>, BucketError> {
    let mut unreplaced = Vec::new();
    let mut later = Vec::<SnapshotLog>::new();
    let mut read_epoch = None;
    for object in snapshots {
        // A leader never truncates its log.
        if read_epoch == Some(object.key.leader_epoch) {
            continue;
        }
        let log = match Footer::read(bucket, object).await {
            Ok(footer) => SnapshotLog { offsets: footer.tier_start()..footer.end(), epochs: footer.epochs() },
            Err(TierError::Bucket(error)) => return Err(error),
            Err(_) => continue,
        };
        if !later.iter().any(|later| later.continues(&log)) {
            unreplaced.push(object.key.clone());
        }
        later.push(log);
        read_epoch = Some(object.key.leader_epoch);
    }
    Ok(unreplaced)
}

#[cfg(test)]
mod tests {
    use highwater_types::LeaderEpoch;

    use super::*;

    fn log(offsets: Range<i64>, epochs: &[(i32, i64)]) -> SnapshotLog {
        let epochs = epochs.iter().map(|&(epoch, start)| (LeaderEpoch::new(epoch), Offset::new(start)));
        let offsets = Offset::new(offsets.start)..Offset::new(offsets.end);
        SnapshotLog { offsets, epochs: EpochHistory::from_entries(epochs).unwrap() }
    }

    #[test]
    fn a_snapshot_is_continued_only_by_a_log_that_has_not_lost_its_records() {
        let earlier = log(0..100, &[(0, 0), (1, 50)]);
        for (case, later, continues) in [
            ("a clean election", log(0..120, &[(0, 0), (1, 50), (2, 100)]), true),
            ("partly expired", log(99..100, &[(1, 99)]), true),
            ("expired", log(100..120, &[(2, 100)]), true),
            ("an empty disk", log(0..0, &[]), false),
            ("truncated", log(0..99, &[(0, 0), (1, 50)]), false),
            ("truncated and written again", log(0..120, &[(0, 0), (1, 50), (2, 99)]), false),
        ] {
            assert_eq!(later.continues(&earlier), continues, "{case}");
            assert!(later.continues(&log(0..0, &[])), "{case}");
        }
    }
}

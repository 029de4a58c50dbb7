//! The leader epochs of a log, by which a follower finds out where its log differs from the leader's (KIP-101,
//! KIP-279).
//!
//! **Invariant**: epochs and start offsets both grow strictly from entry to entry. An epoch covers the offsets
//! from its start to the start of the next one. Only the last epoch may have no record yet.
//!
//! Example of truncation by epoch (T1):
//! 1. Broker 1 leads in epoch 1 and appends the offsets 0 to 9. Broker 2 has copied 0 to 7 when broker 1 fails.
//! 2. Broker 2 leads in epoch 2 and appends the offsets 8 to 12. Its history is now: epoch 1 from 0, epoch 2
//!    from 8.
//! 3. Broker 1 returns as a follower. Its log ends at 10, and its last epoch is 1.
//! 4. The leader looks up where epoch 1 ends in its own log ([`EpochHistory::end_of`]): at 8. Broker 1
//!    truncates its log to 8, and fetches the offsets 8 to 12 of epoch 2.
//!
//! The offsets 8 and 9 of epoch 1 were never committed, so nothing is lost. Truncation by the high watermark
//! would be wrong, because a follower learns of it late: broker 1 could remove committed records.

use highwater_types::{LeaderEpoch, Offset};

/// The leader epochs of one log, each with the offset at which it starts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EpochHistory {
    entries: Vec<(LeaderEpoch, Offset)>,
}

/// A leader epoch does not continue the history. Either the log was not truncated first, or the stored history
/// is corrupt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "leader epoch {epoch} from offset {start} can't follow leader epoch {last_epoch} from offset {last_start}: both \
     must grow"
)]
pub struct EpochOrderError {
    pub epoch: LeaderEpoch,
    pub start: Offset,
    pub last_epoch: LeaderEpoch,
    pub last_start: Offset,
}

impl EpochHistory {
    pub const fn new() -> Self {
        Self { entries: Vec::new() }
    }

    /// Restores a history that was stored. Fails if its entries are not in order.
    pub fn from_entries(entries: impl IntoIterator<Item = (LeaderEpoch, Offset)>) -> Result<Self, EpochOrderError> {
        let mut history = Self::new();
        for (epoch, start) in entries {
            if let Some(&(last_epoch, last_start)) = history.entries.last()
                && (epoch <= last_epoch || start <= last_start)
            {
                return Err(EpochOrderError { epoch, start, last_epoch, last_start });
            }
            history.entries.push((epoch, start));
        }
        Ok(history)
    }

    /// Returns the epochs with their start offsets, oldest first.
    pub fn entries(&self) -> &[(LeaderEpoch, Offset)] {
        &self.entries
    }
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
    /// Returns the newest epoch.
    pub fn latest(&self) -> Option<LeaderEpoch> {
        self.entries.last().map(|&(epoch, _)| epoch)
    }

    /// Returns the offset at which `epoch` starts. Returns `None` if the log has no record of it and it is not
    /// the newest.
    pub fn start_of(&self, epoch: LeaderEpoch) -> Option<Offset> {
        self.entries.binary_search_by_key(&epoch, |&(e, _)| e).ok().map(|index| self.entries[index].1)
    }

    /// Notes that the records from `start` on belong to `epoch`. Returns whether the history has changed and
    /// must be stored. If the newest epoch has no record, one that starts at the same offset replaces it.
    pub fn assign(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<bool, EpochOrderError> {
        if let Some(last) = self.entries.last_mut() {
            if epoch < last.0 || start < last.1 {
                return Err(EpochOrderError { epoch, start, last_epoch: last.0, last_start: last.1 });
            }
            if epoch == last.0 {
                return Ok(false);
            }
            if start == last.1 {
                last.0 = epoch;
                return Ok(true);
            }
        }
        self.entries.push((epoch, start));
        Ok(true)
    }

    /// Returns the largest epoch that is not above `asked`, and the offset at which it ends: the start of the
    /// next epoch, or `log_end` (T2). Returns `None` if all epochs in this log are above `asked`.
    ///
    /// Example: the history is epoch 1 from offset 0 and epoch 3 from offset 5. A follower whose last epoch is
    /// 2 asks for it, and gets (1, 5): this log has no record of epoch 2, and the two logs can only agree below
    /// 5.
    pub fn end_of(&self, asked: LeaderEpoch, log_end: Offset) -> Option<(LeaderEpoch, Offset)> {
        let after = self.entries.partition_point(|&(epoch, _)| epoch <= asked);
        let (epoch, _) = *self.entries.get(after.checked_sub(1)?)?;
        let end = self.entries.get(after).map_or(log_end, |&(_, start)| start);
        Some((epoch, end))
    }

    /// Does the same as [`end_of`](Self::end_of), for a consumer (KIP-320). An epoch before all known ones has ended
    /// where the first known one starts, at the latest. Returns `None` only if the history is empty.
    ///
    /// Example: a consumer has read the offsets 0 to 4 in epoch 0. Retention deletes them, and epoch 1 starts at
    /// offset 5. The consumer gets (0, 5), and continues at offset 5. Without a result it would reset its position.
    pub fn end_for_consumer(&self, asked: LeaderEpoch, log_end: Offset) -> Option<(LeaderEpoch, Offset)> {
        self.end_of(asked, log_end).or_else(|| self.entries.first().map(|&(_, start)| (asked, start)))
    }

    /// Returns the epoch of the record at `offset`. For the end of the log that is the newest epoch.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.entries.partition_point(|&(_, start)| start <= offset);
        self.entries.get(after.checked_sub(1)?).map(|&(epoch, _)| epoch)
    }

    /// Removes the epochs that start at `offset` or later, because the log was truncated to `offset` (T3).
    /// Returns whether the history has changed.
    pub fn truncate_from(&mut self, offset: Offset) -> bool {
        let keep = self.entries.partition_point(|&(_, start)| start < offset);
        let changed = keep < self.entries.len();
        self.entries.truncate(keep);
        changed
    }

    /// Removes the epochs that end at `offset` or before, because the log now starts at `offset`. The epoch
    /// that covers `offset` then starts there. Returns whether the history has changed.
    pub fn truncate_before(&mut self, offset: Offset) -> bool {
        let after = self.entries.partition_point(|&(_, start)| start <= offset);
        let Some(covering) = after.checked_sub(1) else { return false };
        let changed = covering > 0 || self.entries[0].1 != offset;
        self.entries.drain(..covering);
        self.entries[0].1 = offset;
        changed
    }

    /// Removes all epochs, because the log starts over (T5).
    pub fn clear(&mut self) {
        self.entries.clear();
    }
}

//! Checks the leader epochs of a log's batches, and adds those that the file of the epochs does not have.
//!
//! The CRC of a batch does not cover its epoch. But the epoch of a durable batch is also in that file or in the
//! journal, which have CRCs. So a batch that neither of them confirms was never durable, or has a flipped bit.
//!
//! **Example**: the file says that epoch 4 starts at offset 100, and the batch at offset 110 has epoch 6. Unless the
//! journal has that batch with epoch 6, it is treated as if its CRC were wrong. Otherwise the later batches of epoch 4
//! would be truncated, and this short log would outrank complete ones by its epoch.

use std::io;

use highwater_record::{BatchHeader, EpochHistory};
use highwater_types::Offset;
use highwater_types::reach::{self, Mark};

use super::replay::Replay;
use super::{Recovery, ScannedLog, ScannedSegment};
use crate::checkpoint::Checkpoint;
use crate::disk::OpenMode;
use crate::epoch_file::Replayed;
use crate::scan::{Scanned, Scanner};

/// The evidence in the file of the epochs for the batches above the recovery point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StoredEpochs {
    /// The file has the epochs of all batches that the scan has accepted.
    Complete,
    /// The file lacks epochs that the journal has confirmed.
    BehindJournal,
    /// The file has no epoch for the recovery point, as when it is new or was removed.
    Absent,
    Corrupt,
}

impl StoredEpochs {
    pub(super) fn of(file: &Replayed, recovery_point: Offset) -> Self {
        if file.corrupt {
            Self::Corrupt
        } else if file.history.epoch_at(recovery_point).is_none() {
            Self::Absent
        } else {
            Self::Complete
        }
    }
}

impl Recovery<'_> {
    /// Returns whether the scan may pass a batch with this leader epoch. Below the recovery point, reads check it.
    pub(super) fn accepts_epoch(&self, header: &BatchHeader, replays: &[Replay]) -> bool {
        if header.next_offset() <= self.checkpoint.recovery_point {
            return true;
        }
        let journaled = replays.iter().find_map(|replay| replay.epoch_of(header));
        match self.stored_epochs {
            StoredEpochs::Complete | StoredEpochs::BehindJournal => {
                self.knows_epoch(header) || journaled == Some(header.leader_epoch)
            }
            StoredEpochs::Absent => journaled.is_none_or(|epoch| epoch == header.leader_epoch),
            // The journal's copy may have been truncated, and appended again in an epoch that the file has lost.
            StoredEpochs::Corrupt => true,
        }
    }

    /// Notes the leader epoch of a batch that the scan has passed.
    pub(super) fn note_epoch(&mut self, header: &BatchHeader, replays: &[Replay]) -> io::Result<()> {
        self.latest_epoch = header.leader_epoch;
        if header.next_offset() <= self.checkpoint.recovery_point {
            if self.stored_epochs == StoredEpochs::Complete {
                // A flipped bit in this header must not make the later batches look older.
                self.latest_epoch = self.epochs.epoch_at(header.last_offset()).unwrap_or(header.leader_epoch);
            }
        } else if !self.knows_epoch(header) {
            // The epoch of a committed batch was durable, so no torn write explains that nothing confirms it.
            let is_committed = header.base_offset < self.checkpoint.high_watermark;
            let is_journaled = replays.iter().any(|replay| replay.epoch_of(header) == Some(header.leader_epoch));
            if self.stored_epochs == StoredEpochs::Corrupt && is_committed && !is_journaled {
                self.note_lost_epochs()?;
            }
            correct_epochs(&mut self.epochs, header);
            if self.stored_epochs == StoredEpochs::Complete {
                self.stored_epochs = StoredEpochs::BehindJournal;
            }
        }
        Ok(())
    }

    /// Notes durably that the file has lost epochs, before a truncation or a new file removes the evidence.
    fn note_lost_epochs(&mut self) -> io::Result<()> {
        if self.checkpoint.has_lost_state {
            return Ok(());
        }
        tracing::error!(path = %self.dir.display(), "the file with the leader epochs is corrupt or missing");
        self.checkpoint = Checkpoint { has_lost_state: true, closed_at: None, ..self.checkpoint };
        self.checkpoint_file.write_durably(self.disk, self.checkpoint)
    }

    /// Notes that a batch has an older epoch than the one before it. Without the file, the later epoch may be the one
    /// with a flipped bit, and would let this truncated log outrank complete ones.
    pub(super) fn note_older_epoch(&mut self) -> io::Result<()> {
        match self.stored_epochs {
            StoredEpochs::Absent | StoredEpochs::Corrupt => self.note_lost_epochs(),
            StoredEpochs::Complete | StoredEpochs::BehindJournal => Ok(()),
        }
    }

    fn knows_epoch(&self, header: &BatchHeader) -> bool {
        // The history may begin at the log's start, which can lie inside the batch.
        let ends = [header.base_offset.max(self.checkpoint.recovery_point), header.last_offset()];
        ends.into_iter().all(|offset| self.epochs.epoch_at(offset) == Some(header.leader_epoch))
    }

    /// Returns whether there are synced records, and no leader epoch for any of them. Epochs are synced together with
    /// their records, so the file of the epochs was removed or emptied.
    pub(super) fn lacks_synced_epochs(&self) -> bool {
        let recovery_point = self.checkpoint.recovery_point;
        let has_synced_records = self.checkpoint.start_offset < recovery_point;
        has_synced_records && self.epochs.entries().first().is_none_or(|(_, first)| *first >= recovery_point)
    }

    /// Rebuilds the leader epochs from the batches. For a log whose file of epochs is corrupt or lost.
    ///
    /// A torn write can't take the epoch of a synced batch from the file. If one is gone, the disk is at fault, and
    /// nothing shows a flipped bit in the epoch of a batch any more.
    pub(super) fn rebuild_epochs(&mut self, segments: &ScannedLog) -> io::Result<()> {
        let rebuilt = self.epochs_from_batches(segments)?;
        let Checkpoint { start_offset, recovery_point, .. } = self.checkpoint;
        let starts = rebuilt.entries().iter().map(|(_, start)| start_offset.max(*start));
        let mut synced = starts.filter(|start| *start < recovery_point);
        if synced.any(|start| self.epochs.epoch_at(start) != rebuilt.epoch_at(start)) {
            self.note_lost_epochs()?;
        }
        self.epochs = rebuilt;
        Ok(())
    }

    fn epochs_from_batches(&self, segments: &ScannedLog) -> io::Result<EpochHistory> {
        let mut epochs = EpochHistory::new();
        for scanned in segments.sealed.iter().cloned().chain(segments.last.iter().map(ScannedSegment::to_sealed)) {
            let file = self.disk.open(&scanned.segment.log_path(), OpenMode::Read)?;
            let mut scanner = Scanner::new(&*file, 0, scanned.segment.base, scanned.len).headers_only();
            loop {
                match scanner.next()? {
                    Scanned::Batch { header, .. } => correct_epochs(&mut epochs, &header),
                    Scanned::End => break,
                    Scanned::Bad(_) => match scanner.find_next_good_batch(scanned.end)? {
                        Some((position, offset)) => scanner.seek(position, offset),
                        None => break,
                    },
                }
            }
        }
        Ok(epochs)
    }
}

/// Corrects the leader epochs by what a batch says. Their file may lack the latest epoch, or still have one that was
/// truncated.
fn correct_epochs(epochs: &mut EpochHistory, header: &BatchHeader) {
    let epoch = Some(header.leader_epoch);
    if epochs.epoch_at(header.base_offset) != epoch {
        reach::mark(Mark::EpochCorrectedByBatch);
        epochs.truncate_from(header.base_offset);
        if let Err(error) = epochs.assign(header.leader_epoch, header.base_offset) {
            tracing::warn!(%error, "leader epochs in the log are out of order");
        }
    } else if epochs.epoch_at(header.last_offset()) != epoch {
        // No epoch starts inside a batch.
        epochs.truncate_from(header.base_offset.next());
    }
}

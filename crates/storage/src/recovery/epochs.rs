//! Takes the leader epochs of a log from its batches, as far as their file does not have them.

use std::io;

use highwater_record::{BatchHeader, EpochHistory};
use highwater_types::reach::{self, Mark};

use super::{Recovery, ScannedSegment};
use crate::disk::OpenMode;
use crate::scan::{Scanned, Scanner};

impl Recovery<'_> {
    /// Returns whether there are synced records, and no leader epoch for any of them. Epochs are synced together with
    /// their records, so the file of the epochs was removed or emptied.
    pub(super) fn lacks_synced_epochs(&self) -> bool {
        let recovery_point = self.checkpoint.recovery_point;
        let has_synced_records = self.checkpoint.start_offset < recovery_point;
        has_synced_records && self.epochs.entries().first().is_none_or(|(_, first)| *first >= recovery_point)
    }

    /// Rebuilds the leader epochs from the batches. For a log whose file of epochs is corrupt or lost.
    pub(super) fn epochs_from_batches(&self, segments: &[ScannedSegment]) -> io::Result<EpochHistory> {
        let mut epochs = EpochHistory::new();
        for scanned in segments {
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
pub(super) fn correct_epochs(epochs: &mut EpochHistory, header: &BatchHeader) {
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

//! The log start offset on its way to the disk, and the segments that wait for it to be deleted.
//!
//! [Retention](super::retention) has the rules and an example.

use std::io;

use highwater_types::{Offset, TopicPartition, invariant};

use super::sync_job::PendingRemovals;
use crate::disk::Disk;
use crate::segment::SealedSegment;

/// A log start offset, with the files that may be deleted once it is durable.
#[derive(Debug, Clone, Copy)]
pub(super) struct StartWithRemovals {
    offset: Offset,
    /// The pending removals with lower numbers are those of the segments below `offset`.
    removals: u64,
}

/// The start of a log, as readers, checkpoints and recovery see it: `durable <= stated.offset <= offset`.
pub(super) struct LogStart {
    offset: Offset,
    /// The start that checkpoints state. It follows `offset` once the producer states before that are durable.
    stated: StartWithRemovals,
    durable: Offset,
    removals: PendingRemovals,
}

impl LogStart {
    pub(super) fn new(offset: Offset, is_durable: bool) -> Self {
        Self {
            offset,
            stated: StartWithRemovals { offset, removals: 0 },
            durable: if is_durable { offset } else { Offset::ZERO },
            removals: PendingRemovals::default(),
        }
    }

    /// The first offset that can be read.
    pub(super) fn offset(&self) -> Offset {
        self.offset
    }

    /// The start that checkpoints state.
    pub(super) fn stated(&self) -> Offset {
        self.stated.offset
    }

    /// After any crash the log starts at this offset or later.
    pub(super) fn durable(&self) -> Offset {
        self.durable
    }

    fn current(&self) -> StartWithRemovals {
        StartWithRemovals { offset: self.offset, removals: self.removals.next }
    }

    /// Moves the start up for readers.
    pub(super) fn advance_to(&mut self, offset: Offset) {
        self.offset = offset;
    }

    /// Has the files of a segment below the start deleted once that start is durable.
    pub(super) fn add_removal(&mut self, sealed: &SealedSegment) {
        self.removals.add(sealed);
    }

    /// Lets checkpoints state the current start, without waiting for a sync.
    pub(super) fn state_current(&mut self) {
        self.stated = self.current();
    }

    /// Returns whether a sync has yet to make the start durable, or to delete segments.
    pub(super) fn awaits_sync(&self) -> bool {
        self.durable < self.offset || self.removals.has_any(self.stated.removals)
    }

    /// Returns the start that checkpoints may state after a sync that begins now. `can_delete`: a snapshot has the
    /// producer states of the removed segments.
    pub(super) fn after_sync(&self, can_delete: bool) -> StartWithRemovals {
        if can_delete { self.current() } else { self.stated }
    }

    /// Returns what a sync of the checkpoint may delete, if anything: the removals below the returned number.
    pub(super) fn due_removals(&self) -> Option<(PendingRemovals, u64)> {
        let before = self.stated.removals;
        self.removals.has_any(before).then(|| (self.removals.clone(), before))
    }

    /// Takes the [start](Self::after_sync) of a sync that has succeeded. Returns whether checkpoints state a new start.
    ///
    /// If the log was emptied while the sync ran, `cut_to` is 0, and `next` is the start of other records.
    pub(super) fn on_files_synced(&mut self, next: StartWithRemovals, cut_to: Offset) -> bool {
        let has_moved = self.stated.offset < next.offset.min(cut_to);
        if has_moved {
            self.stated = next;
        }
        has_moved
    }

    /// Notes that a checkpoint with the start `synced` is durable.
    pub(super) fn on_checkpoint_synced(&mut self, synced: Offset) {
        self.durable = self.durable.max(synced).min(self.stated.offset);
    }

    /// Deletes the files of all segments that wait for it. Only for a log that is being emptied.
    pub(super) fn remove_pending_segments(&self, disk: &dyn Disk) -> io::Result<()> {
        self.removals.remove_all(disk)
    }

    /// Notes that the log was emptied, and durably starts at `offset`.
    pub(super) fn on_emptied(&mut self, offset: Offset) {
        self.offset = offset;
        self.state_current();
        self.durable = offset;
    }

    pub(super) fn check_order(&self, tp: TopicPartition) {
        let Self { offset, durable, .. } = *self;
        let stated = self.stated.offset;
        invariant!(
            durable <= stated && stated <= offset,
            "{tp} starts at {offset}, at {stated} for its checkpoints, and at {durable} on disk"
        );
    }
}

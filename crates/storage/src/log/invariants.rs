//! Asserts the invariants of a [`Log`] in debug builds.

use highwater_types::invariant;

use super::Log;

impl Log {
    /// Runs a change, and checks the invariants afterwards, also if it has failed. Every public method that changes the
    /// log does so through this one.
    pub(super) fn checked<R>(&mut self, change: impl FnOnce(&mut Self) -> R) -> R {
        let result = change(self);
        self.check_invariants();
        result
    }

    /// Checks the positions, and both ends of each list: the middle of a list changes only by compaction.
    pub(super) fn check_invariants(&self) {
        // A failed write may have interrupted a change. Such a log accepts no more writes.
        if !invariant::are_checked() || self.is_failed() {
            return;
        }
        self.check_positions();

        let tp = self.partition;
        let start = self.start.offset();
        let end = self.end_offset();
        let epochs = self.epochs.entries();
        invariant!(
            epochs.first().is_none_or(|(_, first)| start <= *first)
                && epochs.last().is_none_or(|(_, last)| *last <= end),
            "{tp} has the offsets {start}..{end} and the leader epochs {epochs:?}"
        );
        self.corruption.check_within(tp, start..end);
        self.producers.states.check_within(tp, start..end);
    }

    fn check_positions(&self) {
        let Self { partition: tp, high_watermark, .. } = *self;
        let start = self.start.offset();
        let durable_start = self.start.durable();
        let durable = self.sync.durable();
        let flushed = self.sync.flushed();
        let end = self.end_offset();
        invariant!(
            start <= high_watermark && high_watermark <= end,
            "{tp} has the offsets {start}..{end} and the high watermark {high_watermark}"
        );
        invariant!(
            durable_start <= start && flushed <= durable && durable <= end,
            "{tp} has the offsets {start}..{end}, {durable_start}..{durable} on disk, and is flushed to {flushed}"
        );
        self.start.check_order(tp);
        // Recovery takes a fault below the recovery point for corruption, so that point must be synced.
        let checkpoint = self.checkpoint.latest();
        invariant!(
            checkpoint.start_offset <= start && checkpoint.recovery_point <= flushed.max(start),
            "{tp} starts at {start}, is flushed to {flushed}, and has {checkpoint:?}"
        );
        self.segments.check_ends(tp, start);
    }
}

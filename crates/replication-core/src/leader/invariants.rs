//! Checks the invariants of a [`Leader`] after each change.

use highwater_types::invariant::Violation;
use highwater_types::{Durability, LeaderEpoch, Offset, PartitionEpoch, invariant, verify};

use super::Leader;
use crate::view::LogOffsets;

/// The values of a leader that never decrease.
#[derive(Debug, Clone, Copy)]
struct Positions {
    log: LogOffsets,
    high_watermark: Offset,
    leader_epoch: LeaderEpoch,
    partition_epoch: PartitionEpoch,
}

impl Leader {
    /// Returns the first safety invariant that has broken. The caller must carry out no effect from then on, not even
    /// those of the change that broke it.
    pub const fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Runs a change, and checks the invariants afterwards. Every public method that changes the leader does so through
    /// this one.
    pub(super) fn checked<R>(&mut self, change: impl FnOnce(&mut Self) -> R) -> R {
        let before = self.positions();
        let result = change(self);
        if let Err(violation) = self.check_safety(before) {
            self.high_watermark = before.high_watermark;
            self.violation.get_or_insert(violation).fail_in_debug_builds();
        }
        let Self { log, view, followers, .. } = &*self;
        invariant!(
            view.replicas.iter().chain(&view.isr).all(|broker| followers.contains_key(broker) == (*broker != self.me)),
            "{self:?}"
        );
        invariant!(followers.values().all(|one| one.acknowledged(Durability::Replicated) <= Some(log.end)), "{self:?}");
        result
    }

    fn positions(&self) -> Positions {
        let Self { log, high_watermark, .. } = *self;
        Positions { log, high_watermark, leader_epoch: self.leader_epoch(), partition_epoch: self.partition_epoch() }
    }

    fn check_safety(&self, before: Positions) -> Result<(), Violation> {
        let now @ Positions { log, high_watermark, leader_epoch, partition_epoch } = self.positions();
        verify!(
            before.leader_epoch == leader_epoch && before.partition_epoch <= partition_epoch,
            "{before:?} became {now:?}"
        );
        verify!(
            before.log.start <= log.start && before.log.end <= log.end && before.log.durable <= log.durable,
            "{before:?} became {now:?}"
        );
        verify!(before.high_watermark <= high_watermark, "{before:?} became {now:?}");
        verify!(log.start <= high_watermark && high_watermark <= log.end && log.durable <= log.end, "{now:?}");
        if high_watermark > before.high_watermark.max(log.start) { self.check_committed() } else { Ok(()) }
    }

    /// Checks a high watermark that has just advanced: every replica that may be in the ISR has the records below it,
    /// as durably as the topic promises (T7, T11, T14).
    fn check_committed(&self) -> Result<(), Violation> {
        let Self { log, high_watermark, .. } = *self;
        let durability = self.config.durability;
        verify!(self.has_min_isr(), "the high watermark has advanced with the ISR {:?}", self.view.isr);
        verify!(durability != Durability::Sync || high_watermark <= log.durable, "{high_watermark} in {log:?}");
        for (broker, progress) in &self.followers {
            let may_lead = self.view.isr.contains(broker) || self.proposals.may_have_added(*broker);
            verify!(
                !may_lead || progress.acknowledged(durability) >= Some(high_watermark),
                "the high watermark has advanced to {high_watermark} without broker {broker}"
            );
        }
        Ok(())
    }
}

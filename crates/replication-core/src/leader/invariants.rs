//! Asserts the invariants of a [`Leader`] in debug builds.

use highwater_types::{Durability, invariant};

use super::Leader;

impl Leader {
    /// Runs a change, and checks the invariants afterwards. Every public method that changes the leader does so through
    /// this one.
    pub(super) fn checked<R>(&mut self, change: impl FnOnce(&mut Self) -> R) -> R {
        if !invariant::are_checked() {
            return change(self);
        }
        let log = self.log;
        let high_watermark = self.high_watermark;
        let leader_epoch = self.view.leader_epoch;
        let partition_epoch = self.view.partition_epoch;
        let result = change(self);
        invariant!(
            leader_epoch == self.view.leader_epoch && partition_epoch <= self.view.partition_epoch,
            "the leader was in leader epoch {leader_epoch} and partition epoch {partition_epoch}, and is {self:?}"
        );
        invariant!(
            log.start <= self.log.start && log.end <= self.log.end && log.durable <= self.log.durable,
            "the leader had {log:?}, and is {self:?}"
        );
        invariant!(high_watermark <= self.high_watermark, "the high watermark was {high_watermark} in {self:?}");
        self.check_positions();
        if self.high_watermark > high_watermark.max(self.log.start) {
            self.check_committed();
        }
        result
    }

    fn check_positions(&self) {
        let Self { log, high_watermark, view, followers, .. } = self;
        invariant!(log.start <= *high_watermark && *high_watermark <= log.end, "{self:?}");
        invariant!(log.durable <= log.end && self.epoch_start <= log.end, "{self:?}");
        invariant!(
            view.replicas.iter().chain(&view.isr).all(|broker| followers.contains_key(broker) == (*broker != self.me)),
            "{self:?}"
        );
        invariant!(followers.values().all(|one| one.acknowledged(Durability::Replicated) <= Some(log.end)), "{self:?}");
    }

    /// Checks a high watermark that has just advanced: every replica that may be in the ISR has the records below it,
    /// as durably as the topic promises (T7, T11, T14).
    fn check_committed(&self) {
        let high_watermark = self.high_watermark;
        let durability = self.config.durability;
        invariant!(self.view.isr.len() >= self.config.min_insync, "the high watermark has advanced in {self:?}");
        invariant!(durability != Durability::Sync || high_watermark <= self.log.durable, "{self:?}");
        for (broker, progress) in &self.followers {
            let may_lead = self.view.isr.contains(broker) || self.proposals.may_have_added(*broker);
            invariant!(
                !may_lead || progress.acknowledged(durability) >= Some(high_watermark),
                "the high watermark has advanced without broker {broker} in {self:?}"
            );
        }
    }
}

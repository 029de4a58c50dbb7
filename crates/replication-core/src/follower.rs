//! The follower of one partition in one leader epoch: what it fetches, and what it does with the leader's responses.

use highwater_record::EpochHistory;
use highwater_types::invariant::Violation;
use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset, invariant};

use crate::fetch::{EpochEnd, FollowerFetch, last_epoch};
use crate::view::{LogOffsets, PartitionView};

/// The position that a follower stated in a fetch, kept with the response to it.
///
/// A response that would throw records away is obeyed only while the follower's log still ends at this position.
/// Otherwise a late or repeated response could truncate records that the follower has acknowledged since.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchPosition {
    pub leader_epoch: LeaderEpoch,
    pub fetch_offset: Offset,
    pub last_fetched_epoch: LeaderEpoch,
}

impl From<&FollowerFetch> for FetchPosition {
    fn from(fetch: &FollowerFetch) -> Self {
        let FollowerFetch { leader_epoch, fetch_offset, last_fetched_epoch, .. } = *fetch;
        Self { leader_epoch, fetch_offset, last_fetched_epoch }
    }
}

/// A leader's response to a fetch of one partition, without the bytes of the records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderResponse {
    pub position: FetchPosition,
    /// The high watermark of the leader.
    pub high_watermark: Offset,
    pub log_start_offset: Offset,
    /// Set if the follower's log diverges from the leader's: the follower has to truncate its log.
    pub diverging: Option<EpochEnd>,
    /// The base offset of the first record and the offset after the last; `None` if there are no records.
    pub records: Option<(Offset, Offset)>,
}

/// A leader's error for a fetch of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderError {
    pub position: FetchPosition,
    pub code: ErrorCode,
    /// Sent with `OffsetOutOfRange`: the start and the end of the leader's log.
    pub valid_offsets: Option<(Offset, Offset)>,
}

/// A change of the follower's log. The caller carries out effects in the given order. If one fails, it must not carry
/// out the rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowerEffect {
    /// Truncate the log to this offset, and with it its leader epochs and the state derived from its records (T3).
    TruncateTo(Offset),
    /// Delete the whole log, and begin an empty one at this offset. The high watermark moves there as well (T5).
    RestartAt(Offset),
    /// Append the records of the response.
    Append,
    /// Delete what is before this offset: the leader's log starts here now.
    AdvanceStart(Offset),
    AdoptHighWatermark(Offset),
}

/// The reaction of a follower to an error of the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowerReaction {
    /// Another broker leads, or the leader epoch is another one: fetch again once newer metadata has arrived.
    WaitForMetadata,
    /// Fetch again after a pause.
    RetryLater,
    /// Carry out [`FollowerEffect::RestartAt`], then fetch again immediately.
    RestartAt(Offset),
    /// The leader knows a later run of this broker (T8), or has dropped the session: open a new one.
    NewSession,
}

/// A follower of one partition. It is created when the metadata names another broker as the leader of a new epoch, and
/// dropped when that epoch ends.
#[derive(Debug, Clone)]
pub struct Follower {
    me: BrokerId,
    view: PartitionView,
    high_watermark: Offset,
    /// The leader's high watermark in its last response. The log of this follower may end before it.
    leader_high_watermark: Offset,
    /// The log has been neither empty nor eligible while following this leader; see [`Self::on_compacted_response`].
    may_be_outdated: bool,
    needs_new_log: bool,
    violation: Option<Violation>,
}

impl Follower {
    /// Creates a follower for the leader epoch of `view`. `high_watermark` is the last one that this replica knew.
    ///
    /// The caller first truncates the leader epochs at the end of the log. That removes the epoch of a leadership in
    /// which this replica wrote nothing (T3). The new leader may send records of an older epoch next, and the history
    /// would reject them.
    pub fn new(me: BrokerId, view: &PartitionView, log: LogOffsets, high_watermark: Offset) -> Self {
        let high_watermark = high_watermark.clamp(log.start, log.end);
        let may_be_outdated = !log.is_empty();
        Self {
            me,
            view: view.clone(),
            high_watermark,
            leader_high_watermark: high_watermark,
            may_be_outdated,
            needs_new_log: false,
            violation: None,
        }
    }

    /// Lets a copy of a compacted log go on where `previous` has left it, if its leader has led without a break.
    ///
    /// **Example**: two followers replace their logs. The controllers begin an epoch for each of them. If that ended
    /// the copy of the other one, it would ask for a new log too, and so on without end.
    #[must_use]
    pub fn after(mut self, previous: Option<&Self>) -> Self {
        let same_leader = previous.filter(|previous| {
            previous.view.leader == self.view.leader && previous.view.leader_epoch.next() == self.view.leader_epoch
        });
        self.may_be_outdated &= same_leader.is_none_or(|previous| previous.may_be_outdated);
        self
    }

    /// Returns the safety invariant that a response would have broken. That response has had no effects, and the caller
    /// must stop fetching.
    pub const fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Returns whether the log can be neither continued nor truncated. The caller reports it as unrepairable, so that
    /// it is kept until the leader's copy has been read back.
    pub const fn needs_new_log(&self) -> bool {
        self.needs_new_log
    }

    pub const fn view(&self) -> &PartitionView {
        &self.view
    }
    pub const fn leader(&self) -> Option<BrokerId> {
        self.view.leader
    }
    /// Returns the end of the committed records, as far as this replica knows it. It is never beyond the end of the
    /// log.
    pub const fn high_watermark(&self) -> Offset {
        self.high_watermark
    }
    /// Returns the offset below which consumers may read here; `None` if this replica is not in the ISR (T26, KIP-392).
    pub fn readable_below(&self) -> Option<Offset> {
        self.view.isr.contains(&self.me).then_some(self.high_watermark)
    }

    /// Returns whether this replica has to fsync what it fetches: see [`PartitionView::must_sync_to_join`].
    pub fn must_sync_to_join(&self) -> bool {
        self.view.must_sync_to_join(self.me)
    }

    /// Returns whether the leader has committed records up to `offset`, which is beyond the end of the log here. If so,
    /// a consumer that fetches from `offset` has to wait until this replica has them. If not, the offset is out of
    /// range (KIP-392).
    pub fn is_yet_to_come(&self, offset: Offset) -> bool {
        offset <= self.leader_high_watermark
    }

    /// Returns the number of committed records that a log which ends at `end` is known to be missing.
    pub fn lacks(&self, end: Offset) -> u64 {
        u64::try_from(self.leader_high_watermark.get() - end.get()).unwrap_or(0)
    }

    /// Takes over a newer decision of the controller in the same leader epoch. Older ones change nothing (T13).
    pub fn on_view(&mut self, view: &PartitionView) {
        self.checked(|follower| {
            if view.leader_epoch == follower.view.leader_epoch && view.partition_epoch > follower.view.partition_epoch {
                follower.view = view.clone();
            }
        });
    }

    /// Returns the next fetch. It states where this log ends, and so acknowledges everything before (T7).
    pub fn fetch(&self, broker_epoch: BrokerEpoch, log: LogOffsets, epochs: &EpochHistory) -> FollowerFetch {
        FollowerFetch {
            disk_full: false,
            follower: self.me,
            broker_epoch,
            leader_epoch: self.view.leader_epoch,
            fetch_offset: log.end,
            durable_offset: log.durable.min(log.end),
            last_fetched_epoch: last_epoch(epochs, log),
            log_start_offset: log.start,
        }
    }

    /// Returns the changes that a response asks for. There are none if the response is from another leader epoch.
    ///
    /// When this returns, the high watermark has moved already. If an effect fails, call
    /// [`Follower::clamp_high_watermark`].
    pub fn on_response(
        &mut self,
        response: &LeaderResponse,
        log: LogOffsets,
        epochs: &EpochHistory,
    ) -> Vec<FollowerEffect> {
        self.checked(|follower| follower.apply_response(response, log, epochs))
    }

    /// Does the same as [`Follower::on_response`], for a compacted topic. `lacks_records`: some offsets of the
    /// response's batches have no record.
    ///
    /// Tombstones and markers are removed only while all replicas have them. That does not protect a log which was
    /// emptied or restored from a snapshot since, and a replica can't know the latter. So if the leader has compacted
    /// what a returning replica has yet to fetch, that replica copies the whole log again.
    ///
    /// **Example**: offset 1 has `k=secret`, and offset 50 its tombstone. The leader has removed both. A follower
    /// restarts from a snapshot that ends at offset 10, and gets a filler for offset 50. It would keep `k=secret`.
    ///
    /// A replica truncates only if it lacks committed records, and so can't be eligible. With fewer than two usable
    /// in-sync replicas its records may be the only intact ones, so it [asks for a new log](Self::needs_new_log).
    pub fn on_compacted_response(
        &mut self,
        response: &LeaderResponse,
        lacks_records: bool,
        log: LogOffsets,
        epochs: &EpochHistory,
    ) -> Vec<FollowerEffect> {
        self.checked(|follower| {
            let PartitionView { isr, elr, unusable, leader_epoch, .. } = &follower.view;
            follower.may_be_outdated &= !log.is_empty() && !isr.contains(&follower.me) && !elr.contains(&follower.me);
            let may_skip_tombstone = follower.may_be_outdated
                && lacks_records
                && log.end < response.high_watermark
                && response.position.leader_epoch == *leader_epoch
                && follower.end_after_append(response, log, epochs).is_some()
                && !mutation::is_on(Mutation::OldDiskContinuesItsLog);
            if !may_skip_tombstone {
                return follower.apply_response(response, log, epochs);
            }
            follower.needs_new_log |= isr.iter().filter(|member| !unusable.contains(member)).count() < 2;
            if follower.needs_new_log {
                return Vec::new();
            }
            follower.leader_high_watermark = response.high_watermark;
            follower.high_watermark = log.start;
            vec![FollowerEffect::TruncateTo(log.start)]
        })
    }

    fn apply_response(
        &mut self,
        response: &LeaderResponse,
        log: LogOffsets,
        epochs: &EpochHistory,
    ) -> Vec<FollowerEffect> {
        if response.position.leader_epoch != self.view.leader_epoch {
            return Vec::new();
        }
        self.leader_high_watermark = response.high_watermark;
        if let Some(diverging) = response.diverging {
            if !self.log_still_ends_at(&response.position, log, epochs) {
                reach::mark(Mark::LateTruncationIgnored);
                return Vec::new();
            }
            let effect = self.choose_truncation(diverging, response.log_start_offset, log, epochs);
            if !self.admit_truncation(effect, log, epochs) {
                return Vec::new();
            }
            // T4: the follower adopts nothing else of this response, above all not its high watermark. After this
            // truncation the log may still diverge (T2), also below the leader's high watermark.
            return vec![effect];
        }
        let mut effects = Vec::with_capacity(3);
        let mut log = log;
        if let Some(end) = self.end_after_append(response, log, epochs) {
            log.end = end;
            effects.push(FollowerEffect::Append);
        }
        let start = response.log_start_offset.min(log.end);
        if start > log.start {
            effects.push(FollowerEffect::AdvanceStart(start));
            log.start = start;
        }
        let high_watermark = response.high_watermark.min(log.end).max(log.start);
        if high_watermark > self.high_watermark {
            self.high_watermark = high_watermark;
            effects.push(FollowerEffect::AdoptHighWatermark(high_watermark));
        }
        effects
    }

    /// Returns where the log ends with the records of `response`. `None` if there are none to append.
    ///
    /// Usually the records begin at the end of this log. They may begin before it: compaction at the leader has merged
    /// several batches into one, and the log appends the part that it lacks. All other records are the response to a
    /// fetch from before a truncation, and are ignored.
    fn end_after_append(&self, response: &LeaderResponse, log: LogOffsets, epochs: &EpochHistory) -> Option<Offset> {
        let (base, next) = response.records?;
        let continues = base == log.end || base < log.end && self.log_still_ends_at(&response.position, log, epochs);
        (continues && next > log.end).then_some(next)
    }

    /// Returns what to do after an error. An error from another leader epoch changes nothing: the next fetch states the
    /// current one.
    pub fn on_error(&mut self, error: &LeaderError, log: LogOffsets, epochs: &EpochHistory) -> FollowerReaction {
        self.checked(|follower| {
            if error.position.leader_epoch != follower.view.leader_epoch {
                return FollowerReaction::RetryLater;
            }
            match error.code {
                ErrorCode::NotLeader
                | ErrorCode::FencedLeaderEpoch
                | ErrorCode::LeaderNotAvailable
                | ErrorCode::UnknownTopicId
                | ErrorCode::UnknownPartition => FollowerReaction::WaitForMetadata,
                ErrorCode::OffsetOutOfRange => match error.valid_offsets {
                    Some((start, _)) if follower.log_still_ends_at(&error.position, log, epochs) => {
                        reach::mark(Mark::FollowerOutOfRange);
                        let is_admitted = follower.admit_truncation(FollowerEffect::RestartAt(start), log, epochs);
                        if is_admitted { FollowerReaction::RestartAt(start) } else { FollowerReaction::RetryLater }
                    }
                    _ => FollowerReaction::RetryLater,
                },
                ErrorCode::StaleBrokerEpoch | ErrorCode::FetchSessionStale => FollowerReaction::NewSession,
                // All other errors pass without newer metadata or a new session. The leader has yet to receive the
                // metadata of this epoch, lacks a resource, or is shutting down. If its disk is offline or corrupt, the
                // controller elects another one.
                _ => FollowerReaction::RetryLater,
            }
        })
    }

    /// Runs a change, and checks the invariants afterwards in debug builds. Every public method that changes the
    /// follower does so through this one. The owner of the log checks that the high watermark lies within it.
    fn checked<R>(&mut self, change: impl FnOnce(&mut Self) -> R) -> R {
        let PartitionView { leader_epoch, partition_epoch, .. } = self.view;
        let result = change(self);
        invariant!(
            leader_epoch == self.view.leader_epoch && partition_epoch <= self.view.partition_epoch,
            "the follower was in leader epoch {leader_epoch} and partition epoch {partition_epoch}, and is {self:?}"
        );
        invariant!(self.view.leader != Some(self.me), "{self:?}");
        result
    }

    /// Returns whether the log has the same end and the same last epoch as when the fetch was sent.
    fn log_still_ends_at(&self, position: &FetchPosition, log: LogOffsets, epochs: &EpochHistory) -> bool {
        position.fetch_offset == log.end && position.last_fetched_epoch == last_epoch(epochs, log)
    }

    /// Keeps the high watermark within `log`, which has the positions that the log really has. Call it after an effect
    /// has failed, and after a truncation, which also removes the rest of a batch or of a corrupt range.
    pub fn clamp_high_watermark(&mut self, log: LogOffsets) {
        self.checked(|follower| follower.high_watermark = follower.high_watermark.clamp(log.start, log.end));
    }

    /// Chooses where to truncate a log that diverges from the leader's, by leader epoch (T1, T2, KIP-279).
    ///
    /// `diverging` is the leader's largest epoch that is not after this log's last one, and its end in the leader's
    /// log. Beyond the smaller of both logs' ends of that epoch they can't agree. If the rest diverges as well, the
    /// next fetch shows it.
    ///
    /// **Example** of two fast failovers. The leader's log has epoch 0 from offset 0, epoch 3 from 10 and epoch 5 from
    /// 30, and ends at 40. This log has epoch 0 from offset 0, epoch 1 from 10 and epoch 4 from 20, and ends at 50.
    ///
    /// | the follower states | the leader responds | the follower truncates to |
    /// |---|---|---|
    /// | end 50, last epoch 4 | epoch 3 ends at 30 | 20: its last epoch up to 3 is epoch 1, which ends there |
    /// | end 20, last epoch 1 | epoch 0 ends at 10 | 10: epoch 0 ends there in both logs |
    /// | end 10, last epoch 0 | records from 10 on | |
    ///
    /// **Why not by high watermark.** A follower learns the high watermark one fetch late. Broker 2 has offsets 0 to 9,
    /// all of them committed, but knows a high watermark of 5. If it truncated to 5, and the leader died before broker
    /// 2 had fetched the rest again, broker 2 would lead without the committed offsets 5 to 9.
    fn choose_truncation(
        &self,
        diverging: EpochEnd,
        leader_start: Offset,
        log: LogOffsets,
        epochs: &EpochHistory,
    ) -> FollowerEffect {
        // If all epochs in this log are later than `diverging.epoch`, the whole log is truncated. It keeps its start:
        // what it deleted before was committed, and its offsets must not be written again.
        let own_end = epochs.end_of(diverging.epoch, log.end).map_or(log.start, |(_, end)| end);
        let to = own_end.min(diverging.end);
        reach::mark_if(to < self.high_watermark, Mark::CommittedRecordsDiverge);
        invariant!(to <= log.end, "{diverging:?} truncates {log:?} with {epochs:?} to {to}");
        if to >= log.start.max(leader_start) {
            FollowerEffect::TruncateTo(to)
        } else {
            reach::mark(Mark::DivergedBeforeStart);
            // The leader has deleted the offsets where both logs agree, or an unclean election discarded committed
            // records.
            FollowerEffect::RestartAt(leader_start)
        }
    }

    /// Moves the high watermark into the log that `effect` leaves. Returns false, and notes a violation, if the effect
    /// would remove committed records that no unclean election has discarded.
    fn admit_truncation(&mut self, effect: FollowerEffect, log: LogOffsets, epochs: &EpochHistory) -> bool {
        let committed = self.high_watermark;
        let remaining = match effect {
            FollowerEffect::TruncateTo(offset) => committed.min(offset),
            FollowerEffect::RestartAt(offset) => offset,
            FollowerEffect::Append | FollowerEffect::AdvanceStart(_) | FollowerEffect::AdoptHighWatermark(_) => {
                committed
            }
        };
        let predates_unclean_election = Some(last_epoch(epochs, log)) < self.view.unclean_epoch;
        if remaining < committed && !predates_unclean_election && !mutation::is_any_on() {
            self.violation = Some(Violation(format!(
                "the leader of epoch {} does not have the committed offsets {remaining} to {} of this replica",
                self.view.leader_epoch,
                committed.plus(-1)
            )));
            reach::mark(Mark::TruncationRejected);
            return false;
        }
        self.high_watermark = remaining;
        true
    }
}

//! The leader of one partition in one leader epoch. It takes the acknowledgements of followers, advances the high
//! watermark, and proposes changes of the ISR.
//!
//! A [`Leader`] is created when the controller names this broker the leader of a new epoch. Before that the caller adds
//! the epoch to the log's history, with `epochs.assign(leader_epoch, log_end)`. The leader is dropped when the epoch
//! ends.

mod config;
mod inherited;
mod invariants;
mod isr;
mod progress;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use highwater_record::EpochHistory;
use highwater_types::invariant::Violation;
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerEpoch, BrokerId, Durability, LeaderEpoch, Offset, PartitionEpoch};

pub use config::LeaderConfig;
pub use inherited::InheritedLog;
pub use isr::{IsrMember, Proposal, ProposalOutcome, isr_error_outcome};
pub use progress::ReplicaProgress;

use crate::error::FetchError;
use crate::fetch::{FetchOutcome, FollowerFetch, find_divergence, skips_records};
use crate::view::{LogOffsets, PartitionView};
use isr::IsrProposals;
use progress::FollowerProgress;

/// The brokers that are unfenced and not shutting down, each with the broker epoch of its current run. All partitions
/// share one map.
pub type AliveBrokers = Arc<BTreeMap<BrokerId, BrokerEpoch>>;

/// The actions that the caller has to take after an event.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[must_use]
pub struct Effects {
    /// The high watermark has moved to this offset: complete the requests that wait for it, and tell followers.
    pub high_watermark: Option<Offset>,
    /// Send this to the controller, and pass the response to [`Leader::on_proposal_result`]. At most one proposal is in
    /// flight.
    pub propose_isr: Option<Proposal>,
}

impl Effects {
    pub const fn is_empty(&self) -> bool {
        self.high_watermark.is_none() && self.propose_isr.is_none()
    }
}

/// The leader of one partition. All times are measured from one start, which the caller chooses.
#[derive(Debug, Clone)]
pub struct Leader {
    me: BrokerId,
    view: PartitionView,
    config: LeaderConfig,
    log: LogOffsets,
    high_watermark: Offset,
    /// The log's end when this leader began: its own records start here.
    epoch_start: Offset,
    /// The leader epoch of the record before `epoch_start`.
    inherited_epoch: LeaderEpoch,
    /// See [`Leader::set_tier`].
    tier: Option<Range<Offset>>,
    /// Every replica but this one.
    followers: BTreeMap<BrokerId, FollowerProgress>,
    alive: AliveBrokers,
    proposals: IsrProposals,
    now: Duration,
    violation: Option<Violation>,
}

impl Leader {
    /// Creates the leader for the leader epoch of `view`.
    pub fn new(
        me: BrokerId,
        view: &PartitionView,
        config: LeaderConfig,
        inherited: InheritedLog,
        alive: &AliveBrokers,
        now: Duration,
    ) -> (Self, Effects) {
        let InheritedLog { offsets: log, high_watermark, last_epoch } = inherited;
        let mut leader = Self {
            me,
            view: view.clone(),
            config,
            log,
            high_watermark: high_watermark.clamp(log.start, log.end),
            epoch_start: log.end,
            inherited_epoch: last_epoch,
            tier: None,
            followers: BTreeMap::new(),
            alive: Arc::clone(alive),
            proposals: IsrProposals::default(),
            now,
            violation: None,
        };
        leader.track_replicas();
        let effects = leader.checked(Self::reevaluate);
        (leader, effects)
    }

    /// Call this after records were appended: the log ends at `end` now.
    pub fn on_append(&mut self, end: Offset, now: Duration) -> Effects {
        self.checked(|leader| {
            leader.advance_clock(now);
            let before = leader.log.end;
            leader.log.end = end;
            for progress in leader.followers.values_mut() {
                progress.on_leader_append(before, end, leader.config.durability, leader.now);
            }
            leader.advance_high_watermark()
        })
    }

    /// Call this after the leader's own log was synced: it is on disk below `durable`.
    pub fn on_local_durable(&mut self, durable: Offset, now: Duration) -> Effects {
        self.checked(|leader| {
            leader.advance_clock(now);
            leader.log.durable = leader.log.durable.max(durable.min(leader.log.end));
            if leader.may_be_outranked() { leader.reevaluate_with(false) } else { leader.advance_high_watermark() }
        })
    }

    /// Call this after retention or a delete-records request has moved the start of the leader's own log.
    pub fn on_log_start(&mut self, start: Offset) -> Effects {
        self.checked(|leader| {
            leader.log.start = leader.log.start.max(start);
            // Only committed records are deleted. So this moves the high watermark only if it was stale, as in a new
            // leader (T5, T6).
            let before = leader.high_watermark;
            leader.high_watermark = before.max(leader.log.start.min(leader.log.end));
            Effects {
                high_watermark: (leader.high_watermark > before).then_some(leader.high_watermark),
                propose_isr: None,
            }
        })
    }

    /// Sets the offsets in the bucket; `None` if no records are there. A follower must have deleted only the records
    /// before them to join the ISR, and may keep more than this leader's disk. Returns whether their start has changed.
    pub fn set_tier(&mut self, offsets: Option<Range<Offset>>) -> bool {
        self.checked(|leader| {
            let start = offsets.as_ref().map(|tier| tier.start);
            std::mem::replace(&mut leader.tier, offsets).map(|tier| tier.start) != start
        })
    }

    /// Handles a fetch of one follower. Returns whether the follower's log diverges, and what its acknowledgement
    /// changes.
    ///
    /// An error means that the fetch has acknowledged nothing.
    pub fn on_fetch(
        &mut self,
        fetch: &FollowerFetch,
        now: Duration,
        epochs: &EpochHistory,
    ) -> Result<FetchOutcome, FetchError> {
        self.checked(|leader| {
            leader.advance_clock(now);
            let follower = fetch.follower;
            let asked = fetch.leader_epoch;
            let current = leader.view.leader_epoch;
            if asked < current {
                return Err(FetchError::FencedLeaderEpoch { follower, asked, current });
            }
            if asked > current {
                return Err(FetchError::UnknownLeaderEpoch { follower, asked, current });
            }
            let Some(progress) = leader.followers.get_mut(&follower) else {
                return Err(FetchError::NotReplica { follower });
            };
            // T8: a fetch from an earlier run of the follower's broker counts for nothing, because the broker may have
            // lost data since.
            let newest = progress.broker_epoch().max(leader.alive.get(&follower).copied().unwrap_or(BrokerEpoch::NONE));
            if fetch.broker_epoch < newest {
                reach::mark(Mark::FetchFromEarlierRun);
                return Err(FetchError::StaleBrokerEpoch { follower, asked: fetch.broker_epoch, current: newest });
            }
            let tier_end = leader.tier.as_ref().map(|tier| tier.end);
            // Only a run's first acknowledgement can be rejected, because the ISR may come to depend on it.
            let is_first = progress.broker_epoch() != fetch.broker_epoch;
            if is_first && leader.view.unclean_epoch.is_some() && skips_records(fetch, leader.log, tier_end) {
                // The view says which disk a run has only once that run is unfenced.
                if leader.alive.get(&follower) != Some(&fetch.broker_epoch) {
                    return Err(FetchError::UnknownBrokerEpoch { follower, asked: fetch.broker_epoch });
                }
                if leader.view.possibly_diverged.contains(&follower) || fetch.fetch_offset < leader.high_watermark {
                    let LogOffsets { start, end, .. } = leader.log;
                    return Err(FetchError::OffsetOutOfRange { follower, asked: fetch.fetch_offset, start, end });
                }
            }
            if let Some(diverging) = find_divergence(fetch, epochs, leader.log)? {
                return Ok(FetchOutcome { diverging: Some(diverging), effects: Effects::default() });
            }
            progress.acknowledge(fetch, leader.log.end, leader.config.durability, leader.now);
            progress.compare_with_high_watermark(leader.high_watermark);
            // A member of the ISR that lacks committed records has lost what it acknowledged. It must leave the ISR
            // immediately, so that it can't be elected.
            let has_lost_records = fetch.fetch_offset < leader.high_watermark && leader.view.isr.contains(&follower);
            // T46: a follower with a full disk can't catch up. If it kept its place in the ISR for `lag_time_max`,
            // every write would wait for it.
            let is_out_of_space = fetch.disk_full && !progress.has_whole_log(leader.log.end, leader.config.durability);
            reach::mark_if(has_lost_records, Mark::IsrMemberLostRecords);
            reach::mark_if(is_out_of_space, Mark::FollowerOutOfSpace);
            let must_leave = has_lost_records || is_out_of_space;
            if must_leave {
                progress.treat_as_behind();
            }
            Ok(FetchOutcome { diverging: None, effects: leader.reevaluate_with(must_leave) })
        })
    }

    /// Takes over the controller's newest decision in this leader epoch.
    ///
    /// Decision, configuration and brokers must come from the same metadata version. So the leader never applies an ISR
    /// with an older `min.insync.replicas` than the one that it was decided with (T16). A decision that is not newer
    /// than the known one changes no ISR (T13). Another leader or leader epoch needs a new `Leader`.
    pub fn on_view(
        &mut self,
        view: &PartitionView,
        config: LeaderConfig,
        alive: &AliveBrokers,
        now: Duration,
    ) -> Effects {
        self.checked(|leader| {
            leader.advance_clock(now);
            if view.leader_epoch == leader.view.leader_epoch && view.partition_epoch > leader.view.partition_epoch {
                leader.proposals.on_newer_partition_epoch();
                // A replica that was taken out of the ISR (it was fenced or behind, or its disk is unusable) has to
                // catch up again. Until then the high watermark does not wait for it to join again (T12).
                for (_, left) in
                    leader.followers.iter_mut().filter(|(b, _)| leader.view.isr.contains(b) && !view.isr.contains(b))
                {
                    left.treat_as_behind();
                }
                // A replica may have joined because it has the whole log, and be silent for long. It gets
                // `lag_time_max` from now on.
                for (_, joined) in
                    leader.followers.iter_mut().filter(|(b, _)| !leader.view.isr.contains(b) && view.isr.contains(b))
                {
                    joined.start_as_caught_up(leader.now);
                }
                leader.view = view.clone();
                leader.track_replicas();
            }
            if !Arc::ptr_eq(&leader.alive, alive) && leader.alive != *alive {
                leader.alive = Arc::clone(alive);
                // A replica that could not join before may be able to join now.
                leader.proposals.end_pause();
            }
            leader.config = config;
            leader.reevaluate()
        })
    }

    /// Takes the controller's response to the proposal that was made at partition epoch `proposed_at`. If no response
    /// came, the outcome is [`ProposalOutcome::Unknown`].
    pub fn on_proposal_result(
        &mut self,
        proposed_at: PartitionEpoch,
        outcome: ProposalOutcome,
        now: Duration,
    ) -> Effects {
        self.checked(|leader| {
            leader.advance_clock(now);
            leader.proposals.on_result(proposed_at, outcome, leader.view.partition_epoch, &leader.config, leader.now);
            leader.reevaluate()
        })
    }

    /// Proposes to remove followers that are behind for too long, and repeats proposals that are due again. Call this a
    /// few times per `lag_time_max`.
    pub fn tick(&mut self, now: Duration) -> Effects {
        self.checked(|leader| {
            leader.advance_clock(now);
            leader.reevaluate()
        })
    }

    /// Returns whether time alone changes nothing, so that [`tick`](Self::tick) need not be called before the next
    /// event. Every follower is in the ISR then, and has the whole log.
    pub fn is_steady(&self) -> bool {
        let is_in_sync = |(broker, progress): (&BrokerId, &FollowerProgress)| {
            self.view.isr.contains(broker) && progress.has_whole_log(self.log.end, self.config.durability)
        };
        self.high_watermark == self.log.end
            && !self.view.recovering
            && self.proposals.are_decided()
            && self.followers.iter().all(is_in_sync)
    }

    /// Call this after the follower's stream broke. `at` is the last time at which the stream was known to be open.
    ///
    /// The follower keeps its place in the ISR for `lag_time_max` from then on: it may come back, and the controller
    /// notices a dead broker by itself. The high watermark no longer waits for it to join, if it is outside the ISR.
    pub fn on_session_closed(&mut self, follower: BrokerId, at: Duration) -> Effects {
        self.checked(|leader| {
            leader.advance_clock(at);
            if let Some(progress) = leader.followers.get_mut(&follower) {
                progress.on_session_closed(leader.log.end, leader.config.durability, at);
                if !leader.view.isr.contains(&follower) {
                    progress.treat_as_behind();
                }
            }
            leader.advance_high_watermark()
        })
    }

    pub const fn leader_epoch(&self) -> LeaderEpoch {
        self.view.leader_epoch
    }
    pub const fn partition_epoch(&self) -> PartitionEpoch {
        self.view.partition_epoch
    }
    pub const fn view(&self) -> &PartitionView {
        &self.view
    }
    /// Returns the end of the committed records. Consumers read only below it (T26).
    pub const fn high_watermark(&self) -> Offset {
        self.high_watermark
    }
    /// Returns whether the high watermark is at least as high as any that an earlier leader has shown (T6, KIP-207).
    ///
    /// Example: the leader before had shown high watermark 100. This broker knew only 80 when it became leader, with a
    /// log that ended at 110. Everything committed is below 110. So once its own high watermark has reached 110, it is
    /// certain.
    pub fn high_watermark_is_certain(&self) -> bool {
        self.high_watermark >= self.epoch_start
    }
    /// Returns the log end offset that this leader was last told of.
    pub const fn log_end(&self) -> Offset {
        self.log.end
    }
    /// Returns the log's end when this leader began: its own records start here.
    pub const fn epoch_start(&self) -> Offset {
        self.epoch_start
    }
    /// Returns the ISR in the metadata, without proposed changes.
    pub fn isr(&self) -> &[BrokerId] {
        &self.view.isr
    }
    /// Returns the maximal ISR: every replica that may be in the ISR by now, because the metadata says so or because it
    /// was proposed (T11). The module `isr` has an example.
    pub fn maximal_isr(&self) -> BTreeSet<BrokerId> {
        let mut isr: BTreeSet<BrokerId> = self.view.isr.iter().copied().collect();
        isr.insert(self.me);
        isr.extend(self.followers.keys().copied().filter(|b| self.proposals.may_have_added(*b)));
        isr
    }
    /// Returns whether the ISR is large enough for `acks=all` writes (T15).
    pub fn has_min_isr(&self) -> bool {
        self.view.isr.len() >= self.config.min_insync
    }
    /// Returns whether `follower` can get old records slowly, because nobody waits for it: it is not in sync, and
    /// `acks=all` writes succeed without it.
    pub fn can_copy_slowly(&self, follower: BrokerId) -> bool {
        self.has_min_isr() && !self.maximal_isr().contains(&follower)
    }
    pub const fn config(&self) -> &LeaderConfig {
        &self.config
    }
    /// Returns the smallest log start offset in the maximal ISR: what is before it is deleted on every replica that
    /// could lead next. Returns `None` while the ISR is below `min.insync.replicas`: then replicas outside it could
    /// lead as well (the ELR).
    pub fn low_watermark(&self) -> Option<Offset> {
        if !self.has_min_isr() {
            return None;
        }
        let isr = self.maximal_isr();
        let followers = self.followers.iter().filter(|(b, _)| isr.contains(b));
        Some(followers.fold(self.log.start, |least, (_, p)| least.min(p.log_start())))
    }
    /// Returns the offset below which `follower` has acknowledged all records, as durably as `durability` says. Returns
    /// `None` if it has not fetched in this leader epoch.
    pub fn acknowledged_by(&self, follower: BrokerId, durability: Durability) -> Option<Offset> {
        self.followers.get(&follower)?.acknowledged(durability)
    }
    /// Returns the replica that a consumer at `offset` should read from instead of this leader (KIP-392, T26). `near`
    /// are the brokers in the consumer's rack. Returns `None` if this leader is near as well, or if no near replica can
    /// serve the read.
    ///
    /// The replica has to be in sync and to have the offset. Of several such replicas `spread` selects one. It is any
    /// number that a consumer keeps, so that consumers are spread over the replicas.
    pub fn preferred_replica(&self, offset: Offset, near: &BTreeSet<BrokerId>, spread: u64) -> Option<BrokerId> {
        if near.contains(&self.me) {
            return None;
        }
        let can_serve = |broker: &BrokerId, progress: &FollowerProgress| {
            near.contains(broker)
                && self.view.isr.contains(broker)
                && self.is_eligible(*broker, progress)
                && progress.log_start() <= offset
                && progress.acknowledged(self.config.durability).is_some_and(|end| offset <= end)
        };
        let able: Vec<BrokerId> = self.followers.iter().filter(|(b, p)| can_serve(b, p)).map(|(b, _)| *b).collect();
        let index = spread.checked_rem(able.len() as u64)?;
        able.get(index as usize).copied()
    }
    /// Returns whether certainly no other replica has an intact copy of the record at `offset`.
    ///
    /// That is so if each of them has fetched after `since`, in this epoch, and stated a log end of at most `offset`.
    /// It is also so for those in `lacking`, which have responded that the record is corrupt or deleted in their logs.
    ///
    /// A fetch says nothing about a data directory that is missing. With `waits_for_disks`, such a dir counts as a
    /// possible copy. A broker is unfenced only after it has reported its missing logs, so the fetch must be from a
    /// process that this leader knows as unfenced.
    ///
    /// With `waits_for_disks`, a single replica is never certain. A broker from which the partition has moved may still
    /// have its log, and deletes it once this leader is usable.
    ///
    /// Without `waits_for_disks`, a fenced replica that a move takes away is ignored. Its broker may be gone for good,
    /// and the move can't end while the new replicas are stalled at `offset`.
    pub fn is_only_copy_from(
        &self,
        offset: Offset,
        since: Duration,
        lacking: &[BrokerId],
        waits_for_disks: bool,
    ) -> bool {
        let has_no_copy = |(broker, progress): (&BrokerId, &FollowerProgress)| {
            self.alive.get(broker) == Some(&progress.broker_epoch())
                && !(waits_for_disks && self.view.missing.contains(broker))
                && (lacking.contains(broker) || progress.has_nothing_from(offset, since))
        };
        let is_abandoned = |broker: &BrokerId| {
            !waits_for_disks && self.view.removing.contains(broker) && !self.alive.contains_key(broker)
        };
        let mut awaited = self.followers.iter().filter(|(broker, _)| !is_abandoned(broker));
        !(waits_for_disks && self.followers.is_empty()) && awaited.all(has_no_copy)
    }
    /// Returns the progress of each replica, this leader included.
    pub fn progress(&self) -> Vec<ReplicaProgress> {
        let own = ReplicaProgress {
            broker: self.me,
            in_isr: true,
            log_end: Some(self.log.end),
            durable: Some(self.log.durable),
            log_start: self.log.start,
            behind_for: Some(Duration::ZERO),
        };
        let others = self.followers.iter();
        let others = others.map(|(b, p)| p.to_replica_progress(*b, self.view.isr.contains(b), self.log.end, self.now));
        std::iter::once(own).chain(others).collect()
    }

    fn advance_clock(&mut self, now: Duration) {
        self.now = self.now.max(now);
    }

    /// Keeps one [`FollowerProgress`] for each other replica. A member of the ISR starts as caught up, so that it has
    /// the whole `lag_time_max` to send its first fetch.
    fn track_replicas(&mut self) {
        let view = &self.view;
        self.followers.retain(|b, _| view.replicas.contains(b) || view.isr.contains(b));
        for &broker in view.replicas.iter().chain(&view.isr).filter(|b| **b != self.me) {
            let in_isr = view.isr.contains(&broker);
            self.followers.entry(broker).or_insert_with(|| FollowerProgress::new(in_isr.then_some(self.now)));
        }
    }

    /// Advances the high watermark and proposes the change of the ISR that is due. Called after anything that time or
    /// metadata can change.
    fn reevaluate(&mut self) -> Effects {
        self.reevaluate_with(true)
    }

    /// Does the same as [`Self::reevaluate`], but proposes to remove replicas only if `may_shrink` is set. The high
    /// watermark comes first, because a replica that joins must have reached the new one.
    fn reevaluate_with(&mut self, may_shrink: bool) -> Effects {
        let effects = self.advance_high_watermark();
        Effects { propose_isr: self.propose_isr_change(may_shrink), ..effects }
    }

    fn advance_high_watermark(&mut self) -> Effects {
        let before = self.high_watermark;
        if let Some(least) = self.least_acknowledged_offset().filter(|least| self.may_commit(*least)) {
            self.high_watermark = before.max(least);
        }
        Effects { high_watermark: (self.high_watermark > before).then_some(self.high_watermark), propose_isr: None }
    }

    /// Returns the offset that all replicas that count have acknowledged. These are the maximal ISR, and replicas that
    /// are about to join it. Returns `None` while the high watermark must not move.
    fn least_acknowledged_offset(&self) -> Option<Offset> {
        // T14: while the ISR is below `min.insync.replicas`, replicas that leave it stay eligible to lead (ELR). They
        // have every committed record only because nothing is committed without them.
        if !self.has_min_isr() {
            return None;
        }
        let own = match self.config.durability {
            Durability::Sync => self.log.durable,
            Durability::Replicated => self.log.end,
        };
        let mut least = own;
        for (&broker, progress) in &self.followers {
            let counts = self.view.isr.contains(&broker)
                || self.proposals.may_have_added(broker)
                || self.is_about_to_join(broker, progress);
            if counts {
                if self.has_restarted_unnoticed(broker, progress) {
                    return None;
                }
                least = least.min(progress.acknowledged(self.config.durability)?);
            }
        }
        Some(least)
    }

    /// Returns whether the replica fetches in a later run than this leader's metadata knows (T8). It has left the ISR
    /// by then, so the high watermark waits for that metadata.
    ///
    /// Example with `min.insync.replicas` 2: broker 2 restarts on an empty mount point, and copies the log. When its
    /// disk is back, it is eligible again, because nothing can be committed without it. So the new run must not count.
    fn has_restarted_unnoticed(&self, broker: BrokerId, progress: &FollowerProgress) -> bool {
        self.alive.get(&broker).is_some_and(|known| *known < progress.broker_epoch())
    }

    /// Returns whether the high watermark has to wait for a replica outside the ISR, because it keeps up and is about
    /// to join (T12).
    ///
    /// Example: broker 1 leads alone and writes all the time. Broker 2 fetches all the time, and is always 10 records
    /// behind. If the high watermark followed broker 1 only, broker 2 would never reach it, and never join. So the high
    /// watermark waits for it.
    fn is_about_to_join(&self, broker: BrokerId, progress: &FollowerProgress) -> bool {
        self.is_eligible(broker, progress) && progress.is_caught_up(self.log.end, self.config, self.now)
    }

    /// Returns whether the controller would take the replica into the ISR: its broker is unfenced and not shutting down
    /// (T10), still runs as it did when it fetched (T8), and its disk can serve the partition. The controller rejects a
    /// whole proposal if one new member is not eligible.
    fn is_eligible(&self, broker: BrokerId, progress: &FollowerProgress) -> bool {
        if self.view.unusable.contains(&broker) {
            return false;
        }
        progress.broker_epoch() != BrokerEpoch::NONE && self.alive.get(&broker) == Some(&progress.broker_epoch())
    }
}

//! Decides who leads a partition, and which replicas could: its leader, ISR and ELR.
//!
//! One function, [`decide_leadership`], holds all rules. It runs after every change that can matter: fencing,
//! unfencing, shutdown, ISR proposals, corruption and configuration. So no two of them can follow different rules. The
//! rules come from KIP-966 (eligible leader replicas, unclean recovery) and KIP-841.
//!
//! A *copy* is a replica that is verified to have every committed record: the members of ISR and ELR. If no copy can
//! lead, as after a crash of all replicas, the logs are [compared](crate::comparison).
//!
//! **Example of clean elections** with replicas 1, 2 and 3, `min.insync.replicas` 2, and broker 1 as the leader:
//!
//! | what happens | leader | ISR | ELR | why |
//! |---|---|---|---|---|
//! | all are in sync | 1 | 1, 2, 3 | | |
//! | broker 3 is cut off | 1 | 1, 2 | | The high watermark goes on without 3, so 3 is not a copy any more. |
//! | broker 2 is cut off | 1 | 1 | 2 | The high watermark stalls with this ISR (T14), so 2 has all below it. |
//! | broker 1 is cut off | none | | 1, 2 | |
//! | broker 3 is back | none | | 1, 2 | 3 lacks what 1 and 2 have committed without it. |
//! | broker 2 is back | 2 | 2 | 1 | Nothing is lost, although 2 was not the last to leave (T17). |
//!
//! A move of replicas ends here too ([`Replicas::may_end_move`]), because it depends on the ISR. So it ends whatever
//! has completed the ISR: a proposal of the leader, or a broker that is back.

use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerId, TopicConfig};

use crate::comparison::{Comparison, Elected};
use crate::leadership::Leadership;
use crate::partition_state::{PartitionState, UncleanReport};
use crate::refetch::refetch_unrepairable_logs;

/// The state of the brokers and the topic's configuration, as far as an election depends on them.
pub(crate) struct ElectionRules<'a> {
    pub unfenced: &'a dyn Fn(BrokerId) -> bool,
    /// Neither fenced nor shutting down.
    pub active: &'a dyn Fn(BrokerId) -> bool,
    /// Drained by an operator: leads only if no other in-sync replica can.
    pub drained: &'a dyn Fn(BrokerId) -> bool,
    /// The first broker has not got a response from the second one lately.
    pub cannot_reach: &'a dyn Fn(BrokerId, BrokerId) -> bool,
    /// The broker has no connection to the active controller, and may be about to be fenced.
    pub disconnected: &'a dyn Fn(BrokerId) -> bool,
    /// The election has waited long enough for the replicas that are away.
    pub is_timeout_over: bool,
    pub config: &'a TopicConfig,
}

/// Decides leader, ISR and ELR of a partition after a change. Returns `None` if the partition stays as it was.
///
/// `old` is the partition before the change. `next` is the same with other fields changed already, such as
/// `conditions` or `replicas`. `wished_isr` is the ISR that the leader proposes, or else the current one.
/// `unverified` are the replicas that cease to be copies, because their disks may lack committed records.
///
/// 1. Replicas that can't be in sync leave the ISR ([`Replicas::keep_in_sync`]).
/// 2. A copy is elected if there is one ([`Replicas::elect_copy`]).
/// 3. If replicas are being moved, and all new ones are in sync, the old ones are let go ([`Replicas::may_end_move`]).
/// 4. Without a copy, a comparison of the logs may choose a replica ([`Comparison`]).
/// 5. The replicas outside the new ISR that could lead later are written down ([`Replicas::eligible_outside`]).
pub(crate) fn decide_leadership(
    old: &PartitionState,
    mut next: PartitionState,
    wished_isr: &[BrokerId],
    unverified: &[BrokerId],
    rules: &ElectionRules<'_>,
) -> Option<PartitionState> {
    // The log of a fenced broker may end somewhere else once the broker is back.
    next.retain_log_ends(rules.unfenced);
    let replicas = Replicas { old, next: &next, unverified, rules };
    let mut clean = replicas.elect_copy(replicas.keep_in_sync(wished_isr));
    if clean.as_ref().is_some_and(|(_, isr)| replicas.may_end_move(isr)) {
        let target = next.target_replicas();
        reach::mark_if(
            clean.as_ref().is_some_and(|(_, isr)| isr.iter().filter(|b| target.contains(b)).count() < target.len()),
            Mark::MoveEndsWithoutReplica,
        );
        next.set_replicas(target.clone(), Vec::new(), Vec::new());
        let in_sync = match clean {
            Some((_, isr)) => isr.into_iter().filter(|b| target.contains(b)).collect(),
            None => Vec::new(),
        };
        clean = Replicas { old, next: &next, unverified, rules }.elect_copy(in_sync);
    }
    if clean.is_none() {
        next.open_election();
    }
    let replicas = Replicas { old, next: &next, unverified, rules };
    let (leader, isr, unclean) = match clean {
        Some((leader, isr)) if replicas.may_all_have_crashed(&isr) => (Some(leader), vec![leader], None),
        Some((leader, isr)) => (Some(leader), isr, None),
        None => match replicas.compare_logs() {
            Some(Elected::Clean(leader)) => (Some(leader), vec![leader], None),
            Some(Elected::Unclean(report)) => (Some(report.chosen.broker), vec![report.chosen.broker], Some(report)),
            None => (None, Vec::new(), None),
        },
    };
    let (elr, last_known_elr) = replicas.eligible_outside(&isr, unclean.is_some());

    forget_faults_of_isr(&mut next, &isr);
    next.isr = isr;
    next.elr = elr;
    next.last_known_elr = last_known_elr;
    // A replica may leave, delete its log and become a replica again while the same broker leads. Its earlier fetches
    // must not count then (T7). So a new leader epoch begins whenever a replica leaves.
    let has_let_go = old.replicas.iter().any(|b| !next.replicas.contains(b));
    if leader != old.leader() || has_let_go {
        next.leader_epoch = next.leader_epoch.next();
    }
    if let Some(leader) = leader {
        let compared_start = if old.leader() == Some(leader) {
            old.compared_start()
        } else {
            next.later_log_start(leader).filter(|_| unclean.is_none())
        };
        next.leadership = Leadership::Led { leader, compared_start };
    }
    if let Some(report) = unclean {
        reach::mark_if(report.discarded().is_some(), Mark::UncleanElectionDiscardsRecords);
        reach::mark_if(!report.not_heard.is_empty(), Mark::UncleanElectionWithoutAll);
        next.recovering = true;
        next.abandoned_epochs.take_if(|epochs| epochs.contains(&report.chosen.last_epoch));
        next.update_conditions(|broker, condition| condition.may_diverge = broker != report.chosen.broker);
        next.unclean = Some(UncleanReport { leader_epoch: next.leader_epoch, ..report });
    }
    refetch_unrepairable_logs(old, &mut next);
    with_new_partition_epoch(old, next)
}

/// Returns `next` with a new partition epoch if it differs from `old`, and `None` if it does not (T13: proposals that
/// were made on an older state are rejected by that epoch).
pub(crate) fn with_new_partition_epoch(old: &PartitionState, mut next: PartitionState) -> Option<PartitionState> {
    next.partition_epoch = old.partition_epoch;
    (next != *old).then(|| {
        if old.has_unusable_leader() {
            next.unusable_leader_epoch = Some(old.leader_epoch);
        }
        next.partition_epoch = old.partition_epoch.next();
        next
    })
}

/// The members of the ISR are full copies by definition: a possible truncation and lost storage no longer matter, and
/// none is a newcomer.
///
/// That includes the winner of an unclean election. Its log is the copy from then on, so the disk that it had lost must
/// not return as one. The broker has stopped reporting the loss by then: it reports its log end only for metadata in
/// which it is unfenced, and that metadata shows the loss.
fn forget_faults_of_isr(next: &mut PartitionState, isr: &[BrokerId]) {
    next.update_conditions(|broker, condition| {
        if isr.contains(&broker) {
            condition.lost = None;
            condition.returned_from = None;
            condition.possibly_truncated = false;
            condition.may_diverge = false;
            condition.new_since = None;
        }
    });
}

/// The replicas of one partition while its leadership is decided. The fields are the arguments of
/// [`decide_leadership`].
struct Replicas<'a> {
    old: &'a PartitionState,
    next: &'a PartitionState,
    unverified: &'a [BrokerId],
    rules: &'a ElectionRules<'a>,
}

impl Replicas<'_> {
    /// Returns whether the broker is unfenced, is not about to leave it, and can serve the partition's data.
    fn is_usable(&self, broker: BrokerId) -> bool {
        (self.rules.active)(broker) && !self.next.is_unusable(broker)
    }

    /// Returns whether an operator abandons the replica: its log can't be opened, and an unclean election is asked for.
    fn is_abandoned(&self, broker: BrokerId) -> bool {
        self.next.unclean_asked() && self.next.is_unopened(broker)
    }

    /// Returns whether the replica had every committed record before the change.
    fn was_copy(&self, broker: BrokerId) -> bool {
        self.old.isr.contains(&broker) || self.old.elr.contains(&broker)
    }

    /// Returns whether the replica has every committed record.
    fn is_copy(&self, broker: BrokerId) -> bool {
        self.was_copy(broker) && !self.unverified.contains(&broker)
    }

    /// Returns the members of `wished_isr` that can be in sync. Fenced replicas can't. Replicas that are shutting down
    /// or unusable stay only if no member is usable: they may have acknowledged records that no other replica has.
    fn keep_in_sync(&self, wished_isr: &[BrokerId]) -> Vec<BrokerId> {
        let mut isr = replicas_where(self.next, |b| {
            let may_stay = !self.unverified.contains(&b) && !self.is_abandoned(b);
            wished_isr.contains(&b) && may_stay && (self.rules.unfenced)(b)
        });
        if isr.iter().any(|b| self.is_usable(*b)) {
            isr.retain(|b| self.is_usable(*b));
        }
        isr
    }

    /// Returns whether a replica leaves the ISR while all that remain are disconnected. The ISR then shrinks to its
    /// leader, so that nothing is committed without the others and all of them stay candidates.
    ///
    /// Example: brokers 1, 2 and 3 lose power together, and 3 never returns. If broker 1 left an ISR of 2 and 3 behind,
    /// the election would wait for broker 3, although the logs of 1 and 2 are enough.
    fn may_all_have_crashed(&self, isr: &[BrokerId]) -> bool {
        isr.len() < self.old.isr.len()
            && self.rules.config.min_insync_effective(self.next.replication_factor()) > 1
            && isr.iter().all(|b| (self.rules.disconnected)(*b))
    }

    /// Returns whether a move of replicas can end (KIP-455, T23): every replica that it
    /// [waits for](PartitionState::move_waits_for) is in sync and usable. A leader that still recovers from an unclean
    /// election may need the old replicas.
    ///
    /// Example: a partition moves from brokers 1 and 2 to 3 and 4. Its replicas are 3, 4, 1 and 2, and the ISR is 1 and
    /// 2. Broker 3 joins the ISR, and nothing else changes. Once broker 4 joins as well, the replicas and the ISR are 3
    /// and 4, and broker 3 leads.
    fn may_end_move(&self, isr: &[BrokerId]) -> bool {
        let is_ready = |b: BrokerId| isr.contains(&b) && self.is_usable(b);
        self.next.is_moving()
            && !self.next.recovering
            && self.next.move_waits_for(self.rules.config.min_insync_replicas as usize, is_ready).is_empty()
    }

    /// Elects a leader that has every committed record. Returns it with its ISR, or `None` if no such replica can lead
    /// now. The first of these that exists is elected:
    ///
    /// 1. the current leader, if it is in sync and usable;
    /// 2. the first usable member of the ISR (a drained broker is passed over in 1 and 2 if the ISR has another usable
    ///    member; in 2, so is a broker that another usable member can't reach, because it could not follow);
    /// 3. the current leader, if it is in sync and only shutting down;
    /// 4. the first usable member of the ELR, which becomes the whole ISR;
    /// 5. the current leader, if it is in sync, although its data is corrupt or offline, unless an unverified replica
    ///    that seems intact is there to be compared with it;
    /// 6. the first active member of the ELR, if no intact replica can return that had every committed record.
    ///    A log that can't be opened is passed over, unless it is the only replica. Its recovery is still to come, and
    ///    may find that it lacks records.
    fn elect_copy(&self, isr: Vec<BrokerId>) -> Option<(BrokerId, Vec<BrokerId>)> {
        let current = self.old.leader().filter(|b| isr.contains(b));
        let should_lead = |b: &BrokerId| self.is_usable(*b) && !(self.rules.drained)(*b);
        let is_reached =
            |b: &BrokerId| !isr.iter().any(|from| self.is_usable(*from) && (self.rules.cannot_reach)(*from, *b));
        let in_sync = current
            .filter(should_lead)
            .or_else(|| isr.iter().copied().filter(should_lead).find(is_reached))
            .or_else(|| isr.iter().copied().find(should_lead))
            .or_else(|| current.filter(|b| self.is_usable(*b)))
            .or_else(|| isr.iter().copied().find(|b| self.is_usable(*b)))
            .or(current.filter(|b| !self.next.is_unusable(*b)));
        if let Some(leader) = in_sync {
            return Some((leader, isr));
        }
        let eligible = replicas_where(self.next, |b| self.is_copy(b) && !isr.contains(&b) && !self.is_abandoned(b));
        if let Some(leader) = eligible.iter().copied().find(|b| self.is_usable(*b)) {
            reach::mark(Mark::ElectedFromElr);
            return Some((leader, vec![leader]));
        }
        let intact = replicas_where(self.next, |b| self.is_unverified(b) && self.next.seems_intact(b));
        if let Some(leader) = current.filter(|_| !intact.iter().any(|b| (self.rules.active)(*b))) {
            reach::mark(Mark::UnusableLeaderStays);
            return Some((leader, isr));
        }
        if !intact.is_empty() || !eligible.iter().all(|b| self.next.is_unusable(*b)) {
            return None;
        }
        reach::mark_if(!eligible.is_empty(), Mark::OnlyUnusableCopies);
        let may_lead =
            |b: &BrokerId| (self.rules.active)(*b) && (!self.next.is_unopened(*b) || self.next.replicas == [*b]);
        eligible.into_iter().find(may_lead).map(|leader| (leader, vec![leader]))
    }

    /// Returns whether the replica has every committed record only if its disk has kept them.
    fn is_unverified(&self, broker: BrokerId) -> bool {
        self.next.last_known_elr.contains(&broker) || (self.was_copy(broker) && !self.is_copy(broker))
    }

    /// Compares the logs in the partition as it is if nobody leads: without an ISR, and with all copies in the ELR.
    fn compare_logs(&self) -> Option<Elected> {
        let state = &PartitionState {
            isr: Vec::new(),
            elr: replicas_where(self.next, |b| self.is_copy(b)),
            last_known_elr: replicas_where(self.next, |b| self.is_unverified(b)),
            ..self.next.clone()
        };
        Comparison { state, config: self.rules.config, active: self.rules.active }.elect(self.rules.is_timeout_over)
    }

    /// Returns the ELR beside the new `isr`, and the last known ELR: replicas that were eligible since the ISR became
    /// too small, and may lack committed records by now.
    ///
    /// Both are empty while the ISR has `min.insync.replicas` members. Records are committed then without the replicas
    /// outside it (T14, T17). After an unclean election the ELR is empty as well: the other replicas may have another
    /// history than the new leader.
    fn eligible_outside(&self, isr: &[BrokerId], is_unclean: bool) -> (Vec<BrokerId>, Vec<BrokerId>) {
        let min_insync = self.rules.config.min_insync_effective(self.next.replication_factor()).max(1);
        if isr.len() >= min_insync {
            return (Vec::new(), Vec::new());
        }
        let elr = replicas_where(self.next, |b| !is_unclean && self.is_copy(b) && !isr.contains(&b));
        let last_known_elr = replicas_where(self.next, |b| {
            let was_eligible = self.was_copy(b) || self.next.last_known_elr.contains(&b);
            was_eligible && !isr.contains(&b) && !elr.contains(&b)
        });
        (elr, last_known_elr)
    }
}

/// Returns the replicas that meet a condition, in their order: the preferred leader first.
fn replicas_where(state: &PartitionState, condition: impl Fn(BrokerId) -> bool) -> Vec<BrokerId> {
    state.replicas.iter().copied().filter(|b| condition(*b)).collect()
}

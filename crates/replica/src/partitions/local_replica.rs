//! The state of this broker's logs: one [`LocalReplica`] for each partition, all under one lock. Nothing here does I/O.
//!
//! A partition has at most one directory under its own name. [`CurrentLog`] is the state of that directory:
//!
//! | from | event | to |
//! |---|---|---|
//! | `Absent` | A newer image interrupts the creation of many logs | `Postponed`, until the next image |
//! | `Absent`, `Failed` | The log is opened or created, or that fails | `Open`, `Failed` |
//! | `Open` | A change fails for lack of descriptors or by a read error, or a move fails | `Failed` |
//! | `Open`, `Failed` | The broker ceases to be a replica | `Absent`, and then `Kept` or `Removing` unless the topic was deleted |
//! | `Open`, `Failed` | The log is outdated | `Removing` |
//! | `Kept` | The log is not needed any more | `Removing` |
//! | `Kept` | The broker is a replica again, and may continue the log | `Absent` |
//! | `Removing` | The directory is deleted or renamed | `Absent`, or `Failed` if a new log waits for the name |
//!
//! **Invariants**
//! - No log is opened while the directory is `Kept` or `Removing`.
//! - No work is found by a scan of all replicas. [`LocalReplicas::update`] is the only way to change a replica, and it
//!   maintains an index for each kind of [`Work`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_metadata::{LogPresence, RetiredLog};
use highwater_storage::LogOrigin;
use highwater_types::{LeaderEpoch, TopicPartition, invariant};

use super::copies::FoundAtStart;
use super::moved::ReplacedLog;
use super::retired::KeptLog;

/// The state of the directory that has a partition's name; see the [module](self).
#[derive(Default)]
enum CurrentLog {
    /// No directory is in use. One may exist, and is found when the log is opened.
    #[default]
    Absent,
    /// The log has no directory, and is created with the next image.
    Postponed,
    Open {
        origin: LogOrigin,
        /// The log was out of its partition for a while, so the partition needs its role (leader or follower) again.
        needs_role: bool,
        /// When the log was created in bulk. `None` once its own files are known to be durable.
        placeholder_since: Option<Duration>,
    },
    /// The broker is a replica, and can't use the log.
    Failed {
        /// `None`: the log may not exist yet.
        origin: Option<LogOrigin>,
        /// The cause passes, as a lack of disk space or file descriptors does.
        will_retry: bool,
    },
    /// The broker is not a replica, and the closed log may still be needed.
    Kept(Box<KeptLog>),
    /// The directory is being deleted or renamed. If that fails, this state lasts until the broker restarts.
    Removing {
        /// The broker is a replica, and opens a new log afterwards.
        is_awaited: bool,
    },
}

/// The logs of one partition on this broker, and what the controllers have yet to hear of them.
#[derive(Default)]
pub(super) struct LocalReplica {
    current: CurrentLog,
    /// Outdated logs that were renamed, and are deleted later. The oldest is first.
    pub(super) replaced: Vec<ReplacedLog>,
    /// Whether the log was missing or back at the broker's start. Reset once the metadata shows that.
    pub(super) presence: LogPresence,
    /// The log may lack records that it has acknowledged, and the controllers may still count it as a full copy.
    pub(super) is_possibly_truncated: bool,
    /// The leader epoch in which the log was compared with the winner of an unclean election, and may continue. That
    /// holds for the whole epoch, also if the log is moved or reopened: the leader may be adding it to the ISR.
    pub(super) continued_in: Option<LeaderEpoch>,
    /// A move between data directories has failed halfway, so either may have the log that counts. No log may be
    /// opened. The next start of the broker keeps the one that was moved, and would delete a newer one.
    pub(super) is_undecided: bool,
}

/// The reasons for which a task has to look at a replica. Most replicas have none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    Create,
    Reopen,
    AssignRole,
    FlushPlaceholder,
    ReviewKept,
    ReviewReplaced,
    Report,
}

impl Work {
    const ALL: [Self; 7] = [
        Self::Create,
        Self::Reopen,
        Self::AssignRole,
        Self::FlushPlaceholder,
        Self::ReviewKept,
        Self::ReviewReplaced,
        Self::Report,
    ];
}

impl LocalReplica {
    fn needs(&self, work: Work) -> bool {
        match work {
            Work::Create => matches!(self.current, CurrentLog::Postponed),
            Work::Reopen => matches!(self.current, CurrentLog::Failed { will_retry: true, .. }),
            Work::AssignRole => matches!(self.current, CurrentLog::Open { needs_role: true, .. }),
            Work::FlushPlaceholder => self.placeholder_since().is_some(),
            Work::ReviewKept => self.kept().is_some(),
            Work::ReviewReplaced => !self.replaced.is_empty(),
            Work::Report => self.presence != LogPresence::AsKnown || self.is_possibly_truncated,
        }
    }

    fn is_blank(&self) -> bool {
        self.is_absent() && !self.is_undecided && !Work::ALL.into_iter().any(|work| self.needs(work))
    }

    fn is_absent(&self) -> bool {
        matches!(self.current, CurrentLog::Absent)
    }

    fn is_retired(&self) -> bool {
        matches!(self.current, CurrentLog::Kept(_) | CurrentLog::Removing { .. })
    }

    /// Returns whether no directory is in use or being removed, and a log may be created.
    pub(super) fn is_vacant(&self) -> bool {
        self.is_absent() && !self.is_undecided
    }

    /// Returns when the log was created, if the broker is a replica and has one.
    pub(super) fn origin(&self) -> Option<LogOrigin> {
        match self.current {
            CurrentLog::Open { origin, .. } => Some(origin),
            CurrentLog::Failed { origin, .. } => origin,
            CurrentLog::Absent | CurrentLog::Postponed | CurrentLog::Kept(_) | CurrentLog::Removing { .. } => None,
        }
    }

    pub(super) fn placeholder_since(&self) -> Option<Duration> {
        if let CurrentLog::Open { placeholder_since, .. } = self.current { placeholder_since } else { None }
    }

    pub(super) fn kept(&self) -> Option<&KeptLog> {
        if let CurrentLog::Kept(kept) = &self.current { Some(kept) } else { None }
    }

    /// Returns the kept log and the replaced ones.
    pub(super) fn retired_logs(&mut self) -> impl Iterator<Item = &mut RetiredLog> {
        let kept = if let CurrentLog::Kept(kept) = &mut self.current { Some(&mut kept.log) } else { None };
        kept.into_iter().chain(self.replaced.iter_mut().map(|replaced| &mut replaced.log))
    }

    /// Leaves the creation of the log to the next image. Returns false if the replica is not [vacant](Self::is_vacant).
    pub(super) fn postpone(&mut self) -> bool {
        let is_vacant = self.is_vacant();
        if is_vacant {
            self.current = CurrentLog::Postponed;
        }
        is_vacant
    }

    pub(super) fn end_postponement(&mut self) {
        if matches!(self.current, CurrentLog::Postponed) {
            self.current = CurrentLog::Absent;
        }
    }

    pub(super) fn on_opened(&mut self, origin: LogOrigin, is_possibly_truncated: bool) {
        invariant!(!self.is_retired(), "a log was opened in the directory of a retired one");
        self.current = CurrentLog::Open { origin, needs_role: false, placeholder_since: None };
        self.is_possibly_truncated |= is_possibly_truncated;
    }

    /// Notes that the log could not be opened. Without an `origin`, the known one stays.
    pub(super) fn on_open_failed(&mut self, origin: Option<LogOrigin>, will_retry: bool) {
        invariant!(!self.is_retired(), "a log was opened in the directory of a retired one");
        self.current = CurrentLog::Failed { origin: origin.or(self.origin()), will_retry };
    }

    /// Notes that a log can't be used any more. Has no effect if it was retired meanwhile.
    pub(super) fn on_failed(&mut self, will_retry: bool) {
        if matches!(self.current, CurrentLog::Open { .. } | CurrentLog::Failed { .. }) {
            self.current = CurrentLog::Failed { origin: self.origin(), will_retry };
        }
    }

    /// Has no effect unless the log is open.
    pub(super) fn set_needs_role(&mut self, needs: bool) {
        if let CurrentLog::Open { needs_role, .. } = &mut self.current {
            *needs_role = needs;
        }
    }

    /// Has no effect unless the log is open.
    pub(super) fn set_placeholder_since(&mut self, since: Option<Duration>) {
        if let CurrentLog::Open { placeholder_since, .. } = &mut self.current {
            *placeholder_since = since;
        }
    }

    /// Notes that the broker is not a replica any more. Returns whether the caller has to dispose of the directory.
    /// Otherwise the only directory is that of an earlier log, whose removal goes on.
    pub(super) fn release(&mut self) -> bool {
        let is_removing = matches!(self.current, CurrentLog::Removing { .. });
        self.current = if is_removing { CurrentLog::Removing { is_awaited: false } } else { CurrentLog::Absent };
        !is_removing
    }

    /// Keeps a log that was [released](Self::release).
    pub(super) fn keep(&mut self, log: KeptLog) {
        invariant!(self.is_absent(), "a log is kept although its directory is in use");
        self.current = CurrentLog::Kept(Box::new(log));
    }

    /// Gives up the kept log, so that the replica can open its directory.
    pub(super) fn end_keeping(&mut self) {
        invariant!(self.kept().is_some(), "no log is kept");
        self.current = CurrentLog::Absent;
    }

    pub(super) fn begin_removal(&mut self) {
        invariant!(!matches!(self.current, CurrentLog::Removing { .. }), "a directory is removed twice");
        self.current = CurrentLog::Removing { is_awaited: false };
    }

    /// Returns whether the directory is being removed. If so, the log is due to be opened again afterwards.
    pub(super) fn await_removal(&mut self) -> bool {
        let CurrentLog::Removing { is_awaited } = &mut self.current else { return false };
        *is_awaited = true;
        true
    }

    pub(super) fn end_removal(&mut self) {
        invariant!(matches!(self.current, CurrentLog::Removing { .. }), "no directory is being removed");
        self.current = match self.current {
            CurrentLog::Removing { is_awaited: true } => CurrentLog::Failed { origin: None, will_retry: true },
            _ => CurrentLog::Absent,
        };
    }
}

/// The state of all logs on this broker. Call no method of a `Partition` that takes its lock while this is locked.
#[derive(Default)]
pub(super) struct LocalReplicas {
    /// A partition of which nothing is known has no entry.
    replicas: BTreeMap<TopicPartition, LocalReplica>,
    /// The replicas that need each kind of work, in the order of [`Work`].
    work: [BTreeSet<TopicPartition>; Work::ALL.len()],
    /// The logs that were on the disks at the start. `None` once they were compared with the first metadata image.
    pub(super) found_at_start: Option<FoundAtStart>,
    /// The number of logs that the metadata assigns to this broker, and that it does not serve yet.
    pub(super) logs_being_created: usize,
}

impl LocalReplicas {
    pub(super) fn read<T>(&self, tp: TopicPartition, read: impl FnOnce(&LocalReplica) -> T) -> T {
        read(self.replicas.get(&tp).unwrap_or(&LocalReplica::default()))
    }

    pub(super) fn update<T>(&mut self, tp: TopicPartition, change: impl FnOnce(&mut LocalReplica) -> T) -> T {
        let replica = self.replicas.entry(tp).or_default();
        let result = change(replica);
        for work in Work::ALL {
            let index = &mut self.work[work as usize];
            if replica.needs(work) {
                index.insert(tp);
            } else {
                index.remove(&tp);
            }
        }
        if replica.is_blank() {
            self.replicas.remove(&tp);
        }
        result
    }

    /// Returns the replicas that need `work`, in the order of their partitions. Does not look at the others.
    pub(super) fn needing(&self, work: Work) -> impl Iterator<Item = (TopicPartition, &LocalReplica)> {
        self.work[work as usize].iter().map(|tp| (*tp, &self.replicas[tp]))
    }

    pub(super) fn partitions_needing(&self, work: Work) -> BTreeSet<TopicPartition> {
        self.work[work as usize].clone()
    }

    /// Changes each replica that needs `work`. Returns their partitions.
    pub(super) fn update_needing(
        &mut self,
        work: Work,
        mut change: impl FnMut(TopicPartition, &mut LocalReplica),
    ) -> BTreeSet<TopicPartition> {
        let partitions = self.partitions_needing(work);
        partitions.iter().for_each(|tp| self.update(*tp, |replica| change(*tp, replica)));
        partitions
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::{BrokerEpoch, LeaderEpoch, PartitionId, TopicId};

    use super::*;

    const ORIGIN: LogOrigin = LogOrigin { run: BrokerEpoch::new(5), leader_epoch: LeaderEpoch::FIRST };

    fn partition() -> TopicPartition {
        TopicPartition::new(TopicId::from_u128(1), PartitionId::new(0))
    }

    /// Changes the replica, and returns the work under which it is indexed afterwards.
    fn work_after<T>(local: &mut LocalReplicas, change: impl FnOnce(&mut LocalReplica) -> T) -> Vec<Work> {
        local.update(partition(), change);
        Work::ALL.into_iter().filter(|work| local.needing(*work).next().is_some()).collect()
    }

    #[test]
    fn an_open_log_needs_no_work_and_a_released_one_leaves_no_entry() {
        let local = &mut LocalReplicas::default();
        assert_eq!(work_after(local, LocalReplica::postpone), [Work::Create]);
        assert_eq!(work_after(local, LocalReplica::end_postponement), []);
        assert_eq!(work_after(local, |replica| replica.on_opened(ORIGIN, false)), []);
        assert_eq!(work_after(local, |replica| replica.set_needs_role(true)), [Work::AssignRole]);
        assert_eq!(work_after(local, |replica| replica.on_failed(true)), [Work::Reopen]);
        assert_eq!(work_after(local, |replica| replica.on_open_failed(None, true)), [Work::Reopen]);
        assert_eq!(local.read(partition(), LocalReplica::origin), Some(ORIGIN));
        assert_eq!(work_after(local, |replica| assert!(replica.release())), []);
        assert!(local.replicas.is_empty());
    }

    #[test]
    fn a_log_is_opened_after_a_removal_only_if_the_broker_is_still_a_replica() {
        for is_released in [false, true] {
            let local = &mut LocalReplicas::default();
            local.update(partition(), |replica| {
                replica.on_opened(ORIGIN, false);
                replica.begin_removal();
                assert!(replica.await_removal() && !replica.postpone());
                // Work on the removed log may still end.
                replica.on_failed(true);
                replica.set_needs_role(true);
            });
            assert_eq!(work_after(local, |replica| assert!(!is_released || !replica.release())), []);
            let expected = if is_released { vec![] } else { vec![Work::Reopen] };
            assert_eq!(work_after(local, LocalReplica::end_removal), expected);
            assert_eq!(local.read(partition(), LocalReplica::origin), None);
        }
    }

    #[test]
    fn a_possible_truncation_and_an_undecided_move_outlast_their_log() {
        let local = &mut LocalReplicas::default();
        local.update(partition(), |replica| {
            replica.on_opened(ORIGIN, true);
            replica.is_undecided = true;
        });
        assert_eq!(work_after(local, LocalReplica::release), [Work::Report]);
        assert_eq!(work_after(local, |replica| replica.is_possibly_truncated = false), []);
        assert!(!local.read(partition(), LocalReplica::is_vacant));
    }
}

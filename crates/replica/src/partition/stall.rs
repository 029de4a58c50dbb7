//! Takes a replica offline while its disk or its broker is too slow (T58), or while its disk is full (T46).
//!
//! The broker reports the replica as unusable, as it does a corrupt one. The replica loses its leadership and leaves
//! the ISR, so that no write waits for its disk, and preferred elections pass it by. A leader does so only where the
//! other replicas can take writes without it: a slow replica is better than none, and a full one can say why it
//! rejects writes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use highwater_replication_core::PartitionView;
use highwater_types::reach::{self, Mark};

use super::{LockedState, Partition};

/// Time that a replica on a stalled disk stays online if the others can't take writes without it. The first
/// replica in the list stays for this time, the second for twice as long, and so on, so that they do not all step back
/// at the same moment.
///
/// Example: three replicas, `min.insync.replicas` 2, and slow disks at brokers 1 and 2.
/// 1. Both step back at the same moment. Broker 3 alone can't take writes, so both are needed and return to use.
/// 2. After 30 s, broker 1 steps back again. Now broker 2 can't be spared, and stays, slow as it is.
const NEEDED_FOR: Duration = Duration::from_secs(30);

impl Partition {
    fn stall_reason(&self) -> Option<&'static str> {
        if self.dir().status().is_stalled() {
            return Some("the disk does not respond");
        }
        self.context.is_slow.load(Ordering::Relaxed).then_some("the broker is much slower than the others")
    }
}

impl LockedState {
    /// Returns why this replica should give up its roles, or `None` if it should not.
    pub(super) fn step_back_reason(&self, partition: &Partition) -> Option<Arc<str>> {
        if self.leaves_full_disk(partition) {
            let uncreated = |what| format!("the log's files can't be created: no free {what}").into();
            return Some(self.lacks_for_files().map_or_else(|| "the disk is full".into(), uncreated));
        }
        let is_needed = self.role.stays_online(partition.context.clock.now());
        partition.stall_reason().filter(|_| !is_needed && self.is_spared(partition)).map(Arc::from)
    }

    fn lacks_for_files(&self) -> Option<&'static str> {
        self.log.open()?.lacks_for_files()
    }

    /// A log whose files can't be created is treated like one on a full disk. It is intact, so a comparison of the logs
    /// must not pass it over.
    fn leaves_full_disk(&self, partition: &Partition) -> bool {
        let can_leave = |view: &PartitionView| {
            view.can_leave_while_full(partition.context.me, self.config.min_insync_effective(view.replication_factor))
        };
        (partition.dir().status().is_short_of_space() || self.lacks_for_files().is_some())
            && (self.role.has_left_full_disk() || self.role.view().is_some_and(can_leave))
    }

    /// Called with each decision of the controller, before `next` replaces the previous one. A replica that has left
    /// because its disk is full stays unusable until there is space or nobody leads, even if it is elected. Elections
    /// depend on the reports, so a report that changed with each election would cause the next one.
    ///
    /// Example: the disks of brokers 1 and 2 are full, and both have every committed record.
    /// 1. Both report that they are unusable. The controller gets the report of broker 1 first, and elects broker 2.
    /// 2. If broker 2 now withdrew its report because it is needed, the controller would first get the old report, and
    ///    elect broker 1 if that was usable again. The two would swap the leadership with each round trip.
    /// 3. Instead both remain unusable, and the leader stays. It serves reads, and takes writes once there is space.
    pub(super) fn note_whether_left(&mut self, partition: &Partition, next: &PartitionView) {
        let has_left = next.leader.is_some() && self.leaves_full_disk(partition);
        let leads = |view: &PartitionView| view.leader == Some(partition.context.me);
        reach::mark_if(has_left && leads(next) && !self.role.view().is_some_and(leads), Mark::FullReplicaElected);
        self.role.set_left_full_disk(has_left);
    }

    /// Called with each decision of the controller. If the others can't do without this replica, it stays online
    /// for a while, although its disk is stalled.
    pub(super) fn note_whether_needed(&mut self, partition: &Partition) {
        let Some(view) = self.role.view() else { return };
        let me = partition.context.me;
        if view.unusable.contains(&me) && partition.stall_reason().is_some() && !self.is_spared(partition) {
            let place = view.replicas.iter().position(|replica| *replica == me).unwrap_or(0);
            let turns = u32::try_from(place).unwrap_or(u32::MAX).saturating_add(1);
            self.role.stay_online(partition.context.clock.now() + NEEDED_FOR.saturating_mul(turns));
        }
    }

    fn is_spared(&self, partition: &Partition) -> bool {
        let min_insync = |view: &PartitionView| self.config.min_insync_effective(view.replication_factor);
        self.role.view().is_some_and(|view| view.can_spare(partition.context.me, min_insync(view)))
    }
}

#[cfg(test)]
mod tests {
    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, batch, partition_of};

    #[tokio::test(start_paused = true)]
    async fn a_log_whose_files_cant_be_created_is_usable_while_nobody_leads() {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(200, &[ME, 2, 3], &[]).await, 0);
        test.disk.set_open_files_max(test.disk.open_files() + 1);
        assert!(test.append(tp, Acks::Leader, None, batch(&[&"x".repeat(100_000)])).await.is_err());
        assert!(test.partition(tp).unusable_because().unwrap().contains("no free file descriptors"));
        test.change(tp, |state| (state.leadership, state.isr) = (None.into(), Vec::new())).await;
        assert_eq!(test.partition(tp).unusable_because(), None);
    }
}

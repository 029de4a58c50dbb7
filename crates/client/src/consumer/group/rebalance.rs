//! The changes of a member's partitions, which are made within the application's polls.

use std::sync::atomic::Ordering;

use highwater_types::{PartitionId, TopicName};
use tokio::time::Instant;

use super::GroupConsumer;
use super::membership::Partitions;
use super::starts::{FoundStarts, StartSearch};
use crate::ConsumeError;
use crate::consumer::StartAt;

/// How far a rebalance has come. The application may drop a poll within one; the next poll goes on from here.
#[derive(Default)]
pub(super) struct RebalanceProgress {
    /// True while a rebalance is not finished.
    pub is_open: bool,
    /// Partitions that the member has, and whose assignment the listener has not handled yet.
    assigned: Vec<(TopicName, PartitionId)>,
    /// Partitions that the member has lost, and whose loss the listener has not handled yet.
    lost: Vec<(TopicName, PartitionId)>,
    /// Partitions that the member is giving up, and the number of the commit that has their positions.
    revoking: Option<(Partitions, u64)>,
    pub starts: StartSearch,
}

impl GroupConsumer {
    /// Gives up and takes partitions until the member has what the coordinator has assigned.
    pub(super) async fn reconcile(&mut self) -> Result<(), ConsumeError> {
        self.group.has_changes.store(false, Ordering::Release);
        self.rebalance.is_open = true;
        self.make_changes().await?;
        self.rebalance.is_open = false;
        Ok(())
    }

    async fn make_changes(&mut self) -> Result<(), ConsumeError> {
        loop {
            self.drop_lost_partitions().await;
            self.announce_assigned().await;
            let plan = self.group.lock().plan();
            if !plan.lost.is_empty() {
                continue;
            }
            let failure = self.group.lock().report_failure(Instant::now());
            if let Some(failure) = failure {
                self.group.wake.notify_one();
                let group = self.group.config.group_id.clone();
                return Err(ConsumeError::Group { group, code: failure.code, message: failure.message });
            }
            if !plan.revoke.is_empty() {
                self.give_up_partitions(&plan.revoke).await;
                continue;
            }
            self.rebalance.revoking = None;
            let count = self.inner.shared.lock().iter().count() + plan.take.len();
            self.inner.shared.client.read_memory.admit_partitions(&self.group.config.group_id, count)?;
            let Some((found, error)) = self.rebalance.starts.advance(&self.group, &plan.take) else { return Ok(()) };
            self.begin_reading(found);
            error.map_or(Ok(()), Err)?;
        }
    }

    /// Stops reading the partitions that the member has lost, and tells the listener.
    pub(super) async fn drop_lost_partitions(&mut self) {
        let lost = self.group.lock().plan().lost;
        if lost.is_empty() {
            return;
        }
        let names = self.partition_names(&lost);
        self.drop_partitions(&lost, &names);
        self.rebalance.lost.extend(names);
        self.listener.lost(&self.rebalance.lost).await;
        self.rebalance.lost.clear();
        self.group.lock().forget_lost(&lost);
    }

    /// Tells the listener which partitions the member has got.
    async fn announce_assigned(&mut self) {
        if !self.rebalance.assigned.is_empty() {
            let committer = self.committer();
            self.listener.assigned(&self.rebalance.assigned, &committer).await;
            self.rebalance.assigned.clear();
        }
    }

    /// Gives up partitions: commits, tells the listener, stops reading, and then lets the coordinator know.
    async fn give_up_partitions(&mut self, revoked: &Partitions) {
        let names = self.partition_names(revoked);
        if self.group.config.auto_commit {
            let begun = self.rebalance.revoking.take().filter(|(partitions, _)| partitions == revoked);
            let revoking = begun.unwrap_or_else(|| {
                // The application is polling right now, so all records that it got before count as processed.
                let mut offsets = self.uncommitted_offsets(true);
                offsets.retain(|offset| revoked.contains(&offset.id()));
                self.auto_commit(offsets, self.group.revocation_deadline());
                (revoked.clone(), self.group.commits.last_number())
            });
            let (_, commit) = self.rebalance.revoking.insert(revoking);
            self.group.finish_commits(*commit).await;
        }
        let committer = self.committer();
        self.listener.revoked(&names, &committer).await;
        self.drop_partitions(revoked, &names);
        self.group.lock().on_released(revoked, Instant::now());
        self.group.wake.notify_one();
    }

    /// Stops reading partitions, and drops their records.
    fn drop_partitions(&mut self, partitions: &Partitions, names: &[(TopicName, PartitionId)]) {
        for id in partitions {
            self.inner.remove(*id);
            self.group.commits.forget(*id);
            self.rebalance.starts.cancel_reset(*id, &self.group);
        }
        self.rebalance.assigned.retain(|assigned| !names.contains(assigned));
    }

    /// Begins to read those of these partitions that still belong to the member.
    fn begin_reading(&mut self, starts: FoundStarts) {
        let (reset, mut starts): (FoundStarts, FoundStarts) =
            starts.into_iter().partition(|(start, _)| self.rebalance.starts.out_of_range.remove(&start.id()));
        for (start, at) in reset {
            tracing::info!(topic = %start.topic.name, partition = %start.partition, offset = %at.offset,
                "the position was not in the log; the reset policy has committed this offset");
            let from = self.inner.position(start.topic.name.as_str(), start.partition).unwrap_or(at);
            self.group.commits.set_reset(start.id(), from.offset, at);
            // An earlier commit may have arrived after that of the reset. A member that commits in transactions has
            // none.
            if self.group.commits.last_number() > 0 {
                let again = super::OffsetToCommit::new(start.id(), &start.topic.name, at);
                self.auto_commit(vec![again], self.group.request_deadline());
            }
            self.inner.restart_at(start.id(), at);
        }
        if starts.is_empty() {
            return;
        }
        let wanted = starts.iter().map(|(start, _)| start.id()).collect();
        let taken = self.group.lock().take_ownership(&wanted, Instant::now());
        starts.retain(|(start, _)| taken.contains(&start.id()));
        for (start, at) in &starts {
            if start.at != StartAt::Beginning {
                self.group.commits.set_committed(start.id(), *at);
            }
            self.rebalance.assigned.push((start.topic.name.clone(), start.partition));
        }
        let positions = starts.into_iter().map(|(start, at)| (start.id(), start.topic.name.clone(), at.into()));
        self.inner.add(positions.collect());
        self.group.wake.notify_one();
    }
}

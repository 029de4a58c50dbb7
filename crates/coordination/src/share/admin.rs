//! The changes that an operator makes to a window: redrives records, and releases or rejects a single one.

use highwater_types::Offset;
use highwater_types::share::Intervention;

use super::window::{Entry, Status};
use super::{DeadReason, LogRecord, SaveNumber, SharePartition};

/// The reason why a redrive is rejected. It changes nothing then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RedriveError {
    #[error(
        "the queue has {unfinished} unfinished records in this partition, and share.partition.max.pending.records has \
         no room for {added} more; let workers finish some, or raise that config"
    )]
    WindowFull { unfinished: usize, added: usize },
    #[error("the dead letter of offset {0} is still being written; try again")]
    DeadLetterPending(Offset),
}

/// The reason why a record can't be released or rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InterventionError {
    #[error("the queue has finished offset {0} already, or has stopped delivering it")]
    Finished(Offset),
    #[error("the queue has not read offset {0} yet; it reads while a worker fetches")]
    Unread(Offset),
    #[error("offset {0} waits for another record of its key; release or reject that one")]
    Blocked(Offset),
}

impl SharePartition {
    /// Makes finished and dead records available, as if they had never been delivered. Other records stay as they are.
    /// Returns the save after which that is durable.
    pub fn redrive(&mut self, records: &[LogRecord]) -> Result<SaveNumber, RedriveError> {
        let (dead, records): (Vec<&LogRecord>, Vec<_>) =
            records.iter().partition(|record| self.dead.contains_key(&record.offset));
        if let Some(record) = dead.first().filter(|_| self.writes_dead_letters()) {
            return Err(RedriveError::DeadLetterPending(record.offset));
        }
        let is_finished = |offset: Offset| offset < self.end && !self.window.entries().contains_key(&offset);
        let finished: Vec<&LogRecord> = records.into_iter().filter(|record| is_finished(record.offset)).collect();
        let unfinished = self.unfinished();
        let added = finished.len();
        if added > self.config.pending_max.saturating_sub(unfinished) {
            return Err(RedriveError::WindowFull { unfinished, added });
        }
        for record in dead.into_iter().chain(finished) {
            self.dead.remove(&record.offset);
            self.window.remove(record.offset);
            self.put(record.offset, Entry { key: record.key, delivery_count: 0, due: None, status: Status::Available });
        }
        // Only the coordinator can tell whether this state is still the current one.
        Ok(self.request_save())
    }

    /// Releases or rejects a record of the window, whoever holds it. Returns the save after which that is durable.
    pub fn intervene(&mut self, offset: Offset, intervention: Intervention) -> Result<SaveNumber, InterventionError> {
        let entry = match self.window.entries().get(&offset) {
            None if offset >= self.end => return Err(InterventionError::Unread(offset)),
            None => return Err(InterventionError::Finished(offset)),
            Some(entry) => *entry,
        };
        if let Status::Locked(id) = entry.status {
            self.revoked.extend(self.locks.get(id).map(|lock| (lock.member.clone(), offset)));
        }
        match (intervention, entry.status) {
            (_, Status::Dead(_)) => return Err(InterventionError::Finished(offset)),
            (Intervention::Reject, _) => {
                self.counters.rejected += 1;
                self.give_up(offset, DeadReason::Rejected);
            }
            (Intervention::Release, Status::Available)
                if entry.due.is_none() && !self.window.ready().contains(&offset) =>
            {
                return Err(InterventionError::Blocked(offset));
            }
            (Intervention::Release, _) => {
                self.make_available(offset, entry.delivery_count.min(self.config.delivery_count_limit - 1), None);
            }
        }
        Ok(self.request_save())
    }
}

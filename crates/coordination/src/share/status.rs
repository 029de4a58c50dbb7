//! Describes a window for operators, from the leader's state or from the stored one.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use highwater_types::share::{QueueStatus, RecordState, ShareConfig, ShareOrdering, UnfinishedRecord};
use highwater_types::{MemberId, Offset, TimestampMs};

use super::window::Status;
use super::{KeyHash, SharePartition, StoredRecord, StoredStatus, StoredWindow};

const OLDEST_MAX: u64 = 10;

/// An unfinished record, in the form that both states have in common.
struct Described<'a> {
    offset: Offset,
    /// `None`: the record has no key, or the group has no order.
    ordered_key: Option<KeyHash>,
    delivery_count: u16,
    due: Option<TimestampMs>,
    holder: Option<&'a MemberId>,
    is_dead: bool,
}

/// Counts the records of a window that ends at `end`. They come in ascending order.
fn describe<'a>(
    records: impl Iterator<Item = Described<'a>>,
    end: Offset,
    config: &ShareConfig,
    now: TimestampMs,
) -> QueueStatus {
    let mut status = QueueStatus { start_offset: end, read_offset: end, ..QueueStatus::default() };
    let mut first_and_waiting: BTreeMap<KeyHash, (Offset, u64)> = BTreeMap::new();
    let mut due_last: Option<(TimestampMs, Reverse<Offset>, u16)> = None;
    for Described { offset, ordered_key, delivery_count, due, holder, is_dead } in records {
        status.start_offset = status.start_offset.min(offset);
        if is_dead && config.dead_letter_topic.is_none() {
            if status.dead < OLDEST_MAX {
                status.oldest.push(UnfinishedRecord { offset, delivery_count, state: RecordState::Dead });
            }
            status.dead += 1;
            continue;
        }
        let is_behind_key = ordered_key.is_some_and(|key| {
            let queue = first_and_waiting.entry(key).and_modify(|(_, waiting)| *waiting += 1).or_insert((offset, 0));
            queue.1 > 0
        });
        let is_listed = status.unfinished() < OLDEST_MAX || (holder.is_some() && status.locked == 0);
        let (count, state) = match (holder, due.filter(|due| *due > now)) {
            _ if is_dead => (&mut status.dead_letters_pending, RecordState::DeadLetterPending),
            (Some(member), _) => {
                let member = if is_listed { member.to_string() } else { String::new() };
                (&mut status.locked, RecordState::Locked { member })
            }
            (None, Some(until)) => {
                due_last = due_last.max(Some((until, Reverse(offset), delivery_count)));
                (&mut status.delayed, RecordState::Delayed { until })
            }
            (None, None) if is_behind_key => (&mut status.blocked, RecordState::Blocked),
            (None, None) => (&mut status.ready, RecordState::Ready),
        };
        *count += 1;
        if is_listed {
            status.oldest.push(UnfinishedRecord { offset, delivery_count, state });
        }
    }
    if let Some((until, Reverse(offset), delivery_count)) = due_last
        && let Err(index) = status.oldest.binary_search_by_key(&offset, |record| record.offset)
    {
        status.oldest.insert(index, UnfinishedRecord { offset, delivery_count, state: RecordState::Delayed { until } });
    }
    let queues = first_and_waiting.into_values().filter(|(_, waiting)| *waiting > 0);
    status.longest_key_queue = queues.max_by_key(|(first, waiting)| (*waiting, Reverse(*first)));
    status
}

impl SharePartition {
    /// Describes the state. The caller adds what it knows of the log and of dead letters.
    pub fn status(&self, has_memory: bool, now: TimestampMs) -> QueueStatus {
        let records = self.window.entries().iter().map(|(offset, entry)| Described {
            offset: *offset,
            ordered_key: entry.key.filter(|_| self.window.is_ordered()),
            delivery_count: entry.delivery_count,
            due: entry.due,
            holder: match entry.status {
                Status::Locked(id) => self.locks.get(id).map(|lock| &lock.member),
                Status::Available | Status::Dead(_) => None,
            },
            is_dead: matches!(entry.status, Status::Dead(_)),
        });
        let limit = if has_memory { usize::MAX } else { self.config.locks_max };
        let is_window_full = self.unfinished() >= self.config.pending_max.min(limit);
        let Self { counters, dead_letters_written, .. } = *self;
        QueueStatus { is_window_full, counters, dead_letters_written, ..describe(records, self.end, &self.config, now) }
    }
}

impl StoredWindow {
    /// Describes the state of a share-partition that no leader has loaded.
    ///
    /// Records below `log_start` count as deleted, because the next leader drops them ([`SharePartition::drop_below`]).
    /// Those stay that wait for their dead letter, or that a member of the group can still acknowledge.
    pub fn status(
        &self,
        config: &ShareConfig,
        log_start: Offset,
        is_member: impl Fn(&MemberId) -> bool,
        now: TimestampMs,
    ) -> QueueStatus {
        let is_kept = |(offset, record): &(&Offset, &StoredRecord)| match &record.status {
            _ if **offset >= log_start => true,
            StoredStatus::Available => false,
            StoredStatus::Locked(member, _) => is_member(member),
            StoredStatus::Dead(_) => config.dead_letter_topic.is_some(),
        };
        let records = self.records.iter().filter(is_kept).map(|(offset, record)| Described {
            offset: *offset,
            ordered_key: record.key.filter(|_| config.ordering == ShareOrdering::Key),
            delivery_count: record.delivery_count,
            due: record.due,
            holder: match &record.status {
                StoredStatus::Locked(member, _) => Some(member),
                StoredStatus::Available | StoredStatus::Dead(_) => None,
            },
            is_dead: matches!(record.status, StoredStatus::Dead(_)),
        });
        let mut status =
            QueueStatus { dead_letters_written: self.dead_letters, ..describe(records, self.end, config, now) };
        status.counters.deleted = self.records.len() as u64 - status.in_window();
        status
    }
}

//! Conversion of the status of a queue to and from messages.

use highwater_types::share::{QueueCounters, QueueStatus, RecordState, UnfinishedRecord};
use highwater_types::{Offset, TimestampMs, TopicPartition};

use crate::{convert, topic_id_bytes, v1};

/// Returns the message for the status of a queue in the partition `tp`.
pub fn queue_partition(tp: TopicPartition, status: QueueStatus) -> v1::QueuePartition {
    let (key_offset, key_records) = status.longest_key_queue.unwrap_or_default();
    v1::QueuePartition {
        topic_id: topic_id_bytes(tp.topic),
        partition: tp.partition.get(),
        start_offset: status.start_offset.get(),
        read_offset: status.read_offset.get(),
        high_watermark: status.high_watermark.map(Offset::get),
        ready: status.ready,
        locked: status.locked,
        delayed: status.delayed,
        blocked: status.blocked,
        dead_letters_pending: status.dead_letters_pending,
        dead_letters_written: status.dead_letters_written,
        dead: status.dead,
        held_past_retention: status.held_past_retention,
        window_full: status.is_window_full,
        oldest: status.oldest.into_iter().map(Into::into).collect(),
        longest_key_queue_offset: key_offset.get(),
        longest_key_queue_records: key_records,
        dead_letter_error: status.dead_letter_error.unwrap_or_default(),
        counters: Some(status.counters.into()),
        restored_from: Vec::new(),
    }
}

/// Returns the status that a message has. Of the oldest records, it leaves out those whose state this build does not
/// know.
pub fn queue_status(partition: v1::QueuePartition) -> QueueStatus {
    let key_queue = (Offset::new(partition.longest_key_queue_offset), partition.longest_key_queue_records);
    QueueStatus {
        start_offset: Offset::new(partition.start_offset),
        read_offset: Offset::new(partition.read_offset),
        high_watermark: partition.high_watermark.map(Offset::new),
        ready: partition.ready,
        locked: partition.locked,
        delayed: partition.delayed,
        blocked: partition.blocked,
        dead_letters_pending: partition.dead_letters_pending,
        dead_letters_written: partition.dead_letters_written,
        dead: partition.dead,
        held_past_retention: partition.held_past_retention,
        is_window_full: partition.window_full,
        oldest: partition.oldest.into_iter().filter_map(unfinished_record).collect(),
        longest_key_queue: Some(key_queue).filter(|(_, records)| *records > 0),
        dead_letter_error: Some(partition.dead_letter_error).filter(|error| !error.is_empty()),
        counters: partition.counters.unwrap_or_default().into(),
    }
}

impl From<UnfinishedRecord> for v1::UnfinishedRecord {
    fn from(record: UnfinishedRecord) -> Self {
        let in_state = |state: v1::RecordState| Self {
            offset: record.offset.get(),
            delivery_count: record.delivery_count.into(),
            state: state.into(),
            ..Self::default()
        };
        match record.state {
            RecordState::Ready => in_state(v1::RecordState::Ready),
            RecordState::Locked { member } => Self { member_id: member, ..in_state(v1::RecordState::Locked) },
            RecordState::Delayed { until } => Self { due_at_ms: until.get(), ..in_state(v1::RecordState::Delayed) },
            RecordState::Blocked => in_state(v1::RecordState::Blocked),
            RecordState::DeadLetterPending => in_state(v1::RecordState::DeadLetterPending),
            RecordState::Dead => in_state(v1::RecordState::Dead),
        }
    }
}

fn unfinished_record(record: v1::UnfinishedRecord) -> Option<UnfinishedRecord> {
    let state = match record.state() {
        v1::RecordState::Unspecified => return None,
        v1::RecordState::Ready => RecordState::Ready,
        v1::RecordState::Locked => RecordState::Locked { member: record.member_id },
        v1::RecordState::Delayed => RecordState::Delayed { until: TimestampMs::new(record.due_at_ms) },
        v1::RecordState::Blocked => RecordState::Blocked,
        v1::RecordState::DeadLetterPending => RecordState::DeadLetterPending,
        v1::RecordState::Dead => RecordState::Dead,
    };
    let delivery_count = u16::try_from(record.delivery_count).unwrap_or(u16::MAX);
    Some(UnfinishedRecord { offset: Offset::new(record.offset), delivery_count, state })
}

convert! {
    QueueCounters = v1::QueueCounters {
        delivered, accepted, released, rejected, expired_locks, exhausted, dead_letters, deleted,
        invalid_delivery_times,
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::{PartitionId, TopicId};

    use super::*;
    use crate::PartitionKey;

    #[test]
    fn a_status_is_the_same_after_both_conversions() {
        let states = [
            RecordState::Ready,
            RecordState::Locked { member: "m".to_owned() },
            RecordState::Delayed { until: TimestampMs::new(99) },
            RecordState::Blocked,
            RecordState::DeadLetterPending,
            RecordState::Dead,
        ];
        let record = |(offset, state)| UnfinishedRecord { offset: Offset::new(offset), delivery_count: 2, state };
        let full = QueueStatus {
            start_offset: Offset::new(10),
            read_offset: Offset::new(30),
            high_watermark: Some(Offset::new(40)),
            ready: 1,
            locked: 2,
            delayed: 3,
            blocked: 4,
            dead_letters_pending: 5,
            dead_letters_written: 8,
            dead: 6,
            held_past_retention: 9,
            is_window_full: true,
            oldest: (10..).zip(states).map(record).collect(),
            longest_key_queue: Some((Offset::new(11), 4)),
            dead_letter_error: Some("no topic".to_owned()),
            counters: QueueCounters { delivered: 7, deleted: 6, ..QueueCounters::default() },
        };
        let tp = TopicPartition::new(TopicId::from_u128(5), PartitionId::new(3));
        for status in [full, QueueStatus::default()] {
            let message = queue_partition(tp, status.clone());
            assert_eq!(message.topic_partition().unwrap(), tp);
            assert_eq!(queue_status(message), status);
        }
    }
}

//! Tests of queues without a dead-letter topic.

use highwater_types::share::RecordState;

use super::*;

fn record(offset: i64, key: u32) -> LogRecord {
    LogRecord { offset: Offset::new(offset), key: Some(hash(key)), deliver_at: None }
}

fn dead_records(queue: &Queue) -> Vec<i64> {
    queue.leader.dead_records(Offset::ZERO).map(Offset::get).collect()
}

/// Returns an ordered queue with three records of one key, of which the first one is dead.
fn with_dead_record() -> Queue {
    let mut queue = Queue::new(ordered(), [1; 3]);
    queue.fetch(0, 1);
    queue.acknowledge(0, &[one(0, AcknowledgeType::Reject)]).unwrap();
    queue.save();
    queue
}

#[test]
fn a_queue_without_configs_backs_off_and_keeps_an_exhausted_record_for_a_redrive() {
    let mut queue = Queue::new(ShareConfig::default(), [1]);
    for (count, backoff_ms) in [(1, 1000), (2, 2000), (3, 4000), (4, 8000), (5, 3_600_000)] {
        assert_eq!(queue.fetch(0, 1), [(0, count)]);
        queue.acknowledge(0, &[one(0, AcknowledgeType::Release)]).unwrap();
        queue.pass(backoff_ms);
        assert_eq!(queue.fetch(0, 1), []);
        queue.pass(1);
    }
    queue.save();
    queue.fail_over(Offset::MAX);
    assert_eq!((dead_records(&queue), queue.stored.start()), (vec![0], Offset::ZERO));
    assert!(queue.leader.is_idle() && queue.leader.dead_letters().next().is_none());
    queue.leader.redrive(&[record(0, 1)]).unwrap();
    assert_eq!((queue.fetch(0, 1), dead_records(&queue)), (vec![(0, 1)], vec![]));
}

#[test]
fn a_dead_record_is_no_lag_and_holds_up_its_key_only_after_a_redrive() {
    let mut queue = with_dead_record();
    let stored = queue.stored.status(&ordered(), Offset::ZERO, |_| true, queue.now.wall);
    let loaded = queue.leader.status(true, queue.now.wall);
    assert_eq!((stored.dead, stored.unfinished(), loaded.dead, loaded.unfinished()), (1, 0, 1, 2));
    assert_eq!(loaded.oldest[0].state, RecordState::Dead);
    assert_eq!(queue.fetch(0, 10), [(1, 1)]);
    queue.leader.redrive(&[record(0, 1)]).unwrap();
    assert_eq!(queue.fetch(1, 10), []);
    queue.acknowledge(0, &[one(1, AcknowledgeType::Accept)]).unwrap();
    assert_eq!(queue.fetch(1, 10), [(0, 1)]);
}

#[test]
fn dead_records_fill_the_window_only_at_its_limit_and_can_be_redriven_then() {
    let mut queue = Queue::new(ShareConfig { locks_max: 2, pending_max: 3, ..ShareConfig::default() }, []);
    for offset in 0..3 {
        assert!(queue.leader.records_wanted(true) > 0);
        queue.leader.add_records([record(offset, 1)], Offset::new(offset + 1), queue.now);
        assert_eq!(queue.fetch(0, 1), [(offset, 1)]);
        queue.acknowledge(0, &[one(offset, AcknowledgeType::Reject)]).unwrap();
    }
    assert_eq!(queue.leader.records_wanted(true), 0);
    queue.leader.redrive(&[record(1, 1)]).unwrap();
    assert_eq!((queue.fetch(0, 3), dead_records(&queue)), (vec![(1, 1)], vec![0, 2]));
}

#[test]
fn a_dead_record_follows_the_dead_letter_topic_and_is_dropped_only_on_request() {
    let mut queue = with_dead_record();
    queue.leader.set_config(ShareConfig { dead_letter_topic: TopicName::new("dlq.g").ok(), ..ordered() });
    assert_eq!((queue.leader.dead_letters().count(), dead_records(&queue)), (1, vec![]));
    queue.fetch(0, 1);
    queue.acknowledge(0, &[one(1, AcknowledgeType::Reject)]).unwrap();
    queue.leader.set_config(ordered());
    assert_eq!((queue.fetch(0, 1), dead_records(&queue)), (vec![(2, 1)], vec![0, 1]));
    queue.leader.set_config(ShareConfig { drops_dead_records: true, ..ordered() });
    assert_eq!((queue.leader.start().get(), dead_records(&queue)), (2, vec![]));
}

#[test]
fn a_dead_record_that_the_log_has_deleted_is_counted() {
    let mut queue = with_dead_record();
    let stored = queue.stored.status(&ordered(), Offset::new(1), |_| true, queue.now.wall);
    queue.leader.drop_below(Offset::new(1));
    assert_eq!((stored.dead, stored.counters.deleted, queue.leader.counters().deleted), (0, 1, 1));
    assert_eq!((queue.leader.start().get(), dead_records(&queue)), (1, vec![]));
}

//! Tests of slow and crashing workers, of records that can't be read, and of an operator's remedies.

use highwater_types::share::Intervention;

use super::*;

#[test]
fn the_locks_of_a_queue_without_order_outlast_a_restart_of_its_leader() {
    let mut queue = Queue::new(ShareConfig::default(), [1]);
    queue.fetch(0, 1);
    queue.leader.end_session(&member(0), SessionEnd::Handover, queue.now);
    queue.save();
    queue.fail_over(Offset::MAX);
    assert_eq!(queue.fetch(1, 1), []);
    assert_eq!(queue.acknowledge(0, &[one(0, AcknowledgeType::Accept)]), Ok(()));
}

#[test]
fn the_records_of_a_crashed_worker_back_off_and_refunded_ones_do_not() {
    for end in [SessionEnd::Lost, SessionEnd::Closed] {
        let mut queue = Queue::new(ShareConfig { backoff: Duration::from_secs(1), ..ShareConfig::default() }, 0..2);
        queue.fetch(0, 2);
        queue.acknowledge(0, &[one(1, AcknowledgeType::Refund)]).unwrap();
        queue.leader.end_session(&member(0), end, queue.now);
        assert_eq!(queue.fetch(1, 2), [(1, 1)]);
        queue.pass(1001);
        assert_eq!(queue.fetch(1, 2), [(0, 2)]);
    }
}

#[test]
fn the_acceptance_of_a_record_that_was_given_up_is_not_confirmed() {
    let mut queue = Queue::new(ShareConfig { delivery_count_limit: 1, ..ShareConfig::default() }, [1]);
    queue.fetch(0, 1);
    queue.pass(30_000);
    assert_eq!(queue.acknowledge(0, &[one(0, AcknowledgeType::Accept)]), Err(ErrorCode::InvalidRecordState));
}

#[test]
fn a_member_whose_locks_have_expired_gets_as_many_records_as_it_can_finish() {
    let mut limit = FetchLimit::default();
    let mut now = Duration::ZERO;
    limit.on_lock_expired();
    let sizes = [(); 6].map(|()| {
        let records = limit.records();
        limit.on_delivery(now, Duration::from_secs(30));
        now += Duration::from_secs(records as u64);
        let all = Acknowledgement { last: Offset::new(records as i64), ..one(1, AcknowledgeType::Accept) };
        limit.on_acknowledged(&[all], now);
        records
    });
    assert_eq!(sizes, [1, 2, 4, 8, 8, 8]);
}

#[test]
fn the_fair_share_of_a_queue_without_order_does_not_shrink_with_its_backlog() {
    let mut queue = Queue::new(ShareConfig::default(), 0..100);
    for _ in 0..4 {
        assert_eq!(queue.leader.offer(4, 500).len(), 25);
        for (offset, _) in queue.fetch(0, 25) {
            queue.acknowledge(0, &[one(offset, AcknowledgeType::Accept)]).unwrap();
        }
    }
    let burst = (100..108).map(|offset| LogRecord { offset: Offset::new(offset), key: None, deliver_at: None });
    queue.leader.add_records(burst, Offset::new(108), queue.now);
    assert_eq!(queue.leader.offer(4, 500).len(), 2);
}

#[test]
fn an_unreadable_record_holds_up_only_its_key() {
    let mut queue = Queue::new(ShareConfig { locks_max: 3, ..ordered() }, [1, 1, 2]);
    queue.leader.set_readable_from(Offset::new(1));
    assert_eq!(queue.fetch(0, 3), [(2, 1)]);
    assert_eq!(queue.leader.records_wanted(true), 3);
    queue.leader.set_readable_from(Offset::ZERO);
    assert_eq!(queue.fetch(0, 3), [(0, 1)]);
}

#[test]
fn an_abandoned_queue_leaves_memory_to_the_others() {
    let is_full = |of_group, others| WindowUsage { of_group, total: of_group + others }.is_full(128_000);
    assert_eq!([is_full(999, 0), is_full(1000, 0), is_full(499, 1000), is_full(500, 1000)], [false, true, false, true]);
}

#[test]
fn an_operator_releases_and_rejects_a_record_that_a_worker_holds() {
    let mut queue = Queue::new(ShareConfig { delivery_count_limit: 1, ..ordered() }, [1, 1]);
    queue.fetch(0, 1);
    let [held, blocked, unread] = [0, 1, 2].map(Offset::new);
    assert_eq!(queue.leader.intervene(blocked, Intervention::Release), Err(InterventionError::Blocked(blocked)));
    assert_eq!(queue.leader.intervene(unread, Intervention::Reject), Err(InterventionError::Unread(unread)));
    queue.leader.intervene(held, Intervention::Release).unwrap();
    assert_eq!(queue.fetch(1, 2), [(0, 1)], "a release never gives up on the record");
    queue.leader.intervene(held, Intervention::Reject).unwrap();
    assert_eq!(queue.acknowledge(1, &[one(0, AcknowledgeType::Accept)]), Err(ErrorCode::InvalidRecordState));
    assert_eq!(queue.leader.intervene(held, Intervention::Release), Err(InterventionError::Finished(held)));
    assert_eq!(queue.fetch(1, 2), [(1, 1)]);
}

#[test]
fn the_status_lists_the_oldest_lock_and_the_longest_delay_behind_any_number_of_records() {
    let mut queue = Queue::new(ShareConfig::default(), []);
    let record = |offset| {
        let deliver_at = (offset < 20).then(|| Ok(TimestampMs::new(2_000_000 + offset)));
        LogRecord { offset: Offset::new(offset), key: None, deliver_at }
    };
    queue.leader.add_records((0..30).map(record), Offset::new(30), queue.now);
    queue.fetch(0, 5);
    let listed = queue.leader.status(true, queue.now.wall).oldest;
    assert_eq!(listed[9..].iter().map(|record| record.offset.get()).collect::<Vec<_>>(), [9, 19, 20]);
}

#[test]
fn a_last_delivery_that_a_change_of_the_leader_has_interrupted_is_repeated() {
    let config = ShareConfig { delivery_count_limit: 1, backoff: Duration::ZERO, ..ShareConfig::default() };
    let mut queue = Queue::new(config, [1]);
    queue.leader.acquire(&member(0), vec![Offset::ZERO], Duration::ZERO);
    queue.save();
    queue.fail_over(Offset::MAX);
    assert_eq!(queue.leader.inherited_holders(), [member(0)]);
    queue.leader.begin_session(&member(0), &[], queue.now);
    assert_eq!((queue.fetch(0, 1), queue.leader.inherited_holders()), (vec![(0, 1)], vec![]));
}

#[test]
fn a_member_that_reconnects_does_not_skip_the_backoff() {
    let mut queue = Queue::new(ShareConfig { backoff: Duration::from_secs(1), ..ordered() }, [1]);
    queue.fetch(0, 1);
    queue.leader.begin_session(&member(0), &[], queue.now);
    assert_eq!(queue.fetch(0, 1), []);
}

#[test]
fn the_release_of_one_record_does_not_repeat_the_others_of_its_poll() {
    let mut queue = Queue::new(ShareConfig::default(), 0..3);
    queue.fetch(0, 3);
    queue.leader.intervene(Offset::new(1), Intervention::Release).unwrap();
    let all = Acknowledgement { last: Offset::new(2), ..one(0, AcknowledgeType::Accept) };
    assert_eq!(queue.acknowledge(0, &[all]), Err(ErrorCode::InvalidRecordState));
    assert_eq!((queue.leader.unfinished(), queue.fetch(1, 3)), (1, vec![(1, 2)]));
}

use std::time::Duration;

use highwater_diagnostics::*;
use highwater_types::share::{QueueCounters, QueueStatus, RecordState, UnfinishedRecord};
use highwater_types::*;

use super::fixture::{Fixture, ago, b, group_id, name};

const MINUTES_2: Duration = Duration::from_secs(120);

/// Creates a cluster in which 8 workers of the queue `billing` keep up with `orders`.
fn fixture() -> Fixture {
    let mut fixture = Fixture::new(3, &[("orders", &[&[1, 2, 3]]), ("dlq.billing", &[&[1, 2, 3]])]);
    let partition = fixture.partition_id("orders", 0);
    let status = QueueStatus {
        start_offset: Offset::new(900),
        read_offset: Offset::new(1000),
        high_watermark: Some(Offset::new(1000)),
        locked: 8,
        ..QueueStatus::default()
    };
    fixture.report.queues.push(QueueReport {
        group: group_id("billing"),
        coordinator: b(2),
        workers: 8,
        partitions: vec![QueuePartition {
            partition,
            status,
            full_for: None,
            dead_letters_fail_for: None,
            long_lock: None,
            longest_delay: None,
            deleted: None,
        }],
        recent: QueueCounters { delivered: 3000, accepted: 3000, ..QueueCounters::default() },
        recent_time: Duration::from_secs(300),
        behind: None,
    });
    let activity = TopicActivity { records_in_per_second: 50.0, ..TopicActivity::default() };
    fixture.broker(1).topics.insert(partition.topic, activity);
    fixture
}

fn partition(fixture: &mut Fixture) -> &mut QueuePartition {
    &mut fixture.report.queues[0].partitions[0]
}

/// Returns the fixture with `unread` records behind the window.
fn behind(unread: i64, catch_up_rate: f64) -> Fixture {
    let mut fixture = fixture();
    partition(&mut fixture).status.high_watermark = Some(Offset::new(1000 + unread));
    fixture.report.queues[0].behind = Some(QueueBehind { time: MINUTES_2, catch_up_rate });
    fixture
}

#[test]
fn a_healthy_queue_has_facts_and_no_findings() {
    let mut fixture = fixture();
    let status = &mut partition(&mut fixture).status;
    (status.delayed, status.blocked, status.counters.expired_locks, status.counters.deleted) = (50, 30, 900, 900);
    assert_eq!(queue_backlog(status), Some(0));
    assert_eq!(fixture.texts(), [""; 0]);
    let expected = [
        "Queue `billing` has 8 workers, and keeps no order.",
        "It reads `orders`, and broker 2 coordinates it.",
        "It has 88 unfinished records: 0 ready, 8 locked, 50 delayed, 30 behind their keys and 0 not read yet.",
        "In the last 5 min, its workers accepted 3,000 records, released 0 and rejected 0.",
    ];
    assert_eq!(facts(&fixture.report, &Subject::Group(group_id("billing"))), expected);
    let of_topic = facts(&fixture.report, &Subject::Topic(name("orders")));
    assert_eq!(of_topic.last().unwrap(), "Queue `billing` reads it with 8 workers.");
}

#[test]
fn a_backlog_is_reported_if_it_is_large_and_does_not_shrink_while_producers_write() {
    behind(5000, -40.0).assert_finds(
        "queue_falls_behind: Queue `billing` finishes fewer records than producers write, and will not catch up (since \
         09:58:00 UTC, 2 min ago). 5,000 records wait for 8 workers. The backlog grows by 40 per second. Start more \
         workers. The number of workers is not limited by the number of partitions.\n  \
         highwater queue describe billing",
    );
    assert_eq!(behind(5000, 10.0).texts(), [""; 0], "it catches up");
    assert_eq!(behind(50, -1.0).texts(), [""; 0], "the backlog is small");
    let mut fixture = behind(5000, 0.0);
    partition(&mut fixture).status.locked = 2000;
    fixture.assert_says("The lag does not shrink. The workers hold all locks that a partition allows.");
    fixture.broker(1).topics.clear();
    assert_eq!(fixture.texts(), [""; 0], "nobody writes");
}

#[test]
fn one_record_without_a_worker_is_reported() {
    let mut fixture = behind(1, 0.0);
    fixture.report.queues[0].workers = 0;
    fixture
        .assert_says("queue_falls_behind: Queue `billing` has no workers, and 1 record waits for one (since 09:58:00");
    fixture.report.queues[0].behind = None;
    assert_eq!(fixture.texts(), [""; 0], "the workers have only just left");
}

#[test]
fn a_queue_that_is_still_at_the_source_of_a_mirror_needs_no_workers() {
    let mut fixture = behind(1, 0.0);
    fixture.report.queues[0].workers = 0;
    crate::mirrors::mirror(&mut fixture, "orders");
    crate::mirrors::mirror_billing(&mut fixture);
    assert_eq!(fixture.texts(), [""; 0]);
}

#[test]
fn a_full_window_names_the_key_or_the_delay_and_explains_the_backlog() {
    let mut fixture = behind(5000, -40.0);
    let full = partition(&mut fixture);
    full.full_for = Some(MINUTES_2);
    let state = RecordState::Delayed { until: ago(-600) };
    full.status.oldest = vec![UnfinishedRecord { offset: Offset::new(900), delivery_count: 3, state }];
    (full.status.locked, full.status.delayed, full.status.blocked) = (0, 1, 99);
    full.status.longest_key_queue = Some((Offset::new(900), 99));
    fixture.assert_finds(
        "queue_window_full: Queue `billing` reads no further in partition 0 of `orders`: its window is full (since \
         09:58:00 UTC, 2 min ago). The window has 100 unfinished records, and 5,000 records wait behind it. 99 records \
         wait for the key of the record at offset 900, which is due in 10 min. Inspect that record. Let the producers \
         spread their records over more keys, or raise `share.partition.max.pending.records`.\n  \
         highwater consume orders --partition 0 --from offset:900 --max 1\n  \
         highwater queue describe billing",
    );
    let status = &mut partition(&mut fixture).status;
    (status.delayed, status.blocked) = (98, 2);
    fixture
        .assert_says("98 records wait for a delivery time or a back-off. The oldest, at offset 900, is due in 10 min.");
}

#[test]
fn expired_locks_are_reported_if_they_are_a_large_part_of_the_recent_deliveries() {
    let mut fixture = fixture();
    fixture.report.queues[0].recent.expired_locks = 149;
    assert_eq!(fixture.texts(), [""; 0]);
    fixture.report.queues[0].recent.expired_locks = 150;
    fixture.assert_says(
        "queue_locks_expire: Workers of queue `billing` let their locks expire. In the last 5 min, 150 locks expired, \
         and 3,000 records were delivered. Workers crash, or need more than 30 s for",
    );
    fixture.assert_says("share.acquire.mode=record_limit");
}

#[test]
fn records_that_are_out_of_attempts_are_reported_unless_they_become_dead_letters() {
    let mut fixture = fixture();
    fixture.report.queues[0].recent.exhausted = 2;
    assert_eq!(fixture.texts(), [""; 0], "a queue without configs skips nothing");
    fixture.configure_group("billing", &[("errors.deadletterqueue.topic.name", "")]);
    fixture.assert_says(
        "In the last 5 min, 2 records reached the limit of 5 attempts, and the queue has no dead-letter topic.",
    );
    fixture.assert_says("highwater queue alter billing --dead-letters dlq.billing");
    fixture.configure_group("billing", &[("errors.deadletterqueue.topic.name", "dlq.billing")]);
    assert_eq!(fixture.texts(), [""; 0]);
}

#[test]
fn dead_records_are_reported_with_the_command_that_redrives_them() {
    let mut fixture = fixture();
    partition(&mut fixture).status.dead = 3;
    fixture.assert_says("queue_has_dead_records: Queue `billing` has given up on 3 records.");
    fixture.assert_says("highwater queue redrive billing");
}

#[test]
fn a_queue_that_holds_back_retention_is_named() {
    let mut fixture = fixture();
    partition(&mut fixture).status.held_past_retention = 70;
    fixture.assert_says(
        "queue_holds_retention: Queue `billing` keeps retention from deleting expired records of `orders`. It has not \
         finished offset 900 in partition 0, which keeps 70 records beyond `retention.ms`.",
    );
}

#[test]
fn delivery_times_that_are_no_times_are_reported() {
    let mut fixture = fixture();
    fixture.report.queues[0].recent.invalid_delivery_times = 1;
    fixture.assert_says("In the last 5 min, 1 record had a header `highwater-deliver-at` that is not a time.");
}

#[test]
fn deleted_records_are_reported_unless_the_topic_is_compacted() {
    let mut fixture = fixture();
    partition(&mut fixture).deleted = Some(DeletedRecords { records: 70, noticed_at: ago(600) });
    fixture.assert_says(
        "queue_records_deleted: 70 records were deleted before queue `billing` had finished them. Retention or an \
         administrator has deleted 70 unfinished records in partition 0 of `orders`. This was noticed at 09:50:00 UTC",
    );
    fixture.topic("orders").configs.insert("cleanup.policy".to_owned(), "compact".to_owned());
    assert_eq!(fixture.texts(), [""; 0]);
}

#[test]
fn an_ordered_queue_without_ready_records_needs_more_keys_and_not_more_workers() {
    let mut fixture = behind(5000, -40.0);
    fixture.configure_group("billing", &[("share.ordering", "key")]);
    fixture.assert_says("More workers do not help, because each waiting record is behind another one of its key.");
}

#[test]
fn dead_letters_that_can_not_be_written_come_with_the_command_that_repairs_their_topic() {
    let failing = |topic| {
        let mut fixture = fixture();
        fixture.configure_group("billing", &[("errors.deadletterqueue.topic.name", topic)]);
        let failing = partition(&mut fixture);
        failing.dead_letters_fail_for = Some(MINUTES_2);
        (failing.status.dead_letters_pending, failing.status.dead_letter_error) = (3, Some("it fails".to_owned()));
        fixture
    };
    let fixture = failing("dlq.missing");
    fixture.assert_finds(
        "dead_letters_rejected: Queue `billing` can't write its dead letters to `dlq.missing` (since 09:58:00 UTC, 2 \
         min ago). It fails. Nothing is lost: 3 records wait for that. In an ordered queue, later records of the same \
         keys wait too. Create the topic. The brokers retry automatically.\n  highwater topic create dlq.missing \
         --config errors.deadletterqueue.group.enable=true\n  highwater queue describe billing",
    );
    let subjects = [Subject::Group(group_id("billing")), Subject::Topic(name("dlq.missing"))];
    assert_eq!(
        find(&fixture.report)[0].subjects,
        subjects,
        "the console hides it from those who may not see the topic"
    );
    failing("dlq.billing").assert_says("topic alter dlq.billing --config errors.deadletterqueue.group.enable=true");
}

#[test]
fn a_long_lock_is_reported_if_keys_wait_or_its_worker_has_left() {
    let held = |is_orphaned, blocked| {
        let mut fixture = fixture();
        let lock = LongLock { offset: Offset::new(900), member: "m".to_owned(), is_orphaned, time: MINUTES_2 };
        partition(&mut fixture).long_lock = Some(lock);
        partition(&mut fixture).status.blocked = blocked;
        fixture
    };
    assert_eq!(held(false, 0).texts(), [""; 0]);
    held(false, 2).assert_says("Worker `m` still holds it. In this partition, 2 records wait for an earlier record");
    held(true, 0).assert_says("Worker `m` has left the queue");
    held(true, 0).assert_says("highwater queue release billing orders/0@900");
}

#[test]
fn a_delay_beyond_the_retention_or_in_microseconds_is_reported() {
    let delayed = |due, wait_ms: &str| {
        let mut fixture = fixture();
        fixture.topic("orders").configs.insert("retention.ms".to_owned(), "300000".to_owned());
        fixture.topic("orders").configs.insert("retention.queue.wait.max.ms".to_owned(), wait_ms.to_owned());
        partition(&mut fixture).longest_delay =
            Some(LongestDelay { offset: Offset::new(900), due, noticed_at: ago(600) });
        fixture
    };
    assert_eq!(delayed(ago(-600), "1800000").texts(), [""; 0]);
    assert_eq!(delayed(ago(-600), "-1").texts(), [""; 0]);
    delayed(ago(-600), "600000").assert_says("It is due in 10 min, and retention deletes records at an age of 15 min.");
    delayed(TimestampMs::new(ago(0).get() * 1000), "-1").assert_says("not microseconds");
}

#[test]
fn a_dead_letter_topic_needs_a_backup_if_its_source_has_one() {
    let mut fixture = fixture();
    fixture.configure_group("billing", &[("errors.deadletterqueue.topic.name", "dlq.billing")]);
    for (topic, is_reported) in [("orders", true), ("dlq.billing", false)] {
        fixture.topic(topic).configs.insert("remote.storage.enable".to_owned(), "true".to_owned());
        assert_eq!(fixture.texts().concat().contains("dead_letters_not_backed_up"), is_reported);
    }
}

mod dead;
mod divergence;
mod failure_reasons;
mod model;
mod outages;

use std::time::Duration;

use highwater_record::EpochHistory;
use highwater_types::share::{AcknowledgeType, Acknowledgement, ShareConfig, ShareOrdering};
use highwater_types::{ErrorCode, LeaderEpoch, MemberId, Offset, TimestampMs, TopicName};

use super::*;
use crate::Now;

/// A leader with the state that its coordinator has stored.
struct Queue {
    leader: SharePartition,
    stored: StoredWindow,
    now: Now,
}

fn member(number: usize) -> MemberId {
    MemberId::new(format!("m{number}")).unwrap()
}

/// Returns the configs of an ordered group without a back-off.
fn ordered() -> ShareConfig {
    ShareConfig { ordering: ShareOrdering::Key, backoff: Duration::ZERO, ..ShareConfig::default() }
}

fn one(offset: i64, kind: AcknowledgeType) -> Acknowledgement {
    Acknowledgement { first: Offset::new(offset), last: Offset::new(offset), kind, reason: None }
}

impl Queue {
    /// Returns a queue that has read records with these keys, from offset 0 on.
    fn new(config: ShareConfig, keys: impl IntoIterator<Item = u32>) -> Self {
        let now = Now::new(Duration::ZERO, TimestampMs::new(1_000_000));
        let stored = StoredWindow::starting_at(Offset::ZERO, LeaderEpoch::FIRST);
        let mut leader =
            SharePartition::load(stored.clone(), Offset::MAX, LeaderEpoch::FIRST, EpochHistory::new(), config, now);
        for key in keys {
            let offset = leader.end();
            leader.add_records([LogRecord { offset, key: Some(hash(key)), deliver_at: None }], offset.next(), now);
        }
        Self { leader, stored, now }
    }

    /// Stores all changes, by way of their encoding.
    fn save(&mut self) {
        while let Some(save) = self.leader.begin_save() {
            if let Some(change) = save.change {
                self.stored.apply(WindowChange::decode(&change.encode()).unwrap());
            }
            self.leader.on_save_committed();
        }
    }

    /// Replaces the leader by one whose log is the same below `common_end`.
    fn fail_over(&mut self, common_end: Offset) {
        let config = self.leader.config().clone();
        self.leader = SharePartition::load(
            self.stored.clone(),
            common_end,
            LeaderEpoch::new(9),
            EpochHistory::new(),
            config,
            self.now,
        );
    }

    fn pass(&mut self, millis: u32) {
        self.now.elapsed += Duration::from_millis(millis.into());
        self.now.wall = TimestampMs::new(self.now.wall.get() + i64::from(millis));
        self.leader.on_time(self.now);
    }

    /// Returns the offset and the delivery count of each record that a member gets.
    fn fetch(&mut self, number: usize, max_records: usize) -> Vec<(i64, u16)> {
        let offered = self.leader.offer(1, max_records);
        if offered.is_empty() {
            return Vec::new();
        }
        let (lock, ranges, save) = self.leader.acquire(&member(number), offered, Duration::ZERO);
        if save > self.leader.committed_save() {
            self.save();
        }
        assert!(self.leader.hand_out(lock, self.now));
        let each = ranges
            .into_iter()
            .flat_map(|range| (range.first.get()..=range.last.get()).map(move |offset| (offset, range.delivery_count)));
        each.collect()
    }

    fn acknowledge(&mut self, number: usize, ranges: &[Acknowledgement]) -> Result<(), ErrorCode> {
        let applied = self.leader.acknowledge(&member(number), ranges, Offset::new(100), self.now);
        applied.map(|_| ()).map_err(|error| error.code())
    }
}

#[test]
fn a_poisonous_record_holds_up_only_its_key_and_leaves_as_a_dead_letter() {
    let dead_letter_topic = Some(TopicName::new("dlq.g").unwrap());
    let config =
        ShareConfig { delivery_count_limit: 3, backoff: Duration::from_secs(1), dead_letter_topic, ..ordered() };
    let mut queue = Queue::new(config, [1, 2, 1, 2]);
    assert_eq!(queue.fetch(0, 10), [(0, 1), (1, 1)]);
    queue.acknowledge(0, &[one(0, AcknowledgeType::Release), one(1, AcknowledgeType::Accept)]).unwrap();
    assert_eq!(queue.fetch(0, 10), [(3, 1)]);
    for (count, backoff_ms) in [(2, 1000), (3, 2000)] {
        queue.pass(backoff_ms);
        assert_eq!(queue.fetch(1, 10), []);
        queue.pass(1);
        assert_eq!(queue.fetch(1, 10), [(0, count)]);
        queue.acknowledge(1, &[one(0, AcknowledgeType::Release)]).unwrap();
    }
    assert_eq!(queue.leader.dead_letters().next(), None, "the decision is not saved yet");
    queue.save();
    queue.fail_over(Offset::MAX);
    let letter = DeadLetter { offset: Offset::ZERO, delivery_count: 3, reason: DeadReason::Exhausted, failure: None };
    assert_eq!((queue.leader.dead_letters().collect::<Vec<_>>(), queue.fetch(1, 10)), (vec![letter], vec![]));
    queue.leader.on_dead_letter_written(Offset::ZERO);
    assert_eq!(queue.fetch(1, 10), [(2, 1)]);
}

#[test]
fn a_delayed_record_waits_until_its_time_has_come_for_certain() {
    let mut queue = Queue::new(ShareConfig::default(), []);
    queue.now.wall_error = Duration::from_secs(100);
    let record = LogRecord { offset: Offset::ZERO, key: None, deliver_at: Some(Ok(TimestampMs::new(950_000))) };
    queue.leader.add_records([record], Offset::new(1), queue.now);
    queue.pass(49_000);
    assert_eq!(queue.fetch(1, 1), []);
    queue.pass(1_000);
    assert_eq!(queue.fetch(1, 1), [(0, 1)]);
}

#[test]
fn the_number_of_dead_letters_outlasts_the_leader() {
    let dead_letter_topic = Some(TopicName::new("dlq.g").unwrap());
    let mut queue = Queue::new(ShareConfig { dead_letter_topic, ..ShareConfig::default() }, [1, 2]);
    queue.fetch(0, 10);
    for (offset, written) in [(0, 1), (1, 2)] {
        queue.acknowledge(0, &[one(offset, AcknowledgeType::Reject)]).unwrap();
        queue.save();
        queue.leader.on_dead_letter_written(Offset::new(offset));
        queue.save();
        queue.fail_over(Offset::MAX);
        let stored = queue.stored.status(queue.leader.config(), Offset::ZERO, |_| true, queue.now.wall);
        let loaded = queue.leader.status(true, queue.now.wall);
        assert_eq!([stored.dead_letters_written, loaded.dead_letters_written], [written; 2]);
    }
}

#[test]
fn stored_records_below_the_log_start_count_as_deleted_unless_a_member_holds_them() {
    let mut queue = Queue::new(ordered(), [1, 2, 3, 3, 3, 4]);
    assert_eq!([queue.fetch(0, 1), queue.fetch(1, 1)], [[(0, 1)], [(1, 1)]]);
    assert_eq!(queue.fetch(0, 10), [(2, 1), (5, 1)]);
    queue.acknowledge(0, &[one(2, AcknowledgeType::Release), one(5, AcknowledgeType::Accept)]).unwrap();
    queue.save();
    let status = queue.stored.status(&ordered(), Offset::new(4), |id| *id == member(1), queue.now.wall);
    assert_eq!((status.start_offset.get(), status.counters.deleted), (1, 3));
    assert_eq!((status.locked, status.ready, status.unfinished()), (1, 1, 2));
}

#[test]
fn the_locks_of_an_ordered_queue_outlast_its_leader_and_a_lost_connection() {
    let mut queue = Queue::new(ordered(), [1, 2, 1]);
    assert_eq!(queue.fetch(0, 10), [(0, 1), (1, 1)]);
    queue.leader.end_session(&member(0), SessionEnd::Lost, queue.now);
    queue.save();
    queue.pass(29_000);
    queue.fail_over(Offset::MAX);
    queue.pass(29_000);
    assert_eq!(queue.fetch(1, 10), []);
    queue.leader.begin_session(&member(0), &[Offset::new(1)], queue.now);
    assert_eq!(queue.fetch(1, 10), [(0, 2)]);
    assert_eq!(queue.acknowledge(0, &[one(1, AcknowledgeType::Accept)]), Ok(()));
}

#[test]
fn a_renewal_is_confirmed_only_after_a_save() {
    for config in [ShareConfig::default(), ordered()] {
        let mut queue = Queue::new(config, [1]);
        queue.fetch(0, 1);
        queue.save();
        let renewal = [one(0, AcknowledgeType::Renew)];
        let save = queue.leader.acknowledge(&member(0), &renewal, Offset::new(100), queue.now).unwrap();
        assert!(save > queue.leader.committed_save());
        queue.save();
        assert!(save <= queue.leader.committed_save());
    }
}

#[test]
fn a_renewed_lock_keeps_its_duration_when_the_config_is_lowered() {
    let mut queue = Queue::new(ordered(), [1]);
    queue.fetch(0, 1);
    queue.leader.set_config(ShareConfig { lock_duration: Duration::from_secs(1), ..ordered() });
    for _ in 0..3 {
        queue.acknowledge(0, &[one(0, AcknowledgeType::Renew)]).unwrap();
        queue.pass(20_000);
    }
    assert_eq!(queue.fetch(1, 1), []);
    queue.fail_over(Offset::new(1));
    queue.pass(20_000);
    assert_eq!(queue.fetch(1, 1), [], "at the next leader");
}

#[test]
fn a_prefetched_record_is_not_overtaken_while_it_waits_for_the_jobs_of_other_brokers() {
    for fails_over in [false, true] {
        let mut queue = Queue::new(ordered(), [1, 1]);
        let duration = ordered().prefetch_lock_duration(3);
        let (lock, ..) = queue.leader.acquire(&member(0), vec![Offset::ZERO], duration);
        queue.save();
        assert!(queue.leader.hand_out(lock, queue.now));
        if fails_over {
            queue.fail_over(Offset::new(2));
        }
        // Each of six polls takes almost a whole lock of 30 s.
        queue.pass(6 * 29_999);
        assert_eq!(queue.fetch(1, 1), []);
        queue.pass(6);
        assert_eq!(queue.fetch(1, 1), [(0, 2)]);
    }
    assert_eq!(ShareConfig::default().prefetch_lock_duration(3), Duration::from_secs(30), "without order");
}

#[test]
fn wrong_acknowledgements_are_rejected_together_with_the_right_ones() {
    use AcknowledgeType::{Accept, ReleaseAfter, Renew};
    let mut queue = Queue::new(ShareConfig::default(), 0..4);
    queue.fetch(0, 2);
    queue.fetch(1, 1);
    let reversed = Acknowledgement { last: Offset::ZERO, ..one(1, Accept) };
    for (second, expected) in [
        (reversed, ErrorCode::InvalidRequest),
        (one(0, Accept), ErrorCode::InvalidRequest),
        (one(100, Accept), ErrorCode::InvalidRequest),
        (one(1, ReleaseAfter(Duration::from_secs(86_401))), ErrorCode::InvalidRequest),
        (Acknowledgement { last: Offset::new(2), ..one(1, Accept) }, ErrorCode::InvalidRecordState),
        (one(3, Accept), ErrorCode::InvalidRecordState),
        (one(99, Renew), ErrorCode::InvalidRecordState),
    ] {
        assert_eq!(queue.acknowledge(0, &[one(0, Accept), second.clone()]), Err(expected), "{second:?}");
        assert_eq!(queue.leader.start(), Offset::ZERO);
    }
    queue.acknowledge(0, &[one(0, Accept)]).unwrap();
    assert_eq!(queue.acknowledge(0, &[one(0, Accept)]), Err(ErrorCode::InvalidRecordState), "it is finished");
    assert_eq!(queue.acknowledge(0, &[one(0, Renew)]), Err(ErrorCode::InvalidRecordState));
}

#[test]
fn fetches_get_a_fair_share_and_a_last_delivery_goes_alone() {
    let mut queue = Queue::new(ShareConfig { delivery_count_limit: 2, ..ordered() }, 0..100);
    assert_eq!([1, 8].map(|sessions| queue.leader.offer(sessions, 500).len()), [100, 7]);
    queue.fetch(0, 3);
    queue.leader.end_session(&member(0), SessionEnd::Closed, queue.now);
    assert_eq!(queue.fetch(0, 500), [(0, 2)]);
}

#[test]
fn the_window_grows_beyond_the_locks_only_while_nothing_is_ready_and_never_beyond_its_limit() {
    let config = ShareConfig { locks_max: 4, pending_max: 6, ..ordered() };
    assert_eq!(Queue::new(config.clone(), [1]).leader.records_wanted(false), 3);
    let mut queue = Queue::new(config, [1; 4]);
    assert_eq!(queue.leader.records_wanted(true), 0);
    queue.fetch(0, 10);
    assert_eq!([true, false].map(|has_memory| queue.leader.records_wanted(has_memory)), [2, 0]);
    let status = queue.leader.status(false, queue.now.wall);
    assert_eq!((status.locked, status.blocked, status.is_window_full), (1, 3, true));
    assert_eq!(status.longest_key_queue, Some((Offset::ZERO, 3)));
}

#[test]
fn the_state_of_truncated_and_deleted_records_is_dropped() {
    let mut queue = Queue::new(ordered(), 0..6);
    queue.fetch(0, 5);
    queue.fail_over(Offset::new(3));
    assert_eq!((queue.leader.end(), queue.leader.unfinished()), (Offset::new(3), 3));
    queue.leader.begin_session(&member(0), &[Offset::new(1)], queue.now);
    queue.leader.drop_below(Offset::new(10));
    queue.save();
    assert_eq!(queue.stored.records.keys().collect::<Vec<_>>(), [&Offset::new(1)], "a locked record stays");
    assert_eq!((queue.stored.end, queue.leader.counters().deleted), (Offset::new(10), 9));
}

#[test]
fn a_redriven_record_waits_for_the_lock_of_its_key_and_then_goes_first() {
    let mut queue = Queue::new(ordered(), [1; 3]);
    queue.fetch(0, 1);
    queue.acknowledge(0, &[one(0, AcknowledgeType::Reject)]).unwrap();
    assert_eq!(queue.fetch(0, 1), [(1, 1)]);
    let records = [0, 1].map(|offset| LogRecord { offset: Offset::new(offset), key: Some(hash(1)), deliver_at: None });
    queue.leader.redrive(&records).unwrap();
    assert_eq!(queue.fetch(1, 10), []);
    queue.acknowledge(0, &[one(1, AcknowledgeType::Accept)]).unwrap();
    assert_eq!(queue.fetch(1, 10), [(0, 1)]);
}

fn hash(key: u32) -> KeyHash {
    KeyHash::of(&key.to_be_bytes())
}

#[test]
fn keys_that_collide_in_the_partitioner_have_different_hashes() {
    let keys = [b"12c71a209d@example.org", b"488cec3aa3@example.org"];
    assert_eq!(highwater_record::murmur2(keys[0]), highwater_record::murmur2(keys[1]));
    assert_ne!(KeyHash::of(keys[0]), KeyHash::of(keys[1]));
}

#[test]
fn the_stored_hash_of_a_key_never_changes() {
    assert_eq!(format!("{:?}", KeyHash::of(b"")), "KeyHash(15130871412783076140)");
}

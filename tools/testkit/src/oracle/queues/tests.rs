//! Histories of the queue `q` on partition 0 of topic `t`. The record at an offset has that number, and one second
//! passes between two events.

use std::time::Duration;

use highwater_types::{LeaderEpoch, Offset};

use crate::history::Decision::{Accept, Reject, Release, ReleaseAfter, Renew};
use crate::history::{
    Decision, DeliveredRecord, DeliveryId, Event, PartitionName, ProgressSignal, QueueEvent, QueueRules, RecordId,
    ReportedResult, RestoredPartition, TransactionId,
};
use crate::oracle::history_builder::{HistoryBuilder, id, partition, sum};
use crate::oracle::{Anomaly, Expectations};

const LOCK: u64 = 30;
const BACKOFF: u64 = 10;
const LIMIT: u16 = 3;

fn unordered() -> QueueRules {
    QueueRules {
        topic: "t".into(),
        is_ordered: false,
        reads_committed: false,
        starts_at_latest: false,
        lock: Duration::from_secs(LOCK),
        delivery_limit: LIMIT,
        backoff: Duration::ZERO,
        backoff_max: Duration::from_secs(3 * BACKOFF),
        dead_letters: Some("dlq.q".into()),
    }
}

fn ordered() -> QueueRules {
    QueueRules { is_ordered: true, ..unordered() }
}

fn record(offset: i64) -> RecordId {
    id(1, offset.unsigned_abs())
}

/// A queue whose topic has a record for each of the keys.
fn queue(rules: QueueRules, keys: &[&str]) -> HistoryBuilder {
    let created = HistoryBuilder::default().queue(QueueEvent::Created(rules));
    (0..)
        .zip(keys)
        .fold(created, |made, (offset, key)| made.put(record(offset), key, false).acked(record(offset), offset))
}

impl HistoryBuilder {
    fn queue(self, what: QueueEvent) -> Self {
        self.event(Event::Queue { group: "q".into(), what: Box::new(what) })
    }

    /// The worker asks for records, and is given this one immediately, in leader epoch 0.
    fn given(self, worker: u32, offset: i64, count: u16) -> Self {
        self.given_as(worker, offset, count, |_| {})
    }

    fn given_as(self, worker: u32, offset: i64, count: u16, change: impl FnOnce(&mut DeliveredRecord)) -> Self {
        let mut delivered = DeliveredRecord {
            partition: partition(),
            offset: Offset::new(offset),
            id: Some(record(offset)),
            checksum: sum(record(offset)),
            count,
            leader_epoch: LeaderEpoch::new(0),
            asked: self.now(),
        };
        change(&mut delivered);
        self.queue(QueueEvent::Delivered { delivery: DeliveryId { worker, number: 0 }, record: delivered })
    }

    fn given_in_epoch(self, epoch: i32, worker: u32, offset: i64, count: u16) -> Self {
        self.given_as(worker, offset, count, |record| record.leader_epoch = LeaderEpoch::new(epoch))
    }

    /// The worker decides about its last record, and does not learn the outcome.
    fn decides(self, worker: u32, decision: Decision) -> Self {
        self.queue(QueueEvent::Decided { delivery: DeliveryId { worker, number: 0 }, decision })
    }

    fn confirmed(self, worker: u32, decision: Decision) -> Self {
        let delivery = DeliveryId { worker, number: 0 };
        self.decides(worker, decision).queue(QueueEvent::Outcome { delivery, error: None, in_same_session: false })
    }

    fn dead_letter(self, offset: i64, count: u16) -> Self {
        self.queue(QueueEvent::DeadLetter { partition: partition(), offset: Offset::new(offset), id: None, count })
    }

    fn destroyed(self, topic: &str) -> Self {
        self.event(Event::Destroyed {
            partition: PartitionName::new(topic, 0),
            from: Offset::ZERO,
            by_power_loss: false,
        })
    }

    /// The queue has no lag at the offset `to`, and the log has the records from `from` on.
    fn drained(self, from: i64, to: i64) -> Self {
        let drained = self.queue(QueueEvent::Drained { partition: partition(), end: Offset::new(to) });
        (from..to).fold(drained, |made, offset| made.read(record(offset), offset)).whole(from, to)
    }
}

/// Continues `start` with a queue that delivers a record again after its acceptance. `between` adds events before that.
pub fn redelivered(start: HistoryBuilder, between: &dyn Fn(HistoryBuilder) -> HistoryBuilder) -> HistoryBuilder {
    let written = start.then(queue(ordered(), &["a"]));
    between(written.given(1, 0, 1).confirmed(1, Accept)).given(2, 0, 2)
}

const STATE: &str = "__consumer_offsets";

#[test]
fn q1_each_record_in_the_log_is_finished() {
    let first = || queue(unordered(), &["a", "b"]).given(1, 1, 1).decides(1, Accept);
    assert_eq!(first().given(2, 0, 1).decides(2, Accept).drained(0, 2).anomalies(), []);
    assert_eq!(first().drained(0, 2).anomalies(), [Anomaly::NeverDelivered]);
    assert_eq!(first().given(2, 0, 1).confirmed(2, Release).drained(0, 2).anomalies(), [Anomaly::Abandoned]);
    assert_eq!(first().anomalies(), [], "the queue is not at its end");
    let deleted = Event::DeleteRecords { partition: partition(), before: Offset::new(1) };
    assert_eq!(first().event(deleted).drained(1, 2).anomalies(), []);
}

#[test]
fn q1_a_record_may_use_up_deliveries_that_no_worker_sees() {
    assert_eq!(queue(unordered(), &["a"]).dead_letter(0, LIMIT).drained(0, 1).anomalies(), []);
    let without_letters =
        |delivery_limit| queue(QueueRules { dead_letters: None, delivery_limit, ..unordered() }, &["a"]);
    assert_eq!(without_letters(LIMIT).drained(0, 1).anomalies(), []);
    assert_eq!(without_letters(100).drained(0, 1).anomalies(), [Anomaly::NeverDelivered]);
}

#[test]
fn q1_a_record_at_the_offset_of_a_lost_one_is_delivered_too() {
    let lost = queue(unordered(), &["a"]).given(1, 0, 1).confirmed(1, Accept).destroyed("t");
    let replaced = lost.sent(id(2, 0)).acked(id(2, 0), 0);
    let drained = replaced.queue(QueueEvent::Drained { partition: partition(), end: Offset::new(1) });
    assert_eq!(drained.read(id(2, 0), 0).whole(0, 1).anomalies(), [Anomaly::NeverDelivered]);
}

#[test]
fn q1_a_lost_start_offset_excuses_only_a_queue_that_starts_at_the_latest_offset() {
    let skipped = |starts_at_latest| queue(QueueRules { starts_at_latest, ..unordered() }, &["a"]);
    assert_eq!(skipped(true).destroyed(STATE).drained(0, 1).anomalies(), []);
    assert_eq!(skipped(true).drained(0, 1).anomalies(), [Anomaly::NeverDelivered]);
    assert_eq!(skipped(false).destroyed(STATE).drained(0, 1).anomalies(), [Anomaly::NeverDelivered]);
}

#[test]
fn q1_a_queue_that_starts_at_the_latest_offset_must_not_begin_a_new_partition_at_its_end() {
    let recreated = HistoryBuilder::default().fault().created("t", 0);
    let written = recreated.then(queue(QueueRules { starts_at_latest: true, ..unordered() }, &["a", "b"]));
    assert_eq!(written.given(1, 1, 1).decides(1, Accept).drained(0, 2).anomalies(), [Anomaly::NeverDelivered]);
}

#[test]
fn q6_a_loss_of_dead_letters_excuses_only_records_from_before_it() {
    let rejected = |made: HistoryBuilder| made.then(queue(ordered(), &["a"])).given(1, 0, 1).confirmed(1, Reject);
    let start = HistoryBuilder::default;
    assert_eq!(rejected(start()).destroyed("dlq.q").drained(0, 1).anomalies(), []);
    assert_eq!(rejected(start().destroyed("dlq.q")).drained(0, 1).anomalies(), [Anomaly::DeadLetterMissing]);
}

#[test]
fn q2_only_a_confirmed_finish_is_final() {
    let given = || queue(unordered(), &["a"]).given_in_epoch(1, 1, 0, 1);
    for decision in [Accept, Reject] {
        let again = given().confirmed(1, decision).given_in_epoch(2, 2, 0, 2);
        assert_eq!(again.anomalies(), [Anomaly::DeliveredAfterFinish]);
        assert_eq!(given().decides(1, decision).given_in_epoch(2, 2, 0, 2).anomalies(), []);
    }
    assert_eq!(given().confirmed(1, Accept).given_in_epoch(0, 2, 0, 2).anomalies(), [Anomaly::DeliveredAfterFinish]);
}

#[test]
fn q2_a_late_response_is_told_from_a_new_delivery_by_its_count() {
    let accepted = || queue(ordered(), &["a"]).later(LOCK).given(1, 0, 2).confirmed(1, Accept);
    let asked_early = |record: &mut DeliveredRecord| record.asked = Duration::ZERO;
    assert_eq!(accepted().given_as(2, 0, 1, asked_early).anomalies(), []);
    assert_eq!(accepted().given_as(2, 0, 3, asked_early).anomalies(), [Anomaly::DeliveredAfterFinish]);
}

#[test]
fn q2_only_a_loss_after_the_finish_excuses_another_delivery() {
    let accepted = |made: HistoryBuilder| made.given(1, 0, 1).confirmed(1, Accept);
    let start = || queue(ordered(), &["a"]);
    assert_eq!(accepted(start()).destroyed(STATE).given(2, 0, 1).anomalies(), []);
    assert_eq!(accepted(start()).destroyed("t").given(2, 0, 1).anomalies(), []);
    assert_eq!(accepted(start()).destroyed("other").given(2, 0, 2).anomalies(), [Anomaly::DeliveredAfterFinish]);
    assert_eq!(accepted(start().destroyed(STATE)).given(2, 0, 2).anomalies(), [Anomaly::DeliveredAfterFinish]);
}

#[test]
fn q3_a_lock_lasts_until_it_expires_or_its_worker_decides() {
    for rules in [unordered(), ordered()] {
        let held = || queue(rules.clone(), &["a"]).given(1, 0, 1);
        assert_eq!(held().given(2, 0, 2).anomalies(), [Anomaly::TwoHolders]);
        assert_eq!(held().later(LOCK).given(2, 0, 2).anomalies(), []);
        assert_eq!(held().decides(1, Release).given(2, 0, 2).anomalies(), []);
        let half = LOCK / 2;
        assert_eq!(
            held().later(half).confirmed(1, Renew).later(half).given(2, 0, 2).anomalies(),
            [Anomaly::TwoHolders]
        );
        assert_eq!(held().later(half).decides(1, Renew).later(half).given(2, 0, 2).anomalies(), []);
    }
}

#[test]
fn q3_all_locks_outlast_leaders_and_those_of_an_ordered_queue_also_connections() {
    for (rules, expected) in [(unordered(), &[][..]), (ordered(), &[Anomaly::TwoHolders])] {
        let held = || queue(rules.clone(), &["a"]).given(1, 0, 1);
        assert_eq!(held().queue(QueueEvent::Vanished { worker: 1 }).given(2, 0, 2).anomalies(), expected);
        assert_eq!(held().fault().given(2, 0, 2).anomalies(), expected);
        assert_eq!(held().given_in_epoch(1, 2, 0, 2).anomalies(), [Anomaly::TwoHolders]);
    }
}

#[test]
fn q3_a_fault_excuses_nothing_if_the_sessions_have_lasted() {
    let answered = |made: HistoryBuilder, worker| {
        let delivery = DeliveryId { worker, number: 0 };
        let error = Some("not held".to_owned());
        made.decides(worker, Release).queue(QueueEvent::Outcome { delivery, error, in_same_session: true })
    };
    let both = queue(unordered(), &["a"]).given(1, 0, 1).fault().given(2, 0, 2);
    assert_eq!(answered(answered(both, 1), 2).anomalies(), [Anomaly::TwoHolders]);
}

#[test]
fn q4_a_record_waits_for_the_earlier_ones_of_its_key() {
    let first = |keys| queue(ordered(), keys).given(1, 0, 1);
    assert_eq!(first(&["a", "a"]).given(2, 1, 1).anomalies(), [Anomaly::KeyOutOfOrder]);
    assert_eq!(first(&["a", "b"]).given(2, 1, 1).anomalies(), []);
    assert_eq!(queue(unordered(), &["a", "a"]).given(1, 0, 1).given(2, 1, 1).anomalies(), []);
    let next = || first(&["a", "a"]).decides(1, Accept).given(2, 1, 1);
    assert_eq!(next().anomalies(), []);
    assert_eq!(next().given(3, 0, 2).anomalies(), [Anomaly::KeyOutOfOrder]);
    assert_eq!(next().destroyed(STATE).given(3, 0, 1).anomalies(), []);
}

#[test]
fn q4_a_released_record_stays_first_unless_it_is_exhausted_or_deleted() {
    let passed =
        || queue(ordered(), &["a", "a"]).given(1, 0, 1).confirmed(1, Release).given(2, 1, 1).decides(2, Accept);
    assert_eq!(passed().drained(0, 2).anomalies(), [Anomaly::Abandoned, Anomaly::KeyOutOfOrder]);
    assert_eq!(passed().dead_letter(0, LIMIT).drained(0, 2).anomalies(), []);
    assert_eq!(passed().drained(1, 2).anomalies(), []);
}

#[test]
fn q5_a_record_waits_for_its_delivery_time() {
    let until = Duration::from_secs(20);
    let delayed = || queue(unordered(), &["a"]).queue(QueueEvent::Delayed { id: record(0), until });
    assert_eq!(delayed().given(1, 0, 1).anomalies(), [Anomaly::DeliveredEarly]);
    assert_eq!(delayed().later(20).given(1, 0, 1).anomalies(), []);
}

#[test]
fn q5_a_wrong_cluster_time_excuses_only_the_records_that_wait_meanwhile() {
    let until = Duration::from_secs(200);
    let delayed = |made: HistoryBuilder| {
        made.queue(QueueEvent::Delayed { id: record(0), until }).put(record(0), "a", false).acked(record(0), 0)
    };
    let start = || queue(unordered(), &[]);
    let early = [Anomaly::DeliveredEarly];
    assert_eq!(delayed(start()).two_clocks_were_wrong().later(100).given(1, 0, 1).anomalies(), []);
    assert_eq!(delayed(start().two_clocks_were_wrong().later(27)).given(1, 0, 1).anomalies(), []);
    assert_eq!(delayed(start().two_clocks_were_wrong().later(28)).given(1, 0, 1).anomalies(), early);
    assert_eq!(delayed(start()).given(1, 0, 1).two_clocks_were_wrong().anomalies(), early);
    assert_eq!(delayed(start().writer_clock(true).node_clock("a", true)).given(1, 0, 1).anomalies(), early);
}

#[test]
fn q5_a_wrong_cluster_time_excuses_only_the_backoffs_that_overlap_it() {
    let start = || queue(unordered(), &["a"]);
    let released = |made: HistoryBuilder| made.given(1, 0, 1).confirmed(1, ReleaseAfter(Duration::from_secs(200)));
    let early = [Anomaly::BackoffIgnored];
    assert_eq!(released(start()).two_clocks_were_wrong().later(100).given(2, 0, 2).anomalies(), []);
    assert_eq!(released(start().two_clocks_were_wrong().later(27)).given(2, 0, 2).anomalies(), []);
    assert_eq!(released(start().two_clocks_were_wrong().later(28)).given(2, 0, 2).anomalies(), early);
    assert_eq!(released(start()).given(2, 0, 2).two_clocks_were_wrong().anomalies(), early);
    assert_eq!(released(start().writer_clock(true)).given(2, 0, 2).anomalies(), early);
}

#[test]
fn q5_the_backoff_doubles_up_to_its_maximum() {
    let rules = QueueRules { backoff: Duration::from_secs(BACKOFF), delivery_limit: 9, ..unordered() };
    let own_delay = ReleaseAfter(Duration::from_secs(5));
    for (count, decision, due) in
        [(1, Release, BACKOFF), (2, Release, 2 * BACKOFF), (5, Release, 3 * BACKOFF), (2, own_delay, 5)]
    {
        // The decision and its confirmation take two seconds.
        let given = || queue(rules.clone(), &["a"]).given(1, 0, count);
        let after = |seconds: u64| given().confirmed(1, decision).later(seconds - 2).given(2, 0, count + 1).anomalies();
        assert_eq!(after(due), []);
        assert_eq!(after(due - 1), [Anomaly::BackoffIgnored]);
        assert_eq!(given().decides(1, decision).given(2, 0, count + 1).anomalies(), []);
    }
}

#[test]
fn q5_only_a_release_while_the_cluster_s_time_is_in_doubt_may_have_a_short_backoff() {
    let start = || queue(QueueRules { backoff: Duration::from_secs(BACKOFF), ..unordered() }, &["a"]);
    let released = |made: HistoryBuilder| made.given(1, 0, 1).confirmed(1, Release);
    let doubt = || Event::ClusterTimeInDoubt;
    assert_eq!(released(start().event(doubt())).given(2, 0, 2).anomalies(), []);
    assert_eq!(released(start().event(doubt()).later(20)).given(2, 0, 2).anomalies(), [Anomaly::BackoffIgnored]);
    assert_eq!(released(start()).event(doubt()).given(2, 0, 2).anomalies(), [Anomaly::BackoffIgnored]);
}

#[test]
fn q6_rejected_and_exhausted_records_have_dead_letters() {
    for (count, decision) in [(1, Reject), (LIMIT, Release)] {
        let dead = || queue(unordered(), &["a"]).given(1, 0, count).decides(1, decision);
        assert_eq!(dead().dead_letter(0, count).drained(0, 1).anomalies(), []);
        assert_eq!(dead().drained(0, 1).anomalies(), [Anomaly::DeadLetterMissing]);
        assert_eq!(dead().destroyed("dlq.q").drained(0, 1).anomalies(), []);
    }
    let accepted = queue(unordered(), &["a"]).given(1, 0, 1).confirmed(1, Accept);
    assert_eq!(accepted.dead_letter(0, 1).drained(0, 1).anomalies(), [Anomaly::NeedlessDeadLetter]);
}

#[test]
fn q6_a_rejection_after_another_worker_has_accepted_needs_no_dead_letter() {
    let expired = queue(unordered(), &["a"]).given(1, 0, 1).later(LOCK).given(2, 0, 2);
    assert_eq!(expired.clone().confirmed(2, Accept).confirmed(1, Reject).drained(0, 1).anomalies(), []);
    let late_accept = expired.confirmed(2, Reject).confirmed(1, Accept);
    assert_eq!(late_accept.drained(0, 1).anomalies(), [Anomaly::DeadLetterMissing]);
}

#[test]
fn q7_counts_grow_up_to_the_limit() {
    let released = |rules| queue(rules, &["a"]).given(1, 0, 2).decides(1, Release);
    assert_eq!(released(unordered()).given(2, 0, LIMIT).anomalies(), []);
    assert_eq!(released(unordered()).given(2, 0, LIMIT + 1).anomalies(), [Anomaly::CountOutOfRange]);
    for count in [1, 2] {
        assert_eq!(released(unordered()).given(2, 0, count).anomalies(), [Anomaly::CountRepeated]);
        assert_eq!(released(unordered()).given_in_epoch(1, 2, 0, count).anomalies(), [Anomaly::CountRepeated]);
        assert_eq!(released(ordered()).given_in_epoch(1, 2, 0, count).anomalies(), [Anomaly::CountRepeated]);
    }
}

#[test]
fn p2_a_worker_is_given_the_record_that_is_at_its_offset() {
    let stored = || queue(unordered(), &["a", "b"]).read(record(0), 0);
    assert_eq!(stored().given_as(1, 0, 1, |record| record.checksum += 1).anomalies(), [Anomaly::NeverSent]);
    assert_eq!(stored().given_as(1, 1, 1, |record| record.offset = Offset::ZERO).anomalies(), [Anomaly::Changed]);
}

#[test]
fn p4_a_queue_of_committed_records_delivers_no_others() {
    let transaction = TransactionId { writer: 1, number: 1 };
    let written = |reads_committed| {
        let sent = Event::sent_in(Some(transaction), record(0), &"t".into(), sum(record(0)));
        queue(QueueRules { reads_committed, ..unordered() }, &[]).event(sent)
    };
    let end = |made: HistoryBuilder, reported| {
        let asked = made.now();
        made.event(Event::Ended { transaction, reported, asked, why: "as asked".to_owned() })
    };
    assert_eq!(end(written(true), ReportedResult::Committed).given(1, 0, 1).anomalies(), []);
    assert_eq!(end(written(true), ReportedResult::Aborted).given(1, 0, 1).anomalies(), [Anomaly::ReadOfAborted]);
    assert_eq!(end(written(true).given(1, 0, 1), ReportedResult::Committed).anomalies(), [Anomaly::ReadOfAborted]);
    assert_eq!(end(written(false), ReportedResult::Aborted).given(1, 0, 1).anomalies(), []);
}

#[test]
fn only_a_queue_that_reads_uncommitted_records_may_have_an_aborted_one_in_its_restored_dead_letters() {
    let restore = |topic: &str, reads_committed| {
        let transaction = TransactionId { writer: 1, number: 1 };
        let reported = ReportedResult::Aborted;
        let mut restored = RestoredPartition::new(PartitionName::new(topic, 0), Offset::ZERO..Offset::new(1));
        restored.records.push((Offset::ZERO, Some(record(0)), sum(record(0))));
        restored.committed.insert(Offset::ZERO);
        queue(QueueRules { reads_committed, ..unordered() }, &[])
            .event(Event::Began { transaction, producer: "p".into(), instance: 1 })
            .event(Event::sent_in(Some(transaction), record(0), &"t".into(), sum(record(0))))
            .event(Event::Ended { transaction, reported, asked: Duration::ZERO, why: "aborted".to_owned() })
            .event(Event::Restored(Box::new(restored)))
            .anomalies()
    };
    assert_eq!(restore("dlq.q", false), []);
    assert_eq!(restore("dlq.q", true), [Anomaly::ReadOfAborted]);
    assert_eq!(restore("t", false), [Anomaly::ReadOfAborted]);
}

#[test]
fn distance_extends_the_recovery_of_a_queue_only_while_it_delivers() {
    let anomalies = |round_trip_ms, stall| {
        let signal = ProgressSignal::Drained { group: "q".into() };
        let rules = Expectations { round_trip: Duration::from_millis(round_trip_ms), ..Expectations::default() };
        let rules = rules.recovers(Duration::from_secs(10), vec![signal.clone()]);
        let mut made = queue(unordered(), &["a"; 10]).event(Event::Healed);
        for offset in 0..10 {
            made = made.later(if offset == 5 { stall } else { 0 }).given(1, offset, 1).confirmed(1, Accept);
        }
        made.event(Event::Works { signal }).anomalies_under(&rules)
    };
    assert_eq!(anomalies(1_000, 0), []);
    assert_eq!(anomalies(1_000, 20), [Anomaly::RecoveredLate]);
    assert_eq!(anomalies(0, 0), [Anomaly::RecoveredLate]);
}

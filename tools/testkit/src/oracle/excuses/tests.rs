//! Each test has an anomaly that a loss explains. It moves the loss to another time or partition, where it explains
//! nothing.

use super::*;
use crate::history::{CommitId, Removal, ReportedResult, ResetCause, Subscription, TransactionId, reader_of};
use crate::oracle::history_builder::{HistoryBuilder, id, partition, sum};
use crate::oracle::queues::tests::redelivered;
use crate::oracle::{Anomaly, Suppressed};

const INTERNAL_PARTITIONS: u32 = 2;
const COMMITTED_READER: u32 = 5;

/// A change of a history, which leaves it as it is or adds a loss.
type Step<'s> = &'s dyn Fn(HistoryBuilder) -> HistoryBuilder;

fn destroyed(partition: PartitionName, from: i64) -> Event {
    Event::Destroyed { partition, from: Offset::new(from), by_power_loss: false }
}

/// A history in which the controllers have created the internal topics.
fn start() -> HistoryBuilder {
    let mut history = HistoryBuilder::default().event(Event::ReadsCommitted { reader: COMMITTED_READER });
    for topic in [OFFSETS_TOPIC, TRANSACTIONS_TOPIC] {
        for number in 0..INTERNAL_PARTITIONS {
            history = history.created(topic, number);
        }
    }
    history
}

fn coordinator(topic: &str, id: &str) -> PartitionName {
    PartitionName::new(topic, partition_for_key(id.as_bytes(), INTERNAL_PARTITIONS).get())
}

/// The places at which a loss does not explain an anomaly.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NotExcused {
    /// In the other partition of the topic.
    Elsewhere,
    /// A minute before the history.
    Earlier,
    /// After the history.
    Later,
}

use NotExcused::{Earlier, Elsewhere, Later};

const ANYWHERE_ELSE: &[NotExcused] = &[Elsewhere, Earlier, Later];
/// For consequences that do not end.
const ELSEWHERE_OR_LATER: &[NotExcused] = &[Elsewhere, Later];

/// Asserts that `history` has `anomaly`, unless its step loses records of `lost`. `excuse` then counts every violation.
#[track_caller]
fn assert_excused(
    (anomaly, excuse): (Anomaly, Excuse),
    lost: &PartitionName,
    not_excused: &[NotExcused],
    history: impl Fn(HistoryBuilder, Step<'_>) -> HistoryBuilder,
) {
    let loss = |history: HistoryBuilder| history.event(destroyed(lost.clone(), 0));
    let nothing = |history: HistoryBuilder| history.later(1);
    let plain = history(start(), &nothing);
    assert!(plain.anomalies().contains(&anomaly), "without a loss: {:?}", plain.anomalies());
    let mut counted = Suppressed::default();
    counted.count(excuse, plain.report().violations.len() as u64);
    let excused = history(start(), &loss).report();
    assert_eq!((excused.violations, excused.suppressed), (Vec::new(), counted));
    let other = PartitionName::new(&lost.topic, 1 - lost.partition.get());
    for (index, place) in not_excused.iter().enumerate() {
        let moved = match place {
            Elsewhere => history(start(), &|history| history.event(destroyed(other.clone(), 0))),
            Earlier => history(loss(start()).later(60), &nothing),
            Later => loss(plain.clone()),
        };
        assert_eq!(moved.anomalies(), plain.anomalies(), "place {index}");
        assert_eq!(moved.report().suppressed, Suppressed::default(), "place {index}");
    }
}

#[test]
fn only_the_destroyed_offsets_may_be_lost() {
    let written = HistoryBuilder::default().stored(id(1, 1), 0).sent(id(1, 2)).acked(id(1, 2), 1);
    let lost_from = |from| written.clone().event(destroyed(partition(), from)).whole(0, 1).anomalies();
    assert_eq!(lost_from(1), []);
    assert_eq!(lost_from(2), [Anomaly::Lost]);
}

#[test]
fn a_record_may_be_lost_between_its_send_and_the_read_that_misses_it() {
    let check = |anomaly, history: fn(HistoryBuilder, Step<'_>) -> HistoryBuilder| {
        assert_excused((anomaly, Excuse::LostRecord), &partition(), ANYWHERE_ELSE, history);
    };
    check(Anomaly::Lost, |start, loss| loss(start.stored(id(1, 1), 0)).whole_by(1, 0, 0));
    check(Anomaly::Lost, |start, loss| {
        let acknowledged = Event::AcknowledgedWithoutOffset { id: id(1, 1), partition: partition() };
        loss(start.sent(id(1, 1)).event(acknowledged)).whole(0, 0)
    });
    check(Anomaly::ValueLost, |start, loss| {
        loss(start.topic(true, Removal::Compaction).put(id(1, 1), "k", false).acked(id(1, 1), 0)).whole(0, 0)
    });
    check(Anomaly::Changed, |start, loss| {
        loss(start.stored(id(1, 1), 0)).sent(id(2, 1)).acked(id(2, 1), 0).read_by(1, id(2, 1), 0)
    });
    check(Anomaly::Duplicated, |start, loss| loss(start.stored(id(1, 1), 0)).read(id(1, 1), 1));
    check(Anomaly::Reordered, |start, loss| {
        loss(start.stored(id(1, 1), 7)).sent(id(1, 2)).acked(id(1, 2), 0).read_by(1, id(1, 2), 0)
    });
}

#[test]
fn a_destroyed_offset_that_a_reader_has_passed_may_get_a_record() {
    assert_excused((Anomaly::Disappeared, Excuse::LostRecord), &partition(), ANYWHERE_ELSE, |start, loss| {
        let passed = start.stored(id(1, 1), 0).stored(id(1, 2), 2);
        loss(passed).sent(id(2, 1)).acked(id(2, 1), 1).read_by(1, id(2, 1), 1)
    });
}

#[test]
fn a_truncation_outdates_only_what_clients_knew_before_it() {
    let check = |anomaly, history: fn(HistoryBuilder, Step<'_>) -> HistoryBuilder| {
        assert_excused((anomaly, Excuse::TruncatedLog), &partition(), ANYWHERE_ELSE, history);
    };
    check(Anomaly::Skipped, |start, loss| loss(start.stored(id(1, 1), 0)).whole(0, 2));
    check(Anomaly::NeedlessReset, |start, loss| {
        let from = Offset::new(1);
        let cause = ResetCause::Truncation;
        let reset = Event::Reset { reader: 0, partition: partition(), from, to: Offset::ZERO, to_latest: false, cause };
        loss(start.stored(id(1, 1), 0)).event(reset)
    });
    check(Anomaly::WrongByTime, |start, loss| {
        let id = id(1, 1);
        let offset = Offset::ZERO;
        let timestamp_ms = Some(10);
        let read =
            Event::Read { reader: 0, partition: partition(), offset, id: Some(id), checksum: sum(id), timestamp_ms };
        let lost = loss(start.sent(id).acked(id, 0).event(read));
        let asked = lost.now();
        lost.event(Event::FoundByTime { partition: partition(), timestamp_ms: 5, offset: None, asked })
    });
    check(Anomaly::GoneTooSoon, |start, loss| {
        let keeps = Event::Keeps { topic: "t".into(), records: None, age: Some(Duration::from_secs(60)) };
        let lost = loss(start.topic(true, Removal::Retention).event(keeps).stored(id(1, 1), 0));
        let asked = lost.now();
        lost.event(Event::Starts { partition: partition(), offset: Offset::new(1), asked })
    });
    check(Anomaly::CommitWentBack, |start, loss| {
        let read = start.event(assigned(1)).stored(id(1, 1), 0).read_by(reader_of(1, 0), id(1, 1), 0);
        commit(loss(commit(read, 1, 1)), 1, 0)
    });
}

#[test]
fn a_fatal_error_is_excused_only_after_a_loss() {
    let fatal = |start: HistoryBuilder, loss: Step<'_>| {
        loss(start).event(Event::Fatal { client: "c".into(), topic: "t".into(), transactional: true, why: "?".into() })
    };
    assert_excused((Anomaly::FatalError, Excuse::TruncatedLog), &partition(), &[Later], fatal);
    let lost = coordinator(TRANSACTIONS_TOPIC, "p");
    assert_excused((Anomaly::FatalError, Excuse::BrokenTransaction), &lost, &[Later], fatal);
}

/// Producer `p` writes record `number` at `offset`, in a transaction of that number.
fn transact(history: HistoryBuilder, number: u64, offset: i64, reported: ReportedResult) -> HistoryBuilder {
    let transaction = TransactionId { writer: 1, number };
    let id = id(1, number);
    let began = history.event(Event::Began { transaction, producer: "p".into(), instance: 1 });
    let written = began.event(Event::sent_in(Some(transaction), id, &"t".into(), sum(id))).acked(id, offset);
    let asked = written.now();
    written.event(Event::Ended { transaction, reported, asked, why: "as asked".to_owned() })
}

#[test]
fn a_transaction_may_break_by_a_loss_in_its_partitions_or_in_its_coordinator() {
    let read_of_aborted = |start: HistoryBuilder, loss: Step<'_>| {
        loss(transact(start, 1, 0, ReportedResult::Aborted)).read_by(COMMITTED_READER, id(1, 1), 0)
    };
    let excused = (Anomaly::ReadOfAborted, Excuse::BrokenTransaction);
    assert_excused(excused, &partition(), ANYWHERE_ELSE, read_of_aborted);
    assert_excused(excused, &coordinator(TRANSACTIONS_TOPIC, "p"), ELSEWHERE_OR_LATER, read_of_aborted);
    let fenced = |start: HistoryBuilder, loss: Step<'_>| {
        transact(loss(start.event(Event::LetIn { producer: "p".into(), instance: 2 })), 1, 0, ReportedResult::Committed)
    };
    let excused = (Anomaly::CommitOfFenced, Excuse::BrokenTransaction);
    assert_excused(excused, &coordinator(TRANSACTIONS_TOPIC, "p"), ELSEWHERE_OR_LATER, fenced);
}

#[test]
fn a_publishers_request_may_be_lost_or_repeated_after_a_loss_in_its_coordinators() {
    let published = |start: HistoryBuilder| {
        let publisher = Event::Publisher { writer: 1, transactional_id: "p".into(), group: "g".into() };
        start.event(publisher).sent(id(1, 1)).acked(id(1, 1), 0)
    };
    let hidden = |start: HistoryBuilder, loss: Step<'_>| loss(published(start)).whole_by(COMMITTED_READER, 0, 2);
    let excused = (Anomaly::Lost, Excuse::BrokenTransaction);
    assert_excused(excused, &coordinator(TRANSACTIONS_TOPIC, "p"), ELSEWHERE_OR_LATER, hidden);
    let twice = |start: HistoryBuilder, loss: Step<'_>| loss(published(start).read(id(1, 1), 0)).read(id(1, 1), 1);
    let excused = (Anomaly::Duplicated, Excuse::LostGroupState);
    assert_excused(excused, &coordinator(OFFSETS_TOPIC, "g"), ANYWHERE_ELSE, twice);
}

#[test]
fn a_transaction_after_a_loss_is_judged_although_it_takes_the_offset_of_a_lost_record() {
    let lost = transact(start(), 1, 0, ReportedResult::Committed).read(id(1, 1), 0).event(destroyed(partition(), 0));
    let next = transact(lost, 2, 0, ReportedResult::Committed);
    let read = next.clone().read_by(COMMITTED_READER, id(1, 2), 0);
    assert_eq!(read.whole_by(COMMITTED_READER, 0, 2).anomalies(), []);
    assert_eq!(next.whole_by(COMMITTED_READER, 0, 2).anomalies(), [Anomaly::CommitLost]);
}

#[test]
fn a_pipeline_may_repeat_a_record_after_a_loss_in_a_partition_that_it_depends_on() {
    let output = PartitionName::new("out", 0);
    let copied_twice = |start: HistoryBuilder, loss: Step<'_>| {
        let copies = start.event(Event::Copies { group: "g".into(), from: "t".into(), to: "out".into() });
        let copied = copies.stored(id(1, 1), 0).read_at(COMMITTED_READER, output.clone(), id(1, 1), 0);
        loss(copied).read_at(COMMITTED_READER, output.clone(), id(1, 1), 2)
    };
    let excused = (Anomaly::CopiedTwice, Excuse::BrokenPipeline);
    assert_excused(excused, &partition(), ELSEWHERE_OR_LATER, copied_twice);
    assert_excused(excused, &coordinator(OFFSETS_TOPIC, "g"), ELSEWHERE_OR_LATER, copied_twice);
    assert_excused(excused, &output, &[Earlier, Later], copied_twice);
}

fn assigned(member: u32) -> Event {
    Event::Assigned { group: "g".into(), member, partition: partition() }
}

fn commit(history: HistoryBuilder, member: u32, offset: i64) -> HistoryBuilder {
    let began = history.now();
    let offset = Offset::new(offset);
    history.event(Event::Committed { group: "g".into(), member, partition: partition(), offset, began })
}

fn assigned_in(member: u32, generation: i32) -> Event {
    Event::AssignedIn { group: "g".into(), member, partition: partition(), generation }
}

/// A stock member commits offset 9.
fn commit_as_stock_member(history: HistoryBuilder, client: u32) -> HistoryBuilder {
    let commit = CommitId { client, number: 0 };
    let offsets = vec![(partition(), Offset::new(9))];
    let written = Some(history.now());
    let sent = history.event(Event::CommitSent { commit, group: "g".into(), as_member: true, offsets });
    sent.event(Event::CommitEnded { commit, result: ReportedResult::Committed, written })
}

#[test]
fn a_group_may_forget_only_what_its_own_coordinator_knew_before_a_loss() {
    let check = |anomaly, history: fn(HistoryBuilder, Step<'_>) -> HistoryBuilder| {
        assert_excused((anomaly, Excuse::LostGroupState), &coordinator(OFFSETS_TOPIC, "g"), ANYWHERE_ELSE, history);
    };
    check(Anomaly::TwoOwners, |start, loss| loss(start.event(assigned(1))).event(assigned(2)));
    check(Anomaly::TwoOwners, |start, loss| loss(start.event(assigned_in(1, 4))).event(assigned_in(2, 4)));
    check(Anomaly::CommitByNonOwner, |start, loss| commit(loss(start), 9, 0));
    check(Anomaly::CommitByFormerOwner, |start, loss| {
        let replaced = start.event(assigned(1)).event(Event::MemberGone { member: 1 }).event(assigned(2));
        commit(loss(replaced), 1, 0)
    });
    check(Anomaly::CommitByFormerOwner, |start, loss| {
        commit_as_stock_member(loss(start.event(assigned_in(1, 4)).event(assigned_in(2, 5))), 1)
    });
    check(Anomaly::CommitWentBack, |start, loss| commit(loss(commit(start.event(assigned(1)), 1, 5)), 1, 3));
    check(Anomaly::CommitForgotten, |start, loss| {
        let lost = loss(commit_as_stock_member(start, 1));
        let asked = lost.now();
        lost.event(Event::OffsetFetched { group: "g".into(), partition: partition(), offset: None, asked })
    });
    check(Anomaly::CommitForgotten, |start, loss| {
        let began = start.now();
        let offset = Offset::new(9);
        loss(start).event(Event::CommitConfirmed {
            group: "g".into(),
            partition: partition(),
            offset,
            stored: None,
            began,
        })
    });
}

#[test]
fn no_loss_of_records_or_transactions_excuses_two_owners() {
    for lost in [partition(), coordinator(TRANSACTIONS_TOPIC, "g")] {
        let history = start().event(assigned(1)).event(destroyed(lost, 0)).event(assigned(2));
        assert_eq!(history.anomalies(), [Anomaly::TwoOwners]);
    }
}

#[test]
fn a_queue_may_forget_only_what_its_own_coordinator_knew_before_a_loss() {
    let excused = (Anomaly::DeliveredAfterFinish, Excuse::LostGroupState);
    assert_excused(excused, &coordinator(OFFSETS_TOPIC, "q"), ANYWHERE_ELSE, redelivered);
    assert_excused((Anomaly::DeliveredAfterFinish, Excuse::LostRecord), &partition(), ANYWHERE_ELSE, redelivered);
}

/// The group `g` of reader 7 stops.
fn stop_group(history: HistoryBuilder, starts_at_latest: bool) -> HistoryBuilder {
    history.event(Event::GroupStops(Subscription {
        leaves_in_order: false,
        group: "g".into(),
        topic: "t".into(),
        readers: 7..8,
        starts_at_latest,
    }))
}

#[test]
fn a_group_may_skip_only_the_offsets_that_its_partition_had_before_a_loss() {
    let excused = (Anomaly::NeverRead, Excuse::TruncatedLog);
    assert_excused(excused, &partition(), &[Elsewhere, Earlier], |start, loss| {
        stop_group(loss(start.stored(id(1, 1), 0)), false)
    });
    let lost = start().sent(id(1, 1)).acked(id(1, 1), 1).read_by(7, id(1, 1), 1).event(destroyed(partition(), 0));
    let skips = |offset| stop_group(lost.clone().sent(id(2, 1)).acked(id(2, 1), offset), false).anomalies();
    assert_eq!([0, 1, 2].map(skips), [vec![], vec![], vec![Anomaly::NeverRead]]);
}

#[test]
fn a_loss_of_its_coordinator_lets_only_a_group_skip_records_that_starts_at_the_latest_offset() {
    let lost = coordinator(OFFSETS_TOPIC, "g");
    let assigned = |start: HistoryBuilder| start.event(Event::Sought { reader: 7, partition: partition(), to: None });
    let skips = |start: HistoryBuilder, loss: Step<'_>| stop_group(loss(assigned(start)).stored(id(1, 1), 0), true);
    assert_excused((Anomaly::NeverRead, Excuse::LostGroupState), &lost, &[Elsewhere], skips);
    assert_excused((Anomaly::NeverRead, Excuse::TruncatedLog), &partition(), &[Elsewhere], skips);
    assert_eq!(stop_group(assigned(start().stored(id(1, 1), 0)), true).anomalies(), [], "it was sent earlier");
    let unread = start().stored(id(1, 1), 0).event(destroyed(lost, 0));
    assert_eq!(stop_group(unread.clone(), false).anomalies(), [Anomaly::NeverRead]);
    assert_eq!(stop_group(unread.read_by(7, id(1, 1), 0), false).anomalies(), []);
}

#[test]
fn a_pipeline_may_leave_out_a_record_only_after_a_loss_that_the_record_depends_on() {
    let output = PartitionName::new("out", 0);
    let not_copied = |start: HistoryBuilder, loss: Step<'_>| {
        let copies = start.event(Event::Copies { group: "g".into(), from: "t".into(), to: "out".into() });
        let lost = loss(copies.stored(id(1, 1), 0));
        let began = lost.now();
        lost.whole_at(COMMITTED_READER, output.clone(), 0, 0, began)
    };
    let excused = (Anomaly::NotCopied, Excuse::BrokenPipeline);
    assert_excused(excused, &partition(), &[Elsewhere], not_copied);
    assert_excused(excused, &coordinator(OFFSETS_TOPIC, "g"), &[Elsewhere], not_copied);
    assert_excused(excused, &output, &[Earlier], not_copied);
}

#[test]
fn a_static_member_may_be_fenced_only_after_a_loss_of_its_coordinator() {
    let excused = (Anomaly::FatalError, Excuse::LostGroupState);
    assert_excused(excused, &coordinator(OFFSETS_TOPIC, "g"), ELSEWHERE_OR_LATER, |start, loss| {
        loss(start).event(Event::InstanceFenced { group: "g".into(), member: 1 })
    });
}

#[test]
fn what_a_wrong_clock_excuses_is_counted() {
    let fatal = Event::Fatal { client: "c".into(), topic: "t".into(), transactional: true, why: "?".into() };
    let report = start().two_clocks_were_wrong().event(fatal.clone()).report();
    let mut counted = Suppressed::default();
    counted.count(Excuse::WrongTime, 1);
    assert_eq!((report.violations, report.suppressed), (Vec::new(), counted));
    assert_eq!(start().event(fatal).two_clocks_were_wrong().anomalies(), [Anomaly::FatalError]);
}

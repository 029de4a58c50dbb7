use super::super::history_builder::{HistoryBuilder, id, partition, sum};
use super::*;

const READER: u32 = 5;

fn number(number: u64) -> TransactionId {
    TransactionId { writer: 1, number }
}

fn other() -> PartitionName {
    PartitionName::new("t", 1)
}

fn begin(made: HistoryBuilder, transaction: u64, instance: u32) -> HistoryBuilder {
    made.event(Event::Began { transaction: number(transaction), producer: "p".into(), instance })
}

fn send(made: HistoryBuilder, transaction: u64, record: u64) -> HistoryBuilder {
    let id = id(1, record);
    made.event(Event::sent_in(Some(number(transaction)), id, &"t".into(), sum(id)))
}

fn end(made: HistoryBuilder, transaction: u64, reported: ReportedResult) -> HistoryBuilder {
    let asked = made.0.last().map(|timed| timed.at).unwrap_or_default();
    made.event(Event::Ended { transaction: number(transaction), reported, asked, why: "so it was".to_owned() })
}

/// Transaction `n` has the records `2 * n - 1` and `2 * n`.
fn transaction(made: HistoryBuilder, n: u64, reported: ReportedResult) -> HistoryBuilder {
    end(send(send(begin(made, n, 1), n, 2 * n - 1), n, 2 * n), n, reported)
}

fn made() -> HistoryBuilder {
    let topic =
        Event::Topic { topic: "t".into(), synced: true, removal: crate::history::Removal::OnRequest, dense: false };
    HistoryBuilder::default().event(topic).event(Event::ReadsCommitted { reader: READER })
}

/// The reader of committed records is given `records`, the odd ones from partition 0 and the even ones from partition
/// 1. Then it has read both partitions whole.
fn given(made: HistoryBuilder, records: &[u64]) -> HistoryBuilder {
    let began = made.0.last().map(|timed| timed.at + Duration::from_secs(1)).unwrap_or_default();
    let mut made = made;
    for record in records {
        let partition = if record % 2 == 1 { partition() } else { other() };
        made = made.read_at(READER, partition, id(1, *record), i64::try_from(*record).unwrap());
    }
    made.whole_at(READER, partition(), 0, 100, began).whole_at(READER, other(), 0, 100, began)
}

#[test]
fn a_transaction_is_visible_wholly_or_not_at_all_as_its_producer_was_told() {
    let all = [
        (1, ReportedResult::Committed),
        (2, ReportedResult::Aborted),
        (3, ReportedResult::Unknown),
        (4, ReportedResult::Unknown),
    ];
    let made = all.into_iter().fold(made(), |made, (n, reported)| transaction(made, n, reported));
    assert_eq!(given(made.clone(), &[1, 2, 5, 6]).anomalies(), []);
    let report = given(made, &[1, 2, 5, 6]).report();
    assert_eq!(report.transactions, [1, 1, 2]);
}

#[test]
fn a_torn_transaction_is_found_whatever_its_producer_was_told() {
    for reported in [ReportedResult::Committed, ReportedResult::Unknown] {
        assert_eq!(given(transaction(made(), 1, reported), &[1]).anomalies(), [Anomaly::Torn]);
    }
}

#[test]
fn a_committed_transaction_of_which_nothing_is_there_is_found() {
    assert_eq!(given(transaction(made(), 1, ReportedResult::Committed), &[]).anomalies(), [Anomaly::CommitLost]);
    // A read proves a loss only if it began after the producer was told.
    let read_before = given(made(), &[]);
    assert_eq!(transaction(read_before, 1, ReportedResult::Committed).anomalies(), []);
}

#[test]
fn a_read_of_an_aborted_transaction_is_found_while_it_happens() {
    let read = |made: HistoryBuilder| made.read_at(READER, partition(), id(1, 1), 1);
    assert_eq!(read(transaction(made(), 1, ReportedResult::Aborted)).anomalies(), [Anomaly::ReadOfAborted]);
    // The read counts even if the producer was told later. Readers of everything may see aborted records.
    let early = end(read(send(begin(made(), 1, 1), 1, 1)), 1, ReportedResult::Aborted);
    assert_eq!(early.anomalies(), [Anomaly::ReadOfAborted]);
    let of_all = transaction(made(), 1, ReportedResult::Aborted).read_at(9, partition(), id(1, 1), 1);
    assert_eq!(of_all.anomalies(), []);
}

#[test]
fn transactions_of_one_producer_in_the_wrong_order_are_found() {
    let both = || transaction(transaction(made(), 1, ReportedResult::Committed), 2, ReportedResult::Committed);
    // Records 1 and 3 are in one partition, record 1 at offset `first` and record 3 at offset `second`.
    let read = |first: i64, second: i64| {
        let mut at = [(first, 1), (second, 3)];
        at.sort_unstable();
        at.iter().fold(both(), |made, (offset, record)| made.read_at(READER, partition(), id(1, *record), *offset))
    };
    assert_eq!(read(1, 2).anomalies(), []);
    assert!(read(2, 1).anomalies().contains(&Anomaly::Interleaved));
}

#[test]
fn a_commit_of_a_producer_that_was_fenced_before_it_asked_is_found() {
    let open = || send(begin(made(), 1, 1), 1, 1);
    let fence = |made: HistoryBuilder| made.event(Event::LetIn { producer: "p".into(), instance: 2 }).later(1);
    let asked_after = |reported| {
        let made = fence(open()).fault();
        end(made, 1, reported)
    };
    assert_eq!(asked_after(ReportedResult::Committed).anomalies(), [Anomaly::CommitOfFenced]);
    assert_eq!(asked_after(ReportedResult::Aborted).anomalies(), []);
    assert_eq!(asked_after(ReportedResult::Unknown).anomalies(), []);
    // The producer does not know the outcome, but the record is visible.
    assert_eq!(
        asked_after(ReportedResult::Unknown).read_at(READER, partition(), id(1, 1), 1).anomalies(),
        [Anomaly::CommitOfFenced]
    );
    // The producer asked before its successor was accepted, and got its response afterwards.
    let asked = Duration::ZERO;
    let ended = Event::Ended { transaction: number(1), reported: ReportedResult::Committed, asked, why: String::new() };
    assert_eq!(fence(open()).event(ended).anomalies(), []);
}

#[test]
fn a_commit_of_an_older_instance_after_one_of_a_newer_instance_is_found() {
    let first = end(send(begin(made(), 1, 1), 1, 1), 1, ReportedResult::Unknown);
    let second = end(send(begin(first, 2, 2), 2, 3), 2, ReportedResult::Committed);
    let good = second.clone().read_at(READER, partition(), id(1, 1), 1).read_at(READER, partition(), id(1, 3), 2);
    assert_eq!(good.anomalies(), []);
    let bad = second.read_at(READER, partition(), id(1, 3), 1).read_at(READER, partition(), id(1, 1), 2);
    assert!(bad.anomalies().contains(&Anomaly::Interleaved));
}

/// Records 1 and 2 went into a pipeline at offsets 0 and 1. `out`: the records that came out, with their offsets.
/// `group_at`: the group's committed offset.
fn pipeline(out: &[(u64, i64)], group_at: i64) -> HistoryBuilder {
    let to = "out".into();
    let out_partition = PartitionName::new("out", 0);
    let topic =
        Event::Topic { topic: "out".into(), synced: true, removal: crate::history::Removal::OnRequest, dense: false };
    let made = HistoryBuilder::default().event(topic).event(Event::Copies { group: "g".into(), from: "t".into(), to });
    let made = made.event(Event::ReadsCommitted { reader: READER }).stored(id(1, 1), 0).stored(id(1, 2), 1);
    let made =
        made.event(Event::GroupIsAt { group: "g".into(), partition: partition(), offset: Offset::new(group_at) });
    let began = made.0.last().map(|timed| timed.at + Duration::from_secs(1)).unwrap_or_default();
    let made = out
        .iter()
        .fold(made, |made, (record, offset)| made.read_at(READER, out_partition.clone(), id(1, *record), *offset));
    made.whole_at(READER, out_partition, 0, 100, began)
}

#[test]
fn an_input_that_a_pipeline_lost_or_copied_twice_is_found() {
    assert_eq!(pipeline(&[(1, 0), (2, 2)], 2).anomalies(), []);
    assert_eq!(pipeline(&[(1, 0), (2, 2), (2, 4)], 2).anomalies(), [Anomaly::CopiedTwice]);
    assert_eq!(pipeline(&[(1, 0)], 1).anomalies(), [Anomaly::NotCopied]);
    assert_eq!(pipeline(&[(1, 0), (2, 2), (7, 4)], 2).anomalies(), [Anomaly::NeverSent, Anomaly::CopiedFromNothing]);
}

#[test]
fn committed_offsets_that_disagree_with_the_output_of_a_pipeline_are_found() {
    assert_eq!(pipeline(&[(1, 0)], 2).anomalies(), [Anomaly::NotCopied, Anomaly::OffsetsWithoutRecords]);
    assert_eq!(pipeline(&[(1, 0), (2, 2)], 1).anomalies(), [Anomaly::RecordsWithoutOffsets]);
}

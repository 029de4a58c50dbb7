use std::collections::BTreeMap;
use std::ops::Range;

use highwater_client::{
    ConsumerRecord, ErrorCode, LeaderEpoch, Offset, OffsetToCommit, PartitionId, PartitionProgress, Position,
    TimestampMs, TopicId, TopicName, TopicPartition,
};
use highwater_proto::{topic_id_bytes, v1};

use super::session::{PartitionKey, SubscriberSession};

const TOPIC: TopicId = TopicId::from_u128(1);
const SUCCESSOR: TopicId = TopicId::from_u128(2);

fn partition_key(partition: u32) -> PartitionKey {
    (TopicName::new("t").unwrap(), PartitionId::new(partition))
}

fn at(offset: i64) -> Position {
    Position { offset: Offset::new(offset), leader_epoch: LeaderEpoch::FIRST }
}

fn records(partition: u32, offsets: Range<i64>) -> Vec<ConsumerRecord> {
    let (topic, partition) = partition_key(partition);
    let record = |offset| ConsumerRecord {
        topic: topic.clone(),
        topic_id: TOPIC,
        partition,
        offset: Offset::new(offset),
        leader_epoch: LeaderEpoch::FIRST,
        timestamp: TimestampMs::new(0),
        key: None,
        value: None,
        headers: Vec::new(),
    };
    offsets.map(record).collect()
}

fn progress(topic: TopicId, partition: PartitionId, passed: Range<i64>) -> PartitionProgress {
    let id = TopicPartition::new(topic, partition);
    let (before_poll, position) = (at(passed.start), at(passed.end));
    PartitionProgress { topic: partition_key(0).0, id, before_poll, position, last_commit: None }
}

/// Passes a poll to the session, in which the consumer has moved from the first to the last record of each partition.
fn deliver(session: &mut SubscriberSession, records: Vec<ConsumerRecord>) {
    let mut passed = BTreeMap::new();
    for record in &records {
        let offset = record.offset.get();
        passed.entry((record.topic_id, record.partition)).or_insert(offset..offset).end = offset + 1;
    }
    session.on_poll(records, passed.into_iter().map(|((topic, id), passed)| progress(topic, id, passed)).collect());
}

/// Passes a poll to the session, in which the consumer has only passed markers in partition 0.
fn skip_to(session: &mut SubscriberSession, offset: i64) {
    assert_eq!(session.on_poll(Vec::new(), vec![progress(TOPIC, PartitionId::new(0), offset..offset)]), None);
}

fn numbers(offsets: &[OffsetToCommit]) -> Vec<(u32, i64)> {
    offsets.iter().map(|offset| (offset.partition.get(), offset.position.offset.get())).collect()
}

/// Commits with success, while the topic's name belongs to its successor already.
fn carry_out(session: &mut SubscriberSession, request: &v1::SubscribeCommit) -> Result<Vec<OffsetToCommit>, v1::Error> {
    let commit = session.begin_commit(request, |_| Some(SUCCESSOR))?;
    session.on_committed(&commit.offsets);
    commit.shortfall.map_or(Ok(commit.offsets), Err)
}

fn up_to(up_to_delivery: u64) -> v1::SubscribeCommit {
    v1::SubscribeCommit { up_to_delivery, ..Default::default() }
}

fn commit(session: &mut SubscriberSession, delivery: u64) -> Vec<(u32, i64)> {
    numbers(&carry_out(session, &up_to(delivery)).unwrap())
}

fn by_offset(partition: u32, offset: i64) -> v1::SubscribeCommit {
    let offset = v1::SubscribeOffset {
        topic: "t".to_owned(),
        partition,
        offset,
        metadata: "m".to_owned(),
        ..Default::default()
    };
    v1::SubscribeCommit { offsets: vec![offset], ..Default::default() }
}

#[test]
fn credit_returns_with_commits_unless_the_client_manages_it() {
    let (mut automatic, mut stated) = (SubscriberSession::new(None, 0), SubscriberSession::new(Some(100), 0));
    for (session, after_commit) in [(&mut automatic, 90), (&mut stated, 60)] {
        assert!(!session.waits_for_client());
        deliver(session, records(0, 0..30));
        deliver(session, records(0, 30..40));
        assert_eq!((session.credit(), session.waits_for_client()), (60, true));
        commit(session, 1);
        assert_eq!(session.credit(), after_commit);
    }
    assert!(automatic.grant(1).is_err());
    stated.grant(u64::MAX).unwrap();
    assert_eq!(stated.credit(), u64::MAX);
    assert!(SubscriberSession::new(Some(0), 0).waits_for_client());
}

#[test]
fn a_commit_by_delivery_covers_all_that_went_out_up_to_it_and_nothing_after() {
    let mut session = SubscriberSession::default();
    for batch in [records(0, 0..2), records(1, 7..9), records(0, 2..5)] {
        deliver(&mut session, batch);
    }
    assert!(!session.has_due_offsets());
    assert_eq!(commit(&mut session, 2), [(0, 2), (1, 9)]);
    assert_eq!(commit(&mut session, 2), [], "it is committed");
    assert_eq!(commit(&mut session, 3), [(0, 5)]);
    assert!(carry_out(&mut session, &up_to(4)).is_err());
}

#[test]
fn a_commit_of_nothing_or_of_another_streams_delivery_is_rejected() {
    let mut session = SubscriberSession::new(None, 1 << 20);
    deliver(&mut session, records(0, 0..100));
    for delivery in [0, 1, 1 << 20, 2 << 20] {
        assert!(carry_out(&mut session, &up_to(delivery)).is_err(), "{delivery}");
    }
    carry_out(&mut session, &by_offset(0, 99)).unwrap();
    assert_eq!(session.credit(), 99);
    assert_eq!(commit(&mut session, (1 << 20) + 1), [(0, 100)]);
}

#[test]
fn a_commit_passes_the_markers_behind_its_records() {
    for requests in [[up_to(1), up_to(2)], [by_offset(0, 10), by_offset(0, 20)]] {
        let mut session = SubscriberSession::default();
        deliver(&mut session, records(0, 0..10));
        deliver(&mut session, records(0, 11..20));
        skip_to(&mut session, 21);
        assert!(!session.has_due_offsets());
        let committed = requests.map(|request| numbers(&carry_out(&mut session, &request).unwrap()));
        assert_eq!(committed, [[(0, 11)], [(0, 21)]]);
        skip_to(&mut session, 25);
        assert_eq!(numbers(&session.take_due()), [(0, 25)]);
    }
}

#[test]
fn a_failed_commit_stays_due() {
    let mut session = SubscriberSession::default();
    deliver(&mut session, records(0, 0..2));
    deliver(&mut session, records(1, 0..1));
    session.begin_commit(&up_to(1), |_| None).unwrap();
    assert_eq!(numbers(&session.take_due()), [(0, 2)]);
    assert_eq!(commit(&mut session, 2), [(0, 2), (1, 1)]);
    assert!(!session.has_due_offsets());
}

#[test]
fn an_offset_that_the_client_names_stays_until_its_next_commit() {
    let mut session = SubscriberSession::default();
    // The poll that has assigned the partition has not returned yet.
    session.begin_commit(&by_offset(0, 7), |_| Some(TOPIC)).unwrap();
    let begun = PartitionProgress { last_commit: Some(Offset::new(7)), ..progress(TOPIC, PartitionId::new(0), 0..0) };
    session.on_poll(Vec::new(), vec![begun]);
    assert!(!session.has_due_offsets());
    deliver(&mut session, records(0, 0..4));
    let offsets = carry_out(&mut session, &by_offset(0, 2)).unwrap();
    assert_eq!((offsets[0].position.offset, offsets[0].metadata.as_str()), (Offset::new(2), "m"));
    assert!(!session.has_due_offsets() && session.has_uncommitted(&[partition_key(0)]));
    assert_eq!(commit(&mut session, 1), [(0, 4)]);
    assert!(carry_out(&mut session, &by_offset(0, -1)).is_err());
}

#[test]
fn a_revocation_ends_with_a_commit_or_a_release() {
    for is_committed in [true, false] {
        let mut session = SubscriberSession::default();
        deliver(&mut session, records(0, 0..3));
        deliver(&mut session, records(1, 0..1));
        let change = session.next_change();
        assert!(!session.is_released(change, &[partition_key(0)]) && session.release(7).is_err());
        if is_committed {
            commit(&mut session, 1);
        } else {
            session.release(change).unwrap();
        }
        assert!(session.is_released(change, &[partition_key(0)]));
    }
}

#[test]
fn a_commit_of_records_whose_partition_is_gone_commits_the_rest_and_fails() {
    let mut session = SubscriberSession::default();
    deliver(&mut session, records(0, 0..1));
    deliver(&mut session, [records(0, 1..2), records(1, 0..1)].concat());
    deliver(&mut session, records(0, 2..3));
    session.remove(&[partition_key(1)]);
    assert_eq!(commit(&mut session, 1), [(0, 1)]);
    let partial = session.begin_commit(&up_to(2), |_| None).unwrap();
    assert_eq!(numbers(&partial.offsets), [(0, 2)]);
    assert_eq!(partial.shortfall.unwrap().error_code(), ErrorCode::UnknownMemberId);
    assert_eq!(commit(&mut session, 3), [(0, 3)]);
}

#[test]
fn a_client_that_never_commits_takes_a_bounded_amount_of_memory() {
    let mut session = SubscriberSession::new(Some(u64::MAX), 0);
    for offset in 0..10_100 {
        deliver(&mut session, records(0, offset..offset + 1));
    }
    assert!(!session.has_due_offsets());
    assert!(carry_out(&mut session, &up_to(50)).is_err_and(|error| error.message.contains("is older than")));
    assert_eq!(commit(&mut session, 200), [(0, 200)]);
    assert_eq!(commit(&mut session, 10_100), [(0, 10_100)]);
}

#[test]
fn a_named_offset_gets_the_leader_epoch_of_the_record_before_it() {
    let mut session = SubscriberSession::default();
    let in_epoch = |epoch| move |record| ConsumerRecord { leader_epoch: LeaderEpoch::new(epoch), ..record };
    let old = records(0, 0..4).into_iter().map(in_epoch(3));
    deliver(&mut session, old.chain(records(0, 6..9).into_iter().map(in_epoch(7))).collect());
    let epoch = |offset| carry_out(&mut session, &by_offset(0, offset)).unwrap()[0].position.leader_epoch.get();
    assert_eq!([0, 1, 4, 6, 7, 10].map(epoch), [-1, 3, 3, -1, 7, -1]);
}

#[test]
fn a_named_offset_goes_to_a_recreated_topic_only_if_it_was_read_there() {
    let topic_of = |session: &mut SubscriberSession, offset, stated: Option<TopicId>| {
        let mut request = by_offset(0, offset);
        request.offsets[0].topic_id = stated.map(topic_id_bytes).unwrap_or_default();
        carry_out(session, &request).map(|offsets| offsets[0].topic_id).map_err(|error| error.error_code())
    };
    let session = &mut SubscriberSession::default();
    deliver(session, records(0, 0..10));
    let change = session.next_change();
    session.remove(&[partition_key(0)]);
    assert_eq!(topic_of(session, 10, None), Ok(TOPIC));
    let in_successor = |record| ConsumerRecord { topic_id: SUCCESSOR, ..record };
    deliver(session, records(0, 0..20).into_iter().map(in_successor).collect());
    assert_eq!(topic_of(session, 10, None), Err(ErrorCode::UnknownTopic));
    assert_eq!(topic_of(session, 10, Some(TOPIC)), Err(ErrorCode::UnknownTopic));
    assert_eq!(topic_of(session, 10, Some(SUCCESSOR)), Ok(SUCCESSOR));
    assert_eq!(topic_of(session, 11, None), Ok(SUCCESSOR));
    session.release(change).unwrap();
    assert_eq!(topic_of(session, 10, None), Ok(SUCCESSOR));
}

#[test]
fn only_a_client_that_commits_promptly_gets_several_deliveries_ahead() {
    let mut session = SubscriberSession::new(None, 0);
    deliver(&mut session, records(0, 0..100));
    assert_eq!(session.credit(), 0);
    (0..1000).for_each(|_| session.note_pace(true));
    let mut delivered = 100;
    while let credit @ 1.. = session.credit() {
        assert_eq!(credit, 100);
        deliver(&mut session, records(0, delivered..delivered + 100));
        delivered += 100;
    }
    assert_eq!(delivered, 2000);
    commit(&mut session, 5);
    session.note_pace(false);
    assert_eq!(session.credit(), 0);
}

#[test]
fn a_transaction_is_rejected_if_another_member_may_have_had_its_records() {
    let check = |session: &SubscriberSession, request| session.check_transaction(&request).map_err(|e| e.error_code());
    let mut session = SubscriberSession::new(None, 0);
    deliver(&mut session, records(0, 0..10));
    assert_eq!((check(&session, by_offset(0, 10)), check(&session, up_to(1))), (Ok(()), Ok(())));
    assert_eq!(check(&session, by_offset(1, 0)), Err(ErrorCode::InvalidRequest));
    // The revocation times out. Another member processes the offsets 0 to 4, and the partition comes back.
    let revocation = session.next_change();
    session.remove(&[partition_key(0)]);
    assert_eq!(check(&session, by_offset(0, 10)), Err(ErrorCode::Unavailable));
    deliver(&mut session, records(0, 5..20));
    for request in [by_offset(0, 10), up_to(1), up_to(2)] {
        assert_eq!(check(&session, request), Err(ErrorCode::Unavailable));
    }
    session.release(revocation).unwrap();
    assert_eq!(check(&session, by_offset(0, 10)), Ok(()));
}

#[test]
fn a_transaction_can_not_repeat_a_delivery_or_move_back() {
    let mut session = SubscriberSession::new(None, 0);
    deliver(&mut session, records(0, 0..10));
    deliver(&mut session, records(0, 10..20));
    commit(&mut session, 1);
    for (request, is_valid) in [(up_to(1), false), (by_offset(0, 9), false), (up_to(2), true), (by_offset(0, 11), true)]
    {
        assert_eq!(session.check_transaction(&request).is_ok(), is_valid, "{request:?}");
    }
}

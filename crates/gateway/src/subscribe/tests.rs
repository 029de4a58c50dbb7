use bytes::Bytes;
use highwater_client::{
    ConsumerRecord, ErrorCode, LeaderEpoch, Offset, OffsetToCommit, PartitionId, TimestampMs, TopicId, TopicName,
};
use highwater_proto::{topic_id_bytes, v1};

use super::session::{PartitionKey, SubscriberSession};

const TOPIC: TopicId = TopicId::from_u128(1);
const SUCCESSOR: TopicId = TopicId::from_u128(2);

fn partition_key(partition: u32) -> PartitionKey {
    (TopicName::new("t").unwrap(), PartitionId::new(partition))
}

fn records(partition: u32, offsets: std::ops::Range<i64>) -> Vec<ConsumerRecord> {
    let (topic, partition) = partition_key(partition);
    let record = |offset| ConsumerRecord {
        topic: topic.clone(),
        topic_id: TOPIC,
        partition,
        offset: Offset::new(offset),
        leader_epoch: LeaderEpoch::FIRST,
        timestamp: TimestampMs::new(0),
        key: None,
        value: Some(Bytes::from_static(b"0123456789")),
        headers: Vec::new(),
    };
    offsets.map(record).collect()
}

fn deliver(session: &mut SubscriberSession) -> Option<(u64, Vec<(u32, i64)>)> {
    let delivery = session.deliver(1 << 20)?;
    Some((delivery.delivery_id, delivery.records.iter().map(|record| (record.partition, record.offset)).collect()))
}

/// Commits with success, while the topic's name belongs to its successor already.
fn carry_out(session: &mut SubscriberSession, request: &v1::SubscribeCommit) -> Result<Vec<OffsetToCommit>, v1::Error> {
    session.offsets_for(request, |_| Some(SUCCESSOR)).inspect(|offsets| session.on_committed(request, offsets))
}

fn commit(session: &mut SubscriberSession, up_to_delivery: u64) -> Vec<(u32, i64)> {
    let request = v1::SubscribeCommit { up_to_delivery, ..Default::default() };
    let offsets = carry_out(session, &request).unwrap();
    offsets.iter().map(|offset| (offset.partition.get(), offset.position.offset.get())).collect()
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
fn no_record_goes_out_without_credit() {
    let mut session = SubscriberSession::default();
    session.add_records(records(0, 0..5));
    assert_eq!(deliver(&mut session), None);
    session.grant(2);
    assert_eq!(deliver(&mut session), Some((1, vec![(0, 0), (0, 1)])));
    assert_eq!(deliver(&mut session), None);
    assert!(session.is_waiting());
    session.grant(u64::MAX);
    session.grant(u64::MAX);
    assert_eq!(deliver(&mut session), Some((2, vec![(0, 2), (0, 3), (0, 4)])));
    assert!(!session.is_waiting());
}

#[test]
fn a_delivery_is_bounded_in_bytes_but_holds_one_record_at_least() {
    let mut session = SubscriberSession::default();
    session.grant(10);
    session.add_records(records(0, 0..3));
    assert_eq!(session.deliver(1).unwrap().records.len(), 1);
    assert_eq!(session.deliver(1 << 20).unwrap().records.len(), 2);
}

#[test]
fn a_commit_by_delivery_covers_all_that_went_out_up_to_it_and_nothing_after() {
    let mut session = SubscriberSession::default();
    session.grant(100);
    for batch in [records(0, 0..2), records(1, 7..9), records(0, 2..5)] {
        session.add_records(batch);
        deliver(&mut session);
    }
    assert_eq!(commit(&mut session, 2), [(0, 2), (1, 9)]);
    assert_eq!(commit(&mut session, 2), [], "it is committed");
    assert_eq!(commit(&mut session, 3), [(0, 5)]);
    let beyond = v1::SubscribeCommit { up_to_delivery: 4, ..Default::default() };
    assert!(carry_out(&mut session, &beyond).is_err());
}

#[test]
fn a_commit_that_failed_is_taken_along_by_the_next_one() {
    let mut session = SubscriberSession::default();
    session.grant(100);
    session.add_records(records(0, 0..2));
    deliver(&mut session);
    session.add_records(records(1, 0..1));
    deliver(&mut session);
    session.offsets_for(&v1::SubscribeCommit { up_to_delivery: 1, ..Default::default() }, |_| None).unwrap();
    assert_eq!(commit(&mut session, 2), [(0, 2), (1, 1)]);
}

#[test]
fn offsets_that_the_client_names_are_committed_as_given() {
    let mut session = SubscriberSession::default();
    session.grant(100);
    session.add_records(records(0, 0..4));
    deliver(&mut session);
    let offsets = carry_out(&mut session, &by_offset(0, 4)).unwrap();
    assert_eq!((offsets[0].position.offset, offsets[0].metadata.as_str()), (Offset::new(4), "m"));
    assert_eq!(session.begin_revocation(&[partition_key(0)]), (1, false), "nothing is left to be committed");
    assert!(session.is_released());
    assert!(carry_out(&mut session, &by_offset(0, -1)).is_err());
}

#[test]
fn after_a_revocation_began_nothing_more_goes_out_and_commits_go_on_until_its_release() {
    let mut session = SubscriberSession::default();
    session.grant(1);
    session.add_records(records(0, 0..3));
    deliver(&mut session);
    session.add_records(records(1, 0..1));
    assert_eq!(session.begin_revocation(&[partition_key(0)]), (1, true));
    session.grant(10);
    assert_eq!(deliver(&mut session), Some((2, vec![(1, 0)])));
    assert!(!session.is_released());
    assert_eq!(commit(&mut session, 1), [(0, 1)]);
    assert!(session.release(7).is_err());
    session.release(1).unwrap();
    assert!(session.is_released());
    session.remove(&[partition_key(0)]);
    assert_eq!(commit(&mut session, 2), [(1, 1)]);
}

#[test]
fn offsets_of_lost_partitions_are_not_committed() {
    let mut session = SubscriberSession::default();
    session.grant(10);
    session.add_records(records(0, 0..1));
    session.add_records(records(1, 0..1));
    deliver(&mut session);
    session.add_records(records(1, 1..2));
    session.remove(&[partition_key(1)]);
    assert!(!session.is_waiting());
    assert_eq!(commit(&mut session, 1), [(0, 1)]);
}

#[test]
fn a_client_that_never_commits_takes_a_bounded_amount_of_memory() {
    let mut session = SubscriberSession::default();
    session.grant(u64::MAX);
    for offset in 0..10_100 {
        session.add_records(records(0, offset..offset + 1));
        deliver(&mut session);
    }
    let old = v1::SubscribeCommit { up_to_delivery: 50, ..Default::default() };
    assert!(carry_out(&mut session, &old).is_err_and(|error| error.message.contains("too long ago")));
    assert_eq!(commit(&mut session, 200), [(0, 200)]);
    assert_eq!(commit(&mut session, 10_100), [(0, 10_100)]);
}

#[test]
fn a_named_offset_gets_the_leader_epoch_of_the_record_before_it() {
    let mut session = SubscriberSession::default();
    session.grant(100);
    for (epoch, offsets) in [(3, 0..4), (7, 6..9)] {
        let in_epoch = |record| ConsumerRecord { leader_epoch: LeaderEpoch::new(epoch), ..record };
        session.add_records(records(0, offsets).into_iter().map(in_epoch).collect());
    }
    deliver(&mut session);
    let epoch = |offset| carry_out(&mut session, &by_offset(0, offset)).unwrap()[0].position.leader_epoch.get();
    assert_eq!([0, 1, 4, 6, 7, 9, 10].map(epoch), [-1, 3, 3, -1, 7, 7, -1]);
}

#[test]
fn a_named_offset_goes_to_a_recreated_topic_only_if_it_was_read_there() {
    let topic_of = |session: &SubscriberSession, offset, stated: Option<TopicId>| {
        let mut request = by_offset(0, offset);
        request.offsets[0].topic_id = stated.map(topic_id_bytes).unwrap_or_default();
        let offsets = session.offsets_for(&request, |_| Some(SUCCESSOR));
        offsets.map(|offsets| offsets[0].topic_id).map_err(|error| error.error_code())
    };
    let mut session = SubscriberSession::default();
    session.grant(100);
    session.add_records(records(0, 0..10));
    deliver(&mut session);
    let (change, _) = session.begin_revocation(&[partition_key(0)]);
    session.remove(&[partition_key(0)]);
    assert_eq!(topic_of(&session, 10, None), Ok(TOPIC));
    let in_successor = |record| ConsumerRecord { topic_id: SUCCESSOR, ..record };
    session.add_records(records(0, 0..20).into_iter().map(in_successor).collect());
    deliver(&mut session);
    assert_eq!(topic_of(&session, 10, None), Err(ErrorCode::UnknownTopic));
    assert_eq!(topic_of(&session, 10, Some(TOPIC)), Err(ErrorCode::UnknownTopic));
    assert_eq!(topic_of(&session, 10, Some(SUCCESSOR)), Ok(SUCCESSOR));
    assert_eq!(topic_of(&session, 11, None), Ok(SUCCESSOR));
    session.release(change).unwrap();
    assert_eq!(topic_of(&session, 10, None), Ok(SUCCESSOR));
}

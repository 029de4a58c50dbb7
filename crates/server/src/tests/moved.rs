//! Partitions that move away from the broker, and come back.

use highwater_metadata::{
    Availability, ClusterImage, LeaderConfirmation, LogSearch, LostStorage, PartitionLogEnd, PartitionState, Record,
    ReplicaLogEnd, TopicState, UncleanReport,
};
use highwater_proto::v1::Acks;
use highwater_replica::partition::PartitionError;
use highwater_replication_core::{FetchPosition, LeaderResponse};
use highwater_types::{
    BrokerEpoch, LeaderEpoch, MetadataVersion, Offset, ProducerId, TimestampMs, TopicId, TopicPartition,
};

use super::harness::*;

/// Starts a broker that leads a partition with one record.
async fn start() -> (TestBroker, TopicPartition) {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["a"])).await.error, None);
    (test, tp)
}

fn has_directory(test: &TestBroker, tp: TopicPartition) -> bool {
    test.partitions.data_dirs().any(|dir| dir.has_partition(tp))
}

/// Ends a move of the partition to broker 2.
fn move_away(state: &mut PartitionState) {
    state.replicas = vec![broker(2)];
    state.isr = vec![broker(2)];
    state.leadership = Some(broker(2)).into();
}

/// Moves the partition away and begins to move it back, in one step.
pub(super) fn begin_return(state: &mut PartitionState) {
    move_away(state);
    state.replicas = vec![broker(ME), broker(2)];
    state.adding = vec![broker(ME)];
    state.removing = vec![broker(2)];
    let leader_epoch = state.leader_epoch.next();
    state.update_condition(broker(ME), |condition| condition.new_since = Some(leader_epoch));
}

/// Waits until the partition's log is open again.
async fn wait_until_reopened(test: &TestBroker, tp: TopicPartition) {
    soon(async {
        while test.partitions.unopened().contains(&tp) {
            test.partitions.reopen().await;
            tokio::task::yield_now().await;
        }
    })
    .await;
}

/// Returns the image with another state of the partition, as the controller would decide it.
fn with_change(mut image: ClusterImage, tp: TopicPartition, change: impl FnOnce(&mut PartitionState)) -> ClusterImage {
    let mut state = image.partition(tp).unwrap().clone();
    change(&mut state);
    state.partition_epoch = state.partition_epoch.next();
    state.leader_epoch = state.leader_epoch.next();
    image.replay(&Record::PartitionChanged { partition: tp, state }).unwrap();
    image
}

/// Plays the new leader: its replicas have the one record intact, and have fsynced their logs up to `durable`.
pub(super) fn confirm_move(test: &TestBroker, tp: TopicPartition, durable: i64) {
    confirm_offsets(test, tp, durable);
    test.pass_read_back(tp);
    confirm_offsets(test, tp, durable);
}

fn confirm_offsets(test: &TestBroker, tp: TopicPartition, durable: i64) {
    let leader_epoch = test.image.partition(tp).unwrap().leader_epoch;
    let leader = LeaderConfirmation { leader_epoch, high_watermark: Offset::new(1), durable: Offset::new(durable) };
    test.partitions.confirm_copies(tp, leader);
}

/// The leader that the metadata names may have died with its disk, or have the records only in its page cache.
#[tokio::test]
async fn a_log_that_has_moved_away_stays_until_the_new_replicas_have_fsynced_its_records() {
    let (mut test, tp) = start().await;
    test.change(tp, move_away).await;
    confirm_move(&test, tp, 0);
    assert_eq!(test.partitions.awaited_confirmations(&test.image), [tp].into());
    let dir = std::sync::Arc::clone(test.partitions.data_dirs().next().unwrap());
    assert_eq!(test.partitions.count_logs(&dir), 1);
    test.change(tp, lose_leader).await;
    confirm_move(&test, tp, 1);
    assert_eq!(test.partitions.possible_last_copies(), [tp]);
    assert_eq!(logs_after_shutdown(test).await, 1);
}

#[tokio::test]
async fn the_last_intact_copy_stays_while_the_leader_is_corrupt() {
    for change in [move_away, begin_return] {
        let (mut test, tp) = start().await;
        test.change(tp, |state| {
            change(state);
            state.update_condition(broker(2), |condition| condition.availability = Availability::Unusable);
        })
        .await;
        wait_until_reopened(&test, tp).await;
        confirm_move(&test, tp, 1);
        assert_eq!(test.partitions.possible_last_copies(), [tp]);
        let new_logs = test.partitions.all().len();
        assert_eq!(logs_after_shutdown(test).await, new_logs + 1);
    }
}

/// A leader that was unusable may have discarded records, and its followers have copied the gap.
#[tokio::test]
async fn offsets_alone_confirm_only_two_in_sync_replicas_whose_leader_was_never_unusable() {
    let cases = [(2, Availability::Online, 0), (1, Availability::Online, 1), (2, Availability::Unusable, 1)];
    for change in [move_away, begin_return] {
        for (in_sync, availability, retired_logs) in cases {
            let (mut test, tp) = start().await;
            test.change(tp, change).await;
            wait_until_reopened(&test, tp).await;
            test.change(tp, |state| {
                state.update_condition(broker(2), |condition| condition.availability = availability)
            })
            .await;
            test.change(tp, |state| {
                state.update_condition(broker(2), |condition| condition.availability = Availability::Online);
                state.replicas.push(broker(3));
                state.isr = [broker(2), broker(3)][..in_sync].to_vec();
            })
            .await;
            confirm_offsets(&test, tp, 1);
            let new_logs = test.partitions.all().len();
            assert_eq!(logs_after_shutdown(test).await, new_logs + retired_logs, "{in_sync} {availability:?}");
        }
    }
}

#[tokio::test]
async fn a_broker_deletes_its_copy_once_the_partition_has_moved_away() {
    let (mut test, tp) = start().await;
    test.change(tp, move_away).await;
    let error = test.partitions.find(tp).err().unwrap();
    assert!(matches!(error, PartitionError::NotLeader { leader: Some(leader), .. } if leader == broker(2)), "{error}");
    confirm_move(&test, tp, 1);
    eventually(|| !has_directory(&test, tp)).await;
}

#[tokio::test]
async fn a_broker_that_was_away_when_its_partition_moved_deletes_the_copy_when_it_starts() {
    let (test, tp) = start().await;
    let image = with_change(test.image.clone(), tp, move_away);
    let test = TestBroker::start_with_image(test.kill().await, image, |_| {}).await;
    confirm_move(&test, tp, 1);
    eventually(|| !has_directory(&test, tp)).await;
}

#[tokio::test]
async fn a_broker_that_was_away_while_the_leader_was_unusable_does_not_delete_its_copy_unread() {
    for (unusable_in, logs) in [(0, 0), (1, 1), (2, 1)] {
        let (mut test, tp) = start().await;
        test.change(tp, |state| state.leader_epoch = LeaderEpoch::new(1)).await;
        assert_eq!(test.produce_to(tp, Acks::All, batch(&["b"])).await.error, None);
        let image = with_change(test.image.clone(), tp, |state| {
            move_away(state);
            state.replicas.push(broker(3));
            state.isr.push(broker(3));
            state.unusable_leader_epoch = Some(LeaderEpoch::new(unusable_in));
        });
        let test = TestBroker::start_with_image(test.kill().await, image, |_| {}).await;
        confirm_offsets(&test, tp, 2);
        assert_eq!(logs_after_shutdown(test).await, logs, "unusable in epoch {unusable_in}");
    }
}

/// The restored metadata may be from before the partition moved to this broker. Then nobody else has the records.
#[tokio::test]
async fn after_a_restore_of_the_metadata_a_starting_broker_deletes_no_copy() {
    let (test, tp) = start().await;
    let before = test.image.clone();
    let mut restored = with_change(before.clone(), tp, move_away);
    let restore = Record::MetadataRestored {
        at: MetadataVersion::new(1),
        restorations: 1,
        next_broker_epoch: BrokerEpoch::new(100),
        next_producer_id: ProducerId::new(0),
    };
    restored.replay(&restore).unwrap();
    let test = TestBroker::start_with_image(test.kill().await, restored, |_| {}).await;
    assert!(test.partitions.find(tp).is_err());
    let test = TestBroker::start_with_image(test.shut_down(11).await, before, |_| {}).await;
    assert_eq!(test.read(tp, 0).await, [(0, "a".to_owned())]);
}

/// Other replicas may have removed records and their tombstones while this broker was not a replica.
#[tokio::test]
async fn a_partition_that_comes_back_begins_with_an_empty_log() {
    let (mut test, tp) = start().await;
    test.change(tp, begin_return).await;
    wait_until_reopened(&test, tp).await;
    assert_eq!(test.log_end(tp), 0);
    // Further metadata about the same move leaves the new log alone.
    let log = test.partition(tp);
    test.change(tp, |state| state.isr = vec![broker(2)]).await;
    assert!(std::sync::Arc::ptr_eq(&log, &test.partition(tp)) && has_directory(&test, tp));
}

#[tokio::test]
async fn a_broker_that_starts_after_its_partition_has_come_back_begins_with_an_empty_log() {
    let (test, tp) = start().await;
    let image = with_change(test.image.clone(), tp, begin_return);
    let test = TestBroker::start_with_image(test.kill().await, image, |_| {}).await;
    wait_until_reopened(&test, tp).await;
    assert_eq!(test.log_end(tp), 0);
}

/// A broker that is killed while it catches up goes on with what it has fetched.
#[tokio::test]
async fn a_log_with_records_from_after_the_return_of_the_partition_stays() {
    let (test, tp) = start().await;
    let image = with_change(test.image.clone(), tp, |state| {
        begin_return(state);
        let added_in = state.leader_epoch;
        state.update_condition(broker(ME), |condition| condition.new_since = Some(added_in));
    });
    let test = TestBroker::start_with_image(test.kill().await, image, |_| {}).await;
    assert_eq!(test.log_end(tp), 1);
}

/// Without the marker of a clean shutdown, all replicas of the broker would have to catch up before they can lead.
#[tokio::test]
async fn a_shutdown_is_clean_although_a_partition_that_has_come_back_has_no_log_yet() {
    let (mut test, tp) = start().await;
    test.change(tp, begin_return).await;
    assert!(test.partitions.unopened().contains(&tp));
    let image = test.image.clone();
    let test = TestBroker::start_with_image(test.shut_down(11).await, image, |_| {}).await;
    assert_eq!(test.last_run.clean_shutdown, Some(BrokerEpoch::new(11)));
}

#[tokio::test]
async fn a_topic_can_be_deleted_while_the_earlier_copy_of_a_partition_is_being_deleted() {
    let (mut test, tp) = start().await;
    test.change(tp, begin_return).await;
    test.replay(Record::TopicDeleted { topic: tp.topic, at: TimestampMs::NONE });
    test.apply().await;
    eventually(|| !has_directory(&test, tp)).await;
    assert!(test.partitions.data_dirs().all(|dir| dir.status().offline_reason().is_none()));
    assert!(test.partitions.all().is_empty());
}

/// Plays the leader: sends the replica's empty log one record of the first leader epoch.
fn send_first_record(test: &TestBroker, tp: TopicPartition) {
    let partition = test.partition(tp);
    let (_, fetch) = partition.follower_fetch(BrokerEpoch::new(11)).unwrap();
    let mut bytes = batch(&["a"]).to_vec();
    // The base offset is 0 already. The leader epoch is outside the CRC.
    bytes[12..16].copy_from_slice(&LeaderEpoch::FIRST.get().to_be_bytes());
    let response = LeaderResponse {
        position: FetchPosition::from(&fetch),
        high_watermark: Offset::new(100),
        log_start_offset: Offset::ZERO,
        diverging: None,
        records: Some((Offset::ZERO, Offset::new(1))),
    };
    assert!(
        partition.on_leader_response(&response, &highwater_record::split(bytes.into()).unwrap(), &[]).unwrap().appended
    );
}

#[tokio::test]
async fn a_new_replica_that_restarts_keeps_the_records_of_earlier_leader_epochs_that_it_has_copied() {
    let (mut test, tp) = start().await;
    test.change(tp, begin_return).await;
    wait_until_reopened(&test, tp).await;
    send_first_record(&test, tp);
    let image = test.image.clone();
    let test = TestBroker::start_with_image(test.shut_down(11).await, image, |_| {}).await;
    assert_eq!(test.log_end(tp), 1);
}

#[tokio::test]
async fn a_kept_log_is_deleted_once_its_partition_has_come_back_and_the_leader_has_responded() {
    let (mut test, tp) = start().await;
    test.change(tp, move_away).await;
    test.change(tp, begin_return).await;
    wait_until_reopened(&test, tp).await;
    confirm_move(&test, tp, 1);
    assert_eq!(logs_after_shutdown(test).await, 1);
}

#[tokio::test]
async fn a_new_replica_syncs_what_it_copies_whatever_the_durability() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[("durability", "replicated")]).await, 0);
    test.change(tp, begin_return).await;
    wait_until_reopened(&test, tp).await;
    send_first_record(&test, tp);
    eventually(|| test.partition(tp).positions().unwrap().0.durable == Offset::new(1)).await;
}

fn lose_leader(state: &mut PartitionState) {
    state.leadership = None.into();
    state.isr.clear();
}

/// Starts a broker whose partition was moved away while it was down, and has no leader now.
async fn start_with_last_copy() -> (TestBroker, TopicPartition) {
    let (test, tp) = start().await;
    let image = with_change(with_change(test.image.clone(), tp, move_away), tp, lose_leader);
    (TestBroker::start_with_image(test.kill().await, image, |_| {}).await, tp)
}

/// Shuts the broker down, which waits for all deletions. Returns the number of logs on its disk, also renamed ones.
async fn logs_after_shutdown(test: TestBroker) -> usize {
    test.shut_down(11).await.files().iter().filter(|path| path.ends_with("topic-id")).count()
}

#[tokio::test]
async fn a_copy_stays_until_its_partition_has_a_leader() {
    let (test, _) = start_with_last_copy().await;
    assert_eq!(logs_after_shutdown(test).await, 1);
    let (mut test, tp) = start_with_last_copy().await;
    test.change(tp, move_away).await;
    confirm_move(&test, tp, 1);
    assert_eq!(logs_after_shutdown(test).await, 0);
}

#[tokio::test]
async fn a_copy_stays_if_an_unclean_election_chose_a_shorter_log() {
    let (mut test, tp) = start_with_last_copy().await;
    test.change(tp, |state| {
        move_away(state);
        let chosen = ReplicaLogEnd {
            broker: broker(2),
            last_epoch: LeaderEpoch::NONE,
            log_start_offset: Offset::ZERO,
            high_watermark: Offset::ZERO,
            log_end_offset: Offset::ZERO,
        };
        let leader_epoch = state.leader_epoch.next();
        state.unclean =
            Some(UncleanReport { leader_epoch, chosen, others: Vec::new(), not_heard: Vec::new(), timed_out: false });
    })
    .await;
    test.change(tp, begin_return).await;
    wait_until_reopened(&test, tp).await;
    assert_eq!(test.log_end(tp), 0);
    assert_eq!(logs_after_shutdown(test).await, 2, "the old log was renamed");
}

/// This is how an operator saves the records: by a move to this broker, and an unclean election.
#[tokio::test]
async fn the_last_copy_is_opened_again_if_its_partition_comes_back_without_a_leader() {
    let (mut test, tp) = start_with_last_copy().await;
    test.change(tp, |state| {
        begin_return(state);
        lose_leader(state);
    })
    .await;
    assert_eq!(test.log_end(tp), 1);
    test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
    wait_until_reopened(&test, tp).await;
    assert_eq!(test.log_end(tp), 0, "another log has won");
}

#[tokio::test]
async fn a_broker_tells_the_search_for_logs_what_it_has_although_it_is_not_a_replica() {
    let (mut test, tp) = start_with_last_copy().await;
    let other = partition_of(TopicId::from_u128(7), 0);
    let partitions = vec![PartitionState::new(vec![broker(2)], vec![broker(2)])];
    let topic = TopicState::new(other.topic, "other".parse().unwrap(), partitions, Default::default());
    test.replay(Record::TopicCreated { topic });
    for tp in [tp, other] {
        test.change(tp, |state| {
            lose_leader(state);
            state.open_election().log_search = Some(LogSearch { unheard: vec![broker(ME)] });
        })
        .await;
    }
    let epoch_of = |tp| test.partitions.image().partition(tp).unwrap().leader_epoch;
    let mut reported = test.partitions.awaited_log_ends();
    reported.sort_by_key(|end| !end.has_log());
    // The high watermark depends on whether a checkpoint came before the kill.
    let end = PartitionLogEnd::new(tp, LeaderEpoch::FIRST, Offset::ZERO..Offset::new(1), reported[0].high_watermark);
    assert_eq!(reported, [end.read_in(epoch_of(tp)), PartitionLogEnd::without_log(other).read_in(epoch_of(other))]);
}

/// Starts a broker on a data directory from run 11, although it was last unfenced in run 20. It is outside the ISR of a
/// partition that broker 2 leads. `change` changes the partition before the start.
async fn start_on_older_disk(change: impl FnOnce(&mut PartitionState)) -> (TestBroker, TopicPartition) {
    let (test, tp) = start().await;
    let mut image = with_change(test.image.clone(), tp, |state| {
        move_away(state);
        state.replicas.push(broker(ME));
        change(state);
    });
    let mut me = broker_state(ME, 21);
    (me.served_epoch, me.fenced) = (BrokerEpoch::new(20), true);
    image.replay(&Record::BrokerRegistered { broker: me }).unwrap();
    (TestBroker::start_with_image(test.kill().await, image, |_| {}).await, tp)
}

fn lost_after(served_epoch: i64) -> LostStorage {
    let served_epoch = BrokerEpoch::new(served_epoch);
    LostStorage { kind: served_epoch.into(), found_in: served_epoch.next() }
}

#[tokio::test]
async fn a_log_from_an_older_disk_is_reported_as_lost_and_continued() {
    let (mut test, tp) = start_on_older_disk(|state| state.last_known_elr = vec![broker(ME)]).await;
    assert_eq!((test.log_end(tp), test.partitions.lost()), (1, [tp].into()));
    test.change(tp, |state| state.update_condition(broker(ME), |condition| condition.lost = Some(lost_after(20))))
        .await;
    let (leader, fetch) = test.partition(tp).follower_fetch(BrokerEpoch::new(21)).unwrap();
    assert_eq!((leader, fetch.fetch_offset), (broker(2), Offset::new(1)));
}

#[tokio::test]
async fn a_log_that_returns_with_all_that_it_had_is_continued() {
    let (test, tp) = start_on_older_disk(|state| {
        state.update_condition(broker(ME), |condition| condition.lost = Some(lost_after(11)))
    })
    .await;
    assert_eq!((test.log_end(tp), test.partitions.returned()), (1, [tp].into()));
}

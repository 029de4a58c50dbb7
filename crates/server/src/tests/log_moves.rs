//! Logs that move between the data directories of the broker.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_broker::BrokerConfig;
use highwater_metadata::{ClusterImage, MoveThrottle, Record, ThrottleChange};
use highwater_proto::v1::Acks;
use highwater_storage::sim::{Crash, SimDisk};
use highwater_types::{ErrorCode, LeaderEpoch, TimestampMs, TopicPartition};

use super::harness::*;
use super::moved::begin_return;

const DIRS: [&str; 2] = ["/one", "/two"];

fn with_two_dirs(config: &mut BrokerConfig) {
    config.settings.data_dirs = DIRS.map(PathBuf::from).to_vec();
}

async fn restart(disk: SimDisk, image: ClusterImage) -> TestBroker {
    TestBroker::start_with_image(disk, image, with_two_dirs).await
}

/// Starts a broker with a partition of these replicas. The first one leads.
async fn start(replicas: &[u32]) -> (TestBroker, TopicPartition) {
    let mut test = TestBroker::start_with(SimDisk::new(3), with_two_dirs).await;
    let tp = partition_of(test.create_topic(1, replicas, &[]).await, 0);
    (test, tp)
}

/// Returns the data directory that does not have the partition.
fn other_dir(test: &TestBroker, tp: TopicPartition) -> &'static str {
    let now = test.partition(tp).dir();
    DIRS.into_iter().find(|dir| now.path() != Path::new(dir)).unwrap()
}

/// Returns the data directories that have files of the partition.
fn dirs_with_files(test: &TestBroker, tp: TopicPartition) -> Vec<&'static str> {
    let files = test.disk.files();
    let has_files = |dir: &str| {
        let mut directories = files.iter().filter(|path| path.starts_with(dir)).filter_map(|path| path.parent());
        directories.any(|directory| directory.to_string_lossy().contains(&tp.to_string()))
    };
    DIRS.into_iter().filter(|dir| has_files(dir)).collect()
}

#[tokio::test]
async fn a_log_moves_to_another_data_dir_while_it_is_written_to_and_no_record_is_lost() {
    let (test, tp) = start(&[ME]).await;
    let to = other_dir(&test, tp);
    let mut written = Vec::new();
    let mut writes_left = 20;
    while writes_left > 0 {
        if written.len() == 10 {
            test.partitions.request_log_move(tp, to).unwrap();
        }
        let value = written.len().to_string();
        match test.produce_to(tp, Acks::All, batch(&[&value])).await.error {
            None => {
                written.push((written.len() as i64, value));
                // Writes go on for a while after the move.
                writes_left -= usize::from(test.partition(tp).dir().path() == Path::new(to));
            }
            Some(error) => assert!(error.retriable && !error.outcome_unknown, "{error:?}"),
        }
    }
    // A fetch ends with its segment.
    let read_all = async |test: &TestBroker| {
        let mut all = Vec::new();
        while all.len() < written.len() {
            let read = test.read(tp, all.len() as i64).await;
            assert!(!read.is_empty(), "the log ends after {all:?}");
            all.extend(read);
        }
        all
    };
    assert_eq!(read_all(&test).await, written);
    assert!(test.partitions.unusable().is_empty());
    eventually(|| dirs_with_files(&test, tp) == [to]).await;

    let image = test.image.clone();
    let disk = test.kill().await;
    disk.crash(Crash::PowerLosingAll);
    let test = restart(disk, image).await;
    eventually(|| test.high_watermark(tp) == written.len() as i64).await;
    assert_eq!(read_all(&test).await, written);
    assert_eq!(dirs_with_files(&test, tp), [to]);
}

#[tokio::test]
async fn a_cordoned_data_dir_gets_neither_new_logs_nor_moved_ones() {
    let (mut test, tp) = start(&[ME]).await;
    let empty = other_dir(&test, tp);
    let cordon = |cordoned| Record::DataDirCordoned { broker: broker(ME), path: empty.to_owned(), cordoned };
    test.replay(cordon(true));
    let new = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    assert_eq!(other_dir(&test, new), empty);
    let rejected = test.partitions.request_log_move(tp, empty).unwrap_err();
    assert_eq!(rejected.code, ErrorCode::InvalidReplicaAssignment);
    assert_eq!(test.partitions.disks().data_dirs.len(), 1, "its space does not count");
    test.replay(cordon(false));
    let later = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    assert_eq!(test.partition(later).dir().path(), Path::new(empty));
}

#[tokio::test]
async fn a_throttled_log_moves_once_the_throttle_is_removed() {
    let (mut test, tp) = start(&[ME]).await;
    for _ in 0..40 {
        assert_eq!(test.produce_to(tp, Acks::All, batch(&[&"x".repeat(200_000)])).await.error, None);
    }
    let throttle = |bytes_per_second| {
        let broker = Some(broker(ME));
        let throttle = MoveThrottle::DataDirs;
        Record::MoveThrottleChanged(ThrottleChange { broker, throttle, bytes_per_second })
    };
    test.replay(throttle(Some(1)));
    test.apply().await;
    let to = other_dir(&test, tp);
    test.partitions.request_log_move(tp, to).unwrap();
    // The first MiB need not wait. The next one would, for days.
    eventually(|| dirs_with_files(&test, tp).len() == 2).await;
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["a"])).await.error, None);
    assert_ne!(test.partition(tp).dir().path(), Path::new(to));
    test.replay(throttle(None));
    test.apply().await;
    eventually(|| test.partition(tp).dir().path() == Path::new(to)).await;
}

#[tokio::test]
async fn a_follower_goes_on_with_its_leader_after_its_log_has_moved() {
    let (mut test, tp) = start(&[2, ME]).await;
    assert_eq!(soon(test.following.recv()).await.unwrap().leader, Some(broker(2)));
    let to = other_dir(&test, tp);
    test.partitions.request_log_move(tp, to).unwrap();
    eventually(|| test.partition(tp).dir().path() == Path::new(to)).await;
    let partitions = std::sync::Arc::clone(&test.partitions);
    let change = soon(async {
        loop {
            // In a cluster, the task that follows the metadata does this.
            partitions.reopen().await;
            match test.following.try_recv() {
                Ok(change) => break change,
                Err(_) => tokio::task::yield_now().await,
            }
        }
    });
    assert_eq!(change.await.leader, Some(broker(2)));
}

/// Begins to move a log, and holds the move up in its last step, in which nobody has the log. It goes on once the disk
/// is not stalled any more.
async fn begin_last_step(test: &TestBroker, tp: TopicPartition, to: &str) {
    let partition = test.partition(tp);
    let files = partition.lock_files().await;
    test.partitions.request_log_move(tp, to).unwrap();
    let copy = Path::new(to).join(format!("{tp}.copying"));
    eventually(|| partition.dir().disk().exists(&copy)).await;
    test.disk.stall(true);
    drop(files);
    eventually(|| partition.positions().is_err()).await;
}

#[tokio::test]
async fn a_log_comes_back_if_it_is_asked_to_stay_in_the_last_step_of_its_move() {
    let (test, tp) = start(&[ME]).await;
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["a"])).await.error, None);
    let now = test.partition(tp).dir().path().display().to_string();
    begin_last_step(&test, tp, other_dir(&test, tp)).await;
    test.partitions.request_log_move(tp, &now).unwrap();
    test.disk.stall(false);
    eventually(|| test.partition(tp).positions().is_ok() && dirs_with_files(&test, tp) == [now.as_str()]).await;
    assert_eq!(test.read(tp, 0).await, [(0, "a".to_owned())]);
}

/// Controllers that were restored from an older copy do not know the latest leader epochs.
#[tokio::test]
async fn a_log_that_is_newer_than_the_metadata_is_not_deleted_while_it_moves() {
    let (mut test, tp) = start(&[ME]).await;
    test.change(tp, |state| state.leadership = None.into()).await;
    test.change(tp, |state| state.leadership = Some(broker(ME)).into()).await;
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["a"])).await.error, None);
    let image = test.image.clone();
    begin_last_step(&test, tp, other_dir(&test, tp)).await;
    test.change(tp, |state| {
        state.replicas = vec![broker(2)];
        state.isr = vec![broker(2)];
        state.leadership = Some(broker(2)).into();
        state.leader_epoch = LeaderEpoch::FIRST;
    })
    .await;
    test.disk.stall(false);
    let test = restart(test.shut_down(11).await, image).await;
    eventually(|| test.high_watermark(tp) == 1).await;
    assert_eq!(test.read(tp, 0).await, [(0, "a".to_owned())]);
}

#[tokio::test]
async fn a_log_stays_in_use_if_the_disk_of_its_copy_fails() {
    let (test, tp) = start(&[ME]).await;
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["a"])).await.error, None);
    let before = dirs_with_files(&test, tp);
    let to = other_dir(&test, tp);
    test.disk.fail_syncs(Some(".copying"));
    test.partitions.request_log_move(tp, to).unwrap();
    let has_ended = || matches!(&test.partitions.replica_locations()[..], [(_, log)] if !log.is_future);
    eventually(has_ended).await;
    assert_eq!(dirs_with_files(&test, tp), before);
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["b"])).await.error, None);
    assert_eq!(test.read(tp, 0).await, [(0, "a".to_owned()), (1, "b".to_owned())]);
    assert!(test.partitions.unusable().is_empty());
}

/// Admin tools take a log in its old data directory without a copy for a move that has failed.
#[tokio::test]
async fn a_move_never_looks_as_if_it_had_been_given_up() {
    let (test, tp) = start(&[ME]).await;
    for _ in 0..50 {
        let to = other_dir(&test, tp);
        test.partitions.request_log_move(tp, to).unwrap();
        let partitions = Arc::clone(&test.partitions);
        let watch = move || loop {
            let locations = partitions.replica_locations();
            let listed: Vec<_> =
                locations.iter().map(|(dir, replica)| (dir.path() == Path::new(to), replica.is_future)).collect();
            match listed[..] {
                [(true, false)] => return,
                [] | [(true, true)] | [(true, true), (false, false)] => {}
                _ => panic!("(is in the new data directory, is a copy): {listed:?}"),
            }
        };
        soon(tokio::task::spawn_blocking(watch)).await.unwrap();
    }
}

/// The next start of the broker keeps the copy that was moved. It would delete a log that was begun since.
#[tokio::test]
async fn after_a_failure_that_leaves_two_copies_no_new_log_of_the_partition_is_begun() {
    let (mut test, tp) = start(&[ME]).await;
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["a"])).await.error, None);
    let to = other_dir(&test, tp);
    test.disk.fail_dir_syncs(Some(Path::new(to)));
    test.partitions.request_log_move(tp, to).unwrap();
    eventually(|| test.partitions.unusable().contains(&tp)).await;
    test.change(tp, begin_return).await;
    let is_rejected = || test.partition(tp).unusable_because().is_some_and(|why| why.contains("halfway"));
    soon(async {
        while !is_rejected() {
            test.partitions.reopen().await;
            tokio::task::yield_now().await;
        }
    })
    .await;
}

/// Followers that end where the log ends could not continue without that epoch.
#[tokio::test]
async fn a_leader_without_records_knows_its_epoch_after_its_log_has_moved() {
    let (test, tp) = start(&[ME]).await;
    let epoch = test.partition(tp).latest_epoch();
    assert!(epoch.is_some());
    let to = other_dir(&test, tp);
    test.partitions.request_log_move(tp, to).unwrap();
    eventually(|| test.partition(tp).dir().path() == Path::new(to)).await;
    assert_eq!(test.partition(tp).latest_epoch(), epoch);
}

#[tokio::test]
async fn nothing_is_left_of_a_partition_that_is_deleted_while_it_moves() {
    let (mut test, tp) = start(&[ME]).await;
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["a"])).await.error, None);
    test.partitions.request_log_move(tp, other_dir(&test, tp)).unwrap();
    test.replay(Record::TopicDeleted { topic: tp.topic, at: TimestampMs::NONE });
    test.apply().await;
    eventually(|| dirs_with_files(&test, tp).is_empty()).await;
}

#[tokio::test]
async fn a_log_stays_where_it_is_if_the_request_names_no_other_data_dir() {
    let (test, tp) = start(&[ME]).await;
    let now = test.partition(tp).dir().path().display().to_string();
    test.partitions.request_log_move(tp, &now).unwrap();
    let rejected = test.partitions.request_log_move(tp, "/three").unwrap_err();
    assert!(rejected.code == ErrorCode::InvalidRequest && rejected.message.contains("/one, /two"), "{rejected:?}");
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["a"])).await.error, None);
    assert_eq!(dirs_with_files(&test, tp), [now]);
}

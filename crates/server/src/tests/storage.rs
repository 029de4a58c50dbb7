//! Tests of restarts, and of disks that are full, fail, or have corrupt or missing data.

use std::path::PathBuf;
use std::time::Duration;

use highwater_metadata::{Availability, ClusterImage, LostStorage, Record};
use highwater_proto::v1::Acks;
use highwater_storage::sim::{Crash, SimDisk, SimLatency};
use highwater_types::{BrokerEpoch, ControllerId, ErrorCode, ProducerId, TimestampMs, TopicPartition};

use super::harness::*;

/// Starts a broker on the disk of an earlier run.
async fn restart(disk: SimDisk, image: ClusterImage) -> TestBroker {
    TestBroker::start_with_image(disk, image, |_| {}).await
}

#[tokio::test]
async fn acknowledged_records_survive_kill_and_power_loss() {
    for crash in [Crash::Process, Crash::Power, Crash::PowerLosingAll] {
        let mut test = TestBroker::start().await;
        let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
        for value in ["a", "b", "c"] {
            assert_eq!(test.produce_to(tp, Acks::All, batch(&[value])).await.error, None);
        }
        let image = test.image.clone();
        let disk = test.disk.clone();
        disk.crash(crash);
        drop(test);
        let test = restart(disk, image).await;
        assert_eq!(test.last_run.clean_shutdown, None);
        eventually(|| test.high_watermark(tp) == 3).await;
        assert_eq!(test.read(tp, 0).await.len(), 3, "{crash:?}");
    }
}

#[tokio::test]
async fn a_clean_shutdown_leaves_a_marker_with_the_broker_epoch_and_a_kill_leaves_none() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[("durability", "replicated")]).await, 0);
    test.produce_to(tp, Acks::All, batch(&["a"])).await;
    let image = test.image.clone();
    test.partitions.bind_cluster("test").unwrap();
    let disk = test.shut_down(42).await;
    disk.crash(Crash::PowerLosingAll);

    let test = restart(disk, image.clone()).await;
    assert_eq!(test.last_run.clean_shutdown, Some(BrokerEpoch::new(42)));
    assert_eq!(test.last_run.cluster_id.as_deref(), Some("test"));
    assert_eq!(test.read(tp, 0).await.len(), 1);
    let disk = test.kill().await;
    let test = restart(disk, image).await;
    assert_eq!(test.last_run.clean_shutdown, None);
}

#[tokio::test]
async fn a_full_disk_rejects_writes_serves_reads_and_recovers_by_itself() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    test.produce_to(tp, Acks::All, batch(&["a"])).await;
    test.disk.set_capacity(test.disk.used_bytes());
    for dir in test.partitions.data_dirs() {
        dir.refresh_space().unwrap();
    }
    let result = test.produce_to(tp, Acks::All, batch(&["b"])).await;
    assert_eq!(error_code(&result.error), ErrorCode::DiskFull);
    assert!(!result.error.unwrap().outcome_unknown);
    assert_eq!(test.read(tp, 0).await.len(), 1);
    test.disk.set_capacity(u64::MAX);
    eventually(|| test.partitions.data_dirs().all(|dir| !dir.status().is_full())).await;
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["c"])).await.base_offset, 1);
}

#[tokio::test]
async fn a_replica_on_a_full_disk_is_reported_as_unusable_if_another_replica_can_take_writes() {
    let mut test = TestBroker::start().await;
    let shared = partition_of(test.create_topic(1, &[ME, 2, 3], &[]).await, 0);
    let alone = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    test.disk.set_capacity(test.disk.used_bytes());
    eventually(|| !test.partitions.unusable().is_empty()).await;
    assert_eq!(test.partitions.unusable(), [shared].into(), "a single replica continues to lead");
    let error = test.produce_to(alone, Acks::All, batch(&["a"])).await.error.unwrap();
    assert!(error.message.contains("broker 1 has no space left in /data"), "{}", error.message);

    // The broker is a follower now. It does not come back as long as its disk is full, whoever is in sync.
    test.change(shared, |state| {
        state.leadership = Some(broker(2)).into();
        state.isr = vec![broker(2)];
        state.elr = vec![broker(ME), broker(3)];
        state.update_condition(broker(ME), |condition| condition.availability = Availability::Unusable);
    })
    .await;
    assert_eq!(test.partitions.unusable(), [shared].into());
    test.change(shared, |state| (state.leadership, state.isr) = (None.into(), vec![])).await;
    assert!(
        test.partitions.unusable().is_empty(),
        "if nobody leads, this broker should lead, because it can still serve reads"
    );
}

#[tokio::test]
async fn an_election_does_not_make_a_replica_on_a_full_disk_usable_again() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[2, ME], &[]).await, 0);
    test.disk.set_capacity(test.disk.used_bytes());
    eventually(|| !test.partitions.unusable().is_empty()).await;
    for leader in [ME, 2, ME] {
        test.change(tp, |state| (state.leadership, state.isr) = (Some(broker(leader)).into(), vec![broker(leader)]))
            .await;
        assert_eq!(test.partitions.unusable(), [tp].into(), "broker {leader} leads");
    }
}

#[tokio::test]
async fn a_broker_that_starts_on_a_full_disk_reports_its_replicas_before_it_can_lead() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[2, ME], &[]).await, 0);
    // Less than the reserve is free.
    test.disk.set_capacity(test.disk.used_bytes() + (64 << 10));
    let image = test.image.clone();
    let test = restart(test.kill().await, image).await;
    assert_eq!(test.partitions.unusable(), [tp].into());
}

#[tokio::test]
async fn a_failed_sync_acknowledges_nothing_and_takes_the_data_dir_offline() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    test.produce_to(tp, Acks::All, batch(&["a"])).await;
    test.disk.fail_syncs(Some("/data"));
    let mut asked = produce_request(1, Acks::All, &[(tp, batch(&["b"]))]);
    asked.timeout_ms = 300;
    let error = test.produce(asked).await.partitions[0].error.clone().unwrap();
    assert!(error.outcome_unknown, "{error:?}");
    test.disk.fail_syncs(None);
    let result = test.produce_to(tp, Acks::All, batch(&["c"])).await;
    assert_eq!(error_code(&result.error), ErrorCode::StorageOffline);
    assert_eq!(test.partitions.unusable(), [tp].into());
    assert_eq!(test.high_watermark(tp), 1);
    // The broker has no other data directory, so it can't continue.
    soon(test.parts.fatal.wait()).await;
}

#[tokio::test]
async fn a_failed_disk_affects_only_its_own_partitions() {
    let disk = SimDisk::new(3);
    let mut test = TestBroker::start_with(disk, |config| {
        config.settings.data_dirs = vec![PathBuf::from("/one"), PathBuf::from("/two")];
    })
    .await;
    let topic = test.create_topic(2, &[ME], &[]).await;
    let dir = |tp| test.partition(tp).dir().path().to_owned();
    let a = partition_of(topic, 0);
    let b = partition_of(topic, 1);
    assert_ne!(dir(a), dir(b), "the partitions are spread over the data directories");
    let (failing, healthy) = if dir(a).ends_with("one") { (a, b) } else { (b, a) };
    test.disk.fail_syncs(Some("/one"));
    let mut asked = produce_request(1, Acks::All, &[(failing, batch(&["x"]))]);
    asked.timeout_ms = 300;
    assert!(test.produce(asked).await.partitions[0].error.is_some());
    assert_eq!(test.produce_to(healthy, Acks::All, batch(&["y"])).await.error, None);
    assert_eq!(test.partitions.unusable(), [failing].into());
}

#[tokio::test]
async fn corrupt_records_are_reported_and_never_served() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    for _ in 0..20 {
        test.produce_to(tp, Acks::All, batch(&[&"x".repeat(500)])).await;
    }
    let image = test.image.clone();
    test.partitions.bind_cluster("test").unwrap();
    let disk = test.shut_down(1).await;
    let log = disk.files().into_iter().find(|path| path.extension().is_some_and(|ext| ext == "log")).unwrap();
    disk.flip_bit(&log, 300, 2).unwrap();
    let test = restart(disk, image).await;
    let response = test.fetch(tp, 0).await;
    assert_eq!(error_code(&response.partitions[0].error), ErrorCode::CorruptData);
    assert_eq!(test.partitions.unusable(), [tp].into());
    assert!(test.partitions.unopened().is_empty(), "its log can say where it ends");
    assert_eq!(test.read(tp, 1).await.len(), 19, "the other records are served");
}

#[tokio::test]
async fn a_replica_without_its_directory_is_reported_as_lost() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    test.produce_to(tp, Acks::Leader, batch(&["a"])).await;
    let image = eligible_behind_another(&test, tp);
    let disk = test.kill().await;
    disk.mount().remove_dir_all(&PathBuf::from(format!("/data/{tp}"))).unwrap();
    let mut test = restart(disk, image).await;
    assert_eq!(test.partitions.lost(), [tp].into());
    test.change(tp, |state| {
        state.update_condition(broker(ME), |condition| condition.lost = Some(lost_after(BrokerEpoch::NONE)))
    })
    .await;
    assert!(test.partitions.lost().is_empty(), "the metadata has the report");
}

/// Describes the loss of this broker's storage, which was last in use in `served_epoch`.
fn lost_after(served_epoch: BrokerEpoch) -> LostStorage {
    LostStorage { kind: served_epoch.into(), found_in: served_epoch.next() }
}

/// Starts a broker, appends a record to a partition, kills the broker, and starts it again. `change` changes the disk
/// and the metadata before the second start.
async fn restarted_after(
    change: impl FnOnce(&SimDisk, TopicPartition, &mut ClusterImage),
) -> (TestBroker, TopicPartition) {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    test.produce_to(tp, Acks::Leader, batch(&["a"])).await;
    let mut image = eligible_behind_another(&test, tp);
    let mut me = image.broker(broker(ME)).unwrap().clone();
    me.served_data_dirs = test.partitions.data_dir_paths();
    image.replay(&Record::BrokerRegistered { broker: me }).unwrap();
    let disk = test.kill().await;
    change(&disk, tp, &mut image);
    (restart(disk, image).await, tp)
}

/// Changes the metadata as if the broker had been unfenced once more since the run that the disk is from.
fn served_since(image: &mut ClusterImage) {
    let mut me = image.broker(broker(ME)).unwrap().clone();
    me.served_epoch = me.broker_epoch.next();
    me.broker_epoch = me.served_epoch.next();
    image.replay(&Record::BrokerRegistered { broker: me }).unwrap();
}

#[tokio::test]
async fn an_empty_partition_directory_does_not_pass_for_a_copy() {
    for is_kept in [|_: &str| false, |name: &str| !name.ends_with(".log") && name != "checkpoint"] {
        let (test, tp) = restarted_after(|disk, tp, _| {
            let disk = disk.mount();
            let directory = PathBuf::from(format!("/data/{tp}"));
            for file in disk.read_dir(&directory).unwrap().into_iter().filter(|file| !is_kept(&file.name)) {
                disk.remove_file(&directory.join(file.name)).unwrap();
            }
        })
        .await;
        assert_eq!(test.partitions.lost(), [tp].into());
        assert!(!test.partitions.lost_may_return(), "the disk is present, and has no copy");
    }
}

#[tokio::test]
async fn a_loss_that_the_controllers_have_not_heard_is_reported_by_the_next_run() {
    for keeps_directory in [false, true] {
        let (test, tp) = restarted_after(|disk, tp, image| {
            let disk = disk.mount();
            let directory = PathBuf::from(format!("/data/{tp}"));
            if keeps_directory {
                for file in disk.read_dir(&directory).unwrap().into_iter().filter(|file| file.name != "topic-id") {
                    disk.remove_file(&directory.join(file.name)).unwrap();
                }
            } else {
                disk.remove_dir_all(&directory).unwrap();
            }
            next_run(image);
        })
        .await;
        assert_eq!(test.partitions.lost(), [tp].into());
        let mut image = test.image.clone();
        let mut me = image.broker(broker(ME)).unwrap().clone();
        me.broker_epoch = me.broker_epoch.next();
        image.replay(&Record::BrokerRegistered { broker: me }).unwrap();
        let test = restart(test.kill().await, image).await;
        assert_eq!(test.partitions.lost(), [tp].into(), "keeps_directory: {keeps_directory}");
    }
}

#[tokio::test]
async fn an_older_copy_of_a_data_dir_does_not_pass_for_the_newest() {
    let (test, tp) = restarted_after(|_, _, image| served_since(image)).await;
    assert_eq!(test.partitions.lost(), [tp].into());
    assert!(test.partitions.lost_may_return(), "the newer data directory may be put back");
}

#[tokio::test]
async fn a_data_dir_from_a_run_that_restored_metadata_has_forgotten_is_not_lost() {
    let (test, _) = restarted_after(|_, _, image| {
        let mut me = image.broker(broker(ME)).unwrap().clone();
        me.served_epoch = BrokerEpoch::new(me.broker_epoch.get() - 1);
        me.broker_epoch = BrokerEpoch::new(me.broker_epoch.get() + (1 << 20));
        image.replay(&Record::BrokerRegistered { broker: me }).unwrap();
    })
    .await;
    assert!(test.partitions.lost().is_empty());
}

#[tokio::test]
async fn lost_replicas_are_reported_as_returned_when_their_data_dir_is_back() {
    let (mut test, tp) = restarted_after(|_, tp, image| {
        let served_epoch = image.broker(broker(ME)).unwrap().broker_epoch;
        served_since(image);
        let mut state = image.partition(tp).unwrap().clone();
        state.elr = Vec::new();
        state.last_known_elr = vec![broker(ME)];
        state.update_condition(broker(ME), |condition| condition.lost = Some(lost_after(served_epoch)));
        image.replay(&Record::PartitionChanged { partition: tp, state }).unwrap();
    })
    .await;
    assert_eq!((test.partitions.lost(), test.partitions.returned()), ([].into(), [tp].into()));
    test.change(tp, |state| state.update_condition(broker(ME), |condition| condition.lost = None)).await;
    assert!(test.partitions.returned().is_empty(), "the metadata has the report");
}

#[tokio::test]
async fn lost_replicas_return_although_the_broker_lacks_the_file_descriptors_to_open_them() {
    let mut test = TestBroker::start().await;
    let topic = test.create_topic(40, &[ME], &[]).await;
    let mut image = test.image.clone();
    let open_files = test.disk.open_files();
    let served_epoch = image.broker(broker(ME)).unwrap().broker_epoch;
    served_since(&mut image);
    for tp in (0..40).map(|index| partition_of(topic, index)) {
        let mut state = image.partition(tp).unwrap().clone();
        (state.leadership, state.isr, state.last_known_elr) = (None.into(), Vec::new(), vec![broker(ME)]);
        state.update_condition(broker(ME), |condition| condition.lost = Some(lost_after(served_epoch)));
        image.replay(&Record::PartitionChanged { partition: tp, state }).unwrap();
    }
    let disk = test.kill().await;
    disk.set_open_files_max(open_files / 2);
    let test = restart(disk, image).await;
    assert!(!test.partitions.unopened().is_empty());
    assert_eq!(test.partitions.returned().len(), 40);
}

/// Creates a broker with two copies of a partition:
/// 1. The broker runs with the data directory `/one`, and appends "a".
/// 2. It runs with the data directory `/two` only, and appends "b" and "c" to a new log.
/// 3. It starts with both data directories, `first` first.
///
/// With `lost`, the metadata still lists the copy in `/one` as lost, because the copy in `/two` has not joined the
/// ISR.
async fn two_copies(first: &str, lost: bool) -> (TestBroker, TopicPartition) {
    let dirs = |dirs: &[&str]| {
        let dirs: Vec<PathBuf> = dirs.iter().map(PathBuf::from).collect();
        move |config: &mut highwater_broker::BrokerConfig| config.settings.data_dirs = dirs
    };
    let mut test = TestBroker::start_with(SimDisk::new(3), dirs(&["/one"])).await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    assert_eq!(test.produce_to(tp, Acks::Leader, batch(&["a"])).await.error, None);
    let mut image = test.image.clone();
    next_run(&mut image);
    if lost {
        let mut state = image.partition(tp).unwrap().clone();
        state.update_condition(broker(ME), |condition| {
            condition.lost = Some(lost_after(image.broker(broker(ME)).unwrap().served_epoch))
        });
        image.replay(&Record::PartitionChanged { partition: tp, state }).unwrap();
    }
    let test = TestBroker::start_with_image(test.kill().await, image.clone(), dirs(&["/two"])).await;
    assert_eq!(test.produce_to(tp, Acks::Leader, batch(&["b", "c"])).await.error, None);
    next_run(&mut image);
    let second = if first == "/one" { "/two" } else { "/one" };
    (TestBroker::start_with_image(test.kill().await, image, dirs(&[first, second])).await, tp)
}

/// Changes the metadata as if the broker registered again, after a run in which it was unfenced.
fn next_run(image: &mut ClusterImage) {
    let mut me = image.broker(broker(ME)).unwrap().clone();
    me.served_epoch = me.broker_epoch;
    me.broker_epoch = me.broker_epoch.next();
    image.replay(&Record::BrokerRegistered { broker: me }).unwrap();
}

#[tokio::test]
async fn of_two_copies_the_broker_uses_the_one_whose_disk_was_last_in_use() {
    for first in ["/one", "/two"] {
        let (test, tp) = two_copies(first, false).await;
        assert_eq!((test.log_end(tp), test.partitions.lost()), (2, [].into()), "{first} first");
    }
}

#[tokio::test]
async fn a_returned_copy_is_used_instead_of_the_one_that_was_begun_in_its_place() {
    for first in ["/one", "/two"] {
        let (test, tp) = two_copies(first, true).await;
        assert_eq!((test.log_end(tp), test.partitions.returned()), (1, [tp].into()), "{first} first");
    }
}

/// Returns the metadata in which broker 2 leads, and this broker is an eligible leader replica (ELR).
fn eligible_behind_another(test: &TestBroker, tp: TopicPartition) -> ClusterImage {
    let mut image = test.image.clone();
    let mut state = image.partition(tp).unwrap().clone();
    state.leadership = Some(broker(2)).into();
    state.isr = vec![broker(2)];
    state.elr = vec![broker(ME)];
    state.leader_epoch = state.leader_epoch.next();
    state.partition_epoch = state.partition_epoch.next();
    image.replay(&Record::PartitionChanged { partition: tp, state }).unwrap();
    image
}

#[tokio::test]
async fn a_log_that_recovery_truncated_before_intact_batches_is_reported_as_possibly_truncated() {
    // A journal would repair the batch.
    let mut test = TestBroker::start_with(SimDisk::new(1), |config| config.settings.journal_bytes = 0).await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    for value in ["a", "b", "c"] {
        assert_eq!(test.produce_to(tp, Acks::Leader, batch(&[value])).await.error, None);
    }
    let image = eligible_behind_another(&test, tp);
    let disk = test.kill().await;
    let log = disk.files().into_iter().find(|path| path.extension().is_some_and(|ext| ext == "log")).unwrap();
    disk.flip_bit(&log, 65, 2).unwrap();
    let test = restart(disk, image.clone()).await;
    assert_eq!((test.partitions.possibly_truncated(), test.log_end(tp)), ([tp].into(), 0));
    // The broker reports the possible truncation until the metadata has it, also after a restart.
    let mut test = restart(test.kill().await, image).await;
    assert_eq!(test.partitions.possibly_truncated(), [tp].into());
    test.change(tp, |state| {
        state.elr.clear();
        state.update_condition(broker(ME), |condition| condition.possibly_truncated = true);
    })
    .await;
    assert!(test.partitions.possibly_truncated().is_empty(), "the metadata has the report");
}

#[tokio::test]
async fn the_directory_of_a_topic_that_the_metadata_lacks_is_kept() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    test.produce_to(tp, Acks::All, batch(&["a"])).await;
    let image = test.image.clone();
    let disk = test.kill().await;
    let test = TestBroker::start_with(disk, |_| {}).await;
    assert!(test.partitions.find(tp).is_err());
    let disk = test.kill().await;
    let test = restart(disk, image).await;
    assert_eq!(test.read(tp, 0).await, [(0, "a".to_owned())]);
}

#[tokio::test]
async fn a_partition_created_while_the_disk_was_full_is_opened_once_there_is_space() {
    let disk = SimDisk::new(7);
    let mut test = TestBroker::start_with(disk.clone(), |_| {}).await;
    disk.set_capacity(disk.used_bytes());
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    let rejected = test.produce_to(tp, Acks::All, batch(&["a"])).await;
    assert_eq!(error_code(&rejected.error), ErrorCode::StorageOffline);
    assert_eq!(test.partitions.unusable(), [tp].into());
    // There is still no space, so the partition can't be opened.
    test.partitions.reopen().await;
    assert_eq!((test.partitions.unusable(), test.partitions.unopened()), ([tp].into(), [tp].into()));
    disk.set_capacity(u64::MAX);
    eventually(|| test.partitions.may_reopen()).await;
    test.partitions.reopen().await;
    assert!(test.partitions.unusable().is_empty() && !test.partitions.may_reopen());
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["a"])).await.error, None);
    assert_eq!(test.read(tp, 0).await, [(0, "a".to_owned())]);
}

/// A broker that was away when a topic was deleted, or was killed right after, frees the space at its next start.
#[tokio::test]
async fn what_was_deleted_while_the_broker_was_away_is_deleted_when_it_starts() {
    let mut test = TestBroker::start().await;
    let deleted = partition_of(test.create_topic(2, &[ME], &[]).await, 0);
    let other = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    for tp in [deleted, other] {
        test.produce_to(tp, Acks::All, batch(&["a"])).await;
    }
    let mut image = test.image.clone();
    let disk = test.kill().await;
    image.replay(&Record::TopicDeleted { topic: deleted.topic, at: TimestampMs::NONE }).unwrap();
    // Syncs are slow, so the log's first sync is still running when its directory is deleted.
    let slow = Duration::from_millis(100);
    disk.set_latency(SimLatency { sync: (slow, slow), ..SimLatency::default() });
    let test = restart(disk, image).await;
    let directory = |test: &TestBroker, tp| test.partitions.data_dirs().any(|dir| dir.has_partition(tp));
    eventually(|| !directory(&test, deleted) && !directory(&test, partition_of(deleted.topic, 1))).await;
    assert!(directory(&test, other) && test.partitions.unusable().is_empty());
    eventually(|| test.high_watermark(other) == 1).await;
}

#[tokio::test]
async fn a_topic_that_metadata_lacks_without_a_deletion_keeps_its_directory_in_a_running_broker_too() {
    let mut test = TestBroker::start().await;
    let before = test.image.clone();
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    test.produce_to(tp, Acks::All, batch(&["a"])).await;
    let after = std::mem::replace(&mut test.image, before);
    // Other records raise the metadata version above that of the image with the topic.
    for next in 1..=after.version.get() as i64 {
        test.replay(Record::ProducerIdsAllocated { next: ProducerId::new(next) });
    }
    test.apply().await;
    assert!(test.partitions.find(tp).is_err());
    let disk = test.shut_down(1).await;
    assert_eq!(restart(disk, after).await.read(tp, 0).await.len(), 1);
}

#[tokio::test]
async fn the_data_dirs_remember_the_metadata_that_was_applied() {
    let mut test = TestBroker::start_with(SimDisk::new(3), |config| {
        config.settings.data_dirs = vec![PathBuf::from("/one"), PathBuf::from("/two")];
    })
    .await;
    assert_eq!(test.last_run.known_metadata, []);
    test.replay(Record::TermBegan { id: 5, controller: ControllerId::new(1), at: TimestampMs::NONE });
    test.apply().await;
    let image = test.image.clone();
    let disk = test.shut_down(1).await;
    disk.crash(Crash::PowerLosingAll);
    let one = PathBuf::from("/one");
    let two = PathBuf::from("/two");
    let test =
        TestBroker::start_with_image(disk, image.clone(), |config| config.settings.data_dirs = vec![one, two]).await;
    assert_eq!(
        test.last_run.known_metadata,
        [image.history()],
        "both data directories have it, and it is reported once"
    );
}

/// A broker starts with the directory of a topic that its metadata lacks. It ignores the directory while the log in it
/// is being synced. That must not look like a failure of the disk.
#[tokio::test]
async fn a_directory_that_is_ignored_during_a_sync_takes_no_disk_offline() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    test.produce_to(tp, Acks::All, batch(&["a"])).await;
    let disk = test.kill().await;
    let slow = Duration::from_millis(100);
    disk.set_latency(SimLatency { sync: (slow, slow), ..SimLatency::default() });
    let mut test = TestBroker::start_with(disk, |_| {}).await;
    assert!(test.partitions.find(tp).is_err());
    let other = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    for value in ["b", "c", "d"] {
        assert_eq!(test.produce_to(other, Acks::All, batch(&[value])).await.error, None);
    }
    assert!(test.partitions.unusable().is_empty());
}

#[tokio::test]
async fn retention_by_size_deletes_the_oldest_records_and_reads_of_them_fail() {
    let disk = SimDisk::new(5);
    let mut test = TestBroker::start_with(disk, |config| config.settings.retention_interval_ms = 20).await;
    let configs = [("segment.bytes", "4096"), ("retention.bytes", "8192"), ("retention.ms", "-1")];
    let tp = partition_of(test.create_topic(1, &[ME], &configs).await, 0);
    for _ in 0..60 {
        test.produce_to(tp, Acks::All, batch(&[&"x".repeat(500)])).await;
    }
    eventually(|| test.partition(tp).describe().unwrap().size_bytes < 3 * 4096).await;
    let start = test.partition(tp).describe().unwrap().log_start_offset.get();
    assert!(start > 0);
    assert_eq!(error_code(&test.fetch(tp, 0).await.partitions[0].error), ErrorCode::OffsetOutOfRange);
    assert_eq!(test.read(tp, start).await[0].0, start);
}

/// The clock of a leader is 30 days ahead. If retention went by that clock, all replicas would delete records that
/// are a day old by it.
#[tokio::test]
async fn a_wrong_clock_deletes_nothing_that_is_young_by_the_cluster_s_time() {
    const DAY_MS: i64 = 24 * 3600 * 1000;
    let mut test = TestBroker::start_with(SimDisk::new(5), |config| config.settings.retention_interval_ms = 20).await;
    let configs = [("retention.ms", "86400000")];
    let young = partition_of(test.create_topic(1, &[ME], &configs).await, 0);
    let old = partition_of(test.create_topic(1, &[ME], &configs).await, 0);
    let wall = test.clock.timestamp().get();
    test.set_cluster_time(wall - 32 * DAY_MS);
    test.produce_to(old, Acks::All, batch_at(&["b"], wall - 32 * DAY_MS)).await;
    test.set_cluster_time(wall - 31 * DAY_MS - DAY_MS / 2);
    test.produce_to(young, Acks::All, batch_at(&["a"], wall - 31 * DAY_MS - DAY_MS / 2)).await;
    test.set_cluster_time(wall - 31 * DAY_MS + DAY_MS / 4);
    let start = |tp| test.partition(tp).describe().unwrap().log_start_offset.get();
    // Retention checks partitions in the order of their topic ids, so it has checked `young` before `old`.
    eventually(|| start(old) == 1).await;
    assert_eq!(start(young), 0);
    test.set_cluster_time(wall);
    eventually(|| start(young) == 1).await;
}

#[tokio::test]
async fn a_replica_whose_disk_does_not_respond_steps_back_where_the_others_suffice() {
    let mut test = TestBroker::start_with(SimDisk::new(7), |config| config.settings.sync_time_max_ms = 200).await;
    let shared = partition_of(test.create_topic(1, &[ME, 2, 3], &[]).await, 0);
    let alone = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    test.disk.stall(true);
    let mut producer = test.producer().await;
    producer.send(produce_request(1, Acks::Leader, &[(shared, batch(&["a"])), (alone, batch(&["b"]))])).await;
    eventually(|| !test.partitions.unusable().is_empty()).await;
    assert_eq!(test.partitions.unusable(), [shared].into(), "a single replica continues to lead");

    // Another broker leads now. When the ISR shrinks to one, this replica is no longer reported as unusable: a slow
    // replica is better than none.
    test.change(shared, |state| {
        state.leadership = Some(broker(2)).into();
        state.isr = vec![broker(2), broker(3)];
        state.update_condition(broker(ME), |condition| condition.availability = Availability::Unusable);
    })
    .await;
    assert_eq!(test.partitions.unusable(), [shared].into());
    test.change(shared, |state| (state.isr, state.elr) = (vec![broker(2)], vec![broker(3)])).await;
    assert!(test.partitions.unusable().is_empty());
    test.change(shared, |state| (state.isr, state.elr) = (vec![broker(2), broker(3)], vec![])).await;
    assert!(test.partitions.unusable().is_empty(), "the broker does not report it as unusable again immediately");

    test.disk.stall(false);
    let response = producer.next_response().await;
    assert_eq!(response.partitions[1].error, None, "the write that waited for the disk succeeds");
    eventually(|| test.partitions.data_dirs().all(|dir| !dir.status().is_stalled())).await;
}

#[tokio::test]
async fn removed_log_files_are_restored_with_all_acknowledged_records() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["a"])).await.error, None);
    let disk = test.disk.mount();
    let of_log = |path: &PathBuf| path.starts_with(format!("/data/{tp}"));
    test.disk.files().iter().filter(|path| of_log(path)).for_each(|path| disk.remove_file(path).unwrap());
    assert_eq!(
        test.produce_to(tp, Acks::All, batch(&["b"])).await.error,
        None,
        "the broker has not noticed yet that the files are gone"
    );

    eventually(|| test.partitions.may_reopen()).await;
    test.partitions.reopen().await;
    assert!(test.partitions.unusable().is_empty());
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["c"])).await.error, None);
    let image = test.image.clone();
    let disk = test.kill().await;
    disk.crash(Crash::PowerLosingAll);
    let test = restart(disk, image).await;
    eventually(|| test.high_watermark(tp) == 3).await;
    assert_eq!(test.read(tp, 0).await.len(), 3);
}

#[tokio::test]
async fn an_unmounted_data_dir_is_not_written_to() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["a"])).await.error, None);
    // An unmounted disk shows the empty directory below its mount point.
    let disk = test.disk.mount();
    disk.rename(&PathBuf::from("/data"), &PathBuf::from("/elsewhere")).unwrap();
    disk.create_dir_all(&PathBuf::from("/data")).unwrap();
    soon(test.parts.fatal.wait()).await;
    assert_eq!(error_code(&test.produce_to(tp, Acks::All, batch(&["b"])).await.error), ErrorCode::StorageOffline);
    assert_eq!(disk.read_dir(&PathBuf::from("/data")).unwrap(), []);
}

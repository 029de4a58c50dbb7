use std::path::Path;

use futures::executor::block_on;
use highwater_record::{BatchBuilder, Compression, split};
use highwater_types::{LeaderEpoch, Offset, PartitionId, TimestampType, TopicId};

use super::meta::{read_meta, write_meta};
use super::*;
use crate::AppendError;
use crate::disk::sim::{Crash, SimDisk};

const PATH: &str = "/var/lib/highwater";

fn open(hardware: &SimDisk) -> Result<(Arc<DataDir>, OpenedDataDir), DataDirError> {
    DataDir::open(hardware.mount(), Path::new(PATH), BrokerId::new(1), DataDirId::from_u128(1), 1000)
}

fn partition(topic: u128, index: u32) -> TopicPartition {
    TopicPartition::new(TopicId::from_u128(topic), PartitionId::new(index))
}

fn log(dir: &Arc<DataDir>, partition: TopicPartition) -> (Log, RecoveryReport) {
    block_on(dir.open_log(partition, LogConfig::default(), TimestampMs::new(0))).unwrap()
}

fn append(log: &mut Log) -> Result<Offset, AppendError> {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.append(TimestampMs::new(1), None, Some(&[7; 300]), &[]).unwrap();
    let batches = split(builder.build().unwrap()).unwrap();
    let now = TimestampMs::new(0);
    log.append_leader(&batches, LeaderEpoch::FIRST, TimestampType::CreateTime, now).map(|appended| appended.end_offset)
}

#[test]
fn a_clean_shutdown_marker_is_valid_for_one_start_only() {
    let hardware = SimDisk::new(1);
    let (dir, opened) = open(&hardware).unwrap();
    assert_eq!((opened.created, opened.was_clean), (true, None));
    let (mut log_a, _) = log(&dir, partition(1, 0));
    append(&mut log_a).unwrap();
    log_a.flush_and_close(Offset::new(1)).unwrap();
    dir.write_clean_marker(BrokerEpoch::new(9)).unwrap();
    hardware.crash(Crash::PowerLosingAll);

    let (dir, opened) = open(&hardware).unwrap();
    assert_eq!((opened.created, opened.was_clean), (false, Some(BrokerEpoch::new(9))));
    assert_eq!(opened.partitions, [partition(1, 0)]);
    let (log_a, report) = log(&dir, partition(1, 0));
    assert!(report.clean && log_a.end_offset() == Offset::new(1));
    hardware.crash(Crash::PowerLosingAll);
    assert_eq!(open(&hardware).unwrap().1.was_clean, None, "the marker is gone before anything else happens");
}

/// A broker can restart in its process. Then it must find its data directories free, even if somebody still refers to
/// the old ones.
/// Opens the data directory after `prepare`, syncs a record, and returns whether that survives a power loss.
fn keeps_a_synced_record(prepare: impl FnOnce(&SimDisk)) -> bool {
    let hardware = SimDisk::new(1);
    prepare(&hardware);
    let (mut written, _) = log(&open(&hardware).unwrap().0, partition(1, 0));
    let end = append(&mut written).unwrap();
    written.flush_and_close(end).unwrap();
    hardware.crash(Crash::PowerLosingAll);
    log(&open(&hardware).unwrap().0, partition(1, 0)).0.end_offset() == end
}

#[test]
fn a_data_dir_survives_a_power_loss_wherever_its_first_start_was_interrupted() {
    let mut was_interrupted = true;
    for calls in 0.. {
        let interrupt = |hardware: &SimDisk| {
            hardware.end_run_after(calls);
            was_interrupted = open(hardware).is_err();
            hardware.crash(Crash::Process);
        };
        assert!(keeps_a_synced_record(interrupt), "interrupted after {calls} calls");
        if !was_interrupted {
            return assert!(calls > 5);
        }
    }
}

#[test]
fn a_data_dir_that_an_operator_has_just_created_survives_a_power_loss() {
    assert!(keeps_a_synced_record(|hardware| hardware.mount().create_dir_all(Path::new(PATH)).unwrap()));
}

#[test]
fn a_released_data_dir_can_be_opened_by_another_owner() {
    let hardware = SimDisk::new(1);
    let (old, _) = open(&hardware).unwrap();
    old.release();
    let _new = open(&hardware).unwrap();
    assert!(matches!(open(&hardware), Err(DataDirError::Locked { .. })));
    drop(old);
    assert!(matches!(open(&hardware), Err(DataDirError::Locked { .. })));
}

#[test]
fn a_data_dir_of_an_older_or_a_newer_format_is_rejected_and_left_unchanged() {
    for (meta, advice) in [
        (r#"{"version":1,"broker_id":1,"cluster_id":"c","has_runs":true}"#, "start with an empty data directory"),
        (r#"{"format_version":1,"broker_id":1,"cluster_id":"c","journals":2}"#, "to 0.6.0 first"),
        (r#"{"format_version":99,"broker_id":"in a later format"}"#, "start this node with the newer release"),
    ] {
        let hardware = SimDisk::new(1);
        open(&hardware).unwrap().0.write_clean_marker(BrokerEpoch::FIRST).unwrap();
        let disk = hardware.mount();
        let meta_path = Path::new(PATH).join(META_FILE);
        disk::replace_file(&*disk, &meta_path, meta.as_bytes()).unwrap();
        let message = open(&hardware).err().unwrap().to_string();
        assert!(message.contains(PATH) && message.contains(advice), "{message}");
        assert_eq!(disk::read_small_file(&*disk, &meta_path, 4096).unwrap().unwrap(), meta.as_bytes());
        assert!(disk.exists(&Path::new(PATH).join(CLEAN_FILE)));
    }
}

#[test]
fn a_data_dir_is_opened_although_a_later_release_has_added_fields() {
    let hardware = SimDisk::new(1);
    drop(open(&hardware).unwrap());
    let path = Path::new(PATH);
    let mut meta: serde_json::Value = read_meta(&*hardware.mount(), path).unwrap().unwrap();
    meta["cluster_id"] = "c".into();
    meta["of_a_later_release"] = true.into();
    write_meta(&*hardware.mount(), path, &meta).unwrap();
    assert_eq!(open(&hardware).unwrap().0.cluster_id().as_deref(), Some("c"));
}

#[test]
fn meta_json_survives_any_flipped_bit_and_is_treated_as_missing_if_both_copies_are_corrupt() {
    let hardware = SimDisk::new(1);
    open(&hardware).unwrap().0.bind_cluster("X").unwrap();
    let disk = hardware.mount();
    let load = || DataDirMeta::load(&*disk, Path::new(PATH), BrokerId::new(1));
    let expected = load().unwrap();
    let path = Path::new(PATH).join(META_FILE);
    let bytes = disk::read_small_file(&*disk, &path, 4096).unwrap().unwrap();
    for (byte, bit) in (0..bytes.len() as u64).flat_map(|byte| (0..8).map(move |bit| (byte, bit))) {
        hardware.flip_bit(&path, byte, bit).unwrap();
        assert_eq!(load().unwrap(), expected, "byte {byte}, bit {bit}");
        hardware.flip_bit(&path, byte, bit).unwrap();
    }
    let other_cluster = String::from_utf8(bytes).unwrap().replace('X', "Y");
    disk::replace_file(&*disk, &path, other_cluster.as_bytes()).unwrap();
    assert_eq!(load().unwrap(), None);
    disk::replace_file(&*disk, &path, b"not a file of this release").unwrap();
    assert!(matches!(load(), Err(DataDirError::Corrupt { .. })));
}

/// Opens the data directory at `path`, which gets the id `new_id` if it has none.
fn open_at(hardware: &SimDisk, path: &str, new_id: u128) -> (Arc<DataDir>, OpenedDataDir) {
    DataDir::open(hardware.mount(), Path::new(path), BrokerId::new(1), DataDirId::from_u128(new_id), 0).unwrap()
}

#[test]
fn a_data_dir_keeps_its_first_id_also_under_another_path() {
    let hardware = SimDisk::new(1);
    drop(open_at(&hardware, "/a", 7));
    hardware.crash(Crash::PowerLosingAll);
    hardware.exchange_mounts("a", "b");
    assert_eq!(open_at(&hardware, "/b", 8).0.id(), DataDirId::from_u128(7));
    assert_eq!(open_at(&hardware, "/a", 9).0.id(), DataDirId::from_u128(9));
}

#[test]
fn of_two_clones_the_one_that_was_in_use_last_keeps_the_id() {
    let hardware = SimDisk::new(1);
    let dirs = [open_at(&hardware, "/older", 7), open_at(&hardware, "/newer", 7), open_at(&hardware, "/other", 8)];
    dirs[1].0.begin_run(BrokerEpoch::new(5), BrokerEpoch::NONE).unwrap();
    give_clones_new_ids(&dirs, || DataDirId::from_u128(9)).unwrap();
    hardware.crash(Crash::PowerLosingAll);
    let ids = ["/older", "/newer", "/other"].map(|path| open_at(&hardware, path, 1).0.id());
    assert_eq!(ids, [9, 7, 8].map(DataDirId::from_u128));
}

#[test]
fn a_data_dir_accepts_one_process_at_a_time_and_one_broker_of_one_cluster() {
    let hardware = SimDisk::new(1);
    let (dir, _) = open(&hardware).unwrap();
    assert!(matches!(open(&hardware), Err(DataDirError::Locked { .. })));
    assert_eq!(dir.cluster_id(), None);
    dir.bind_cluster("c1").unwrap();
    dir.bind_cluster("c1").unwrap();
    assert!(matches!(dir.bind_cluster("c2"), Err(DataDirError::Foreign { .. })));
    hardware.crash(Crash::PowerLosingAll);
    let other = DataDir::open(hardware.mount(), Path::new(PATH), BrokerId::new(2), DataDirId::from_u128(1), 0);
    let message = other.err().unwrap().to_string();
    assert!(message.contains("broker 1") && message.contains("broker 2"), "{message}");
    assert_eq!(open(&hardware).unwrap().0.cluster_id().as_deref(), Some("c1"));
}

#[test]
fn nothing_of_a_deleted_partition_comes_back_and_a_new_topic_starts_empty() {
    for seed in 0..40 {
        let hardware = SimDisk::new(seed);
        let (dir, _) = open(&hardware).unwrap();
        let (mut old, _) = log(&dir, partition(1, 0));
        append(&mut old).unwrap();
        old.flush_and_close(Offset::new(1)).unwrap();
        block_on(dir.delete_partition(partition(1, 0))).unwrap();
        assert!(!dir.has_partition(partition(1, 0)));
        block_on(dir.delete_partition(partition(1, 0))).unwrap();
        hardware.crash(Crash::Power);
        let (dir, opened) = open(&hardware).unwrap();
        assert_eq!(opened.partitions, []);
        assert!(log(&dir, partition(2, 0)).1.created);
        let files = hardware.files();
        assert!(files.iter().all(|path| !path.to_string_lossy().contains(".deleted")), "{files:?}");
    }
}

#[test]
fn unknown_directories_in_a_data_dir_are_not_touched() {
    let hardware = SimDisk::new(1);
    let (dir, _) = open(&hardware).unwrap();
    for name in ["my-notes", "xyz.deleted", "00000000000000000000000000000001-07"] {
        dir.disk().create_dir_all(&dir.path().join(name)).unwrap();
    }
    hardware.crash(Crash::Process);
    let (dir, opened) = open(&hardware).unwrap();
    assert_eq!(opened.partitions, []);
    assert_eq!(dir.disk().read_dir(dir.path()).unwrap().iter().filter(|entry| entry.is_dir).count(), 3);
}

#[test]
fn appends_are_rejected_while_the_free_space_is_below_the_reserve() {
    let hardware = SimDisk::new(1);
    let (dir, _) = open(&hardware).unwrap();
    let (mut log_a, _) = log(&dir, partition(1, 0));
    hardware.set_capacity(hardware.used_bytes() + 2000);
    dir.refresh_space().unwrap();
    let mut appended = 0;
    while append(&mut log_a).is_ok() {
        appended += 1;
    }
    assert!((2..=4).contains(&appended), "{appended}: a burst stops before the reserve, without another look");
    assert!(dir.status().is_full());
    assert!(matches!(append(&mut log_a), Err(AppendError::DiskFull)));
    assert!(dir.status().offline_reason().is_none());
    hardware.set_capacity(u64::MAX);
    dir.refresh_space().unwrap();
    append(&mut log_a).unwrap();
}

#[test]
fn a_failed_write_to_one_log_takes_the_whole_data_dir_offline() {
    let hardware = SimDisk::new(1);
    let (dir, _) = open(&hardware).unwrap();
    let (mut log_a, _) = log(&dir, partition(1, 0));
    let (mut log_b, _) = log(&dir, partition(1, 1));
    let mut offline = dir.status().watch_offline();
    append(&mut log_b).unwrap();
    hardware.fail_writes(Some("-0/"));
    append(&mut log_a).unwrap_err();
    assert!(matches!(append(&mut log_b), Err(AppendError::Offline(_))));
    assert!(log_b.begin_sync().is_none());
    assert!(offline.has_changed().unwrap() && offline.borrow_and_update().is_some());
    assert!(dir.write_clean_marker(BrokerEpoch::FIRST).is_err());
}

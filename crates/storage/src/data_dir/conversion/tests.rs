use std::path::PathBuf;
use std::sync::Arc;

use futures::executor::block_on;
use highwater_record::{BatchBuilder, Compression, split};
use highwater_types::{
    BrokerEpoch, BrokerId, DataDirId, LeaderEpoch, PartitionId, TimestampMs, TimestampType, TopicId, TopicPartition,
};

use super::*;
use crate::data_dir::{META_FILE, read_json};
use crate::disk::sim::{Crash, Files, SimDisk, View};
use crate::{DataDir, LockedDataDir, LogConfig, LogOrigin, OpenedDataDir};

const DIR: &str = "/data";
const NOW: TimestampMs = TimestampMs::new(0);
const ORIGIN: LogOrigin = LogOrigin { run: BrokerEpoch::new(5), leader_epoch: LeaderEpoch::FIRST };
/// The directories of the fixture, by their suffixes. The last one is an operator's backup.
const SUFFIXES: [&str; 4] = ["", ".copied", ".aside", ".backup"];

fn partition() -> TopicPartition {
    TopicPartition::new(TopicId::from_u128(7), PartitionId::new(0))
}

fn log_path(suffix: &str) -> PathBuf {
    Path::new(DIR).join(format!("{}{suffix}", partition()))
}

fn open(hardware: &SimDisk) -> Result<(Arc<DataDir>, OpenedDataDir), DataDirError> {
    DataDir::open(hardware.mount(), Path::new(DIR), BrokerId::new(1), DataDirId::from_u128(1), 0)
}

/// Runs the steps of a start up to the end of the conversion.
fn lock_and_convert(hardware: &SimDisk) -> Result<(), DataDirError> {
    let mut locked = LockedDataDir::lock(hardware.mount(), Path::new(DIR), BrokerId::new(1))?;
    convert(&*locked.disk, Path::new(DIR), locked.meta.as_mut().unwrap())
}

fn write_old_meta(hardware: &SimDisk, version: u32) {
    let id = "e1556cab84428c12d192d80d0ea31473";
    let meta =
        format!(r#"{{"format_version":{version},"broker_id":1,"cluster_id":"c","data_dir_id":"{id}","journals":1}}"#);
    disk::replace_file(&*hardware.mount(), &Path::new(DIR).join(META_FILE), meta.as_bytes()).unwrap();
}

/// Encodes the sequence number, the five offsets and the journal id as 0.6.0 does.
fn old_slot(fields: [i64; 7]) -> Vec<u8> {
    let mut slot = b"HWCP".to_vec();
    slot.extend(fields.into_iter().flat_map(i64::to_be_bytes));
    let crc = crc32c::crc32c(&slot);
    slot.extend(crc.to_be_bytes());
    slot.resize(80, 0);
    slot
}

/// Returns a disk as a clean shutdown of 0.6.0 leaves it. Its log has the start 1, the high watermark 2 and the end 3.
fn old_disk(seed: u64) -> SimDisk {
    let hardware = SimDisk::new(seed);
    let (dir, _) = open(&hardware).unwrap();
    let (mut log, _) = block_on(dir.open_log(partition(), LogConfig::default(), NOW)).unwrap();
    for _ in 0..3 {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.append(NOW, None, Some(&[7; 30]), &[]).unwrap();
        let batches = split(builder.build().unwrap()).unwrap();
        log.append_leader(&batches, LeaderEpoch::FIRST, TimestampType::CreateTime, NOW).unwrap();
    }
    log.flush_and_close(Offset::new(2)).unwrap();
    dir.write_clean_marker(ORIGIN.run).unwrap();
    hardware.crash(Crash::Process);

    let mut slots = old_slot([8, 0, 0, 0, -1, -1, 77]);
    slots.resize(4096, 0);
    slots.extend(old_slot([9, 1, 3, 2, 3, -1, 0]));
    let owner = format!("{}\n{}\n{}\n", partition(), ORIGIN.run, ORIGIN.leader_epoch);
    let disk = hardware.mount();
    for path in SUFFIXES.map(log_path) {
        disk.create_dir_all(&path).unwrap();
        disk::replace_file(&*disk, &path.join("checkpoint"), &slots).unwrap();
        disk::replace_file(&*disk, &path.join("topic-id"), owner.as_bytes()).unwrap();
    }
    for name in OBSOLETE_FILES {
        disk::replace_file(&*disk, &Path::new(DIR).join(name), b"old").unwrap();
    }
    write_old_meta(&hardware, 1);
    hardware.sync_all();
    hardware
}

fn log_files(hardware: &SimDisk) -> [Files; 4] {
    SUFFIXES.map(|suffix| hardware.files_in(&log_path(suffix), View::Cached))
}

fn version(hardware: &SimDisk) -> FormatVersion {
    let header = read_json::<FormatHeader>(&*hardware.mount(), &Path::new(DIR).join(META_FILE));
    header.unwrap().unwrap().version().unwrap()
}

#[test]
fn a_converted_log_keeps_its_positions_and_needs_no_recovery() {
    let hardware = old_disk(1);
    let [.., backup_before] = log_files(&hardware);
    lock_and_convert(&hardware).unwrap();
    let [current, copied, quarantined, backup] = log_files(&hardware);
    for name in ["checkpoint", "topic-id"] {
        assert_eq!([&copied[name], &quarantined[name]], [&current[name]; 2]);
    }
    assert_eq!(backup, backup_before);
    let checkpoint = CheckpointFile::load(&*hardware.mount(), &log_path("")).unwrap().unwrap();
    assert_eq!((checkpoint.recovery_point.get(), checkpoint.high_watermark.get()), (3, 2));

    let hardware = old_disk(1);
    let (dir, opened) = open(&hardware).unwrap();
    assert_eq!((opened.was_clean, version(&hardware)), (Some(ORIGIN.run), FormatVersion::CURRENT));
    let (log, report) = block_on(dir.open_log(partition(), LogConfig::default(), NOW)).unwrap();
    assert_eq!((report.clean, report.origin), (true, Some(ORIGIN)));
    assert_eq!((log.start_offset().get(), log.end_offset().get()), (1, 3));
}

#[test]
fn a_conversion_has_the_same_result_after_a_crash_at_any_step() {
    let undisturbed = old_disk(0);
    let old = log_files(&undisturbed);
    lock_and_convert(&undisturbed).unwrap();
    let converted = log_files(&undisturbed);
    assert_ne!(converted, old);

    for crash in [Crash::Process, Crash::Power, Crash::PowerLosingAll] {
        for calls in 0.. {
            let hardware = old_disk(calls);
            hardware.end_run_after(calls);
            let is_complete = lock_and_convert(&hardware).is_ok();
            hardware.crash(crash);
            let case = format!("{crash:?} after {calls} calls");
            let is_rejected_by_previous = version(&hardware) > FormatVersion::new(3);
            assert!(is_rejected_by_previous || log_files(&hardware) == old, "{case}");

            lock_and_convert(&hardware).unwrap();
            hardware.crash(Crash::PowerLosingAll);
            assert_eq!(log_files(&hardware), converted, "{case}");
            let files = hardware.files_in(Path::new(DIR), View::Cached);
            assert!(!OBSOLETE_FILES.into_iter().any(|name| files.contains_key(name)), "{case}");
            assert_eq!(open(&hardware).unwrap().1.was_clean, Some(ORIGIN.run), "{case}");
            if is_complete {
                break;
            }
        }
    }
}

#[test]
fn a_data_dir_that_was_not_shut_down_cleanly_is_not_converted() {
    for (version, has_marker) in [(1, false), (2, false), (2, true), (3, true)] {
        let hardware = old_disk(1);
        write_old_meta(&hardware, version);
        if !has_marker {
            hardware.mount().remove_file(&Path::new(DIR).join(CLEAN_FILE)).unwrap();
        }
        let all_files = || (hardware.files_in(Path::new(DIR), View::Cached), log_files(&hardware));
        let before = all_files();
        let error = open(&hardware).err().unwrap();
        assert!(matches!(error, DataDirError::Format { format: UnsupportedFormat::Unclean, .. }), "{error}");
        assert_eq!(all_files(), before);
    }
}

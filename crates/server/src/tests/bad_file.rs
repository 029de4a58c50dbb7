//! Whole brokers, of which one starts with a single missing or unreadable file. Each of its files has its turn.

use std::path::{Path, PathBuf};

use highwater_metadata::NodeCommand;
use highwater_settings::BrokerSettings;
use highwater_storage::read_small_file;
use highwater_storage::sim::SimDisk;
use highwater_types::TopicPartition;

use super::comparison::{kill, state};
use super::harness::eventually;
use super::link::fake::Fake;
use super::whole::{start, start_with};

/// Two of these records fill a segment.
const VALUE_BYTES: usize = 400;
const RECORDS: usize = 5;

#[derive(Clone, Copy)]
enum Stop {
    Clean,
    Crash,
}

fn value(number: usize) -> String {
    number.to_string().repeat(VALUE_BYTES)
}

/// Commits records, and stops the follower and then the leader. Returns the disks of leader and follower.
async fn write_and_stop(fake: &Fake, stop: Stop) -> (TopicPartition, SimDisk, SimDisk) {
    let one = start(fake, 1, SimDisk::new(1)).await;
    let two = start(fake, 2, SimDisk::new(2)).await;
    let configs = [("min.insync.replicas", "2"), ("retention.ms", "-1"), ("segment.bytes", "1024")];
    let tp = fake.create_topic("t", &[1, 2], &configs);
    eventually(|| one.leads(tp)).await;
    for number in 0..RECORDS {
        assert_eq!(one.produce(tp, &value(number)).await.error, None);
    }
    let follower = kill(fake, two).await;
    let leader = match stop {
        Stop::Crash => kill(fake, one).await,
        Stop::Clean => {
            let (broker, broker_epoch) = (one.handle.api().partitions.me(), one.handle.api().link.broker_epoch());
            let disk = one.stop().await;
            fake.run(&NodeCommand::FenceBroker { broker, broker_epoch, reason: None }).unwrap();
            disk
        }
    };
    (tp, leader, follower)
}

/// Returns whether the segments of the log that is in use can be read, and have all records.
fn has_all_records(disk: &SimDisk, tp: TopicPartition) -> bool {
    let directory = PathBuf::from(format!("/data/{tp}"));
    let is_segment = |file: &PathBuf| file.starts_with(&directory) && file.extension().is_some_and(|e| e == "log");
    let read = |file: PathBuf| read_small_file(&*disk.mount(), &file, 1 << 20).ok().flatten().unwrap_or_default();
    let bytes: Vec<u8> = disk.files().into_iter().filter(is_segment).flat_map(read).collect();
    (0..RECORDS).all(|number| String::from_utf8_lossy(&bytes).contains(&value(number)))
}

async fn assert_each_file_is_repaired(stop: Stop, fault: fn(&SimDisk, &Path)) {
    for index in 0.. {
        let fake = Fake::start(1).await;
        let (tp, bad, intact) = write_and_stop(&fake, stop).await;
        let Some(file) = bad.files().into_iter().nth(index) else { return assert!(index > 8, "too few files") };
        println!("the bad file is {}", file.display());
        fault(&bad, &file);
        // Only the scrubber reads an old segment.
        let scrubs = |settings: &mut BrokerSettings| settings.scrub_interval_ms = 100;
        let one = start_with(&fake, 1, bad, scrubs).await;
        let two = start(&fake, 2, intact).await;
        eventually(|| state(&fake, tp).isr.len() == 2 && has_all_records(&one.disk, tp)).await;
        assert!(has_all_records(&two.disk, tp));
        assert_eq!(state(&fake, tp).unclean, None);
        for node in [one, two] {
            kill(&fake, node).await;
        }
    }
}

fn remove(disk: &SimDisk, file: &Path) {
    disk.remove_files(|other| other == file);
}

fn make_unreadable(disk: &SimDisk, file: &Path) {
    disk.make_unreadable(file, 0).unwrap();
}

#[tokio::test]
async fn a_missing_file_is_repaired_after_a_crash() {
    assert_each_file_is_repaired(Stop::Crash, remove).await;
}

#[tokio::test]
async fn a_missing_file_is_repaired_after_a_clean_shutdown() {
    assert_each_file_is_repaired(Stop::Clean, remove).await;
}

#[tokio::test]
async fn an_unreadable_file_is_repaired_after_a_crash() {
    assert_each_file_is_repaired(Stop::Crash, make_unreadable).await;
}

#[tokio::test]
async fn an_unreadable_file_is_repaired_after_a_clean_shutdown() {
    assert_each_file_is_repaired(Stop::Clean, make_unreadable).await;
}

//! More nodes are killed simultaneously than a cluster can do without. Nothing acknowledged may be lost.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use highwater_storage::RealDisk;
use highwater_storage::dump::{self, DumpItem};
use highwater_testkit::oracle::Expectations;
use highwater_testkit::{LocalClusterConfig, NodeId};

use crate::cli::succeeds;
use crate::common::{Fixture, PARTITIONS, SOON, TOPIC, broker, wait_until};

/// The broker that crashes last, loses the end of its logs, and returns first.
const BAD_BROKER: NodeId = NodeId::broker(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_9_of_all_brokers_in_the_middle_of_a_load_loses_nothing_acknowledged() {
    let mut fixture = Fixture::new().await;
    for round in 0..3 {
        let writers = fixture.start_writers_from(1 + 10 * round);
        fixture.wait_acknowledged(300).await;
        let brokers = fixture.cluster.broker_ids();
        for dead in &brokers {
            fixture.kill(broker(*dead));
        }
        for dead in brokers {
            fixture.start(broker(dead));
        }
        fixture.cluster.wait_ready(Duration::from_secs(30)).await.unwrap_or_else(|error| panic!("{error}"));
        // These writers were started before the kill, and continue by themselves.
        fixture.wait_acknowledged(300).await;
        writers.stop().await;
        fixture.wait_all_in_sync().await;
    }
    fixture.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_9_of_every_process_in_the_middle_of_a_load_loses_nothing_acknowledged() {
    let mut fixture = Fixture::new().await;
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(300).await;
    for node in fixture.cluster.running() {
        fixture.kill(node);
    }
    fixture.cluster.start_all().expect("the binary starts");
    fixture.cluster.wait_ready(Duration::from_secs(30)).await.unwrap_or_else(|error| panic!("{error}"));
    fixture.wait_acknowledged(300).await;
    writers.stop().await;
    fixture.wait_all_in_sync().await;
    fixture.check(&Expectations::default()).await;
}

/// A flipped bit on one replica must not lose data (T43, NATS #7549). The corruption is found when the batch is read,
/// at the latest, and the batch is fetched from another replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bit_flipped_on_the_disk_of_one_replica_is_repaired_and_never_served() {
    let mut fixture = Fixture::new().await;
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(1000).await;
    writers.stop().await;
    fixture.wait_all_in_sync().await;
    // This broker is the preferred leader, so it can be made to lead and to serve what is on its disk.
    let corrupt = fixture.partition(0).replicas[0];
    fixture.kill(broker(corrupt));
    // Otherwise the ISR from before the kill could pass for the one after the restart.
    fixture.wait_partitions("an ISR without it", |partitions| !partitions[0].isr.contains(&corrupt)).await;
    let topic = fixture.client.metadata().topic(TOPIC).expect("the topic is there").id;
    let data = fixture.cluster.node(broker(corrupt)).expect("the node exists").data_dir();
    for partition in 0..PARTITIONS {
        flip_a_bit(&data.join(format!("{topic}-{partition}")), |count| count / 2);
    }
    fixture.start(broker(corrupt));
    fixture.wait_all_in_sync().await;
    let moved = fixture.client.admin().elect_preferred_leaders(&[TOPIC]).await;
    moved.unwrap_or_else(|error| panic!("{error}"));
    fixture.wait_partitions("the preferred leader", |partitions| partitions[0].leader == Some(corrupt)).await;
    let report = fixture.check(&Expectations::default()).await;
    assert!(report.read >= 1000, "{report}");
    let served = data.join(format!("{topic}-0"));
    wait_until("a sound log on that disk", || is_sound(&served)).await;
}

/// Recovery takes the batch for a torn write, and truncates it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_bit_in_the_last_batch_of_the_first_broker_to_return_loses_nothing() {
    let mut fixture = Fixture::with(|config| LocalClusterConfig { controllers: 1, ..config }, |topic| topic).await;
    let topic = fixture.client.topic(TOPIC).await.expect("the topic is there").id;
    let data = fixture.cluster.node(BAD_BROKER).expect("the node exists").data_dir();
    write_to_each_partition(&fixture, "first");
    // The journal would repair a small batch.
    write_to_each_partition(&fixture, &"x".repeat(200_000));
    kill_brokers_in_turn(&mut fixture).await;
    for partition in 0..PARTITIONS {
        flip_a_bit(&data.join(format!("{topic}-{partition}")), |count| count - 1);
    }
    start_bad_broker_first(&mut fixture).await;
    assert_eq!(count_records(&fixture), 2 * PARTITIONS as usize);
}

/// The snapshot is from the broker's last run, so it looks like the disk after a crash.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_snapshot_of_the_first_broker_to_return_loses_nothing() {
    let mut fixture = Fixture::with(|config| LocalClusterConfig { controllers: 1, ..config }, |topic| topic).await;
    let data = fixture.cluster.node(BAD_BROKER).expect("the node exists").data_dir();
    let snapshot = data.with_file_name("snapshot");
    write_to_each_partition(&fixture, "before");
    fixture.cluster.pause(BAD_BROKER).expect("the broker runs");
    assert!(Command::new("cp").arg("-R").args([&data, &snapshot]).status().expect("cp runs").success());
    fixture.cluster.resume(BAD_BROKER).expect("the broker is paused");
    write_to_each_partition(&fixture, "after");
    kill_brokers_in_turn(&mut fixture).await;
    std::fs::remove_dir_all(&data).expect("the data directory can be removed");
    std::fs::rename(&snapshot, &data).expect("the snapshot can be renamed");
    start_bad_broker_first(&mut fixture).await;
    assert_eq!(count_records(&fixture), 2 * PARTITIONS as usize);
}

fn write_to_each_partition(fixture: &Fixture, value: &str) {
    for partition in 0..PARTITIONS {
        let command = format!("produce {TOPIC} --partition {partition} --timeout 30");
        succeeds(&fixture.cluster.bootstrap(), &command, &format!("{value}\n"));
    }
}

fn count_records(fixture: &Fixture) -> usize {
    let command = format!("consume {TOPIC} --from-beginning --until-end --timeout 30");
    succeeds(&fixture.cluster.bootstrap(), &command, "").lines().count()
}

/// Kills the brokers 3, 2 and 1, so that [`BAD_BROKER`] is the last leader of all partitions.
async fn kill_brokers_in_turn(fixture: &mut Fixture) {
    fixture.wait_all_in_sync().await;
    for (dead, left) in [(3, 2), (2, 1)] {
        fixture.kill(NodeId::broker(dead));
        fixture.wait_partitions("a smaller ISR", |all| all.iter().all(|partition| partition.isr.len() == left)).await;
    }
    fixture.kill(BAD_BROKER);
}

/// Starts the other brokers only once [`BAD_BROKER`] is unfenced, and so could have been elected.
async fn start_bad_broker_first(fixture: &mut Fixture) {
    for node in [BAD_BROKER, NodeId::broker(2), NodeId::broker(3)] {
        fixture.start(node);
        fixture.cluster.wait_ready(SOON).await.unwrap_or_else(|error| panic!("{error}"));
    }
    fixture.wait_all_in_sync().await;
}

fn is_sound(directory: &Path) -> bool {
    let mut sound = true;
    for segment in dump::directory(&RealDisk::new(), directory).expect("the directory is there").segments {
        let read = dump::segment(&RealDisk::new(), &segment, |item| {
            sound &= matches!(item, DumpItem::Batch { crc_ok: true, .. });
            sound
        });
        read.expect("the segment can be read");
    }
    sound
}

/// Flips a bit in the directory's first segment. `choose` gets the number of batches, and returns the index of one.
fn flip_a_bit(directory: &Path, choose: fn(usize) -> usize) {
    let segment = dump::directory(&RealDisk::new(), directory).expect("the directory is there").segments.remove(0);
    let mut batches = Vec::new();
    dump::segment(&RealDisk::new(), &segment, |item| {
        if let DumpItem::Batch { position, header, .. } = item {
            batches.push(position + header.total_len() as u64 - 1);
        }
        true
    })
    .expect("the segment can be read");
    let position = usize::try_from(batches[choose(batches.len())]).expect("the file is small");
    let mut bytes = std::fs::read(&segment).expect("the segment can be read");
    bytes[position] ^= 0x10;
    std::fs::write(&segment, bytes).expect("the segment can be written");
    assert!(!is_sound(directory));
}

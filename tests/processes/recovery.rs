//! More nodes are killed simultaneously than a cluster can do without. Nothing acknowledged may be lost.

use std::path::Path;
use std::time::Duration;

use highwater_storage::RealDisk;
use highwater_storage::dump::{self, DumpItem};
use highwater_testkit::oracle::Expectations;

use crate::common::{Fixture, PARTITIONS, TOPIC, broker, wait_until};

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
async fn a_bit_flipped_on_the_disk_of_one_replica_is_healed_and_never_served() {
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
        flip_a_bit(&data.join(format!("{topic}-{partition}")));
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

/// Flips a bit in a batch near the middle of the directory's first segment.
fn flip_a_bit(directory: &Path) {
    let segment = dump::directory(&RealDisk::new(), directory).expect("the directory is there").segments.remove(0);
    let mut batches = Vec::new();
    dump::segment(&RealDisk::new(), &segment, |item| {
        if let DumpItem::Batch { position, header, .. } = item {
            batches.push(position + header.total_len() as u64 - 1);
        }
        true
    })
    .expect("the segment can be read");
    let position = usize::try_from(batches[batches.len() / 2]).expect("the file is small");
    let mut bytes = std::fs::read(&segment).expect("the segment can be read");
    bytes[position] ^= 0x10;
    std::fs::write(&segment, bytes).expect("the segment can be written");
    assert!(!is_sound(directory));
}

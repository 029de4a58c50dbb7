//! Replicas move to another data directory of their broker while records are written: by the command line, and by
//! Kafka's protocol. Data directories are known by their ids.

use std::path::Path;
use std::time::Duration;

use highwater_client::BrokerId;
use highwater_testkit::oracle::Expectations;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
use kafka_protocol::messages::{AlterReplicaLogDirsRequest, DescribeLogDirsRequest};
use kafka_protocol::protocol::StrBytes;
use tokio::time::{Instant, sleep};

use crate::cli::{fails, succeeds};
use crate::common::{Fixture, PARTITIONS, SOON, TOPIC, broker, wait_until};
use crate::kafka::{Kafka, name};

/// Writes a second data directory into the configuration of a broker, as for a new disk. Returns its path.
fn add_data_dir(fixture: &Fixture, id: BrokerId) -> String {
    let node = fixture.cluster.node(broker(id)).expect("a node");
    let first = node.data_dir();
    let second = first.with_file_name("second").display().to_string();
    let list = |dirs: &str| format!("data_dirs = [{dirs}]");
    let text = std::fs::read_to_string(node.config_path()).expect("a configuration");
    let before = list(&format!("{first:?}"));
    assert!(text.contains(&before), "{text}");
    let text = text.replace(&before, &list(&format!("{first:?}, {second:?}")));
    std::fs::write(node.config_path(), text).expect("the file is writable");
    second
}

/// Asks a broker to move replicas to a data directory. Returns the error codes.
async fn alter(kafka: &mut Kafka, version: i16, dir: &str, partitions: Vec<i32>) -> Vec<i16> {
    let topic = AlterReplicaLogDirTopic::default().with_name(name(TOPIC)).with_partitions(partitions);
    let dir = AlterReplicaLogDir::default().with_path(StrBytes::from_string(dir.to_owned())).with_topics(vec![topic]);
    let response = kafka.call(version, &AlterReplicaLogDirsRequest::default().with_dirs(vec![dir])).await;
    response.results.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code).collect()
}

/// Returns the partitions of the topic that a broker uses in a data directory.
async fn used_in(kafka: &mut Kafka, dir: &str) -> Vec<i32> {
    let described = kafka.call(4, &DescribeLogDirsRequest::default().with_topics(None)).await;
    let results = described.results.iter().filter(|result| Path::new(&*result.log_dir) == Path::new(dir));
    let topics = results.flat_map(|result| &result.topics).filter(|topic| topic.name == name(TOPIC));
    let replicas = topics.flat_map(|topic| &topic.partitions).filter(|it| !it.is_future_key);
    let mut partitions: Vec<i32> = replicas.map(|replica| replica.partition_index).collect();
    partitions.sort_unstable();
    partitions
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_move_to_a_new_disk_of_their_broker_while_records_are_written() {
    let mut fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(100).await;
    let id = fixture.partition(0).replicas[0];
    let new_dir = add_data_dir(&fixture, id);
    fixture.cluster.stop(broker(id), SOON).await.unwrap_or_else(|error| panic!("{error}"));
    fixture.start(broker(id));
    fixture.wait_all_in_sync().await;
    succeeds(&at, &format!("topic elect-leaders {TOPIC}"), "");
    fixture.wait_partitions("the broker leads again", |all| all[0].leader == Some(id)).await;

    // It leads partition 0, and follows others in the rest.
    succeeds(&at, &format!("topic move-dir {TOPIC} --partition 0 --broker {id} --to {new_dir}"), "");
    let unknown = format!("topic move-dir {TOPIC} --partition 0 --broker {id} --to /nowhere");
    assert!(fails(&at, &unknown, "", 1).contains(&new_dir), "the message has the data directories that there are");
    let mut kafka = Kafka::connect(&fixture, id).await;
    assert_eq!(used_in(&mut kafka, &new_dir).await, [0]);
    for version in 1..=2 {
        let unknown = [ResponseError::LogDirNotFound.code()];
        assert_eq!(alter(&mut kafka, version, "/nowhere", vec![1]).await, unknown, "version {version}");
        let others = (1..=PARTITIONS as i32).collect();
        let expected = [0, 0, ResponseError::ReplicaNotAvailable.code()];
        assert_eq!(alter(&mut kafka, version, &new_dir, others).await, expected, "version {version}");
    }
    let deadline = Instant::now() + SOON;
    while used_in(&mut kafka, &new_dir).await != [0, 1, 2] {
        assert!(Instant::now() < deadline, "not all replicas have moved");
        sleep(Duration::from_millis(20)).await;
    }

    // The logs go on in their new place, also after a crash.
    fixture.wait_acknowledged(100).await;
    fixture.wait_all_in_sync().await;
    fixture.kill(broker(id));
    // The client may still have the metadata from before the crash, in which all replicas are in sync.
    fixture.wait_partitions("the broker is out of sync", |all| all.iter().all(|one| !one.isr.contains(&id))).await;
    fixture.start(broker(id));
    fixture.wait_acknowledged(100).await;
    fixture.wait_all_in_sync().await;
    let mut kafka = Kafka::connect(&fixture, id).await;
    assert_eq!(used_in(&mut kafka, &new_dir).await, [0, 1, 2]);

    // A single command empties the disk, which then gets no logs until it is uncordoned.
    assert!(succeeds(&at, &format!("cluster empty-dir {id} {new_dir}"), "").contains("is empty and cordoned"));
    assert!(used_in(&mut kafka, &new_dir).await.is_empty());
    assert!(succeeds(&at, "cluster describe", "").contains("is cordoned"));
    assert_eq!(alter(&mut kafka, 2, &new_dir, vec![0]).await, [ResponseError::InvalidReplicaAssignment.code()]);
    succeeds(&at, &format!("cluster uncordon {id} {new_dir}"), "");
    succeeds(&at, &format!("topic move-dir {TOPIC} --partition 0 --broker {id} --to {new_dir}"), "");
    fixture.wait_acknowledged(100).await;
    writers.stop().await;
    fixture.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_on_an_empty_mount_point_names_the_data_dir_that_it_misses() {
    let mut fixture = Fixture::new().await;
    let id = fixture.leader(0);
    let node = fixture.cluster.node(broker(id)).expect("a node");
    let path = node.data_dir();
    let log = node.log_path();
    let listed = fixture.client.admin().data_dirs(id).await.expect("the broker responds");
    let dir_id = listed[0].state.id.expect("the data directory has an id").to_string();
    assert!(std::fs::read_to_string(path.join("meta.json")).expect("a meta file").contains(&dir_id));
    assert!(succeeds(&fixture.cluster.bootstrap(), "cluster describe --output json", "").contains(&dir_id));

    fixture.kill(broker(id));
    std::fs::rename(&path, path.with_file_name("unmounted")).expect("the data directory can be renamed");
    fixture.start(broker(id));
    let names_it = |line: &str| line.contains("is missing") && line.contains(&dir_id);
    wait_until("the broker names the data directory", || {
        std::fs::read_to_string(&log).is_ok_and(|log| log.lines().any(names_it))
    })
    .await;
}

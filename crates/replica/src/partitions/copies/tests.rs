use std::path::Path;

use highwater_metadata::{Record, TopicState};
use highwater_settings::BrokerSettings;
use highwater_storage::sim::{SimDisk, View};
use highwater_types::TopicId;

use super::*;
use crate::partition::Acks;
use crate::testing::{ME, TestReplicas, batch, broker, partition_of, settings, three_brokers};

/// Kills the broker, lets `change` change its disk, and starts it with `settings`. `was_unfenced` says whether it was
/// in the run that ends.
async fn restart_with(
    test: TestReplicas,
    was_unfenced: bool,
    settings: &BrokerSettings,
    change: impl FnOnce(&SimDisk),
) -> TestReplicas {
    let mut image = test.image.clone();
    let mut me = image.broker(broker(ME)).unwrap().clone();
    if was_unfenced {
        me.served_epoch = me.broker_epoch;
        me.served_data_dirs = test.partitions.data_dir_paths();
    }
    me.broker_epoch = me.broker_epoch.next();
    image.replay(&Record::BrokerRegistered { broker: me }).unwrap();
    let disk = test.kill().await;
    change(&disk);
    TestReplicas::start_with(disk, image, settings).await
}

async fn restart(test: TestReplicas, was_unfenced: bool, change: impl FnOnce(&SimDisk)) -> TestReplicas {
    restart_with(test, was_unfenced, &settings(ME), change).await
}

fn with_data_dirs(paths: &[&str]) -> BrokerSettings {
    BrokerSettings { data_dirs: paths.iter().map(Into::into).collect(), ..settings(ME) }
}

/// Copies the data directory `/a`, which has no logs, to `/clone`. The copy names no run, because a broker does not
/// start with a copy from a run that ended uncleanly.
fn clone_data_dir(disk: &SimDisk) {
    disk.mount().create_dir_all(Path::new("/clone")).unwrap();
    let files = disk.files_in(Path::new("/a"), View::Cached);
    for (name, content) in files.into_iter().filter(|(name, _)| name != "runs") {
        highwater_storage::replace_file(&*disk.mount(), &Path::new("/clone").join(name), &content).unwrap();
    }
}

/// Creates a partition whose only in-sync replica is this broker, which does not hear of it.
fn create_unheard_partition(test: &mut TestReplicas) -> TopicPartition {
    let id = TopicId::from_u128(1);
    let partitions = vec![PartitionState::new(vec![broker(ME), broker(2)], vec![broker(ME)])];
    let topic = TopicState::new(id, "new".parse().unwrap(), partitions, BTreeMap::new());
    test.replay(Record::TopicCreated { topic });
    partition_of(id, 0)
}

fn remove_log(disk: &SimDisk, tp: TopicPartition) {
    disk.remove_files(|file| file.to_string_lossy().contains(&tp.to_string()));
}

#[tokio::test]
async fn a_removed_log_is_lost_however_it_was_created() {
    for (durability, bulk_creation_logs_min) in [("sync", 1), ("sync", 100), ("replicated", 1), ("replicated", 100)] {
        let settings = BrokerSettings { bulk_creation_logs_min, ..settings(ME) };
        let mut test = TestReplicas::start_with(SimDisk::new(1), three_brokers(), &settings).await;
        let tp = partition_of(test.create_topic(1, &[ME], &[("durability", durability)]).await, 0);
        test.append(tp, Acks::All, None, batch(&["a"])).await.unwrap();
        for was_unfenced in [true, false, false] {
            test = restart(test, was_unfenced, |disk| remove_log(disk, tp)).await;
            assert_eq!(test.partitions.lost(), [tp].into(), "{durability}, {bulk_creation_logs_min}");
        }
    }
}

/// Starts a broker with these data directories. Without a journal they are small.
async fn start_in(paths: &[&str]) -> TestReplicas {
    let settings = BrokerSettings { journal_bytes: 0, ..with_data_dirs(paths) };
    TestReplicas::start_with(SimDisk::new(1), three_brokers(), &settings).await
}

#[tokio::test]
async fn a_missing_log_may_return_unless_each_data_dir_is_there_under_any_path() {
    let cases: [(&[&str], bool); 5] = [
        (&["/a", "/moved"], false),
        (&["/new", "/moved", "/clone", "/a"], false),
        (&["/a"], true),
        (&["/a", "/b"], true),
        (&["/a", "/clone"], true),
    ];
    for (paths, may_return) in cases {
        let mut test = start_in(&["/a", "/b"]).await;
        create_unheard_partition(&mut test);
        let change = |disk: &SimDisk| {
            disk.exchange_mounts("b", "moved");
            clone_data_dir(disk);
        };
        let test = restart_with(test, true, &with_data_dirs(paths), change).await;
        let reported = (!test.partitions.lost().is_empty(), test.partitions.lost_may_return());
        assert_eq!(reported, (true, may_return), "{paths:?}");
    }
}

#[tokio::test]
async fn a_clone_that_was_in_use_beside_its_original_is_missed() {
    for left in ["/a", "/clone"] {
        let test = start_in(&["/a"]).await;
        let mut test = restart_with(test, true, &with_data_dirs(&["/a", "/clone"]), clone_data_dir).await;
        create_unheard_partition(&mut test);
        let test = restart_with(test, true, &with_data_dirs(&[left]), |_| {}).await;
        assert!(test.partitions.lost_may_return(), "{left}");
    }
}

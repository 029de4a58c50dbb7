//! Whole brokers after a crash of both replicas, of which one returns from a snapshot.

use std::path::PathBuf;

use highwater_metadata::{NodeCommand, PartitionState};
use highwater_storage::read_small_file;
use highwater_storage::sim::{Crash, SimDisk};
use highwater_types::TopicPartition;

use super::harness::eventually;
use super::link::fake::Fake;
use super::whole::{Node, start};

const BEFORE: &str = "before the snapshot";
const AFTER: &str = "after the snapshot";

pub(super) fn state(fake: &Fake, tp: TopicPartition) -> PartitionState {
    fake.image().partition(tp).unwrap().clone()
}

/// Kills the broker's process, and fences the broker.
pub(super) async fn kill(fake: &Fake, node: Node) -> SimDisk {
    let broker = node.handle.api().partitions.me();
    let broker_epoch = node.handle.api().link.broker_epoch();
    node.handle.api().link.close().await;
    node.disk.crash(Crash::Process);
    // A late heartbeat would unfence the broker, and these controllers have no timeout that fences it again.
    eventually(|| !fake.has_session(broker)).await;
    fake.run(&NodeCommand::FenceBroker { broker, broker_epoch, reason: None }).unwrap();
    node.disk
}

/// Commits two records, and kills both brokers. Returns broker 1, which runs on a snapshot with the first record and
/// has reported its log end, and the disk of broker 2.
async fn restart_from_snapshot(fake: &Fake, policy: &str) -> (TopicPartition, Node, SimDisk) {
    let one = start(fake, 1, SimDisk::new(1)).await;
    let two = start(fake, 2, SimDisk::new(2)).await;
    let tp = fake.create_topic(
        "t",
        &[1, 2],
        &[("min.insync.replicas", "2"), ("retention.ms", "-1"), ("unclean.leader.election", policy)],
    );
    eventually(|| one.leads(tp)).await;
    assert_eq!(one.produce(tp, BEFORE).await.error, None);
    one.disk.keep_copy();
    assert_eq!(one.produce(tp, AFTER).await.error, None);
    let intact = kill(fake, two).await;
    let restored = kill(fake, one).await;
    restored.put_back();
    let one = start(fake, 1, restored).await;
    eventually(|| !state(fake, tp).log_ends().is_empty()).await;
    (tp, one, intact)
}

#[tokio::test]
async fn a_snapshot_that_starts_first_costs_no_record() {
    let fake = Fake::start(1).await;
    let (tp, _one, intact) = restart_from_snapshot(&fake, "none").await;
    assert_eq!(fake.image().elections_awaiting_timeout(), []);
    let two = start(&fake, 2, intact).await;
    eventually(|| two.leads(tp) && state(&fake, tp).isr.len() == 2).await;
    let partition = two.handle.api().partitions.find(tp).unwrap();
    eventually(|| partition.positions().unwrap().1.get() == 2).await;
    assert_eq!(two.read(tp).await, [BEFORE, AFTER]);
    assert_eq!(state(&fake, tp).unclean, None);
}

#[tokio::test]
async fn a_better_log_that_returns_after_the_timeout_is_quarantined() {
    let fake = Fake::start(1).await;
    let (tp, one, intact) = restart_from_snapshot(&fake, "balanced").await;
    fake.run(&NodeCommand::TimeOutElections { partitions: fake.image().elections_awaiting_timeout() }).unwrap();
    assert!(state(&fake, tp).unclean.unwrap().timed_out);
    let two = start(&fake, 2, intact).await;
    eventually(|| one.leads(tp) && state(&fake, tp).isr.len() == 2).await;
    assert_eq!(one.read(tp).await, [BEFORE]);

    let disk = two.stop().await;
    let segment = PathBuf::from(format!("/data/{tp}.aside/{:020}.log", 0));
    let bytes = read_small_file(&*disk.mount(), &segment, 1 << 20).unwrap().expect("the old log is kept");
    assert!(String::from_utf8_lossy(&bytes).contains(AFTER));
}

//! Tests of the audit lines about groups, with complete brokers.

use std::io::{self, Write};
use std::sync::Arc;

use highwater_broker::requests::{Caller, CommitOffsets, names};
use highwater_coordination::ProducerIdentity;
use highwater_coordination::group::{JoinRequest, LeavingMember, OffsetCommit};
use highwater_types::{LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, TopicPartition};
use parking_lot::Mutex;
use tracing::Dispatch;
use tracing::subscriber::NoSubscriber;

use super::classic::{find_coordinator, group, join, joining, requests, send_until_ready};
use super::transactions::start_with_producers;

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    /// Collects the lines of this thread, until the second value is dropped.
    fn capture() -> (Self, impl Sized) {
        let log = Self::default();
        let writer = log.clone();
        // With a single dispatcher, `tracing` would disable the lines that another test's thread reaches first.
        let second = Dispatch::new(NoSubscriber::new());
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
        (log, (second, tracing::subscriber::set_default(subscriber)))
    }

    /// Returns the only line about `action`.
    fn line(&self, action: &str) -> String {
        let text = String::from_utf8(self.0.lock().clone()).unwrap();
        let lines: Vec<_> = text.lines().filter(|line| line.contains(&format!("audit: {action} "))).collect();
        assert_eq!(lines.len(), 1, "{lines:?}");
        lines[0].to_owned()
    }
}

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns `tp` a thousand times, and as many partitions that do not exist.
fn padded(tp: TopicPartition) -> Vec<TopicPartition> {
    (1..=1000).flat_map(|number| [tp, TopicPartition::new(tp.topic, PartitionId::new(number))]).collect()
}

#[tokio::test]
async fn changes_of_offsets_by_a_non_member_name_each_existing_partition_once() {
    let (log, _capture) = Log::capture();
    let (_fake, node, tp, [producer]) = start_with_producers(["t"]).await;
    let caller = Caller::local();
    find_coordinator(&node).await;
    send_until_ready(|| requests(&node).list_groups(&caller)).await.unwrap();

    let producer = ProducerIdentity {
        id: ProducerId::new(producer.producer_id),
        epoch: ProducerEpoch::new(producer.producer_epoch.try_into().unwrap()),
    };
    let offset = |(partition, offset)| OffsetCommit {
        partition,
        offset: Offset::new(offset),
        leader_epoch: LeaderEpoch::new(0),
        metadata: String::new(),
    };
    let offsets = padded(tp).into_iter().zip(0..).map(offset).collect();
    let commit = CommitOffsets { group: group(), member: None, instance: None, offsets };
    // A producer without group metadata commits like this in each transaction.
    for _ in 0..3 {
        let id = || names::transactional_id("t").unwrap();
        let send =
            || requests(&node).commit_offsets_in_transaction(&caller, commit.clone(), id(), producer, true, None);
        send_until_ready(send).await.unwrap();
    }
    let line = log.line("commit offsets as a non-member");
    assert!(line.contains(r#"details="data-0 at 1998; in a transaction of t""#), "{line}");

    let _ = requests(&node).delete_offsets(&caller, group(), padded(tp)).await;
    assert!(log.line("delete offsets").contains(r#"details="data-0""#));
    let _ = requests(&node).delete_queue_offsets(&caller, group(), vec![tp.topic; 1000]).await;
    assert!(log.line("delete queue offsets").contains(r#"details="data""#));
    node.stop().await;
}

#[tokio::test]
async fn a_static_member_that_is_removed_by_a_leave_request_has_a_line() {
    let (log, _capture) = Log::capture();
    let (_fake, node, _, []) = start_with_producers([]).await;
    find_coordinator(&node).await;
    let instance = |name| names::instance_id(name).unwrap();
    join(&node, JoinRequest { instance: instance("one"), ..joining("") }).await;
    let members = ["stranger", "one"].map(|name| LeavingMember { member: None, instance: instance(name) });
    requests(&node).leave_group(&Caller::local(), group(), members.into()).await.unwrap();
    assert!(log.line("remove group member").contains(r#"details="one" outcome="done""#));
    node.stop().await;
}

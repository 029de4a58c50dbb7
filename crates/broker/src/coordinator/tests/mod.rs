//! Tests of the coordinator runtime with a simple shard ([`Register`]), on one broker. The test plays its follower.

mod register;

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use highwater_coordination::ProducerIdentity;
use highwater_metadata::{PartitionState, Record, TopicState};
use highwater_record::{EndTransactionMarker, TransactionResult};
use highwater_replica::partition::{EndedBy, TransactionEnd};
use highwater_replica::testing::{TestReplicas, eventually, settings, soon};
use highwater_storage::sim::SimDisk;
use highwater_types::*;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::register::{Register, Rejection, Request};
use super::{CallError, CoordinatorAction, CoordinatorRuntime, RuntimeConfig};
use crate::access::AccessControl;

const TOPIC: &str = GROUPS_TOPIC;
const P: PartitionId = PartitionId::new(0);
type Response = Result<Option<String>, CallError<Rejection>>;

/// A broker that leads the only partition of an internal topic, and runs its coordinator.
struct TestCoordinator {
    broker: TestReplicas,
    tp: TopicPartition,
    runtime: Arc<CoordinatorRuntime<Register>>,
    actions: mpsc::UnboundedReceiver<CoordinatorAction<String>>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl TestCoordinator {
    /// Creates the partition on brokers 1 (the leader) and 2. Records are committed when broker 2 acknowledges them.
    async fn start() -> Self {
        Self::create_on(TestReplicas::start().await).await
    }

    async fn create_on(mut broker: TestReplicas) -> Self {
        let id = TopicId::from_u128(0xc0);
        let replicas = vec![BrokerId::new(1), BrokerId::new(2)];
        let configs = [("durability".to_owned(), "replicated".to_owned())].into();
        let partitions = vec![PartitionState::new(replicas.clone(), replicas)];
        let topic = TopicState::new(id, TOPIC.parse().unwrap(), partitions, configs);
        broker.replay(Record::TopicCreated { topic });
        broker.apply().await;
        Self::start_on(broker, TopicPartition::new(id, P), Duration::from_millis(10)).await
    }

    /// Starts a runtime on a broker that has the partition.
    async fn start_on(broker: TestReplicas, tp: TopicPartition, metadata_delay: Duration) -> Self {
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let config = RuntimeConfig { topic: TOPIC, decompressed_bytes_max: 1 << 20, metadata_delay };
        let access = Arc::new(AccessControl::new(Vec::new(), false));
        let clock = broker.clock.clone();
        let partitions = Arc::clone(&broker.partitions);
        let (runtime, actions) =
            CoordinatorRuntime::start(config, &tasks, &stop, clock, partitions, access, Register::default);
        Self { broker, tp, runtime, actions, tasks, stop }
    }

    async fn wait_until_loaded(&self) {
        eventually(|| self.runtime.loaded_partitions() == [P]).await;
    }

    fn ask(&self, request: Request) -> JoinHandle<Response> {
        let runtime = Arc::clone(&self.runtime);
        tokio::spawn(async move { runtime.call(P, request).await })
    }

    fn set(&self, key: &str, value: &str) -> JoinHandle<Response> {
        self.ask(Request::Set(key.into(), value.into()))
    }

    fn get(&self, key: &str) -> JoinHandle<Response> {
        self.ask(Request::Get(key.into()))
    }

    fn log_end(&self) -> i64 {
        self.broker.log_end(self.tp)
    }

    async fn wait_for_log_end(&self, end: i64) {
        eventually(|| self.log_end() == end).await;
    }

    /// Has the follower acknowledge the whole log, which commits it.
    fn commit(&self) {
        self.broker.acknowledge(self.tp, 2, self.log_end());
    }

    /// Sets a value, and waits until that is committed.
    async fn set_and_commit(&self, key: &str, value: &str) {
        let before = self.log_end();
        let set = self.set(key, value);
        self.wait_for_log_end(before + 1).await;
        self.commit();
        soon(set).await.unwrap().unwrap();
    }

    async fn change_leader(&mut self, leader: u32) {
        let tp = self.tp;
        let change = |state: &mut PartitionState| {
            state.leadership = Some(BrokerId::new(leader)).into();
            // No controller responds to proposals here, and a leader needs this to commit its inherited log.
            state.abandoned_epochs = Some(state.leader_epoch..state.leader_epoch.next());
        };
        self.broker.change(tp, change).await;
    }

    async fn end(self) {
        self.stop.cancel();
        self.tasks.close();
        soon(self.tasks.wait()).await;
    }
}

/// Lets all tasks run until they wait for time to pass, or for the follower.
async fn settle() {
    for _ in 0..200 {
        tokio::task::yield_now().await;
    }
}

fn is_lost(response: &Response) -> bool {
    let Err(error @ CallError::Lost { .. }) = response else { return false };
    error.code() == Ok(ErrorCode::NotCoordinator) && error.outcome_is_unknown()
}

#[tokio::test]
async fn other_tasks_run_between_calls_that_take_long() {
    let test = TestCoordinator::start().await;
    test.wait_until_loaded().await;
    let mut calls: FuturesUnordered<_> =
        (0..10).map(|_| test.runtime.call(P, Request::Work(super::shard_driver::TURN))).collect();
    let written = test.runtime.call(P, Request::Set("a".into(), "1".into()));
    tokio::select! {
        biased;
        first = calls.next() => assert_eq!(first, Some(Ok(None))),
        _ = written => panic!("the follower has not acknowledged the record"),
    }
    assert_eq!(test.log_end(), 0, "the last call was handled before the first one's caller ran");
}

#[tokio::test]
async fn responses_and_actions_are_held_back_until_their_state_is_committed_reads_included() {
    let mut test = TestCoordinator::start().await;
    test.wait_until_loaded().await;
    let set = test.set("a", "1");
    test.wait_for_log_end(1).await;
    let get = test.get("a");
    let rejected = test.ask(Request::Reject);
    settle().await;
    assert!(!set.is_finished() && !get.is_finished() && !rejected.is_finished());
    assert!(test.actions.try_recv().is_err());
    test.commit();
    assert_eq!(soon(set).await.unwrap(), Ok(None));
    assert_eq!(soon(get).await.unwrap(), Ok(Some("1".into())));
    assert_eq!(soon(rejected).await.unwrap(), Err(CallError::Shard(Rejection)));
    assert_eq!(soon(test.actions.recv()).await.unwrap().action, "set a");
    // Everything is committed, so a read returns immediately.
    assert_eq!(soon(test.get("a")).await.unwrap(), Ok(Some("1".into())));
    test.end().await;
}

#[tokio::test]
async fn a_shard_is_loaded_once_its_log_can_be_opened() {
    let broker = TestReplicas::start().await;
    broker.disk.set_capacity(broker.disk.used_bytes());
    let test = TestCoordinator::create_on(broker).await;
    settle().await;
    assert_eq!(test.broker.partitions.unopened(), [test.tp].into());
    test.broker.disk.set_capacity(u64::MAX);
    eventually(|| test.broker.partitions.may_reopen()).await;
    test.broker.partitions.reopen().await;
    test.wait_until_loaded().await;
    test.set_and_commit("a", "1").await;
    test.end().await;
}

/// A broker with newer metadata may have sent the client here. librdkafka would not repeat its request for offsets.
#[tokio::test]
async fn a_request_waits_for_newer_metadata_before_it_is_rejected() {
    let mut test = TestCoordinator::start().await;
    test.wait_until_loaded().await;
    test.change_leader(2).await;
    eventually(|| test.runtime.loaded_partitions().is_empty()).await;
    let TestCoordinator { broker, tp, .. } = test;
    let mut test = TestCoordinator::start_on(broker, tp, Duration::from_secs(10)).await;
    let get = test.get("a");
    settle().await;
    assert!(!get.is_finished());
    test.change_leader(1).await;
    assert!(matches!(soon(get).await.unwrap(), Err(CallError::Loading { .. })));
    test.end().await;
}

#[tokio::test]
async fn a_replaced_coordinator_responds_to_nobody_and_reloads_its_log_when_it_leads_again() {
    let mut test = TestCoordinator::start().await;
    test.wait_until_loaded().await;
    test.set_and_commit("a", "1").await;
    let action = soon(test.actions.recv()).await.unwrap();
    let set = test.set("a", "2");
    let get = test.get("a");
    let waits = test.ask(Request::AwaitChange("b".into()));
    test.wait_for_log_end(2).await;
    settle().await;
    test.change_leader(2).await;
    assert!(is_lost(&soon(set).await.unwrap()));
    assert!(is_lost(&soon(get).await.unwrap()), "the value that it read may be lost");
    assert!(is_lost(&soon(waits).await.unwrap()));
    soon(action.unloaded.cancelled()).await;
    eventually(|| test.runtime.loaded_partitions().is_empty()).await;
    let rejected = soon(test.get("a")).await.unwrap().unwrap_err();
    assert_eq!(rejected.leader().map(|(leader, _)| leader), Some(BrokerId::new(2)));
    assert!(matches!(rejected, CallError::NotCoordinator { .. }) && !rejected.outcome_is_unknown());

    test.change_leader(1).await;
    settle().await;
    assert!(test.runtime.loaded_partitions().is_empty(), "the records in its log are not committed yet");
    assert!(matches!(soon(test.get("a")).await.unwrap(), Err(CallError::Loading { .. })));
    test.commit();
    test.wait_until_loaded().await;
    assert_eq!(soon(test.get("a")).await.unwrap(), Ok(Some("2".into())));
    test.end().await;
}

#[tokio::test]
async fn after_a_kill_the_coordinator_has_the_same_state_transactions_included() {
    let test = TestCoordinator::start().await;
    test.wait_until_loaded().await;
    test.set_and_commit("a", "1").await;
    let committed = producer(7);
    let aborted = producer(8);
    for (end, (writer, commit)) in (2..).step_by(2).zip([(committed, true), (aborted, false)]) {
        let set = test.ask(Request::SetInTransaction(writer, format!("of-{}", writer.id), "x".into()));
        test.wait_for_log_end(end).await;
        test.commit();
        soon(set).await.unwrap().unwrap();
        assert_eq!(
            soon(test.get(&format!("of-{}", writer.id))).await.unwrap(),
            Ok(None),
            "the transaction is still open"
        );
        let result = if commit { TransactionResult::Commit } else { TransactionResult::Abort };
        let marker = EndTransactionMarker { result, coordinator_epoch: 0 };
        let producer = ProducerIdentity { epoch: writer.epoch.next(), ..writer };
        let ended = TransactionEnd { producer, marker, by: EndedBy::Coordinator };
        let runtime = Arc::clone(&test.runtime);
        let marked = tokio::spawn(async move { runtime.append_marker(P, ended).await });
        test.wait_for_log_end(end + 1).await;
        settle().await;
        assert!(!marked.is_finished());
        test.commit();
        soon(marked).await.unwrap().unwrap();
    }
    let state = soon(test.ask(Request::Dump)).await.unwrap().unwrap();
    assert_eq!(state.as_deref(), Some("a=1 of-7=x"));

    let TestCoordinator { broker, tp, tasks, stop, .. } = test;
    stop.cancel();
    tasks.close();
    soon(tasks.wait()).await;
    let image = broker.image.clone();
    let disk: SimDisk = broker.kill().await;
    let broker = TestReplicas::start_with(disk, image, &settings(1)).await;
    let test = TestCoordinator::start_on(broker, tp, Duration::from_millis(10)).await;
    test.commit();
    test.wait_until_loaded().await;
    assert_eq!(soon(test.ask(Request::Dump)).await.unwrap().unwrap(), state);
    test.end().await;
}

#[tokio::test]
async fn a_request_that_was_verified_before_its_transaction_ended_is_not_written_afterwards() {
    let test = TestCoordinator::start().await;
    test.wait_until_loaded().await;
    let of = producer(7);
    let set = |guard| {
        let runtime = Arc::clone(&test.runtime);
        let request = Request::SetInTransaction(of, "a".into(), "1".into());
        tokio::spawn(async move { runtime.call_guarded(P, request, None, guard).await })
    };
    // The transaction was open when its coordinator was asked. The producer keeps its epoch for the next transaction,
    // so the epoch does not show that this request is late.
    let late = test.runtime.guard(P, of).unwrap();
    let marker = EndTransactionMarker { result: TransactionResult::Abort, coordinator_epoch: 0 };
    let by = EndedBy::CoordinatorInEpoch { sequence: 1, leader_epoch: highwater_types::LeaderEpoch::NONE };
    let commit = async {
        test.wait_for_log_end(1).await;
        test.commit();
    };
    tokio::join!(soon(test.runtime.append_marker(P, TransactionEnd { producer: of, marker, by })), commit).0.unwrap();
    assert_eq!(soon(set(late)).await.unwrap(), Err(CallError::Outdated));
    assert_eq!(test.log_end(), 1);
    // This request belongs to the next transaction.
    let in_time = test.runtime.guard(P, of).unwrap();
    let written = set(in_time);
    test.wait_for_log_end(2).await;
    test.commit();
    soon(written).await.unwrap().unwrap();
    test.end().await;
}

fn producer(id: i64) -> ProducerIdentity {
    ProducerIdentity { id: ProducerId::new(id), epoch: ProducerEpoch::new(0) }
}

#[tokio::test]
async fn a_request_that_can_t_be_appended_does_not_reach_the_shard() {
    let mut test = TestCoordinator::start().await;
    test.wait_until_loaded().await;
    test.set_and_commit("a", "1").await;
    let tp = test.tp;
    test.broker.change(tp, |state| state.isr.retain(|id| id.get() == 1)).await;
    let rejected = soon(test.set("a", "2")).await.unwrap().unwrap_err();
    assert_eq!(rejected.code(), Ok(ErrorCode::CoordinatorNotAvailable));
    assert_eq!(test.log_end(), 1);
    test.broker.change(tp, |state| state.isr = state.replicas.clone()).await;
    test.commit();
    assert_eq!(soon(test.get("a")).await.unwrap(), Ok(Some("1".into())));
    test.end().await;
}

#[tokio::test]
async fn after_a_failed_append_the_shard_is_reloaded_and_waiting_callers_get_an_error() {
    let test = TestCoordinator::start().await;
    test.wait_until_loaded().await;
    test.set_and_commit("a", "1").await;
    let waits = test.ask(Request::AwaitChange("b".into()));
    settle().await;
    // The disk has no room for this record. Only the write itself shows it.
    test.broker.disk.set_capacity(test.broker.disk.used_bytes());
    let set = test.set("a", &"x".repeat(8 << 20));
    assert!(is_lost(&soon(set).await.unwrap()));
    assert!(is_lost(&soon(waits).await.unwrap()));
    test.broker.disk.set_capacity(u64::MAX);
    test.wait_until_loaded().await;
    assert_eq!((soon(test.get("a")).await.unwrap(), test.log_end()), (Ok(Some("1".into())), 1));
    test.set_and_commit("a", "2").await;
    test.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_writes_when_it_is_loaded_waits_until_it_can_append() {
    for is_disk_full in [true, false] {
        let mut test = TestCoordinator::start().await;
        test.wait_until_loaded().await;
        test.set_and_commit(register::OBSOLETE, "1").await;
        let tp = test.tp;
        test.change_leader(2).await;
        if is_disk_full {
            test.broker.disk.set_capacity(test.broker.disk.used_bytes());
        }
        let lead = |state: &mut PartitionState| {
            state.leadership = Some(BrokerId::new(1)).into();
            state.isr.retain(|id| is_disk_full || id.get() == 1);
        };
        test.broker.change(tp, lead).await;
        // The clock is paused. This advances it through many retries, in which the driver must not spin.
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(soon(test.get("a")).await.unwrap().is_err());
        assert_eq!(test.log_end(), 1);

        test.broker.disk.set_capacity(u64::MAX);
        test.broker.change(tp, |state| state.isr = state.replicas.clone()).await;
        test.wait_for_log_end(2).await;
        test.commit();
        assert_eq!(soon(test.get(register::OBSOLETE)).await.unwrap(), Ok(None));
        test.end().await;
    }
}

#[tokio::test]
async fn a_shard_with_an_unreadable_record_rejects_requests() {
    let mut test = TestCoordinator::start().await;
    test.wait_until_loaded().await;
    test.set_and_commit(register::POISON, "1").await;
    test.change_leader(2).await;
    test.change_leader(1).await;
    test.commit();
    let why = soon(async {
        loop {
            match test.get("a").await.unwrap() {
                Err(CallError::Unavailable { why }) => return why,
                _ => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        }
    })
    .await;
    assert!(why.contains("offset 0"), "{why}");
    test.end().await;
}

#[tokio::test]
async fn calls_that_get_into_the_queue_after_a_discard_get_responses_if_the_shard_can_t_be_loaded_again() {
    let test = TestCoordinator::start().await;
    test.wait_until_loaded().await;
    // The shard can write this record, and can't read it when it loads.
    test.set_and_commit(register::POISON, "1").await;
    test.broker.disk.set_capacity(test.broker.disk.used_bytes());
    let set = test.set("a", &"x".repeat(8 << 20));
    // These are more calls than the queue has room for. The last of them get in only once the failed append has
    // discarded the shard.
    let behind: Vec<_> = (0..2_000).map(|_| test.get("a")).collect();
    assert!(is_lost(&soon(set).await.unwrap()));
    for response in behind {
        soon(response).await.unwrap().unwrap_err();
    }
    test.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_request_to_all_shards_waits_for_one_that_loads_and_never_leaves_it_out() {
    let mut test = TestCoordinator::start().await;
    test.wait_until_loaded().await;
    let runtime = Arc::clone(&test.runtime);
    let list = || runtime.call_all(|| Request::Get("a".into()));
    let _uncommitted = test.set("a", "1");
    test.wait_for_log_end(1).await;
    test.change_leader(2).await;
    assert_eq!((soon(list()).await, runtime.is_fully_loaded()), (Ok(Vec::new()), true));

    test.change_leader(1).await;
    assert_eq!((soon(list()).await, runtime.is_fully_loaded()), (Err(CallError::Loading { partition: P }), false));
    let (listed, ()) = tokio::join!(biased; soon(list()), async { test.commit() });
    assert_eq!(listed, Ok(vec![(P, Some("1".into()))]));
    test.end().await;
}

#[tokio::test]
async fn a_deleted_topic_unloads_its_coordinators() {
    let mut test = TestCoordinator::start().await;
    test.wait_until_loaded().await;
    let waits = test.ask(Request::AwaitChange("b".into()));
    settle().await;
    test.broker.replay(Record::TopicDeleted { topic: test.tp.topic, at: TimestampMs::NONE });
    test.broker.apply().await;
    assert!(is_lost(&soon(waits).await.unwrap()));
    eventually(|| test.runtime.loaded_partitions().is_empty()).await;
    let rejected = soon(test.get("a")).await.unwrap().unwrap_err();
    assert_eq!(rejected.code(), Ok(ErrorCode::CoordinatorNotAvailable));
    test.end().await;
}

#[tokio::test]
async fn timers_fire_and_the_shard_is_told_of_new_topics() {
    let mut test = TestCoordinator::start().await;
    test.wait_until_loaded().await;
    test.set_and_commit("a", "1").await;
    let set = test.ask(Request::ExpireAfter("a".into(), Duration::from_millis(20)));
    soon(set).await.unwrap().unwrap();
    // The timer writes a tombstone.
    test.wait_for_log_end(2).await;
    test.commit();
    assert_eq!(soon(test.get("a")).await.unwrap(), Ok(None));
    assert_eq!(
        soon(test.ask(Request::Topics)).await.unwrap(),
        Ok(Some(String::new())),
        "the shard is not told of internal topics"
    );
    test.broker.create_topic(1, &[1], &[]).await;
    let topics = soon(async {
        loop {
            let topics = test.ask(Request::Topics).await.unwrap().unwrap().unwrap();
            if !topics.is_empty() {
                return topics;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    assert!(topics.starts_with("topic-"), "{topics}");
    test.end().await;
}

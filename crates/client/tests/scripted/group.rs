//! The group consumer, against a fake coordinator.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use highwater_client::{
    ConsumeError, ConsumerConfig, ConsumerRecord, ErrorCode, GroupCommitter, GroupConfig, GroupConsumer,
    IsolationLevel, Offset, OffsetReset, OffsetToCommit, Outcome, PartitionId, RebalanceListener, TopicName,
};

use tokio::sync::Notify;

use crate::fake::{Fake, OnCall, OnFetch, error, soon, until};

pub fn config() -> GroupConfig {
    let fetching = ConsumerConfig::default().fetch_wait_max(Duration::from_millis(50));
    GroupConfig::new("g").consumer(fetching).auto_commit_interval(Duration::from_secs(3600))
}

/// Starts a cluster with a topic "t", whose partitions have 100 records each.
pub async fn cluster(brokers: u32, partitions: u32) -> Arc<Fake> {
    let fake = Fake::start(brokers).await;
    fake.create_topic("t", &vec![1; partitions as usize]);
    for partition in 0..partitions {
        append(&fake, partition, 0..100);
    }
    fake
}

pub fn append(fake: &Fake, partition: u32, numbers: std::ops::Range<usize>) {
    let values: Vec<String> = numbers.map(|number| number.to_string()).collect();
    for batch in values.chunks(10) {
        let batch: Vec<&str> = batch.iter().map(String::as_str).collect();
        fake.with_log("t", partition, |log| log.append_values(&batch));
    }
}

pub async fn member(fake: &Fake, config: GroupConfig) -> GroupConsumer {
    fake.client().await.group_consumer(config).unwrap()
}

pub async fn poll(consumer: &mut GroupConsumer) -> Vec<ConsumerRecord> {
    soon(consumer.poll(Duration::from_secs(10))).await.unwrap()
}

/// Returns the committed offsets by partition.
pub fn committed(fake: &Fake) -> BTreeMap<u32, i64> {
    let state = fake.lock();
    let group = state.coordination.groups.get("g");
    group.map(|g| g.committed.iter().map(|((_, p), o)| (*p, o.offset)).collect()).unwrap_or_default()
}

pub fn members(fake: &Fake) -> usize {
    fake.lock().coordination.groups.get("g").map_or(0, |group| group.members.len())
}

/// Polls until `holds` returns true. Panics if that takes too long.
async fn poll_until(consumer: &mut GroupConsumer, holds: impl Fn(&GroupConsumer) -> bool) {
    soon(async {
        while !holds(consumer) {
            consumer.poll(Duration::from_millis(20)).await.unwrap();
        }
    })
    .await;
}

#[tokio::test]
async fn positions_are_committed_with_their_leader_epochs_and_checked_when_reading_goes_on() {
    let fake = cluster(1, 1).await;
    let mut one = member(&fake, config()).await;
    one.subscribe("t");
    let records = poll(&mut one).await;
    let offset = OffsetToCommit { metadata: "so far".into(), ..OffsetToCommit::after(&records[41]) };
    soon(one.commit_sync(&[offset])).await.unwrap();
    let partitions = one.assignment();
    let found = soon(one.committed(&partitions)).await.unwrap();
    assert_eq!((found[0].position.offset.get(), found[0].metadata.as_str()), (42, "so far"));
    drop(one);
    until("it has left", || members(&fake) == 0).await;
    fake.lock().fetched.clear();
    let mut two = member(&fake, config()).await;
    two.subscribe("t");
    assert_eq!(poll(&mut two).await[0].offset.get(), 42);
    let asked = fake.lock().fetched[0].1.partitions[0].clone();
    assert_eq!((asked.fetch_offset, asked.last_fetched_epoch), (42, 5));
}

#[tokio::test]
async fn the_offsets_of_a_topic_that_the_client_does_not_see_are_not_reported_as_absent() {
    let fake = cluster(1, 1).await;
    let hidden = [(TopicName::new("hidden").unwrap(), PartitionId::new(0))];
    let error = soon(member(&fake, config()).await.committed(&hidden)).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::UnknownTopic);
}

#[tokio::test]
async fn a_log_that_was_truncated_below_the_committed_offset_is_reported_and_not_reset() {
    let fake = cluster(1, 1).await;
    let mut one = member(&fake, config()).await;
    one.subscribe("t");
    let records = poll(&mut one).await;
    soon(one.commit_sync(&[OffsetToCommit::after(&records[89])])).await.unwrap();
    soon(one.close()).await.unwrap();
    fake.on_fetch([OnFetch::Diverge { leader_epoch: 4, end_offset: 50 }]);
    let mut two = member(&fake, config().offset_reset(OffsetReset::Latest)).await;
    two.subscribe("t");
    let error = soon(two.poll(Duration::from_secs(10))).await.unwrap_err();
    let ConsumeError::LogTruncated { diverged_at, .. } = error else { panic!("{error}") };
    soon(two.seek("t", 0, diverged_at)).await.unwrap();
    assert_eq!(poll(&mut two).await[0].offset.get(), 50);
}

#[derive(Clone, Default)]
struct Events(Arc<Mutex<Vec<Event>>>);

/// A call of the listener, with the partitions.
type Event = (&'static str, Vec<u32>);

impl Events {
    fn note(&self, what: &'static str, partitions: &[(TopicName, PartitionId)]) {
        let mut partitions: Vec<u32> = partitions.iter().map(|(_, partition)| partition.get()).collect();
        partitions.sort_unstable();
        self.0.lock().push((what, partitions));
    }
    fn all(&self) -> Vec<Event> {
        self.0.lock().clone()
    }
}

#[highwater_client::async_trait]
impl RebalanceListener for Events {
    async fn assigned(&mut self, partitions: &[(TopicName, PartitionId)], _: &GroupCommitter) {
        self.note("assigned", partitions);
    }
    async fn revoked(&mut self, partitions: &[(TopicName, PartitionId)], committer: &GroupCommitter) {
        self.note("revoked", partitions);
        for (topic, partition) in partitions {
            let position = highwater_client::Position {
                offset: Offset::new(77),
                leader_epoch: highwater_client::LeaderEpoch::new(5),
            };
            // The fake cluster gives this id to its first topic.
            let topic_id = highwater_client::TopicId::from_bytes([1; 16]);
            let offset = OffsetToCommit {
                topic: topic.to_string(),
                topic_id,
                partition: *partition,
                position,
                metadata: String::new(),
            };
            committer.commit(&[offset]).await.unwrap();
        }
    }
    async fn lost(&mut self, partitions: &[(TopicName, PartitionId)]) {
        self.note("lost", partitions);
    }
}

#[tokio::test]
async fn a_second_member_takes_over_where_the_first_one_committed_while_it_still_held_the_partition() {
    let fake = cluster(1, 2).await;
    let events = Events::default();
    let mut one = member(&fake, config().auto_commit(false)).await;
    one.subscribe_with("t", events.clone());
    poll(&mut one).await;
    assert_eq!(events.all(), [("assigned", vec![0, 1])]);
    let mut two = member(&fake, config()).await;
    two.subscribe("t");
    let (taken, ()) = tokio::join!(poll(&mut two), poll_until(&mut one, |_| events.all().len() >= 2));
    let moved = taken[0].partition.get();
    assert_eq!(events.all()[1], ("revoked", vec![moved]));
    // The listener has committed this offset before the partition was given up.
    assert_eq!(taken[0].offset.get(), 77);
    assert_eq!(one.assignment().len(), 1);
    drop(two);
    until("the second one has left", || members(&fake) == 1).await;
    poll_until(&mut one, |one| one.assignment().len() >= 2).await;
    assert_eq!(events.all()[2], ("assigned", vec![moved]));
}

#[tokio::test]
async fn a_fenced_member_loses_its_partitions_and_joins_again() {
    let fake = cluster(1, 2).await;
    let events = Events::default();
    let mut one = member(&fake, config()).await;
    one.subscribe_with("t", events.clone());
    poll(&mut one).await;
    fake.lock().coordination.groups.get_mut("g").unwrap().members.clear();
    until("it has joined again", || members(&fake) == 1).await;
    poll_until(&mut one, |_| events.all().len() >= 3).await;
    assert_eq!(events.all()[1..], [("lost", vec![0, 1]), ("assigned", vec![0, 1])]);
}

/// A listener whose first call of each method never returns.
#[derive(Clone, Default)]
struct StuckAtFirst {
    events: Events,
    stuck: Arc<Notify>,
}

impl StuckAtFirst {
    async fn note(&self, what: &'static str, partitions: &[(TopicName, PartitionId)]) {
        let is_first = self.events.all().iter().all(|(known, _)| *known != what);
        self.events.note(what, partitions);
        if is_first {
            self.stuck.notify_one();
            std::future::pending::<()>().await;
        }
    }
}

#[highwater_client::async_trait]
impl RebalanceListener for StuckAtFirst {
    async fn assigned(&mut self, partitions: &[(TopicName, PartitionId)], _: &GroupCommitter) {
        self.note("assigned", partitions).await;
    }
    async fn revoked(&mut self, partitions: &[(TopicName, PartitionId)], _: &GroupCommitter) {
        self.note("revoked", partitions).await;
    }
    async fn lost(&mut self, partitions: &[(TopicName, PartitionId)]) {
        self.note("lost", partitions).await;
    }
}

#[tokio::test]
async fn the_next_poll_repeats_a_call_of_the_listener_in_which_a_poll_was_dropped() {
    let fake = cluster(1, 2).await;
    let listener = StuckAtFirst::default();
    let mut one = member(&fake, config()).await;
    one.subscribe_with("t", listener.clone());
    let drop_poll_when_stuck = async |one: &mut GroupConsumer| {
        tokio::select! {
            () = soon(listener.stuck.notified()) => {}
            polled = one.poll(Duration::from_secs(100)) => panic!("the listener has not returned: {polled:?}"),
        }
    };
    drop_poll_when_stuck(&mut one).await;
    poll(&mut one).await;
    assert_eq!(listener.events.all(), [("assigned", vec![0, 1]), ("assigned", vec![0, 1])]);

    fake.lock().coordination.groups.get_mut("g").unwrap().members.clear();
    until("it has joined again", || members(&fake) == 1).await;
    drop_poll_when_stuck(&mut one).await;
    poll(&mut one).await;
    let lost = ("lost", vec![0, 1]);
    assert_eq!(listener.events.all()[2..], [lost.clone(), lost, ("assigned", vec![0, 1])]);

    let mut two = member(&fake, config()).await;
    two.subscribe("t");
    drop_poll_when_stuck(&mut one).await;
    soon(one.poll(Duration::ZERO)).await.unwrap();
    let [.., first, second] = &listener.events.all()[..] else { panic!("at least two events") };
    assert_eq!((first.0, first), ("revoked", second));
}

#[tokio::test]
async fn polls_that_are_dropped_before_the_coordinator_responds_get_and_give_up_partitions() {
    let fake = cluster(1, 2).await;
    fake.lock().coordination.offsets_latency = Duration::from_millis(100);
    let mut one = member(&fake, config()).await;
    one.subscribe("t");
    let short_poll = async |one: &mut GroupConsumer| {
        // An error means that the poll was dropped.
        let _ = tokio::time::timeout(Duration::from_millis(10), one.next()).await;
    };
    soon(async {
        while one.assignment().len() < 2 {
            short_poll(&mut one).await;
        }
    })
    .await;
    let mut two = member(&fake, config()).await;
    two.subscribe("t");
    soon(async {
        while one.assignment().len() > 1 {
            short_poll(&mut one).await;
        }
    })
    .await;
    poll(&mut two).await;
}

#[tokio::test]
async fn p5_offsets_of_lost_partitions_are_not_committed_after_the_member_has_joined_again() {
    let fake = cluster(1, 1).await;
    let mut one = member(&fake, config()).await;
    one.subscribe("t");
    poll(&mut one).await;
    fake.lock().coordination.groups.get_mut("g").unwrap().members.clear();
    until("it has joined again", || members(&fake) == 1).await;
    until("it knows that", || one.group_metadata().member_epoch.get() > 1).await;
    let rejected = soon(one.commit()).await.unwrap_err();
    assert_eq!((rejected.code, rejected.outcome), (ErrorCode::UnknownMemberId, Outcome::NotApplied));
    soon(one.close()).await.unwrap();
    assert_eq!(committed(&fake), BTreeMap::new());
}

/// The coordinator can't be reached, so the member has to find out by its own clock.
#[tokio::test]
async fn p5_a_member_drops_its_partitions_before_the_coordinator_gives_them_to_others() {
    let fake = cluster(1, 1).await;
    let events = Events::default();
    let mut one = member(&fake, config()).await;
    one.subscribe_with("t", events.clone());
    poll(&mut one).await;
    {
        let mut state = fake.lock();
        state.coordination.groups.get_mut("g").unwrap().session_timeout_ms = 500;
    }
    let heartbeats = |fake: &Fake| fake.lock().coordination.count("group_heartbeat");
    let before = heartbeats(&fake);
    until("it knows the time-out", || heartbeats(&fake) > before + 2).await;
    fake.lock().coordination.is_unreachable = true;
    // The member loses its partitions long before the request timeout. So the commit ends early.
    let cut_off = soon(one.commit()).await.unwrap_err();
    assert_eq!((cut_off.code, cut_off.outcome), (ErrorCode::UnknownMemberId, Outcome::Unknown));
    assert_eq!(soon(one.poll(Duration::ZERO)).await.unwrap(), []);
    assert_eq!(events.all(), [("assigned", vec![0]), ("lost", vec![0])]);
    fake.lock().coordination.is_unreachable = false;
    // The coordinator still has the member, and assigns the same partition again. Reading begins at the last commit.
    assert_eq!(poll(&mut one).await[0].offset.get(), 0);
    assert_eq!((members(&fake), events.all()[2].clone()), (1, ("assigned", vec![0])));
}

#[tokio::test]
async fn a_member_that_does_not_poll_leaves_the_group_and_comes_back_with_the_next_poll() {
    let fake = cluster(1, 1).await;
    let events = Events::default();
    let mut one = member(&fake, config().max_poll_interval(Duration::from_millis(200))).await;
    one.subscribe_with("t", events.clone());
    poll(&mut one).await;
    until("it has left", || members(&fake) == 0).await;
    assert_eq!(fake.lock().coordination.groups["g"].left, [-1]);
    let rejected = soon(one.commit()).await.unwrap_err();
    assert_eq!(rejected.code, ErrorCode::UnknownMemberId);
    // Records that were not committed are returned again.
    assert_eq!(poll(&mut one).await[0].offset.get(), 0);
    assert_eq!(events.all()[1..], [("lost", vec![0]), ("assigned", vec![0])]);
}

#[tokio::test]
async fn a_static_member_says_that_it_may_be_back() {
    let fake = cluster(1, 1).await;
    let mut one = member(&fake, config().instance_id(Some("i".into()))).await;
    one.subscribe("t");
    poll(&mut one).await;
    soon(one.close()).await.unwrap();
    let state = fake.lock();
    let group = &state.coordination.groups["g"];
    assert_eq!((group.left.clone(), group.heartbeats[0].instance_id.as_str()), (vec![-2], "i"));
}

#[tokio::test]
async fn a_commit_with_a_stale_member_epoch_is_repeated_with_the_new_one() {
    let fake = cluster(1, 1).await;
    let mut one = member(&fake, config()).await;
    one.subscribe("t");
    poll(&mut one).await;
    {
        let mut state = fake.lock();
        let state = &mut *state;
        state.coordination.on("commit_offsets", [OnCall::Reject(error(ErrorCode::StaleMemberEpoch))]);
        state.coordination.groups.get_mut("g").unwrap().rebalance(&state.topics);
    }
    soon(one.commit()).await.unwrap();
    assert_eq!(committed(&fake), BTreeMap::from([(0, 100)]));
}

#[tokio::test]
async fn the_coordinator_is_followed_when_it_moves() {
    let fake = cluster(2, 1).await;
    let mut one = member(&fake, config()).await;
    one.subscribe("t");
    poll(&mut one).await;
    fake.lock().coordination.coordinator = 2;
    soon(one.commit()).await.unwrap();
    assert_eq!(committed(&fake), BTreeMap::from([(0, 100)]));
    let heartbeats =
        |fake: &Fake| fake.lock().coordination.calls.iter().filter(|c| **c == ("group_heartbeat", 2)).count();
    until("heartbeats go there too", || heartbeats(&fake) > 2).await;
    assert_eq!(members(&fake), 1);
}

#[tokio::test]
async fn a_final_rejection_is_returned_and_a_temporary_one_is_retried() {
    let fake = cluster(1, 1).await;
    let passing =
        [ErrorCode::CoordinatorLoadInProgress, ErrorCode::CoordinatorNotAvailable].map(error).map(OnCall::Reject);
    fake.lock().coordination.on("group_heartbeat", passing);
    fake.lock().coordination.on("group_heartbeat", [OnCall::ServeThenFail(error(ErrorCode::Unavailable))]);
    let mut one = member(&fake, config()).await;
    one.subscribe("t");
    poll(&mut one).await;
    fake.lock().coordination.on("group_heartbeat", [OnCall::Reject(error(ErrorCode::FencedInstanceId))]);
    let rejected = soon(async {
        loop {
            if let Err(error) = one.poll(Duration::from_millis(20)).await {
                break error;
            }
        }
    })
    .await;
    assert!(matches!(rejected, ConsumeError::Group { code: ErrorCode::FencedInstanceId, .. }), "{rejected}");
    assert!(one.assignment().is_empty());
}

#[tokio::test]
async fn a_paused_partition_stays_assigned_without_returning_records() {
    let fake = cluster(1, 2).await;
    let mut fetching = config();
    fetching.consumer.isolation = IsolationLevel::ReadCommitted;
    fetching.consumer.poll_records_max = 1;
    let mut one = member(&fake, fetching).await;
    one.subscribe("t");
    let first = poll(&mut one).await[0].clone();
    let paused = first.partition.get();
    let other = 1 - first.partition.get();
    one.pause("t", paused).unwrap();
    for _ in 0..50 {
        assert_eq!(poll(&mut one).await[0].partition.get(), other);
    }
    assert_eq!((one.assignment().len(), one.position("t", paused).unwrap().offset.get()), (2, 1));
    one.resume("t", paused).unwrap();
    one.pause("t", other).unwrap();
    assert_eq!(poll(&mut one).await[0].offset.get(), 1);
    assert!(fake.lock().fetched.iter().all(|(_, request)| request.isolation_level == 1));
}

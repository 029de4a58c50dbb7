//! Members of a consumer group that record their assignments, reads and commits in the history.

use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use highwater_client::{
    Client, CommitError, ConsumeError, ConsumerRecord, GroupCommitter, GroupConfig, Offset, OffsetToCommit,
    PartitionId, RebalanceListener, StartAt, TopicName, async_trait,
};
use highwater_types::ErrorCode;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::readers::read_event;
use super::{Fallible, OwnRuntime, PAUSE, is_caused_by_administrator};
use crate::history::{Event, History, PartitionName, Subscription, reader_of};
use crate::oracle::unread;

/// A member commits after about this many records, and at least this often.
const COMMIT_EVERY: usize = 50;
const COMMIT_AT_LEAST: Duration = Duration::from_millis(200);
/// The pause between two searches of the history for unread records.
const UNREAD_INTERVAL: Duration = Duration::from_millis(500);

/// A running member. It has a runtime of its own, so that it can be killed like a process.
pub struct Member {
    number: u32,
    history: History,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
    runtime: OwnRuntime,
}

impl Member {
    /// Starts member `number` of the group that `config` names. A member that is started again needs a new number.
    /// The member commits by itself, so `auto_commit` is turned off.
    ///
    /// # Panics
    /// If no thread can be started.
    pub fn start(bootstrap: &str, history: &History, number: u32, topic: &str, config: GroupConfig) -> Self {
        let runtime = OwnRuntime::start(format!("member-{number}"));
        let (stop, stopping) = watch::channel(false);
        let bootstrap = bootstrap.to_owned();
        let topic = topic.to_owned();
        let recorded = history.clone();
        let task = runtime.spawn(async move {
            let client = Client::connect(&bootstrap).await.expect("the cluster is there");
            run_member(&client, recorded, number, &topic, config, stopping).await;
        });
        Self { number, history: history.clone(), stop, task, runtime }
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    /// Commits what the member has read, and leaves the group.
    ///
    /// # Panics
    /// If the member has panicked.
    pub async fn close(self) {
        self.stop.send_replace(true);
        let ended = self.task.await;
        drop(self.runtime);
        ended.expect("a member does not panic");
    }

    /// Kills the member. It commits nothing more, and nobody is told.
    pub fn kill(self) {
        self.history.record(Event::MemberGone { member: self.number });
        self.task.abort();
        drop(self.runtime);
    }
}

/// Reads as member `number` until told to stop. Then it commits what it has read, and leaves the group.
///
/// # Panics
/// On an error that a retry can't help.
pub async fn run_member(
    client: &Client,
    history: History,
    number: u32,
    topic: &str,
    config: GroupConfig,
    mut stopping: watch::Receiver<bool>,
) {
    let group: Arc<str> = config.group_id.as_str().into();
    let recorder = Arc::new(MemberRecorder { history, group, number, state: Mutex::default() });
    let config = config.auto_commit(false);
    let join = || {
        let mut consumer = client.group_consumer(config.clone()).expect("the settings of a test's member");
        consumer.subscribe_with(topic, AssignmentRecorder(Arc::clone(&recorder)));
        consumer
    };
    let mut consumer = join();
    let mut last_commit = Instant::now();
    loop {
        let polled = tokio::select! {
            biased;
            _ = stopping.wait_for(|stop| *stop) => break,
            polled = consumer.poll(Duration::from_millis(50)) => polled,
        };
        match polled {
            Ok(records) => records.iter().for_each(|record| recorder.record_read(record)),
            // Coordinators and leaders are unavailable now and then in these tests.
            Err(error) if error.is_retriable() => {}
            Err(error) if is_caused_by_administrator(&recorder.history, topic, error.code()) => sleep(PAUSE).await,
            // The log was truncated below the position of this member. The oracle decides whether that was allowed.
            Err(ConsumeError::LogTruncated { partition, diverged_at, .. }) => {
                recorder.record_seek(topic, partition, diverged_at);
                match consumer.seek(topic, partition, StartAt::Offset(diverged_at)).await {
                    // The partition belongs to another member by now.
                    Ok(()) | Err(ConsumeError::NotAssigned { .. }) => {}
                    Err(error) => recorder.history.fail_client(&format!("member {number} can't go back: {error}")),
                }
            }
            // The error is fatal, as in Kafka, and the application starts a new consumer. The oracle decides whether it
            // was allowed.
            Err(error) if error.code() == ErrorCode::FencedInstanceId => {
                recorder.history.record(Event::InstanceFenced { group: Arc::clone(&recorder.group), member: number });
                let _ = consumer.close().await;
                consumer = join();
            }
            Err(error) => recorder.history.fail_client(&format!("member {number} can't go on: {error}")),
        }
        if recorder.uncommitted() >= COMMIT_EVERY || last_commit.elapsed() >= COMMIT_AT_LEAST {
            last_commit = Instant::now();
            // If the commit fails, the next one covers these records too, or the next owner is given them again.
            let _ = recorder.commit(&consumer.committer(), |_, _| true).await;
        }
    }
    let _ = recorder.commit(&consumer.committer(), |_, _| true).await;
    // The partitions go to other members whether or not this succeeds.
    let _ = consumer.close().await;
}

/// Waits until the group was given every acknowledged record, except for those that a loss lets it skip. Then records
/// that the group stops.
///
/// # Errors
/// If that takes longer than `patience`.
pub async fn all_is_read(history: &History, subscription: Subscription, patience: Duration) -> Fallible<()> {
    let deadline = Instant::now() + patience;
    loop {
        let unread = unread(&history.events(), &subscription);
        let Some(one) = unread.first() else { break };
        if Instant::now() >= deadline {
            let group = &subscription.group;
            return Err(format!("group {group} was not given {} record(s), such as {one}", unread.len()).into());
        }
        sleep(UNREAD_INTERVAL).await;
    }
    history.record(Event::GroupStops(subscription));
    Ok(())
}

/// Waits until the group has no members. A member that died stays in the group until its session times out.
///
/// # Errors
/// If that takes longer than `patience`.
pub async fn all_have_left(client: &Client, group: &str, patience: Duration) -> Fallible<()> {
    let deadline = Instant::now() + patience;
    loop {
        let found = match client.admin().describe_group(group).await {
            Ok(group) if group.members.is_empty() => return Ok(()),
            Ok(group) => format!("{} member(s) are left", group.members.len()),
            // Faults may have destroyed the group. The oracle judges whether that is excused.
            Err(error) if error.code == ErrorCode::GroupIdNotFound => return Ok(()),
            Err(error) => error.to_string(),
        };
        if Instant::now() >= deadline {
            return Err(format!("group {group} is not empty after {patience:?}: {found}").into());
        }
        sleep(PAUSE).await;
    }
}

/// Records the events of one member in the history, and remembers how far it has read its partitions.
struct MemberRecorder {
    history: History,
    group: Arc<str>,
    number: u32,
    state: Mutex<ReadProgress>,
}

#[derive(Default)]
struct ReadProgress {
    /// For each partition, the offset after the last record that was read, and how many records before it are not
    /// committed.
    read: BTreeMap<(TopicName, PartitionId), (OffsetToCommit, usize)>,
    /// The number of assignments so far. Each makes the member a new reader in the history: a partition that comes
    /// back may continue at an offset that another member committed.
    lives: u32,
}

impl MemberRecorder {
    fn lock(&self) -> MutexGuard<'_, ReadProgress> {
        self.state.lock()
    }

    fn reader(&self, lives: u32) -> u32 {
        reader_of(self.number, lives)
    }

    fn record_read(&self, record: &ConsumerRecord) {
        let mut state = self.lock();
        let reader = self.reader(state.lives);
        let next = OffsetToCommit::after(record);
        let entry = state.read.entry((record.topic.clone(), record.partition)).or_insert_with(|| (next.clone(), 0));
        *entry = (next, entry.1 + 1);
        drop(state);
        self.history.record(read_event(reader, &record.topic.as_str().into(), record));
    }

    fn record_seek(&self, topic: &str, partition: PartitionId, to: Offset) {
        let reader = self.reader(self.lock().lives);
        let tp = PartitionName::new(topic, partition.get());
        self.history.record(Event::Sought { reader, partition: tp, to: Some(to) });
    }

    fn uncommitted(&self) -> usize {
        self.lock().read.values().map(|(_, count)| count).sum()
    }

    async fn commit(
        &self,
        committer: &GroupCommitter,
        wanted: impl Fn(&TopicName, PartitionId) -> bool,
    ) -> Result<(), CommitError> {
        let offsets: Vec<OffsetToCommit> = {
            let state = self.lock();
            let of = state.read.iter().filter(|((topic, id), (_, count))| *count > 0 && wanted(topic, *id));
            of.map(|(_, (offset, _))| offset.clone()).collect()
        };
        if offsets.is_empty() {
            return Ok(());
        }
        let began = self.history.now();
        committer.commit(&offsets).await?;
        for offset in &offsets {
            self.history.record(Event::Committed {
                group: Arc::clone(&self.group),
                member: self.number,
                partition: PartitionName::new(&offset.topic, offset.partition.get()),
                offset: offset.position.offset,
                began,
            });
        }
        let mut state = self.lock();
        for ((topic, id), (read, count)) in &mut state.read {
            if offsets.iter().any(|offset| {
                offset.topic == topic.as_str() && offset.partition == *id && offset.position == read.position
            }) {
                *count = 0;
            }
        }
        Ok(())
    }

    fn record_release(&self, partitions: &[(TopicName, PartitionId)]) {
        for (topic, id) in partitions {
            self.lock().read.remove(&(topic.clone(), *id));
            let group = Arc::clone(&self.group);
            let partition = PartitionName::new(topic.as_str(), id.get());
            self.history.record(Event::Released { group, member: self.number, partition });
        }
    }
}

struct AssignmentRecorder(Arc<MemberRecorder>);

#[async_trait]
impl RebalanceListener for AssignmentRecorder {
    async fn assigned(&mut self, partitions: &[(TopicName, PartitionId)], _: &GroupCommitter) {
        self.0.lock().lives += 1;
        for (topic, id) in partitions {
            let group = Arc::clone(&self.0.group);
            let partition = PartitionName::new(topic.as_str(), id.get());
            self.0.history.record(Event::Assigned { group, member: self.0.number, partition });
        }
    }

    async fn revoked(&mut self, partitions: &[(TopicName, PartitionId)], committer: &GroupCommitter) {
        let given_up = |topic: &TopicName, id| partitions.iter().any(|(name, other)| name == topic && *other == id);
        // If the commit fails, the next owner reads these records again.
        let _ = self.0.commit(committer, given_up).await;
        self.0.record_release(partitions);
    }

    async fn lost(&mut self, partitions: &[(TopicName, PartitionId)]) {
        self.0.record_release(partitions);
    }
}

//! The coordinator shards of one internal topic on this broker. Starts and stops them as leadership moves, and passes
//! requests to them.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use highwater_coordination::{ProducerIdentity, Shard, TopicInfo, Topics, partition_for_id};
use highwater_metadata::{ClusterImage, TopicState};
use highwater_replica::partition::{TransactionEnd, TransactionGuard};
use highwater_replica::{Clock, Partitions};
use highwater_security::ShareOwner;
use highwater_types::{BrokerId, LeaderEpoch, PartitionId, TopicPartition, is_internal_topic};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::CallError;
use super::shard_driver::{QueuedCall, ShardDriver, ShardPhase};
use crate::access::AccessControl;

/// The number of calls that can wait in one shard's queue. With more, callers wait for room in the queue.
const QUEUE_LENGTH: usize = 1024;
/// The time for which a request to all shards waits for those that are not loaded. Some clients do not retry such a
/// request.
const LOAD_WAIT: Duration = Duration::from_secs(2);
const LOAD_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The configuration of a [`CoordinatorRuntime`].
pub struct RuntimeConfig {
    /// The name of the internal topic that stores the state of the shards.
    pub topic: &'static str,
    /// The most bytes to which a compressed batch of the topic may decompress.
    pub decompressed_bytes_max: usize,
    /// The time for which a request waits for newer metadata before it is rejected. This broker's metadata may be
    /// older than that of the broker that sent the client here.
    pub metadata_delay: Duration,
}

/// Work that a shard has asked for. The decision behind it is committed.
#[derive(Debug)]
pub struct CoordinatorAction<A> {
    /// The partition of the internal topic whose shard requested the work. That shard gets the result through
    /// [`CoordinatorRuntime::call`].
    pub partition: PartitionId,
    /// Cancelled when the shard is discarded. The work can be dropped then, because the next shard calls for it again
    /// if it is still to be done.
    pub unloaded: CancellationToken,
    pub action: A,
}

/// State that all shard drivers of a runtime share.
pub(super) struct DriverContext<S: Shard> {
    pub clock: Clock,
    pub partitions: Arc<Partitions>,
    /// Creates an empty shard.
    pub make: Box<dyn Fn() -> S + Send + Sync>,
    pub actions: mpsc::UnboundedSender<CoordinatorAction<S::Action>>,
    /// The topics that groups can subscribe to.
    pub topics: watch::Sender<Topics>,
    pub decompressed_bytes_max: usize,
    /// The estimated memory of all loaded shards.
    pub bytes: AtomicUsize,
}

/// The runtime's side of a shard that is loaded, or is being loaded.
struct ShardHandle<S: Shard> {
    epoch: LeaderEpoch,
    calls: mpsc::Sender<QueuedCall<S>>,
    phase: watch::Receiver<ShardPhase>,
    unload: CancellationToken,
}

type Shards<S> = BTreeMap<TopicPartition, ShardHandle<S>>;

/// Runs the shards of one kind of coordinator. A broker has one runtime for groups, and one for transactions.
pub struct CoordinatorRuntime<S: Shard> {
    topic: &'static str,
    metadata_delay: Duration,
    access: Arc<AccessControl>,
    context: Arc<DriverContext<S>>,
    shards: Mutex<Shards<S>>,
}

impl<S> CoordinatorRuntime<S>
where
    S: Shard + Send + 'static,
    S::Request: Send,
    S::Response: Send,
    S::Error: Send,
    S::Action: Send,
{
    /// Starts a runtime, which runs until `stopping` is cancelled. `make` creates an empty shard. The returned receiver
    /// gets the actions of all shards; those of one shard are in order.
    pub(crate) fn start(
        config: RuntimeConfig,
        tasks: &TaskTracker,
        stopping: &CancellationToken,
        clock: Clock,
        partitions: Arc<Partitions>,
        access: Arc<AccessControl>,
        make: impl Fn() -> S + Send + Sync + 'static,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<CoordinatorAction<S::Action>>) {
        let (actions, wanted) = mpsc::unbounded_channel();
        let RuntimeConfig { topic, decompressed_bytes_max, metadata_delay } = config;
        let make = Box::new(make);
        let topics = watch::Sender::default();
        let bytes = AtomicUsize::new(0);
        let context = DriverContext { clock, partitions, make, actions, topics, decompressed_bytes_max, bytes };
        let this =
            Arc::new(Self { topic, metadata_delay, access, context: Arc::new(context), shards: Mutex::default() });
        tasks.spawn(Arc::clone(&this).follow_metadata(tasks.clone(), stopping.clone()));
        (this, wanted)
    }

    /// Returns the estimated memory of the loaded shards.
    pub(crate) fn bytes(&self) -> usize {
        self.context.bytes.load(Ordering::Relaxed)
    }

    async fn follow_metadata(self: Arc<Self>, tasks: TaskTracker, stopping: CancellationToken) {
        let mut images = self.context.partitions.images();
        let mut seen: Arc<ClusterImage> = Arc::default();
        loop {
            let image = Arc::clone(&images.borrow_and_update());
            if image.version != seen.version {
                self.apply_metadata(&image, &seen, &tasks);
                seen = image;
            }
            tokio::select! {
                biased;
                () = stopping.cancelled() => break,
                changed = images.changed() => if changed.is_err() { break },
            }
        }
        std::mem::take(&mut *self.lock()).values().for_each(|shard| shard.unload.cancel());
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Shards<S>> {
        self.shards.lock()
    }

    /// Starts a driver for each partition of the internal topic that this broker has begun to lead. Ends the drivers
    /// of those that it no longer leads in the same leader epoch.
    fn apply_metadata(&self, image: &ClusterImage, seen: &ClusterImage, tasks: &TaskTracker) {
        let known = self.context.topics.borrow().clone();
        let topics = update_topics(known, image, seen)
            .with_acls(self.access.acls_of(image))
            .with_feature_level(image.feature_level);
        self.context.topics.send_if_modified(|current| {
            let is_new = *current != topics;
            if is_new {
                *current = topics;
            }
            is_new
        });
        let me = self.context.partitions.me();
        let mine: BTreeMap<TopicPartition, LeaderEpoch> = image
            .topic_by_name(self.topic)
            .into_iter()
            .flat_map(|topic| topic.iter())
            .filter(|(_, state)| state.leader() == Some(me))
            .map(|(tp, state)| (tp, state.leader_epoch))
            .collect();
        let mut shards = self.lock();
        shards.retain(|tp, shard| {
            let stays = mine.get(tp) == Some(&shard.epoch);
            if !stays {
                shard.unload.cancel();
            }
            stays
        });
        for (tp, epoch) in mine {
            if shards.contains_key(&tp) {
                continue;
            }
            let Ok(partition) = self.context.partitions.find(tp) else { continue };
            let (calls, queue) = mpsc::channel(QUEUE_LENGTH);
            let (phase_sender, phase) = watch::channel(ShardPhase::Loading);
            let unload = CancellationToken::new();
            let driver = ShardDriver::new(Arc::clone(&self.context), partition, epoch, phase_sender, unload.clone());
            tasks.spawn(driver.run(queue));
            shards.insert(tp, ShardHandle { epoch, calls, phase, unload });
        }
    }

    /// Returns the partition of the internal topic that has the state of `id`, a group id or a transactional id.
    /// `None`: the topic does not exist yet.
    pub fn partition_of(&self, id: &str) -> Option<PartitionId> {
        let image = self.context.partitions.image();
        let topic = image.topic_by_name(self.topic)?;
        Some(partition_for_id(id, u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX)))
    }

    /// Adds the internal topic's id to a partition number. `None`: the topic does not exist yet.
    pub fn topic_partition(&self, partition: PartitionId) -> Option<TopicPartition> {
        let image = self.context.partitions.image();
        Some(TopicPartition::new(image.topic_by_name(self.topic)?.id, partition))
    }

    /// Returns whether the partition is one of the runtime's internal topic. Transaction markers for it must be
    /// written by [`Self::append_marker`].
    pub fn owns(&self, tp: TopicPartition) -> bool {
        self.context.partitions.image().topic(tp.topic).is_some_and(|topic| topic.name.as_str() == self.topic)
    }

    /// Returns the partitions whose shards are loaded on this broker.
    pub fn loaded_partitions(&self) -> Vec<PartitionId> {
        let shards = self.lock();
        let loaded = shards.iter().filter(|(_, shard)| *shard.phase.borrow() == ShardPhase::Serving);
        loaded.map(|(tp, _)| tp.partition).collect()
    }

    /// Returns the partitions that this broker leads, loaded or not, and the number of all partitions.
    pub fn led_partitions(&self) -> (Vec<PartitionId>, u32) {
        let image = self.context.partitions.image();
        let me = self.context.partitions.me();
        let Some(topic) = image.topic_by_name(self.topic) else { return (Vec::new(), 0) };
        let led = topic.iter().filter(|(_, state)| state.leader() == Some(me)).map(|(tp, _)| tp.partition);
        (led.collect(), u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX))
    }

    /// Returns whether the shards of all partitions that this broker leads are loaded.
    pub fn is_fully_loaded(&self) -> bool {
        let loaded = self.loaded_partitions();
        self.led_partitions().0.iter().all(|partition| loaded.contains(partition))
    }

    /// Sends a request that changes nothing to the shard of each partition that this broker leads, and returns their
    /// responses.
    ///
    /// Fails if a shard is not loaded within a short time, because the responses would be incomplete. Leaves out
    /// partitions that another broker leads by now.
    pub async fn call_all(
        &self,
        request: impl Fn() -> S::Request,
    ) -> Result<Vec<(PartitionId, S::Response)>, CallError<S::Error>> {
        let deadline = Instant::now() + LOAD_WAIT;
        let mut responses = Vec::new();
        let (led, _) = self.led_partitions();
        for partition in led {
            while self.led_partitions().0.contains(&partition) {
                let error = match self.call(partition, request()).await {
                    Ok(response) => {
                        responses.push((partition, response));
                        break;
                    }
                    // The shard was discarded. This broker loads it again, unless another one leads.
                    Err(CallError::NotCoordinator { .. } | CallError::Lost { .. }) => CallError::Loading { partition },
                    Err(error @ (CallError::Loading { .. } | CallError::Unavailable { .. })) => error,
                    Err(error) => return Err(error),
                };
                if Instant::now() >= deadline {
                    return Err(error);
                }
                tokio::time::sleep(LOAD_CHECK_INTERVAL).await;
            }
        }
        Ok(responses)
    }

    /// Sends a request to the shard of a group id or a transactional id, as [`Self::call`] does.
    pub async fn call_for(&self, id: &str, request: S::Request) -> Result<S::Response, CallError<S::Error>> {
        self.call_as(None, id, request).await
    }

    /// Like [`call_for`](Self::call_for). If the request creates `id`, that counts against the share of `user`.
    pub async fn call_as(
        &self,
        user: Option<ShareOwner>,
        id: &str,
        request: S::Request,
    ) -> Result<S::Response, CallError<S::Error>> {
        let partition =
            self.retry_with_newer_metadata(|| self.partition_of(id).ok_or_else(|| self.no_topic_error())).await?;
        self.send_request(partition, request, user, None).await
    }

    /// Sends a request to the shard of `partition`. Returns once the state behind the response is committed. Some
    /// responses take long, such as those to members that wait for a rebalance. If the caller drops the future, the
    /// request may take effect all the same.
    pub async fn call(&self, partition: PartitionId, request: S::Request) -> Result<S::Response, CallError<S::Error>> {
        self.send_request(partition, request, None, None).await
    }

    /// Sends a request for a transaction that the caller has verified while it held `guard`. Fails with
    /// [`CallError::Outdated`] if a transaction of the producer has ended since the guard was taken.
    pub async fn call_guarded(
        &self,
        partition: PartitionId,
        request: S::Request,
        user: Option<ShareOwner>,
        guard: TransactionGuard,
    ) -> Result<S::Response, CallError<S::Error>> {
        self.send_request(partition, request, user, Some(guard)).await
    }

    async fn send_request(
        &self,
        partition: PartitionId,
        request: S::Request,
        user: Option<ShareOwner>,
        guard: Option<TransactionGuard>,
    ) -> Result<S::Response, CallError<S::Error>> {
        let calls = self.retry_with_newer_metadata(|| self.find_shard(partition)).await?;
        let (response, responded) = oneshot::channel();
        // Sending fails if the driver has ended. A driver responds to every call that it has taken.
        calls
            .send(QueuedCall::Request { request, user, guard, response })
            .await
            .map_err(|_| self.not_coordinator_error(partition))?;
        responded.await.unwrap_or_else(|_| Err(self.lost_error(partition)))
    }

    /// Returns a guard for [`Self::call_guarded`]. The caller takes it before it asks the transaction's coordinator
    /// whether the transaction of `producer` may write to `partition`.
    pub fn guard(
        &self,
        partition: PartitionId,
        producer: ProducerIdentity,
    ) -> Result<TransactionGuard, CallError<S::Error>> {
        let tp = self.topic_partition(partition).ok_or_else(|| self.no_topic_error())?;
        let guard = self.context.partitions.find(tp).and_then(|partition| partition.guard(producer));
        guard.map_err(|_| self.not_coordinator_error(partition))
    }

    /// Appends a transaction marker to a partition of the internal topic, unless the log has it already. The shard
    /// replays it in the order of the log. Returns once the marker is committed.
    pub async fn append_marker(&self, partition: PartitionId, end: TransactionEnd) -> Result<(), CallError<S::Error>> {
        let calls = self.find_shard(partition)?;
        let (response, responded) = oneshot::channel();
        calls.send(QueuedCall::Marker { end, response }).await.map_err(|_| self.not_coordinator_error(partition))?;
        responded.await.unwrap_or_else(|_| Err(self.lost_error(partition)))
    }

    /// Repeats `find` with newer metadata while this broker does not seem to be the coordinator, for a short time.
    ///
    /// Another broker has sent the client here, and its metadata may be newer than this broker's. A rejection would
    /// harm some clients: librdkafka 2.16 never asks for offsets again if it then finds the same coordinator.
    async fn retry_with_newer_metadata<T>(
        &self,
        find: impl Fn() -> Result<T, CallError<S::Error>>,
    ) -> Result<T, CallError<S::Error>> {
        let mut images = self.context.partitions.images();
        let newer = async {
            loop {
                images.borrow_and_update();
                let found = find();
                if !matches!(found, Err(CallError::NotCoordinator { .. } | CallError::NoTopic { .. })) {
                    return found;
                }
                if images.changed().await.is_err() {
                    return found;
                }
            }
        };
        tokio::time::timeout(self.metadata_delay, newer).await.unwrap_or_else(|_| find())
    }

    /// Returns the queue of a partition's shard. Fails if the shard takes no requests now.
    fn find_shard(&self, partition: PartitionId) -> Result<mpsc::Sender<QueuedCall<S>>, CallError<S::Error>> {
        let tp = self.topic_partition(partition).ok_or_else(|| self.no_topic_error())?;
        let shards = self.lock();
        let Some(shard) = shards.get(&tp) else {
            let leads = self
                .context
                .partitions
                .image()
                .partition(tp)
                .is_some_and(|state| state.leader() == Some(self.context.partitions.me()));
            // A shard of a partition that this broker leads is about to be started.
            return Err(if leads { CallError::Loading { partition } } else { self.not_coordinator_error(partition) });
        };
        match shard.phase.borrow().rejection(partition) {
            None => Ok(shard.calls.clone()),
            Some(rejection) => Err(rejection),
        }
    }

    fn not_coordinator_error(&self, partition: PartitionId) -> CallError<S::Error> {
        let image = self.context.partitions.image();
        let state = image.topic_by_name(self.topic).and_then(|topic| topic.partition(partition));
        let me = self.context.partitions.me();
        let leader = state.and_then(|state| Some((state.leader()?, state.leader_epoch)));
        CallError::NotCoordinator { partition, leader: leader.filter(|(leader, _)| *leader != me) }
    }

    /// Returns the error of a call that the driver has taken and not responded to, because it ended.
    fn lost_error(&self, partition: PartitionId) -> CallError<S::Error> {
        CallError::Lost { partition, leader: self.not_coordinator_error(partition).leader() }
    }

    fn no_topic_error(&self) -> CallError<S::Error> {
        CallError::NoTopic { topic: self.topic }
    }
}

/// Receives the transaction markers for an internal topic. The runtime of every kind of shard implements this.
pub(crate) trait MarkerReceiver: Send + Sync {
    fn owns(&self, tp: TopicPartition) -> bool;
    /// See [`CoordinatorRuntime::append_marker`].
    fn append_marker_boxed(
        &self,
        partition: PartitionId,
        end: TransactionEnd,
    ) -> BoxFuture<'_, Result<(), CallError<String>>>;
}

impl<S> MarkerReceiver for CoordinatorRuntime<S>
where
    S: Shard + Send + 'static,
    S::Request: Send,
    S::Response: Send,
    S::Error: Send + std::fmt::Display,
    S::Action: Send,
{
    fn owns(&self, tp: TopicPartition) -> bool {
        Self::owns(self, tp)
    }

    fn append_marker_boxed(
        &self,
        partition: PartitionId,
        end: TransactionEnd,
    ) -> BoxFuture<'_, Result<(), CallError<String>>> {
        Box::pin(async move {
            let appended = self.append_marker(partition, end).await;
            appended.map_err(|error| error.map_shard(|error| error.to_string()))
        })
    }
}

/// Returns the topics that groups can subscribe to in `image`: all but the internal ones, with the racks of each
/// partition's replicas. `topics` are those of `seen`.
fn update_topics(mut topics: Topics, image: &ClusterImage, seen: &ClusterImage) -> Topics {
    let [racks, seen_racks] = [image, seen].map(|image| {
        let racks = image.brokers.values().filter_map(|broker| Some((broker.id, Arc::from(broker.rack.as_deref()?))));
        racks.collect::<BTreeMap<BrokerId, Arc<str>>>()
    });
    let info = |topic: &Arc<TopicState>| {
        let of = |replicas: &[BrokerId]| replicas.iter().filter_map(|id| racks.get(id).cloned()).collect();
        let racks = topic.partitions.iter().map(|state| of(&state.replicas)).collect();
        (!is_internal_topic(topic.name.as_str())).then(|| TopicInfo { name: topic.name.clone(), racks })
    };
    if racks != seen_racks {
        return Topics::new(image.topics.values().filter_map(|topic| Some((topic.id, info(topic)?))));
    }
    for (id, old, new) in image.topics.changes_since(&seen.topics) {
        // Most changes are only those of leaders and ISRs.
        if !old.zip(new).is_some_and(|(old, new)| has_same_replicas(old, new)) {
            topics.set(*id, new.and_then(info));
        }
    }
    topics
}

fn has_same_replicas(one: &TopicState, other: &TopicState) -> bool {
    let [these, those] = [one, other].map(|topic| topic.partitions.iter().map(|state| &state.replicas));
    these.eq(those)
}

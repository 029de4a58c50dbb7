//! The state that a group member's handles and its background task share.

use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use highwater_types::{ErrorCode, Outcome, PartitionId, TopicName, TopicPartition};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use crate::admin::unknown_topic;
use crate::client::ClientInner;
use crate::consumer::group::GroupConfig;
use crate::consumer::group::commits::CommitQueue;
use crate::consumer::group::membership::{Identity, Membership};
use crate::consumer::group::offsets::{self, CommitIdentity, CommittedOffset, OffsetToCommit};
use crate::coordinator::Coordinator;
use crate::deadline::from_now;
use crate::{AdminError, CommitError};

pub(crate) struct GroupShared {
    pub client: Arc<ClientInner>,
    pub config: GroupConfig,
    pub coordinator: Coordinator,
    pub commits: CommitQueue,
    /// See [`GroupConsumer::assignment_error`](super::GroupConsumer::assignment_error).
    pub assignment_error: Mutex<Option<crate::AdminError>>,
    membership: Mutex<Membership>,
    /// When the application last polled. `None` while it is in a poll.
    silent_since: Mutex<Option<Instant>>,
    /// Fires when the next poll may have to change the member's partitions.
    pub changes: Notify,
    /// True since `changes` last fired, until a poll has dealt with it.
    pub has_changes: AtomicBool,
    /// Fires when the background task may have a heartbeat to send.
    pub wake: Notify,
    /// The member epoch in the last response.
    pub epoch: watch::Sender<i32>,
    /// Counts how often the member has lost its partitions.
    losses: watch::Sender<u64>,
    /// True once the consumer is closed or dropped. The background task then leaves the group and ends.
    pub done: watch::Sender<bool>,
}

impl GroupShared {
    pub fn new(client: Arc<ClientInner>, config: GroupConfig) -> Self {
        let identity = Identity {
            group: config.group_id.clone(),
            member: uuid(client.env.entropy.next_u128()),
            instance: config.instance_id.clone(),
            rack: config.consumer.rack.clone(),
            assignor: config.assignor.name().to_owned(),
            client: config.client_id.clone(),
            replaces_member: config.replaces_member.clone(),
            max_poll_interval: config.max_poll_interval,
        };
        let now = Instant::now();
        Self {
            coordinator: Coordinator::for_group(&client, &config.group_id),
            commits: CommitQueue::default(),
            assignment_error: Mutex::default(),
            membership: Mutex::new(Membership::new(identity, now)),
            silent_since: Mutex::new(Some(now)),
            changes: Notify::new(),
            has_changes: AtomicBool::new(false),
            wake: Notify::new(),
            epoch: watch::Sender::new(0),
            losses: watch::Sender::new(0),
            done: watch::Sender::new(false),
            client,
            config,
        }
    }

    pub fn lock(&self) -> MutexGuard<'_, Membership> {
        self.membership.lock()
    }

    pub fn silent_since(&self) -> Option<Instant> {
        *self.silent_since.lock()
    }

    /// Notes that the application is in a poll, until the returned value is dropped.
    pub fn polling(self: &Arc<Self>) -> Polling {
        *self.silent_since.lock() = None;
        if self.lock().on_poll(Instant::now()) {
            self.wake.notify_one();
        }
        Polling(Arc::clone(self))
    }

    /// Notes that the application polled just now.
    pub fn note_poll(&self) {
        *self.silent_since.lock() = Some(Instant::now());
    }

    /// Wakes the application's poll if the member's partitions have to change, or if the coordinator has rejected the
    /// member.
    pub fn wake_poll_if_needed(&self) {
        let membership = self.lock();
        self.losses.send_if_modified(|losses| std::mem::replace(losses, membership.losses()) != membership.losses());
        if !membership.plan().is_empty() || membership.failure().is_some() {
            self.wake_poll();
        }
    }

    pub fn wake_poll(&self) {
        self.has_changes.store(true, Ordering::Release);
        self.changes.notify_one();
    }

    /// Returns what identifies this member in a commit.
    pub fn commit_identity(&self) -> CommitIdentity {
        let membership = self.lock();
        let identity = &membership.identity;
        CommitIdentity {
            group: identity.group.clone(),
            member: identity.member.clone(),
            epoch: membership.epoch().get(),
            instance: identity.instance.clone().unwrap_or_default(),
        }
    }

    /// Returns a watch that notices if the member loses its partitions from now on.
    pub fn watch_losses(&self) -> LossWatch {
        LossWatch(self.losses.subscribe())
    }

    /// Commits offsets, and repeats the commit in the new epoch if the coordinator has a newer member epoch than this
    /// member (KIP-1251, T40). A heartbeat fetches the new epoch.
    pub async fn commit_as_member(&self, offsets: &[OffsetToCommit], deadline: Instant) -> Result<(), CommitError> {
        if offsets.is_empty() {
            return Ok(());
        }
        loop {
            let mut epoch = self.epoch.subscribe();
            let who = self.commit_identity();
            if !self.lock().is_member() {
                return Err(CommitError::not_a_member(&self.config.group_id));
            }
            // The member may have joined again since it lost them. The coordinator would then take the commit.
            if self.lock().has_lost_any(offsets.iter().map(OffsetToCommit::id)) {
                return Err(CommitError::partitions_lost(&self.config.group_id, Outcome::NotApplied));
            }
            let stale = who.epoch;
            let error = match offsets::commit(&self.client, &self.coordinator, who, offsets, deadline).await {
                Err(error) if error.code == ErrorCode::StaleMemberEpoch => error,
                result => return result,
            };
            self.lock().heartbeat_now(Instant::now());
            self.wake.notify_one();
            if timeout_at(deadline, epoch.wait_for(|epoch| *epoch != stale)).await.is_err() {
                return Err(error);
            }
        }
    }

    /// Fetches the group's committed offsets for these partitions. Fails if a topic is not known, because the caller
    /// would take a missing offset for one that was never committed.
    pub async fn fetch_offsets(
        &self,
        partitions: Vec<(TopicName, PartitionId)>,
    ) -> Result<Vec<CommittedOffset>, AdminError> {
        let mut asked = BTreeMap::new();
        for (name, partition) in partitions {
            let Some(topic) = self.client.topic(name.as_str()).await else {
                let what = format!("fetch the offsets of group {:?}", self.config.group_id);
                return Err(unknown_topic(&self.client, &what, name.as_str()));
            };
            asked.insert(TopicPartition::new(topic.id, partition), name);
        }
        if asked.is_empty() {
            return Ok(Vec::new());
        }
        let who = CommitIdentity { group: self.config.group_id.clone(), ..CommitIdentity::default() };
        let ids = Vec::from_iter(asked.keys().copied());
        let mut found = offsets::fetch(&self.coordinator, who, &ids, true, self.request_deadline()).await?.committed;
        let committed = |(id, name): (TopicPartition, _)| {
            found.remove(&id).map(|offset| offsets::in_topic(name, id.partition, offset))
        };
        Ok(asked.into_iter().filter_map(committed).collect())
    }

    pub fn request_deadline(&self) -> Instant {
        from_now(self.client.request_timeout)
    }

    /// Returns the timeout of everything that has to be done before a partition is given up.
    pub fn revocation_deadline(&self) -> Instant {
        Instant::now() + (self.config.max_poll_interval / 2).min(Duration::from_secs(30))
    }
}

/// Notices that the member has lost its partitions.
pub(crate) struct LossWatch(watch::Receiver<u64>);

impl LossWatch {
    /// Runs `work`. Returns `None` if the partitions are lost before it is done.
    pub async fn run_unless_lost<T>(mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.0.changed() => None,
            done = work => Some(done),
        }
    }
}

/// The application is in a poll while this value exists.
pub(crate) struct Polling(Arc<GroupShared>);

impl Drop for Polling {
    fn drop(&mut self) {
        self.0.note_poll();
    }
}

/// Creates a random UUID (version 4) from these bits.
pub(crate) fn uuid(bits: u128) -> String {
    let bits = bits & !(0xf << 76) & !(0x3 << 62) | (0x4 << 76) | (0x2 << 62);
    let text = format!("{bits:032x}");
    format!("{}-{}-{}-{}-{}", &text[..8], &text[8..12], &text[12..16], &text[16..20], &text[20..])
}

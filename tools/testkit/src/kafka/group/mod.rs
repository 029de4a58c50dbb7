//! A model of a stock consumer that is a member of a group, in the classic protocol or that of KIP-848.
//!
//! As in the real clients, heartbeats are sent in the background, and partitions change only within a poll. So an
//! application that stalls keeps its records and offsets, and can try to commit them after it was fenced.

mod classic;
mod coordinator;
mod heartbeats;
mod membership;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use highwater_env::Entropy;
use highwater_record::Record;
use kafka_protocol::error::ResponseError;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::consumer::reactions::{Api, Reaction};
use super::consumer::{Consumer, ConsumerConfig};
use crate::history::{CommitId, Event, History};
use crate::kafka::StockCluster;
use crate::workloads::PAUSE;
pub use coordinator::{Coordinator, Failure, Offsets};
use membership::{Change, Membership};
pub use membership::{Identity, Protocol};

/// The settings of a member.
#[derive(Debug, Clone)]
pub struct MemberConfig {
    pub group: String,
    pub topic: String,
    /// The number of the topic's partitions, which the leader of a classic group assigns.
    pub partitions: i32,
    pub protocol: Protocol,
    /// Makes a classic member static (KIP-345).
    pub instance: Option<Arc<StaticInstance>>,
    /// `session.timeout.ms` of a classic member.
    pub session_timeout: Duration,
    /// `max.poll.interval.ms`.
    pub poll_interval_max: Duration,
    /// True if the member commits its positions when it gives partitions back.
    pub commits_on_revoke: bool,
    pub consumer: ConsumerConfig,
}

/// A `group.instance.id`. The consumers that use it one after the other are one member in the history.
#[derive(Debug, Default)]
pub struct StaticInstance {
    id: String,
    /// The number of JoinGroup requests without a member id that got no response. Such a request may still arrive,
    /// and then rightly fences the consumer that has joined since.
    joins_in_doubt: AtomicU32,
    commits: Arc<AtomicU64>,
}

impl StaticInstance {
    pub fn new(id: String) -> Arc<Self> {
        Arc::new(Self { id, ..Self::default() })
    }
}

/// The part of a member that its application and its heartbeats share.
struct Member {
    config: MemberConfig,
    coordinator: Coordinator,
    state: Mutex<State>,
    /// Wakes the heartbeats, because a member of KIP-848 acknowledges an assignment immediately.
    assignment_changed: Notify,
}

struct State {
    membership: Membership,
    /// When the last poll returned; `None` during a poll.
    idle_since: Option<Instant>,
    /// When a classic member last heard that it is a member.
    last_contact: Instant,
}

impl Member {
    fn identity(&self) -> Identity {
        self.state.lock().membership.identity().clone()
    }

    fn on_contact(&self) {
        self.state.lock().last_contact = Instant::now();
    }

    fn on_error(&self, api: Api, sent_as: &Identity, error: ResponseError) {
        if error != ResponseError::FencedInstanceId {
            let reaction = self.coordinator.react(api, error);
            return self.state.lock().membership.on_error(sent_as, reaction);
        }
        let is_in_doubt = |instance: &Arc<StaticInstance>| instance.joins_in_doubt.load(Ordering::Relaxed) > 0;
        let is_own_fault = sent_as.member_id.is_empty() || self.config.instance.as_ref().is_some_and(is_in_doubt);
        if !is_own_fault && *sent_as == self.identity() {
            self.coordinator.react(api, error);
        }
        // The error is fatal, so the application starts a new consumer.
        self.state.lock().membership.on_error(sent_as, Reaction::LoseMembership);
    }
}

/// A consumer in a group. Dropping it is like killing its process.
pub struct GroupConsumer {
    member: Arc<Member>,
    consumer: Consumer,
    history: History,
    /// The offsets that the group is known to have for the member's partitions.
    committed: Offsets,
    commits: Arc<AtomicU64>,
    heartbeats: JoinSet<()>,
}

impl GroupConsumer {
    /// Creates a member, which joins in its first poll. `number` is its number as a member and as a reader.
    pub fn new(
        cluster: StockCluster,
        history: &History,
        entropy: &dyn Entropy,
        number: u32,
        config: MemberConfig,
    ) -> Self {
        let flavor = config.consumer.flavor;
        let member_id = match config.protocol {
            Protocol::Classic => String::new(),
            Protocol::Consumer => format!("{:032x}", entropy.next_u128()),
        };
        let instance_id = config.instance.as_ref().map(|instance| instance.id.clone());
        let membership = Membership::new(flavor, config.protocol, member_id, instance_id);
        let consumer = Consumer::new(cluster.clone(), history, number, &config.topic, config.consumer);
        let commits = config.instance.as_ref().map_or_else(Arc::default, |instance| Arc::clone(&instance.commits));
        let member = Arc::new(Member {
            coordinator: Coordinator::new(cluster, history, flavor, number, &config.group, &config.topic),
            config,
            state: Mutex::new(State { membership, idle_since: None, last_contact: Instant::now() }),
            assignment_changed: Notify::new(),
        });
        let mut heartbeats = JoinSet::new();
        heartbeats.spawn(Arc::clone(&member).send_heartbeats());
        Self { member, consumer, history: history.clone(), committed: Offsets::new(), commits, heartbeats }
    }

    /// Takes part in a rebalance if there is one, and then returns the next records, or none after `wait`.
    pub async fn poll(&mut self, wait: Duration) -> Vec<(i32, Record)> {
        self.member.state.lock().idle_since = None;
        let records = if self.rebalance().await {
            self.start_at_committed_offsets().await;
            self.consumer.poll(wait).await
        } else {
            sleep(PAUSE).await;
            Vec::new()
        };
        self.member.state.lock().idle_since = Some(Instant::now());
        records
    }

    /// Adds to the `records` of the last poll, until there are at least `count` or none arrive for `wait`. It takes no
    /// part in a rebalance, so all records belong to one assignment.
    pub async fn extend_poll(&mut self, records: &mut Vec<(i32, Record)>, count: usize, wait: Duration) {
        while records.len() < count {
            let more = self.consumer.poll(wait).await;
            if more.is_empty() {
                return;
            }
            records.extend(more);
        }
    }

    /// Returns false if the member could not join.
    async fn rebalance(&mut self) -> bool {
        let member = Arc::clone(&self.member);
        let next_change = || member.state.lock().membership.next_change();
        let mut has_changed = false;
        while let Some(change) = next_change() {
            has_changed = true;
            match change {
                Change::Join if member.join().await => {}
                Change::Join => return false,
                Change::Revoke(partitions) => {
                    if member.config.commits_on_revoke {
                        self.commit().await;
                    }
                    self.release(&partitions);
                    member.state.lock().membership.on_revoked(&partitions);
                }
                Change::Lose(partitions) => self.release(&partitions),
                Change::Assign { partitions, generation } => {
                    for partition in partitions {
                        let Coordinator { group, client, .. } = &member.coordinator;
                        let group = Arc::clone(group);
                        let partition = self.consumer.name_of(partition);
                        self.history.record(Event::AssignedIn { group, member: *client, partition, generation });
                    }
                }
            }
        }
        if has_changed && member.config.protocol == Protocol::Consumer {
            member.assignment_changed.notify_one();
        }
        true
    }

    fn release(&mut self, partitions: &BTreeSet<i32>) {
        for partition in partitions {
            self.consumer.unassign(*partition);
            self.committed.remove(partition);
        }
    }

    fn owned(&self) -> BTreeSet<i32> {
        self.member.state.lock().membership.owned().clone()
    }

    /// Asks for the committed offsets of the partitions that the member owns and does not read yet.
    async fn start_at_committed_offsets(&mut self) {
        let new: Vec<i32> = self.owned().into_iter().filter(|owned| !self.consumer.is_assigned(*owned)).collect();
        if new.is_empty() {
            return;
        }
        let identity = self.member.identity();
        let named = (self.member.config.protocol == Protocol::Consumer).then_some(&identity);
        match self.member.coordinator.fetch(named, &new, self.history.now()).await {
            Ok(offsets) => {
                new.iter().for_each(|partition| self.consumer.assign(*partition, offsets.get(partition).copied()));
                self.committed.extend(offsets);
            }
            Err(Failure::Error(error)) => self.member.on_error(Api::OffsetFetch, &identity, error),
            Err(Failure::NoResponse) => {}
        }
    }

    /// The positions that differ from the offsets that the member has fetched or committed with [`Self::commit`].
    pub fn uncommitted(&self) -> Offsets {
        let positions = self.owned().into_iter().filter_map(|owned| Some((owned, self.consumer.position(owned)?)));
        positions.filter(|(partition, position)| self.committed.get(partition) != Some(position)).collect()
    }

    /// Sends one OffsetCommit with the positions. If it fails, the next one covers the same records.
    pub async fn commit(&mut self) {
        let offsets = self.uncommitted();
        let committer = self.member.state.lock().membership.committer().cloned();
        // With a negative generation the commit is not that of a member, and an empty group would accept it.
        let Some(identity) = committer.filter(|identity| identity.generation >= 0 && !offsets.is_empty()) else {
            return;
        };
        match self.member.coordinator.commit(self.next_commit(), &identity, &offsets).await {
            Ok(()) => self.committed.extend(offsets),
            Err(Failure::Error(error)) => self.member.on_error(Api::OffsetCommit, &identity, error),
            Err(Failure::NoResponse) => {}
        }
    }

    fn next_commit(&self) -> u64 {
        self.commits.fetch_add(1, Ordering::Relaxed)
    }

    /// Records that the member's application sends `offsets` to a transaction.
    pub fn record_commit(&self, offsets: &Offsets) -> CommitId {
        self.member.coordinator.record_commit(self.next_commit(), true, offsets)
    }

    /// Returns the member's identity, as the client's `groupMetadata()` does.
    pub fn group_metadata(&self) -> Identity {
        self.member.state.lock().membership.group_metadata().clone()
    }

    /// Goes back to the group's committed offsets, as an application does after it has aborted a transaction.
    pub fn rewind(&mut self) {
        self.release(&self.owned());
    }

    /// Leaves the group, unless the member is static.
    pub async fn close(mut self) {
        self.heartbeats.shutdown().await;
        self.member.leave(&self.member.identity()).await;
    }
}

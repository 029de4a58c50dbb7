//! A fake cluster for tests: real gRPC over loopback, one log for each partition, and a script of failures. It follows
//! the .proto files, not the code of the broker.

mod coordinator;
pub mod group;
mod insight;
pub mod log;
pub mod queue;
mod services;

use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use highwater_client::{Client, ClientBuilder};
use highwater_env::{ListenerRole, Net as _, TcpNet, incoming};
use highwater_proto::v1;
use highwater_types::{ErrorCode, TopicId};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

use coordinator::Coordination;
use log::FakeLog;

pub use coordinator::OnCall;

/// What a broker does with the next produce request.
#[derive(Debug, Clone)]
pub enum OnProduce {
    /// Appends and responds.
    Accept,
    /// Responds to every partition with this error; nothing is appended.
    Reject(v1::Error),
    /// Appends, then responds with this error.
    AppendThenFail(v1::Error),
    /// Appends, and ends the stream without a response.
    AppendThenDrop,
    /// Ends the stream; nothing is appended.
    Drop,
    /// Never responds; nothing is appended.
    Ignore,
    /// Waits for `Fake::release`, and then appends and responds.
    Hold,
}

/// What a broker does with the next fetch request.
#[derive(Debug, Clone)]
pub enum OnFetch {
    Serve,
    Reject(v1::Error),
    /// Responds with this high watermark and no records, as a broker that waits for its bucket does.
    Withhold(i64),
    /// Never responds.
    Ignore,
    /// Responds with records that have one wrong bit.
    Corruption,
    /// Responds that the log has diverged from what the client read.
    Diverge {
        leader_epoch: i32,
        end_offset: i64,
    },
    /// Ends the stream.
    Drop,
}

/// The state of the whole cluster.
#[derive(Default)]
pub struct State {
    pub version: u64,
    pub topics: BTreeMap<String, v1::TopicInfo>,
    pub ports: BTreeMap<u32, u16>,
    pub logs: BTreeMap<(Vec<u8>, u32), FakeLog>,
    pub on_produce: VecDeque<OnProduce>,
    pub on_fetch: VecDeque<OnFetch>,
    /// The errors with which the services Admin and Insight respond to their next calls. After these, all calls
    /// succeed.
    pub on_admin: VecDeque<v1::Error>,
    /// The error of the next change of users.
    pub on_alter_users: Option<v1::Error>,
    /// Groups, transactions and producer ids.
    pub coordination: Coordination,
    pub queue: queue::QueueScript,
    /// All produce requests, with the brokers that got them.
    pub produced: Vec<(u32, v1::ProduceRequest)>,
    pub fetched: Vec<(u32, v1::FetchRequest)>,
    pub admin_calls: usize,
    /// All requests for events.
    pub event_requests: Vec<v1::ListEventsRequest>,
    /// All credentials that were set or removed.
    pub credential_changes: Vec<v1::CredentialChange>,
    pub topic_deletions: Vec<v1::DeleteTopicRequest>,
    pub record_deletions: Vec<v1::DeleteRecordsRequest>,
    /// The value of the header `authorization` that every call must have. `None`: anybody may call.
    pub login: Option<String>,
    /// The number of calls of GetMetadata.
    pub metadata_calls: usize,
    /// The broker that rejects all calls of GetMetadata.
    pub without_metadata: Option<u32>,
    /// The number of open produce streams.
    pub produce_streams: usize,
    /// Leaders reject records with this value, and name them.
    pub forbidden: Option<String>,
    /// True if the error `NotLeader` names the leader.
    pub names_leader: bool,
    /// The replica that leaders name to consumers with a rack.
    pub preferred: Option<u32>,
    /// A value that is appended right after the next look-up by timestamp.
    pub append_after_search: Option<&'static str>,
    servers: BTreeMap<u32, AbortHandle>,
}

pub struct Fake {
    state: Mutex<State>,
    /// Has the version of the metadata, and so fires with each change.
    pub changed: watch::Sender<u64>,
    /// Fires when a log has grown.
    pub grown: Notify,
    held: watch::Sender<bool>,
}

pub const CLUSTER: &str = "fake-cluster";

impl Fake {
    /// Starts a cluster with the brokers 1 to `brokers`.
    pub async fn start(brokers: u32) -> Arc<Self> {
        let fake = Arc::new(Self {
            state: Mutex::new(State { version: 1, ..State::default() }),
            changed: watch::Sender::new(1),
            grown: Notify::new(),
            held: watch::Sender::new(true),
        });
        for id in 1..=brokers {
            fake.start_broker(id).await;
        }
        fake
    }

    pub async fn start_broker(self: &Arc<Self>, id: u32) {
        let listener = TcpNet.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
        let port = listener.port();
        let server = services::router(Arc::clone(self), id).serve_with_incoming(incoming(listener));
        let handle = tokio::spawn(async move {
            server.await.unwrap();
        });
        let mut state = self.lock();
        state.ports.insert(id, port);
        state.servers.insert(id, handle.abort_handle());
    }

    /// Kills a broker like kill -9: its connections break, and new ones are rejected.
    pub fn kill_broker(&self, id: u32) {
        self.lock().servers.remove(&id).unwrap().abort();
        // The server's connection tasks outlive it. Without the port, they end their streams.
        self.lock().ports.remove(&id);
        self.publish();
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub fn bootstrap(&self) -> String {
        let ports: Vec<_> = self.lock().ports.values().map(|port| format!("127.0.0.1:{port}")).collect();
        ports.join(",")
    }

    pub fn builder(&self) -> ClientBuilder {
        Client::builder()
            .bootstrap([self.bootstrap()])
            .connect_timeout(Duration::from_secs(5))
            .request_timeout(Duration::from_secs(5))
            .topic_wait(Duration::from_millis(300))
    }

    pub async fn client(&self) -> Client {
        self.builder().build().await.unwrap()
    }

    /// Creates a topic with one partition for each of these leaders.
    pub fn create_topic(&self, name: &str, leaders: &[u32]) {
        {
            let mut state = self.lock();
            let id = vec![state.version as u8; 16];
            let partition = |(index, &leader): (usize, &u32)| v1::PartitionInfo {
                partition: index as u32,
                leader: Some(leader),
                leader_epoch: 5,
                ..Default::default()
            };
            let partitions = leaders.iter().enumerate().map(partition).collect();
            let info = v1::TopicInfo { topic_id: id.into(), name: name.into(), partitions, ..Default::default() };
            state.topics.insert(name.to_owned(), info);
        }
        self.publish();
    }

    pub fn delete_topic(&self, name: &str) {
        self.lock().topics.remove(name).unwrap();
        self.publish();
    }

    pub fn topic_id(&self, name: &str) -> TopicId {
        TopicId::from_slice(&self.lock().topics[name].topic_id).unwrap()
    }

    /// Replaces a topic by an empty one with one partition, and lets all groups rebalance.
    pub fn recreate_topic(&self, name: &str) {
        self.create_topic(name, &[1]);
        let state = &mut *self.lock();
        state.coordination.groups.values_mut().for_each(|group| group.rebalance(&state.topics));
    }

    pub fn set_config(&self, topic: &str, key: &str, value: &str) {
        self.lock().topics.get_mut(topic).unwrap().configs.insert(key.into(), value.into());
        self.publish();
    }

    /// Gives a partition another leader or none, and publishes that.
    pub fn change_leader(&self, topic: &str, partition: u32, leader: Option<u32>) {
        self.change_leader_silently(topic, partition, leader);
        self.publish();
    }

    /// Gives a partition another leader or none. The published metadata stays as it is, and so is stale.
    pub fn change_leader_silently(&self, topic: &str, partition: u32, leader: Option<u32>) {
        let mut state = self.lock();
        let partition = &mut state.topics.get_mut(topic).unwrap().partitions[partition as usize];
        partition.leader = leader;
        partition.leader_epoch += 1;
    }

    /// Publishes the cluster's current state as new metadata.
    pub fn publish(&self) {
        let version = {
            let mut state = self.lock();
            state.version += 1;
            state.version
        };
        self.changed.send_replace(version);
    }

    pub fn on_produce(&self, script: impl IntoIterator<Item = OnProduce>) {
        self.lock().on_produce.extend(script);
    }

    pub fn on_fetch(&self, script: impl IntoIterator<Item = OnFetch>) {
        self.lock().on_fetch.extend(script);
    }

    /// Lets held produce requests continue.
    pub fn release(&self) {
        self.held.send_replace(false);
    }

    /// Returns the values in a partition's log, in order.
    pub fn values(&self, topic: &str, partition: u32) -> Vec<String> {
        let state = self.lock();
        let Some(info) = state.topics.get(topic) else { return Vec::new() };
        let log = state.logs.get(&(info.topic_id.to_vec(), partition));
        log.map(FakeLog::values).unwrap_or_default()
    }

    /// Changes a partition's log.
    pub fn with_log<R>(&self, topic: &str, partition: u32, change: impl FnOnce(&mut FakeLog) -> R) -> R {
        let result = {
            let mut state = self.lock();
            let info = &state.topics[topic];
            let id = info.topic_id.to_vec();
            let epoch = info.partitions[partition as usize].leader_epoch;
            let log = state.logs.entry((id, partition)).or_default();
            log.epoch = epoch;
            change(log)
        };
        self.grown.notify_waiters();
        result
    }

    /// Returns the number of produce requests so far.
    pub fn requests(&self) -> usize {
        self.lock().produced.len()
    }
}

pub fn error(code: ErrorCode) -> v1::Error {
    v1::Error::new(code, format!("scripted {code}"))
}

/// Waits until `holds` returns true. Panics after 10 s.
pub async fn until(what: &str, holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), waiting).await.unwrap_or_else(|_| panic!("never: {what}"));
}

/// Returns the future's result. Panics after 20 s, so that a test fails instead of hanging.
pub async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(20), future).await.expect("within 20 s")
}

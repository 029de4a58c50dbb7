//! A node that runs on the thread of its test, where its memory is counted. Clients run on another thread.

use std::sync::Arc;
use std::time::Duration;

use highwater_broker::BrokerConfig;
use highwater_client::{
    Client, ErrorCode, LeaderEpoch, NewTopic, Offset, OffsetToCommit, PartitionId, Position, TopicId,
};
use highwater_controller::{ControllerConfig, MemStore};
use highwater_env::Env;
use highwater_fuzz::memory::measure_peak;
use highwater_server::{BrokerSetup, ControllerSetup, Node, NodeSetup};
use highwater_storage::sim::SimDisk;
use tokio::runtime::{Builder, Runtime};

/// The name of a topic, and of a group that has offsets with long metadata in it.
pub const NAME: &str = "t";
pub const PARTITIONS: u32 = 64;
const DEADLINE: Duration = Duration::from_secs(120);

/// The permissions of the node's clients.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Permissions {
    All,
    None,
}

pub struct TestNode {
    pub port: u16,
    pub topic_id: TopicId,
    permissions: Permissions,
    _node: Node,
    pub clients: Runtime,
    runtime: Runtime,
}

impl TestNode {
    pub fn start(permissions: Permissions) -> Self {
        Self::start_with(permissions, |_| {})
    }

    pub fn start_with(permissions: Permissions, adjust: fn(&mut BrokerConfig)) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let clients = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let node = runtime.block_on(Node::start(setup(permissions, adjust))).unwrap();
        let api = node.broker_api().unwrap();
        let mut images = api.link.subscribe();
        let unfenced = images.wait_for(|image| image.broker(api.config.settings.id).is_some_and(|me| !me.fenced));
        let port = runtime.block_on(unfenced).unwrap().broker(api.config.settings.id).unwrap().client_endpoint.port;
        let mut node = Self { port, topic_id: TopicId::from_u128(7), permissions, _node: node, clients, runtime };
        node.create_topic_and_group();
        node
    }

    /// Creates the topic and the group [`NAME`] if they do not exist, and if clients may do that.
    pub fn create_topic_and_group(&mut self) {
        if self.permissions == Permissions::None {
            return;
        }
        let client = self.connect();
        let create = async move {
            let admin = client.admin();
            let created = admin.create_topic(NewTopic::new(NAME, PARTITIONS, 1)).await;
            assert!(created.err().is_none_or(|error| error.code == ErrorCode::TopicAlreadyExists));
            let topic_id = client.metadata().topic(NAME).unwrap().id;
            let offset = |partition| OffsetToCommit {
                topic: NAME.into(),
                topic_id,
                partition: PartitionId::new(partition),
                position: Position { offset: Offset::ZERO, leader_epoch: LeaderEpoch::NONE },
                metadata: "m".repeat(4096),
            };
            admin.alter_group_offsets(NAME, &Vec::from_iter((0..PARTITIONS).map(offset))).await.unwrap();
            // This creates the coordinator of transactions, for which requests would wait.
            admin.describe_transaction(NAME).await.ok();
            topic_id
        };
        self.topic_id = self.serve(create).0;
    }

    pub fn connect(&self) -> Client {
        self.serve(Client::connect(format!("127.0.0.1:{}", self.port))).0.unwrap()
    }

    /// Runs the node until `client` has its result. Also returns the most bytes that the node has allocated meanwhile.
    pub fn serve<T: Send + 'static>(&self, client: impl Future<Output = T> + Send + 'static) -> (T, usize) {
        let (result, peak) = self.run(self.clients.spawn(Box::pin(client)));
        (result.unwrap(), peak)
    }

    /// Like [`Self::serve`], but runs `future` on the node's thread, so that its memory is counted too.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> (T, usize) {
        let in_time = async { tokio::time::timeout(DEADLINE, future).await.expect("the node responds") };
        measure_peak(|| self.runtime.block_on(in_time))
    }
}

fn setup(permissions: Permissions, adjust: fn(&mut BrokerConfig)) -> NodeSetup {
    let mut controller = ControllerConfig::default();
    controller.settings.voters.0.insert(controller.settings.id, controller.settings.listen.clone());
    controller.settings.default_replication_factor = 1;
    let mut broker = BrokerConfig::default();
    broker.settings.controllers = vec![controller.settings.listen.clone()];
    broker.settings.data_dirs = vec!["/data".into()];
    broker.settings.journal_bytes = 0;
    broker.settings.internal_topics_replication_factor = 1;
    broker.settings.offsets_topic_partitions = 1;
    broker.settings.transaction_topic_partitions = 1;
    broker.settings.group_initial_rebalance_delay_ms = 0;
    // Heartbeats share the thread with large requests, which take long in a debug build.
    controller.settings.session_timeout_ms = 120_000;
    broker.limits.keepalive_ms = 120_000;
    broker.gateway.read_bytes_max = 16 << 20;
    if permissions == Permissions::None {
        broker.security.super_users = vec!["User:admin".parse().unwrap()];
    }
    adjust(&mut broker);
    let store = Arc::new(MemStore::new(Duration::ZERO));
    NodeSetup {
        env: Env::real(),
        controller: Some(ControllerSetup { config: controller, store: Some(store), runtime: None }),
        broker: Some(BrokerSetup { config: broker, disk: Some(SimDisk::new(1).mount()), tokens: None, sources: None }),
    }
}

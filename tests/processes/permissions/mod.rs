//! Authentication, ACLs and quotas are the same in Kafka's protocol and in gRPC.

mod grpc_requests;
mod kafka_requests;
mod logins;
mod streams;
mod table;

use std::sync::Arc;

use bytes::Bytes;
use highwater_client::{
    Acl, AclFilter, CLUSTER_NAME, Client, ErrorCode, NewTopic, Operation, PatternType, Permission, Principal,
    QuotaEntity, QuotaKey, ResourceType, TopicId,
};
use highwater_env::{Env, Net, channel};
use highwater_proto::v1::metadata_client::MetadataClient;
use highwater_proto::{topic_id_bytes, v1};
use highwater_testkit::{LocalCluster, LocalClusterConfig, NodeId};
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::common::{BINARY, SOON, TOPIC, cluster_permit};
use crate::kafka::Kafka;
use crate::security::{Certificates, SUPER_USER};

/// The user whose permissions are tested.
const USER: &str = "alice";
const GROUP: &str = "billing";
/// A group that members really join. [`GROUP`] stays empty, so that everybody can commit its offsets.
const GROUP_WITH_MEMBERS: &str = "shipping";
const TRANSACTIONAL_ID: &str = "payments";
/// A config of the topic that only users with the permission `DescribeConfigs` may see.
const RETENTION_MS: (&str, &str) = ("retention.ms", "987654321987");
/// A config of the topic that producers need.
const MESSAGE_BYTES_MAX: (&str, &str) = ("max.message.bytes", "765432");

/// An operation on a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Requirement(Operation, ResourceType, &'static str);

impl Requirement {
    const fn topic(operation: Operation) -> Self {
        Self(operation, ResourceType::Topic, TOPIC)
    }

    const fn group(operation: Operation) -> Self {
        Self(operation, ResourceType::Group, GROUP)
    }

    const fn transactional_id(operation: Operation) -> Self {
        Self(operation, ResourceType::TransactionalId, TRANSACTIONAL_ID)
    }

    const fn cluster(operation: Operation) -> Self {
        Self(operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    /// Returns the error for a client that lacks this permission.
    fn error(self) -> ErrorCode {
        match self.1 {
            ResourceType::Topic => ErrorCode::TopicNotAuthorized,
            ResourceType::Group => ErrorCode::GroupNotAuthorized,
            ResourceType::TransactionalId => ErrorCode::TransactionalIdNotAuthorized,
            _ => ErrorCode::ClusterNotAuthorized,
        }
    }
}

/// The broker that a request goes to, and the partition that the request names.
#[derive(Clone)]
struct Target {
    /// Connects with the certificate of [`USER`].
    net: Arc<dyn Net>,
    port: u16,
    channel: Channel,
    /// Connected as the super user.
    admin_channel: Channel,
    topic: &'static str,
    /// The id of [`TOPIC`], also if `topic` is another name.
    topic_id: TopicId,
    /// The partition in Kafka's protocol, which can be negative.
    index: i32,
}

impl Target {
    async fn kafka(&self) -> Kafka {
        Kafka::connect_by(&*self.net, self.port).await
    }

    fn id(&self) -> Bytes {
        topic_id_bytes(self.topic_id)
    }

    fn uuid(&self) -> uuid::Uuid {
        uuid::Uuid::from_bytes(*self.topic_id.as_bytes())
    }
}

/// A controller and a broker with access control, and a topic with one partition.
struct GuardedCluster {
    cluster: LocalCluster,
    certificates: Certificates,
    /// Connected as the super user.
    admin: Client,
    target: Target,
    _permit: SemaphorePermit<'static>,
}

impl GuardedCluster {
    /// `security` has further lines for the broker's section `[security]`.
    async fn start(security: &str) -> Self {
        let permit = cluster_permit().await;
        let certificates = Certificates::new();
        let config = LocalClusterConfig { controllers: 1, brokers: 1, ..LocalClusterConfig::new(BINARY) };
        let mut cluster = LocalCluster::prepare(config).expect("a new directory");
        let clients_ca = certificates.clients_ca();
        let security = format!("client_ca = {clients_ca:?}\nsuper_users = \"User:{SUPER_USER}\"\n{security}\n");
        certificates.configure(&cluster, NodeId::controller(1), "require", "");
        certificates.configure(&cluster, NodeId::broker(1), "require", &security);
        cluster.start_all().expect("the binary starts");
        let (admin, target) = connect(&cluster, &certificates).await;
        let mut guarded = Self { cluster, certificates, admin, target, _permit: permit };
        guarded.create_topic_if_missing().await;
        guarded
    }

    /// Kills both nodes with SIGKILL, and starts them again.
    async fn kill_and_start(&mut self) {
        for node in [NodeId::controller(1), NodeId::broker(1)] {
            self.cluster.kill(node).expect("the node runs");
        }
        self.cluster.start_all().expect("the binary starts");
        let (admin, target) = connect(&self.cluster, &self.certificates).await;
        (self.admin, self.target) = (admin, Target { topic_id: self.target.topic_id, ..target });
    }

    async fn create_topic_if_missing(&mut self) {
        let request = v1::GetMetadataRequest { topics: vec![TOPIC.to_owned()] };
        let known = MetadataClient::new(self.target.admin_channel.clone()).get_metadata(request).await;
        if known.expect("the super user may ask").get_ref().topics.is_empty() {
            let topic = NewTopic::new(TOPIC, 1, 1).config(RETENTION_MS.0, RETENTION_MS.1);
            let created = self.admin.admin().create_topic(topic.config(MESSAGE_BYTES_MAX.0, MESSAGE_BYTES_MAX.1)).await;
            self.target.topic_id = created.unwrap_or_else(|error| panic!("{error}")).id;
        }
    }

    /// Allows or denies [`USER`] a permission.
    async fn add_acl(&self, permission: Permission, Requirement(operation, resource_type, name): Requirement) {
        let name = name.to_owned();
        let host = "*".to_owned();
        let principal = Principal::user(USER);
        let pattern_type = PatternType::Literal;
        let acl = Acl { resource_type, name, pattern_type, principal, host, operation, permission };
        self.admin.admin().create_acls(&[acl]).await.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Deletes the ACLs with this permission, or all of them.
    async fn delete_acls(&self, permission: Option<Permission>) {
        let filter = AclFilter { permission, ..AclFilter::ALL };
        self.admin.admin().delete_acls(&[filter]).await.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Sets a quota of [`USER`].
    async fn set_quota(&self, key: QuotaKey, value: f64) {
        let entity = QuotaEntity::User(Some(USER.to_owned()));
        self.admin.admin().alter_quotas(&entity, &[(key, Some(value))]).await.unwrap_or_else(|error| panic!("{error}"));
    }
}

/// Connects the super user and [`USER`], once the broker is unfenced.
async fn connect(cluster: &LocalCluster, certificates: &Certificates) -> (Client, Target) {
    let [admin_net, net] = [SUPER_USER, USER].map(|user| certificates.net(Some(certificates.of_user(user))));
    let broker = cluster.node(NodeId::broker(1)).expect("the node exists");
    let env = Env { net: Arc::clone(&admin_net), ..Env::real() };
    let admin = Client::builder().bootstrap([cluster.bootstrap()]).env(env).connect_timeout(SOON).build().await;
    let admin = admin.unwrap_or_else(|error| panic!("{error}\n{}", broker.log_tail(5)));
    let online = admin.metadata_when(|image| image.brokers().any(|broker| !broker.fenced));
    timeout(SOON, online).await.expect("the broker online");
    let port = broker.port();
    let [admin_channel, channel] = [&admin_net, &net].map(|net| channel(net, "127.0.0.1", port));
    (admin, Target { net, port, channel, admin_channel, topic: TOPIC, topic_id: TopicId::NIL, index: 0 })
}

//! A running cluster gets TLS, users and ACLs by the steps of `docs/guides/cluster-tls.md`, while its clients work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_client::{
    Acl, AclFilter, CLUSTER_NAME, Client, ErrorCode, GroupConfig, Operation, PartitionMetadata, PatternType,
    Permission, Principal, ResourceType,
};
use highwater_env::{Env, Net, TcpNet};
use highwater_testkit::local_cluster::free_port;
use highwater_testkit::oracle::Expectations;
use highwater_testkit::workloads::BackgroundTask;
use highwater_testkit::workloads::appends::{Writers, WritersConfig};
use highwater_testkit::workloads::members::run_member;
use highwater_testkit::{LocalClusterConfig, NodeId};

use crate::common::{Fixture, PARTITIONS, SOON, TOPIC, broker};
use crate::groups::all_read;
use crate::security::{Certificates, SUPER_USER, assert_rejected};

const GROUP: &str = "billing";
/// The user of the producer and the consumer.
const USER: &str = "alice";
const PASSWORD: &str = "correct-horse";

/// A producer and a member of the group. The member panics if it is rejected.
struct Application {
    writers: Writers,
    member: BackgroundTask,
}

impl Application {
    fn start(fixture: &Fixture, client: &Client, number: u32) -> Self {
        let config =
            WritersConfig { writers: 1, first_writer: number, burst: 1, ..WritersConfig::new(TOPIC, PARTITIONS) };
        let writers = Writers::start(client, &fixture.history, &config);
        let client = client.clone();
        let history = fixture.history.clone();
        let member = BackgroundTask::start(|stopping| async move {
            run_member(&client, history, number, TOPIC, GroupConfig::new(GROUP), stopping).await;
        });
        Self { writers, member }
    }
}

/// A cluster of one controller and three brokers, whose nodes are restarted with other settings.
struct Rollout {
    fixture: Fixture,
    certificates: Certificates,
    /// The port of each broker's listener SECURE.
    secure_ports: BTreeMap<NodeId, u16>,
}

impl Rollout {
    async fn start() -> Self {
        let small = |config: LocalClusterConfig| {
            LocalClusterConfig { controllers: 1, ..config }.setting("broker.offsets_topic_partitions", 1)
        };
        let fixture = Fixture::with(small, |topic| topic).await;
        let brokers = fixture.cluster.broker_ids().into_iter().map(broker);
        let secure_ports = brokers.map(|id| (id, free_port(&BTreeSet::new()).expect("a free port"))).collect();
        Self { fixture, certificates: Certificates::new(), secure_ports }
    }

    async fn restart_controller(&mut self, cluster_tls: &str) {
        let controller = NodeId::controller(1);
        self.certificates.configure(&self.fixture.cluster, controller, cluster_tls, "");
        self.stop(controller).await;
        self.fixture.start(controller);
        self.fixture.cluster.wait_ready(SOON).await.unwrap_or_else(|error| panic!("{error}"));
        self.fixture.cluster.active_controller(None, SOON).await.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Restarts one broker after the other, with the lines `security` in the section of that name. If the lines name
    /// the listener SECURE, the brokers get that listener.
    async fn restart_brokers(&mut self, cluster_tls: &str, security: &str) {
        for id in self.fixture.cluster.broker_ids() {
            let mut settings = security.to_owned();
            if security.contains("SECURE") {
                settings +=
                    &format!("\n[kafka]\nlisteners = \"SECURE://127.0.0.1:{}\"\n", self.secure_ports[&broker(id)]);
            }
            self.certificates.configure(&self.fixture.cluster, broker(id), cluster_tls, &settings);
            self.stop(broker(id)).await;
            // Otherwise the client might still have the metadata from before the restart when it looks below.
            let is_out = |partition: &PartitionMetadata| !partition.isr.contains(&id);
            self.fixture.wait_partitions("the end of the replicas", |partitions| partitions.iter().all(is_out)).await;
            self.fixture.start(broker(id));
            self.fixture.wait_all_in_sync().await;
            self.fixture.wait_acknowledged(10).await;
        }
    }

    async fn stop(&mut self, node: NodeId) {
        self.fixture.history.fault(format!("stop of {node}"));
        let status = self.fixture.cluster.stop(node, SOON).await.unwrap_or_else(|error| panic!("{error}"));
        let process = self.fixture.cluster.node(node).expect("the node exists");
        assert_eq!(status.code(), Some(0), "{node}: {}", process.log_tail(20));
    }

    /// Creates a user, and authenticates at the listener SECURE.
    async fn create_user(&self, user: &str) -> Client {
        self.fixture.client.admin().set_password(user, PASSWORD).await.unwrap_or_else(|error| panic!("{error}"));
        let bootstrap = self.secure_ports.values().map(|port| format!("127.0.0.1:{port}"));
        let env = Env { net: self.certificates.net(None), ..Env::real() };
        let client = Client::builder().bootstrap(bootstrap).user(user, PASSWORD).env(env).connect_timeout(SOON);
        client.build().await.unwrap_or_else(|error| panic!("{user}: {error}"))
    }

    /// Creates one ACL, and lets the clients work with it for a moment.
    async fn allow(&self, user: &str, operation: Operation, resource_type: ResourceType, name: &str) {
        let acl = Acl {
            resource_type,
            name: name.to_owned(),
            pattern_type: PatternType::Literal,
            principal: Principal::user(user),
            host: "*".to_owned(),
            operation,
            permission: Permission::Allow,
        };
        self.fixture.client.admin().create_acls(&[acl]).await.unwrap_or_else(|error| panic!("{error}"));
        self.fixture.wait_acknowledged(10).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_cluster_gets_tls_users_and_acls_node_by_node_and_no_client_fails() {
    let mut rollout = Rollout::start().await;
    let anonymous = Application::start(&rollout.fixture, &rollout.fixture.client, 1);

    // TLS between the nodes. The last round also adds the listener for clients that authenticate.
    for (cluster_tls, security) in [("accept", ""), ("prefer", ""), ("require", "protocols = \"SECURE:SASL_SSL\"")] {
        rollout.restart_controller(cluster_tls).await;
        rollout.restart_brokers(cluster_tls, security).await;
    }
    let controller = rollout.fixture.cluster.node(NodeId::controller(1)).expect("the node exists").port();
    let plaintext: Arc<dyn Net> = Arc::new(TcpNet);
    assert_rejected("without TLS", &plaintext, controller).await;

    // Users. The application's new instance starts before the old one stops.
    let logged_in = Application::start(&rollout.fixture, &rollout.create_user(USER).await, 2);
    let without_permissions = rollout.create_user("bob").await;
    rollout.fixture.client = rollout.create_user(SUPER_USER).await;
    anonymous.writers.stop().await;
    anonymous.member.stop().await;

    // ACLs. The first round also closes the listener without authentication.
    let closed = format!("protocols = \"DEFAULT:SASL_SSL,SECURE:SASL_SSL\"\nsuper_users = \"User:{SUPER_USER}\"");
    rollout.restart_brokers("require", &format!("{closed}\nallow_everyone_if_no_acl = true")).await;
    rollout.allow(SUPER_USER, Operation::All, ResourceType::Cluster, CLUSTER_NAME).await;
    rollout.allow("*", Operation::All, ResourceType::Topic, TOPIC).await;
    rollout.allow(USER, Operation::Read, ResourceType::Topic, TOPIC).await;
    rollout.allow(USER, Operation::Write, ResourceType::Topic, TOPIC).await;
    rollout.allow(USER, Operation::Read, ResourceType::Group, GROUP).await;
    let of_everybody = AclFilter { principal: Some(Principal::user("*")), ..AclFilter::ALL };
    rollout.fixture.client.admin().delete_acls(&[of_everybody]).await.unwrap_or_else(|error| panic!("{error}"));
    rollout.restart_brokers("require", &closed).await;

    let rejected =
        without_permissions.admin().describe_group("without-acls").await.expect_err("bob has no permissions");
    assert_eq!(rejected.code, ErrorCode::GroupNotAuthorized, "{rejected}");
    logged_in.writers.stop().await;
    all_read(&rollout.fixture).await;
    logged_in.member.stop().await;
    let report = rollout.fixture.check(&Expectations::default()).await;
    assert_eq!((report.rejected, report.unknown), (0, 0), "{report}");
}

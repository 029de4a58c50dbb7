//! Outsiders and clients can't act as nodes, and no node can act as another one.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use highwater_client::{BrokerId, Client, ControllerId, ErrorCode, NewTopic, OffsetAt, ProducerConfig, ProducerRecord};
use highwater_env::{Env, Net, TcpNet, channel};
use highwater_proto::internal::broker_message::Message as FromBroker;
use highwater_proto::internal::controller_client::ControllerClient;
use highwater_proto::internal::controller_message::Message as ToBroker;
use highwater_proto::internal::raft_client::RaftClient;
use highwater_proto::internal::replication_client::ReplicationClient;
use highwater_proto::internal::share_partitions_client::SharePartitionsClient;
use highwater_proto::internal::transaction_markers_client::TransactionMarkersClient;
use highwater_proto::internal::{
    AlterPartitionsRequest, BrokerMessage, ExecuteRequest, RaftMessage, RegisterBroker, ReplicaFetchPartition,
    ReplicaFetchRequest, ReplicaFetchResponse, SaveSharePartitionRequest, WriteMarkersRequest,
};
use highwater_proto::{error_from_status, topic_id_bytes, v1};
use highwater_testkit::local_cluster::free_port;
use highwater_testkit::{LocalCluster, LocalClusterConfig, NodeId};
use highwater_tls::{Authority, CertificateFiles, ClientTls, IssueError, IssuedCertificate, TlsNet};
use highwater_types::NodeName;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::common::{BINARY, SOON, TOPIC, cluster_permit, wait_until};

/// The days for which certificates are valid.
const DAYS: u32 = 2;
pub const SUPER_USER: &str = "admin";
/// The password of the user carol. No output of any process may show it.
const PASSWORD: &str = "correct-horse-battery-staple-4711";
/// `carol` and the password, as in the header of a gRPC call.
const PASSWORD_IN_HEADER: &str = "Y2Fyb2w6Y29ycmVjdC1ob3JzZS1iYXR0ZXJ5LXN0YXBsZS00NzEx";

/// A CA for nodes, one for clients, and the certificates that they have signed, in a temporary directory.
pub struct Certificates {
    dir: TempDir,
    nodes: Authority,
    clients: Authority,
}

impl Certificates {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let [nodes, clients] = ["nodes", "clients"].map(|name| {
            let (authority, issued) = Authority::create(name, DAYS).expect("an authority");
            issued.write(&files_in(&dir, name)).expect("new files");
            authority
        });
        Self { dir, nodes, clients }
    }

    /// Returns the certificate of the broker and the controller with this number. Creates it at the first call.
    fn of_node(&self, number: u32) -> CertificateFiles {
        let names = [NodeName::Broker(BrokerId::new(number)), NodeName::Controller(ControllerId::new(number.into()))];
        self.issue(&format!("node-{number}"), || self.nodes.node_certificate(&names, &["127.0.0.1"], DAYS))
    }

    /// Returns the certificate of a user. Creates it at the first call.
    pub fn of_user(&self, name: &str) -> CertificateFiles {
        self.issue(name, || self.clients.client_certificate(name, DAYS))
    }

    fn issue(&self, name: &str, make: impl FnOnce() -> Result<IssuedCertificate, IssueError>) -> CertificateFiles {
        let files = files_in(&self.dir, name);
        if !files.certificate.exists() {
            make().expect("a certificate").write(&files).expect("new files");
        }
        files
    }

    /// Returns the certificate of the CA for nodes.
    pub fn ca(&self) -> PathBuf {
        files_in(&self.dir, "nodes").certificate
    }

    /// Returns the certificate of the CA for clients.
    pub fn clients_ca(&self) -> PathBuf {
        files_in(&self.dir, "clients").certificate
    }

    /// Returns the network of a client that shows the certificate `own`, if there is one.
    pub fn net(&self, own: Option<CertificateFiles>) -> Arc<dyn Net> {
        let ca = Some(self.ca());
        Arc::new(TlsNet::client(Arc::new(TcpNet), ClientTls { ca, own }).expect("the files are good"))
    }

    /// Replaces the section `[security]` in the configuration of a node. It counts from the node's next start.
    pub fn configure(&self, cluster: &LocalCluster, node: NodeId, cluster_tls: &str, more: &str) {
        let own = self.of_node(number_of(node));
        let ca = self.ca();
        let path = cluster.node(node).expect("the node exists").config_path();
        let text = std::fs::read_to_string(&path).expect("the cluster has written it");
        let others = text.split("\n[security]").next().unwrap_or_default();
        let security = format!(
            "certificate = {:?}\ncertificate_key = {:?}\ncluster_ca = {ca:?}\ncluster_tls = {cluster_tls:?}\n{more}",
            own.certificate, own.key
        );
        std::fs::write(&path, format!("{others}\n[security]\n{security}")).expect("the directory is writable");
    }

    /// Returns what no output may show: the lines of all private keys, and the password.
    fn secrets(&self) -> Vec<String> {
        let files =
            std::fs::read_dir(&self.dir).expect("the directory is there").map(|file| file.expect("a file").path());
        let keys = files.filter(|path| path.extension().is_some_and(|extension| extension == "key"));
        let keys: Vec<String> = keys.map(|path| std::fs::read_to_string(path).expect("text")).collect();
        let lines = keys.iter().flat_map(|key| key.lines()).filter(|line| line.len() > 20 && !line.starts_with('-'));
        lines.chain([PASSWORD, PASSWORD_IN_HEADER]).map(str::to_owned).collect()
    }

    /// Fails if `output` shows a secret.
    fn assert_hidden(&self, whose: &str, output: &str) {
        for secret in self.secrets() {
            assert!(!output.contains(&secret), "the output of {whose} shows {secret:?}");
        }
    }
}

fn files_in(dir: &TempDir, name: &str) -> CertificateFiles {
    let file = |extension: &str| dir.path().join(format!("{name}.{extension}"));
    CertificateFiles { certificate: file("pem"), key: file("key") }
}

fn number_of(node: NodeId) -> u32 {
    match node {
        NodeId::Broker(id) => id.get(),
        NodeId::Controller(id) => u32::try_from(id.get()).expect("few controllers"),
    }
}

/// A controller and two brokers that accept each other only by TLS, and write all they can into their logs. Clients of
/// broker 1 need no authentication, and those of broker 2 do. The topic has one partition, which broker 1 leads.
pub struct SecureCluster {
    pub cluster: LocalCluster,
    pub certificates: Certificates,
    /// Connected as the super user.
    pub client: Client,
    /// The ports on which brokers 1 and 2 listen for other nodes.
    ports_for_nodes: [u16; 2],
    _permit: SemaphorePermit<'static>,
}

impl SecureCluster {
    pub async fn start() -> Self {
        let permit = cluster_permit().await;
        let certificates = Certificates::new();
        let config = LocalClusterConfig { controllers: 1, brokers: 2, ..LocalClusterConfig::new(BINARY) };
        let mut cluster = LocalCluster::prepare(config.setting("log.level", "\"trace\"")).expect("a new directory");
        certificates.configure(&cluster, NodeId::controller(1), "require", "");
        let clients_ca = certificates.clients_ca();
        let ports_for_nodes = [(1, "SSL"), (2, "SASL_SSL")].map(|(id, protocol)| {
            let security = format!(
                "client_ca = {clients_ca:?}\nprotocols = \"DEFAULT:{protocol}\"\nsuper_users = \"User:{SUPER_USER}\"\n"
            );
            certificates.configure(&cluster, NodeId::broker(id), "require", &security);
            let port = free_port(&BTreeSet::new()).expect("a free port");
            let path = cluster.node(NodeId::broker(id)).expect("the node exists").config_path();
            let text = std::fs::read_to_string(&path).expect("the cluster has written it");
            let listen = format!("[broker]\ninternal_listen = \"127.0.0.1:{port}\"");
            std::fs::write(&path, text.replace("[broker]", &listen)).expect("the directory is writable");
            port
        });
        cluster.start_all().expect("the binary starts");
        let net = certificates.net(Some(certificates.of_user(SUPER_USER)));
        let client = Client::builder().bootstrap([cluster.bootstrap()]).env(Env { net, ..Env::real() });
        let client = match client.connect_timeout(SOON).build().await {
            Ok(client) => client,
            Err(error) => {
                let logs = cluster.nodes().map(|(id, node)| format!("\n{id}: {}", node.log_tail(5)));
                panic!("{error}{}", logs.collect::<String>());
            }
        };
        let online = client.metadata_when(|image| image.brokers().filter(|broker| !broker.fenced).count() == 2);
        timeout(SOON, online).await.expect("both brokers online");
        let topic = NewTopic::with_assignments(TOPIC, vec![[1, 2].map(BrokerId::new).to_vec()]);
        let created = client.admin().create_topic(topic.config("min.insync.replicas", "2")).await;
        created.unwrap_or_else(|error| panic!("{error}"));
        Self { cluster, certificates, client, ports_for_nodes, _permit: permit }
    }

    pub fn port(&self, node: NodeId) -> u16 {
        self.cluster.node(node).expect("the node exists").port()
    }

    /// Writes records, and waits until both replicas have them.
    async fn write(&self, records: u32) {
        let producer = self.client.producer(ProducerConfig::default()).expect("the defaults are valid");
        for _ in 0..records {
            let sent = producer.send(ProducerRecord::new(TOPIC).value("x")).await;
            sent.expect("the record is queued").await.unwrap_or_else(|error| panic!("{error}"));
        }
    }

    /// Describes the cluster and its data, so that a test can see whether anything has changed.
    async fn describe(&self) -> String {
        let admin = self.client.admin();
        let cluster = admin.describe_cluster().await.unwrap_or_else(|error| panic!("{error}"));
        let brokers: Vec<BrokerId> = cluster.brokers.iter().map(|broker| broker.id).collect();
        let topics = admin.list_topics().await.unwrap_or_else(|error| panic!("{error}"));
        let topics: Vec<_> = topics.iter().map(|topic| (topic.id, topic.partitions.len(), &topic.configs)).collect();
        let ends = admin.list_offsets(TOPIC, OffsetAt::Latest).await.unwrap_or_else(|error| panic!("{error}"));
        format!("{brokers:?} {:?} {topics:?} {ends:?}", cluster.controllers.len())
    }

    /// Fails if the log of a node shows a secret.
    fn check_logs(&self) {
        for (id, node) in self.cluster.nodes() {
            let log = std::fs::read(node.log_path()).expect("the node has a log");
            let log = String::from_utf8_lossy(&log);
            assert!(!log.is_empty(), "the log of {id} is somewhere else");
            self.certificates.assert_hidden(&id.to_string(), &log);
        }
    }
}

/// Calls each service that only nodes may call. Each call gets a response, or does harm, if it reaches its service.
///
/// The calls and their connection share one thread. hyper never ends a call that one thread sends while another drops
/// the closed connection (<https://github.com/hyperium/hyper/issues/4122>), and a timeout would look like a silent
/// server.
async fn call_services_of_nodes(net: &Arc<dyn Net>, port: u16) -> [(&'static str, Result<(), Status>); 5] {
    let net = Arc::clone(net);
    let calls = async move {
        let channel = channel(&net, "127.0.0.1", port);
        let fetch = ReplicaFetchRequest { broker_id: 2, broker_epoch: 1, ..ReplicaFetchRequest::default() };
        let replicate = ReplicationClient::new(channel.clone()).replicate(stream::iter([fetch])).await;
        let markers = WriteMarkersRequest::default();
        let write_markers = TransactionMarkersClient::new(channel.clone()).write_markers(markers).await;
        let save = SharePartitionsClient::new(channel.clone())
            .save_share_partition(SaveSharePartitionRequest::default())
            .await;
        let command = serde_json::json!({ "admin": { "type": "delete_topic", "name": TOPIC } }).to_string().into();
        let execute = ControllerClient::new(channel.clone()).execute(ExecuteRequest { command }).await;
        let vote = RaftClient::new(channel.clone()).vote(RaftMessage::default()).await;
        [
            ("Replication", replicate.map(drop)),
            ("TransactionMarkers", write_markers.map(drop)),
            ("SharePartitions", save.map(drop)),
            ("Controller", execute.map(drop)),
            ("Raft", vote.map(drop)),
        ]
    };
    let on_one_thread = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async { timeout(SOON, calls).await })
    };
    let responses = tokio::task::spawn_blocking(on_one_thread).await.expect("the calls do not panic");
    responses.expect("a response, or the end of the connection")
}

/// Fails if one of the services responds on a port for nodes.
pub async fn assert_rejected(who: &str, net: &Arc<dyn Net>, port: u16) {
    for (service, response) in call_services_of_nodes(net, port).await {
        let Err(status) = response else { panic!("{service} serves a caller {who}") };
        // A server that has let the caller in says so: it has no such service, or puts its error into the details.
        let is_outside = status.code() != Code::Unimplemented && status.details().is_empty();
        assert!(is_outside, "{service} responds to a caller {who}: {status}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_and_outsiders_reach_no_service_of_nodes_on_any_port() {
    let secure = SecureCluster::start().await;
    let certificates = &secure.certificates;
    secure.write(3).await;
    let before = secure.describe().await;

    // The ports for clients do not have these services, whoever asks.
    let open = secure.port(NodeId::broker(1));
    let with_login = secure.port(NodeId::broker(2));
    for (port, user, expected) in [
        (open, None, Code::Unimplemented),
        (open, Some("alice"), Code::Unimplemented),
        (open, Some(SUPER_USER), Code::Unimplemented),
        (with_login, None, Code::Unauthenticated),
        (with_login, Some("alice"), Code::Unimplemented),
        (with_login, Some(SUPER_USER), Code::Unimplemented),
    ] {
        let net = certificates.net(user.map(|user| certificates.of_user(user)));
        for (service, response) in call_services_of_nodes(&net, port).await {
            assert_eq!(response.map_err(|status| status.code()), Err(expected), "{service}, for {user:?}");
        }
    }

    // The ports for nodes let only nodes in. The other CA has the same name as that of this cluster.
    let others = Certificates::new();
    let plaintext: Arc<dyn Net> = Arc::new(TcpNet);
    for port in [secure.port(NodeId::controller(1)), secure.ports_for_nodes[0]] {
        assert_rejected("without TLS", &plaintext, port).await;
        assert_rejected("without a certificate", &certificates.net(None), port).await;
        let client = certificates.net(Some(certificates.of_user(SUPER_USER)));
        assert_rejected("with the certificate of a client", &client, port).await;
        let outsider = certificates.net(Some(others.of_node(1)));
        assert_rejected("with the certificate of another cluster", &outsider, port).await;
    }
    assert_eq!(secure.describe().await, before);
    secure.check_logs();
}

/// Registers a broker that other nodes reach at `host`, and clients through a proxy. Returns its broker epoch.
async fn register(net: &Arc<dyn Net>, port: u16, broker_id: u32, host: &str) -> Result<i64, ErrorCode> {
    let endpoint = |host: &str| Some(v1::Endpoint { host: host.to_owned(), port: 1 });
    let register = RegisterBroker {
        broker_id,
        incarnation_id: vec![7; 16].into(),
        client_endpoint: endpoint("proxy.invalid"),
        internal_endpoint: endpoint(host),
        previous_broker_epoch: -1,
        feature_level: highwater_types::FeatureLevel::SUPPORTED.get(),
        ..RegisterBroker::default()
    };
    let register = BrokerMessage { message: Some(FromBroker::Register(register)) };
    let mut controller = ControllerClient::new(channel(net, "127.0.0.1", port));
    let session = controller.broker_session(stream::iter([register]).chain(stream::pending())).await;
    let mut responses = session.map_err(|status| error_from_status(&status).error_code())?.into_inner();
    match responses.message().await.expect("a response").and_then(|response| response.message) {
        Some(ToBroker::Registered(registered)) => Ok(registered.broker_epoch),
        other => panic!("{other:?}"),
    }
}

/// Sends a proposal of a broker, which changes nothing.
async fn alter_partitions(net: &Arc<dyn Net>, port: u16, id: u32, broker_epoch: i64) -> Result<(), ErrorCode> {
    let request = AlterPartitionsRequest { broker_id: id, broker_epoch, partitions: Vec::new() };
    let altered = ControllerClient::new(channel(net, "127.0.0.1", port)).alter_partitions(request).await;
    altered.map(drop).map_err(|status| error_from_status(&status).error_code())
}

/// Opens a replication stream, and returns the first response.
async fn replicate(
    net: &Arc<dyn Net>,
    port: u16,
    request: ReplicaFetchRequest,
) -> Result<ReplicaFetchResponse, ErrorCode> {
    let mut leader = ReplicationClient::new(channel(net, "127.0.0.1", port));
    let first = async {
        let requests = stream::iter([request]).chain(stream::pending());
        leader.replicate(requests).await?.into_inner().message().await
    };
    let first = timeout(SOON, first).await.expect("a response");
    first.map(|response| response.expect("a response")).map_err(|status| error_from_status(&status).error_code())
}

/// Asks controller 1, in the name of the controller `from`, to vote for `candidate` in a term that is over.
async fn ask_for_vote(net: &Arc<dyn Net>, port: u16, from: u64, candidate: u64) -> Result<(), ErrorCode> {
    let vote = serde_json::json!({ "leader_id": { "term": 0, "node_id": candidate }, "committed": false });
    let message =
        serde_json::json!({ "from": from, "to": 1, "cluster": "", "body": { "vote": vote, "last_log_id": null } });
    let feature_level = highwater_types::FeatureLevel::SUPPORTED.get();
    let message = RaftMessage { payload: message.to_string().into(), feature_level };
    let response = RaftClient::new(channel(net, "127.0.0.1", port)).vote(message).await;
    response.map(drop).map_err(|status| error_from_status(&status).error_code())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_speaks_only_for_itself_and_only_in_a_broker_epoch_that_it_was_given() {
    let secure = SecureCluster::start().await;
    let certificates = &secure.certificates;
    secure.write(1).await;
    let controller = secure.port(NodeId::controller(1));
    let leader = secure.ports_for_nodes[0];
    let topic = secure.client.topic(TOPIC).await.expect("the topic was created");
    let leader_epoch = topic.partitions[0].leader_epoch.get();
    let fetch = |broker_id, broker_epoch| {
        // The log ends at offset 1, so this acknowledges the whole log.
        let partition = ReplicaFetchPartition {
            topic_id: topic_id_bytes(topic.id),
            leader_epoch,
            fetch_offset: 1,
            durable_offset: 1,
            last_fetched_epoch: leader_epoch,
            want_records: true,
            ..ReplicaFetchPartition::default()
        };
        let partitions = vec![partition];
        ReplicaFetchRequest { broker_id, broker_epoch, partitions, ..ReplicaFetchRequest::default() }
    };

    // Node 3 has a valid certificate, and joins the cluster only now.
    let node_3 = certificates.net(Some(certificates.of_node(3)));
    let rejected = ErrorCode::ClusterNotAuthorized;
    assert_eq!(register(&node_3, controller, 2, "127.0.0.1").await, Err(rejected));
    assert_eq!(register(&node_3, controller, 3, "127.0.0.2").await, Err(rejected), "the certificate lacks the host");
    let epoch = register(&node_3, controller, 3, "127.0.0.1").await.expect("node 3 may be broker 3");
    assert_eq!(alter_partitions(&node_3, controller, 2, epoch).await, Err(rejected));
    assert_eq!(alter_partitions(&node_3, controller, 3, epoch).await, Ok(()));
    assert_eq!(ask_for_vote(&node_3, controller, 2, 2).await, Err(rejected));
    assert_eq!(ask_for_vote(&node_3, controller, 3, 2).await, Err(rejected));
    assert_eq!(ask_for_vote(&node_3, controller, 3, 3).await, Ok(()));
    assert_eq!(replicate(&node_3, leader, fetch(2, epoch)).await.err(), Some(rejected));
    let response = replicate(&node_3, leader, fetch(3, epoch)).await.expect("node 3 may fetch as broker 3");
    assert!(response.partitions[0].error.is_some(), "broker 3 has no replica of the partition: {response:?}");

    // Not even broker 2 can acknowledge records in a broker epoch that no controller has given it. Its real stream goes
    // on meanwhile: a write needs both replicas.
    let node_2 = certificates.net(Some(certificates.of_node(2)));
    let (forged, ()) = tokio::join!(replicate(&node_2, leader, fetch(2, i64::MAX)), secure.write(20));
    assert_eq!(forged.err(), Some(ErrorCode::LeaderNotAvailable));
    secure.write(20).await;
    let described = secure.client.admin().describe_partitions(TOPIC).await.unwrap_or_else(|error| panic!("{error}"));
    assert!(described[0].replicas.iter().all(|replica| replica.in_sync), "{described:?}");
    secure.check_logs();
}

/// Returns `bytes` after their length.
fn with_length(bytes: &[u8]) -> Vec<u8> {
    let length = i32::try_from(bytes.len()).expect("the frame is short");
    [&length.to_be_bytes()[..], bytes].concat()
}

/// Returns a request of Kafka's protocol, with the correlation id 7 and without a client id.
fn kafka_request(api: i16, version: i16, body: &[u8]) -> Vec<u8> {
    with_length(&[&api.to_be_bytes()[..], &version.to_be_bytes(), &[0, 0, 0, 7, 255, 255], body].concat())
}

/// Returns a SaslHandshake request, which chooses the mechanism PLAIN. After version 0, bare messages follow.
fn sasl_handshake(version: i16) -> Vec<u8> {
    kafka_request(17, version, b"\0\x05PLAIN")
}

/// Returns the message by which a user authenticates with the mechanism PLAIN.
fn plain_login(user: &str, password: &str) -> Vec<u8> {
    with_length(format!("\0{user}\0{password}").as_bytes())
}

/// Authenticates by Kafka's protocol. Returns whether the broker accepts the password.
pub async fn log_in_by_kafka(net: &Arc<dyn Net>, port: u16, user: &str) -> bool {
    let mut connection = net.connect("127.0.0.1", port).await.expect("the node listens");
    connection.write_all(&sasl_handshake(0)).await.expect("the broker reads");
    let length = connection.read_i32().await.expect("a response");
    let mut response = vec![0; usize::try_from(length).expect("a length")];
    connection.read_exact(&mut response).await.expect("a whole response");
    assert_eq!(response[..6], [0, 0, 0, 7, 0, 0], "the correlation id, and no error");
    connection.write_all(&plain_login(user, PASSWORD)).await.expect("the broker reads");
    // After a wrong password, the broker closes the connection.
    timeout(SOON, connection.read_i32()).await.expect("a response, or the end of the connection").is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_login_is_logged_with_the_user_and_the_address() {
    let secure = SecureCluster::start().await;
    assert!(!log_in_by_kafka(&secure.certificates.net(None), secure.port(NodeId::broker(2)), "mallory").await);
    let path = secure.cluster.node(NodeId::broker(2)).expect("the node exists").log_path();
    let is_logged = || std::fs::read_to_string(&path).is_ok_and(|log| log.contains(r#""mallory" address="127.0.0.1""#));
    wait_until("a line with the user and the address", is_logged).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_with_a_line_break_makes_no_line_in_the_log() {
    let secure = SecureCluster::start().await;
    let net = secure.certificates.net(None);
    let mut connection = net.connect("127.0.0.1", secure.port(NodeId::broker(1))).await.expect("the node listens");
    // FindCoordinator for a group that nobody may see without authentication. The broker logs its name.
    connection.write_all(&kafka_request(10, 0, b"\0\x08x\nforged")).await.expect("the broker reads");
    let path = secure.cluster.node(NodeId::broker(1)).expect("the node exists").log_path();
    let log = || std::fs::read_to_string(&path).expect("the node has a log");
    wait_until("a line about the group", || log().contains("forged")).await;
    let log = log();
    assert!(log.lines().all(|line| line.starts_with("20")), "each line begins with its time: {log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_logs_nor_commands_show_passwords_or_private_keys() {
    let secure = SecureCluster::start().await;
    let certificates = &secure.certificates;
    secure.client.admin().set_password("carol", PASSWORD).await.unwrap_or_else(|error| panic!("{error}"));
    let port = secure.port(NodeId::broker(2));
    let net = certificates.net(None);
    for (user, is_known) in [("carol", true), ("mallory", false)] {
        assert_eq!(log_in_by_kafka(&net, port, user).await, is_known, "{user}");
        let tls = ClientTls { ca: Some(certificates.ca()), own: None };
        let client = Client::builder().bootstrap([format!("127.0.0.1:{port}")]).user(user, PASSWORD).tls(tls);
        let connected = client.connect_timeout(SOON).build().await;
        assert_eq!(connected.is_ok(), is_known, "{user}");
        if let Err(error) = connected {
            certificates.assert_hidden("the client", &format!("{error} {error:?}"));
        }
    }

    let ca = certificates.ca();
    let own = certificates.of_user("carol");
    // A file that has the password where a key is expected.
    let no_key = certificates.dir.path().join("password");
    std::fs::write(&no_key, PASSWORD).expect("the directory is writable");
    let config = secure.cluster.node(NodeId::broker(1)).expect("the node exists").config_path();
    let show = |path: &Path| path.display().to_string();
    let ca = show(&ca);
    let certificate = show(&own.certificate);
    let no_key = show(&no_key);
    let config = show(&config);
    let at = format!("127.0.0.1:{port}");
    let connect = ["topic", "list", "--bootstrap", &at, "--tls-ca", &ca];
    // The server needs its certificate, so it ends when it finds no key.
    let server = ["server", "--security-protocols", "DEFAULT:SSL"];
    let commands: [(&[&str], i32); 8] = [
        (&[&connect[..], &["--user", "carol"]].concat(), 0),
        (&[&connect[..], &["--user", "mallory"]].concat(), 1),
        (&[&connect[..], &["--tls-certificate", &certificate, "--tls-key", &no_key]].concat(), 2),
        (&[&server[..], &["--security-certificate", &certificate, "--security-certificate-key", &no_key]].concat(), 1),
        (&["config", "check", "--config", &config], 0),
        (&["config", "print-default"], 0),
        (&["topic", "list", "--help"], 0),
        (&["server", "--help"], 0),
    ];
    for (args, code) in commands {
        let mut command = Command::new(BINARY);
        command.args(args).env("HIGHWATER_PASSWORD", PASSWORD).current_dir(&certificates.dir);
        let output = command.output().expect("the binary runs");
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        certificates.assert_hidden(&args.join(" "), &said);
        assert_eq!(output.status.code(), Some(code), "highwater {}: {said}", args.join(" "));
    }
    secure.check_logs();
}

#[test]
fn a_node_that_outsiders_could_reach_without_tls_does_not_start() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let server = ["server", "--broker-listen", "0.0.0.0:9092", "--broker-advertised", "127.0.0.1:9092"];
    let output = Command::new(BINARY).args(server).current_dir(&dir).output().expect("the binary runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(said.contains("highwater certificates") && said.contains("security.insecure"), "{said}");
    assert_eq!(std::fs::read_dir(&dir).expect("the directory is there").count(), 0, "it has written files");
}

#[test]
fn a_node_warns_at_its_start_that_others_can_read_its_private_key() {
    let certificates = Certificates::new();
    let own = certificates.of_node(1);
    std::fs::set_permissions(&own.key, Permissions::from_mode(0o604)).expect("the key file is ours");
    let [certificate, key] = [&own.certificate, &own.key].map(|path| path.display().to_string());
    // The server ends immediately, because it can't listen.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let listen = taken.local_addr().expect("the listener has an address").to_string();
    let mut server = Command::new(BINARY);
    server.args(["server", "--security-certificate", &certificate, "--security-certificate-key", &key]);
    let output = server.args(["--controller-listen", &listen]).current_dir(&certificates.dir).output();
    let said = String::from_utf8_lossy(&output.expect("the binary runs").stderr).into_owned();
    assert!(said.contains("can read the private key") && said.contains("mode=0604"), "{said}");
}

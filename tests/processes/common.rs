//! What all of these tests share: a cluster, its clients, and the final check.

use std::time::Duration;

use highwater_client::{BrokerId, Client, ClusterMetadata, NewTopic, PartitionMetadata};
use highwater_testkit::oracle::{Expectations, Report};
use highwater_testkit::workloads::appends::{Writers, WritersConfig};
use highwater_testkit::workloads::readers::{Tail, read_whole};
use highwater_testkit::{History, LocalCluster, LocalClusterConfig, NodeId};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};

pub const BINARY: &str = env!("CARGO_BIN_EXE_highwater");
pub const TOPIC: &str = "events";
pub const PARTITIONS: u32 = 3;

/// How long an expected state may take, on a slow machine with a debug build.
pub const SOON: Duration = Duration::from_secs(30);

/// Limits the clusters that run at a time, whatever `--test-threads` says, so that two cores keep up with their
/// timeouts.
static CLUSTERS: Semaphore = Semaphore::const_new(3);

/// Waits until one more cluster may run, for a test that starts its cluster by itself.
pub async fn cluster_permit() -> SemaphorePermit<'static> {
    CLUSTERS.acquire().await.expect("the semaphore is never closed")
}

/// A cluster with one topic, a client and a history.
pub struct Fixture {
    pub cluster: LocalCluster,
    pub client: Client,
    pub history: History,
    /// The number of readers so far. Each reader of a history has a number of its own.
    pub readers: u32,
    _permit: SemaphorePermit<'static>,
}

impl Fixture {
    /// Starts three controllers and three brokers, and creates a topic with three partitions and
    /// `min.insync.replicas=2`.
    pub async fn new() -> Self {
        Self::with(|config| config, |topic| topic).await
    }

    pub async fn with(
        config: impl FnOnce(LocalClusterConfig) -> LocalClusterConfig,
        topic: impl FnOnce(NewTopic) -> NewTopic,
    ) -> Self {
        let permit = cluster_permit().await;
        let config = config(LocalClusterConfig::new(BINARY));
        let cluster = LocalCluster::start(config).await.unwrap_or_else(|error| panic!("{error}"));
        Self::of(cluster, permit, topic).await
    }

    /// Creates the fixture of a cluster that runs already. `permit` is the result of [`cluster_permit`].
    pub async fn of(
        cluster: LocalCluster,
        permit: SemaphorePermit<'static>,
        topic: impl FnOnce(NewTopic) -> NewTopic,
    ) -> Self {
        let client = Client::connect(cluster.bootstrap()).await.expect("the cluster was ready");
        let replicas = u32::try_from(cluster.broker_ids().len()).expect("few brokers").min(3);
        let new = NewTopic::new(TOPIC, PARTITIONS, replicas).config("min.insync.replicas", "2");
        client.admin().create_topic(topic(new)).await.expect("a new cluster takes a topic");
        Self { cluster, client, history: History::new(), readers: 0, _permit: permit }
    }

    pub fn start_writers(&self) -> Writers {
        self.start_writers_from(1)
    }

    /// Starts writers whose numbers begin with `first`.
    pub fn start_writers_from(&self, first: u32) -> Writers {
        let config = WritersConfig { first_writer: first, ..WritersConfig::new(TOPIC, PARTITIONS) };
        Writers::start(&self.client, &self.history, &config)
    }

    pub fn start_reader(&mut self) -> Tail {
        self.readers += 1;
        Tail::start(&self.client, &self.history, self.readers, TOPIC)
    }

    pub fn kill(&mut self, node: NodeId) {
        self.history.fault(format!("kill -9 of {node}"));
        self.cluster.kill(node).expect("the node runs");
    }

    pub fn start(&mut self, node: NodeId) {
        self.history.fault(format!("start of {node}"));
        self.cluster.start_node(node).expect("the binary starts");
    }

    /// Waits until `more` further records were acknowledged.
    pub async fn wait_acknowledged(&self, more: usize) {
        let wanted = self.history.acknowledged() + more;
        wait_until(&format!("{more} more acknowledged records"), || self.history.acknowledged() >= wanted).await;
    }

    /// Waits until `condition` holds for the partitions of the topic, as the client knows them.
    pub async fn wait_partitions(&self, what: &str, condition: impl Fn(&[PartitionMetadata]) -> bool) {
        let holds =
            |metadata: &ClusterMetadata| metadata.topic(TOPIC).is_some_and(|topic| condition(&topic.partitions));
        if timeout(SOON, self.client.metadata_when(holds)).await.is_err() {
            let now = self.client.metadata().topic(TOPIC).map(|topic| topic.partitions.clone());
            panic!("{what} did not come about within {SOON:?}; it is {now:?}");
        }
    }

    /// Waits until the leader of a partition itself reports this ISR, with itself first.
    pub async fn wait_isr_at_leader(&self, index: usize, isr: &[BrokerId]) {
        let deadline = Instant::now() + SOON;
        loop {
            let partitions = self.client.admin().describe_partitions(TOPIC).await.expect("the topic is there");
            let in_sync = partitions[index].replicas.iter().filter(|replica| replica.in_sync);
            if in_sync.map(|replica| &replica.broker).eq(isr) {
                return;
            }
            assert!(Instant::now() < deadline, "the ISR is not {isr:?} after {SOON:?}: {:?}", partitions[index]);
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until every partition has a leader and all replicas are in sync.
    pub async fn wait_all_in_sync(&self) {
        let whole = |partition: &PartitionMetadata| {
            partition.leader.is_some() && partition.isr.len() == partition.replicas.len()
        };
        self.wait_partitions("all replicas in sync", |partitions| partitions.iter().all(whole)).await;
    }

    pub fn partition(&self, index: usize) -> PartitionMetadata {
        self.client.metadata().topic(TOPIC).expect("the topic is there").partitions[index].clone()
    }

    pub fn leader(&self, index: usize) -> BrokerId {
        self.partition(index).leader.expect("the partition is led")
    }

    /// Reads everything back, and checks the history against the guarantees.
    pub async fn check(&mut self, expectations: &Expectations) -> Report {
        self.readers += 1;
        let read = read_whole(&self.client, &self.history, self.readers, TOPIC, SOON).await;
        let read = read.unwrap_or_else(|error| panic!("reading all back: {error}"));
        let report = self.history.assert_keeps(expectations);
        // Visible if the test fails, or with `--nocapture`.
        println!("{report}");
        assert!(report.acknowledged > 0 && read > 0, "nothing was proved: {report}");
        report
    }
}

pub fn broker(id: BrokerId) -> NodeId {
    NodeId::Broker(id)
}

/// Waits until `condition` holds. Panics if that takes too long.
pub async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + SOON;
    while !condition() {
        assert!(Instant::now() < deadline, "{what} did not come about within {SOON:?}");
        sleep(Duration::from_millis(5)).await;
    }
}

/// Waits until `backlog` is 0. Panics if it stops shrinking. A slower machine has a larger backlog and drains it more
/// slowly, so the whole wait has no deadline.
pub async fn wait_until_drained(what: &str, backlog: impl Fn() -> usize) {
    let (mut least, mut deadline) = (backlog(), Instant::now() + SOON);
    while least > 0 {
        assert!(Instant::now() < deadline, "{least} {what} have been left for {SOON:?}");
        // Counting reads the whole history, and would take the CPU from the clients.
        sleep(Duration::from_millis(200)).await;
        let left = backlog();
        if left < least {
            (least, deadline) = (left, Instant::now() + SOON);
        }
    }
}

/// Returns whether the process `pid` runs. A zombie does not.
pub fn is_running(pid: u32) -> bool {
    let state = if cfg!(target_os = "linux") {
        // Small containers have no `ps`.
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        stat.rsplit_once(')').map_or("", |(_, rest)| rest).to_owned()
    } else {
        let ps = std::process::Command::new("ps").args(["-o", "stat=", "-p", &pid.to_string()]).output();
        String::from_utf8(ps.expect("ps runs").stdout).expect("a state is ASCII")
    };
    state.trim_start().starts_with(|state| state != 'Z')
}

//! The clients of a simulated cluster. They run the testkit's workloads on simulated hosts. The seed decides which
//! ones run, and with which settings.

mod kafka;
mod load;
pub mod members;
pub mod mix;
pub mod permissions;
pub mod pipelines;
pub mod queues;
pub mod reconfiguration;
pub mod steady;

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::rc::Rc;
use std::time::Duration;

use highwater_client::{Client, NewTopic, ProducerConfig};
use highwater_env::{Entropy, Env, SeededEntropy};
use highwater_testkit::History;
use highwater_testkit::history::{Event, FIRST_MEMBER_READER, ProgressSignal, Removal, Subscription};
pub use highwater_testkit::workloads::Fallible;
use highwater_testkit::workloads::members::all_is_read;
use highwater_testkit::workloads::probe::{Probe, ProbeTargets};
use highwater_testkit::workloads::readers::{Reader, read_whole_as, wait_until_committed};
use highwater_testkit::workloads::retention::Bound;
use highwater_testkit::workloads::{create, retention, table};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::bootstrap;
use crate::event_log::EventLog;
use crate::operator::{self, Operator};
use crate::rng::Rng;
use crate::tier;
use crate::world::World;
use members::Members;
use mix::Workload;
use pipelines::Pipelines;
use queues::Queues;
use reconfiguration::Reconfiguration;

pub const CLIENT: &str = "client";

pub const TOPIC: &str = "orders";
/// A topic that is written in transactions.
const LEDGER: &str = "ledger";
const TABLE: &str = "table";
/// A compacted topic in which each record has a key of its own.
const ACCOUNTS: &str = "accounts";
/// A topic whose records are deleted on request.
const TRIMS: &str = "trims";
/// A topic with retention.
const RETAINED: &str = "retained";
/// A topic that gRPC clients write to.
const GRPC: &str = "grpc";
/// A group of gRPC clients.
const AUDIENCE: &str = "audience";
/// The group of the gRPC subscribers that are slower than the writers.
const LAGGARDS: &str = "laggards";
/// A topic to which a user may write at times.
const VAULT: &str = "vault";
/// A topic whose replicas do not fsync before they acknowledge.
const FAST: &str = "fast";
/// A topic whose writers give up soon.
const HASTY: &str = "hasty";
/// The topics that neither groups nor transactions use.
pub const TOPICS_WITHOUT_COORDINATORS: [&str; 5] = [TABLE, TRIMS, VAULT, FAST, HASTY];
pub const PARTITIONS: u32 = 3;
pub const REPLICAS: u32 = 3;
/// How long a client looks for a broker that responds, and how long the cluster may take to return all records.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// How long a record may wait for its acknowledgement.
const DELIVERY: Duration = Duration::from_secs(60);
/// Shorter than a late election of a leader.
const HASTY_DELIVERY: Duration = Duration::from_millis(1_500);
/// How long a transaction stays open.
const HELD: Duration = Duration::from_millis(300);

/// The numbers of all writers and readers, which are unique in a history.
mod numbers {
    pub const APPENDS: u32 = 1;
    pub const FAST: u32 = 11;
    pub const TRANSACTORS: [u32; 2] = [21, 22];
    pub const HELD: [u32; 2] = [23, 24];
    pub const TABLE: u32 = 31;
    pub const KEYED: u32 = 32;
    pub const TRIMS: u32 = 41;
    /// The second publisher uses its number and as many after it as it needs.
    pub const GRPC: [u32; 2] = [51, 100_000];
    /// Two writers: this one and the next number.
    pub const RETAINED: u32 = 81;
    pub const RETAINED_TRANSACTOR: u32 = 83;
    pub const HASTY: [u32; 2] = [65, 66];
    pub const PERMISSIONS: u32 = 67;
    /// The probe uses this number and the next one.
    pub const PROBE: u32 = 71;
    /// Each queue has two writers and two readers, from this number on.
    pub const QUEUES: u32 = 91;
    /// These workloads use this number and as many after it as they need.
    pub const ZOMBIES: u32 = 2_000;
    pub const LEAVERS: u32 = 3_000;
    pub const STEADY: u32 = 101;
    pub const STEADY_TRANSACTOR: u32 = 102;
    /// The first numbers of the steady gRPC publishers, and of the steady stock clients.
    pub const STEADY_PUBLISHERS: u32 = 200_000;
    pub const STEADY_STOCK: u32 = 900_000_000;

    pub const FOLLOWER: u32 = 1;
    pub const LEDGER_FOLLOWER: u32 = 2;
    pub const LEDGER_FOLLOWER_OF_ALL: u32 = 3;
    pub const OUT_FOLLOWER: u32 = 4;
    pub const TRIMS_FOLLOWER: u32 = 5;
    pub const FAST_FOLLOWER: u32 = 6;
    pub const GRPC_FOLLOWER: u32 = 7;
    pub const TRIMMER: u32 = 8;
    pub const SEEKER: u32 = 9;
    /// The readers that read everything back at the end: all records, and committed records.
    pub const WHOLE: u32 = 11;
    pub const WHOLE_COMMITTED: u32 = 12;
    pub const PROBE_READER: u32 = 13;
    pub const HASTY_FOLLOWER: u32 = 14;
    pub const RETAINED_FOLLOWER: u32 = 15;
    pub const RETAINED_FOLLOWER_OF_COMMITTED: u32 = 16;
    pub const RETAINED_LOOKER: u32 = 17;
    pub const ACCOUNTS_FOLLOWER: u32 = 18;
    /// Each topic has a reader of old records, from this number on.
    pub const REPLAYERS: u32 = 20;
    /// Each subscriber uses its number and as many after it as it needs.
    pub const LAGGARDS: [u32; 2] = [2_000, 3_000];
    pub const SUBSCRIBERS: [u32; 2] = [4_000, 6_000];
    pub const RUST_SUBSCRIBER: u32 = 8_000;
    pub const REREADER: u32 = 101;
    pub const EXPIRING_LOOKER: u32 = 102;
    /// The first number of the steady gRPC readers and subscribers.
    pub const STEADY_GRPC_READERS: u32 = 500;
}

/// All clients of a run. Clones share them.
#[derive(Clone)]
pub struct Workloads {
    world: World,
    history: History,
    operator: Operator,
    members: Members,
    pipelines: Pipelines,
    queues: Queues,
    stop: watch::Sender<bool>,
    reconfigurations: Rc<RefCell<Vec<Reconfiguration>>>,
    is_ready: Rc<Cell<bool>>,
    signals: Rc<RefCell<Vec<ProgressSignal>>>,
}

impl Workloads {
    /// Registers the hosts of the clients.
    pub fn start(
        sim: &mut turmoil::Sim<'_>,
        world: &World,
        history: &History,
        operator: &Operator,
        event_log: &EventLog,
    ) -> Self {
        let mix = &world.swarm.mix;
        let queues = Queues::draw(world, mix, history);
        let work = Self {
            world: world.clone(),
            history: history.clone(),
            operator: operator.clone(),
            members: Members::join(sim, world, history, &queues),
            pipelines: Pipelines::start(
                sim,
                world,
                history,
                mix.contains(&Workload::Pipeline),
                mix.contains(&Workload::Grpc),
            ),
            queues,
            stop: watch::Sender::new(false),
            reconfigurations: Rc::default(),
            is_ready: Rc::default(),
            signals: Rc::default(),
        };
        let client = work.clone();
        let event_log = event_log.clone();
        sim.client(CLIENT, async move { client.run(event_log).await.map_err(boxed) });
        work
    }

    /// Whether all topics exist, so that the load has begun.
    pub fn is_ready(&self) -> bool {
        self.is_ready.get()
    }

    /// Ends the load. After that, the clients check that everything works.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Notes the crash of a host: if it is a member of a group, others may be assigned its partitions. Must be called
    /// for every crash.
    pub fn on_crash(&self, host: &str, at: Duration) {
        self.members.on_crash(host, at);
    }

    /// The signs that the history must have after the last fault.
    pub fn signals(&self) -> Vec<ProgressSignal> {
        self.signals.borrow().clone()
    }

    fn has(&self, work: Workload) -> bool {
        self.world.swarm.mix.contains(&work)
    }

    /// Whether a workload writes to the ledger.
    fn writes_ledger(&self) -> bool {
        self.has(Workload::Transactions) || self.has(Workload::Zombies) || self.has(Workload::Held)
    }

    async fn run(self, event_log: EventLog) -> Fallible<()> {
        let client = connect(&self.world, CLIENT, PATIENCE).await?;
        self.create_topics(&client).await?;
        let suite = self.kafka_suite();
        suite.create().await?;
        self.create_queues(&client).await?;
        if self.world.swarm.has_steady_clients() {
            self.create_steady_topics(&client).await?;
        }
        self.is_ready.set(true);
        let others = async { tokio::try_join!(self.run_over_grpc(client.clone()), suite.run(self.stop.subscribe())) };
        let steady = Box::pin(async {
            tokio::join!(biased; self.run_reconfigurations(&client, &event_log), self.run_steady_clients(&client)).1
        });
        let (_, drained, ()) = tokio::try_join!(biased; others, self.run_queues(&client), steady)?;
        self.signals.borrow_mut().extend(suite.signals().into_iter().chain(drained));
        self.operator.wait_until_done(PATIENCE).await?;
        operator::wait_until_whole(&client, PATIENCE).await
    }

    async fn run_over_grpc(&self, client: Client) -> Fallible<()> {
        let load = self.load(&client);
        // This can't fail, because `self` has the sender.
        let _ = self.stop.subscribe().wait_for(|stop| *stop).await;

        let targets = self.targets();
        let probe = Probe {
            client: client.clone(),
            history: self.history.clone(),
            writer: numbers::PROBE,
            reader: numbers::PROBE_READER,
            patience: PATIENCE,
        };
        // The probe starts immediately, and does not wait until the load has settled.
        let ((followers, subscribers), signals) = tokio::join!(load.end(), probe.check_all(&targets));
        self.signals.replace(signals);
        self.members.stop_after_all_is_read(PATIENCE).await?;
        if self.has(Workload::Subscribers) {
            self.wait_for_subscribers().await?;
        }
        for subscriber in subscribers {
            subscriber.stop().await;
        }
        if self.has(Workload::Pipeline) {
            self.pipelines.stop_after_all_is_copied(&client, &self.history, PATIENCE).await?;
        }
        if self.has(Workload::Acks) {
            // Records that only the leader has acknowledged can't be read yet.
            wait_until_committed(&client, FAST, PATIENCE).await?;
        }
        self.read_everything(&client, &targets).await?;
        for follower in followers {
            follower.stop().await?;
        }
        Ok(())
    }

    async fn create_topics(&self, client: &Client) -> Fallible<()> {
        self.create_topic(client, self.topic(TOPIC), TOPIC, true, Removal::OnRequest, true).await?;
        if self.writes_ledger() {
            self.create_topic(client, self.topic(LEDGER), LEDGER, true, Removal::OnRequest, false).await?;
        }
        if self.has(Workload::Pipeline) {
            self.create_topic(client, self.topic(pipelines::OUT), pipelines::OUT, true, Removal::OnRequest, false)
                .await?;
            self.history.record(pipelines::copies_event());
        }
        if self.has(Workload::Table) {
            let topic = table::topic(TABLE, PARTITIONS, self.replicas(TABLE));
            self.create_topic(client, topic, TABLE, true, Removal::Compaction, false).await?;
        }
        if self.has(Workload::Keyed) {
            let topic = table::topic(ACCOUNTS, PARTITIONS, self.replicas(ACCOUNTS));
            self.create_topic(client, topic, ACCOUNTS, true, Removal::OnRequest, false).await?;
        }
        if self.has(Workload::Trims) {
            self.create_topic(client, self.topic(TRIMS), TRIMS, true, Removal::OnRequest, true).await?;
        }
        if self.has(Workload::Retention) {
            let bound = self.bound();
            let topic = retention::topic(RETAINED, PARTITIONS, self.replicas(RETAINED), bound);
            self.create_topic(client, topic, RETAINED, true, Removal::Retention, false).await?;
            self.history.record(retention::keeps_event(RETAINED, bound));
        }
        if self.has(Workload::Grpc) {
            self.create_topic(client, self.topic(GRPC), GRPC, true, Removal::OnRequest, false).await?;
        }
        if self.has(Workload::Permissions) {
            self.create_topic(client, self.topic(VAULT), VAULT, true, Removal::OnRequest, true).await?;
        }
        if self.has(Workload::Acks) {
            let fast =
                self.topic(FAST).config("durability", "replicated").config("unclean.leader.election", "balanced");
            self.create_topic(client, fast, FAST, false, Removal::OnRequest, true).await?;
        }
        if self.has(Workload::Hasty) {
            self.create_topic(client, self.topic(HASTY), HASTY, true, Removal::OnRequest, true).await?;
        }
        Ok(())
    }

    /// What decides which records retention deletes, drawn from the seed.
    fn bound(&self) -> Bound {
        let random = SeededEntropy::new(self.world.seed().rotate_left(43) ^ 0x0062_6f75_6e64);
        if random.below(2) == 0 { Bound::Size } else { Bound::Age }
    }

    /// The replication factor that the seed has drawn for a topic.
    fn replicas(&self, name: &str) -> u32 {
        self.world.swarm.topic(name).replicas
    }

    /// Describes a topic without compaction or retention.
    fn topic(&self, name: &str) -> NewTopic {
        self.topic_with(name, PARTITIONS)
    }

    fn topic_with(&self, name: &str, partitions: u32) -> NewTopic {
        let shape = self.world.swarm.topic(name);
        let topic = NewTopic::new(name, partitions, shape.replicas).config("min.insync.replicas", "2");
        shape.configure(topic.config("segment.bytes", shape.segment_bytes.to_string()))
    }

    /// Returns the topic with a tier or with backups, if the run is tiered.
    fn with_bucket(&self, topic: NewTopic, name: &str, is_compacted: bool) -> NewTopic {
        if self.has(Workload::Tiered) { tier::configure(self.world.seed(), topic, name, is_compacted) } else { topic }
    }

    /// Creates the topic with the configs that the seed has drawn for it.
    async fn create_topic(
        &self,
        client: &Client,
        topic: NewTopic,
        name: &str,
        synced: bool,
        removal: Removal,
        dense: bool,
    ) -> Fallible<()> {
        let shape = self.world.swarm.topic(name);
        let synced = synced && !shape.is_replicated;
        let topic = self.with_bucket(shape.configure(topic), name, [TABLE, ACCOUNTS].contains(&name));
        create(client, topic, PATIENCE).await?;
        self.history.record(Event::Topic { topic: name.into(), synced, removal, dense });
        Ok(())
    }

    /// What must work in the end.
    fn targets(&self) -> ProbeTargets {
        let writes_ledger = self.writes_ledger();
        let topics = [
            (true, TOPIC),
            (writes_ledger, LEDGER),
            (self.has(Workload::Table), TABLE),
            (self.has(Workload::Trims), TRIMS),
            (self.has(Workload::Retention), RETAINED),
            (self.has(Workload::Grpc), GRPC),
            (self.has(Workload::Permissions), VAULT),
            (self.has(Workload::Acks), FAST),
            (self.has(Workload::Hasty), HASTY),
        ];
        let topics = topics.into_iter().filter(|(exists, _)| *exists).map(|(_, topic)| topic.into()).collect();
        let groups = std::iter::once(members::GROUP).chain(self.has(Workload::Subscribers).then_some(AUDIENCE));
        ProbeTargets {
            topics,
            transactional: writes_ledger.then(|| (LEDGER.into(), PARTITIONS)),
            groups: groups.map(|group| (group.into(), TOPIC.into())).collect(),
        }
    }

    fn rng(&self, purpose: &str) -> Rng {
        Rng::new(self.world.seed(), purpose)
    }

    fn subscribers_start_at_latest(&self) -> bool {
        self.rng("offset reset").chance(40)
    }

    async fn wait_for_subscribers(&self) -> Fallible<()> {
        let subscription = Subscription {
            group: AUDIENCE.into(),
            topic: TOPIC.into(),
            readers: numbers::SUBSCRIBERS[0]..FIRST_MEMBER_READER,
            starts_at_latest: self.subscribers_start_at_latest(),
            leaves_in_order: false,
        };
        let laggards = Subscription {
            group: LAGGARDS.into(),
            topic: TOPIC.into(),
            readers: numbers::LAGGARDS[0]..numbers::SUBSCRIBERS[0],
            starts_at_latest: false,
            leaves_in_order: true,
        };
        all_is_read(&self.history, subscription, PATIENCE).await?;
        all_is_read(&self.history, laggards, PATIENCE).await
    }

    async fn read_everything(&self, client: &Client, targets: &ProbeTargets) -> Fallible<()> {
        let of_all = Reader::of_all(numbers::WHOLE);
        let of_committed = Reader::of_committed(numbers::WHOLE_COMMITTED);
        // The topic of gRPC clients is left out here. For a publisher with an id, aborted attempts stay in the log,
        // and readers of everything would take them for duplicates.
        for topic in targets.topics.iter().filter(|topic| ***topic != *GRPC) {
            read_whole_as(client, &self.history, of_all, topic, PATIENCE).await?;
        }
        let transactional = [
            (self.writes_ledger(), LEDGER),
            (self.has(Workload::Pipeline), pipelines::OUT),
            (self.has(Workload::Grpc), GRPC),
            (self.has(Workload::Keyed), ACCOUNTS),
            (self.has(Workload::Retention), RETAINED),
        ];
        for (_, topic) in transactional.into_iter().filter(|(is_there, _)| *is_there) {
            read_whole_as(client, &self.history, of_committed, topic, PATIENCE).await?;
        }
        Ok(())
    }
}

fn patient_producer() -> ProducerConfig {
    ProducerConfig::default().delivery_timeout(DELIVERY)
}

/// Converts an error into the type that turmoil asks for.
pub fn boxed(error: Box<dyn Error + Send + Sync>) -> Box<dyn Error> {
    error
}

/// Creates a client on `host`, as soon as any broker responds.
pub async fn connect(world: &World, host: &str, patience: Duration) -> Fallible<Client> {
    world.clients_admitted().await;
    connect_with(|| world.env(host), patience).await
}

/// Like [`connect`], for a client with an environment of its own.
pub async fn connect_with(env: impl Fn() -> Env, patience: Duration) -> Fallible<Client> {
    let deadline = Instant::now() + patience;
    loop {
        let attempt = Client::builder().bootstrap(bootstrap()).env(env()).build().await;
        match attempt {
            Ok(client) => return Ok(client),
            Err(error) if Instant::now() >= deadline => return Err(error.into()),
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

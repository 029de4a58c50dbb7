//! All workloads of stock clients, from the creation of their topics to the last read. The simulation and
//! `highwater-chaos --bootstrap` both run this suite, so it speaks only Kafka's protocol and sets only Kafka's configs.
//!
//! 1. [`Suite::create`] creates the topics.
//! 2. [`Suite::run`] runs the load until it is told to stop. The caller injects faults meanwhile.
//! 3. Each workload then shows that it still makes progress, and reads its topics back.
//! 4. The caller checks the history with [`crate::oracle::check`], and expects [`Suite::signals`].
//! 5. [`Suite::remove`] deletes the topics and groups.

mod admin;
mod groups;
mod lives;
mod offsets;
mod pipelines;
mod readers;
mod topics;
mod workload;
mod writers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, join_all, try_join_all};
use highwater_env::{Entropy as _, SeededEntropy};
use highwater_kafka_client::{Config, text};
use highwater_types::HostPort;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::consumer::OffsetReset;
use super::group::Protocol;
use super::{Context, Flavor, StockCluster};
use crate::history::{Event, History, ProgressSignal, Removal};
use crate::workloads::{Fallible, sleep_unless_stopped};
use admin::Admin;
use workload::TopicPlan;
pub use workload::Workload;

/// What the suite runs, and how fast.
#[derive(Debug, Clone)]
pub struct SuiteConfig {
    /// The beginning of the names of all topics, groups and transactional ids.
    pub prefix: String,
    /// Decides flavors, settings and the applications' behaviour.
    pub seed: u64,
    pub workloads: BTreeSet<Workload>,
    /// The number of partitions of each topic.
    pub partitions: u32,
    /// The replication factor. With 3 or more, topics get `min.insync.replicas=2`.
    pub replicas: u32,
    /// Further configs of all topics. A workload's own configs, such as `cleanup.policy`, take precedence.
    pub topic_configs: Vec<(String, String)>,
    /// Further configs of the compacted topics.
    pub compacted_configs: Vec<(&'static str, &'static str)>,
    /// Further configs of the topics that are not compacted.
    pub uncompacted_configs: Vec<(&'static str, &'static str)>,
    /// The average pause between two bursts of a writer, or between two transactions. A burst has a few records.
    pub pace: Duration,
    /// `request.timeout.ms` of consumers, pipelines, probes and the admin client. Other producers draw theirs.
    pub request_timeout: Duration,
    /// `session.timeout.ms` and `max.poll.interval.ms` of members. Brokers accept at least 6 s by default.
    pub session_timeout: Duration,
    /// `transaction.timeout.ms` of pipelines and probes.
    pub transaction_timeout: Duration,
    /// The time for each step before and after the load.
    pub patience: Duration,
    /// True if the admin client does not retry errors that need other settings or permissions, such as INVALID_CONFIG.
    pub fails_fast: bool,
    /// The suite numbers its writers, readers and members from here on. Other clients of the history need lower
    /// numbers.
    pub first_number: u32,
}

impl SuiteConfig {
    /// All workloads on topics with 2 partitions and 3 replicas, at about 20 records a second each.
    pub fn new(prefix: impl Into<String>, seed: u64) -> Self {
        Self {
            prefix: prefix.into(),
            seed,
            workloads: Workload::ALL.into(),
            partitions: 2,
            replicas: 3,
            topic_configs: Vec::new(),
            compacted_configs: Vec::new(),
            uncompacted_configs: Vec::new(),
            pace: Duration::from_millis(250),
            request_timeout: Duration::from_secs(5),
            session_timeout: Duration::from_secs(6),
            transaction_timeout: Duration::from_secs(10),
            patience: Duration::from_secs(60),
            fails_fast: false,
            first_number: 1,
        }
    }
}

/// The workloads of one run. Clones are the same suite.
#[derive(Clone)]
pub struct Suite(Arc<Shared>);

struct Shared {
    context: Context,
    config: SuiteConfig,
    admin: Admin,
    /// The addresses at which new clients begin. After the load they are those of the current brokers.
    bootstrap: Mutex<Vec<HostPort>>,
    next_number: AtomicU32,
    signals: Mutex<Vec<ProgressSignal>>,
    /// The topics that [`Suite::create`] has certainly not created.
    uncreated: Mutex<BTreeSet<Arc<str>>>,
}

impl Suite {
    /// Prepares a run. It does not connect yet.
    pub fn new(context: Context, config: SuiteConfig) -> Self {
        let cluster = connect(&context, &config, Flavor::Java, "admin");
        let admin =
            Admin { cluster, partitions: config.partitions, patience: config.patience, fails_fast: config.fails_fast };
        let next_number = AtomicU32::new(config.first_number);
        let bootstrap = Mutex::new(context.bootstrap.clone());
        Self(Arc::new(Shared {
            context,
            config,
            admin,
            bootstrap,
            next_number,
            signals: Mutex::default(),
            uncreated: Mutex::default(),
        }))
    }

    /// Creates the topics, describes them in the history, and waits until all partitions have a leader.
    ///
    /// # Errors
    /// If that takes longer than `patience`, or if a topic exists already.
    pub async fn create(&self) -> Fallible<()> {
        let Shared { admin, context, .. } = &*self.0;
        let topics = self.topics();
        self.0.uncreated.lock().extend(self.topic_names());
        for TopicPlan { name, .. } in &topics {
            if admin.retry("get metadata", || admin.describe(name)).await?.is_ok() {
                return Err(format!("topic {name} exists already; delete it, or use another prefix").into());
            }
        }
        for topic in &topics {
            self.0.uncreated.lock().remove(&topic.name);
            if let Err(error) = self.0.create_topic(topic).await {
                if admin::permanent_code(&*error).is_some() {
                    self.0.uncreated.lock().insert(Arc::clone(&topic.name));
                }
                return Err(error);
            }
            let TopicPlan { name, removal, dense, .. } = topic;
            context.history.record(Event::Topic {
                topic: Arc::clone(name),
                synced: true,
                removal: *removal,
                dense: *dense,
            });
        }
        try_join_all(topics.iter().map(|topic| admin.list_offsets(&topic.name, OffsetReset::Latest))).await.map(drop)
    }

    /// Runs the load until `stopping` is true, which the caller sets once all faults are over. Then it records the
    /// signs of progress, and reads all topics back. Dropping the future kills all clients.
    ///
    /// # Errors
    /// If a workload can't finish within `patience`. The other workloads finish all the same, and the history is valid.
    pub async fn run(&self, stopping: watch::Receiver<bool>) -> Fallible<()> {
        let config = &self.0.config;
        let mut running = tokio::task::JoinSet::new();
        for &workload in &config.workloads {
            let seed = config.seed ^ (workload as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let random = Arc::new(SeededEntropy::new(seed));
            let mut context = self.0.context.clone();
            // The producers draw their settings from the context. SASL needs nonces that nobody can predict.
            if context.sasl.is_none() {
                context.env.entropy = random.clone();
            }
            let app = App {
                context,
                shared: Arc::clone(&self.0),
                name: workload.topic(&config.prefix),
                random,
                stopping: stopping.clone(),
            };
            running.spawn(async move { app.run(workload).await.map_err(|error| format!("{workload}: {error}")) });
        }
        let errors: Vec<String> = running.join_all().await.into_iter().filter_map(Result::err).collect();
        if errors.is_empty() { Ok(()) } else { Err(errors.join("; ").into()) }
    }

    /// The signs of progress that the history must have after the last fault, once [`Self::run`] has returned.
    pub fn signals(&self) -> Vec<ProgressSignal> {
        self.0.signals.lock().clone()
    }

    /// Deletes the groups and topics of the workloads. After a failed [`Self::create`], those are only its topics.
    ///
    /// # Errors
    /// If one of them is still there after `patience`. The others are deleted all the same.
    pub async fn remove(&self) -> Fallible<()> {
        self.remove_within(self.0.config.patience).await
    }

    /// Like [`Self::remove`], with another `patience`.
    pub async fn remove_within(&self, patience: Duration) -> Fallible<()> {
        let Shared { admin, config, uncreated, .. } = &*self.0;
        let admin = Admin { patience, ..admin.clone() };
        let uncreated = uncreated.lock().clone();
        let groups = config.workloads.iter().filter(|workload| workload.has_group() && uncreated.is_empty());
        let groups: Vec<_> = groups.map(|workload| workload.topic(&config.prefix)).collect();
        let mut topics = self.topic_names();
        topics.retain(|topic| !uncreated.contains(topic));
        let of_groups = join_all(groups.iter().map(|group| admin.delete_group(group))).await;
        let of_topics = join_all(topics.iter().map(|topic| admin.delete_topic(topic))).await;
        of_groups.into_iter().chain(of_topics).collect()
    }

    /// The names of all topics of the workloads.
    pub fn topic_names(&self) -> Vec<Arc<str>> {
        self.topics().into_iter().map(|topic| topic.name).collect()
    }

    fn topics(&self) -> Vec<TopicPlan> {
        self.0.config.workloads.iter().flat_map(|workload| workload.topics(&self.0.config.prefix)).collect()
    }
}

impl Shared {
    async fn create_topic(&self, plan: &TopicPlan) -> Fallible<()> {
        let SuiteConfig { partitions, replicas, topic_configs, compacted_configs, uncompacted_configs, .. } =
            &self.config;
        let by_policy = if plan.removal == Removal::Compaction { compacted_configs } else { uncompacted_configs };
        let min_insync = ("min.insync.replicas", if *replicas >= 3 { "2" } else { "1" });
        let of_caller = topic_configs.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let configs =
            std::iter::once(min_insync).chain(of_caller).chain(by_policy.iter().chain(plan.configs).copied()).collect();
        let topic = CreatableTopic::default()
            .with_name(text(&plan.name).into())
            .with_num_partitions(i32::try_from(*partitions)?)
            .with_replication_factor(i16::try_from(*replicas)?);
        self.admin.create_topic(topic, &configs).await
    }
}

fn connect(context: &Context, config: &SuiteConfig, flavor: Flavor, name: &str) -> StockCluster {
    let timeout = config.request_timeout;
    context.stock_cluster(
        flavor,
        Config { request_timeout: timeout, connect_timeout: timeout, ..context.config(flavor, name) },
    )
}

/// The application of one workload. Its tasks have clones.
#[derive(Clone)]
struct App {
    shared: Arc<Shared>,
    context: Context,
    /// The name of the workload's first topic, and of its group.
    name: Arc<str>,
    random: Arc<SeededEntropy>,
    stopping: watch::Receiver<bool>,
}

impl App {
    fn run(&self, workload: Workload) -> BoxFuture<'_, Fallible<()>> {
        match workload {
            Workload::Appends => Box::pin(self.appends()),
            Workload::Transactions => Box::pin(self.transactions()),
            Workload::Trims => Box::pin(self.trims()),
            Workload::Retention => Box::pin(self.retention()),
            Workload::Table => Box::pin(self.table()),
            Workload::Lives => Box::pin(self.lives()),
            Workload::ClassicGroup => Box::pin(self.group(Protocol::Classic)),
            Workload::ConsumerGroup => Box::pin(self.group(Protocol::Consumer)),
            Workload::ClassicPipeline => Box::pin(self.pipeline(Protocol::Classic)),
            Workload::ConsumerPipeline => Box::pin(self.pipeline(Protocol::Consumer)),
            Workload::Offsets => Box::pin(self.offsets()),
        }
    }

    fn config(&self) -> &SuiteConfig {
        &self.shared.config
    }

    fn history(&self) -> &History {
        &self.context.history
    }

    fn admin(&self) -> &Admin {
        &self.shared.admin
    }

    fn partitions(&self) -> std::ops::Range<i32> {
        0..self.config().partitions as i32
    }

    /// A number for a new writer, reader or member.
    fn number(&self) -> u32 {
        self.numbers(1)
    }

    /// Reserves `count` numbers, and returns the first.
    fn numbers(&self, count: u32) -> u32 {
        self.shared.next_number.fetch_add(count, Ordering::Relaxed)
    }

    fn context_of_new_client(&self) -> Context {
        Context { bootstrap: self.shared.bootstrap.lock().clone(), ..self.context.clone() }
    }

    fn connect(&self, flavor: Flavor, number: u32) -> StockCluster {
        connect(&self.context_of_new_client(), self.config(), flavor, &format!("{}-{number}", self.name))
    }

    fn flavor(&self) -> Flavor {
        Flavor::draw(&*self.random)
    }

    fn one_in(&self, times: u64) -> bool {
        self.random.below(times) == 0
    }

    fn any_partition(&self) -> i32 {
        self.random.below(self.config().partitions.into()) as i32
    }

    /// A random time in a range of milliseconds.
    fn millis(&self, range: std::ops::Range<u64>) -> Duration {
        Duration::from_millis(range.start + self.random.below(range.end - range.start))
    }

    /// A random time between a half and one and a half times the pace.
    fn pace(&self) -> Duration {
        self.config().pace * (50 + self.random.below(100) as u32) / 100
    }

    fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Waits for `time`, or until the load ends. Returns whether the load goes on.
    async fn pause(&self, time: Duration) -> bool {
        sleep_unless_stopped(&mut self.stopping.clone(), time).await
    }

    /// Waits until the load ends. New clients then begin at the current brokers, so that the time to recover does not
    /// include their timeouts at a broker that was removed.
    async fn stopped(&self) {
        // An error means that the sender is gone, which ends the load too.
        let _ = self.stopping.clone().wait_for(|stop| *stop).await;
        if let Ok(metadata) = self.admin().cluster.metadata(&[""; 0]).await
            && !metadata.brokers.is_empty()
        {
            *self.shared.bootstrap.lock() = metadata.brokers.into_iter().map(|broker| broker.address).collect();
        }
    }

    /// Expects `signal` in the history, and records it if `shown` succeeds within `patience`.
    async fn show(&self, signal: ProgressSignal, shown: impl Future<Output = Fallible<()>>) -> Fallible<()> {
        self.shared.signals.lock().push(signal.clone());
        let patience = self.config().patience;
        let shown = tokio::time::timeout(patience, shown).await;
        shown
            .map_err(|_| format!("{signal}: not seen within {patience:?}"))?
            .map_err(|error| format!("{signal}: {error}"))?;
        self.shared.context.history.record(Event::Works { signal });
        Ok(())
    }
}

//! Long-lived stock clients that are never idle, so that the oracle can judge the progress of each one.

use std::sync::Arc;
use std::time::Duration;

use highwater_kafka_client::Config;

use super::consumer::{Consumer, ConsumerConfig, OffsetReset};
use super::group::{GroupConsumer, MemberConfig, Protocol};
use super::producer::ProducerConfig;
use super::producer::workloads::{Load, WRITERS_MAX, transact_steadily, write_steadily};
use super::{Context, Flavor, StockCluster};
use crate::history::{Activity, Event};
use crate::workloads::{BackgroundTask, sleep_unless_stopped};

/// The pause between two records of a producer, and between two polls of a consumer.
const PACE: Duration = Duration::from_millis(400);
/// The default of `session.timeout.ms`.
const SESSION_TIMEOUT: Duration = Duration::from_secs(45);

/// Starts clients of one flavor, and records an [`Event::Watched`] for each.
pub struct SteadyClients {
    pub context: Context,
    pub flavor: Flavor,
    /// The number of partitions of each topic.
    pub partitions: u32,
    /// `request.timeout.ms`.
    pub request_timeout: Duration,
    /// The first unused number of a writer or reader. Each client takes [`WRITERS_MAX`] numbers.
    pub next_number: u32,
}

impl SteadyClients {
    /// Starts an idempotent producer. It writes to one partition, so it needs a connection to only one broker.
    pub fn producer(&mut self, topic: &str, partition: u32) -> BackgroundTask {
        let load = self.load(topic);
        self.watch("producer", Activity::Writes(load.writer..self.next_number));
        BackgroundTask::start(|stopping| write_steadily(load, partition, stopping))
    }

    /// Starts a transactional producer.
    pub fn transactor(&mut self, topic: &str) -> BackgroundTask {
        let load = self.load(topic);
        let id: Arc<str> = format!("{}-{}", self.flavor, load.writer).into();
        self.watch("transactional producer", Activity::Transacts(load.writer..self.next_number));
        BackgroundTask::start(|stopping| transact_steadily(load, id, stopping))
    }

    /// Starts a consumer of all partitions, without a group.
    pub fn consumer(&mut self, topic: &str) -> BackgroundTask {
        let number = self.take_numbers();
        self.watch("consumer", Activity::Reads(number..number + 1));
        let mut consumer =
            Consumer::new(self.connect(number), &self.context.history, number, topic, self.consumer_config());
        (0..self.partitions).for_each(|partition| consumer.assign(partition as i32, None));
        BackgroundTask::start(|stopping| async move {
            while !*stopping.borrow() {
                consumer.poll(PACE).await;
            }
        })
    }

    /// Starts the only member of a new group. It commits after each poll.
    pub fn member(&mut self, topic: &str, protocol: Protocol) -> BackgroundTask {
        let number = self.take_numbers();
        let group = format!("{}-{number}", self.flavor);
        let role = format!("member ({protocol:?})");
        self.watch(&role, Activity::Reads(number..number + 1));
        self.watch(&role, Activity::Commits(group.as_str().into()));
        let config = MemberConfig {
            group,
            topic: topic.to_owned(),
            partitions: self.partitions as i32,
            protocol,
            instance: None,
            session_timeout: SESSION_TIMEOUT,
            poll_interval_max: SESSION_TIMEOUT,
            commits_on_revoke: true,
            consumer: self.consumer_config(),
        };
        let Context { history, env, .. } = &self.context;
        let mut member = GroupConsumer::new(self.connect(number), history, &*env.entropy, number, config);
        BackgroundTask::start(|mut stopping| async move {
            while sleep_unless_stopped(&mut stopping, PACE / 4).await {
                member.poll(PACE).await;
                member.commit().await;
            }
        })
    }

    fn take_numbers(&mut self) -> u32 {
        self.next_number += WRITERS_MAX;
        self.next_number - WRITERS_MAX
    }

    fn load(&mut self, topic: &str) -> Load {
        let writer = self.take_numbers();
        Load {
            flavor: Some(self.flavor),
            request_timeout: Some(self.request_timeout),
            pause: PACE,
            ..Load::new(&self.context, topic, self.partitions, writer)
        }
    }

    /// The time after which a client closes a connection without a response.
    fn socket_timeout(&self) -> Duration {
        ProducerConfig { request_timeout: self.request_timeout, ..ProducerConfig::new(self.flavor) }.socket_timeout()
    }

    fn connect(&self, number: u32) -> StockCluster {
        let config = self.context.config(self.flavor, &format!("steady-{number}"));
        let request_timeout = self.socket_timeout();
        let connect_timeout = config.connect_timeout.min(request_timeout);
        self.context.stock_cluster(self.flavor, Config { request_timeout, connect_timeout, ..config })
    }

    fn consumer_config(&self) -> ConsumerConfig {
        let reset = OffsetReset::Earliest;
        ConsumerConfig { flavor: self.flavor, reset, read_committed: false, partition_bytes_max: 1 << 20 }
    }

    fn watch(&self, role: &str, activity: Activity) {
        let client = format!("{} {role}", self.flavor);
        self.context.history.record(Event::Watched { client, activity, timeout: self.socket_timeout() });
    }
}

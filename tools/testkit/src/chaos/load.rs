//! The clients that run during a round: idempotent writers, producers of transactions, readers of both isolation
//! levels, and a group whose members join, leave and die.

use std::time::Duration;

use highwater_client::{Client, GroupConfig, NewTopic};
use highwater_env::{Entropy as _, SeededEntropy};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::kafka_clients::{kafka_context, write_steadily};
use super::{ChaosError, ChaosFinding, RoundConfig};
use crate::History;
use crate::history::{Event, Removal};
use crate::workloads::BackgroundTask;
use crate::workloads::appends::{Writers, WritersConfig};
use crate::workloads::members::Member;
use crate::workloads::readers::{Reader, Tail};
use crate::workloads::transactors::{TransactionLoad, Transactor};

/// The number of replicas of each partition, if there are enough brokers.
pub const REPLICAS_MAX: u32 = 3;
const WRITERS: u32 = 3;
/// Producers of transactions. Their writer numbers follow those of the writers of single records.
const TRANSACTORS: u32 = 2;
/// The writer number of the steady Kafka producer. Lower numbers are Rust clients, and higher ones aimed transactions.
pub const KAFKA_WRITER: u32 = WRITERS + TRANSACTORS + 1;
const MEMBERS_MAX: usize = 3;
/// Numbers of the readers in the history. `FOLLOWING` read during the round, and `LAST` read everything back at the
/// end. The first of each reads single records, and the second reads committed transactions.
pub const FOLLOWING: [u32; 2] = [1, 2];
pub const LAST: [u32; 2] = [3, 4];
/// Clients may take this long to finish what they have begun, after the last fault.
const SETTLE_MAX: Duration = Duration::from_secs(150);

/// The topics and the group of one round. Both topics have the same number of partitions.
#[derive(Debug, Clone)]
pub struct Topics {
    /// The topic of single records.
    pub events: String,
    /// The topic of transactions.
    pub ledger: String,
    pub group: String,
    pub partitions: u32,
}

impl Topics {
    pub fn new(stamp: &str, partitions: u32) -> Self {
        Self {
            events: format!("chaos-{stamp}"),
            ledger: format!("chaos-{stamp}-ledger"),
            group: format!("chaos-{stamp}-group"),
            partitions,
        }
    }

    pub async fn create(&self, client: &Client, brokers: u32) -> Result<(), ChaosError> {
        for name in [&self.events, &self.ledger] {
            let replicas = brokers.min(REPLICAS_MAX);
            let topic = NewTopic::new(name, self.partitions, replicas).config("segment.bytes", "1048576");
            client.admin().create_topic(topic).await.map_err(ChaosError::Topic)?;
        }
        Ok(())
    }

    /// Deletes both topics. If that fails, it is logged, and the topic stays.
    pub async fn delete(&self, client: &Client) {
        for name in [&self.events, &self.ledger] {
            if let Err(error) = client.admin().delete_topic(name).await {
                tracing::warn!(name, %error, "a topic of a round was not deleted");
            }
        }
    }
}

pub struct Load {
    topics: Topics,
    history: History,
    writers: Writers,
    kafka_writer: Option<BackgroundTask>,
    tails: [Tail; 2],
    transactors: Vec<Transactor>,
    churn: JoinHandle<Vec<Member>>,
    stop_churn: watch::Sender<bool>,
}

impl Load {
    pub fn start(client: &Client, bootstrap: &str, history: &History, topics: &Topics, config: &RoundConfig) -> Self {
        let burst = WritersConfig {
            writers: WRITERS,
            // About 600 records a second in all. That is enough to notice a stall, and few enough to keep the whole
            // history in memory.
            burst: 2,
            every: Duration::from_millis(10),
            ..WritersConfig::new(&topics.events, topics.partitions)
        };
        let writers = Writers::start(client, history, &burst);
        for (name, dense) in [(&topics.events, true), (&topics.ledger, false)] {
            history.record(Event::Topic {
                topic: name.as_str().into(),
                synced: true,
                removal: Removal::OnRequest,
                dense,
            });
        }
        let write = |stopping| write_steadily(kafka_context(bootstrap, history), topics.clone(), stopping);
        let kafka_writer = config.has_kafka_producer.then(|| BackgroundTask::start(write));
        let tails = [
            Tail::start_as(client, history, Reader::of_all(FOLLOWING[0]), &topics.events),
            Tail::start_as(client, history, Reader::of_committed(FOLLOWING[1]), &topics.ledger),
        ];
        let transactors = (1..=TRANSACTORS)
            .map(|number| TransactionLoad::new(history, WRITERS + number, &topics.ledger, topics.partitions))
            .map(|load| Transactor::start(client, load))
            .collect();
        let (stop_churn, stopping) = watch::channel(false);
        let group = GroupChurn { bootstrap: bootstrap.to_owned(), history: history.clone(), topics: topics.clone() };
        let churn = tokio::spawn(group.churn(SeededEntropy::new(config.seed.rotate_left(29)), stopping));
        Self {
            topics: topics.clone(),
            history: history.clone(),
            writers,
            kafka_writer,
            tails,
            transactors,
            churn,
            stop_churn,
        }
    }

    /// Stops all clients, and returns what went wrong. The group's members stop last, after `group_has_read` has
    /// returned.
    pub async fn stop(self, group_has_read: impl AsyncFnOnce() -> Option<ChaosFinding>) -> Vec<ChaosFinding> {
        let Self { topics, history, writers, kafka_writer, tails, transactors, churn, stop_churn } = self;
        let mut shutdown = ClientShutdown { history: history.clone(), findings: Vec::new() };
        stop_churn.send_replace(true);
        shutdown.wait("the writers", writers.stop()).await;
        if let Some(writer) = kafka_writer {
            shutdown.wait("the Kafka producer", writer.stop()).await;
        }
        for transactor in transactors {
            shutdown.wait("a producer of transactions", transactor.stop()).await;
        }
        for (tail, topic) in tails.into_iter().zip([&topics.events, &topics.ledger]) {
            if let Some(Err(error)) = shutdown.wait("a reader", tail.stop()).await {
                shutdown.add_finding(format!("the reader of {topic} gave up: {error}"));
            }
        }
        let members = shutdown.wait("the members' keeper", async { churn.await.unwrap_or_else(resume) }).await;
        shutdown.findings.extend(group_has_read().await);
        for member in members.into_iter().flatten() {
            shutdown.wait("a member", member.close()).await;
        }
        shutdown.findings
    }
}

/// Returns the transactional id of the first producer of transactions.
pub fn first_transactional_id(history: &History, topics: &Topics) -> String {
    TransactionLoad::new(history, WRITERS + 1, &topics.ledger, topics.partitions).producer.to_string()
}

fn resume<T>(error: tokio::task::JoinError) -> T {
    std::panic::resume_unwind(error.into_panic())
}

/// Waits for clients to end. It is a finding if one panics or takes too long.
struct ClientShutdown {
    history: History,
    findings: Vec<ChaosFinding>,
}

impl ClientShutdown {
    async fn wait<T: Send + 'static>(&mut self, who: &str, end: impl Future<Output = T> + Send + 'static) -> Option<T> {
        match timeout(SETTLE_MAX, tokio::spawn(end)).await {
            Ok(Ok(value)) => return Some(value),
            Ok(Err(error)) => {
                let panic = error.try_into_panic().ok();
                let text = panic.as_ref().and_then(|panic| {
                    panic
                        .downcast_ref::<String>()
                        .cloned()
                        .or_else(|| panic.downcast_ref::<&str>().map(|error| (*error).to_owned()))
                });
                self.add_finding(format!(
                    "{who} could not go on: {}",
                    text.unwrap_or_else(|| "it was aborted".to_owned())
                ));
            }
            Err(_) => self.add_finding(format!("{who} did not come to an end within {SETTLE_MAX:?}")),
        }
        None
    }

    fn add_finding(&mut self, what: String) {
        self.findings.push(ChaosFinding::liveness(self.history.now(), what));
    }
}

/// Starts the members of the group. Each has a client and a runtime of its own, so the cluster can't tell it from a
/// process.
struct GroupChurn {
    bootstrap: String,
    history: History,
    topics: Topics,
}

impl GroupChurn {
    fn start(&self, number: u32) -> Member {
        Member::start(&self.bootstrap, &self.history, number, &self.topics.events, GroupConfig::new(&self.topics.group))
    }

    /// Starts, stops or kills a member every few seconds. The first member always stays, so that somebody reads on.
    async fn churn(self, random: SeededEntropy, mut stopping: watch::Receiver<bool>) -> Vec<Member> {
        let mut members = vec![self.start(1), self.start(2)];
        let mut next = 3;
        loop {
            let pause = Duration::from_millis(2_000 + random.below(4_000));
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stop| *stop) => return members,
                () = sleep(pause) => {}
            }
            let some = 1 + random.below(members.len().saturating_sub(1).max(1) as u64) as usize;
            match random.below(3) {
                0 if members.len() > 1 => members.remove(some).kill(),
                1 if members.len() > 1 => {
                    // Leaving takes as long as the coordinator is unavailable, so this does not wait for it. The
                    // checks cover what comes of it.
                    tokio::spawn(members.remove(some).close());
                }
                _ if members.len() < MEMBERS_MAX => {
                    members.push(self.start(next));
                    next += 1;
                }
                _ => {}
            }
        }
    }
}

/// Waits until `condition` holds. Returns how long that took, or `None` if it took longer than `within`.
pub async fn until(within: Duration, mut condition: impl AsyncFnMut() -> bool) -> Option<Duration> {
    let start = Instant::now();
    loop {
        if condition().await {
            return Some(start.elapsed());
        }
        if start.elapsed() >= within {
            return None;
        }
        sleep(Duration::from_millis(20)).await;
    }
}

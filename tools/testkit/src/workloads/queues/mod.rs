//! A queue: a topic with its writers, a share group with workers of both protocols, and perhaps a dead-letter topic.
//!
//! 1. [`Queue::create`] creates the topics, sets the group's configs, and gives the group its start offsets.
//! 2. [`Queue::run`] writes until it is told to stop. Meanwhile the caller injects faults, and runs [`Queue::work`] on
//!    several hosts. Workers accept, release, reject, renew, stall, leave and vanish.
//! 3. The workers then accept everything. Once the lag is 0, the topic and the dead letters are read back.

mod application;
mod grpc_worker;
mod plan;
mod worker;
mod writer;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use highwater_client::{
    Client, ConsumerConfig, ConsumerRecord, NewTopic, Offset, OffsetAt, QueueConfig, QueuePartition, StartAt,
};
use highwater_env::{Entropy as _, Env, SeededEntropy};
use highwater_types::HostPort;
use highwater_types::share::dead_letter;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::readers::{Reader, read_whole_as};
use super::transactors::{TransactionLoad, Transactor};
use super::{Fallible, PAUSE, create, retry, sleep_unless_stopped};
use crate::history::{Event, History, PartitionName, ProgressSignal, QueueEvent, Removal, record_id};
use crate::kafka::{self, Context};
pub(crate) use application::{Application, Ending, Task};
pub use plan::{QueueKind, QueuePlan};

/// The number of partitions with which a queue's topic is created.
pub const PARTITIONS: u32 = 2;
/// The time for which a transaction stays open.
const HELD: Duration = Duration::from_millis(700);
/// Without faults, a worker's first fetch has reached all leaders after this time.
const FIRST_FETCH_MAX: Duration = Duration::from_secs(5);

/// The protocol that a worker speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkerProtocol {
    /// The Rust client. During the load, half of the worker's lives use the call `Work` instead.
    Grpc,
    Kafka,
    /// Each life of the worker draws one of them.
    Either,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// No worker runs yet.
    Idle,
    Load,
    /// The load and the faults are over.
    Drain,
    Over,
}

/// One queue of a run. Clones are the same queue.
#[derive(Clone)]
pub struct Queue(Arc<Shared>);

struct Shared {
    plan: QueuePlan,
    history: History,
    random: SeededEntropy,
    /// The number of the writer and of the first reader. The next number is that of the other writer and reader.
    first_number: u32,
    patience: Duration,
    workers: AtomicU32,
    phase: watch::Sender<Phase>,
}

impl Queue {
    /// Prepares a queue. No other writer or reader of the history may have `first_number` or the next number.
    /// `patience` is the time for each step before and after the load.
    pub fn new(plan: QueuePlan, history: &History, seed: u64, first_number: u32, patience: Duration) -> Self {
        let history = history.clone();
        let random = SeededEntropy::new(seed);
        let workers = AtomicU32::new(1);
        let phase = watch::Sender::new(Phase::Idle);
        Self(Arc::new(Shared { plan, history, random, first_number, patience, workers, phase }))
    }

    /// The name of the group and of its topic.
    pub fn name(&self) -> &Arc<str> {
        self.0.plan.name()
    }

    /// Returns whether `topic` is the queue's topic, and is compacted.
    pub fn compacts(&self, topic: &str) -> bool {
        **self.name() == *topic && self.0.plan.removal == Removal::Compaction
    }

    /// Creates the queue. No fault may happen meanwhile. `topic` describes a topic by its name and its number of
    /// partitions, and says whether its replicas fsync before they acknowledge.
    ///
    /// # Errors
    /// If a step takes longer than `patience`.
    pub async fn create(&self, client: &Client, topic: impl Fn(&str, u32) -> (NewTopic, bool)) -> Fallible<()> {
        let Shared { plan, history, patience, .. } = &*self.0;
        let name = self.name();
        let admin = client.admin();
        let (new, synced) = topic(name, PARTITIONS);
        create(client, plan.configure_topic(new), *patience).await?;
        let synced = synced && plan.kind != QueueKind::Fast;
        let dense = !plan.has_transactions;
        history.record(Event::Topic { topic: Arc::clone(name), synced, removal: plan.removal, dense });
        if let Some(letters) = plan.dead_letter_topic() {
            let (new, synced) = topic(letters, 1);
            create(client, new.config("errors.deadletterqueue.group.enable", "true"), *patience).await?;
            history.record(Event::Topic {
                topic: Arc::clone(letters),
                synced,
                removal: Default::default(),
                dense: true,
            });
        }
        retry(*patience, || admin.alter_group_configs(name, plan.group_configs())).await?;
        self.record(QueueEvent::Created(plan.rules.clone()));
        if plan.rules.starts_at_latest {
            // A worker fetches from the empty topic, and leaves. The group must remember that it begins at offset 0
            // (T70).
            let visitor = client.queue_worker(QueueConfig::new(&**name, [&**name]))?;
            let _ = self.wait_until(client, FIRST_FETCH_MAX, |_| true).await;
            visitor.close().await;
        }
        Ok(())
    }

    /// Writes until `stopping` is true, which the caller sets once all faults are over. Then waits until the lag is 0,
    /// and reads everything back. Returns the sign of progress that the history must have. `env`: that of `client`,
    /// whose clock must be right at the time of the call.
    ///
    /// # Errors
    /// If a step takes longer than `patience`.
    pub async fn run(&self, client: &Client, env: &Env, stopping: watch::Receiver<bool>) -> Fallible<ProgressSignal> {
        let Shared { plan, history, phase, first_number, patience, .. } = &*self.0;
        let name = self.name();
        let epoch_ms = env.clock.now_ms() - history.now().as_millis() as i64;
        let transactor = plan.has_transactions.then(|| {
            let load = TransactionLoad::new(history, first_number + 1, name, PARTITIONS).held_open_for(HELD);
            Transactor::start(client, TransactionLoad { has_keys: true, ..load })
        });
        let follow_phases = async {
            let mut stopping = stopping.clone();
            sleep_unless_stopped(&mut stopping, plan.idle).await;
            phase.send_replace(Phase::Load);
            // An error means that the sender is gone, which ends the load too.
            let _ = stopping.wait_for(|stop| *stop).await.map(drop);
            phase.send_replace(Phase::Drain);
            if let Some(transactor) = transactor {
                transactor.stop().await;
            }
        };
        tokio::join!(biased; self.write(client, epoch_ms, stopping.clone()), follow_phases);
        let drained = self.wait_until(client, *patience, |partition| partition.status.lag() == Some(0)).await;
        let drained = drained.map_err(|found| format!("queue {name} still has a lag after {patience:?}: {found}"))?;
        let signal = ProgressSignal::Drained { group: Arc::clone(name) };
        history.record(Event::Works { signal: signal.clone() });
        phase.send_replace(Phase::Over);
        if let Some(topic) = plan.dead_letter_topic() {
            let read = timeout(*patience, self.read_dead_letters(client, topic)).await;
            read.map_err(|_| format!("{topic} was not read to its end within {patience:?}"))??;
        }
        for QueuePartition { partition, status, .. } in drained {
            let partition = PartitionName { topic: Arc::clone(name), partition };
            self.record(QueueEvent::Drained { partition, end: status.high_watermark.expect("the lag is known") });
        }
        read_whole_as(client, history, Reader::of_all(*first_number), name, *patience).await?;
        if plan.rules.reads_committed {
            read_whole_as(client, history, Reader::of_committed(first_number + 1), name, *patience).await?;
        }
        Ok(signal)
    }

    /// Runs one worker after the other, from the beginning of the load until the queue has no lag. Dropping the future
    /// kills the worker.
    ///
    /// # Panics
    /// If the Rust client fails with an error that a retry can't help.
    pub async fn work(&self, env: Env, bootstrap: Vec<HostPort>, protocol: WorkerProtocol) {
        self.reached(Phase::Load).await;
        while *self.0.phase.borrow() != Phase::Over {
            // Workers on one host must not draw the same member id.
            let env = Env { entropy: Arc::new(SeededEntropy::new(self.0.random.next_u64())), ..env.clone() };
            let application = Application::new(self.clone(), self.0.workers.fetch_add(1, Ordering::Relaxed));
            if protocol == WorkerProtocol::Kafka || protocol == WorkerProtocol::Either && self.chance(50) {
                let context =
                    Context { env, bootstrap: bootstrap.clone(), sasl: None, history: self.history().clone() };
                Box::pin(kafka::share::work(&context, &application)).await;
            } else if *self.0.phase.borrow() == Phase::Load && self.chance(50) {
                let broker = &bootstrap[self.below(bootstrap.len() as u64) as usize];
                Box::pin(application.work_as_grpc_client(&env, broker)).await;
            } else if let Ok(client) =
                Client::builder().bootstrap(bootstrap.iter().map(ToString::to_string)).env(env).build().await
            {
                Box::pin(application.work_over_grpc(&client)).await;
            }
            sleep(self.millis(50..500)).await;
        }
    }

    /// Waits until the queue has a start offset in all partitions, and `holds` is true for all of them. The error says
    /// what was found last. `patience` counts from the last time that the lag has reached a new low.
    async fn wait_until(
        &self,
        client: &Client,
        patience: Duration,
        holds: impl Fn(&QueuePartition) -> bool,
    ) -> Result<Vec<QueuePartition>, String> {
        let mut deadline = Instant::now() + patience;
        let mut lowest_lag = u64::MAX;
        loop {
            let count = client.admin().describe_topic(self.name()).await.ok().map(|topic| topic.partitions.len());
            let described = client.admin().describe_queue(self.name()).await;
            if let Ok(found) = &described
                && Some(found.len()) == count
                && let Some(lag) = found.iter().map(|partition| partition.status.lag()).sum::<Option<u64>>()
                && lag < lowest_lag
            {
                lowest_lag = lag;
                deadline = Instant::now() + patience;
            }
            match described {
                Ok(found) if Some(found.len()) == count && found.iter().all(&holds) => return Ok(found),
                found if Instant::now() >= deadline => return Err(format!("{found:?}")),
                Ok(_) | Err(_) => sleep(PAUSE).await,
            }
        }
    }

    async fn read_dead_letters(&self, client: &Client, topic: &str) -> Fallible<()> {
        let admin = client.admin();
        for (partition, end) in retry(self.0.patience, || admin.list_offsets(topic, OffsetAt::Latest)).await? {
            let end = end.offset.unwrap_or(Offset::ZERO);
            let mut consumer = client.consumer(ConsumerConfig::default());
            consumer.assign([(topic, partition, StartAt::Offset(Offset::ZERO))]).await?;
            while consumer.position(topic, partition).is_none_or(|position| position.offset < end) {
                match consumer.poll(PAUSE).await {
                    Ok(records) => records.iter().try_for_each(|record| self.record_dead_letter(record))?,
                    Err(error) if error.is_retriable() => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    fn record_dead_letter(&self, record: &ConsumerRecord) -> Fallible<()> {
        let header = |name: &str| {
            let value =
                record.headers.iter().find(|header| header.name == name).and_then(|header| header.value.as_ref());
            let text = value.and_then(|value| str::from_utf8(value).ok());
            text.ok_or_else(|| format!("the dead letter at {}@{} lacks the header {name}", record.topic, record.offset))
        };
        self.record(QueueEvent::DeadLetter {
            partition: PartitionName::new(header(dead_letter::TOPIC)?, header(dead_letter::PARTITION)?.parse()?),
            offset: Offset::new(header(dead_letter::OFFSET)?.parse()?),
            id: record.value.as_deref().and_then(record_id),
            count: header(dead_letter::DELIVERY_COUNT)?.parse()?,
        });
        Ok(())
    }

    fn record(&self, what: QueueEvent) {
        self.0.history.record(Event::Queue { group: Arc::clone(self.name()), what: Box::new(what) });
    }

    fn history(&self) -> &History {
        &self.0.history
    }

    async fn reached(&self, phase: Phase) {
        // This can't fail, because `self` has the sender.
        let _ = self.0.phase.subscribe().wait_for(|now| *now >= phase).await;
    }

    fn below(&self, bound: u64) -> u64 {
        self.0.random.below(bound)
    }

    fn chance(&self, percent: u64) -> bool {
        self.below(100) < percent
    }

    fn millis(&self, range: Range<u64>) -> Duration {
        Duration::from_millis(range.start + self.below(range.end - range.start))
    }
}

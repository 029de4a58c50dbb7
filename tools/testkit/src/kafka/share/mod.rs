//! A model of a stock share consumer (KIP-932), which is a worker of a queue.
//!
//! It speaks version 1, and fetches only after it has worked through its last records. It asks one broker at a time
//! like librdkafka, or prefetches from all brokers like the Java client. It never sends an acknowledgement twice. It
//! reacts to errors as the Java client does, which forgives less.

mod heartbeats;
mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use highwater_kafka_client::{Config, TopicMetadata};
use highwater_types::{LeaderEpoch, Offset};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::share_fetch_response::PartitionData;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::consumer::reactions::Api;
use super::consumer::{Position, batches};
use super::group::Coordinator;
use super::{Context, Flavor, StockCluster};
use crate::history::{Decision, DeliveredRecord, History, checksum, record_id};
use crate::workloads::queues::{Application, Ending, Task};
use heartbeats::Membership;
use session::{Session, SessionLost};

/// `request.timeout.ms`. It is longer than a broker waits for a save and for records.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
const METADATA_AGE_MAX: Duration = Duration::from_secs(2);
/// The application's pause after a poll without records.
const IDLE: Duration = Duration::from_millis(100);

/// Works on the application's queue until the worker's life is over.
pub(crate) async fn work(context: &Context, application: &Application) {
    let name = application.queue.name();
    let random = &context.env.entropy;
    let config = context.config(Flavor::Java, &format!("{name}-{}", application.number));
    let cluster = context.stock_cluster(
        Flavor::Java,
        Config { request_timeout: REQUEST_TIMEOUT, connect_timeout: REQUEST_TIMEOUT, ..config },
    );
    let member = Membership {
        coordinator: Coordinator::new(cluster.clone(), &context.history, Flavor::Java, application.number, name, name),
        member_id: Uuid::from_u128(random.next_u128()).to_string(),
        assignment: Mutex::default(),
    };
    let consumer = ShareConsumer {
        application,
        member: &member,
        history: &context.history,
        cluster,
        max_records: [1, 5, 500][random.below(3) as usize],
        commits_at_once: random.below(2) == 0,
        prefetches: random.below(2) == 0,
        topic: None,
        refresh_at: Instant::now(),
        sessions: BTreeMap::new(),
    };
    let is_closing = AtomicBool::new(false);
    let vanish = async {
        if application.ending().await == Ending::Close {
            is_closing.store(true, Ordering::Relaxed);
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        () = vanish => return,
        () = consumer.run(&is_closing) => {}
        never = member.stay() => match never {},
    }
    member.leave().await;
}

struct ShareConsumer<'a> {
    application: &'a Application,
    member: &'a Membership,
    history: &'a History,
    cluster: StockCluster,
    /// `max.poll.records`
    max_records: i32,
    /// The application calls `commitSync` after each poll. Otherwise the next fetch has its acknowledgements.
    commits_at_once: bool,
    /// `share.acquire.mode=batch_optimized`: the records of all brokers wait in a buffer, where their locks can expire.
    prefetches: bool,
    topic: Option<TopicMetadata>,
    refresh_at: Instant,
    /// The open sessions, by broker.
    sessions: BTreeMap<i32, Session<'a>>,
}

/// The records of one response, with their partitions and offsets.
struct Fetched<'a> {
    broker: i32,
    session: Session<'a>,
    tasks: Vec<(i32, i64, Task)>,
}

impl<'a> ShareConsumer<'a> {
    async fn run(mut self, is_closing: &AtomicBool) {
        while !is_closing.load(Ordering::Relaxed) {
            self.refresh_metadata().await;
            let wanted = self.partitions_by_leader();
            let unwanted: Vec<_> = self.sessions.extract_if(.., |broker, _| !wanted.contains_key(broker)).collect();
            for (_, session) in unwanted {
                session.close().await;
            }
            let mut records = 0;
            let mut buffer = Vec::new();
            for (index, (broker, partitions)) in wanted.iter().enumerate() {
                match self.fetch(*broker, partitions).await {
                    Ok(fetched) => buffer.push(fetched),
                    Err(SessionLost) => self.refresh_at = Instant::now(),
                }
                if !self.prefetches || index + 1 == wanted.len() {
                    for fetched in buffer.drain(..) {
                        records += fetched.tasks.len();
                        self.process(fetched).await;
                    }
                }
            }
            if records == 0 {
                sleep(IDLE).await;
            }
        }
        for session in self.sessions.into_values() {
            session.close().await;
        }
    }

    async fn refresh_metadata(&mut self) {
        let name = &*self.member.coordinator.topic;
        if Instant::now() >= self.refresh_at
            && let Ok(mut metadata) = self.cluster.metadata(&[name]).await
            && let Some(Ok(topic)) = metadata.topics.remove(name)
        {
            let has_leaders = topic.partitions.values().all(|partition| partition.leader.is_some());
            self.refresh_at = Instant::now() + if has_leaders { METADATA_AGE_MAX } else { IDLE };
            if self.topic.as_ref().is_some_and(|known| known.id != topic.id) {
                self.sessions.clear();
            }
            self.topic = Some(topic);
        }
    }

    /// The assigned partitions that have a leader.
    fn partitions_by_leader(&self) -> BTreeMap<i32, BTreeSet<i32>> {
        let mut by_leader: BTreeMap<i32, BTreeSet<i32>> = BTreeMap::new();
        for index in self.member.assignment.lock().iter() {
            if let Some(leader) = self.topic.as_ref().and_then(|topic| topic.partitions.get(index)?.leader) {
                by_leader.entry(leader).or_default().insert(*index);
            }
        }
        by_leader
    }

    /// Fetches from one broker. The history counts the records as delivered from now on, as the broker does.
    async fn fetch(&mut self, broker: i32, partitions: &BTreeSet<i32>) -> Result<Fetched<'a>, SessionLost> {
        let topic = self.topic.as_ref().expect("the metadata has named the broker");
        let mut session = match self.sessions.remove(&broker) {
            Some(session) => session,
            None => {
                let address = self.cluster.address_of(broker).ok_or(SessionLost)?;
                let connection = self.cluster.open(&address).await.map_err(|_| SessionLost)?;
                Session::new(self.application, self.member, topic.id, connection)
            }
        };
        let is_known = |index| session.leader_epochs.get(index) >= Some(&topic.partitions[index].leader_epoch);
        if !partitions.iter().all(is_known) {
            session.learn_leader_epochs().await?;
        }
        let asked = self.history.now();
        let mut tasks = Vec::new();
        for data in session.fetch(partitions, self.max_records).await? {
            let index = data.partition_index;
            if let Some(error) = ResponseError::try_from_code(data.error_code) {
                self.member.coordinator.react(Api::Fetch, error);
                self.refresh_at = Instant::now();
            }
            let leader_epoch = LeaderEpoch::new(session.leader_epochs.get(&index).copied().unwrap_or(0));
            for record in self.acquired_records(data, leader_epoch, asked) {
                tasks.push((index, record.offset.get(), self.application.on_delivery(record)));
            }
        }
        Ok(Fetched { broker, session, tasks })
    }

    /// Works through the records of one response.
    async fn process(&mut self, Fetched { broker, mut session, tasks }: Fetched<'a>) {
        for (partition, offset, task) in &tasks {
            sleep(task.work).await;
            let decision =
                if let Decision::ReleaseAfter(_) = task.decision { Decision::Release } else { task.decision };
            self.application.decide(task.delivery, decision);
            session.add(*partition, *offset, task.delivery, decision);
        }
        if self.commits_at_once && !tasks.is_empty() && session.acknowledge().await.is_err() {
            self.refresh_at = Instant::now();
        } else {
            self.sessions.insert(broker, session);
        }
    }

    /// The records of a response that the consumer has acquired. An acquired offset without a record is an error here,
    /// because Highwater sends none: a stock client would finish it as a gap.
    fn acquired_records(
        &self,
        data: PartitionData,
        leader_epoch: LeaderEpoch,
        asked: Duration,
    ) -> Vec<DeliveredRecord> {
        let coordinator = &self.member.coordinator;
        let partition = coordinator.name_of(data.partition_index);
        let records =
            match batches::unpack(data.records.unwrap_or_default(), Vec::new(), Position { offset: 0, epoch: -1 }) {
                Ok((records, _)) => records,
                Err(error) => {
                    coordinator.throw(format!("a batch of {partition} is corrupt: {error}"));
                    return Vec::new();
                }
            };
        let offsets = data.acquired_records.iter().flat_map(|range| {
            (range.first_offset..=range.last_offset).map(|offset| (Offset::new(offset), range.delivery_count))
        });
        let describe = |(offset, count): (Offset, i16)| {
            let Some(record) = records.iter().find(|record| record.offset == offset) else {
                coordinator.throw(format!("{partition}@{offset} was acquired, and the response lacks its record"));
                return None;
            };
            Some(DeliveredRecord {
                partition: partition.clone(),
                offset,
                id: record.value.as_deref().and_then(record_id),
                checksum: checksum(record.key.as_deref(), record.value.as_deref()),
                count: u16::try_from(count).unwrap_or(0),
                leader_epoch,
                asked,
            })
        };
        offsets.filter_map(describe).collect()
    }
}

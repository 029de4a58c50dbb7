//! gRPC clients that subscribe: a broker keeps their membership of a group for them. They know only the addresses of
//! some brokers, and go to the next one when the stream or the connection fails. A quiet stream is no reason to
//! leave, because an application can't tell it from a topic without new records.

mod rust_member;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{future, stream};
use highwater_client::{Client, OffsetAt};
use highwater_env::{Net, channel};
use highwater_proto::error_from_status;
use highwater_proto::v1::{
    self, AssignmentChangeKind, records_client::RecordsClient, subscribe_request::Request, subscribe_response::Response,
};
use highwater_types::Offset;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use super::grpc_reader::grpc_read_event;
use super::{PAUSE, sleep_unless_stopped};
use crate::history::{Event, History, PartitionName};
use crate::rng::Rng;

/// The timeout of one attempt to reset the group's offsets.
const RESET_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of records that a broker may send ahead to an eager subscriber.
const CREDIT: u64 = 100;
/// Offsets can be reset only once the other subscribers have left too. A subscriber tries that this many times.
const RESETS_MAX: usize = 20;

/// The ends of a stream that need more than another subscription.
enum StreamEnd {
    Stopped,
    /// The cluster has lost records that the group has read. The oracle decides whether that was allowed.
    LogTruncated,
}

/// The application's behaviour on one stream.
struct Habits {
    /// `None`: the broker manages the credit.
    credit: Option<u64>,
    /// The time for which the application works on a delivery before it commits, and on each of its records.
    work: Duration,
    record_work: Duration,
    /// True: commits name their offsets. False: they name a delivery.
    commits_offsets: bool,
    /// The application ends the stream after this time.
    lifetime: Option<Duration>,
}

impl Habits {
    const EAGER: Self = Self {
        credit: Some(CREDIT),
        work: Duration::ZERO,
        record_work: Duration::ZERO,
        commits_offsets: false,
        lifetime: None,
    };

    fn draw(rng: &Rng) -> Self {
        Self {
            credit: rng.pick(&[Some(1), Some(5), Some(CREDIT), None]),
            work: rng.millis(0..rng.pick(&[0, 100, 2_000])),
            commits_offsets: rng.chance(50),
            lifetime: Some(rng.millis(0..rng.pick(&[1_000, 8_000]))),
            ..Self::EAGER
        }
    }

    fn draw_slow(rng: &Rng) -> Self {
        let lifetime = Some(rng.millis(0..rng.pick(&[5_000, 60_000])));
        Self { work: Duration::ZERO, record_work: rng.millis(40..200), lifetime, ..Self::draw(rng) }
    }
}

/// A gRPC client that subscribes to topics.
pub struct Subscriber {
    pub net: Arc<dyn Net>,
    /// Only for reading and resetting the group's offsets, as its administrator would.
    pub client: Client,
    /// Host and port of some brokers.
    pub brokers: Vec<(String, u16)>,
    pub history: History,
    pub group: Arc<str>,
    pub topics: Vec<String>,
    /// True if the group has `OFFSET_RESET_LATEST`.
    pub starts_at_latest: bool,
    /// True: the application is slower than the writers, and ends each stream in order. False: it drops its streams.
    pub is_slow: bool,
    /// Decides the habits of each stream, until `is_load_over`. Later streams read as fast as they can.
    pub rng: Rng,
    pub is_load_over: watch::Receiver<bool>,
    /// Each stream is a new reader in the history. Their numbers begin with this one.
    pub first_reader: u32,
}

impl Subscriber {
    /// Subscribes, and commits everything that it is given. When the stream ends, subscribes again through the next
    /// broker, until told to stop.
    pub async fn subscribe(self, mut stopping: watch::Receiver<bool>) {
        let mut token = Bytes::new();
        for turn in 0_u32.. {
            let (host, port) = &self.brokers[turn as usize % self.brokers.len()];
            let end = self.run_stream(host, *port, self.first_reader + turn, &mut token, stopping.clone()).await;
            match end {
                Some(StreamEnd::Stopped) => return,
                Some(StreamEnd::LogTruncated) => self.rewind_group(&mut stopping).await,
                None => {}
            }
            if !sleep_unless_stopped(&mut stopping, PAUSE).await {
                return;
            }
        }
    }

    /// Tries to reset the group to the beginning of its topics. Every stream would fail at the committed offset again.
    async fn rewind_group(&self, stopping: &mut watch::Receiver<bool>) {
        let admin = self.client.admin();
        for _ in 0..RESETS_MAX {
            let resets =
                self.topics.iter().map(|topic| admin.reset_group_offsets(&self.group, topic, &[], OffsetAt::Earliest));
            let is_done = matches!(timeout(RESET_TIMEOUT, future::try_join_all(resets)).await, Ok(Ok(_)));
            if is_done || !sleep_unless_stopped(stopping, PAUSE).await {
                return;
            }
        }
    }

    /// Runs one stream as `reader`. Returns `None` if it has failed, and the next one may succeed. `token` is
    /// the last resume token.
    async fn run_stream(
        &self,
        host: &str,
        port: u16,
        reader: u32,
        token: &mut Bytes,
        mut stopping: watch::Receiver<bool>,
    ) -> Option<StreamEnd> {
        let habits = if *self.is_load_over.borrow() {
            Habits::EAGER
        } else if self.is_slow {
            Habits::draw_slow(&self.rng)
        } else {
            Habits::draw(&self.rng)
        };
        let opened = Instant::now();
        let reset = if self.starts_at_latest { v1::OffsetReset::Latest } else { v1::OffsetReset::Earliest };
        // The offsets and the time of each commit that has no result yet.
        let mut unconfirmed = BTreeMap::new();
        let (requests, to_send) = mpsc::channel(100);
        let ask = async |request| requests.send(v1::SubscribeRequest { request: Some(request) }).await.ok();
        ask(Request::Join(v1::SubscribeJoin {
            group_id: self.group.to_string(),
            topics: self.topics.clone(),
            offset_reset: reset.into(),
            credit: habits.credit,
            resume_token: token.clone(),
            ..v1::SubscribeJoin::default()
        }))
        .await?;
        let sending = stream::unfold(to_send, |mut to_send| async { Some((to_send.recv().await?, to_send)) });
        let mut client = RecordsClient::new(channel(&self.net, host, port));
        let mut responses = tokio::select! {
            biased;
            _ = stopping.wait_for(|stop| *stop) => return Some(StreamEnd::Stopped),
            accepted = client.subscribe(sending) => accepted.ok()?.into_inner(),
        };
        loop {
            let response = tokio::select! {
                biased;
                _ = stopping.wait_for(|stop| *stop) => return Some(StreamEnd::Stopped),
                response = responses.message() => response,
            };
            let response = match response {
                Ok(response) => response?,
                Err(status) => {
                    let is_truncated = error_from_status(&status).code() == v1::ErrorCode::LogTruncated;
                    return is_truncated.then_some(StreamEnd::LogTruncated);
                }
            };
            *token = response.resume_token;
            if habits.lifetime.is_some_and(|lifetime| opened.elapsed() > lifetime) {
                drop(requests);
                while self.is_slow && responses.message().await.ok()?.is_some() {}
                return None;
            }
            let Some(response) = response.response else { continue };
            match response {
                Response::Delivery(delivery) => {
                    for record in &delivery.records {
                        self.history.record(grpc_read_event(reader, &record.topic, record));
                    }
                    let work = habits.work + habits.record_work * delivery.records.len() as u32;
                    sleep_unless_stopped(&mut self.is_load_over.clone(), work).await;
                    let mut commit = commit_of(&delivery);
                    unconfirmed.insert(commit.commit_id, (commit.offsets.clone(), self.history.now()));
                    if !habits.commits_offsets {
                        (commit.up_to_delivery, commit.offsets) = (delivery.delivery_id, Vec::new());
                    }
                    ask(Request::Commit(commit)).await?;
                    if habits.credit.is_some() {
                        ask(Request::Credit(v1::SubscribeCredit { records: delivery.records.len() as u64 })).await?;
                    }
                }
                Response::Change(change) if change.kind() == AssignmentChangeKind::Assigned => {
                    for partition in &change.partitions {
                        let partition = PartitionName::new(&partition.topic, partition.partition);
                        // The reader starts at the group's committed offset, which it does not know.
                        self.history.record(Event::Sought { reader, partition, to: None });
                    }
                }
                // If a commit fails, the next member is given the records again.
                Response::Commit(result) => {
                    if let Some((offsets, began)) =
                        unconfirmed.remove(&result.commit_id).filter(|_| result.error.is_none())
                    {
                        let checks = offsets.iter().map(|named| {
                            self.record_stored(
                                PartitionName::new(&named.topic, named.partition),
                                Offset::new(named.offset),
                                began,
                            )
                        });
                        future::join_all(checks).await;
                    }
                }
                Response::Change(_) | Response::Stalls(_) => {}
            }
        }
    }

    /// Asks the coordinator what it has stored for a commit that was confirmed.
    async fn record_stored(&self, partition: PartitionName, offset: Offset, began: Duration) {
        let admin = self.client.admin();
        let stored =
            timeout(PAUSE, admin.stable_group_offset(&self.group, &partition.topic, partition.partition)).await;
        if let Ok(Ok(stored)) = stored {
            let stored = stored.map(|stored| stored.position.offset);
            self.history.record(Event::CommitConfirmed {
                group: Arc::clone(&self.group),
                partition,
                offset,
                stored,
                began,
            });
        }
    }
}

/// Returns the commit that names the offsets after the records of a delivery.
fn commit_of(delivery: &v1::SubscribeDelivery) -> v1::SubscribeCommit {
    let ends: BTreeMap<_, _> =
        delivery.records.iter().map(|record| ((&record.topic, record.partition), record.offset + 1)).collect();
    let offsets = ends.into_iter().map(|((topic, partition), offset)| v1::SubscribeOffset {
        topic: topic.clone(),
        partition,
        offset,
        ..v1::SubscribeOffset::default()
    });
    v1::SubscribeCommit { commit_id: delivery.delivery_id, up_to_delivery: 0, offsets: offsets.collect() }
}

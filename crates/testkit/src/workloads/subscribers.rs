//! Thin clients that subscribe: a broker keeps their membership of a group for them. They know only the addresses of
//! some brokers, and go to the next one when theirs fails or falls silent.

use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use highwater_client::{Client, OffsetAt};
use highwater_env::{Net, channel};
use highwater_protocol::error_from_status;
use highwater_protocol::v1::{
    self, AssignmentChangeKind, records_client::RecordsClient, subscribe_request::Request, subscribe_response::Response,
};
use highwater_types::{Offset, PartitionId};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::{PAUSE, sleep_unless_stopped};
use crate::history::{Event, History, PartitionName, checksum, record_id};

/// A broker may take this long to accept the subscriber, and may be silent for this long after that. There are always
/// records to send.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The number of records that a broker may send ahead.
const CREDIT: u64 = 100;
/// Offsets can be reset only once the other subscribers have left too. A subscriber tries that this many times.
const RESETS_MAX: usize = 20;

/// The ends of a stream that need more than another subscription.
enum StreamEnd {
    Stopped,
    /// The cluster has lost records that the group has read. The oracle decides whether that was allowed.
    LogTruncated,
}

/// A thin client that subscribes to a topic.
pub struct Subscriber {
    pub net: Arc<dyn Net>,
    /// Only for resetting the group's offsets, as its administrator would.
    pub client: Client,
    /// Host and port of some brokers.
    pub brokers: Vec<(String, u16)>,
    pub history: History,
    pub group: Arc<str>,
    pub topic: Arc<str>,
    /// Each stream is a new reader in the history. Their numbers begin with this one.
    pub first_reader: u32,
}

impl Subscriber {
    /// Subscribes, and commits everything that it is given. When the stream ends, subscribes again through the next
    /// broker, until told to stop.
    pub async fn subscribe(self, mut stopping: watch::Receiver<bool>) {
        for turn in 0_u32.. {
            let (host, port) = &self.brokers[turn as usize % self.brokers.len()];
            let end = self.run_stream(host, *port, self.first_reader + turn, stopping.clone()).await;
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

    /// Tries to reset the group to the beginning of the topic. Every stream would fail at the committed offset again.
    async fn rewind_group(&self, stopping: &mut watch::Receiver<bool>) {
        let admin = self.client.admin();
        for _ in 0..RESETS_MAX {
            let reset = admin.reset_group_offsets(&self.group, &self.topic, &[], OffsetAt::Earliest);
            let is_done = matches!(timeout(SILENCE_MAX, reset).await, Ok(Ok(_)));
            if is_done || !sleep_unless_stopped(stopping, PAUSE).await {
                return;
            }
        }
    }

    /// Runs one stream as `reader`. Returns `None` if it has failed, and the next one may succeed.
    async fn run_stream(
        &self,
        host: &str,
        port: u16,
        reader: u32,
        mut stopping: watch::Receiver<bool>,
    ) -> Option<StreamEnd> {
        let (requests, to_send) = mpsc::channel(100);
        let ask = async |request| requests.send(v1::SubscribeRequest { request: Some(request) }).await.ok();
        ask(Request::Join(v1::SubscribeJoin {
            group_id: self.group.to_string(),
            topics: vec![self.topic.to_string()],
            credit: CREDIT,
            ..v1::SubscribeJoin::default()
        }))
        .await?;
        let sending = stream::unfold(to_send, |mut to_send| async { Some((to_send.recv().await?, to_send)) });
        let mut client = RecordsClient::new(channel(&self.net, host, port));
        let mut responses = timeout(SILENCE_MAX, client.subscribe(sending)).await.ok()?.ok()?.into_inner();
        loop {
            let response = tokio::select! {
                biased;
                _ = stopping.wait_for(|stop| *stop) => return Some(StreamEnd::Stopped),
                response = timeout(SILENCE_MAX, responses.message()) => response.ok()?,
            };
            let response = match response {
                Ok(response) => response?,
                Err(status) => {
                    let is_truncated = error_from_status(&status).code() == v1::ErrorCode::LogTruncated;
                    return is_truncated.then_some(StreamEnd::LogTruncated);
                }
            };
            match response.response? {
                Response::Delivery(delivery) => {
                    delivery.records.iter().for_each(|record| self.record_read(reader, record));
                    let up_to_delivery = delivery.delivery_id;
                    ask(Request::Commit(v1::SubscribeCommit { up_to_delivery, ..v1::SubscribeCommit::default() }))
                        .await?;
                    ask(Request::Credit(v1::SubscribeCredit { records: delivery.records.len() as u64 })).await?;
                }
                Response::Change(change) => match change.kind() {
                    AssignmentChangeKind::Assigned => change.partitions.iter().for_each(|partition| {
                        let tp = self.partition(partition.partition);
                        // The reader starts at the group's committed offset, which it does not know.
                        self.history.record(Event::Sought { reader, partition: tp, to: None });
                    }),
                    AssignmentChangeKind::Revoked if change.awaits_release => {
                        ask(Request::Release(v1::SubscribeRelease { change_id: change.change_id })).await?;
                    }
                    _ => {}
                },
                // If a commit fails, the next member is given the records again.
                Response::Commit(_) => {}
            }
        }
    }

    fn partition(&self, partition: u32) -> PartitionName {
        PartitionName { topic: Arc::clone(&self.topic), partition: PartitionId::new(partition) }
    }

    fn record_read(&self, reader: u32, record: &v1::ReadRecord) {
        self.history.record(Event::Read {
            reader,
            partition: self.partition(record.partition),
            offset: Offset::new(record.offset),
            id: record.value.as_deref().and_then(record_id),
            checksum: checksum(record.key.as_deref(), record.value.as_deref()),
            timestamp_ms: Some(record.timestamp_ms),
        });
    }
}

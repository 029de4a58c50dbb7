//! gRPC clients that publish. They know only the addresses of some brokers, and ask one after the other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use highwater_env::{Net, channel};
use highwater_proto::error_from_status;
use highwater_proto::v1::{self, records_client::RecordsClient};
use highwater_types::{Offset, PUBLISHER_PREFIX};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::{PAUSE, maybe_cancel, sleep_unless_stopped};
use crate::history::{AckedBy, Event, History, PartitionName, RecordId, checksum, payload};
use crate::rng::Rng;

/// A broker may take this long to respond.
const RESPONSE_MAX: Duration = Duration::from_secs(5);
const RECORDS: u64 = 3;
const PARTITION: u32 = 1;
/// The chance that a call has a short deadline.
const CANCEL_PERCENT: u64 = 10;
/// The chance that an idempotent publisher is replaced by a new one after a round of requests.
const REPLACE_PERCENT: u64 = 30;

/// A gRPC client that publishes to a topic.
pub struct Publisher {
    pub net: Arc<dyn Net>,
    /// Host and port of some brokers.
    pub brokers: Vec<(String, u16)>,
    pub history: History,
    /// The number of the first writer. An idempotent publisher also uses as many after it as it needs.
    pub writer: u32,
    pub topic: Arc<str>,
    /// True: requests are stored once, however often they are sent. Writers with an odd number then use publish tokens.
    /// The others have a publisher id, and several requests in flight.
    pub is_idempotent: bool,
    /// A request is sent again for this long, through other brokers, before the publisher gives it up.
    pub patience: Duration,
    /// True: the publisher uses the first of `brokers` until a call fails there, and then the next one. Its own
    /// deadline does not count, because a gRPC channel keeps its connection. False: each call goes to a random broker.
    pub is_sticky: bool,
    pub rng: Rng,
}

/// The requests that have no results yet, by their correlation ids.
type Pending = BTreeMap<u64, v1::PublishRequest>;

impl Publisher {
    /// Publishes a round of requests after each interval, until told to stop.
    pub async fn publish(mut self, every: Duration, mut stopping: watch::Receiver<bool>) {
        let mut next = 1;
        let mut token = Bytes::new();
        while sleep_unless_stopped(&mut stopping, every).await {
            if self.is_idempotent && !self.has_id() && token.is_empty() {
                let Some(first) = self.get_token().await else { continue };
                token = first;
            }
            if next == 1 {
                self.history.record(Event::Writer {
                    writer: self.writer,
                    acks: AckedBy::All,
                    idempotent: self.is_idempotent,
                });
                if self.has_id() {
                    let group = format!("{PUBLISHER_PREFIX}{}", self.publisher_id());
                    let transactional_id = format!("{group}/{}", self.topic).into();
                    self.history.record(Event::Publisher {
                        writer: self.writer,
                        transactional_id,
                        group: group.into(),
                    });
                }
            }
            let count = if self.has_id() { self.rng.pick(&[1, 1, 3, 5]) } else { 1 };
            let requests = (next..next + count).map(|number| (number, self.request(number, token.clone()))).collect();
            next += count;
            let next_token = self.send_until_response(requests).await;
            // After a request that was given up, the next one has neither a sequence number nor a token.
            let is_replaced = self.is_idempotent && (next_token.is_none() || self.rng.chance(REPLACE_PERCENT));
            token = next_token.filter(|_| !is_replaced).unwrap_or_default();
            if is_replaced {
                (self.writer, next) = (self.writer + 1, 1);
            }
        }
    }

    fn has_id(&self) -> bool {
        self.is_idempotent && self.writer.is_multiple_of(2)
    }

    fn next_broker(&self) -> (String, u16) {
        if self.is_sticky { self.brokers[0].clone() } else { self.rng.pick(&self.brokers) }
    }

    async fn get_token(&mut self) -> Option<Bytes> {
        let (host, port) = self.next_broker();
        let request = v1::GetPublishTokenRequest { topic: self.topic.to_string(), ..Default::default() };
        let mut client = RecordsClient::new(channel(&self.net, &host, port));
        let response = timeout(RESPONSE_MAX, client.get_publish_token(request)).await.ok()?;
        if self.is_sticky && response.is_err() {
            self.brokers.rotate_left(1);
        }
        Some(response.ok()?.into_inner().publish_token)
    }

    fn publisher_id(&self) -> String {
        if self.has_id() { format!("press-{}", self.writer) } else { String::new() }
    }

    fn ids(&self, request: u64) -> impl Iterator<Item = RecordId> {
        (0..RECORDS).map(move |index| RecordId { writer: self.writer, number: request * RECORDS + index })
    }

    fn request(&self, number: u64, publish_token: Bytes) -> v1::PublishRequest {
        let records = self.ids(number).map(|id| {
            let value = payload(id, 40);
            self.history.record(Event::sent(id, &self.topic, checksum(None, Some(&value))));
            v1::PublishRecord { value: Some(value), partition: Some(PARTITION), ..v1::PublishRecord::default() }
        });
        v1::PublishRequest {
            topic: self.topic.to_string(),
            records: records.collect(),
            acks: v1::Acks::All.into(),
            correlation_id: number,
            publisher_id: self.publisher_id(),
            sequence: if self.has_id() { number } else { 0 },
            publish_token,
        }
    }

    /// Sends the requests to one broker after the other. If all of them get results, returns the next publish token,
    /// which may be empty.
    async fn send_until_response(&mut self, mut pending: Pending) -> Option<Bytes> {
        let until = Instant::now() + self.patience;
        let mut is_unknown = false;
        let why = loop {
            let (host, port) = self.next_broker();
            let call = timeout(RESPONSE_MAX, self.call(&host, port, &mut pending));
            let error = match maybe_cancel(&self.rng, CANCEL_PERCENT, call).await {
                Some(Ok(Ok(next_token))) => return Some(next_token),
                Some(Ok(Err(error))) => Some(error),
                Some(Err(_)) | None => None,
            };
            if self.is_sticky && error.is_some() {
                self.brokers.rotate_left(1);
            }
            is_unknown |= error.as_ref().is_none_or(|error| error.outcome_unknown);
            let is_final = error.as_ref().is_some_and(|error| error.code() == v1::ErrorCode::OutOfOrderSequence);
            // Without a token or an id, a request that may be stored would be stored twice.
            if is_final || (!self.is_idempotent && is_unknown) || Instant::now() >= until {
                break format!(
                    "{host}: {}",
                    error.map_or_else(|| "no response in time".to_owned(), |error| error.message)
                );
            }
            tokio::time::sleep(PAUSE).await;
        };
        for id in pending.keys().flat_map(|request| self.ids(*request)) {
            let why = why.clone();
            self.history.record(if is_unknown { Event::Unknown { id, why } } else { Event::Rejected { id, why } });
        }
        None
    }

    /// Sends one request with Publish, or several with PublishStream. Returns the first error, whose outcome is unknown
    /// if that of any request is.
    async fn call(&self, host: &str, port: u16, pending: &mut Pending) -> Result<Bytes, v1::Error> {
        let mut client = RecordsClient::new(channel(&self.net, host, port));
        let requests: Vec<_> = pending.values().cloned().collect();
        if let [request] = &requests[..] {
            let response = client.publish(request.clone()).await.map_err(|status| error_from_status(&status))?;
            self.record_results(request.correlation_id, response.get_ref(), pending);
            return Ok(response.into_inner().publish_token);
        }
        let broken = |status| v1::Error { outcome_unknown: true, ..error_from_status(&status) };
        let mut responses = client.publish_stream(stream::iter(requests)).await.map_err(broken)?.into_inner();
        let mut first: Option<v1::Error> = None;
        while let Some(response) = responses.message().await.map_err(broken)? {
            match &response.error {
                Some(error) => first.get_or_insert_with(|| error.clone()).outcome_unknown |= error.outcome_unknown,
                None => self.record_results(response.correlation_id, &response, pending),
            }
        }
        first.map_or(Ok(Bytes::new()), Err)
    }

    fn record_results(&self, request: u64, response: &v1::PublishResponse, pending: &mut Pending) {
        pending.remove(&request);
        for (id, result) in self.ids(request).zip(&response.results) {
            let partition =
                PartitionName::new(&self.topic, if result.partition_unknown { PARTITION } else { result.partition });
            self.history.record(match (&result.error, result.offset) {
                (Some(error), _) if error.outcome_unknown => Event::Unknown { id, why: error.message.clone() },
                (Some(error), _) => Event::Rejected { id, why: error.message.clone() },
                (None, Some(offset)) => Event::Acknowledged { id, partition, offset: Offset::new(offset) },
                (None, None) => Event::AcknowledgedWithoutOffset { id, partition },
            });
        }
    }
}

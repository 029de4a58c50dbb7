//! Thin clients that publish. They know only the addresses of some brokers, and ask one after the other.

use std::sync::Arc;
use std::time::Duration;

use highwater_env::{Net, channel};
use highwater_protocol::error_from_status;
use highwater_protocol::v1::{self, records_client::RecordsClient};
use highwater_types::{Offset, PartitionId};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::{PAUSE, sleep_unless_stopped};
use crate::history::{AckedBy, Event, History, PartitionName, RecordId, checksum, payload};

/// A broker may take this long to respond.
const RESPONSE_MAX: Duration = Duration::from_secs(5);
const RECORDS: u64 = 3;

/// A thin client that publishes to a topic.
pub struct Publisher {
    pub net: Arc<dyn Net>,
    /// Host and port of some brokers.
    pub brokers: Vec<(String, u16)>,
    pub history: History,
    pub writer: u32,
    pub topic: Arc<str>,
    /// The publisher's id, if it has one. Its requests are then stored once, however often they are sent.
    pub name: Option<String>,
    /// A request is sent again for this long, through other brokers, before the publisher gives it up.
    pub patience: Duration,
}

impl Publisher {
    /// Publishes a request after each interval, until told to stop.
    pub async fn publish(self, every: Duration, mut stopping: watch::Receiver<bool>) {
        self.history.record(Event::Writer { writer: self.writer, acks: AckedBy::All, idempotent: self.name.is_some() });
        let mut sequence = 0;
        while sleep_unless_stopped(&mut stopping, every).await {
            let ids: Vec<_> =
                (0..RECORDS).map(|n| RecordId { writer: self.writer, number: sequence * RECORDS + n }).collect();
            sequence += 1;
            let request = self.request(&ids, sequence);
            if !self.send_until_response(&ids, &request, sequence).await {
                // The cluster may or may not have stored this request, so the next one can't be given a sequence
                // number.
                return;
            }
        }
    }

    fn request(&self, ids: &[RecordId], sequence: u64) -> v1::PublishRequest {
        let records = ids.iter().map(|id| {
            let value = payload(*id, 40);
            self.history.record(Event::sent(*id, &self.topic, checksum(None, Some(&value))));
            v1::PublishRecord { value: Some(value), partition: Some(0), ..v1::PublishRecord::default() }
        });
        v1::PublishRequest {
            topic: self.topic.to_string(),
            records: records.collect(),
            acks: v1::Acks::All.into(),
            publisher_id: self.name.clone().unwrap_or_default(),
            sequence: if self.name.is_some() { sequence } else { 0 },
            ..v1::PublishRequest::default()
        }
    }

    /// Sends the request to one broker after the other until one responds. Returns whether the publisher can continue.
    async fn send_until_response(&self, ids: &[RecordId], request: &v1::PublishRequest, sequence: u64) -> bool {
        let until = Instant::now() + self.patience;
        let mut why = "not asked".to_owned();
        let mut is_unknown = false;
        for turn in sequence as usize.. {
            let (host, port) = &self.brokers[turn % self.brokers.len()];
            let mut client = RecordsClient::new(channel(&self.net, host, *port));
            match timeout(RESPONSE_MAX, client.publish(request.clone())).await {
                Ok(Ok(response)) => {
                    for (id, result) in ids.iter().zip(response.into_inner().results) {
                        self.record_result(*id, &result);
                    }
                    return true;
                }
                Ok(Err(status)) => {
                    let error = error_from_status(&status);
                    is_unknown |= error.outcome_unknown;
                    why = format!("{host}: {}", error.message);
                }
                Err(_) => {
                    is_unknown = true;
                    why = format!("{host} did not respond within {RESPONSE_MAX:?}");
                }
            }
            // Without a publisher id, a request that may be stored would be stored twice.
            let give_up = self.name.is_none() && is_unknown;
            if give_up || Instant::now() >= until {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        for id in ids {
            let why = why.clone();
            let id = *id;
            self.history.record(if is_unknown { Event::Unknown { id, why } } else { Event::Rejected { id, why } });
        }
        self.name.is_none()
    }

    fn record_result(&self, id: RecordId, result: &v1::PublishResult) {
        let partition = PartitionName { topic: Arc::clone(&self.topic), partition: PartitionId::new(result.partition) };
        self.history.record(match (&result.error, result.offset) {
            (Some(error), _) if error.outcome_unknown => Event::Unknown { id, why: error.message.clone() },
            (Some(error), _) => Event::Rejected { id, why: error.message.clone() },
            (None, Some(offset)) => Event::Acknowledged { id, partition, offset: Offset::new(offset) },
            (None, None) => Event::Unknown { id, why: "stored, long ago: nobody knows where".to_owned() },
        });
    }
}

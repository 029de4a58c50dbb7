//! A gRPC client that follows a topic with Read. It stays with its broker until the stream or the connection fails.

use std::sync::Arc;

use bytes::Bytes;
use highwater_env::{Net, channel};
use highwater_proto::v1::{self, records_client::RecordsClient};
use highwater_types::Offset;
use tokio::sync::watch;

use super::PAUSE;
use crate::history::{Event, History, PartitionName, checksum, record_id};

/// A gRPC reader of a topic that loses no records.
pub struct GrpcReader {
    pub net: Arc<dyn Net>,
    /// Host and port of some brokers, in the order in which the reader tries them.
    pub brokers: Vec<(String, u16)>,
    pub history: History,
    pub reader: u32,
    pub topic: Arc<str>,
}

impl GrpcReader {
    /// Reads from the beginning until told to stop. After an error, resumes at the next broker.
    pub async fn follow(self, mut stopping: watch::Receiver<bool>) {
        let mut token = Bytes::new();
        let read = async {
            for (host, port) in self.brokers.iter().cycle() {
                self.read_stream(host, *port, &mut token).await;
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stop| *stop) => {}
            () = read => {}
        }
    }

    /// Reads until the stream ends, and keeps the last resume token.
    async fn read_stream(&self, host: &str, port: u16, token: &mut Bytes) {
        let request = v1::ReadRequest {
            topic: self.topic.to_string(),
            resume_token: token.clone(),
            follow: true,
            ..v1::ReadRequest::default()
        };
        let mut client = RecordsClient::new(channel(&self.net, host, port));
        let Ok(mut responses) = client.read(request).await else { return };
        while let Ok(Some(response)) = responses.get_mut().message().await {
            for record in &response.records {
                self.history.record(grpc_read_event(self.reader, &self.topic, record));
            }
            *token = response.resume_token;
        }
    }
}

/// The event that says that a gRPC client was given `record`.
pub(super) fn grpc_read_event(reader: u32, topic: &str, record: &v1::ReadRecord) -> Event {
    Event::Read {
        reader,
        partition: PartitionName::new(topic, record.partition),
        offset: Offset::new(record.offset),
        id: record.value.as_deref().and_then(record_id),
        checksum: checksum(record.key.as_deref(), record.value.as_deref()),
        timestamp_ms: Some(record.timestamp_ms),
    }
}

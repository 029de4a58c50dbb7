//! A pipeline that is a gRPC client: it copies each delivery of a `Subscribe` stream in one transaction.

use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc::unbounded;
use highwater_env::{Net, channel};
use highwater_proto::error_from_status;
use highwater_proto::v1::{self, records_client::RecordsClient, subscribe_request::Request};
use highwater_types::ErrorCode;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{PAUSE, is_caused_by_administrator, sleep_unless_stopped};
use crate::history::History;

/// A broker that is silent for this long counts as failed, as the rules for gRPC clients say.
const SILENCE_MAX: Duration = Duration::from_secs(8);

/// Copies records from the topic `from` to the topic `to`, as a member of `group`.
pub struct GrpcPipeline<'a> {
    pub net: Arc<dyn Net>,
    /// Host and port of some brokers.
    pub brokers: Vec<(String, u16)>,
    pub history: &'a History,
    pub group: &'a str,
    pub from: &'a str,
    pub to: &'a str,
}

/// The log was truncated below the group's offset. Only a client that can seek gets past that.
#[derive(Debug)]
pub struct LogTruncated;

impl GrpcPipeline<'_> {
    /// Copies until told to stop, through one broker after the other.
    ///
    /// # Errors
    /// If the log was truncated.
    pub async fn run(&self, mut stopping: watch::Receiver<bool>) -> Result<(), LogTruncated> {
        let (group_id, topics) = (self.group.to_owned(), vec![self.from.to_owned()]);
        let mut join = v1::SubscribeJoin { group_id, topics, ..Default::default() };
        for (host, port) in self.brokers.iter().cycle() {
            let error = tokio::select! {
                biased;
                _ = stopping.wait_for(|stop| *stop) => break,
                error = self.copy(host, *port, &mut join) => error,
            };
            let code = error.error_code();
            if code == ErrorCode::LogTruncated {
                return Err(LogTruncated);
            }
            let is_withdrawn = |topic| is_caused_by_administrator(self.history, topic, code);
            if !error.retriable && !is_withdrawn(self.from) && !is_withdrawn(self.to) {
                self.history.fail_client(&format!("the gRPC pipeline can't go on: {code}: {}", error.message));
            }
            if !sleep_unless_stopped(&mut stopping, PAUSE).await {
                break;
            }
        }
        Ok(())
    }

    /// Copies the deliveries of one stream, without waiting for results. Returns the error that has ended the stream.
    async fn copy(&self, host: &str, port: u16, join: &mut v1::SubscribeJoin) -> v1::Error {
        let (requests, sent) = unbounded();
        // A request fails only if the stream has ended, which the next response shows.
        let ask = |request| _ = requests.unbounded_send(v1::SubscribeRequest { request: Some(request) });
        ask(Request::Join(join.clone()));
        let silent = || v1::Error::new(ErrorCode::Unavailable, "the broker is silent");
        let mut client = RecordsClient::new(channel(&self.net, host, port)).max_decoding_message_size(usize::MAX);
        let mut responses = match timeout(SILENCE_MAX, client.subscribe(sent)).await {
            Ok(Ok(responses)) => responses.into_inner(),
            Ok(Err(status)) => return error_from_status(&status),
            Err(_) => return silent(),
        };
        loop {
            let response = match timeout(SILENCE_MAX, responses.message()).await {
                Ok(Ok(Some(response))) => response,
                Ok(Err(status)) => return error_from_status(&status),
                Ok(Ok(None)) | Err(_) => return silent(),
            };
            join.resume_token = response.resume_token;
            let Some(v1::subscribe_response::Response::Delivery(delivery)) = response.response else { continue };
            let copy = |record: v1::ReadRecord| v1::PublishRecord {
                key: record.key,
                value: record.value,
                ..Default::default()
            };
            let records = delivery.records.into_iter().map(copy).collect();
            ask(Request::Transaction(v1::SubscribeTransaction {
                commit: Some(v1::SubscribeCommit { up_to_delivery: delivery.delivery_id, ..Default::default() }),
                publish: vec![v1::TopicRecords { topic: self.to.to_owned(), records }],
            }));
        }
    }
}

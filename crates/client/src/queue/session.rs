//! A share session with one leader: a ShareFetch stream, and the requests on it that have no response yet.

use std::collections::BTreeMap;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use highwater_proto::{Inbound, MESSAGE_SIZE_MAX, error_from_status, v1};
use highwater_types::{ErrorCode, TopicPartition};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use crate::channels::StreamChannel;
use crate::queue::partition::Ack;
use crate::queue::turns::Turn;
use crate::read_memory::{FetchSizer, ReadMemory, Reservation};

/// The session ends if its stream is silent for so much longer than a request may wait for records. A leader itself
/// waits for the coordinator for up to 5 s.
const RESPONSE_GRACE: Duration = Duration::from_secs(10);

pub(super) struct Session {
    pub number: u64,
    /// The fetch in flight. A session has one at most.
    pub fetch: Option<SentFetch>,
    /// The acknowledgements in flight, by the id of their request.
    pub acks: BTreeMap<u64, SentAcks>,
    pub sizer: FetchSizer,
    /// Goes out with the first request.
    open: Option<v1::OpenShareSession>,
    // Unbounded, but the stream ends after `RESPONSE_GRACE` if the broker takes no requests.
    requests: mpsc::UnboundedSender<v1::ShareRequest>,
    responses: BoxStream<'static, Result<v1::ShareResponse, Status>>,
    connection: StreamChannel,
}

pub(super) struct SentFetch {
    pub id: u64,
    pub sent_at: Instant,
    pub turn: Turn,
    pub partitions: Vec<TopicPartition>,
    pub reserved: Reservation,
}

pub(super) struct SentAcks {
    pub sent_at: Instant,
    /// True if the request has no fetch.
    pub is_whole_request: bool,
    /// The entries of the request, in its order. The acknowledgements of one entry succeed or fail together.
    pub entries: Vec<(TopicPartition, Vec<Ack>)>,
}

impl Session {
    /// Creates a session. Its stream is opened once it is polled. A response with records waits until `memory` has room
    /// for decoding them.
    pub fn new(channel: StreamChannel, open: v1::OpenShareSession, memory: ReadMemory) -> Self {
        let (requests, receiver) = mpsc::unbounded_channel();
        let receiver = UnboundedReceiverStream::new(receiver);
        let opening =
            Inbound::call(channel.channel.clone(), "/highwater.v1.Queues/ShareFetch", receiver, MESSAGE_SIZE_MAX);
        let messages = |mut all: Inbound<_>| stream::poll_fn(move |cx| all.poll_message(cx).map(Result::transpose));
        let responses = stream::once(opening).map_ok(messages).try_flatten();
        let responses = responses.and_then(move |response| admit(response, memory.clone())).boxed();
        let number = open.number;
        let open = Some(open);
        let sizer = FetchSizer::default();
        Self { number, fetch: None, acks: BTreeMap::new(), sizer, open, requests, responses, connection: channel }
    }

    pub fn send(&mut self, request: v1::ShareRequest) {
        // If the stream has ended, `poll_response` reports why.
        let _ = self.requests.send(v1::ShareRequest { open: self.open.take(), ..request });
    }

    /// Returns the next response, or the reason why the stream has ended.
    pub fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<Result<v1::ShareResponse, v1::Error>> {
        self.responses.poll_next_unpin(cx).map(|next| match next {
            Some(Ok(response)) => {
                if let Some(v1::share_response::Result::Fetched(fetched)) = &response.result
                    && let Some(sent) = &self.fetch
                {
                    let bytes = fetched.partitions.iter().map(|partition| partition.records.len()).sum();
                    self.sizer.note_response(&sent.reserved, bytes, fetched.withheld_bytes as usize);
                }
                Ok(response)
            }
            Some(Err(status)) => Err(error_from_status(&status)),
            None => Err(v1::Error::new(ErrorCode::Unavailable, "the broker ended the stream")),
        })
    }

    /// Returns when the oldest request is overdue. `None` if no request is in flight.
    pub fn deadline(&self) -> Option<Instant> {
        let fetch = self.fetch.as_ref().map(|fetch| fetch.sent_at + fetch.turn.wait);
        let acks = self.acks.values().next().map(|acks| acks.sent_at);
        fetch.into_iter().chain(acks).min().map(|due| due.max(self.connection.channel.last_arrival()) + RESPONSE_GRACE)
    }

    /// Releases the session's records, and waits until the stream ends.
    pub async fn close(mut self, request_id: u64) {
        let discarded_fetch_id = self.fetch.as_ref().map(|fetch| fetch.id);
        self.send(v1::ShareRequest { request_id, close: true, discarded_fetch_id, ..Default::default() });
        while let Some(Ok(_)) = self.responses.next().await {}
    }
}

/// Charges the records of a response, and waits until they can be decoded. They are kept even if they do not fit,
/// because they are locked already: discarding them would use up one of their deliveries.
async fn admit(mut response: v1::ShareResponse, memory: ReadMemory) -> Result<v1::ShareResponse, Status> {
    if let Some(v1::share_response::Result::Fetched(fetched)) = &mut response.result
        && fetched.partitions.iter().any(|partition| !partition.records.is_empty())
    {
        memory.charge_fetched(fetched.partitions.iter_mut().map(|partition| &mut partition.records));
        memory.wait_until_can_decode().await;
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use highwater_limits::FairBytes;
    use highwater_security::ShareOwner;

    use super::*;

    #[tokio::test]
    async fn locked_records_are_kept_beyond_the_share() {
        let [fetched, decoded] = [1 << 20; 2].map(|bytes| FairBytes::new(bytes).share(ShareOwner::Address(None)));
        let full = fetched.charge(1 << 20);
        let memory = ReadMemory::new(fetched, decoded, std::sync::Arc::new(|_| Ok(())));
        let partitions = vec![v1::AcquiredPartition { records: vec![0; 1 << 20].into(), ..Default::default() }];
        let result = Some(v1::share_response::Result::Fetched(v1::ShareFetched { partitions, withheld_bytes: 0 }));
        let kept = admit(v1::ShareResponse { result, ..Default::default() }, memory.clone()).await.unwrap();
        drop(full);
        assert!(!memory.can_fetch());
        drop(kept);
        assert!(memory.can_fetch());
    }
}

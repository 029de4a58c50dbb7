//! The stream on which a producer sends its requests to one broker.

use std::sync::Arc;

use futures::future::BoxFuture;
use highwater_proto::v1;
use tonic::{Status, Streaming};

use crate::channels::StreamChannel;
use crate::producer::outbox::{self, Outbox};

/// A Produce stream to the broker.
pub(crate) struct ProduceStream {
    pub outbox: Arc<Outbox>,
    state: StreamState,
    _channel: StreamChannel,
}

enum StreamState {
    Opening(BoxFuture<'static, Result<Streaming<v1::ProduceResponse>, Status>>),
    Open(Box<Streaming<v1::ProduceResponse>>),
}

impl ProduceStream {
    /// Begins to open a stream on this channel. [`next_event`] drives it.
    pub(crate) fn open(channel: StreamChannel) -> Self {
        let outbox = Arc::new(Outbox::default());
        let opening = Box::pin(outbox::open_produce_stream(channel.channel.clone(), Arc::clone(&outbox)));
        Self { outbox, state: StreamState::Opening(opening), _channel: channel }
    }
}

impl Drop for ProduceStream {
    fn drop(&mut self) {
        self.outbox.abort();
    }
}

/// An event of a stream.
pub(crate) enum StreamEvent {
    Response(Box<v1::ProduceResponse>),
    /// The stream ended, or could not be opened.
    Ended(Status),
    /// The transport has taken a request.
    RequestTaken,
}

/// Waits for the next event of the stream. Without a stream, it waits forever. Dropping the future loses no event.
pub(crate) async fn next_event(stream: Option<&mut ProduceStream>) -> StreamEvent {
    let Some(stream) = stream else { return std::future::pending().await };
    let outbox = Arc::clone(&stream.outbox);
    let response = async {
        loop {
            match &mut stream.state {
                StreamState::Opening(opening) => match opening.as_mut().await {
                    Ok(open) => stream.state = StreamState::Open(Box::new(open)),
                    Err(status) => return StreamEvent::Ended(status),
                },
                StreamState::Open(open) => {
                    return match open.message().await {
                        Ok(Some(response)) => StreamEvent::Response(Box::new(response)),
                        Ok(None) => StreamEvent::Ended(Status::unavailable("the broker ended the stream")),
                        Err(status) => StreamEvent::Ended(status),
                    };
                }
            }
        }
    };
    tokio::select! {
        biased;
        event = response => event,
        () = outbox.progress.notified() => StreamEvent::RequestTaken,
    }
}

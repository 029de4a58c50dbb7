//! The queue of a connection's requests, and the task that writes them and reads their responses.
//!
//! **Invariant**: a request counts as sent before its first byte is written, and no request is written after the
//! pipeline was closed. So a request that fails as "not sent" never reaches the broker.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use highwater_env::BoxedIo;
use highwater_types::HostPort;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, oneshot};

use crate::{Error, ErrorKind};

/// The place of the correlation id in a frame: after the length, the API key and the version.
const CORRELATION_ID: std::ops::Range<usize> = 8..12;

/// The buffer of a response grows by at most this many bytes before they have arrived, or by as many as it has.
const GROWTH_BYTES: usize = 64 << 10;

/// Yields the bytes of a response after its correlation id.
pub(crate) type RawResponse = oneshot::Receiver<Result<Bytes, Error>>;

pub(crate) struct Pipeline {
    pub(crate) address: HostPort,
    state: Mutex<State>,
    has_unsent: Notify,
    was_closed: Notify,
}

#[derive(Default)]
struct State {
    next_correlation_id: i32,
    unsent: VecDeque<(Bytes, Waiter)>,
    sent: VecDeque<Waiter>,
    closed: Option<ErrorKind>,
}

struct Waiter {
    correlation_id: i32,
    response: oneshot::Sender<Result<Bytes, Error>>,
}

impl Pipeline {
    /// Starts the task, which ends when the pipeline is closed.
    pub(crate) fn start(io: BoxedIo, address: HostPort, response_bytes_max: usize) -> Arc<Self> {
        let pipeline =
            Arc::new(Self { address, state: Mutex::default(), has_unsent: Notify::new(), was_closed: Notify::new() });
        let running = Arc::clone(&pipeline);
        tokio::spawn(async move {
            let (reader, writer) = tokio::io::split(io);
            let Err(cause) = tokio::select! {
                biased;
                () = running.was_closed.notified() => return,
                ended = running.read_responses(reader, response_bytes_max) => ended,
                ended = running.write_requests(writer) => ended,
            };
            running.close(&cause);
        });
        pipeline
    }

    /// Queues a whole frame, and fills in its correlation id.
    pub(crate) fn push(&self, mut frame: BytesMut) -> RawResponse {
        let (response, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        if let Some(cause) = &state.closed {
            let _ = response.send(Err(Error::unsent(&self.address, cause.clone())));
            return receiver;
        }
        let correlation_id = state.next_correlation_id;
        state.next_correlation_id = correlation_id.checked_add(1).unwrap_or(0);
        frame[CORRELATION_ID].copy_from_slice(&correlation_id.to_be_bytes());
        state.unsent.push_back((frame.freeze(), Waiter { correlation_id, response }));
        self.has_unsent.notify_one();
        receiver
    }

    /// Fails all present and later requests with `cause`. Only the first call has an effect.
    pub(crate) fn close(&self, cause: &ErrorKind) {
        let mut state = self.state.lock();
        state.closed.get_or_insert_with(|| cause.clone());
        for waiter in state.sent.drain(..) {
            let _ = waiter.response.send(Err(Error::sent(&self.address, cause.clone())));
        }
        for (_, waiter) in state.unsent.drain(..) {
            let _ = waiter.response.send(Err(Error::unsent(&self.address, cause.clone())));
        }
        self.was_closed.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().closed.is_some()
    }

    pub(crate) fn in_flight(&self) -> usize {
        let state = self.state.lock();
        state.unsent.len() + state.sent.len()
    }

    fn take_next_frame(&self) -> Option<Bytes> {
        let mut state = self.state.lock();
        let (frame, waiter) = state.unsent.pop_front()?;
        state.sent.push_back(waiter);
        Some(frame)
    }

    async fn write_requests(&self, mut writer: impl AsyncWrite + Unpin) -> Result<!, ErrorKind> {
        loop {
            self.has_unsent.notified().await;
            while let Some(frame) = self.take_next_frame() {
                writer.write_all(&frame).await.map_err(|error| broken(&error))?;
            }
            writer.flush().await.map_err(|error| broken(&error))?;
        }
    }

    async fn read_responses(&self, reader: impl AsyncRead + Unpin, bytes_max: usize) -> Result<!, ErrorKind> {
        let mut reader = tokio::io::BufReader::new(reader);
        loop {
            let mut frame = read_frame(&mut reader, bytes_max).await?;
            let correlation_id = frame.get_i32();
            let waiter = self.state.lock().sent.pop_front_if(|waiter| waiter.correlation_id == correlation_id);
            let waiter = waiter.ok_or_else(|| {
                ErrorKind::Malformed(format!("its correlation id {correlation_id} is not that of the oldest request"))
            })?;
            // The caller may have lost interest.
            let _ = waiter.response.send(Ok(frame));
        }
    }
}

/// Reads a frame of at least four bytes. Its memory is in proportion to the bytes that have arrived (T47).
async fn read_frame(reader: &mut (impl AsyncRead + Unpin), bytes_max: usize) -> Result<Bytes, ErrorKind> {
    let stated = reader.read_u32().await.map_err(|error| broken(&error))?;
    let length = stated as usize;
    if !(4..=bytes_max).contains(&length) {
        let hint = match stated.to_be_bytes() {
            // An alert of TLS.
            [0x15, 3, ..] => "the port expects TLS",
            _ => "is this a port for Kafka's protocol?",
        };
        return Err(ErrorKind::Malformed(format!(
            "it states {length} bytes, and 4 to {bytes_max} are allowed; {hint}"
        )));
    }
    let mut frame = Vec::new();
    while frame.len() < length {
        let missing = length - frame.len();
        if frame.len() == frame.capacity() {
            frame.reserve_exact(missing.min(frame.len().max(GROWTH_BYTES)));
        }
        if reader.read_buf(&mut (&mut frame).limit(missing)).await.map_err(|error| broken(&error))? == 0 {
            return Err(broken(&std::io::ErrorKind::UnexpectedEof.into()));
        }
    }
    Ok(frame.into())
}

fn broken(error: &std::io::Error) -> ErrorKind {
    if error.kind() == std::io::ErrorKind::UnexpectedEof {
        ErrorKind::Closed("the broker closed it".to_owned())
    } else {
        ErrorKind::Closed(error.to_string())
    }
}

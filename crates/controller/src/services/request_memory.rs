//! Limits the memory of the commands that brokers pass on. A command is judged by the length in its gRPC header, before
//! the rest of it is read. It counts until it has its response.

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use highwater_proto::{status_from_error, v1};
use highwater_types::ErrorCode;
use highwater_types::units::format_bytes;
use http_body::Frame;
use tonic::Status;
use tonic::body::Body;

use crate::config::ControllerConfig;
use crate::raft::AppliedState;

const EXECUTE_PATH: &str = "/highwater.internal.v1.Controller/Execute";
/// A flag and a length precede each gRPC message.
const HEADER_BYTES: usize = 5;
/// The memory for each byte of a command: its JSON, the parsed command, its records, and the response.
const GROWTH: usize = 6;
/// Commands up to this size are always admitted, because brokers need them to keep working. The length of the active
/// controller's queue limits them.
const SMALL_COMMAND_BYTES: usize = 1024;

#[derive(Clone)]
pub(crate) struct RequestMemory {
    pub config: Arc<ControllerConfig>,
    pub applied: AppliedState,
    pub used: Arc<AtomicUsize>,
}

/// Bytes that count until this is dropped.
struct Charge {
    used: Arc<AtomicUsize>,
    bytes: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl RequestMemory {
    /// Makes the body of a command fail if the command does not fit.
    pub(crate) fn limit(&self, mut request: http::Request<Body>) -> http::Request<Body> {
        if request.uri().path() != EXECUTE_PATH {
            return request;
        }
        // The handler keeps the extensions until it returns.
        let charge = Arc::new(OnceLock::new());
        request.extensions_mut().insert(Arc::clone(&charge));
        request.map(|inner| Body::new(LimitedBody { inner, header: Vec::new(), memory: self.clone(), charge }))
    }

    /// Admits a command while the others are within the budget. It may borrow half of what the metadata leaves free.
    fn admit(&self, length: usize) -> Result<Charge, v1::Error> {
        let (bytes, max) = (length * GROWTH, self.config.memory.commands);
        let size = |bytes: usize| format_bytes(bytes as u64);
        let is_small = length <= SMALL_COMMAND_BYTES;
        let free = self.config.memory.metadata.saturating_sub(self.applied.image().estimated_bytes());
        let length_max = max.saturating_add(free / 2) / GROWTH;
        if !is_small && length > length_max {
            let message = format!(
                "the command has {}, and the active controller's memory budget `commands` allows {}: send fewer items \
                 at a time, or give the controllers more memory",
                size(length),
                size(length_max)
            );
            return Err(v1::Error::new(ErrorCode::PolicyViolation, message));
        }
        let add = |used: usize| (is_small || used < max).then_some(used + bytes);
        match self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, add) {
            Ok(_) => Ok(Charge { used: Arc::clone(&self.used), bytes }),
            Err(_) => {
                let message = format!(
                    "other commands fill the active controller's memory budget `commands` of {}; try again",
                    size(max)
                );
                Err(v1::Error::new(ErrorCode::Throttled, message))
            }
        }
    }
}

struct LimitedBody {
    inner: Body,
    /// The first [`HEADER_BYTES`], as far as they have arrived.
    header: Vec<u8>,
    memory: RequestMemory,
    charge: Arc<OnceLock<Charge>>,
}

impl http_body::Body for LimitedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(cx));
        let missing = HEADER_BYTES - self.header.len();
        if missing > 0
            && let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            self.header.extend(data.iter().take(missing));
            if let [_, a, b, c, d] = self.header[..] {
                match self.memory.admit(u32::from_be_bytes([a, b, c, d]) as usize) {
                    Ok(charge) => _ = self.charge.set(charge),
                    Err(error) => return Poll::Ready(Some(Err(status_from_error(error)))),
                }
            }
        }
        Poll::Ready(frame)
    }
}

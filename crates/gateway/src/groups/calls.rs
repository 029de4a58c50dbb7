//! Limits the calls of the service Groups in number, time and memory.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{Client, ErrorCode};
use highwater_limits::{Charge, FairSlots};
use highwater_proto::v1;
use highwater_security::ShareOwner;
use http_body_util::BodyExt as _;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::{Response, Status};

use crate::caller::Caller;
use crate::error::{ending, status};
use crate::state::GatewayState;

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The most concurrent calls. Each holds the description of a group, which can have many members and partitions.
const CALLS_MAX: usize = 64;
/// The most calls that collect all groups of the cluster at the same time. Further ones wait.
const LISTS_MAX: usize = 2;
/// A response of this size is always sent. So a user whose stalled readers have all its memory can still inspect them.
const SMALL_RESPONSE_BYTES: usize = 64 << 10;

/// Says whether a call can change something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    Change,
}

impl Effect {
    pub fn unless(is_dry_run: bool) -> Self {
        if is_dry_run { Self::None } else { Self::Change }
    }
}

pub(super) struct Calls {
    state: Arc<GatewayState>,
    slots: FairSlots<ShareOwner>,
    lists: Semaphore,
}

impl Calls {
    pub fn new(state: Arc<GatewayState>) -> Self {
        Self { state, slots: FairSlots::new(CALLS_MAX), lists: Semaphore::new(LISTS_MAX) }
    }

    pub async fn wait_to_list(&self) -> SemaphorePermit<'_> {
        self.lists.acquire().await.expect("the semaphore is never closed")
    }

    /// Admits an authorized call, and runs it with a client that has the caller's permissions.
    pub async fn run<T: prost::Message, F: Future<Output = Result<T, v1::Error>>>(
        &self,
        caller: &Caller,
        effect: Effect,
        call: impl FnOnce(Client) -> F,
    ) -> Result<Response<T>, Status> {
        let state = &self.state;
        let _gateway_slot = state.admit_call(caller).map_err(status)?;
        let _slot = self.slots.try_acquire(caller.share_owner()).ok_or_else(|| {
            throttled(&format!("this client has reached its share of the {CALLS_MAX} concurrent calls of Groups"))
        })?;
        let memory = state.sessions.empty_charge(caller.share_owner());
        let running = Box::pin(call(state.client_for(caller, memory.into()).await.map_err(status)?));
        let running = state.ending.run_until_cancelled(timeout(CALL_TIMEOUT, running));
        let interrupted = |error| status(v1::Error { outcome_unknown: effect == Effect::Change, ..error });
        let message = match state.availability.guard(running).await? {
            Some(Ok(result)) => result.map_err(status)?,
            Some(Err(_)) => {
                let why = format!("a coordinator or a leader has not responded within {CALL_TIMEOUT:?}; try again");
                return Err(interrupted(v1::Error::new(ErrorCode::RequestTimedOut, why)));
            }
            None => return Err(interrupted(ending())),
        };
        let share = state.read_memory.share(caller.share_owner());
        let bytes = message.encoded_len();
        if effect == Effect::None && bytes > SMALL_RESPONSE_BYTES && !share.has_room(bytes) {
            return Err(throttled("this client has reached its share of the memory for responses"));
        }
        let mut response = Response::new(message);
        response.extensions_mut().insert(Arc::new(share.charge(bytes)));
        Ok(response)
    }
}

fn throttled(why: &str) -> Status {
    status(v1::Error::new(ErrorCode::Throttled, format!("{why}; try another broker, or later")))
}

/// Moves the charge of a response to its bytes. The extensions that have it are dropped before the body is sent.
pub(super) fn keep_charge_until_sent(mut response: http::Response<Body>) -> http::Response<Body> {
    let mut charge = response.extensions_mut().remove::<Arc<Charge<ShareOwner>>>().and_then(Arc::into_inner);
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            frame.map_data(|bytes| match charge.take() {
                Some(charge) => charge.attach(bytes),
                None => bytes,
            })
        }))
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use highwater_limits::FairBytes;

    use super::*;

    #[test]
    fn a_response_is_charged_until_its_bytes_are_dropped() {
        let memory = FairBytes::new(1 << 20);
        let mut response = http::Response::new(Body::new("message".to_owned()));
        response.extensions_mut().insert(Arc::new(memory.share(ShareOwner::Address(None)).charge(7)));
        let frame = keep_charge_until_sent(response).into_body().frame().now_or_never().unwrap();
        assert_eq!(memory.used(), 7);
        drop(frame);
        assert_eq!(memory.used(), 0);
    }
}

//! Limits the memory that slow clients occupy: responses that they have not read, and gRPC requests that have not fully
//! arrived.
//!
//! **Invariants**
//! - The unsent responses to all clients fit into `limits.unsent_bytes_max`. Beyond that, each connection can have one
//!   small response. So a consumer of small batches never waits for another connection to read.
//! - What a connection may hold beyond the budgets is its [allowance](ConnectionMemory::allowance_bytes). Only as many
//!   connections get a large one as fit into `limits.connection_buffer_bytes_max`.
//! - Connections of other nodes do not count against these budgets, so clients can't hold up followers (T57).
//!
//! Example: the budget is 256 MiB, and a client asks for 56 MiB on each of ten connections, and reads nothing.
//! 1. Four connections get their 56 MiB. The other six get 256 KiB.
//! 2. A consumer asks for 50 MiB. It gets 256 KiB immediately, and so again with each request.
//! 3. The [watchdog](super::watchdog) closes the connections that do not read. The consumer gets 50 MiB again.

use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use highwater_limits::{FairBytes, LogLimiter};
use highwater_security::ShareOwner;
use highwater_settings::Limits;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::unread::UnreadData;
use crate::budget::Budget;

/// The allowance of a connection with large buffers.
pub const LARGE_ALLOWANCE_BYTES: usize = 256 << 10;
/// The allowance of the other connections. That is the smallest limit for frames that HTTP/2 permits.
pub const SMALL_ALLOWANCE_BYTES: usize = 16 << 10;
/// A connection has its allowance for a frame, for unread data, for requests and for a response.
const LARGE_BUFFERS_BYTES: usize = 4 * LARGE_ALLOWANCE_BYTES;
/// The longest wait for the connection's previous small response to be sent, before the budget is tried again.
const SMALL_RESPONSE_WAIT: Duration = Duration::from_secs(1);
/// The smallest budget for unread data. A user's share of it holds the whole HTTP/2 window of one connection.
const UNREAD_BUDGET_MIN: usize = 24 << 20;

/// The budgets that the connections of all clients share.
pub struct ClientBudgets {
    unsent_bytes: AtomicUsize,
    unsent_bytes_max: usize,
    /// The number of times that there was no room for a response.
    pub(super) response_shortages: AtomicU64,
    /// Limits the bytes of gRPC requests that are being received.
    pub requests: Budget,
    /// Limits the bytes that HTTP/2 has received, and that no stream has read yet.
    pub unread: FairBytes<ShareOwner>,
    /// Limits the bytes of complete gRPC requests that wait for their response.
    pub waiting: FairBytes<ShareOwner>,
    large_buffers: Budget,
    /// Limits the log lines about connections that are closed for being slow.
    closings: LogLimiter,
}

impl ClientBudgets {
    pub fn new(limits: &Limits) -> Arc<Self> {
        Arc::new(Self {
            unsent_bytes: AtomicUsize::new(0),
            unsent_bytes_max: limits.unsent_bytes_max,
            response_shortages: AtomicU64::new(0),
            requests: Budget::new(limits.produce_bytes_max),
            unread: FairBytes::new(limits.produce_bytes_max.max(UNREAD_BUDGET_MIN)),
            waiting: FairBytes::new(limits.connection_buffer_bytes_max),
            large_buffers: Budget::new(limits.connection_buffer_bytes_max),
            closings: LogLimiter::default(),
        })
    }

    /// Logs that a connection from `peer` is closed for the memory that it holds, at a limited rate.
    pub fn log_closing(&self, peer: Option<IpAddr>, why: &dyn std::fmt::Display) {
        if let Some(held_back) = self.closings.admit() {
            tracing::warn!(?peer, held_back, "closed a connection: {why}");
        }
    }

    /// Returns the bytes that count against `limits.unsent_bytes_max` now.
    pub fn unsent_bytes(&self) -> usize {
        self.unsent_bytes.load(Relaxed)
    }

    /// Returns the bytes that count against `limits.connection_buffer_bytes_max` now.
    pub fn buffer_bytes(&self) -> usize {
        self.large_buffers.used() + self.waiting.used()
    }

    /// Returns whether responses that reserve no room beforehand have passed `limits.unsent_bytes_max`.
    pub fn is_exceeded(&self) -> bool {
        self.unsent_bytes() > self.unsent_bytes_max
    }
}

/// The memory that one connection occupies. All of its streams share this.
pub struct ConnectionMemory {
    pub budgets: Arc<ClientBudgets>,
    /// The bytes of all responses that were built for the connection so far.
    pub(super) made_bytes: AtomicU64,
    /// The part of `made_bytes` that is no longer in memory.
    pub(super) freed_bytes: AtomicU64,
    /// The single permit for a response beyond the budget.
    small_response: Arc<Semaphore>,
    /// Decided once, when the connection first needs its allowance. `None`: the budget had no room.
    large_buffers: OnceLock<Option<OwnedSemaphorePermit>>,
    pub requests: RequestCounts,
    pub unread: UnreadData,
    /// The sender of the connection's first authenticated gRPC call.
    pub first_caller: OnceLock<ShareOwner>,
}

/// Counts the gRPC requests that one connection is receiving.
#[derive(Default)]
pub struct RequestCounts {
    /// The bytes of requests that have no share of [`ClientBudgets::requests`].
    pub bytes_without_budget: AtomicUsize,
    /// The bytes of complete requests that wait for their response.
    pub bytes_waiting: AtomicUsize,
    /// The number of streams whose incomplete message has a share of the budget, or waits for one.
    pub streams_in_budget: AtomicUsize,
    /// The number of streams that wait for the budget.
    pub streams_waiting: AtomicUsize,
    /// The number of times that a stream has had to wait for this broker: for the budget, or behind a whole message.
    pub waits: AtomicU64,
}

impl std::fmt::Debug for ConnectionMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConnectionMemory").finish_non_exhaustive()
    }
}

impl ConnectionMemory {
    pub fn new(budgets: Arc<ClientBudgets>) -> Arc<Self> {
        Arc::new(Self {
            budgets,
            made_bytes: AtomicU64::new(0),
            freed_bytes: AtomicU64::new(0),
            small_response: Arc::new(Semaphore::new(1)),
            large_buffers: OnceLock::new(),
            requests: RequestCounts::default(),
            unread: UnreadData::default(),
            first_caller: OnceLock::new(),
        })
    }

    /// Returns the size of a request or a response that the connection may have without room in a budget. It never
    /// changes, because HTTP/2 keeps a buffer for the largest frame that it has allowed.
    pub fn allowance_bytes(&self) -> usize {
        let large = self.large_buffers.get_or_init(|| self.budgets.large_buffers.try_acquire(LARGE_BUFFERS_BYTES));
        if large.is_some() { LARGE_ALLOWANCE_BYTES } else { SMALL_ALLOWANCE_BYTES }
    }

    /// Returns the user who is charged for the connection as a whole. That is its address until it has a caller.
    pub fn owner(&self, address: Option<IpAddr>) -> ShareOwner {
        self.first_caller.get().cloned().unwrap_or(ShareOwner::Address(address))
    }

    /// Creates the counters for a connection of another node, whose responses are not limited.
    pub fn unlimited() -> Arc<Self> {
        Self::new(ClientBudgets::new(&Limits { unsent_bytes_max: usize::MAX, ..Limits::default() }))
    }

    /// Returns a share of no bytes, which [`ResponseShare::set_bytes`] can grow.
    pub fn empty_share(self: &Arc<Self>) -> ResponseShare {
        ResponseShare { memory: Arc::clone(self), reserved_bytes: 0, made_bytes: 0, _small_response: None }
    }

    /// Reserves room for a response of `bytes`. Returns `None` if there is none. A response that is larger than the
    /// whole budget has room if it is alone.
    pub fn try_reserve(self: &Arc<Self>, bytes: usize) -> Option<ResponseShare> {
        let budgets = &self.budgets;
        let add = |used: usize| used.checked_add(bytes).filter(|sum| used == 0 || *sum <= budgets.unsent_bytes_max);
        if bytes > 0 && budgets.unsent_bytes.try_update(Relaxed, Relaxed, add).is_err() {
            self.note_shortage();
            return None;
        }
        Some(ResponseShare { memory: Arc::clone(self), reserved_bytes: bytes, made_bytes: 0, _small_response: None })
    }

    /// Notes that a response waits for memory, so that the connections that do not read theirs are closed.
    pub fn note_shortage(&self) {
        self.budgets.response_shortages.fetch_add(1, Relaxed);
    }

    /// Waits until the connection may have a response of its allowance beyond the budget. Returns `None` if the client
    /// has not read the previous one in time. The caller then tries the budget again.
    pub async fn wait_for_small_response(self: &Arc<Self>) -> Option<ResponseShare> {
        let permit = Arc::clone(&self.small_response).acquire_owned();
        let permit = tokio::time::timeout(SMALL_RESPONSE_WAIT, permit).await.ok()?.ok()?;
        Some(ResponseShare {
            memory: Arc::clone(self),
            reserved_bytes: 0,
            made_bytes: 0,
            _small_response: Some(permit),
        })
    }
}

/// A response's part of `limits.unsent_bytes_max`. Drop it once the response is sent.
#[derive(Debug)]
pub struct ResponseShare {
    memory: Arc<ConnectionMemory>,
    /// The bytes that count against the budget.
    reserved_bytes: usize,
    /// The bytes that wait for the client. 0 while the records are being read.
    made_bytes: usize,
    _small_response: Option<OwnedSemaphorePermit>,
}

impl ResponseShare {
    /// Returns the bytes that count against the budget.
    pub fn bytes(&self) -> usize {
        self.reserved_bytes
    }

    /// Notes that `bytes` wait for the client now. They count also if the budget has no room, because they are in
    /// memory already.
    pub fn set_bytes(&mut self, bytes: usize) {
        let memory = &self.memory;
        let reserved = std::mem::replace(&mut self.reserved_bytes, bytes);
        if bytes > reserved {
            memory.budgets.unsent_bytes.fetch_add(bytes - reserved, Relaxed);
        } else if bytes < reserved {
            memory.budgets.unsent_bytes.fetch_sub(reserved - bytes, Relaxed);
        }
        let made = std::mem::replace(&mut self.made_bytes, bytes);
        if bytes != made {
            let total = if bytes > made { &memory.made_bytes } else { &memory.freed_bytes };
            total.fetch_add(bytes.abs_diff(made) as u64, Relaxed);
        }
    }
}

impl Drop for ResponseShare {
    fn drop(&mut self) {
        self.set_bytes(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_as_many_connections_have_large_buffers_as_fit() {
        let budgets = ClientBudgets::new(&Limits { connection_buffer_bytes_max: 5 << 19, ..Limits::default() });
        let connect = || ConnectionMemory::new(Arc::clone(&budgets));
        let [first, second, late] = [(); 3].map(|()| connect());
        assert_eq!([&first, &second, &late].map(|memory| memory.allowance_bytes() >> 10), [256, 256, 16]);
        drop(first);
        assert_eq!([late, connect()].map(|memory| memory.allowance_bytes() >> 10), [16, 256]);
    }

    #[tokio::test(start_paused = true)]
    async fn beyond_the_budget_each_connection_has_one_small_response() {
        let budgets = ClientBudgets::new(&Limits { unsent_bytes_max: 100, ..Limits::default() });
        let [slow, other] = [(); 2].map(|()| ConnectionMemory::new(Arc::clone(&budgets)));
        let mut large = slow.try_reserve(150).expect("a single response fits the budget");
        large.set_bytes(80);
        assert!(other.try_reserve(21).is_none());
        assert!(other.try_reserve(20).is_some());

        let mut small = slow.wait_for_small_response().await.unwrap();
        small.set_bytes(30);
        assert_eq!(budgets.unsent_bytes(), 110);
        assert!(slow.wait_for_small_response().await.is_none());
        assert!(other.wait_for_small_response().await.is_some());
        assert!(other.try_reserve(0).is_some(), "a response without records needs no budget");
        drop((large, small));
        assert_eq!(budgets.unsent_bytes(), 0);
    }
}

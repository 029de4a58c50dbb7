//! Limiters that the nodes and the client share: fair shares of memory, slots and work, and limits on the rates of
//! retries, transfers and log lines.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod backoff;
mod fair_bytes;
mod fair_limiter;
mod fair_slots;
mod log_limiter;
mod newest_connections;
mod pacer;

pub use backoff::Backoff;
pub use fair_bytes::{ByteShare, Charge, FairBytes};
pub use fair_limiter::{FairLimiter, FairPermit};
pub use fair_slots::{FairSlots, Slot};
pub use log_limiter::{KeyedLogLimiter, LogLimiter};
pub use newest_connections::serve_newest;
pub use pacer::Pacer;

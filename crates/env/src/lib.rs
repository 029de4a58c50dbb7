//! The environment of running code: the network ([`Net`]), the wall clock ([`WallClock`]) and randomness
//! ([`Entropy`]). Tests replace all three, so that a whole cluster runs deterministically in one process. The
//! disk has an interface of its own, in `highwater-storage`. Elapsed time comes from `tokio::time`, which a
//! simulation can pause.
//!
//! **Invariant**: outside of this crate, only the binary, the tests and `testkit` use `tokio::net`, sockets of
//! `std::net`, `SystemTime` or a random number generator.

mod clock;
mod entropy;
mod first_bytes;
mod forward_writes;
mod frame_scanner;
mod loopback_only;
mod net;
mod ping_watch;
mod queued_listener;
mod skew;
mod tls_rejection;

pub use clock::{SystemClock, WallClock};
pub use entropy::{Entropy, OsEntropy, SeededEntropy};
pub use first_bytes::{ClientProtocol, FIRST_BYTES, reject_http1};
pub use frame_scanner::{FrameHeader, FrameScanner};
pub use loopback_only::for_secrets;
pub use net::{
    BoxedIo, CertificateNames, Io, Listener, ListenerRole, NODE_AGENT, Net, Peer, TcpNet, channel, foreign_channel,
    incoming, node_channel, watched_channel,
};
pub use ping_watch::{LastArrival, PING_TIMEOUT_OFF, PingWatch};
pub use queued_listener::QueuedListener;
pub use skew::{CLOCK_SKEW_MAX, Skew, SkewWatch};
pub use tls_rejection::{RejectionWatch, TlsRejection};

use std::sync::Arc;

/// The network, clock and randomness that every component gets when it starts.
#[derive(Clone)]
pub struct Env {
    pub net: Arc<dyn Net>,
    pub clock: Arc<dyn WallClock>,
    pub entropy: Arc<dyn Entropy>,
}

impl Env {
    /// Returns the real network, clock and randomness of this machine.
    pub fn real() -> Self {
        Self { net: Arc::new(TcpNet), clock: Arc::new(SystemClock), entropy: Arc::new(OsEntropy) }
    }
}

//! Decides whether this broker has to send its clients to other brokers (T84). Both protocols, the gateway and the
//! health checks follow this one decision.
//!
//! Clients stay with a broker for as long as it responds, even if each response is outdated. But the loss of the
//! controllers alone is no reason to send them away: if all controllers are down, the leaders are still the same.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use highwater_replica::every;
use highwater_types::MetadataVersion;
use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use parking_lot::MutexGuard;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{ClusterLink, LinkContext, Slowness};

/// Time for which a broker may be fenced or without a controller before that concerns its clients. An election of
/// controllers takes less.
pub const ISOLATION_GRACE: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Why a broker can't do its job. It fails its health checks, and sends gRPC clients away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// The broker reaches no controller and no other broker.
    FromAllNodes,
    /// The broker reaches no controller, and knows that it was fenced.
    FromControllers,
    /// The controllers blame this broker for a broken link to another broker.
    FromBrokers,
    /// The broker gets metadata, but the controllers keep it fenced.
    Fenced,
    /// The disk, the CPU or the network of this broker is much slower than that of the others.
    Slow,
}

impl Isolation {
    /// Returns whether the broker can't tell clients who leads now. It then closes Kafka connections too.
    pub const fn has_stale_metadata(self) -> bool {
        match self {
            Self::FromAllNodes | Self::FromControllers => true,
            Self::FromBrokers | Self::Fenced | Self::Slow => false,
        }
    }
}

impl fmt::Display for Isolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::FromAllNodes => "this broker reaches neither an active controller nor another broker",
            Self::FromControllers => "this broker can't reach the active controller, and was fenced",
            Self::FromBrokers => "this broker has lost its link to another broker",
            Self::Fenced => "the controllers have fenced this broker",
            Self::Slow => "this broker is much slower than the others",
        })
    }
}

/// The facts from which a broker decides whether it is isolated.
#[derive(Debug, Clone, Copy, Default)]
struct Evidence {
    /// There has been no active controller for [`ISOLATION_GRACE`].
    has_lost_controllers: bool,
    /// The broker has been fenced in its own metadata for [`ISOLATION_GRACE`].
    is_fenced: bool,
    /// Another broker has newer metadata, in which this one is fenced.
    is_fenced_elsewhere: bool,
    /// Other brokers are unfenced, and none of them responds to pings.
    has_lost_all_peers: bool,
    /// The active controller blames this broker for a broken link.
    is_blamed: bool,
    is_slow: bool,
}

impl Evidence {
    const fn isolation(self) -> Option<Isolation> {
        match self {
            Self { has_lost_controllers: true, has_lost_all_peers: true, .. } => Some(Isolation::FromAllNodes),
            Self { has_lost_controllers: true, is_fenced: true, .. }
            | Self { has_lost_controllers: true, is_fenced_elsewhere: true, .. } => Some(Isolation::FromControllers),
            Self { has_lost_controllers: true, .. } => None,
            Self { is_fenced: true, .. } => Some(Isolation::Fenced),
            Self { is_blamed: true, .. } => Some(Isolation::FromBrokers),
            Self { is_slow: true, .. } => Some(Isolation::Slow),
            Self { .. } => None,
        }
    }

    fn collect(shared: &LinkContext, fenced_since: Option<Instant>) -> Self {
        let is_lasting = |since: Option<Instant>| since.is_some_and(|since| since.elapsed() >= ISOLATION_GRACE);
        let image = shared.image();
        let mut peers =
            image.brokers.values().filter(|peer| !peer.fenced && peer.id != shared.config.broker).peekable();
        let has_lost_all_peers = peers.peek().is_some()
            && shared.report(|report| peers.all(|peer| report.unanswered_pings.contains(&peer.id)));
        Self {
            has_lost_controllers: is_lasting(shared.status.borrow().no_controller_since),
            is_fenced: is_lasting(fenced_since),
            is_fenced_elsewhere: shared.fenced_in_version.load(Ordering::Relaxed) > image.version.get(),
            has_lost_all_peers,
            is_blamed: shared.is_blamed.load(Ordering::Relaxed),
            is_slow: shared.slowness.lock().is_slow(),
        }
    }
}

/// Keeps the decision current until the link is closed.
pub(super) async fn run(shared: Arc<LinkContext>) {
    if mutation::is_on(Mutation::IsolatedBrokerKeepsClients) {
        return;
    }
    let mut checks = every(CHECK_INTERVAL);
    let mut has_served = false;
    let mut fenced_since = None;
    while shared.cancel.run_until_cancelled(checks.tick()).await.is_some() {
        // A broker that starts is fenced until its logs are open. Its clients wait for that.
        let is_fenced = shared.is_fenced();
        has_served |= !is_fenced;
        fenced_since = (is_fenced && has_served).then(|| fenced_since.unwrap_or_else(Instant::now));
        let isolation = Evidence::collect(&shared, fenced_since).isolation();
        if shared.isolation.send_if_modified(|known| std::mem::replace(known, isolation) != isolation) {
            reach::mark_if(isolation.is_some(), Mark::ClientsSentAway);
            match isolation {
                Some(reason) => tracing::warn!(%reason, "sending clients to other brokers, and failing health checks"),
                None => tracing::info!("this broker serves all clients again"),
            }
        }
    }
}

impl ClusterLink {
    /// Returns a receiver of the reason why this broker sends clients away. `None`: it serves them.
    pub fn isolation(&self) -> watch::Receiver<Option<Isolation>> {
        self.shared.isolation.subscribe()
    }

    pub(crate) fn slowness(&self) -> MutexGuard<'_, Slowness> {
        self.shared.slowness.lock()
    }

    /// Returns whether this broker has had no notable delay in the last seconds.
    pub fn is_quick(&self) -> bool {
        self.slowness().is_quick(Instant::now())
    }

    /// Notes that another broker's metadata has this one as fenced at `version`.
    pub(crate) fn note_fenced_in(&self, version: MetadataVersion) {
        self.shared.fenced_in_version.fetch_max(version.get(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_without_controllers_serves_until_it_may_have_been_replaced() {
        let connected = Evidence::default();
        let lost = Evidence { has_lost_controllers: true, ..connected };
        for (evidence, expected) in [
            (lost, None),
            (Evidence { is_blamed: true, ..lost }, None),
            (Evidence { has_lost_all_peers: true, ..lost }, Some(Isolation::FromAllNodes)),
            (Evidence { is_fenced_elsewhere: true, ..lost }, Some(Isolation::FromControllers)),
            (Evidence { is_fenced: true, ..lost }, Some(Isolation::FromControllers)),
            (Evidence { has_lost_all_peers: true, is_fenced_elsewhere: true, ..connected }, None),
            (Evidence { is_fenced: true, ..connected }, Some(Isolation::Fenced)),
            (Evidence { is_blamed: true, ..connected }, Some(Isolation::FromBrokers)),
            (Evidence { is_slow: true, ..connected }, Some(Isolation::Slow)),
        ] {
            assert_eq!(evidence.isolation(), expected, "{evidence:?}");
        }
    }
}

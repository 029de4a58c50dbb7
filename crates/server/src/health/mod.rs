//! The health of a node: the responses to its probes, and the signals from which they follow.
//!
//! | signal | limit | reaction | measured in |
//! |---|---|---|---|
//! | a worker thread makes no progress | 30 s | not live: a supervisor restarts the node | [`watchdog`] |
//! | a worker of the broker is blocked | 3 s | no heartbeats, so the broker is fenced | [`watchdog`] |
//! | the node has not caught up since its start | | not ready | [`readiness`] |
//! | the broker is fenced, or has lost other nodes | 2 s | not ready; clients are sent away | the broker's `Isolation` |
//! | the broker is much slower than the others | 3 s | the same, and it gives up its roles | the broker's `Slowness` |
//!
//! A stalled disk concerns only its own partitions, and is no signal of the node.

mod readiness;
mod watchdog;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use highwater_broker::controller_link::ClusterLink;
use highwater_controller::ControllerProgress;

use self::readiness::Readiness;
use self::watchdog::RuntimeHealth;
pub use self::watchdog::{Workers, build_watched_runtime};

/// Clones share the state of the runtimes.
#[derive(Clone, Default)]
pub struct NodeHealth {
    runtime: RuntimeHealth,
    readiness: Readiness,
}

impl NodeHealth {
    /// Watches the workers of the node, forever. Must run outside of their runtimes.
    pub async fn watch(self, broker: Workers, controller: Option<Workers>) {
        watchdog::watch_runtimes(broker, controller, self.runtime).await;
    }

    /// Notes that the node has started, with or without a controller.
    pub fn set_controller(&mut self, controller: Option<ControllerProgress>) {
        self.readiness = Readiness::new(controller);
    }

    /// Notes that a broker has started in this process. The node is not ready until that broker has caught up.
    pub fn set_broker(&mut self, broker: ClusterLink) {
        self.readiness.set_broker(broker);
    }

    /// Returns the flag that is set while the broker must send no heartbeats.
    pub fn broker_blocked_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.runtime.is_broker_blocked)
    }

    /// Fails if only a restart helps.
    pub fn check_live(&self) -> Result<(), String> {
        if self.runtime.is_stuck() { Err("a worker thread is stuck; restart the node".to_owned()) } else { Ok(()) }
    }

    /// Fails while clients should use other nodes, and says why.
    pub fn check_ready(&self) -> Result<(), String> {
        self.readiness.check()
    }

    #[cfg(test)]
    pub fn report_stuck_worker(&self) {
        self.runtime.report(1);
    }
}

//! The configuration of a controller.

use std::time::Duration;

use highwater_settings::{ControllerMemory, ControllerSettings, DEFAULT_REPLICATION_FACTOR};
use highwater_types::HostPort;

use crate::error::StartError;

/// The settings of a controller, and the facts that the process has found out for it.
#[derive(Debug, Clone)]
pub struct ControllerConfig {
    /// The section `[controller]` of the configuration file. `voters` has all voters of a new cluster, with this
    /// controller among them, unless it joins. It is ignored once this controller has a Raft log.
    pub settings: ControllerSettings,
    /// The most bytes of metadata in one message to a broker.
    pub delta_bytes_max: usize,
    pub memory: ControllerMemory,
}

impl Default for ControllerConfig {
    /// Returns the default settings of a controller in a cluster of several processes. It listens on any free port.
    fn default() -> Self {
        let settings = ControllerSettings {
            listen: HostPort::new("127.0.0.1", 0),
            default_replication_factor: DEFAULT_REPLICATION_FACTOR,
            ..ControllerSettings::default()
        };
        // A broker takes a long wait for one message for silence. This size takes a second at 130 kbit/s.
        Self { settings, delta_bytes_max: 16 << 10, memory: ControllerMemory::UNLIMITED }
    }
}

impl ControllerConfig {
    pub(crate) fn check(&self) -> Result<(), StartError> {
        let wrong = |message: String| Err(StartError::Config(message));
        if !self.settings.join && !self.settings.voters.0.contains_key(&self.settings.id) {
            return wrong(format!(
                "controller {} is not among the initial voters; add it there, or set join to wait to be added",
                self.settings.id
            ));
        }
        if self.settings.heartbeat_ms == 0
            || self.settings.heartbeat_ms >= self.settings.election_timeout_min_ms
            || self.settings.election_timeout_min_ms >= self.settings.election_timeout_max_ms
        {
            return wrong(format!(
                "heartbeat ({} ms) < shortest election timeout ({} ms) < longest election timeout ({} ms) must hold",
                self.settings.heartbeat_ms,
                self.settings.election_timeout_min_ms,
                self.settings.election_timeout_max_ms
            ));
        }
        Ok(())
    }

    pub(crate) fn session_timeout(&self) -> Duration {
        Duration::from_millis(self.settings.session_timeout_ms.into())
    }

    pub(crate) fn fence_grace(&self) -> Duration {
        Duration::from_millis(self.settings.fence_grace_ms.into())
    }

    /// Returns the heartbeat interval that brokers are told, in milliseconds.
    pub(crate) fn broker_heartbeat_ms(&self) -> u32 {
        (self.settings.session_timeout_ms / 6).max(20)
    }

    /// Returns the time for which a leader counts as alive after it was last heard.
    pub(crate) fn lease(&self) -> Duration {
        Duration::from_millis(self.settings.election_timeout_max_ms)
    }

    /// Returns the silence after which a call of Raft times out.
    pub(crate) fn call_timeout(&self) -> Duration {
        self.lease().max(Duration::from_secs(1))
    }

    /// Returns the time after which a proposal that is not committed counts as failed, if no quorum responds then.
    pub(crate) fn commit_timeout(&self) -> Duration {
        (self.lease() * 4).max(Duration::from_secs(2))
    }
}

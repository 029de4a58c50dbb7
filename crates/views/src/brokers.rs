//! The state of a broker.

use serde::{Serialize, Serializer};

/// The state of a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum BrokerStatus {
    /// The broker can lead partitions.
    Online,
    /// The broker is registered, and still fenced.
    Starting,
    /// The broker's leadership moves to other brokers.
    ShuttingDown,
    /// The broker shut down cleanly.
    Stopped,
    /// The broker is unfenced, and does not respond.
    Unreachable,
}

impl BrokerStatus {
    /// Returns the words that tables and JSON have, as in `shutting down`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Online => "online",
            Self::Starting => "starting",
            Self::ShuttingDown => "shutting down",
            Self::Stopped => "stopped cleanly",
            Self::Unreachable => "unreachable",
        }
    }
}

impl Serialize for BrokerStatus {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

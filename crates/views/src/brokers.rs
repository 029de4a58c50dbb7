//! The state of a broker and of its data directories.

use highwater_types::DataDirId;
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

/// A data directory of a broker, and the disk that it is on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DataDirCheck {
    /// The path on the broker's machine.
    pub path: String,
    /// The free space of the disk, in bytes.
    pub free_bytes: u64,
    /// The size of the disk, in bytes.
    pub total_bytes: u64,
    /// True if so little space is left that the broker rejects writes.
    pub is_full: bool,
    /// True if an operator has cordoned the data directory, so that it gets no new logs.
    pub is_cordoned: bool,
    /// Why the data directory is offline. `None` if it is in use.
    pub error: Option<String>,
    /// The id of the data directory (KIP-858), if the broker has stated a valid one.
    pub id: Option<DataDirId>,
}

impl DataDirCheck {
    /// Returns whether new logs can go to the data directory: it is neither offline, full nor cordoned.
    pub fn takes_logs(&self) -> bool {
        self.error.is_none() && !self.is_full && !self.is_cordoned
    }
}

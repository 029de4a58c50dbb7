//! Converts the state of a broker and of its data directories.

use highwater_types::{DataDirId, ErrorCode};
use highwater_views::{BrokerStatus, DataDirCheck};

use crate::v1;

impl From<BrokerStatus> for v1::BrokerStatus {
    fn from(status: BrokerStatus) -> Self {
        match status {
            BrokerStatus::Online => Self::Online,
            BrokerStatus::Starting => Self::Starting,
            BrokerStatus::ShuttingDown => Self::ShuttingDown,
            BrokerStatus::Stopped => Self::Stopped,
            BrokerStatus::Unreachable => Self::Unreachable,
        }
    }
}

impl From<v1::BrokerStatus> for BrokerStatus {
    fn from(wire: v1::BrokerStatus) -> Self {
        match wire {
            v1::BrokerStatus::Online => Self::Online,
            v1::BrokerStatus::Starting => Self::Starting,
            v1::BrokerStatus::ShuttingDown => Self::ShuttingDown,
            v1::BrokerStatus::Stopped => Self::Stopped,
            v1::BrokerStatus::Unreachable | v1::BrokerStatus::Unspecified => Self::Unreachable,
        }
    }
}

/// Describes a data directory without its logs.
impl From<DataDirCheck> for v1::LogDir {
    fn from(dir: DataDirCheck) -> Self {
        Self {
            path: dir.path,
            usable_bytes: dir.free_bytes,
            total_bytes: dir.total_bytes,
            is_full: dir.is_full,
            is_cordoned: dir.is_cordoned,
            error: dir.error.map(|why| v1::Error::new(ErrorCode::StorageOffline, why)),
            replicas: Vec::new(),
            log_count: 0,
            offsets_to_read_back: 0,
            id: dir.id.map(|id| id.as_bytes().to_vec().into()).unwrap_or_default(),
        }
    }
}

impl From<v1::LogDir> for DataDirCheck {
    fn from(wire: v1::LogDir) -> Self {
        Self {
            path: wire.path,
            free_bytes: wire.usable_bytes,
            total_bytes: wire.total_bytes,
            is_full: wire.is_full,
            is_cordoned: wire.is_cordoned,
            error: wire.error.map(|error| error.message),
            id: DataDirId::from_slice(&wire.id),
        }
    }
}

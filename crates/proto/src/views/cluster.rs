//! Converts the state of a broker and of its data directories.

use highwater_views::{BrokerStatus, DataDirCheck};

use crate::{convert, convert_enum, v1};

convert_enum! {
    BrokerStatus = v1::BrokerStatus { Online, Starting, ShuttingDown, Stopped, Unreachable } Unspecified => Unreachable
}

convert! {
    DataDirCheck = v1::LogDir {
        path, free_bytes: usable_bytes, total_bytes, is_full, is_cordoned, error with offline_reason, id,
    } without { replicas, log_count, offsets_to_read_back }
}

mod offline_reason {
    use highwater_types::ErrorCode;

    use crate::v1;

    pub fn into_wire(reason: Option<String>) -> Option<v1::Error> {
        reason.map(|reason| v1::Error::new(ErrorCode::StorageOffline, reason))
    }

    pub fn from_wire(error: Option<v1::Error>) -> Option<String> {
        error.map(|error| error.message)
    }
}

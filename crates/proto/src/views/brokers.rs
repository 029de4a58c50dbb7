//! Converts the state of a broker.

use highwater_views::BrokerStatus;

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

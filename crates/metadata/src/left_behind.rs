//! A broker that was left behind decides nothing: it carries out no late command, and uses no outdated ACLs.
//!
//! Example of a late command:
//! 1. Broker 2 is paused. A request to delete the topic `orders` waits unread in one of its sockets. That connection
//!    was accepted at metadata version 40.
//! 2. Broker 2 is fenced. The administrator deletes the topic through broker 1, and creates it again.
//! 3. Broker 2 resumes, and reads the request. The controller rejects the command, because broker 2 is fenced.
//! 4. Broker 2 is unfenced in version 50. A command from that connection is still rejected, because 40 is below 50.

use std::fmt;
use std::time::Duration;

use highwater_types::{BrokerEpoch, BrokerId, FeatureLevel, MetadataVersion};

use crate::image::{BrokerStatus, ClusterImage};

/// The time for which a broker decides by its users and ACLs, after the controllers or most brokers have confirmed that
/// it was not left behind. A revocation waits so long for a fenced broker.
pub const ACCESS_LEASE: Duration = Duration::from_secs(3);

/// The broker process that sends a call to another node, and the earliest moment at which the call may have begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallOrigin {
    pub broker: BrokerId,
    pub broker_epoch: BrokerEpoch,
    /// The broker's metadata version from before its client has sent the request.
    pub since: MetadataVersion,
}

impl CallOrigin {
    /// The gRPC header that has the origin, as in `2 17 40`. Brokers of 0.7.0 send none.
    pub const HEADER: &str = "highwater-origin";

    /// Parses the value of [`Self::HEADER`]. Returns `None` if it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(' ');
        Some(Self {
            broker: BrokerId::new(numbers.next()?.parse().ok()?),
            broker_epoch: BrokerEpoch::new(numbers.next()?.parse().ok()?),
            since: MetadataVersion::new(numbers.next()?.parse().ok()?),
        })
    }
}

impl fmt::Display for CallOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.broker.get(), self.broker_epoch.get(), self.since.get())
    }
}

impl ClusterImage {
    /// Returns the version in which the broker's process was last unfenced after it had been fenced. Returns 0 if that
    /// has not happened.
    pub fn returned_in(&self, broker: BrokerId) -> MetadataVersion {
        self.returned_brokers.get(&broker).copied().unwrap_or(MetadataVersion::ZERO)
    }

    /// Returns whether the broker has been fenced at any time since the call began. Its client may then have
    /// given the request up, and have made other changes through another broker.
    pub fn was_left_behind(&self, origin: CallOrigin) -> bool {
        let process = self.broker(origin.broker).filter(|state| state.broker_epoch == origin.broker_epoch);
        process.is_none_or(|state| match state.status() {
            BrokerStatus::Unreachable | BrokerStatus::Stopped => true,
            BrokerStatus::Starting | BrokerStatus::Online | BrokerStatus::ShuttingDown => {
                origin.since < self.returned_in(origin.broker)
            }
        })
    }

    /// Notes that the next record unfences `broker`. Older builds would drop the result, so it needs a feature level.
    pub(crate) fn note_unfencing(&mut self, broker: BrokerId) {
        let returns = self.broker(broker).is_some_and(|state| state.status() == BrokerStatus::Unreachable);
        if returns && self.feature_level >= FeatureLevel::V0_8 {
            self.returned_brokers.insert(broker, self.version.plus(1));
        }
    }
}

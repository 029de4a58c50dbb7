//! The types of a share group's configs, and what follows from several configs together.

use std::time::Duration;

use super::config_keys::ShareConfig;
use super::iso_duration::parse_iso_duration;

/// The offset at which a share group begins to read a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareStart {
    Earliest,
    Latest,
    /// The first record that is at most this old.
    ByDuration(Duration),
}

impl ShareStart {
    pub(super) fn parse(value: &str) -> Option<Self> {
        match value {
            "earliest" => Some(Self::Earliest),
            "latest" => Some(Self::Latest),
            _ => parse_iso_duration(value.strip_prefix("by_duration:")?).map(Self::ByDuration),
        }
    }
}

/// The order that a share group keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareOrdering {
    None,
    /// A record is delivered only after all earlier records of its key in the partition are finished.
    Key,
}

impl ShareConfig {
    /// Returns the duration of the locks of a client that prefetches from all `brokers`, as Java's does by default.
    ///
    /// Such a client processes a record even if its lock has expired in the client's buffer, which would break the
    /// order of its key (Q4). So an ordered group's lock also covers that wait. The client fetches when its buffer is
    /// empty, and responses to its previous fetches may arrive at that moment. So the buffer has at most two responses
    /// of each broker, and each of them is one poll at most.
    ///
    /// Example: with 3 brokers and locks of 30 s, a record waits for at most 5 polls of 30 s. Its lock lasts 180 s.
    pub fn prefetch_lock_duration(&self, brokers: usize) -> Duration {
        match self.ordering {
            ShareOrdering::None => self.lock_duration,
            ShareOrdering::Key => self.lock_duration.saturating_mul(u32::try_from(2 * brokers).unwrap_or(u32::MAX)),
        }
    }

    /// Returns the session timeout and the heartbeat interval of the group's members, given those of consumer groups.
    /// If the group sets only one of the two, the other gives way so that three heartbeats fit into a session.
    pub fn member_timing(&self, session_timeout: Duration, heartbeat_interval: Duration) -> (Duration, Duration) {
        match (self.session_timeout, self.heartbeat_interval) {
            (Some(timeout), Some(interval)) => (timeout, interval),
            (Some(timeout), None) => (timeout, heartbeat_interval.min(timeout / 3)),
            (None, Some(interval)) => (session_timeout.max(interval * 3), interval),
            (None, None) => (session_timeout, heartbeat_interval),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_only_the_timeout_or_the_interval_never_expires_a_live_member() {
        let timing = |timeout: Option<u64>, interval: Option<u64>| {
            let [session_timeout, heartbeat_interval] = [timeout, interval].map(|ms| ms.map(Duration::from_millis));
            let config = ShareConfig { session_timeout, heartbeat_interval, ..ShareConfig::default() };
            let (timeout, interval) = config.member_timing(Duration::from_secs(10), Duration::from_secs(1));
            (timeout.as_millis(), interval.as_millis())
        };
        assert_eq!(timing(None, None), (10_000, 1000));
        assert_eq!(timing(Some(900), None), (900, 300));
        assert_eq!(timing(None, Some(15_000)), (45_000, 15_000));
        assert_eq!(timing(Some(900), Some(800)), (900, 800));
    }
}

//! The configs of a share group.

use std::time::Duration;

use crate::{IsolationLevel, TopicName};

/// The configs of one share group, with the defaults for those that are not set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareConfig {
    /// `share.auto.offset.reset`. `None`: the protocol of the first worker decides.
    pub start: Option<ShareStart>,
    /// `share.isolation.level`
    pub isolation: IsolationLevel,
    /// `share.renew.acknowledge.enable`
    pub allows_renewal: bool,
    /// `share.record.lock.duration.ms`
    pub lock_duration: Duration,
    /// `share.delivery.count.limit`
    pub delivery_count_limit: u16,
    /// `share.partition.max.record.locks`
    pub locks_max: usize,
    /// `share.partition.max.pending.records`
    pub pending_max: usize,
    /// `share.session.timeout.ms`. `None`: as for consumer groups.
    pub session_timeout: Option<Duration>,
    /// `share.heartbeat.interval.ms`. `None`: as for consumer groups.
    pub heartbeat_interval: Option<Duration>,
    /// `errors.deadletterqueue.topic.name`
    pub dead_letter_topic: Option<TopicName>,
    /// The dead-letter topic is set to the empty value. A group in which it is not set keeps its dead records.
    pub drops_dead_records: bool,
    /// `errors.deadletterqueue.copy.record.enable`
    pub copies_dead_letters: bool,
    /// `share.ordering`
    pub ordering: ShareOrdering,
    /// `share.redelivery.backoff.ms`
    pub backoff: Duration,
    /// `share.redelivery.backoff.max.ms`
    pub backoff_max: Duration,
}

/// The offset at which a share group begins to read a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareStart {
    Earliest,
    Latest,
    /// The first record that is at most this old.
    ByDuration(Duration),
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

impl Default for ShareConfig {
    fn default() -> Self {
        Self {
            start: None,
            isolation: IsolationLevel::ReadCommitted,
            allows_renewal: true,
            lock_duration: Duration::from_secs(30),
            delivery_count_limit: 5,
            locks_max: 2000,
            pending_max: 100_000,
            session_timeout: None,
            heartbeat_interval: None,
            dead_letter_topic: None,
            drops_dead_records: false,
            copies_dead_letters: true,
            ordering: ShareOrdering::None,
            backoff: Duration::from_secs(1),
            backoff_max: Duration::from_secs(60),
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

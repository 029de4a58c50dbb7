//! Notices batches whose timestamps have passed `retention.ms` when they arrive, such as those in seconds instead of
//! milliseconds. Retention can delete them before anybody has read them, and then the log shows no trace of them.

use highwater_types::{TimestampMs, TimestampType, TopicConfig};

/// A younger batch is only late, however short the topic's retention is.
const AGE_MIN_MS: u64 = 3600 * 1000;
/// The time for which a batch is reported.
const REPORTED_FOR_MS: i64 = 10 * 60 * 1000;

/// The timestamp of the leader's newest batch and the time of its append, if it had expired then.
#[derive(Debug, Default)]
pub(super) struct ExpiredAppends(Option<(TimestampMs, TimestampMs)>);

impl ExpiredAppends {
    /// Notes that a batch with this highest timestamp was appended. A batch without one (-1) expires by the time of its
    /// append.
    pub(super) fn note(&mut self, config: &TopicConfig, timestamp: TimestampMs, now: TimestampMs) {
        let counts = config.cleanup_policy.deletes() && config.timestamp_type == TimestampType::CreateTime;
        let age_ms = u64::try_from(now.get().saturating_sub(timestamp.get())).unwrap_or(0);
        let is_expired = config.retention_ms.is_some_and(|retention_ms| age_ms > retention_ms.max(AGE_MIN_MS));
        self.0 = (counts && is_expired && timestamp.get() >= 0).then_some((timestamp, now));
    }

    /// Returns the timestamp of the newest batch, if it has arrived lately and had expired then.
    pub(super) fn recent(&self, now: TimestampMs) -> Option<TimestampMs> {
        let (timestamp, at) = self.0?;
        (now.get().saturating_sub(at.get()) < REPORTED_FOR_MS).then_some(timestamp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000_000;

    /// Appends batches with these timestamps, and returns what is reported after `later_ms`.
    fn reported(config: &TopicConfig, timestamps: &[i64], later_ms: i64) -> Option<i64> {
        let mut appends = ExpiredAppends::default();
        timestamps.iter().for_each(|at| appends.note(config, TimestampMs::new(*at), TimestampMs::new(NOW)));
        appends.recent(TimestampMs::new(NOW + later_ms)).map(TimestampMs::get)
    }

    #[test]
    fn an_expired_batch_is_reported_for_a_while_or_until_a_fresh_one_follows() {
        let config = TopicConfig { retention_ms: Some(1000), ..TopicConfig::default() };
        let in_seconds = NOW / 1000;
        assert_eq!(reported(&config, &[NOW, in_seconds], 0), Some(in_seconds));
        assert_eq!(reported(&config, &[in_seconds], REPORTED_FOR_MS), None);
        assert_eq!(reported(&config, &[in_seconds, NOW], 0), None);
        assert_eq!(reported(&config, &[NOW - 5000], 0), None, "it is only late");
        assert_eq!(reported(&config, &[-1], 0), None, "it has no timestamp");
        let forever = TopicConfig { retention_ms: None, ..config.clone() };
        let append_time = TopicConfig { timestamp_type: TimestampType::LogAppendTime, ..config };
        assert_eq!([forever, append_time].map(|config| reported(&config, &[in_seconds], 0)), [None, None]);
    }
}

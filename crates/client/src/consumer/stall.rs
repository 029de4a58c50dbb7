//! Partitions whose fetches are retried without progress. [`Consumer::poll`] returns no error for them.

use highwater_types::{ErrorCode, IsolationLevel, Offset, PartitionId, TopicName, TopicPartition};
use tokio::time::Instant;

use crate::ConsumeError;
use crate::consumer::{Consumer, Position};

/// A [`StallTimeout`] lasts for this number of request timeouts, so that a read outlasts a failover.
const REQUEST_TIMEOUTS: u32 = 3;

/// A partition whose fetches fail with a retriable error, or return nothing although the broker has more records.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StalledPartition {
    /// The topic that is read.
    pub topic: TopicName,
    /// The partition that is read.
    pub partition: PartitionId,
    /// The offset that the consumer fetches. 0 for a queue, and while the start of the partition is not known.
    pub offset: Offset,
    /// The time of the first fetch without progress.
    pub since: Instant,
    /// The code of the last error. [`ErrorCode::RequestTimedOut`] if the broker has sent neither records nor an error.
    pub code: ErrorCode,
    /// The last error in words.
    pub message: String,
}

/// Ends a read up to known offsets that has made no progress for three times the client's
/// [request timeout](crate::ClientBuilder::request_timeout).
#[derive(Debug, Default)]
pub struct StallTimeout {
    /// The positions in the unfinished partitions, and the time at which they were first seen.
    last_progress: Option<(Vec<Offset>, Instant)>,
}

impl StallTimeout {
    /// Call this before each poll. `is_unfinished` selects the partitions whose records the caller still waits for.
    ///
    /// Fails with [`ConsumeError::Unavailable`] if none of them has moved within the timeout. So all records that can
    /// be read are returned first.
    pub fn check(
        &mut self,
        consumer: &Consumer,
        is_unfinished: impl Fn(&str, PartitionId) -> bool,
    ) -> Result<(), ConsumeError> {
        let mut unfinished = consumer.positions();
        unfinished.retain(|(id, topic, _)| is_unfinished(topic.as_str(), id.partition));
        self.check_positions(consumer, &unfinished)
    }

    pub(super) fn check_positions(
        &mut self,
        consumer: &Consumer,
        unfinished: &[(TopicPartition, TopicName, Position)],
    ) -> Result<(), ConsumeError> {
        let offsets: Vec<_> = unfinished.iter().map(|(_, _, position)| position.offset).collect();
        self.last_progress.take_if(|(before, _)| *before != offsets);
        let (_, since) = self.last_progress.get_or_insert_with(|| (offsets, Instant::now()));
        let waited = consumer.shared.client.request_timeout.saturating_mul(REQUEST_TIMEOUTS);
        let Some((id, topic, position)) = unfinished.first().filter(|_| since.elapsed() >= waited) else {
            return Ok(());
        };
        let stall =
            consumer.stalled().into_iter().find(|stall| stall.topic == *topic && stall.partition == id.partition);
        let (code, message) = match stall {
            Some(stall) => (stall.code, stall.message),
            None if consumer.shared.config.isolation == IsolationLevel::ReadCommitted => {
                let why = "the broker has sent no records; an open transaction may hold them back, so try again once \
                           it has ended (see `highwater transaction list`)";
                (ErrorCode::RequestTimedOut, why.to_owned())
            }
            None => (ErrorCode::RequestTimedOut, "the broker has sent no records".to_owned()),
        };
        let what = format!("read {topic}-{} at offset {}", id.partition, position.offset);
        Err(ConsumeError::Unavailable { what, waited, code, message })
    }
}

//! Moves a tier's start as `retention.ms` and `retention.bytes` say, and as far as queues allow.

use std::sync::Arc;

use highwater_metadata::NewestObject;
use highwater_types::{Offset, TimestampMs, TopicConfig};

use super::task::{StepError, TierTask, new_backoff};
use crate::partition::Expired;
use crate::partition::{Activity, TierView};

/// The result of a check in which nothing had expired. It saves calls to the bucket until something changes.
struct Checked {
    view: TierView,
    config: Arc<TopicConfig>,
    /// The size of the log beyond the tier, in segments. It grows without a change of the tier while nothing is
    /// uploaded.
    segments_beyond: u64,
    /// The time from which the age of the oldest object counts.
    oldest: TimestampMs,
}

impl TierTask {
    pub(super) async fn apply_retention(&self) {
        let mut backoff = new_backoff();
        let mut checked = None;
        loop {
            let result = Box::pin(self.check_retention(&mut checked)).await;
            self.pause_after(Activity::Retention, result.map(|()| false), &mut backoff).await;
        }
    }

    async fn check_retention(&self, checked: &mut Option<Checked>) -> Result<(), StepError> {
        let Some((view, config)) = self.partition.tier().filter(|(view, _)| !view.is_unverified) else { return Ok(()) };
        let now = self.replicas.clock.expiry_time();
        let cutoff = config.retention_ms.map(|ms| TimestampMs::new(now.get().saturating_sub_unsigned(ms)));
        let beyond = self.partition.bytes_beyond(view.state.end());
        let segments_beyond =
            config.retention_bytes.map_or(0, |bytes| beyond / bytes.min(config.segment_bytes_effective()).max(1));
        let is_same =
            |last: &Checked| (&last.view, &last.config, last.segments_beyond) == (&view, &config, segments_beyond);
        if checked.as_ref().is_some_and(|last| is_same(last) && cutoff <= Some(last.oldest)) {
            return Ok(());
        }
        let (Some(mut tier), reader) = (view.objects(), &self.tiering.reader) else { return Ok(()) };
        let by_time = match cutoff {
            Some(cutoff) => reader.start_by_time(&tier, cutoff, now).await,
            None => Ok(tier.start),
        };
        let by_size = match config.retention_bytes {
            Some(bytes) => reader.start_by_size(&tier, bytes.saturating_sub(beyond)).await,
            None => Ok(tier.start),
        };
        let mut unconditional_end = by_size.as_ref().map_or(tier.start, |start| *start);
        // A lost object that one limit would keep must not stop the other limit from passing it.
        let end = match (by_time, by_size) {
            (Ok(start), Err(_)) | (Err(_), Ok(start)) if start > tier.start => start,
            (by_time, by_size) => by_time?.max(by_size?),
        };
        if let Some((cutoff, wait_ms)) = cutoff.zip(config.queue_wait_ms_max).filter(|_| unconditional_end < end) {
            let cutoff = TimestampMs::new(cutoff.get().saturating_sub_unsigned(wait_ms));
            unconditional_end =
                unconditional_end.max(reader.start_by_time(&tier, cutoff, now).await.unwrap_or(tier.start));
        }
        let expired = Expired { end, unconditional_end, retention_ms: config.retention_ms };
        let Some(start) = self.deletable_end(expired).await else { return Ok(()) };
        tier.start = start;
        let bytes = reader.size(&tier).await?;
        if (tier.start, bytes) == (view.state.start, view.state.bytes) {
            *checked =
                Some(Checked { oldest: reader.oldest_written_at(&tier, now).await?, view, config, segments_beyond });
        } else if self.replicas.partitions.confirm_deletion().await && self.is_current(&config) {
            // The commit is not repeated, because the configs may change meanwhile.
            self.partition.commit_tier(self.term.commit(tier.start, Some(bytes), NewestObject::Unchanged)).await?;
        }
        Ok(())
    }

    /// Returns the offset below which no queue needs the `expired` records. `None`: nothing may be deleted now.
    async fn deletable_end(&self, expired: Expired) -> Option<Offset> {
        let (partitions, tp) = (&self.replicas.partitions, self.term.partition);
        if !expired.waits_for_queues() {
            return Some(expired.end);
        }
        if !partitions.confirm_deletion().await {
            return None;
        }
        let starts = partitions.find_queue_starts([tp.topic].into()).await;
        Some(partitions.deletable_end(tp, expired, starts.as_ref()))
    }

    /// Returns whether the topic still has `config`.
    fn is_current(&self, config: &TopicConfig) -> bool {
        let image = self.replicas.partitions.image();
        let topic = self.term.partition.topic;
        image.topic(topic).is_some_and(|topic| topic.config() == *config)
    }
}

//! Moves a tier's start as `retention.ms` and `retention.bytes` say.

use std::sync::Arc;

use highwater_metadata::NewestObject;
use highwater_tier::Tier;
use highwater_types::{TimestampMs, TopicConfig};

use super::task::{StepError, TierTask, new_backoff};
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
        // A lost object that one limit would keep must not stop the other limit from passing it.
        tier = match (by_time, by_size) {
            (Ok(start), Err(_)) | (Err(_), Ok(start)) if start > tier.start => Tier { start, ..tier },
            (by_time, by_size) => Tier { start: by_time?.max(by_size?), ..tier },
        };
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

    /// Returns whether the topic still has `config`.
    fn is_current(&self, config: &TopicConfig) -> bool {
        let image = self.replicas.partitions.image();
        let topic = self.term.partition.topic;
        image.topic(topic).is_some_and(|topic| topic.config() == *config)
    }
}

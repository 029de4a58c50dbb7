//! A member of the subscribers' group that uses all of the Rust client: it drops polls and commits, pauses partitions,
//! and commits in each possible way.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{
    ConsumeError, ConsumerRecord, GroupCommitter, GroupConfig, GroupConsumer, OffsetReset, OffsetToCommit, PartitionId,
    RebalanceListener, TopicName, async_trait,
};
use tokio::sync::watch;
use tokio::time::Instant;

use super::Subscriber;
use crate::history::{Event, History, PartitionName};
use crate::workloads::readers::read_event;
use crate::workloads::{PAUSE, maybe_cancel, sleep_unless_stopped};

/// Older than any record, also by a wrong clock.
const LONG_AGO: Duration = Duration::from_secs(365 * 86_400);
/// The chance that a call has a short deadline.
const CANCEL_PERCENT: u64 = 30;

impl Subscriber {
    /// Runs one short-lived member after the other, until told to stop.
    ///
    /// # Panics
    /// If the client rejects the member's settings.
    pub async fn run_rust_members(self, mut stopping: watch::Receiver<bool>) {
        let rng = &self.rng;
        let mut reader = self.first_reader;
        while sleep_unless_stopped(&mut stopping, rng.millis(100..2_000)).await {
            // A member without a reset policy leaves the first commit to the others.
            let policies = if self.starts_at_latest {
                [OffsetReset::Latest, OffsetReset::Latest, OffsetReset::Error]
            } else {
                [OffsetReset::Earliest, OffsetReset::ByDuration(LONG_AGO), OffsetReset::Error]
            };
            let config = GroupConfig::new(&*self.group).offset_reset(rng.pick(&policies));
            let mut config = config.auto_commit(rng.chance(50)).auto_commit_interval(PAUSE);
            config.consumer.poll_records_max = rng.pick(&[1, 7, 500]);
            let mut member = self.client.group_consumer(config).expect("the settings of a test's member");
            member.subscribe_with(self.topics.clone(), AssignmentRecorder { history: self.history.clone(), reader });
            let end = Instant::now() + rng.millis(0..6_000);
            while Instant::now() < end && sleep_unless_stopped(&mut stopping, rng.millis(1..50)).await {
                // The application logs errors, and goes on.
                let _ = self.poll_and_commit(&mut member, reader).await;
            }
            maybe_cancel(rng, CANCEL_PERCENT, member.close()).await;
            reader += 1;
        }
    }

    async fn poll_and_commit(&self, member: &mut GroupConsumer, reader: u32) -> Result<(), ConsumeError> {
        let rng = &self.rng;
        for (topic, partition) in member.assignment() {
            match rng.below(20) {
                0 => member.pause(topic.as_str(), partition)?,
                1..4 => member.resume(topic.as_str(), partition)?,
                _ => {}
            }
        }
        let records = maybe_cancel(rng, CANCEL_PERCENT, member.poll(PAUSE)).await.transpose()?.unwrap_or_default();
        for record in &records {
            self.history.record(read_event(reader, &Arc::from(record.topic.as_str()), record));
        }
        let began = self.history.now();
        if let Some(last) = records.last()
            && maybe_cancel(rng, CANCEL_PERCENT, self.commit_after(member, last)).await == Some(true)
        {
            self.record_stored(
                PartitionName::new(last.topic.as_str(), last.partition.get()),
                last.offset.next(),
                began,
            )
            .await;
        }
        Ok(())
    }

    /// Returns whether a commit of `last` was confirmed.
    async fn commit_after(&self, member: &mut GroupConsumer, last: &ConsumerRecord) -> bool {
        let offsets = [OffsetToCommit::after(last)];
        match self.rng.below(6) {
            0 => member.commit().await.is_ok(),
            1 => member.commit_sync(&offsets).await.is_ok(),
            2 => matches!(member.commit_async(offsets.to_vec()).await, Ok(Ok(()))),
            3 => member.committer().commit(&offsets).await.is_ok(),
            _ => false,
        }
    }
}

/// Records that a reader continues at the group's committed offsets.
struct AssignmentRecorder {
    history: History,
    reader: u32,
}

#[async_trait]
impl RebalanceListener for AssignmentRecorder {
    async fn assigned(&mut self, partitions: &[(TopicName, PartitionId)], _: &GroupCommitter) {
        for (topic, partition) in partitions {
            let partition = PartitionName::new(topic.as_str(), partition.get());
            self.history.record(Event::Sought { reader: self.reader, partition, to: None });
        }
    }
}

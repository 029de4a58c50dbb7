//! Reads that stop at the current ends of their partitions.

use std::collections::BTreeMap;

use highwater_types::{IsolationLevel, LeaderEpoch, Offset, TopicPartition};

use crate::ConsumeError;
use crate::consumer::start::{self, StartPoint};
use crate::consumer::{Consumer, ConsumerRecord, StallTimeout, StartAt};
use crate::offsets::Retries;

/// Tracks a read of a consumer's partitions up to their current ends. A partition without a leader does not delay the
/// others: its end is looked up once it has one.
///
/// The end is the high watermark, so the read covers every record that was acknowledged before it began. A reader of
/// committed records waits for the transactions that are open below that end.
#[derive(Debug)]
pub struct BoundedRead {
    /// The unfinished partitions, with their ends as far as these are known.
    ends: BTreeMap<TopicPartition, Option<Offset>>,
    stall_timeout: StallTimeout,
}

impl BoundedRead {
    /// Looks up the ends of the assigned partitions. Fails if a partition starts at an offset beyond its end.
    ///
    /// # Cancel safety
    ///
    /// This function is cancel safe. It does not change the consumer.
    pub async fn begin(consumer: &Consumer) -> Result<Self, ConsumeError> {
        let positions = consumer.positions();
        let ends = positions.iter().map(|(id, _, _)| (*id, None)).collect();
        let mut read = Self { ends, stall_timeout: StallTimeout::default() };
        read.look_up_ends(consumer).await?;
        let client = &consumer.shared.client;
        for (id, topic, at) in positions {
            // A position with a leader epoch is left to the leader, which tells where the log was truncated.
            if let Some(end) = read.ends[&id].filter(|end| at.offset > *end && at.leader_epoch == LeaderEpoch::NONE)
                && let Some(first) = StartPoint::find(&client.image(), id, &topic, StartAt::Beginning)
            {
                let start = start::find_position(client, IsolationLevel::ReadUncommitted, first).await?.offset;
                let topic = topic.to_string();
                let partition = id.partition;
                return Err(ConsumeError::OffsetOutOfRange { topic, partition, position: at.offset, start, end });
            }
        }
        Ok(read)
    }

    /// Lets the read of each partition end before `position`, if its end is not earlier. A time stands for the first
    /// record that has this timestamp or a later one.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the ends stay.
    pub async fn end_before(&mut self, consumer: &Consumer, position: StartAt) -> Result<(), ConsumeError> {
        let client = &consumer.shared.client;
        let at = |position| {
            let partitions = consumer.positions().into_iter().filter(|(id, _, _)| self.ends.contains_key(id));
            partitions.filter_map(|(id, topic, _)| StartPoint::find(&client.image(), id, &topic, position)).collect()
        };
        let asked: [Vec<StartPoint>; 2] = [at(position), at(StartAt::End)];
        let mut ends = self.ends.clone();
        for asked in &asked {
            let found =
                start::find_each_position(client, IsolationLevel::ReadUncommitted, asked, Retries::UntilTimeout).await;
            for (asked, found) in asked.iter().zip(found) {
                let (end, found) = (ends.entry(asked.id()).or_default(), found?.offset);
                *end = Some(end.map_or(found, |end| end.min(found)));
            }
        }
        self.ends = ends;
        Ok(())
    }

    /// Returns whether all partitions are read to their ends. Call this before each poll. Fails after the
    /// [`StallTimeout`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The next call repeats an unfinished look-up.
    pub async fn is_finished(&mut self, consumer: &Consumer) -> Result<bool, ConsumeError> {
        self.look_up_ends(consumer).await?;
        let mut unfinished = consumer.positions();
        for (id, _, at) in &unfinished {
            // Only a fetch shows whether the log still has the record before a position at its end.
            let is_valid = at.leader_epoch == LeaderEpoch::NONE
                || consumer.shared.lock().get(*id).is_some_and(|partition| partition.is_position_checked);
            if is_valid && self.ends.get(id).copied().flatten().is_some_and(|end| at.offset >= end) {
                self.ends.remove(id);
            }
        }
        unfinished.retain(|(id, _, _)| self.ends.contains_key(id));
        self.stall_timeout.check_positions(consumer, &unfinished)?;
        Ok(unfinished.is_empty())
    }

    /// Returns whether a record of the last poll lies before the end of its partition.
    pub fn includes(&self, record: &ConsumerRecord) -> bool {
        let end = self.ends.get(&TopicPartition::new(record.topic_id, record.partition));
        end.is_some_and(|end| end.is_none_or(|end| record.offset < end))
    }

    /// Makes one attempt to look up the unknown ends, except those of stalled partitions.
    async fn look_up_ends(&mut self, consumer: &Consumer) -> Result<(), ConsumeError> {
        let shared = &consumer.shared;
        let image = consumer.shared.client.image();
        let mut asked = Vec::new();
        for partition in shared.lock().iter().filter(|partition| self.ends.get(&partition.id) == Some(&None)) {
            let end = StartPoint::find(&image, partition.id, &partition.topic, StartAt::End);
            asked.extend(end.filter(|_| partition.stall.is_none()));
        }
        let found =
            start::find_each_position(&shared.client, IsolationLevel::ReadUncommitted, &asked, Retries::ByCaller).await;
        for (asked, end) in
            asked.iter().zip(found).filter(|(_, end)| !end.as_ref().is_err_and(ConsumeError::is_retriable))
        {
            self.ends.insert(asked.id(), Some(end?.offset));
        }
        Ok(())
    }
}

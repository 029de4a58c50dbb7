//! What the assignment does with a partition that can't be read on: it moves the position as the reset policy says, or
//! keeps the error for the application.

use highwater_env::Entropy;
use highwater_proto::v1;
use highwater_record::BatchError;
use highwater_types::{ErrorCode, LeaderEpoch, Offset, TopicPartition};
use tokio::time::Instant;

use super::{Assignment, LookupTarget, PositionLookup, RequestedPartition};
use crate::ConsumeError;
use crate::consumer::partition::PartitionFetch;
use crate::consumer::{ConsumerConfig, DeletedOffsets, OffsetReset, Position, StalledPartition, StartAt};

impl Assignment {
    /// Handles a batch that can't be decoded: drops the batches after it, and reports the error at position `at`.
    pub fn on_undecodable_batch(&mut self, id: TopicPartition, at: Position, source: BatchError) {
        self.seek(id, at);
        self.fail_corrupt(id, source);
    }

    pub(super) fn fail_corrupt(&mut self, id: TopicPartition, source: BatchError) {
        self.fail_partition(id, |partition| ConsumeError::CorruptBatch {
            topic: partition.topic.to_string(),
            partition: partition.id.partition,
            position: partition.next.offset,
            source,
        });
    }

    /// Handles the leader's response that its log is not the one that was read.
    pub fn on_truncation(&mut self, asked: &RequestedPartition, diverged: &v1::EpochEndOffset) {
        self.fail_if_current(asked, |partition| ConsumeError::LogTruncated {
            topic: partition.topic.to_string(),
            partition: partition.id.partition,
            position: partition.next.offset,
            diverged_at: Offset::new(diverged.end_offset).min(partition.next.offset),
            leader_epoch: LeaderEpoch::new(diverged.leader_epoch),
        });
    }

    /// Handles a leader's rejection of one partition.
    pub fn on_rejection(
        &mut self,
        asked: &RequestedPartition,
        error: &v1::Error,
        config: &ConsumerConfig,
        now: Instant,
        entropy: &dyn Entropy,
    ) {
        let Some(partition) = self.partitions.get_mut(&asked.id).filter(|p| p.token == asked.token) else { return };
        let code = error.error_code();
        if let Some(end) = error.valid_offsets.map(|valid| Offset::new(valid.start))
            && (Offset::ZERO..end).contains(&partition.next.offset)
        {
            let topic = partition.topic.clone();
            let deleted = DeletedOffsets { topic, partition: asked.id.partition, start: partition.next.offset, end };
            if config.offset_reset != OffsetReset::Error {
                deleted.log();
            }
            self.deleted.entry(asked.id).and_modify(|earlier| earlier.end = end).or_insert(deleted);
        }
        match (code, error.valid_offsets) {
            (ErrorCode::OffsetOutOfRange, Some(valid)) => match config.offset_reset {
                OffsetReset::Error => self.fail_if_current(asked, |partition| ConsumeError::OffsetOutOfRange {
                    topic: partition.topic.to_string(),
                    partition: partition.id.partition,
                    position: partition.next.offset,
                    start: Offset::new(valid.start),
                    end: Offset::new(valid.end),
                }),
                OffsetReset::Earliest => {
                    partition.reset_to(Position { offset: Offset::new(valid.start), leader_epoch: LeaderEpoch::NONE })
                }
                OffsetReset::Latest => {
                    self.lookups.push(PositionLookup::begin(partition, LookupTarget::Start(StartAt::End)))
                }
                OffsetReset::ByDuration(age) => {
                    self.lookups.push(PositionLookup::begin(partition, LookupTarget::Age(age)))
                }
            },
            (ErrorCode::TopicNotAuthorized, _) => {
                partition.retry_at = Some(now + partition.backoff.next(entropy));
                let topic = partition.topic.to_string();
                let message = error.message.clone();
                self.on_access_lost(
                    asked.id,
                    ConsumeError::Rejected { topic, partition: asked.id.partition, code, message },
                );
            }
            _ if error.retriable => {
                partition.set_stall(code, error.message.clone());
                partition.retry_at = Some(now + partition.backoff.next(entropy));
            }
            _ => self.fail_if_current(asked, |partition| ConsumeError::Rejected {
                topic: partition.topic.to_string(),
                partition: partition.id.partition,
                code,
                message: error.message.clone(),
            }),
        }
    }

    /// Handles a response with neither records nor an error. `readable_end` is `None` if it leaves the partition out.
    ///
    /// Below the end, the last error is kept: a broker reports a failed download once, and then tries it again.
    pub fn on_no_records(&mut self, asked: &RequestedPartition, readable_end: Option<Offset>) {
        let Some(partition) = self.partitions.get_mut(&asked.id).filter(|p| p.token == asked.token) else { return };
        if readable_end.is_none_or(|end| end <= partition.next.offset) {
            partition.on_fetch_success();
        } else if partition.stall.is_none() {
            let message = "the records exist, but the broker has not sent them yet; it may be waiting for the bucket";
            partition.set_stall(ErrorCode::RequestTimedOut, message.to_owned());
        }
    }

    /// Records that the request was lost with its stream.
    pub fn on_stream_error(&mut self, asked: &RequestedPartition, error: &v1::Error) {
        if let Some(partition) = self.partitions.get_mut(&asked.id).filter(|p| p.token == asked.token) {
            partition.set_stall(error.error_code(), format!("broker {}: {}", asked.broker, error.message));
        }
    }

    /// Returns the partitions whose fetches are retried without progress.
    pub fn stalled(&self) -> impl Iterator<Item = &StalledPartition> {
        self.iter()
            .filter(|partition| (!partition.paused || partition.leader.is_none()) && !partition.failed)
            .filter_map(|partition| {
                let memory_wait = self.memory_wait.as_ref().filter(|(id, _)| *id == partition.id);
                partition.stall.as_ref().or(memory_wait.map(|(_, stall)| stall))
            })
    }

    /// Returns whether the supervisor has to look up positions.
    pub fn has_lookups(&self) -> bool {
        !self.lookups.is_empty()
    }

    /// Takes the partitions whose next position has to be looked up.
    pub fn take_lookups(&mut self) -> Vec<PositionLookup> {
        std::mem::take(&mut self.lookups)
    }

    /// Goes on at the position that was looked up. After an error that may pass, the partition's next turn to be
    /// fetched leads to another look-up.
    pub fn on_position_found(
        &mut self,
        lookup: &PositionLookup,
        found: Result<Position, ConsumeError>,
        now: Instant,
        entropy: &dyn Entropy,
    ) {
        let Some(partition) = self.partitions.get_mut(&lookup.id).filter(|p| p.token == lookup.token) else { return };
        partition.in_flight = false;
        match found {
            Ok(position) => partition.reset_to(position),
            Err(error) if error.is_retriable() => {
                partition.set_stall(error.code(), error.to_string());
                partition.retry_at = Some(now + partition.backoff.next(entropy));
            }
            Err(error) if matches!(error.code(), ErrorCode::UnknownTopic | ErrorCode::TopicNotAuthorized) => {
                partition.retry_at = Some(now + partition.backoff.next(entropy));
                self.on_access_lost(lookup.id, error);
            }
            Err(error) => self.fail_partition(lookup.id, |_| error),
        }
        self.wake_source(lookup.id);
    }

    /// Reports once that the topic is hidden or not authorized. The partition is not stopped, because an ACL may come
    /// back, and a client can't tell a hidden topic from a deleted one.
    pub(super) fn on_access_lost(&mut self, id: TopicPartition, error: ConsumeError) {
        let Some(partition) = self.partitions.get_mut(&id).filter(|partition| !partition.failed) else { return };
        partition.set_stall(error.code(), error.to_string());
        if !std::mem::replace(&mut partition.is_access_lost, true) {
            self.errors.push_back((id, error));
        }
    }

    /// Fails the partition, unless its response is outdated.
    fn fail_if_current(&mut self, asked: &RequestedPartition, error: impl FnOnce(&PartitionFetch) -> ConsumeError) {
        if self.partitions.get(&asked.id).is_some_and(|partition| partition.token == asked.token) {
            self.fail_partition(asked.id, error);
        }
    }

    /// Stops the partition, and keeps the error for the next poll.
    pub(super) fn fail_partition(&mut self, id: TopicPartition, error: impl FnOnce(&PartitionFetch) -> ConsumeError) {
        if let Some(partition) = self.partitions.get_mut(&id)
            && !partition.failed
        {
            partition.failed = true;
            self.errors.push_back((id, error(partition)));
        }
    }

    /// Returns an error whose partition has no more records to return before it. `current` is the partition whose batch
    /// the consumer is returning records of.
    pub fn take_error(&mut self, current: Option<TopicPartition>) -> Option<ConsumeError> {
        let due = |id: &TopicPartition| {
            Some(*id) != current && self.partitions.get(id).is_none_or(|partition| partition.buffered.is_empty())
        };
        let index = self.errors.iter().position(|(id, _)| due(id))?;
        self.errors.remove(index).map(|(_, error)| error)
    }
}

//! A partition that a stream's member has: which of its deliveries are processed, and so which offset to commit.
//!
//! Example: the records 0 to 9 are delivered, and offset 10 is a transaction marker. Once the client has committed the
//! delivery, the offset to commit is 11: the start of the next delivery, or else the consumer's position. With 10, the
//! group would keep a lag, and would seem to have missed a record once retention deletes the marker.

use std::collections::VecDeque;

use highwater_client::{Offset, PartitionProgress, Position, TopicId};

/// The records of one partition in one delivery.
pub(super) struct Run {
    pub delivery: u64,
    pub records: u64,
    /// The consumer's position before the first record.
    pub start: Position,
    /// The offset after the last record.
    pub end: Offset,
}

pub(super) struct OwnedPartition {
    pub topic_id: TopicId,
    /// The consumer's position after its last poll.
    pub position: Position,
    /// The runs that the client has not committed, oldest first.
    pub runs: VecDeque<Run>,
    /// The end of the last run that the client has committed.
    processed_end: Option<Offset>,
    /// The last position that the client has named, unless that was the end of a run.
    named: Option<Position>,
    pub metadata: String,
    /// The offset that the coordinator has confirmed. `None` after a commit without a confirmation.
    pub committed: Option<Offset>,
}

impl OwnedPartition {
    pub fn new(progress: &PartitionProgress, named: Option<Position>) -> Self {
        Self {
            topic_id: progress.id.topic,
            position: progress.position,
            runs: VecDeque::new(),
            processed_end: None,
            named,
            metadata: String::new(),
            committed: Some(progress.last_commit.unwrap_or(progress.before_poll.offset)),
        }
    }

    /// Adds a run. Merges those of the deliveries up to `horizon`, which bounds the memory of a client that never
    /// commits.
    pub fn add_run(&mut self, run: Run, horizon: u64) {
        self.runs.push_back(run);
        while self.runs.get(1).is_some_and(|second| second.delivery <= horizon) {
            let first = self.runs.pop_front().expect("there are two runs");
            self.runs[0].start = first.start;
            self.runs[0].records += first.records;
        }
    }

    pub fn process_up_to_delivery(&mut self, delivery: u64) {
        while let Some(run) = self.runs.pop_front_if(|run| run.delivery <= delivery) {
            (self.processed_end, self.named) = (Some(run.end), None);
            self.metadata.clear();
        }
    }

    pub fn process_up_to(&mut self, position: Position, metadata: String) {
        while let Some(run) = self.runs.pop_front_if(|run| run.end <= position.offset) {
            self.processed_end = Some(run.end);
        }
        if let Some(run) = self.runs.front_mut() {
            run.records = run.records.min(run.end.get().abs_diff(position.offset.get()));
        }
        self.named = (self.processed_end != Some(position.offset)).then_some(position);
        (self.metadata, self.committed) = (metadata, None);
    }

    /// Returns the offset that the client has committed last, if it has committed any.
    pub fn processed(&self) -> Option<Offset> {
        self.named.map(|named| named.offset).or(self.processed_end)
    }

    /// Returns the position to commit, unless it is committed.
    pub fn due(&self) -> Option<Position> {
        let target = self.named.or(self.runs.front().map(|run| run.start)).unwrap_or(self.position);
        (self.committed != Some(target.offset)).then_some(target)
    }
}

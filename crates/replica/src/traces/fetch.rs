//! The times of a fetch request that reads records from files. All other time of a fetch request is the wait for new
//! records, which the client asks for.

use std::sync::Arc;

use highwater_types::TopicPartition;
use tokio::time::Instant;

use super::Tracer;
use super::span::{Span, keep_slowest};

/// A read from files that is traced if it takes long. Its steps come one after the other.
pub struct FetchTrace {
    tracer: Arc<Tracer>,
    began: Instant,
    /// The read left the queue.
    admitted: Instant,
    last_read_ended: Instant,
    reads: Vec<Span>,
}

impl FetchTrace {
    /// Begins to note the times of a read that enters the queue.
    pub fn begin(tracer: &Arc<Tracer>) -> Self {
        let now = Instant::now();
        Self { tracer: Arc::clone(tracer), began: now, admitted: now, last_read_ended: now, reads: Vec::new() }
    }

    pub fn leave_queue(&mut self) {
        self.admitted = Instant::now();
        self.last_read_ended = self.admitted;
    }

    /// Notes that the records of a partition were read.
    pub fn end_read(&mut self, partition: TopicPartition) {
        let now = Instant::now();
        let mut read = Span::new("read", self.last_read_ended, now);
        read.partition = Some(partition);
        self.reads.push(read);
        self.last_read_ended = now;
    }

    /// Ends the read.
    pub fn finish(mut self) {
        keep_slowest(&mut self.reads);
        self.tracer.finish(self.began, None, |now, _| {
            let mut fetch = Span::new("fetch from disk", self.began, now);
            fetch.add("queue", self.began, self.admitted);
            fetch.parts.extend(self.reads);
            fetch
        });
    }
}

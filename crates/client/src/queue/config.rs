//! Settings of a worker of a queue.

use highwater_types::{GroupId, TopicName};

use crate::InvalidSetting;
use crate::setters::setters;

/// Settings of a [`QueueWorker`](crate::QueueWorker).
///
/// Order, lock duration, back-off and dead letters are the same for all workers. They are configs of the group: see
/// [`Admin::alter_group_configs`](crate::Admin::alter_group_configs).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct QueueConfig {
    /// The group's id.
    pub group_id: String,
    /// The topics to work on. A topic that does not exist yet is read once it does.
    pub topics: Vec<String>,
    /// The most records that the worker holds at a time. A record counts from its fetch until it is accepted, released
    /// or rejected.
    ///
    /// A lock runs while its record waits for [`recv`](crate::QueueWorker::recv), and no other worker can help. So for
    /// slow work, choose the number of records that the application processes concurrently. For fast work, choose
    /// hundreds.
    pub prefetch: usize,
    /// Fetching pauses while the records that wait for [`recv`](crate::QueueWorker::recv) take so much memory.
    /// Responses to requests in flight may exceed this.
    pub prefetch_bytes: usize,
    /// With a number, the worker acquires only so many records, and those that
    /// [`add_credit`](crate::QueueWorker::add_credit) allows later. `None`: only `prefetch` limits it.
    pub credit: Option<u64>,
    /// The most bytes that the records of one compressed batch may have after decompression. A larger batch is an
    /// error.
    pub decompressed_bytes_max: usize,
    /// A name for the application, which descriptions of the group show.
    pub client_id: String,
}

setters!(QueueConfig {
    group_id: String,
    topics: Vec<String>,
    prefetch: usize,
    prefetch_bytes: usize,
    credit: Option<u64>,
    decompressed_bytes_max: usize,
    client_id: String,
});

impl QueueConfig {
    /// Creates the default settings, with which the worker holds at most 4 records.
    pub fn new<T: Into<String>>(group_id: impl Into<String>, topics: impl IntoIterator<Item = T>) -> Self {
        Self {
            group_id: group_id.into(),
            topics: topics.into_iter().map(Into::into).collect(),
            prefetch: 4,
            prefetch_bytes: 8 << 20,
            credit: None,
            decompressed_bytes_max: 256 << 20,
            client_id: String::new(),
        }
    }

    pub(crate) fn check(&self) -> Result<(), InvalidSetting> {
        let invalid = |setting, value: String, allowed| Err(InvalidSetting { setting, value, allowed });
        if let Err(error) = GroupId::for_members(&self.group_id) {
            return invalid("group_id", format!("{:?} ({error})", self.group_id), "1 to 1024 bytes");
        }
        if self.topics.is_empty() {
            return invalid("topics", "empty".to_owned(), "at least one topic");
        }
        for topic in &self.topics {
            if let Err(error) = TopicName::new(topic) {
                return invalid("topics", format!("{topic:?} ({error})"), "names of topics");
            }
        }
        if !(1..=100_000).contains(&self.prefetch) {
            return invalid("prefetch", self.prefetch.to_string(), "1 to 100,000");
        }
        if self.prefetch_bytes == 0 {
            return invalid("prefetch_bytes", "0".to_owned(), "at least 1");
        }
        Ok(())
    }
}

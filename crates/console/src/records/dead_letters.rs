//! Reads the newest dead letters of a queue, for its page.
//!
//! The page is rendered again every few seconds. So it reads only a little of the end of the dead-letter topic, which
//! several queues may share.

use std::time::Duration;

use highwater_client::ConsumerRecord;
use highwater_record_tools::ScanLimits;
use highwater_security::{Operation, ResourceType};
use highwater_types::share::dead_letter;
use highwater_types::{TimestampMs, TopicName};

use super::quota::ViewerQuota;
use super::read::RecordRequest;
use crate::context::PageContext;
use crate::params::Params;
use crate::problem::Problem;

const LIMITS: ScanLimits = ScanLimits { records_max: 50, bytes_max: 2 << 20, time_max: Some(Duration::from_secs(1)) };
/// The number of dead letters on the page.
const SHOWN_MAX: usize = 10;
/// Longer keys and headers are truncated.
const TEXT_BYTES_MAX: usize = 256;

/// The result of a look at the dead-letter topic of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeadLetters {
    /// The queue has no dead-letter topic, and keeps its dead records.
    NoTopic,
    /// The queue drops the records on which it gives up.
    Dropped,
    /// The viewer may not read the topic, and does not learn its name.
    NotAllowed,
    /// The topic can't be read at the moment, for this reason.
    Unreadable(String),
    /// The queue's dead letters among the newest records of the topic, the newest first.
    Newest { topic: TopicName, letters: Vec<DeadLetter> },
}

/// A dead letter. Each client that may write to the topic can have chosen its texts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    /// The partition and the offset in the dead-letter topic.
    pub partition: u32,
    pub offset: i64,
    pub timestamp: TimestampMs,
    /// The topic, the partition and the offset of the original record. `None`: the headers are not valid.
    pub original: Option<(TopicName, u32, i64)>,
    pub key: Option<String>,
    pub deliveries: Option<String>,
    pub reason: Option<String>,
    /// The worker's own words for its failure.
    pub failure: Option<String>,
}

/// Returns the newest dead letters of `group` in `topic`, if the viewer may read it. They count against the viewer's
/// quota.
pub async fn newest(context: &PageContext, group: &str, topic: TopicName) -> DeadLetters {
    if !context.access().allows(&context.caller, Operation::Read, ResourceType::Topic, topic.as_str()) {
        return DeadLetters::NotAllowed;
    }
    match read(context, group, topic.as_str()).await {
        Ok(letters) => DeadLetters::Newest { topic, letters },
        Err(problem) => DeadLetters::Unreadable(problem.into_message()),
    }
}

async fn read(context: &PageContext, group: &str, topic: &str) -> Result<Vec<DeadLetter>, Problem> {
    let request = RecordRequest::parse(&Params::default())?;
    let quota = ViewerQuota::wait(context).await?;
    let mut read = request.read(context, topic, &mut request.search(context)?, LIMITS).await?;
    read.records.retain(|record| header(record, dead_letter::GROUP) == Some(group.as_bytes()));
    read.records.truncate(SHOWN_MAX);
    quota.charge_page(&read.records, TEXT_BYTES_MAX);
    if read.records.is_empty() {
        read.check_readable()?;
    }
    Ok(read.records.iter().map(DeadLetter::new).collect())
}

/// Returns the last header with this name. The original record's headers, which come first, can have the same names.
fn header<'a>(record: &'a ConsumerRecord, name: &str) -> Option<&'a [u8]> {
    record.headers.iter().rfind(|header| header.name_str() == name)?.value.as_deref()
}

impl DeadLetter {
    fn new(record: &ConsumerRecord) -> Self {
        let shorten = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(TEXT_BYTES_MAX)]).into_owned();
        let text = |name| header(record, name).map(shorten);
        let original = || {
            let topic = TopicName::new(text(dead_letter::TOPIC)?).ok()?;
            Some((topic, text(dead_letter::PARTITION)?.parse().ok()?, text(dead_letter::OFFSET)?.parse().ok()?))
        };
        Self {
            partition: record.partition.get(),
            offset: record.offset.get(),
            timestamp: record.timestamp,
            original: original(),
            key: record.key.as_deref().map(shorten),
            deliveries: text(dead_letter::DELIVERY_COUNT),
            reason: text(dead_letter::MESSAGE),
            failure: text(dead_letter::FAILURE_REASON),
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_client::Header;

    use super::*;

    #[test]
    fn the_original_is_named_by_the_last_headers_and_only_if_they_are_valid() {
        let original = |topic: &'static str| {
            let headers = [
                (dead_letter::OFFSET, "1"),
                (dead_letter::TOPIC, topic),
                (dead_letter::PARTITION, "3"),
                (dead_letter::OFFSET, "17"),
            ];
            let headers = headers.map(|(name, value)| Header { name: name.into(), value: Some(value.into()) }).to_vec();
            DeadLetter::new(&ConsumerRecord { headers, ..crate::examples::record(None, None) }).original
        };
        assert_eq!(original("orders"), Some((TopicName::new("orders").unwrap(), 3, 17)));
        assert_eq!(original("../acls"), None);
    }
}

//! Counters of the traffic of each topic.
//!
//! **Invariant**: the number of topics with counters of their own is limited. All further topics share one set of
//! counters, named [`Topics::OTHERS`], so that a cluster with many topics does not make the metrics page too large.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use highwater_metrics::Counter;
use highwater_record::BatchHeader;
use highwater_types::TopicId;

const TOPICS_MAX: usize = 500;

/// The traffic of one topic, over all its partitions on this broker.
#[derive(Debug, Default)]
pub struct TopicCounters {
    pub bytes_in: Counter,
    pub records_in: Counter,
    pub bytes_out: Counter,
    pub records_out: Counter,
    /// Offsets that were committed.
    pub committed: Counter,
}

impl TopicCounters {
    pub fn appended(&self, bytes: u64, records: u64) {
        self.bytes_in.add(bytes);
        self.records_in.add(records);
    }

    /// Counts whole batches that were sent to a consumer.
    pub fn sent(&self, pieces: &[Bytes]) {
        self.bytes_out.add(pieces.iter().map(|piece| piece.len() as u64).sum());
        self.records_out.add(pieces.iter().map(|piece| records_in(piece)).sum());
    }
}

/// Counts the records in whole batches, by the batches' headers.
fn records_in(mut piece: &[u8]) -> u64 {
    let mut records = 0;
    while let Ok(header) = BatchHeader::parse(piece) {
        records += u64::try_from(header.record_count).unwrap_or(0);
        let Some(rest) = piece.get(header.total_len()..) else { break };
        piece = rest;
    }
    records
}

/// The counters of all topics. See the module.
#[derive(Default)]
pub struct Topics {
    own: Mutex<BTreeMap<TopicId, Arc<TopicCounters>>>,
    others: Arc<TopicCounters>,
}

impl Topics {
    pub const OTHERS: &str = "(others)";

    /// Returns the counters of a topic. Each partition keeps them, because this call takes a lock.
    pub(crate) fn counters_of(&self, topic: TopicId) -> Arc<TopicCounters> {
        let mut own = self.own.lock();
        if own.len() >= TOPICS_MAX && !own.contains_key(&topic) {
            return Arc::clone(&self.others);
        }
        Arc::clone(own.entry(topic).or_default())
    }

    /// Returns the number of bytes that were appended to all topics. It is smaller after a topic was forgotten.
    pub fn bytes_in(&self) -> u64 {
        let own: u64 = self.own.lock().values().map(|counters| counters.bytes_in.get()).sum();
        own + self.others.bytes_in.get()
    }

    /// Returns all counters. Forgets those of topics that are not `known` and that no partition uses any more.
    pub fn all(&self, known: impl Fn(TopicId) -> bool) -> (Vec<(TopicId, Arc<TopicCounters>)>, &TopicCounters) {
        let mut own = self.own.lock();
        own.retain(|topic, counters| known(*topic) || Arc::strong_count(counters) > 1);
        (own.iter().map(|(topic, counters)| (*topic, Arc::clone(counters))).collect(), &self.others)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::batch;

    #[test]
    fn topics_beyond_the_limit_share_counters_and_deleted_topics_make_room() {
        let topics = Topics::default();
        let id = |n: usize| TopicId::from_u128(n as u128 + 1);
        let kept: Vec<_> = (0..TOPICS_MAX).map(|n| topics.counters_of(id(n))).collect();
        topics.counters_of(id(TOPICS_MAX)).bytes_in.add(7);
        assert_eq!(topics.others.bytes_in.get(), 7);
        assert!(Arc::ptr_eq(&topics.counters_of(id(0)), &kept[0]));
        drop(kept);
        assert_eq!(topics.all(|topic| topic == id(3)).0.len(), 1);
        topics.counters_of(id(TOPICS_MAX)).bytes_in.inc();
        assert_eq!(topics.others.bytes_in.get(), 7);
    }

    #[test]
    fn sent_records_are_counted_from_the_headers_of_all_batches() {
        let two = [batch(&["a", "b"]), batch(&["c"])].concat();
        let counters = TopicCounters::default();
        counters.sent(&[Bytes::from(two.clone()), batch(&["d"])]);
        assert_eq!(counters.records_out.get(), 4);
        assert_eq!(counters.bytes_out.get() as usize, two.len() + batch(&["d"]).len());
    }
}

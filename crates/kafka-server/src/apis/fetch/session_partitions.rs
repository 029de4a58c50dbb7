//! The partitions of one fetch session. A request costs a look-up for each topic, and further work only for the
//! partitions that it lists or that have changed.

use std::collections::BTreeMap;

use highwater_broker::fetch::FetchedPartition;
use highwater_types::{IsolationLevel, Offset, TopicId};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::ForgottenTopic;

use super::listed::{FoundTopic, Listed, ReadPosition, TopicKey};
use super::reader::SetReader;
use super::{FetchResult, ResponsePartition};
use crate::apis::topics;

/// See the [module](self).
pub(super) struct SessionPartitions {
    topics: BTreeMap<TopicKey, SessionTopic>,
    count: usize,
    /// Has the partitions of the topics that were found.
    pub reader: SetReader,
    /// The isolation level of the reads in `reader`. `None`: the reader has yet to be filled from `topics`.
    isolation: Option<IsolationLevel>,
}

struct SessionTopic {
    /// The result of the last look-up.
    found: FoundTopic,
    /// At least one partition, by index.
    partitions: BTreeMap<i32, SessionPartition>,
}

struct SessionPartition {
    position: ReadPosition,
    /// The high watermark and the log start in the last response that had the partition. `None` if there was none, or
    /// if it had an error.
    sent: Option<(Offset, Offset)>,
}

impl SessionPartition {
    /// Returns whether `result` tells the client something new, and remembers it as sent.
    fn note_result(&mut self, result: &FetchResult) -> bool {
        let FetchResult::Fetched(fetched) = result else {
            self.sent = None;
            return true;
        };
        let offsets = (fetched.high_watermark, fetched.log_start);
        self.sent.replace(offsets) != Some(offsets) || !fetched.records.is_empty() || fetched.preferred.is_some()
    }
}

impl SessionPartitions {
    /// Creates the partitions of a session whose first request has listed `listed`, has found these topics, and gets
    /// `response`.
    pub(super) fn new(
        listed: &Listed<'_>,
        found: &[FoundTopic],
        response: &[ResponsePartition<'_>],
        reader: SetReader,
    ) -> Self {
        let mut this = Self { topics: BTreeMap::new(), count: 0, reader, isolation: None };
        this.update(listed);
        for ((key, _), found) in listed.topics.iter().zip(found) {
            this.topics.entry(key.clone()).and_modify(|topic| topic.found = *found);
        }
        for ResponsePartition { topic, index, result } in response {
            if let Some(partition) = this.topics.get_mut(*topic).and_then(|topic| topic.partitions.get_mut(index)) {
                partition.note_result(result);
            }
        }
        this
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Removes partitions.
    pub(super) fn forget(&mut self, forgotten: &[ForgottenTopic], by_id: bool) {
        for of_topic in forgotten {
            let key = TopicKey::new(by_id, &of_topic.topic, of_topic.topic_id);
            let Some(topic) = self.topics.get_mut(&key) else { continue };
            for index in &of_topic.partitions {
                self.count -= usize::from(topic.partitions.remove(index).is_some());
                if let Ok(partition) = topic.found.and_then(|id| topics::partition(id, *index)) {
                    self.reader.set.remove(partition);
                }
            }
            if topic.partitions.is_empty() {
                self.topics.remove(&key);
            }
        }
    }

    /// Adds partitions, or changes their positions.
    pub(super) fn update(&mut self, listed: &Listed<'_>) {
        for (key, partitions) in &listed.topics {
            let new = || SessionTopic { found: Err(ResponseError::UnknownTopicId), partitions: BTreeMap::new() };
            let topic = self.topics.entry(key.clone()).or_insert_with(new);
            self.count -= topic.partitions.len();
            for partition in *partitions {
                let index = partition.partition;
                let position = ReadPosition::of(partition);
                topic.partitions.entry(index).or_insert(SessionPartition { position, sent: None }).position = position;
                if let Some(from) = self.isolation.and_then(|level| position.to_read(topic.found, index, level)) {
                    self.reader.set.insert(from);
                }
            }
            self.count += topic.partitions.len();
        }
    }

    /// Looks up all topics, because a name may stand for another topic by now, or the client may have lost its
    /// permission. Returns whether a partition was not found.
    pub(super) fn find_topics(&mut self, isolation: IsolationLevel, find: impl Fn(&TopicKey) -> FoundTopic) -> bool {
        let mut is_outdated = self.isolation.replace(isolation) != Some(isolation);
        let mut has_errors = false;
        for (key, topic) in &mut self.topics {
            let before = std::mem::replace(&mut topic.found, find(key));
            is_outdated |= before.ok() != topic.found.ok();
            has_errors |= topic.found.is_err() || topic.partitions.range(..0).next().is_some();
        }
        if is_outdated {
            self.reader.set.replace(self.topics.values().flat_map(|topic| {
                topic.partitions.iter().filter_map(|(index, one)| one.position.to_read(topic.found, *index, isolation))
            }));
        }
        has_errors
    }

    /// Returns the incremental response, and remembers it as sent. `fetched` has the results of the partitions that are
    /// not idle. The client knows the others from an earlier response.
    pub(super) fn respond(&mut self, fetched: Vec<FetchedPartition>) -> Vec<ResponsePartition<'_>> {
        let mut by_topic: BTreeMap<TopicId, Vec<(i32, FetchResult)>> = BTreeMap::new();
        for found in fetched {
            // The index has come from a request, so it fits.
            let index = found.partition.partition.get() as i32;
            by_topic.entry(found.partition.topic).or_default().push((index, found.into()));
        }
        let mut response = Vec::new();
        for (key, SessionTopic { found, partitions }) in &mut self.topics {
            let mut results = found.ok().and_then(|id| by_topic.remove(&id)).unwrap_or_default();
            let error_of = |index: i32| found.and_then(|id| topics::partition(id, index)).err();
            // Negative indexes come first.
            results
                .extend(partitions.keys().map_while(|index| Some((*index, FetchResult::NotFound(error_of(*index)?)))));
            results.sort_unstable_by_key(|(index, _)| *index);
            for (index, result) in results {
                if partitions.get_mut(&index).is_some_and(|partition| partition.note_result(&result)) {
                    response.push(ResponsePartition { topic: key, index, result });
                }
            }
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::{PartitionId, TopicPartition};
    use kafka_protocol::messages::fetch_request::FetchPartition;

    use super::*;

    #[test]
    fn the_reads_of_a_session_follow_its_topics_and_its_isolation_level() {
        let partitions = [0, 1].map(|index| FetchPartition::default().with_partition(index));
        let listed = Listed { topics: vec![(TopicKey::Name(String::new()), &partitions[..])], count: 2 };
        let mut session = SessionPartitions::new(&listed, &[], &[], SetReader::default());
        let [old, new] = [1, 2].map(TopicId::from_u128);
        let reads = |session: &SessionPartitions| {
            let all = [(old, 0), (old, 1), (new, 0), (new, 1)];
            all.map(|(topic, index)| {
                let partition = TopicPartition::new(topic, PartitionId::new(index));
                session.reader.set.position(partition).map(|from| from.isolation)
            })
        };
        let all = IsolationLevel::ReadUncommitted;
        let committed = IsolationLevel::ReadCommitted;
        assert!(!session.find_topics(all, |_| Ok(old)));
        assert_eq!(reads(&session), [Some(all), Some(all), None, None]);
        session.forget(&[ForgottenTopic::default().with_partitions(vec![0, 5])], false);
        assert_eq!((session.count(), reads(&session)), (1, [None, Some(all), None, None]));
        session.find_topics(all, |_| Ok(new));
        assert_eq!(reads(&session), [None, None, None, Some(all)]);
        session.update(&listed);
        session.find_topics(committed, |_| Ok(new));
        assert_eq!((session.count(), reads(&session)), (2, [None, None, Some(committed), Some(committed)]));
        assert!(session.find_topics(committed, |_| Err(ResponseError::TopicAuthorizationFailed)));
        assert_eq!((reads(&session), session.respond(Vec::new()).len()), ([None; 4], 2));
    }
}

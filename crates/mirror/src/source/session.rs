//! The mirror's side of a fetch session (KIP-227). Within it, requests and responses name only the partitions that have
//! changed, so an idle partition costs the source nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::{FetchRequest, TopicName};
use tokio::time::Instant;
use uuid::Uuid;

use super::FetchedPartition;

/// The first version of Fetch with sessions.
const FIRST_VERSION: i16 = 7;
/// The time after which a full fetch replaces the session. Kafka does not report a partition of which only the last
/// stable offset has changed.
const LIFETIME: Duration = Duration::from_secs(5);

/// A partition as Fetch names it: with its topic's name or id, and its index.
pub(super) type Key = (TopicName, Uuid, i32);

/// The session of one connection.
#[derive(Default)]
pub(crate) struct FetchSession {
    /// 0: the source has no session.
    id: i32,
    /// The epoch of the next request. 0 asks for a new session.
    epoch: i32,
    /// When the session began, and with which version of Fetch.
    opened: Option<(Instant, i16)>,
    /// The partitions that the source has in the session.
    sent: BTreeMap<Key, FetchPartition>,
    /// The offsets of each partition in the last response that named it.
    reported: BTreeMap<Key, FetchedPartition>,
}

/// Returns the topics of a request for these partitions, in their order.
pub(super) fn topics(partitions: &[(Key, FetchPartition)]) -> Vec<FetchTopic> {
    let runs = partitions.chunk_by(|(one, _), (other, _)| (&one.0, one.1) == (&other.0, other.1));
    let topic = |run: &[(Key, FetchPartition)]| {
        let (name, id, _) = run[0].0.clone();
        let partitions = run.iter().map(|(_, partition)| partition.clone()).collect();
        FetchTopic::default().with_topic(name).with_topic_id(id).with_partitions(partitions)
    };
    runs.map(topic).collect()
}

impl FetchSession {
    /// Returns a request after which the session has exactly these partitions.
    pub(super) fn request(&mut self, version: i16, wanted: &[(Key, FetchPartition)]) -> FetchRequest {
        if version < FIRST_VERSION {
            return FetchRequest::default().with_topics(topics(wanted));
        }
        if self.epoch == 0 || self.opened.is_none_or(|(at, with)| with != version || at.elapsed() >= LIFETIME) {
            *self = Self { id: self.id, opened: Some((Instant::now(), version)), ..Self::default() };
        }
        let mut before = std::mem::replace(&mut self.sent, wanted.iter().cloned().collect());
        let changed = wanted.iter().filter(|(key, partition)| before.remove(key).as_ref() != Some(partition));
        let changed = topics(&Vec::from_iter(changed.cloned()));
        let mut forgotten: BTreeMap<_, Vec<i32>> = BTreeMap::new();
        for key in before.into_keys() {
            self.reported.remove(&key);
            forgotten.entry((key.0, key.1)).or_default().push(key.2);
        }
        let forgotten = forgotten.into_iter().map(|((name, id), partitions)| {
            ForgottenTopic::default().with_topic(name).with_topic_id(id).with_partitions(partitions)
        });
        FetchRequest::default()
            .with_session_id(self.id)
            .with_session_epoch(self.epoch)
            .with_topics(changed)
            .with_forgotten_topics_data(forgotten.collect())
    }

    /// Takes the session id of a response. It is 0 if the source keeps no session.
    pub(super) fn on_response(&mut self, id: i32) {
        self.id = id;
        self.epoch = if id == 0 { 0 } else { self.epoch.saturating_add(1) };
    }

    /// Notes what a response says about a partition. `None`: an error.
    pub(super) fn on_reported(&mut self, key: &Key, fetched: Option<&FetchedPartition>) {
        let without_records =
            |fetched: &FetchedPartition| FetchedPartition { records: Bytes::new(), ..fetched.clone() };
        match fetched {
            Some(fetched) => self.reported.insert(key.clone(), without_records(fetched)),
            None => self.reported.remove(key),
        };
    }

    /// Returns the state of a partition that a response has left out. If that is unknown, the next fetch is a full one.
    pub(super) fn unchanged(&mut self, key: &Key) -> Option<FetchedPartition> {
        let known = self.reported.get(key).filter(|_| self.epoch > 1).cloned();
        self.opened.take_if(|_| known.is_none());
        known
    }
}

#[cfg(test)]
mod tests {
    use highwater_kafka_client::text;
    use highwater_types::Offset;

    use super::*;

    fn at(index: i32, offset: i64) -> (Key, FetchPartition) {
        let partition = FetchPartition::default().with_partition(index).with_fetch_offset(offset);
        ((text("orders").into(), Uuid::nil(), index), partition)
    }

    /// Returns the id, the epoch, and the partitions that a request adds and removes.
    fn summary(request: &FetchRequest) -> (i32, i32, Vec<i32>, Vec<i32>) {
        let added = request.topics.iter().flat_map(|topic| &topic.partitions).map(|one| one.partition);
        let removed = request.forgotten_topics_data.iter().flat_map(|topic| topic.partitions.clone());
        (request.session_id, request.session_epoch, added.collect(), removed.collect())
    }

    #[tokio::test(start_paused = true)]
    async fn requests_name_only_what_has_changed_until_the_session_is_replaced() {
        let mut session = FetchSession::default();
        assert_eq!(summary(&session.request(12, &[at(1, 0), at(0, 0), at(2, 0)])), (0, 0, vec![1, 0, 2], vec![]));
        session.on_response(9);
        assert_eq!(summary(&session.request(12, &[at(0, 0), at(1, 5)])), (9, 1, vec![1], vec![2]));
        session.on_response(9);
        tokio::time::advance(LIFETIME).await;
        assert_eq!(summary(&session.request(12, &[at(0, 0), at(1, 5)])), (9, 0, vec![0, 1], vec![]));
        session.on_response(0);
        assert_eq!(summary(&session.request(12, &[at(0, 0), at(1, 5)])), (0, 0, vec![0, 1], vec![]));
        assert_eq!(summary(&FetchSession::default().request(6, &[at(0, 0)])), (0, -1, vec![0], vec![]));
    }

    #[tokio::test]
    async fn a_partition_that_is_left_out_keeps_its_offsets_unless_it_had_an_error() {
        let mut session = FetchSession::default();
        let wanted = [at(0, 0), at(1, 0)];
        let fetched = FetchedPartition { high_watermark: Offset::new(7), records: "x".into(), ..Default::default() };
        session.request(12, &wanted);
        session.on_response(9);
        session.on_reported(&wanted[0].0, Some(&fetched));
        session.on_reported(&wanted[1].0, None);
        session.request(12, &wanted);
        session.on_response(9);
        let unchanged = session.unchanged(&wanted[0].0).unwrap();
        assert_eq!((unchanged.high_watermark, unchanged.records.len()), (Offset::new(7), 0));
        assert!(session.unchanged(&wanted[1].0).is_none());
        assert_eq!(summary(&session.request(12, &wanted)), (9, 0, vec![0, 1], vec![]));
    }
}

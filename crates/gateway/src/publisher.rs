//! Publishers with an id. Each of their requests is stored exactly once, however often it is sent and through
//! whichever broker.
//!
//! A request is one transaction. It stores the request's records, and commits the request's sequence number as the
//! offset of a group that belongs to the publisher. Either both happen or neither, so the group's offset says what
//! was stored. The transactional id consists of the publisher's id and the topic. So a broker that takes over fences
//! the broker before it, and a transaction that this one left open ends before the group responds.
//!
//! Example: publisher `shop` sends request 7 through broker 1, and the response is lost. It sends request 7 again,
//! through broker 2. Broker 2 opens a producer with the same transactional id, which fences that of broker 1. Then it
//! asks the group for its offset. If that is 7, the records are stored, and broker 2 only returns where. If it is 6,
//! they are not, and broker 2 stores them.
//!
//! **Invariant**: a session is taken out of its slot while a request uses it. It is put back only if it is certain
//! how the transaction ended. If a call is cancelled in the middle, no session is left, and the next call asks the
//! group again.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::try_join_all;
use highwater_client::{
    Acks, ErrorCode, GroupMetadata, LeaderEpoch, Offset, OffsetToCommit, PartitionId, Position, ProduceError,
    ProducerConfig, TopicRef, TransactionError, TransactionalConfig, TransactionalProducer,
};
use highwater_protocol::v1;
use highwater_types::{MemberEpoch, PUBLISHER_PREFIX};

use crate::error::{IntoError as _, invalid};
use crate::publish::stored_at;
use crate::state::{DELIVERY_TIMEOUT, GatewayState};
use crate::thin_client::ThinClient;
use crate::wire;

const ID_MAX: usize = 200;
/// The coordinator accepts 4096 bytes of metadata with a committed offset. This stays below that.
const POSITIONS_BYTES_MAX: usize = 4000;
/// The partition for which the sequence number is committed.
const SEQUENCE_PARTITION: PartitionId = PartitionId::new(0);

/// A publisher's [name](ThinClient::publisher_name), and a topic that it publishes to.
type PublisherKey = (String, String);

/// The sessions of publishers on this broker.
pub(crate) struct Publishers {
    max: usize,
    slots: Mutex<SessionSlots>,
}

#[derive(Default)]
struct SessionSlots {
    of: BTreeMap<PublisherKey, Arc<SessionSlot>>,
    /// The number of uses of all slots so far. Each slot has the number of its last use, which tells how long it has
    /// been idle.
    uses: u64,
}

#[derive(Default)]
struct SessionSlot {
    session: tokio::sync::Mutex<Option<PublisherSession>>,
    used: Mutex<u64>,
}

/// A producer with the publisher's transactional id, and the last request that is known to be stored.
struct PublisherSession {
    producer: TransactionalProducer,
    last: Option<LastRequest>,
}

/// The last request that was stored.
#[derive(Debug, Clone, PartialEq)]
struct LastRequest {
    sequence: u64,
    /// The positions of its records; `None` if there are too many to remember.
    positions: Option<Vec<v1::PublishResult>>,
}

#[derive(Debug, PartialEq)]
enum SequenceCheck {
    Store,
    /// The request was stored before. The value is where its records are, if that is still known.
    StoredBefore(Option<Vec<v1::PublishResult>>),
    Gap {
        expected: u64,
    },
}

fn check_sequence(last: Option<&LastRequest>, sequence: u64) -> SequenceCheck {
    match last {
        None => SequenceCheck::Store,
        Some(last) if sequence == last.sequence => SequenceCheck::StoredBefore(last.positions.clone()),
        Some(last) if sequence < last.sequence => SequenceCheck::StoredBefore(None),
        Some(last) if sequence == last.sequence + 1 => SequenceCheck::Store,
        Some(last) => SequenceCheck::Gap { expected: last.sequence + 1 },
    }
}

impl Publishers {
    pub fn new(max: usize) -> Self {
        Self { max, slots: Mutex::default() }
    }

    /// The slot for this publisher's session. If there are too many, the one that has been idle for longest makes
    /// room.
    fn slot(&self, key: &PublisherKey) -> Result<Arc<SessionSlot>, v1::Error> {
        let mut slots = self.slots.lock();
        slots.uses += 1;
        if !slots.of.contains_key(key) && slots.of.len() >= self.max {
            // A slot is idle if only the map refers to it. Dropping its session aborts an open transaction.
            let idle = slots.of.iter().filter(|(_, slot)| Arc::strong_count(slot) == 1);
            let longest = idle.min_by_key(|(_, slot)| slot.last_use()).map(|(key, _)| key.clone());
            let Some(longest) = longest else {
                let message = format!("{} publishers are at work here; try another broker, or later", self.max);
                return Err(v1::Error::new(ErrorCode::Throttled, message));
            };
            slots.of.remove(&longest);
        }
        let uses = slots.uses;
        let slot = Arc::clone(slots.of.entry(key.clone()).or_default());
        *slot.used.lock() = uses;
        Ok(slot)
    }
}

impl SessionSlot {
    fn last_use(&self) -> u64 {
        *self.used.lock()
    }
}

/// A request that is stored: where its records are, in the request's order.
pub(crate) struct StoredRequest {
    pub results: Vec<v1::PublishResult>,
    /// True if it was stored before this call.
    pub before: bool,
}

/// Stores the request's records, if they are not stored already.
pub(crate) async fn publish(
    state: &GatewayState,
    thin_client: &ThinClient,
    request: v1::PublishRequest,
) -> Result<StoredRequest, v1::Error> {
    check_request(&request)?;
    let key = (thin_client.publisher_name(&request.publisher_id), request.topic.clone());
    let slot = state.publishers.slot(&key)?;
    let mut kept = slot.session.lock().await;
    let mut is_tried = false;
    // The session leaves its slot while it is in use: see the invariant above.
    if let Some(session) = kept.take() {
        match session.publish(&key, request.clone()).await {
            (SessionOutcome::Outdated(outdated), _) => is_tried = matches!(outdated, Outdated::Fenced(_)),
            (published, session) => {
                *kept = session;
                return published.respond(&request);
            }
        }
    }
    // There is no session yet, or another broker has served this publisher in the meantime. A new session asks the
    // group what is stored.
    let (published, session) = PublisherSession::open(state, &key).await?.publish(&key, request.clone()).await;
    *kept = session;
    let mut stored = published.respond(&request)?;
    // The records may have been stored by this call's own first attempt. Then they were not stored before the call.
    stored.before &= !is_tried;
    Ok(stored)
}

/// The outcome of a request, as far as one session can tell.
enum SessionOutcome {
    Stored(Vec<v1::PublishResult>),
    /// The records were stored by an earlier request.
    StoredBefore(Option<Vec<v1::PublishResult>>),
    /// A sequence number is missing, or another broker has fenced the session. So the session may not know the last
    /// request that was stored.
    Outdated(Outdated),
    Failed(v1::Error),
}

enum Outdated {
    Gap { expected: u64 },
    Fenced(v1::Error),
}

impl SessionOutcome {
    fn respond(self, request: &v1::PublishRequest) -> Result<StoredRequest, v1::Error> {
        match self {
            Self::Stored(results) => Ok(StoredRequest { results, before: false }),
            Self::StoredBefore(positions) => {
                let positions = positions.filter(|positions| positions.len() == request.records.len());
                let results =
                    positions.unwrap_or_else(|| request.records.iter().map(|_| stored_at_unknown_position()).collect());
                Ok(StoredRequest { results, before: true })
            }
            Self::Outdated(Outdated::Gap { expected }) => {
                let v1::PublishRequest { publisher_id, topic, sequence, .. } = request;
                let message = format!(
                    "sequence {sequence} of publisher {publisher_id:?} to topic {topic:?}: the next one is {expected}"
                );
                Err(v1::Error::new(ErrorCode::OutOfOrderSequence, message))
            }
            Self::Outdated(Outdated::Fenced(error)) | Self::Failed(error) => Err(error),
        }
    }
}

fn check_request(request: &v1::PublishRequest) -> Result<(), v1::Error> {
    let id = &request.publisher_id;
    let is_plain = |c: u8| c.is_ascii_alphanumeric() || b"._-".contains(&c);
    if id.len() > ID_MAX || !id.bytes().all(is_plain) {
        return Err(invalid(format!(
            "a publisher_id has 1 to {ID_MAX} of a-z, A-Z, 0-9, '.', '_' and '-', not {id:?}"
        )));
    }
    if request.sequence == 0 || i64::try_from(request.sequence).is_err() {
        return Err(invalid(format!(
            "a publisher numbers its requests from 1 on; {} is no sequence",
            request.sequence
        )));
    }
    match wire::parse_acks(request.acks)? {
        Acks::All => Ok(()),
        other => Err(invalid(format!("a publisher with an id needs ACKS_ALL, not acks={other}"))),
    }
}

/// The result for a record that is stored, but nobody remembers where.
fn stored_at_unknown_position() -> v1::PublishResult {
    v1::PublishResult { error: None, partition: 0, offset: None, timestamp_ms: -1 }
}

enum StoreFailure {
    /// The transaction is aborted. Nothing of the request is or will be stored, and the session can go on.
    Aborted(v1::Error),
    Fenced(v1::Error),
    Unknown(v1::Error),
}

impl From<TransactionError> for StoreFailure {
    fn from(error: TransactionError) -> Self {
        let is_fenced = matches!(error, TransactionError::Fenced { .. });
        let error = error.into_error();
        if is_fenced { Self::Fenced(error) } else { Self::Unknown(error) }
    }
}

impl PublisherSession {
    async fn open(state: &GatewayState, (publisher, topic): &PublisherKey) -> Result<Self, v1::Error> {
        let client = state.client().await?;
        // The topic is checked first, so that a request to a missing topic leaves no transactional id behind.
        state.find_topic(topic).await?;
        let buffer_bytes = state.limits.publish_bytes_max;
        let config = TransactionalConfig::new(transactional_id(publisher, topic))
            .producer(ProducerConfig::default().buffer_bytes(buffer_bytes).delivery_timeout(DELIVERY_TIMEOUT));
        // The producer is opened before the group is asked. An attempt that was cancelled may have left its
        // transaction open, and the group responds only after the end of that transaction. Opening the producer ends
        // it. From then on nobody else can change the group's offset.
        let producer = client.transactional_producer(config).await.map_err(|error| error.into_error())?;
        let committed = client.admin().stable_group_offset(&group(publisher), topic, SEQUENCE_PARTITION).await;
        let last = committed.map_err(|error| error.into_error())?.map(|committed| LastRequest {
            sequence: committed.position.offset.get().unsigned_abs(),
            positions: parse_positions(&committed.metadata),
        });
        Ok(Self { producer, last })
    }

    /// Publishes a request. Also returns the session, if it can go on.
    async fn publish(mut self, key: &PublisherKey, request: v1::PublishRequest) -> (SessionOutcome, Option<Self>) {
        let sequence = request.sequence;
        match check_sequence(self.last.as_ref(), sequence) {
            SequenceCheck::StoredBefore(positions) => (SessionOutcome::StoredBefore(positions), Some(self)),
            SequenceCheck::Gap { expected } => (SessionOutcome::Outdated(Outdated::Gap { expected }), Some(self)),
            SequenceCheck::Store => match self.store(key, request).await {
                Ok(positions) => {
                    self.last = Some(LastRequest { sequence, positions: Some(positions.clone()) });
                    (SessionOutcome::Stored(positions), Some(self))
                }
                Err(StoreFailure::Aborted(error)) => (SessionOutcome::Failed(error), Some(self)),
                Err(StoreFailure::Fenced(error)) => (SessionOutcome::Outdated(Outdated::Fenced(error)), None),
                Err(StoreFailure::Unknown(error)) => (SessionOutcome::Failed(error), None),
            },
        }
    }

    async fn store(
        &mut self,
        (publisher, topic): &PublisherKey,
        request: v1::PublishRequest,
    ) -> Result<Vec<v1::PublishResult>, StoreFailure> {
        let transaction = self.producer.begin().await?;
        let topic_ref = TopicRef::from(topic.clone());
        let sent = async {
            let mut deliveries = Vec::with_capacity(request.records.len());
            for record in request.records {
                deliveries.push(transaction.send(wire::to_producer_record(&topic_ref, record)).await?);
            }
            try_join_all(deliveries).await
        };
        let sent: Result<Vec<_>, ProduceError> = sent.await;
        let positions: Vec<_> = match sent {
            Ok(positions) => positions.iter().map(stored_at).collect(),
            Err(failed) => {
                let code = failed.code;
                transaction.abort().await?;
                let mut error = failed.into_error();
                error.outcome_unknown = false;
                return Err(if is_fencing(code) { StoreFailure::Fenced(error) } else { StoreFailure::Aborted(error) });
            }
        };
        let sequence = OffsetToCommit {
            topic: topic.clone(),
            partition: SEQUENCE_PARTITION,
            position: Position {
                offset: Offset::new(i64::try_from(request.sequence).unwrap_or(i64::MAX)),
                leader_epoch: LeaderEpoch::NONE,
            },
            metadata: format_positions(&positions).unwrap_or_default(),
        };
        let nobody = GroupMetadata {
            group_id: group(publisher),
            member_id: String::new(),
            member_epoch: MemberEpoch::new(-1),
            instance_id: None,
        };
        transaction.send_offsets(&[sequence], &nobody).await?;
        transaction.commit().await?;
        Ok(positions)
    }
}

/// Returns whether a record was rejected because another broker serves this publisher now.
fn is_fencing(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::ProducerFenced | ErrorCode::InvalidProducerEpoch | ErrorCode::InvalidProducerIdMapping)
}

fn group(publisher: &str) -> String {
    format!("{PUBLISHER_PREFIX}{publisher}")
}

/// The separator is a slash, which neither publishers' ids nor topics can have, so the last slash always separates the
/// topic. With a dot, publisher `a.b` with topic `c` would share its id with publisher `a` and topic `b.c`, and they
/// would fence each other forever.
fn transactional_id(publisher: &str, topic: &str) -> String {
    format!("{PUBLISHER_PREFIX}{publisher}/{topic}")
}

/// `partition:offset:timestamp` of each record. `None` if that is too long to be committed.
fn format_positions(positions: &[v1::PublishResult]) -> Option<String> {
    let mut text = String::new();
    for place in positions {
        let separator = if text.is_empty() { "" } else { " " };
        text += &format!("{separator}{}:{}:{}", place.partition, place.offset?, place.timestamp_ms);
        if text.len() > POSITIONS_BYTES_MAX {
            return None;
        }
    }
    Some(text)
}

fn parse_positions(text: &str) -> Option<Vec<v1::PublishResult>> {
    let one = |place: &str| {
        let mut parts = place.splitn(3, ':');
        let partition = parts.next()?.parse().ok()?;
        let offset = parts.next()?.parse().ok()?;
        let timestamp_ms = parts.next()?.parse().ok()?;
        Some(v1::PublishResult { error: None, partition, offset: Some(offset), timestamp_ms })
    };
    text.split(' ').map(one).collect()
}

#[cfg(test)]
mod tests {

    use super::*;

    fn place(partition: u32, offset: i64) -> v1::PublishResult {
        v1::PublishResult { error: None, partition, offset: Some(offset), timestamp_ms: 1_790_000_000_000 }
    }

    #[test]
    fn each_sequence_number_is_stored_once_and_none_is_skipped() {
        let last = LastRequest { sequence: 7, positions: Some(vec![place(1, 2)]) };
        assert_eq!(check_sequence(None, 5), SequenceCheck::Store);
        assert_eq!(check_sequence(Some(&last), 8), SequenceCheck::Store);
        assert_eq!(check_sequence(Some(&last), 7), SequenceCheck::StoredBefore(last.positions.clone()));
        assert_eq!(check_sequence(Some(&last), 6), SequenceCheck::StoredBefore(None));
        assert_eq!(check_sequence(Some(&last), 9), SequenceCheck::Gap { expected: 8 });
    }

    #[test]
    fn positions_can_be_parsed_again_unless_there_are_too_many() {
        let positions = vec![place(0, 0), place(4_294_967_295, i64::MAX)];
        assert_eq!(parse_positions(&format_positions(&positions).unwrap()), Some(positions));
        assert_eq!(format_positions(&vec![place(1, 1 << 40); 500]), None);
        for broken in ["", "1", "1:2", "1:2:x", "1:2:3 "] {
            assert_eq!(parse_positions(broken), None, "{broken}");
        }
    }

    #[test]
    fn the_response_says_whether_a_request_was_stored_before() {
        let request = v1::PublishRequest { records: vec![v1::PublishRecord::default(); 2], ..Default::default() };
        let now = SessionOutcome::Stored(vec![place(0, 1), place(0, 2)]).respond(&request).unwrap();
        assert!(!now.before);
        let before = SessionOutcome::StoredBefore(None).respond(&request).unwrap();
        assert!(before.before);
        assert_eq!(before.results, [stored_at_unknown_position(), stored_at_unknown_position()]);
    }

    #[test]
    fn no_two_publishers_share_a_transactional_id() {
        assert_ne!(transactional_id("a.b", "c"), transactional_id("a", "b.c"));
    }

    #[test]
    fn a_request_that_can_not_be_stored_exactly_once_is_rejected() {
        let good = v1::PublishRequest { publisher_id: "shop-1".into(), sequence: 1, ..Default::default() };
        assert!(check_request(&good).is_ok());
        for bad in [
            v1::PublishRequest { publisher_id: "a b".into(), ..good.clone() },
            v1::PublishRequest { publisher_id: "x".repeat(201), ..good.clone() },
            v1::PublishRequest { sequence: 0, ..good.clone() },
            v1::PublishRequest { sequence: u64::MAX, ..good.clone() },
            v1::PublishRequest { acks: v1::Acks::Leader.into(), ..good.clone() },
        ] {
            assert_eq!(check_request(&bad).map_err(|error| error.error_code()), Err(ErrorCode::InvalidRequest));
        }
    }

    #[test]
    fn the_publisher_that_is_idle_for_longest_makes_room_and_an_active_one_does_not() {
        let publishers = Publishers::new(2);
        let key = |name: &str| (name.to_owned(), "t".to_owned());
        let a = publishers.slot(&key("a")).unwrap();
        drop(publishers.slot(&key("b")).unwrap());
        assert!(Arc::ptr_eq(&a, &publishers.slot(&key("a")).unwrap()));
        let c = publishers.slot(&key("c")).unwrap();
        let full = publishers.slot(&key("d")).map(drop).map_err(|error| error.error_code());
        assert_eq!(full, Err(ErrorCode::Throttled));
        drop(c);
        publishers.slot(&key("d")).unwrap();
        let names: Vec<_> = publishers.slots.lock().of.keys().map(|(name, _)| name.clone()).collect();
        assert_eq!(names, ["a", "d"]);
    }
}

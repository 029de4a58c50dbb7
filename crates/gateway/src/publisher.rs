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
//!
//! **Invariant**: a session belongs to one topic id, as the group's offset does. It says nothing about a later topic of
//! the same name, and commits nothing to it.

mod failed;
mod stored;

pub(crate) use failed::FailedRequests;

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::try_join_all;
use highwater_client::{
    Acks, Client, ErrorCode, GroupMetadata, LeaderEpoch, Offset, OffsetToCommit, PartitionId, Position, TopicId,
    TransactionError, TransactionalProducer,
};
use highwater_limits::{FairSlots, Slot};
use highwater_proto::v1;
use highwater_security::{Relay, ShareOwner};
use highwater_types::{MemberEpoch, PUBLISHER_PREFIX};
use tokio::time::Instant;

use crate::caller::Caller;
use crate::error::{IntoError as _, invalid};
use crate::publish::{StoredRequest, stored_at};
use crate::state::GatewayState;
use crate::{transaction, wire};
use stored::{SequenceCheck, StoredRange, check_sequence, digest};

const ID_MAX: usize = 200;
/// The time without a request after which a session is closed. The publisher's next request opens a new one.
const IDLE_MAX: Duration = Duration::from_secs(10 * 60);
/// The partition for which the sequence number is committed.
const SEQUENCE_PARTITION: PartitionId = PartitionId::new(0);

/// A publisher's [name](Caller::publisher_name), and a topic that it publishes to.
type PublisherKey = (String, String);

/// The sessions of publishers on this broker.
pub(crate) struct Publishers {
    max: usize,
    slots: Mutex<SessionSlots>,
    /// Each publisher that has a request in progress holds one of these slots.
    active: FairSlots<ShareOwner>,
}

#[derive(Default)]
struct SessionSlots {
    of: BTreeMap<PublisherKey, Arc<SessionSlot>>,
    /// When the slots were last searched for idle ones.
    searched_at: Option<Instant>,
}

struct SessionSlot {
    session: tokio::sync::Mutex<Option<PublisherSession>>,
    used: Mutex<Instant>,
    /// The publisher's part of its user's share, for as long as it has a request in progress.
    share: Mutex<Weak<Slot<ShareOwner>>>,
}

/// The slot of a publisher, during one of its requests.
struct ActiveSlot {
    slot: Arc<SessionSlot>,
    _share: Arc<Slot<ShareOwner>>,
}

/// A producer with the publisher's transactional id, and the requests that are known to be stored in its topic.
struct PublisherSession {
    client: Client,
    topic_id: TopicId,
    producer: TransactionalProducer,
    stored: Option<StoredRange>,
}

impl Publishers {
    pub fn new(max: usize) -> Self {
        Self { max, slots: Mutex::default(), active: FairSlots::new(max) }
    }

    /// The slot for this publisher's session. If there are too many, the one that has been idle for longest makes
    /// room. Also closes the sessions that have been idle for [`IDLE_MAX`].
    fn slot(&self, key: &PublisherKey, user: ShareOwner) -> Result<ActiveSlot, v1::Error> {
        let mut slots = self.slots.lock();
        let share = slots.of.get(key).and_then(|slot| slot.share.lock().upgrade());
        let Some(share) = share.or_else(|| self.active.try_acquire(user).map(Arc::new)) else {
            let message = format!(
                "this user has its share of the {} publishers that can be active on this broker; try another broker, \
                 or later",
                self.max
            );
            return Err(v1::Error::new(ErrorCode::Throttled, message));
        };
        let now = Instant::now();
        if slots.searched_at.is_none_or(|at| now - at >= IDLE_MAX / 10) {
            slots.searched_at = Some(now);
            slots.of.retain(|_, slot| Arc::strong_count(slot) > 1 || now - slot.last_use() < IDLE_MAX);
        }
        if !slots.of.contains_key(key) && slots.of.len() >= self.max {
            // A slot is idle if only the map refers to it. Dropping its session aborts an open transaction.
            let idle = slots.of.iter().filter(|(_, slot)| Arc::strong_count(slot) == 1);
            let longest = idle.min_by_key(|(_, slot)| slot.last_use()).map(|(key, _)| key.clone());
            // There is one, because a share was free and a request drops its slot before its share.
            longest.and_then(|longest| slots.of.remove(&longest));
        }
        let new = || {
            Arc::new(SessionSlot {
                session: tokio::sync::Mutex::default(),
                used: Mutex::new(now),
                share: Mutex::default(),
            })
        };
        let slot = Arc::clone(slots.of.entry(key.clone()).or_insert_with(new));
        *slot.used.lock() = now;
        *slot.share.lock() = Arc::downgrade(&share);
        Ok(ActiveSlot { slot, _share: share })
    }
}

impl SessionSlot {
    fn last_use(&self) -> Instant {
        *self.used.lock()
    }
}

/// Stores the request's records, if they are not stored already.
pub(crate) async fn publish(
    state: &GatewayState,
    caller: &Caller,
    request: &v1::PublishRequest,
    failed_before: Option<u64>,
) -> Result<StoredRequest, v1::Error> {
    check_request(request)?;
    let key = (caller.publisher_name(&request.publisher_id), request.topic.clone());
    let active = state.publishers.slot(&key, caller.share_owner())?;
    let mut kept = active.slot.session.lock().await;
    // The topic is checked first, so that a request to a missing topic leaves no transactional id behind.
    let topic_id = state.find_topic(&request.topic).await?.id;
    // The session leaves its slot while it is in use: see the invariants above.
    if let Some(session) = kept.take().filter(|session| session.topic_id == topic_id) {
        let (published, session) = session.publish(&key, request, failed_before).await;
        // Only the group can confirm a duplicate: it may have forgotten the publisher since.
        if !matches!(
            published,
            SessionOutcome::Outdated(_) | SessionOutcome::Stored(StoredRequest { before: true, .. })
        ) {
            *kept = session;
            return published.into_result();
        }
    }
    // There is no session yet, or another broker has served this publisher in the meantime. A new session asks the
    // group what is stored.
    let session = PublisherSession::open(state, caller, &key, topic_id).await?;
    let (published, session) = session.publish(&key, request, failed_before).await;
    *kept = session;
    published.into_result()
}

/// Returns the last stored sequence number of a publisher, or 0. Fences its attempts at other brokers.
pub(crate) async fn last_sequence(
    state: &GatewayState,
    caller: &Caller,
    publisher_id: &str,
    topic: &str,
) -> Result<u64, v1::Error> {
    check_id(publisher_id)?;
    let key = (caller.publisher_name(publisher_id), topic.to_owned());
    let active = state.publishers.slot(&key, caller.share_owner())?;
    let mut kept = active.slot.session.lock().await;
    *kept = None;
    let session = PublisherSession::open(state, caller, &key, state.find_topic(topic).await?.id).await?;
    Ok(kept.insert(session).stored.as_ref().map_or(0, |stored| stored.last))
}

/// The outcome of a request, as far as one session can tell.
enum SessionOutcome {
    Stored(StoredRequest),
    /// The sequence number is out of order, or another broker has fenced the session. The session has stored nothing,
    /// and may not know the last request that was stored.
    Outdated(v1::Error),
    Failed(v1::Error),
}

impl SessionOutcome {
    fn into_result(self) -> Result<StoredRequest, v1::Error> {
        match self {
            Self::Stored(stored) => Ok(stored),
            Self::Outdated(error) | Self::Failed(error) => Err(error),
        }
    }

    fn out_of_order(request: &v1::PublishRequest, why: &str, outcome_unknown: bool) -> Self {
        let v1::PublishRequest { publisher_id, topic, sequence, .. } = request;
        let message = format!("sequence {sequence} of publisher {publisher_id:?} to topic {topic:?}: {why}");
        Self::Outdated(v1::Error { outcome_unknown, ..v1::Error::new(ErrorCode::OutOfOrderSequence, message) })
    }
}

fn check_id(id: &str) -> Result<(), v1::Error> {
    let is_plain = |c: u8| c.is_ascii_alphanumeric() || b"._-".contains(&c);
    if !(1..=ID_MAX).contains(&id.len()) || !id.bytes().all(is_plain) {
        return Err(invalid(format!(
            "a publisher_id has 1 to {ID_MAX} of a-z, A-Z, 0-9, '.', '_' and '-', not {id:?}"
        )));
    }
    Ok(())
}

fn check_request(request: &v1::PublishRequest) -> Result<(), v1::Error> {
    check_id(&request.publisher_id)?;
    if request.sequence == 0 || i64::try_from(request.sequence).is_err() {
        return Err(invalid(format!(
            "a publisher's sequence numbers start at 1; {} is not a valid sequence",
            request.sequence
        )));
    }
    match wire::parse_acks(request.acks)? {
        Acks::All => Ok(()),
        other => Err(invalid(format!("a publisher with an id needs ACKS_ALL, not acks={other}"))),
    }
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
    async fn open(
        state: &GatewayState,
        caller: &Caller,
        (publisher, topic): &PublisherKey,
        topic_id: TopicId,
    ) -> Result<Self, v1::Error> {
        let client = caller.cluster_client(state.node_client().await?, Relay::Publisher);
        // The producer is opened before the group is asked. An attempt that was cancelled may have left its
        // transaction open, and the group responds only after the end of that transaction. Opening the producer ends
        // it. From then on nobody else can change the group's offset.
        let producer = transaction::open_producer(state, caller, transaction::id_of(publisher, topic)).await?;
        let committed = client.admin().stable_group_offset(&group(publisher), topic, SEQUENCE_PARTITION).await;
        let stored = committed
            .map_err(|error| error.into_error())?
            .map(|committed| StoredRange::parse(committed.position.offset.get().unsigned_abs(), &committed.metadata));
        Ok(Self { client, topic_id, producer, stored })
    }

    /// Publishes a request. Also returns the session, if it can go on.
    async fn publish(
        mut self,
        key: &PublisherKey,
        request: &v1::PublishRequest,
        failed_before: Option<u64>,
    ) -> (SessionOutcome, Option<Self>) {
        let digest = digest(&request.records);
        let outcome = match check_sequence(self.stored.as_ref(), request.sequence, digest, failed_before) {
            SequenceCheck::StoredBefore(positions) => SessionOutcome::Stored(StoredRequest {
                results: positions.results(&request.records),
                before: true,
                ..Default::default()
            }),
            SequenceCheck::Gap { expected } => {
                SessionOutcome::out_of_order(request, &format!("the next one is {expected}"), false)
            }
            SequenceCheck::Used { expected } => {
                let why = format!("other records are stored under this number; the next one is {expected}");
                SessionOutcome::out_of_order(request, &why, false)
            }
            SequenceCheck::TooOld { first, expected } => {
                let why = format!("only the requests from {first} on are remembered; the next one is {expected}");
                SessionOutcome::out_of_order(request, &why, true)
            }
            SequenceCheck::Store => match self.store(key, request, digest).await {
                Ok(results) => SessionOutcome::Stored(StoredRequest { results, ..Default::default() }),
                // The session has the address of its first request, which an ACL may deny by now.
                Err(StoreFailure::Aborted(error)) if error.error_code() == ErrorCode::TopicNotAuthorized => {
                    return (SessionOutcome::Outdated(error), None);
                }
                Err(StoreFailure::Aborted(error)) => SessionOutcome::Failed(error),
                Err(StoreFailure::Fenced(error)) => return (SessionOutcome::Outdated(error), None),
                Err(StoreFailure::Unknown(error)) => return (SessionOutcome::Failed(error), None),
            },
        };
        (outcome, Some(self))
    }

    async fn store(
        &mut self,
        (publisher, topic): &PublisherKey,
        request: &v1::PublishRequest,
        digest: u32,
    ) -> Result<Vec<v1::PublishResult>, StoreFailure> {
        let transaction = self.producer.begin().await?;
        let sent = async { try_join_all(transaction::send(&transaction, topic, &request.records).await?).await };
        let positions: Vec<_> = match sent.await {
            Ok(positions) => positions.iter().map(stored_at).collect(),
            Err(failed) => {
                transaction.abort().await?;
                let failure =
                    if transaction::is_fencing(failed.code) { StoreFailure::Fenced } else { StoreFailure::Aborted };
                return Err(failure(transaction::aborted(failed)));
            }
        };
        let stored = StoredRange::after(self.stored.as_ref(), request.sequence, digest, positions.clone());
        let own_topic = || self.client.metadata().topic(topic).filter(|topic| topic.id == self.topic_id).cloned();
        let partitions = own_topic().and_then(|topic| NonZeroU32::new(topic.partitions.len() as u32));
        let sequence = OffsetToCommit {
            topic_id: self.topic_id,
            topic: topic.clone(),
            partition: SEQUENCE_PARTITION,
            position: Position {
                offset: Offset::new(i64::try_from(request.sequence).unwrap_or(i64::MAX)),
                leader_epoch: LeaderEpoch::NONE,
            },
            metadata: stored.to_metadata(&request.records, partitions),
        };
        let nobody = GroupMetadata {
            group_id: group(publisher),
            member_id: String::new(),
            member_epoch: MemberEpoch::new(-1),
            instance_id: None,
        };
        transaction.send_offsets(&[sequence], &nobody).await?;
        // Records name their topic, so some of them may have gone to its successor.
        if own_topic().is_none() {
            transaction.abort().await?;
            let message = format!("topic {topic:?} was deleted while the request was being stored");
            return Err(StoreFailure::Aborted(v1::Error::new(ErrorCode::UnknownTopic, message)));
        }
        // Even a fenced commit may have succeeded. A retry here would report a duplicate for the client's first
        // attempt.
        transaction.commit().await.map_err(|error| StoreFailure::Unknown(error.into_error()))?;
        self.stored = Some(stored);
        Ok(positions)
    }
}

fn group(publisher: &str) -> String {
    format!("{PUBLISHER_PREFIX}{publisher}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const USER: ShareOwner = ShareOwner::Address(None);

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

    #[tokio::test(start_paused = true)]
    async fn idle_sessions_are_closed_and_one_that_is_in_use_is_not() {
        let publishers = Publishers::new(10);
        let slot = |name: &str| publishers.slot(&(name.to_owned(), "t".to_owned()), USER).unwrap();
        let _in_use = slot("in-use");
        for name in ["idle", "recent"] {
            slot(name);
            tokio::time::advance(IDLE_MAX / 2).await;
        }
        slot("new");
        let names: Vec<_> = publishers.slots.lock().of.keys().map(|(name, _)| name.clone()).collect();
        assert_eq!(names, ["in-use", "new", "recent"]);
    }

    #[test]
    fn the_publisher_that_is_idle_for_longest_makes_room_and_an_active_one_does_not() {
        let publishers = Publishers::new(2);
        let key = |name: &str| (name.to_owned(), "t".to_owned());
        let a = publishers.slot(&key("a"), USER).unwrap();
        drop(publishers.slot(&key("b"), USER).unwrap());
        assert!(Arc::ptr_eq(&a.slot, &publishers.slot(&key("a"), USER).unwrap().slot));
        let c = publishers.slot(&key("c"), USER).unwrap();
        let full = publishers.slot(&key("d"), USER).map(drop).map_err(|error| error.error_code());
        assert_eq!(full, Err(ErrorCode::Throttled));
        drop(c);
        publishers.slot(&key("d"), USER).unwrap();
        let names: Vec<_> = publishers.slots.lock().of.keys().map(|(name, _)| name.clone()).collect();
        assert_eq!(names, ["a", "d"]);
    }

    #[test]
    fn a_user_with_many_active_publishers_leaves_room_for_others() {
        let publishers = Publishers::new(8);
        let key = |number: u32| (number.to_string(), "t".to_owned());
        let active: Vec<_> = (0..8).map_while(|number| publishers.slot(&key(number), USER).ok()).collect();
        assert_eq!(active.len(), 6);
        publishers.slot(&key(9), ShareOwner::Address(Some([10, 0, 0, 1].into()))).unwrap();
    }
}

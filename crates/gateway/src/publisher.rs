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
mod slots;
mod stored;

pub(crate) use failed::FailedRequests;
pub(crate) use slots::Publishers;

use std::num::NonZeroU32;

use futures::future::try_join_all;
use highwater_client::{
    Acks, Client, ErrorCode, GroupMetadata, LeaderEpoch, Offset, OffsetToCommit, PartitionId, Position, TopicId,
    TransactionError, TransactionalProducer,
};
use highwater_proto::v1;
use highwater_security::Relay;
use highwater_types::{MemberEpoch, PUBLISHER_PREFIX};

use crate::caller::Caller;
use crate::error::{IntoError as _, invalid};
use crate::publish::{StoredRequest, stored_at};
use crate::state::GatewayState;
use crate::{transaction, wire};
use stored::{SequenceCheck, StoredRange, check_sequence, digest};

const ID_MAX: usize = 200;
/// The partition for which the sequence number is committed.
const SEQUENCE_PARTITION: PartitionId = PartitionId::new(0);

/// A publisher's [name](Caller::publisher_name), and a topic that it publishes to.
type PublisherKey = (String, String);

/// A producer with the publisher's transactional id, and the requests that are known to be stored in its topic.
struct PublisherSession {
    client: Client,
    topic_id: TopicId,
    producer: TransactionalProducer,
    stored: Option<StoredRange>,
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
    let active = state.publishers.slot(&key, caller.share_owner(), &state.sessions)?;
    let mut kept = active.slot.session.lock().await;
    // The topic is checked first, so that a request to a missing topic leaves no transactional id behind.
    let topic = state.find_topic(&request.topic).await?;
    active.slot.memory.cover_producer(topic.partitions.len(), request.records.len())?;
    let published = publish_in_session(state, caller, &key, topic.id, &mut kept, request, failed_before).await;
    active.slot.memory.cover_producer(topic.partitions.len(), 0).expect("a smaller charge always fits");
    published
}

async fn publish_in_session(
    state: &GatewayState,
    caller: &Caller,
    key: &PublisherKey,
    topic_id: TopicId,
    kept: &mut Option<PublisherSession>,
    request: &v1::PublishRequest,
    failed_before: Option<u64>,
) -> Result<StoredRequest, v1::Error> {
    // The session leaves its slot while it is in use: see the invariants above.
    if let Some(session) = kept.take().filter(|session| session.topic_id == topic_id) {
        let (published, session) = session.publish(key, request, failed_before).await;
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
    let session = PublisherSession::open(state, caller, key, topic_id).await?;
    let (published, session) = session.publish(key, request, failed_before).await;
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
    let active = state.publishers.slot(&key, caller.share_owner(), &state.sessions)?;
    let mut kept = active.slot.session.lock().await;
    *kept = None;
    active.slot.memory.cover_producer(0, 0)?;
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
}

//! The share sessions of Kafka's clients: their epochs, the partitions that they fetch, and the records that they hold.
//!
//! As in Kafka, a request finds its session by group and member on any connection, and a session ends with the
//! connection that has opened it. franz-go fetches on one connection, and acknowledges on another.
//!
//! A request in epoch 0 opens a session, each later request has the next epoch, and epoch -1 closes it. A request that
//! is rejected here does not advance the epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use highwater_broker::requests::names;
use highwater_broker::share::{PartitionAcknowledgements, ShareFetchFrom, ShareSession};
use highwater_security::{Operation, ResourceType};
use highwater_types::share::{AcknowledgeType, AcquiredRange, ShareStart};
use highwater_types::{GroupId, MemberId, Offset, RequestError, TopicPartition};
use kafka_protocol::error::ResponseError;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::request::{FetchFields, ShareRequest};
use super::response::Failure;
use crate::apis::{Call, topics};

const OPENING_EPOCH: i32 = 0;
pub(super) const CLOSING_EPOCH: i32 = -1;
/// The length of a UUID as text, which is Kafka's limit.
const MEMBER_ID_CHARS_MAX: usize = 36;
/// The most sessions that one connection can have opened. Stock clients open one.
const SESSIONS_PER_CONNECTION_MAX: usize = 64;
/// The most held records that a session remembers. The locks of others end with the leader epoch.
const HELD_RECORDS_MAX: usize = 10_000;

/// The index of all share sessions of Kafka's clients at this broker.
#[derive(Default)]
pub(crate) struct ShareSessions(Mutex<BTreeMap<(GroupId, MemberId), Weak<KafkaShareSession>>>);

/// Owns the sessions that one connection has opened.
#[derive(Default)]
pub(crate) struct OpenedSessions(Mutex<Vec<Arc<KafkaShareSession>>>);

/// An open share session.
pub(super) struct KafkaShareSession {
    /// Owns the member's locks. Dropping it counts as a lost connection.
    pub locks: ShareSession,
    index: Arc<ShareSessions>,
    progress: Mutex<SessionProgress>,
}

#[derive(Default)]
struct SessionProgress {
    /// The epoch of the next request.
    epoch: i32,
    /// The partitions that each fetch reads.
    partitions: BTreeSet<TopicPartition>,
    /// The records that were delivered in this session, and are not acknowledged. The member can still acknowledge them
    /// if this broker also leads in the next leader epoch, but Kafka's protocol has no field to say so.
    held: BTreeSet<(TopicPartition, Offset)>,
    /// The time at which the last of their locks expires.
    locked_until: Option<Instant>,
}

impl OpenedSessions {
    /// Returns the time until which the client may work on records in silence. `None`: it holds none.
    pub(crate) fn locked_until(&self) -> Option<Instant> {
        let of_session = |session: &Arc<KafkaShareSession>| {
            let progress = session.progress.lock();
            progress.locked_until.filter(|_| !progress.held.is_empty() && !session.locks.has_ended())
        };
        self.0.lock().iter().filter_map(of_session).max()
    }
}

impl Drop for KafkaShareSession {
    fn drop(&mut self) {
        let key = (self.locks.group().clone(), self.locks.member().clone());
        let mut index = self.index.0.lock();
        if index.get(&key).is_some_and(|current| current.strong_count() == 0) {
            index.remove(&key);
        }
    }
}

impl KafkaShareSession {
    /// Returns the partitions to fetch.
    pub fn partitions(&self) -> Vec<ShareFetchFrom> {
        let progress = self.progress.lock();
        let with_held = |&partition| {
            let held = progress.held.range((partition, Offset::ZERO)..=(partition, Offset::MAX));
            ShareFetchFrom { partition, held: held.map(|(_, offset)| *offset).collect() }
        };
        progress.partitions.iter().map(with_held).collect()
    }

    pub fn note_delivered(&self, partition: TopicPartition, ranges: &[AcquiredRange], lock_duration: Duration) {
        let mut progress = self.progress.lock();
        progress.locked_until = progress.locked_until.max(Some(Instant::now() + lock_duration));
        for offset in ranges.iter().flat_map(|range| range.first.get()..=range.last.get()) {
            if progress.held.len() >= HELD_RECORDS_MAX {
                progress.held.pop_first();
            }
            progress.held.insert((partition, Offset::new(offset)));
        }
    }

    /// Notes acknowledgements whatever their outcome, because clients do not send them again.
    pub fn note_acknowledged(&self, of: &PartitionAcknowledgements) {
        for range in &of.ranges {
            if range.kind == AcknowledgeType::Renew {
                self.note_delivered(of.partition, &[], self.locks.lock_duration());
            } else {
                let finished = (of.partition, range.first)..=(of.partition, range.last);
                self.progress.lock().held.extract_if(finished, |_| true).for_each(drop);
            }
        }
    }
}

impl SessionProgress {
    /// Checks the epoch of a request, and goes on to the next one.
    fn advance(&mut self, request: &ShareRequest, partitions_max: usize) -> Result<(), Failure> {
        if request.epoch != self.epoch {
            let message =
                format!("the request has epoch {}, but the session is in epoch {}", request.epoch, self.epoch);
            return Err(Failure::new(ResponseError::InvalidShareSessionEpoch, message));
        }
        if let Some(fetch) = &request.fetch {
            self.update_partitions(request, fetch);
        }
        if self.partitions.len() > partitions_max {
            self.partitions.clear();
            let message = format!("a session can have {partitions_max} partitions (limits.partitions_per_request_max)");
            return Err(RequestError::invalid(message).into());
        }
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        Ok(())
    }

    /// Adds the partitions of a fetch, and then removes those that it forgets. Java lists a partition as both if it
    /// only acknowledges records of it.
    fn update_partitions(&mut self, request: &ShareRequest, fetch: &FetchFields) {
        let added = request.partitions.keys().filter_map(|(topic, index)| topics::partition(*topic, *index).ok());
        self.partitions.extend(added);
        for forgotten in fetch.forgotten.iter().filter_map(|(topic, index)| topics::partition(*topic, *index).ok()) {
            self.partitions.remove(&forgotten);
            self.held.extract_if((forgotten, Offset::ZERO)..=(forgotten, Offset::MAX), |_| true).for_each(drop);
        }
    }
}

/// Checks a request, and opens or advances its session. Returns the session.
///
/// # Errors
/// The error for the whole request. After the errors about sessions, clients open a new session.
pub(super) fn begin_request(call: &Call, request: &ShareRequest) -> Result<Arc<KafkaShareSession>, Failure> {
    let key = check_request(call, request)?;
    if request.epoch == OPENING_EPOCH {
        open(call, request, key.clone())?;
    }
    let found = call.listener.share_sessions.0.lock().get(&key).and_then(Weak::upgrade);
    let Some(session) = found.filter(|found| !found.locks.has_ended() && found.locks.belongs_to(&call.caller())) else {
        let message = "this broker has no session of this member and user; open one with a ShareFetch in epoch 0";
        return Err(Failure::new(ResponseError::ShareSessionNotFound, message));
    };
    if request.epoch != CLOSING_EPOCH {
        session.progress.lock().advance(request, call.listener.api.config.limits.partitions_per_request_max)?;
    }
    Ok(session)
}

/// Opens a session, which replaces the one that the member has on any connection. The member keeps its locks.
fn open(call: &Call, request: &ShareRequest, (group, member): (GroupId, MemberId)) -> Result<(), Failure> {
    if request.fetch.is_none() {
        return Err(Failure::new(ResponseError::InvalidShareSessionEpoch, "only ShareFetch can open a session"));
    }
    if request.partitions.values().any(|batches| !batches.is_empty()) {
        return Err(RequestError::invalid("the request that opens a session can't have acknowledgements").into());
    }
    let mut opened = call.client.share_sessions.0.lock();
    opened.retain(|session| !session.locks.has_ended());
    if opened.len() >= SESSIONS_PER_CONNECTION_MAX {
        let message = format!("a connection can open {SESSIONS_PER_CONNECTION_MAX} share sessions at most");
        return Err(Failure::new(ResponseError::ShareSessionLimitReached, message));
    }
    let index = &call.listener.share_sessions;
    // The index stays locked, so that it gets the newer one of two concurrent sessions of a member.
    let mut by_member = index.0.lock();
    // Programs for Kafka count on its documented start, and do not expect old records.
    let start = ShareStart::Latest;
    let locks = call.listener.api.shares.open_session(&call.caller(), group.clone(), member.clone(), 0, start)?;
    let session = Arc::new(KafkaShareSession { locks, index: Arc::clone(index), progress: Mutex::default() });
    by_member.insert((group, member), Arc::downgrade(&session));
    opened.push(session);
    Ok(())
}

/// Makes the checks that need no session, in the same order as Kafka. Returns the group and the member.
fn check_request(call: &Call, request: &ShareRequest) -> Result<(GroupId, MemberId), RequestError> {
    // These APIs have no error of their own for an invalid group id.
    let group = names::group_id(&request.group).map_err(|error| RequestError::invalid(error.message))?;
    call.access().check(&call.caller(), Operation::Read, ResourceType::Group, group.as_str())?;
    if request.member.chars().count() > MEMBER_ID_CHARS_MAX {
        return Err(RequestError::invalid(format!("a member id can have {MEMBER_ID_CHARS_MAX} characters at most")));
    }
    let member = names::member_id(&request.member)?;
    let asks_for_records = |fetch: &FetchFields| {
        !fetch.max_wait.is_zero() || [fetch.min_bytes, fetch.max_bytes, fetch.max_records] != [0; 3]
    };
    if request.is_renewal && request.fetch.as_ref().is_some_and(asks_for_records) {
        let message = "a fetch that renews locks must set MaxWaitMs, MinBytes, MaxBytes and MaxRecords to 0";
        return Err(RequestError::invalid(message));
    }
    Ok((group, member))
}

//! The share session of a connection: its epoch, and the partitions that it fetches.
//!
//! A connection has at most one session, which ends with the connection. A request in epoch 0 opens it, each later
//! request has the next epoch, and epoch -1 closes it. A request that is rejected here does not advance the epoch.

use std::collections::BTreeSet;

use highwater_broker::requests::names;
use highwater_broker::share::ShareSession;
use highwater_security::{Operation, ResourceType};
use highwater_types::{GroupId, MemberId, RequestError, TopicPartition};
use kafka_protocol::error::ResponseError;

use super::request::{FetchFields, ShareRequest};
use super::response::Failure;
use crate::apis::{Call, topics};

const OPENING_EPOCH: i32 = 0;
pub(super) const CLOSING_EPOCH: i32 = -1;
/// The length of a UUID as text, which is Kafka's limit.
const MEMBER_ID_CHARS_MAX: usize = 36;

/// An open share session.
pub(crate) struct ConnectionSession {
    /// Owns the member's locks. Dropping it counts as a lost connection.
    pub(super) locks: ShareSession,
    /// The epoch of the next request.
    epoch: i32,
    /// The partitions that each fetch reads.
    pub(super) partitions: BTreeSet<TopicPartition>,
}

impl ConnectionSession {
    /// Adds the partitions of a fetch, and then removes those that it forgets. Java lists a partition as both if it
    /// only acknowledges records of it.
    fn update_partitions(&mut self, request: &ShareRequest, fetch: &FetchFields) {
        let added = request.partitions.keys().filter_map(|(topic, index)| topics::partition(*topic, *index).ok());
        self.partitions.extend(added);
        for forgotten in fetch.forgotten.iter().filter_map(|(topic, index)| topics::partition(*topic, *index).ok()) {
            self.partitions.remove(&forgotten);
        }
    }
}

/// Checks a request, and opens or advances the session in `slot`. Returns the session.
///
/// # Errors
/// The error for the whole request. After the errors about sessions, clients open a new session.
pub(super) fn begin_request<'a>(
    call: &Call,
    slot: &'a mut Option<ConnectionSession>,
    request: &ShareRequest,
) -> Result<&'a ConnectionSession, Failure> {
    let (group, member) = check_request(call, request)?;
    if request.epoch == OPENING_EPOCH {
        if request.fetch.is_none() {
            return Err(Failure::new(ResponseError::InvalidShareSessionEpoch, "only ShareFetch can open a session"));
        }
        if request.partitions.values().any(|batches| !batches.is_empty()) {
            return Err(RequestError::invalid("the request that opens a session can't have acknowledgements").into());
        }
        // The old session is dropped only after the new one has replaced it, so the member keeps its locks.
        let locks = call.listener.api.shares.open_session(&call.caller(), group.clone(), member.clone(), 0)?;
        *slot = Some(ConnectionSession { locks, epoch: OPENING_EPOCH, partitions: BTreeSet::new() });
    }
    let is_own =
        |session: &&mut ConnectionSession| *session.locks.group() == group && *session.locks.member() == member;
    let Some(session) = slot.as_mut().filter(is_own) else {
        let message = "this connection has no session of the member; open one with a ShareFetch in epoch 0";
        return Err(Failure::new(ResponseError::ShareSessionNotFound, message));
    };
    if request.epoch == CLOSING_EPOCH {
        return Ok(session);
    }
    if request.epoch != session.epoch {
        let message = format!("the request has epoch {}, but the session is in epoch {}", request.epoch, session.epoch);
        return Err(Failure::new(ResponseError::InvalidShareSessionEpoch, message));
    }
    if let Some(fetch) = &request.fetch {
        session.update_partitions(request, fetch);
    }
    let partitions_max = call.listener.api.config.limits.partitions_per_request_max;
    if session.partitions.len() > partitions_max {
        session.partitions.clear();
        let message = format!("a session can have {partitions_max} partitions (limits.partitions_per_request_max)");
        return Err(RequestError::invalid(message).into());
    }
    session.epoch = session.epoch.checked_add(1).unwrap_or(1);
    Ok(session)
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

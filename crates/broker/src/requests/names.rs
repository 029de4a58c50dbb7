//! Checks the names and ids that clients send as text and numbers.

use highwater_coordination::ProducerIdentity;
use highwater_types::mutation::{self, Mutation};
use highwater_types::{
    ErrorCode, GroupId, InstanceId, MemberEpoch, MemberId, ProducerEpoch, ProducerId, RequestError, TransactionalId,
};

pub fn transactional_id(text: &str) -> Result<TransactionalId, RequestError> {
    TransactionalId::new(text).map_err(|error| RequestError::invalid(error.to_string()))
}

/// Returns the id of a group that can have members, which is not empty.
pub fn group_id(text: &str) -> Result<GroupId, RequestError> {
    GroupId::for_members(text).map_err(|error| RequestError::new(ErrorCode::InvalidGroupId, error.to_string()))
}

/// Returns the id of a group whose offsets are read, committed or deleted. As in Kafka, it may be empty: some clients
/// use the empty id if they assign their partitions themselves.
pub fn any_group_id(text: &str) -> Result<GroupId, RequestError> {
    GroupId::new(text).map_err(|error| RequestError::new(ErrorCode::InvalidGroupId, error.to_string()))
}

pub fn member_id(text: &str) -> Result<MemberId, RequestError> {
    MemberId::new(text).map_err(|error| RequestError::invalid(error.to_string()))
}

/// Returns the id of a member that has joined before. No member has an invalid id, so the client has to join again.
pub fn joined_member_id(text: &str) -> Result<MemberId, RequestError> {
    let unknown = |error| RequestError::new(ErrorCode::UnknownMemberId, format!("{error}: join the group again"));
    MemberId::new(text).map_err(unknown)
}

/// Returns `None` for an empty text.
pub fn optional_member_id(text: &str) -> Result<Option<MemberId>, RequestError> {
    if text.is_empty() { Ok(None) } else { member_id(text).map(Some) }
}

/// Returns `None` for an empty text.
pub fn instance_id(text: &str) -> Result<Option<InstanceId>, RequestError> {
    let given = Some(text).filter(|text| !text.is_empty());
    given.map(InstanceId::new).transpose().map_err(|error| RequestError::invalid(error.to_string()))
}

/// Returns the member that reads offsets. An empty id stands for a client that is not a member.
pub fn reading_member(id: &str, epoch: i32) -> Result<Option<(MemberId, MemberEpoch)>, RequestError> {
    Ok(optional_member_id(id)?.map(|id| (id, MemberEpoch::new(epoch))))
}

/// Returns the member that commits offsets. `None` stands for a client that is not a member: it states neither an id
/// nor an epoch. One that states only an epoch is a former member, and is rejected (KIP-447). librdkafka clears its
/// member id when it loses its partitions, and keeps its generation.
pub fn committing_member(id: &str, epoch: i32) -> Result<Option<(MemberId, MemberEpoch)>, RequestError> {
    if id.is_empty() && (epoch < 0 || mutation::is_on(Mutation::EmptyMemberIdUnfenced)) {
        return Ok(None);
    }
    Ok(Some((joined_member_id(id)?, MemberEpoch::new(epoch))))
}

pub fn producer(id: i64, epoch: i32) -> Result<ProducerIdentity, RequestError> {
    let epoch = i16::try_from(epoch).ok().filter(|epoch| id >= 0 && *epoch >= 0);
    let epoch = epoch.ok_or_else(|| RequestError::invalid("a producer has an id, and an epoch from 0 to 32767"))?;
    Ok(ProducerIdentity { id: ProducerId::new(id), epoch: ProducerEpoch::new(epoch) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_with_a_generation_and_no_member_id_is_fenced() {
        assert_eq!(committing_member("", -1), Ok(None));
        for generation in [0, 7] {
            assert_eq!(committing_member("", generation).unwrap_err().code, ErrorCode::UnknownMemberId);
        }
        assert!(committing_member("m", -1).unwrap().is_some());
    }
}

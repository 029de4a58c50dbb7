//! The records of `__consumer_offsets`: the state of groups that survives a failover.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use core::net::IpAddr;
use highwater_security::{ClientIdentity, Principal};
use highwater_types::{
    GroupId, InstanceId, LeaderEpoch, MemberEpoch, MemberId, Offset, PartitionId, TimestampMs, TopicId, TopicName,
    TopicPartition,
};
use itertools::{EitherOrBoth, Itertools as _};
use prost::Message;

use super::classic;
use super::empty_starts::EmptyStart;
use super::share::ShareRecord;
use super::state::{ClassicMemberSettings, Group, Member};
use super::subscription::CompiledPatterns;
use super::{CommittedOffset, MirrorMark, Subscription};
use crate::CoordinatorRecord;

pub(super) const VERSION: u32 = 1;

#[derive(Clone, PartialEq, Message)]
struct Key {
    #[prost(enumeration = "Kind", tag = "1")]
    kind: i32,
    #[prost(string, tag = "2")]
    group: String,
    #[prost(string, tag = "3")]
    member: String,
    #[prost(message, optional, tag = "4")]
    partition: Option<Part>,
    /// Tells the snapshot and the updates of a share-partition apart.
    #[prost(uint32, tag = "5")]
    number: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
enum Kind {
    Unknown = 0,
    Group = 1,
    Member = 2,
    Target = 3,
    Offset = 4,
    Classic = 5,
    FirstPartitions = 6,
    ShareGroup = 7,
    ShareState = 8,
    MirrorMark = 9,
    Barrier = 10,
    TopicNames = 11,
    EmptyStart = 12,
}

#[derive(Clone, PartialEq, Message)]
struct Part {
    #[prost(bytes = "bytes", tag = "1")]
    topic: Bytes,
    #[prost(uint32, tag = "2")]
    partition: u32,
    /// The epoch since which the member owns the partition. Only set for assigned partitions.
    #[prost(sint32, tag = "3")]
    since: i32,
}

#[derive(Clone, PartialEq, Message)]
struct GroupValue {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(sint32, tag = "2")]
    epoch: i32,
    #[prost(sint64, optional, tag = "3")]
    empty_since: Option<i64>,
}

#[derive(Clone, PartialEq, Message)]
struct MemberValue {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(string, optional, tag = "2")]
    instance: Option<String>,
    #[prost(string, optional, tag = "3")]
    rack: Option<String>,
    #[prost(string, tag = "4")]
    client_id: String,
    #[prost(string, tag = "5")]
    client_host: String,
    #[prost(string, repeated, tag = "6")]
    topics: Vec<String>,
    #[prost(string, tag = "7")]
    pattern: String,
    #[prost(string, tag = "8")]
    assignor: String,
    #[prost(uint64, tag = "9")]
    rebalance_timeout_ms: u64,
    #[prost(sint32, tag = "10")]
    epoch: i32,
    #[prost(sint32, tag = "11")]
    previous_epoch: i32,
    #[prost(message, repeated, tag = "12")]
    assigned: Vec<Part>,
    #[prost(message, repeated, tag = "13")]
    revoking: Vec<Part>,
    /// Only set for members that use the classic protocol.
    #[prost(message, optional, tag = "14")]
    classic: Option<ClassicValue>,
    /// Only set for members whose pattern matches only topics that this client may see.
    #[prost(message, optional, tag = "15")]
    viewer: Option<ViewerValue>,
    /// Only set for members of share groups.
    #[prost(uint64, optional, tag = "16")]
    share_session_timeout_ms: Option<u64>,
}

/// The value of the kinds `TopicNames` and `ShareGroup`. The latter also marks a group as a share group.
#[derive(Clone, PartialEq, Message)]
struct TopicNamesValue {
    #[prost(uint32, tag = "1")]
    version: u32,
    /// The names to which the group has subscribed.
    #[prost(string, repeated, tag = "2")]
    topics: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
struct ViewerValue {
    #[prost(string, tag = "1")]
    principal: String,
    /// Empty: not known.
    #[prost(string, tag = "2")]
    address: String,
}

#[derive(Clone, PartialEq, Message)]
struct ClassicValue {
    #[prost(uint64, tag = "1")]
    session_timeout_ms: u64,
    #[prost(message, repeated, tag = "2")]
    protocols: Vec<classic::ProtocolValue>,
}

#[derive(Clone, PartialEq, Message)]
struct TargetValue {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(message, repeated, tag = "2")]
    partitions: Vec<Part>,
}

#[derive(Clone, PartialEq, Message)]
struct FirstPartitionsValue {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(message, repeated, tag = "2")]
    topics: Vec<TopicCount>,
}

#[derive(Clone, PartialEq, Message)]
struct TopicCount {
    #[prost(bytes = "bytes", tag = "1")]
    topic: Bytes,
    #[prost(uint32, tag = "2")]
    partitions: u32,
}

#[derive(Clone, PartialEq, Message)]
struct OffsetValue {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(int64, tag = "2")]
    offset: i64,
    #[prost(sint32, tag = "3")]
    leader_epoch: i32,
    #[prost(string, tag = "4")]
    metadata: String,
    #[prost(int64, tag = "5")]
    at: i64,
}

#[derive(Clone, PartialEq, Message)]
struct MirrorMarkValue {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(sint32, tag = "2")]
    term: i32,
    #[prost(bool, tag = "3")]
    has_moved: bool,
    #[prost(sint64, optional, tag = "4")]
    last_copy: Option<i64>,
}

#[derive(Clone, PartialEq, Message)]
struct EmptyStartValue {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(int64, tag = "2")]
    offset: i64,
    #[prost(fixed64, tag = "3")]
    membership: u64,
}

/// The change that one record makes to a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    /// The group's epoch, and the time since which it has had no members. `None`: the group is deleted.
    Group(Option<(i32, Option<TimestampMs>)>),
    Member(MemberId, Option<Box<Member>>),
    Target(MemberId, Option<BTreeSet<TopicPartition>>),
    Offset(TopicPartition, Option<CommittedOffset>),
    Classic(Option<classic::StoredClassicGroup>),
    /// The number of partitions that each topic had when the group began to read it.
    FirstPartitions(BTreeMap<TopicId, u32>),
    /// The names to which a share group has subscribed. `None`: the group is not a share group.
    ShareGroup(Option<BTreeSet<TopicName>>),
    /// The names of the topics that a consumer group has read.
    TopicNames(BTreeSet<TopicName>),
    /// A record of a share-partition, with its key number.
    ShareState(TopicPartition, u32, Option<ShareRecord>),
    MirrorMark(TopicPartition, Option<MirrorMark>),
    EmptyStart(TopicPartition, Option<EmptyStart>),
}

fn encode_partition(tp: &TopicPartition, since: i32) -> Part {
    Part { topic: Bytes::copy_from_slice(tp.topic.as_bytes()), partition: tp.partition.get(), since }
}

fn parse_partition(part: &Part) -> Result<TopicPartition, String> {
    let topic = TopicId::from_slice(&part.topic).ok_or_else(|| "a topic id is not 16 bytes long".to_owned())?;
    Ok(TopicPartition::new(topic, PartitionId::new(part.partition)))
}

fn record(key: &Key, value: Option<Vec<u8>>) -> CoordinatorRecord {
    CoordinatorRecord { key: key.encode_to_vec().into(), value: value.map(Bytes::from) }
}

fn key(kind: Kind, group: &GroupId) -> Key {
    Key { kind: kind.into(), group: group.as_str().to_owned(), member: String::new(), partition: None, number: 0 }
}

fn member_key(kind: Kind, group: &GroupId, member: &MemberId) -> Key {
    Key { member: member.as_str().to_owned(), ..key(kind, group) }
}

/// Returns the record of a committed offset. `None` is a tombstone.
pub(super) fn offset(group: &GroupId, tp: &TopicPartition, committed: Option<&CommittedOffset>) -> CoordinatorRecord {
    let value = committed.map(|committed| OffsetValue {
        version: VERSION,
        offset: committed.offset.get(),
        leader_epoch: committed.leader_epoch.get(),
        metadata: committed.metadata.clone(),
        at: committed.at.get(),
    });
    record(
        &Key { partition: Some(encode_partition(tp, 0)), ..key(Kind::Offset, group) },
        value.map(|value| value.encode_to_vec()),
    )
}

/// Returns the record of a group's epoch. `empty_since` is the time at which its last member left.
pub(super) fn group(id: &GroupId, epoch: i32, empty_since: Option<TimestampMs>) -> CoordinatorRecord {
    let value = GroupValue { version: VERSION, epoch, empty_since: empty_since.map(TimestampMs::get) };
    record(&key(Kind::Group, id), Some(value.encode_to_vec()))
}

/// Returns a record that changes nothing. A replaced coordinator can't commit it, so a response that waits for it is
/// current.
pub(super) fn barrier() -> CoordinatorRecord {
    record(&Key { kind: Kind::Barrier.into(), ..Key::default() }, None)
}

/// Returns the record of a classic group. `None` is a tombstone: the group is not a classic one any more.
pub(super) fn classic(id: &GroupId, group: Option<&classic::StoredClassicGroup>) -> CoordinatorRecord {
    record(&key(Kind::Classic, id), group.map(classic::encode_group))
}

/// Returns a record of a share-partition. `None` is a tombstone.
pub(super) fn share_state(id: &GroupId, tp: TopicPartition, number: u32, value: Option<Vec<u8>>) -> CoordinatorRecord {
    record(&Key { partition: Some(encode_partition(&tp, 0)), number, ..key(Kind::ShareState, id) }, value)
}

/// Returns the record of a mirror's mark on a partition. `None` is a tombstone.
pub(super) fn mirror_mark(id: &GroupId, tp: TopicPartition, mark: Option<MirrorMark>) -> CoordinatorRecord {
    let partition = Some(encode_partition(&tp, 0));
    let value = mark.map(|mark| MirrorMarkValue {
        version: VERSION,
        term: mark.term.get(),
        has_moved: mark.has_moved,
        last_copy: mark.last_copy.map(Offset::get),
    });
    record(&Key { partition, ..key(Kind::MirrorMark, id) }, value.map(|value| value.encode_to_vec()))
}

/// Returns the record of a group's start in a partition that was empty. `None` is a tombstone.
pub(super) fn empty_start(id: &GroupId, tp: TopicPartition, start: Option<EmptyStart>) -> CoordinatorRecord {
    let partition = Some(encode_partition(&tp, 0));
    let value = start.map(|start| EmptyStartValue {
        version: VERSION,
        offset: start.offset.get(),
        membership: start.membership,
    });
    record(&Key { partition, ..key(Kind::EmptyStart, id) }, value.map(|value| value.encode_to_vec()))
}

fn member_value(member: &Member) -> Vec<u8> {
    let classic = |it: &Arc<ClassicMemberSettings>| ClassicValue {
        session_timeout_ms: u64::try_from(it.session_timeout.as_millis()).unwrap_or(u64::MAX),
        protocols: it.protocols.iter().map(Into::into).collect(),
    };
    let value = MemberValue {
        version: VERSION,
        instance: member.instance.as_ref().map(|instance| instance.as_str().to_owned()),
        rack: member.rack.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        topics: member.subscription.topics.iter().cloned().collect(),
        pattern: member.subscription.pattern.clone(),
        assignor: member.assignor.clone(),
        rebalance_timeout_ms: u64::try_from(member.rebalance_timeout.as_millis()).unwrap_or(u64::MAX),
        epoch: member.epoch.get(),
        previous_epoch: member.previous_epoch.get(),
        assigned: member.assigned.iter().map(|(tp, since)| encode_partition(tp, since.get())).collect(),
        revoking: member.revoking.iter().map(|(tp, since)| encode_partition(tp, since.get())).collect(),
        classic: member.classic.as_ref().map(classic),
        viewer: member.subscription.viewer().map(|viewer| ViewerValue {
            principal: viewer.principal.to_string(),
            address: viewer.address.map(|address| address.to_string()).unwrap_or_default(),
        }),
        share_session_timeout_ms: member
            .share_session_timeout
            .map(|timeout| u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX)),
    };
    value.encode_to_vec()
}

fn target_value(target: &BTreeSet<TopicPartition>) -> Vec<u8> {
    TargetValue { version: VERSION, partitions: target.iter().map(|tp| encode_partition(tp, 0)).collect() }
        .encode_to_vec()
}

fn first_partitions(id: &GroupId, counts: &BTreeMap<TopicId, u32>) -> CoordinatorRecord {
    let one = |(topic, partitions): (&TopicId, &u32)| TopicCount {
        topic: Bytes::copy_from_slice(topic.as_bytes()),
        partitions: *partitions,
    };
    let value = FirstPartitionsValue { version: VERSION, topics: counts.iter().map(one).collect() };
    record(&key(Kind::FirstPartitions, id), (!counts.is_empty()).then(|| value.encode_to_vec()))
}

/// Returns whether the state is consistent with only the first of two records: they are of different groups, or each
/// deletes a committed offset or is about an empty start. The next coordinator deletes the other offsets of a deleted
/// topic.
pub(super) fn are_independent(one: &CoordinatorRecord, other: &CoordinatorRecord) -> bool {
    let (Ok(one_key), Ok(other_key)) = (Key::decode(&*one.key), Key::decode(&*other.key)) else { return false };
    let stands_alone = |record: &CoordinatorRecord, key: &Key| {
        key.kind() == Kind::EmptyStart || (record.value.is_none() && key.kind() == Kind::Offset)
    };
    one_key.group != other_key.group || (stands_alone(one, &one_key) && stands_alone(other, &other_key))
}

/// Returns the records that change the group from `old` to `new`.
pub(super) fn changes(id: &GroupId, old: &Group, new: &Group) -> Vec<CoordinatorRecord> {
    new.check_change(id, old);
    let mut records = Vec::new();
    if (old.epoch, old.empty_since) != (new.epoch, new.empty_since) {
        let is_gone = *new == Group::default();
        let gone = || record(&key(Kind::Group, id), None);
        records.push(if is_gone { gone() } else { group(id, new.epoch, new.empty_since) });
    }
    if old.is_share != new.is_share || old.topic_names != new.topic_names {
        let topics = new.topic_names.iter().map(|name| name.as_str().to_owned()).collect();
        let kind = if old.is_share || new.is_share { Kind::ShareGroup } else { Kind::TopicNames };
        let exists = new.is_share || !new.topic_names.is_empty();
        let value = exists.then(|| TopicNamesValue { version: VERSION, topics }.encode_to_vec());
        records.push(record(&key(kind, id), value));
    }
    if old.first_partitions != new.first_partitions {
        records.push(first_partitions(id, &new.first_partitions));
    }
    if old.members != new.members {
        for (member, after) in differences(&old.members, &new.members) {
            records.push(record(&member_key(Kind::Member, id, member), after.map(|after| member_value(after))));
        }
    }
    if old.target != new.target {
        for (member, after) in differences(&old.target, &new.target) {
            records.push(record(&member_key(Kind::Target, id, member), after.map(|after| target_value(after))));
        }
    }
    records
}

/// Returns the records that change the group from `old` to `new`, and one of its members to `next`. If that is the only
/// member that changes, the others are neither copied nor compared.
pub(super) fn changes_with_member(
    id: &GroupId,
    old: &Group,
    mut new: Group,
    member: &MemberId,
    next: Member,
) -> Vec<CoordinatorRecord> {
    let known = new.members.get(member).map(Arc::as_ref);
    if known == Some(&next) {
        return changes(id, old, &new);
    }
    if old.members != new.members {
        new.members.insert(member.clone(), Arc::new(next));
        return changes(id, old, &new);
    }
    new.check_member(id, member, &next, known);
    let mut records = changes(id, old, &new);
    records.push(record(&member_key(Kind::Member, id, member), Some(member_value(&next))));
    records
}

/// Returns the keys whose values differ, in ascending order and with their new values.
fn differences<'a, V: Eq>(
    old: &'a BTreeMap<MemberId, V>,
    new: &'a BTreeMap<MemberId, V>,
) -> impl Iterator<Item = (&'a MemberId, Option<&'a V>)> {
    old.iter().merge_join_by(new, |(one, _), (other, _)| one.cmp(other)).filter_map(|pair| match pair {
        EitherOrBoth::Both((_, before), (member, after)) => (before != after).then_some((member, Some(after))),
        EitherOrBoth::Left((member, _)) => Some((member, None)),
        EitherOrBoth::Right((member, after)) => Some((member, Some(after))),
    })
}

/// Parses a record. Returns `None` for a kind of record that only newer versions know. `patterns` has the patterns of
/// the members that are known already.
pub(super) fn parse(
    found: &CoordinatorRecord,
    patterns: &mut CompiledPatterns,
) -> Result<Option<(GroupId, Change)>, String> {
    let text = |error: &dyn std::fmt::Display| error.to_string();
    let key = Key::decode(&*found.key).map_err(|error| text(&error))?;
    let kind = Kind::try_from(key.kind).unwrap_or(Kind::Unknown);
    if matches!(kind, Kind::Unknown | Kind::Barrier) {
        return Ok(None);
    }
    let group = GroupId::new(&key.group).map_err(|error| text(&error))?;
    let member = || MemberId::new(&key.member).map_err(|error| text(&error));
    let change = match kind {
        Kind::Unknown | Kind::Barrier => return Ok(None),
        Kind::Group => {
            let value = found.value.as_deref().map(GroupValue::decode).transpose().map_err(|error| text(&error))?;
            Change::Group(value.map(|value| (value.epoch, value.empty_since.map(TimestampMs::new))))
        }
        Kind::Member => {
            let value = found.value.as_deref().map(MemberValue::decode).transpose().map_err(|error| text(&error))?;
            Change::Member(member()?, value.map(|value| parse_member(value, patterns)).transpose()?.map(Box::new))
        }
        Kind::Target => {
            let value = found.value.as_deref().map(TargetValue::decode).transpose().map_err(|error| text(&error))?;
            let target = value
                .map(|value| value.partitions.iter().map(parse_partition).collect::<Result<_, String>>())
                .transpose()?;
            Change::Target(member()?, target)
        }
        Kind::Offset => {
            let tp = parse_partition(&key.partition.ok_or("the key of a committed offset has no partition")?)?;
            let value = found.value.as_deref().map(OffsetValue::decode).transpose().map_err(|error| text(&error))?;
            let committed = value.map(|value| CommittedOffset {
                offset: Offset::new(value.offset),
                leader_epoch: LeaderEpoch::new(value.leader_epoch),
                metadata: value.metadata,
                at: TimestampMs::new(value.at),
            });
            Change::Offset(tp, committed)
        }
        Kind::FirstPartitions => {
            let value = found.value.as_deref().map(FirstPartitionsValue::decode).transpose();
            let topics = value.map_err(|error| text(&error))?.unwrap_or_default().topics;
            let one = |entry: TopicCount| {
                let topic =
                    TopicId::from_slice(&entry.topic).ok_or_else(|| "a topic id is not 16 bytes long".to_owned())?;
                Ok((topic, entry.partitions))
            };
            Change::FirstPartitions(topics.into_iter().map(one).collect::<Result<_, String>>()?)
        }
        Kind::Classic => Change::Classic(found.value.as_deref().map(classic::parse_group).transpose()?),
        Kind::ShareGroup | Kind::TopicNames => {
            let value =
                found.value.as_deref().map(TopicNamesValue::decode).transpose().map_err(|error| text(&error))?;
            let names = value.map(|value| value.topics.iter().map(TopicName::new).collect::<Result<_, _>>());
            let names: Option<BTreeSet<TopicName>> = names.transpose().map_err(|error| text(&error))?;
            if kind == Kind::ShareGroup {
                Change::ShareGroup(names)
            } else {
                Change::TopicNames(names.unwrap_or_default())
            }
        }
        Kind::MirrorMark => {
            let tp = parse_partition(&key.partition.ok_or("the key of a mirror's mark has no partition")?)?;
            let value =
                found.value.as_deref().map(MirrorMarkValue::decode).transpose().map_err(|error| text(&error))?;
            let mark = value.map(|value| MirrorMark {
                term: LeaderEpoch::new(value.term),
                has_moved: value.has_moved,
                last_copy: value.last_copy.map(Offset::new),
            });
            Change::MirrorMark(tp, mark)
        }
        Kind::EmptyStart => parse_empty_start(key.partition.as_ref(), found.value.as_deref())?,
        Kind::ShareState => {
            let tp = parse_partition(&key.partition.ok_or("the key of a queue's state has no partition")?)?;
            Change::ShareState(tp, key.number, found.value.as_deref().map(ShareRecord::decode).transpose()?)
        }
    };
    Ok(Some((group, change)))
}

fn parse_empty_start(partition: Option<&Part>, value: Option<&[u8]>) -> Result<Change, String> {
    let tp = parse_partition(partition.ok_or("the key of an empty start has no partition")?)?;
    let value = value.map(EmptyStartValue::decode).transpose().map_err(|error| error.to_string())?;
    let start = value.map(|value| EmptyStart { offset: Offset::new(value.offset), membership: value.membership });
    Ok(Change::EmptyStart(tp, start))
}

fn parse_viewer(value: ViewerValue) -> Result<ClientIdentity, String> {
    let principal = value.principal.parse::<Principal>().map_err(|error| error.to_string())?;
    let address = match value.address.as_str() {
        "" => None,
        address => Some(address.parse::<IpAddr>().map_err(|error| error.to_string())?),
    };
    Ok(ClientIdentity { principal, address })
}

fn parse_member(value: MemberValue, patterns: &mut CompiledPatterns) -> Result<Member, String> {
    let since = |it: &Part| Ok((parse_partition(it)?, MemberEpoch::new(it.since)));
    let classic = |value: ClassicValue| ClassicMemberSettings {
        session_timeout: Duration::from_millis(value.session_timeout_ms),
        protocols: value.protocols.into_iter().map(Into::into).collect(),
    };
    let viewer = value.viewer.map(parse_viewer).transpose()?;
    Ok(Member {
        instance: value.instance.map(InstanceId::new).transpose().map_err(|error| error.to_string())?,
        rack: value.rack,
        client_id: value.client_id,
        client_host: value.client_host,
        subscription: patterns.compile_recorded(
            Subscription { topics: value.topics.into_iter().collect(), pattern: value.pattern },
            viewer.as_ref(),
        ),
        assignor: value.assignor,
        rebalance_timeout: Duration::from_millis(value.rebalance_timeout_ms),
        epoch: MemberEpoch::new(value.epoch),
        previous_epoch: MemberEpoch::new(value.previous_epoch),
        assigned: value.assigned.iter().map(since).collect::<Result<BTreeMap<_, _>, String>>()?,
        revoking: value.revoking.iter().map(since).collect::<Result<BTreeMap<_, _>, String>>()?,
        classic: value.classic.map(classic).map(Arc::new),
        share_session_timeout: value.share_session_timeout_ms.map(Duration::from_millis),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Write;
    use crate::group::GroupShard;

    #[test]
    fn a_large_write_is_split_between_groups_and_between_deleted_offsets() {
        let [one, other] = ["one", "other"].map(|id| GroupId::new(id).unwrap());
        let deleted =
            |id, index| offset(id, &TopicPartition::new(TopicId::from_u128(7), PartitionId::new(index)), None);
        let target = |member: &str| record(&member_key(Kind::Target, &one, &MemberId::new(member).unwrap()), None);
        let records = vec![target("a"), target("b"), deleted(&one, 0), deleted(&one, 1), deleted(&other, 0)];
        let write = Write { transaction_of: None, records };
        let sizes = |bytes| write.batches::<GroupShard>(bytes).iter().map(|batch| batch.len()).collect::<Vec<_>>();
        assert_eq!([sizes(1), sizes(1 << 20)], [vec![3, 1, 1], vec![5]]);
    }
}

//! Estimates the memory of groups, and how much a request adds to it. [`Creators`](crate::Creators) limits the sum.
//!
//! The sizes include the overhead of maps and timers. They are rounded up, so that a group whose metadata varies by a
//! few bytes seldom grows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use highwater_types::{GroupId, InstanceId, MemberEpoch, MemberId, ProducerId, TopicPartition};

use super::classic::{ClassicGroup, ClassicMember};
use super::record::Change;
use super::shard::GroupShard;
use super::state::{Member, ReplayedGroup};
use super::{Heartbeat, JoinRequest, OffsetCommit, Protocol, Request, ShareRequest, SyncRequest};
use crate::Topics;

pub(super) const GROUP: usize = 1280;
const MEMBER: usize = 1024;
/// The assignments of a classic group are charged with at least this size for each member.
const ASSIGNMENT_MIN: usize = 512;
const PROMISED_ID: usize = 512;
/// A share-partition without its window, which has a limit of its own.
const SHARE_PARTITION: usize = 256;
/// An element of a list or a map, without its text.
const ELEMENT: usize = 64;
/// A partition in an assignment.
const PARTITION: usize = 40;
/// A partition in a target. That includes its place in the member's assignment, which follows without a request that
/// could be rejected.
pub(super) const TARGETED_PARTITION: usize = 2 * PARTITION;
/// What a group notes of a topic that it reads, with the longest name.
pub(super) const TOPIC_MAX: usize = 2 * ELEMENT + 256;

fn of_offset(metadata: &str) -> usize {
    (96 + metadata.len()).next_multiple_of(ELEMENT)
}

fn of_names<'a>(names: impl IntoIterator<Item = &'a str>) -> usize {
    names.into_iter().map(|name| ELEMENT + name.len()).sum()
}

fn of_topics(names: &BTreeSet<String>) -> usize {
    of_names(names.iter().map(String::as_str))
}

fn of_protocols(protocols: &[Protocol]) -> usize {
    protocols.iter().map(|protocol| ELEMENT + protocol.name.len() + protocol.metadata.len()).sum()
}

/// Returns the size of a member that has stated so many bytes.
fn of_member(stated: usize) -> usize {
    MEMBER + stated.next_multiple_of(MEMBER)
}

fn of_classic_member(member: &ClassicMember) -> usize {
    of_member(member.client_id.len() + of_protocols(&member.protocols))
}

/// Returns the size of classic members. `assigned` replaces the size of their assignments.
fn of_classic_members(members: &BTreeMap<MemberId, Arc<ClassicMember>>, assigned: Option<usize>) -> usize {
    let assigned = assigned.unwrap_or_else(|| members.values().map(|member| member.assignment.len()).sum());
    members.values().map(|member| of_classic_member(member)).sum::<usize>()
        + assigned.max(members.len() * ASSIGNMENT_MIN)
}

/// Returns the size of a protocol type, as far as [`GROUP`] does not cover it.
fn of_protocol_type(name: &str) -> usize {
    name.len().saturating_sub(ELEMENT)
}

fn of_live_group(group: &ClassicGroup, assigned: Option<usize>) -> usize {
    of_protocol_type(group.protocol_type()) + of_classic_members(group.all_members(), assigned)
}

impl Member {
    fn stated_bytes(&self) -> usize {
        let protocols = self.classic.as_ref().map_or(0, |classic| of_protocols(&classic.protocols));
        let texts = self.client_id.len() + self.rack.as_ref().map_or(0, String::len) + self.subscription.pattern.len();
        protocols + texts + of_topics(&self.subscription.topics)
    }

    fn bytes(&self) -> usize {
        let partitions = self.revoking.len() * PARTITION;
        of_member(self.stated_bytes()) + self.subscription.compiled_bytes() + partitions
    }
}

/// The part of a group that one record replaces.
pub(super) enum Part {
    Member(MemberId),
    Target(MemberId),
    Offset(TopicPartition),
    /// Everything whose size follows from a number of entries.
    Counted,
    TopicNames,
    /// See [`GroupShard::resize_classic`].
    Classic,
}

impl Part {
    pub(super) fn of(change: &Change) -> Self {
        match change {
            Change::Member(member, _) => Self::Member(member.clone()),
            Change::Target(member, _) => Self::Target(member.clone()),
            Change::Offset(tp, _) => Self::Offset(*tp),
            Change::Group(_)
            | Change::FirstPartitions(_)
            | Change::ShareState(..)
            | Change::MirrorMark(..)
            | Change::EmptyStart(..) => Self::Counted,
            Change::ShareGroup(_) | Change::TopicNames(_) => Self::TopicNames,
            Change::Classic(_) => Self::Classic,
        }
    }
}

impl ReplayedGroup {
    /// Returns the size of the group itself, and of one of its parts.
    pub(super) fn bytes_with(&self, part: &Part) -> usize {
        let of_part = match part {
            Part::Member(id) => self.group.members.get(id).map_or(0, |member| member.bytes()),
            Part::Target(id) => self.group.target.get(id).map_or(0, |target| target.len() * TARGETED_PARTITION),
            Part::Offset(tp) => self.offset_bytes(tp),
            Part::Counted => {
                (self.group.first_partitions.len() + self.mirror_marks.len() + self.empty_starts.len()) * ELEMENT
                    + self.shares.len() * SHARE_PARTITION
            }
            Part::TopicNames => of_names(self.group.topic_names.iter().map(|name| name.as_str())),
            Part::Classic => 0,
        };
        if self.is_blank() { 0 } else { GROUP + of_part }
    }

    /// Returns the size of the committed offset, or of the pending ones if that is larger. So a transaction that
    /// replaces an offset does not make the group grow.
    pub(super) fn offset_bytes(&self, tp: &TopicPartition) -> usize {
        self.offsets.get(tp).map_or(0, |offset| of_offset(&offset.metadata)).max(self.pending_bytes(tp, None))
    }

    fn pending_bytes(&self, tp: &TopicPartition, except: Option<ProducerId>) -> usize {
        let pending = self.offsets.pending_in(tp).filter(|(producer, _)| Some(*producer) != except);
        pending.map(|(_, offset)| of_offset(&offset.metadata)).sum()
    }

    fn commit_growth(&self, offsets: &[OffsetCommit], producer: Option<ProducerId>) -> usize {
        let growth = |OffsetCommit { partition, metadata, .. }: &OffsetCommit| {
            let others = producer.map_or(0, |_| self.pending_bytes(partition, producer));
            (others + of_offset(metadata)).saturating_sub(self.offset_bytes(partition))
        };
        offsets.iter().map(growth).sum()
    }

    /// Returns the member with this id, or else the one with this instance id.
    fn sender(&self, id: Option<&MemberId>, instance: Option<&InstanceId>) -> Option<&Member> {
        let members = &self.group.members;
        let by_instance = || instance.and_then(|_| members.values().find(|known| known.instance.as_ref() == instance));
        id.and_then(|id| members.get(id)).or_else(by_instance).map(Arc::as_ref)
    }

    /// Returns by how many partitions a new member with these `named` topics makes the targets grow. It is not known
    /// yet what a pattern matches, so [`room`](super::room) limits that.
    fn partitions_added_by_join(&self, named: Option<&BTreeSet<String>>, existing: &Topics) -> usize {
        if self.group.members.is_empty() {
            let named = named.into_iter().flatten().filter_map(|name| existing.get(existing.id_of(name)?));
            return named.map(|topic| topic.partitions() as usize).sum();
        }
        // The members of a share group read the same partitions.
        let targets = self.group.target.values().filter(|_| self.group.is_share);
        targets.map(|target| target.len()).max().unwrap_or_default()
    }

    fn heartbeat_growth(&self, request: &Heartbeat, existing: &Topics) -> usize {
        let joins = request.epoch == MemberEpoch::FIRST;
        let (topics, pattern) = (request.subscription.topics.as_ref(), request.subscription.pattern.as_ref());
        let is_unchanged = !joins && topics.is_none() && pattern.is_none() && request.rack.is_none();
        if is_unchanged || request.epoch < MemberEpoch::FIRST {
            return 0;
        }
        let known = self.sender(Some(&request.member), request.instance.as_ref());
        let old = known.map(|known| &known.subscription);
        let stated = request.client_id.len()
            + request.rack.as_ref().or(known.and_then(|known| known.rack.as_ref())).map_or(0, String::len)
            + pattern.or(old.map(|old| &old.pattern)).map_or(0, String::len)
            + topics.or(old.map(|old| &old.topics)).map_or(0, of_topics);
        let Some(known) = known else {
            return if joins {
                of_member(stated) + self.partitions_added_by_join(topics, existing) * TARGETED_PARTITION
            } else {
                0
            };
        };
        // Other topics can have more partitions.
        let reads_more = topics.is_some_and(|topics| !topics.is_subset(&known.subscription.topics))
            || pattern.is_some_and(|pattern| !pattern.is_empty() && *pattern != known.subscription.pattern);
        of_member(stated).saturating_sub(of_member(known.stated_bytes())).max(usize::from(reads_more) * MEMBER)
    }
}

impl GroupShard {
    /// Returns the group that `request` may make grow, and by how many bytes.
    pub(super) fn estimate_growth<'a>(&self, request: &'a Request) -> Option<(&'a GroupId, usize)> {
        let nothing = ReplayedGroup::default();
        let entry = |id| self.groups.get(id).unwrap_or(&nothing);
        Some(match request {
            Request::Heartbeat(heartbeat) => {
                (&heartbeat.group, entry(&heartbeat.group).heartbeat_growth(heartbeat, &self.topics))
            }
            Request::Share(id, ShareRequest::Heartbeat { heartbeat, .. }) => {
                (id, entry(id).heartbeat_growth(heartbeat, &self.topics))
            }
            Request::Join(join) => (&join.group, self.join_growth(entry(&join.group), join)),
            Request::Sync(sync) => (&sync.group, self.sync_growth(sync)),
            Request::CommitOffsets { group, offsets, transaction, .. } => {
                (group, entry(group).commit_growth(offsets, transaction.as_ref().map(|open| open.producer.id)))
            }
            Request::Share(id, ShareRequest::ResetOffsets(offsets)) => {
                let shares = &entry(id).shares;
                (id, offsets.iter().filter(|(tp, _)| !shares.contains_key(tp)).count() * SHARE_PARTITION)
            }
            Request::NoteEmptyStarts(id, ends) => (id, ends.len() * ELEMENT),
            // Only mirrors copy offsets, and only leaders open and save share-partitions. Their state is charged, but
            // is rejected only for a new group.
            Request::CopyOffsets(id, _) | Request::Share(id, _) => (id, 0),
            Request::AwaitNews { .. }
            | Request::ClassicHeartbeat { .. }
            | Request::Leave { .. }
            | Request::FetchOffsets { .. }
            | Request::DeleteOffsets { .. }
            | Request::DeleteUnchangedOffsets(..)
            | Request::ListGroups
            | Request::CountGroups
            | Request::FindQueueStarts { .. }
            | Request::DescribeProgress(_)
            | Request::SampleProgress { .. }
            | Request::DescribeGroup(_)
            | Request::DeleteGroup(_)
            | Request::DescribeMirrorTarget(_) => return None,
        })
    }

    fn join_growth(&self, entry: &ReplayedGroup, request: &JoinRequest) -> usize {
        let stated = request.client_id.len() + of_protocols(&request.protocols);
        let (id, instance) = (request.member.as_ref(), request.instance.as_ref());
        if let Some(known) = entry.sender(id, instance) {
            let reads_more = self.joins_with_more_topics(&entry.group, known, request);
            let after = of_member(stated + of_topics(&known.subscription.topics));
            return after.saturating_sub(of_member(known.stated_bytes())).max(usize::from(reads_more) * MEMBER);
        }
        let live = self.classic.get(&request.group);
        let known = live.and_then(|live| {
            live.all_members().get(id.or_else(|| instance.and_then(|instance| live.member_of_instance(instance)))?)
        });
        let before = known.zip(live).map_or(0, |(known, live)| {
            of_classic_member(known) + ASSIGNMENT_MIN + of_protocol_type(live.protocol_type())
        });
        (of_member(stated) + ASSIGNMENT_MIN + of_protocol_type(&request.protocol_type)).saturating_sub(before)
    }

    fn sync_growth(&self, request: &SyncRequest) -> usize {
        let Some(live) = self.classic.get(&request.group).filter(|_| !request.assignments.is_empty()) else { return 0 };
        let after = of_live_group(live, Some(request.assignments.values().map(Bytes::len).sum()));
        after.saturating_sub(self.classic_bytes.get(&request.group).copied().unwrap_or_default())
    }

    /// Charges the group for its classic members and promised ids, which change without records.
    ///
    /// The charge does not shrink during a rebalance. The members have no assignments then, and must be able to get
    /// them back.
    pub(super) fn resize_classic(&mut self, id: &GroupId) {
        let live = self.classic.get(id);
        let stored =
            self.groups.get(id).and_then(|entry| entry.classic.as_ref()).map_or(0, |stored| {
                of_protocol_type(&stored.protocol_type) + of_classic_members(&stored.members, None)
            });
        let before = self.classic_bytes.remove(id).unwrap_or_default();
        let mut after = stored.max(live.map_or(0, |live| of_live_group(live, None)));
        after += self.timers.count_promised_ids(id) * PROMISED_ID;
        if live.is_some_and(|live| live.has_members() && !live.is_stable()) {
            after = after.max(before);
        }
        if after > 0 {
            self.classic_bytes.insert(id.clone(), after);
        }
        self.creators.resize(id.as_str(), before, after);
    }
}

/// Copies the bytes that a group may keep. As slices, they would keep the whole buffer of their request in memory.
pub(super) fn detach_from_buffer(request: &mut Request) {
    let copy = |bytes: &mut Bytes| *bytes = Bytes::copy_from_slice(bytes);
    if let Request::Join(join) = request {
        join.protocols.iter_mut().for_each(|protocol| copy(&mut protocol.metadata));
    } else if let Request::Sync(sync) = request {
        sync.assignments.values_mut().for_each(copy);
    }
}

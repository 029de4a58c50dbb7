//! Committed offsets: who may commit and fetch them.

use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use highwater_types::{
    Generation, GroupId, InstanceId, MemberEpoch, MemberId, PartitionId, TimestampMs, TopicId, TopicPartition,
};

use super::shard::GroupShard;
use super::state::ReplayedGroup;
use super::{CommittedOffset, Error, OffsetCommit, OffsetsInTransaction, Request, Response, record};
use crate::{Now, TopicInfo, Topics, Write};

/// The member that sends a request, with the epoch that it states. `None`: the sender is not a member.
type StatedMember = Option<(MemberId, MemberEpoch)>;

/// Returns the member with its epoch as a generation, for classic groups.
fn with_generation(who: &StatedMember) -> Option<(MemberId, Generation)> {
    who.as_ref().map(|(member, epoch)| (member.clone(), Generation::new(epoch.get())))
}

impl GroupShard {
    /// Commits offsets. The whole request is rejected if its sender is fenced, or if another member owns one of the
    /// partitions. Otherwise each partition has its own result: an unknown partition does not prevent the others from
    /// being committed.
    pub(super) fn commit(&mut self, now: Now, request: Request) -> Result<(Response, Option<Write>), Error> {
        let Request::CommitOffsets { group: id, member, instance, offsets, transaction } = request else {
            return Ok((Response::Committed(Vec::new()), None));
        };
        if let Some(OffsetsInTransaction { producer, connection: Some(connection) }) = &transaction {
            let (connections, used_at) = self.producer_connections.entry(producer.id).or_default();
            *used_at = now.elapsed;
            if !connections.admit_offsets(*connection) {
                return Err(Error::PossiblyLate(id));
            }
        }
        let instance = instance.filter(|_| member.is_some() || !mutation::is_on(Mutation::EmptyMemberIdUnfenced));
        let nothing = ReplayedGroup::default();
        let entry = self.groups.get(&id).unwrap_or(&nothing);
        match self.classic.get(&id).filter(|classic| classic.has_members()) {
            Some(classic) => {
                classic.check_commit(
                    &id,
                    with_generation(&member).as_ref(),
                    instance.as_ref(),
                    transaction.is_some(),
                )?;
            }
            None => entry.check_commit(&id, &member, instance.as_ref(), transaction.is_some(), &offsets)?,
        }
        let found = offsets.iter().map(OffsetCommit::bytes).sum();
        let max = self.config.classic_bytes_max;
        if found > max {
            return Err(Error::TooLarge { group: id, found, max });
        }
        let results: Vec<_> = offsets.iter().map(|offset| (offset.partition, self.check_offset(offset))).collect();
        // A position in a deleted topic is dropped, as if it had been committed just before the deletion. An error
        // would make clients give up their positions in the other topics too.
        let is_outdated = |tp: &TopicPartition| transaction.is_none() && self.is_replaced_in_generation(&id, tp.topic);
        let taken = offsets.iter().zip(&results).filter(|(_, (tp, result))| result.is_ok() && !is_outdated(tp));
        let taken: Vec<_> = taken.map(|(taken, _)| taken).collect();
        let partitions: Vec<_> = taken.iter().map(|taken| taken.partition).collect();
        let mut marks = self.moved_marks(&id, partitions.iter().copied());
        // These records take effect immediately, but compaction would remove those of an aborted transaction.
        if transaction.is_none() {
            marks.extend(self.note_committed_topics(&id, &partitions));
            marks.extend(entry.start_tombstones(&id, &partitions));
        }
        let records =
            taken.iter().map(|taken| record::offset(&id, &taken.partition, Some(&committed_offset(taken, now.wall))));
        let write = Write {
            transaction_of: transaction.map(|transaction| transaction.producer),
            records: records.chain(marks).collect(),
        };
        if let Some((member, _)) = member {
            self.extend_classic_session(now, &id, &member);
            self.with_classic_group(now, &id, |operation| operation.on_commit(&member));
        }
        Ok((Response::Committed(results), (!write.records.is_empty()).then_some(write)))
    }

    /// Extends the session of a classic member that commits offsets. Members of KIP-848 extend their sessions only by
    /// heartbeats.
    fn extend_classic_session(&mut self, now: Now, id: &GroupId, member: &MemberId) {
        let known = self.groups.get(id).and_then(|entry| entry.group.members.get(member)).cloned();
        if let Some(known) = known.filter(|known| known.classic.is_some()) {
            self.restart_classic_session(now, id, member, &known);
        }
    }

    fn check_offset(&self, commit: &OffsetCommit) -> Result<(), Error> {
        self.topics.check_partition(commit.partition)?;
        let length = commit.metadata.len();
        let max = self.config.metadata_bytes_max;
        if length > max { Err(Error::MetadataTooLarge { length, max }) } else { Ok(()) }
    }

    /// Returns the committed offsets of these partitions. `None`: of all partitions that have one. The response then
    /// names all partitions that were added later, also those without an offset.
    pub(super) fn fetch(
        &self,
        id: &GroupId,
        partitions: Option<Vec<TopicPartition>>,
        require_stable: bool,
        who: &StatedMember,
    ) -> Result<Response, Error> {
        let nothing = ReplayedGroup::default();
        let entry = self.groups.get(id).unwrap_or(&nothing);
        // The classic protocol has no member in this request, so anybody may read the offsets of a classic group.
        if !self.classic.get(id).is_some_and(|classic| classic.has_members()) {
            entry.check_reader(id, who, partitions.as_deref())?;
        }
        let added_to = |(&topic, &first): (&TopicId, &u32)| {
            let added = first..self.topics.get(topic).map_or(0, TopicInfo::partitions);
            added.map(move |index| TopicPartition::new(topic, PartitionId::new(index)))
        };
        let added_later = match &partitions {
            Some(named) => named.iter().filter(|tp| entry.group.was_added_later(tp)).copied().collect(),
            None => {
                let added = entry.group.first_partitions.iter().filter(|&noted| added_to(noted).next().is_some());
                added.filter(|(topic, _)| !self.has_left_topic(id, entry, **topic)).flat_map(added_to).collect()
            }
        };
        let named = partitions.as_deref().unwrap_or_default();
        let (empty_starts, without_start) = (entry.earlier_starts(named), self.without_start(entry, named));
        let partitions = partitions.unwrap_or_else(|| entry.offsets.partitions());
        let found = partitions.into_iter().map(|tp| (tp, entry.offsets.fetch(&tp, require_stable))).collect();
        Ok(Response::Offsets { found, added_later, empty_starts, without_start })
    }
}

impl Topics {
    /// Fails if this broker does not know the partition. Its topic may be too new for that, and state that was stored
    /// now would be removed like that of deleted topics.
    pub(super) fn check_partition(&self, tp: TopicPartition) -> Result<(), Error> {
        let topic = self.get(tp.topic).ok_or(Error::UnknownTopic(tp.topic))?;
        if tp.partition.get() < topic.partitions() { Ok(()) } else { Err(Error::UnknownPartition(tp)) }
    }
}

impl ReplayedGroup {
    /// Checks whether `who` may commit these offsets (T40).
    fn check_commit(
        &self,
        id: &GroupId,
        who: &StatedMember,
        instance: Option<&InstanceId>,
        is_transaction: bool,
        offsets: &[OffsetCommit],
    ) -> Result<(), Error> {
        let is_empty = self.group.members.is_empty();
        let Some((member, found)) = who else {
            // The offsets of a transaction are accepted without group metadata (KIP-447).
            let is_unfenced = is_transaction && instance.is_none();
            return if is_empty || is_unfenced { Ok(()) } else { Err(Error::NonEmpty(id.clone())) };
        };
        if is_empty && found.get() < 0 {
            return Ok(());
        }
        let known = self.group.find_member(id, member, instance)?;
        // The member has given the partition up, and another member owns it by now.
        let is_others = |tp: &TopicPartition| !known.has(tp) && self.group.members.is_owned_by_other(member, tp);
        if offsets.iter().any(|offset| is_others(&offset.partition)) {
            reach::mark(Mark::CommitForOthersPartition);
            if known.classic.is_some() {
                return Err(Error::RebalanceInProgress(id.clone()));
            }
            let group = id.clone();
            let member = member.clone();
            let current = known.epoch;
            let found = *found;
            return Err(Error::FencedEpoch { group, member, current, found });
        }
        self.check_epoch(id, member, *found, offsets.iter().map(|offset| offset.partition))
    }

    /// Checks whether `who` may read the offsets of these partitions. `None`: of all partitions.
    fn check_reader(
        &self,
        id: &GroupId,
        who: &StatedMember,
        partitions: Option<&[TopicPartition]>,
    ) -> Result<(), Error> {
        match who {
            None => Ok(()),
            Some((_, epoch)) if self.group.members.is_empty() && epoch.get() < 0 => Ok(()),
            Some((member, epoch)) => {
                let known = self.group.find_member(id, member, None)?;
                self.check_epoch(id, member, *epoch, partitions.into_iter().flatten().copied())?;
                // Other members own some of all partitions.
                if partitions.is_none() && *epoch < known.epoch {
                    let group = id.clone();
                    return Err(Error::StaleEpoch {
                        group,
                        member: member.clone(),
                        current: known.epoch,
                        found: *epoch,
                    });
                }
                Ok(())
            }
        }
    }

    /// Checks the epoch in which a member commits or fetches offsets.
    ///
    /// Example: a member has owned partition 0 since epoch 1, and partition 1 since epoch 3, in which it is now. A
    /// delayed commit of epoch 2 is accepted for partition 0, because no other member can have committed there since.
    /// It is rejected for partition 1, which another member may have owned in epoch 2.
    fn check_epoch(
        &self,
        id: &GroupId,
        member: &MemberId,
        found: MemberEpoch,
        mut partitions: impl Iterator<Item = TopicPartition>,
    ) -> Result<(), Error> {
        let known = self.group.find_member(id, member, None)?;
        let group = id.clone();
        let member = member.clone();
        let current = known.epoch;
        if known.classic.is_some() {
            let current = Generation::new(current.get());
            let found = Generation::new(found.get());
            return if found == current { Ok(()) } else { Err(Error::IllegalGeneration { group, current, found }) };
        }
        if found > current || current == MemberEpoch::LEAVE_STATIC {
            return Err(Error::FencedEpoch { group, member, current, found });
        }
        // In an older epoch the member may use only partitions that it has owned since then: no other member can have
        // committed their offsets in the meantime.
        let has_kept = |tp: TopicPartition| {
            let since = known.assigned.get(&tp).or_else(|| known.revoking.get(&tp));
            since.is_some_and(|since| *since <= found)
        };
        if found < current && !partitions.all(has_kept) {
            reach::mark(Mark::StaleMemberEpoch);
            return Err(Error::StaleEpoch { group, member, current, found });
        }
        Ok(())
    }
}

impl OffsetCommit {
    /// The approximate size of the offset's record in a batch, in bytes.
    fn bytes(&self) -> usize {
        const FIXED: usize = 64;
        FIXED + self.metadata.len()
    }
}

fn committed_offset(commit: &OffsetCommit, at: TimestampMs) -> CommittedOffset {
    let OffsetCommit { offset, leader_epoch, metadata, .. } = commit;
    CommittedOffset { offset: *offset, leader_epoch: *leader_epoch, metadata: metadata.clone(), at }
}

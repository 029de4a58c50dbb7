//! All groups of one partition of `__consumer_offsets`. The shard passes requests, timers and changes of topics on to
//! the code of the group's protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_types::reach::{self, Mark};
use highwater_types::{GroupId, LeaderEpoch, MemberChangeKind, MemberEpoch, MemberId, Offset, ProducerId};

use super::classic::{ClassicEffects, ClassicGroup, ClassicOperation};
use super::history::MemberHistory;
use super::hold::Holds;
use super::record::{self, Change};
use super::replayed::ReplayedGroups;
use super::room::ShortGroups;
use super::size;
use super::subscription::CompiledPatterns;
use super::timers::{GroupTimers, Timer};
use super::{Action, Error, GroupConfig, JoinRequest, Request, Response};
use crate::transaction::ProducerConnections;
use crate::{
    CoordinatorRecord, CorruptRecord, Creators, Effects, EndMarker, Growth, NewId, Now, ProducerIdentity, RequestId,
    Shard, Topics, Write,
};

type GroupEffects = Effects<Response, Error, Action>;

/// Time between two searches for expired offsets.
const RETENTION_PERIOD: Duration = Duration::from_secs(600);
/// Time after a producer's last commit for which its connections are remembered.
const CONNECTIONS_RETENTION: Duration = Duration::from_secs(3600);

/// The state of all groups in one partition of `__consumer_offsets`.
#[derive(Debug, Clone)]
pub struct GroupShard {
    pub(super) config: GroupConfig,
    pub(super) groups: ReplayedGroups,
    /// Classic groups that have members or promised member ids, with the state that a failover loses.
    pub(super) classic: BTreeMap<GroupId, ClassicGroup>,
    /// The groups in `classic` that are not in `groups`. A classic group has no record before its first generation.
    pub(super) unrecorded_groups: BTreeSet<GroupId>,
    pub(super) topics: Topics,
    pub(super) patterns: CompiledPatterns,
    pub(super) timers: GroupTimers,
    pub(super) history: MemberHistory,
    /// The highest heartbeat number of each KIP-848 member that numbers its heartbeats.
    pub(super) heartbeat_numbers: BTreeMap<GroupId, BTreeMap<MemberId, u64>>,
    /// The connections on which each producer has committed offsets, and the time of its last commit.
    pub(super) producer_connections: BTreeMap<ProducerId, (ProducerConnections, Duration)>,
    pub(super) holds: Holds,
    pub(super) short_groups: ShortGroups,
    /// When a heartbeat has last caused a write: see [`GroupConfig::lease_period`].
    pub(super) lease_renewed_at: Option<Duration>,
    pub(super) creators: Creators,
    /// The bytes with which [`Self::resize_classic`] has charged each group.
    pub(super) classic_bytes: BTreeMap<GroupId, usize>,
    next_retention: Option<Duration>,
    /// The groups for which a transaction has just committed the first offsets in a topic.
    new_readers: BTreeSet<GroupId>,
    /// See [`Shard::set_last_foreign_write`]. `None`: not known.
    last_foreign_write: Option<Duration>,
}

fn non_empty_write(records: Vec<CoordinatorRecord>) -> Option<Write> {
    (!records.is_empty()).then_some(Write { transaction_of: None, records })
}

impl From<ClassicEffects> for GroupEffects {
    fn from(out: ClassicEffects) -> Self {
        Self { write: non_empty_write(out.records), replies: out.replies, actions: Vec::new() }
    }
}

impl GroupShard {
    pub fn new(config: GroupConfig) -> Self {
        Self {
            creators: Creators::new(config.bytes_max),
            classic_bytes: BTreeMap::new(),
            config,
            groups: ReplayedGroups::default(),
            classic: BTreeMap::new(),
            unrecorded_groups: BTreeSet::new(),
            topics: Topics::default(),
            patterns: CompiledPatterns::default(),
            timers: GroupTimers::default(),
            history: MemberHistory::default(),
            heartbeat_numbers: BTreeMap::new(),
            producer_connections: BTreeMap::new(),
            holds: Holds::default(),
            short_groups: ShortGroups::default(),
            lease_renewed_at: None,
            next_retention: None,
            new_readers: BTreeSet::new(),
            last_foreign_write: None,
        }
    }

    #[cfg(test)]
    pub(super) fn groups(&self) -> &BTreeMap<GroupId, Box<super::state::ReplayedGroup>> {
        &self.groups
    }

    /// Applies the change of one record. `position` is the record's offset in the coordinator's log.
    fn apply(&mut self, position: Offset, id: GroupId, mut change: Change, transaction_of: Option<ProducerIdentity>) {
        if matches!(change, Change::Member(..) | Change::Target(..)) {
            self.holds.note_change(&id);
        }
        let is_classic = matches!(change, Change::Classic(_));
        if let Change::Classic(stored) = &mut change {
            // If the live group is equal, its members are shared, so that their metadata is in memory only once.
            let live = self.classic.get(&id).map(ClassicGroup::to_stored);
            if live == *stored {
                *stored = live;
            }
        }
        self.groups.apply(position, &id, change, transaction_of, &mut self.creators);
        if is_classic {
            self.resize_classic(&id);
        }
        self.update_unrecorded(&id);
    }

    /// Updates `unrecorded_groups` after the group may have entered or left `groups` or `classic`.
    fn update_unrecorded(&mut self, id: &GroupId) {
        if self.classic.contains_key(id) && !self.groups.contains_key(id) {
            self.unrecorded_groups.insert(id.clone());
        } else {
            self.unrecorded_groups.remove(id);
        }
    }

    /// Returns the number of groups of both protocols, with or without members.
    pub(super) fn group_count(&self) -> usize {
        self.groups.len() + self.unrecorded_groups.len()
    }

    /// Rejects a request that would create a group while this shard has as many as it may.
    fn check_group_count(&self, request: &Request) -> Result<(), Error> {
        let (found, max) = (self.group_count(), self.config.groups_max);
        match self.new_group(request) {
            Some(group) if found >= max => Err(Error::TooManyGroups { group: group.clone(), found, max }),
            _ => Ok(()),
        }
    }

    /// Returns the group that `request` may create.
    fn new_group<'a>(&self, request: &'a Request) -> Option<&'a GroupId> {
        let group = match request {
            Request::Join(join) => &join.group,
            Request::Heartbeat(heartbeat) if heartbeat.epoch == MemberEpoch::FIRST => &heartbeat.group,
            Request::CommitOffsets { group, offsets, .. } if !offsets.is_empty() => group,
            Request::CopyOffsets(group, _) => group,
            Request::Share(group, request) if request.may_create_group() => group,
            _ => return None,
        };
        (!self.groups.contains_key(group) && !self.classic.contains_key(group)).then_some(group)
    }

    /// Runs an operation on a classic group. Begins a new one if there is none in memory. Returns the operation's
    /// result, and the records and replies that follow from it.
    pub(super) fn with_classic_group<R>(
        &mut self,
        now: Now,
        id: &GroupId,
        act: impl FnOnce(&mut ClassicOperation<'_>) -> R,
    ) -> (R, ClassicEffects) {
        let mut group = self.classic.remove(id).unwrap_or_else(|| {
            let entry = self.groups.get(id);
            ClassicGroup::new(
                entry.map_or(0, |entry| entry.group.epoch),
                entry.and_then(|entry| entry.classic.as_ref()),
            )
        });
        let mut out = ClassicEffects::default();
        let config = &self.config;
        // The first members of a mirrored group have waited for those at the source, so they are all here.
        let has_waited =
            self.groups.get(id).is_some_and(|entry| entry.group.epoch == 0 && !entry.mirror_marks.is_empty());
        let initial_delay = if has_waited { Duration::ZERO } else { config.classic_initial_delay };
        let timers = &mut self.timers;
        let history = &mut self.history;
        let result =
            ClassicOperation { id, now, config, initial_delay, timers, history, group: &mut group, out: &mut out }
                .checked(act);
        if !group.is_idle() {
            self.classic.insert(id.clone(), group);
        }
        self.update_unrecorded(id);
        (result, out)
    }

    /// Handles a request that never has to wait for its response.
    fn handle_immediately(&mut self, now: Now, request: Request) -> Result<(Response, Option<Write>), Error> {
        let written = |response, records| Ok((response, non_empty_write(records)));
        match request {
            Request::Heartbeat(request) => {
                let (reply, records) = self.heartbeat(now, request)?;
                written(Response::Heartbeat(reply), records)
            }
            Request::CommitOffsets { .. } => self.commit(now, request),
            Request::FetchOffsets { group, partitions, require_stable, member } => {
                // An exactly-once application would repeat records from an outdated offset.
                let barrier = require_stable.then(record::barrier).into_iter().collect();
                Ok((self.fetch(&group, partitions, require_stable, &member)?, non_empty_write(barrier)))
            }
            Request::NoteEmptyStarts(group, ends) => written(Response::Noted, self.note_empty_starts(&group, &ends)),
            Request::DeleteOffsets { group, partitions } => {
                let records = self.delete_offsets(&group, &partitions)?;
                written(Response::Deleted, records)
            }
            Request::DeleteUnchangedOffsets(group, offsets) => {
                written(Response::Deleted, self.delete_unchanged_offsets(&group, &offsets))
            }
            Request::CountGroups => Ok((Response::Counted(self.count()), None)),
            Request::FindQueueStarts { topics, mirrored } => {
                Ok((Response::QueueStarts(self.share_partitions().queue_starts(&topics, &mirrored)), None))
            }
            Request::DescribeProgress(group) => Ok((Response::Progress(self.progress(now, group.as_ref())?), None)),
            Request::SampleProgress { idle_weight_max } => Ok((self.sample_progress(now, idle_weight_max), None)),
            Request::ListGroups => Ok((Response::Groups(self.list()), None)),
            Request::DescribeGroup(group) => Ok((Response::Group(self.describe(&group)?), None)),
            Request::DeleteGroup(group) => {
                let records = self.delete_group(&group)?;
                written(Response::Deleted, records)
            }
            Request::Share(group, request) => {
                let (response, records) = self.handle_share(now, &group, request)?;
                written(Response::Share(response), records)
            }
            Request::DescribeMirrorTarget(group) => Ok((Response::MirrorTarget(self.mirror_target(&group)), None)),
            Request::CopyOffsets(group, copy) => written(Response::Copied, self.copy_offsets(now, &group, copy)?),
            // `handle` has already dealt with these requests.
            Request::AwaitNews { .. }
            | Request::Join(_)
            | Request::Sync(_)
            | Request::ClassicHeartbeat { .. }
            | Request::Leave { .. } => Ok((Response::Alive, None)),
        }
    }

    /// Handles a request of a classic member in a KIP-848 group.
    fn handle_translated(&mut self, now: Now, request_id: RequestId, request: Request) -> GroupEffects {
        let replaced = match &request {
            Request::Join(request) => self.last_member_replaced_by(request),
            _ => None,
        };
        let request = match (request, replaced) {
            (Request::Join(request), Some(old)) => return self.join_after_removal(now, request_id, &old, request),
            (request, _) => request,
        };
        let (reply, records) = match self.translate(now, request) {
            Ok((response, records)) => (Ok(response), records),
            Err(error) => (Err(error), Vec::new()),
        };
        ClassicEffects { records, replies: vec![(request_id, reply)] }.into()
    }

    /// Removes the last KIP-848 member, then lets the classic member that takes its place join. The group is a classic
    /// one from then on.
    fn join_after_removal(
        &mut self,
        now: Now,
        request_id: RequestId,
        old: &MemberId,
        request: JoinRequest,
    ) -> GroupEffects {
        let id = request.group.clone();
        let mut records = self.remove_last_member(now, &id, old);
        let ((), out) = self.with_classic_group(now, &id, |operation| operation.join(request_id, request));
        records.extend(out.records);
        ClassicEffects { records, replies: out.replies }.into()
    }

    /// Adapts all groups to the current topics. `before` are the earlier ones, if this coordinator knows them.
    fn follow_topics(&mut self, now: Now, before: Option<&Topics>) -> GroupEffects {
        let mut out = self.rebalance_readers_of_replaced_topics(now);
        out.records.extend(self.topic_change_records(now, before));
        out.into()
    }

    /// Returns the records that follow from a change of topics: new target assignments, new topics of share groups, and
    /// tombstones for the offsets of deleted topics. `before` are the topics before the change, if this coordinator
    /// knows them.
    fn topic_change_records(&mut self, now: Now, before: Option<&Topics>) -> Vec<CoordinatorRecord> {
        let (mut records, mut spent) = (Vec::new(), 0);
        for (id, entry) in self.groups.iter() {
            if !entry.group.members.is_empty() || entry.group.is_share {
                let mut after = entry.group.clone();
                after.adopt_created_topics(&self.topics);
                if !after.members.is_empty() {
                    let is_short = self.assign_to_topics(id, &mut after, before, &mut spent);
                    self.short_groups.set(now, id, is_short);
                }
                after.remember_topic_names(&self.topics);
                records.extend(record::changes(id, &entry.group, &after));
            } else {
                records.extend(self.note_topic_change(id, entry, before));
            }
            let gone = entry.offsets.keys().filter(|tp| self.topics.get(tp.topic).is_none());
            records.extend(gone.map(|tp| record::offset(id, tp, None)));
            let gone = entry.empty_starts.keys().filter(|tp| self.topics.get(tp.topic).is_none());
            records.extend(entry.start_tombstones(id, gone));
            records.extend(entry.share_tombstones(id, |topic| self.topics.get(topic).is_none()));
            records.extend(entry.mirror_tombstones(id, |topic| self.topics.get(topic).is_none()));
        }
        records
    }
}

impl Shard for GroupShard {
    type Request = Request;
    type Response = Response;
    type Error = Error;
    type Action = Action;

    fn replay(
        &mut self,
        offset: Offset,
        transaction_of: Option<ProducerIdentity>,
        record: &CoordinatorRecord,
    ) -> Result<(), CorruptRecord> {
        match record::parse(record, &mut self.patterns) {
            Ok(Some((group, change))) => {
                self.apply(offset, group, change, transaction_of);
                Ok(())
            }
            Ok(None) => self.creators.replay(record).map_err(|problem| CorruptRecord { offset, problem }),
            Err(problem) => Err(CorruptRecord { offset, problem }),
        }
    }

    fn replay_marker(&mut self, _: Offset, marker: EndMarker) {
        let ended = self.groups.end_transaction(marker, &mut self.creators);
        self.new_readers.extend(ended.new_readers);
        ended.removed.iter().for_each(|id| self.update_unrecorded(id));
    }

    fn set_last_foreign_write(&mut self, time: Duration) {
        self.last_foreign_write = Some(time);
    }

    fn loaded(&mut self, now: Now, _: LeaderEpoch, topics: &Topics) -> GroupEffects {
        self.topics = topics.clone();
        self.timers = GroupTimers::default();
        self.classic = BTreeMap::new();
        self.unrecorded_groups = BTreeSet::new();
        self.heartbeat_numbers = BTreeMap::new();
        self.holds = Holds::default();
        self.next_retention = Some(now.elapsed + RETENTION_PERIOD);
        for (id, entry) in self.groups.iter() {
            for (member, known) in entry.group.members.iter() {
                // A session begins when the former coordinator has certainly stopped responding. The log tells when
                // that was only for members whose heartbeats renew its lease. They still need time to find this
                // coordinator.
                let renews_lease = known.classic.is_none() && known.share_session_timeout.is_none();
                let last_write = self.last_foreign_write.filter(|_| renews_lease).unwrap_or(now.elapsed);
                let timeout = known.session_timeout(&self.config);
                let session = (last_write + self.config.lease_period() + timeout).max(now.elapsed + timeout / 2);
                self.timers.set(id, Timer::Session(member.clone()), Some(session));
                if !known.revoking.is_empty() {
                    reach::mark(Mark::LoadedWhileRevoking);
                    let rebalance = now.elapsed + known.rebalance_timeout;
                    self.timers.set(id, Timer::Rebalance(member.clone()), Some(rebalance));
                }
            }
        }
        let classic: Vec<GroupId> =
            self.groups.iter().filter(|(_, entry)| entry.classic.is_some()).map(|(id, _)| id.clone()).collect();
        for id in classic {
            self.with_classic_group(now, &id, |operation| operation.resume());
        }
        self.follow_topics(now, None)
    }

    fn handle(&mut self, now: Now, request_id: RequestId, mut request: Request) -> GroupEffects {
        if let Err(error) = self.check_group_type(&request).and_then(|()| self.check_group_count(&request)) {
            return Effects { replies: vec![(request_id, Err(error))], ..Effects::default() };
        }
        size::detach_from_buffer(&mut request);
        let resized = match &request {
            Request::Join(JoinRequest { group, .. }) | Request::Leave { group, .. } => Some(group.clone()),
            _ => None,
        };
        let is_translated = self.is_translated(&request);
        let effects = match request {
            request if is_translated => self.handle_translated(now, request_id, request),
            Request::AwaitNews { group, member } => {
                Effects { replies: self.await_news(request_id, &group, &member), ..Effects::default() }
            }
            Request::Join(request) => {
                let id = request.group.clone();
                self.with_classic_group(now, &id, |operation| operation.join(request_id, request)).1.into()
            }
            Request::Sync(request) => {
                let id = request.group.clone();
                let ((), mut out) = self.with_classic_group(now, &id, |operation| operation.sync(request_id, request));
                if !out.records.is_empty() {
                    out.records.extend(self.note_classic_topics(&id));
                }
                out.into()
            }
            Request::ClassicHeartbeat { group, member, generation, instance } => {
                let beat = |operation: &mut ClassicOperation<'_>| {
                    let taken = operation.heartbeat(&member, instance.as_ref(), generation);
                    operation.reply(request_id, taken.map(|()| Response::Alive));
                };
                self.with_classic_group(now, &group, beat).1.into()
            }
            Request::Leave { group, members } => {
                let leave = |operation: &mut ClassicOperation<'_>| {
                    let left = operation.leave(members);
                    operation.reply(request_id, Ok(Response::Left(left)));
                };
                self.with_classic_group(now, &group, leave).1.into()
            }
            request => {
                let (reply, write) = match self.handle_immediately(now, request) {
                    Ok((response, write)) => (Ok(response), write),
                    Err(error) => (Err(error), None),
                };
                Effects { write, replies: vec![(request_id, reply)], actions: Vec::new() }
            }
        };
        if let Some(id) = resized {
            self.resize_classic(&id);
        }
        effects
    }

    fn growth<'a>(&self, request: &'a Request) -> Option<Growth<'a>> {
        let (id, bytes) = self.estimate_growth(request)?;
        let free = self.config.groups_max.saturating_sub(self.group_count());
        let new = self.new_group(request).map(|_| NewId { free, setting: "limits.groups_per_coordinator_max" });
        let bytes = bytes + if new.is_some() { size::GROUP } else { 0 };
        (bytes > 0).then_some(Growth { id: id.as_str(), bytes, new })
    }

    fn creators(&mut self) -> Option<&mut Creators> {
        Some(&mut self.creators)
    }

    fn next_timer(&self) -> Option<Duration> {
        // The state changes only when records are replayed, so news can't be part of the effects that cause it.
        let news = (self.holds.has_changes() || !self.new_readers.is_empty()).then_some(Duration::ZERO);
        [news, self.timers.first(), self.next_retention, self.short_groups.retry_at].into_iter().flatten().min()
    }

    fn on_time(&mut self, now: Now) -> GroupEffects {
        let mut all = ClassicEffects { replies: self.announce_news(), ..ClassicEffects::default() };
        for id in std::mem::take(&mut self.new_readers) {
            let entry = self.groups.get(&id).filter(|entry| !entry.has_members());
            all.records.extend(entry.into_iter().flat_map(|entry| self.note_topics_of_offsets(&id, entry)));
        }
        let mut gone: BTreeMap<GroupId, Vec<(MemberId, MemberChangeKind)>> = BTreeMap::new();
        let (mut resized, mut paused) = (BTreeSet::new(), BTreeSet::new());
        while let Some((group, timer)) = self.timers.pop_due(now.elapsed) {
            resized.insert(group.clone());
            match timer {
                Timer::Session(member) => {
                    gone.entry(group).or_default().push((member, MemberChangeKind::SessionExpired))
                }
                Timer::Rebalance(member) => {
                    gone.entry(group).or_default().push((member, MemberChangeKind::MissedRebalance))
                }
                Timer::Assignment => _ = paused.insert(group),
                // A classic member was promised an id in a KIP-848 group, and has not joined with it. There is nothing
                // else to remove.
                Timer::PromisedId(_) if !self.classic.contains_key(&group) => {}
                timer if !self.classic.contains_key(&group) => {
                    debug_assert!(false, "{timer:?} of group {group:?} is due, but the group has no classic members");
                }
                timer => {
                    let ((), out) = self.with_classic_group(now, &group, |operation| operation.on_timer(&timer));
                    all.records.extend(out.records);
                    all.replies.extend(out.replies);
                }
            }
        }
        // The pause of a group in `gone` has ended, so the removal of its members assigns.
        for id in paused.iter().filter(|id| !gone.contains_key(*id)) {
            all.records.extend(self.end_assignment_pause(now, id));
        }
        for (id, members) in gone {
            let before = self.groups.copy_of(&id);
            all.records.extend(self.remove_members(
                now,
                &id,
                &before,
                members.iter().map(|(member, why)| (member, *why)),
            ));
        }
        resized.iter().for_each(|id| self.resize_classic(id));
        let (assigned, report) = self.assign_waiting_partitions(now, &resized);
        all.records.extend(assigned);
        let mut actions = Vec::from_iter(report);
        if self.next_retention.is_some_and(|at| at <= now.elapsed) {
            self.next_retention = Some(now.elapsed + RETENTION_PERIOD);
            let (tombstones, evicted) = self.expire_offsets(now);
            all.records.extend(tombstones);
            if !evicted.is_empty() {
                actions.push(Action::ReportEvictions(evicted));
            }
            self.producer_connections.retain(|_, (_, used_at)| now.elapsed < *used_at + CONNECTIONS_RETENTION);
        }
        Effects { actions, ..GroupEffects::from(all) }
    }

    fn on_topics(&mut self, now: Now, topics: &Topics) -> GroupEffects {
        let before = std::mem::replace(&mut self.topics, topics.clone());
        self.follow_topics(now, Some(&before))
    }

    /// Retention waits for this response, and has to be able to free a full disk.
    fn is_served_without_appends(request: &Request) -> bool {
        matches!(request, Request::FindQueueStarts { .. })
    }

    fn may_split(before: &CoordinatorRecord, after: &CoordinatorRecord) -> bool {
        record::are_independent(before, after)
    }
}

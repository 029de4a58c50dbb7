//! Requests about consumer groups: membership in the protocol of KIP-848 and in the classic one, offsets, and
//! descriptions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use highwater_coordination::group::{
    CommittedOffset, DescribedGroup, Error, GroupKind, Heartbeat, HeartbeatReply, JoinReply, JoinRequest,
    LeavingMember, LeftMember, ListedGroup, OffsetCommit, OffsetsInTransaction, Request, Response, SyncReply,
    SyncRequest, Unstable,
};
use highwater_coordination::{ProducerIdentity, partition_for_id};
use highwater_diagnostics::ResourceKind;
use highwater_metadata::ClusterImage;
use highwater_replica::partition::Verification;
use highwater_security::{CLUSTER_NAME, Operation, Relay, ResourceType};
use highwater_types::{
    BrokerId, ErrorCode, GROUPS_TOPIC, Generation, GroupId, HostPort, InstanceId, LeaderEpoch, MemberEpoch, MemberId,
    Offset, PUBLISHER_PREFIX, RequestError, TRANSACTIONS_TOPIC, TopicName, TopicPartition, TransactionalId,
};
use tokio::time::Instant;

use super::{Caller, ConnectionNumber, CoordinatorRequests, names, unexpected_response};
use crate::audit::{AUDIT_BACKLOG, AdminChange, OUTSIDE_COMMIT, list, partition_names, partition_offsets};
use crate::coordinator::{CallError, GroupLag};

/// The action in the audit lines about removed members.
const REMOVE_MEMBER: &str = "remove group member";
/// The longest time by which noting empty partitions delays a fetch of offsets.
const EMPTY_START_TIMEOUT: Duration = Duration::from_secs(1);
const EMPTY_START_RETRY: Duration = Duration::from_millis(50);

/// The broker that coordinates a group or a transactional id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundCoordinator {
    pub broker: BrokerId,
    /// The broker's address under the name of the caller's listener.
    pub endpoint: HostPort,
}

/// The response to a JoinGroup request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JoinResult {
    Joined(JoinReply),
    /// The member is new. It has to join again with this id (KIP-394).
    MemberIdRequired(MemberId),
}

/// Offsets that a group commits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitOffsets {
    pub group: GroupId,
    /// `None`: the client is not a member. That is allowed while the group has no members, and in transactions
    /// that state no instance id either.
    pub member: Option<(MemberId, MemberEpoch)>,
    pub instance: Option<InstanceId>,
    pub offsets: Vec<OffsetCommit>,
}

/// Asks which offsets a group has committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchOffsets {
    pub group: GroupId,
    /// `None`: all partitions with a committed offset.
    pub partitions: Option<Vec<TopicPartition>>,
    /// Offsets that an open transaction is about to change are rejected instead of returned (KIP-447).
    pub require_stable: bool,
    pub member: Option<(MemberId, MemberEpoch)>,
}

/// The response to [`FetchOffsets`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedOffsets {
    /// `None`: nothing is committed for this partition.
    pub offsets: Vec<(TopicPartition, Result<Option<CommittedOffset>, RequestError>)>,
    /// Partitions that were added after the group had begun to read their topic. If the request has named no
    /// partitions, `offsets` lacks those without a commit.
    pub added_later: BTreeSet<TopicPartition>,
    /// The offsets at which earlier members began in the requested partitions that were empty.
    pub empty_starts: BTreeMap<TopicPartition, Offset>,
    /// The partitions to pass to [`CoordinatorRequests::note_empty_starts`].
    pub without_start: BTreeSet<TopicPartition>,
}

/// The result of a commit, partition by partition.
pub type CommitResults = Vec<(TopicPartition, Result<(), RequestError>)>;

pub(super) fn commit_results(results: Vec<(TopicPartition, Result<(), Error>)>) -> CommitResults {
    let convert = |error: Error| RequestError::new(error.code(), error.to_string());
    results.into_iter().map(|(tp, result)| (tp, result.map_err(convert))).collect()
}

impl CoordinatorRequests {
    /// Finds the coordinator of a group. Creates the internal topic of groups if it does not exist yet.
    pub async fn find_group_coordinator(&self, caller: &Caller, group: &str) -> Result<FoundCoordinator, RequestError> {
        names::any_group_id(group)?;
        self.access().check_group(caller, Operation::Describe, group)?;
        self.coordinators.create_groups_topic().await?;
        coordinator_of(&self.partitions.image(), GROUPS_TOPIC, group, &caller.listener)
    }

    /// Finds the coordinator of a transactional id. Creates the internal topic of transactions if it does not exist
    /// yet.
    pub async fn find_transaction_coordinator(
        &self,
        caller: &Caller,
        id: &str,
    ) -> Result<FoundCoordinator, RequestError> {
        names::transactional_id(id)?;
        self.access().check(caller, Operation::Describe, ResourceType::TransactionalId, id)?;
        self.coordinators.create_transactions_topic().await?;
        coordinator_of(&self.partitions.image(), TRANSACTIONS_TOPIC, id, &caller.listener)
    }

    async fn ask_group(&self, group: &GroupId, request: Request) -> Result<Response, RequestError> {
        self.coordinators.groups.call_for(group.as_str(), request).await.map_err(|error| self.group_error(error))
    }

    /// Does the same as [`ask_group`](Self::ask_group) for a member of the group.
    async fn ask_as_member(
        &self,
        caller: &Caller,
        group: &GroupId,
        request: Request,
    ) -> Result<Response, RequestError> {
        let joins = match &request {
            Request::Heartbeat(heartbeat) => heartbeat.epoch == MemberEpoch::FIRST,
            request => matches!(request, Request::Join(_)),
        };
        let note = |error: &RequestError| self.note_error(caller, ResourceKind::Group, group.as_str(), error);
        if joins {
            self.mirrors.admit_member(group).await.inspect_err(note)?;
        }
        let response = self.coordinators.groups.call_as(caller.limited_user(), group.as_str(), request).await;
        response.map_err(|error| self.group_error(error)).inspect_err(note)
    }

    /// Keeps a member of a KIP-848 group alive, lets it join or leave, and returns its assignment. Fails if the caller
    /// may not see a topic that the heartbeat names. A pattern matches only topics that the caller may see, whatever
    /// `heartbeat.viewer` says.
    pub async fn group_heartbeat(
        &self,
        caller: &Caller,
        mut heartbeat: Heartbeat,
    ) -> Result<HeartbeatReply, RequestError> {
        self.check_heartbeat(caller, &heartbeat)?;
        self.check_partition_count(heartbeat.owned.as_ref().map_or(0, BTreeSet::len))?;
        heartbeat.viewer = self.access().viewer(caller);
        let group = heartbeat.group.clone();
        match self.ask_as_member(caller, &group, Request::Heartbeat(heartbeat)).await? {
            Response::Heartbeat(response) => Ok(response),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Does the same as [`group_heartbeat`](Self::group_heartbeat), but holds the reply for as long as the coordinator
    /// allows, counted from `arrived`. Returns immediately when there is news for the member, when the coordinator
    /// moves, or when `interrupt` is ready.
    pub async fn held_group_heartbeat(
        &self,
        caller: &Caller,
        heartbeat: Heartbeat,
        arrived: Instant,
        interrupt: impl Future<Output = ()>,
    ) -> Result<HeartbeatReply, RequestError> {
        let after_hold = heartbeat.after_hold();
        let reply = self.group_heartbeat(caller, heartbeat).await?;
        if reply.hold.is_zero() {
            return Ok(reply);
        }
        let await_news = Request::AwaitNews { group: after_hold.group.clone(), member: after_hold.member.clone() };
        // The reply is sent unchanged if there is no news. So the end of a hold never waits for the coordinator.
        let has_news = tokio::select! {
            biased;
            () = interrupt => false,
            () = tokio::time::sleep_until(arrived + reply.hold) => false,
            news = self.ask_group(&after_hold.group, await_news) => matches!(news, Ok(Response::News(true))),
        };
        if has_news { self.group_heartbeat(caller, after_hold).await } else { Ok(reply) }
    }

    /// Checks that the caller may be a member of the group, and may see the topics that it names.
    pub(super) fn check_heartbeat(&self, caller: &Caller, heartbeat: &Heartbeat) -> Result<(), RequestError> {
        self.access().check_group(caller, Operation::Read, heartbeat.group.as_str())?;
        // Invalid names are not checked against the ACLs: no topic can have one, and denials of long names would fill
        // the log.
        for name in heartbeat.subscription.topics.iter().flatten().filter(|name| TopicName::new(name).is_ok()) {
            self.access().check_topic(caller, Operation::Describe, name)?;
        }
        Ok(())
    }

    /// Creates a unique member id that begins with the name of its client or its instance.
    pub fn new_member_id(&self, client_id: &str, instance: Option<&InstanceId>) -> Result<MemberId, RequestError> {
        let random = self.entropy.next_u128();
        let name = instance.map_or(client_id, InstanceId::as_str);
        // The name may be too long for an id.
        MemberId::new(format!("{name}-{random:032x}")).or_else(|_| names::member_id(&format!("{random:032x}")))
    }

    /// Joins a classic group. Returns once all members of the next generation have joined.
    pub async fn join_group(&self, caller: &Caller, request: JoinRequest) -> Result<JoinResult, RequestError> {
        self.access().check_group(caller, Operation::Read, request.group.as_str())?;
        let group = request.group.clone();
        match self.ask_as_member(caller, &group, Request::Join(request)).await? {
            Response::Joined(response) => Ok(JoinResult::Joined(response)),
            Response::MemberIdRequired(member) => Ok(JoinResult::MemberIdRequired(member)),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Fetches a member's assignment in a classic group. Returns once the leader has sent the assignments.
    pub async fn sync_group(&self, caller: &Caller, request: SyncRequest) -> Result<SyncReply, RequestError> {
        self.access().check_group(caller, Operation::Read, request.group.as_str())?;
        let group = request.group.clone();
        match self.ask_as_member(caller, &group, Request::Sync(request)).await? {
            Response::Synced(response) => Ok(response),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Keeps a member of a classic group alive.
    pub async fn classic_heartbeat(
        &self,
        caller: &Caller,
        group: GroupId,
        member: MemberId,
        generation: Generation,
        instance: Option<InstanceId>,
    ) -> Result<(), RequestError> {
        self.access().check_group(caller, Operation::Read, group.as_str())?;
        let request = Request::ClassicHeartbeat { group: group.clone(), member, generation, instance };
        match self.ask_as_member(caller, &group, request).await? {
            Response::Alive => Ok(()),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Removes members from a group. Each has a result of its own.
    ///
    /// Members that are named by their instance id are written to the audit log. Static members do not leave when they
    /// shut down, so that is how Kafka's tools remove them.
    pub async fn leave_group(
        &self,
        caller: &Caller,
        group: GroupId,
        members: Vec<LeavingMember>,
    ) -> Result<Vec<LeftMember>, RequestError> {
        self.access().check_group(caller, Operation::Read, group.as_str())?;
        let asked = list(members.iter().filter_map(|member| member.instance.as_ref()), ", ", ToString::to_string);
        if asked.is_empty() {
            return self.remove_members(group, members).await;
        }
        let change = AdminChange::begin(caller, REMOVE_MEMBER, group.as_str())?.with_details(asked);
        let left = match self.remove_members(group, members).await {
            Ok(left) => left,
            Err(error) => return change.end(Err(error)),
        };
        let named = || left.iter().filter_map(|left| Some((left.asked.instance.as_ref()?, &left.result)));
        let removed = list(named().filter(|(_, result)| result.is_ok()), ", ", |(instance, _)| instance.to_string());
        // The client gets a result for each member.
        let _ = match named().find_map(|(_, result)| result.as_ref().err()) {
            Some(error) if removed.is_empty() => change.end(Err(RequestError::new(error.code(), error.to_string()))),
            _ => change.with_details(removed).end(Ok(())),
        };
        Ok(left)
    }

    async fn remove_members(
        &self,
        group: GroupId,
        members: Vec<LeavingMember>,
    ) -> Result<Vec<LeftMember>, RequestError> {
        match self.ask_group(&group, Request::Leave { group: group.clone(), members }).await? {
            Response::Left(members) => Ok(members),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Removes a member for an administrator, and writes that to the audit log.
    pub async fn remove_group_member(
        &self,
        caller: &Caller,
        group: GroupId,
        member: LeavingMember,
    ) -> Result<(), RequestError> {
        self.access().check_group(caller, Operation::Read, group.as_str())?;
        let name = member.instance.as_ref().map(InstanceId::as_str).or(member.member.as_ref().map(MemberId::as_str));
        let change = AdminChange::begin(caller, REMOVE_MEMBER, group.as_str())?
            .with_details(name.unwrap_or_default().to_owned());
        change.end(self.remove_members(group, vec![member]).await.and_then(|left| {
            let result = left.into_iter().try_for_each(|member| member.result);
            result.map_err(|error| RequestError::new(error.code(), error.to_string()))
        }))
    }

    /// Commits offsets. Returns once they are committed in the group's log.
    pub async fn commit_offsets(
        &self,
        caller: &Caller,
        mut commit: CommitOffsets,
    ) -> Result<CommitResults, RequestError> {
        self.access().check_group(caller, Operation::Read, commit.group.as_str())?;
        let rejected = self.take_rejected_offsets(caller, &mut commit);
        let reset = self.possible_reset(caller, &commit, None)?;
        let group = commit.group.clone();
        let response = self.ask_as_member(caller, &group, commit.into_request(None)).await;
        let committed = response.and_then(|response| match response {
            Response::Committed(results) => Ok(with_rejected(commit_results(results), rejected)),
            other => Err(unexpected_response(&other)),
        });
        end_reset(reset, committed)
    }

    /// Returns the change for the audit log if the commit may be an offset reset, because the client is not a member of
    /// the group. A consumer with manually assigned partitions commits in the same way, and so does a transactional
    /// producer without group metadata. So these lines are rate-limited.
    fn possible_reset<'a>(
        &self,
        caller: &'a Caller,
        commit: &CommitOffsets,
        transaction: Option<&TransactionalId>,
    ) -> Result<Option<AdminChange<'a>>, RequestError> {
        let group = commit.group.as_str();
        if commit.member.is_some() || group.starts_with(PUBLISHER_PREFIX) {
            return Ok(None);
        }
        AUDIT_BACKLOG.check(caller)?;
        let Some(held_back) = self.access().audit().admit_outside_commit(caller, group) else { return Ok(None) };
        let offsets = commit.offsets.iter().map(|offset| (offset.partition, offset.offset));
        let mut details = partition_offsets(&self.partitions.image(), offsets);
        if let Some(id) = transaction {
            details.push_str(&format!("; in a transaction of {id}"));
        }
        if held_back > 0 {
            details.push_str(&format!("; {held_back} earlier commits were not logged"));
        }
        Ok(Some(AdminChange::begin(caller, OUTSIDE_COMMIT, group)?.with_details(details)))
    }

    /// Removes the offsets of topics that the caller may not read, and returns their errors.
    fn take_rejected_offsets(&self, caller: &Caller, commit: &mut CommitOffsets) -> CommitResults {
        // A publisher stores its sequence number as an offset of the topic that it writes to.
        let is_sequence = caller.relay == Some(Relay::Publisher) && commit.group.as_str().starts_with(PUBLISHER_PREFIX);
        let operation = if is_sequence { Operation::Write } else { Operation::Read };
        let mut permissions = self.access().topics(caller, operation);
        let mut rejected = Vec::new();
        commit.offsets.retain(|offset| match permissions.check(offset.partition.topic) {
            Ok(()) => true,
            Err(error) => {
                rejected.push((offset.partition, Err(error)));
                false
            }
        });
        rejected
    }

    /// Returns the partition of the internal topic that has the group's state. Creates that topic if it does not exist
    /// yet, because a producer adds the group to its transaction before it looks for the group's coordinator.
    pub(super) async fn partition_of_group(&self, group: &GroupId) -> Result<TopicPartition, RequestError> {
        self.coordinators.create_groups_topic().await?;
        let groups = &self.coordinators.groups;
        let partition = groups.partition_of(group.as_str()).and_then(|partition| groups.topic_partition(partition));
        let none = "the internal topic of groups is being created";
        partition.ok_or_else(|| RequestError::new(ErrorCode::CoordinatorNotAvailable, none))
    }

    /// Commits offsets as part of a transaction: they count once the transaction commits. With `joins`, the group's
    /// partition becomes part of the transaction if it is not yet.
    ///
    /// The partition has to be part of the transaction before the offsets are appended, so that the transaction's end
    /// marker reaches them. If a transaction of the producer ends between the two steps, it may have been this one.
    /// Then the transaction's coordinator is asked again.
    ///
    /// Example (T33): producer 7 keeps epoch 3 for all its transactions.
    /// 1. This broker takes a guard, and the coordinator confirms that the transaction is open.
    /// 2. The client does not wait for the response, and aborts the transaction. The marker arrives here before the
    ///    offsets are appended.
    /// 3. The guard is outdated now, so the offsets are not appended. Epoch 3 alone would not show that they are
    ///    late. They would open a transaction in this partition that nobody ends.
    pub async fn commit_offsets_in_transaction(
        &self,
        caller: &Caller,
        mut commit: CommitOffsets,
        transactional_id: TransactionalId,
        producer: ProducerIdentity,
        joins: bool,
        connection: Option<ConnectionNumber>,
    ) -> Result<CommitResults, RequestError> {
        self.check_transactional_id(caller, Operation::Write, &transactional_id)?;
        self.access().check_group(caller, Operation::Read, commit.group.as_str())?;
        let rejected = self.take_rejected_offsets(caller, &mut commit);
        let partition = self.partition_of_group(&commit.group).await?;
        let reset = self.possible_reset(caller, &commit, Some(&transactional_id))?;
        let request = commit.into_request(Some(OffsetsInTransaction { producer, connection }));
        let question = Verification { transactional_id, producer, partition, joins };
        let committed = self.commit_verified(caller, request, question).await;
        end_reset(reset, committed.map(|results| with_rejected(results, rejected)))
    }

    async fn commit_verified(
        &self,
        caller: &Caller,
        request: Request,
        question: Verification,
    ) -> Result<CommitResults, RequestError> {
        let Verification { producer, partition, .. } = question;
        let groups = &self.coordinators.groups;
        loop {
            let guard = groups.guard(partition.partition, producer).map_err(|error| self.group_error(error))?;
            self.verifier.verify(question.clone()).await?;
            return match groups.call_guarded(partition.partition, request.clone(), caller.limited_user(), guard).await {
                Err(CallError::Outdated) => continue,
                Err(error) => Err(self.group_error(error)),
                Ok(Response::Committed(results)) => Ok(commit_results(results)),
                Ok(other) => Err(unexpected_response(&other)),
            };
        }
    }

    /// Returns the offsets that a group has committed.
    pub async fn fetch_offsets(&self, caller: &Caller, fetch: FetchOffsets) -> Result<FetchedOffsets, RequestError> {
        self.access().check_group(caller, Operation::Describe, fetch.group.as_str())?;
        self.check_partition_count(fetch.partitions.as_ref().map_or(0, Vec::len))?;
        let FetchOffsets { group, partitions, require_stable, member } = fetch;
        let asks_for_all = partitions.is_none();
        let request = Request::FetchOffsets { group: group.clone(), partitions, require_stable, member };
        let (found, mut added_later, empty_starts, without_start) = match self.ask_group(&group, request).await? {
            Response::Offsets { found, added_later, empty_starts, without_start } => {
                (found, added_later, empty_starts, without_start)
            }
            other => return Err(unexpected_response(&other)),
        };
        let mut permissions = self.access().topics(caller, Operation::Describe);
        let image = self.partitions.image();
        let mut offsets = Vec::with_capacity(found.len());
        for (tp, committed) in found {
            // The caller did not name these topics, and must not learn that they exist.
            if asks_for_all && !permissions.allows(tp.topic) {
                continue;
            }
            let committed = permissions.check(tp.topic).and_then(|()| committed.map_err(|Unstable| unstable()));
            offsets.push((tp, committed.map(|found| found.map(|found| without_impossible_epoch(&image, tp, found)))));
        }
        added_later.retain(|tp| !asks_for_all || permissions.allows(tp.topic));
        let mut errors = offsets.iter().filter_map(|(_, committed)| committed.as_ref().err());
        if let Some(error) = errors.find(|error| error.code == ErrorCode::UnstableOffsetCommit) {
            self.note_error(caller, ResourceKind::Group, group.as_str(), error);
        }
        Ok(FetchedOffsets { offsets, added_later, empty_starts, without_start })
    }

    /// Makes the group remember where it begins in those of the partitions that are empty, without checking any
    /// permission. Gives up on the partitions of a leader that does not respond in time, and on no others.
    pub async fn note_empty_starts(&self, group: &GroupId, partitions: BTreeSet<TopicPartition>) {
        let image = self.partitions.image();
        let mut by_leader: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for tp in partitions {
            if let Some(state) = image.partition(tp) {
                by_leader.entry(state.leader()).or_default().insert(tp);
            }
        }
        let notes = join_all(by_leader.into_values().map(|partitions| self.retry_empty_starts(group, partitions)));
        if tokio::time::timeout(EMPTY_START_TIMEOUT, notes).await.is_err() {
            tracing::debug!(%group, "could not note the group's start in all empty partitions");
        }
    }

    /// Asks until each partition has had a leader that responds. A consumer fetches its offsets only once, and may do
    /// so before the leaders of a new topic are ready.
    async fn retry_empty_starts(&self, group: &GroupId, mut unanswered: BTreeSet<TopicPartition>) {
        loop {
            let logs = self.coordinators.readable_logs(unanswered.clone()).await;
            let empty = logs.iter().filter(|(_, log)| log.start == log.end);
            let ends: BTreeMap<_, _> = empty.map(|(tp, log)| (*tp, log.end)).collect();
            if !ends.is_empty() && self.ask_group(group, Request::NoteEmptyStarts(group.clone(), ends)).await.is_err() {
                return;
            }
            unanswered.retain(|tp| !logs.contains_key(tp));
            if unanswered.is_empty() {
                return;
            }
            tokio::time::sleep(EMPTY_START_RETRY).await;
        }
    }

    /// Asks the leaders for the high watermarks of these partitions, without checking any permission. Leaves out those
    /// whose leader does not respond.
    pub async fn high_watermarks(&self, partitions: BTreeSet<TopicPartition>) -> BTreeMap<TopicPartition, Offset> {
        self.coordinators.readable_logs(partitions).await.into_iter().map(|(tp, log)| (tp, log.end)).collect()
    }

    /// Deletes committed offsets of partitions that no member subscribes to.
    pub async fn delete_offsets(
        &self,
        caller: &Caller,
        group: GroupId,
        partitions: Vec<TopicPartition>,
    ) -> Result<(), RequestError> {
        self.access().check_group(caller, Operation::Delete, group.as_str())?;
        let mut permissions = self.access().topics(caller, Operation::Read);
        partitions.iter().try_for_each(|tp| permissions.check(tp.topic))?;
        self.check_partition_count(partitions.len())?;
        let names = partition_names(&self.partitions.image(), &partitions);
        let change = AdminChange::begin(caller, "delete offsets", group.as_str())?.with_details(names);
        change.end(self.delete_in_group(&group, Request::DeleteOffsets { group: group.clone(), partitions }).await)
    }

    async fn delete_in_group(&self, group: &GroupId, request: Request) -> Result<(), RequestError> {
        match self.ask_group(group, request).await? {
            Response::Deleted => Ok(()),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Lists the groups that this broker coordinates, as far as the caller may see them.
    ///
    /// Fails while one of its coordinators is loading or unavailable, as Kafka does.
    pub async fn list_groups(&self, caller: &Caller) -> Result<Vec<ListedGroup>, RequestError> {
        let responses = self.coordinators.groups.call_all(|| Request::ListGroups).await;
        let mut groups = Vec::new();
        for (_, response) in responses.map_err(|error| self.group_error(error))? {
            match response {
                Response::Groups(found) => groups.extend(found),
                other => return Err(unexpected_response(&other)),
            }
        }
        groups.retain(|listed: &ListedGroup| self.may_see_group(caller, listed.group.as_str()));
        Ok(groups)
    }

    fn may_see_group(&self, caller: &Caller, group: &str) -> bool {
        let access = self.access();
        access.allows(caller, Operation::Describe, ResourceType::Cluster, CLUSTER_NAME)
            || access.allows(caller, Operation::Describe, ResourceType::Group, group)
    }

    /// Describes a group and its members. Fails if a member of a KIP-848 or share group has partitions of a topic that
    /// the caller may not see. In the classic protocol, the permission to see the group is enough, as in Kafka.
    pub async fn describe_group(&self, caller: &Caller, group: &GroupId) -> Result<DescribedGroup, RequestError> {
        self.access().check_group(caller, Operation::Describe, group.as_str())?;
        let described = match self.ask_group(group, Request::DescribeGroup(group.clone())).await? {
            Response::Group(described) => described,
            other => return Err(unexpected_response(&other)),
        };
        if described.listed.kind != GroupKind::Classic {
            let mut permissions = self.access().topics(caller, Operation::Describe);
            for member in &described.members {
                member.assignment.iter().chain(&member.target).try_for_each(|tp| permissions.check(tp.topic))?;
            }
        }
        Ok(described)
    }

    /// Returns the lag of a group, or of all groups that this broker coordinates. Leaves out the groups and topics that
    /// the caller may not see. `encode` gives each group the form of the response.
    pub async fn group_lag<T>(
        &self,
        caller: &Caller,
        group: Option<&GroupId>,
        encode: fn(GroupLag) -> T,
    ) -> Result<Vec<T>, RequestError> {
        let describe = |mut lag: GroupLag| {
            let permissions = self.access().topics(caller, Operation::Describe);
            lag.partitions.retain(|tp, _| permissions.allows(tp.topic));
            self.may_see_group(caller, lag.group.as_str()).then(|| encode(lag))
        };
        let Some(group) = group else { return self.coordinators.describe_all_lags(describe).await };
        self.access().check_group(caller, Operation::Describe, group.as_str())?;
        let lag = self.coordinators.lag_of(group).await.map_err(|error| self.group_error(error))?;
        Ok(lag.into_iter().filter_map(describe).collect())
    }

    /// Deletes a group without members, and its offsets.
    pub async fn delete_group(&self, caller: &Caller, group: &GroupId) -> Result<(), RequestError> {
        self.access().check_group(caller, Operation::Delete, group.as_str())?;
        let change = AdminChange::begin(caller, "delete group", group.as_str())?;
        change.end(self.delete_in_group(group, Request::DeleteGroup(group.clone())).await)
    }
}

/// Writes the audit line of a commit, if it has one. Returns `committed`.
fn end_reset(
    reset: Option<AdminChange<'_>>,
    committed: Result<CommitResults, RequestError>,
) -> Result<CommitResults, RequestError> {
    match (reset, committed) {
        (None, committed) => committed,
        (Some(reset), Err(error)) => reset.end(Err(error)),
        (Some(reset), Ok(results)) => {
            reset.end_items(results.iter().map(|(_, result)| result));
            Ok(results)
        }
    }
}

/// Adds the errors of offsets that the coordinator was not asked to commit.
fn with_rejected(mut results: CommitResults, rejected: CommitResults) -> CommitResults {
    results.extend(rejected);
    results
}

/// Removes a leader epoch that no record of the partition has, such as the 0 that many applications commit for
/// "unknown". A consumer would conclude that the log was truncated, and read it again from the start.
fn without_impossible_epoch(image: &ClusterImage, tp: TopicPartition, committed: CommittedOffset) -> CommittedOffset {
    let first_epoch = image.partition(tp).map_or(LeaderEpoch::FIRST, |state| state.first_epoch);
    let is_impossible = (LeaderEpoch::FIRST..first_epoch).contains(&committed.leader_epoch);
    if is_impossible { CommittedOffset { leader_epoch: LeaderEpoch::NONE, ..committed } } else { committed }
}

fn unstable() -> RequestError {
    let why = "an open transaction has a pending commit of the group's offset; retry until it has ended";
    RequestError::new(ErrorCode::UnstableOffsetCommit, why)
}

impl CommitOffsets {
    fn into_request(self, transaction: Option<OffsetsInTransaction>) -> Request {
        let Self { group, member, instance, offsets } = self;
        Request::CommitOffsets { group, member, instance, offsets, transaction }
    }
}

/// Returns the leader of the partition of the internal `topic` that has the state of `key`.
pub fn coordinator_of(
    image: &ClusterImage,
    topic: &str,
    key: &str,
    listener: &str,
) -> Result<FoundCoordinator, RequestError> {
    let not_available = |why: &str| RequestError::new(ErrorCode::CoordinatorNotAvailable, why);
    let topic =
        image.topic_by_name(topic).ok_or_else(|| not_available("the internal topic is being created; try again"))?;
    let partition = partition_for_id(key, u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX));
    let leader = topic.partition(partition).and_then(|state| state.leader()).and_then(|leader| image.broker(leader));
    let leader = leader.ok_or_else(|| {
        not_available(&format!(
            "the coordinator of {key:?} is not available: partition {partition} of {} has no leader now",
            topic.name
        ))
    })?;
    let endpoint = leader.listener(listener).unwrap_or(&leader.client_endpoint).clone();
    Ok(FoundCoordinator { broker: leader.id, endpoint })
}

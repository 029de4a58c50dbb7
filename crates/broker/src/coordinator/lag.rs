//! Computes the lag of groups: the number of records that a group has not read yet.
//!
//! The group's coordinator knows the committed offsets. It asks the leaders of the partitions where their logs end.
//!
//! **Invariant** (T42): unknown lag is not reported as 0. If a partition's leader does not respond in time, the lag of
//! that partition is `None`.
//!
//! Example: a partition has the offsets 1000 to 2062, so its high watermark is 2063. A group that has committed
//! offset 2000 has a lag of 63. A group that has committed nothing has a lag of 1063. So has one that has committed
//! offset 5, because retention has deleted that record. One that has committed offset 3000 has no known lag.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use highwater_coordination::group::{self, GroupProgress, PartitionProgress, Request, Response};
use highwater_coordination::{Now, transaction};
use highwater_diagnostics::{Backlog, CoordinatedTransaction, Inspected, Inspection, JsonReport, lag_between};
use highwater_proto::internal::InspectPartitionsRequest;
use highwater_proto::internal::reports_client::ReportsClient;
use highwater_proto::v1::data_client::DataClient;
use highwater_proto::v1::list_offsets_partition::At;
use highwater_proto::{topic_id_bytes, v1};
use highwater_types::{
    BrokerId, ErrorCode, GroupId, HostPort, MemberChange, MemberId, MemberStatus, Offset, PartitionId, RequestError,
    TopicPartition,
};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout, timeout_at};

use super::{CallError, Coordinators, Inspect};

/// The time within which a coordinator or a leader must respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of open transactions that a report has.
const TRANSACTIONS_MAX: usize = 100;
/// The memory for each unit of a group's [weight](GroupProgress::weight): its watch, and the copies in a report.
const SAMPLE_BYTES: usize = 2 << 10;
/// The number of partitions in one request. Each needs two offsets, and a leader accepts 10,000 in a request.
const PARTITIONS_PER_REQUEST: usize = 1000;

/// The groups that one coordinator has sampled, and the number of those that it has left out.
type Sample = Result<(Vec<GroupProgress>, usize), Elapsed>;

/// The lag of a group, and who its members are.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupLag {
    pub group: GroupId,
    /// The same as [`ListedGroup::state`](group::ListedGroup::state).
    pub state: &'static str,
    pub members: BTreeMap<MemberId, MemberStatus>,
    /// Boxed, because a node of the map has room for eleven values, and many groups have only one.
    pub partitions: BTreeMap<TopicPartition, Box<PartitionLag>>,
    /// The newest changes of the members, the oldest first.
    pub changes: Vec<MemberChange>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct PartitionLag {
    pub progress: PartitionProgress,
    /// `None`: the leader did not respond.
    pub log: Option<ReadableLog>,
    /// The partition's member has committed nothing for much longer than usual.
    pub is_stalled: bool,
    pub backlog: Backlog,
}

/// The range of offsets that can be read in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadableLog {
    /// Offset of the first record.
    pub start: Offset,
    /// The high watermark.
    pub end: Offset,
}

impl ReadableLog {
    /// Decodes a leader's responses for one partition: the start and the end.
    fn from_wire(responses: &[v1::ListOffsetsPartitionResult]) -> Option<Self> {
        let is_completed = responses.iter().all(|response| response.error.is_none());
        let [start, end] = responses else { return None };
        is_completed.then_some(Self { start: Offset::new(start.offset), end: Offset::new(end.offset) })
    }
}

impl PartitionLag {
    /// Returns the offset at which the group continues to read. That is the first record of the log if the group has
    /// committed nothing, or if retention has deleted the record at the committed offset.
    pub fn next(&self) -> Option<Offset> {
        let start = self.log?.start;
        Some(self.progress.committed.as_ref().map_or(start, |committed| committed.offset.max(start)))
    }

    /// Returns the number of offsets from [`next`](Self::next) to the high watermark. `None`: the leader did not
    /// respond, or the committed offset is beyond the end of the log.
    pub fn lag(&self) -> Option<u64> {
        lag_between(self.next(), self.log.map(|log| log.end))
    }
}

impl Coordinators {
    /// Returns the lag of a group that this broker coordinates, and whether its members are stalled.
    pub async fn lag_of(&self, id: &GroupId) -> Result<Option<GroupLag>, CallError<group::Error>> {
        let response = self.groups.call_for(id.as_str(), Request::DescribeProgress(Some(id.clone()))).await?;
        let Response::Progress(found) = response else { return Ok(None) };
        let mut groups = self.add_log_ends(found).await;
        self.backlogs.lock().observe(&groups, self.now());
        self.inspect(&mut groups, Inspect::All, Instant::now() + RESPONSE_TIMEOUT).await;
        Ok(groups.pop())
    }

    /// Returns what `describe` makes of the lag of each group that this broker coordinates. Only the lags of a few
    /// coordinators are in memory at a time. Leaves out the groups whose coordinator does not respond in time.
    /// Fails if the result would take more memory than the samples may.
    pub(crate) async fn describe_all_lags<T>(
        &self,
        describe: impl Fn(GroupLag) -> Option<T>,
    ) -> Result<Vec<T>, RequestError> {
        /// The memory of one group or partition in the result.
        const DESCRIBED_BYTES: usize = 256;
        let _turn = self.all_lags_turn.lock().await;
        let (mut weight, weight_max) = (0, self.lag_bytes_max / DESCRIBED_BYTES);
        let ask = |partition| timeout(RESPONSE_TIMEOUT, self.groups.call(partition, Request::DescribeProgress(None)));
        let mut described = Vec::new();
        let mut found = Vec::new();
        let mut partitions = self.groups.loaded_partitions().into_iter().peekable();
        while let Some(partition) = partitions.next() {
            if let Ok(Ok(Response::Progress(groups))) = ask(partition).await {
                weight += weight_of(&groups);
                found.extend(groups);
            }
            if weight > weight_max {
                let message = format!(
                    "this broker's groups have more than {weight_max} partitions, which exceeds its memory budget \
                     `lag`; ask for one group at a time, or give the brokers more memory"
                );
                return Err(RequestError::new(ErrorCode::PolicyViolation, message));
            }
            if partitions.peek().is_none() || weight_of(&found) * SAMPLE_BYTES >= self.lag_bytes_max / 4 {
                let groups = self.add_log_ends(std::mem::take(&mut found)).await;
                described.extend(groups.into_iter().filter_map(&describe));
            }
        }
        Ok(described)
    }

    /// Returns the lag of the groups that fit into `limits.lag_bytes_max`, and watches them. Groups without members get
    /// half of it at most. Leaves out the groups whose coordinator does not respond in time.
    async fn sample_lags(&self) -> Vec<GroupLag> {
        let (loaded, mut room) = (self.groups.loaded_partitions(), self.lag_bytes_max / SAMPLE_BYTES);
        let mut samples = self.ask_for_samples(loaded, room / 2).await;
        let is_short = |sample: &Sample| sample.as_ref().is_ok_and(|(_, left_out)| *left_out > 0);
        let (short, whole): (Vec<_>, Vec<_>) = samples.iter().partition(|(_, sample)| is_short(sample));
        if !short.is_empty() && !whole.is_empty() {
            // The coordinators that have left groups out divide what the others do not need.
            let groups = whole.into_iter().flat_map(|(_, sample)| sample).flat_map(|(groups, _)| groups);
            let used: usize = groups.filter(|group| group.members.is_empty()).map(GroupProgress::weight).sum();
            let short = short.into_iter().map(|(partition, _)| *partition).collect();
            samples.extend(self.ask_for_samples(short, (room / 2).saturating_sub(used)).await);
        }
        let is_complete = samples.values().all(Result::is_ok);
        let (mut found, mut unwatched) = (Vec::new(), 0);
        for (groups, left_out) in samples.into_values().flatten() {
            found.extend(groups);
            unwatched += left_out;
        }
        found.sort_by_key(|group| group.members.is_empty());
        found.retain(|group| {
            let left = room.checked_sub(group.weight());
            (room, unwatched) = (left.unwrap_or(room), unwatched + usize::from(left.is_none()));
            left.is_some()
        });
        let groups = self.add_log_ends(found).await;
        let mut backlogs = self.backlogs.lock();
        backlogs.note_all_groups(&groups, is_complete);
        backlogs.observe(&groups, self.now());
        backlogs.unwatched_groups = unwatched;
        groups
    }

    /// Asks coordinators for their samples. They get equal parts of `idle_weight` for their groups without members.
    async fn ask_for_samples(&self, shards: Vec<PartitionId>, idle_weight: usize) -> BTreeMap<PartitionId, Sample> {
        let request = &Request::SampleProgress { idle_weight_max: idle_weight / shards.len().max(1) };
        let ask = |partition| async move {
            let response = timeout(RESPONSE_TIMEOUT, self.groups.call(partition, request.clone())).await;
            let sample = response.map(|response| match response {
                Ok(Response::Sample(groups, left_out)) => (groups, left_out),
                // Another broker coordinates these groups by now.
                _ => (Vec::new(), 0),
            });
            (partition, sample)
        };
        join_all(shards.into_iter().map(ask)).await.into_iter().collect()
    }

    /// Returns the memory that counts against `limits.lag_bytes_max`.
    pub(crate) fn lag_bytes(&self) -> usize {
        self.backlogs.lock().weight() * SAMPLE_BYTES
    }

    /// Returns the number of groups that did not fit into the last sample.
    pub(crate) fn unwatched_groups(&self) -> usize {
        self.backlogs.lock().unwatched_groups
    }

    /// Returns whether groups were left out at the last look, or would be now because their coordinator is not loaded.
    pub(crate) fn lacks_groups(&self) -> bool {
        !self.groups.is_fully_loaded() || self.backlogs.lock().lacks_groups
    }

    /// Returns the same as [`sample_lags`](Self::sample_lags), with what is known of the unread records.
    pub(crate) async fn all_inspected_lags(&self, which: Inspect) -> Vec<GroupLag> {
        let began = Instant::now();
        let mut groups = self.sample_lags().await;
        // Somebody waits for the report, and is better served by earlier inspections than by no report.
        let since = if which == Inspect::All { began } else { Instant::now() };
        self.inspect(&mut groups, which, since + RESPONSE_TIMEOUT).await;
        groups
    }

    /// Returns the oldest open transactions that this broker coordinates.
    pub(crate) async fn oldest_transactions(&self) -> Vec<CoordinatedTransaction> {
        let mut open = Vec::new();
        for partition in self.transactions.loaded_partitions() {
            let asked = self.transactions.call(partition, transaction::Request::ListTransactions);
            let Ok(Ok(transaction::Response::Transactions(all))) = timeout(RESPONSE_TIMEOUT, asked).await else {
                continue;
            };
            open.extend(all.into_iter().filter_map(|found| {
                Some(CoordinatedTransaction {
                    started_at: found.started_at?,
                    transactional_id: found.transactional_id.to_string(),
                    producer_id: found.producer.id.get(),
                    timeout: Duration::from_millis(found.timeout_ms.into()),
                })
            }));
        }
        open.sort_by_key(|transaction| transaction.started_at);
        open.truncate(TRANSACTIONS_MAX);
        open
    }

    fn now(&self) -> Now {
        Now::new(self.clock.now(), self.clock.cluster_timestamp())
    }

    /// Asks the leaders about the unread records of the groups, and adds what is known of them.
    async fn inspect(&self, groups: &mut [GroupLag], which: Inspect, deadline: Instant) {
        let image = self.partitions.image();
        let mut by_leader: BTreeMap<&HostPort, (Vec<GroupId>, Vec<Inspection>)> = BTreeMap::new();
        let planned = self.backlogs.lock().plan_inspections(groups, which, self.clock.now());
        for (group, inspection) in planned {
            if let Some(leader) = image.partition(inspection.partition).and_then(|state| image.broker(state.leader()?))
            {
                let (groups, inspections) = by_leader.entry(&leader.internal_endpoint).or_default();
                groups.push(group);
                inspections.push(inspection);
            }
        }
        let asked = by_leader
            .iter()
            .map(|(leader, (_, inspections))| timeout_at(deadline, self.ask_for_inspections(leader, inspections)));
        let responses = join_all(asked).await;
        let mut backlogs = self.backlogs.lock();
        for ((ids, inspections), results) in by_leader.values().zip(responses) {
            for ((group, inspection), result) in
                ids.iter().zip(inspections).zip(results.ok().flatten().unwrap_or_default())
            {
                if let Some(inspected) = result {
                    backlogs.note_inspection(group, inspection, inspected, self.now());
                }
            }
        }
        backlogs.describe(groups, self.now());
    }

    /// Returns `None` if the leader is down.
    async fn ask_for_inspections(
        &self,
        leader: &HostPort,
        inspections: &Vec<Inspection>,
    ) -> Option<Vec<Option<Inspected>>> {
        let request = InspectPartitionsRequest { inspections: inspections.to_json().into() };
        let mut client = ReportsClient::new(self.link.peers().channel(leader));
        let response = client.inspect_partitions(request).await.ok()?;
        Vec::from_json(&response.into_inner().results).ok()
    }

    /// Adds the range of each partition's log to the groups' progress.
    async fn add_log_ends(&self, groups: Vec<GroupProgress>) -> Vec<GroupLag> {
        let wanted = groups.iter().flat_map(|group| group.partitions.iter().map(|(tp, _)| *tp)).collect();
        let logs = self.readable_logs(wanted).await;
        let with_log = |(tp, progress): (TopicPartition, PartitionProgress)| {
            let log = logs.get(&tp).copied();
            (tp, Box::new(PartitionLag { progress, log, is_stalled: false, backlog: Backlog::default() }))
        };
        let group_lag = |entry: GroupProgress| GroupLag {
            group: entry.group,
            state: entry.state,
            members: entry.members,
            changes: entry.changes,
            partitions: entry.partitions.into_iter().map(with_log).collect(),
        };
        groups.into_iter().map(group_lag).collect()
    }

    /// Asks the leaders of the partitions, this broker included, for their logs' ranges. Partitions whose leader does
    /// not respond are missing in the result.
    pub(crate) async fn readable_logs(
        &self,
        wanted: BTreeSet<TopicPartition>,
    ) -> BTreeMap<TopicPartition, ReadableLog> {
        let image = self.partitions.image();
        let mut by_leader: BTreeMap<BrokerId, Vec<TopicPartition>> = BTreeMap::new();
        for tp in wanted {
            if let Some(leader) = image.partition(tp).and_then(|state| state.leader()) {
                by_leader.entry(leader).or_default().push(tp);
            }
        }
        let mut asked = Vec::new();
        for (leader, partitions) in &by_leader {
            let Some(broker) = image.broker(*leader) else { continue };
            let parts = partitions.chunks(PARTITIONS_PER_REQUEST);
            asked.extend(parts.map(|part| self.ask_leader(&broker.internal_endpoint, part)));
        }
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn ask_leader(&self, leader: &HostPort, partitions: &[TopicPartition]) -> Vec<(TopicPartition, ReadableLog)> {
        let positions = [At::Earliest(true), At::Latest(true)];
        let question = |tp: &TopicPartition, at: &At| v1::ListOffsetsPartition {
            topic_id: topic_id_bytes(tp.topic),
            partition: tp.partition.get(),
            leader_epoch: -1,
            at: Some(*at),
        };
        let each = partitions.iter().flat_map(|tp| positions.iter().map(move |at| question(tp, at)));
        let isolation_level = v1::IsolationLevel::ReadUncommitted.into();
        let request = v1::ListOffsetsRequest { isolation_level, partitions: each.collect() };
        let mut client = DataClient::new(self.link.peers().channel(leader));
        match timeout(RESPONSE_TIMEOUT, client.list_offsets(request)).await {
            Ok(Ok(response)) => {
                // A leader responds in the order of the questions.
                let responses = response.into_inner().partitions;
                let found = partitions.iter().zip(responses.chunks(positions.len()));
                found.filter_map(|(tp, responses)| Some((*tp, ReadableLog::from_wire(responses)?))).collect()
            }
            Ok(Err(status)) => {
                tracing::debug!(%leader, %status, "the lag of groups in the partitions of this leader is unknown");
                Vec::new()
            }
            Err(_) => Vec::new(),
        }
    }
}

fn weight_of(groups: &[GroupProgress]) -> usize {
    groups.iter().map(GroupProgress::weight).sum()
}

#[cfg(test)]
mod tests {
    use highwater_coordination::group::CommittedOffset;
    use highwater_types::{LeaderEpoch, TimestampMs};

    use super::*;

    fn lag(committed: Option<i64>, log: Option<(i64, i64)>) -> PartitionLag {
        let committed = committed.map(|offset| CommittedOffset {
            offset: Offset::new(offset),
            leader_epoch: LeaderEpoch::NONE,
            metadata: String::new(),
            at: TimestampMs::new(0),
        });
        let log = log.map(|(start, end)| ReadableLog { start: Offset::new(start), end: Offset::new(end) });
        PartitionLag {
            progress: PartitionProgress { committed, ..PartitionProgress::default() },
            log,
            is_stalled: false,
            backlog: Backlog::default(),
        }
    }

    #[test]
    fn lag_counts_from_the_next_offset_to_read_and_is_never_negative() {
        let cases = [
            (lag(None, Some((0, 2063))), Some(2063), "without a commit, the group reads from the first record"),
            (lag(None, Some((1000, 2063))), Some(1063), "retention has moved the first record"),
            (lag(Some(2000), Some((0, 2063))), Some(63), "the group continues at the committed offset"),
            (lag(Some(5), Some((1000, 2063))), Some(1063), "retention has deleted the record at the committed offset"),
            (lag(Some(3000), Some((0, 2063))), None, "the committed offset is beyond the end"),
            (lag(Some(5), None), None, "the leader did not respond"),
        ];
        for (lag, expected, why) in cases {
            assert_eq!(lag.lag(), expected, "{why}");
        }
    }
}

//! A client's connection to the coordinator of its group, and the requests for committed offsets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use highwater_kafka_client::{Connection, CoordinatorType, Error, ErrorKind, text};
use highwater_types::Offset;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, OffsetFetchRequest, OffsetFetchResponse};
use kafka_protocol::protocol::Request;
use parking_lot::Mutex;

use super::Identity;
use crate::history::{CommitId, Event, History, PartitionName, ReportedResult};
use crate::kafka::consumer::Position;
use crate::kafka::consumer::reactions::{Api, Reaction};
use crate::kafka::{Flavor, StockCluster};

/// Offsets by partition.
pub type Offsets = BTreeMap<i32, Position>;

/// The coordinator of a group that reads one topic, as client number `client` reaches it.
pub struct Coordinator {
    pub flavor: Flavor,
    pub client: u32,
    pub group: Arc<str>,
    pub topic: Arc<str>,
    history: History,
    cluster: StockCluster,
    connection: Mutex<Option<Connection>>,
}

/// Why a request about offsets has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    NoResponse,
    Error(ResponseError),
}

impl Coordinator {
    pub fn new(
        cluster: StockCluster,
        history: &History,
        flavor: Flavor,
        client: u32,
        group: &str,
        topic: &str,
    ) -> Self {
        let group = group.into();
        let topic = topic.into();
        let history = history.clone();
        Self { flavor, client, group, topic, history, cluster, connection: Mutex::default() }
    }

    pub(in crate::kafka) fn group_id(&self) -> GroupId {
        text(&self.group).into()
    }

    pub(in crate::kafka) fn name_of(&self, partition: i32) -> PartitionName {
        PartitionName::new(&self.topic, partition.unsigned_abs())
    }

    /// Returns the connection, which only this client's requests to the coordinator use.
    pub(super) async fn connect(&self) -> Option<Connection> {
        let known = self.connection.lock().clone().filter(Connection::is_usable);
        if known.is_some() {
            return known;
        }
        let found = self.cluster.coordinator(CoordinatorType::Group, &self.group).await;
        let opened = self.cluster.open(&self.usable(found)?.address).await;
        let connection = self.usable(opened)?;
        *self.connection.lock() = Some(connection.clone());
        Some(connection)
    }

    /// Sends the request that `build` returns for the negotiated version. `timeout` replaces the request timeout.
    /// Returns `None` if there is no response.
    pub(in crate::kafka) async fn call<R: Request + 'static>(
        &self,
        timeout: Option<Duration>,
        build: impl FnOnce(i16) -> R,
    ) -> Option<R::Response> {
        let connection = self.connect().await?;
        let version = self.usable(connection.version::<R>())?;
        let pending = match timeout {
            Some(timeout) => connection.send_with_timeout(&build(version), version, timeout),
            None => connection.send(&build(version), version),
        };
        self.usable(pending.await)
    }

    /// Drops an error, and records it if the client would pass it on.
    fn usable<T>(&self, result: Result<T, Error>) -> Option<T> {
        match &result {
            Err(Error { kind: ErrorKind::Rejected(_, error), .. }) => _ = self.react(Api::FindCoordinator, *error),
            Err(error) if !error.is_retriable() => self.throw(error.to_string()),
            Ok(_) | Err(_) => {}
        }
        result.ok()
    }

    /// Looks up the reaction to an error, and does the part that is the same for all requests.
    pub fn react(&self, api: Api, error: ResponseError) -> Reaction {
        let reaction = api.reaction(self.flavor, error);
        if reaction == Reaction::FindCoordinator {
            self.connection.lock().take();
        } else if reaction == Reaction::Throw {
            self.throw(format!("{api:?} of group {} failed with {error}", self.group));
        }
        reaction
    }

    pub(in crate::kafka) fn throw(&self, why: String) {
        let client = format!("member {} ({})", self.client, self.flavor);
        let topic = Arc::clone(&self.topic);
        self.history.record(Event::Fatal { client, topic, transactional: false, why });
    }

    /// Records that the client begins its `number`-th commit. `as_member`: the group has to fence the commit if
    /// another member has the partitions.
    pub fn record_commit(&self, number: u64, as_member: bool, offsets: &Offsets) -> CommitId {
        let commit = CommitId { client: self.client, number };
        let offsets = offsets.iter().map(|(partition, at)| (self.name_of(*partition), Offset::new(at.offset)));
        let group = Arc::clone(&self.group);
        self.history.record(Event::CommitSent { commit, group, as_member, offsets: offsets.collect() });
        commit
    }

    /// Sends one OffsetCommit, which is the client's `number`-th commit, and records it.
    pub async fn commit(&self, number: u64, identity: &Identity, offsets: &Offsets) -> Result<(), Failure> {
        let partitions = offsets.iter().map(|(partition, at)| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(*partition)
                .with_committed_offset(at.offset)
                .with_committed_leader_epoch(at.epoch)
        });
        let topic = OffsetCommitRequestTopic::default().with_name(text(&self.topic).into());
        let request = OffsetCommitRequest::default()
            .with_group_id(self.group_id())
            .with_generation_id_or_member_epoch(identity.generation)
            .with_member_id(text(&identity.member_id))
            .with_group_instance_id(identity.instance_id.as_deref().map(text))
            .with_topics(vec![topic.with_partitions(partitions.collect())]);
        let commit = self.record_commit(number, *identity != Identity::nobody(), offsets);
        let response = self.call(None, |_| request).await.ok_or(Failure::NoResponse)?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let error = partitions.find_map(|partition| ResponseError::try_from_code(partition.error_code));
        let result = match error {
            None => ReportedResult::Committed,
            Some(error) if is_fencing(error) => ReportedResult::Aborted,
            Some(_) => ReportedResult::Unknown,
        };
        self.history.record(Event::CommitEnded { commit, result, written: Some(self.history.now()) });
        error.map_or(Ok(()), |error| Err(Failure::Error(error)))
    }

    /// Sends one OffsetFetch that waits for open transactions (KIP-447), and records the response. Partitions without
    /// a committed offset are left out. `member`: the identity of a member of KIP-848.
    ///
    /// The response must reflect all commits that had ended at the time `since` of the history.
    pub async fn fetch(
        &self,
        member: Option<&Identity>,
        partitions: &[i32],
        since: Duration,
    ) -> Result<Offsets, Failure> {
        let request = |version| {
            let request = OffsetFetchRequest::default().with_require_stable(true);
            let name = text(&self.topic).into();
            let partitions = partitions.to_vec();
            if version < 8 {
                let topic = OffsetFetchRequestTopic::default().with_name(name).with_partition_indexes(partitions);
                return request.with_group_id(self.group_id()).with_topics(Some(vec![topic]));
            }
            let topic = OffsetFetchRequestTopics::default().with_name(name).with_partition_indexes(partitions);
            let group =
                OffsetFetchRequestGroup::default().with_group_id(self.group_id()).with_topics(Some(vec![topic]));
            request.with_groups(vec![match member.filter(|_| version >= 9) {
                Some(member) => {
                    group.with_member_id(Some(text(&member.member_id))).with_member_epoch(member.generation)
                }
                None => group,
            }])
        };
        let response = self.call(None, request).await.ok_or(Failure::NoResponse)?;
        let offsets = committed_offsets(&response).map_err(Failure::Error)?;
        for partition in partitions {
            self.history.record(Event::OffsetFetched {
                group: Arc::clone(&self.group),
                partition: self.name_of(*partition),
                offset: offsets.get(partition).map(|at| Offset::new(at.offset)),
                asked: since,
            });
        }
        Ok(offsets)
    }
}

/// Returns whether the error says that the coordinator did not accept the committer, and so stored nothing.
fn is_fencing(error: ResponseError) -> bool {
    use ResponseError::*;
    matches!(error, UnknownMemberId | IllegalGeneration | RebalanceInProgress | StaleMemberEpoch | FencedInstanceId)
}

/// The offsets in a response of any version, or its first error.
fn committed_offsets(response: &OffsetFetchResponse) -> Result<Offsets, ResponseError> {
    let old = response.topics.iter().flat_map(|topic| &topic.partitions);
    let old = old.map(|at| (at.error_code, at.partition_index, at.committed_offset, at.committed_leader_epoch));
    let new = response.groups.iter().flat_map(|group| &group.topics).flat_map(|topic| &topic.partitions);
    let new = new.map(|at| (at.error_code, at.partition_index, at.committed_offset, at.committed_leader_epoch));
    let all: Vec<_> = old.chain(new).collect();
    let of_groups = response.groups.iter().map(|group| group.error_code).chain([response.error_code]);
    if let Some(error) = of_groups.chain(all.iter().map(|(code, ..)| *code)).find_map(ResponseError::try_from_code) {
        return Err(error);
    }
    let committed = all.into_iter().filter(|(_, _, offset, _)| *offset >= 0);
    Ok(committed.map(|(_, partition, offset, epoch)| (partition, Position { offset, epoch })).collect())
}

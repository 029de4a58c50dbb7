//! The coordinator's part in queues: stores the state that leaders send, and describes how far the queues are.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use highwater_coordination::group::{
    Error, GroupKind, OpenSharePartition, Request, Response, ShareRequest, ShareResponse,
};
use highwater_coordination::share::{Save, StoredWindow, WindowUsage};
use highwater_security::ShareOwner;
use highwater_types::share::QueueStatus;
use highwater_types::{
    ErrorCode, GroupId, HostPort, MemberId, Offset, PartitionId, RequestError, TopicId, TopicPartition,
};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{Coordinators, call_error};
use crate::error::unexpected_response;
use crate::share_rpc::{DescribedAtLeader, SharePartitionId, describe_at_leader};

/// The time within which a coordinator or a leader must respond to a description.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The progress of one share group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueProgress {
    pub group: GroupId,
    pub members: Vec<MemberId>,
    /// The partitions in which the group has a start offset.
    pub partitions: BTreeMap<TopicPartition, QueueStatus>,
}

/// A queue as its coordinator has stored it, with the owner token of each partition.
type StoredQueue = (QueueProgress, BTreeMap<TopicPartition, Option<u64>>);

/// Counts the records in the stored windows of this broker's coordinators.
pub(super) struct StoredRecords {
    by_shard: Mutex<BTreeMap<PartitionId, usize>>,
    bytes_max: usize,
}

impl StoredRecords {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { by_shard: Mutex::default(), bytes_max }
    }
}

impl Coordinators {
    /// Returns the number of unfinished records that the loaded coordinators store, as of their last saves.
    pub(crate) fn stored_queue_records(&self) -> usize {
        let (loaded, by_shard) = (self.groups.loaded_partitions(), self.stored_records.by_shard.lock());
        loaded.iter().filter_map(|shard| by_shard.get(shard)).sum()
    }

    async fn ask_share(&self, group: &GroupId, request: ShareRequest) -> Result<ShareResponse, RequestError> {
        self.ask_share_as(None, group, request).await
    }

    pub(crate) async fn ask_share_as(
        &self,
        user: Option<ShareOwner>,
        group: &GroupId,
        request: ShareRequest,
    ) -> Result<ShareResponse, RequestError> {
        match self.groups.call_as(user, group.as_str(), Request::Share(group.clone(), request)).await {
            Ok(Response::Share(response)) => Ok(response),
            Ok(other) => Err(unexpected_response(&other)),
            Err(error) => Err(call_error(error, &self.partitions.image(), Error::code)),
        }
    }

    /// Returns the stored state, and whether the group has used up its memory at this broker.
    pub(crate) async fn open_share_partition(
        &self,
        group: &GroupId,
        open: OpenSharePartition,
    ) -> Result<(StoredWindow, bool), RequestError> {
        // The stored state has no leader epoch before the first open, and after a reset of the offsets.
        if self.link.image().partition(open.partition).is_some_and(|state| state.leader_epoch > open.leader_epoch) {
            let message = format!("leader epoch {} of partition {} has ended", open.leader_epoch, open.partition);
            return Err(RequestError::new(ErrorCode::FencedLeaderEpoch, message));
        }
        let mut opened = self.ask_share(group, ShareRequest::Open(open)).await;
        if opened.as_ref().is_err_and(|error| error.code == ErrorCode::FencedLeaderEpoch) && self.is_current(open).await
        {
            let confirmed = OpenSharePartition { is_epoch_confirmed: true, ..open };
            opened = self.ask_share(group, ShareRequest::Open(confirmed)).await;
        }
        match opened? {
            ShareResponse::Opened { window, usage } => Ok((window, self.is_full(group, usage))),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Returns whether the partition is in the leader epoch of `open`, by the newest metadata. Leader epochs go back
    /// when the metadata is restored from a backup.
    async fn is_current(&self, open: OpenSharePartition) -> bool {
        let has_epoch =
            || self.link.image().partition(open.partition).is_some_and(|state| state.leader_epoch == open.leader_epoch);
        has_epoch() && self.partitions.confirm_metadata().await && has_epoch()
    }

    /// Returns whether the group has used up its memory at this broker.
    pub(crate) async fn save_share_partition(
        &self,
        group: &GroupId,
        partition: TopicPartition,
        token: u64,
        save: Save,
    ) -> Result<bool, RequestError> {
        match self.ask_share(group, ShareRequest::Save { partition, token, save }).await? {
            ShareResponse::Saved { usage } => Ok(self.is_full(group, usage)),
            other => Err(unexpected_response(&other)),
        }
    }

    pub(crate) async fn list_share_members(&self, group: &GroupId) -> Result<Vec<MemberId>, RequestError> {
        match self.ask_share(group, ShareRequest::ListMembers).await? {
            ShareResponse::Members(members) => Ok(members),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Returns the lowest offsets in `topics` that the queues of one coordinator have not finished.
    pub(crate) async fn queue_starts(
        &self,
        shard: PartitionId,
        topics: BTreeSet<TopicId>,
    ) -> Result<BTreeMap<TopicPartition, Offset>, RequestError> {
        let is_mirrored =
            |id: &TopicId| self.partitions.image().topic(*id).is_some_and(|topic| topic.unpromoted_mirror().is_some());
        // Outdated metadata may lack a promotion, after which all queues count.
        let mirrored = if topics.iter().any(is_mirrored) && self.partitions.confirm_metadata().await {
            topics.iter().copied().filter(is_mirrored).collect()
        } else {
            BTreeSet::new()
        };
        match self.groups.call(shard, Request::FindQueueStarts { topics, mirrored }).await {
            Ok(Response::QueueStarts(starts)) => Ok(starts),
            Ok(other) => Err(unexpected_response(&other)),
            Err(error) => Err(call_error(error, &self.partitions.image(), Error::code)),
        }
    }

    fn is_full(&self, group: &GroupId, in_shard: WindowUsage) -> bool {
        let StoredRecords { by_shard, bytes_max } = &self.stored_records;
        let is_full = |total| WindowUsage { total, ..in_shard }.is_full(*bytes_max);
        let mut by_shard = by_shard.lock();
        by_shard.extend(self.groups.partition_of(group.as_str()).map(|shard| (shard, in_shard.total)));
        if is_full(by_shard.values().sum()) {
            let loaded = self.groups.loaded_partitions();
            by_shard.retain(|shard, _| loaded.contains(shard));
        }
        is_full(by_shard.values().sum())
    }

    /// Describes a share group that this broker coordinates.
    pub(crate) async fn queue(&self, group: &GroupId) -> Result<BTreeMap<TopicPartition, QueueStatus>, RequestError> {
        let described = self.ask_leaders(vec![self.stored_queue(group, BTreeMap::new()).await?]).await;
        Ok(described.into_iter().flat_map(|queue| queue.partitions).collect())
    }

    /// Describes all share groups that this broker coordinates. Leaves out those whose coordinator does not respond in
    /// time.
    pub(crate) async fn all_queues(&self) -> Vec<QueueProgress> {
        let of_shard = |shard| async move {
            let Ok(Response::Groups(groups)) = self.groups.call(shard, Request::ListGroups).await else {
                return Vec::new();
            };
            let queues = groups.iter().filter(|listed| listed.kind == GroupKind::Share);
            join_all(queues.map(|listed| self.stored_queue(&listed.group, BTreeMap::new()))).await
        };
        let shards = self.groups.loaded_partitions().into_iter();
        let stored = join_all(shards.map(|shard| timeout(RESPONSE_TIMEOUT, of_shard(shard)))).await;
        self.ask_leaders(stored.into_iter().flatten().flatten().flatten().collect()).await
    }

    async fn stored_queue(
        &self,
        group: &GroupId,
        log_starts: BTreeMap<TopicPartition, Offset>,
    ) -> Result<StoredQueue, RequestError> {
        let config = Box::new(self.link.image().share_config(group));
        match self.ask_share(group, ShareRequest::Describe { config, log_starts }).await? {
            ShareResponse::Described { members, partitions, .. } => {
                let tokens = partitions.iter().map(|(tp, (token, _))| (*tp, *token)).collect();
                let partitions = partitions.into_iter().map(|(tp, (_, status))| (tp, status)).collect();
                Ok((QueueProgress { group: group.clone(), members, partitions }, tokens))
            }
            other => Err(unexpected_response(&other)),
        }
    }

    /// Adds the ends of the logs. Replaces the stored status by the leader's, if that leader owns the state.
    async fn ask_leaders(&self, stored: Vec<StoredQueue>) -> Vec<QueueProgress> {
        let image = self.link.image();
        let mut by_leader: BTreeMap<&HostPort, Vec<SharePartitionId>> = BTreeMap::new();
        for (queue, _) in &stored {
            for tp in queue.partitions.keys() {
                if let Some(leader) = image.partition(*tp).and_then(|state| image.broker(state.leader()?)) {
                    by_leader.entry(&leader.internal_endpoint).or_default().push((queue.group.clone(), *tp));
                }
            }
        }
        let ask = |(leader, ids): (&HostPort, Vec<SharePartitionId>)| {
            let leader = leader.clone();
            async move {
                let asked = timeout(RESPONSE_TIMEOUT, describe_at_leader(self.link.peers(), &leader, &ids)).await;
                ids.into_iter().zip(asked.unwrap_or_default())
            }
        };
        let asked: Vec<_> = by_leader.into_iter().map(ask).collect();
        let mut described: BTreeMap<_, _> = join_all(asked).await.into_iter().flatten().collect();
        let combine = |stored: StoredQueue| {
            let at_leader = |tp: &TopicPartition| Some((*tp, described.remove(&(stored.0.group.clone(), *tp))??));
            let at_leaders = stored.0.partitions.keys().filter_map(at_leader).collect();
            self.combine_with_leaders(stored, at_leaders)
        };
        join_all(stored.into_iter().map(combine)).await
    }

    async fn combine_with_leaders(
        &self,
        stored: StoredQueue,
        mut at_leaders: BTreeMap<TopicPartition, DescribedAtLeader>,
    ) -> QueueProgress {
        let (mut queue, tokens) = stored;
        // Without a leader that has loaded it, a stored window keeps the records that the log has deleted.
        let mut log_starts = BTreeMap::new();
        for (tp, at_leader) in &mut at_leaders {
            at_leader.loaded.take_if(|(token, _)| tokens[tp] != Some(*token));
            let status = &queue.partitions[tp];
            if at_leader.loaded.is_none() && status.in_window() > 0 && status.start_offset < at_leader.log_start {
                log_starts.insert(*tp, at_leader.log_start);
            }
        }
        if !log_starts.is_empty() {
            match timeout(RESPONSE_TIMEOUT, self.stored_queue(&queue.group, log_starts.clone())).await {
                Ok(Ok((without_deleted, _))) => queue = without_deleted,
                // The lag of these partitions is not known.
                Ok(Err(_)) | Err(_) => at_leaders.retain(|tp, _| !log_starts.contains_key(tp)),
            }
        }
        for (tp, at_leader) in at_leaders {
            let Some(status) = queue.partitions.get_mut(&tp) else { continue };
            if let Some((_, loaded)) = at_leader.loaded {
                *status = loaded;
            }
            // No leader has noticed yet that the log has deleted records which the queue has not read.
            status.counters.deleted += at_leader.log_start.distance_from(status.read_offset);
            status.read_offset = status.read_offset.max(at_leader.log_start);
            if status.in_window() == 0 {
                status.start_offset = status.read_offset;
            }
            status.held_past_retention =
                at_leader.expired_end.distance_from(status.start_offset.max(at_leader.log_start));
            status.high_watermark = Some(at_leader.high_watermark);
        }
        queue
    }
}

//! Administration of a cluster. Any broker takes a request, and forwards it to the broker or controller that can serve
//! it.
//!
//! Requests that change nothing are repeated, at one broker after the other, until the client's request timeout.
//! Requests for a change are repeated only if the last error says that nothing was changed, or if repeating them is
//! harmless. Otherwise the error says that the outcome is unknown.

mod access;
mod backups;
mod check;
mod cluster_configs;
mod groups;
mod insight;
mod lag;
mod log_dirs;
mod mirrors;
mod queues;
mod reassignments;
mod topic;
mod transactions;
mod types;
mod upgrades;

pub use access::{QuotaDescription, UserDescription};
pub use backups::RestoredCluster;
pub use check::{BrokerCheck, ClusterCheck, ControllerCheck};
pub use cluster_configs::{AffectedTopic, ClusterAlteration, ClusterConfigEntry};
pub use groups::{GroupDescription, GroupListing, GroupProtocol, MemberDescription};
pub use insight::{EventFilter, Subject};
pub use lag::PartitionLag;
pub use log_dirs::{DataDirContents, ReplicaLocation};
pub use mirrors::{CutOverOptions, MirrorAlteration, NewMirror};
pub use queues::{GroupAlteration, GroupConfigEntry, QueuePartition};
pub use reassignments::{MovePlan, ReplicaMove};
pub use transactions::{HangingTransaction, ProducerDescription, TransactionDescription};

pub use topic::NewTopic;
pub use types::{ClusterDescription, ControllerDescription, TopicAlteration, TopicConfigEntry};
pub use upgrades::FinalizedUpgrade;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use highwater_proto::{MESSAGE_SIZE_MAX, topic_id_bytes, v1};
use highwater_types::{ControllerId, ErrorCode, HostPort, IsolationLevel, Offset, Outcome, PartitionId, TopicId};
use highwater_views::PartitionDescription;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status};
use v1::admin_client::AdminClient;
use v1::metadata_client::MetadataClient;

use crate::call::call_any_broker;
use crate::client::ClientInner;
use crate::connector::BrokerChannel;
use crate::deadline::from_now;
use crate::metadata::{TopicMetadata, topic_from_wire};
use crate::offsets::{self, OffsetLookup};
use crate::{AdminError, OffsetAt, TimestampedOffset};

/// The timeout of an unclean election. All replicas are asked first where their logs end.
const UNCLEAN_ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// A client for administration. Cloning is cheap.
///
/// # Cancel safety
///
/// Methods that only read are cancel safe. A cancelled change has an unknown outcome: the cluster may still apply it.
/// A cancelled [`restore_cluster`](Self::restore_cluster) may have done some of its steps, and can be repeated.
/// The client stays usable in each case.
#[derive(Clone)]
pub struct Admin {
    client: Arc<ClientInner>,
}

/// The longest wait for a change to show in this client's own metadata.
const VISIBLE_WAIT: Duration = Duration::from_secs(5);
/// The time between two questions about a topic that the asked broker does not know yet.
const NEW_TOPIC_PAUSE: Duration = Duration::from_millis(50);

impl Admin {
    pub(crate) fn new(client: Arc<ClientInner>) -> Self {
        Self { client }
    }

    /// Creates a topic. When this returns, this client knows the topic and its leaders. Other clients may learn of it
    /// some milliseconds later.
    ///
    /// If a response is lost, the request is repeated. The topic may exist by then. If it has exactly the settings that
    /// were asked for, it counts as created by this call, even if somebody else has created it. Comparing its configs
    /// needs the permission `DescribeConfigs`; without that, the call can fail with [`ErrorCode::TopicAlreadyExists`].
    pub async fn create_topic(&self, topic: NewTopic) -> Result<TopicMetadata, AdminError> {
        let what = format!("create topic {:?}", topic.name);
        let validate_only = topic.validate_only;
        let request = topic.into_wire();
        let may_exist = AtomicBool::new(false);
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).create_topic(request).await }
        };
        let may_retry = |error: &AdminError| {
            may_exist.fetch_or(!is_not_applied(error), Ordering::Relaxed);
            true
        };
        let created = match self.call(&what, send, may_retry).await {
            Ok(created) => topic_from_response(&what, created.topic.as_ref())?,
            Err(error) if error.code == ErrorCode::TopicAlreadyExists && may_exist.load(Ordering::Relaxed) => {
                let known = self.describe_topic(&request.name).await?;
                if !topic::matches_request(&known, &request) {
                    return Err(error);
                }
                known
            }
            Err(mut error) => {
                // The outcome covers all attempts, not only the last one.
                if may_exist.load(Ordering::Relaxed) {
                    error.outcome = Outcome::Unknown;
                }
                return Err(error);
            }
        };
        if !validate_only {
            let known = |id: TopicId, count| {
                self.wait_until_visible(created.name.as_str(), move |topic| {
                    let led = topic.partitions.iter().filter(|p| p.leader.is_some()).count();
                    topic.id == id && led >= count
                })
            };
            known(created.id, created.partitions.len()).await;
        }
        Ok(created)
    }

    /// Deletes a topic and its records. The request names the topic's id, if this client may see it. So a request that
    /// is delayed can't delete a later topic of the same name.
    pub async fn delete_topic(&self, name: &str) -> Result<(), AdminError> {
        let what = format!("delete topic {name:?}");
        let known = match self.get_metadata(&what, vec![name.to_owned()]).await {
            // `Delete` on the cluster allows the deletion of a topic that the user may not describe.
            Err(error) if error.code == ErrorCode::TopicNotAuthorized => Vec::new(),
            update => update?.topics,
        };
        let topic_id = known.into_iter().find(|info| info.name == name).map(|info| info.topic_id).unwrap_or_default();
        let id = TopicId::from_slice(&topic_id);
        let request = v1::DeleteTopicRequest { name: name.to_owned(), topic_id };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).delete_topic(request).await }
        };
        // A broker that does not know the id may be behind. Otherwise somebody else has deleted the topic.
        let exists = || self.client.image().topic(name).is_some_and(|topic| Some(topic.id) == id);
        let may_retry =
            |error: &AdminError| is_not_applied(error) && (error.code != ErrorCode::UnknownTopicId || exists());
        let deleted = match self.call(&what, send, may_retry).await {
            Err(error) if error.code == ErrorCode::UnknownTopicId => Err(unknown_topic(&self.client, &what, name)),
            other => other,
        }?;
        let id = TopicId::from_slice(&deleted.topic_id);
        let gone = self.client.image_when(|image| image.topic(name).is_none_or(|topic| Some(topic.id) != id));
        // Waiting for this client's metadata is only a convenience: the topic is deleted in any case.
        let _ = timeout(VISIBLE_WAIT, gone).await;
        Ok(())
    }

    /// Changes the configs of a topic and adds partitions. Either all of the changes are made or none.
    pub async fn alter_topic(&self, name: &str, change: TopicAlteration) -> Result<TopicMetadata, AdminError> {
        let what = format!("alter topic {name:?}");
        let request = change.into_wire(name);
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).alter_topic(request).await }
        };
        let altered = self.call_change(&what, send).await?;
        let altered = topic_from_response(&what, altered.topic.as_ref())?;
        let count = altered.partitions.len();
        self.wait_until_visible(name, move |topic| {
            topic.partitions.iter().filter(|p| p.leader.is_some()).count() >= count
        })
        .await;
        Ok(altered)
    }

    /// Returns all topics, by name.
    pub async fn list_topics(&self) -> Result<Vec<TopicMetadata>, AdminError> {
        let update = self.get_metadata("list topics", Vec::new()).await?;
        let mut topics: Vec<_> = update.topics.iter().filter_map(|info| topic_from_wire(info, None, true)).collect();
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    }

    /// Returns whether the client's metadata has the topic, and its user may see it. Asks no broker.
    pub fn knows_topic(&self, name: &str) -> bool {
        self.client.image().topic(name).is_some() && self.client.may_see_topic(name)
    }

    /// Returns a topic: its partitions with leaders and replicas, and the configs that were set on it.
    pub async fn describe_topic(&self, name: &str) -> Result<TopicMetadata, AdminError> {
        let what = format!("describe topic {name:?}");
        let began = Instant::now();
        loop {
            let update = self.get_metadata(&what, vec![name.to_owned()]).await?;
            let mut topics = update.topics.iter().filter(|info| info.name == name);
            if let Some(topic) = topics.find_map(|info| topic_from_wire(info, None, true)) {
                return Ok(topic);
            }
            // A broker under load may know a new topic seconds later than the others.
            if began.elapsed() >= VISIBLE_WAIT || self.client.topic(name).await.is_none() {
                return Err(unknown_topic(&self.client, &what, name));
            }
            sleep(NEW_TOPIC_PAUSE).await;
        }
    }

    /// Returns every config of a topic, with its value and whether it was set on the topic.
    pub async fn describe_topic_configs(&self, name: &str) -> Result<Vec<TopicConfigEntry>, AdminError> {
        let what = format!("describe the configs of topic {name:?}");
        let request = v1::DescribeTopicConfigsRequest { name: name.to_owned() };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).describe_topic_configs(request).await }
        };
        let response = self.call_read_only(&what, send).await?;
        Ok(response.configs.into_iter().map(TopicConfigEntry::from).collect())
    }

    /// Returns the offsets, size and replicas' progress of each partition of a topic, as the partitions' leaders report
    /// them.
    pub async fn describe_partitions(&self, name: &str) -> Result<Vec<PartitionDescription>, AdminError> {
        let what = format!("describe the partitions of topic {name:?}");
        let topic = self.describe_topic(name).await?;
        let request = v1::DescribePartitionsRequest { topic_id: topic_id_bytes(topic.id), partitions: Vec::new() };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).describe_partitions(request).await }
        };
        let response = self.call_read_only(&what, send).await?;
        let mut partitions: Vec<_> = response.partitions.into_iter().map(PartitionDescription::from).collect();
        partitions.sort_by_key(|partition| partition.partition);
        Ok(partitions)
    }

    /// Returns the brokers and controllers, and how many partitions have too few in-sync replicas or a leader.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription, AdminError> {
        let send = |channel| async move { admin_client(channel).describe_cluster(v1::DescribeClusterRequest {}).await };
        self.call_read_only("describe the cluster", send).await.map(ClusterDescription::from)
    }

    /// Looks up an offset in each partition of a topic: the start, the end, or by timestamp.
    pub async fn list_offsets(
        &self,
        name: &str,
        at: OffsetAt,
    ) -> Result<Vec<(PartitionId, TimestampedOffset)>, AdminError> {
        self.list_offsets_as(name, &[], at, IsolationLevel::ReadUncommitted).await
    }

    /// Looks up offsets like [`list_offsets`](Self::list_offsets), as a reader with this isolation level sees them.
    /// With [`IsolationLevel::ReadCommitted`], a partition ends where its oldest open transaction begins.
    ///
    /// Only the leaders of `partitions` are asked, or those of all partitions if it is empty.
    pub async fn list_offsets_as(
        &self,
        name: &str,
        partitions: &[PartitionId],
        at: OffsetAt,
        isolation: IsolationLevel,
    ) -> Result<Vec<(PartitionId, TimestampedOffset)>, AdminError> {
        let what = format!("list offsets of topic {name:?}");
        let topic = self.client.topic(name).await.ok_or_else(|| unknown_topic(&self.client, &what, name))?;
        if let Some(missing) = partitions.iter().find(|id| topic.partition(**id).is_none()) {
            let why = format!("topic {name:?} has no partition {missing}; it has {}", topic.partitions.len());
            return Err(AdminError::new(what, ErrorCode::UnknownPartition, why));
        }
        let selected = topic.partitions.iter().filter(|p| partitions.is_empty() || partitions.contains(&p.id));
        let asked = selected.map(|p| OffsetLookup { topic: Arc::clone(&topic), partition: p.id, at });
        let found = offsets::look_up_offsets(&self.client, asked.collect(), isolation).await;
        found.into_iter().map(|(lookup, result)| result.map(|found| (lookup.partition, found))).collect()
    }

    /// Deletes the records of a partition below the offset `before`, or all committed records for `None`. Readers don't
    /// see them any more from now on. Returns the new log start offset.
    pub async fn delete_records(
        &self,
        name: &str,
        partition: PartitionId,
        before: Option<Offset>,
    ) -> Result<Offset, AdminError> {
        let what = format!("delete records of {name}-{partition}");
        let topic = self.client.topic(name).await.ok_or_else(|| unknown_topic(&self.client, &what, name))?;
        // With an exact offset, a request that is delayed or repeated deletes no newer records.
        let before = match before {
            Some(offset) => offset,
            None => {
                let ends =
                    self.list_offsets_as(name, &[partition], OffsetAt::Latest, IsolationLevel::ReadUncommitted).await?;
                let end = ends.first().and_then(|(_, found)| found.offset);
                end.ok_or_else(|| AdminError::new(&what, ErrorCode::Internal, "the leader has sent no offset"))?
            }
        };
        let request = v1::DeleteRecordsRequest {
            topic_id: topic_id_bytes(topic.id),
            partition: partition.get(),
            before_offset: before.get(),
        };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).delete_records(request).await }
        };
        Ok(Offset::new(self.call_repeatable(&what, send).await?.log_start_offset))
    }

    /// Moves the leadership of each partition of these topics to its first replica, where that is in sync. An empty
    /// list selects all topics. Returns how many partitions have moved.
    pub async fn elect_preferred_leaders(&self, topics: &[&str]) -> Result<u32, AdminError> {
        self.elect_leaders("elect preferred leaders", topics, false).await
    }

    /// Elects a leader for each partition of these topics that has none: of the replicas that are up, the one with the
    /// longest log. Records that only other replicas have are lost. Returns how many partitions got a leader.
    pub async fn elect_unclean_leaders(&self, topics: &[&str]) -> Result<u32, AdminError> {
        self.elect_leaders("run an unclean leader election", topics, true).await
    }

    async fn elect_leaders(&self, what: &str, topics: &[&str], unclean: bool) -> Result<u32, AdminError> {
        let mut partitions = Vec::new();
        for name in topics {
            let topic = self.client.topic(name).await.ok_or_else(|| unknown_topic(&self.client, what, name))?;
            let topic_id = topic_id_bytes(topic.id);
            partitions.extend(
                (0..topic.partitions.len() as u32)
                    .map(|partition| v1::PartitionToElect { topic_id: topic_id.clone(), partition }),
            );
        }
        let timeout_ms = UNCLEAN_ELECTION_TIMEOUT.as_millis() as u32;
        let request = v1::ElectLeadersRequest { unclean, partitions, timeout_ms };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).elect_leaders(request).await }
        };
        let response = self.call_change(what, send).await?;
        let elected = |one: &&v1::PartitionElected| one.outcome() == v1::ElectionOutcome::Elected;
        Ok(response.partitions.iter().filter(elected).count() as u32)
    }

    /// Adds a controller to the quorum as a voter. The controller must be running, and waiting to be added.
    pub async fn add_controller(&self, id: ControllerId, address: HostPort) -> Result<(), AdminError> {
        let endpoint = v1::Endpoint::from(&address);
        let request = v1::AddControllerRequest { controller_id: id.get(), endpoint: Some(endpoint) };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).add_controller(request).await }
        };
        self.call_change(&format!("add controller {id}"), send).await.map(drop)
    }

    /// Removes a controller from the quorum.
    pub async fn remove_controller(&self, id: ControllerId) -> Result<(), AdminError> {
        let request = v1::RemoveControllerRequest { controller_id: id.get() };
        let send = |channel| async move { admin_client(channel).remove_controller(request).await };
        self.call_change(&format!("remove controller {id}"), send).await.map(drop)
    }

    /// Fetches the metadata of these topics; all if there are none.
    async fn get_metadata(&self, what: &str, topics: Vec<String>) -> Result<v1::MetadataUpdate, AdminError> {
        let request = v1::GetMetadataRequest { topics };
        let send = |channel| {
            let request = request.clone();
            async move {
                let mut client = MetadataClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX);
                client.get_metadata(request).await
            }
        };
        self.call_read_only(what, send).await
    }

    /// Waits until this client's metadata has the topic, and `holds` is true for it.
    async fn wait_until_visible(&self, name: &str, holds: impl Fn(&TopicMetadata) -> bool) {
        let seen = self.client.image_when(|image| image.topic(name).is_some_and(|topic| holds(topic)));
        // Waiting is only a convenience: the change is made in any case.
        let _ = timeout(VISIBLE_WAIT, seen).await;
    }

    /// Sends a request that changes nothing.
    async fn call_read_only<T, F, Fut>(&self, what: &str, send: F) -> Result<T, AdminError>
    where
        F: Fn(BrokerChannel) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        self.call(what, send, |_| true).await.map_err(AdminError::without_effect)
    }

    /// Sends a request that must not be repeated if it may have taken effect.
    async fn call_change<T, F, Fut>(&self, what: &str, send: F) -> Result<T, AdminError>
    where
        F: Fn(BrokerChannel) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        self.call(what, send, is_not_applied).await
    }

    /// Sends a request for a change that does no harm if it is made twice. If the request fails, the outcome in the
    /// error covers all attempts.
    async fn call_repeatable<T, F, Fut>(&self, what: &str, send: F) -> Result<T, AdminError>
    where
        F: Fn(BrokerChannel) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let may_be_applied = AtomicBool::new(false);
        let may_retry = |error: &AdminError| {
            may_be_applied.fetch_or(!is_not_applied(error), Ordering::Relaxed);
            true
        };
        self.call(what, send, may_retry).await.map_err(|error| {
            if may_be_applied.load(Ordering::Relaxed) {
                AdminError { outcome: Outcome::Unknown, ..error }
            } else {
                error
            }
        })
    }

    async fn call<T, F, Fut>(
        &self,
        what: &str,
        send: F,
        may_retry: impl Fn(&AdminError) -> bool,
    ) -> Result<T, AdminError>
    where
        F: Fn(BrokerChannel) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        call_any_broker(&self.client, what, from_now(self.client.request_timeout), send, may_retry).await
    }
}

fn is_not_applied(error: &AdminError) -> bool {
    error.outcome == Outcome::NotApplied
}

fn admin_client(channel: BrokerChannel) -> AdminClient<BrokerChannel> {
    AdminClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX)
}

pub(crate) fn unknown_topic(client: &ClientInner, what: &str, name: &str) -> AdminError {
    AdminError::new(what, ErrorCode::UnknownTopic, client.unknown_topic_message(name))
}

fn topic_from_response(what: &str, info: Option<&v1::TopicInfo>) -> Result<TopicMetadata, AdminError> {
    let topic = info.and_then(|info| topic_from_wire(info, None, true));
    topic.ok_or_else(|| AdminError::new(what, ErrorCode::Internal, "the broker's response has no topic"))
}

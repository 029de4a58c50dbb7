//! The Metadata service: tells clients which brokers, topics and partitions there are, from the broker's own
//! metadata.
//!
//! - A broker that has no metadata yet rejects the request. With an empty response, clients would forget their topics
//!   (T48).
//! - A broker that has lost the controllers for a while ends its clients' streams, so that they ask other brokers.
//!   Its metadata may be outdated, and its clients would keep asking leaders that were replaced long ago. This
//!   interrupts no request, so it needs no proof that the broker is isolated.

mod pieces;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use highwater_broker::access::{AccessControl, Caller};
use highwater_broker::controller_link::{ClusterLink, ISOLATION_GRACE, ImageWatch};
use highwater_metadata::{BrokerState, ClusterImage, PartitionState, TopicState};
use highwater_proto::v1::metadata_server::Metadata;
use highwater_proto::v1::{
    BrokerInfo, GetMetadataRequest, MetadataUpdate, PartitionInfo, TopicInfo, WatchMetadataRequest,
};
use highwater_proto::{status_from_error, topic_id_bytes, v1};
use highwater_security::{Operation, ResourceType};
use highwater_types::{BrokerId, ErrorCode, MetadataVersion, RequestError, TopicName};
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tonic::{Request, Response, Status};

use crate::caller::caller_of;
use pieces::UpdatePieces;

/// The time for which a request waits for the first metadata after the broker's start.
const FIRST_IMAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of topic names that a request can state.
const TOPICS_MAX: usize = 10_000;
/// The topic configs that producers need. Every client that may describe the topic gets them.
const CONFIGS_FOR_PRODUCERS: [&str; 2] = ["cleanup.policy", "max.message.bytes"];

/// The Metadata service.
#[derive(Clone)]
pub struct MetadataService {
    link: ClusterLink,
    access: Arc<AccessControl>,
    /// The broker's setting `kafka.auto_create_topics`.
    auto_create_topics: bool,
    /// The single permit to build a piece of a large update for a stream.
    piece_turns: Arc<Semaphore>,
    /// The single permit to build a large response to GetMetadata, which is in memory as a whole.
    unary_turns: Arc<Semaphore>,
}

impl MetadataService {
    pub fn new(link: ClusterLink, access: Arc<AccessControl>, auto_create_topics: bool) -> Self {
        let [piece_turns, unary_turns] = [1, 1].map(|permits| Arc::new(Semaphore::new(permits)));
        Self { link, access, auto_create_topics, piece_turns, unary_turns }
    }
}

#[tonic::async_trait]
impl Metadata for MetadataService {
    async fn get_metadata(&self, request: Request<GetMetadataRequest>) -> Result<Response<MetadataUpdate>, Status> {
        let view = ClientView::from_request(request, self, |request| request.topics)?;
        let first = self.link.reached(MetadataVersion::new(1));
        if tokio::time::timeout(FIRST_IMAGE_TIMEOUT, first).await.is_err() {
            let message = "this broker has not heard from a controller yet; try another one, or try again";
            return Err(status_from_error(v1::Error::new(ErrorCode::ControllerNotAvailable, message)));
        }
        view.check_access().map_err(status_from_error)?;
        let mut pieces = UpdatePieces::snapshot(self.link.image(), &view);
        let mut update = pieces.next(&view);
        let _turn = if update.has_more { self.unary_turns.acquire().await.ok() } else { None };
        while update.has_more {
            yield_now().await;
            update.append(pieces.next(&view));
        }
        Ok(Response::new(update))
    }

    type WatchMetadataStream = Pin<Box<dyn Stream<Item = Result<MetadataUpdate, Status>> + Send>>;

    async fn watch_metadata(
        &self,
        request: Request<WatchMetadataRequest>,
    ) -> Result<Response<Self::WatchMetadataStream>, Status> {
        let view = ClientView::from_request(request, self, |request| request.topics)?;
        let (link, turns) = (self.link.clone(), Arc::clone(&self.piece_turns));
        let watcher = Watcher { images: link.watch(), link, view, turns, is_first: true, unsent: None };
        let updates = futures::stream::unfold(watcher, async |mut watcher| Some((watcher.next().await?, watcher)));
        Ok(Response::new(Box::pin(updates)))
    }
}

/// The part of the metadata that one client has asked for.
#[derive(Clone)]
struct ClientView {
    /// The names of the topics. Empty: all topics that the client may describe.
    topics: BTreeSet<String>,
    /// The client gets the brokers' addresses for the name of its listener.
    caller: Caller,
    access: Arc<AccessControl>,
    /// The broker's setting `kafka.auto_create_topics`.
    auto_create_topics: bool,
}

impl ClientView {
    fn from_request<T>(
        request: Request<T>,
        service: &MetadataService,
        topics: impl FnOnce(T) -> Vec<String>,
    ) -> Result<Self, Status> {
        let caller = caller_of(&request);
        let topics = topics(request.into_inner());
        if topics.len() > TOPICS_MAX {
            let message =
                format!("{} topics were named; at most {TOPICS_MAX} are allowed, or none for all", topics.len());
            return Err(status_from_error(v1::Error::new(ErrorCode::InvalidRequest, message)));
        }
        for name in &topics {
            TopicName::new(name)
                .map_err(|error| status_from_error(v1::Error::new(ErrorCode::InvalidTopicName, error.to_string())))?;
        }
        Ok(Self {
            topics: topics.into_iter().collect(),
            caller,
            access: Arc::clone(&service.access),
            auto_create_topics: service.auto_create_topics,
        })
    }

    /// Fails if the client has named a topic that it may not describe. The response is the same whether the topic
    /// exists.
    fn check_access(&self) -> Result<(), RequestError> {
        self.topics.iter().try_for_each(|topic| self.access.check_topic(&self.caller, Operation::Describe, topic))
    }

    /// The clients within nodes act for users who may lack the permission, so they create nothing.
    fn auto_creates_topics(&self, image: &ClusterImage) -> bool {
        !self.caller.is_node && image.cluster_configs.auto_creates_topics(self.auto_create_topics)
    }

    fn wants(&self, topic: &TopicState) -> bool {
        let name = topic.name.as_str();
        let is_asked = self.topics.is_empty() || self.topics.contains(name);
        is_asked && self.access.allows(&self.caller, Operation::Describe, ResourceType::Topic, name)
    }
}

/// The state of one WatchMetadata stream.
struct Watcher {
    link: ClusterLink,
    images: ImageWatch,
    view: ClientView,
    turns: Arc<Semaphore>,
    is_first: bool,
    /// The rest of an update that has not fit into one message.
    unsent: Option<UpdatePieces>,
}

impl Watcher {
    /// Returns a snapshot of the metadata, and then each change. Ends with an error after [`ISOLATION_GRACE`] without
    /// an active controller.
    async fn next(&mut self) -> Option<Result<MetadataUpdate, Status>> {
        loop {
            let (mut pieces, is_begun) = match self.unsent.take() {
                Some(pieces) => {
                    // All other tasks run between two such pieces, however many clients need a large update at once.
                    let _turn = self.turns.acquire().await;
                    yield_now().await;
                    (pieces, true)
                }
                None => match self.next_update().await? {
                    Ok(pieces) => (pieces, false),
                    Err(status) => {
                        self.images.close();
                        return Some(Err(status));
                    }
                },
            };
            let piece = pieces.next(&self.view);
            self.unsent = piece.has_more.then_some(pieces);
            if is_begun || has_news(&piece) {
                return Some(Ok(piece));
            }
        }
    }

    async fn next_update(&mut self) -> Option<Result<UpdatePieces, Status>> {
        let Self { link, images, view, .. } = self;
        let step = tokio::select! {
            biased;
            step = images.next() => step?,
            () = link.wait_until_controller_lost(ISOLATION_GRACE) => {
                let message = "this broker has lost the controllers, and its metadata may be outdated; ask another";
                return Some(Err(status_from_error(v1::Error::new(ErrorCode::ControllerNotAvailable, message))));
            }
        };
        // With other ACLs, the client may see other topics, unless it needs no ACLs.
        let has_other_acls = !Arc::ptr_eq(&step.before.access, &step.image.access);
        let needed_acls = !view.caller.is_node && !step.before.access.acls.is_empty();
        // The client may have ignored all updates so far, because it knew higher versions from before the restore.
        let is_restored = step.before.restorations != step.image.restorations;
        let is_whole = std::mem::take(&mut self.is_first)
            || is_restored
            || view.auto_creates_topics(&step.before) != view.auto_creates_topics(&step.image)
            || (has_other_acls && (needed_acls || view.access.viewer(&view.caller).is_some()));
        if !is_whole {
            return Some(Ok(UpdatePieces::changes(step, view)));
        }
        Some(view.check_access().map(|()| UpdatePieces::snapshot(step.image, view)).map_err(status_from_error))
    }
}

fn has_news(update: &MetadataUpdate) -> bool {
    let MetadataUpdate { snapshot, brokers, removed_brokers, topics, removed_topics, .. } = update;
    *snapshot || brokers.len() + removed_brokers.len() + topics.len() + removed_topics.len() > 0
}

/// Describes a broker to clients of the listener `listener`.
pub(super) fn broker_info(broker: &BrokerState, listener: &str) -> BrokerInfo {
    BrokerInfo {
        broker_id: broker.id.get(),
        endpoint: Some(v1::Endpoint::from(broker.listener(listener).unwrap_or(&broker.client_endpoint))),
        rack: broker.rack.clone().unwrap_or_default(),
        fenced: broker.fenced,
    }
}

/// Describes a topic. A caller that may not describe its configs gets only [`CONFIGS_FOR_PRODUCERS`].
pub(super) fn topic_info(topic: &TopicState, access: &AccessControl, caller: &Caller) -> TopicInfo {
    let partitions = (0..).zip(&topic.partitions).map(|(index, state)| partition_info(index, state)).collect();
    topic_info_with(topic, partitions, access, caller)
}

fn topic_info_with(
    topic: &TopicState,
    partitions: Vec<PartitionInfo>,
    access: &AccessControl,
    caller: &Caller,
) -> TopicInfo {
    let sees_all = access.allows(caller, Operation::DescribeConfigs, ResourceType::Topic, topic.name.as_str());
    let configs = topic.configs.iter().filter(|(key, _)| sees_all || CONFIGS_FOR_PRODUCERS.contains(&key.as_str()));
    TopicInfo {
        topic_id: topic_id_bytes(topic.id),
        name: topic.name.as_str().to_owned(),
        partitions,
        defaulted_configs: configs.clone().filter_map(|(key, _)| topic.defaulted.get(key).cloned()).collect(),
        configs: configs.map(|(key, value)| (key.clone(), value.clone())).collect(),
    }
}

fn partition_info(partition: u32, state: &PartitionState) -> PartitionInfo {
    let numbers = |brokers: &[BrokerId]| brokers.iter().map(|broker| broker.get()).collect();
    PartitionInfo {
        partition,
        leader: state.leader().map(BrokerId::get),
        leader_epoch: state.leader_epoch.get(),
        partition_epoch: state.partition_epoch.get(),
        replicas: numbers(&state.replicas),
        isr: numbers(&state.isr),
        elr: numbers(&state.elr),
        adding: numbers(&state.adding),
        removing: numbers(&state.removing),
        move_reason: highwater_proto::v1::MoveReason::from(state.move_reason).into(),
    }
}

//! The coordinators of a broker, and the creation of the internal topics that store their state.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use highwater_coordination::group::{self, GroupConfig, GroupShard};
use highwater_coordination::transaction::{Action, TransactionConfig, TransactionShard};
use highwater_limits::LogLimiter;
use highwater_metadata::AdminCommand;
use highwater_replica::partition::{TransactionEnd, partition_error};
use highwater_replica::{Clock, Partitions, Tasks};
use highwater_settings::replication_factor_with;
use highwater_types::{ErrorCode, GROUPS_TOPIC, GroupId, RequestError, TRANSACTIONS_TOPIC, TopicName, TopicPartition};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::backlog::Backlogs;
use super::queues::StoredRecords;
use super::runtime::MarkerReceiver;
use super::{CoordinatorAction, CoordinatorRuntime, ProducerIds, RuntimeConfig, call_error};
use crate::access::AccessControl;
use crate::config::BrokerConfig;
use crate::controller_link::ClusterLink;

/// The time for which a request waits for this broker's metadata. New metadata usually reaches all brokers sooner.
const METADATA_DELAY: Duration = Duration::from_millis(100);

/// The actions of this broker's transaction coordinators. Each asks for the markers of one transaction to be written.
pub type TransactionActions = mpsc::UnboundedReceiver<CoordinatorAction<Action>>;

/// The internal topics that this broker could not create when it last tried.
pub(crate) type UncreatedTopics = Arc<Mutex<BTreeMap<TopicName, FailedCreation>>>;

/// The last failed attempt to create an internal topic.
#[derive(Debug)]
pub(crate) struct FailedCreation {
    pub at: Instant,
    pub why: String,
}

/// Logs the groups that coordinators delete to make room, with one line for all that a coordinator deletes at once.
async fn log_evictions(
    mut actions: mpsc::UnboundedReceiver<CoordinatorAction<group::Action>>,
    stopping: CancellationToken,
) {
    const NAMES_MAX: usize = 100;
    while let Some(Some(CoordinatorAction { partition, action, .. })) =
        stopping.run_until_cancelled(actions.recv()).await
    {
        let (ids, what) = match &action {
            group::Action::ReportEvictions(ids) => (
                ids,
                "evicted unused groups with their offsets; to keep such groups, raise \
                 limits.groups_per_coordinator_max or limits.bytes_per_coordinator_max",
            ),
            group::Action::ReportUnassigned(ids) => (
                ids,
                "some partitions of these groups are assigned to no member, because they do not fit into \
                 limits.bytes_per_coordinator_max; delete groups that are not used, or give the brokers more memory",
            ),
        };
        let groups: Vec<&str> = ids.iter().take(NAMES_MAX).map(GroupId::as_str).collect();
        tracing::warn!(%partition, count = ids.len(), ?groups, "{what}");
    }
}

/// The coordinators of one broker, and its supply of producer ids.
pub struct Coordinators {
    pub transactions: Arc<CoordinatorRuntime<TransactionShard>>,
    pub groups: Arc<CoordinatorRuntime<GroupShard>>,
    pub producer_ids: Arc<ProducerIds>,
    transaction_actions: Mutex<Option<TransactionActions>>,
    pub(super) partitions: Arc<Partitions>,
    pub(super) link: ClusterLink,
    pub(super) clock: Clock,
    replication_factor: u32,
    segment_bytes: u64,
    /// Limits the warnings that an internal topic can't be created.
    warnings: LogLimiter,
    uncreated_topics: UncreatedTopics,
    transaction_partitions: u32,
    groups_partitions: u32,
    pub(super) backlogs: Mutex<Backlogs>,
    /// `limits.lag_bytes_max`.
    pub(super) lag_bytes_max: usize,
    /// Held while the lags of all groups are described.
    pub(super) all_lags_turn: tokio::sync::Mutex<()>,
    pub(super) stored_records: StoredRecords,
}

impl Coordinators {
    pub(crate) fn start(
        tasks: &Tasks,
        broker: &BrokerConfig,
        clock: &Clock,
        partitions: &Arc<Partitions>,
        access: &Arc<AccessControl>,
        link: &ClusterLink,
        uncreated_topics: UncreatedTopics,
    ) -> Arc<Self> {
        let Tasks { tracker, stopping } = tasks;
        let settings = &broker.settings;
        let decompressed_bytes_max = broker.limits.decompressed_bytes_max;
        let config =
            RuntimeConfig { topic: TRANSACTIONS_TOPIC, decompressed_bytes_max, metadata_delay: METADATA_DELAY };
        let transaction_config = TransactionConfig {
            timeout_ms_max: settings.transaction_timeout_max_ms,
            id_expiration: Duration::from_millis(settings.transactional_id_expiration_ms),
            ids_max: broker.limits.transactional_ids_per_coordinator_max,
            bytes_max: broker.limits.bytes_per_coordinator_max.min(broker.limits.bytes_per_transaction_coordinator_max),
        };
        let make = move || TransactionShard::new(transaction_config.clone());
        let (transactions, actions) = CoordinatorRuntime::start(
            config,
            tracker,
            stopping,
            clock.clone(),
            Arc::clone(partitions),
            Arc::clone(access),
            make,
        );
        let config = RuntimeConfig { topic: GROUPS_TOPIC, decompressed_bytes_max, metadata_delay: METADATA_DELAY };
        let group_config = GroupConfig {
            session_timeout: Duration::from_millis(settings.group_session_timeout_ms),
            heartbeat_interval: Duration::from_millis(settings.group_heartbeat_interval_ms),
            heartbeat_hold: Duration::from_millis(settings.group_heartbeat_hold_ms),
            classic_initial_delay: Duration::from_millis(settings.group_initial_rebalance_delay_ms),
            classic_session_timeout_min: Duration::from_millis(settings.group_classic_session_timeout_min_ms),
            classic_session_timeout_max: Duration::from_millis(settings.group_classic_session_timeout_max_ms),
            metadata_bytes_max: settings.offset_metadata_bytes_max,
            members_max: settings.group_members_max,
            groups_max: broker.limits.groups_per_coordinator_max,
            bytes_max: broker.limits.bytes_per_coordinator_max,
            offsets_retention: Some(settings.offsets_retention_ms).filter(|ms| *ms > 0).map(Duration::from_millis),
            ..GroupConfig::default()
        };
        let make = move || GroupShard::new(group_config.clone());
        let (groups, group_actions) = CoordinatorRuntime::start(
            config,
            tracker,
            stopping,
            clock.clone(),
            Arc::clone(partitions),
            Arc::clone(access),
            make,
        );
        tracker.spawn(log_evictions(group_actions, stopping.clone()));
        let producer_ids = ProducerIds::new(link.clone());
        tracker.spawn(Arc::clone(&producer_ids).allocate_first(link.clone(), stopping.clone()));
        Arc::new(Self {
            transactions,
            groups,
            producer_ids,
            transaction_actions: Mutex::new(Some(actions)),
            partitions: Arc::clone(partitions),
            link: link.clone(),
            clock: clock.clone(),
            replication_factor: settings.internal_topics_replication_factor,
            segment_bytes: broker.internal_segment_bytes,
            warnings: LogLimiter::every(Duration::from_secs(60)),
            uncreated_topics,
            transaction_partitions: settings.transaction_topic_partitions,
            groups_partitions: settings.offsets_topic_partitions,
            stored_records: StoredRecords::new(broker.limits.share_state_bytes_max),
            lag_bytes_max: broker.limits.lag_bytes_max,
            all_lags_turn: tokio::sync::Mutex::default(),
            backlogs: Mutex::new(Backlogs::new(Duration::from_millis(settings.progress_time_max_ms))),
        })
    }

    /// Returns the runtimes, whose shards replay the transaction markers in their topics.
    fn marker_receivers(&self) -> [&dyn MarkerReceiver; 2] {
        [&*self.transactions, &*self.groups]
    }

    /// Writes a transaction marker to a partition that this broker leads. In an internal topic, the partition's
    /// coordinator writes it, because it has to replay it as well. Returns once the marker is committed.
    pub async fn write_marker(&self, tp: TopicPartition, end: TransactionEnd) -> Result<(), RequestError> {
        let image = || self.partitions.image();
        if let Some(runtime) = self.marker_receivers().into_iter().find(|runtime| runtime.owns(tp)) {
            let appended = runtime.append_marker_boxed(tp.partition, end).await;
            return appended.map_err(|error| call_error(error, &image(), |_| ErrorCode::Internal));
        }
        let written = match self.partitions.find(tp) {
            Ok(partition) => partition.write_marker(&end).await,
            Err(error) => Err(error),
        };
        written.map_err(|error| partition_error(&error, &image()))
    }

    /// Sends a request to the coordinator of a group on this broker, without checking any permission.
    pub async fn ask_group(&self, group: &GroupId, request: group::Request) -> Result<group::Response, RequestError> {
        let response = self.groups.call_for(group.as_str(), request).await;
        response.map_err(|error| call_error(error, &self.partitions.image(), group::Error::code))
    }

    /// Returns the receiver of the transaction coordinators' actions. Returns `None` if it was taken before.
    pub(crate) fn take_transaction_actions(&self) -> Option<TransactionActions> {
        self.transaction_actions.lock().take()
    }

    /// Creates the internal topic of transactions if it does not exist yet.
    pub(crate) async fn create_transactions_topic(&self) -> Result<(), RequestError> {
        self.create_topic_if_missing(TRANSACTIONS_TOPIC, self.transaction_partitions).await
    }

    /// Creates the internal topic of groups if it does not exist yet.
    pub async fn create_groups_topic(&self) -> Result<(), RequestError> {
        self.create_topic_if_missing(GROUPS_TOPIC, self.groups_partitions).await
    }

    /// Creates an internal topic if it does not exist yet. Returns once this broker's metadata has it, unless another
    /// broker created it at the same time.
    async fn create_topic_if_missing(&self, name: &str, partitions: u32) -> Result<(), RequestError> {
        let image = self.link.image();
        if image.topic_by_name(name).is_some() {
            self.uncreated_topics.lock().remove(name);
            return Ok(());
        }
        let create = AdminCommand::CreateTopic {
            name: name.to_owned(),
            partitions,
            replication_factor: replication_factor_with(image.brokers.len(), self.replication_factor),
            configs: internal_configs(self.segment_bytes),
            assignments: Vec::new(),
            validate_only: false,
        };
        match self.link.execute(create).await {
            // Another broker has created it first. This broker's metadata will have it soon.
            Err(error) if error.code == ErrorCode::TopicAlreadyExists => Ok(()),
            Err(error) if error.code == ErrorCode::InvalidReplicationFactor => {
                let message = &error.message;
                let setting = "broker.internal_topics_replication_factor";
                let why = format!(
                    "the internal topic {name} can't be created yet: {message}; start more brokers, or lower {setting}"
                );
                if let Ok(topic) = TopicName::new(name) {
                    let failed = FailedCreation { at: Instant::now(), why: error.message.clone() };
                    self.uncreated_topics.lock().insert(topic, failed);
                }
                if self.warnings.admit().is_some() {
                    tracing::warn!(why, "groups or transactions are not available yet");
                }
                Err(RequestError::new(ErrorCode::CoordinatorNotAvailable, why))
            }
            made => made.map(|_| ()),
        }
    }
}

/// Returns the configs of the internal topics. Their records are the state of the coordinators. So retention never
/// deletes them: only compaction does, once newer records replace them.
fn internal_configs(segment_bytes: u64) -> BTreeMap<String, String> {
    let segment_bytes = segment_bytes.to_string();
    let configs = BTreeMap::from([
        ("retention.ms", "-1"),
        ("cleanup.policy", "compact"),
        ("segment.bytes", segment_bytes.as_str()),
    ]);
    configs.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

//! Administration of topics. Any broker accepts these requests: changes go to the active controller, and questions
//! about a partition's log go to the partition's leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::{BoxFuture, join_all};
use highwater_diagnostics::{BrokerReport, CoordinatedGroups};
use highwater_metadata::{
    AdminCommand, ClusterImage, Command, CommandResponse, ListChange, PARTITIONS_PER_TOPIC_MAX, TopicState,
};
use highwater_security::{Operation, Principal};
use highwater_types::{
    BrokerId, ConfigKeyInfo, ErrorCode, HostPort, Offset, PartitionId, RequestError, TopicConfig, TopicId,
    TopicPartition, is_internal_topic, listed_topic_configs,
};
use highwater_views::{ConfigEntry, PartitionDescription};

use super::{Caller, LogDir, unexpected_response};
use crate::access::AccessControl;
use crate::audit::AdminChange;
use crate::controller_link::{ClusterLink, Isolation};

/// The partitions whose logs are on this broker, as far as administration needs them.
pub trait LocalPartitions: Send + Sync + 'static {
    /// Describes a partition. Fails if this broker does not lead it.
    fn describe(&self, tp: TopicPartition) -> Result<PartitionDescription, RequestError>;

    /// Describes the data directories of this broker.
    fn log_dirs(&self) -> Vec<LogDir>;

    /// Returns whether this broker has the setting `tier.bucket`.
    fn has_bucket(&self) -> bool;

    /// Begins to move the log of a partition to the data directory with this path.
    fn move_log(&self, tp: TopicPartition, path: &str) -> Result<(), RequestError>;

    /// Returns the high watermark. Fails if this broker does not lead the partition, or does not know it yet.
    fn high_watermark(&self, tp: TopicPartition) -> BoxFuture<'_, Result<Offset, RequestError>>;

    /// Moves the log start offset up to `before`, or to the high watermark if it is `None`. Returns the new log start
    /// offset.
    fn delete_records(&self, tp: TopicPartition, before: Option<Offset>)
    -> BoxFuture<'_, Result<Offset, RequestError>>;
}

/// The results for several partitions of a topic.
pub type PartitionResults<T> = Vec<(PartitionId, Result<T, RequestError>)>;

/// Requests that this broker forwards to another one, which responds for itself. All of them fail if it does not
/// respond in time.
pub trait OtherBrokers: Send + Sync + 'static {
    fn describe_partitions(
        &self,
        broker: &HostPort,
        topic: TopicId,
        partitions: Vec<PartitionId>,
    ) -> BoxFuture<'_, Result<PartitionResults<PartitionDescription>, RequestError>>;

    fn high_watermark(&self, leader: &HostPort, tp: TopicPartition) -> BoxFuture<'_, Result<Offset, RequestError>>;

    fn delete_records(
        &self,
        leader: &HostPort,
        tp: TopicPartition,
        before: Offset,
    ) -> BoxFuture<'_, Result<Offset, RequestError>>;

    /// With `without_replicas`, the broker leaves out which partitions are in which data directory.
    fn log_dirs(
        &self,
        broker: &HostPort,
        id: BrokerId,
        without_replicas: bool,
    ) -> BoxFuture<'_, Result<Vec<LogDir>, RequestError>>;

    /// Returns what the broker says about itself.
    fn report(&self, broker: &HostPort) -> BoxFuture<'_, Result<BrokerReport, RequestError>>;

    /// Returns what the broker says about the groups that it coordinates.
    fn report_groups(&self, broker: &HostPort) -> BoxFuture<'_, Result<CoordinatedGroups, RequestError>>;

    fn move_log(
        &self,
        broker: &HostPort,
        id: BrokerId,
        tp: TopicPartition,
        path: &str,
    ) -> BoxFuture<'_, Result<(), RequestError>>;
}

/// Returns the configs of a topic, also those at their default. The caller has checked that they may be described.
pub fn topic_config_entries(topic: &TopicState) -> Vec<ConfigEntry> {
    let entry = |info: ConfigKeyInfo| {
        let set = topic.configs.get(info.key);
        ConfigEntry {
            key: info.key.to_owned(),
            value: set.map_or_else(|| info.default.to_owned(), Clone::clone),
            overridden: set.is_some() && !topic.defaulted.contains(info.key),
            help: info.help.to_owned(),
        }
    };
    listed_topic_configs(&topic.configs).map(entry).collect()
}

/// A topic to be created.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CreateTopic {
    pub name: String,
    /// 0: the cluster's default.
    pub partitions: u32,
    /// 0: the cluster's default.
    pub replication_factor: u32,
    pub configs: BTreeMap<String, String>,
    /// The replicas of each partition, the preferred leader first. Empty: the controller places them.
    pub assignments: Vec<Vec<BrokerId>>,
    /// Only returns what the topic would be.
    pub validate_only: bool,
}

/// Changes to a topic. Fields that are empty or 0 change nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AlterTopic {
    pub name: String,
    pub set_configs: BTreeMap<String, String>,
    pub unset_configs: BTreeSet<String>,
    /// Items to add to configs that are lists, or to remove from them.
    pub list_changes: Vec<ListChange>,
    /// The new number of partitions.
    pub partitions: u32,
    /// Rejects the request if the topic has that many partitions already.
    pub must_grow: bool,
    /// The replicas of each new partition, the preferred leader first. Empty: the controller places them.
    pub new_partitions: Vec<Vec<BrokerId>>,
    /// Only returns what the topic would be.
    pub validate_only: bool,
}

impl AlterTopic {
    fn changes_configs(&self) -> bool {
        !(self.set_configs.is_empty() && self.unset_configs.is_empty() && self.list_changes.is_empty())
    }
}

/// A topic to be deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicToDelete {
    Name(String),
    /// This topic, and not a later one of the same name. The name is checked if it is not empty.
    Id(TopicId, String),
}

/// Requests about topics, brokers and controllers.
#[derive(Clone)]
pub struct AdminRequests {
    pub(super) link: ClusterLink,
    pub(super) local: Arc<dyn LocalPartitions>,
    pub(super) others: Arc<dyn OtherBrokers>,
    pub(super) access: Arc<AccessControl>,
}

/// Rejects changes to the internal topics, which users can only read. `action` is what the caller asks for.
fn check_not_internal(caller: &Caller, action: &'static str, name: &str) -> Result<(), RequestError> {
    if is_internal_topic(name) {
        let message = format!("topic {name:?} is internal: clients can read it, but can't create, change or delete it");
        return AdminChange::begin(caller, action, name)?
            .end(Err(RequestError::new(ErrorCode::InvalidTopicName, message)));
    }
    Ok(())
}

fn unknown_id(topic: TopicId) -> RequestError {
    RequestError::new(ErrorCode::UnknownTopicId, format!("unknown topic id {topic}; it may have been deleted"))
}

impl AdminRequests {
    pub fn new(
        link: ClusterLink,
        local: Arc<dyn LocalPartitions>,
        others: Arc<dyn OtherBrokers>,
        access: Arc<AccessControl>,
    ) -> Self {
        Self { link, local, others, access }
    }

    /// Returns the access control, for what lists leave out.
    pub fn access(&self) -> &AccessControl {
        &self.access
    }

    /// Returns the link to the controllers.
    pub fn link(&self) -> &ClusterLink {
        &self.link
    }

    /// Has the active controller carry out a command of `caller`, which is authorized for it.
    pub async fn execute(&self, caller: &Caller, command: AdminCommand) -> Result<CommandResponse, RequestError> {
        self.execute_for(caller, command, None).await
    }

    /// Like [`Self::execute`], but what the command creates counts toward the caller's share.
    pub(super) async fn execute_within_share(
        &self,
        caller: &Caller,
        command: AdminCommand,
    ) -> Result<CommandResponse, RequestError> {
        self.execute_for(caller, command, self.access.creator(caller)).await
    }

    async fn execute_for(
        &self,
        caller: &Caller,
        command: AdminCommand,
        creator: Option<Principal>,
    ) -> Result<CommandResponse, RequestError> {
        let change = AdminChange::by_command(caller, &command, &self.link.image())?;
        let command = match creator {
            Some(user) => Command::OfUser { user, command },
            None => Command::Admin(command),
        };
        let response = self.link.execute_for(caller, command).await;
        match change {
            Some(change) => change.end(response),
            None => response,
        }
    }

    async fn execute_for_topic(&self, caller: &Caller, command: AdminCommand) -> Result<TopicState, RequestError> {
        if let AdminCommand::CreateTopic { configs, .. } | AdminCommand::AlterTopic { set_configs: configs, .. } =
            &command
            && TopicConfig::from_overrides(configs).is_ok_and(|config| config.tier.uses_bucket())
            && !self.local.has_bucket()
        {
            let message = format!(
                "remote.storage.enable and backup.enable need a bucket, and broker {} has none: set tier.bucket on \
                 all brokers",
                self.link.broker()
            );
            return Err(RequestError::new(ErrorCode::InvalidConfig, message));
        }
        match self.execute_within_share(caller, command).await? {
            CommandResponse::Topic { topic } => Ok(topic),
            other => Err(unexpected_response(&other)),
        }
    }

    pub async fn create_topic(&self, caller: &Caller, topic: CreateTopic) -> Result<TopicState, RequestError> {
        self.access.check_cluster_or_topic(caller, Operation::Create, &topic.name)?;
        check_not_internal(caller, "create topic", &topic.name)?;
        // Replicas are placed on unfenced brokers. Right after the start of a cluster there are none for a moment.
        let _ = self.link.image_with_brokers().await;
        let CreateTopic { name, partitions, replication_factor, configs, assignments, validate_only } = topic;
        let command =
            AdminCommand::CreateTopic { name, partitions, replication_factor, configs, assignments, validate_only };
        self.execute_for_topic(caller, command).await
    }

    pub async fn delete_topic(&self, caller: &Caller, topic: TopicToDelete) -> Result<TopicId, RequestError> {
        let command = match topic {
            TopicToDelete::Name(name) => {
                self.access.check_cluster_or_topic(caller, Operation::Delete, &name)?;
                check_not_internal(caller, "delete topic", &name)?;
                AdminCommand::DeleteTopic { name }
            }
            TopicToDelete::Id(topic, name) => {
                let image = self.link.known_image().await?;
                let known = image.topic(topic).ok_or_else(|| unknown_id(topic))?;
                let checked = self.access.check_cluster_or_topic(caller, Operation::Delete, known.name.as_str());
                self.access.hide_name(caller, known, checked)?;
                check_not_internal(caller, "delete topic", known.name.as_str())?;
                if !name.is_empty() && name != known.name.as_str() {
                    return Err(RequestError::invalid(format!(
                        "topic id {topic} belongs to topic {}, not to {name:?}; state only one of the two",
                        known.name
                    )));
                }
                AdminCommand::DeleteTopicById { topic }
            }
        };
        match self.execute(caller, command).await? {
            CommandResponse::TopicDeleted { topic } => Ok(topic),
            other => Err(unexpected_response(&other)),
        }
    }

    pub async fn alter_topic(&self, caller: &Caller, change: AlterTopic) -> Result<TopicState, RequestError> {
        let adds_partitions = change.partitions != 0 || !change.new_partitions.is_empty();
        // A request without any change needs `AlterConfigs` too.
        if change.changes_configs() || !adds_partitions {
            self.access.check_topic(caller, Operation::AlterConfigs, &change.name)?;
        }
        if adds_partitions {
            self.access.check_topic(caller, Operation::Alter, &change.name)?;
        }
        let command = AdminCommand::AlterTopic {
            name: change.name,
            set_configs: change.set_configs,
            unset_configs: change.unset_configs,
            list_changes: change.list_changes,
            partitions: change.partitions,
            must_grow: change.must_grow,
            assignments: change.new_partitions,
            validate_only: change.validate_only,
        };
        self.execute_for_topic(caller, command).await
    }

    /// Returns a topic as this broker knows it, with its configs.
    pub async fn topic(&self, caller: &Caller, name: &str) -> Result<Arc<TopicState>, RequestError> {
        self.access.check_topic(caller, Operation::DescribeConfigs, name)?;
        let image = self.link.known_image().await?;
        let unknown = || RequestError::new(ErrorCode::UnknownTopic, format!("unknown topic {name:?}"));
        image.topic_by_name(name).cloned().ok_or_else(unknown)
    }

    /// Deletes the records below `before`, or all committed ones if it is `None`. Returns the new log start offset,
    /// once all in-sync replicas have it.
    pub async fn delete_records(
        &self,
        caller: &Caller,
        tp: TopicPartition,
        before: Option<Offset>,
    ) -> Result<Offset, RequestError> {
        let image = self.link.known_image().await?;
        let topic = match image.topic(tp.topic) {
            Some(topic) => topic,
            None if caller.is_node => return self.delete_at_leader(caller, tp, before).await,
            None => return Err(unknown_id(tp.topic)),
        };
        let checked = self.access.check_topic(caller, Operation::Delete, topic.name.as_str());
        self.access.hide_name(caller, topic, checked)?;
        check_not_internal(caller, "delete records", topic.name.as_str())?;
        let change = AdminChange::begin(caller, "delete records", format!("{}-{}", topic.name, tp.partition))?;
        let change =
            change.with_details(before.map_or("all records".to_owned(), |offset| format!("those before {offset}")));
        change.end(self.delete_at_leader(caller, tp, before).await)
    }

    /// Has the partition's leader delete records.
    ///
    /// Either broker may be paused at any step. So "all records" becomes an offset first, and the controllers then
    /// confirm that the request is not late. A deletion that is delayed after that spares all newer records.
    async fn delete_at_leader(
        &self,
        caller: &Caller,
        tp: TopicPartition,
        before: Option<Offset>,
    ) -> Result<Offset, RequestError> {
        if caller.is_forwarding_broker {
            return self.local.delete_records(tp, before).await;
        }
        let (leader, endpoint) = leader_of(&self.link.image(), tp)?;
        let is_local = leader == self.link.broker();
        let before = match before {
            Some(offset) => offset,
            None if is_local => self.local.high_watermark(tp).await?,
            None => self.others.high_watermark(&endpoint, tp).await?,
        };
        self.link.confirm_request(caller).await?;
        if is_local {
            self.local.delete_records(tp, Some(before)).await
        } else {
            self.others.delete_records(&endpoint, tp, before).await
        }
    }

    /// Asks the leaders of partitions for their state. `partitions`: empty for all of the topic.
    pub async fn describe_partitions(
        &self,
        caller: &Caller,
        topic: TopicId,
        partitions: BTreeSet<PartitionId>,
    ) -> Result<PartitionResults<PartitionDescription>, RequestError> {
        let image = self.link.known_image().await?;
        if partitions.len() > PARTITIONS_PER_TOPIC_MAX as usize {
            let count = partitions.len();
            return Err(RequestError::invalid(format!("the request names {count} partitions; no topic has so many")));
        }
        let known = image.topic(topic).ok_or_else(|| unknown_id(topic))?;
        let checked = self.access.check_topic(caller, Operation::Describe, known.name.as_str());
        self.access.hide_name(caller, known, checked)?;
        if let Some(reason @ Isolation::FromControllers) = *self.link.isolation().borrow() {
            return Err(RequestError::new(ErrorCode::ControllerNotAvailable, format!("{reason}; ask another broker")));
        }
        let wanted: BTreeSet<PartitionId> = if partitions.is_empty() {
            (0..).map(PartitionId::new).take(known.partitions.len()).collect()
        } else {
            partitions
        };
        let mut described = Vec::with_capacity(wanted.len().min(known.partitions.len()));
        let mut elsewhere: BTreeMap<BrokerId, (HostPort, Vec<PartitionId>)> = BTreeMap::new();
        for partition in wanted {
            let tp = TopicPartition::new(topic, partition);
            match leader_of(&image, tp) {
                Ok((leader, endpoint)) if leader != self.link.broker() && !caller.is_forwarding_broker => {
                    elsewhere.entry(leader).or_insert_with(|| (endpoint, Vec::new())).1.push(partition);
                }
                Ok(_) => described.push((partition, self.local.describe(tp))),
                Err(error) => described.push((partition, Err(error))),
            }
        }
        let asked = elsewhere.into_values().map(|(endpoint, partitions)| async move {
            let response = self.others.describe_partitions(&endpoint, topic, partitions.clone()).await;
            response.unwrap_or_else(|error| {
                partitions.into_iter().map(|partition| (partition, Err(error.clone()))).collect()
            })
        });
        described.extend(join_all(asked).await.into_iter().flatten());
        described.sort_by_key(|(partition, _)| *partition);
        Ok(described)
    }
}

/// Returns the leader of a partition and its address for other brokers.
fn leader_of(image: &ClusterImage, tp: TopicPartition) -> Result<(BrokerId, HostPort), RequestError> {
    let topic = image.topic(tp.topic).ok_or_else(|| unknown_id(tp.topic))?;
    let state = topic.partition(tp.partition).ok_or_else(|| {
        let name = &topic.name;
        let partitions = topic.partitions.len();
        let message = format!(
            "topic {name} has {partitions} partitions, numbered from 0; there is no partition {}",
            tp.partition
        );
        RequestError::new(ErrorCode::UnknownPartition, message)
    })?;
    let leader = state.leader().and_then(|leader| image.broker(leader));
    let leader = leader.ok_or_else(|| {
        let message = format!("partition {} of topic {} has no leader now", tp.partition, topic.name);
        RequestError::new(ErrorCode::LeaderNotAvailable, message)
    })?;
    Ok((leader.id, leader.internal_endpoint.clone()))
}

//! Turns commands into records. This is where everything about the cluster is decided.

mod access;
mod backups;
mod brokers;
mod cluster_configs;
mod cut;
mod groups;
mod leaders;
mod mirrors;
mod partitions;
mod quotas;
mod reassign;
mod restored;
mod shares;
mod tiers;
mod topics;

use std::collections::BTreeMap;

use highwater_types::invariant::Violation;
use highwater_types::{BrokerEpoch, BrokerId, ControllerId, FeatureLevel, TimestampMs, TopicPartition};

use crate::command::{AdminCommand, Command, CommandResponse, NodeCommand};
use crate::disks::ClusterDisks;
use crate::election::{self, ElectionRules};
use crate::error::CommandError;
use crate::features;
use crate::image::{BrokerState, ClusterImage, ControllerState, TopicState};
use crate::partition_state::PartitionState;
use crate::placement::mix;
use crate::record::Record;
use crate::tier::Purge;

pub use cut::{Unreachable, cut_off_partitions};
pub use leaders::{PreferredReturns, next_preferred_returns};
pub(crate) use restored::LEADER_EPOCHS_SKIPPED;
pub use restored::last_possibly_served;
pub use topics::{PARTITIONS_PER_TOPIC_MAX, REPLICATION_FACTOR_MAX};

/// The result of a command. If it has no records, nothing changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub records: Vec<Record>,
    pub response: CommandResponse,
}

impl Decision {
    pub(crate) fn new(records: Vec<Record>, response: CommandResponse) -> Self {
        Self { records, response }
    }

    /// Adds the record with which the active `controller` begins its term, before all others. `at`: when the term
    /// began. `seed` is as for [`decide`].
    #[must_use]
    pub fn beginning_term(mut self, seed: u64, controller: ControllerId, at: TimestampMs) -> Self {
        let id = mix(mix(!seed)).max(1);
        self.records.insert(0, Record::TermBegan { id, controller, at });
        self
    }

    /// Writes the time of the decision into its records, which have [`TimestampMs::NONE`] until then. `image` is the
    /// one that it was decided on.
    #[must_use]
    pub fn decided_at(mut self, image: &ClusterImage, now: TimestampMs) -> Self {
        for record in &mut self.records {
            match record {
                Record::BrokerRegistered { broker } => broker.changed_at = Some(now),
                Record::BrokerChanged { at, .. }
                | Record::BrokerDrained { at, .. }
                | Record::BrokerUnregistered { at, .. }
                | Record::TopicDeleted { at, .. }
                | Record::PurgeChanged { purge: Some(Purge { deleted_at: Some(at), is_started: false, .. }), .. }
                | Record::ControllerChanged { at, .. }
                | Record::ControllerRemoved { at, .. } => *at = now,
                Record::TopicCreated { topic: TopicState { partitions, .. } } => {
                    partitions.iter_mut().for_each(|state| state.changed_at = Some(now));
                }
                Record::PartitionsAdded { partitions, .. } => {
                    partitions.iter_mut().for_each(|state| state.changed_at = Some(now));
                }
                Record::PartitionChanged { partition, state } => {
                    if let Some(before) = image.partition(*partition) {
                        state.note_time(before, now);
                    }
                }
                Record::ClusterCreated { .. }
                | Record::DataDirCordoned { .. }
                | Record::TopicConfigured { .. }
                | Record::ProducerIdsAllocated { .. }
                | Record::TermBegan { .. }
                | Record::MetadataRestored { .. }
                | Record::AclsCreated { .. }
                | Record::AclsDeleted { .. }
                | Record::CredentialChanged(_)
                | Record::LoginSecretChosen { .. }
                | Record::QuotaChanged(_)
                | Record::MoveThrottleChanged(_)
                | Record::ClusterConfigured { .. }
                | Record::GroupConfigured { .. }
                | Record::TieringEnabled { .. }
                | Record::TieringDisabled { .. }
                | Record::TierChanged { .. }
                | Record::BackupChanged { .. }
                | Record::PurgeChanged { .. }
                | Record::MirrorChanged { .. }
                | Record::TopicMirrorChanged { .. }
                | Record::FeatureRaised { .. } => {}
            }
        }
        self
    }
}

/// The facts beside the image on which decisions depend. Only the active controller knows them.
#[derive(Debug, Clone, Copy)]
pub struct DecisionInputs<'a> {
    /// The disks that brokers have reported. New partitions avoid the brokers whose disks are too full.
    pub disks: &'a ClusterDisks,
    /// Pairs of a broker and another one that has not responded to its last ping. When a broker is fenced, shuts down
    /// or is drained, its partitions get leaders that the other replicas reach, if there are any.
    pub unanswered_pings: &'a Unreachable,
    /// The brokers that have no connection to the active controller.
    pub disconnected: &'a [BrokerId],
    /// The feature level that each controller has stated last. Controllers that were never heard from are missing.
    pub controller_levels: &'a BTreeMap<ControllerId, FeatureLevel>,
    /// The most partitions of all topics together, without the internal ones.
    pub cluster_partitions_max: u32,
    /// The limit of [`ClusterImage::estimated_bytes`].
    pub metadata_bytes_max: usize,
}

/// Decides a command as [`decide_with`] does, in a cluster of which only the image is known.
pub fn decide(
    image: &ClusterImage,
    command: &(impl Clone + Into<Command>),
    seed: u64,
) -> Result<Decision, CommandError> {
    let inputs = DecisionInputs {
        disks: &ClusterDisks::default(),
        unanswered_pings: &Unreachable::new(),
        disconnected: &[],
        controller_levels: &BTreeMap::new(),
        cluster_partitions_max: u32::MAX,
        metadata_bytes_max: usize::MAX,
    };
    decide_with(image, inputs, &command.clone().into(), seed)
}

/// Decides a command on the current image.
///
/// The same arguments always give the same decision. The records fit only the image that they were decided on. `seed`
/// is used for topic ids, and to place replicas where brokers are equal.
pub fn decide_with(
    image: &ClusterImage,
    inputs: DecisionInputs<'_>,
    command: &Command,
    seed: u64,
) -> Result<Decision, CommandError> {
    let mut decision = match command {
        Command::Admin(command) | Command::OfUser { command, .. } => {
            decide_admin_command(image, inputs, command, seed)?
        }
        Command::Node(command) => decide_node_command(image, inputs, command, seed)?,
    };
    check_partition_changes(image, &decision.records)?;
    let user = if let Command::OfUser { user, .. } = command { Some(user) } else { None };
    shares::check_cluster_partitions(image, &decision.records, user, inputs.cluster_partitions_max)?;
    shares::check_metadata_bytes(image, &decision.records, user, inputs.metadata_bytes_max)?;
    if let Some(user) = user {
        shares::charge_user(image, &mut decision.records, user)?;
    }
    features::check_level(image, &decision.records)?;
    if command.as_admin().is_some_and(AdminCommand::is_validate_only) {
        decision.records.clear();
    }
    Ok(decision)
}

/// Rejects a decision that would break an invariant of a partition.
fn check_partition_changes(image: &ClusterImage, records: &[Record]) -> Result<(), CommandError> {
    for record in records {
        if let Record::PartitionChanged { partition, state } = record
            && let Some(before) = image.partition(*partition)
        {
            let checked = state.check_change(before).inspect_err(Violation::fail_in_debug_builds);
            checked.map_err(|why| CommandError::BrokenInvariant { partition: *partition, why: why.to_string() })?;
        }
    }
    Ok(())
}

/// Decides an admin command by the rules of its own kind. [`decide_with`] adds the rules for all commands.
fn decide_admin_command(
    image: &ClusterImage,
    inputs: DecisionInputs<'_>,
    command: &AdminCommand,
    seed: u64,
) -> Result<Decision, CommandError> {
    let disks = inputs.disks;
    match command {
        AdminCommand::ReassignPartitions { partitions, allow_replication_factor_change, planned } => {
            Ok(reassign::reassign_partitions(image, partitions, planned, *allow_replication_factor_change))
        }
        AdminCommand::SetDataDirCordoned { broker, path, cordoned } => {
            brokers::set_data_dir_cordoned(image, *broker, path, *cordoned)
        }
        AdminCommand::SetBrokerDrained { broker, drained } => {
            brokers::set_broker_drained(image, inputs, *broker, *drained)
        }
        AdminCommand::UnregisterBroker { broker } => brokers::unregister_broker(image, *broker),
        AdminCommand::FinalizeUpgrade { validate_only: _ } => {
            features::finalize_upgrade(image, inputs.controller_levels)
        }
        AdminCommand::ElectLeaders { election, partitions } => Ok(leaders::elect_leaders(image, *election, partitions)),
        AdminCommand::CreateTopic { name, partitions, replication_factor, configs, assignments, validate_only: _ } => {
            let size =
                topics::TopicSize { partitions: *partitions, replication_factor: *replication_factor, assignments };
            topics::create_topic(image, disks, name, &size, configs, seed)
        }
        AdminCommand::DeleteTopic { name } => topics::delete_topic(image, name),
        AdminCommand::DeleteTopicById { topic } => topics::delete_topic_by_id(image, *topic),
        AdminCommand::AlterTopic {
            name,
            set_configs,
            unset_configs,
            list_changes,
            partitions,
            must_grow,
            assignments,
            validate_only: _,
        } => {
            let changes = topics::ConfigChanges { set: set_configs, unset: unset_configs, lists: list_changes };
            let growth = topics::Growth { partitions: *partitions, must_grow: *must_grow, assignments };
            mirrors::check_altered(image, topics::alter_topic(image, disks, name, &changes, &growth, seed)?)
        }
        AdminCommand::CreateAcls { acls } => access::create_acls(image, acls),
        AdminCommand::DeleteAcls { filters, must_leave_one } => access::delete_acls(image, filters, *must_leave_one),
        AdminCommand::AlterCredentials { changes } => access::alter_credentials(image, changes, seed),
        AdminCommand::AlterQuotas { changes, validate_only: _ } => quotas::alter_quotas(image, changes),
        AdminCommand::AlterMoveThrottles { changes } => brokers::alter_move_throttles(image, changes),
        AdminCommand::AlterGroupConfigs { group, set, unset, validate_only: _ } => {
            groups::alter_group_configs(image, group, set, unset)
        }
        AdminCommand::AlterClusterConfigs { change, log_level_until } => {
            cluster_configs::alter(image, change, *log_level_until)
        }
        AdminCommand::RestoreTopic(restore) => backups::restore_topic(image, disks, restore, seed),
        AdminCommand::Mirror { name, command } => mirrors::decide_command(image, disks, name, command, seed),
    }
}

/// Decides a node's command by the rules of its own kind.
fn decide_node_command(
    image: &ClusterImage,
    inputs: DecisionInputs<'_>,
    command: &NodeCommand,
    seed: u64,
) -> Result<Decision, CommandError> {
    let disks = inputs.disks;
    match command {
        NodeCommand::CreateCluster { cluster_id } => create_cluster(image, cluster_id.as_deref(), seed),
        NodeCommand::RegisterBroker(registration) => brokers::register_broker(image, inputs, registration),
        NodeCommand::FenceBroker { broker, broker_epoch, reason } => {
            brokers::fence_broker(image, inputs, *broker, *broker_epoch, *reason)
        }
        NodeCommand::UnfenceBroker { broker, broker_epoch } => {
            brokers::unfence_broker(image, inputs, *broker, *broker_epoch)
        }
        NodeCommand::BeginControlledShutdown { broker, broker_epoch } => {
            brokers::begin_controlled_shutdown(image, inputs, *broker, *broker_epoch)
        }
        NodeCommand::AlterPartitions { broker, broker_epoch, partitions } => {
            partitions::alter_partitions(image, *broker, *broker_epoch, partitions)
        }
        NodeCommand::LeaveCutLeaders { unreachable, partitions } => {
            Ok(cut::leave_cut_leaders(image, unreachable, partitions))
        }
        NodeCommand::LeaveIsolatedBroker { broker } => Ok(cut::leave_isolated_broker(image, inputs, *broker)),
        NodeCommand::ReportLogEnds { broker, broker_epoch, ends } => {
            partitions::report_log_ends(image, *broker, *broker_epoch, ends)
        }
        NodeCommand::TimeOutElections { partitions } => Ok(partitions::time_out_elections(image, partitions)),
        NodeCommand::ReportReplicas { broker, broker_epoch, replicas } => {
            partitions::report_replicas(image, *broker, *broker_epoch, replicas)
        }
        NodeCommand::ReportLaterEpochs { broker, broker_epoch, epochs } => {
            restored::report_later_epochs(image, *broker, *broker_epoch, epochs)
        }
        NodeCommand::ConfirmMetadata { broker, broker_epoch } => {
            check_broker_epoch(image, *broker, *broker_epoch).map(|_| Decision::new(Vec::new(), CommandResponse::Done))
        }
        NodeCommand::AllocateProducerIds { broker, broker_epoch } => {
            brokers::allocate_producer_ids(image, *broker, *broker_epoch)
        }
        NodeCommand::CommitTiers { broker, broker_epoch, commits } => {
            tiers::commit_tiers(image, *broker, *broker_epoch, commits)
        }
        NodeCommand::AdvancePurge { topic, since, is_complete } => {
            tiers::advance_purge(image, *topic, *since, *is_complete)
        }
        NodeCommand::RegisterCatalog { previous, next } => {
            Ok(backups::register_catalog(image, previous.as_ref(), next))
        }
        NodeCommand::BeginBackups => Ok(backups::begin_backups(image, seed)),
        NodeCommand::ReleaseSnapshot(partition) => Ok(backups::release_snapshot(image, *partition)),
        NodeCommand::PauseDeletion => Ok(Decision::new(vec![restored::pause_deletion(image)], CommandResponse::Done)),
        NodeCommand::UpdateMirror { name, update } => mirrors::decide_update(image, disks, name, update, seed),
        NodeCommand::AddController { controller, endpoint } => {
            let state = ControllerState { id: *controller, endpoint: endpoint.clone() };
            let known = image.controllers.get(controller) == Some(&state);
            let records = if known {
                Vec::new()
            } else {
                vec![Record::ControllerChanged { controller: state, at: TimestampMs::NONE }]
            };
            Ok(Decision::new(records, CommandResponse::Done))
        }
        NodeCommand::RemoveController { controller } => {
            if !image.controllers.contains_key(controller) {
                return Err(CommandError::UnknownController { controller: *controller });
            }
            let removed = Record::ControllerRemoved { controller: *controller, at: TimestampMs::NONE };
            Ok(Decision::new(vec![removed], CommandResponse::Done))
        }
    }
}

fn create_cluster(image: &ClusterImage, asked: Option<&str>, seed: u64) -> Result<Decision, CommandError> {
    let found = &image.cluster_id;
    let created = |cluster_id: String| CommandResponse::ClusterCreated { cluster_id };
    if !found.is_empty() {
        return match asked {
            Some(asked) if asked != found => {
                Err(CommandError::ClusterExists { asked: asked.to_owned(), found: found.clone() })
            }
            _ => Ok(Decision::new(Vec::new(), created(found.clone()))),
        };
    }
    let made_up = || format!("{:016x}{:016x}", mix(seed), mix(mix(seed)));
    let cluster_id = asked.filter(|id| !id.is_empty()).map_or_else(made_up, str::to_owned);
    // A new cluster has no previous release to go back to.
    let mut records = Vec::from_iter(features::raise_to_supported(image));
    records.push(Record::ClusterCreated { cluster_id: cluster_id.clone() });
    records.push(Record::ProducerIdsAllocated { next: brokers::first_producer_id(mix(!seed)) });
    Ok(Decision::new(records, created(cluster_id)))
}

/// Returns the broker if `broker_epoch` is its current epoch. Requests from an earlier run of the broker are rejected
/// (T8).
fn check_broker_epoch(
    image: &ClusterImage,
    broker: BrokerId,
    broker_epoch: BrokerEpoch,
) -> Result<&BrokerState, CommandError> {
    let state = image.broker(broker).ok_or(CommandError::UnknownBroker { broker })?;
    if state.broker_epoch != broker_epoch {
        return Err(CommandError::StaleBrokerEpoch { broker, asked: broker_epoch, current: state.broker_epoch });
    }
    Ok(state)
}

/// The brokers as they will be once the current decision is replayed.
struct Brokers<'a> {
    image: &'a ClusterImage,
    changed: Option<&'a BrokerState>,
    /// `None`: the decision does not depend on the brokers' connections.
    inputs: Option<DecisionInputs<'a>>,
    /// See [`ElectionRules::is_timeout_over`].
    is_timeout_over: bool,
}

impl<'a> Brokers<'a> {
    fn unchanged(image: &'a ClusterImage) -> Self {
        Self { image, changed: None, inputs: None, is_timeout_over: false }
    }

    fn with_change(image: &'a ClusterImage, changed: &'a BrokerState) -> Self {
        Self { changed: Some(changed), ..Self::unchanged(image) }
    }

    fn get(&self, id: BrokerId) -> Option<&BrokerState> {
        self.changed.filter(|b| b.id == id).or_else(|| self.image.broker(id))
    }

    /// Decides the leadership of every partition for which `prepare` returns a value: the replicas that become
    /// unverified. `prepare` may also change other fields of the partition's state.
    fn decide_leadership_where(
        &self,
        mut prepare: impl FnMut(TopicPartition, &TopicState, &mut PartitionState) -> Option<Vec<BrokerId>>,
    ) -> Vec<Record> {
        let mut records = Vec::new();
        for topic in self.image.topics.values() {
            let mut config = None;
            for (partition, old) in topic.iter() {
                let mut next = old.clone();
                let Some(unverified) = prepare(partition, topic, &mut next) else { continue };
                let config = config.get_or_insert_with(|| topic.config());
                let settled = self.decide_leadership(old, next, &old.isr, &unverified, config);
                records.extend(settled.map(|state| Record::PartitionChanged { partition, state }));
            }
        }
        records
    }

    /// Calls [`election::decide_leadership`] with these brokers.
    fn decide_leadership(
        &self,
        old: &PartitionState,
        next: PartitionState,
        isr: &[BrokerId],
        unverified: &[BrokerId],
        config: &highwater_types::TopicConfig,
    ) -> Option<PartitionState> {
        let rules = ElectionRules {
            unfenced: &|b| self.get(b).is_some_and(|b| !b.fenced),
            active: &|b| self.get(b).is_some_and(BrokerState::is_active),
            drained: &|b| self.get(b).is_some_and(|b| b.drained),
            cannot_reach: &|from, to| self.inputs.is_some_and(|inputs| inputs.unanswered_pings.contains(&(from, to))),
            disconnected: &|b| self.inputs.is_some_and(|inputs| inputs.disconnected.contains(&b)),
            is_timeout_over: self.is_timeout_over,
            config,
        };
        election::decide_leadership(old, next, isr, unverified, &rules)
    }
}

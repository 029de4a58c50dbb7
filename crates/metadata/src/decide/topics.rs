//! Decides how topics are created, deleted, configured and extended by partitions.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::{
    BrokerId, ConfigError, DEFAULT_REPLICATION_FACTOR, Durability, FeatureLevel, SCHEMAS_TOPIC, TOPIC_CONFIG_KEYS,
    TimestampMs, TopicConfig, TopicId, TopicName, changed_list, is_internal_topic, topic_config_is_list,
    topic_config_is_noted,
};

use super::{Brokers, Decision, mirrors, tiers};
use crate::balance::ReplicationOrigin;
use crate::command::{CommandResponse, ListChange};
use crate::disks::ClusterDisks;
use crate::error::CommandError;
use crate::image::{BrokerState, ClusterImage, TopicState};
use crate::partition_state::PartitionState;
use crate::placement::{PlacementBroker, mix, place};
use crate::record::Record;
use crate::topic_map::PartitionCounts;

/// The largest number of partitions of one topic.
pub const PARTITIONS_PER_TOPIC_MAX: u32 = 10_000;
/// The largest number of replicas of one partition.
pub const REPLICATION_FACTOR_MAX: u32 = 32;

/// The size of a new topic: either the two numbers, or the replicas of each partition in `assignments`.
pub(super) struct TopicSize<'a> {
    pub partitions: u32,
    /// Without `assignments`, 0 stands for the default, capped at the number of brokers.
    pub replication_factor: u32,
    pub assignments: &'a [Vec<BrokerId>],
}

/// The partitions to add to a topic.
pub(super) struct Growth<'a> {
    /// The number of partitions that the topic should have. 0: as many as it has, plus those in `assignments`.
    pub partitions: u32,
    /// Return an error if the topic has this number of partitions already.
    pub must_grow: bool,
    /// The replicas of each new partition. If this is empty, they are placed.
    pub assignments: &'a [Vec<BrokerId>],
}

impl Growth<'_> {
    fn is_none(&self) -> bool {
        self.partitions == 0 && self.assignments.is_empty()
    }
}

/// Changes of a topic's config overrides.
pub(super) struct ConfigChanges<'a> {
    pub set: &'a BTreeMap<String, String>,
    pub unset: &'a BTreeSet<String>,
    pub lists: &'a [ListChange],
}

impl ConfigChanges<'_> {
    /// Returns whether an internal topic may have all these changes. There may be none.
    ///
    /// Tools note on a topic which of its replicas they move, and they also move those of internal topics. The policy
    /// for unclean elections is the only way to discard corrupt records, without which a coordinator can't load. With
    /// two replicas, a broker can only be stopped without an outage if `min.insync.replicas` is 1.
    fn suit_internal_topics(&self) -> bool {
        let lists = self.lists.iter().map(|change| &change.key);
        let mut keys = self.set.keys().chain(self.unset).chain(lists);
        keys.all(|key| topic_config_is_noted(key) || key == "unclean.leader.election" || key == "min.insync.replicas")
    }

    /// Applies the changes to the topic's own configs. `defaults` are those of the cluster.
    fn apply(
        &self,
        configs: &mut BTreeMap<String, String>,
        defaults: &BTreeMap<String, String>,
    ) -> Result<(), CommandError> {
        check_configs(self.set)?;
        for key in self.unset {
            if self.set.contains_key(key) {
                return Err(invalid_config(format!("topic config {key} can't be both set and unset")));
            }
            find_default(key)?;
            configs.remove(key);
        }
        configs.extend(self.set.iter().map(|(key, value)| (key.clone(), value.clone())));
        for ListChange { key, items, add } in self.lists {
            let default = find_default(key)?;
            if self.set.contains_key(key) || self.unset.contains(key) || !topic_config_is_list(key) {
                let message = format!(
                    "topic config {key} can't have items added or removed: it is not a list, or the same request sets \
                     or unsets it"
                );
                return Err(invalid_config(message));
            }
            let current = configs.get(key).or(defaults.get(key)).map_or(default, String::as_str);
            let changed = BTreeMap::from([(key.clone(), changed_list(current, items, *add))]);
            check_configs(&changed)?;
            configs.extend(changed);
        }
        Ok(())
    }
}

/// Returns the default of a topic config.
fn find_default(key: &str) -> Result<&'static str, CommandError> {
    match TOPIC_CONFIG_KEYS.iter().find(|info| info.key == key) {
        Some(info) => Ok(info.default),
        None if topic_config_is_noted(key) => Ok(""),
        None => Err(invalid_config(ConfigError::UnknownKey { key: key.to_owned() }.to_string())),
    }
}

pub(super) fn invalid_config(message: String) -> CommandError {
    CommandError::InvalidConfig { message }
}

pub(super) fn create_topic(
    image: &ClusterImage,
    disks: &ClusterDisks,
    name: &str,
    size: &TopicSize<'_>,
    configs: &BTreeMap<String, String>,
    seed: u64,
) -> Result<Decision, CommandError> {
    let topic = new_topic(image, disks, name, size, configs, seed)?;
    let mut records = vec![Record::TopicCreated { topic: topic.clone() }];
    records.extend(tiers::apply_configs(image, &topic)?);
    Ok(Decision::new(records, CommandResponse::Topic { topic }))
}

/// Checks a topic that is to be created, and places its replicas.
pub(super) fn new_topic(
    image: &ClusterImage,
    disks: &ClusterDisks,
    name: &str,
    size: &TopicSize<'_>,
    configs: &BTreeMap<String, String>,
    seed: u64,
) -> Result<TopicState, CommandError> {
    if name == SCHEMAS_TOPIC {
        let message = format!("the topic name {name:?} is reserved for a later release; choose another name");
        return Err(CommandError::InvalidTopicName { message });
    }
    let name = TopicName::new(name).map_err(|e| CommandError::InvalidTopicName { message: e.to_string() })?;
    if image.topic_by_name(name.as_str()).is_some() {
        return Err(CommandError::TopicExists { name: name.as_str().to_owned() });
    }
    check_configs(configs)?;
    let mut origin = ReplicationOrigin::Stated;
    let replicas = if size.assignments.is_empty() {
        check_partition_count(size.partitions)?;
        let mut factor = size.replication_factor;
        if factor == 0 && image.feature_level >= FeatureLevel::V0_8 {
            factor = image.member_brokers().count().clamp(1, DEFAULT_REPLICATION_FACTOR as usize) as u32;
            if factor < DEFAULT_REPLICATION_FACTOR {
                origin = ReplicationOrigin::Capped;
            }
        }
        check_replication_factor(image, factor)?;
        let brokers = placement_brokers(image, disks, None);
        place(&brokers, size.partitions as usize, factor as usize, seed)
    } else {
        check_assignments(image, size)?;
        size.assignments.to_vec()
    };
    check_file_descriptors(image, &replicas)?;
    let partitions = new_partitions(image, disks, &name, replicas);
    let mut topic = TopicState::new(new_topic_id(image, seed), name, partitions, BTreeMap::new());
    topic.replication_origin = origin;
    topic.set_configs(configs.clone(), &image.cluster_configs.topic_defaults());
    check_configs(&topic.configs).map(|()| topic)
}

pub(super) fn delete_topic(image: &ClusterImage, name: &str) -> Result<Decision, CommandError> {
    let topic = find_topic(image, name)?;
    check_not_internal(name)?;
    let mut records = Vec::from_iter(mirrors::exclude_deleted(image, topic)?);
    records.push(Record::TopicDeleted { topic: topic.id, at: TimestampMs::NONE });
    records.extend(tiers::purge_deleted(image, topic));
    Ok(Decision::new(records, CommandResponse::TopicDeleted { topic: topic.id }))
}

pub(super) fn delete_topic_by_id(image: &ClusterImage, topic: TopicId) -> Result<Decision, CommandError> {
    let name = image.topic(topic).map(|topic| &topic.name).ok_or(CommandError::UnknownTopicId { topic })?;
    delete_topic(image, name.as_str())
}

pub(super) fn alter_topic(
    image: &ClusterImage,
    disks: &ClusterDisks,
    name: &str,
    changes: &ConfigChanges<'_>,
    growth: &Growth<'_>,
    seed: u64,
) -> Result<Decision, CommandError> {
    let old = find_topic(image, name)?;
    if !changes.suit_internal_topics() || !growth.is_none() {
        check_not_internal(name)?;
    }
    let mut new = old.clone();
    let mut own = old.own_configs();
    let defaults = image.cluster_configs.topic_defaults();
    changes.apply(&mut own, &defaults)?;
    new.set_configs(own, &defaults);
    let mut records = if new == *old { Vec::new() } else { configure(image, old, &mut new)? };
    let current = u32::try_from(old.partitions.len()).unwrap_or(u32::MAX);
    let added = u32::try_from(growth.assignments.len()).unwrap_or(u32::MAX);
    let partitions = if growth.partitions == 0 { current.saturating_add(added) } else { growth.partitions };
    if growth.must_grow && partitions == current {
        let message = format!("topic {} has {current} partitions already", old.name);
        return Err(CommandError::InvalidPartitionCount { message });
    }
    if partitions != current || added != 0 {
        let mut added = plan_new_partitions(image, disks, old, &Growth { partitions, ..*growth }, current, seed)?;
        if new.config().tier.uses_bucket() {
            added.iter_mut().for_each(|state| tiers::skip_lost_epochs(image, state));
        }
        if let Some(mirror) = &old.mirror {
            added.iter_mut().for_each(|state| mirrors::begin_partition(mirror, state));
        }
        records.push(Record::PartitionsAdded { topic: old.id, partitions: added.clone(), creator: None });
        new.partitions.extend(added.into_iter().map(Into::into));
    }
    Ok(Decision::new(records, CommandResponse::Topic { topic: new }))
}

/// Returns the records that give the topic `old` the configs of `new`, and changes the partitions of `new` as they do.
pub(super) fn configure(
    image: &ClusterImage,
    old: &TopicState,
    new: &mut TopicState,
) -> Result<Vec<Record>, CommandError> {
    // A later version may have stored a key that this one does not know.
    if let Err(error @ ConfigError::BadValue { .. }) = TopicConfig::from_overrides(&new.configs) {
        return Err(invalid_config(format!("topic {}: {error}", new.name)));
    }
    let configs = new.configs.clone();
    let defaulted = new.defaulted.clone();
    let mut records = vec![Record::TopicConfigured { topic: old.id, configs, defaulted }];
    records.extend(tiers::apply_configs(image, new)?);
    apply_configs_to_partitions(image, old, new, &mut records);
    Ok(records)
}

/// Applies changed configs to the partitions that exist: ISR, ELR and leader may depend on them.
fn apply_configs_to_partitions(
    image: &ClusterImage,
    old: &TopicState,
    new: &mut TopicState,
    records: &mut Vec<Record>,
) {
    let before = old.config();
    let after = new.config();
    let min_insync_changes = before.min_insync_replicas != after.min_insync_replicas;
    let becomes_sync = before.durability == Durability::Replicated && after.durability == Durability::Sync;
    if !min_insync_changes && !becomes_sync && before.unclean_election == after.unclean_election {
        return;
    }
    let brokers = Brokers::unchanged(image);
    for ((partition, old), slot) in old.iter().zip(&mut new.partitions) {
        let mut next = old.clone();
        if becomes_sync {
            // Replicas may have acknowledged records so far that are only in their page cache.
            next.update_conditions(|_, condition| condition.unsynced = true);
        }
        let settled = brokers.decide_leadership(old, next, &old.isr, &[], &after);
        let state = settled.or_else(|| {
            // The leader has yet to learn the new minimum, and may advance the high watermark by the old one until
            // then. A new partition epoch makes the controller reject its ISR proposals for so long (T16).
            min_insync_changes.then(|| PartitionState { partition_epoch: old.partition_epoch.next(), ..old.clone() })
        });
        if let Some(state) = state {
            *slot = state.clone().into();
            records.push(Record::PartitionChanged { partition, state });
        }
    }
}

/// Returns the partitions to add to a topic.
fn plan_new_partitions(
    image: &ClusterImage,
    disks: &ClusterDisks,
    topic: &TopicState,
    growth: &Growth<'_>,
    current: u32,
    seed: u64,
) -> Result<Vec<PartitionState>, CommandError> {
    let partitions = growth.partitions;
    if partitions < current {
        let message = format!(
            "topic {} has {current} partitions, and the count can't be reduced (to {partitions}): records would be \
             lost",
            topic.name
        );
        return Err(CommandError::InvalidPartitionCount { message });
    }
    check_partition_count(partitions)?;
    if !growth.assignments.is_empty() {
        let added = (partitions - current) as usize;
        let named = growth.assignments.len();
        if added != named {
            let message = format!("{added} partitions are to be added, but the replicas of {named} are given");
            return Err(CommandError::InvalidAssignment { message });
        }
        check_replicas(image, growth.assignments, current as usize, topic.replication_factor())?;
        check_file_descriptors(image, growth.assignments)?;
        return Ok(new_partitions(image, disks, &topic.name, growth.assignments.to_vec()));
    }
    let replication_factor = u32::try_from(topic.replication_factor()).unwrap_or(u32::MAX);
    check_replication_factor(image, replication_factor)?;
    let brokers = placement_brokers(image, disks, Some(topic));
    let placed = place(&brokers, (partitions - current) as usize, replication_factor as usize, seed);
    check_file_descriptors(image, &placed)?;
    Ok(new_partitions(image, disks, &topic.name, placed))
}

/// Rejects a change of an internal topic. Without `__consumer_offsets` and `__transaction_state`, all groups would lose
/// their committed offsets, and open transactions would never end.
pub(super) fn check_not_internal(name: &str) -> Result<(), CommandError> {
    if is_internal_topic(name) { Err(CommandError::InternalTopic { name: name.to_owned() }) } else { Ok(()) }
}

fn find_topic<'a>(image: &'a ClusterImage, name: &str) -> Result<&'a TopicState, CommandError> {
    image.topic_by_name(name).map(AsRef::as_ref).ok_or_else(|| CommandError::UnknownTopic { name: name.to_owned() })
}

/// Creates a topic id that was never used before. Its low half is different for each metadata version, and the version
/// only grows (T21).
fn new_topic_id(image: &ClusterImage, seed: u64) -> TopicId {
    let version = image.version.get();
    let high = mix(seed ^ version).max(1);
    TopicId::from_u128(u128::from(high) << 64 | u128::from(mix(version)))
}

/// Creates new partitions of a topic. All their replicas on unfenced brokers are in sync, because their logs are empty.
/// A broker that is drained or has a full disk leads only if there is no other.
fn new_partitions(
    image: &ClusterImage,
    disks: &ClusterDisks,
    topic: &TopicName,
    replicas: Vec<Vec<BrokerId>>,
) -> Vec<PartitionState> {
    let leader_epoch = image.first_leader_epoch(topic);
    let create = |replicas: Vec<BrokerId>| {
        let isr: Vec<BrokerId> = replicas.iter().copied().filter(|b| image.is_active(*b)).collect();
        let leader = isr.iter().copied().min_by_key(|b| (disks.reject_writes(*b), !image.takes_load(*b)));
        PartitionState {
            leadership: leader.into(),
            leader_epoch,
            first_epoch: leader_epoch,
            ..PartitionState::new(replicas, isr)
        }
    };
    replicas.into_iter().map(create).collect()
}

/// Returns the brokers with their load. Drained ones count as unavailable, unless there are no others. `topic` is the
/// topic that gets more partitions, if it exists already.
fn placement_brokers(image: &ClusterImage, disks: &ClusterDisks, topic: Option<&TopicState>) -> Vec<PlacementBroker> {
    let all_drained = !image.brokers.values().any(|b| b.takes_load());
    let totals = image.topics.totals();
    let of_topic = PartitionCounts::of(topic.iter().flat_map(|topic| topic.iter()).map(|(_, state)| state));
    let with_load = |broker: &BrokerState| {
        let (all, own) = (totals.all.on(broker.id), of_topic.on(broker.id));
        PlacementBroker {
            id: broker.id,
            rack: broker.rack.clone(),
            active: broker.takes_load() || (all_drained && broker.is_active()),
            fill: disks.fill(broker.id),
            topic_leaders: own.preferred_leaders,
            topic_replicas: own.replicas,
            leaders: all.preferred_leaders,
            replicas: all.replicas,
        }
    };
    image.member_brokers().map(with_load).collect()
}

/// Rejects new partitions if a broker has no file descriptors left for their logs (T56).
fn check_file_descriptors(image: &ClusterImage, added: &[Vec<BrokerId>]) -> Result<(), CommandError> {
    let totals = image.topics.totals();
    for broker in image.brokers.values() {
        let Some(room) = broker.partitions_max else { continue };
        let has = |replicas: &Vec<BrokerId>| replicas.contains(&broker.id);
        let more = added.iter().filter(|replicas| has(replicas)).count();
        let current = totals.all.on(broker.id).replicas;
        if more > 0 && current + more > room as usize {
            let message = format!(
                "broker {} has {current} partitions and would get {more} more, but its open-file limit \
                 allows only {room}: raise it (ulimit -n, LimitNOFILE) and restart it, or ask for \
                 fewer partitions",
                broker.id
            );
            return Err(CommandError::InvalidPartitionCount { message });
        }
    }
    Ok(())
}

fn check_configs(configs: &BTreeMap<String, String>) -> Result<(), CommandError> {
    configs
        .iter()
        .try_for_each(|(key, value)| highwater_types::check_config_length(key, value))
        .map_err(invalid_config)?;
    let checked = TopicConfig::from_overrides(configs);
    checked.map(|_| ()).map_err(|error| invalid_config(error.to_string()))
}

fn check_partition_count(partitions: u32) -> Result<(), CommandError> {
    if (1..=PARTITIONS_PER_TOPIC_MAX).contains(&partitions) {
        return Ok(());
    }
    let message = format!("a topic can have 1 to {PARTITIONS_PER_TOPIC_MAX} partitions, not {partitions}");
    Err(CommandError::InvalidPartitionCount { message })
}

fn check_replication_factor(image: &ClusterImage, replication_factor: u32) -> Result<(), CommandError> {
    let brokers = image.member_brokers().count();
    let message = if !(1..=REPLICATION_FACTOR_MAX).contains(&replication_factor) {
        format!("a replication factor is from 1 to {REPLICATION_FACTOR_MAX}, not {replication_factor}")
    } else if replication_factor as usize > brokers {
        format!("replication factor {replication_factor} needs as many brokers, and the cluster has {brokers}")
    } else if !image.member_brokers().any(|b| b.is_active()) {
        format!("none of the {brokers} brokers is up")
    } else {
        return Ok(());
    };
    Err(CommandError::InvalidReplicationFactor { message })
}

fn check_assignments(image: &ClusterImage, size: &TopicSize<'_>) -> Result<(), CommandError> {
    let reject = |message: String| Err(CommandError::InvalidAssignment { message });
    if size.partitions != 0 || size.replication_factor != 0 {
        return reject("give either the replicas of each partition or the two numbers, not both".to_owned());
    }
    check_partition_count(u32::try_from(size.assignments.len()).unwrap_or(u32::MAX))?;
    let replication_factor = size.assignments[0].len();
    if replication_factor == 0 || replication_factor > REPLICATION_FACTOR_MAX as usize {
        return reject(format!("a partition has 1 to {REPLICATION_FACTOR_MAX} replicas, not {replication_factor}"));
    }
    check_replicas(image, size.assignments, 0, replication_factor)
}

/// Checks the replicas that are given for partitions. `first` is the number of the first of them.
fn check_replicas(
    image: &ClusterImage,
    assignments: &[Vec<BrokerId>],
    first: usize,
    replication_factor: usize,
) -> Result<(), CommandError> {
    let reject = |message: String| Err(CommandError::InvalidAssignment { message });
    for (partition, replicas) in (first..).zip(assignments) {
        if replicas.len() != replication_factor {
            let found = replicas.len();
            return reject(format!("partition {partition} has {found} replicas and partition 0 {replication_factor}"));
        }
        let unique: BTreeSet<_> = replicas.iter().collect();
        if unique.len() != replicas.len() {
            return reject(format!("partition {partition} names a broker twice"));
        }
        if let Some(unknown) = replicas.iter().find(|b| image.broker(**b).is_none()) {
            return reject(format!("partition {partition} names broker {unknown}, which is not registered"));
        }
        if let Some(removed) = replicas.iter().find(|b| image.removed_brokers.contains_key(b)) {
            return reject(format!("partition {partition} names broker {removed}, which was removed from the cluster"));
        }
        if !replicas.iter().any(|b| image.is_active(*b)) {
            return reject(format!("none of the replicas of partition {partition} is up"));
        }
    }
    Ok(())
}

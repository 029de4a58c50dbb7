//! Limits the partitions of the cluster and the memory of the metadata. Gives each user a share of the partitions and
//! of the groups with configs.
//!
//! Partitions count for the user who has created them until their topic is deleted. A group counts for the user who has
//! set its first config until it has none. [`fits_share`] has the rule.

use highwater_security::{Principal, fits_share};
use highwater_types::is_internal_topic;
use highwater_types::units::format_bytes;

use crate::error::CommandError;
use crate::group_configs::CONFIGURED_GROUPS_MAX;
use crate::image::{ClusterImage, TopicState};
use crate::partition_state::PartitionState;
use crate::record::Record;
use crate::topic_map::PartitionCounts;

const RULE: &str = "one user gets three quarters of what others have left";

/// Rejects `records` if they add partitions, and the cluster would then have more than `max`, or `user` more than its
/// share. Each node keeps the state of all partitions in memory. Internal topics do not count, so that groups and
/// transactions work in a full cluster.
pub(super) fn check_cluster_partitions(
    image: &ClusterImage,
    records: &[Record],
    user: Option<&Principal>,
    max: u32,
) -> Result<(), CommandError> {
    let count = |topic: &TopicState| if is_internal_topic(topic.name.as_str()) { 0 } else { topic.partitions.len() };
    let added = records.iter().map(|record| match record {
        Record::TopicCreated { topic } => count(topic),
        Record::PartitionsAdded { partitions, .. } => partitions.len(),
        _ => 0,
    });
    let added: usize = added.sum();
    if added == 0 {
        return Ok(());
    }
    let totals = image.topics.totals();
    let current = totals.partitions;
    let held = user.and_then(|user| totals.by_creator.get(user)).map_or(0, |held| held.partitions);
    let message = if current + added > max as usize {
        format!(
            "the cluster has {current} partitions and would get {added} more, but may have {max} at most: delete \
             topics, ask for fewer partitions, or raise controller.cluster_partitions_max"
        )
    } else if let Some(user) = user.filter(|_| !fits_share(held, added, max as usize - current)) {
        format!(
            "{user} has created {held} partitions, and {added} more would exceed its share of the {max} in \
             controller.cluster_partitions_max; {RULE}: delete topics, ask for fewer partitions, or let a super user \
             create them"
        )
    } else {
        return Ok(());
    };
    Err(CommandError::InvalidPartitionCount { message })
}

/// Rejects `records` if they make the metadata grow beyond `max` bytes. Users leave an eighth to super users.
///
/// A full cluster must keep working. So this admits internal topics, changes of partitions, and those of mirrors that
/// exist.
pub(super) fn check_metadata_bytes(
    image: &ClusterImage,
    records: &[Record],
    user: Option<&Principal>,
    max: usize,
) -> Result<(), CommandError> {
    let is_limited = |record: &&Record| match record {
        Record::TopicCreated { topic } => !is_internal_topic(topic.name.as_str()),
        Record::PartitionChanged { .. } => false,
        Record::MirrorChanged { name, .. } => !image.mirrors.contains_key(name),
        _ => true,
    };
    let growth: isize = records.iter().filter(is_limited).map(|record| image.growth_by(record)).sum();
    let growth = usize::try_from(growth).unwrap_or(0);
    let allowed = if user.is_some() { max - max / 8 } else { max };
    if growth == 0 || image.estimated_bytes() + growth <= allowed {
        return Ok(());
    }
    let [used, growth, allowed] = [image.estimated_bytes(), growth, allowed].map(|bytes| format_bytes(bytes as u64));
    let whom = if user.is_some() { " for changes by users other than super users" } else { "" };
    let message = format!(
        "the metadata takes {used} and would get {growth} more, but the active controller's memory budget `metadata` \
         allows {allowed}{whom}: delete topics, ACLs or users, or give the controllers more memory (their container's \
         limit, or node.memory_bytes)"
    );
    Err(CommandError::MetadataFull { message })
}

/// Names `user` as the creator of what `records` create. Fails if the user would exceed its share of a broker's file
/// descriptors, or of the groups with configs.
pub(super) fn charge_user(image: &ClusterImage, records: &mut [Record], user: &Principal) -> Result<(), CommandError> {
    for record in records {
        match record {
            Record::TopicCreated { topic } => {
                check_file_descriptors(image, user, topic.iter().map(|(_, state)| state))?;
                topic.note_creator(user, 0);
            }
            Record::PartitionsAdded { partitions, creator, .. } => {
                check_file_descriptors(image, user, partitions.iter())?;
                *creator = Some(user.clone());
            }
            Record::GroupConfigured { group, creator, .. } if image.group_configs.of_group(group).is_empty() => {
                check_configured_groups(image, user)?;
                *creator = Some(user.clone());
            }
            _ => {}
        }
    }
    Ok(())
}

/// Most brokers run out of file descriptors long before the cluster has its largest number of partitions.
fn check_file_descriptors<'a>(
    image: &ClusterImage,
    user: &Principal,
    added: impl Iterator<Item = &'a PartitionState>,
) -> Result<(), CommandError> {
    let (added, totals) = (PartitionCounts::of(added), image.topics.totals());
    for broker in added.brokers() {
        let Some(max) = image.broker(broker).and_then(|state| state.partitions_max) else { continue };
        let (more, current) = (added.on(broker).replicas, totals.all.on(broker).replicas);
        let held = totals.by_creator.get(user).map_or(0, |held| held.on(broker).replicas);
        if !fits_share(held, more, (max as usize).saturating_sub(current)) {
            let message = format!(
                "{user} has created {held} partitions on broker {broker}, and {more} more would exceed its share of \
                 the {max} for which that broker has file descriptors; {RULE}: delete topics, ask for fewer \
                 partitions, or raise the broker's open-file limit (ulimit -n, LimitNOFILE)"
            );
            return Err(CommandError::InvalidPartitionCount { message });
        }
    }
    Ok(())
}

fn check_configured_groups(image: &ClusterImage, user: &Principal) -> Result<(), CommandError> {
    let held = image.group_creators.values().filter(|creator| *creator == user).count();
    if fits_share(held, 1, CONFIGURED_GROUPS_MAX.saturating_sub(image.group_configs.groups().len())) {
        return Ok(());
    }
    let message = format!(
        "{user} has configured {held} groups, which is its share of the {CONFIGURED_GROUPS_MAX} that can have configs; \
         {RULE}: unset the configs of groups that are not used any more"
    );
    Err(CommandError::InvalidRequest { message })
}

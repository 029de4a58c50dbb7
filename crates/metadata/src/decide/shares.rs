//! Limits the partitions of the cluster, and gives each user a share of them and of the groups with configs.
//!
//! Partitions count for the user who has created them until their topic is deleted. A group counts for the user who has
//! set its first config until it has none. [`fits_share`] has the rule.

use std::collections::BTreeMap;

use highwater_security::{Principal, fits_share};
use highwater_types::{BrokerId, is_internal_topic};

use crate::error::CommandError;
use crate::group_configs::CONFIGURED_GROUPS_MAX;
use crate::image::{ClusterImage, TopicState};
use crate::partition_state::PartitionState;
use crate::record::Record;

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
    let (mut current, mut held) = (0, 0);
    for topic in image.topics.values() {
        current += count(topic);
        held += user.map_or(0, |user| topic.created_by(user).map(<[_]>::len).sum());
    }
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
    let added = count_replicas(added);
    let current = count_replicas(image.partitions().map(|(_, state)| state));
    let held = count_replicas(image.topics.values().flat_map(|topic| topic.created_by(user)).flatten().map(|it| &**it));
    for (broker, more) in added {
        let Some(max) = image.broker(broker).and_then(|state| state.partitions_max) else { continue };
        let [current, held] = [&current, &held].map(|counts| counts.get(&broker).copied().unwrap_or(0));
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

fn count_replicas<'a>(partitions: impl Iterator<Item = &'a PartitionState>) -> BTreeMap<BrokerId, usize> {
    let mut counts = BTreeMap::new();
    partitions.flat_map(|state| &state.replicas).for_each(|broker| *counts.entry(*broker).or_default() += 1);
    counts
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

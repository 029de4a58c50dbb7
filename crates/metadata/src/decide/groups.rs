//! Decides changes of group configs.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::share::{
    COPIED_BY_KEY, DEAD_LETTER_OWNER_KEY, DEAD_LETTER_TOPIC_KEY, GroupConfigError, ShareConfig, group_config,
};
use highwater_types::{ACCEPTS_DEAD_LETTERS_KEY, GroupId, TopicName};

use super::Decision;
use super::topics::invalid_config;
use crate::command::CommandResponse;
use crate::error::CommandError;
use crate::group_configs::CONFIGURED_GROUPS_MAX;
use crate::image::ClusterImage;
use crate::record::Record;

/// Sets and unsets configs of a group. Either all changes apply, or none.
///
/// A dead-letter topic is checked only by the command that sets it. So a group whose topic was deleted since can still
/// be configured. [`COPIED_BY_KEY`] stays only if `set` has it.
pub(super) fn alter_group_configs(
    image: &ClusterImage,
    group: &GroupId,
    set: &BTreeMap<String, String>,
    unset: &BTreeSet<String>,
) -> Result<Decision, CommandError> {
    let rejected = |error: GroupConfigError| invalid_config(error.to_string());
    let old = image.group_configs.of_group(group);
    let mut configs = old.clone();
    for key in unset {
        if set.contains_key(key) {
            return Err(invalid_config(format!("group config {key} can't be both set and unset")));
        }
        // A key that only a later release knows can be removed.
        if configs.remove(key).is_none() {
            group_config(key).map_err(rejected)?;
        }
    }
    configs.remove(COPIED_BY_KEY);
    if set.contains_key(DEAD_LETTER_TOPIC_KEY) {
        configs.remove(DEAD_LETTER_OWNER_KEY);
    }
    configs.extend(set.clone());
    let parsed = ShareConfig::parse(&configs).map_err(rejected)?;
    if parsed.dead_letter_topic.is_none() {
        configs.remove(DEAD_LETTER_OWNER_KEY);
    }
    if let Some(topic) = parsed.dead_letter_topic.filter(|_| set.contains_key(DEAD_LETTER_TOPIC_KEY)) {
        check_dead_letter_topic(image, &topic)?;
    }
    if configs == *old {
        return Ok(Decision::new(Vec::new(), CommandResponse::Done));
    }
    if old.is_empty() && image.group_configs.groups().len() >= CONFIGURED_GROUPS_MAX {
        let message = format!(
            "at most {CONFIGURED_GROUPS_MAX} groups can have configs; unset those of groups that are not used any more"
        );
        return Err(CommandError::InvalidRequest { message });
    }
    let record = Record::GroupConfigured { group: group.clone(), configs, creator: None };
    Ok(Decision::new(vec![record], CommandResponse::Done))
}

fn check_dead_letter_topic(image: &ClusterImage, name: &TopicName) -> Result<(), CommandError> {
    let remedy = match image.topic_by_name(name.as_str()) {
        Some(topic) if topic.config().cleanup_policy.compacts() => {
            let why = "would keep only the last dead letter of each key; set its cleanup.policy to delete";
            return Err(invalid_config(format!("dead-letter topic {name} is compacted, and {why}")));
        }
        Some(topic) if topic.config().accepts_dead_letters => return Ok(()),
        Some(_) => "does not accept dead letters; set its topic config",
        None => "does not exist; create it with the topic config",
    };
    Err(invalid_config(format!("dead-letter topic {name} {remedy} {ACCEPTS_DEAD_LETTERS_KEY}=true")))
}

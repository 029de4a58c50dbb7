//! Reads and changes the configs of groups. Any broker accepts these requests, and the group need not exist.

use std::collections::{BTreeMap, BTreeSet};

use highwater_metadata::AdminCommand;
use highwater_security::{Operation, Principal};
use highwater_types::share::{
    COPY_RECORD_KEY, DEAD_LETTER_OWNER_KEY, DEAD_LETTER_TOPIC_KEY, GroupConfigError, group_config, is_origin_key,
    normalize_group_config,
};
use highwater_types::{DescribedConfig, ErrorCode, GroupId, RequestError};

use super::{AdminRequests, Caller};

/// Changes to the configs of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterGroupConfigs {
    pub group: GroupId,
    /// The values as the client has spelled them.
    pub set: BTreeMap<String, String>,
    pub unset: BTreeSet<String>,
    /// Only checks the changes.
    pub validate_only: bool,
}

fn invalid_config(error: GroupConfigError) -> RequestError {
    RequestError::new(ErrorCode::InvalidConfig, error.to_string())
}

impl AdminRequests {
    /// Returns all configs of a group.
    pub async fn group_configs(&self, caller: &Caller, group: &GroupId) -> Result<Vec<DescribedConfig>, RequestError> {
        let image = self.link.known_image().await?;
        self.access.check_group(caller, Operation::DescribeConfigs, group.as_str())?;
        Ok(image.describe_group_configs(group))
    }

    /// Sets and unsets configs of a group, all or none. Returns once all unfenced brokers know them.
    ///
    /// Whoever sets the dead-letter topic, or turns copies on, becomes the owner of the dead letters. Brokers write
    /// them with the owner's permissions and quota.
    pub async fn alter_group_configs(&self, caller: &Caller, change: AlterGroupConfigs) -> Result<(), RequestError> {
        let AlterGroupConfigs { group, mut set, unset, validate_only } = change;
        let image = self.link.known_image().await?;
        self.access.check_group(caller, Operation::AlterConfigs, group.as_str())?;
        // The controller checks all this too. Checking here keeps texts of any length from it and from the audit log.
        for (key, value) in &mut set {
            *value = normalize_group_config(key, value).map_err(invalid_config)?;
        }
        let stored = image.group_configs.of_group(&group);
        for key in unset.iter().filter(|key| !stored.contains_key(*key) || is_origin_key(key)) {
            group_config(key).map_err(invalid_config)?;
        }
        let turns_copies_on = set.get(COPY_RECORD_KEY).is_some_and(|value| value == "true")
            || (unset.contains(COPY_RECORD_KEY) && stored.get(COPY_RECORD_KEY).is_some_and(|value| value == "false"));
        let kept = stored.get(DEAD_LETTER_TOPIC_KEY).filter(|_| !unset.contains(DEAD_LETTER_TOPIC_KEY));
        let topic = set.get(DEAD_LETTER_TOPIC_KEY).or(kept.filter(|_| turns_copies_on));
        if let Some(topic) = topic.filter(|topic| !topic.is_empty()) {
            self.access.check_topic(caller, Operation::Write, topic)?;
        }
        // Without access control, an anonymous owner would stop all dead letters once it is turned on.
        let is_known = self.access.applies_to(caller) || caller.principal != Principal::anonymous();
        if is_known && (turns_copies_on || set.contains_key(DEAD_LETTER_TOPIC_KEY)) {
            set.insert(DEAD_LETTER_OWNER_KEY.to_owned(), caller.identity().to_string());
        }
        let command = AdminCommand::AlterGroupConfigs { group, set, unset, validate_only };
        self.execute_within_share(caller, command).await.map(drop)
    }
}

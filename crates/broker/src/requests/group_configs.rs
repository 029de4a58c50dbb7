//! Reads and changes the configs of groups. Any broker accepts these requests, and the group need not exist.

use std::collections::{BTreeMap, BTreeSet};

use highwater_metadata::AdminCommand;
use highwater_security::Operation;
use highwater_types::share::{DEAD_LETTER_TOPIC_KEY, GroupConfigError, group_config, normalize_group_config};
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
    /// Brokers write dead letters without any ACL. So whoever names a dead-letter topic must be allowed to write to it.
    pub async fn alter_group_configs(&self, caller: &Caller, change: AlterGroupConfigs) -> Result<(), RequestError> {
        let AlterGroupConfigs { group, mut set, unset, validate_only } = change;
        let image = self.link.known_image().await?;
        self.access.check_group(caller, Operation::AlterConfigs, group.as_str())?;
        // The controller checks all this too. Checking here keeps texts of any length from it and from the audit log.
        for (key, value) in &mut set {
            *value = normalize_group_config(key, value).map_err(invalid_config)?;
        }
        let stored = image.group_configs.of_group(&group);
        for key in unset.iter().filter(|key| !stored.contains_key(*key)) {
            group_config(key).map_err(invalid_config)?;
        }
        if let Some(topic) = set.get(DEAD_LETTER_TOPIC_KEY).filter(|topic| !topic.is_empty()) {
            self.access.check_topic(caller, Operation::Write, topic)?;
        }
        self.execute(caller, AdminCommand::AlterGroupConfigs { group, set, unset, validate_only }).await.map(drop)
    }
}

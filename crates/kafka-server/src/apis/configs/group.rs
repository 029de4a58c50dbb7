//! The configs of groups, in DescribeConfigs, AlterConfigs and IncrementalAlterConfigs.

use std::collections::{BTreeMap, BTreeSet};

use highwater_broker::requests::{AlterGroupConfigs, names};
use highwater_types::share::GROUP_CONFIG_KEYS;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_configs_request::AlterableConfig;
use kafka_protocol::messages::incremental_alter_configs_request::AlterableConfig as Change;

use super::alter::{APPEND, DELETE, SET, SUBTRACT, check_unique, value_of};
use crate::apis::admin_items::ItemError;

/// Returns a change that sets these configs, and sets all others of the group back to their defaults.
pub(super) fn replacement(
    group: &str,
    configs: &[AlterableConfig],
    validate_only: bool,
) -> Result<AlterGroupConfigs, ItemError> {
    check_unique(configs.iter().map(|config| &*config.name))?;
    let mut set = BTreeMap::new();
    for AlterableConfig { name, value, .. } in configs {
        set.insert(name.to_string(), value_of(name, value.as_ref())?.to_owned());
    }
    let not_listed = GROUP_CONFIG_KEYS.iter().filter(|info| !set.contains_key(info.key));
    let unset = not_listed.map(|info| info.key.to_owned()).collect();
    Ok(AlterGroupConfigs { group: names::group_id(group)?, set, unset, validate_only })
}

/// Returns a change of only the configs that the request lists.
pub(super) fn incremental_change(
    group: &str,
    changes: &[Change],
    validate_only: bool,
) -> Result<AlterGroupConfigs, ItemError> {
    check_unique(changes.iter().map(|change| &*change.name))?;
    let mut set = BTreeMap::new();
    let mut unset = BTreeSet::new();
    for Change { name, config_operation, value, .. } in changes {
        let key = name.to_string();
        match *config_operation {
            SET => _ = set.insert(key, value_of(name, value.as_ref())?.to_owned()),
            DELETE => _ = unset.insert(key),
            APPEND | SUBTRACT => {
                let message = "no group config is a list, so none has items to append or subtract";
                return Err(ItemError::new(ResponseError::InvalidConfig, message));
            }
            other => {
                let message =
                    format!("unknown operation {other} on a group config; use {SET} (set) or {DELETE} (delete)");
                return Err(ItemError::invalid(message));
            }
        }
    }
    Ok(AlterGroupConfigs { group: names::group_id(group)?, set, unset, validate_only })
}

#[cfg(test)]
mod tests {
    use kafka_protocol::protocol::StrBytes;

    use super::*;

    const ORDERING: &str = "share.ordering";

    fn change(operation: i8, key: &'static str, value: Option<&'static str>) -> Change {
        let change = Change::default().with_config_operation(operation).with_name(StrBytes::from_static_str(key));
        change.with_value(value.map(StrBytes::from_static_str))
    }

    #[test]
    fn alter_configs_unsets_all_other_configs() {
        let Change { name, value, .. } = change(SET, ORDERING, Some("key"));
        let replaced =
            replacement("g", &[AlterableConfig::default().with_name(name).with_value(value)], false).unwrap();
        assert_eq!(replaced.set, BTreeMap::from([(ORDERING.to_owned(), "key".to_owned())]));
        assert!(replaced.unset.len() == GROUP_CONFIG_KEYS.len() - 1 && !replaced.unset.contains(ORDERING));
    }

    #[test]
    fn group_configs_can_only_be_set_and_deleted() {
        let changes = [change(SET, ORDERING, Some("key")), change(DELETE, "share.isolation.level", None)];
        let changed = incremental_change("g", &changes, true).unwrap();
        assert_eq!((changed.set[ORDERING].as_str(), changed.validate_only), ("key", true));
        assert_eq!(changed.unset, BTreeSet::from(["share.isolation.level".to_owned()]));

        let error = |changes: &[Change]| incremental_change("g", changes, false).unwrap_err().error;
        assert_eq!(error(&[change(APPEND, ORDERING, Some("key"))]), ResponseError::InvalidConfig);
        assert_eq!(error(&[change(SET, ORDERING, None)]), ResponseError::InvalidRequest);
        assert_eq!(error(&[change(4, ORDERING, Some("key"))]), ResponseError::InvalidRequest);
        assert_eq!(error(&[changes[0].clone(), changes[0].clone()]), ResponseError::InvalidRequest);
    }
}

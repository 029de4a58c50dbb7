//! The feature level of the cluster (KIP-584): which records need which level, and when the level is raised.
//!
//! No command raises the level. The first decision that needs a higher level raises it, or is refused.
//!
//! **Example.** Brokers 1 and 2 support level 1, and broker 3 runs an older build.
//! 1. An operator creates the first ACL. The command is refused, and the error names broker 3.
//! 2. Broker 3 is upgraded, and registers with level 1.
//! 3. The operator repeats the command. Its records are `FeatureRaised` and `AclsCreated`.
//! 4. Somebody starts broker 3 with the older build again. Its registration is refused, and its process ends.
//!
//! A controller that the active one has never heard from does not hold up the level, so that a cluster works while a
//! controller is down. That is safe. An older controller can't read `FeatureRaised`, so the majority that commits the
//! record supports the level. That majority gives an older controller no votes.

use std::collections::BTreeMap;

use highwater_types::{ControllerId, FeatureLevel};

use crate::error::CommandError;
use crate::image::ClusterImage;
use crate::record::Record;

/// The metadata has a feature level that this build does not support. A node must not use such metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster's metadata has feature level {level}, and this build supports only level {}: start this node with a \
     newer build, and keep its data",
    FeatureLevel::SUPPORTED
)]
pub struct UnsupportedLevel {
    pub level: FeatureLevel,
}

/// Fails if `level` is too high for this build.
pub(crate) fn check_supported(level: FeatureLevel) -> Result<(), UnsupportedLevel> {
    if level > FeatureLevel::SUPPORTED { Err(UnsupportedLevel { level }) } else { Ok(()) }
}

impl Record {
    /// Returns the level that the cluster must have before this record is written.
    fn required_level(&self) -> FeatureLevel {
        match self {
            Self::AclsCreated { .. }
            | Self::AclsDeleted { .. }
            | Self::CredentialChanged(_)
            | Self::LoginSecretChosen { .. }
            | Self::QuotaChanged(_) => FeatureLevel::ACCESS_CONTROL,
            _ => FeatureLevel::BASE,
        }
    }
}

impl ClusterImage {
    /// Returns the level that a controller must support to get votes. Unlike [`Self::feature_level`], it is 0 while a
    /// build with access control and without levels is upgraded, so that its controllers can still be elected.
    pub fn raised_level(&self) -> FeatureLevel {
        self.raised_level
    }

    /// Returns the level that a broker must support to join the cluster.
    ///
    /// Some builds had access control and no feature levels. Users, ACLs or quotas that they have written count as
    /// [`FeatureLevel::ACCESS_CONTROL`].
    pub fn feature_level(&self) -> FeatureLevel {
        let has_access_control = !self.access.is_empty() || !self.quotas.is_empty();
        self.raised_level.max(if has_access_control { FeatureLevel::ACCESS_CONTROL } else { FeatureLevel::BASE })
    }
}

/// Returns the record that has to come before `records`, if they need a higher level than the cluster has. Fails if a
/// broker or controller is known to lack that level.
pub(crate) fn raise_level_for(
    records: &[Record],
    image: &ClusterImage,
    controller_levels: &BTreeMap<ControllerId, FeatureLevel>,
) -> Result<Option<Record>, CommandError> {
    let level = records.iter().map(Record::required_level).max().unwrap_or_default();
    if level <= image.raised_level {
        return Ok(None);
    }
    let brokers = image.brokers.values().filter(|broker| broker.feature_level < level);
    let brokers = brokers.map(|broker| match broker.fenced {
        false => format!("broker {}", broker.id),
        true => format!("broker {0} (out of service; if it is gone: `highwater cluster remove-broker {0}`)", broker.id),
    });
    let is_too_old = |id: &&ControllerId| controller_levels.get(id).is_some_and(|stated| *stated < level);
    let controllers = image.controllers.keys().filter(is_too_old).map(|id| format!("controller {id}"));
    let nodes: Vec<String> = brokers.chain(controllers).collect();
    if nodes.is_empty() {
        Ok(Some(Record::FeatureRaised { level }))
    } else if level <= image.feature_level() {
        // A build without levels has written such records already. Its nodes could not read `FeatureRaised`.
        Ok(None)
    } else {
        Err(CommandError::UpgradeNeeded { level, nodes })
    }
}

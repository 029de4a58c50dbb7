//! The feature level of the cluster (KIP-584): when it is raised, and which nodes it keeps out.
//!
//! A cluster begins at the level of the build that creates it. After that, only an operator raises the level, by
//! finalizing an upgrade. Until then, no record is written that the previous release can't read.
//!
//! **Example.** A new kind of record needs level 7. Brokers 1 and 2 support it, and broker 3 supports level 6.
//! 1. The operator finalizes the upgrade. That is rejected, and the error names broker 3.
//! 2. Broker 3 is upgraded, and registers with level 7.
//! 3. A client's command needs the new record. It is rejected, so each node can still be rolled back.
//! 4. The operator finalizes the upgrade, which writes `FeatureRaised`. The client's command now succeeds.
//! 5. Somebody starts broker 3 with the older release again. Its registration is rejected, and its process ends.
//!
//! A controller may have been rolled back since it has stated its level. That is safe. A controller can't parse a
//! `FeatureRaised` above its own level, so the majority that commits the record supports the level. That majority gives
//! an older controller no votes.

use std::collections::BTreeMap;

use highwater_types::{ControllerId, FeatureLevel};
use serde::{Deserialize, Deserializer};

use crate::command::CommandResponse;
use crate::decide::Decision;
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

impl UnsupportedLevel {
    /// Fails if `level` is too high for this build.
    pub fn check(level: FeatureLevel) -> Result<(), Self> {
        if level > FeatureLevel::SUPPORTED { Err(Self { level }) } else { Ok(()) }
    }
}

/// Parses the level of a [`Record::FeatureRaised`]. Fails if the level is too high for this build.
pub(crate) fn deserialize_supported<'de, D: Deserializer<'de>>(deserializer: D) -> Result<FeatureLevel, D::Error> {
    let level = FeatureLevel::deserialize(deserializer)?;
    UnsupportedLevel::check(level).map(|()| level).map_err(serde::de::Error::custom)
}

/// Fails if one of `records` needs a higher level than the cluster has at that record.
pub(crate) fn check_level(image: &ClusterImage, records: &[Record]) -> Result<(), CommandError> {
    let mut level = image.feature_level;
    for record in records {
        if let Record::FeatureRaised { level: raised } = record {
            level = *raised;
        }
        if record.required_level() > level {
            return Err(CommandError::UpgradeNotFinalized { needed: record.required_level(), level });
        }
    }
    Ok(())
}

/// Returns the record that raises the cluster to the level of this build. `None` if the cluster has that level.
pub(crate) fn raise_to_supported(image: &ClusterImage) -> Option<Record> {
    (image.feature_level < FeatureLevel::SUPPORTED).then_some(Record::FeatureRaised { level: FeatureLevel::SUPPORTED })
}

/// Raises the cluster to the level of its newest node. Fails if any node is older, or if its level is unknown.
pub(crate) fn finalize_upgrade(
    image: &ClusterImage,
    controller_levels: &BTreeMap<ControllerId, FeatureLevel>,
) -> Result<Decision, CommandError> {
    let of_brokers = image.brokers.values().map(|broker| broker.feature_level);
    let of_controllers = image.controllers.keys().filter_map(|id| controller_levels.get(id).copied());
    let level = of_brokers.chain(of_controllers).fold(FeatureLevel::SUPPORTED, FeatureLevel::max);
    let previous = image.feature_level;
    if level > previous {
        let mut nodes = find_older_nodes(image, controller_levels, level);
        if nodes.is_empty() && level > FeatureLevel::SUPPORTED {
            nodes.push("the active controller".to_owned());
        }
        if !nodes.is_empty() {
            return Err(CommandError::UpgradeNeeded { level, nodes });
        }
    }
    let records = Vec::from_iter(raise_to_supported(image));
    Ok(Decision::new(records, CommandResponse::UpgradeFinalized { previous, level }))
}

/// Describes each node that is not known to support `level`.
fn find_older_nodes(
    image: &ClusterImage,
    controller_levels: &BTreeMap<ControllerId, FeatureLevel>,
    level: FeatureLevel,
) -> Vec<String> {
    let brokers = image.brokers.values().filter(|broker| broker.feature_level < level).map(|broker| {
        if broker.fenced {
            format!("broker {0} (fenced; if it is gone: `highwater cluster remove-broker {0}`)", broker.id)
        } else {
            format!("broker {}", broker.id)
        }
    });
    let controllers = image.controllers.keys().filter_map(|id| match controller_levels.get(id) {
        Some(stated) => (*stated < level).then(|| format!("controller {id}")),
        None => Some(format!("controller {id} (does not respond)")),
    });
    brokers.chain(controllers).collect()
}

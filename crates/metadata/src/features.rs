//! The feature level of the cluster (KIP-584): when it is raised, and which nodes it keeps out.
//!
//! No operator raises the level. The first decision that needs a higher level raises it, or is rejected.
//!
//! **Example.** A new kind of record needs level 7. Brokers 1 and 2 support it, and broker 3 supports level 6.
//! 1. An operator's command needs that record. It is rejected, and the error names broker 3.
//! 2. Broker 3 is upgraded, and registers with level 7.
//! 3. The operator repeats the command. Its records are `FeatureRaised` and the new one.
//! 4. Somebody starts broker 3 with the older release again. Its registration is rejected, and its process ends.
//!
//! A controller that the active one has never heard from does not hold up the level, so that a cluster works while a
//! controller is down. That is safe. A controller can't parse a `FeatureRaised` above its own level, so the majority
//! that commits the record supports the level. That majority gives an older controller no votes.

use std::collections::BTreeMap;

use highwater_types::{ControllerId, FeatureLevel};
use serde::{Deserialize, Deserializer};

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

/// Returns the record that raises the cluster to `level`; `None` if the cluster has that level. Fails if a broker or
/// controller is known to lack it.
pub(crate) fn raise_level(
    level: FeatureLevel,
    image: &ClusterImage,
    controller_levels: &BTreeMap<ControllerId, FeatureLevel>,
) -> Result<Option<Record>, CommandError> {
    if level <= image.feature_level {
        return Ok(None);
    }
    let brokers = image.brokers.values().filter(|broker| broker.feature_level < level);
    let brokers = brokers.map(|broker| {
        if broker.fenced {
            format!("broker {0} (fenced; if it is gone: `highwater cluster remove-broker {0}`)", broker.id)
        } else {
            format!("broker {}", broker.id)
        }
    });
    let is_too_old = |id: &&ControllerId| controller_levels.get(id).is_some_and(|stated| *stated < level);
    let controllers = image.controllers.keys().filter(is_too_old).map(|id| format!("controller {id}"));
    let nodes: Vec<String> = brokers.chain(controllers).collect();
    if nodes.is_empty() {
        Ok(Some(Record::FeatureRaised { level }))
    } else {
        Err(CommandError::UpgradeNeeded { level, nodes })
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::{BrokerEpoch, BrokerId, HostPort, IncarnationId};

    use super::*;
    use crate::image::{BrokerState, ControllerState};

    const NEXT: FeatureLevel = FeatureLevel::new(FeatureLevel::SUPPORTED.get() + 1);

    fn add_broker(image: &mut ClusterImage, id: u32, feature_level: FeatureLevel, fenced: bool) {
        let broker = BrokerState {
            id: BrokerId::new(id),
            incarnation: IncarnationId::from_u128(id.into()),
            broker_epoch: BrokerEpoch::FIRST,
            client_endpoint: HostPort::new("host", 9092),
            internal_endpoint: HostPort::new("host", 9094),
            listeners: Vec::new(),
            partitions_max: None,
            feature_level,
            rack: None,
            fenced,
            shutting_down: false,
            drained: false,
            served_epoch: BrokerEpoch::FIRST,
            data_dirs: Default::default(),
            served_data_dirs: Default::default(),
            data_dir_lock: None,
            changed_at: None,
        };
        image.brokers.insert(broker.id, broker);
    }

    #[test]
    fn the_level_is_raised_once_all_registered_brokers_support_it() {
        let mut image = ClusterImage::default();
        add_broker(&mut image, 1, NEXT, false);
        add_broker(&mut image, 2, FeatureLevel::SUPPORTED, false);
        add_broker(&mut image, 3, FeatureLevel::SUPPORTED, true);
        let raise = |image: &ClusterImage| raise_level(NEXT, image, &BTreeMap::new());
        let rejected = raise(&image).unwrap_err();
        assert!(!rejected.code().is_retriable());
        let message = rejected.to_string();
        assert!(message.contains("try again: broker 2, broker 3 ("), "{message}");
        assert!(message.ends_with("`highwater cluster remove-broker 3`)"), "{message}");

        add_broker(&mut image, 2, NEXT, false);
        image.brokers.remove(&BrokerId::new(3));
        assert_eq!(raise(&image), Ok(Some(Record::FeatureRaised { level: NEXT })));
        image.feature_level = NEXT;
        assert_eq!(raise(&image), Ok(None));
        assert_eq!(raise_level(FeatureLevel::INITIAL, &image, &BTreeMap::new()), Ok(None));
    }

    #[test]
    fn only_a_member_of_the_quorum_that_has_stated_a_lower_level_holds_up_the_level() {
        let mut image = ClusterImage::default();
        let [one, two, three, removed] = [1, 2, 3, 4].map(ControllerId::new);
        for id in [one, two, three] {
            image.controllers.insert(id, ControllerState { id, endpoint: HostPort::new("host", 9093) });
        }
        let mut levels = BTreeMap::from([(two, FeatureLevel::SUPPORTED), (removed, FeatureLevel::SUPPORTED)]);
        let rejected = raise_level(NEXT, &image, &levels).unwrap_err();
        assert!(rejected.to_string().ends_with("try again: controller 2"), "{rejected}");
        levels.insert(two, NEXT);
        assert_eq!(raise_level(NEXT, &image, &levels), Ok(Some(Record::FeatureRaised { level: NEXT })));
    }
}

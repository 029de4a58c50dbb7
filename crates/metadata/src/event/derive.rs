//! Derives events from the metadata records.
//!
//! The events follow only from the record and from the image before it, so all nodes derive the same ones.

use highwater_types::{BrokerEpoch, ControllerId, TimestampMs};

use super::partition_diff::PartitionDiff;
use super::{Event, EventKind, FenceCause};
use crate::image::{BrokerState, ClusterImage};
use crate::record::Record;

/// Returns the events that `record` brings about. `image` is the one before the record.
pub(crate) fn derive_events(image: &ClusterImage, record: &Record) -> Vec<Event> {
    match record {
        Record::PartitionChanged { partition, state } => {
            PartitionDiff::new(image, *partition, state).map_or_else(Vec::new, |change| change.events())
        }
        record => derive_event(image, record).into_iter().collect(),
    }
}

fn derive_event(image: &ClusterImage, record: &Record) -> Option<Event> {
    let (at, kind) = match record {
        Record::BrokerRegistered { broker } if broker.drained && image.removed_brokers.contains_key(&broker.id) => {
            (broker.changed_at?, EventKind::BrokerDrained { broker: broker.id, drained: true })
        }
        Record::BrokerRegistered { broker } => {
            // A broker that is fenced already has an event for that.
            image.broker(broker.id).filter(|old| !old.fenced)?;
            let cause = FenceCause::Restarted;
            (broker.changed_at?, EventKind::BrokerFenced { broker: broker.id, cause, unheard_ms: None })
        }
        Record::BrokerChanged { broker, fenced, at, reason, .. } => {
            let old = image.broker(*broker).filter(|old| old.fenced != *fenced)?;
            let kind = if *fenced {
                let cause = reason.map_or(FenceCause::Unknown, |reason| reason.cause);
                let unheard_ms = reason.and_then(|reason| reason.unheard_ms);
                EventKind::BrokerFenced { broker: *broker, cause, unheard_ms }
            } else {
                EventKind::BrokerUnfenced { broker: *broker, away_ms: find_away_ms(image, old, *at) }
            };
            (*at, kind)
        }
        Record::BrokerDrained { broker, drained, at } => {
            (*at, EventKind::BrokerDrained { broker: *broker, drained: *drained })
        }
        Record::BrokerUnregistered { broker, at } => (*at, EventKind::BrokerRemoved { broker: *broker }),
        Record::TopicCreated { topic } => {
            let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
            (topic.partitions.first()?.changed_at?, EventKind::TopicCreated { topic: topic.name.clone(), partitions })
        }
        Record::TopicDeleted { topic, at } => {
            (*at, EventKind::TopicDeleted { topic: image.topic(*topic)?.name.clone() })
        }
        // A known controller may get another address.
        Record::ControllerChanged { controller, at } if !image.controllers.contains_key(&controller.id) => {
            (*at, EventKind::ControllerAdded { controller: controller.id })
        }
        Record::ControllerRemoved { controller, at } => (*at, EventKind::ControllerRemoved { controller: *controller }),
        Record::TermBegan { controller, at, .. } if find_last_active(image) != Some(*controller) => {
            (*at, EventKind::ControllerActive { controller: *controller })
        }
        Record::ClusterCreated { .. }
        | Record::DataDirCordoned { .. }
        | Record::TopicConfigured { .. }
        | Record::PartitionsAdded { .. }
        | Record::PartitionChanged { .. }
        | Record::ProducerIdsAllocated { .. }
        | Record::ControllerChanged { .. }
        | Record::TermBegan { .. }
        | Record::MetadataRestored { .. }
        | Record::AclsCreated { .. }
        | Record::AclsDeleted { .. }
        | Record::CredentialChanged(_)
        | Record::LoginSecretChosen { .. }
        | Record::QuotaChanged(_)
        | Record::MoveThrottleChanged(_)
        | Record::ClusterConfigured { .. }
        | Record::GroupConfigured { .. }
        | Record::TieringEnabled { .. }
        | Record::TieringDisabled { .. }
        | Record::TierChanged { .. }
        | Record::BackupChanged { .. }
        | Record::PurgeChanged { .. }
        | Record::MirrorChanged { .. }
        | Record::TopicMirrorChanged { .. }
        | Record::FeatureRaised { .. } => return None,
    };
    Some(Event { at, kind })
}

/// Returns the time for which a broker was fenced. It is unfenced again at `now`. `None`: the broker is new,
/// or the time is not known.
fn find_away_ms(image: &ClusterImage, old: &BrokerState, now: TimestampMs) -> Option<u64> {
    if old.served_epoch == BrokerEpoch::NONE {
        return None;
    }
    let fenced_at = image.events.iter().rev().find_map(|event| match event.kind {
        EventKind::BrokerFenced { broker, .. } if broker == old.id => Some(event.at),
        _ => None,
    });
    // If the event is not kept any more, the broker's state has the time, unless a new process has registered since.
    let is_same_process = old.served_epoch == old.broker_epoch;
    ms_between(fenced_at.or(old.changed_at.filter(|_| is_same_process)), now)
}

/// Returns the controller that has become the active one last, if its event is still kept.
fn find_last_active(image: &ClusterImage) -> Option<ControllerId> {
    image.events.iter().rev().find_map(|event| match event.kind {
        EventKind::ControllerActive { controller } => Some(controller),
        _ => None,
    })
}

/// Returns the milliseconds between two times. `None`: the first is not known, or the clock was set back in between.
pub(super) fn ms_between(from: Option<TimestampMs>, to: TimestampMs) -> Option<u64> {
    u64::try_from(to.get().checked_sub(from?.get())?).ok()
}

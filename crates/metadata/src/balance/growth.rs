//! Gives more replicas to topics that were created while the cluster had fewer than three brokers.
//!
//! **Example**: a single server has `orders` with the default replication factor, `scratch` with an explicit factor of
//! 1, and `__consumer_offsets`. Each has one replica. When a second broker joins, `orders` and `__consumer_offsets` get
//! a second replica, and with the third broker a third one. `scratch` keeps one.

use std::collections::BTreeSet;

use highwater_types::{BrokerId, DEFAULT_REPLICATION_FACTOR, FeatureLevel, MoveReason, is_internal_topic};
use serde::{Deserialize, Serialize};

use super::{PlanStep, Planner};
use crate::image::TopicState;
use crate::partition_state::PartitionState;

/// Says whether a topic's replication factor follows the growth of the cluster. Below [`FeatureLevel::V0_8`], every
/// topic has the default variant.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationOrigin {
    /// The topic has the factor that it was created with, or a higher one. Only an internal topic gets more replicas.
    #[default]
    Stated,
    /// The topic was created with the default factor, capped at the number of brokers. It gets more replicas.
    Capped,
    /// An operator has lowered the factor. The topic gets no more replicas.
    Lowered,
}

impl ReplicationOrigin {
    /// Returns the origin after a partition has changed. The cancellation of a move lowers nothing.
    pub(crate) fn after_change(self, old: &PartitionState, new: &PartitionState, level: FeatureLevel) -> Self {
        let target = |state: &PartitionState| state.replicas.len().saturating_sub(state.removing.len());
        let is_lowered = target(new) < target(old).min(old.replication_factor());
        if is_lowered && level >= FeatureLevel::V0_8 { Self::Lowered } else { self }
    }
}

/// Returns the number of replicas up to which the partitions of a topic get further ones.
fn wanted_replicas(topic: &TopicState, internal_replication_factor: u32) -> u32 {
    match topic.replication_origin {
        ReplicationOrigin::Capped => DEFAULT_REPLICATION_FACTOR,
        ReplicationOrigin::Stated if is_internal_topic(topic.name.as_str()) => {
            internal_replication_factor.min(DEFAULT_REPLICATION_FACTOR)
        }
        ReplicationOrigin::Stated | ReplicationOrigin::Lowered => 0,
    }
}

impl Planner<'_> {
    /// Adds replicas to up to `steps_max` partitions that have too few. Returns the number of these partitions.
    pub(super) fn add_replicas(&mut self, takers: &[BrokerId], internal_factor: u32, steps_max: usize) -> usize {
        let image = self.image;
        // A controller of 0.7.0 would not keep the reason.
        let reason =
            if image.feature_level >= FeatureLevel::V0_8 { MoveReason::ClusterGrowth } else { MoveReason::Unknown };
        let mut steps = 0;
        for (position, topic) in image.topics.values().enumerate() {
            let wanted = wanted_replicas(topic, internal_factor) as usize;
            for index in self.topics[position].partitions.clone() {
                let placed = &self.partitions[index];
                if steps == steps_max || placed.is_moving || placed.replicas.len() >= wanted {
                    continue;
                }
                let mut replicas = placed.replicas.clone();
                self.fill_up(index, &mut replicas, wanted, &BTreeSet::new(), takers);
                if replicas != placed.replicas {
                    self.place(PlanStep { index, replicas, reason });
                    steps += 1;
                }
            }
        }
        steps
    }
}

//! Takes from a metadata image all that one replica has to know.

use std::sync::Arc;

use highwater_metadata::{ClusterImage, PartitionState, TopicState};
use highwater_replication_core::{AliveBrokers, PartitionView};
use highwater_types::{TopicConfig, TopicPartition, is_internal_topic};

use crate::partition::{Assignment, TierView};

/// Returns `None` if `image` lacks the partition.
pub(super) fn assignment_of(image: &ClusterImage, tp: TopicPartition) -> Option<Assignment> {
    let topic = image.topic(tp.topic)?;
    let config = Arc::new(topic.config());
    let alive = Arc::new(image.active_brokers());
    Some(assignment(image, topic, (tp, topic.partition(tp.partition)?), config, alive))
}

/// Like [`assignment_of`], for many partitions that share `config` and `alive`.
pub(super) fn assignment(
    image: &ClusterImage,
    topic: &TopicState,
    (tp, state): (TopicPartition, &PartitionState),
    config: Arc<TopicConfig>,
    alive: AliveBrokers,
) -> Assignment {
    let tier = TierView::new(image, tp);
    Assignment {
        view: partition_view(state),
        config,
        internal: is_internal_topic(topic.name.as_str()),
        alive,
        // The metadata has the log start offset of a tiered partition.
        compared_start: state.compared_start().filter(|_| tier.is_none()),
        tier,
        snapshot_end: image.source_snapshot(tp).map(|snapshot| snapshot.end),
        may_have_lost_tier: image.may_have_lost_tiers() && !is_internal_topic(topic.name.as_str()),
        mirror: topic.mirror.clone(),
    }
}

fn partition_view(state: &PartitionState) -> PartitionView {
    PartitionView {
        replicas: state.replicas.clone(),
        replication_factor: state.replication_factor(),
        removing: state.removing.clone(),
        isr: state.isr.clone(),
        elr: state.elr.clone(),
        unusable: state.unusable_replicas(),
        missing: state.missing_replicas(),
        possibly_diverged: state.possibly_diverged_replicas(),
        leader: state.leader(),
        leader_epoch: state.leader_epoch,
        partition_epoch: state.partition_epoch,
        recovering: state.recovering,
        unclean_epoch: state.unclean.as_ref().map(|report| report.leader_epoch),
        has_abandoned_epochs: state.abandoned_epochs.as_ref().is_some_and(|epochs| epochs.end == state.leader_epoch),
    }
}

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
    Assignment {
        view: partition_view(state),
        config,
        internal: is_internal_topic(topic.name.as_str()),
        alive,
        tier: TierView::new(image, tp),
        snapshot_end: image.source_snapshot(tp).map(|snapshot| snapshot.end),
        has_old_configs: image.backups.has_old_configs(tp.topic),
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
        leader: state.leader,
        leader_epoch: state.leader_epoch,
        partition_epoch: state.partition_epoch,
        recovering: state.recovering,
    }
}

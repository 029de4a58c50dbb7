//! The work of a leader after its partition is promoted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use highwater_metadata::{ClusterImage, MirrorUpdate, TopicState, Writer};
use highwater_replica::partition::MirrorHandle;
use highwater_types::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use tokio::time::sleep;

use crate::service::{Broker, RunningMirror};

const ABORT_RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Returns the partitions of a topic that `broker` leads, in leader epochs after their promotion.
fn led_after_promotion(topic: &TopicState, broker: BrokerId) -> impl Iterator<Item = (TopicPartition, LeaderEpoch)> {
    let led = topic.mirror.iter().flat_map(|mirror| topic.iter().map(move |(tp, state)| (mirror, tp, state)));
    led.filter(move |(mirror, _, state)| {
        state.leader() == Some(broker) && mirror.writer(state.leader_epoch) == Writer::Clients
    })
    .map(|(_, tp, state)| (tp, state.leader_epoch))
}

/// Returns the cut offset of a promoted partition that this broker leads.
pub(crate) fn cut_offset(image: &ClusterImage, partition: &MirrorHandle) -> Option<Offset> {
    let tp = partition.tp();
    let stored = image.topic(tp.topic).and_then(|topic| topic.mirror.as_ref()?.cut_offset(tp.partition));
    partition.cut_offset().map(|in_log| stored.map_or(in_log, |stored| stored.min(in_log)))
}

/// Stores the cut offsets in the metadata, before retention removes them from the logs.
pub(crate) async fn store_cut_offsets(mirror: &RunningMirror) {
    let image = mirror.image();
    let partitions = &mirror.broker.api.partitions;
    for (topic, state) in image.mirror_topics(&mirror.name) {
        let Some(epoch) = state.promotion_epoch() else { continue };
        let new = led_after_promotion(topic, partitions.me()).filter_map(|(tp, _)| {
            let cut = cut_offset(&image, &partitions.find(tp).ok()?.for_mirror())?;
            (state.cut_offset(tp.partition) != Some(cut)).then_some((tp.partition, cut))
        });
        let offsets: Vec<_> = new.collect();
        // After a failure, the next round tries again.
        if !offsets.is_empty()
            && mirror.update(MirrorUpdate::CutOffsets { topic: topic.id, epoch, offsets }).await.is_err()
        {
            return;
        }
    }
}

/// Aborts the transactions that a fail-over has left open. Each new leader looks for them, because its predecessor may
/// not have got to it. This goes on after the mirror is deleted.
pub(crate) async fn abort_transactions(broker: Arc<Broker>) {
    let partitions = &broker.api.partitions;
    let mut images = partitions.images();
    let mut done = BTreeSet::new();
    loop {
        let image: Arc<ClusterImage> = Arc::clone(&images.borrow_and_update());
        let led: BTreeSet<_> =
            image.topics.values().flat_map(|topic| led_after_promotion(topic, partitions.me())).collect();
        done.retain(|term| led.contains(term));
        let image = &image;
        let abort = |(tp, epoch): (TopicPartition, LeaderEpoch)| async move {
            let partition = partitions.find(tp).ok()?.for_mirror();
            let aborted = partition.abort_mirrored_transactions(|id| image.is_own_producer_id(id)).await;
            aborted.ok().map(|()| (tp, epoch))
        };
        let pending: Vec<_> = led.difference(&done).copied().collect();
        let mut aborts = Box::pin(join_all(pending.into_iter().map(abort)));
        // A marker that waits for its commit must not hold up the partitions of a newer image.
        tokio::select! {
            biased;
            aborted = &mut aborts => done.extend(aborted.into_iter().flatten()),
            changed = images.changed() => if changed.is_err() { return } else { continue },
        }
        tokio::select! {
            biased;
            changed = images.changed() => if changed.is_err() { return },
            () = sleep(ABORT_RETRY_PAUSE), if done.len() < led.len() => {}
        }
    }
}

//! The work of a leader after its partition is promoted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use highwater_metadata::{ClusterImage, TopicState, Writer};
use highwater_types::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use tokio::time::sleep;

use crate::copy::Progress;
use crate::service::{Broker, RunningMirror};
use crate::source::{Boundary, SourcePartition};

const ABORT_RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Returns the partitions of a topic that `broker` leads, in leader epochs after their promotion.
fn led_after_promotion(topic: &TopicState, broker: BrokerId) -> impl Iterator<Item = (TopicPartition, LeaderEpoch)> {
    let led = topic.mirror.iter().flat_map(|mirror| topic.iter().map(move |(tp, state)| (mirror, tp, state)));
    led.filter(move |(mirror, _, state)| {
        state.leader == Some(broker) && mirror.writer(state.leader_epoch) == Writer::Clients
    })
    .map(|(_, tp, state)| (tp, state.leader_epoch))
}

/// Aborts the transactions that a fail-over has left open. Each new leader looks for them, because its predecessor may not
/// have got to it. This goes on after the mirror is deleted.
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
            let aborted =
                partitions.find(tp).ok()?.abort_mirrored_transactions(|id| image.is_own_producer_id(id)).await;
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

/// Notes the source's high watermark of each promoted partition. If it lies above the cut offset, the source has records
/// that this cluster will never get.
pub(crate) async fn watch_source(mirror: Arc<RunningMirror>) {
    loop {
        sleep(mirror.broker.refresh_interval()).await;
        let image = mirror.image();
        let me = mirror.broker.api.partitions.me();
        let topics = image.mirror_topics(&mirror.name).map(|(topic, _)| topic);
        let led: Vec<_> =
            topics.flat_map(|topic| led_after_promotion(topic, me).map(move |(tp, _)| (topic, tp))).collect();
        let mut names: Vec<String> = led.iter().map(|(topic, _)| topic.name.to_string()).collect();
        names.dedup();
        if names.is_empty() {
            continue;
        }
        let now = mirror.broker.now();
        let progress_of = |tp| Arc::clone(mirror.progress.lock().entry(tp).or_insert_with(|| Progress::shared(now)));
        for (_, tp) in &led {
            let cut = mirror.broker.api.partitions.find(*tp).ok().and_then(|partition| partition.cut_offset());
            let progress = progress_of(*tp);
            let mut progress = progress.lock();
            progress.cut = progress.cut.min(cut.unwrap_or(Offset::MAX));
        }
        let Ok(metadata) = mirror.source.metadata(Some(&names)).await else { continue };
        let found =
            led.iter().filter_map(|(topic, tp)| Some((*tp, SourcePartition::of(&metadata, topic, tp.partition).ok()?)));
        let (led, at_source): (Vec<_>, Vec<_>) = found.unzip();
        let ends = mirror.source.offsets(&at_source, Boundary::HighWatermark).await;
        for (tp, end) in led.into_iter().zip(ends) {
            if let Ok(end) = end {
                progress_of(tp).lock().note_source_end(end, now);
            }
        }
    }
}

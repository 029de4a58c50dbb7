//! Asks the source for the high watermarks of the partitions for which no fetch reports them.
//!
//! A partition that is paused or stopped then shows what a fail-over would lose. A promoted one shows whether the source has
//! records that this cluster will never get.

use std::sync::Arc;

use highwater_metadata::Writer;
use highwater_types::Offset;
use tokio::time::sleep;

use crate::copy::Progress;
use crate::service::RunningMirror;
use crate::source::{Boundary, SourcePartition};

pub(crate) async fn run(mirror: Arc<RunningMirror>) {
    loop {
        sleep(mirror.broker.refresh_interval()).await;
        let image = mirror.image();
        let partitions = &mirror.broker.api.partitions;
        let now = mirror.broker.now();
        let mut watched = Vec::new();
        for (topic, state) in image.mirror_topics(&mirror.name) {
            for (tp, led) in topic.iter().filter(|(_, led)| led.leader == Some(partitions.me())) {
                let shared = Arc::clone(mirror.progress.lock().entry(tp).or_insert_with(|| Progress::shared(now)));
                let is_promoted = state.writer(led.leader_epoch) == Writer::Clients;
                let promoted = partitions.find(tp).ok().filter(|_| is_promoted);
                let cut = promoted.and_then(|partition| partition.for_mirror().cut_offset());
                let mut progress = shared.lock();
                progress.cut = progress.cut.min(cut.unwrap_or(Offset::MAX));
                if is_promoted || !progress.is_recent(now) {
                    watched.push((topic, tp.partition, Arc::clone(&shared)));
                }
            }
        }
        let mut names: Vec<String> = watched.iter().map(|(topic, ..)| topic.name.to_string()).collect();
        names.dedup();
        if names.is_empty() {
            continue;
        }
        let Ok(metadata) = mirror.source.metadata(Some(&names)).await else { continue };
        let found = watched.into_iter().filter_map(|(topic, partition, progress)| {
            Some((progress, SourcePartition::of(&metadata, topic, partition).ok()?))
        });
        let (watched, at_source): (Vec<_>, Vec<_>) = found.unzip();
        let ends = mirror.source.offsets(&at_source, Boundary::HighWatermark).await;
        for (progress, end) in watched.into_iter().zip(ends) {
            if let Ok(end) = end {
                progress.lock().note_source_end(end, now);
            }
        }
    }
}

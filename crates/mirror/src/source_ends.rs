//! Asks the source for the offsets of the partitions for which no fetch reports them.
//!
//! A partition that is paused or stopped then shows what a fail-over would lose. A promoted one shows whether the
//! source has records that this cluster will never get. A paused one also deletes what the source has deleted, because
//! a full disk may be the reason for its pause.

use std::sync::Arc;

use futures::future::join_all;
use highwater_metadata::Writer;
use highwater_types::{Offset, TopicPartition};
use kafka_protocol::ResponseError;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::copy::Progress;
use crate::service::RunningMirror;
use crate::source::{Boundary, SourceError, SourcePartition, source_topic};

struct Watched {
    tp: TopicPartition,
    progress: Arc<Mutex<Progress>>,
    is_copied: bool,
}

pub(crate) async fn run(mirror: Arc<RunningMirror>) {
    loop {
        sleep(mirror.broker.refresh_interval()).await;
        crate::promoted::store_cut_offsets(&mirror).await;
        // The source keeps its last error for the mirror's report.
        let _ = refresh(&mirror).await;
    }
}

/// Asks once. Fails if the source sends no metadata, or hides one of the topics.
pub(crate) async fn refresh(mirror: &RunningMirror) -> Result<(), SourceError> {
    let image = mirror.image();
    let partitions = &mirror.broker.api.partitions;
    let now = mirror.broker.now();
    let mut watched = Vec::new();
    for (topic, state) in image.mirror_topics(&mirror.name) {
        for (tp, led) in topic.iter().filter(|(_, led)| led.leader() == Some(partitions.me())) {
            let shared = Arc::clone(mirror.progress.lock().entry(tp).or_insert_with(|| Progress::shared(now)));
            let writer = state.writer(led.leader_epoch);
            if writer == Writer::Clients || !shared.lock().is_recent(now) {
                let is_copied = writer == Writer::Mirror;
                watched.push((topic, Watched { tp, progress: Arc::clone(&shared), is_copied }));
            }
        }
    }
    let mut names: Vec<String> = watched.iter().map(|(topic, _)| topic.name.to_string()).collect();
    names.dedup();
    if names.is_empty() {
        return Ok(());
    }
    let metadata = mirror.source.metadata(Some(&names)).await?;
    let found = watched.into_iter().filter_map(|(topic, watched)| {
        let at = SourcePartition::of(&metadata, topic, watched.tp.partition).ok()?;
        Some((watched, at))
    });
    let (watched, at_source): (Vec<_>, Vec<_>) = found.unzip();
    let ends = mirror.source.offsets(&at_source, Boundary::HighWatermark).await;
    for (watched, end) in watched.iter().zip(ends) {
        end.into_iter().for_each(|end| watched.progress.lock().note_source_end(end, now));
    }
    let (copied, at_source): (Vec<_>, Vec<_>) =
        watched.into_iter().zip(at_source).filter(|(one, _)| one.is_copied).unzip();
    let starts = mirror.source.offsets(&at_source, Boundary::LogStart).await;
    let starts = copied.iter().zip(starts).filter_map(|(watched, start)| Some((watched, start.ok()?)));
    join_all(starts.map(|(watched, start)| follow_log_start(mirror, watched, start))).await;
    let is_hidden =
        |name: &&String| matches!(metadata.topics.get(*name), Some(Err(ResponseError::TopicAuthorizationFailed)));
    names.iter().find(is_hidden).map_or(Ok(()), |name| source_topic(&metadata, name).map(drop))
}

/// Deletes the records that the source has deleted, as far as they are committed here and no queue needs them.
async fn follow_log_start(mirror: &RunningMirror, watched: &Watched, source_start: Offset) {
    watched.progress.lock().note_source_start(source_start);
    let Ok(partition) = mirror.broker.api.partitions.find(watched.tp) else { return };
    let partition = partition.for_mirror();
    let Ok(here) = partition.leader_positions() else { return };
    let before = source_start.min(here.high_watermark);
    if here.log_start < before {
        // After a failure, the next round tries again.
        let api = &mirror.broker.api;
        api.partitions.follow_source_deletion(&partition, before, api.clock.expiry_time()).await;
    }
}

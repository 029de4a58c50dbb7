//! Watches for disks that report no error, but do not respond either (T58). While a disk is stalled, other replicas
//! take over.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use highwater_storage::{StallChange, StallWatch};
use tokio::time::Instant;

use super::every;
use crate::partitions::Partitions;

/// While a disk is stalled, the time between two decisions whether the other replicas can do without this one.
const REVIEW_PERIOD: Duration = Duration::from_secs(5);

pub(crate) async fn run(partitions: Arc<Partitions>, bound: Duration) {
    let mut interval = every(StallWatch::period(bound));
    let mut watches: BTreeMap<PathBuf, StallWatch> = BTreeMap::new();
    let mut reviewed_at = Instant::now();
    loop {
        interval.tick().await;
        let now = Instant::now();
        let mut is_stalled = partitions.is_slow();
        for (dir, oldest) in partitions.oldest_syncs() {
            let watch = watches.entry(dir.path().to_owned()).or_insert_with(|| StallWatch::new(bound, now));
            let change = watch.look(oldest, now);
            let path = dir.path().display();
            match change {
                Some(StallChange::Began { pending_for }) => tracing::error!(
                    %path, ?pending_for,
                    "the disk does not respond: a sync is still running. Partitions of this data directory are left to \
                     other replicas if enough of them are in sync. Writes to all other partitions wait for this disk"
                ),
                Some(StallChange::Ended { lasted }) => {
                    tracing::warn!(
                        %path, ?lasted,
                        "the disk responds again: this broker can lead its partitions again"
                    );
                }
                None => {}
            }
            if let Some(change) = change {
                dir.status().set_stalled(matches!(change, StallChange::Began { .. }));
                partitions.unusable_changed().notify_one();
            }
            is_stalled |= dir.status().is_stalled();
        }
        if is_stalled && now.duration_since(reviewed_at) >= REVIEW_PERIOD {
            reviewed_at = now;
            partitions.unusable_changed().notify_one();
        }
    }
}

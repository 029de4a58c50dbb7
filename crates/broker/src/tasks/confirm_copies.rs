//! Asks leaders whether this broker can delete the logs that it no longer uses: outdated ones, and those of partitions
//! that have moved away.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use highwater_metadata::{ClusterImage, LeaderConfirmation};
use highwater_replica::Partitions;
use highwater_types::{BrokerId, Offset, PartitionId, TopicId, TopicPartition};

use crate::requests::{OtherBrokers, PartitionDescription};

/// The pause between two attempts doubles from the first to the second of these.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);
const CONCURRENT_REQUESTS: usize = 16;

pub(crate) async fn run(partitions: Arc<Partitions>, others: Arc<dyn OtherBrokers>) {
    let mut images = partitions.images();
    let mut pause = PAUSE_MIN;
    loop {
        let image = Arc::clone(&images.borrow_and_update());
        let unconfirmed = partitions.awaited_confirmations(&image);
        ask_leaders(&partitions, &*others, &image, &unconfirmed).await;
        tokio::select! {
            biased;
            changed = images.changed() => match changed {
                Ok(()) => pause = PAUSE_MIN,
                Err(_) => return,
            },
            // An outdated log waits for its confirmation only once it is renamed, which is after the image.
            () = tokio::time::sleep(pause) => pause = (pause * 2).min(PAUSE_MAX),
        }
    }
}

async fn ask_leaders(
    partitions: &Partitions,
    others: &dyn OtherBrokers,
    image: &ClusterImage,
    of: &BTreeSet<TopicPartition>,
) {
    let mut requests: BTreeMap<(BrokerId, TopicId), Vec<PartitionId>> = BTreeMap::new();
    for tp in of {
        if let Some(leader) = image.partition(*tp).and_then(|state| state.leader()) {
            requests.entry((leader, tp.topic)).or_default().push(tp.partition);
        }
    }
    let ask = |((leader, topic), ids)| async move {
        let Some(leader) = image.broker(leader) else { return };
        // After an error the log stays, and the next attempt asks again.
        let Ok(results) = others.describe_partitions(&leader.internal_endpoint, topic, ids).await else { return };
        for (id, result) in results {
            if let Some(confirmation) = result.ok().as_ref().and_then(confirmation) {
                partitions.confirm_copies(TopicPartition::new(topic, id), confirmation);
            }
        }
    };
    stream::iter(requests).for_each_concurrent(CONCURRENT_REQUESTS, ask).await;
}

/// Returns `None` until every in-sync replica has fetched from this leader.
fn confirmation(described: &PartitionDescription) -> Option<LeaderConfirmation> {
    let in_sync = described.replicas.iter().filter(|replica| replica.in_sync);
    let durable: Option<Offset> = in_sync.map(|replica| replica.durable_offset).min()?;
    let PartitionDescription { leader_epoch, high_watermark, .. } = *described;
    Some(LeaderConfirmation { leader_epoch, high_watermark, durable: durable? })
}

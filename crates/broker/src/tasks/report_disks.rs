//! Reports to the controllers how full the disks of this broker are, so that no replicas move to a disk without space.

use std::sync::Arc;
use std::time::Duration;

use highwater_replica::Partitions;

use crate::controller_link::ClusterLink;

const PERIOD: Duration = Duration::from_secs(5);

pub(crate) async fn run(partitions: Arc<Partitions>, link: ClusterLink) {
    // The first tick comes immediately, because the controllers balance nothing before each broker has reported its
    // disks.
    let mut interval = tokio::time::interval(PERIOD);
    loop {
        interval.tick().await;
        link.set_disks(partitions.disks());
    }
}

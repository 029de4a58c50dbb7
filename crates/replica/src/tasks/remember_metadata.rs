//! Writes down which metadata the partitions have applied. The next process checks with it that the controllers still
//! have that metadata.

use std::sync::Arc;
use std::time::Duration;

use highwater_types::MetadataVersion;

use super::every;
use crate::partitions::Partitions;

/// Time between two writes. After a crash, metadata that was applied since the last write is not remembered.
const PERIOD: Duration = Duration::from_secs(5);

pub(crate) async fn run(partitions: Arc<Partitions>) {
    let mut interval = every(PERIOD);
    let mut written = MetadataVersion::ZERO;
    loop {
        interval.tick().await;
        let version = partitions.image().version;
        if version != written {
            partitions.remember_metadata().await;
            written = version;
        }
    }
}

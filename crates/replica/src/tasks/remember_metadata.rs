//! Writes down which metadata the partitions have applied. The next process checks with it that the controllers still
//! have that metadata.
//!
//! A new term of the controllers is written down at once. A backup of a stopped controller always lacks the next term,
//! so even a broker that has crashed again and again notices its restore.

use std::sync::Arc;
use std::time::Duration;

use highwater_types::MetadataVersion;

use crate::partitions::Partitions;

/// Time between two writes within a term. After a crash, metadata that was applied since the last one is not
/// remembered.
const PERIOD: Duration = Duration::from_secs(5);

pub(crate) async fn run(partitions: Arc<Partitions>) {
    let mut images = partitions.images();
    let (mut version, mut term) = (MetadataVersion::ZERO, 0);
    loop {
        let new_term = async { images.wait_for(|image| image.term() != term).await.is_ok() };
        if tokio::time::timeout(PERIOD, new_term).await == Ok(false) {
            return;
        }
        let image = partitions.image();
        if image.version != version {
            (version, term) = (image.version, image.term());
            drop(image);
            partitions.remember_metadata().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_metadata::Record;
    use highwater_types::{ControllerId, TimestampMs};

    use super::*;
    use crate::testing::{ME, TestReplicas, settings};

    #[tokio::test(start_paused = true)]
    async fn a_broker_that_crashes_soon_after_a_new_term_remembers_it() {
        let mut test = TestReplicas::start().await;
        test.replay(Record::TermBegan { id: 7, controller: ControllerId::new(1), at: TimestampMs::new(0) });
        test.apply().await;
        tokio::time::sleep(PERIOD / 50).await;
        let image = test.image.clone();
        let restarted = TestReplicas::start_with(test.kill().await, image.clone(), &settings(ME)).await;
        assert_eq!(restarted.last_run.known_metadata, [image.history()]);
    }
}

//! Writes down which metadata the partitions have applied. The next process checks with it that the controllers still
//! have that metadata.
//!
//! Each image is written down at once. Images that arrive during a write share the next one.

use std::sync::Arc;

use crate::partitions::Partitions;

pub(crate) async fn run(partitions: Arc<Partitions>) {
    let mut images = partitions.images();
    images.mark_changed();
    while images.changed().await.is_ok() {
        partitions.remember_metadata().await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use highwater_metadata::Record;
    use highwater_types::{ControllerId, ProducerId, TimestampMs};

    use crate::testing::{ME, TestReplicas, settings};

    #[tokio::test(start_paused = true)]
    async fn a_broker_that_crashes_soon_after_a_change_remembers_it() {
        let mut test = TestReplicas::start().await;
        let new_term = Record::TermBegan { id: 7, controller: ControllerId::new(1), at: TimestampMs::new(0) };
        for record in [new_term, Record::ProducerIdsAllocated { next: ProducerId::new(9) }] {
            test.replay(record);
            test.apply().await;
            let remembered = test.partitions.wait_until_metadata_is_remembered(test.image.version);
            tokio::time::timeout(Duration::from_millis(100), remembered).await.expect("a write in time");
        }
        let image = test.image.clone();
        let restarted = TestReplicas::start_with(test.kill().await, image.clone(), &settings(ME)).await;
        assert_eq!(restarted.last_run.known_metadata, [image.history()]);
    }
}

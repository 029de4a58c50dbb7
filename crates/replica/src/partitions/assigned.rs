//! Opens the logs of the partitions that the metadata has newly assigned to this broker.
//!
//! Creating thousands of logs takes seconds. A newer image may name new leaders, so it does not wait for that: the
//! remaining logs are created with it. For them that is the same as if the broker had skipped the older image.

use std::collections::BTreeSet;

use futures::stream::{self, StreamExt};
use highwater_metadata::ClusterImage;
use highwater_types::{TopicId, TopicPartition};

use super::Partitions;
use super::dir_choice::dir_for_new_log;
use crate::partition::Assignment;

/// The number of logs that are opened before a newer image gets its turn. So a stream of images can't stop the creation.
const LOGS_PER_IMAGE_MIN: usize = 128;

/// The logs that the metadata assigns to this broker, and that are not open yet.
#[derive(Default)]
pub(super) struct LogCreation {
    logs: usize,
    /// The logs that were left to the next image. They have no directory.
    postponed: BTreeSet<TopicPartition>,
}

impl LogCreation {
    pub(super) fn postponed_topics(&self) -> impl Iterator<Item = TopicId> {
        self.postponed.iter().map(|tp| tp.topic)
    }
}

impl Partitions {
    /// Opens or creates the logs, and gives them their roles. Postpones new ones once `must_hurry` returns true.
    pub(super) async fn open_assigned(
        &self,
        image: &ClusterImage,
        to_open: Vec<(TopicPartition, Assignment)>,
        must_hurry: impl Fn() -> bool + Sync,
    ) {
        let creation = LogCreation { logs: to_open.len(), postponed: BTreeSet::new() };
        let postponed_before = std::mem::replace(&mut *self.creation.lock(), creation).postponed;
        if to_open.is_empty() {
            return;
        }
        let mut dirs = self.dir_states(image);
        let opens = to_open.into_iter().enumerate().filter_map(|(count, (tp, assignment))| {
            let find_directory = || self.dirs.iter().position(|dir| dir.data_dir.has_partition(tp));
            let has = if postponed_before.contains(&tp) { None } else { find_directory() };
            // Coordinators expect their logs with the image.
            if count >= LOGS_PER_IMAGE_MIN && has.is_none() && !assignment.internal && must_hurry() {
                self.creation.lock().postponed.insert(tp);
                return None;
            }
            let index = has.or_else(|| dir_for_new_log(&dirs)).unwrap_or(0);
            dirs[index].logs += 1;
            Some(async move { (self.open_replica(tp, &self.dirs[index], &assignment, image).await, assignment) })
        });
        let opened: Vec<_> = stream::iter(opens).buffer_unordered(self.open_parallel_max).collect().await;
        for (partition, assignment) in &opened {
            partition.assign(assignment);
        }
        self.creation.lock().logs -= opened.len();
        self.change_map(|map| map.extend(opened.into_iter().map(|(partition, _)| (partition.tp(), partition))));
    }

    /// Returns the number of logs that the metadata assigns to this broker, and that it does not serve yet.
    pub fn logs_being_created(&self) -> usize {
        self.creation.lock().logs
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use highwater_metadata::{PartitionState, Record, TopicState};
    use highwater_types::TimestampMs;

    use super::*;
    use crate::partition::{Acks, PartitionError};
    use crate::testing::{ME, TestReplicas, batch, broker, partition_of};

    const LARGE: TopicId = TopicId::from_u128(1);
    const LOGS: usize = 2 * LOGS_PER_IMAGE_MIN + 10;

    /// Applies the metadata as a broker does for which a newer image has arrived.
    async fn apply_in_a_hurry(test: &TestReplicas) {
        test.partitions.apply(&Arc::new(test.image.clone()), || true).await;
    }

    async fn begin_large_topic(test: &mut TestReplicas) {
        let partitions = vec![PartitionState::new(vec![broker(ME)], vec![broker(ME)]); LOGS];
        let topic = TopicState::new(LARGE, "large".parse().unwrap(), partitions, BTreeMap::new());
        test.replay(Record::TopicCreated { topic });
        apply_in_a_hurry(test).await;
    }

    #[tokio::test]
    async fn a_new_leader_does_not_wait_for_the_creation_of_many_logs() {
        let mut test = TestReplicas::start().await;
        let old = partition_of(test.create_topic(1, &[2, ME], &[]).await, 0);
        begin_large_topic(&mut test).await;
        let last = partition_of(LARGE, LOGS as u32 - 1);
        assert!(matches!(test.partitions.find(last), Err(PartitionError::NoLeader { .. })));

        let mut state = test.image.partition(old).unwrap().clone();
        (state.leader, state.leader_epoch) = (Some(broker(ME)), state.leader_epoch.next());
        state.partition_epoch = state.partition_epoch.next();
        test.replay(Record::PartitionChanged { partition: old, state });
        apply_in_a_hurry(&test).await;
        assert!(test.partition(old).is_leader());
        assert_eq!(test.partitions.logs_being_created(), 10);

        apply_in_a_hurry(&test).await;
        assert_eq!(test.partitions.logs_being_created(), 0);
        test.append(last, Acks::All, None, batch(&["a"])).await.unwrap();
    }

    #[tokio::test]
    async fn the_logs_of_a_topic_that_is_deleted_during_its_creation_are_not_created() {
        let mut test = TestReplicas::start().await;
        begin_large_topic(&mut test).await;
        test.replay(Record::TopicDeleted { topic: LARGE, at: TimestampMs::new(0) });
        test.apply().await;
        assert_eq!((test.partitions.logs_being_created(), test.partitions.all().len()), (0, 0));
    }
}

//! Opens the logs of the partitions that the metadata has newly assigned to this broker.
//!
//! Many new logs are created in bulk: without files, and with one fsync for all ([`DataDir::create_logs`]). The task
//! `flush_new_logs` creates their files later.
//!
//! A newer image may name new leaders, so it does not wait for thousands of logs: the remaining ones are created with
//! it. For them that is the same as if the broker had skipped the older image.
//!
//! [`DataDir::create_logs`]: highwater_storage::DataDir::create_logs

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use highwater_metadata::ClusterImage;
use highwater_types::TopicPartition;

use super::dir_choice::dir_for_new_log;
use super::local_replica::{LocalReplica, Work};
use super::open::Assigned;
use super::{Partitions, Turn};
use crate::partition::Partition;

/// The number of logs that are opened before a newer image gets its turn. So a stream of images can't stop the
/// creation.
const LOGS_PER_TURN: usize = 128;

impl Partitions {
    /// Opens or creates the logs, and gives them their roles. Postpones new ones once `must_hurry` returns true.
    pub(super) async fn open_assigned(
        &self,
        image: &ClusterImage,
        to_open: Vec<Assigned>,
        must_hurry: impl Fn() -> bool + Sync,
    ) {
        let postponed_before = {
            let mut local = self.local.lock();
            local.logs_being_created = to_open.len();
            local.update_needing(Work::Create, |_, replica| replica.end_postponement())
        };
        if to_open.is_empty() {
            return;
        }
        let is_bulk = self.opener.is_bulk(to_open.len());
        let mut dirs = self.dir_states(image);
        let mut opened = Vec::new();
        for (turn, logs) in to_open.chunks(LOGS_PER_TURN).enumerate() {
            let is_late = turn > 0 && must_hurry();
            let mut in_bulk: BTreeMap<usize, Vec<&Assigned>> = BTreeMap::new();
            let mut one_by_one = Vec::new();
            for assigned @ (tp, assignment) in logs {
                let find_directory = || self.dirs.iter().position(|dir| dir.data_dir.has_partition(*tp));
                let has = if postponed_before.contains(tp) { None } else { find_directory() };
                // Coordinators expect their logs with the image.
                if is_late && has.is_none() && !assignment.internal && self.update_local(*tp, LocalReplica::postpone) {
                    continue;
                }
                let index = has.or_else(|| dir_for_new_log(&dirs)).unwrap_or(0);
                dirs[index].logs += 1;
                if is_bulk && has.is_none() && self.read_local(*tp, LocalReplica::is_vacant) {
                    in_bulk.entry(index).or_default().push(assigned);
                } else {
                    one_by_one.push((index, assigned));
                }
            }
            for (index, logs) in in_bulk {
                match self.opener.create_in_bulk(&self.dirs[index], &logs).await {
                    Some(created) => opened.extend(created.into_iter().zip(logs.iter().map(|(_, role)| role))),
                    None => one_by_one.extend(logs.into_iter().map(|assigned| (index, assigned))),
                }
            }
            let mut opens = Vec::new();
            for (index, (tp, role)) in one_by_one {
                opens.push(async move { (self.open_replica(*tp, &self.dirs[index], role, image).await, role) });
            }
            opened.extend(stream::iter(opens).buffer_unordered(self.opener.parallel_max()).collect::<Vec<_>>().await);
        }
        let mut turn = Turn::default();
        for (partition, assignment) in &opened {
            turn.count_partition().await;
            partition.assign(assignment);
        }
        self.local.lock().logs_being_created -= opened.len();
        self.add_partitions(opened.into_iter().map(|(partition, _)| partition).collect());
    }

    /// Makes partitions visible whose logs were just opened, and notes those whose files are yet to be created.
    pub(super) fn add_partitions(&self, opened: Vec<Arc<Partition>>) {
        let now = self.context.clock.now();
        let with_placeholder = opened.iter().filter(|partition| partition.may_have_placeholder());
        let with_placeholder: Vec<_> = with_placeholder.map(|partition| partition.tp()).collect();
        self.change_map(|map| map.extend(opened.into_iter().map(|partition| (partition.tp(), partition))));
        for tp in with_placeholder {
            self.update_local(tp, |replica| replica.set_placeholder_since(Some(now)));
        }
    }

    /// Returns the logs that were created in bulk at least `age` ago, and whose files are not durable yet.
    pub(crate) fn logs_with_placeholders(&self, age: Duration) -> Vec<TopicPartition> {
        let now = self.context.clock.now();
        let since_of = |(tp, replica): (TopicPartition, &LocalReplica)| Some((tp, replica.placeholder_since()?));
        let all: Vec<_> = self.local.lock().needing(Work::FlushPlaceholder).filter_map(since_of).collect();
        let map = self.all();
        let mut due = Vec::new();
        for (tp, since) in all.into_iter().filter(|(_, since)| now >= *since + age) {
            if map.get(&tp).is_some_and(|partition| partition.may_have_placeholder()) {
                due.push(tp);
                continue;
            }
            self.update_local(tp, |replica| {
                // A newer log may have taken the place of this one meanwhile.
                replica.set_placeholder_since(replica.placeholder_since().filter(|current| *current != since));
            });
        }
        due
    }

    /// Returns the number of logs that the metadata assigns to this broker, and that it does not serve yet.
    pub fn logs_being_created(&self) -> usize {
        self.local.lock().logs_being_created
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use highwater_metadata::{PartitionState, Record, TopicState};
    use highwater_storage::JOURNAL_FILE;
    use highwater_types::{TimestampMs, TopicId};

    use super::*;
    use crate::partition::{Acks, PartitionError};
    use crate::partitions::PARTITIONS_PER_TURN;
    use crate::testing::{ME, TestReplicas, batch, broker, eventually, partition_of};

    const LARGE: TopicId = TopicId::from_u128(1);
    const LOGS: usize = 2 * LOGS_PER_TURN + 10;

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
        (state.leadership, state.leader_epoch) = (Some(broker(ME)).into(), state.leader_epoch.next());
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
    async fn other_tasks_run_while_many_partitions_change_their_roles() {
        let mut test = TestReplicas::start().await;
        let topic = test.create_topic(LOGS as u32, &[2, ME], &[]).await;
        let all: Vec<_> = (0..LOGS as u32).map(|index| partition_of(topic, index)).collect();
        for &partition in &all {
            let mut state = test.image.partition(partition).unwrap().clone();
            (state.leadership, state.leader_epoch) = (Some(broker(ME)).into(), state.leader_epoch.next());
            state.partition_epoch = state.partition_epoch.next();
            test.replay(Record::PartitionChanged { partition, state });
        }
        let mut applied = std::pin::pin!(test.apply());
        let mut led = 0;
        loop {
            let is_done = futures::poll!(applied.as_mut()).is_ready();
            let before = std::mem::replace(&mut led, all.iter().filter(|tp| test.partition(**tp).is_leader()).count());
            assert!(led - before <= PARTITIONS_PER_TURN, "{} roles in one turn", led - before);
            if is_done {
                break;
            }
            tokio::task::yield_now().await;
        }
        assert_eq!(led, LOGS);
    }

    #[tokio::test]
    async fn new_logs_get_their_files_before_a_data_dir_without_its_journal_goes_offline() {
        let mut test = TestReplicas::start().await;
        begin_large_topic(&mut test).await;
        let first = partition_of(LARGE, 0);
        test.append(first, Acks::All, None, batch(&["a"])).await.unwrap();
        let dir = test.partition(first).dir();
        assert!(!dir.disk().exists(&dir.partition_path(first)));
        test.disk.remove_files(|file| file.ends_with(JOURNAL_FILE));
        eventually(|| dir.status().offline_reason().is_some()).await;
        let log = dir.partition_path(first).join("00000000000000000000.log");
        let stored = highwater_storage::read_small_file(&**dir.disk(), &log, 1 << 20).unwrap();
        assert_eq!(stored.map(|bytes| bytes.len()), Some(batch(&["a"]).len()));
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

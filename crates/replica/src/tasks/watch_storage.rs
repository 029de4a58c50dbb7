//! Watches the data directories: free space (T46), I/O errors that took a data directory offline (T44), and log files
//! that somebody removed.
//!
//! **Invariant**: the checks never wait for the work on one log. Files are restored concurrently with them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use highwater_storage::{DataDir, run_on};
use tokio::time::Instant;

use super::every;
use crate::partition::{FilesToCheck, Partition};
use crate::partitions::Partitions;

const LOOK_PERIOD: Duration = Duration::from_secs(1);
/// Time for which a disk that was full must have free space before its replicas may lead again. Otherwise leadership
/// would move back and forth with each segment that retention deletes.
const SPACE_FOR: Duration = Duration::from_secs(10);
/// Number of logs whose files are restored at the same time.
const RESTORED_AT_ONCE_MAX: usize = 4;

/// Calls `on_all_offline` with the reason once the last data directory has gone offline.
pub(crate) async fn run(partitions: Arc<Partitions>, journal_bytes: u64, on_all_offline: impl Fn(String)) {
    let mut interval = every(LOOK_PERIOD);
    let mut offline: FuturesUnordered<_> =
        partitions.data_dirs().map(|dir| wait_until_offline(Arc::clone(dir))).collect();
    let mut checks = 0;
    let mut shortages = Shortages::default();
    let mut to_restore = BTreeMap::new();
    let mut restores = FuturesUnordered::new();
    loop {
        while restores.len() < RESTORED_AT_ONCE_MAX
            && let Some((_, partition)) = to_restore.pop_first()
        {
            restores.push(partitions.restore_files(partition));
        }
        tokio::select! {
            biased;
            Some(dir) = offline.next(), if !offline.is_empty() => {
                tracing::error!(
                    path = %dir.path().display(),
                    "this data directory is offline: its partitions can't be served here until the broker restarts"
                );
                partitions.unusable_changed().notify_one();
                let reason = dir.status().offline_reason().unwrap_or_default();
                if offline.is_empty() {
                    on_all_offline(format!("{}: {reason}", dir.path().display()));
                }
            }
            Some(()) = restores.next(), if !restores.is_empty() => {}
            _ = interval.tick() => {
                checks += 1;
                for dir in partitions.data_dirs() {
                    let incomplete = check_data_dir(&partitions, dir, journal_bytes, checks).await;
                    to_restore.extend(incomplete.into_iter().map(|partition| (partition.tp(), partition)));
                    let is_short = shortages.update(dir.path(), dir.status().is_full(), Instant::now());
                    if dir.status().set_short_of_space(is_short) {
                        partitions.unusable_changed().notify_one();
                    }
                }
                if partitions.may_reopen() {
                    partitions.unusable_changed().notify_one();
                }
            }
        }
    }
}

/// The time at which each data directory was last seen to be full.
#[derive(Default)]
struct Shortages(BTreeMap<PathBuf, Instant>);

impl Shortages {
    /// Returns whether the data directory is full, or was full less than [`SPACE_FOR`] ago.
    fn update(&mut self, dir: &Path, is_full: bool, now: Instant) -> bool {
        if is_full {
            self.0.insert(dir.to_owned(), now);
        }
        self.0.get(dir).is_some_and(|at| now.duration_since(*at) < SPACE_FOR)
    }
}

/// Resolves when the data directory goes offline.
async fn wait_until_offline(dir: Arc<DataDir>) -> Arc<DataDir> {
    let mut status = dir.status().watch_offline();
    // Can't fail: the sender is part of the data directory, which this function holds.
    let _ = status.wait_for(Option::is_some).await;
    drop(status);
    dir
}

/// Updates the free space of a data directory, maintains its journal, and returns the partitions whose files are
/// missing.
async fn check_data_dir(
    partitions: &Arc<Partitions>,
    dir: &Arc<DataDir>,
    journal_bytes: u64,
    number: usize,
) -> Vec<Arc<Partition>> {
    let was_full = dir.status().is_full();
    let target = Arc::clone(dir);
    let all = Arc::clone(partitions);
    let files = partitions.files_to_check(dir, number);
    let looked = run_on(&**dir.disk(), move || {
        let refreshed = target.refresh_space().and_then(|()| target.check_place());
        if target.is_journal_removed().unwrap_or(false) {
            // The data directory goes offline next, and the records of new logs are now only in memory.
            let new_logs = all.logs_with_placeholders(Duration::ZERO).into_iter().filter_map(|tp| all.find(tp).ok());
            new_logs.for_each(|partition| drop(partition.flush_new_log()));
        }
        target.maintain_journal(journal_bytes);
        refreshed?;
        let is_incomplete = |(partition, files): &(Arc<Partition>, FilesToCheck)| match files {
            _ if target.status().offline_reason().is_some() => false,
            FilesToCheck::Lost => true,
            FilesToCheck::Look(files) => {
                files.are_in_place().is_ok_and(|are_in_place| !are_in_place) && partition.confirm_lost_files()
            }
        };
        Ok(files.into_iter().filter(is_incomplete).map(|(partition, _)| partition).collect())
    });
    let incomplete = looked.await.flatten().unwrap_or_else(|error| {
        tracing::warn!(path = %dir.path().display(), %error, "the data directory could not be checked");
        Vec::new()
    });
    match (was_full, dir.status().is_full()) {
        (false, true) => {
            tracing::error!(
                path = %dir.path().display(),
                "no space left in this data directory: writes are rejected, and reads continue. Leadership moves to \
                 other replicas where they can accept the writes"
            )
        }
        (true, false) => {
            tracing::info!(path = %dir.path().display(), "this data directory has free space again, and accepts writes")
        }
        _ => {}
    }
    incomplete
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, batch, eventually, partition_of};

    #[tokio::test(start_paused = true)]
    async fn a_log_whose_files_are_locked_stops_taking_writes_and_holds_up_no_other_one() {
        let mut test = TestReplicas::start().await;
        let topic = test.create_topic(2, &[ME], &[]).await;
        let [locked, other] = [0, 1].map(|index| test.partition(partition_of(topic, index)));
        for partition in [&locked, &other] {
            test.append(partition.tp(), Acks::All, None, batch(&["a"])).await.unwrap();
        }
        let disk = test.disk.mount();
        let [of_locked, of_other] =
            [&locked, &other].map(|one| one.dir().partition_path(one.tp()).join("00000000000000000000.log"));
        let files = locked.lock_files().await;
        disk.remove_file(&of_locked).unwrap();
        eventually(|| locked.unusable_because().is_some()).await;
        test.append(locked.tp(), Acks::All, None, batch(&["b"])).await.unwrap_err();
        disk.remove_file(&of_other).unwrap();
        eventually(|| disk.exists(&of_other)).await;
        assert!(!disk.exists(&of_locked));
        drop(files);
        eventually(|| disk.exists(&of_locked)).await;
    }

    #[test]
    fn a_disk_counts_as_short_of_space_until_it_has_had_space_for_a_while() {
        let mut shortages = Shortages::default();
        let dir = Path::new("/data");
        let start = Instant::now();
        let mut look = |is_full, after: Duration| shortages.update(dir, is_full, start + after);
        assert!(!look(false, Duration::ZERO));
        assert!(look(true, Duration::from_secs(1)));
        assert!(look(false, Duration::from_secs(5)));
        assert!(look(true, Duration::from_secs(6)), "retention had freed one segment");
        assert!(look(false, Duration::from_secs(15)));
        assert!(!look(false, Duration::from_secs(6) + SPACE_FOR));
    }
}

//! Confirms the metadata before a step that can't be undone (T83).
//!
//! A broker may have been paused or isolated for any time, so it does not know how old its metadata is. A deletion
//! therefore has three steps:
//! 1. Plan what to delete, by the current time and the known configs.
//! 2. Call [`Partitions::confirm_deletion`].
//! 3. Delete no more than was planned, and only if the configs are still the same.
//!
//! Those configs were then in force at a moment at which the records had expired. A pause between any two steps does
//! not change that, whereas it would outlast a lease.

use std::time::Duration;

use futures::future::BoxFuture;
use highwater_types::MetadataVersion;
use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};

use super::Partitions;

/// Timeout for the partitions to apply the confirmed version.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks the controllers for a metadata version that is the newest at some moment after the call. `None`: no quorum has
/// responded.
pub type NewestVersion = Box<dyn Fn() -> BoxFuture<'static, Option<MetadataVersion>> + Send + Sync>;

impl Partitions {
    /// Lets [`Self::confirm_metadata`] ask the controllers. Only the first call has an effect.
    pub fn confirm_metadata_with(&self, newest_version: NewestVersion) {
        let _ = self.newest_version.set(newest_version);
    }

    /// Like [`Self::confirm_metadata`], for retention and compaction. Also returns false while the confirmed metadata
    /// pauses deletion, as it does after a restore.
    pub async fn confirm_deletion(&self) -> bool {
        self.confirm_metadata().await && !self.image().cluster_configs.is_deletion_paused()
    }

    /// Waits until the partitions have applied all metadata that was committed before this call. Returns false if the
    /// controllers can't confirm that. The caller must then delete nothing.
    pub async fn confirm_metadata(&self) -> bool {
        if mutation::is_on(Mutation::RetentionOnStaleMetadata) {
            return true;
        }
        let Some(newest_version) = self.newest_version.get() else { return false };
        let Some(version) = newest_version().await else {
            reach::mark(Mark::DeletionUnconfirmed);
            return false;
        };
        let mut images = self.images();
        let applied = async { images.wait_for(|image| image.version >= version).await.is_ok() };
        tokio::time::timeout(APPLY_TIMEOUT, applied).await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use highwater_metadata::{ClusterConfigs, Record};
    use tokio::time::sleep;

    use super::*;
    use crate::partition::{Acks, Partition};
    use crate::testing::{ME, TestReplicas, batch, partition_of};

    /// Configs under which records are removed, each with the value that keeps them.
    const CONFIGS: [(&str, &str, &str); 3] =
        [("retention.ms", "1000", "-1"), ("retention.bytes", "1", "-1"), ("cleanup.policy", "compact", "delete")];
    const SEVERAL_ROUNDS: Duration = Duration::from_secs(120);

    /// Returns a partition with four segments, of a new topic that has `config`.
    async fn fill_partition(test: &mut TestReplicas, config: (&str, &str)) -> Arc<Partition> {
        let configs = [("retention.ms", "-1"), ("segment.bytes", "20000"), config];
        let tp = partition_of(test.create_topic(1, &[ME], &configs).await, 0);
        for _ in 0..4 {
            test.append(tp, Acks::All, None, batch(&[&"v".repeat(15_000)])).await.unwrap();
        }
        test.partition(tp)
    }

    #[tokio::test(start_paused = true)]
    async fn no_record_is_removed_while_deletion_is_paused() {
        for (key, removes, _) in CONFIGS {
            let mut test = TestReplicas::start().await;
            test.replay(Record::ClusterConfigured { configs: ClusterConfigs::default().with_deletion_paused() });
            let partition = fill_partition(&mut test, (key, removes)).await;
            let size = || partition.replica_size().unwrap().bytes;
            let written = size();
            sleep(SEVERAL_ROUNDS).await;
            assert_eq!(size(), written, "{key}");

            test.replay(Record::ClusterConfigured { configs: ClusterConfigs::default() });
            test.apply().await;
            sleep(SEVERAL_ROUNDS).await;
            assert!(size() < written, "{key}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn records_are_removed_only_by_configs_that_the_controllers_confirm() {
        for (key, removes, keeps) in CONFIGS {
            for (value, is_kept) in [(keeps, true), (removes, false)] {
                let mut test = TestReplicas::start().await;
                *test.confirmed_version.lock() = None;
                let partition = fill_partition(&mut test, (key, removes)).await;
                let size = || partition.replica_size().unwrap().bytes;
                let written = size();
                sleep(SEVERAL_ROUNDS).await;
                assert_eq!(size(), written, "{key}: the broker is isolated");

                let topic = Arc::make_mut(test.image.topics.get_mut(&partition.tp().topic).unwrap());
                topic.configs.insert(key.to_owned(), value.to_owned());
                test.image.version = test.image.version.plus(1);
                *test.confirmed_version.lock() = Some(test.image.version);
                // The metadata arrives while a round waits for it, with a plan from the old configs.
                sleep(SEVERAL_ROUNDS + APPLY_TIMEOUT / 2).await;
                assert_eq!(size(), written, "{key}: the confirmed version has not arrived");
                test.apply().await;
                sleep(SEVERAL_ROUNDS).await;
                assert_eq!(size() == written, is_kept, "{key}={value}");
            }
        }
    }
}

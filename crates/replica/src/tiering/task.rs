//! The task of one tiered partition at its leader. Its uploads, retention, deletions, downloads and scrubber do not
//! wait for each other, except that uploads wait for the replacement of a lost object.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use highwater_limits::Backoff;
use highwater_metadata::TierCommit;
use highwater_storage::ReadError;
use highwater_tier::{BucketError, Directory, Footer, TierError, UploadError};
use highwater_types::{Offset, TierProblemKind, TopicName, TopicPartition};
use tokio::sync::{Mutex, Notify};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Tiering;
use crate::partition::{Activity, PartitionError, TierHandle, TierTerm};
use crate::{Replicas, every};

/// The interval at which a task looks for work.
const PERIOD: Duration = Duration::from_secs(1);
const RETRY_FIRST: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// The time before fetches get the error of a download. Kafka's Java consumer retries without a pause of its own.
const READ_ERROR_DELAY: Duration = Duration::from_millis(250);
/// The time for which the footer of a downloaded block is kept for the fetch that has asked for it.
const FOOTER_TIME: Duration = Duration::from_secs(2);

/// See the [module](self).
pub(super) struct TierTask {
    pub tiering: Arc<Tiering>,
    pub replicas: Replicas,
    pub partition: TierHandle,
    pub term: TierTerm,
    pub topic: TopicName,
    pub directory: Directory,
    /// Held from the plan of an object until its commit has an outcome. So each attempt builds on all committed
    /// objects.
    pub writing: Mutex<()>,
    /// A replacement has added objects among the old ones, which the remembered listings of the deletion lack.
    pub has_replaced: AtomicBool,
    /// A replacement may continue objects that an earlier one has replaced, so the tier may have the earlier loss
    /// again.
    pub needs_recheck: AtomicBool,
    /// The offsets at which a consumer or an upload has last found a lost object. The scrubber checks them next.
    pub suspected: parking_lot::Mutex<Option<Range<Offset>>>,
    /// `broker.scrub_bytes_per_second_max`.
    pub scrub_bytes_per_second_max: u64,
}

/// The reason why a step of a [`TierTask`] has failed. The step is retried.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error(transparent)]
    Tier(#[from] TierError),
    #[error(transparent)]
    Upload(#[from] UploadError),
    #[error(transparent)]
    Partition(#[from] PartitionError),
    #[error(
        "the offsets {0}..{1} are neither in the bucket nor on the leader's disk; uploads wait until they are deleted"
    )]
    Gap(Offset, Offset),
    #[error("the tier has changed meanwhile")]
    Outdated,
}

impl From<BucketError> for StepError {
    fn from(error: BucketError) -> Self {
        Self::Tier(TierError::Bucket(error))
    }
}

/// Starts and ends the tasks of the tiered partitions that this broker leads.
pub(crate) async fn run(replicas: Replicas, tiering: Arc<Tiering>, scrub_bytes_per_second_max: u64) {
    let mut running: BTreeMap<TopicPartition, (TierHandle, DropGuard)> = BTreeMap::new();
    // A log that is opened again gets its role without a new image.
    let mut images = replicas.partitions.images();
    let mut interval = every(PERIOD);
    loop {
        tokio::select! {
            biased;
            Ok(()) = images.changed() => {}
            _ = interval.tick() => {}
        }
        running.retain(|_, (handle, _)| handle.is_current());
        let image = replicas.partitions.image();
        let all = replicas.partitions.all();
        for topic in image.tiers.topics.keys().filter_map(|id| image.topic(*id)) {
            for (tp, _) in topic.iter().filter(|(_, state)| state.leader() == Some(replicas.partitions.me())) {
                let Some(partition) = all.get(&tp).filter(|_| !running.contains_key(&tp)) else { continue };
                let Some(handle) = TierHandle::new(partition) else { continue };
                let task = TierTask {
                    tiering: Arc::clone(&tiering),
                    replicas: replicas.clone(),
                    partition: handle.clone(),
                    term: handle.term(),
                    topic: topic.name.clone(),
                    directory: Directory::new(&image.cluster_id, tp),
                    writing: Mutex::new(()),
                    has_replaced: AtomicBool::new(false),
                    needs_recheck: AtomicBool::new(false),
                    suspected: parking_lot::Mutex::new(None),
                    scrub_bytes_per_second_max,
                };
                let end = CancellationToken::new();
                let work = Box::pin(task.run());
                running.insert(tp, (handle, end.clone().drop_guard()));
                replicas.tasks.spawn(async move { _ = end.run_until_cancelled(work).await });
            }
        }
    }
}

impl TierTask {
    async fn run(self) {
        let Some(requested) = self.partition.begin_tier_term() else { return };
        let uploads = async {
            let mut backoff = new_backoff();
            let mut last = None;
            loop {
                let result = Box::pin(self.upload_next(&mut last)).await;
                self.pause_after(Activity::Upload, result, &mut backoff).await;
            }
        };
        let downloads = self.download(&requested);
        futures::future::join5(uploads, self.apply_retention(), self.delete_objects(), downloads, self.scrub()).await;
    }

    /// Reports the result of a step, and waits until the next one is due. `Ok(true)`: there may be more to do
    /// immediately.
    pub async fn pause_after(&self, activity: Activity, result: Result<bool, StepError>, backoff: &mut Backoff) {
        let pause = match result {
            Ok(has_more) => {
                self.partition.set_tier_problem(activity, None);
                backoff.reset();
                if has_more {
                    Duration::ZERO
                } else {
                    PERIOD.min(Duration::from_millis(self.tiering.settings.upload_interval_ms.max(50)))
                }
            }
            Err(error) => {
                let kind = self.log_failure(activity, &error);
                self.partition.set_tier_problem(activity, kind.map(|kind| (kind, error.to_string())));
                backoff.next(&*self.tiering.entropy)
            }
        };
        tokio::time::sleep(pause).await;
    }

    /// Logs and counts a failure. Returns its kind, if operators are to see it in the tier's status.
    pub fn log_failure(&self, activity: Activity, error: &StepError) -> Option<TierProblemKind> {
        let partition = self.term.partition;
        let topic = &self.topic;
        let kind = match error {
            StepError::Tier(error) => Some(error.problem_kind()),
            StepError::Upload(UploadError::Bucket(_)) => Some(TierProblemKind::Unreachable),
            StepError::Gap(..) => Some(TierProblemKind::ObjectLost),
            StepError::Upload(UploadError::CorruptBatch { .. })
            | StepError::Partition(PartitionError::Read(ReadError::Corrupt(_))) => Some(TierProblemKind::LogCorrupt),
            StepError::Upload(_) => None,
            // Other failures of the log and of the controllers are reported where they occur.
            StepError::Partition(_) | StepError::Outdated => {
                tracing::debug!(%partition, ?activity, %error, "a tiered storage task was interrupted; retrying");
                return None;
            }
        };
        match activity {
            Activity::Upload => self.tiering.metrics.upload_failures.inc(),
            Activity::Read => self.tiering.metrics.read_failures.inc(),
            Activity::Retention | Activity::Deletion | Activity::Scrub | Activity::Repair => {}
        }
        if let Some(suppressed) = self.tiering.warnings.admit(&(activity as u8, kind.map(|kind| kind as u8))) {
            tracing::warn!(
                %topic, %partition, ?activity, %error, suppressed, "a tiered storage task has failed; retrying"
            );
        }
        kind
    }

    /// Repeats a commit until its outcome is known.
    pub async fn commit(&self, commit: TierCommit) -> Result<(), StepError> {
        loop {
            match self.partition.commit_tier(commit.clone()).await {
                Ok(true) => return Ok(()),
                Ok(false) => return Err(StepError::Outdated),
                Err(_) => tokio::time::sleep(RETRY_FIRST).await,
            }
        }
    }

    /// Gives the partition the leader epochs of the newest footer, unless it has them.
    pub async fn load_epochs(&self) -> Result<(), TierError> {
        if let Some(tier) = self.partition.tier_without_epochs() {
            self.partition.set_tier_epochs(&*self.tiering.reader.footer(&tier.newest).await?);
        }
        Ok(())
    }

    /// Loads the blocks that fetches ask for into the cache.
    async fn download(&self, requested: &Notify) {
        let mut running = FuturesUnordered::new();
        loop {
            running.extend(self.partition.take_downloads().into_iter().map(|offset| async move {
                let result = self.load_block(offset).await;
                if let Err(error) = &result {
                    self.log_failure(Activity::Read, &error.clone().into());
                    self.suspect(offset, error);
                    tokio::time::sleep(READ_ERROR_DELAY).await;
                }
                let footer = result.clone().ok().flatten().inspect(|footer| self.partition.offer_footer(footer));
                self.partition.end_download(offset, result.map(drop));
                tokio::time::sleep(FOOTER_TIME).await;
                drop(footer);
            }));
            tokio::select! {
                biased;
                Some(()) = running.next() => {}
                () = requested.notified() => {}
            }
        }
    }

    async fn load_block(&self, offset: Offset) -> Result<Option<Arc<Footer>>, TierError> {
        self.load_epochs().await?;
        let is_local = self.partition.local_offsets().is_ok_and(|log| log.start <= offset);
        match self.partition.tier().and_then(|(view, _)| view.objects()) {
            Some(tier) if tier.start <= offset && !is_local => self.tiering.reader.load(&tier, offset).await.map(Some),
            _ => Ok(None),
        }
    }
}

pub(super) fn new_backoff() -> Backoff {
    Backoff::with_half_jitter(RETRY_FIRST, RETRY_MAX)
}

//! Replaces a missing or corrupt object with records from the leader's log.
//!
//! Objects are never changed, and their footers name the earlier ones. So all later objects are replaced too.
//!
//! **Example.** The objects end at the offsets 10, 20, 30 and 40, and the second one is lost. The leader's log starts
//! at 5. It uploads 10..40 under a new key, after the first object, and commits that as the newest one. The third and
//! the fourth object stay until they expire, because restored topics may read them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use highwater_storage::ReadError;
use highwater_tier::{Footer, ObjectKey, Tier, TierError, UploadError, list_directory};

use super::task::{StepError, TierTask, new_backoff};
use super::tier_object;
use crate::partition::{Activity, PartitionError, TierView, UploadPlan};

impl TierTask {
    /// Uploads the records from those of the `lost` object up to the tier's end again. The caller holds
    /// [`writing`](Self::writing). Fails with `lost` if this leader lacks some of them, or may not write.
    pub(super) async fn replace_lost_object(&self, lost: &TierError) -> Result<(), StepError> {
        let (view, _) = self.partition.tier().ok_or(StepError::Outdated)?;
        let tier = view.objects().ok_or(StepError::Outdated)?;
        let local_start = self.partition.local_offsets()?.start;
        let key = lost.object().filter(|key| local_start < key.end).ok_or_else(|| lost.clone())?;
        let (mut previous, is_confirmed) = self.object_before(&tier, key, lost).await?;
        let from = previous.as_ref().map_or(tier.start, |earlier| earlier.end());
        // Each attempt would leave the objects before the corruption in the bucket.
        if let Some(range) = self.partition.corruption_in(from..tier.end()) {
            // Only the records of later objects can be repaired from the bucket.
            let can_repair = range.start >= key.end;
            return Err(if can_repair {
                PartitionError::from(ReadError::Corrupt(range)).into()
            } else {
                lost.clone().into()
            });
        }
        loop {
            let (plan, footer) = self.write_replacement(&view, previous.as_deref(), lost).await?;
            if plan.end == tier.end() {
                self.commit_object(&plan, &footer, None).await?;
                break;
            }
            previous = Some(Arc::new(footer));
        }
        self.needs_recheck.fetch_or(!is_confirmed, Ordering::Relaxed);
        self.tiering.metrics.replaced_objects.inc();
        tracing::warn!(
            topic = %self.topic, partition = %self.term.partition, error = %lost, %from, end = %tier.end(),
            "an object was lost; its records and all later ones are uploaded again"
        );
        Ok(())
    }

    /// Uploads the object of a replacement that follows `previous`. Retries after a failure of the store, because a new
    /// replacement would upload all earlier objects again.
    async fn write_replacement(
        &self,
        view: &TierView,
        previous: Option<&Footer>,
        lost: &TierError,
    ) -> Result<(UploadPlan, Footer), StepError> {
        let earlier = previous.map(tier_object);
        let mut backoff = new_backoff();
        let result = loop {
            let turn = self.tiering.uploads.acquire().await;
            let Some(plan) = self.partition.plan_replacement(view, earlier.as_ref()) else {
                // The log may lack the records because they have expired meanwhile.
                let has_same_start = self.partition.tier().is_some_and(|(now, _)| now.state.start == view.state.start);
                break Err(if has_same_start { lost.clone().into() } else { StepError::Outdated });
            };
            let written = self.write_object(&plan, previous).await;
            drop(turn);
            self.has_replaced.store(true, Ordering::Relaxed);
            match written {
                Err(error @ StepError::Upload(UploadError::Bucket(_))) => {
                    self.pause_after(Activity::Repair, Err(error), &mut backoff).await;
                }
                written => break written.map(|footer| (plan, footer)),
            }
        };
        self.partition.set_tier_problem(Activity::Repair, None);
        result
    }

    /// Returns the last intact footer before `key` that the partition's directory has, except those that `tier` has
    /// replaced. Also returns whether the footers of `tier` confirm that choice, which a lost one can prevent.
    ///
    /// If there is no such footer, fails with `lost` unless this broker has seen the newest object, because it may have
    /// the wrong bucket.
    async fn object_before(
        &self,
        tier: &Tier,
        key: &ObjectKey,
        lost: &TierError,
    ) -> Result<(Option<Arc<Footer>>, bool), StepError> {
        let _turn = self.tiering.calls.acquire().await;
        let reader = &self.tiering.reader;
        let listed = list_directory(&*self.tiering.bucket, &self.directory).await?.objects;
        let is_earlier =
            |other: &ObjectKey| other.attempt() <= key.attempt() && tier.start < other.end && other.end < key.end;
        for earlier in listed.iter().filter(|object| is_earlier(&object.key)) {
            let is_confirmed = match reader.object_at(tier, earlier.key.end.plus(-1)).await {
                Ok(current) if current.key == earlier.key => true,
                Ok(_) => continue,
                Err(error) if error.is_loss() => false,
                Err(error) => return Err(error.into()),
            };
            match reader.footer(earlier).await {
                Err(error) if error.is_loss() => {}
                footer => return Ok((Some(footer?), is_confirmed)),
            }
        }
        let is_listed = listed.iter().any(|object| object.key == tier.newest.key);
        if is_listed || reader.footer(&tier.newest).await.is_ok() { Ok((None, true)) } else { Err(lost.clone().into()) }
    }
}

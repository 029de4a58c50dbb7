//! The scrubber of a tier downloads and verifies its objects in the background. It replaces a lost object while the
//! leader's log has the records, hands the leadership to a follower that has them, and reports the loss otherwise.
//! `docs/internals/tier.md` has the design.

mod schedule;

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use highwater_limits::Backoff;
use highwater_metadata::{NewestObject, TierCommit, TierScrub, UnreadableObjects};
use highwater_tier::{Footer, TierError, list_directory};
use highwater_types::{Offset, TierProblemKind};
use tokio::time::{Instant, sleep};

use self::schedule::{Checked, Purpose, Schedule, is_milestone, period, with_loss};
use super::task::{StepError, TierTask};
use crate::partition::Activity;

/// The size of one request. Stores bill each request, and a CRC of this size takes about a millisecond.
const READ_BYTES: u64 = 4 << 20;
/// The size with which the read of a footer counts toward the rate.
const FOOTER_BYTES: u64 = 64 << 10;
/// The interval at which a running pass commits its progress.
const SAVE_INTERVAL: Duration = Duration::from_secs(900);
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(600);
/// An object is skipped after so many failed reads without progress, if the store responds to other calls.
const READ_ATTEMPTS: u32 = 3;
/// The metadata stores so many characters of an error.
const ERROR_CHARS_MAX: usize = 500;

/// A scrubber that has found objects in its tier.
struct Scrubber {
    schedule: Schedule,
    /// The progress that this leader knows to be committed.
    saved: Option<TierScrub>,
    saved_at: Instant,
}

/// Returns the end of the object that `loss` names.
fn end_of(loss: &TierError) -> Offset {
    loss.object().expect("a loss names its object").end
}

impl TierTask {
    pub(super) async fn scrub(&self) {
        let interval = Duration::from_millis(self.tiering.settings.scrub_interval_ms);
        if interval.is_zero() {
            return;
        }
        let mut scrubber = None;
        let mut pause = None;
        loop {
            sleep(pause.unwrap_or(period(interval))).await;
            pause = Box::pin(self.scrub_next(&mut scrubber, interval)).await;
        }
    }

    /// Checks one object, and returns the pause after it. Returns `None` if no check is due.
    async fn scrub_next(&self, scrubber: &mut Option<Scrubber>, interval: Duration) -> Option<Duration> {
        let (view, leaving) = self.partition.tier_to_scrub()?;
        let tier = view.state.start..view.state.end();
        if tier.is_empty() {
            *scrubber = None;
            self.partition.set_tier_problem(Activity::Scrub, None);
            return None;
        }
        let now = || self.replicas.clock.cluster_timestamp();
        let scrubber = scrubber.get_or_insert_with(|| Scrubber {
            schedule: Schedule::new(interval, view.state.scrub.clone(), tier.clone(), now()),
            saved: view.state.scrub,
            saved_at: Instant::now(),
        });
        if self.needs_recheck.swap(false, Ordering::Relaxed) {
            scrubber.schedule.suspect(leaving.start..tier.end);
        }
        let is_known = |offsets: &Range<Offset>| {
            scrubber.schedule.progress.lost.as_ref().is_some_and(|lost| lost.contains(&offsets.start))
        };
        let suspected = self.suspected.lock().take().filter(|offsets| !is_known(offsets));
        if let Some(offsets) = suspected {
            scrubber.schedule.suspect(offsets);
        }
        let check = scrubber.schedule.next(&tier, leaving, now());
        let first_lost = scrubber.schedule.first_lost();
        if first_lost.is_none() {
            self.partition.set_tier_problem(Activity::Scrub, None);
        }
        let progress = scrubber.schedule.progress.clone();
        let is_due = scrubber.saved_at.elapsed() >= SAVE_INTERVAL.min(interval / 2);
        if scrubber.saved.as_ref().is_none_or(|saved| is_milestone(saved, &progress) || (is_due && *saved != progress))
        {
            self.save_scrub(scrubber, progress).await.ok()?;
        }
        let check = check?;
        let (checked, error) = match self.check_object(scrubber, check).await {
            Ok(result) => result,
            Err(unreadable) => return Some(scrubber.schedule.note_unreadable(check, unreadable, &tier, now())),
        };
        let pause = scrubber.schedule.note(check, checked, &tier, now());
        if let (Some(lost), Some(error)) = (checked.lost, error) {
            self.hand_over(lost, &error).await;
            if checked.lost != first_lost {
                self.tiering.metrics.unrepaired_objects.inc();
                tracing::error!(
                    topic = %self.topic, partition = %self.term.partition, %error,
                    "an object is lost, and this leader can't upload it again; restore it from the bucket's versioning"
                );
            }
            if checked.lost == scrubber.schedule.first_lost() {
                let problem = (TierProblemKind::ObjectLost, error.to_string());
                self.partition.set_tier_problem(Activity::Scrub, Some(problem));
            }
        }
        Some(pause)
    }

    /// Has the scrubber check the objects from `offset` up to the one that `error` names, if that is a loss.
    pub(super) fn suspect(&self, offset: Offset, error: &TierError) {
        if error.is_loss() {
            *self.suspected.lock() = Some(offset..end_of(error).max(offset.next()));
        }
    }

    /// Asks for the election of a follower whose log has the offset `lost`, if there is one. That ends this task.
    ///
    /// Each successor's log starts before that of its predecessor, so the leadership does not go in a circle.
    async fn hand_over(&self, lost: Offset, error: &TierError) {
        let successors = self.partition.followers_with_older_records(lost);
        if successors.is_empty() || self.tiering.settings.read_only {
            return;
        }
        tracing::warn!(
            topic = %self.topic, partition = %self.term.partition, %error, ?successors,
            "an object is lost, and only followers have its records; asking that one of them leads and uploads them"
        );
        // The next check of the object asks again.
        let commit = TierCommit { successors, ..self.term.commit(Offset::ZERO, None, NewestObject::Unchanged) };
        _ = self.commit(commit).await;
    }

    async fn save_scrub(&self, scrubber: &mut Scrubber, progress: TierScrub) -> Result<(), StepError> {
        let scrub = Some(progress);
        self.commit(TierCommit {
            scrub: scrub.clone(),
            ..self.term.commit(Offset::ZERO, None, NewestObject::Unchanged)
        })
        .await?;
        (scrubber.saved, scrubber.saved_at) = (scrub, Instant::now());
        Ok(())
    }

    /// Checks the object that has `offset`, until it is intact, replaced, expired, or known to be lost for good.
    /// Returns the error of an object that is lost for good. Fails if the object is to be skipped.
    async fn check_object(
        &self,
        scrubber: &mut Scrubber,
        (purpose, mut offset): (Purpose, Offset),
    ) -> Result<(Checked, Option<TierError>), UnreadableObjects> {
        let mut failed_reads = 0;
        let mut backoff = Backoff::with_half_jitter(RETRY_FIRST, RETRY_MAX);
        let result = loop {
            let from = offset;
            match self.verify_object(purpose, &mut offset).await {
                Ok(()) => break Ok((Checked { end: offset, lost: None }, None)),
                Err(error) if error.is_loss() => {
                    let problem = match self.repair(scrubber, purpose, offset..end_of(&error)).await {
                        Ok(()) => None,
                        Err(StepError::Tier(error)) if error.is_loss() => {
                            break Ok((Checked { end: end_of(&error), lost: Some(offset) }, Some(error)));
                        }
                        Err(error) => self.log_failure(Activity::Repair, &error).map(|kind| (kind, error.to_string())),
                    };
                    self.partition.set_tier_problem(Activity::Repair, problem);
                }
                Err(error) => {
                    self.log_failure(Activity::Scrub, &error.clone().into());
                    failed_reads = if offset > from { 1 } else { failed_reads + 1 };
                    let end = match purpose {
                        Purpose::Skipped => Some(offset.next()),
                        _ if failed_reads >= READ_ATTEMPTS => self.end_of_unreadable(offset).await,
                        _ => None,
                    };
                    if let Some(end) = end {
                        let error = error.to_string().chars().take(ERROR_CHARS_MAX).collect();
                        break Err(UnreadableObjects { offsets: offset..end, error });
                    }
                }
            }
            sleep(backoff.next(&*self.tiering.entropy)).await;
        };
        self.partition.set_tier_problem(Activity::Repair, None);
        result
    }

    /// Returns the end of the object that has `offset`. Returns `None` if the store fails for other calls too: an
    /// outage only delays the pass, and uploads and reads report it.
    async fn end_of_unreadable(&self, offset: Offset) -> Option<Offset> {
        let tier = self.partition.tier()?.0.objects()?;
        let bucket = &*self.tiering.bucket;
        let _turn = self.tiering.calls.acquire().await;
        if let Ok(object) = self.tiering.reader.object_at(&tier, offset).await
            && Footer::read(bucket, &tier.newest).await.is_ok()
        {
            return Some(object.key.end);
        }
        // The unreadable footer is the newest one, or leads to the object.
        let listed = list_directory(bucket, &self.directory).await.ok()?.objects;
        Some(listed.iter().map(|object| object.key.end).filter(|end| offset < *end).min().unwrap_or(tier.end()))
    }

    /// Replaces the object with the offsets `suspect`, if it is lost indeed. Fails with that loss if this leader can't
    /// replace it.
    async fn repair(&self, scrubber: &mut Scrubber, purpose: Purpose, suspect: Range<Offset>) -> Result<(), StepError> {
        let mut offset = suspect.start;
        // This commit suspends local retention. The schedule lacks the loss, so its next commit resumes retention after
        // a repair.
        let progress = with_loss(&scrubber.schedule.progress, suspect);
        self.save_scrub(scrubber, progress.clone()).await?;
        // The tier keeps its objects meanwhile, unless they expire. A second read also rules out a fault of the
        // transfer.
        let _writing = self.writing.lock().await;
        let lost = match self.verify_object(purpose, &mut offset).await {
            Err(error) if error.is_loss() => error,
            result => return Ok(result?),
        };
        // A later leader may have deleted the object. The commit proves that there is none, and brings the newest
        // start.
        self.save_scrub(scrubber, progress).await?;
        if self.partition.tier().is_none_or(|(view, _)| offset < view.state.start) {
            return Ok(());
        }
        self.replace_lost_object(&lost).await
    }

    /// Verifies the object that has `offset`, from there on, and advances `offset` over all that is intact or has
    /// expired.
    async fn verify_object(&self, purpose: Purpose, offset: &mut Offset) -> Result<(), TierError> {
        let tier = self.partition.tier().and_then(|(view, _)| view.objects());
        let Some(tier) = tier.filter(|tier| (tier.start..tier.end()).contains(offset)) else {
            // The schedule continues at the tier's start.
            *offset = offset.next();
            return Ok(());
        };
        let bucket = &*self.tiering.bucket;
        let from = *offset;
        // The cache of footers would hide the loss of the object.
        let read_footer = async {
            Ok((Footer::read(bucket, &self.tiering.reader.object_at(&tier, from).await?).await?, FOOTER_BYTES))
        };
        let (footer, _) = self.at_scrub_rate(read_footer).await?;
        if purpose == Purpose::LastLocalCopy {
            *offset = footer.end();
        }
        while *offset < footer.end() {
            let (end, bytes) = self.at_scrub_rate(footer.verify_blocks(bucket, *offset, READ_BYTES)).await?;
            self.tiering.metrics.scrubbed_bytes.add(bytes);
            *offset = end;
        }
        Ok(())
    }

    /// Runs a read that returns its size in bytes, within the rate that the scrubbers of this broker share.
    async fn at_scrub_rate<T>(
        &self,
        read: impl Future<Output = Result<(T, u64), TierError>>,
    ) -> Result<(T, u64), TierError> {
        let mut pacer = self.tiering.scrubs.lock().await;
        let began = Instant::now();
        let (result, bytes) = read.await?;
        pacer.charge(bytes, self.scrub_bytes_per_second_max, began);
        pacer.ready().await;
        Ok((result, bytes))
    }
}

//! Uploads the next object of a tier, and commits it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use highwater_metadata::NewestObject;
use highwater_record::{BatchHeader, EpochHistory, filler};
use highwater_tier::{
    Aborted, EndState, Footer, ObjectKey, ObjectPlan, ObjectRef, ObjectWriter, TierError, UploadError,
};
use highwater_types::Offset;

use super::task::{StepError, TierTask};
use super::tier_object;
use crate::partition::{PartitionError, UploadPlan};

/// The size of a block. It is the default of Kafka's `max.partition.fetch.bytes`, so one fetch takes one block.
const BLOCK_BYTES: usize = 1 << 20;

impl TierTask {
    /// Takes the next step toward an uploaded log. Returns false if none is due. `last` is the last object that this
    /// task has known to be committed. It may have expired since.
    pub(super) async fn upload_next(&self, last: &mut Option<ObjectRef>) -> Result<bool, StepError> {
        let _writing = self.writing.lock().await;
        if let Some(tier) = self.partition.tier().and_then(|(view, _)| view.objects()) {
            *last = Some(tier.newest);
        }
        if let Some((step, view)) = self.partition.next_preparation() {
            return self.prepare(step, view).await.map(|()| true);
        }
        match self.upload_if_due(last).await {
            // An upload reads nothing but the newest footer.
            Err(StepError::Tier(lost @ (TierError::Missing(_) | TierError::Corrupt { .. })))
                if !self.tiering.settings.read_only =>
            {
                let newest = self.partition.tier().and_then(|(view, _)| view.objects()).map(|tier| tier.newest.key);
                if lost.object() != newest.as_ref() {
                    return Err(StepError::Outdated);
                }
                let result = self.replace_lost_object(&lost).await;
                if let (Err(StepError::Tier(error)), Some(newest)) = (&result, newest) {
                    self.suspect(newest.end.plus(-1), error);
                }
                result.map(|()| true)
            }
            result => result,
        }
    }

    async fn upload_if_due(&self, last: &mut Option<ObjectRef>) -> Result<bool, StepError> {
        let plan = || self.partition.plan_upload();
        let is_due = plan().is_some();
        self.load_epochs().await?;
        if !is_due {
            return Ok(false);
        }
        let turn = self.tiering.uploads.acquire().await;
        let Some(plan) = plan() else { return Ok(false) };
        let previous = match (plan.view.objects(), &*last) {
            (Some(tier), _) => Some(self.tiering.reader.footer(&tier.newest).await?),
            // The new object also names an expired predecessor, so that a restore can undo a wrong retention.
            (None, Some(expired)) if expired.key.end == plan.from => self.tiering.reader.footer(expired).await.ok(),
            (None, _) => None,
        };
        // After a failure, the next attempt does not depend on an expired object.
        *last = None;
        let footer = self.write_object(&plan, previous.as_deref()).await?;
        drop(turn);
        self.commit_object(&plan, &footer, Some(plan.view.state.bytes + footer.batch_bytes())).await?;
        *last = Some(footer.object());
        Ok(true)
    }

    pub(super) async fn commit_object(
        &self,
        plan: &UploadPlan,
        footer: &Footer,
        tier_bytes: Option<u64>,
    ) -> Result<(), StepError> {
        self.tiering.metrics.uploads.inc();
        self.tiering.metrics.uploaded_bytes.add(footer.object().bytes);
        let newest = NewestObject::Uploaded { previous: plan.view.state.newest_key(), object: tier_object(footer) };
        self.commit(self.term.commit(plan.start, tier_bytes, newest)).await?;
        self.partition.set_tier_epochs(footer);
        Ok(())
    }

    pub(super) async fn write_object(&self, plan: &UploadPlan, previous: Option<&Footer>) -> Result<Footer, StepError> {
        let mut epochs = previous.map_or_else(EpochHistory::new, Footer::epochs);
        let (mut batches, mut aborted) = self.read_block(plan, plan.from).await?;
        let (leader_epoch, number) = match plan.view.objects().filter(|tier| plan.end < tier.end()) {
            // The latest attempt in a listing ends the tier, so an incomplete replacement must not be a later one.
            Some(tier) => tier.newest.key.attempt(),
            None => (self.term.leader_epoch, self.tiering.attempts.fetch_add(1, Ordering::Relaxed)),
        };
        let key = ObjectKey {
            directory: self.directory.clone(),
            end: plan.end,
            leader_epoch,
            number,
            nonce: self.tiering.entropy.next_u64(),
        };
        let object = ObjectPlan {
            key,
            topic: self.topic.clone(),
            // After delete-records, the tier's start may lie inside the first batch.
            start: BatchHeader::parse_all(&batches).next().map_or(plan.from, |first| first.base_offset),
            tier_start: plan.start,
            uploaded_at: self.replicas.clock.cluster_timestamp(),
        };
        let mut writer = ObjectWriter::begin(Arc::clone(&self.tiering.bucket), object, previous)?;
        writer.set_arrival(self.partition.arrival_before(plan.end));
        if plan.from < plan.view.state.end() {
            writer.mark_as_replacement();
        }
        loop {
            for header in BatchHeader::parse_all(&batches) {
                epochs.assign(header.leader_epoch, header.base_offset).map_err(UploadError::from)?;
            }
            writer = writer.append(batches, &aborted).await?;
            if writer.next_offset() >= plan.end {
                let producers = self.partition.producers_for_upload(plan.end)?;
                return Ok(writer.finish(EndState { epochs, producers }).await?);
            }
            (batches, aborted) = self.read_block(plan, writer.next_offset()).await?;
        }
    }

    /// Reads at least one batch from the log.
    async fn read_block(&self, plan: &UploadPlan, from: Offset) -> Result<(Bytes, Vec<Aborted>), StepError> {
        let throttle = &self.replicas.throttles.uploads;
        throttle.begin(BLOCK_BYTES).await;
        let (read, aborted) = self.partition.read_for_upload((from, plan.end), BLOCK_BYTES)?;
        let mut pieces = read.read().await.map_err(|error| {
            self.partition.note_read_error(&error);
            PartitionError::from(error)
        })?;
        let batches: Bytes = if pieces.len() == 1 { pieces.remove(0) } else { pieces.concat().into() };
        throttle.end(BLOCK_BYTES, batches.len());
        let first =
            BatchHeader::parse_all(&batches).next().ok_or(UploadError::WrongEnd { planned: plan.end, found: from })?;
        if first.base_offset < from && first.is_filler() {
            // The topic was once compacted, and this replica has merged other batches than the previous leader.
            return Ok((filler(from, first.next_offset(), first.leader_epoch), aborted));
        }
        Ok((batches, aborted))
    }
}

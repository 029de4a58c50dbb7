//! Brings the committed tier, the bucket and the leader's log into agreement.

use bytes::Bytes;
use highwater_metadata::{NewestObject, TierObject, TierState};
use highwater_tier::{TierError, list_directory};
use highwater_types::Offset;
use highwater_types::reach::{self, Mark};

use super::task::{StepError, TierTask};
use super::tier_object;
use crate::partition::{Preparation, TierView};

impl TierTask {
    pub(super) async fn prepare(&self, step: Preparation, view: TierView) -> Result<(), StepError> {
        let was_restored = TierState::EMPTY.is_unverified(self.term.leader_epoch);
        match step {
            Preparation::Restart => {
                let producers = self.read_producers(&view).await?;
                Ok(self.partition.restart_at_tier_end(view, &producers)?)
            }
            Preparation::List | Preparation::CloseGap(_) => {
                let (start, object) = self.find_tier(&view).await?;
                if let Preparation::CloseGap(local_start) = step
                    && (start, &object) == (view.state.start, &view.state.newest)
                {
                    if was_restored {
                        return Err(StepError::Gap(view.state.end(), local_start));
                    }
                    // No object fills the gap. So retention or delete-records has moved this replica's start before the
                    // topic was tiered, and an earlier leader had not followed yet.
                    return self.commit(self.term.commit(local_start, None, NewestObject::Unchanged)).await;
                }
                let newest = NewestObject::Listed { previous: view.state.newest_key(), object };
                self.commit(self.term.commit(start, None, newest)).await
            }
        }
    }

    /// Returns the producers' states at the tier's end. There are none if the object is lost: reads and uploads report
    /// that, and the partition must be able to take the delete-records request that ends it.
    ///
    /// A restored topic has none either. It has a new id, for which a running producer starts again at sequence
    /// number 0. With the source's states, those batches would be acknowledged as duplicates, and dropped.
    async fn read_producers(&self, view: &TierView) -> Result<Bytes, TierError> {
        let own = view.objects().filter(|tier| tier.newest.key.directory == self.directory);
        let Some(tier) = own else { return Ok(Bytes::new()) };
        let _turn = self.tiering.calls.acquire().await;
        let read =
            async { self.tiering.reader.footer(&tier.newest).await?.read_producers(&*self.tiering.bucket).await };
        match read.await {
            Err(TierError::Missing(_) | TierError::Corrupt { .. }) => Ok(Bytes::new()),
            read => read,
        }
    }

    /// Returns the tier's start and its newest object, by the bucket or by `view`, whichever is later.
    async fn find_tier(&self, view: &TierView) -> Result<(Offset, Option<TierObject>), StepError> {
        let _turn = self.tiering.calls.acquire().await;
        let listing = list_directory(&*self.tiering.bucket, &self.directory).await?;
        // A leader that takes appends already can't move its log to a later start.
        let start_max = self.partition.high_watermark().unwrap_or(Offset::MAX);
        let start = view.state.start.max(listing.start.min(start_max));
        let known = view.objects().map(|tier| tier.newest.key.attempt());
        for listed in listing.objects.iter().take_while(|listed| Some(listed.key.attempt()) > known) {
            let footer = match self.tiering.reader.footer(listed).await {
                // The log gives out none of the object's offsets again. Its records are uploaded again, or reported as
                // lost.
                Err(error @ TierError::Corrupt { .. }) if self.partition.local_offsets()?.end >= listed.key.end => {
                    tracing::warn!(
                        partition = %self.term.partition, %error, "continuing the tier before a corrupt object"
                    );
                    continue;
                }
                footer => footer?,
            };
            let object = tier_object(&footer);
            let is_own = Some(object.uploaded_at) > self.replicas.partitions.image().backups.clone_gone_at();
            if is_own && self.partition.can_adopt(&object, listed.key.leader_epoch)? {
                reach::mark(Mark::TierFoundByListing);
                tracing::info!(
                    partition = %self.term.partition, known_end = %view.state.end(), end = %object.end,
                    "the bucket has newer objects than the restored metadata names; continuing after them"
                );
                return Ok((start.max(footer.tier_start()), Some(object)));
            }
        }
        Ok((start, view.state.newest.clone()))
    }
}

//! Writes a tier's committed start to the bucket, and deletes the objects before it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use highwater_metadata::{DeletedObjects, NewestObject, TierCommit};
use highwater_tier::{Directory, Expiry};
use highwater_types::Offset;
use tokio::time::Instant;

use super::task::{StepError, TierTask, new_backoff};
use crate::partition::Activity;

/// This leader's progress.
#[derive(Default)]
struct Deletion {
    directories: BTreeMap<Directory, Expiry>,
    /// The next start to delete up to, and when this leader saw it. Without a new start, the leader checks at the same
    /// interval which objects other topics read.
    next: Option<(Offset, Instant)>,
}

impl Deletion {
    fn expiry(&mut self, directory: &Directory) -> &mut Expiry {
        self.directories.entry(directory.clone()).or_insert_with(|| Expiry::new(directory.clone()))
    }
}

impl TierTask {
    pub(super) async fn delete_objects(&self) {
        let mut backoff = new_backoff();
        let mut deletion = Deletion::default();
        loop {
            let result = Box::pin(self.follow_start(&mut deletion)).await;
            self.pause_after(Activity::Deletion, result.map(|()| false), &mut backoff).await;
        }
    }

    async fn follow_start(&self, deletion: &mut Deletion) -> Result<(), StepError> {
        let tier = self.partition.tier().filter(|(view, _)| !view.is_unverified).map(|(view, _)| view.state);
        let Some(tier) = tier.filter(|tier| tier.start > Offset::ZERO) else { return Ok(()) };
        if self.has_replaced.swap(false, Ordering::Relaxed) {
            deletion.directories.clear();
        }
        let has_new_start = tier.deleted.end < tier.start;
        deletion.next.take_if(|(start, _)| has_new_start && *start <= tier.deleted.end);
        let (start, seen_at) = *deletion.next.get_or_insert((tier.start, Instant::now()));
        if has_new_start && !deletion.expiry(&self.directory).has_start(tier.start) {
            let _turn = self.tiering.calls.acquire().await;
            if !self.may_delete().await? {
                return Ok(());
            }
            deletion.expiry(&self.directory).write_start(&*self.tiering.bucket, tier.start).await?;
        }
        if seen_at.elapsed() < Duration::from_millis(self.tiering.settings.delete_delay_ms) {
            return Ok(());
        }
        let mut kept = self.offsets_in_use(start);
        if has_new_start || tier.deleted.kept.iter().any(|offsets| !kept.contains(offsets)) {
            let _turn = self.tiering.calls.acquire().await;
            // A restore may have begun to use these objects while this broker was isolated.
            if !self.may_delete().await? || !self.replicas.partitions.confirm_deletion().await {
                return Ok(());
            }
            kept = self.offsets_in_use(start);
            for directory in self.owned_directories() {
                let deleted =
                    deletion.expiry(&directory).delete(&*self.tiering.bucket, start..tier.end(), &kept).await?;
                self.tiering.metrics.deleted_objects.add(deleted as u64);
            }
        } else if kept != tier.deleted.kept {
            // A restore has found undeleted objects, which the remembered listings lack.
            deletion.directories.clear();
        }
        let deleted = Some(DeletedObjects { end: start, kept }).filter(|deleted| *deleted != tier.deleted);
        if deleted.is_some() {
            self.commit(TierCommit { deleted, ..self.term.commit(start, None, NewestObject::Unchanged) }).await?;
        }
        deletion.next = None;
        Ok(())
    }

    /// Returns the offsets that other topics read, and that begin before `start`.
    fn offsets_in_use(&self, start: Offset) -> Vec<Range<Offset>> {
        let in_use = self.replicas.partitions.image().offsets_in_use(self.term.partition);
        in_use.into_iter().filter(|offsets| offsets.start < start).collect()
    }

    async fn may_delete(&self) -> Result<bool, StepError> {
        Ok(self.tiering.may_delete(&self.replicas.partitions.image(), self.term.partition.topic).await?)
    }

    fn owned_directories(&self) -> Vec<Directory> {
        let image = self.replicas.partitions.image();
        let tp = self.term.partition;
        let inherited = image.inherited_directories(tp.topic).iter();
        inherited.map(|topic| Directory::inside(topic, tp.partition)).chain([self.directory.clone()]).collect()
    }
}

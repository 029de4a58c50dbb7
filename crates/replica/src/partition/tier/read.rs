//! Fetches of records that are only in the bucket.
//!
//! A fetch takes records from the cache alone. If they are not there, it asks for their download and gets none. The end
//! of the download wakes it, as new records would. So a slow store delays no other partition of the request.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use highwater_record::BatchHeader;
use highwater_storage::{AbortedTransaction, CorruptRange, ReadPlan};
use highwater_tier::{Footer, Tier, TierError, TierRecords};
use highwater_types::reach::{self, Mark};
use highwater_types::{IsolationLevel, Offset, TierProblemKind, TimestampMs};
use tokio::sync::{Notify, mpsc};

use super::{Activity, ReplicaTier, TierHandle};
use crate::partition::{
    FetchFrom, FetchWaiter, LockedState, Partition, PartitionChange, PartitionError, PartitionRead, ReadBounds,
};

/// The most offsets of one partition that wait for a download. Further fetches ask again when one has ended.
const DOWNLOADS_MAX: usize = 64;
/// The error of a download is kept for the next fetch for this time.
const ERROR_TIME: Duration = Duration::from_secs(10);

/// The downloads that fetches have asked for, by the fetch offset.
#[derive(Default)]
pub(super) struct Downloads {
    by_offset: BTreeMap<Offset, Download>,
    requested: Arc<Notify>,
    /// The footers of recent downloads. In a full cache, the footers that lead to a block evict each other, so that a
    /// fetch would never find them all there.
    footers: Vec<Weak<Footer>>,
    /// The offset of the last download that found an object missing or corrupt, until it succeeds.
    pub lost_at: Option<Offset>,
}

enum Download {
    Requested,
    Running,
    Failed(TierError, Duration),
}

/// The part of a fetch that follows after the partition's lock is released.
pub(in crate::partition) struct TierFetch {
    tier: Tier,
    /// The footer of the object that has the offset, if a recent download has found it.
    footer: Option<Arc<Footer>>,
    /// The reader's leader epoch has been compared with the tier's. Otherwise it gets no records yet.
    is_validated: bool,
}

impl ReplicaTier {
    /// Returns how to read `offset`. `None`: its download is on its way. The error of a download is returned once.
    pub(in crate::partition) fn plan_fetch(
        &mut self,
        offset: Offset,
        is_validated: bool,
        now: Duration,
    ) -> Result<Option<TierFetch>, PartitionError> {
        let downloads = &mut self.downloads.by_offset;
        downloads.retain(|_, download| !matches!(download, Download::Failed(_, at) if *at + ERROR_TIME < now));
        if matches!(downloads.get(&offset), Some(Download::Requested | Download::Running)) {
            return Ok(None);
        }
        let mut footers = self.downloads.footers.iter().rev().filter_map(Weak::upgrade);
        let footer = footers.find(|footer| (footer.start()..footer.end()).contains(&offset));
        match downloads.remove(&offset) {
            Some(Download::Failed(error, _)) => Err(error.into()),
            _ => Ok(self.view.objects().map(|tier| TierFetch { tier, footer, is_validated })),
        }
    }
}

impl LockedState {
    /// Returns the tier and its greatest timestamp, if it has records that the log lacks.
    pub(in crate::partition) fn tier_to_search(&self) -> Option<(Tier, TimestampMs)> {
        let view = &self.tier.as_ref()?.view;
        self.log.open().filter(|log| view.state.start < log.start_offset())?;
        Some((view.objects()?, view.state.newest.as_ref()?.max_timestamp))
    }
}

impl Partition {
    /// Adds the records to `read` if the cache has them, and asks for their download otherwise.
    pub(in crate::partition) fn fetch_from_tier(
        &self,
        TierFetch { tier, footer, is_validated }: TierFetch,
        from: &FetchFrom,
        bounds: ReadBounds<'_>,
        read: PartitionRead,
    ) -> Result<PartitionRead, PartitionError> {
        let tiering = self.tiering()?;
        if bounds.max_bytes == 0 && !bounds.at_least_one {
            return Ok(read);
        }
        let records = async {
            match &footer {
                Some(footer) => tiering.reader.read_in(&tier, footer, from.offset, bounds.max_bytes).await,
                None => tiering.reader.read(&tier, from.offset, bounds.max_bytes).await,
            }
        };
        let cached = || tokio::task::unconstrained(records).now_or_never();
        let Some(Ok(TierRecords { mut batches, end, mut aborted })) = is_validated.then(cached).flatten() else {
            self.request_download(from.offset);
            return Ok(read);
        };
        let is_committed_only = from.isolation == IsolationLevel::ReadCommitted;
        // A new leader may not know yet that the whole tier is committed (T6).
        let below = if is_committed_only { read.last_stable } else { read.high_watermark };
        if end > below {
            let mut length = 0;
            while let Some(header) =
                BatchHeader::parse(&batches[length..]).ok().filter(|header| header.base_offset < below)
            {
                length += header.total_len();
            }
            batches.truncate(length);
        }
        if batches.len() > bounds.max_bytes && !bounds.at_least_one {
            return Ok(read);
        }
        reach::mark(Mark::TierRead);
        tiering.metrics.read_bytes.add(batches.len() as u64);
        aborted.retain(|_| is_committed_only);
        let aborted = aborted.into_iter().map(|aborted| AbortedTransaction {
            producer_id: aborted.producer_id,
            first_offset: aborted.first_offset,
            last_offset: aborted.last_offset,
        });
        Ok(PartitionRead { records: ReadPlan::Cached(vec![batches]), aborted: aborted.collect(), ..read })
    }

    /// Does the same as [`fetch`](Self::fetch), and waits up to `timeout` for records from the bucket. Fails with
    /// [`PartitionError::TierTimeout`] after that; their download goes on.
    pub async fn fetch_with_download(
        &self,
        from: &FetchFrom,
        bounds: ReadBounds<'_>,
        timeout: Duration,
    ) -> Result<PartitionRead, PartitionError> {
        let (ready, mut woken) = mpsc::unbounded_channel();
        let waiter = FetchWaiter::new(ready);
        let deadline = tokio::time::Instant::now() + timeout;
        let watch = waiter.watch(from.partition);
        loop {
            let read = self.fetch(from, bounds, Some(&watch))?;
            if !read.awaits_download() {
                return Ok(read);
            }
            tokio::time::timeout_at(deadline, woken.recv()).await.map_err(|_| PartitionError::TierTimeout)?;
            waiter.take_changed();
        }
    }

    fn request_download(&self, offset: Offset) {
        if let Some(tier) = self.lock().tier.as_mut().filter(|tier| tier.downloads.by_offset.len() < DOWNLOADS_MAX) {
            tier.downloads.by_offset.entry(offset).or_insert(Download::Requested);
            tier.downloads.requested.notify_one();
        }
    }
}

impl TierHandle {
    /// Forgets the downloads and problems of an earlier term. Returns the signal that fetches ask for downloads.
    pub(crate) fn begin_tier_term(&self) -> Option<Arc<Notify>> {
        self.partition.with_state(|state, wakeups| {
            state.waiting.wake_fetches(wakeups);
            let tier = state.tier.as_mut()?;
            (tier.downloads, tier.problems, tier.waiting_since) = Default::default();
            Some(Arc::clone(&tier.downloads.requested))
        })
    }

    /// Returns the offsets that fetches have asked for. Each needs a call of [`end_download`](Self::end_download).
    pub(crate) fn take_downloads(&self) -> Vec<Offset> {
        let mut state = self.partition.lock();
        let all = state.tier.iter_mut().flat_map(|tier| &mut tier.downloads.by_offset);
        let requested = all.filter(|(_, download)| matches!(download, Download::Requested));
        let begin = |(offset, download): (&Offset, &mut Download)| {
            *download = Download::Running;
            *offset
        };
        requested.map(begin).collect()
    }

    /// Lets fetches use the footer of a downloaded block, for as long as the caller or the cache keeps it.
    pub(crate) fn offer_footer(&self, footer: &Arc<Footer>) {
        if let Some(tier) = self.partition.lock().tier.as_mut() {
            let offered = Arc::downgrade(footer);
            tier.downloads.footers.retain(|known| known.strong_count() > 0 && !known.ptr_eq(&offered));
            tier.downloads.footers.push(offered);
        }
    }

    /// Wakes the fetches and queues that wait for a download.
    pub(crate) fn end_download(&self, offset: Offset, result: Result<(), TierError>) {
        self.partition.with_state(|state, wakeups| {
            let (Some(tier), now) = (&mut state.tier, self.partition.context.clock.now()) else { return };
            tier.downloads.by_offset.remove(&offset);
            tier.downloads.lost_at.take_if(|lost| *lost == offset);
            match result {
                Err(error) if offset >= tier.view.state.start => {
                    let kind = error.problem_kind();
                    tier.downloads.lost_at = (kind == TierProblemKind::ObjectLost).then_some(offset);
                    tier.problems.set(Activity::Read, Some((kind, error.to_string())), now);
                    tier.downloads.by_offset.insert(offset, Download::Failed(error, now));
                }
                // A read of another object says nothing about the lost one.
                _ if tier.downloads.lost_at.is_some() => {}
                _ => tier.problems.set(Activity::Read, None, now),
            }
            state.waiting.wake_fetches(wakeups);
            state.waiting.notify(PartitionChange::POSITIONS, wakeups);
        });
    }

    /// Returns the tier, if this replica has not got the leader epochs of its newest object yet.
    pub(crate) fn tier_without_epochs(&self) -> Option<Tier> {
        let state = self.partition.lock();
        let tier = state.tier.as_ref()?;
        tier.epochs.as_ref().is_none_or(|(end, _)| *end != tier.view.state.end()).then(|| tier.view.objects())?
    }

    /// Keeps the leader epochs of a committed object.
    pub(crate) fn set_tier_epochs(&self, footer: &Footer) {
        if let Some(tier) = self.partition.lock().tier.as_mut().filter(|tier| tier.view.state.end() == footer.end()) {
            tier.epochs = Some((footer.end(), footer.epochs()));
        }
    }
}

impl Partition {
    /// Returns the first corrupt range of the log and the tier, if the range begins in the tier.
    pub(crate) fn corruption_in_tier(&self) -> Option<(CorruptRange, Tier)> {
        let state = self.lock();
        let range = state.log.open()?.corruption()?;
        let tier = state.tier.as_ref()?.view.objects()?;
        (tier.start..tier.end()).contains(&range.start).then_some((range, tier))
    }
}

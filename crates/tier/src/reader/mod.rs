//! Reads the records of tiers, and searches in them by time and by size.

mod ahead;
mod cache;

use std::sync::Arc;

use bytes::Bytes;
use highwater_record::Batch;
use highwater_types::{Offset, TimestampMs};

use self::cache::{Cache, Load};
use crate::object::{Block, BlockEntry, TAIL_BYTES, Wanted};
use crate::{Aborted, Bucket, Footer, ObjectKey, ObjectRef, TierError};

/// A tier at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tier {
    /// The first offset that retention has left. It can lie inside an object or a batch.
    pub start: Offset,
    pub newest: ObjectRef,
}

impl Tier {
    /// Returns the offset after the last record in the bucket.
    pub fn end(&self) -> Offset {
        self.newest.key.end
    }
}

/// The result of [`TierReader::read`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TierRecords {
    /// The record batches, all whole and at least one. The first batch has the requested offset.
    pub batches: Bytes,
    /// The offset after the last batch.
    pub end: Offset,
    /// The aborted transactions that overlap the offsets from the requested one to `end`.
    pub aborted: Vec<Aborted>,
}

/// Reads from all tiers in a bucket, through one cache.
///
/// The future of each method may be dropped at any time. Its requests to the bucket go on, and serve the next call.
pub struct TierReader {
    bucket: Arc<dyn Bucket>,
    /// Footers have memory of their own. A reader needs them to find the block that waits for it, so blocks must not be
    /// able to crowd them out.
    footers: Arc<Cache<ObjectKey, Arc<Footer>>>,
    /// The key has the block's position in its object.
    blocks: Arc<Cache<(ObjectKey, u64), Block>>,
}

fn lacks(object: &ObjectKey, offset: Offset) -> TierError {
    TierError::corrupt(object, format_args!("offset {offset} is missing from it"))
}

impl TierReader {
    /// An eighth of `cache_bytes` is for footers. A share is exceeded only by a single block that is larger, and by
    /// footers of more than 64 KiB, whose size is not known before they are read.
    pub fn new(bucket: Arc<dyn Bucket>, cache_bytes: u64) -> Self {
        Self { bucket, footers: Cache::new(cache_bytes / 8), blocks: Cache::new(cache_bytes - cache_bytes / 8) }
    }

    /// Returns the memory of the cache, with the reads in flight.
    pub fn cached_bytes(&self) -> u64 {
        self.footers.bytes() + self.blocks.bytes()
    }

    /// Loads the block that has `offset` into the cache, and keeps it there for a read that follows soon. Returns the
    /// footer for [`read_in`](Self::read_in).
    pub async fn load(&self, tier: &Tier, offset: Offset) -> Result<Arc<Footer>, TierError> {
        let (footer, index) = self.find_block(tier, offset).await?;
        let key = &footer.fields.key;
        let entry = &footer.fields.blocks[index];
        let block = (key.clone(), entry.section.position);
        self.blocks.reserve(&block, entry.section.bytes, || self.load_block(key, entry)).await?;
        Ok(footer)
    }

    /// Returns the footer of the object that has `offset`, and the index of the block.
    async fn find_block(&self, tier: &Tier, offset: Offset) -> Result<(Arc<Footer>, usize), TierError> {
        let out_of_range = || TierError::OutOfRange { offset, start: tier.start, end: tier.end() };
        if offset < tier.start {
            return Err(out_of_range());
        }
        let footer = self.find_object(tier, Wanted::offset(offset)).await?.ok_or_else(out_of_range)?;
        let index = footer.fields.blocks.partition_point(|entry| entry.end <= offset);
        if index == footer.fields.blocks.len() {
            return Err(lacks(&footer.fields.key, offset));
        }
        Ok((footer, index))
    }

    /// Returns batches of one block, from the one that has `offset`. They have at most `bytes_max`, unless the first
    /// one alone has more. The future is ready immediately if the cache has the block, and the footers that lead to it.
    pub async fn read(&self, tier: &Tier, offset: Offset, bytes_max: usize) -> Result<TierRecords, TierError> {
        self.read_in(tier, &self.find_block(tier, offset).await?.0, offset, bytes_max).await
    }

    /// Does the same as [`read`](Self::read), in the object with this footer. It needs only the block in the cache.
    pub async fn read_in(
        &self,
        tier: &Tier,
        footer: &Footer,
        offset: Offset,
        bytes_max: usize,
    ) -> Result<TierRecords, TierError> {
        let key = &footer.fields.key;
        let blocks = &footer.fields.blocks;
        let missing = || lacks(key, offset);
        let index = blocks.partition_point(|entry| entry.end <= offset);
        let (entry, later) = blocks[index..].split_first().ok_or_else(missing)?;
        let cached = (key.clone(), entry.section.position);
        let block = self.blocks.reserve(&cached, entry.section.bytes, || self.load_block(key, entry)).await?;
        let mut headers = block.headers().skip_while(|(_, header)| header.next_offset() <= offset);
        let (from, first) = headers.next().filter(|(_, header)| header.base_offset <= offset).ok_or_else(missing)?;
        let fitting = headers.take_while(|(position, header)| position + header.total_len() - from <= bytes_max);
        let (position, last) = fitting.last().unwrap_or((from, first));
        let end = last.next_offset();
        if end < entry.end {
            // A reader that only takes a look causes no further requests.
            self.blocks.hold(&cached);
        } else {
            self.blocks.pass(&cached);
            self.read_ahead(tier, key, later);
        }
        let batches = block.batches.slice(from..position + last.total_len());
        Ok(TierRecords {
            // A small slice would keep the whole block in memory, outside of the cache's limit.
            batches: if batches.len() < block.batches.len() / 2 { Bytes::copy_from_slice(&batches) } else { batches },
            end,
            aborted: block.aborted().filter(|aborted| aborted.overlaps(offset, end)).collect(),
        })
    }

    /// Returns the first batch that ends after `from` and after the tier's start, and whose greatest timestamp is at
    /// least `timestamp`. Timestamps need not be in order.
    pub async fn first_batch_since(
        &self,
        tier: &Tier,
        from: Offset,
        timestamp: TimestampMs,
    ) -> Result<Option<Batch>, TierError> {
        let mut wanted = Wanted { timestamp, ..Wanted::offset(from.max(tier.start)) };
        while let Some(footer) = self.find_object(tier, wanted).await? {
            let key = &footer.fields.key;
            let is_wanted = |end: Offset, greatest: TimestampMs| end > wanted.offset && greatest >= timestamp;
            for entry in footer.fields.blocks.iter().filter(|entry| is_wanted(entry.end, entry.max_timestamp)) {
                let block = self.block(key, entry).await?;
                let found = block.headers().find(|(_, header)| is_wanted(header.next_offset(), header.max_timestamp));
                if let Some((position, header)) = found {
                    let batch = Batch::from_bytes(block.batches.slice(position..position + header.total_len()));
                    return batch.map(Some).map_err(|error| TierError::corrupt(key, error));
                }
            }
            // The batches with such a timestamp lie before the offset.
            wanted.offset = footer.end();
        }
        Ok(None)
    }

    /// Returns the bytes of batches in the objects that end after the tier's start.
    pub async fn size(&self, tier: &Tier) -> Result<u64, TierError> {
        let Some(oldest) = self.find_object(tier, Wanted::offset(tier.start)).await? else { return Ok(0) };
        Ok(self.footer(&tier.newest).await?.run().uploaded_bytes.saturating_sub(oldest.fields.uploaded_before))
    }

    /// Returns the start of the tier without its oldest objects that have only records before `cutoff`. If an object's
    /// greatest timestamp is missing or after `now`, the time of its upload counts.
    pub async fn start_by_time(&self, tier: &Tier, cutoff: TimestampMs, now: TimestampMs) -> Result<Offset, TierError> {
        self.start_at(tier, Wanted { retained_from: cutoff, now, ..Wanted::offset(tier.start) }).await
    }

    /// Returns the start of the tier without as many of its oldest objects as leave at least `bytes` of batches.
    pub async fn start_by_size(&self, tier: &Tier, bytes: u64) -> Result<Offset, TierError> {
        let uploaded = self.footer(&tier.newest).await?.run().uploaded_bytes;
        let uploaded_bytes = (uploaded + 1).saturating_sub(bytes);
        self.start_at(tier, Wanted { uploaded_bytes, ..Wanted::offset(tier.start) }).await
    }

    /// Returns the latest cutoff for which [`start_by_time`](Self::start_by_time) keeps all objects.
    pub async fn oldest_written_at(&self, tier: &Tier, now: TimestampMs) -> Result<TimestampMs, TierError> {
        Ok(self.find_block(tier, tier.start).await?.0.run().retained_from(now))
    }

    async fn start_at(&self, tier: &Tier, first_kept: Wanted) -> Result<Offset, TierError> {
        Ok(self.find_object(tier, first_kept).await?.map_or(tier.end(), |footer| footer.start()).max(tier.start))
    }

    /// Returns the object that has `offset`, which must lie in the tier. Reads only the footers that lead to the
    /// object.
    pub async fn object_at(&self, tier: &Tier, offset: Offset) -> Result<ObjectRef, TierError> {
        let mut object = tier.newest.clone();
        loop {
            let footer = self.footer(&object).await?;
            match footer.fields.earlier.iter().find(|run| run.last.key.end > offset) {
                Some(run) if run.level > 0 => object = run.last.clone(),
                Some(run) => return Ok(run.last.clone()),
                None => return Ok(object),
            }
        }
    }

    /// Returns the footer of an object.
    pub async fn footer(&self, object: &ObjectRef) -> Result<Arc<Footer>, TierError> {
        self.footers.get(&object.key, TAIL_BYTES.min(object.bytes), || self.load_footer(object)).await
    }

    fn load_footer(&self, object: &ObjectRef) -> Load<Arc<Footer>> {
        let bucket = Arc::clone(&self.bucket);
        let object = object.clone();
        Box::pin(async move {
            let footer = Footer::read(&*bucket, &object).await?;
            let bytes = footer.encoded_bytes;
            Ok((Arc::new(footer), bytes))
        })
    }

    /// Returns the footer of the first object that is wanted. `wanted.offset` must not lie before the tier's start.
    async fn find_object(&self, tier: &Tier, mut wanted: Wanted) -> Result<Option<Arc<Footer>>, TierError> {
        let mut object = tier.newest.clone();
        while wanted.offset < tier.end() {
            let footer = self.footer(&object).await?;
            if let Some(run) = footer.fields.earlier.iter().find(|run| wanted.may_be_in(run)) {
                object = run.last.clone();
            } else if wanted.may_be_in(&footer.run()) {
                return Ok(Some(footer));
            } else {
                // The run has got its greatest timestamp from an object before the offset, or from one in the future.
                (wanted.offset, object) = (footer.end(), tier.newest.clone());
            }
        }
        Ok(None)
    }

    async fn block(&self, key: &ObjectKey, entry: &BlockEntry) -> Result<Block, TierError> {
        let block = (key.clone(), entry.section.position);
        self.blocks.get(&block, entry.section.bytes, || self.load_block(key, entry)).await
    }

    fn load_block(&self, key: &ObjectKey, entry: &BlockEntry) -> Load<Block> {
        let bucket = Arc::clone(&self.bucket);
        let key = key.clone();
        let entry = *entry;
        Box::pin(async move { Ok((entry.read(&*bucket, &key).await?, entry.section.bytes)) })
    }
}

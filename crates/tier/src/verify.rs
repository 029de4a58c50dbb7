//! Checks that a tier is complete and reads snapshots, for restores. Verifies the bytes of objects, for the scrubber.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use highwater_record::{Batch, split};
use highwater_types::Offset;

use crate::listing::list;
use crate::object::Run;
use crate::{Bucket, BucketError, Directory, Footer, ObjectKey, ObjectRef, TierError};

/// Offsets whose objects all exist, have their sizes, and can be found from the newest of them.
#[derive(Debug)]
pub struct IntactRange {
    pub start: Offset,
    pub newest: Footer,
    /// The directories that have these objects. There are several if the topic was restored.
    pub directories: BTreeSet<Directory>,
    /// The error for the object that ends at `start`, if that is missing or corrupt.
    pub gap: Option<TierError>,
    /// The last object that the check has looked at, and the runs before it.
    checked_to: ObjectKey,
    unchecked: Vec<Run>,
}

/// Finds the intact ranges of a tier. Lists each directory once, reads about one footer of 32, and reads no records.
pub struct TierCheck<'a> {
    bucket: &'a dyn Bucket,
    /// The offsets before this one are not of interest.
    start: Offset,
    sizes: BTreeMap<Directory, BTreeMap<ObjectKey, u64>>,
}

impl<'a> TierCheck<'a> {
    pub fn new(bucket: &'a dyn Bucket, start: Offset) -> Self {
        Self { bucket, start, sizes: BTreeMap::new() }
    }

    /// Returns the longest range that ends with `newest`.
    pub async fn range_ending_with(&mut self, newest: Footer) -> Result<IntactRange, BucketError> {
        let checked_to = newest.fields.key.clone();
        let unchecked = newest.fields.earlier.clone();
        let directories = [checked_to.directory.clone()].into();
        let mut range = IntactRange { start: newest.start(), newest, directories, gap: None, checked_to, unchecked };
        while let Some(Run { last, level, .. }) = range.unchecked.pop() {
            (range.start, range.checked_to) = (last.key.end, last.key.clone());
            if range.start <= self.start {
                break;
            }
            // Only its footer tells where the first object of a list starts, and whether others lie before it.
            match self.check_object(&last, level > 0 || range.unchecked.is_empty()).await {
                Ok(Some(footer)) => (range.start, range.unchecked) = (footer.start(), footer.fields.earlier),
                Ok(None) => {}
                Err(TierError::Bucket(error)) => return Err(error),
                Err(lost) => return Ok(IntactRange { gap: Some(lost), ..range }),
            }
            range.directories.insert(last.key.directory);
        }
        Ok(IntactRange { start: range.start.max(self.start), ..range })
    }

    /// Returns the last range before `later`.
    pub async fn range_before(&mut self, later: &IntactRange) -> Result<Option<IntactRange>, BucketError> {
        let mut next = later.checked_to.clone();
        while later.start > self.start {
            // A lost footer hides the other objects of its run, so the listing is searched too.
            let is_earlier = |key: &ObjectKey| key.attempt() < next.attempt() && key.end < next.end;
            let listed = self.sizes(&next.directory).await?.iter();
            let listed = listed.filter(|(key, _)| is_earlier(key) && key.end <= later.start);
            let listed = listed.max_by_key(|(key, _)| key.attempt());
            let listed = listed.map(|(key, bytes)| ObjectRef { key: key.clone(), bytes: *bytes });
            let named = later.unchecked.iter().rfind(|run| run.last.key.end < next.end).map(|run| run.last.clone());
            let object = listed.into_iter().chain(named).max_by_key(|object| object.key.end);
            let Some(object) = object.filter(|object| object.key.end > self.start) else { break };
            match self.check_object(&object, true).await {
                Ok(Some(footer)) => return self.range_ending_with(footer).await.map(Some),
                Err(TierError::Bucket(error)) => return Err(error),
                Ok(None) | Err(_) => next = object.key,
            }
        }
        Ok(None)
    }

    async fn check_object(&mut self, object: &ObjectRef, reads_footer: bool) -> Result<Option<Footer>, TierError> {
        let ObjectRef { key, bytes } = object;
        match self.sizes(&key.directory).await.map_err(TierError::Bucket)?.get(key) {
            None => Err(TierError::Missing(key.clone())),
            Some(found) if found != bytes => Err(TierError::corrupt(key, format!("it has {found} bytes, not {bytes}"))),
            Some(_) if reads_footer => Footer::read(self.bucket, object).await.map(Some),
            Some(_) => Ok(None),
        }
    }

    async fn sizes(&mut self, directory: &Directory) -> Result<&BTreeMap<ObjectKey, u64>, BucketError> {
        Ok(match self.sizes.entry(directory.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let (_, objects) = list(self.bucket, directory).await?;
                unknown.insert(objects.into_iter().map(|object| (object.key, object.bytes)).collect())
            }
        })
    }
}

impl Footer {
    /// Reads the batches of the block that has `offset`, from the one that has it. Bypasses the cache.
    pub async fn read_batches(&self, bucket: &dyn Bucket, offset: Offset) -> Result<Vec<Batch>, TierError> {
        let key = &self.fields.key;
        let blocks = &self.fields.blocks;
        let entry = blocks.get(blocks.partition_point(|entry| entry.end <= offset));
        let entry = entry.ok_or(TierError::OutOfRange { offset, start: self.start(), end: self.end() })?;
        let mut batches =
            split(entry.read(bucket, key).await?.batches).map_err(|error| TierError::corrupt(key, error))?;
        batches.retain(|batch| batch.header().next_offset() > offset);
        Ok(batches)
    }

    /// Checks the CRCs of the blocks from the one that has `offset`, and that of the producer states with the last
    /// block. Bypasses the cache. Its one request has the blocks that begin within `bytes_max`, and at least one.
    ///
    /// Returns the offset after these blocks, and the bytes that were read.
    pub async fn verify_blocks(
        &self,
        bucket: &dyn Bucket,
        offset: Offset,
        bytes_max: u64,
    ) -> Result<(Offset, u64), TierError> {
        let key = &self.fields.key;
        let blocks = &self.fields.blocks[self.fields.blocks.partition_point(|entry| entry.end <= offset)..];
        let first = blocks.first().ok_or(TierError::OutOfRange { offset, start: self.start(), end: self.end() })?;
        let from = first.section.position;
        let blocks = &blocks[..blocks.partition_point(|entry| entry.section.position - from < bytes_max).max(1)];
        let end = blocks[blocks.len() - 1].end;
        let producers = (end == self.end()).then_some(self.fields.producers);
        let sections = || blocks.iter().map(|entry| entry.section).chain(producers);
        let length: u64 = sections().map(|section| section.bytes).sum();
        let read = bucket.get(&key.to_string(), from..from + length).await;
        let mut bytes = read.map_err(|error| TierError::of_get(key, error))?;
        sections().try_for_each(|section| section.check(&bytes.split_to(section.bytes as usize), key))?;
        Ok((end, length))
    }
}

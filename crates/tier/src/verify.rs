//! Checks that a tier is complete, and reads snapshots. Restores need both.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use highwater_record::{Batch, split};
use highwater_types::Offset;

use crate::{Bucket, BucketError, Footer, ObjectRef, TierError};

/// An object of a tier that is missing or corrupt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostObject {
    /// The offset after the object's last record.
    pub end: Offset,
    pub error: TierError,
}

/// Returns the last object between `start` and `newest` that is missing, or has a wrong size. Reads about one footer of 32,
/// and no records.
pub async fn find_lost_object(
    bucket: &dyn Bucket,
    newest: &Footer,
    start: Offset,
) -> Result<Option<LostObject>, BucketError> {
    let mut directories = BTreeMap::new();
    let mut runs = newest.fields.earlier.clone();
    while let Some(run) = runs.pop().filter(|run| run.last.key.end > start) {
        let ObjectRef { key, bytes } = &run.last;
        let sizes: &mut BTreeMap<String, u64> = match directories.entry(key.directory.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let listed = bucket.list(key.directory.as_str()).await?;
                unknown.insert(listed.into_iter().map(|listed| (listed.key, listed.bytes)).collect())
            }
        };
        let checked = match sizes.get(&key.to_string()) {
            None => Err(TierError::Missing(key.clone())),
            Some(found) if found != bytes => Err(TierError::corrupt(key, format!("it has {found} bytes, not {bytes}"))),
            Some(_) if run.level == 0 => Ok(()),
            Some(_) => Footer::read(bucket, &run.last).await.map(|footer| runs = footer.fields.earlier),
        };
        match checked {
            Ok(()) => {}
            Err(TierError::Bucket(error)) => return Err(error),
            Err(error) => return Ok(Some(LostObject { end: key.end, error })),
        }
    }
    Ok(None)
}

impl Footer {
    /// Reads the batches of the block that has `offset`, from the one that has it. Bypasses the cache.
    pub async fn read_batches(&self, bucket: &dyn Bucket, offset: Offset) -> Result<Vec<Batch>, TierError> {
        let (key, blocks) = (&self.fields.key, &self.fields.blocks);
        let entry = blocks.get(blocks.partition_point(|entry| entry.end <= offset));
        let entry = entry.ok_or(TierError::OutOfRange { offset, start: self.start(), end: self.end() })?;
        let mut batches =
            split(entry.read(bucket, key).await?.batches).map_err(|error| TierError::corrupt(key, error))?;
        batches.retain(|batch| batch.header().next_offset() > offset);
        Ok(batches)
    }
}

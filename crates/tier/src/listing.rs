//! Finds the start, the newest object and the expired objects of a tier by keys alone. Ignores keys of another form.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use highwater_types::Offset;

use crate::{Bucket, BucketError, Directory, ObjectKey, ObjectRef};

/// An [`Expiry`] remembers this many objects of a listing, and one more for each hundred that it has listed. A request
/// lists 1,000 objects, so a tier of any length needs at most about one request for ten objects that expire.
const REMEMBERED_MIN: usize = 64;

/// A tier as its directory shows it, for when the metadata is lost or out of date.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    /// The highest start that [`Expiry::write_start`] has written. No object that ends after it was deleted on purpose.
    pub start: Offset,
    /// The objects that end after `start`, the latest attempt first.
    ///
    /// That attempt may never have been committed. It is a valid end of the tier nevertheless: it has only committed
    /// records, and builds on all objects that were committed when it began.
    pub objects: Vec<ObjectRef>,
    /// The other objects, in the same order. They await their deletion, or were brought back from the bucket's
    /// versions.
    pub expired: Vec<ObjectRef>,
}

/// Lists the objects of one partition.
pub async fn list_directory(bucket: &dyn Bucket, directory: &Directory) -> Result<Listing, BucketError> {
    let (starts, mut objects) = list(bucket, directory).await?;
    let start = starts.into_iter().max().unwrap_or(Offset::ZERO);
    objects.sort_by_key(|object| Reverse((object.key.attempt(), object.key.end)));
    let (objects, expired) = objects.into_iter().partition(|object| object.key.end > start);
    Ok(Listing { start, objects, expired })
}

/// Deletes the expired objects of one directory. Stores bill a listing like an upload, so one listing serves many
/// calls.
pub struct Expiry {
    directory: Directory,
    /// The start markers that are known to exist.
    starts: BTreeSet<Offset>,
    /// `None`: the directory has to be listed.
    listed: Option<OldestObjects>,
}

/// All objects that end at or before `end`, except those with `kept` offsets.
struct OldestObjects {
    keys: VecDeque<ObjectKey>,
    end: Offset,
    kept: Vec<Range<Offset>>,
}

impl Expiry {
    pub fn new(directory: Directory) -> Self {
        Self { directory, starts: BTreeSet::new(), listed: None }
    }

    /// Returns whether the bucket is known to state this start, or a later one.
    pub fn has_start(&self, start: Offset) -> bool {
        self.starts.last() >= Some(&start)
    }

    /// Notes in the bucket that the records before `start` are deleted. `start` must be committed, and may be out of
    /// date.
    pub async fn write_start(&mut self, bucket: &dyn Bucket, start: Offset) -> Result<(), BucketError> {
        if !self.has_start(start) {
            bucket.put(&start_key(&self.directory, start), Vec::new()).await?;
            self.starts.insert(start);
        }
        Ok(())
    }

    /// Deletes the objects that end at or before the start of `tier`, oldest first, and returns their number. Those of
    /// attempts that were never committed are among them. An object stays if its last record is in a range of `kept`.
    ///
    /// `tier` must be committed, and may be out of date. Its start is written first.
    pub async fn delete(
        &mut self,
        bucket: &dyn Bucket,
        tier: Range<Offset>,
        kept: &[Range<Offset>],
    ) -> Result<usize, BucketError> {
        let start = tier.start;
        let mut listed = match self.listed.take().filter(|listed| start <= listed.end && listed.kept == kept) {
            Some(listed) => listed,
            None => self.list_oldest(bucket, tier, kept).await?,
        };
        let mut deleted = 0;
        while let Some(key) = listed.keys.pop_front_if(|key| key.end <= start) {
            self.write_start(bucket, start).await?;
            bucket.delete(&key.to_string()).await?;
            deleted += 1;
        }
        while self.has_start(start)
            && let Some(outdated) = self.starts.first().copied().filter(|written| *written < start)
        {
            bucket.delete(&start_key(&self.directory, outdated)).await?;
            self.starts.pop_first();
        }
        self.listed = Some(listed);
        Ok(deleted)
    }

    async fn list_oldest(
        &mut self,
        bucket: &dyn Bucket,
        tier: Range<Offset>,
        kept: &[Range<Offset>],
    ) -> Result<OldestObjects, BucketError> {
        let (starts, mut objects) = list(bucket, &self.directory).await?;
        self.starts = starts.into_iter().collect();
        objects.retain(|object| !kept.iter().any(|kept| kept.contains(&object.key.end.plus(-1))));
        let expired = objects.partition_point(|object| object.key.end <= tier.start);
        let count = expired + REMEMBERED_MIN + objects.len() / 100;
        let end = objects.get(count).map_or(tier.end, |forgotten| tier.end.min(forgotten.key.end.plus(-1)));
        let keys = objects.drain(..).take(count).map(|object| object.key).collect();
        Ok(OldestObjects { keys, end, kept: kept.to_vec() })
    }
}

fn start_key(directory: &Directory, start: Offset) -> String {
    format!("{}/start-{:020}", directory.as_str(), start.get())
}

/// Returns the start markers, and the objects in the order of their ends.
pub(crate) async fn list(
    bucket: &dyn Bucket,
    directory: &Directory,
) -> Result<(Vec<Offset>, Vec<ObjectRef>), BucketError> {
    let mut starts = Vec::new();
    let mut objects = Vec::new();
    for listed in bucket.list(directory.as_str()).await? {
        let start = listed.key.rsplit('-').next().and_then(|digits| digits.parse().ok()).map(Offset::new);
        starts.extend(start.filter(|start| start_key(directory, *start) == listed.key));
        let key = listed.key.parse().ok().filter(|key: &ObjectKey| key.directory == *directory);
        objects.extend(key.map(|key| ObjectRef { key, bytes: listed.bytes }));
    }
    Ok((starts, objects))
}

//! Finds the start, the newest object and the expired objects of a tier by keys alone. Ignores keys of another form.

use std::cmp::Reverse;

use highwater_types::Offset;

use crate::{Bucket, BucketError, Directory, ObjectKey, ObjectRef};

/// A tier as its directory shows it, for when the metadata is lost or out of date.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    /// The highest start that [`write_start`] has written. No object that ends after it was deleted on purpose.
    pub start: Offset,
    /// The objects that end after `start`, the latest attempt first.
    ///
    /// That attempt may never have been committed. It is a valid end of the tier nevertheless: it has only committed
    /// records, and builds on all objects that were committed when it began.
    pub objects: Vec<ObjectRef>,
}

/// Lists the objects of one partition.
pub async fn list_directory(bucket: &dyn Bucket, directory: &Directory) -> Result<Listing, BucketError> {
    let (starts, mut objects) = list(bucket, directory).await?;
    let start = starts.into_iter().max().unwrap_or(Offset::ZERO);
    objects.retain(|object| object.key.end > start);
    objects.sort_by_key(|object| Reverse((object.key.attempt(), object.key.end)));
    Ok(Listing { start, objects })
}

/// Notes in the bucket that the records before `start` are deleted. `start` must be committed, and may be out of date.
pub async fn write_start(bucket: &dyn Bucket, directory: &Directory, start: Offset) -> Result<(), BucketError> {
    bucket.put(&start_key(directory, start), Vec::new()).await
}

/// Deletes the objects in `directory` that end at or before `start`, oldest first, and returns their number. Those of
/// attempts that were never committed are among them. `start` is as for [`write_start`], and is written first.
pub async fn delete_expired(bucket: &dyn Bucket, directory: &Directory, start: Offset) -> Result<usize, BucketError> {
    let (starts, mut expired) = list(bucket, directory).await?;
    expired.retain(|object| object.key.end <= start);
    if starts.iter().all(|written| *written < start) {
        if expired.is_empty() {
            return Ok(0);
        }
        write_start(bucket, directory, start).await?;
    }
    let outdated = starts.into_iter().filter(|written| *written < start).map(|written| start_key(directory, written));
    let keys: Vec<String> = expired.iter().map(|object| object.key.to_string()).chain(outdated).collect();
    for key in keys {
        bucket.delete(&key).await?;
    }
    Ok(expired.len())
}

fn start_key(directory: &Directory, start: Offset) -> String {
    format!("{}/start-{:020}", directory.as_str(), start.get())
}

async fn list(bucket: &dyn Bucket, directory: &Directory) -> Result<(Vec<Offset>, Vec<ObjectRef>), BucketError> {
    let (mut starts, mut objects) = (Vec::new(), Vec::new());
    for listed in bucket.list(directory.as_str()).await? {
        let start = listed.key.rsplit('-').next().and_then(|digits| digits.parse().ok()).map(Offset::new);
        starts.extend(start.filter(|start| start_key(directory, *start) == listed.key));
        let key = listed.key.parse().ok().filter(|key: &ObjectKey| key.directory == *directory);
        objects.extend(key.map(|key| ObjectRef { key, bytes: listed.bytes }));
    }
    Ok((starts, objects))
}

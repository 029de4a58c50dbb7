//! Finds the newest and the expired objects of a partition by their keys alone. Ignores keys of another form.

use crate::{Bucket, BucketError, Directory, ObjectKey, ObjectRef, Tier};

/// Returns the object of the latest attempt, for a tier of which the metadata is lost or out of date.
///
/// That attempt may never have been committed. It is a valid end of the tier nevertheless: it has only committed records,
/// and builds on the newest object that was committed when it began.
pub async fn find_newest(bucket: &dyn Bucket, directory: &Directory) -> Result<Option<ObjectRef>, BucketError> {
    Ok(list(bucket, directory).await?.into_iter().max_by_key(|object| (object.key.attempt(), object.key.end)))
}

/// Deletes the objects in `directory` that end at or before the tier's start, oldest first, and returns their number.
/// Those of attempts that were never committed are among them.
///
/// `tier` must be committed, and may be out of date. Its newest object and all later attempts stay, because one of them
/// says where the partition continues. So do the objects in other directories, which belong to another topic or cluster.
pub async fn delete_expired(bucket: &dyn Bucket, directory: &Directory, tier: &Tier) -> Result<usize, BucketError> {
    let newest = &tier.newest.key;
    if newest.directory != *directory {
        return Ok(0);
    }
    let mut expired = list(bucket, directory).await?;
    expired.retain(|object| object.key.end <= tier.start && object.key.attempt() < newest.attempt());
    for object in &expired {
        bucket.delete(&object.key.to_string()).await?;
    }
    Ok(expired.len())
}

async fn list(bucket: &dyn Bucket, directory: &Directory) -> Result<Vec<ObjectRef>, BucketError> {
    let objects = bucket.list(directory.as_str()).await?.into_iter().filter_map(|listed| {
        let key = listed.key.parse().ok().filter(|key: &ObjectKey| key.directory == *directory)?;
        Some(ObjectRef { key, bytes: listed.bytes })
    });
    Ok(objects.collect())
}

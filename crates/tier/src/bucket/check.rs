//! Finds a wrong bucket, wrong credentials or a missing permission before any record depends on them.

use bytes::Bytes;

use super::{Bucket, BucketError, BucketErrorKind, Operation};

/// No cluster has this directory: in the names of clusters' directories, two hexadecimal digits follow each dot.
const DIRECTORY: &str = ".probes";
const CONTENT: Bytes = Bytes::from_static(b"Highwater checks its permissions with this object. It can be deleted.\n");

/// Makes each call that a tier needs, with a small object that it deletes again. Returns the first call that fails.
/// `nonce` is a random number, so that several brokers can check concurrently.
pub async fn check_bucket(bucket: &dyn Bucket, nonce: u64) -> Result<(), BucketError> {
    let directory = format!("{DIRECTORY}/{nonce:016x}");
    let key = format!("{directory}/probe");
    bucket.put(&key, vec![CONTENT]).await?;
    let checked = check_object(bucket, &directory, &key).await;
    checked.and(bucket.delete(&key).await)
}

/// Makes the calls that a broker needs if it only reads the bucket. Returns the first call that fails.
pub async fn check_readable(bucket: &dyn Bucket) -> Result<(), BucketError> {
    match crate::list_catalogs(bucket, None).await?.pop() {
        Some(catalog) => bucket.get(&catalog.key.to_string(), 0..1).await.map(drop),
        None => Ok(()),
    }
}

async fn check_object(bucket: &dyn Bucket, directory: &str, key: &str) -> Result<(), BucketError> {
    let wrong = |operation, message: &str| {
        Err(BucketError { operation, target: key.to_owned(), kind: BucketErrorKind::Failed, message: message.into() })
    };
    if bucket.get(key, 1..9).await? != CONTENT[1..9] {
        return wrong(Operation::GetObject, "the response differs from the bytes that were written");
    }
    if !bucket.list(directory).await?.iter().any(|listed| listed.key == key) {
        return wrong(Operation::ListObjects, "a new object is not listed; the store must be strongly consistent");
    }
    bucket.begin_upload(key).await?.abort().await?;
    let mut upload = bucket.begin_upload(key).await?;
    upload.put_part(vec![CONTENT]).await?;
    upload.complete().await
}

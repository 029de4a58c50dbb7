//! The interface to an object store, and its implementations. All of them pass `tests/tier/conformance.rs`.

mod check;
mod http;
mod progress;
mod proxy;
mod simulated;
mod store;
mod url;

pub use check::{check_bucket, check_readable};
pub use proxy::ProxyNet;
pub use simulated::{BucketFaults, SimulatedBucket};
pub use store::{StoreBucket, StoreOptions};
pub use url::{BucketUrl, InvalidBucket, StoreApi};

use std::fmt;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;

/// A store of objects, each with a key such as `a/b/c`.
///
/// An object appears completely or not at all. Once a write has succeeded, the object is durable, and all later reads
/// and listings see it. A write that has failed may have taken effect, or may still do so. A call that makes no
/// progress times out.
#[async_trait]
pub trait Bucket: Send + Sync + 'static {
    /// Writes an object that consists of `chunks`, with one request.
    async fn put(&self, key: &str, chunks: Vec<Bytes>) -> Result<(), BucketError>;

    /// Begins to write an object in several parts.
    async fn begin_upload(&self, key: &str) -> Result<Box<dyn Upload>, BucketError>;

    /// Returns exactly the bytes in `range`, which must not be empty.
    async fn get(&self, key: &str, range: Range<u64>) -> Result<Bytes, BucketError>;

    /// Returns the objects whose keys begin with `directory` and a slash, sorted by key.
    async fn list(&self, directory: &str) -> Result<Vec<Listed>, BucketError>;

    /// Deletes an object. Succeeds if it does not exist.
    async fn delete(&self, key: &str) -> Result<(), BucketError>;
}

impl fmt::Debug for dyn Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Bucket")
    }
}

/// An object that is written in parts (S3's multipart upload). It is invisible until it is completed.
#[async_trait]
pub trait Upload: Send {
    /// Adds a part. All parts but the last must have the same size, of at least 5 MiB.
    async fn put_part(&mut self, chunks: Vec<Bytes>) -> Result<(), BucketError>;

    async fn complete(&mut self) -> Result<(), BucketError>;

    /// Frees the parts. A store keeps those of an upload that is neither completed nor aborted, and bills them.
    async fn abort(&mut self) -> Result<(), BucketError>;
}

/// An object in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    pub key: String,
    pub bytes: u64,
}

/// A call to a bucket. The names are those of S3's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    PutObject,
    CreateMultipartUpload,
    UploadPart,
    CompleteMultipartUpload,
    AbortMultipartUpload,
    GetObject,
    ListObjects,
    DeleteObject,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A call to a bucket has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{operation} of {target} has failed: {message}")]
pub struct BucketError {
    pub operation: Operation,
    /// The URL of the object or directory.
    pub target: String,
    pub kind: BucketErrorKind,
    /// The store's error message, or the reason why no response came.
    pub message: String,
}

/// The kinds of failures that callers tell apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketErrorKind {
    /// The object does not exist, or the bucket.
    NotFound,
    /// The object ends before the end of the requested range.
    TooShort,
    /// The credentials or the region are wrong, or a permission is missing.
    Denied,
    /// Anything else, such as a timeout. It is unknown whether a write has taken effect.
    Failed,
}

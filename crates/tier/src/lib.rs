//! The records of partitions in an object store. `docs/internals/tier.md` has the design.
//!
//! The *tier* of a partition is the range of its offsets that is in a [`Bucket`]. It consists of objects that are never
//! changed. Each object ends with a [`Footer`] that also leads to all earlier objects, so the newest object describes
//! the whole tier. An [`ObjectWriter`] adds an object, and a [`TierReader`] reads records.
//!
//! This crate does not know which object is the newest. Its caller states that, in a [`Tier`].
//!
//! **Invariants**
//! - The objects of a tier follow each other without a gap or an overlap.
//! - No byte is returned before its CRC is checked. A corrupt or missing object is an error, and is never skipped.
//! - An object is deleted only because it ends at or before the tier's start, and never because no footer names it.

mod bucket;
mod error;
mod listing;
mod object;
mod reader;

pub use bucket::{
    Bucket, BucketError, BucketErrorKind, BucketFaults, BucketUrl, InvalidBucket, Listed, Operation, S3Options,
    SimulatedBucket, StoreBucket, Upload, check_bucket,
};
pub use error::TierError;
pub use listing::{delete_expired, find_newest};
pub use object::{
    Aborted, Directory, EndState, Footer, FooterError, InvalidKey, ObjectKey, ObjectPlan, ObjectRef, ObjectWriter,
    PART_BYTES, UploadError,
};
pub use reader::{Tier, TierReader, TierRecords};

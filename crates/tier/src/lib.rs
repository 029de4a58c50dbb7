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
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod bucket;
mod catalogs;
mod error;
mod listing;
mod object;
mod reader;
mod verify;

pub use bucket::{
    Bucket, BucketError, BucketErrorKind, BucketFaults, BucketUrl, InvalidBucket, Listed, Operation, ProxyNet,
    SimulatedBucket, StoreApi, StoreBucket, StoreOptions, Upload, check_bucket, check_readable,
};
pub use catalogs::{BackupName, CatalogKey, CatalogRef, expired_catalogs, list_catalogs};
pub use error::TierError;
pub use listing::{Expiry, Listing, list_directory};
pub use object::{
    Aborted, Directory, EndState, Footer, FooterError, InvalidKey, ObjectKey, ObjectPlan, ObjectRef, ObjectWriter,
    PART_BYTES, UploadError,
};
pub use reader::{Tier, TierReader, TierRecords};
pub use verify::{IntactRange, TierCheck};

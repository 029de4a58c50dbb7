//! The tests of buckets and tiers. Those that need an S3 server are ignored here, and `tests/s3/run.sh` runs them.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod backups;
mod cache;
mod conformance;
mod corruption;
mod histories;
mod links;
mod partition;
mod s3;
mod uploads;

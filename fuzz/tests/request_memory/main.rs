//! Counts the memory that a whole node allocates for one request. `grpc` and `kafka` inflate each string and each list
//! of all calls in turn, and `records` reads batches that are small only while they are compressed.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod grpc;
mod inflation;
mod kafka;
mod node;
mod records;
mod state;

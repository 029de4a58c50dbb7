//! The services that only other brokers call.

pub(crate) mod markers;
pub(crate) mod mirrors;
pub(crate) mod reports;
pub(crate) mod share_partitions;

//! The producer's background tasks: a supervisor, which follows the cluster's metadata and the delivery timeouts; a
//! sender for each broker that leads partitions; and, with idempotence, one that gets sessions.

pub(crate) mod produce_stream;
pub(crate) mod send;
pub(crate) mod session;
pub(crate) mod supervise;

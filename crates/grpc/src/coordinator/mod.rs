//! The Coordinator service, for groups and transactions.

pub(crate) mod service;
pub(crate) mod wire;

//! The services for administration.

pub(crate) mod access_wire;
pub(crate) mod backups;
pub(crate) mod check;
pub(crate) mod cluster_configs;
pub(crate) mod forward;
pub(crate) mod insight;
pub(crate) mod mirrors;
pub(crate) mod reassignment_wire;
pub(crate) mod service;
pub(crate) mod wire;

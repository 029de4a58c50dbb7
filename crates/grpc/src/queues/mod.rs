//! The Queues service, and its share sessions.

pub(crate) mod service;
pub(crate) mod share_fetch;
pub(crate) mod share_session;
pub(crate) mod wire;

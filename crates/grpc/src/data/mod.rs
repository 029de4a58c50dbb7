//! The Data service, and its streams of produce and fetch requests.

pub(crate) mod context;
pub(crate) mod error;
pub(crate) mod fetch_session;
pub(crate) mod produce_session;
pub(crate) mod quota_pause;
pub(crate) mod service;

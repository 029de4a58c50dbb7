//! The layers that a request passes before it reaches its service: authentication, limits and quotas.

pub(crate) mod budget_wait;
pub(crate) mod by_encoding;
pub(crate) mod login;
pub(crate) mod read_ahead;
pub(crate) mod request_count;
pub(crate) mod request_memory;
pub(crate) mod request_time;
mod waiting_request;

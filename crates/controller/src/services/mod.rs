//! The controller's gRPC services. They decode requests, pass them on and encode the responses. They make no
//! decisions.

mod applied_versions;
mod clocks;
mod controller;
mod convert;
mod metadata_redirect;
mod outbox;
mod request_memory;
mod revocations;
mod session;

pub(crate) use applied_versions::AppliedVersions;
pub(crate) use clocks::Clocks;
pub(crate) use controller::ControllerCalls;
pub(crate) use metadata_redirect::MetadataRedirect;
pub(crate) use request_memory::RequestMemory;

//! Tests of the gateway over gRPC. It runs in front of the fake cluster that the client's own tests use.
#![allow(clippy::unwrap_used)]

mod errors;
#[allow(dead_code, unused_imports, reason = "its other half is for the client's own tests")]
#[path = "../../../client/tests/scripted/fake/mod.rs"]
mod fake;
mod permissions;
mod publisher;
mod quotas;
mod read;
mod subscribe;
mod work;

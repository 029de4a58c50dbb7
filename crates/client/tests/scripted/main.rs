//! Tests of the client against a fake cluster (`fake`), whose brokers fail as scripted. A test that needs no
//! scripted error or timing, and inspects no request, belongs in `crates/server/src/tests/client`, with real brokers.
// Each test is one large future. That does no harm: it stays on the stack of its thread.
#![allow(clippy::unwrap_used, clippy::large_futures)]

mod administration;
mod client;
mod consumer;
mod fake;
mod group;
mod idempotence;
mod insight;
mod login;
mod producer;
mod queue;
mod read_guarantees;
mod spans;
mod tls;
mod transaction;

//! A web console that each broker serves: what is wrong, topics, records, groups, transactions, brokers,
//! events, users, ACLs and quotas.
//!
//! The server makes the HTML (`views`). A small script keeps open pages up to date, and the pages also work without it.
//! The program contains everything that a browser loads.
//!
//! **Invariants**
//! - A viewer sees and changes only what the ACLs allow. The console is protected in the same way as `broker.listen`:
//!   see [`ConsoleBroker`].
//! - Only a form of the console can change something, by POST: see `cross_site`. Each change has a preview and a line
//!   in the audit log: see `changes`.
//! - No record, name or header becomes HTML. The templates escape all text, and the browser runs no script but the
//!   console's own.
//! - Viewers do not slow producers down: the numbers of connections, requests and updates are bounded, and so are the
//!   records that are read for a page.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod assets;
mod changes;
mod context;
mod cross_site;
#[cfg(test)]
mod examples;
mod history;
mod overview;
mod page;
mod pages;
mod paging;
mod params;
mod problem;
mod records;
mod server;
mod updates;
mod views;

pub use context::{ConsoleBroker, ConsoleOptions, DECODED_BYTES_MAX};
pub use server::serve;

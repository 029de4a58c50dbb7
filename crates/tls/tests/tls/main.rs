//! TLS over loopback, with certificates that are created for each test.

#![allow(clippy::unwrap_used, reason = "tests fail by panics")]

mod certificates;
mod foreign_files;
mod harness;
mod modes;
mod open_connections;
mod pki;
mod rejections;
mod reload;
mod renewal;
mod streams;

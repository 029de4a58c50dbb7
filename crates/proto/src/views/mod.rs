//! Converts the administrative views to and from protobuf.

mod activity;
mod brokers;
mod configs;
mod events;
mod findings;
mod mirrors;
mod moves;
mod replicas;
mod stops;
#[cfg(test)]
mod tests;

use std::time::Duration;

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn microseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

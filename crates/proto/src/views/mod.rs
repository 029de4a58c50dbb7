//! Converts the administrative views to and from protobuf.

mod events;
mod findings;
#[cfg(test)]
mod tests;

//! Converts the administrative views to and from protobuf.

mod cluster;
mod insight;
mod mirrors;
mod moves;
#[cfg(test)]
mod tests;
mod topics;

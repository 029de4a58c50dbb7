//! Converts the administrative views to and from protobuf.

mod findings;
#[cfg(test)]
mod tests;

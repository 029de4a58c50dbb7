//! The network of `highwater-sim`. The package's other code is in that program and in its test programs.

#[path = "sim/net.rs"]
pub mod net;

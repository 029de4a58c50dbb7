//! The network of `highwater-sim`, and the format of its results. The package's other code is in that program and in
//! its test programs.

#[path = "sim/link.rs"]
pub mod link;
#[path = "sim/net.rs"]
pub mod net;
#[path = "sim/summary.rs"]
pub mod summary;

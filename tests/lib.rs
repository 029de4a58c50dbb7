//! The network of `highwater-sim`, and the format of its results. The package's other code is in that program and in
//! its test programs.

#![cfg(feature = "simulation")]

// Gives the simulator the same features of the dependencies as the tests.
use highwater_workspace_hack as _;

#[path = "sim/link.rs"]
pub mod link;
#[path = "sim/net.rs"]
pub mod net;
#[path = "sim/summary.rs"]
pub mod summary;

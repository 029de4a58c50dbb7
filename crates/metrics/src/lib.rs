//! The metrics of a node: counters and histograms for hot paths, the list of all names, and Prometheus' text
//! format (version 0.0.4).
//!
//! **Invariant**: counting takes a few relaxed atomic operations, without a lock or an allocation.
//!
//! **Invariant**: names of metrics are in [`families`] and nowhere else.
//!
//! **Invariant**: a [`Page`] states help and type of a metric once, however many components add samples to it.

mod counter;
pub mod families;
mod histogram;
mod page;

pub use counter::Counter;
pub use families::{Family, Kind};
pub use histogram::{Histogram, HistogramCounts};
pub use page::Page;

//! Feature levels keep older builds out of a cluster whose metadata they would misunderstand.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A number for the kinds of metadata that a build understands, like Kafka's `metadata.version` (KIP-584). Each level
/// includes all lower ones.
///
/// Each node states the highest level that it supports. The metadata has the level of the cluster, which only grows.
///
/// A change needs a new level if an older build would do harm by ignoring it. To add a level:
/// 1. Add a constant here, and make it [`SUPPORTED`](Self::SUPPORTED).
/// 2. Return it from `Record::required_level` in `highwater-metadata`, for the records that need it. The first decision
///    with such a record then raises the level of the cluster, or is rejected while a node is too old.
/// 3. Say in `docs/guides/upgrades.md` which change raises the level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeatureLevel(u32);

impl FeatureLevel {
    /// The lowest level that a cluster can have. Builds that state a lower one are rejected.
    pub const INITIAL: Self = Self(6);
    /// The highest level that this build supports.
    pub const SUPPORTED: Self = Self::INITIAL;

    pub const fn new(level: u32) -> Self {
        Self(level)
    }

    pub const fn get(self) -> u32 {
        self.0
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::INITIAL
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

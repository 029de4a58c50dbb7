//! Feature levels keep older builds out of a cluster whose metadata they would misunderstand.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A number for the kinds of metadata that a build understands, like Kafka's `metadata.version` (KIP-584). Each level
/// includes all lower ones.
///
/// Each node states the highest level that it supports. The metadata has the level of the cluster, which only
/// `highwater cluster finalize-upgrade` raises.
///
/// A change needs a new level if an older build would do harm by ignoring it. To add a level:
/// 1. Add a constant here, and make it [`SUPPORTED`](Self::SUPPORTED).
/// 2. Return it from `Record::required_level` in `highwater-metadata`, for the records that need it. A command with
///    such a record is rejected until the operator has finalized the upgrade. So what nodes do by themselves, such as
///    an election, must work without these records below the level.
/// 3. Say in `CHANGELOG.md` what becomes available with the level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeatureLevel(u32);

impl FeatureLevel {
    /// The lowest level that a cluster can have. Builds that state a lower one are rejected.
    pub const INITIAL: Self = Self(6);
    /// The level of 0.8.0.
    pub const V0_8: Self = Self(7);
    /// The highest level that this build supports.
    pub const SUPPORTED: Self = Self::V0_8;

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

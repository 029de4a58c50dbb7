//! The size of a run.
//!
//! Small runs try many schedules in little time. Large runs find the bugs that need a long history, or many workloads
//! and faults together.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::rng::Rng;

/// The chance that a seed is large.
const LARGE_PERCENT: u64 = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Size {
    /// Ten seconds with dense faults, two or four workloads, and only the hosts that these need.
    Small,
    /// Thirty seconds with up to all kinds of faults, about eight workloads, and all hosts.
    Large,
}

impl Size {
    pub fn draw(seed: u64) -> Self {
        if Rng::new(seed, "size").chance(LARGE_PERCENT) { Self::Large } else { Self::Small }
    }

    /// The length of the load, unless `--minutes` sets it.
    pub fn load(self) -> Duration {
        Duration::from_secs(match self {
            Self::Small => 10,
            Self::Large => 30,
        })
    }

    /// The chances, in percent, with which a seed has each kind of fault. The seed draws one of them.
    pub fn densities(self) -> [u64; 4] {
        match self {
            Self::Small => [12, 20, 28, 40],
            Self::Large => [12, 25, 35, 55],
        }
    }

    /// The numbers of actions in a minute. The seed draws one of them.
    pub fn intensities(self) -> [u64; 3] {
        match self {
            Self::Small => [36, 60, 90],
            Self::Large => [12, 24, 40],
        }
    }

    /// The factor by which the pauses of writers are longer than their drawn ones.
    pub fn slowdown(self) -> u32 {
        match self {
            Self::Small => 4,
            Self::Large => 1,
        }
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no size is hidden").get_name())
    }
}

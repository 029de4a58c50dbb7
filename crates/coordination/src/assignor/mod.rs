//! Server-side assignors: they decide which member of a group reads which partition.
//!
//! An assignor is a pure function of the members' subscriptions, the current assignment, and the racks of members and
//! replicas. In a consumer group, each partition with at least one subscriber is assigned to exactly one of its
//! subscribers. Where several assignments are equally good, a member in the rack of a replica is preferred (KIP-881).
//! Racks have no influence on the result if none are known, or if every member is in a rack of every partition's
//! replicas.
//!
//! A partition is *local* to a member if one of its replicas is in the member's rack.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::{MemberId, TopicPartition};

mod rack_locality;
mod racks;
mod range;
mod simple;
mod subscriptions;
mod table;
#[cfg(test)]
mod tests;
mod uniform;

pub use racks::Racks;
pub(crate) use simple::shared_assignment_size;
pub use simple::{SHARE_ASSIGNOR, assign_shared};
pub use subscriptions::{PartitionCounts, Subscriptions};

/// The partitions of each member.
pub type Assignment = BTreeMap<MemberId, BTreeSet<TopicPartition>>;

/// The assignors that a member can ask for by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Assignor {
    /// Gives all members the same number of partitions, or one more, if all subscribe to the same topics. Partitions
    /// stay where they are as far as possible. A partition also moves if that makes it local to its consumer and no
    /// other partition becomes remote.
    #[default]
    Uniform,
    /// Gives each member a contiguous range of partition numbers, topic by topic. Topics with equal partitions and
    /// subscribers are co-partitioned: partitions with the same number go to the same member. Local partitions take
    /// precedence over contiguous ranges.
    Range,
}

impl Assignor {
    /// Returns the assignor with this name. The empty name stands for the default. `None`: there is no such assignor.
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "" | "uniform" => Some(Self::Uniform),
            "range" => Some(Self::Range),
            _ => None,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Computes the new assignment. `current` has the partitions that each member has now.
    pub fn assign(self, subscriptions: &Subscriptions, current: &Assignment, racks: &Racks) -> Assignment {
        match self {
            Self::Uniform => uniform::assign_uniform(subscriptions, current, racks),
            Self::Range => range::assign_range(subscriptions, racks),
        }
    }
}

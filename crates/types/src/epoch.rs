//! Epochs: numbers that only grow, so that a request from the past can be told from a current one and rejected
//! (fencing).

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! epoch {
    ($(#[$doc:meta])* $name:ident($int:ty), none = $none:expr, first = $first:expr) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name($int);

        impl $name {
            /// The epoch is not known, or a message does not state it.
            pub const NONE: Self = Self($none);
            /// The lowest epoch that is ever given out.
            pub const FIRST: Self = Self($first);

            pub const fn new(value: $int) -> Self {
                Self(value)
            }
            pub const fn get(self) -> $int {
                self.0
            }
            /// Returns the epoch after this one. The caller must make sure that the type has room for it.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }
    };
}

epoch! {
    /// The number of a partition's leadership. The controller raises it with each election. The leader writes
    /// it into every batch that it appends.
    LeaderEpoch(i32), none = -1, first = 0
}
epoch! {
    /// The version of a partition's state at the controller. It grows with every change of the leader, the ISR,
    /// the ELR or the replicas.
    PartitionEpoch(i32), none = -1, first = 0
}
epoch! {
    /// The number of one run of a broker process. The controller gives it out at registration (KIP-631).
    BrokerEpoch(i64), none = -1, first = 1
}
epoch! {
    /// The number of one session of a producer id. Partitions and coordinators reject requests of an older
    /// epoch (fencing).
    ProducerEpoch(i16), none = -1, first = 0
}
epoch! {
    /// The sequence number of a record among those that one producer epoch wrote to one partition. After
    /// `i32::MAX` comes 0.
    Sequence(i32), none = -1, first = 0
}
epoch! {
    /// The version of a consumer group's members and subscriptions. The coordinator computes a target
    /// assignment for each version (KIP-848).
    GroupEpoch(i32), none = -1, first = 0
}
epoch! {
    /// The newest group epoch whose assignment a member has taken over (KIP-848). [`MemberEpoch::FIRST`] in a
    /// request means that the member joins.
    ///
    /// Example: the group is at epoch 7, because a member has joined. Member A still holds a partition that it
    /// has to give up, and so stays at member epoch 6. Once A has given it up, the coordinator raises it to 7.
    MemberEpoch(i32), none = -1, first = 0
}
epoch! {
    /// The number of one rebalance of a group that uses the classic protocol. The coordinator rejects requests
    /// that state another one.
    Generation(i32), none = -1, first = 0
}

impl MemberEpoch {
    /// In a request: the member leaves the group.
    pub const LEAVE: Self = Self(-1);
    /// In a request: a static member leaves and will be back. It keeps its partitions until its session times
    /// out.
    pub const LEAVE_STATIC: Self = Self(-2);
}

/// The version of a cluster image: the number of metadata records that led to it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MetadataVersion(u64);

impl MetadataVersion {
    /// The version of the empty image.
    pub const ZERO: Self = Self(0);

    pub const fn new(value: u64) -> Self {
        Self(value)
    }
    pub const fn get(self) -> u64 {
        self.0
    }
    #[must_use]
    pub const fn plus(self, records: u64) -> Self {
        Self(self.0 + records)
    }
}

impl fmt::Display for MetadataVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}
impl fmt::Debug for MetadataVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MetadataVersion({})", self.0)
    }
}

//! Ids of nodes, data directories, topics, partitions and producers.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

macro_rules! int_id {
    ($(#[$doc:meta])* $name:ident($int:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name($int);

        impl $name {
            /// Creates an id of a plain number, such as one from a message or a file.
            pub const fn new(value: $int) -> Self {
                Self(value)
            }
            /// Returns the plain number, for messages, files and logs.
            pub const fn get(self) -> $int {
                self.0
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
        impl FromStr for $name {
            type Err = std::num::ParseIntError;
            fn from_str(text: &str) -> Result<Self, Self::Err> {
                text.parse().map(Self)
            }
        }
    };
}

int_id! {
    /// A broker. Its id is set in the broker's configuration and stays the same over restarts.
    BrokerId(u32)
}
int_id! {
    /// A controller: a member of the Raft quorum.
    ControllerId(u64)
}
int_id! {
    /// The index of a partition within its topic, counted from 0.
    PartitionId(u32)
}
int_id! {
    /// An idempotent or transactional producer.
    ProducerId(i64)
}

impl ProducerId {
    /// The batch comes from a producer that is neither idempotent nor transactional.
    pub const NONE: Self = Self(-1);
}

macro_rules! uuid_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name([u8; 16]);

        impl $name {
            /// All zeros. In messages it means that no id is stated.
            pub const NIL: Self = Self([0; 16]);

            pub const fn from_bytes(bytes: [u8; 16]) -> Self {
                Self(bytes)
            }
            pub const fn from_u128(value: u128) -> Self {
                Self(value.to_be_bytes())
            }
            /// Returns `None` unless `bytes` are exactly 16.
            pub fn from_slice(bytes: &[u8]) -> Option<Self> {
                bytes.try_into().ok().map(Self)
            }
            pub const fn as_bytes(&self) -> &[u8; 16] {
                &self.0
            }
            pub fn is_nil(&self) -> bool {
                *self == Self::NIL
            }
        }
        /// Writes 32 lower-case hexadecimal digits.
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", u128::from_be_bytes(self.0))
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self)
            }
        }
        impl FromStr for $name {
            type Err = std::num::ParseIntError;
            fn from_str(text: &str) -> Result<Self, Self::Err> {
                u128::from_str_radix(text, 16).map(Self::from_u128)
            }
        }
        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }
        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

uuid_id! {
    /// Identifies a topic and its data. A topic that is deleted and created again under the same name gets
    /// another id (T21, KIP-516).
    TopicId
}
uuid_id! {
    /// Identifies one run of a broker process, which chooses it at random when it starts. At registration the
    /// controller gives that run its broker epoch.
    IncarnationId
}
uuid_id! {
    /// Identifies a data directory of a broker, whatever its path is (KIP-858). It is chosen at random, and stored in
    /// the directory. So a backup of the directory has the same id.
    DataDirId
}

/// A partition, named by its topic's id and its index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TopicPartition {
    pub topic: TopicId,
    pub partition: PartitionId,
}

impl TopicPartition {
    pub const fn new(topic: TopicId, partition: PartitionId) -> Self {
        Self { topic, partition }
    }
}

/// Writes `<topic id>-<partition>`, which is also the name of the partition's directory on disk.
impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

impl fmt::Debug for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_id_text_round_trips() {
        let id = TopicId::from_u128(0x0123_4567_89ab_cdef_0011_2233_4455_6677);
        assert_eq!(id.to_string(), "0123456789abcdef0011223344556677");
        assert_eq!(id.to_string().parse::<TopicId>().unwrap(), id);
        assert!("xyz".parse::<TopicId>().is_err());
    }

    #[test]
    fn partition_directory_name_is_id_and_index() {
        let tp = TopicPartition::new(TopicId::from_u128(1), PartitionId::new(7));
        assert_eq!(tp.to_string(), "00000000000000000000000000000001-7");
    }
}

//! The keys of objects: `CLUSTER/TOPIC_ID/PARTITION/END-LEADER_EPOCH-NUMBER-NONCE`.

use std::fmt::{self, Write};
use std::str::FromStr;
use std::sync::Arc;

use highwater_types::{LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition};
use serde::{Deserialize, Serialize};

/// The directory of the objects that one cluster has written for one partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Directory(Arc<str>);

impl Directory {
    pub fn new(cluster_id: &str, partition: TopicPartition) -> Self {
        Self::inside(&Self::of_topic(cluster_id, partition.topic), partition.partition)
    }

    /// Returns the directory of a partition, inside the result of [`of_topic`](Self::of_topic).
    pub fn inside(topic: &str, partition: PartitionId) -> Self {
        Self(format!("{topic}/{partition}").into())
    }

    /// Returns `CLUSTER/TOPIC_ID`, which has all objects of a topic.
    pub fn of_topic(cluster_id: &str, topic: TopicId) -> String {
        format!("{}/{topic}", Self::of_cluster(cluster_id))
    }

    /// Returns the directory of a partition's snapshots.
    pub fn of_snapshots(cluster_id: &str, tp: TopicPartition) -> Self {
        Self::inside(&format!("{}/snapshots", Self::of_topic(cluster_id, tp.topic)), tp.partition)
    }

    /// Returns the directory of a cluster's topics.
    ///
    /// Bytes of `cluster_id` other than letters, digits, `_` and `-` become a dot and two hexadecimal digits. So no
    /// cluster's directory lies inside another's.
    pub fn of_cluster(cluster_id: &str) -> String {
        let mut cluster = String::new();
        for byte in cluster_id.bytes() {
            if byte.is_ascii_alphanumeric() || b"_-".contains(&byte) {
                cluster.push(byte.into());
            } else {
                write!(cluster, ".{byte:02x}").expect("a string grows");
            }
        }
        cluster
    }

    /// Returns the topic that has written the objects.
    pub fn topic(&self) -> Option<TopicId> {
        u128::from_str_radix(self.0.split('/').nth(1)?, 16).ok().map(TopicId::from_u128)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The key of one attempt to write an object. No key is used twice, so two leaders never overwrite each other.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ObjectKey {
    pub directory: Directory,
    /// The offset after the object's last record.
    pub end: Offset,
    /// The epoch of the leader that writes the object.
    pub leader_epoch: LeaderEpoch,
    /// Counts the leader's attempts in its epoch.
    pub number: u64,
    /// A random number. Epoch and number alone could repeat after a restore of the metadata.
    pub nonce: u64,
}

impl ObjectKey {
    /// Returns the order in which the attempts in one directory have begun.
    pub fn attempt(&self) -> (LeaderEpoch, u64) {
        (self.leader_epoch, self.number)
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { directory, end, leader_epoch, number, nonce } = self;
        write!(f, "{}/{:020}-{leader_epoch}-{number}-{nonce:016x}", directory.0, end.get())
    }
}

/// A text is not an [`ObjectKey`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not the key of an object of a tier")]
pub struct InvalidKey(String);

impl FromStr for ObjectKey {
    type Err = InvalidKey;

    /// Accepts only what `Display` writes.
    fn from_str(text: &str) -> Result<Self, InvalidKey> {
        let parse = || {
            let (directory, name) = text.rsplit_once('/')?;
            let mut fields = name.split('-');
            Some(Self {
                directory: Directory(directory.into()),
                end: Offset::new(fields.next()?.parse().ok()?),
                leader_epoch: LeaderEpoch::new(fields.next()?.parse().ok()?),
                number: fields.next()?.parse().ok()?,
                nonce: u64::from_str_radix(fields.next()?, 16).ok()?,
            })
        };
        parse().filter(|key| key.to_string() == text).ok_or_else(|| InvalidKey(text.to_owned()))
    }
}

impl From<ObjectKey> for String {
    fn from(key: ObjectKey) -> Self {
        key.to_string()
    }
}

impl TryFrom<String> for ObjectKey {
    type Error = InvalidKey;

    fn try_from(text: String) -> Result<Self, InvalidKey> {
        text.parse()
    }
}

/// A complete object: all that is needed to read its footer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRef {
    pub key: ObjectKey,
    /// The size of the whole object.
    pub bytes: u64,
}

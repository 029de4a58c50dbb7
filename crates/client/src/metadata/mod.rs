//! The cluster's metadata: one image, kept up to date by one stream, and shared by everything that was created from the
//! client.

mod image;
pub(crate) mod watch;

pub use image::{BrokerMetadata, ClusterMetadata, PartitionMetadata, TopicMetadata};
pub(crate) use image::{broker_from_wire, topic_from_wire};

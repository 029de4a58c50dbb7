//! The data directories in which brokers keep their replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use highwater_proto::{topic_id_bytes, v1};
use highwater_types::{BrokerId, PartitionId, TopicId, TopicPartition};
use highwater_views::DataDirCheck;

use super::{Admin, admin_client};
use crate::AdminError;

/// The data directory in which a broker keeps a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaLocation {
    /// The broker.
    pub broker: BrokerId,
    /// The partition.
    pub partition: PartitionId,
    /// The path of the data directory on the broker's machine.
    pub data_dir: PathBuf,
    /// The size of the partition's log in this data directory, in bytes.
    pub size_bytes: u64,
    /// The log is being copied to this data directory, and is still used in another one of the same broker.
    pub is_future: bool,
}

/// A data directory of a broker, with its logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataDirContents {
    /// The path, the free space and the state of the data directory.
    pub state: DataDirCheck,
    /// The number of logs that are here or on their way here. It includes logs that are not open, which the maps lack.
    pub log_count: u64,
    /// The number of offsets that the broker still has to read back from leaders, before it deletes logs here.
    pub offsets_to_read_back: u64,
    /// The logs that are in use here, with their sizes in bytes.
    pub logs: BTreeMap<TopicPartition, u64>,
    /// The logs that are being copied here from another data directory, with the bytes that have been copied.
    pub future_logs: BTreeMap<TopicPartition, u64>,
}

impl From<v1::LogDir> for DataDirContents {
    fn from(wire: v1::LogDir) -> Self {
        let sizes = |is_future: bool| {
            let replicas = wire.replicas.iter().filter(|replica| replica.is_future == is_future);
            replicas.filter_map(|replica| Some((partition_of(replica)?, replica.size_bytes))).collect()
        };
        Self {
            log_count: wire.log_count,
            offsets_to_read_back: wire.offsets_to_read_back,
            logs: sizes(false),
            future_logs: sizes(true),
            state: wire.into(),
        }
    }
}

fn partition_of(replica: &v1::LogDirReplica) -> Option<TopicPartition> {
    Some(TopicPartition::new(TopicId::from_slice(&replica.topic_id)?, PartitionId::new(replica.partition)))
}

impl Admin {
    /// Cordons a data directory of a broker, or uncordons it (KIP-1066). A cordoned data directory keeps its logs, and
    /// gets no new ones, also after a restart. Cordoning fails if the broker is down, or has no other data directory
    /// that accepts logs.
    pub async fn set_data_dir_cordoned(
        &self,
        broker: BrokerId,
        data_dir: &str,
        cordoned: bool,
    ) -> Result<(), AdminError> {
        let request =
            v1::SetDataDirCordonedRequest { broker_id: broker.get(), data_dir: data_dir.to_owned(), cordoned };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).set_data_dir_cordoned(request).await }
        };
        let what = if cordoned { "cordon" } else { "uncordon" };
        self.call_repeatable(&format!("{what} {data_dir} of broker {broker}"), send).await.map(drop)
    }

    /// Returns the data directories of one broker. Fails if that broker does not respond.
    pub async fn data_dirs(&self, broker: BrokerId) -> Result<Vec<DataDirContents>, AdminError> {
        let what = format!("describe the data directories of broker {broker}");
        let send = |channel| async move {
            let request = v1::DescribeLogDirsRequest { brokers: vec![broker.get()], without_replicas: false };
            admin_client(channel).describe_log_dirs(request).await
        };
        let described = self.call_read_only(&what, send).await?.brokers.pop().unwrap_or_default();
        match &described.error {
            Some(error) => Err(AdminError::from_wire(&what, error)),
            None => Ok(described.dirs.into_iter().map(DataDirContents::from).collect()),
        }
    }

    /// Moves a broker's replica of a partition to another of its data directories. Returns before the replica has
    /// moved: [`replica_locations`](Self::replica_locations) shows how far it is.
    pub async fn move_log(
        &self,
        broker: BrokerId,
        partition: TopicPartition,
        data_dir: &str,
    ) -> Result<(), AdminError> {
        let request = v1::MoveLogRequest {
            broker_id: broker.get(),
            topic_id: topic_id_bytes(partition.topic),
            partition: partition.partition.get(),
            data_dir: data_dir.to_owned(),
        };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).move_log(request).await }
        };
        self.call_repeatable(&format!("move a log of broker {broker} to {data_dir}"), send).await.map(drop)
    }

    /// Returns the data directory of each replica of a topic, sorted by partition. Brokers that do not respond are left
    /// out.
    pub async fn replica_locations(&self, topic: TopicId) -> Result<Vec<ReplicaLocation>, AdminError> {
        let send = |channel| async move {
            admin_client(channel).describe_log_dirs(v1::DescribeLogDirsRequest::default()).await
        };
        let response = self.call_read_only("describe the data directories of the brokers", send).await?;
        Ok(locations_of_topic(response, topic))
    }

    /// Returns the sizes of all logs on these brokers, in bytes. Brokers that do not respond are left out.
    pub async fn replica_sizes(
        &self,
        brokers: &BTreeSet<BrokerId>,
    ) -> Result<BTreeMap<(BrokerId, TopicPartition), u64>, AdminError> {
        // A request without brokers would ask all of them.
        if brokers.is_empty() {
            return Ok(BTreeMap::new());
        }
        let brokers = brokers.iter().map(|broker| broker.get()).collect();
        let request = v1::DescribeLogDirsRequest { brokers, without_replicas: false };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).describe_log_dirs(request).await }
        };
        let response = self.call_read_only("describe the data directories of the brokers", send).await?;
        Ok(sizes_of_all(&response))
    }
}

fn sizes_of_all(response: &v1::DescribeLogDirsResponse) -> BTreeMap<(BrokerId, TopicPartition), u64> {
    let mut sizes = BTreeMap::new();
    for broker in &response.brokers {
        for replica in broker.dirs.iter().flat_map(|dir| &dir.replicas).filter(|it| !it.is_future) {
            let Some(partition) = partition_of(replica) else { continue };
            sizes.insert((BrokerId::new(broker.broker_id), partition), replica.size_bytes);
        }
    }
    sizes
}

fn locations_of_topic(response: v1::DescribeLogDirsResponse, topic: TopicId) -> Vec<ReplicaLocation> {
    let mut locations = Vec::new();
    for broker in response.brokers {
        for dir in broker.dirs {
            let of_topic = dir.replicas.iter().filter(|replica| TopicId::from_slice(&replica.topic_id) == Some(topic));
            locations.extend(of_topic.map(|topic| ReplicaLocation {
                broker: BrokerId::new(broker.broker_id),
                partition: PartitionId::new(topic.partition),
                data_dir: PathBuf::from(&dir.path),
                size_bytes: topic.size_bytes,
                is_future: topic.is_future,
            }));
        }
    }
    locations.sort_by_key(|location| (location.partition, location.broker));
    locations
}

//! Finds the files of a topic on this machine.

use std::path::{Path, PathBuf};

use highwater_client::{BrokerId, PartitionMetadata, ReplicaLocation, TopicId};

use crate::args::ConnectArgs;
use crate::failure::{Failure, Outcome};

/// Asks the cluster where the replicas of a topic are. Returns the directory of each partition, or only that of
/// `partition`. It is the leader's directory, or that of another replica if the leader's is not on this machine.
pub async fn find_partition_directories(
    connect: &ConnectArgs,
    topic: &str,
    partition: Option<u32>,
) -> Outcome<Vec<PathBuf>> {
    let admin = connect.connect().await?.admin();
    let described = admin.describe_topic(topic).await?;
    let locations = admin.replica_locations(described.id).await?;
    let is_wanted = |other: &&PartitionMetadata| partition.is_none_or(|wanted| other.id.get() == wanted);
    let wanted: Vec<&PartitionMetadata> = described.partitions.iter().filter(is_wanted).collect();
    if wanted.is_empty() {
        let partition = partition.unwrap_or(0);
        let count = described.partitions.len();
        return Err(Failure::failed(format!("topic {topic:?} has no partition {partition}; it has {count}")));
    }
    let directory = |partition: &PartitionMetadata| {
        let replicas: Vec<&ReplicaLocation> =
            locations.iter().filter(|location| location.partition == partition.id && !location.is_future).collect();
        choose_directory(described.id, &replicas, partition.leader, Path::is_dir)
            .map_err(|why| Failure::failed(format!("partition {} of topic {topic:?} {why}", partition.id)))
    };
    wanted.into_iter().map(directory).collect()
}

fn choose_directory(
    topic: TopicId,
    replicas: &[&ReplicaLocation],
    leader: Option<BrokerId>,
    is_here: impl Fn(&Path) -> bool,
) -> Result<PathBuf, String> {
    let directory = |replica: &ReplicaLocation| replica.data_dir.join(format!("{topic}-{}", replica.partition));
    let here = replicas.iter().filter(|replica| is_here(&directory(replica)));
    if let Some(chosen) = here.max_by_key(|replica| Some(replica.broker) == leader) {
        return Ok(directory(chosen));
    }
    let elsewhere: Vec<String> = replicas
        .iter()
        .map(|replica| format!("{} of broker {}", directory(replica).display(), replica.broker))
        .collect();
    if elsewhere.is_empty() {
        Err("has no replica on a broker that responds".to_owned())
    } else {
        Err(format!("is not on this machine; it is in {}", elsewhere.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_client::PartitionId;

    #[test]
    fn the_leaders_directory_is_chosen_or_that_of_a_replica_on_this_machine() {
        let location = |broker: u32| ReplicaLocation {
            broker: BrokerId::new(broker),
            partition: PartitionId::new(4),
            data_dir: PathBuf::from(format!("/data-{broker}")),
            size_bytes: 0,
            is_future: false,
        };
        let topic = TopicId::from_slice(&[7; 16]).unwrap();
        let locations = [location(1), location(2), location(3)];
        let replicas: Vec<&ReplicaLocation> = locations.iter().collect();
        let leader = Some(BrokerId::new(2));
        let chosen = |here: &[&str]| {
            choose_directory(topic, &replicas, leader, |path| here.iter().any(|replica| path.starts_with(replica)))
        };
        assert_eq!(chosen(&["/data-1", "/data-2"]), Ok(PathBuf::from(format!("/data-2/{topic}-4"))));
        assert_eq!(chosen(&["/data-3"]), Ok(PathBuf::from(format!("/data-3/{topic}-4"))));
        let error = chosen(&[]).unwrap_err();
        assert!(error.contains("/data-1/") && error.contains("of broker 3"), "{error}");
        assert!(choose_directory(topic, &[], leader, |_| true).unwrap_err().contains("no replica"));
    }
}

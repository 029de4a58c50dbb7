//! What an administrator does during a round: moves replicas to other brokers and back, and drains brokers.

use std::time::Duration;

use highwater_client::{AdminError, BrokerId, Client, MoveReason, ReplicaMove, TopicPartition};
use tokio::time::timeout;

use super::load::REPLICAS_MAX;

/// The longest time that a request may take. The driver can't begin or end other faults meanwhile.
pub const REQUEST_MAX: Duration = Duration::from_secs(1);

/// A request to the cluster. It can be repeated.
#[derive(Debug, Clone)]
pub enum ClusterChange {
    Move(ReplicaMove),
    SetDrained { broker: BrokerId, drained: bool },
}

impl ClusterChange {
    /// Returns the move of a partition off its leader, and the move back. Returns `None` if no other broker is left for
    /// the partition.
    ///
    /// A broker without a replica takes the leader's place. If there is none, the partition has one replica less until
    /// it moves back. Example with three brokers: a partition with the replicas 1, 2 and 3, led by broker 2, moves to
    /// brokers 1 and 3. Broker 2 deletes its copy. It starts with an empty log when the partition moves back.
    pub fn move_off_leader(client: &Client, topic: &str, partition: u32, leader: BrokerId) -> Option<[Self; 2]> {
        let metadata = client.metadata();
        let topic = metadata.topic(topic)?;
        let state = topic.partitions.get(partition as usize)?;
        // Replicas that an earlier move removes are the last ones.
        let home: Vec<BrokerId> = state.replicas.iter().copied().take(REPLICAS_MAX as usize).collect();
        let mut away: Vec<BrokerId> = home.iter().copied().filter(|broker| *broker != leader).collect();
        if away.len() < home.len() {
            let is_free = |broker: &BrokerId| !home.contains(broker);
            away.extend(metadata.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id).find(is_free));
        }
        if away.is_empty() {
            return None;
        }
        let to = |from: &[BrokerId], to: &[BrokerId]| {
            Self::Move(ReplicaMove {
                topic: topic.name.as_str().to_owned(),
                partition: TopicPartition::new(topic.id, state.id),
                from: from.to_vec(),
                to: to.to_vec(),
                reason: MoveReason::Requested,
            })
        };
        Some([to(&home, &away), to(&away, &home)])
    }

    /// Sends the request. After an error, the cluster may have carried it out all the same.
    pub async fn carry_out(&self, client: &Client) -> Result<(), String> {
        match timeout(REQUEST_MAX, self.send(client)).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err(format!("no response within {REQUEST_MAX:?}")),
        }
    }

    async fn send(&self, client: &Client) -> Result<(), AdminError> {
        let admin = client.admin();
        match self {
            Self::Move(it) => admin.move_replicas(std::slice::from_ref(it)).await?.into_iter().collect(),
            Self::SetDrained { broker, drained } => admin.set_broker_drained(*broker, *drained).await,
        }
    }
}

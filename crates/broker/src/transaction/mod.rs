//! The parts of a transaction that need several brokers. The coordinator's state itself is in
//! `highwater-coordination`.
//!
//! In the order in which a transaction needs them:
//! 1. [`verify`]: before a partition's leader appends the first records of a transaction, it asks the coordinator
//!    whether the transaction is open.
//! 2. `complete`: when the coordinator has decided to commit or abort, it starts a task that ends the transaction.
//! 3. [`driver`]: the task asks the leaders of all partitions to write the transaction's markers, until all have done
//!    so.
//! 4. The gRPC service `TransactionMarkers` (in `highwater-grpc`) passes the request to the leader.

pub(crate) mod complete;
pub mod driver;
pub mod verify;

use highwater_metadata::ClusterImage;
use highwater_replica::Partitions;
use highwater_types::{BrokerId, TopicPartition};
use tonic::Status;

/// Runs a call to `broker` until that broker is fenced, or has lost the leadership of a partition in `led`. A silent
/// broker would hold the call until its timeout, although its successor is known. A broker that is only cut off from
/// other brokers loses its leaderships without being fenced.
async fn until_replaced<T>(
    partitions: &Partitions,
    broker: BrokerId,
    led: &[TopicPartition],
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let is_replaced = |image: &ClusterImage| {
        !image.is_unfenced(broker)
            || led.iter().any(|tp| image.partition(*tp).is_none_or(|state| state.leader() != Some(broker)))
    };
    let mut images = partitions.images();
    tokio::select! {
        biased;
        response = call => response,
        true = async { images.wait_for(|image| is_replaced(image)).await.is_ok() } => {
            Err(Status::unavailable(format!("broker {broker} was fenced or replaced as leader before it responded")))
        }
    }
}

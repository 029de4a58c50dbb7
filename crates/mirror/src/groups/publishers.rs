//! The publishers of the service `Records` keep their sequence numbers as offsets of groups, which a mirror does not copy.

use highwater_broker::requests::Caller;
use highwater_coordination::group::Request;
use highwater_types::{PUBLISHER_PREFIX, PartitionId, RequestError, TopicId, TopicPartition};

use crate::service::Broker;

/// Deletes the sequence numbers in these topics, of the publishers that this broker coordinates.
///
/// Example: a publisher has stored request 2 here, and requests 3 and 4 at the source that has taken over. After the way
/// back, this cluster would reject request 5 forever. Without a stored number, it takes any.
pub(crate) async fn forget_publishers(broker: &Broker, topics: &[TopicId]) -> Result<(), RequestError> {
    let partitions: Vec<_> = topics.iter().map(|topic| TopicPartition::new(*topic, PartitionId::new(0))).collect();
    let listed = broker.api.coordinator.list_groups(&Caller::local()).await?.into_iter().map(|listed| listed.group);
    for group in listed.filter(|group| group.as_str().starts_with(PUBLISHER_PREFIX)) {
        let delete = Request::DeleteOffsets { group: group.clone(), partitions: partitions.clone() };
        broker.coordinators.ask_group(&group, delete).await?;
    }
    Ok(())
}

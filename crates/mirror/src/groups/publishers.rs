//! The publishers of the service `Records` keep their sequence numbers as offsets of groups, which a mirror does not
//! copy.

use highwater_broker::requests::Caller;
use highwater_coordination::group::Request;
use highwater_types::{ErrorCode, PUBLISHER_PREFIX, RequestError, TopicId};

use crate::service::Broker;

/// Deletes the sequence numbers in these topics, of the publishers that this broker coordinates.
///
/// Example: a publisher has stored request 2 here, and requests 3 and 4 at the source that has taken over. After the
/// way back, this cluster would reject request 5 forever. Without a stored number, it takes any.
///
/// The call may arrive after a promotion, when publishers store numbers here again. So it reads the numbers, confirms
/// that the topics are still mirrored, and deletes only the numbers that it has read.
pub(crate) async fn forget_publishers(broker: &Broker, topics: &[TopicId]) -> Result<(), RequestError> {
    let mut planned = Vec::new();
    let listed = broker.api.coordinator.list_groups(&Caller::local()).await?.into_iter().map(|listed| listed.group);
    for group in listed.filter(|group| group.as_str().starts_with(PUBLISHER_PREFIX)) {
        let mut offsets = broker.target(&group).await?.offsets;
        offsets.retain(|tp, _| topics.contains(&tp.topic));
        if !offsets.is_empty() {
            planned.push((group, offsets));
        }
    }
    if planned.is_empty() {
        return Ok(());
    }
    if !broker.api.partitions.confirm_metadata().await {
        return Err(RequestError::new(
            ErrorCode::ControllerNotAvailable,
            "a broker can't reach a quorum of controllers",
        ));
    }
    let image = broker.api.partitions.image();
    let promoted = topics.iter().filter_map(|id| image.topic(*id)).find(|topic| topic.unpromoted_mirror().is_none());
    if let Some(topic) = promoted {
        return Err(RequestError::invalid(format!("topic {} has been promoted meanwhile", topic.name)));
    }
    for (group, offsets) in planned {
        broker.coordinators.ask_group(&group, Request::DeleteUnchangedOffsets(group.clone(), offsets)).await?;
    }
    Ok(())
}

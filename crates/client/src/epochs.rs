//! Look-ups in the leader epochs of a partition's log (KIP-320).

use highwater_proto::{status_from_error, topic_id_bytes, v1};
use highwater_types::{LeaderEpoch, Offset, TopicPartition};
use v1::data_client::DataClient;

use crate::call::call_leader;
use crate::client::ClientInner;
use crate::{AdminError, Position};

/// Returns the position after the last record of `epoch` or an earlier one. `None` if the partition never had that
/// epoch.
pub(crate) async fn end_of_epoch(
    client: &ClientInner,
    topic: &str,
    id: TopicPartition,
    epoch: LeaderEpoch,
) -> Result<Option<Position>, AdminError> {
    let send = |channel| async move {
        let asked = v1::EpochOfPartition {
            topic_id: topic_id_bytes(id.topic),
            partition: id.partition.get(),
            current_leader_epoch: LeaderEpoch::NONE.get(),
            leader_epoch: epoch.get(),
        };
        let request = v1::OffsetsForLeaderEpochRequest { partitions: vec![asked] };
        let response = DataClient::new(channel).offsets_for_leader_epoch(request).await?;
        let result = response.into_inner().partitions.pop().unwrap_or_default();
        result.error.map_or(Ok(tonic::Response::new(result.end)), |error| Err(status_from_error(error)))
    };
    let what = format!("find the end of leader epoch {epoch} in {topic}-{}", id.partition);
    let end = call_leader(client, &what, topic, id.partition, send).await.map_err(AdminError::without_effect)?;
    Ok(end
        .filter(|end| end.end_offset >= 0)
        .map(|end| Position { offset: Offset::new(end.end_offset), leader_epoch: LeaderEpoch::new(end.leader_epoch) }))
}

/// Returns the leader epoch of the record before `offset`, or [`LeaderEpoch::NONE`] if the log has no such record.
/// Takes one request for each later epoch.
pub(crate) async fn epoch_before(
    client: &ClientInner,
    topic: &str,
    id: TopicPartition,
    offset: Offset,
) -> Result<LeaderEpoch, AdminError> {
    let current = client
        .image()
        .topic(topic)
        .filter(|topic| topic.id == id.topic)
        .and_then(|topic| Some(topic.partition(id.partition)?.leader_epoch));
    let Some(mut asked) = current.filter(|_| offset > Offset::ZERO) else { return Ok(LeaderEpoch::NONE) };
    let mut later: Option<Position> = None;
    while let Some(end) = end_of_epoch(client, topic, id, asked).await?.filter(|end| end.offset >= offset) {
        // Only the current epoch can be without records. Otherwise this is where the log starts.
        if later.is_some_and(|later| later.offset == end.offset && Some(later.leader_epoch) != current) {
            return Ok(LeaderEpoch::NONE);
        }
        (later, asked) = (Some(end), LeaderEpoch::new(end.leader_epoch.get() - 1));
    }
    Ok(later.map_or(LeaderEpoch::NONE, |later| later.leader_epoch))
}

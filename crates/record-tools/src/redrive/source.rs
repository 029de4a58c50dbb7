//! Finds out whether a topic still has the original of a dead letter.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use highwater_client::{AdminError, Client, LeaderEpoch, Offset, PartitionId, Position, TopicId};

use super::MissingReason;
use crate::{DeadLetter, OffsetRange};

/// A topic that the queue reads, as it is at the start of the redrive.
pub(super) struct SourceTopic {
    pub id: TopicId,
    /// False if the topic is compacted, where a copy would replace the newer record of its key.
    pub takes_copies: bool,
    pub ranges: BTreeMap<PartitionId, OffsetRange>,
    /// The ends of the restored offsets, by the partition and the id that the topic had in its backup.
    pub restored_ends: BTreeMap<(PartitionId, TopicId), Offset>,
    /// The ends of the leader epochs that dead letters have named.
    pub epoch_ends: BTreeMap<(PartitionId, LeaderEpoch), Option<Position>>,
}

impl SourceTopic {
    /// Asks for the end of the original's leader epoch, unless that is known or the original is missing anyway.
    pub async fn look_up_epoch(&mut self, client: &Client, letter: &DeadLetter<'_>) -> Result<(), AdminError> {
        if self.missing_reason(letter.topic_id, letter.partition, letter.offset).is_none()
            && let Some(epoch) = letter.leader_epoch
            && let Entry::Vacant(unknown) = self.epoch_ends.entry((letter.partition, epoch))
        {
            unknown.insert(client.admin().end_of_epoch(letter.topic.as_str(), letter.partition, epoch).await?);
        }
        Ok(())
    }

    pub fn is_truncated(&self, letter: &DeadLetter<'_>) -> bool {
        let end = letter.leader_epoch.and_then(|epoch| *self.epoch_ends.get(&(letter.partition, epoch))?);
        // A topic that was restored from a snapshot need not have the epochs of its source.
        letter.topic_id == Some(self.id)
            && end.is_some_and(|end| Some(end.leader_epoch) != letter.leader_epoch || end.offset <= letter.offset)
    }

    /// Returns why this topic lacks an original, as far as that is known without asking its leader.
    pub fn missing_reason(&self, id: Option<TopicId>, partition: PartitionId, offset: Offset) -> Option<MissingReason> {
        let restored_end = id.and_then(|id| self.restored_ends.get(&(partition, id)));
        match self.ranges.get(&partition).filter(|_| id == Some(self.id) || restored_end.is_some()) {
            None => Some(MissingReason::OtherTopicId),
            // A newer record may have got the offset.
            Some(_) if restored_end.is_some_and(|end| offset >= *end) => Some(MissingReason::NotRestored),
            Some(range) => (offset < range.start).then_some(MissingReason::RecordDeleted),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_topic_has_the_originals_of_its_source_up_to_the_end_of_the_backup() {
        let ([current, source, other], partition) = ([1, 2, 3].map(TopicId::from_u128), PartitionId::new(0));
        let topic = SourceTopic {
            id: current,
            takes_copies: true,
            ranges: [(partition, OffsetRange { start: Offset::ZERO, end: Offset::new(20) })].into(),
            restored_ends: [((partition, source), Offset::new(10))].into(),
            epoch_ends: BTreeMap::new(),
        };
        let reasons = [(source, 9), (source, 10), (current, 10), (other, 9)]
            .map(|(id, offset)| topic.missing_reason(Some(id), partition, Offset::new(offset)));
        assert_eq!(reasons, [None, Some(MissingReason::NotRestored), None, Some(MissingReason::OtherTopicId)]);
    }
}

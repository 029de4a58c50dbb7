//! Recognizes the commit of a position in a deleted topic. Kafka's commits name their topic, so a new topic with that
//! name would get the offset, and the group would skip its first records.
//!
//! Example: a member has read the offsets 0 to 19 of a topic, in leader epoch 2. The topic is deleted and created
//! again, and begins in epoch 3. The member then commits offset 20 with epoch 2, which no record of the new topic has.
//! A client that states no epoch is recognized only while the new topic has fewer than 20 records.

use highwater_metadata::ClusterImage;
use highwater_types::{LeaderEpoch, Offset};

/// The topic to which a committed position belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    CurrentTopic,
    DeletedTopic,
    /// The position belongs to a deleted topic if it is beyond the end of the log.
    Unknown,
}

/// Returns the origin of a position in a partition that has begun in `first_epoch`.
///
/// Epoch 0 proves nothing, because many clients and applications send it for "unknown".
pub(super) fn origin((offset, epoch): (Offset, LeaderEpoch), first_epoch: LeaderEpoch) -> Origin {
    // A consumer that has noticed the new topic goes to offset 0, and can keep its epoch until it reads a record.
    if first_epoch <= ClusterImage::NEW_TOPIC_EPOCH || first_epoch <= epoch || offset <= Offset::ZERO {
        Origin::CurrentTopic
    } else if epoch > LeaderEpoch::FIRST {
        Origin::DeletedTopic
    } else {
        Origin::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stated_epoch_before_the_first_one_shows_a_deleted_topic() {
        for (offset, epoch, first_epoch, expected) in [
            (20, 2, 3, Origin::DeletedTopic),
            (20, 1, 2, Origin::DeletedTopic),
            (20, 0, 2, Origin::Unknown),
            (20, -1, 3, Origin::Unknown),
            (20, 0, 1, Origin::CurrentTopic),
            (20, -1, 1, Origin::CurrentTopic),
            (20, 3, 3, Origin::CurrentTopic),
            (20, 0, 0, Origin::CurrentTopic),
            (0, 2, 3, Origin::CurrentTopic),
        ] {
            let position = (Offset::new(offset), LeaderEpoch::new(epoch));
            let found = origin(position, LeaderEpoch::new(first_epoch));
            assert_eq!(found, expected, "{position:?} in a partition from epoch {first_epoch}");
        }
    }
}

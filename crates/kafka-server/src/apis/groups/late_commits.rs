//! Recognizes the commit of a position in a deleted topic. Kafka's commits name their topic, so a new topic with that
//! name would get the offset, and the group would skip its first records.
//!
//! Example: a member has read the offsets 0 to 19 of a topic, in leader epoch 2. The topic is deleted and created
//! again, and begins in epoch 3. The member then commits offset 20 with epoch 2, which no record of the new topic has.

use highwater_types::{LeaderEpoch, Offset};

/// Returns whether a position is in an earlier topic than the one whose partition has begun in `first_epoch`.
///
/// Epoch 0 proves nothing, because many clients and applications send it for "unknown".
pub(super) fn is_in_deleted_topic((offset, epoch): (Offset, LeaderEpoch), first_epoch: LeaderEpoch) -> bool {
    // A consumer that has noticed the new topic goes to offset 0, and can keep its epoch until it reads a record.
    LeaderEpoch::FIRST < epoch && epoch < first_epoch && offset > Offset::ZERO
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stated_epoch_before_the_first_one_shows_a_deleted_topic() {
        for (offset, epoch, first_epoch, expected) in [
            (20, 2, 3, true),
            (20, 1, 2, true),
            (20, 0, 1, false),
            (20, -1, 3, false),
            (20, 3, 3, false),
            (20, 0, 0, false),
            (0, 2, 3, false),
        ] {
            let position = (Offset::new(offset), LeaderEpoch::new(epoch));
            let found = is_in_deleted_topic(position, LeaderEpoch::new(first_epoch));
            assert_eq!(found, expected, "{position:?} in a partition from epoch {first_epoch}");
        }
    }
}

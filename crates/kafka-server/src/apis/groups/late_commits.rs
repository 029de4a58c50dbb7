//! Recognizes the commit of a position in a deleted topic. Kafka's commits name their topic, so a new topic with that name
//! would get the offset, and the group would skip its first records.
//!
//! Example: a member has read the offsets 0 to 19 of a topic, in leader epoch 2. The topic is deleted and created again, and
//! begins in epoch 3. The member then commits offset 20 with epoch 2, which no record of the new topic has.

use highwater_types::{LeaderEpoch, Offset};

/// The beginnings of the names (KIP-511) of the clients that send -1 for an unknown leader epoch. Some clients for Go send 0.
const EXACT_CLIENTS: [&str; 4] = ["apache-kafka-java", "librdkafka", "confluent-kafka-", "kafka-python"];

/// Returns whether a position is in an earlier topic than the one whose partition has begun in `first_epoch`. `software` is
/// the name of the client library, if it has stated one.
pub(super) fn is_in_deleted_topic(
    (offset, epoch): (Offset, LeaderEpoch),
    first_epoch: LeaderEpoch,
    software: Option<&str>,
) -> bool {
    let is_exact = || software.is_some_and(|name| EXACT_CLIENTS.iter().any(|client| name.starts_with(client)));
    let is_stated = epoch > LeaderEpoch::FIRST || (epoch == LeaderEpoch::FIRST && is_exact());
    // A consumer that has noticed the new topic goes to offset 0, and can keep its epoch until it reads a record.
    is_stated && epoch < first_epoch && offset > Offset::ZERO
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stated_epoch_before_the_first_one_shows_a_deleted_topic() {
        let python = Some("confluent-kafka-python");
        for (offset, epoch, first_epoch, software, expected) in [
            (20, 2, 3, None, true),
            (20, 0, 1, python, true),
            (20, 0, 1, Some("sarama"), false),
            (20, 0, 1, None, false),
            (20, -1, 3, python, false),
            (20, 3, 3, python, false),
            (20, 0, 0, python, false),
            (0, 2, 3, python, false),
        ] {
            let position = (Offset::new(offset), LeaderEpoch::new(epoch));
            let found = is_in_deleted_topic(position, LeaderEpoch::new(first_epoch), software);
            assert_eq!(found, expected, "{position:?} in a partition from epoch {first_epoch}, by {software:?}");
        }
    }
}

//! Recognizes the commit of a position in a deleted topic. Kafka's commits name their topic, so a new topic with that name
//! would get the offset, and the group would skip its first records.
//!
//! Example: a member has read the offsets 0 to 19 of a topic, in leader epoch 2. The topic is deleted and created again, and
//! begins in epoch 3. The member then commits offset 20 with epoch 2, which no record of the new topic has.

use highwater_types::{LeaderEpoch, Offset};

/// Returns whether a client sends -1 for an unknown leader epoch, by its name and version (KIP-511). Some clients for Go
/// send 0, and so do librdkafka 2.1 and 2.2 after a transaction marker.
fn is_exact((name, version): (&str, &str)) -> bool {
    if name.starts_with("librdkafka") || name.starts_with("confluent-kafka-") {
        // A binding may state both versions, as in `2.2.0-rdkafka-2.2.0`.
        return !version.split('-').any(|version| version.starts_with("2.1.") || version.starts_with("2.2."));
    }
    name.starts_with("apache-kafka-java") || name.starts_with("kafka-python")
}

/// Returns whether a position is in an earlier topic than the one whose partition has begun in `first_epoch`. `software` is
/// the name and version of the client library, if it has stated them.
pub(super) fn is_in_deleted_topic(
    (offset, epoch): (Offset, LeaderEpoch),
    first_epoch: LeaderEpoch,
    software: Option<(&str, &str)>,
) -> bool {
    let is_stated = epoch > LeaderEpoch::FIRST || (epoch == LeaderEpoch::FIRST && software.is_some_and(is_exact));
    // A consumer that has noticed the new topic goes to offset 0, and can keep its epoch until it reads a record.
    is_stated && epoch < first_epoch && offset > Offset::ZERO
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stated_epoch_before_the_first_one_shows_a_deleted_topic() {
        let python = Some(("confluent-kafka-python", "2.12.1-rdkafka-2.12.1"));
        for (offset, epoch, first_epoch, software, expected) in [
            (20, 2, 3, None, true),
            (20, 0, 1, python, true),
            (20, 0, 1, Some(("sarama", "1.45.0")), false),
            (20, 0, 1, Some(("confluent-kafka-python", "2.2.0-rdkafka-2.2.0")), false),
            (20, 0, 1, Some(("librdkafka", "2.1.1")), false),
            (20, 1, 2, Some(("librdkafka", "2.1.1")), true),
            (20, 0, 1, Some(("kafka-python", "2.2.0")), true),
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

//! What only the producers of librdkafka and Java tell their applications: acknowledgements without an offset, which
//! promise P1 like any other, and fatal errors, which a broker must not cause (P6).

use std::time::Duration;

use highwater_types::Offset;
use kafka_protocol::error::ResponseError;

use super::facts::{Facts, RecordOutcome};
use super::p1_durable::decisive_read;
use super::{Anomaly, Violation};
use crate::history::{AckedBy, Event, PartitionName, RecordId, Removal};

/// The correct responses once a topic is deleted or access is denied. The last one rejects a commit for a deleted topic
/// whose name another topic has now.
const CAUSED_BY_ADMINISTRATORS: [ResponseError; 3] = [
    ResponseError::UnknownTopicOrPartition,
    ResponseError::TopicAuthorizationFailed,
    ResponseError::InvalidCommitOffsetSize,
];

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    for (id, outcome) in &facts.outcomes {
        if let Some((partition, at)) = outcome.acknowledged_without_offset {
            violations.extend(check_stored(facts, *id, outcome, partition, at));
        }
    }
    let mut withdrawn = Vec::new();
    for timed in facts.events {
        if let Event::TopicWithdrawn { topic } = &timed.event {
            withdrawn.push(topic);
        }
        let Event::Fatal { client, topic, transactional, why } = &timed.event else { continue };
        // The producer of a pipeline also commits offsets of its input.
        let is_withdrawn = withdrawn.iter().any(|other| *other == topic || facts.is_copied(other, topic));
        if is_withdrawn && CAUSED_BY_ADMINISTRATORS.iter().any(|error| why.contains(&error.to_string())) {
            continue;
        }
        // A log that has lost a producer's batches must reject the next one. By a wrong cluster time, transactions
        // expire early.
        let is_excused = facts.excuses.covers_topic(topic, Duration::ZERO..=timed.at)
            || *transactional && facts.excuses.covers_transactional_id(None, timed.at)
            || *transactional && facts.excuses.covers_transaction_timeout(timed.at);
        if !is_excused {
            violations.push(Violation::new(Anomaly::FatalError, timed.at, format!("{client} of {topic}: {why}")));
        }
    }
}

/// Checks that a record which was acknowledged at time `at`, without an offset, is in its partition.
fn check_stored(
    facts: &Facts<'_>,
    id: RecordId,
    outcome: &RecordOutcome<'_>,
    partition: &PartitionName,
    at: Duration,
) -> Option<Violation> {
    // If anybody was given the record, P2 checks that it stays.
    let was_seen = facts.stored.get(&id).is_some_and(|found| found.iter().any(|(other, _)| *other == partition));
    if was_seen || facts.removal(&partition.topic) == Removal::Compaction {
        return None;
    }
    let known = facts.partitions.get(partition)?;
    let whole = decisive_read(facts, outcome, known).filter(|whole| at <= whole.began)?;
    let lowest = lowest_offset(facts, partition, outcome.sent_at);
    let may_be_lost = facts.excuses.covers_record(partition, Offset::MAX, outcome.sent_at..=whole.at);
    (lowest >= known.start.max(whole.from) && !may_be_lost).then(|| {
        let what = format!(
            "{id} was acknowledged in {partition} at {at:?}, without an offset; nobody was ever given it, although \
             reader {} read {} up to {}",
            whole.reader, whole.from, whole.to
        );
        Violation::new(Anomaly::Lost, whole.at, what)
    })
}

/// The lowest offset that a record can have which was sent at `sent_at`: it follows all that were committed by then.
fn lowest_offset(facts: &Facts<'_>, partition: &PartitionName, sent_at: Duration) -> Offset {
    let committed = facts.outcomes.iter().filter(|(id, _)| facts.acks(id.writer) == AckedBy::All);
    let acks = committed.filter_map(|(_, outcome)| outcome.acknowledged.as_ref());
    let earlier = acks.filter(|ack| ack.partition == partition && ack.at < sent_at);
    earlier.map(|ack| Offset::new(ack.offset.get() + 1)).max().unwrap_or(Offset::ZERO)
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, id, partition};
    use super::*;

    /// Record 1 is at offset 0. Record 2 is acknowledged without an offset.
    fn implicit() -> HistoryBuilder {
        let acknowledged = Event::AcknowledgedWithoutOffset { id: id(1, 2), partition: partition() };
        HistoryBuilder::default().stored(id(1, 1), 0).sent(id(1, 2)).event(acknowledged)
    }

    #[test]
    fn a_record_that_was_acknowledged_without_an_offset_must_be_stored() {
        assert_eq!(implicit().read(id(1, 2), 1).whole(0, 2).anomalies(), []);
        assert_eq!(implicit().whole(0, 1).anomalies(), [Anomaly::Lost]);
    }

    #[test]
    fn only_a_deletion_that_can_have_reached_such_a_record_excuses_it() {
        let deleted_before = |offset| {
            let deletion = Event::DeleteRecords { partition: partition(), before: Offset::new(offset) };
            implicit().event(deletion).whole(offset, offset).anomalies()
        };
        assert_eq!(deleted_before(1), [Anomaly::Lost]);
        assert_eq!(deleted_before(2), []);
    }

    #[test]
    fn only_a_renumbered_record_may_be_stored_twice() {
        let twice = HistoryBuilder::default().stored(id(1, 1), 0).read(id(1, 1), 1);
        assert_eq!(twice.anomalies(), [Anomaly::Duplicated]);
        assert_eq!(twice.event(Event::Renumbered { id: id(1, 1) }).anomalies(), []);
    }

    #[test]
    fn a_fatal_error_is_excused_only_by_lost_records_or_by_a_wrong_cluster_time_in_a_transaction() {
        let fatal =
            |transactional| Event::Fatal { client: "c".into(), topic: "t".into(), transactional, why: "?".into() };
        let start = HistoryBuilder::default;
        assert_eq!(start().event(fatal(true)).anomalies(), [Anomaly::FatalError]);
        assert_eq!(start().topic(false, Removal::OnRequest).power_loss().event(fatal(false)).anomalies(), []);
        let after = |seconds| start().two_clocks_were_wrong().later(seconds);
        assert_eq!(after(0).event(fatal(true)).anomalies(), []);
        assert_eq!(after(0).event(fatal(false)).anomalies(), [Anomaly::FatalError]);
        // Brokers may keep the wrong time for 28 s more, and a transaction that begins then may be open for 60 s.
        assert_eq!(after(88).event(fatal(true)).anomalies(), []);
        assert_eq!(after(89).event(fatal(true)).anomalies(), [Anomaly::FatalError]);
        assert_eq!(start().writer_clock(true).event(fatal(true)).anomalies(), [Anomaly::FatalError]);
    }
}

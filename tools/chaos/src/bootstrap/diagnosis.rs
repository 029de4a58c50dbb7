//! Decides from the history of a running round whether the round is worth waiting for.

use std::collections::BTreeSet;

use highwater_testkit::history::{Event, ProgressSignal, Timed};

/// Returns the first permission that the user lacks, with the evidence.
///
/// Once records were acknowledged and a fault was injected, a denial is left to the oracle: a broker may have started
/// without its ACLs.
pub fn missing_permission(events: &[Timed]) -> Option<String> {
    let mut has_fault = false;
    let mut has_written = false;
    for timed in events {
        let (on_topics, why) = match &timed.event {
            Event::Fatal { client, transactional, why, .. } => {
                (if *transactional || client.starts_with("writer") { "Write" } else { "Read" }, why)
            }
            Event::Rejected { why, .. } | Event::Unknown { why, .. } | Event::Ended { why, .. } => ("Write", why),
            Event::Failed { why, .. } => ("Delete", why),
            other => {
                has_fault |= matches!(other, Event::Fault { .. });
                has_written |= matches!(other, Event::Acknowledged { .. });
                if has_fault && has_written {
                    return None;
                }
                continue;
            }
        };
        let denials = [
            ("TopicAuthorizationFailed", on_topics, "its topics"),
            ("GroupAuthorizationFailed", "Read", "its groups"),
            ("TransactionalIdAuthorizationFailed", "Write", "its transactional ids"),
            ("ClusterAuthorizationFailed", "IdempotentWrite", "the cluster"),
        ];
        if let Some((_, operation, resource)) = denials.into_iter().find(|(code, ..)| why.contains(*code)) {
            return Some(format!("the user lacks the permission {operation} on {resource} ({why})"));
        }
    }
    None
}

/// Returns those of `signals` that the history lacks.
pub fn unseen(mut signals: Vec<ProgressSignal>, events: &[Timed]) -> Vec<ProgressSignal> {
    for timed in events {
        if let Event::Works { signal } = &timed.event {
            signals.retain(|expected| expected != signal);
        }
    }
    signals
}

/// Gives an unknown outcome to the records that were in flight when their producers were killed.
pub fn close_open_sends(events: &mut Vec<Timed>) {
    let mut open = BTreeSet::new();
    for timed in events.iter() {
        match &timed.event {
            Event::Sent { id, .. } => _ = open.insert(*id),
            Event::Acknowledged { id, .. }
            | Event::AcknowledgedWithoutOffset { id, .. }
            | Event::Rejected { id, .. }
            | Event::Unknown { id, .. } => _ = open.remove(id),
            _ => {}
        }
    }
    let at = events.last().map(|timed| timed.at).unwrap_or_default();
    let unknown = |id| Timed { at, event: Event::Unknown { id, why: "the round was ended".to_owned() } };
    events.extend(open.into_iter().map(unknown));
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use highwater_testkit::history::{PartitionName, RecordId};
    use highwater_types::Offset;

    use super::*;

    const ID: RecordId = RecordId { writer: 1, number: 1 };

    fn history<const N: usize>(events: [Event; N]) -> Vec<Timed> {
        events.into_iter().map(|event| Timed { at: Duration::ZERO, event }).collect()
    }

    #[test]
    fn a_denial_is_a_missing_permission_unless_a_fault_may_have_caused_it() {
        let denied = || Event::Rejected { id: ID, why: "Produce failed with TopicAuthorizationFailed".to_owned() };
        assert!(missing_permission(&history([denied()])).is_some_and(|why| why.contains("Write on its topics")));
        let written = Event::Acknowledged { id: ID, partition: PartitionName::new("t", 0), offset: Offset::ZERO };
        let fault = Event::Fault { what: "kill a".to_owned() };
        assert_eq!(missing_permission(&history([written, fault, denied()])), None);
    }

    #[test]
    fn a_record_in_flight_gets_one_unknown_outcome() {
        let mut events = history([Event::sent(ID, &"t".into(), 0)]);
        close_open_sends(&mut events);
        close_open_sends(&mut events);
        assert!(matches!(events[..], [_, Timed { event: Event::Unknown { .. }, .. }]));
    }
}

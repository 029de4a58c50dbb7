//! P5 for gRPC subscribers: without a fault, a group whose members commit what they read is given each record once.
//!
//! A gRPC client hears of a change of its assignment only behind its deliveries. So its own view can't show two owners,
//! but the records that both have processed do.

use std::collections::BTreeMap;
use std::time::Duration;

use super::facts::Facts;
use super::{Anomaly, Violation};
use crate::history::{Event, Subscription};

/// The longest time for which a member works on records that it was sent before a fault.
const BACKLOG_MAX: Duration = Duration::from_secs(20);

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    for timed in facts.events {
        if let Event::GroupStops(subscription @ Subscription { leaves_in_order: true, .. }) = &timed.event {
            check_group(facts, subscription, timed.at, violations);
        }
    }
}

fn check_group(facts: &Facts<'_>, subscription: &Subscription, end: Duration, violations: &mut Vec<Violation>) {
    let Subscription { group, readers, .. } = subscription;
    let aftermath = facts.expectations.settle + BACKLOG_MAX;
    let mut reads = BTreeMap::new();
    for timed in facts.events.iter().take_while(|timed| timed.at < end) {
        let Event::Read { reader, partition, offset, .. } = &timed.event else { continue };
        if readers.contains(reader)
            && let Some((other, before)) = reads.insert((partition, *offset), (reader, timed.at))
            && !facts.faults.iter().any(|fault| *fault <= timed.at && before <= *fault + aftermath)
            && !facts.excuses.covers_log(partition, Duration::ZERO..=timed.at)
            && !facts.excuses.covers_group(group, Duration::ZERO..=timed.at)
        {
            let what = format!("group {group}: readers {other} (at {before:?}) and {reader} got {partition}@{offset}");
            return violations.push(Violation::new(Anomaly::ReadTwice, timed.at, what));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, id};
    use super::*;

    #[test]
    fn a_repeated_record_is_found_unless_a_fault_or_a_dropped_stream_explains_it() {
        let is_found = |history: HistoryBuilder, leaves_in_order| {
            let (group, topic) = ("g".into(), "t".into());
            let stops = Subscription { group, topic, readers: 7..9, starts_at_latest: false, leaves_in_order };
            let history = history.stored(id(1, 1), 0).read_by(7, id(1, 1), 0).read_by(8, id(1, 1), 0);
            history.later(1).event(Event::GroupStops(stops)).anomalies().contains(&Anomaly::ReadTwice)
        };
        assert!(is_found(HistoryBuilder::default(), true));
        assert!(!is_found(HistoryBuilder::default(), false));
        assert!(!is_found(HistoryBuilder::default().fault(), true));
    }
}

//! Liveness: after the last fault everything works again within a limit. A write to every partition is acknowledged
//! and read, every group makes progress, a transaction commits, and all replicas are in sync.

use std::time::Duration;

use super::facts::Facts;
use super::{Anomaly, Violation};
use crate::history::{Event, ProgressSignal, QueueEvent, Timed};

/// A fetch of a queue waits for the save that is under way, and then for its own. Each takes one round trip to the
/// coordinator, and one to the coordinator's followers.
const ROUND_TRIPS_PER_FETCH: u32 = 4;

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    let Some(recovery) = &facts.expectations.recovery else { return };
    let healed_at = facts.healed_at();
    let seen_since = |timed: &&Timed| timed.at >= healed_at;
    let since: Vec<_> = facts.events.iter().filter(seen_since).collect();
    for expected in &recovery.signals {
        let found = since.iter().find(|timed| matches!(&timed.event, Event::Works { signal } if signal == expected));
        let within = recovery.within + time_for_saves(facts, expected, &since);
        match found {
            None => {
                let what = format!("{expected}: not seen after the last fault, at {healed_at:?}");
                let end = since.last().map_or(healed_at, |timed| timed.at);
                violations.push(Violation::new(Anomaly::NotRecovered, end, what));
            }
            Some(timed) if timed.at - healed_at > within => {
                let took = timed.at - healed_at;
                let what = format!("{expected}: seen {took:?} after the last fault, and should be within {within:?}");
                violations.push(Violation::new(Anomaly::RecoveredLate, timed.at, what));
            }
            Some(_) => {}
        }
    }
}

/// Returns the time for which the distance between the nodes has delayed a queue in `events`. It is zero for other
/// signals.
///
/// Example: a round trip takes 150 ms, and workers ask for one record at a time. Up to 600 ms between two deliveries
/// are then added to the limit. So a backlog may take minutes, but a stall of 10 s still uses up 9.4 s of the limit.
fn time_for_saves(facts: &Facts<'_>, signal: &ProgressSignal, events: &[&Timed]) -> Duration {
    let ProgressSignal::Drained { group: queue } = signal else { return Duration::ZERO };
    let is_delivery = |event: &Event| {
        let Event::Queue { group, what } = event else { return false };
        group == queue && matches!(**what, QueueEvent::Delivered { .. })
    };
    let times: Vec<_> = events.iter().filter(|timed| is_delivery(&timed.event)).map(|timed| timed.at).collect();
    let fetch_max = facts.expectations.round_trip * ROUND_TRIPS_PER_FETCH;
    times.windows(2).map(|pair| pair[1].saturating_sub(pair[0]).min(fetch_max)).sum()
}

#[cfg(test)]
mod tests {
    use super::super::Expectations;
    use super::super::history_builder::{HistoryBuilder, id, partition};
    use super::*;

    #[test]
    fn a_part_that_does_not_recover_in_time_is_found() {
        let works = || Event::Works { signal: ProgressSignal::InSync { partition: partition() } };
        let all = [
            ProgressSignal::Written { partition: partition() },
            ProgressSignal::InSync { partition: partition() },
            ProgressSignal::Transacted { topic: "t".into() },
            ProgressSignal::Consumed { group: "g".into() },
        ];
        for signal in all {
            let rules = Expectations::default().recovers(Duration::from_secs(10), vec![signal.clone()]);
            let works = || Event::Works { signal: signal.clone() };
            assert_eq!(HistoryBuilder::default().fault().event(works()).anomalies_under(&rules), []);
            assert_eq!(HistoryBuilder::default().fault().anomalies_under(&rules), [Anomaly::NotRecovered]);
            // A sign from before the last fault does not count.
            assert_eq!(
                HistoryBuilder::default().event(works()).fault().anomalies_under(&rules),
                [Anomaly::NotRecovered]
            );
            assert_eq!(
                HistoryBuilder::default().fault().later(20).event(works()).anomalies_under(&rules),
                [Anomaly::RecoveredLate]
            );
            assert_eq!(
                HistoryBuilder::default().fault().later(20).event(Event::Healed).event(works()).anomalies_under(&rules),
                []
            );
        }
        assert_eq!(
            HistoryBuilder::default().fault().event(works()).report().recovered_after,
            Some(Duration::from_secs(1))
        );
    }

    #[test]
    fn the_longest_stall_is_the_longest_wait_for_an_acknowledgement() {
        let made = HistoryBuilder::default().stored(id(1, 1), 0).later(100).sent(id(1, 2)).later(29).acked(id(1, 2), 1);
        let stall = made.report().longest_stall().cloned().unwrap();
        assert_eq!((stall.from, stall.lasted), (Duration::from_secs(103), Duration::from_secs(30)));
    }
}

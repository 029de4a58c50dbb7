//! Liveness: after the last fault everything works again within a limit. A write to every partition is acknowledged
//! and read, every group makes progress, a transaction commits, and all replicas are in sync.

use super::facts::Facts;
use super::{Anomaly, Violation};
use crate::history::Event;

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    let Some(recovery) = &facts.expectations.recovery else { return };
    let healed_at = facts.healed_at();
    let seen_since = |timed: &&crate::history::Timed| timed.at >= healed_at;
    let since: Vec<_> = facts.events.iter().filter(seen_since).collect();
    for expected in &recovery.signals {
        let found = since.iter().find(|timed| matches!(&timed.event, Event::Works { signal } if signal == expected));
        match found {
            None => {
                let what = format!("{expected}: not seen after the last fault, at {healed_at:?}");
                let end = since.last().map_or(healed_at, |timed| timed.at);
                violations.push(Violation::new(Anomaly::NotRecovered, end, what));
            }
            Some(timed) if timed.at - healed_at > recovery.within => {
                let took = timed.at - healed_at;
                let within = recovery.within;
                let what = format!("{expected}: seen {took:?} after the last fault, and should be within {within:?}");
                violations.push(Violation::new(Anomaly::RecoveredLate, timed.at, what));
            }
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::Expectations;
    use super::super::history_builder::{HistoryBuilder, id, partition};
    use super::*;
    use crate::history::ProgressSignal;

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

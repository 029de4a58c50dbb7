//! The intervals in which wrong clocks can have misled the cluster.
//!
//! Retention counts from a record's arrival, so the writers' clock matters only while a node's clock is wrong too.
//! That interval ends when one of them is right again.
//!
//! The cluster's time is the median of the brokers' clocks, so it takes two wrong ones to move it. A broker keeps that
//! time until its next heartbeat, which any further fault may delay. So that interval ends only after [`QUIET`] without
//! a fault.
//!
//! **Example**: two nodes have wrong clocks from 5 s to 8 s, which counts until 38 s. If a controller is killed at 20 s
//! and restarts at 25 s, it counts until 55 s.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Interval;
use crate::history::{Event, Timed};

/// After this time without the beginning or the end of a fault, every broker has had a heartbeat. Simulated faults last
/// up to about 13 s, and the cluster must have recovered 30 s after the last one.
const QUIET: Duration = Duration::from_secs(30);
/// The history times a fault and the send of a record in the same step of the simulation by different timers.
const TOLERANCE: Duration = Duration::from_millis(100);

/// The wrong clocks of a history. An interval whose clocks are still wrong ends at [`Duration::MAX`].
#[derive(Debug, Default)]
pub(super) struct WrongClocks<'a> {
    wrong_nodes: BTreeSet<&'a str>,
    is_writers_wrong: bool,
    of_cluster: Vec<Interval>,
    of_writers: Vec<Interval>,
}

impl<'a> WrongClocks<'a> {
    /// Notes the next event of the history.
    pub(super) fn note(&mut self, Timed { at, event }: &'a Timed) {
        match event {
            Event::WriterClock { is_wrong } => self.is_writers_wrong = *is_wrong,
            Event::NodeClock { node, is_wrong } => {
                if *is_wrong {
                    self.wrong_nodes.insert(node);
                } else {
                    self.wrong_nodes.remove(node.as_str());
                }
                open_or_close(&mut self.of_cluster, self.wrong_nodes.len() > 1, *at, QUIET);
            }
            Event::Fault { .. } | Event::Healed => {
                if let Some(last) = self.of_cluster.last_mut().filter(|last| last.contains(at)) {
                    *last = *last.start()..=(*at + QUIET).max(*last.end());
                }
            }
            _ => {}
        }
        open_or_close(&mut self.of_writers, self.is_writers_wrong && !self.wrong_nodes.is_empty(), *at, TOLERANCE);
    }

    /// Returns whether a broker may have had a wrong cluster time at any moment of `time`.
    pub(super) fn may_mislead_brokers(&self, time: &Interval) -> bool {
        overlaps(&self.of_cluster, time)
    }

    /// Returns whether both the writers' clock and a node's were wrong at any moment of `time`.
    pub(super) fn may_mislead_writers(&self, time: &Interval) -> bool {
        overlaps(&self.of_writers, time)
    }
}

/// Begins an interval at `at` if the time has become wrong. If it has become right, ends the last one `lingers` later.
fn open_or_close(intervals: &mut Vec<Interval>, is_wrong: bool, at: Duration, lingers: Duration) {
    match intervals.last_mut().filter(|last| *last.end() == Duration::MAX) {
        Some(open) if !is_wrong => *open = *open.start()..=at + lingers,
        None if is_wrong => intervals.push(at..=Duration::MAX),
        Some(_) | None => {}
    }
}

fn overlaps(intervals: &[Interval], time: &Interval) -> bool {
    intervals.iter().any(|wrong| wrong.start() <= time.end() && time.start() <= wrong.end())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::history_builder::HistoryBuilder;

    /// The first and the last second of each interval in which brokers may be misled, within 200 s.
    fn misled(history: &HistoryBuilder) -> Vec<u64> {
        let mut clocks = WrongClocks::default();
        history.0.iter().for_each(|timed| clocks.note(timed));
        let is_misled = |second: u64| {
            let at = Duration::from_secs(second);
            second <= 200 && clocks.may_mislead_brokers(&(at..=at))
        };
        (1..=200).filter(|second| is_misled(*second) && !(is_misled(second - 1) && is_misled(second + 1))).collect()
    }

    #[test]
    fn it_takes_two_wrong_clocks_of_nodes_at_the_same_time_to_mislead_brokers() {
        let one = || HistoryBuilder::default().node_clock("a", true);
        assert_eq!(misled(&one().node_clock("a", true)), [0; 0]);
        assert_eq!(misled(&one().writer_clock(true)), [0; 0]);
        assert_eq!(misled(&one().node_clock("a", false).node_clock("b", true)), [0; 0]);
        assert_eq!(misled(&one().node_clock("b", true)), [1, 200]);
        assert_eq!(misled(&one().node_clock("b", true).node_clock("c", true).node_clock("a", false).fault()), [1, 200]);
    }

    #[test]
    fn brokers_keep_a_wrong_time_until_the_faults_have_paused() {
        // The clocks are wrong from 1 s to 2 s. The next event is at 4 s.
        let wrong = || HistoryBuilder::default().two_clocks_were_wrong();
        assert_eq!(misled(&wrong()), [1, 32]);
        assert_eq!(misled(&wrong().later(28).fault()), [1, 62]);
        assert_eq!(misled(&wrong().later(28).fault().later(29).event(Event::Healed)), [1, 92]);
        assert_eq!(misled(&wrong().later(29).fault()), [1, 32]);
        assert_eq!(misled(&wrong().later(96).two_clocks_were_wrong()), [1, 32, 101, 132]);
    }
}

//! Progress while one node has a lasting fault: no other broker is fenced, and no watched client stalls for longer than
//! [`STALL_MAX`]. Progress after the end of the fault does not count.
//!
//! Writers and readers are judged for each partition. Otherwise a consumer that still gets the records of two leaders
//! would hide that it is trapped at the third.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::facts::Facts;
use super::{Anomaly, Violation};
use crate::history::{Activity, Event, PartitionName, ReportedResult, Timed};

/// The longest time without progress. If the faulty broker is silent, a client's own timeout is added.
pub const STALL_MAX: Duration = Duration::from_secs(15);

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    for (index, timed) in facts.events.iter().enumerate() {
        let Event::LastingFault { node, is_silent } = &timed.event else { continue };
        let later = &facts.events[index..];
        let last = later.iter().position(|timed| timed.event == Event::LastingFaultEnds).unwrap_or(later.len() - 1);
        for Timed { at, event } in &later[..=last] {
            if let Event::Fenced { node: fenced } = event
                && fenced != node
            {
                let what = format!("{fenced} was fenced, although only {node} has a fault");
                violations.push(Violation::new(Anomaly::HealthyBrokerFenced, *at, what));
            }
        }
        check_clients(facts.events, timed.at..later[last].at, *is_silent, violations);
    }
}

fn check_clients(events: &[Timed], fault: Range<Duration>, is_silent: bool, violations: &mut Vec<Violation>) {
    for timed in events {
        let Event::Watched { client, activity, timeout } = &timed.event else { continue };
        let limit = if is_silent { STALL_MAX + *timeout } else { STALL_MAX };
        for (partition, mut times) in progress_times(events, activity) {
            times.retain(|at| fault.contains(at));
            times.extend([fault.start, fault.end]);
            times.sort_unstable();
            let Some(&[from, to]) = times.windows(2).find(|pair| pair[1] - pair[0] > limit) else { continue };
            let place = partition.map_or_else(String::new, |partition| format!(" in {partition}"));
            let until = if to == fault.end { "the end of the fault".to_owned() } else { format!("{to:?}") };
            let what = format!(
                "{client}, {activity:?}: no progress{place} from {from:?} until {until}; the limit is {limit:?}"
            );
            violations.push(Violation::new(Anomaly::ClientStalled, from + limit, what));
        }
    }
}

/// Returns the times at which the activity has made progress, for each partition that it has ever used. Transactions
/// and commits have no partition. The writes of a transaction count only if it commits. The result has at least one
/// entry.
fn progress_times<'a>(events: &'a [Timed], activity: &Activity) -> BTreeMap<Option<&'a PartitionName>, Vec<Duration>> {
    let mut times: BTreeMap<_, Vec<Duration>> = BTreeMap::new();
    let mut read = BTreeSet::new();
    let mut commits = BTreeSet::new();
    let mut appends: BTreeMap<_, Vec<Duration>> = BTreeMap::new();
    for Timed { at, event } in events {
        let (is_progress, partition) = match (activity, event) {
            (
                Activity::Writes(writers),
                Event::Acknowledged { id, partition, .. } | Event::AcknowledgedWithoutOffset { id, partition },
            ) => (writers.contains(&id.writer), Some(partition)),
            (Activity::Transacts(writers), Event::Appended { transaction })
                if writers.contains(&transaction.writer) =>
            {
                appends.entry(transaction).or_default().push(*at);
                continue;
            }
            (Activity::Transacts(writers), Event::Ended { transaction, reported: ReportedResult::Committed, .. }) => {
                times.entry(None).or_default().extend(appends.remove(transaction).unwrap_or_default());
                (writers.contains(&transaction.writer), None)
            }
            (Activity::Reads(readers), Event::Read { reader, partition, offset, .. }) => {
                (readers.contains(reader) && read.insert((partition, offset)), Some(partition))
            }
            (Activity::Commits(watched), Event::Committed { group, .. }) => (group == watched, None),
            (Activity::Commits(watched), Event::CommitSent { commit, group, .. }) if group == watched => {
                commits.insert(commit);
                continue;
            }
            (Activity::Commits(_), Event::CommitEnded { commit, result: ReportedResult::Committed, .. }) => {
                (commits.contains(commit), None)
            }
            _ => continue,
        };
        if is_progress {
            times.entry(partition).or_default().push(*at);
        }
    }
    if times.is_empty() {
        times.insert(None, Vec::new());
    }
    times
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, id, partition};
    use super::*;

    fn watch(activity: Activity) -> HistoryBuilder {
        let timeout = Duration::from_secs(5);
        HistoryBuilder::default().event(Event::Watched { client: "c".into(), activity, timeout })
    }

    fn fault(is_silent: bool) -> Event {
        Event::LastingFault { node: "broker-1".into(), is_silent }
    }

    #[test]
    fn a_client_gets_its_own_timeout_only_at_a_silent_broker() {
        let acknowledged_after = |seconds: u64, is_silent| {
            let history = watch(Activity::Writes(1..2)).sent(id(1, 1)).event(fault(is_silent));
            history.later(seconds - 1).acked(id(1, 1), 0).anomalies()
        };
        assert_eq!(acknowledged_after(15, false), []);
        assert_eq!(acknowledged_after(16, false), [Anomaly::ClientStalled]);
        assert_eq!(acknowledged_after(20, true), []);
        assert_eq!(acknowledged_after(21, true), [Anomaly::ClientStalled]);
    }

    #[test]
    fn the_progress_of_another_client_does_not_count() {
        let written_by = |writer| {
            let history = watch(Activity::Writes(1..2)).event(fault(false)).later(9).stored(id(writer, 1), 0);
            history.later(9).event(Event::LastingFaultEnds).later(60).fault().anomalies()
        };
        assert_eq!(written_by(1), []);
        assert_eq!(written_by(2), [Anomaly::ClientStalled]);
    }

    #[test]
    fn a_reader_must_get_new_records_in_each_partition() {
        let is_stalled_with = |partition, offset| {
            let history = watch(Activity::Reads(0..1)).stored(id(1, 1), 0).event(fault(false)).later(9);
            let history = history.read_at(0, partition, id(1, 2), offset).later(9).event(Event::LastingFaultEnds);
            history.anomalies().contains(&Anomaly::ClientStalled)
        };
        assert!(!is_stalled_with(partition(), 1));
        assert!(is_stalled_with(partition(), 0));
        assert!(is_stalled_with(PartitionName::new("t", 1), 0));
    }

    #[test]
    fn the_writes_of_a_transaction_count_only_if_it_commits() {
        let is_stalled_with = |reported| {
            let transaction = crate::history::TransactionId { writer: 1, number: 0 };
            let ended = Event::Ended { transaction, reported, asked: Duration::ZERO, why: String::new() };
            let history = watch(Activity::Transacts(1..2)).event(fault(false)).later(9);
            let history = history.event(Event::Appended { transaction }).later(9).event(ended);
            history.event(Event::LastingFaultEnds).anomalies().contains(&Anomaly::ClientStalled)
        };
        assert!(!is_stalled_with(ReportedResult::Committed));
        assert!(is_stalled_with(ReportedResult::Aborted));
    }

    #[test]
    fn only_the_faulty_broker_may_be_fenced() {
        let fenced = |node: &str| Event::Fenced { node: node.into() };
        let start = || HistoryBuilder::default().event(fault(false));
        assert_eq!(start().event(fenced("broker-1")).anomalies(), []);
        assert_eq!(start().event(fenced("broker-2")).anomalies(), [Anomaly::HealthyBrokerFenced]);
        assert_eq!(start().event(Event::LastingFaultEnds).event(fenced("broker-2")).anomalies(), []);
    }
}

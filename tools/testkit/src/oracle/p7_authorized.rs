//! P7, authorized: clients and nodes can do what they are authorized to do, and nothing else.

use super::facts::Facts;
use super::{Anomaly, Violation};
use crate::history::Event;

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    for timed in facts.events {
        match &timed.event {
            Event::Forbidden { id } => {
                // A record with an unknown outcome may be in the log of a former leader that had old ACLs. P6 covers
                // records that were rejected.
                if let Some(ack) = facts.outcomes.get(id).and_then(|outcome| outcome.acknowledged.as_ref()) {
                    let partition = ack.partition;
                    let offset = ack.offset;
                    let what =
                        format!("{id} was acknowledged at {partition}@{offset}, and ACLs forbid its user to write");
                    violations.push(Violation::new(Anomaly::GrantedWithoutPermission, ack.at, what));
                }
            }
            Event::WrongAccess { granted, what } => {
                let anomaly =
                    if *granted { Anomaly::GrantedWithoutPermission } else { Anomaly::DeniedDespitePermission };
                violations.push(Violation::new(anomaly, timed.at, what.clone()));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, id};
    use super::*;

    #[test]
    fn a_forbidden_record_that_is_acknowledged_is_found() {
        let forbidden = || Event::Forbidden { id: id(1, 1) };
        let rejected = Event::Rejected { id: id(1, 1), why: "no ACL allows it".to_owned() };
        let sent = HistoryBuilder::default().sent(id(1, 1));
        assert_eq!(sent.clone().event(rejected).event(forbidden()).anomalies(), []);
        assert_eq!(sent.clone().unknown(id(1, 1)).event(forbidden()).anomalies(), []);
        assert_eq!(sent.acked(id(1, 1), 0).event(forbidden()).anomalies(), [Anomaly::GrantedWithoutPermission]);
    }

    #[test]
    fn a_wrong_decision_that_a_workload_reports_is_found() {
        let wrong = |granted| {
            let event = Event::WrongAccess { granted, what: "broker 1 took a client for broker 2".to_owned() };
            HistoryBuilder::default().event(event).anomalies()
        };
        assert_eq!(wrong(true), [Anomaly::GrantedWithoutPermission]);
        assert_eq!(wrong(false), [Anomaly::DeniedDespitePermission]);
    }
}

//! Q3, one holder: while a lock lasts, no other member gets the record. Locks outlast changes of the leader, and in an
//! ordered queue also lost connections.
//!
//! Example: locks last 2 s. A worker asks at 10.0 s, is given a record at 10.3 s, and decides at 13.0 s. It certainly
//! holds the record from 10.3 s to 12.0 s. No other worker may certainly hold it at any moment of that time.

use super::facts::{Delivery, Queue};
use crate::oracle::{Anomaly, Violation};

pub fn check(queue: &Queue<'_>, violations: &mut Vec<Violation>) {
    for (place, deliveries) in &queue.deliveries {
        for (index, second) in deliveries.iter().enumerate() {
            for first in deliveries[..index].iter().filter(|first| first.worker != second.worker) {
                let until = queue.held_until(place, first).min(queue.held_until(place, second));
                if second.at < until
                    && (queue.rules.is_ordered || have_kept_locks(queue, first, second))
                    && !queue.may_have_forgotten(place, first.record.asked.min(second.record.asked), second.at)
                {
                    let what = format!("queue {}: {place} had {second} during the lock of {first}", queue.group);
                    violations.push(Violation::new(Anomaly::TwoHolders, second.at, what));
                }
            }
        }
    }
}

/// Returns whether, in a queue without order, no lost connection can have ended one of the locks.
fn have_kept_locks<'a>(queue: &Queue<'a>, first: &Delivery<'a>, second: &Delivery<'a>) -> bool {
    let facts = queue.facts;
    let is_calm = facts.faults.iter().all(|fault| *fault > second.at || *fault + facts.expectations.settle < second.at);
    let is_connected = |delivery: &Delivery<'a>| {
        let is_there = queue.vanished.get(&delivery.worker).is_none_or(|at| *at > second.at);
        is_calm && is_there || delivery.acknowledgements.iter().any(|one| one.in_same_session)
    };
    is_connected(first) && is_connected(second)
}

//! Q1, at least once: every committed record is delivered until it is finished or the log deletes it.
//!
//! The checker judges the records that are in the log at the end, once the queue reports no lag. So a lost or deleted
//! record needs no excuse, and one that has taken the offset of a lost record must be delivered like any other.

use super::facts::Queue;
use crate::oracle::{Anomaly, Violation};

pub fn check(queue: &Queue<'_>, violations: &mut Vec<Violation>) {
    for (place, at) in queue.finished_records() {
        if queue.acknowledgements_of(&place).any(|(_, one)| one.finishes()) || queue.may_be_exhausted(&place) {
            continue;
        }
        let (anomaly, why) = match queue.deliveries_of(&place).last() {
            None => (Anomaly::NeverDelivered, "no worker was given it".to_owned()),
            Some(last) => (Anomaly::Abandoned, format!("nothing follows {last}")),
        };
        let what = format!("queue {} has no lag, although nobody has finished {place}: {why}", queue.group);
        violations.push(Violation::new(anomaly, at, what));
    }
}

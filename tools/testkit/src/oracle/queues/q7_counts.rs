//! Q7, counts: no delivery count exceeds the limit, and each delivery that a worker sees has a higher one. Only the
//! last count may repeat, after a change of the leader.

use super::facts::Queue;
use crate::oracle::{Anomaly, Violation};

pub fn check(queue: &Queue<'_>, violations: &mut Vec<Violation>) {
    let group = queue.group;
    let limit = queue.rules.delivery_limit;
    for (place, deliveries) in &queue.deliveries {
        for (index, second) in deliveries.iter().enumerate() {
            if !(1..=limit).contains(&second.record.count) {
                let what = format!("queue {group}: {place} had {second}, although counts go from 1 to {limit}");
                violations.push(Violation::new(Anomaly::CountOutOfRange, second.at, what));
            }
            // A lower count may arrive later, if its response was slow.
            let repeated = deliveries[..index].iter().find(|first| {
                let has_gone_back = second.record.count < first.record.count && second.record.asked > first.at;
                (second.record.count == first.record.count || has_gone_back)
                    && (second.record.count < limit || queue.have_same_leader(first, second))
                    && !queue.may_have_forgotten(place, first.record.asked.min(second.record.asked), second.at)
            });
            if let Some(first) = repeated {
                let what = format!("queue {group}: {place} had {second} after {first}");
                violations.push(Violation::new(Anomaly::CountRepeated, second.at, what));
            }
        }
    }
}

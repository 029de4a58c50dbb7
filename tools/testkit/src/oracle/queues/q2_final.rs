//! Q2, final: once an acceptance or rejection is confirmed, the record is not delivered again.

use super::facts::Queue;
use crate::oracle::{Anomaly, Violation};

pub fn check(queue: &Queue<'_>, violations: &mut Vec<Violation>) {
    for place in queue.deliveries.keys() {
        for (delivery, finish) in queue.acknowledgements_of(place).filter(|(_, one)| one.finishes()) {
            let Some(confirmed) = finish.confirmed else { continue };
            if let Some(again) = queue.deliveries_after(place, delivery, finish).first() {
                let what = format!(
                    "queue {}: {place} had {again}, although {:?} of {delivery} was confirmed at {confirmed:?}",
                    queue.group, finish.decision
                );
                violations.push(Violation::new(Anomaly::DeliveredAfterFinish, again.at, what));
            }
        }
    }
}

//! Q6, dead letters: if the queue has a dead-letter topic, each rejected or exhausted record arrives there at least
//! once.
//!
//! Like Q1, this is judged for the records that are in the log at the end.

use std::time::Duration;

use super::facts::Queue;
use crate::history::Decision;
use crate::oracle::{Anomaly, Violation};

pub fn check(queue: &Queue<'_>, violations: &mut Vec<Violation>) {
    for (place, at) in queue.finished_records().into_iter().filter(|(place, _)| queue.has_dead_letters_of(place)) {
        // A dead letter may be that of a lost record which had this offset.
        let is_offset_reused = queue.facts.excuses.covers_record(place.partition, place.offset, Duration::ZERO..=at);
        let is_certainly_rejected = queue.acknowledgements_of(&place).any(|(delivery, one)| {
            one.decision == Decision::Reject
                && queue.took_effect(&place, delivery, one)
                && !queue.may_have_forgotten(&place, delivery.record.asked, at)
        });
        let is_rejected = queue.was_decided(&place, Decision::Reject);
        let may_be_accepted = queue.was_decided(&place, Decision::Accept) && !is_certainly_rejected;
        let is_dead = is_rejected || queue.may_be_exhausted(&place);
        let (anomaly, why) = match queue.dead_letter(&place) {
            None if is_dead && !may_be_accepted => {
                (Anomaly::DeadLetterMissing, "has no dead letter, although it was rejected or exhausted")
            }
            Some(_) if !is_dead && !is_offset_reused => {
                (Anomaly::NeedlessDeadLetter, "has a dead letter, although it was neither rejected nor exhausted")
            }
            None | Some(_) => continue,
        };
        violations.push(Violation::new(anomaly, at, format!("queue {}: {place} {why}", queue.group)));
    }
}

//! The guarantees Q1 to Q7 of queues, and P4 for queues with `read_committed`.
//!
//! A worker can't see the moment at which it got a lock, or at which its acknowledgement took effect. It knows only
//! when it asked and when it had the response, and a response may be late by seconds. So the checkers report only what
//! is wrong for every moment between the two. They also allow for deliveries whose responses were lost.

mod content;
mod facts;
mod q1_at_least_once;
mod q2_final;
mod q3_one_holder;
mod q4_key_order;
mod q5_not_early;
mod q6_dead_letters;
mod q7_counts;
#[cfg(test)]
pub(super) mod tests;

use super::Violation;
use super::facts::Facts;

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    for queue in facts::gather(facts) {
        for checker in [
            content::check,
            q1_at_least_once::check,
            q2_final::check,
            q3_one_holder::check,
            q4_key_order::check,
            q5_not_early::check,
            q6_dead_letters::check,
            q7_counts::check,
        ] {
            checker(&queue, violations);
        }
    }
}

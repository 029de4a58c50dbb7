//! Q5, not early: no record is delivered before its delivery time, or during the back-off after a confirmed release.
//!
//! Due times go by the cluster's time. One wrong clock or a late heartbeat can set that back for a moment, and never
//! ahead. That excuses a short back-off after a release at such a moment, but no delivery before a record's delivery
//! time. Two wrong clocks can also set it ahead. That excuses both, for the records that wait meanwhile.

use std::time::Duration;

use super::facts::{Acknowledgement, Delivery, Queue};
use crate::history::{Decision, QueueRules};
use crate::oracle::{Anomaly, Violation};

/// Clocks have a resolution of one millisecond, and a broker learns the cluster's time from a message that takes some
/// more.
const TOLERANCE: Duration = Duration::from_millis(20);

pub fn check(queue: &Queue<'_>, violations: &mut Vec<Violation>) {
    let facts = queue.facts;
    let is_time_in_doubt = |release: &Acknowledgement| {
        let since = release.decided.saturating_sub(facts.expectations.settle);
        release.confirmed.is_some_and(|confirmed| facts.excuses.covers_cluster_time(since..=confirmed))
    };
    for (place, deliveries) in &queue.deliveries {
        let mut report = |anomaly, early: &Delivery<'_>, since: Duration, due: Duration, why: &str| {
            if early.at + TOLERANCE < due && !facts.excuses.covers_delay(since..=early.at) {
                let what = format!("queue {}: {place} had {early}, although {why} is {due:?}", queue.group);
                violations.push(Violation::new(anomaly, early.at, what));
            }
        };
        if let Some((until, first)) = place.id.and_then(|id| queue.delayed.get(&id)).zip(deliveries.first()) {
            let sent_at = queue.sent(place).map_or(Duration::ZERO, |sent| sent.sent_at);
            report(Anomaly::DeliveredEarly, first, sent_at, *until, "its delivery time");
        }
        for (delivery, release) in queue.acknowledgements_of(place) {
            if let Some(delay) = delay_of(queue.rules, delivery, release)
                && !is_time_in_doubt(release)
                && let Some(next) = queue.deliveries_after(place, delivery, release).first()
            {
                let why = format!("the end of the back-off after {delivery}");
                report(Anomaly::BackoffIgnored, next, release.decided, release.decided + delay, &why);
            }
        }
    }
}

/// The time for which a release holds its record back. `None` for other decisions.
fn delay_of(rules: &QueueRules, delivery: &Delivery<'_>, acknowledgement: &Acknowledgement) -> Option<Duration> {
    match acknowledgement.decision {
        Decision::Release => {
            let factor = 2_u32.saturating_pow(delivery.record.count.saturating_sub(1).into());
            Some(rules.backoff.saturating_mul(factor).min(rules.backoff_max))
        }
        Decision::ReleaseAfter(delay) => Some(delay),
        Decision::Accept | Decision::Reject | Decision::Renew => None,
    }
}

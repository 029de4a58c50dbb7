//! Q4, key order: an ordered queue delivers a record only after all earlier records of its key in the partition are
//! durably finished. A key may see the offsets 10, 10, 12, but never 10, 12, 10.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::facts::{Delivery, Place, Queue};
use crate::oracle::{Anomaly, Violation};

pub fn check(queue: &Queue<'_>, violations: &mut Vec<Violation>) {
    if !queue.rules.is_ordered {
        return;
    }
    let kept: BTreeSet<_> = queue.finished_records().into_keys().collect();
    let all: BTreeSet<_> = queue.deliveries.keys().chain(&kept).collect();
    let mut by_key: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for place in all {
        let Some(key) = queue.sent(place).and_then(|sent| sent.key) else { continue };
        let earlier = by_key.entry((place.partition, key)).or_default();
        // The first delivery is the one that can be too early. After a loss, newer records take the offsets before this
        // one.
        if let Some(delivery) = queue.deliveries_of(place).first()
            && !queue.may_be_lost(place, Duration::MAX)
            && let Some(why) = earlier.iter().rev().find_map(|other| why_unfinished(queue, &kept, other, delivery))
        {
            let what = format!("queue {}: {place} of key {key:?} had {delivery}, although {why}", queue.group);
            violations.push(Violation::new(Anomaly::KeyOutOfOrder, delivery.at, what));
        }
        earlier.push(*place);
    }
}

/// Says why the record at `place` was not finished when `next` began, if that is certain. `kept`: the records that are
/// still in the log at the end. The log may have deleted others before anybody finished them.
fn why_unfinished<'a>(
    queue: &Queue<'a>,
    kept: &BTreeSet<Place<'a>>,
    place: &Place<'a>,
    next: &Delivery<'a>,
) -> Option<String> {
    let goes_on = |delivery: &&Delivery<'a>| {
        let is_held = delivery.at <= next.at && next.at < queue.held_until(place, delivery);
        (is_held || delivery.record.asked > next.at)
            && !queue.may_have_forgotten(place, next.record.asked.min(delivery.record.asked), next.at.max(delivery.at))
    };
    if let Some(delivery) = queue.deliveries_of(place).iter().find(goes_on) {
        return Some(format!("{place} had {delivery}"));
    }
    let may_be_finished = queue.acknowledgements_of(place).any(|(_, one)| one.finishes() && one.decided <= next.at)
        || queue.may_be_exhausted(place)
        || queue.may_be_lost(place, next.at);
    (kept.contains(place) && !may_be_finished).then(|| format!("nobody had finished {place}"))
}

//! P2 and P4 for the records that workers are given. A broker cuts batches for a queue and leaves out aborted records
//! itself, so what consumers are given proves nothing about workers.

use super::facts::{Delivery, Place, Queue};
use crate::history::ReportedResult;
use crate::oracle::{Anomaly, Violation};

pub fn check(queue: &Queue<'_>, violations: &mut Vec<Violation>) {
    for (place, deliveries) in &queue.deliveries {
        for delivery in deliveries {
            if let Some((anomaly, why)) = fault_of(queue, place, delivery) {
                let what = format!("queue {}: {delivery} of {place} {why}", queue.group);
                violations.push(Violation::new(anomaly, delivery.at, what));
            }
        }
    }
}

fn fault_of<'a>(queue: &Queue<'a>, place: &Place<'a>, delivery: &Delivery<'a>) -> Option<(Anomaly, String)> {
    let facts = queue.facts;
    let Some(sent) = queue.sent(place).filter(|sent| sent.checksum == delivery.record.checksum) else {
        return Some((Anomaly::NeverSent, "has a record that nobody sent".to_owned()));
    };
    if let Some(seen) = facts.partitions.get(place.partition).and_then(|known| known.seen.get(&place.offset))
        && seen.id != place.id
        && !queue.may_be_lost(place, delivery.at.max(seen.at))
        && !facts.may_be_lost(place.partition, place.offset, seen, delivery.at.max(seen.at))
    {
        return Some((Anomaly::Changed, format!("has another record than reader {} was given: {seen}", seen.reader)));
    }
    let transaction = sent.transaction.filter(|_| queue.rules.reads_committed)?;
    let ended = facts.transactions.get(&transaction)?.ended.as_ref()?;
    if facts.may_be_broken(transaction, delivery.at.max(ended.at)) {
        return None;
    }
    let state = match ended.reported {
        ReportedResult::Aborted => "aborted",
        ReportedResult::Committed | ReportedResult::Unknown if delivery.at < ended.asked => "still open",
        ReportedResult::Committed | ReportedResult::Unknown => return None,
    };
    Some((Anomaly::ReadOfAborted, format!("has a record of {transaction}, which was {state}")))
}

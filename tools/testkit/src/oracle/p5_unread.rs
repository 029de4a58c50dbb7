//! P5, every record is processed: when a group stops, its members were given every acknowledged record that nobody has
//! asked to delete.
//!
//! A loss lets a group skip only records of the same partition, up to the positions that it can have had before the
//! loss.
//!
//! **Example**: readers were given offsets 0 to 99, and the partition then loses its records from offset 60 on. The
//! group may have committed offset 100 without a leader epoch, and so skip the new records 60 to 99. It must be given
//! offset 100.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_types::Offset;

use super::facts::Facts;
use super::{Anomaly, Excuses, Violation, split_lives};
use crate::history::{Event, PartitionName, RecordId, Subscription, Timed};

/// An acknowledged record that nobody has asked to delete.
#[derive(Clone, Copy)]
pub struct KeptRecord<'a> {
    pub partition: &'a PartitionName,
    pub offset: Offset,
    pub sent_at: Duration,
}

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    for (index, timed) in facts.events.iter().enumerate() {
        let Event::GroupStops(subscription) = &timed.event else { continue };
        for (id, KeptRecord { partition, offset, .. }) in
            find_unread(&facts.events[..index], &facts.excuses, subscription)
        {
            let what = format!("no member of group {} was given {id} at {partition}@{offset}", subscription.group);
            violations.push(Violation::new(Anomaly::NeverRead, timed.at, what));
        }
    }
}

/// Returns the records that the group must still be given before it stops.
pub fn unread(events: &[Timed], subscription: &Subscription) -> BTreeSet<RecordId> {
    let events = split_lives(events);
    find_unread(&events, &Excuses::gather(&events), subscription).into_keys().collect()
}

fn find_unread<'a>(
    events: &'a [Timed],
    excuses: &Excuses<'_>,
    subscription: &Subscription,
) -> BTreeMap<RecordId, KeptRecord<'a>> {
    let Subscription { group, topic, readers, starts_at_latest, .. } = subscription;
    let mut unread = acknowledged_and_kept(events, topic);
    let mut assigned = BTreeSet::new();
    for timed in events {
        match &timed.event {
            Event::Read { reader, id: Some(id), .. } if readers.contains(reader) => _ = unread.remove(id),
            Event::Sought { reader, partition, .. } if readers.contains(reader) => _ = assigned.insert(partition),
            // Such a group begins with the first assignment of a partition. It skips to the end again if records are
            // deleted.
            Event::Sent { id, .. }
                if *starts_at_latest && unread.get(id).is_some_and(|record| !assigned.contains(record.partition)) =>
            {
                unread.remove(id);
            }
            Event::DeleteRecords { partition, .. } if *starts_at_latest => {
                unread.retain(|_, record| record.partition != partition);
            }
            _ => {}
        }
    }
    let oldest_reads = oldest_reads(events, topic);
    let may_be_skipped = |record: &KeptRecord<'_>| {
        if *starts_at_latest {
            // The group may lose its position at any time after the loss, and continues at the end then.
            let always = Duration::ZERO..=Duration::MAX;
            return excuses.covers_log(record.partition, always.clone()) || excuses.covers_group(group, always);
        }
        let later = oldest_reads.range((record.partition, record.offset)..=(record.partition, Offset::MAX));
        let since = later.map(|(_, sent_at)| *sent_at).fold(record.sent_at, Duration::min);
        excuses.covers_log(record.partition, since..=Duration::MAX)
    };
    unread.retain(|_, record| !may_be_skipped(record));
    unread
}

/// For each offset of `topic`: when the oldest record was sent that any reader was given there.
fn oldest_reads<'a>(events: &'a [Timed], topic: &str) -> BTreeMap<(&'a PartitionName, Offset), Duration> {
    let sends = sends(events, topic);
    let mut oldest = BTreeMap::new();
    for timed in events {
        if let Event::Read { partition, offset, id: Some(id), .. } = &timed.event
            && let Some(sent_at) = sends.get(id)
        {
            let known = oldest.entry((partition, *offset)).or_insert(*sent_at);
            *known = (*known).min(*sent_at);
        }
    }
    oldest
}

fn sends(events: &[Timed], to: &str) -> BTreeMap<RecordId, Duration> {
    let sends = events.iter().filter_map(|timed| match &timed.event {
        Event::Sent { id, topic, .. } if &**topic == to => Some((*id, timed.at)),
        _ => None,
    });
    sends.collect()
}

/// Returns the acknowledged records of `topic` that nobody has asked to delete.
pub fn acknowledged_and_kept<'a>(events: &'a [Timed], topic: &str) -> BTreeMap<RecordId, KeptRecord<'a>> {
    let sends = sends(events, topic);
    let mut starts = BTreeMap::new();
    for timed in events {
        if let Event::DeleteRecords { partition, before } = &timed.event {
            starts.entry(partition).and_modify(|start| *start = before.max(*start)).or_insert(before);
        }
    }
    let kept = events.iter().filter_map(|timed| match &timed.event {
        Event::Acknowledged { id, partition, offset } if &*partition.topic == topic => {
            let record = KeptRecord { partition, offset: *offset, sent_at: sends.get(id).copied().unwrap_or_default() };
            starts.get(partition).is_none_or(|start| offset >= *start).then_some((*id, record))
        }
        _ => None,
    });
    kept.collect()
}

//! The events of a queue by record: who was given it, and what they decided.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use highwater_types::{LeaderEpoch, Offset};

use crate::history::{
    Decision, DeliveredRecord, DeliveryId, Event, PartitionName, QueueEvent, QueueRules, RecordId, Removal, life_of,
};
use crate::oracle::facts::{Facts, RecordOutcome};

/// At most this many deliveries of a record reach no worker after the last one that did. Each of them takes a fault, or
/// a worker that ends at that moment.
const UNSEEN_DELIVERIES_MAX: u16 = 20;

/// A record in the log. The id tells it from another one that has got its offset after an excused loss.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place<'a> {
    pub partition: &'a PartitionName,
    pub offset: Offset,
    pub id: Option<RecordId>,
}

impl fmt::Display for Place<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.partition, self.offset)
    }
}

pub struct Delivery<'a> {
    pub worker: u32,
    pub record: &'a DeliveredRecord,
    /// When the worker had the record.
    pub at: Duration,
    /// Renewals, and perhaps one other decision after them.
    pub acknowledgements: Vec<Acknowledgement>,
}

pub struct Acknowledgement {
    pub decision: Decision,
    pub decided: Duration,
    /// When the worker learned the outcome.
    pub ended: Option<Duration>,
    pub confirmed: Option<Duration>,
    pub in_same_session: bool,
}

impl Acknowledgement {
    /// Returns whether this is an acceptance or a rejection.
    pub fn finishes(&self) -> bool {
        matches!(self.decision, Decision::Accept | Decision::Reject)
    }
}

impl fmt::Display for Delivery<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DeliveredRecord { count, leader_epoch, asked, .. } = self.record;
        let worker = self.worker;
        let at = self.at;
        write!(f, "delivery {count} to worker {worker} in leader epoch {leader_epoch} (asked {asked:?}, given {at:?})")
    }
}

pub struct Queue<'a> {
    pub facts: &'a Facts<'a>,
    pub group: &'a Arc<str>,
    pub rules: &'a QueueRules,
    /// The deliveries of each record, in the order in which workers had them.
    pub deliveries: BTreeMap<Place<'a>, Vec<Delivery<'a>>>,
    pub delayed: BTreeMap<RecordId, Duration>,
    pub vanished: BTreeMap<u32, Duration>,
    /// The delivery counts in the dead letters.
    dead_letters: BTreeMap<Place<'a>, u16>,
    drained: Vec<(&'a PartitionName, Offset, Duration)>,
    /// The leader epochs that the controllers have committed, and when.
    epochs: BTreeMap<PartitionName, Vec<(Duration, LeaderEpoch)>>,
    /// The record and the index of each delivery.
    places: BTreeMap<DeliveryId, (Place<'a>, usize)>,
}

pub fn gather<'a>(facts: &'a Facts<'a>) -> Vec<Queue<'a>> {
    let mut queues: Vec<Queue<'a>> = Vec::new();
    for timed in facts.events {
        let Event::Queue { group, what } = &timed.event else { continue };
        if let QueueEvent::Created(rules) = &**what {
            queues.push(Queue::new(facts, group, rules));
        } else if let Some(queue) = queues.iter_mut().find(|queue| queue.group == group) {
            queue.add(timed.at, what);
        }
    }
    queues
}

impl<'a> Queue<'a> {
    fn new(facts: &'a Facts<'a>, group: &'a Arc<str>, rules: &'a QueueRules) -> Self {
        let mut epochs: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut lives = Vec::new();
        for timed in facts.events {
            // The metadata's events name a topic as `name (id)`.
            if let Event::Decided { partition, roles } = &timed.event
                && partition.topic.split(' ').next() == Some(&rules.topic)
            {
                if !lives.contains(&&partition.topic) {
                    lives.push(&partition.topic);
                }
                epochs.entry((lives.len(), partition.partition)).or_default().push((timed.at, roles.leader_epoch));
            }
        }
        let name =
            |life| if life == lives.len() { Arc::clone(&rules.topic) } else { life_of(&rules.topic, life as u32) };
        let epochs = epochs
            .into_iter()
            .map(|((life, partition), epochs)| (PartitionName { topic: name(life), partition }, epochs))
            .collect();
        Self {
            facts,
            group,
            rules,
            deliveries: BTreeMap::new(),
            delayed: BTreeMap::new(),
            vanished: BTreeMap::new(),
            dead_letters: BTreeMap::new(),
            drained: Vec::new(),
            epochs,
            places: BTreeMap::new(),
        }
    }

    fn add(&mut self, at: Duration, event: &'a QueueEvent) {
        match event {
            QueueEvent::Created(_) => {}
            QueueEvent::Delayed { id, until } => _ = self.delayed.insert(*id, *until),
            QueueEvent::Delivered { delivery, record } => {
                let place = Place { partition: &record.partition, offset: record.offset, id: record.id };
                let deliveries = self.deliveries.entry(place).or_default();
                self.places.insert(*delivery, (place, deliveries.len()));
                deliveries.push(Delivery { worker: delivery.worker, record, at, acknowledgements: Vec::new() });
            }
            QueueEvent::Decided { delivery, decision } => self.acknowledgements(delivery).push(Acknowledgement {
                decision: *decision,
                decided: at,
                ended: None,
                confirmed: None,
                in_same_session: false,
            }),
            QueueEvent::Outcome { delivery, error, in_same_session } => {
                let last = self.acknowledgements(delivery).last_mut().expect("an outcome follows a decision");
                last.ended = Some(at);
                last.confirmed = error.is_none().then_some(at);
                last.in_same_session = *in_same_session;
            }
            QueueEvent::Vanished { worker } => _ = self.vanished.insert(*worker, at),
            QueueEvent::DeadLetter { partition, offset, id, count } => {
                let highest = self.dead_letters.entry(Place { partition, offset: *offset, id: *id }).or_default();
                *highest = (*highest).max(*count);
            }
            QueueEvent::Drained { partition, end } => self.drained.push((partition, *end, at)),
        }
    }

    fn acknowledgements(&mut self, delivery: &DeliveryId) -> &mut Vec<Acknowledgement> {
        let (place, index) = self.places.get(delivery).expect("a decision follows a delivery");
        &mut self.deliveries.get_mut(place).expect("each delivery has its record")[*index].acknowledgements
    }

    pub fn deliveries_of(&self, place: &Place<'a>) -> &[Delivery<'a>] {
        self.deliveries.get(place).map_or(&[], Vec::as_slice)
    }

    /// All acknowledgements of a record, each with its delivery.
    pub fn acknowledgements_of(&self, place: &Place<'a>) -> impl Iterator<Item = (&Delivery<'a>, &Acknowledgement)> {
        let deliveries = self.deliveries_of(place).iter();
        deliveries.flat_map(|delivery| delivery.acknowledgements.iter().map(move |one| (delivery, one)))
    }

    /// Returns whether any worker has made this decision about the record, whatever its outcome.
    pub fn was_decided(&self, place: &Place<'a>, decision: Decision) -> bool {
        self.acknowledgements_of(place).any(|(_, one)| one.decision == decision)
    }

    pub fn sent(&self, place: &Place<'a>) -> Option<&'a RecordOutcome<'a>> {
        self.facts.outcomes.get(&place.id?)
    }

    /// The highest delivery count in the record's dead letters. `None`: it has none.
    pub fn dead_letter(&self, place: &Place<'a>) -> Option<u16> {
        let count = |id| self.dead_letters.get(&Place { id, ..*place }).copied();
        count(place.id).max(count(None))
    }

    /// Returns whether the record may have used up its deliveries. Its dead letter says so, if the queue has them.
    pub fn may_be_exhausted(&self, place: &Place<'a>) -> bool {
        let seen = self.deliveries_of(place).iter().map(|delivery| delivery.record.count).max().unwrap_or(0);
        let unseen = if self.has_dead_letters_of(place) { 0 } else { UNSEEN_DELIVERIES_MAX };
        seen.saturating_add(unseen).max(self.dead_letter(place).unwrap_or(0)) >= self.rules.delivery_limit
    }

    /// Returns whether the queue writes dead letters, and the history has all of those that the record got.
    pub fn has_dead_letters_of(&self, place: &Place<'a>) -> bool {
        let sent_at = self.sent(place).map_or(Duration::ZERO, |sent| sent.sent_at);
        let is_whole = |topic: &Arc<str>| !self.facts.excuses.covers_topic(topic, sent_at..=Duration::MAX);
        !self.drained.is_empty() && self.rules.dead_letters.as_ref().is_some_and(is_whole)
    }

    /// The records that the queue has reported as finished, and that are still in the log at the end. Each has the time
    /// of that report.
    pub fn finished_records(&self) -> BTreeMap<Place<'a>, Duration> {
        let mut records = BTreeMap::new();
        for &(partition, end, at) in &self.drained {
            let Some(known) = self.facts.partitions.get(partition) else { continue };
            let Some(whole) = self.facts.last_whole(known, self.rules.reads_committed) else { continue };
            for timed in self.facts.events {
                if let Event::Read { reader, partition: read, offset, id, .. } = &timed.event
                    && (*reader, read) == (whole.reader, partition)
                    && *offset < end
                {
                    records.insert(Place { partition, offset: *offset, id: *id }, at);
                }
            }
        }
        records.retain(|place, _| !self.may_be_skipped(place));
        records
    }

    /// Returns whether faults excuse that the queue passes a record that is in the log.
    fn may_be_skipped(&self, place: &Place<'a>) -> bool {
        let excuses = &self.facts.excuses;
        // A queue that has lost its start offset begins again at the end of the log.
        let is_start_lost =
            self.rules.starts_at_latest && excuses.covers_group(self.group, Duration::ZERO..=Duration::MAX);
        let transaction = self.sent(place).and_then(|sent| sent.transaction).filter(|_| self.rules.reads_committed);
        is_start_lost || transaction.is_some_and(|id| self.facts.may_be_broken(id, Duration::MAX))
    }

    /// Returns whether faults may have destroyed what the queue knew at `from` about a record, until `to`. They may
    /// have destroyed the coordinator's log, or the record, whose state a leader then discards.
    pub fn may_have_forgotten(&self, place: &Place<'a>, from: Duration, to: Duration) -> bool {
        self.facts.excuses.covers_group(self.group, from..=to) || self.may_be_lost(place, to)
    }

    /// Returns whether faults excuse that the record is lost at `missed_at`.
    pub fn may_be_lost(&self, place: &Place<'a>, missed_at: Duration) -> bool {
        let since = self.sent(place).map(|sent| sent.sent_at);
        since.is_some_and(|since| self.facts.excuses.covers_record(place.partition, place.offset, since..=missed_at))
    }

    /// The newest leader epoch of the partition that the controllers had committed at `at`, if the history tells.
    pub fn newest_epoch(&self, partition: &PartitionName, at: Duration) -> Option<LeaderEpoch> {
        let epochs = self.epochs.get(partition)?.iter();
        epochs.take_while(|(since, _)| *since <= at).map(|(_, epoch)| *epoch).max()
    }

    /// Returns whether both deliveries are certainly those of one leader in one epoch.
    pub fn have_same_leader(&self, one: &Delivery<'a>, other: &Delivery<'a>) -> bool {
        let epoch = one.record.leader_epoch;
        let newest = self.newest_epoch(&one.record.partition, one.at.max(other.at));
        epoch == other.record.leader_epoch && newest.is_none_or(|newest| newest == epoch)
    }

    /// The time before which the lock of a delivery can't expire. A renewal counts if it was confirmed in time.
    pub fn expiry(&self, delivery: &Delivery<'a>) -> Duration {
        let renewals = delivery.acknowledgements.iter().filter(|one| one.decision == Decision::Renew);
        renewals.fold(delivery.record.asked + self.rules.lock, |expiry, renewal| {
            let is_in_time = renewal.confirmed.is_some_and(|confirmed| confirmed < expiry);
            if is_in_time { renewal.decided + self.rules.lock } else { expiry }
        })
    }

    /// The time until which the worker has neither given up the lock nor let it expire. An acknowledgement names only
    /// the offset. So one about an earlier delivery to the same worker may end this lock, too.
    pub fn held_until(&self, place: &Place<'a>, delivery: &Delivery<'a>) -> Duration {
        let may_end_it = |(of, one): &(&Delivery<'a>, &Acknowledgement)| {
            of.worker == delivery.worker
                && one.decision != Decision::Renew
                && one.ended.is_none_or(|ended| ended >= delivery.record.asked)
        };
        let decided = self.acknowledgements_of(place).filter(may_end_it).map(|(_, one)| one.decided);
        decided.fold(self.expiry(delivery), Duration::min)
    }

    /// Returns whether the acknowledgement has certainly ended the lock of this very delivery. A confirmation alone
    /// does not say so, because an acknowledgement names only the offset.
    pub fn took_effect(&self, place: &Place<'a>, delivery: &Delivery<'a>, acknowledgement: &Acknowledgement) -> bool {
        let Some(confirmed) = acknowledgement.confirmed else { return false };
        let is_rival = |(_, other): (&Delivery<'a>, &Acknowledgement)| {
            !std::ptr::eq(other, acknowledgement) && other.finishes() && other.decided <= confirmed
        };
        let is_successor = |other: &Delivery<'a>| {
            other.worker == delivery.worker && other.at > delivery.at && other.record.asked <= confirmed
        };
        // Without order, the lock may have ended with its connection, and the record with later deliveries or the log.
        let may_be_overtaken = || {
            self.deliveries_of(place).iter().any(is_successor)
                || self.may_be_exhausted(place)
                || self.facts.removal(&self.rules.topic) != Removal::OnRequest
                || self.facts.may_be_deleted_on_request(place.partition, place.offset)
        };
        confirmed < self.expiry(delivery)
            && !self.acknowledgements_of(place).any(is_rival)
            && (self.rules.is_ordered || !may_be_overtaken())
    }

    /// The deliveries of a record that certainly began after a confirmed acknowledgement.
    pub fn deliveries_after(
        &self,
        place: &Place<'a>,
        delivery: &Delivery<'a>,
        acknowledgement: &Acknowledgement,
    ) -> Vec<&Delivery<'a>> {
        let Some(confirmed) = acknowledgement.confirmed else { return Vec::new() };
        let took_effect = self.took_effect(place, delivery, acknowledgement);
        let is_later = |later: &&Delivery<'a>| {
            let counts_on = later.record.count > delivery.record.count && later.at > acknowledgement.decided;
            (later.record.asked > confirmed || took_effect && counts_on)
                && !self.may_have_forgotten(place, delivery.record.asked, later.at)
        };
        self.deliveries_of(place).iter().filter(is_later).collect()
    }
}

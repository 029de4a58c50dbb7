//! The losses that the injected faults excuse ([`Event::Destroyed`]), and their consequences.
//!
//! A loss has a partition and a time. An anomaly has an interval: from the oldest fact that the cluster must have
//! forgotten, to the last observation that shows it. A loss excuses an anomaly only if it is in a partition on which
//! the anomaly depends, and within that interval.
//!
//! **Example**: partition 3 of `__consumer_offsets` loses records at 40 s. A group on that partition has confirmed a
//! commit at 38 s, and lacks it at 45 s. That is excused. It is not excused for a group on partition 4, for a commit
//! that is missing at 39 s already, or for a commit at 70 s.
//!
//! Some consequences do not end, so their interval begins with the history. A coordinator that has forgotten an epoch
//! may give it out again, and a committed offset may stay beyond the end of a truncated log.
//!
//! A wrong clock has an interval instead of a time. It excuses only a record, a back-off or a transaction that overlaps
//! it.

mod clocks;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use highwater_record::partition_for_key;
use highwater_types::{Offset, PartitionId};

use self::clocks::WrongClocks;
use super::Excuse;
use crate::history::{Event, PartitionName, Timed};

const OFFSETS_TOPIC: &str = "__consumer_offsets";
const TRANSACTIONS_TOPIC: &str = "__transaction_state";
/// No producer of a workload has a longer transaction timeout.
const TRANSACTION_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The excuses that follow from a history. An anomaly that several of them cover counts for the first.
pub(super) const OF_HISTORY: &[Excuse] = &[
    Excuse::LostRecord,
    Excuse::TruncatedLog,
    Excuse::BrokenTransaction,
    Excuse::LostGroupState,
    Excuse::BrokenPipeline,
    Excuse::WrongTime,
];

/// The times at which a loss explains an anomaly, counted from the start of the history.
pub type Interval = RangeInclusive<Duration>;

/// A topic and one of its partitions. `None`: the history does not tell which.
pub type Location<'t> = (&'t str, Option<PartitionId>);

/// The excused losses and the wrong clocks of a history.
#[derive(Debug, Default)]
pub struct Excuses<'a> {
    losses: BTreeMap<&'a str, Vec<Loss>>,
    /// The number of partitions of each internal topic, if the history has the controllers' decisions.
    internal_partitions: BTreeMap<&'a str, u32>,
    clocks: WrongClocks<'a>,
    /// Each [`Event::ClusterTimeInDoubt`].
    time_doubts: Vec<Duration>,
    withdrawn: BTreeSet<Excuse>,
    /// The excuses that have covered anything that was asked.
    used: RefCell<BTreeSet<Excuse>>,
}

#[derive(Debug)]
struct Loss {
    partition: PartitionId,
    from: Offset,
    at: Duration,
}

impl<'a> Excuses<'a> {
    pub fn gather(events: &'a [Timed]) -> Self {
        let mut excuses = Self::default();
        let mut synced_topics = Vec::new();
        for timed in events {
            excuses.clocks.note(timed);
            match &timed.event {
                Event::Topic { topic, synced: true, .. } => synced_topics.push(topic),
                Event::Destroyed { partition, from, by_power_loss }
                    if !(*by_power_loss && synced_topics.contains(&&partition.topic)) =>
                {
                    let loss = Loss { partition: partition.partition, from: *from, at: timed.at };
                    excuses.losses.entry(&partition.topic).or_default().push(loss);
                }
                Event::Decided { partition, .. } => {
                    // The metadata's events name a topic as `name (id)`.
                    if let Some(topic @ (OFFSETS_TOPIC | TRANSACTIONS_TOPIC)) = partition.topic.split(' ').next() {
                        let count = excuses.internal_partitions.entry(topic).or_default();
                        *count = (*count).max(partition.partition.get() + 1);
                    }
                }
                Event::ClusterTimeInDoubt => excuses.time_doubts.push(timed.at),
                _ => {}
            }
        }
        excuses
    }

    /// Lets `excuse` cover nothing from now on, so that the checkers report what it has suppressed. Returns whether it
    /// has covered anything so far.
    pub(super) fn withdraw(&mut self, excuse: Excuse) -> bool {
        self.withdrawn.insert(excuse);
        self.used.get_mut().contains(&excuse)
    }

    /// Returns whether the record at `offset` may be lost. `time` begins when it was sent.
    pub fn covers_record(&self, partition: &PartitionName, offset: Offset, time: Interval) -> bool {
        self.grants(Excuse::LostRecord, self.losses_in(location_of(partition), time).any(|loss| loss.from <= offset))
    }

    /// Returns whether the partition may have lost any record.
    pub fn covers_log(&self, partition: &PartitionName, time: Interval) -> bool {
        self.grants(Excuse::TruncatedLog, self.has_loss(location_of(partition), time))
    }

    /// Like [`Self::covers_log`], for an anomaly that may depend on any partition of the topic.
    pub fn covers_topic(&self, topic: &str, time: Interval) -> bool {
        self.grants(Excuse::TruncatedLog, self.has_loss((topic, None), time))
    }

    /// Returns whether a transaction may have lost a record or a marker in a partition that it wrote to.
    pub fn covers_transaction_in(&self, written: Location<'_>, time: Interval) -> bool {
        self.grants(Excuse::BrokenTransaction, self.has_loss(written, time))
    }

    /// Returns whether the coordinator of a transactional id may have lost records up to `seen_at`. `None`: the history
    /// does not tell the id.
    pub fn covers_transactional_id(&self, id: Option<&str>, seen_at: Duration) -> bool {
        self.grants(
            Excuse::BrokenTransaction,
            self.has_loss(self.coordinator(TRANSACTIONS_TOPIC, id), Duration::ZERO..=seen_at),
        )
    }

    /// Returns whether the coordinator of a group or queue may have lost records.
    pub fn covers_group(&self, group: &str, time: Interval) -> bool {
        self.grants(Excuse::LostGroupState, self.has_loss(self.coordinator(OFFSETS_TOPIC, Some(group)), time))
    }

    /// Returns whether the pipeline of `group` may skip or repeat a record of `input` in topic `to`. `time` begins when
    /// the record was sent. Only a loss in the output spares the records that are sent after it.
    pub fn covers_copy(&self, group: &str, input: Location<'_>, to: &str, time: Interval) -> bool {
        let lasting = [input, self.coordinator(OFFSETS_TOPIC, Some(group)), (TRANSACTIONS_TOPIC, None)];
        let until = *time.end();
        self.grants(
            Excuse::BrokenPipeline,
            lasting.into_iter().any(|location| self.has_loss(location, Duration::ZERO..=until))
                || self.has_loss((to, None), time),
        )
    }

    /// Returns whether retention may have taken a record for older than it is. Its writer has stamped it within
    /// `stamped`, and it is gone at `missed_at`.
    ///
    /// A segment is no older than its last arrival, so a wrong timestamp alone excuses nothing. A wrong cluster time
    /// counts until the record is gone, because it decides what has expired.
    pub fn covers_age(&self, stamped: Interval, missed_at: Duration) -> bool {
        let life = *stamped.start()..=missed_at.max(*stamped.end());
        self.grants(
            Excuse::WrongTime,
            self.clocks.may_mislead_writers(&stamped) || self.clocks.may_mislead_brokers(&life),
        )
    }

    /// Returns whether a queue may have ended a record's delay early. `time` lasts from before the delay began until
    /// the delivery, because a record that was due once stays due.
    pub fn covers_delay(&self, time: Interval) -> bool {
        self.grants(Excuse::WrongTime, self.clocks.may_mislead_brokers(&time))
    }

    /// Returns whether the transaction of a producer that fails at `failed_at` may have timed out early. A new
    /// coordinator computes its age from the time that the previous one has stored, so both times count.
    pub fn covers_transaction_timeout(&self, failed_at: Duration) -> bool {
        let open = failed_at.saturating_sub(TRANSACTION_TIMEOUT_MAX)..=failed_at;
        self.grants(Excuse::WrongTime, self.clocks.may_mislead_brokers(&open))
    }

    /// Returns whether a fault within `time` may have set the cluster's time back.
    pub fn covers_cluster_time(&self, time: Interval) -> bool {
        self.grants(Excuse::WrongTime, self.time_doubts.iter().any(|at| time.contains(at)))
    }

    /// The topics that may have lost records.
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        self.losses.keys().copied()
    }

    fn grants(&self, excuse: Excuse, holds: bool) -> bool {
        let is_granted = holds && !self.withdrawn.contains(&excuse);
        self.used.borrow_mut().extend(is_granted.then_some(excuse));
        is_granted
    }

    /// The partition of an internal topic that stores a group id or a transactional id.
    fn coordinator(&self, topic: &'static str, id: Option<&str>) -> Location<'static> {
        let known = id.zip(self.internal_partitions.get(topic));
        (topic, known.map(|(id, partitions)| partition_for_key(id.as_bytes(), *partitions)))
    }

    fn has_loss(&self, location: Location<'_>, time: Interval) -> bool {
        self.losses_in(location, time).next().is_some()
    }

    /// The losses in a location, also those of other topics that had its name.
    fn losses_in(&self, (topic, partition): Location<'_>, time: Interval) -> impl Iterator<Item = &Loss> {
        let name = topic.split_once('#').map_or(topic, |(name, _)| name);
        let losses = self.losses.get(name).into_iter().flatten();
        losses.filter(move |loss| partition.is_none_or(|id| id == loss.partition) && time.contains(&loss.at))
    }
}

pub(crate) fn location_of(partition: &PartitionName) -> Location<'_> {
    (&partition.topic, Some(partition.partition))
}

#[cfg(test)]
mod tests;

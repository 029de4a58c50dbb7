//! Tells apart the topics that had the same name one after the other, which are the *lives* of that name.
//!
//! Clients keep running while their topic is deleted and created again, and they record only its name. So this module
//! assigns each event to a life by its times, before the checkers see it. The last life keeps the name, and the others
//! get that of [`life_of`]. An event that could belong to two lives is left out, or loses what is uncertain.
//!
//! Example: `orders` is gone from all brokers at 5 s, and is created again at 6 s. A record that is read at 5.5 s is
//! in the first life. A record that is sent at 5.5 s can only be in the second. A record that is sent at 4 s and
//! acknowledged at 7 s may be in either, so its outcome counts as unknown.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_types::Offset;

use crate::history::{
    CommitId, DeliveryId, Event, PartitionName, QueueEvent, RecordId, ReportedResult, ResetCause, Timed, life_of,
};

/// The times at which the lives of one name end and begin. Lives are numbered from 0.
#[derive(Default)]
struct Lives {
    deleted: Vec<Duration>,
    gone: Vec<Duration>,
    recreated: Vec<Duration>,
}

impl Lives {
    /// The oldest life that a request can reach which is sent at `at`.
    fn oldest(&self, at: Duration) -> usize {
        self.gone.partition_point(|gone| *gone < at)
    }

    /// The newest life that exists at `at`.
    fn newest(&self, at: Duration) -> usize {
        self.recreated.partition_point(|recreated| *recreated <= at)
    }

    fn name(&self, topic: &Arc<str>, life: usize) -> Arc<str> {
        if life >= self.recreated.len() { Arc::clone(topic) } else { life_of(topic, life as u32 + 1) }
    }
}

#[derive(Default)]
struct Splitter<'a> {
    topics: BTreeMap<&'a Arc<str>, Lives>,
    sent: BTreeMap<RecordId, (&'a Arc<str>, Duration)>,
    /// The records whose acknowledgement has told their life.
    located: BTreeSet<RecordId>,
    /// When each reader of a whole partition began.
    whole_reads: BTreeMap<(u32, &'a PartitionName), Duration>,
    /// The time after which no request of a commit can arrive any more.
    commit_ends: BTreeMap<CommitId, Duration>,
    /// The queues that have dead letters without a copy of their record, which would tell its life.
    with_bare_letters: BTreeSet<&'a Arc<str>>,
    uncertain_commits: BTreeSet<CommitId>,
    uncertain_deliveries: BTreeSet<(Arc<str>, DeliveryId)>,
}

/// Returns the history in which each life of a topic has its own name.
pub fn split_lives(events: &[Timed]) -> Cow<'_, [Timed]> {
    if !events.iter().any(|timed| matches!(timed.event, Event::TopicRecreated { .. })) {
        return Cow::Borrowed(events);
    }
    let mut splitter = Splitter::default();
    for Timed { at, event } in events {
        match event {
            Event::ReadWhole { reader, partition, began, .. } => {
                _ = splitter.whole_reads.entry((*reader, partition)).or_insert(*began)
            }
            Event::CommitEnded { commit, written: Some(_), .. } => _ = splitter.commit_ends.insert(*commit, *at),
            Event::Queue { group, what } if matches!(**what, QueueEvent::DeadLetter { id: None, .. }) => {
                splitter.with_bare_letters.insert(group);
            }
            Event::TopicDeleted { topic } => splitter.topics.entry(topic).or_default().deleted.push(*at),
            Event::TopicGone { topic } => splitter.topics.entry(topic).or_default().gone.push(*at),
            Event::TopicRecreated { topic } => splitter.topics.entry(topic).or_default().recreated.push(*at),
            Event::Sent { id, topic, .. } => _ = splitter.sent.insert(*id, (topic, *at)),
            _ => {}
        }
    }
    events
        .iter()
        .flat_map(|timed| splitter.split(timed).into_iter().map(|event| Timed { at: timed.at, event }))
        .collect()
}

impl Splitter<'_> {
    fn split(&mut self, timed: &Timed) -> Vec<Event> {
        let at = timed.at;
        let mut event = timed.event.clone();
        let is_certain = match &mut event {
            // The records of uncertain lives are left out, so their offsets look unused.
            Event::Topic { topic, synced, removal, .. } if self.topics.contains_key(topic) => {
                let of_life = |topic| Event::Topic { topic, synced: *synced, removal: *removal, dense: false };
                return self.names_from(topic, at).map(of_life).collect();
            }
            // The request may arrive at any later time.
            Event::DeleteRecords { partition, before } if self.topics.contains_key(&partition.topic) => {
                let partitions =
                    self.names_from(&partition.topic, at).map(|topic| PartitionName { topic, ..*partition });
                return partitions.map(|partition| Event::DeleteRecords { partition, before: *before }).collect();
            }
            Event::Sent { topic, .. } => {
                *topic = self.oldest_name(topic, at);
                true
            }
            Event::Acknowledged { id, partition, .. } | Event::AcknowledgedWithoutOffset { id, partition } => {
                if !self.locate_record(*id, partition, at) {
                    return vec![Event::Unknown { id: *id, why: "acknowledged by one of two lives".to_owned() }];
                }
                self.located.insert(*id);
                true
            }
            Event::Read { id: Some(id), partition, reader, .. } => {
                // Other readers may have fetched a record of an earlier life long before they return it.
                match self.whole_reads.get(&(*reader, &*partition)).copied() {
                    Some(began) if self.located.contains(id) && self.topics.contains_key(&partition.topic) => {
                        self.locate(partition, began, at)
                    }
                    _ => self.locate_record(*id, partition, at),
                }
            }
            Event::Queue { group, what } => self.locate_in_queue(group, what, at),
            Event::CommitSent { commit, offsets, .. } => {
                *offsets = self.locate_commit(*commit, offsets, at);
                true
            }
            Event::CommitEnded { commit, result, .. } if self.uncertain_commits.contains(commit) => {
                *result = ReportedResult::Unknown;
                true
            }
            // A group loses its offsets with the topic.
            Event::OffsetFetched { partition, asked: began, .. } | Event::CommitConfirmed { partition, began, .. } => {
                self.exists(&partition.topic, at) && self.locate(partition, *began, at)
            }
            Event::Reset { cause: ResetCause::EpochOfDeletedTopic, .. } => true,
            Event::ReadWhole { partition, began, .. }
            | Event::Committed { partition, began, .. }
            | Event::Starts { partition, asked: began, .. }
            | Event::FoundByTime { partition, asked: began, .. } => self.locate(partition, *began, at),
            // A reader of the whole partition has learned these offsets during its read, and others at any earlier
            // time.
            Event::OutOfRange { reader, partition, .. } => {
                let began = self.whole_reads.get(&(*reader, &*partition)).copied().filter(|began| *began <= at);
                self.locate(partition, began.unwrap_or_default(), at)
            }
            // A client may have learned these offsets at any earlier time.
            Event::Reset { partition, .. }
            | Event::DivergenceMissed { partition, .. }
            | Event::Deleted { partition, .. } => self.locate(partition, Duration::ZERO, at),
            Event::Sought { partition, to, .. } => {
                if !self.locate(partition, Duration::ZERO, at) {
                    *to = None;
                }
                true
            }
            Event::Assigned { partition, .. }
            | Event::AssignedIn { partition, .. }
            | Event::Released { partition, .. } => {
                self.locate(partition, at, at);
                true
            }
            // The bucket may have been copied during any life.
            Event::Restored(restored) => !self.topics.contains_key(&restored.partition.topic),
            _ => true,
        };
        is_certain.then_some(event).into_iter().collect()
    }

    /// Names the partition after the newest life at `ended`. Returns whether a request from `began` to `ended` can have
    /// reached no other life.
    fn locate(&self, partition: &mut PartitionName, began: Duration, ended: Duration) -> bool {
        let Some(lives) = self.topics.get(&partition.topic) else { return true };
        partition.topic = lives.name(&partition.topic, lives.newest(ended));
        lives.oldest(began) >= lives.newest(ended)
    }

    /// Like [`Self::locate`], for a record that is seen at `at`.
    fn locate_record(&self, id: RecordId, partition: &mut PartitionName, at: Duration) -> bool {
        match self.sent.get(&id) {
            Some((topic, sent_at)) if **topic == partition.topic => self.locate(partition, *sent_at, at),
            // The copies of a pipeline are judged only for the last life of its input.
            Some((topic, sent_at)) => self.oldest_name(topic, *sent_at) == **topic,
            None => true,
        }
    }

    fn locate_in_queue(&mut self, group: &Arc<str>, event: &mut QueueEvent, at: Duration) -> bool {
        match event {
            QueueEvent::Delivered { delivery, record } => {
                let is_certain = record.id.is_none_or(|id| self.locate_record(id, &mut record.partition, at));
                if !is_certain {
                    self.uncertain_deliveries.insert((Arc::clone(group), *delivery));
                }
                is_certain
            }
            QueueEvent::Decided { delivery, .. } | QueueEvent::Outcome { delivery, .. } => {
                !self.uncertain_deliveries.contains(&(Arc::clone(group), *delivery))
            }
            QueueEvent::DeadLetter { partition, id: Some(id), .. } => self.locate_record(*id, partition, at),
            QueueEvent::DeadLetter { partition, id: None, .. } => self.locate(partition, Duration::ZERO, at),
            QueueEvent::Created(rules) if self.topics.contains_key(&rules.topic) => {
                rules.dead_letters.take_if(|_| self.with_bare_letters.contains(group));
                true
            }
            QueueEvent::Created(_)
            | QueueEvent::Delayed { .. }
            | QueueEvent::Vanished { .. }
            | QueueEvent::Drained { .. } => true,
        }
    }

    /// Returns the offsets of a stock client's commit for each life that it may have reached.
    fn locate_commit(
        &mut self,
        commit: CommitId,
        offsets: &[(PartitionName, Offset)],
        at: Duration,
    ) -> Vec<(PartitionName, Offset)> {
        let ended = self.commit_ends.get(&commit).copied().unwrap_or(Duration::MAX);
        let mut located = Vec::new();
        for (partition, offset) in offsets {
            let mut newest = partition.clone();
            if self.locate(&mut newest, at, ended) {
                located.push((newest, *offset));
            } else {
                self.uncertain_commits.insert(commit);
                let names = self.names_from(&partition.topic, at);
                located.extend(names.map(|topic| (PartitionName { topic, ..*partition }, *offset)));
            }
        }
        located
    }

    fn exists(&self, topic: &Arc<str>, at: Duration) -> bool {
        self.topics
            .get(topic)
            .is_none_or(|lives| lives.deleted.get(lives.newest(at)).is_none_or(|deleted| at < *deleted))
    }

    fn oldest_name(&self, topic: &Arc<str>, at: Duration) -> Arc<str> {
        self.topics.get(topic).map_or_else(|| Arc::clone(topic), |lives| lives.name(topic, lives.oldest(at)))
    }

    /// The names of all lives that are not gone at `at`.
    fn names_from(&self, topic: &Arc<str>, at: Duration) -> impl Iterator<Item = Arc<str>> {
        let lives = &self.topics[topic];
        (lives.oldest(at)..=lives.recreated.len()).map(move |life| lives.name(topic, life))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Anomaly;
    use super::super::history_builder::{HistoryBuilder, id, partition};
    use super::*;
    use crate::history::Removal;

    fn recreate(history: HistoryBuilder) -> HistoryBuilder {
        history.event(Event::TopicGone { topic: "t".into() }).event(Event::TopicRecreated { topic: "t".into() })
    }

    fn first_life() -> HistoryBuilder {
        HistoryBuilder::default().stored(id(1, 1), 0).stored(id(1, 2), 1)
    }

    #[test]
    fn a_successor_has_its_own_offsets() {
        assert_eq!(recreate(first_life()).stored(id(1, 3), 0).whole(0, 1).anomalies(), []);
    }

    #[test]
    fn a_record_must_survive_if_it_was_sent_after_the_deletion() {
        let sent_before = recreate(first_life().sent(id(1, 3)));
        assert_eq!(sent_before.acked(id(1, 3), 0).whole(0, 0).anomalies(), []);
        let sent_after = recreate(first_life()).sent(id(1, 3));
        assert_eq!(sent_after.acked(id(1, 3), 0).whole(0, 0).anomalies(), [Anomaly::Lost]);
    }

    #[test]
    fn a_successor_must_not_have_the_records_of_the_deleted_topic() {
        assert_eq!(recreate(first_life()).read_by(7, id(1, 1), 0).anomalies(), [], "it may have been fetched before");
        let history = recreate(first_life());
        let from = Offset::ZERO;
        let to = Offset::new(1);
        let began = history.now();
        let whole = Event::ReadWhole { reader: 7, partition: partition(), from, to, began };
        assert_eq!(history.read_by(7, id(1, 1), 0).event(whole).anomalies(), [Anomaly::Foreign]);
    }

    #[test]
    fn retention_may_overtake_the_read_of_a_successor() {
        let history = recreate(HistoryBuilder::default().topic(true, Removal::Retention)).stored(id(1, 1), 0);
        let began = history.now();
        let (offset, start) = (Offset::ZERO, Offset::new(1));
        let told = |reader| {
            let out_of_range = Event::OutOfRange { reader, partition: partition(), offset, start, end: start };
            history.clone().event(out_of_range).whole_at(7, partition(), 0, 1, began).anomalies()
        };
        assert_eq!(told(7), []);
        assert!(told(8).contains(&Anomaly::Lost), "another reader may have been told that by the deleted topic");
    }

    #[test]
    fn a_deletion_excuses_no_earlier_violation() {
        assert_eq!(recreate(first_life().read(id(1, 2), 2)).anomalies(), [Anomaly::Duplicated]);
    }

    #[test]
    fn an_offset_that_is_committed_to_the_successor_skips_its_records() {
        let assigned = Event::Assigned { group: "g".into(), member: 1, partition: partition() };
        let history = recreate(first_life()).event(assigned).stored(id(1, 3), 0);
        let offset = Offset::new(2);
        let began = history.now();
        let committed = Event::Committed { group: "g".into(), member: 1, partition: partition(), offset, began };
        assert_eq!(history.event(committed).anomalies(), [Anomaly::PositionSkipped]);
    }
}

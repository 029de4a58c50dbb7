//! Faults that are aimed at moments. A node is hit just after it has served an operation of a client, while its
//! messages about that operation are under way. The fault ends just after other nodes have served a later operation of
//! the same client, so that the node's late messages meet that one.
//!
//! Such moments last a few milliseconds, and faults at random times hardly ever begin and end in one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::ClusterImage;
use highwater_testkit::history::{Event, PartitionName, TransactionId};
use highwater_testkit::{History, partition_for_key};
use highwater_types::{BrokerId, GROUPS_TOPIC, TRANSACTIONS_TOPIC};

use super::action::TRIGGER_PATIENCE;
use super::expand::Stage;
use super::node_fault::NodeFault;
use super::{Action, Episode, Fault};
use crate::cluster::broker_host;
use crate::rng::Rng;

/// The fault ends after this time, even if its client is still stalled.
const LASTS_MAX: Duration = Duration::from_secs(16);
/// The time between two faults, in which the node catches up and leads again.
const REST: Duration = Duration::from_secs(3);

/// A client, as far as it depends on one leader or coordinator.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    TransactionalId(Arc<str>),
    Group(Arc<str>),
    Partition(PartitionName),
    /// Any decision of the active controller.
    Metadata,
}

/// The operation of a node after which an aimed fault begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Moment {
    TransactionOpen,
    TransactionEnded,
    OffsetsCommitted,
    PartitionAssigned,
    RecordAcknowledged,
    MetadataDecided,
}

impl Moment {
    /// Transactions are the most frequent draw, because their steps involve the most nodes.
    fn draw(rng: &Rng) -> Self {
        match rng.below(10) {
            0..4 => Self::TransactionEnded,
            4 | 5 => Self::TransactionOpen,
            6 => Self::OffsetsCommitted,
            7 => Self::PartitionAssigned,
            8 => Self::RecordAcknowledged,
            _ => Self::MetadataDecided,
        }
    }
}

type Sighting = (Moment, Subject);

enum Phase {
    /// The next action begins at `until`.
    Resting { until: Duration },
    /// The action waits for its moment. From `until` on, any moment will do. `subject`: `None` for any.
    Aiming { moment: Moment, subject: Option<Subject>, until: Duration },
    /// The fault has begun at `since`. It ends with the steps `end`.
    Active { subject: Subject, since: Duration, end: Episode },
}

/// Runs the actions of [`Kind::Moments`](super::Kind::Moments), one after the other.
pub struct AimedFaults {
    /// The actions with the numbers of their episodes. The first one is in `phase`.
    actions: VecDeque<(usize, Action)>,
    phase: Phase,
    events_seen: usize,
    /// The transactional id of each writer, and the beginning of its latest transaction.
    transactions: BTreeMap<u32, (Arc<str>, Duration)>,
    last_seen: BTreeMap<Sighting, Duration>,
}

impl Default for AimedFaults {
    fn default() -> Self {
        Self {
            actions: VecDeque::new(),
            phase: Phase::Resting { until: Duration::ZERO },
            events_seen: 0,
            transactions: BTreeMap::new(),
            last_seen: BTreeMap::new(),
        }
    }
}

impl AimedFaults {
    pub fn add(&mut self, episode: usize, action: Action) {
        self.actions.push_back((episode, action));
    }

    pub fn is_empty(&self) -> bool {
        self.actions.is_empty()
    }

    /// Looks at the new events of the history. Returns the steps that begin or end a fault, with the number of their
    /// episode. Their times count from `now`.
    pub fn advance<'s>(
        &mut self,
        now: Duration,
        history: &History,
        stage: impl Fn() -> Stage<'s>,
    ) -> Option<(usize, Episode)> {
        let (episode, action) = self.actions.front()?.clone();
        let sightings = self.read_history(now, history);
        match &self.phase {
            Phase::Resting { until } if now < *until => None,
            Phase::Resting { .. } => {
                self.phase = self.aim(now, &Rng::new(action.seed, "moment"));
                None
            }
            Phase::Aiming { until, .. } if now > *until + LASTS_MAX => {
                self.finish(now);
                None
            }
            Phase::Aiming { moment, subject, until } => {
                let is_wanted =
                    |seen: &Sighting| seen.0 == *moment && subject.as_ref().is_none_or(|one| seen.1 == *one);
                let sighting = sightings.into_iter().find(|seen| now >= *until || is_wanted(seen))?;
                Some((episode, self.begin(now, &Rng::new(action.seed, "steps"), sighting, &stage())?))
            }
            Phase::Active { subject, since, end } => {
                let has_moved_on = now >= *since + action.lasts
                    && sightings.iter().any(|seen| seen.1 == *subject && self.is_later_operation(seen, *since));
                let steps = (has_moved_on || now >= *since + LASTS_MAX).then(|| end.clone())?;
                self.finish(now);
                Some((episode, steps))
            }
        }
    }

    /// Draws a moment, and one of the clients that have had it lately. A busy client is not likelier than others.
    fn aim(&self, now: Duration, rng: &Rng) -> Phase {
        let moment = Moment::draw(rng);
        let recent = self.last_seen.iter().filter(|(seen, at)| seen.0 == moment && **at + REST >= now);
        let subject = rng.shuffled(recent).pop().map(|(seen, _)| seen.1.clone());
        Phase::Aiming { moment, subject, until: now + TRIGGER_PATIENCE }
    }

    /// Returns the steps that begin a fault of the node that serves the subject. `None`: no node does.
    fn begin(&mut self, now: Duration, rng: &Rng, (moment, subject): Sighting, stage: &Stage<'_>) -> Option<Episode> {
        let host = match &subject {
            Subject::TransactionalId(id) => broker_host(coordinator(&stage.image, TRANSACTIONS_TOPIC, id)?.get()),
            Subject::Group(id) => broker_host(coordinator(&stage.image, GROUPS_TOPIC, id)?.get()),
            Subject::Partition(name) => {
                broker_host(stage.image.topic_by_name(&name.topic)?.partition(name.partition)?.leader()?.get())
            }
            Subject::Metadata => stage.active_controller.clone()?,
        };
        let fault = match rng.below(10) {
            0..5 => NodeFault::Paused,
            5 | 6 => NodeFault::StalledConnections,
            7 => NodeFault::Isolated,
            _ => rng.pick(&[NodeFault::NoControllers, NodeFault::NoBrokers, NodeFault::Deaf, NodeFault::Mute]),
        };
        let (mut steps, end) = fault.steps(&host, rng, stage);
        // A load balancer resets the connections of a node that does not respond.
        if fault == NodeFault::Paused && rng.chance(30) {
            steps.push((rng.millis(10..2_000), Fault::Reset { host, peer: None }));
        }
        let delay = rng.millis(0..rng.pick(&[0, 2, 6]));
        steps.iter_mut().for_each(|(at, _)| *at += delay);
        steps.insert(0, (Duration::ZERO, Fault::Aimed(format!("{moment:?} of {subject:?}"))));
        self.phase = Phase::Active { subject, since: now, end };
        Some(steps)
    }

    fn finish(&mut self, now: Duration) {
        self.actions.pop_front();
        self.phase = Phase::Resting { until: now + REST };
    }

    /// A transaction is a later operation only while it is open, and if it has begun at `since` or later.
    fn is_later_operation(&self, (moment, subject): &Sighting, since: Duration) -> bool {
        let Subject::TransactionalId(id) = subject else { return true };
        *moment == Moment::TransactionOpen
            && self.transactions.values().any(|(other, began)| other == id && *began >= since)
    }

    fn read_history(&mut self, now: Duration, history: &History) -> Vec<Sighting> {
        let events = history.events_from(self.events_seen);
        self.events_seen += events.len();
        let sightings: Vec<_> = events.into_iter().filter_map(|timed| self.sighting(now, timed.event)).collect();
        self.last_seen.extend(sightings.iter().map(|sighting| (sighting.clone(), now)));
        sightings
    }

    fn sighting(&mut self, now: Duration, event: Event) -> Option<Sighting> {
        match event {
            Event::Began { transaction, producer, .. } => {
                self.transactions.insert(transaction.writer, (producer, now));
                None
            }
            Event::Appended { transaction } => Some((Moment::TransactionOpen, self.producer_of(transaction)?)),
            Event::Ended { transaction, .. } => Some((Moment::TransactionEnded, self.producer_of(transaction)?)),
            Event::Committed { group, .. } | Event::CommitSent { group, .. } | Event::CommitConfirmed { group, .. } => {
                Some((Moment::OffsetsCommitted, Subject::Group(group)))
            }
            Event::Assigned { group, .. } | Event::AssignedIn { group, .. } => {
                Some((Moment::PartitionAssigned, Subject::Group(group)))
            }
            Event::Acknowledged { partition, .. } => Some((Moment::RecordAcknowledged, Subject::Partition(partition))),
            Event::Decided { .. } => Some((Moment::MetadataDecided, Subject::Metadata)),
            _ => None,
        }
    }

    fn producer_of(&self, transaction: TransactionId) -> Option<Subject> {
        self.transactions.get(&transaction.writer).map(|(id, _)| Subject::TransactionalId(Arc::clone(id)))
    }
}

/// The leader of the partition of an internal topic that stores `id`.
fn coordinator(image: &ClusterImage, topic: &str, id: &str) -> Option<BrokerId> {
    let topic = image.topic_by_name(topic)?;
    topic.partition(partition_for_key(id.as_bytes(), topic.partitions.len() as u32))?.leader()
}

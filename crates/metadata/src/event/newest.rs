//! Keeps the newest events of an image.
//!
//! Partitions that change for the same reason at the same time are one event. **Example**: broker 2 dies, and brokers 1
//! and 3 take over its 10,000 partitions. That gives four events: broker 2 is fenced, broker 1 leads 5,000
//! partitions instead of it, broker 3 leads 5,000, and broker 2 has left the ISR of 10,000.
//!
//! Some changes come a few partitions at a time, although they have one reason ([`EventKind::is_gradual`]). Those of
//! [`GRADUAL_MS_MAX`] are one event too, unless something else has happened in between.

use std::collections::VecDeque;
use std::sync::Arc;

use super::derive::ms_between;
use super::{EVENTS_MAX, Event, EventKind, IsrCause, LeaderCause};
use crate::image::ClusterImage;

/// The time that one event of gradual changes can cover.
const GRADUAL_MS_MAX: u64 = 5 * 60 * 1000;

impl ClusterImage {
    /// Adds events. If there are too many, the oldest ones are dropped.
    pub(crate) fn note_events(&mut self, new: Vec<Event>) {
        if new.is_empty() {
            return;
        }
        // Copies the events only if another image shares them: once for all records that are replayed on one clone.
        let events = Arc::make_mut(&mut self.events);
        for event in new {
            match find_same(events, &event) {
                Some(index) => events[index].kind.merge(event.kind),
                None => {
                    if events.len() >= EVENTS_MAX {
                        events.pop_front();
                    }
                    events.push_back(event);
                }
            }
        }
    }
}

/// Returns the index of the event that `new` is a part of.
fn find_same(events: &VecDeque<Event>, new: &Event) -> Option<usize> {
    let is_near = |event: &&Event| {
        let is_recent = || ms_between(Some(event.at), new.at).is_some_and(|ms| ms <= GRADUAL_MS_MAX);
        event.at == new.at || (event.kind.is_gradual() && is_recent())
    };
    let steps_back = events.iter().rev().take_while(is_near).position(|event| event.kind.is_same_as(&new.kind))?;
    events.len().checked_sub(steps_back + 1)
}

impl EventKind {
    /// Returns whether changes of this kind come a few partitions at a time: when a broker that was away catches up and
    /// leads again, and when replicas move.
    fn is_gradual(&self) -> bool {
        match self {
            Self::LeaderChanged { cause, .. } => matches!(cause, LeaderCause::Preferred | LeaderCause::Moved),
            Self::LeftIsr { cause, .. } => *cause == IsrCause::Moved,
            Self::JoinedIsr { .. } | Self::MoveBegan { .. } | Self::MoveEnded { .. } => true,
            _ => false,
        }
    }

    /// Returns whether two events differ only in their partitions and lengths.
    fn is_same_as(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::LeaderChanged { from, to, cause, .. }, Self::LeaderChanged { from: f, to: t, cause: c, .. }) => {
                (from, to, cause) == (f, t, c)
            }
            (Self::LeftIsr { broker, cause, .. }, Self::LeftIsr { broker: b, cause: c, .. }) => {
                (broker, cause) == (b, c)
            }
            (Self::JoinedIsr { broker, .. }, Self::JoinedIsr { broker: b, .. }) => broker == b,
            (Self::MoveBegan { from, to, reason, .. }, Self::MoveBegan { from: f, to: t, reason: r, .. }) => {
                (from, to, reason) == (f, t, r)
            }
            (
                Self::MoveEnded { from, to, is_cancelled, .. },
                Self::MoveEnded { from: f, to: t, is_cancelled: c, .. },
            ) => (from, to, is_cancelled) == (f, t, c),
            _ => false,
        }
    }

    /// Adds the partitions of an event that [is the same](Self::is_same_as), and keeps the longer of the two lengths.
    fn merge(&mut self, other: Self) {
        let (partitions, added) = match (self, other) {
            (
                Self::LeaderChanged { leaderless_ms: length, partitions, .. },
                Self::LeaderChanged { leaderless_ms: other, partitions: added, .. },
            )
            | (
                Self::JoinedIsr { away_ms: length, partitions, .. },
                Self::JoinedIsr { away_ms: other, partitions: added, .. },
            )
            | (
                Self::MoveEnded { took_ms: length, partitions, .. },
                Self::MoveEnded { took_ms: other, partitions: added, .. },
            ) => {
                *length = (*length).max(other);
                (partitions, added)
            }
            (Self::LeftIsr { partitions, .. }, Self::LeftIsr { partitions: added, .. })
            | (Self::MoveBegan { partitions, .. }, Self::MoveBegan { partitions: added, .. }) => (partitions, added),
            _ => return,
        };
        added.first.into_iter().for_each(|partition| partitions.add(partition));
    }
}

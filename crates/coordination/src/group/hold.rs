//! Held heartbeats. A KIP-848 member learns of a rebalance only from the response to a heartbeat. So the broker holds
//! that response back, and sends it as soon as there is news for the member.
//!
//! Example: B joins a group in which A owns partitions 0 and 1.
//! 1. A's heartbeat is accepted as usual. Its reply says that the broker may hold it for 250 ms.
//! 2. The broker sends [`Request::AwaitNews`](super::Request::AwaitNews) for A. If the time passes without a response,
//!    or A sends another request, A gets the reply of step 1.
//! 3. B joins, so A has to give up partition 1. The coordinator responds to the request of step 2.
//! 4. The broker sends [`Heartbeat::after_hold`] for A, and A gets that reply instead.
//!
//! Stock clients decide how long a hold can be (`docs/internals/stock-clients.md`):
//! - A response must arrive within the interval that the member was told. Otherwise librdkafka closes the connection,
//!   and the Java client spins.
//! - No client sends an acknowledgement or a changed subscription while its heartbeat is in flight. So a member that
//!   owes an acknowledgement is never held, and holds are short. The interval is shortened to match them.
//! - librdkafka does not acknowledge an empty first assignment, so it would wait an interval for its partitions. Its
//!   join can't be held instead, because it does not leave the group if it is closed before the response. So a new
//!   member that waits for partitions is told to ask again soon, a few times, unless it acknowledges. Other clients do
//!   that immediately.
//!
//! **Invariant**: a reply that is held does not change the member's partitions. So it can be replaced, or sent late.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use highwater_types::{GroupId, MemberEpoch, MemberId};

use super::shard::GroupShard;
use super::state::{Group, Member};
use super::{Error, GroupConfig, Heartbeat, Response, SubscriptionChange};
use crate::RequestId;

/// A held response reaches its member at least this long before the interval ends.
const MARGIN: Duration = Duration::from_millis(50);
/// The number of short intervals of a new member that waits for partitions. Other members need longer to revoke only if
/// their applications are busy.
const SHORT_INTERVALS_MAX: u8 = 5;
/// The sizes of groups whose heartbeats are held. The others keep the configured interval: nobody waits for a member
/// that is alone, and each change of a group is searched for news for all its held members.
const HELD_GROUP_SIZES: RangeInclusive<usize> = 2..=300;

type Replies = Vec<(RequestId, Result<Response, Error>)>;

/// Says whether the response to a heartbeat can be held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hold {
    Never,
    /// `round_trip` is an upper bound of the network's round-trip time to the member.
    Allowed {
        round_trip: Duration,
    },
    /// The broker sends this heartbeat for a member whose own one was held until there was news.
    Ended,
}

impl Heartbeat {
    /// Returns the heartbeat that fetches the news if this one is held. It states nothing new about the member.
    #[must_use]
    pub fn after_hold(&self) -> Self {
        Self {
            group: self.group.clone(),
            member: self.member.clone(),
            epoch: self.epoch,
            number: 0,
            instance: self.instance.clone(),
            rack: None,
            rebalance_timeout: None,
            subscription: SubscriptionChange::default(),
            assignor: None,
            owned: None,
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            viewer: self.viewer.clone(),
            hold: Hold::Ended,
        }
    }
}

/// The times in the reply to a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Pace {
    pub interval: Duration,
    pub hold: Duration,
}

impl GroupConfig {
    /// Returns the interval of a member of a group with `members` members, and the longest hold that fits into it.
    ///
    /// Example with `heartbeat_hold` of 250 ms: the interval is 300 ms. A member with a round trip of 20 ms is held for
    /// 230 ms. A member with a round trip of more than 125 ms is not held, and keeps the configured interval.
    fn pace(&self, hold: Hold, members: usize) -> Pace {
        // Some clients wait for a whole interval after the response, which must not cost them their session.
        let longest =
            self.heartbeat_hold.min(self.heartbeat_interval.saturating_sub(MARGIN)).min(self.session_timeout / 4);
        let usual = Pace { interval: self.heartbeat_interval, hold: Duration::ZERO };
        let interval = longest + MARGIN;
        match hold {
            _ if longest.is_zero() || !HELD_GROUP_SIZES.contains(&members) => usual,
            Hold::Allowed { round_trip } if round_trip <= longest / 2 => {
                Pace { interval, hold: longest.saturating_sub(round_trip) }
            }
            Hold::Ended => Pace { interval, hold: Duration::ZERO },
            Hold::Allowed { .. } | Hold::Never => usual,
        }
    }
}

/// The progress of a member in confirming its assignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Progress {
    /// The member has confirmed that it owns its assignment.
    #[default]
    Confirmed,
    /// The same, and its last heartbeat was held instead of being given a part of the partitions that it waits for.
    Deferred,
    /// The member has yet to confirm its assignment.
    Unconfirmed,
}

#[derive(Debug, Clone, Default)]
struct HeldMember {
    progress: Progress,
    /// The number of short intervals that a new member may still be told. `None`: the last one that it was told is not
    /// short.
    short_intervals: Option<u8>,
    /// The member's last request for news. Its sender may have stopped waiting.
    waiting: Option<RequestId>,
}

/// The state of a shard's held heartbeats. It is kept only in memory.
#[derive(Debug, Clone, Default)]
pub(super) struct Holds {
    groups: BTreeMap<GroupId, BTreeMap<MemberId, HeldMember>>,
    /// The groups whose members or targets have changed since they were searched for news.
    changed: BTreeSet<GroupId>,
}

impl Holds {
    /// Notes that a record has changed a member or a target of the group.
    pub(super) fn note_change(&mut self, id: &GroupId) {
        if self.groups.contains_key(id) {
            self.changed.insert(id.clone());
        }
    }

    /// Returns whether [`GroupShard::announce_news`] has something to look at.
    pub(super) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Returns whether the sender of `request` can be held, and has yet to confirm its assignment.
    pub(super) fn is_unconfirmed(&self, request: &Heartbeat) -> bool {
        let held = self.groups.get(&request.group).and_then(|members| members.get(&request.member));
        request.hold != Hold::Never && held.is_some_and(|held| held.progress == Progress::Unconfirmed)
    }

    fn member(&mut self, id: &GroupId, member: &MemberId) -> &mut HeldMember {
        self.groups.entry(id.clone()).or_default().entry(member.clone()).or_default()
    }
}

impl Group {
    /// Returns whether the member has to give up a partition, or can get all those that it waits for.
    fn has_news_for(&self, id: &MemberId, member: &Member) -> bool {
        let next = self.reconcile(id, member, None);
        !next.revoking.is_empty() || (next.assigned != member.assigned && next.assignment() == self.target_of(id))
    }
}

impl GroupShard {
    /// Decides whether the reply to `request` is held. The heartbeat takes the member from `known` to `next`, which
    /// this function may change.
    ///
    /// A member that can get only a part of its new partitions is held once without them. The others are usually free
    /// a few milliseconds later, and the member would then be busy with the first ones and have no heartbeat in flight.
    pub(super) fn decide_hold(
        &mut self,
        group: &Group,
        request: &Heartbeat,
        known: &Member,
        next: &mut Member,
    ) -> Pace {
        let pace = self.config.pace(request.hold, group.members.len());
        if request.hold == Hold::Never {
            return pace;
        }
        if request.hold == Hold::Ended && next.epoch != request.epoch {
            // The member never got the held reply. If this one is lost, too, it states the same epoch again.
            next.previous_epoch = request.epoch;
        }
        let HeldMember { progress, short_intervals, .. } = self.holds.member(&request.group, &request.member);
        // A heartbeat with a subscription is not an acknowledgement: librdkafka sends all fields until it has
        // partitions.
        short_intervals.take_if(|_| request.owned.is_some() && request.subscription == SubscriptionChange::default());
        let had_short_interval = short_intervals.is_some();
        let left = if request.epoch == MemberEpoch::FIRST { Some(SHORT_INTERVALS_MAX) } else { *short_intervals };
        let is_waiting =
            next.assigned.is_empty() && group.target.get(&request.member).is_none_or(|target| !target.is_empty());
        *short_intervals = left.filter(|_| is_waiting && !pace.hold.is_zero()).and_then(|left| left.checked_sub(1));
        let has_confirmed = request.epoch != MemberEpoch::FIRST
            && request.owned.as_ref().map_or(*progress != Progress::Unconfirmed, |owned| *owned == known.assignment());
        let has_time = !pace.hold.is_zero() && !had_short_interval;
        let can_wait = has_confirmed && request.epoch == known.epoch && next.revoking.is_empty() && has_time;
        let is_changed = next.assigned != known.assigned;
        let defers = can_wait
            && is_changed
            && *progress != Progress::Deferred
            && next.assignment() != group.target_of(&request.member);
        if defers {
            next.assigned.clone_from(&known.assigned);
            *progress = Progress::Deferred;
            return pace;
        }
        *progress = if has_confirmed && !is_changed { Progress::Confirmed } else { Progress::Unconfirmed };
        if can_wait && !is_changed {
            return pace;
        }
        // A short interval is what is left without the hold: the margin and a round trip.
        let interval = if short_intervals.is_some() { pace.interval.saturating_sub(pace.hold) } else { pace.interval };
        Pace { interval, hold: Duration::ZERO }
    }

    /// Lets a request wait until there is news for the member. Ends the member's earlier request.
    pub(super) fn await_news(&mut self, request_id: RequestId, id: &GroupId, member: &MemberId) -> Replies {
        let group = self.groups.get(id).map(|entry| &entry.group);
        if group.is_none_or(|group| group.members.get(member).is_none_or(|known| group.has_news_for(member, known))) {
            return vec![(request_id, Ok(Response::News(true)))];
        }
        let earlier = self.holds.member(id, member).waiting.replace(request_id);
        earlier.map(|earlier| (earlier, Ok(Response::News(false)))).into_iter().collect()
    }

    /// Responds to the requests that wait for news, in the groups that have changed. Forgets members that are gone.
    pub(super) fn announce_news(&mut self) -> Replies {
        let mut replies = Vec::new();
        for id in std::mem::take(&mut self.holds.changed) {
            let group = self.groups.get(&id).map(|entry| &entry.group);
            let Some(members) = self.holds.groups.get_mut(&id) else { continue };
            members.retain(|member, held| {
                let found = group.and_then(|group| Some((group, group.members.get(member)?)));
                let ended =
                    held.waiting.take_if(|_| found.is_none_or(|(group, known)| group.has_news_for(member, known)));
                replies.extend(ended.map(|request_id| (request_id, Ok(Response::News(true)))));
                found.is_some()
            });
            if members.is_empty() {
                self.holds.groups.remove(&id);
            }
        }
        replies
    }
}

#[cfg(test)]
mod tests;

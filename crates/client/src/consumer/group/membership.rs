//! The member's side of the group protocol of KIP-848, without I/O. It decides which heartbeat to send when, and which
//! partitions to give up and to take.
//!
//! The coordinator's responses say which partitions the member should have. The member gives up all others, reports
//! that, and then takes the new ones. Its *member epoch* says which state of the group it has reached.
//!
//! Example: member A has the partitions 0 and 1, in epoch 1.
//! 1. Member B joins. The group's epoch becomes 2, and partition 1 is to move to B. B gets no partition yet, because A
//!    still has it.
//! 2. The response to A's next heartbeat has epoch 1 and partition 0 only. A commits its position in partition 1, stops
//!    reading it, and reports that it has partition 0.
//! 3. The response to this has epoch 2. From now on the coordinator rejects commits of A with epoch 1. A then asks for
//!    the current epoch with a heartbeat, and commits again (T40).
//! 4. The response to B's next heartbeat has partition 1. B takes it, and begins where A has committed.
//!
//! Invariants:
//! - A partition is taken only if the coordinator's last assignment has it.
//! - A partition is reported as given up only after the application has given it up.
//! - After the member was fenced, the application first loses all partitions that it had. Only then does it get new
//!   ones.
//! - The member drops its partitions before the coordinator can give them to others because of a missed session
//!   timeout. This needs no message from the coordinator.
//!
//! Example of the last one, with a session timeout of 10 s: the member sends a heartbeat at 100 s, and gets the
//! response at 101 s. The coordinator got the heartbeat after 100 s, so it keeps the partitions for this member until
//! after 110 s. If no later heartbeat gets a response, the member drops its partitions at 110 s.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::deadline::deadline_after;
use highwater_proto::{topic_id_bytes, v1};
use highwater_types::reach::{self, Mark};
use highwater_types::{ErrorCode, MemberEpoch, PartitionId, TopicId, TopicPartition};
use tokio::time::Instant;

/// Partitions by topic id.
pub(crate) type Partitions = BTreeSet<TopicPartition>;

/// The member's ids and settings, as heartbeats state them.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    pub group: String,
    pub member: String,
    pub instance: Option<String>,
    pub rack: Option<String>,
    pub assignor: String,
    pub client: String,
    /// See [`GroupConfig::replaces_member`](crate::GroupConfig::replaces_member). `None` once that member is removed.
    pub replaces_member: Option<String>,
    pub max_poll_interval: Duration,
}

/// The state of one member.
pub(crate) struct Membership {
    pub identity: Identity,
    state: MembershipState,
    epoch: MemberEpoch,
    subscription: v1::GroupSubscription,
    /// The partitions that the application has.
    owned: Partitions,
    /// The partitions that the member has lost, and the application does not know of yet.
    lost: Partitions,
    /// Counts how often partitions were lost.
    losses: u64,
    /// The partitions of the coordinator's last assignment.
    target: Option<Partitions>,
    /// The partitions that the coordinator believes the member to have. `None` if that is not certain: the next
    /// heartbeat then reports them.
    reported: Option<Partitions>,
    /// True if the next heartbeat must have all fields, and not only what changed.
    send_all_fields: bool,
    /// True if the member has dropped an assignment without telling the coordinator. The coordinator may then wait to
    /// hear that the partitions are given up.
    dropped_assignment: bool,
    /// The number of the last request. Each request has its own, so that the coordinator can reject one that arrives
    /// after a later one.
    number: u64,
    /// When the heartbeat in flight was sent. `None` if there is none.
    in_flight: Option<Instant>,
    /// The end of the session as far as this member knows. Until then the coordinator gives the member's partitions to
    /// nobody else.
    session_ends_at: Option<Instant>,
    /// Zero until the coordinator has stated it.
    session_timeout: Duration,
    next_heartbeat: Instant,
    /// The interval of the heartbeats, which the coordinator states.
    interval: Duration,
    /// Failed heartbeats in a row.
    failures: u32,
}

/// The member's relation to its group.
#[derive(Debug, Clone, PartialEq, Eq)]
enum MembershipState {
    /// The consumer has not subscribed yet, so it is not a member.
    Out,
    /// A heartbeat that joins the group is due or in flight.
    Joining,
    Member,
    /// The application has not polled for `max_poll_interval`. The member leaves the group, and joins again with the
    /// next poll.
    PollExpired {
        /// True once the request to leave was sent.
        leave_sent: bool,
    },
    /// The consumer was closed or dropped.
    Leaving,
    Failed(Failure),
}

/// A rejection of the coordinator that a retry can't change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub code: ErrorCode,
    pub message: String,
}

/// The next step of the member's background task.
#[derive(Debug, PartialEq)]
pub(crate) enum NextStep {
    Send(Box<v1::GroupHeartbeatRequest>),
    Wait(Instant),
    /// Nothing, until the application does something.
    Idle,
}

/// Changes that the application has to make, in this order.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Partitions that it has lost already.
    pub lost: Partitions,
    /// Partitions to give up.
    pub revoke: Partitions,
    /// Partitions to begin reading.
    pub take: Partitions,
}

impl Plan {
    pub fn is_empty(&self) -> bool {
        self.lost.is_empty() && self.revoke.is_empty() && self.take.is_empty()
    }
}

/// The first pause after a failed heartbeat. It doubles up to [`RETRY_PAUSE_MAX`].
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

impl Membership {
    pub fn new(identity: Identity, now: Instant) -> Self {
        Self {
            identity,
            state: MembershipState::Out,
            epoch: MemberEpoch::FIRST,
            subscription: v1::GroupSubscription::default(),
            owned: Partitions::new(),
            lost: Partitions::new(),
            losses: 0,
            target: None,
            reported: None,
            send_all_fields: true,
            dropped_assignment: false,
            number: 0,
            in_flight: None,
            session_ends_at: None,
            session_timeout: Duration::ZERO,
            next_heartbeat: now,
            interval: Duration::from_secs(3),
            failures: 0,
        }
    }

    pub fn epoch(&self) -> MemberEpoch {
        self.epoch
    }

    pub fn is_member(&self) -> bool {
        self.state == MembershipState::Member
    }

    pub fn failure(&self) -> Option<&Failure> {
        match &self.state {
            MembershipState::Failed(failure) => Some(failure),
            _ => None,
        }
    }

    /// Returns the failure for the application. A member that lacks a permission joins again a little later, because
    /// the ACL may come back.
    pub fn report_failure(&mut self, now: Instant) -> Option<Failure> {
        let failure = self.failure()?.clone();
        if matches!(failure.code, ErrorCode::GroupNotAuthorized | ErrorCode::TopicNotAuthorized) {
            reach::mark(Mark::DeniedMemberJoinsAgain);
            self.rejoin();
            self.next_heartbeat = now + RETRY_PAUSE_MAX;
        }
        Some(failure)
    }

    pub fn owned(&self) -> &Partitions {
        &self.owned
    }

    pub fn subscribed_topics(&self) -> &[String] {
        &self.subscription.topics
    }

    /// Joins the group, or changes the subscription.
    pub fn subscribe(&mut self, subscription: v1::GroupSubscription, now: Instant) {
        self.subscription = subscription;
        self.send_all_fields = true;
        self.next_heartbeat = now;
        if !matches!(self.state, MembershipState::Member | MembershipState::Joining) {
            self.rejoin();
        }
    }

    /// Notes that the application polls. A member that left because of missing polls joins again. Returns whether it
    /// had left.
    pub fn on_poll(&mut self, now: Instant) -> bool {
        let had_left = matches!(self.state, MembershipState::PollExpired { .. });
        if had_left {
            self.rejoin();
            self.next_heartbeat = now;
        }
        had_left
    }

    /// Begins a new membership. All partitions of the old one are lost.
    fn rejoin(&mut self) {
        self.dropped_assignment = self.epoch != MemberEpoch::FIRST;
        self.state = MembershipState::Joining;
        self.epoch = MemberEpoch::FIRST;
        self.send_all_fields = true;
        self.target = None;
        self.reported = None;
        self.session_ends_at = None;
        self.lose_partitions();
    }

    /// Moves all partitions to the lost ones.
    fn lose_partitions(&mut self) {
        self.losses += u64::from(!self.owned.is_empty());
        self.lost.append(&mut self.owned);
    }

    /// Returns how often partitions were lost.
    pub fn losses(&self) -> u64 {
        self.losses
    }

    /// Returns when the member's partitions are lost, unless the coordinator responds before.
    pub fn session_ends_at(&self) -> Option<Instant> {
        self.session_ends_at.filter(|_| self.is_member())
    }

    /// Returns how long the coordinator waits for a heartbeat. `None` until it has said so.
    pub fn session_timeout(&self) -> Option<Duration> {
        Some(self.session_timeout).filter(|timeout| !timeout.is_zero())
    }

    /// Drops all partitions, because the coordinator may have given them to other members. The consumer may still be a
    /// member: the next heartbeat tells.
    fn on_session_end(&mut self) {
        tracing::warn!(
            group = self.identity.group,
            member = self.identity.member,
            timeout = ?self.session_timeout,
            partitions = self.owned.len(),
            "the group's coordinator has not responded within the session timeout: this member releases its \
             partitions, because others may get them"
        );
        self.session_ends_at = None;
        self.target = None;
        self.dropped_assignment = true;
        self.reported = None;
        self.send_all_fields = true;
        self.lose_partitions();
    }

    /// Returns what to do now. `silent_since` is when the application last polled; `None` while it is in a poll.
    pub fn next(&mut self, now: Instant, silent_since: Option<Instant>) -> NextStep {
        let expires = silent_since.map(|since| deadline_after(since, self.identity.max_poll_interval));
        if matches!(self.state, MembershipState::Member | MembershipState::Joining)
            && expires.is_some_and(|at| at <= now)
        {
            let interval = self.identity.max_poll_interval;
            tracing::warn!(
                group = self.identity.group,
                member = self.identity.member,
                ?interval,
                "the application did not poll within max_poll_interval, so its partitions go to other members: poll \
                 more often, take fewer records at a time, or raise max_poll_interval"
            );
            self.state = MembershipState::PollExpired { leave_sent: false };
            self.target = None;
            self.lose_partitions();
        }
        if self.session_ends_at().is_some_and(|until| until <= now) {
            self.on_session_end();
        }
        if self.in_flight.is_some() {
            return NextStep::Idle;
        }
        let session_ends_at = self.session_ends_at();
        match &mut self.state {
            MembershipState::PollExpired { leave_sent } if !*leave_sent => {
                *leave_sent = true;
                self.in_flight = Some(now);
                NextStep::Send(Box::new(self.leave_request()))
            }
            MembershipState::Member | MembershipState::Joining if self.next_heartbeat <= now => {
                self.in_flight = Some(now);
                NextStep::Send(Box::new(self.removal_request().unwrap_or_else(|| self.request())))
            }
            MembershipState::Member | MembershipState::Joining => {
                let times = [expires, session_ends_at].into_iter().flatten();
                NextStep::Wait(times.fold(self.next_heartbeat, Instant::min))
            }
            _ => NextStep::Idle,
        }
    }

    /// Returns the number for a request that is about to be sent. A request that is sent again needs a new number too.
    pub fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// Builds the next heartbeat. It has all fields if the coordinator may not know them, and otherwise only the
    /// changes.
    fn request(&mut self) -> v1::GroupHeartbeatRequest {
        let number = self.next_number();
        let all = self.send_all_fields;
        let identity = &self.identity;
        let stated = |text: &str| if all { text.to_owned() } else { String::new() };
        let owned = (all || self.reported.as_ref() != Some(&self.owned)).then(|| to_wire(&self.owned));
        let request = v1::GroupHeartbeatRequest {
            group_id: identity.group.clone(),
            member_id: identity.member.clone(),
            member_epoch: self.epoch.get(),
            instance_id: identity.instance.clone().unwrap_or_default(),
            rack_id: stated(identity.rack.as_deref().unwrap_or_default()),
            rebalance_timeout_ms: if all {
                u32::try_from(identity.max_poll_interval.as_millis()).unwrap_or(u32::MAX)
            } else {
                0
            },
            subscription: all.then(|| self.subscription.clone()),
            assignor: stated(&identity.assignor),
            owned,
            client_id: stated(&identity.client),
            number,
        };
        // If this request fails, `failed` sets these fields again.
        self.send_all_fields = false;
        self.reported = Some(self.owned.clone());
        request
    }

    fn leave_request(&mut self) -> v1::GroupHeartbeatRequest {
        let epoch = if self.identity.instance.is_some() { MemberEpoch::LEAVE_STATIC } else { MemberEpoch::LEAVE };
        v1::GroupHeartbeatRequest {
            group_id: self.identity.group.clone(),
            member_id: self.identity.member.clone(),
            member_epoch: epoch.get(),
            instance_id: self.identity.instance.clone().unwrap_or_default(),
            number: self.next_number(),
            ..Default::default()
        }
    }

    /// Returns the request with which the replaced member would leave, until the coordinator has responded to it.
    fn removal_request(&mut self) -> Option<v1::GroupHeartbeatRequest> {
        let member_id = self.identity.replaces_member.clone()?;
        Some(v1::GroupHeartbeatRequest { member_id, number: 0, ..self.leave_request() })
    }

    /// Ends the membership. Returns the request to leave the group, or `None` if the coordinator does not know the
    /// member. The request of a static member says that it may come back.
    pub fn leave(&mut self) -> Option<v1::GroupHeartbeatRequest> {
        let is_known = self.is_member() || (self.state == MembershipState::Joining && self.in_flight.is_some());
        self.state = MembershipState::Leaving;
        self.owned.clear();
        self.lost.clear();
        self.target = None;
        is_known.then(|| self.leave_request())
    }

    /// Sends the next heartbeat immediately. Needed when the coordinator has a newer member epoch than this member.
    pub fn heartbeat_now(&mut self, now: Instant) {
        self.next_heartbeat = now;
    }

    /// Handles the response to the heartbeat in flight.
    pub fn on_response(&mut self, response: &v1::GroupHeartbeatResponse, now: Instant) {
        let sent = self.in_flight.take().unwrap_or(now);
        if !matches!(self.state, MembershipState::Member | MembershipState::Joining) {
            return;
        }
        if self.identity.replaces_member.take().is_some() {
            self.next_heartbeat = now;
            return;
        }
        // The member has begun to join again since the heartbeat was sent, so the response is about its former
        // membership.
        if self.state == MembershipState::Joining && self.send_all_fields {
            self.next_heartbeat = now;
            return;
        }
        self.failures = 0;
        self.state = MembershipState::Member;
        self.epoch = MemberEpoch::new(response.member_epoch);
        if !response.member_id.is_empty() {
            self.identity.member.clone_from(&response.member_id);
        }
        self.session_timeout = Duration::from_millis(response.session_timeout_ms.into());
        let until = self.session_timeout().map(|timeout| sent + timeout);
        if until.is_some_and(|until| until <= now) {
            // The response took so long that the session may have ended since.
            self.on_session_end();
            self.next_heartbeat = now;
            return;
        }
        self.session_ends_at = until;
        if let Some(assignment) = &response.assignment {
            let target = from_wire(assignment);
            let before = self.target.iter().flatten();
            // The coordinator had assigned partitions that this member has not taken yet, and now wants them back. The
            // coordinator can't know that they are not in use, so the member reports what it has, even if that has not
            // changed. Otherwise these partitions would belong to nobody until the rebalance timeout.
            let never_took = before.filter(|it| !self.owned.contains(it)).any(|it| !target.contains(it));
            reach::mark_if(never_took, Mark::UnusedPartitionRevoked);
            reach::mark_if(self.dropped_assignment, Mark::DroppedAssignmentReported);
            if std::mem::take(&mut self.dropped_assignment) || never_took {
                self.reported = None;
            }
            self.target = Some(target);
        }
        if response.heartbeat_interval_ms > 0 {
            self.interval = Duration::from_millis(response.heartbeat_interval_ms.into());
        }
        let changed = self.send_all_fields || self.reported.as_ref() != Some(&self.owned);
        self.next_heartbeat = if changed { now } else { now + self.interval };
    }

    /// Handles the failure of the heartbeat in flight.
    pub fn on_failure(&mut self, code: ErrorCode, message: &str, now: Instant) {
        self.in_flight = None;
        // The coordinator may or may not have got the heartbeat, so the next one has all fields.
        self.send_all_fields = true;
        self.reported = None;
        if !matches!(self.state, MembershipState::Member | MembershipState::Joining) {
            return;
        }
        match code {
            // The replaced member has left already.
            _ if self.identity.replaces_member.take_if(|_| !code.is_retriable()).is_some() => self.next_heartbeat = now,
            ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch => {
                tracing::info!(group = self.identity.group, member = self.identity.member, %code,
                    partitions = self.owned.len(),
                    "the coordinator has removed this member from the group; it joins again");
                self.rejoin();
                self.next_heartbeat = now + self.retry_pause();
            }
            code if code.is_retriable() => self.next_heartbeat = now + self.retry_pause(),
            code => {
                self.lose_partitions();
                self.target = None;
                self.state = MembershipState::Failed(Failure { code, message: message.to_owned() });
            }
        }
    }

    /// Returns the pause before the next attempt.
    fn retry_pause(&mut self) -> Duration {
        let pause = RETRY_PAUSE.saturating_mul(1 << self.failures.min(8)).min(RETRY_PAUSE_MAX).min(self.interval);
        self.failures += 1;
        pause
    }

    /// Returns what the application has to do: forget lost partitions, give up some, and take others.
    pub fn plan(&self) -> Plan {
        let mut plan = Plan { lost: self.lost.clone(), ..Plan::default() };
        if let (MembershipState::Member, Some(target)) = (&self.state, &self.target) {
            plan.revoke = self.owned.difference(target).copied().collect();
            plan.take = target.difference(&self.owned).copied().collect();
        }
        plan
    }

    /// Returns whether one of these partitions is lost, and the application does not know of it yet.
    pub fn has_lost_any(&self, mut partitions: impl Iterator<Item = TopicPartition>) -> bool {
        partitions.any(|partition| self.lost.contains(&partition))
    }

    /// Notes that the application knows that these partitions are lost.
    pub fn forget_lost(&mut self, lost: &Partitions) {
        self.lost.retain(|partition| !lost.contains(partition));
    }

    /// Notes that the application has given up these partitions.
    pub fn on_released(&mut self, released: &Partitions, now: Instant) {
        self.owned.retain(|partition| !released.contains(partition));
        self.lost.retain(|partition| !released.contains(partition));
        self.next_heartbeat = now;
    }

    /// Notes that the application owns these partitions from now on. Returns those that still belong to the member.
    pub fn take_ownership(&mut self, wanted: &Partitions, now: Instant) -> Partitions {
        let (MembershipState::Member, Some(target)) = (&self.state, &self.target) else { return Partitions::new() };
        let taken: Partitions = wanted.intersection(target).copied().collect();
        self.owned.extend(taken.iter().copied());
        self.next_heartbeat = now;
        taken
    }
}

fn to_wire(partitions: &Partitions) -> v1::GroupAssignment {
    let mut topics: Vec<(TopicId, v1::TopicPartitions)> = Vec::new();
    for partition in partitions {
        let number = partition.partition.get();
        match topics.last_mut() {
            Some((topic, last)) if *topic == partition.topic => last.partitions.push(number),
            _ => {
                let topic_id = topic_id_bytes(partition.topic);
                topics.push((partition.topic, v1::TopicPartitions { topic_id, partitions: vec![number] }));
            }
        }
    }
    v1::GroupAssignment { partitions: topics.into_iter().map(|(_, topic)| topic).collect() }
}

pub(crate) fn from_wire(assignment: &v1::GroupAssignment) -> Partitions {
    let one = |topic: &v1::TopicPartitions| {
        let id = TopicId::from_slice(&topic.topic_id);
        let numbers = topic.partitions.clone();
        numbers.into_iter().filter_map(move |number| Some(TopicPartition::new(id?, PartitionId::new(number))))
    };
    assignment.partitions.iter().flat_map(one).collect()
}

#[cfg(test)]
mod tests;

//! The session of one member of a share group with this broker.
//!
//! A member has at most one session here. Its locks belong to the member, so a new session takes them over. Only the
//! user who has opened a session can use or replace it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use highwater_coordination::share::{FetchLimit, SaveNumber, SessionEnd};
use highwater_limits::Slot;
use highwater_security::{Operation, Principal, ShareOwner};
use highwater_types::mutation::{self, Mutation};
use highwater_types::share::ShareStart;
use highwater_types::{ErrorCode, GroupId, MemberId, RequestError, TopicPartition};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::led::{LedSharePartition, Loaded, reloading, unloaded};
use super::{AcknowledgeResults, OpenSession, PartitionAcknowledgements, SAVE_TIMEOUT, ShareFetch, ShareRequests};
use crate::access::Caller;

/// The length of a UUID as text. The member id is stored with each lock.
const MEMBER_ID_BYTES_MAX: usize = 36;

/// The session of one member. Dropping it without [`close`](Self::close) counts as a lost connection.
pub struct ShareSession {
    pub(super) shares: Arc<ShareRequests>,
    pub(super) state: Arc<SessionState>,
    default_start: ShareStart,
}

pub(super) struct SessionState {
    pub group: GroupId,
    pub member: MemberId,
    principal: Principal,
    pub fetch_limit: Mutex<FetchLimit>,
    /// Identifies the session within this broker.
    pub arrival: u64,
    /// The number that the client has given the session. 0: none.
    number: u64,
    /// Cancelled when the session is closed, lost or replaced.
    pub ended: CancellationToken,
    /// The partitions in which the member may have locks.
    partitions: Mutex<BTreeMap<TopicPartition, Arc<Slot<ShareOwner>>>>,
}

/// Acknowledgements that are applied, and wait for their saves.
pub struct PendingAcknowledgements {
    partitions: Vec<(TopicPartition, Result<PendingSave, RequestError>)>,
    deadline: Instant,
}

type PendingSave = (Arc<LedSharePartition>, SaveNumber);

impl ShareRequests {
    /// Opens a session, which replaces the one that the member has at this broker. `number` grows with each session of
    /// the member, or is 0 if the client does not number them. `default_start` applies to the partitions that the
    /// session is the first to read, unless the group sets `share.auto.offset.reset`.
    ///
    /// Fails with `ShareSessionNotFound` if the member's current session has a higher number or another user, and with
    /// `ShareSessionLimitReached` beyond the user's share of `limits.share_sessions_max`.
    pub fn open_session(
        self: &Arc<Self>,
        caller: &Caller,
        group: GroupId,
        member: MemberId,
        number: u64,
        default_start: ShareStart,
    ) -> Result<ShareSession, RequestError> {
        self.access().check_group(caller, Operation::Read, group.as_str())?;
        if member.as_str().len() > MEMBER_ID_BYTES_MAX {
            let why = format!("the member id of a share session can have {MEMBER_ID_BYTES_MAX} characters at most");
            return Err(RequestError::invalid(why));
        }
        let key = (group.clone(), member.clone());
        let mut sessions = self.sessions.lock();
        let current = sessions.get(&key).map(|open| Arc::clone(&open.state));
        let (partitions, replaced) = match &current {
            Some(current) if current.principal != caller.principal => {
                let why = "another user has a share session with this member id; choose another id";
                return Err(RequestError::new(ErrorCode::ShareSessionNotFound, why));
            }
            Some(current) if number != 0 && number < current.number => return Err(ended()),
            Some(current) => {
                current.ended.cancel();
                (current.partitions.lock().clone(), Some(current.arrival))
            }
            None => (BTreeMap::new(), None),
        };
        let slot = sessions.remove(&key).map(|open| open.slot);
        let slot = slot.or_else(|| self.session_slots.try_acquire(caller.share_owner())).ok_or_else(|| {
            let max = self.limits.share_sessions_max;
            let why = format!(
                "this user has reached its share of the {max} share sessions in \
                limits.share_sessions_max"
            );
            RequestError::new(ErrorCode::ShareSessionLimitReached, why)
        })?;
        for led in partitions.keys().filter_map(|tp| self.loaded(&group, *tp)) {
            led.update(|loaded| replaced.inspect(|arrival| loaded.remove_session(*arrival)));
        }
        let arrival = self.arrivals.fetch_add(1, Relaxed);
        let ended = CancellationToken::new();
        let fetch_limit = Mutex::new(current.map(|old| *old.fetch_limit.lock()).unwrap_or_default());
        let principal = caller.principal.clone();
        let partitions = partitions.into();
        let state =
            Arc::new(SessionState { group, member, principal, fetch_limit, arrival, number, ended, partitions });
        sessions.insert(key, OpenSession { state: Arc::clone(&state), slot });
        Ok(ShareSession { shares: Arc::clone(self), state, default_start })
    }
}

fn ended() -> RequestError {
    let why = "this share session has ended, or a newer session of the member has replaced it";
    RequestError::new(ErrorCode::ShareSessionNotFound, why)
}

impl SessionState {
    pub fn has_ended(&self) -> bool {
        self.ended.is_cancelled()
    }
}

impl Loaded {
    fn remove_session(&mut self, arrival: u64) {
        let removed = self.sessions.remove(&arrival);
        self.active_sessions -= usize::from(removed.is_some_and(|session| session.fetched_at.is_some()));
    }
}

impl ShareSession {
    pub fn group(&self) -> &GroupId {
        &self.state.group
    }

    pub fn member(&self) -> &MemberId {
        &self.state.member
    }

    /// Returns whether the session was closed or replaced.
    pub fn has_ended(&self) -> bool {
        self.state.has_ended()
    }

    /// Returns whether `caller` is the user who has opened the session.
    pub fn belongs_to(&self, caller: &Caller) -> bool {
        self.state.principal == caller.principal
    }

    /// Returns the time for which a new or renewed lock lasts.
    pub fn lock_duration(&self) -> Duration {
        self.shares.partitions().image().share_config(self.group()).lock_duration
    }

    /// Returns the time for which the locks of `fetch` last. That is longer than the client is told if it prefetches.
    pub fn lock_duration_of(&self, fetch: &ShareFetch) -> Duration {
        let image = self.shares.partitions().image();
        let config = image.share_config(self.group());
        if fetch.prefetches { config.prefetch_lock_duration(image.brokers.len()) } else { config.lock_duration }
    }

    /// Checks what applies to a request as a whole.
    pub(super) fn check_request(&self, caller: &Caller, partitions: usize) -> Result<(), RequestError> {
        self.shares.access().check_group(caller, Operation::Read, self.group().as_str())?;
        let max = self.shares.limits.partitions_per_request_max;
        if partitions > max {
            return Err(RequestError::invalid(format!(
                "{partitions} partitions in one request; at most {max} are allowed"
            )));
        }
        if self.state.has_ended() { Err(ended()) } else { Ok(()) }
    }

    /// Returns the share-partition of each of `partitions`, if the caller may read it and this broker leads it.
    pub(super) fn find_all(
        &self,
        caller: &Caller,
        partitions: impl Iterator<Item = TopicPartition>,
    ) -> Vec<Result<Arc<LedSharePartition>, RequestError>> {
        let mut permissions = self.shares.access().topics(caller, Operation::Read);
        let find = |tp: TopicPartition| {
            permissions.check(tp.topic)?;
            let led = self.shares.find(caller, self.group(), tp, self.default_start)?;
            if let Entry::Vacant(new) = self.state.partitions.lock().entry(tp) {
                let slot = self.shares.session_partition_slots.try_acquire(caller.share_owner());
                new.insert(Arc::new(slot.ok_or_else(|| self.shares.too_many_share_partitions(self.group(), tp))?));
            }
            Ok(led)
        };
        partitions.map(find).collect()
    }

    /// Applies acknowledgements. Waits only for share-partitions that are being loaded. A fetch that follows
    /// immediately has its locks stored by the same save.
    ///
    /// Fails as a whole, without any effect, if the caller may not read the group or the session has ended.
    pub async fn acknowledge(
        &self,
        caller: &Caller,
        acknowledgements: Vec<PartitionAcknowledgements>,
    ) -> Result<PendingAcknowledgements, RequestError> {
        self.check_request(caller, acknowledgements.len())?;
        let deadline = Instant::now() + SAVE_TIMEOUT;
        let found = self.find_all(caller, acknowledgements.iter().map(|of| of.partition));
        let mut partitions = Vec::with_capacity(found.len());
        for (of, led) in acknowledgements.iter().zip(found) {
            let applied = async {
                let led = led?;
                led.wait_until_loaded(deadline).await?;
                self.apply(caller, &led, of).map(|save| (led, save))
            };
            partitions.push((of.partition, applied.await));
        }
        Ok(PendingAcknowledgements { partitions, deadline })
    }

    fn apply(
        &self,
        caller: &Caller,
        led: &LedSharePartition,
        of: &PartitionAcknowledgements,
    ) -> Result<SaveNumber, RequestError> {
        let applied = led.serve(|loaded, now| {
            if self.state.has_ended() {
                return Err(reloading("a newer session of the member has replaced this one"));
            }
            let applied = loaded.queue.acknowledge(self.member(), &of.ranges, loaded.high_watermark, now);
            let save = applied.map_err(|error| RequestError::new(error.code(), error.to_string()))?;
            led.note_cause(loaded, caller, of.ranges.iter().map(|range| range.first..=range.last));
            self.state.fetch_limit.lock().on_acknowledged(&of.ranges, now.elapsed);
            Ok(save)
        })?;
        applied.unwrap_or_else(|| Err(unloaded()))
    }

    /// Ends the session, and releases its records. Returns once that is stored, or after 5 s.
    /// The deliveries of `discarded_fetch` do not count, if that is the id of the session's last fetch.
    pub async fn close(&self, discarded_fetch: Option<u64>) {
        let deadline = Instant::now() + SAVE_TIMEOUT;
        for (led, save) in self.end(SessionEnd::Closed, discarded_fetch) {
            // If the release is lost, the locks expire.
            let _ = led.wait_until_saved(save, deadline).await;
        }
    }

    fn end(&self, end: SessionEnd, discarded_fetch: Option<u64>) -> Vec<PendingSave> {
        // The member can't open its next session before this one has released its records.
        let mut sessions = self.shares.sessions.lock();
        if self.state.has_ended() {
            return Vec::new();
        }
        self.state.ended.cancel();
        sessions.remove(&(self.group().clone(), self.member().clone()));
        let release = |tp| {
            let led = self.shares.loaded(self.group(), tp)?;
            let is_handover = self.shares.tasks.stopping.is_cancelled() || led.positions().is_err();
            let end = if end == SessionEnd::Lost && is_handover { SessionEnd::Handover } else { end };
            let now = led.now();
            let save = led.update(|loaded| {
                let last = loaded.sessions.get(&self.state.arrival).and_then(|session| session.last_delivery);
                if let Some((_, lock)) = last.filter(|(fetch, _)| Some(*fetch) == discarded_fetch) {
                    loaded.queue.take_back(lock);
                }
                loaded.remove_session(self.state.arrival);
                loaded.queue.end_session(self.member(), end, now);
                loaded.queue.save_of_changes()
            })?;
            Some((led, save))
        };
        let partitions = std::mem::take(&mut *self.state.partitions.lock());
        partitions.into_keys().filter_map(release).collect()
    }
}

impl Drop for ShareSession {
    fn drop(&mut self) {
        self.end(SessionEnd::Lost, None);
    }
}

impl PendingAcknowledgements {
    /// Waits until the acknowledgements are durable, for 5 s at most.
    pub async fn confirmed(self) -> AcknowledgeResults {
        let mut results = Vec::with_capacity(self.partitions.len());
        for (tp, pending) in self.partitions {
            let result = match pending {
                Ok(_) if mutation::is_on(Mutation::AcknowledgedBeforeSave) => Ok(()),
                Ok((led, save)) => led.wait_until_saved(save, self.deadline).await,
                Err(error) => Err(error),
            };
            results.push((tp, result));
        }
        results
    }
}

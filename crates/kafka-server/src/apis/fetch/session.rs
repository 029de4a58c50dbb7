//! Fetch sessions (KIP-227): a client lists its partitions in the first request, and only changes in later ones.
//! Responses leave out the partitions that have nothing new. Example:
//!
//! 1. The client sends session id 0, epoch 0, and partitions 0 to 99. The response has session id 7 and all partitions.
//! 2. The client sends session id 7, epoch 1, and no partition. Partition 5 has new records. Only this partition is
//!    read, and the response has no other.
//! 3. The client sends session id 7, epoch 2, and partition 5 with its new offset.
//!
//! **Invariants**
//! - The number of sessions and the number of partitions in all sessions are bounded. A new session replaces the one
//!   that was unused for the longest time, if that time is at least [`UNUSED_MIN`].
//! - Otherwise it replaces a session of the client address that has the most, unless that address would then have fewer
//!   than the new session's address. So one address can't occupy all sessions. A client without a session lists all its
//!   partitions in each request.
//! - Only the principal that has opened a session can use or close it.
//! - A request takes the partitions out of its session, so the lock of all sessions is held only for a look-up. If the
//!   request is cancelled or has not ended, the next one closes the session, and the client begins a new one.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use highwater_security::Principal;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::FetchRequest;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::TOPIC_IDS_SINCE;
use super::listed::Listed;
use super::session_partitions::SessionPartitions;
use crate::apis::Call;

/// The largest number of sessions.
const SESSIONS_MAX: usize = 1_000;
const UNWATCHED_MAX: usize = 8;
/// A session that was used within this time is not replaced by a new one.
const UNUSED_MIN: Duration = Duration::from_secs(120);
/// The session epoch of a request that neither has a session nor asks for one.
const NO_SESSION_EPOCH: i32 = -1;

/// The kind of a request.
pub(super) enum FetchContext {
    /// The request lists all its partitions. They begin the session with this id, unless it is 0.
    Full {
        session_id: i32,
    },
    Incremental(ContinuedSession),
}

/// A session with the changes of the request that continues it.
pub(super) struct ContinuedSession {
    /// 0 if the request has closed the session, by removing its last partition.
    pub id: i32,
    /// Selects the partition that is read first. It grows with each request. So if a response has no space for all
    /// partitions, it is not always the same ones that are missing.
    pub rotation: u64,
    pub partitions: Box<SessionPartitions>,
}

/// The client that has opened a session.
struct SessionOwner {
    principal: Option<Principal>,
    address: Option<IpAddr>,
}

struct FetchSession {
    owner: SessionOwner,
    /// The epoch that the next request has to state.
    next_epoch: i32,
    /// True if the client identifies topics by id, and not by name.
    by_id: bool,
    last_used: Instant,
    rotation: u64,
    partition_count: usize,
    /// `None` while a request has them.
    partitions: Option<Box<SessionPartitions>>,
}

/// The fetch sessions of a broker.
pub(crate) struct FetchSessions {
    cache: Mutex<SessionCache>,
    /// A copy of [`SessionCache::partition_count`], for the broker's metrics.
    reported_count: Arc<AtomicUsize>,
    /// Limits the requests without a session whose partitions count against no limit while they are read.
    pub(super) unwatched_turns: Semaphore,
}

struct SessionCache {
    /// The sessions by their ids.
    sessions: BTreeMap<i32, FetchSession>,
    /// Number of partitions in all sessions.
    partition_count: usize,
    partition_count_max: usize,
}

impl FetchSessions {
    pub(crate) fn new(partition_count_max: usize, reported_count: Arc<AtomicUsize>) -> Self {
        Self {
            cache: Mutex::new(SessionCache::new(partition_count_max)),
            reported_count,
            unwatched_turns: Semaphore::new(UNWATCHED_MAX),
        }
    }

    /// Creates, continues or closes the session of `request`, as it asks for. Fails if the request lists too many
    /// partitions, or does not fit the session. Call [`put_back`](Self::put_back) with the response.
    pub(super) fn open(
        &self,
        call: &Call,
        request: &FetchRequest,
        listed: &Listed<'_>,
    ) -> Result<FetchContext, ResponseError> {
        let partitions_max = call.listener.api.config.limits.partitions_per_request_max;
        if listed.count > partitions_max {
            return Err(ResponseError::InvalidRequest);
        }
        let id = request.session_id;
        let epoch = request.session_epoch;
        let by_id = call.version >= TOPIC_IDS_SINCE;
        if id == 0 && epoch == NO_SESSION_EPOCH {
            return Ok(FetchContext::Full { session_id: 0 });
        }
        let principal = call.client.login.principal();
        let mut cache = self.cache.lock();
        let id = cache.id_if_owned(id, principal);
        if matches!(epoch, 0 | NO_SESSION_EPOCH) {
            let closed = cache.close(id);
            let random_id = || call.listener.api.env.entropy.below(i32::MAX as u64 - 1) as i32 + 1;
            let owner = SessionOwner { principal: principal.cloned(), address: call.client.peer };
            let session_id = if epoch == 0 { cache.create(owner, by_id, listed.count, random_id) } else { 0 };
            self.reported_count.store(cache.partition_count, Relaxed);
            // The partitions of the closed session are freed without the lock.
            drop((cache, closed));
            return Ok(FetchContext::Full { session_id });
        }
        let mut session = cache.continue_session(id, epoch, by_id)?;
        drop(cache);
        let count_before = session.partitions.count();
        session.partitions.forget(&request.forgotten_topics_data, by_id);
        session.partitions.update(listed);
        if session.partitions.count() != count_before {
            session.id = self.cache.lock().resize(id, session.partitions.count(), partitions_max)?;
        }
        Ok(FetchContext::Incremental(session))
    }

    /// Stores the partitions for the next request of a session, unless it was closed meanwhile.
    pub(super) fn put_back(&self, id: i32, partitions: Box<SessionPartitions>) {
        let mut cache = self.cache.lock();
        self.reported_count.store(cache.partition_count, Relaxed);
        if let Some(session) = cache.sessions.get_mut(&id) {
            session.partitions = Some(partitions);
        }
    }
}

impl SessionCache {
    fn new(partition_count_max: usize) -> Self {
        Self { sessions: BTreeMap::new(), partition_count: 0, partition_count_max }
    }

    /// Returns `id` if `principal` has opened that session. Otherwise returns 0, which no session has.
    fn id_if_owned(&self, id: i32, principal: Option<&Principal>) -> i32 {
        let is_owned = self.sessions.get(&id).is_some_and(|session| session.owner.principal.as_ref() == principal);
        if is_owned { id } else { 0 }
    }

    fn close(&mut self, id: i32) -> Option<FetchSession> {
        self.sessions.remove(&id).inspect(|session| self.partition_count -= session.partition_count)
    }

    /// Creates a session and returns its id. Returns 0 if there is no space for one.
    fn create(&mut self, owner: SessionOwner, by_id: bool, partition_count: usize, random_id: impl Fn() -> i32) -> i32 {
        if partition_count == 0 || !self.make_space(owner.address, partition_count) {
            return 0;
        }
        let mut id = random_id();
        while self.sessions.contains_key(&id) {
            id = random_id();
        }
        self.partition_count += partition_count;
        let last_used = Instant::now();
        let session =
            FetchSession { owner, next_epoch: 1, by_id, last_used, rotation: 0, partition_count, partitions: None };
        self.sessions.insert(id, session);
        id
    }

    /// Closes sessions until there is space for a new one of `address` with this number of partitions. Returns `false`
    /// if no further session may be closed.
    fn make_space(&mut self, address: Option<IpAddr>, partitions: usize) -> bool {
        while self.sessions.len() >= SESSIONS_MAX || self.partition_count + partitions > self.partition_count_max {
            let oldest = self.sessions.iter().min_by_key(|(_, session)| session.last_used);
            let unused = oldest.filter(|(_, session)| session.last_used.elapsed() >= UNUSED_MIN).map(|(id, _)| *id);
            match unused.or_else(|| self.session_beyond_share(address, partitions)) {
                Some(id) => drop(self.close(id)),
                None => return false,
            }
        }
        true
    }

    /// Returns the session to evict for a new one of `address`: the least recently used one of the address that holds
    /// the most. Compares numbers of sessions if their limit is reached, and numbers of partitions otherwise.
    ///
    /// Example: 10.0.0.9 has all 1,000 sessions. 10.0.0.1 gets new ones until both have 500.
    fn session_beyond_share(&self, address: Option<IpAddr>, partitions: usize) -> Option<i32> {
        let size = |partitions: usize| if self.sessions.len() >= SESSIONS_MAX { 1 } else { partitions };
        let mut held: BTreeMap<Option<IpAddr>, usize> = BTreeMap::new();
        for session in self.sessions.values() {
            *held.entry(session.owner.address).or_default() += size(session.partition_count);
        }
        let wanted = held.get(&address).unwrap_or(&0) + size(partitions);
        let (richest, most) = held.into_iter().max_by_key(|(_, held)| *held)?;
        let of_richest = self.sessions.iter().filter(|(_, session)| session.owner.address == richest);
        let (id, session) = of_richest.min_by_key(|(_, session)| session.last_used)?;
        (most - size(session.partition_count) >= wanted).then_some(*id)
    }

    /// Takes the partitions out of a session, for its next request.
    fn continue_session(&mut self, id: i32, epoch: i32, by_id: bool) -> Result<ContinuedSession, ResponseError> {
        let session = self.sessions.get_mut(&id).ok_or(ResponseError::FetchSessionIdNotFound)?;
        if session.next_epoch != epoch {
            return Err(ResponseError::InvalidFetchSessionEpoch);
        }
        if session.by_id != by_id {
            return Err(ResponseError::FetchSessionTopicIdError);
        }
        let Some(partitions) = session.partitions.take() else {
            self.close(id);
            return Err(ResponseError::FetchSessionIdNotFound);
        };
        // Epochs continue with 1 after `i32::MAX`, because 0 asks for a new session.
        session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        session.last_used = Instant::now();
        session.rotation += 1;
        Ok(ContinuedSession { id, rotation: session.rotation, partitions })
    }

    /// Notes that a session has `count` partitions now. Closes it if they are none or too many. Returns the session id
    /// for the response, in which 0 tells the client that its session is closed.
    fn resize(&mut self, id: i32, count: usize, partitions_max: usize) -> Result<i32, ResponseError> {
        let session = self.sessions.get_mut(&id).ok_or(ResponseError::FetchSessionIdNotFound)?;
        self.partition_count = self.partition_count - session.partition_count + count;
        session.partition_count = count;
        if count > partitions_max || self.partition_count > self.partition_count_max {
            self.close(id);
            return Err(ResponseError::FetchSessionIdNotFound);
        }
        if count == 0 {
            self.close(id);
            return Ok(0);
        }
        Ok(id)
    }
}

#[cfg(test)]
mod tests {
    use super::super::SetReader;
    use super::*;

    const PARTITIONS_MAX: usize = 200_000;

    fn alice_at(host: u8) -> SessionOwner {
        SessionOwner { principal: Some(Principal::user("alice")), address: Some(IpAddr::from([10, 0, 0, host])) }
    }

    fn create(cache: &mut SessionCache, id: i32) -> i32 {
        cache.create(alice_at(1), false, 2, || id)
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_has_to_state_the_next_epoch_of_its_session() {
        let mut cache = SessionCache::new(PARTITIONS_MAX);
        assert_eq!(create(&mut cache, 7), 7);
        let partitions =
            SessionPartitions::new(&Listed { topics: Vec::new(), count: 0 }, &[], &[], SetReader::default());
        cache.sessions.get_mut(&7).unwrap().partitions = Some(Box::new(partitions));
        let mut request = |id, epoch, by_id| cache.continue_session(id, epoch, by_id).map(|session| session.id);
        assert_eq!(request(8, 1, false), Err(ResponseError::FetchSessionIdNotFound));
        assert_eq!(request(7, 2, false), Err(ResponseError::InvalidFetchSessionEpoch));
        assert_eq!(request(7, 1, true), Err(ResponseError::FetchSessionTopicIdError));
        assert_eq!(request(7, 1, false), Ok(7));
        assert_eq!(request(7, 1, false), Err(ResponseError::InvalidFetchSessionEpoch), "epoch 1 was used already");
        assert_eq!(request(7, 2, false), Err(ResponseError::FetchSessionIdNotFound), "epoch 1 was cancelled");
        assert_eq!((cache.sessions.len(), cache.partition_count), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_ends_when_it_has_no_partitions_or_too_many() {
        for (count, result, left) in
            [(10, Ok(7), 10), (0, Ok(0), 0), (11, Err(ResponseError::FetchSessionIdNotFound), 0)]
        {
            let mut cache = SessionCache::new(PARTITIONS_MAX);
            create(&mut cache, 7);
            assert_eq!((cache.resize(7, count, 10), cache.partition_count), (result, left));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_session_replaces_the_longest_unused_one_but_none_in_use() {
        let mut cache = SessionCache::new(PARTITIONS_MAX);
        for id in 1..=SESSIONS_MAX as i32 {
            assert_eq!(create(&mut cache, id), id);
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        assert_eq!(create(&mut cache, 5_000), 0, "all sessions are in use");
        tokio::time::advance(UNUSED_MIN).await;
        assert_eq!(create(&mut cache, 5_000), 5_000);
        assert_eq!(cache.sessions.len(), SESSIONS_MAX);
        assert!(!cache.sessions.contains_key(&1));
        assert_eq!(cache.partition_count, 2 * SESSIONS_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_does_not_exist_for_other_principals() {
        let mut cache = SessionCache::new(PARTITIONS_MAX);
        create(&mut cache, 7);
        assert_eq!(cache.id_if_owned(7, Some(&Principal::user("alice"))), 7);
        assert_eq!(cache.id_if_owned(7, Some(&Principal::user("mallory"))), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_has_all_sessions_or_all_partitions_gives_up_half_of_them() {
        for (size, sessions) in [(1, SESSIONS_MAX), (10_000, PARTITIONS_MAX / 10_000)] {
            let mut cache = SessionCache::new(PARTITIONS_MAX);
            let mut ids = 1..;
            let mut count_new_sessions =
                |host| ids.by_ref().take_while(|id| cache.create(alice_at(host), false, size, || *id) != 0).count();
            assert_eq!([9, 1, 9].map(&mut count_new_sessions), [sessions, sessions / 2, 0]);
        }
    }
}

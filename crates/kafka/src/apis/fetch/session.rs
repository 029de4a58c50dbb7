//! Fetch sessions (KIP-227): a client lists its partitions in the first request, and only changes in later ones.
//! Responses leave out the partitions that have nothing new. Example:
//!
//! 1. The client sends session id 0, epoch 0, and partitions 0 to 99. The response has session id 7 and all partitions.
//! 2. The client sends session id 7, epoch 1, and no partition. All 100 are read again. The response has only partition
//!    5, which has new records.
//! 3. The client sends session id 7, epoch 2, and partition 5 with its new offset.
//!
//! **Invariants**
//! - The number of sessions and the number of partitions in all sessions are bounded. A new session replaces the one
//!   that was unused for the longest time, if that time is at least [`UNUSED_MIN`].
//! - Otherwise it replaces a session of the client address that has the most, unless that address would then have fewer
//!   than the new session's address. So one address can't occupy all sessions. A client without a session lists all its
//!   partitions in each request.
//! - Only the principal that has opened a session can use or close it.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use highwater_metadata::ClusterImage;
use highwater_security::Principal;
use highwater_types::{Offset, TopicId};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::FetchRequest;
use tokio::time::Instant;

use super::{TOPIC_IDS_SINCE, topics};
use crate::apis::Call;

/// The largest number of sessions.
const SESSIONS_MAX: usize = 1_000;
/// The largest number of partitions in all sessions together.
const PARTITIONS_MAX: usize = 200_000;
/// A session that was used within this time is not replaced by a new one.
const UNUSED_MIN: Duration = Duration::from_secs(120);
/// The session epoch of a request that neither has a session nor asks for one.
const NO_SESSION_EPOCH: i32 = -1;

/// A topic as the requests of a client identify it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TopicKey {
    Name(String),
    Id(TopicId),
}

impl TopicKey {
    /// Returns the id of the topic if it exists.
    pub(super) fn resolve(&self, image: &ClusterImage) -> Result<TopicId, ResponseError> {
        let (found, by_id) = match self {
            Self::Name(name) => (image.topic_by_name(name), false),
            Self::Id(id) => (image.topic(*id), true),
        };
        found.map(|topic| topic.id).ok_or(topics::unknown_topic(by_id))
    }
}

/// A partition as the requests of a client identify it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FetchKey {
    pub topic: TopicKey,
    pub index: i32,
}

/// The position from which a client reads a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReadPosition {
    pub offset: i64,
    pub leader_epoch: i32,
    pub last_fetched_epoch: i32,
    pub max_bytes: i32,
}

/// The offsets of a partition in the last response that had the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SentOffsets {
    pub high_watermark: Offset,
    pub log_start: Offset,
}

/// A partition that a request reads.
#[derive(Debug, Clone)]
pub(crate) struct PartitionToFetch {
    pub key: FetchKey,
    pub position: ReadPosition,
    /// `None` if the client has had no response for this partition yet, or the last one was an error.
    pub sent: Option<SentOffsets>,
}

/// The partitions that a request reads, from the request and from its session.
pub(crate) struct FetchContext {
    /// 0 if the request has no session.
    pub session_id: i32,
    /// True if the response leaves out the partitions that have nothing new.
    pub is_incremental: bool,
    /// Selects the partition that is read first. It grows with each request of a session. So if a response has no space
    /// for all partitions, it is not always the same ones that are missing. It is 0 for a request that lists all its
    /// partitions, because the client rotates them itself (KIP-74).
    pub rotation: u64,
    pub partitions: Vec<PartitionToFetch>,
    /// The client's rack, if it has stated one. In-sync followers in that rack serve the client, too (KIP-392).
    pub rack: Option<String>,
}

/// A request that is rejected as a whole.
pub(super) struct RejectedFetch {
    pub error: ResponseError,
    /// The partitions that the request lists. Empty if it continues a session.
    pub partitions: Vec<PartitionToFetch>,
}

impl From<ResponseError> for RejectedFetch {
    fn from(error: ResponseError) -> Self {
        Self { error, partitions: Vec::new() }
    }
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
    partitions: BTreeMap<FetchKey, (ReadPosition, Option<SentOffsets>)>,
}

/// The fetch sessions of a broker.
#[derive(Default)]
pub(crate) struct FetchSessions {
    cache: Mutex<SessionCache>,
}

#[derive(Default)]
struct SessionCache {
    /// The sessions by their ids.
    sessions: BTreeMap<i32, FetchSession>,
    /// Number of partitions in all sessions.
    partition_count: usize,
}

impl FetchSessions {
    /// Returns the partitions that `request` reads. Creates, continues or closes its session, as the request asks for.
    /// Fails if the request lists more than `partitions_max` partitions, or does not fit the session.
    pub(super) fn open(
        &self,
        call: &Call,
        request: FetchRequest,
        partitions_max: usize,
    ) -> Result<FetchContext, RejectedFetch> {
        let by_id = call.version >= TOPIC_IDS_SINCE;
        let id = request.session_id;
        let epoch = request.session_epoch;
        let forgotten: Vec<FetchKey> = forgotten(&request, by_id);
        let rack = Some(request.rack_id.to_string()).filter(|rack| !rack.is_empty());
        let partitions = listed_partitions(request, by_id);
        if partitions.len() > partitions_max {
            return Err(RejectedFetch { error: ResponseError::InvalidRequest, partitions });
        }
        let random_id = || call.listener.api.env.entropy.below(i32::MAX as u64 - 1) as i32 + 1;
        let principal = call.client.login.principal();
        let owner = || SessionOwner { principal: principal.cloned(), address: call.client.peer };
        let mut cache = self.cache.lock();
        let id = cache.id_if_owned(id, principal);
        match epoch {
            0 | NO_SESSION_EPOCH => {
                cache.close(id);
                let session_id = if epoch == 0 { cache.create(owner(), by_id, &partitions, random_id) } else { 0 };
                Ok(FetchContext { session_id, is_incremental: false, rotation: 0, partitions, rack })
            }
            _ => {
                let context = cache.continue_session(id, epoch, by_id, partitions, &forgotten, partitions_max)?;
                Ok(FetchContext { rack, ..context })
            }
        }
    }

    /// Remembers the offsets that the client of a session is sent.
    pub(super) fn record_sent(&self, context: &FetchContext, sent: Vec<(FetchKey, Option<SentOffsets>)>) {
        if context.session_id == 0 {
            return;
        }
        let mut cache = self.cache.lock();
        let Some(session) = cache.sessions.get_mut(&context.session_id) else { return };
        for (key, sent) in sent {
            if let Some((_, last_sent)) = session.partitions.get_mut(&key) {
                *last_sent = sent;
            }
        }
    }
}

impl SessionCache {
    /// Returns `id` if `principal` has opened that session. Otherwise returns 0, which no session has.
    fn id_if_owned(&self, id: i32, principal: Option<&Principal>) -> i32 {
        let is_owned = self.sessions.get(&id).is_some_and(|session| session.owner.principal.as_ref() == principal);
        if is_owned { id } else { 0 }
    }

    fn close(&mut self, id: i32) {
        if let Some(session) = self.sessions.remove(&id) {
            self.partition_count -= session.partitions.len();
        }
    }

    /// Creates a session and returns its id. Returns 0 if there is no space for one.
    fn create(
        &mut self,
        owner: SessionOwner,
        by_id: bool,
        partitions: &[PartitionToFetch],
        random_id: impl Fn() -> i32,
    ) -> i32 {
        if partitions.is_empty() || !self.make_space(owner.address, partitions.len()) {
            return 0;
        }
        let mut id = random_id();
        while self.sessions.contains_key(&id) {
            id = random_id();
        }
        let partitions: BTreeMap<_, _> =
            partitions.iter().map(|partition| (partition.key.clone(), (partition.position, None))).collect();
        self.partition_count += partitions.len();
        let last_used = Instant::now();
        self.sessions.insert(id, FetchSession { owner, next_epoch: 1, by_id, last_used, rotation: 0, partitions });
        id
    }

    /// Closes sessions until there is space for a new one of `address` with this number of partitions. Returns `false`
    /// if no further session may be closed.
    fn make_space(&mut self, address: Option<IpAddr>, partitions: usize) -> bool {
        while self.sessions.len() >= SESSIONS_MAX || self.partition_count + partitions > PARTITIONS_MAX {
            let oldest = self.sessions.iter().min_by_key(|(_, session)| session.last_used);
            let unused = oldest.filter(|(_, session)| session.last_used.elapsed() >= UNUSED_MIN).map(|(id, _)| *id);
            match unused.or_else(|| self.session_beyond_share(address, partitions)) {
                Some(id) => self.close(id),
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
            *held.entry(session.owner.address).or_default() += size(session.partitions.len());
        }
        let wanted = held.get(&address).unwrap_or(&0) + size(partitions);
        let (richest, most) = held.into_iter().max_by_key(|(_, held)| *held)?;
        let of_richest = self.sessions.iter().filter(|(_, session)| session.owner.address == richest);
        let (id, session) = of_richest.min_by_key(|(_, session)| session.last_used)?;
        (most - size(session.partitions.len()) >= wanted).then_some(*id)
    }

    /// Applies the changes in a request to its session, and returns all partitions of the session.
    fn continue_session(
        &mut self,
        id: i32,
        epoch: i32,
        by_id: bool,
        changed: Vec<PartitionToFetch>,
        forgotten: &[FetchKey],
        partitions_max: usize,
    ) -> Result<FetchContext, ResponseError> {
        let session = self.sessions.get_mut(&id).ok_or(ResponseError::FetchSessionIdNotFound)?;
        if session.next_epoch != epoch {
            return Err(ResponseError::InvalidFetchSessionEpoch);
        }
        if session.by_id != by_id {
            return Err(ResponseError::FetchSessionTopicIdError);
        }
        // Epochs continue with 1 after `i32::MAX`, because 0 asks for a new session.
        session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        session.last_used = Instant::now();
        session.rotation += 1;
        let count_before = session.partitions.len();
        for key in forgotten {
            session.partitions.remove(key);
        }
        for PartitionToFetch { key, position, .. } in changed {
            let sent = session.partitions.get(&key).and_then(|(_, sent)| *sent);
            session.partitions.insert(key, (position, sent));
        }
        let count = session.partitions.len();
        let rotation = session.rotation;
        let to_fetch = |(key, (position, sent)): (&FetchKey, &(ReadPosition, Option<SentOffsets>))| PartitionToFetch {
            key: key.clone(),
            position: *position,
            sent: *sent,
        };
        let partitions = session.partitions.iter().map(to_fetch).collect();
        self.partition_count = self.partition_count - count_before + count;
        if count > partitions_max || self.partition_count > PARTITIONS_MAX {
            self.close(id);
            return Err(ResponseError::FetchSessionIdNotFound);
        }
        if count == 0 {
            // Session id 0 in the response tells the client that its session is closed.
            self.close(id);
            return Ok(FetchContext { session_id: 0, is_incremental: true, rotation, partitions, rack: None });
        }
        Ok(FetchContext { session_id: id, is_incremental: true, rotation, partitions, rack: None })
    }
}

fn topic_key(by_id: bool, name: &str, id: uuid::Uuid) -> TopicKey {
    if by_id { TopicKey::Id(topics::topic_id(id)) } else { TopicKey::Name(name.to_owned()) }
}

/// Returns the partitions that the request itself lists, without those of its session.
fn listed_partitions(request: FetchRequest, by_id: bool) -> Vec<PartitionToFetch> {
    let mut partitions = Vec::new();
    for topic in request.topics {
        let key = topic_key(by_id, &topic.topic, topic.topic_id);
        partitions.extend(topic.partitions.into_iter().map(|partition| PartitionToFetch {
            key: FetchKey { topic: key.clone(), index: partition.partition },
            position: ReadPosition {
                offset: partition.fetch_offset,
                leader_epoch: partition.current_leader_epoch,
                last_fetched_epoch: partition.last_fetched_epoch,
                max_bytes: partition.partition_max_bytes,
            },
            sent: None,
        }));
    }
    partitions
}

/// Returns the partitions that the client removes from its session.
fn forgotten(request: &FetchRequest, by_id: bool) -> Vec<FetchKey> {
    let mut keys = Vec::new();
    for topic in &request.forgotten_topics_data {
        let key = topic_key(by_id, &topic.topic, topic.topic_id);
        keys.extend(topic.partitions.iter().map(|index| FetchKey { topic: key.clone(), index: *index }));
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(index: i32) -> PartitionToFetch {
        let position = ReadPosition { offset: 0, leader_epoch: -1, last_fetched_epoch: -1, max_bytes: 1 };
        PartitionToFetch { key: FetchKey { topic: TopicKey::Name("t".to_owned()), index }, position, sent: None }
    }

    fn alice_at(host: u8) -> SessionOwner {
        SessionOwner { principal: Some(Principal::user("alice")), address: Some(IpAddr::from([10, 0, 0, host])) }
    }

    fn create(cache: &mut SessionCache, id: i32) -> i32 {
        cache.create(alice_at(1), false, &[partition(0), partition(1)], || id)
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_has_to_state_the_next_epoch_of_its_session() {
        let mut cache = SessionCache::default();
        assert_eq!(create(&mut cache, 7), 7);
        let mut request =
            |id, epoch, by_id| cache.continue_session(id, epoch, by_id, vec![partition(2)], &[partition(0).key], 10);
        assert_eq!(request(8, 1, false).err(), Some(ResponseError::FetchSessionIdNotFound));
        assert_eq!(request(7, 2, false).err(), Some(ResponseError::InvalidFetchSessionEpoch));
        assert_eq!(request(7, 1, true).err(), Some(ResponseError::FetchSessionTopicIdError));
        let context = request(7, 1, false).unwrap();
        let indexes: Vec<_> = context.partitions.iter().map(|partition| partition.key.index).collect();
        assert_eq!((context.session_id, indexes), (7, vec![1, 2]));
        assert_eq!(
            request(7, 1, false).err(),
            Some(ResponseError::InvalidFetchSessionEpoch),
            "epoch 1 was used already"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_session_replaces_the_longest_unused_one_but_none_in_use() {
        let mut cache = SessionCache::default();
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
        let mut cache = SessionCache::default();
        create(&mut cache, 7);
        assert_eq!(cache.id_if_owned(7, Some(&Principal::user("alice"))), 7);
        assert_eq!(cache.id_if_owned(7, Some(&Principal::user("mallory"))), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_has_all_sessions_or_all_partitions_gives_up_half_of_them() {
        for (size, sessions) in [(1, SESSIONS_MAX), (10_000, PARTITIONS_MAX / 10_000)] {
            let mut cache = SessionCache::default();
            let partitions: Vec<_> = (0..size).map(partition).collect();
            let mut ids = 1..;
            let mut count_new_sessions = |host| {
                ids.by_ref().take_while(|id| cache.create(alice_at(host), false, &partitions, || *id) != 0).count()
            };
            assert_eq!([9, 1, 9].map(&mut count_new_sessions), [sessions, sessions / 2, 0]);
        }
    }
}

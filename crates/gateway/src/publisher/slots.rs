//! Keeps the sessions of publishers between their requests, and closes the idle ones.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use highwater_limits::{FairSlots, Slot};
use highwater_proto::v1;
use highwater_security::ShareOwner;
use highwater_types::ErrorCode;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{PublisherKey, PublisherSession};
use crate::session_memory::{SessionCharge, SessionMemory};

/// The time without a request after which a session is closed. The publisher's next request opens a new one.
const IDLE_MAX: Duration = Duration::from_secs(10 * 60);

/// The sessions of publishers on this broker.
pub(crate) struct Publishers {
    max: usize,
    slots: Mutex<SessionSlots>,
    /// Each publisher that has a request in progress holds one of these slots.
    active: FairSlots<ShareOwner>,
}

#[derive(Default)]
struct SessionSlots {
    of: BTreeMap<PublisherKey, Arc<SessionSlot>>,
    /// When the slots were last searched for idle ones.
    searched_at: Option<Instant>,
}

pub(super) struct SessionSlot {
    pub memory: SessionCharge,
    pub session: tokio::sync::Mutex<Option<PublisherSession>>,
    used: Mutex<Instant>,
    /// The publisher's part of its user's share, for as long as it has a request in progress.
    share: Mutex<Weak<Slot<ShareOwner>>>,
}

/// The slot of a publisher, during one of its requests.
pub(super) struct ActiveSlot {
    pub slot: Arc<SessionSlot>,
    _share: Arc<Slot<ShareOwner>>,
}

impl Publishers {
    pub fn new(max: usize) -> Self {
        Self { max, slots: Mutex::default(), active: FairSlots::new(max) }
    }

    /// The slot for this publisher's session. If there are too many, the one that has been idle for longest makes
    /// room. Also closes the sessions that have been idle for [`IDLE_MAX`].
    pub(super) fn slot(
        &self,
        key: &PublisherKey,
        user: ShareOwner,
        memory: &SessionMemory,
    ) -> Result<ActiveSlot, v1::Error> {
        let mut slots = self.slots.lock();
        let share = slots.of.get(key).and_then(|slot| slot.share.lock().upgrade());
        let Some(share) = share.or_else(|| self.active.try_acquire(user.clone()).map(Arc::new)) else {
            let message = format!(
                "this user has its share of the {} publishers that can be active on this broker; try another broker, \
                 or later",
                self.max
            );
            return Err(v1::Error::new(ErrorCode::Throttled, message));
        };
        let now = Instant::now();
        if slots.searched_at.is_none_or(|at| now - at >= IDLE_MAX / 10) {
            slots.searched_at = Some(now);
            slots.of.retain(|_, slot| Arc::strong_count(slot) > 1 || now - slot.last_use() < IDLE_MAX);
        }
        if !slots.of.contains_key(key) && slots.of.len() >= self.max {
            // There is one, because a share was free and a request drops its slot before its share.
            slots.close_longest_idle(None);
        }
        let new = || {
            Arc::new(SessionSlot {
                memory: memory.empty_charge(user),
                session: tokio::sync::Mutex::default(),
                used: Mutex::new(now),
                share: Mutex::default(),
            })
        };
        let slot = Arc::clone(slots.of.entry(key.clone()).or_insert_with(new));
        *slot.used.lock() = now;
        *slot.share.lock() = Arc::downgrade(&share);
        Ok(ActiveSlot { slot, _share: share })
    }

    /// Closes the session of `user` that has been idle for longest, or else that of another user. Returns false if
    /// none is idle.
    pub fn close_longest_idle(&self, user: &ShareOwner) -> bool {
        self.slots.lock().close_longest_idle(Some(user))
    }
}

impl SessionSlots {
    fn close_longest_idle(&mut self, preferred: Option<&ShareOwner>) -> bool {
        // A slot is idle if only the map refers to it. Dropping its session aborts an open transaction.
        let idle = self.of.iter().filter(|(_, slot)| Arc::strong_count(slot) == 1);
        let longest = idle.min_by_key(|(_, slot)| (preferred != Some(slot.memory.user()), slot.last_use()));
        longest.map(|(key, _)| key.clone()).and_then(|key| self.of.remove(&key)).is_some()
    }
}

impl SessionSlot {
    fn last_use(&self) -> Instant {
        *self.used.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USER: ShareOwner = ShareOwner::Address(None);

    struct Fixture(Arc<Publishers>, SessionMemory);

    impl Fixture {
        fn new(max: usize) -> Self {
            let publishers = Arc::new(Publishers::new(max));
            let memory = SessionMemory::new(4 << 20, &publishers);
            Self(publishers, memory)
        }

        fn slot(&self, key: &PublisherKey, user: ShareOwner) -> Result<ActiveSlot, v1::Error> {
            self.0.slot(key, user, &self.1)
        }

        fn names(&self) -> Vec<String> {
            self.0.slots.lock().of.keys().map(|(name, _)| name.clone()).collect()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn idle_publishers_give_up_their_memory_and_those_of_the_same_user_come_first() {
        let publishers = Fixture::new(100);
        let open = |name: &str, user, partitions| {
            let active = publishers.slot(&(name.to_owned(), "t".to_owned()), user)?;
            active.slot.memory.cover_producer(partitions, 0).map(|()| active)
        };
        open("other", ShareOwner::Address(Some([10, 0, 0, 1].into())), 1).unwrap();
        for name in ["a", "b", "c", "d"] {
            tokio::time::advance(Duration::from_secs(1)).await;
            open(name, USER, 2000).unwrap();
        }
        assert_eq!(publishers.names(), ["c", "d", "other"]);
        let _active = ["c", "d"].map(|name| open(name, USER, 2000).unwrap());
        let rejected = open("e", USER, 2000).map(drop).unwrap_err();
        assert!(rejected.retriable && rejected.message.contains("gateway.session_bytes_max"), "{rejected:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn idle_sessions_are_closed_and_one_that_is_in_use_is_not() {
        let publishers = Fixture::new(10);
        let slot = |name: &str| publishers.slot(&(name.to_owned(), "t".to_owned()), USER).unwrap();
        let _in_use = slot("in-use");
        for name in ["idle", "recent"] {
            slot(name);
            tokio::time::advance(IDLE_MAX / 2).await;
        }
        slot("new");
        assert_eq!(publishers.names(), ["in-use", "new", "recent"]);
    }

    #[test]
    fn the_publisher_that_is_idle_for_longest_makes_room_and_an_active_one_does_not() {
        let publishers = Fixture::new(2);
        let key = |name: &str| (name.to_owned(), "t".to_owned());
        let a = publishers.slot(&key("a"), USER).unwrap();
        drop(publishers.slot(&key("b"), USER).unwrap());
        assert!(Arc::ptr_eq(&a.slot, &publishers.slot(&key("a"), USER).unwrap().slot));
        let c = publishers.slot(&key("c"), USER).unwrap();
        let full = publishers.slot(&key("d"), USER).map(drop).map_err(|error| error.error_code());
        assert_eq!(full, Err(ErrorCode::Throttled));
        drop(c);
        publishers.slot(&key("d"), USER).unwrap();
        assert_eq!(publishers.names(), ["a", "d"]);
    }

    #[test]
    fn a_user_with_many_active_publishers_leaves_room_for_others() {
        let publishers = Fixture::new(8);
        let key = |number: u32| (number.to_string(), "t".to_owned());
        let active: Vec<_> = (0..8).map_while(|number| publishers.slot(&key(number), USER).ok()).collect();
        assert_eq!(active.len(), 6);
        publishers.slot(&key(9), ShareOwner::Address(Some([10, 0, 0, 1].into()))).unwrap();
    }
}

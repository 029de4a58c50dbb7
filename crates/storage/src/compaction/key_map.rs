//! The newest offset of each key. Keys are stored as 128-bit hashes, as in Kafka's cleaner.
//!
//! **Invariant**: the map holds no more keys than it was created for, except those of a single batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use highwater_types::Offset;
use siphasher::sip128::SipHasher24;

pub(super) struct KeyMap {
    newest: BTreeMap<u128, Offset>,
    keys_max: usize,
    /// Has the number of keys until the map is dropped.
    pub gauge: Arc<AtomicUsize>,
}

impl Drop for KeyMap {
    fn drop(&mut self) {
        self.gauge.store(0, Ordering::Relaxed);
    }
}

impl KeyMap {
    pub(super) fn new(keys_max: usize) -> Self {
        Self { newest: BTreeMap::new(), keys_max, gauge: Arc::default() }
    }

    /// Returns whether `keys` more keys fit. An empty map always has room, so that a pass takes one batch at least.
    pub(super) fn has_room(&self, keys: usize) -> bool {
        self.newest.is_empty() || self.newest.len() + keys <= self.keys_max
    }

    pub(super) fn note(&mut self, key: &[u8], offset: Offset) {
        self.newest.insert(hash(key), offset);
        self.gauge.store(self.newest.len(), Ordering::Relaxed);
    }

    pub(super) fn newest(&self, key: &[u8]) -> Option<Offset> {
        self.newest.get(&hash(key)).copied()
    }
}

/// The key of the hash. Any value will do, if it is always the same.
const KEY: (u64, u64) = (0x6869_6768_7761_7465, 0x7263_6f6d_7061_6374);

fn hash(bytes: &[u8]) -> u128 {
    SipHasher24::new_with_keys(KEY.0, KEY.1).hash(bytes).as_u128()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_map_has_room_for_any_batch_and_a_full_one_for_none() {
        let mut map = KeyMap::new(2);
        assert!(map.has_room(100));
        map.note(b"a", Offset::new(1));
        map.note(b"a", Offset::new(4));
        assert!(map.has_room(1) && !map.has_room(2));
        assert_eq!((map.newest(b"a"), map.newest(b"b")), (Some(Offset::new(4)), None));
    }

    #[test]
    fn the_gauge_has_the_number_of_keys_while_the_map_lives() {
        let mut map = KeyMap::new(10);
        let gauge = Arc::clone(&map.gauge);
        [b"a", b"b", b"a"].into_iter().for_each(|key| map.note(key, Offset::ZERO));
        assert_eq!(gauge.load(Ordering::Relaxed), 2);
        drop(map);
        assert_eq!(gauge.load(Ordering::Relaxed), 0);
    }
}

//! An ordered map and set whose clones share their entries. A clone takes constant time, and a change logarithmic time.
//! They iterate and serialize like a `BTreeMap` and a `BTreeSet`.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::{Index, RangeBounds};

use immutable_chunkmap::map::{Map, NodeRef};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The entries in one node of the tree. A change copies all entries of its node.
const NODE_ENTRIES: usize = 16;

#[derive(Clone)]
pub struct PersistentMap<K: Ord + Clone, V: Clone>(Map<K, V, NODE_ENTRIES>);

#[derive(Clone, PartialEq, Eq)]
pub struct PersistentSet<K: Ord + Clone>(PersistentMap<K, ()>);

impl<K: Ord + Clone, V: Clone> PersistentMap<K, V> {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.0.get(key)
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.0.get_mut_cow(key)
    }

    pub fn get_or_insert_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        self.0.get_or_default_cow(key)
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.0.insert_cow(key, value)
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.0.remove_cow(key)
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        (&self.0).into_iter()
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub fn range<'a>(&'a self, keys: impl RangeBounds<K> + 'a) -> impl Iterator<Item = (&'a K, &'a V)> {
        self.0.range(keys)
    }

    /// Returns the keys that differ between `before` and this map, in ascending order, each with its old and its new
    /// value. Skips the nodes that both maps share, so a few changes of a large map are found quickly.
    pub fn changes_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)>
    where
        V: PartialEq,
    {
        let [mut old, mut new] = [before, self].map(|map| Walk(Vec::from_iter(map.0.root().map(Step::Node))));
        let pairs = std::iter::from_fn(move || {
            loop {
                let order = match (old.0.last(), new.0.last()) {
                    (None, None) => return None,
                    (Some(Step::Node(one)), Some(Step::Node(other))) if one.identity() == other.identity() => {
                        old.0.pop();
                        new.0.pop();
                        continue;
                    }
                    (Some(Step::Node(_)), _) | (_, Some(Step::Node(_))) => {
                        old.open_node();
                        new.open_node();
                        continue;
                    }
                    (Some(Step::Entry(one, _)), Some(Step::Entry(other, _))) => one.cmp(other),
                    (Some(_), None) => Ordering::Less,
                    (None, Some(_)) => Ordering::Greater,
                };
                let old = if order.is_le() { old.take_entry() } else { None };
                let new = if order.is_ge() { new.take_entry() } else { None };
                return Some((old.or(new)?.0, old.map(|(_, value)| value), new.map(|(_, value)| value)));
            }
        });
        pairs.filter(|(_, old, new)| old != new)
    }
}

/// What is left of a walk through a tree. The next step is the last element.
struct Walk<'a, K: Ord + Clone, V: Clone>(Vec<Step<'a, K, V>>);

enum Step<'a, K: Ord + Clone, V: Clone> {
    Node(NodeRef<'a, K, V, NODE_ENTRIES>),
    Entry(&'a K, &'a V),
}

impl<'a, K: Ord + Clone, V: Clone> Walk<'a, K, V> {
    /// If the next step is a node, replaces it by its entries and subtrees.
    fn open_node(&mut self) {
        let Some(Step::Node(node)) = self.0.pop_if(|step| matches!(step, Step::Node(_))) else { return };
        let first = self.0.len();
        self.0.extend(node.left().map(Step::Node));
        self.0.extend(node.pairs().map(|(key, value)| Step::Entry(key, value)));
        self.0.extend(node.right().map(Step::Node));
        self.0[first..].reverse();
    }

    fn take_entry(&mut self) -> Option<(&'a K, &'a V)> {
        match self.0.pop()? {
            Step::Entry(key, value) => Some((key, value)),
            Step::Node(_) => None,
        }
    }
}

impl<K: Ord + Clone, V: Clone> Default for PersistentMap<K, V> {
    fn default() -> Self {
        Self(Map::new())
    }
}

impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for PersistentMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.changes_since(other).next().is_none()
    }
}

impl<K: Ord + Clone, V: Clone + Eq> Eq for PersistentMap<K, V> {}

impl<K: Ord + Clone + fmt::Debug, V: Clone + fmt::Debug> fmt::Debug for PersistentMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Ord + Clone + Borrow<Q>, Q: Ord + ?Sized, V: Clone> Index<&Q> for PersistentMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map has the key")
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for PersistentMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        // Entries that arrive in ascending order fill each node.
        let mut map = Self::default();
        BTreeMap::from_iter(entries).into_iter().for_each(|(key, value)| _ = map.insert(key, value));
        map
    }
}

impl<K: Ord + Clone + Serialize, V: Clone + Serialize> Serialize for PersistentMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de, K: Ord + Clone + Deserialize<'de>, V: Clone + Deserialize<'de>> Deserialize<'de> for PersistentMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(deserializer).map(Self::from_iter)
    }
}

impl<K: Ord + Clone> PersistentSet<K> {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, key: &K) -> Option<&K> {
        self.0.0.get_key(key)
    }

    pub fn contains(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    pub fn insert(&mut self, key: K) {
        self.0.insert(key, ());
    }

    pub fn remove(&mut self, key: &K) {
        self.0.remove(key);
    }

    pub fn iter(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }

    /// Returns the keys that only one of the sets has, each with true if that is this one. See
    /// [`PersistentMap::changes_since`].
    pub fn changes_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = (&'a K, bool)> {
        self.0.changes_since(&before.0).map(|(key, _, new)| (key, new.is_some()))
    }
}

impl<K: Ord + Clone> Default for PersistentSet<K> {
    fn default() -> Self {
        Self(PersistentMap::default())
    }
}

impl<K: Ord + Clone + fmt::Debug> fmt::Debug for PersistentSet<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

impl<K: Ord + Clone + Serialize> Serialize for PersistentSet<K> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

impl<'de, K: Ord + Clone + Deserialize<'de>> Deserialize<'de> for PersistentSet<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeSet::deserialize(deserializer).map(|keys| Self(keys.into_iter().map(|key| (key, ())).collect()))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_map_and_its_older_clones_behave_like_ordered_maps() {
        let (mut map, mut model) = (PersistentMap::default(), BTreeMap::new());
        let mut before = (map.clone(), model.clone());
        let mut random = 1_u64;
        for step in 0..20_000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let key = (random >> 33) % 700;
            // The map grows and shrinks in turns.
            match (random >> 60, step / 4000 % 2) {
                (0..3, _) | (3..12, 1) => assert_eq!(map.remove(&key), model.remove(&key)),
                (15, _) => assert_eq!(map.get_mut(&key).map(|it| *it += 1), model.get_mut(&key).map(|it| *it += 1)),
                _ => assert_eq!(map.insert(key, step), model.insert(key, step)),
            }
            if random >> 20 & 31 == 0 {
                let (old_map, old_model) = &before;
                assert!(map.iter().eq(&model) && old_map.iter().eq(old_model) && map.len() == model.len());
                assert!(map.range(key..).eq(model.range(key..)));
                let keys: BTreeSet<_> = model.keys().chain(old_model.keys()).collect();
                let expected = keys.into_iter().map(|key| (key, old_model.get(key), model.get(key)));
                assert!(map.changes_since(old_map).eq(expected.filter(|(_, old, new)| old != new)));
                before = (map.clone(), model.clone());
            }
        }
    }

    #[test]
    fn finding_one_change_compares_few_entries() {
        #[derive(Clone)]
        struct Counting<'a>(&'a Cell<usize>);
        impl PartialEq for Counting<'_> {
            fn eq(&self, _: &Self) -> bool {
                self.0.update(|count| count + 1);
                true
            }
        }
        let comparisons = Cell::new(0);
        let before: PersistentMap<_, _> = (0..50_000).map(|key| (2 * key, Counting(&comparisons))).collect();
        let mut after = before.clone();
        after.insert(33_333, Counting(&comparisons));
        assert_eq!(Vec::from_iter(after.changes_since(&before).map(|(key, ..)| *key)), [33_333]);
        assert!(comparisons.get() < 1000, "{}", comparisons.get());
    }
}

//! Limits the memory of a shard's groups or transactional ids, and shares its limits among users.
//!
//! Each id is charged to the user who has created it, whoever makes it grow. An id without a creator, such as one of a
//! mirror, is charged to the first user who makes it grow. [`fits_share`] has the rule for the shares.
//!
//! The shard reports the size of each id. The driver asks [`Creators::admit`] before it passes a request to the shard,
//! and writes [`Creators::take_unsaved`] afterwards. So the next coordinator knows the creators too.
//!
//! A request is judged by an estimate, and charged with its result. So one request can exceed a limit, for example by
//! the pattern that a new member states. Further growth is then rejected.

use std::collections::{BTreeMap, BTreeSet};

use highwater_security::{ShareOwner, fits_share};
use prost::Message;

use crate::{CoordinatorRecord, Growth, Write};

const BYTES_SETTING: &str = "limits.bytes_per_coordinator_max";
/// Each user can hold this fraction of the limit on bytes, whatever the others hold.
const GUARANTEED_FRACTION: usize = 64;

/// The most records in one write, which is one batch.
const RECORDS_MAX: usize = 500;

/// The key of a creator's record. It has none of the fields of the other keys in either internal topic.
#[derive(Clone, PartialEq, Message)]
struct Key {
    #[prost(string, optional, tag = "15")]
    id: Option<String>,
}

/// An unauthenticated creator has no `principal`.
#[derive(Clone, PartialEq, Message)]
struct Value {
    #[prost(string, optional, tag = "1")]
    principal: Option<String>,
    #[prost(string, optional, tag = "2")]
    address: Option<String>,
}

/// The reason why a request may not create an id, or make it grow.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LimitReached {
    #[error(
        "{id:?} can't be created: this user has reached its share of {setting}; reuse existing ids, delete those that \
         are not used, or raise that setting"
    )]
    ShareOfIds { id: String, setting: &'static str },
    #[error(
        "{id:?} can't be created or grow: its user has {held} bytes in this coordinator, and has reached its share of \
         {BYTES_SETTING}; delete groups that are not used, or give the brokers more memory"
    )]
    ShareOfBytes { id: String, held: usize },
    #[error(
        "{id:?} can't be created or grow: its coordinator has {found} bytes, and {BYTES_SETTING} allows {max}; delete \
         groups that are not used, or give the brokers more memory"
    )]
    Bytes { id: String, found: usize, max: usize },
}

#[derive(Debug, Clone, Default)]
struct Entry {
    /// Zero: the id does not exist.
    bytes: usize,
    creator: Option<ShareOwner>,
    /// True once the log has a record of the creator.
    is_stored: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    ids: usize,
    bytes: usize,
}

/// The size and the creator of each id in one shard.
#[derive(Debug, Clone)]
pub struct Creators {
    bytes_max: usize,
    bytes: usize,
    ids: BTreeMap<Box<str>, Entry>,
    users: BTreeMap<ShareOwner, Usage>,
    /// The ids whose creator has to be written to the log, or deleted from it.
    unsaved: BTreeSet<Box<str>>,
}

impl Creators {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, bytes: 0, ids: BTreeMap::new(), users: BTreeMap::new(), unsaved: BTreeSet::new() }
    }

    /// Checks whether a request of `user` may cause `growth`. `None`: a node sends the request.
    pub fn admit(&mut self, user: Option<&ShareOwner>, growth: &Growth<'_>) -> Result<(), LimitReached> {
        let id = || growth.id.to_owned();
        let free = self.bytes_max.saturating_sub(self.bytes);
        let creator = self.ids.get(growth.id).and_then(|entry| entry.creator.as_ref());
        let held = creator.or(user).map(|charged| self.users.get(charged).copied().unwrap_or_default());
        // A log can have more than the limit, for example after a move to a smaller broker. That must not lock out
        // other users.
        let is_guaranteed = held.is_some_and(|held| held.bytes + growth.bytes <= self.bytes_max / GUARANTEED_FRACTION);
        if growth.bytes > free && !is_guaranteed {
            return Err(LimitReached::Bytes { id: id(), found: self.bytes, max: self.bytes_max });
        }
        let Some(held) = held else { return Ok(()) };
        // A shard that has no id left rejects the request itself.
        if let Some(new) = growth.new.as_ref().filter(|new| new.free > 0 && !fits_share(held.ids, 1, new.free)) {
            return Err(LimitReached::ShareOfIds { id: id(), setting: new.setting });
        }
        if !is_guaranteed && !fits_share(held.bytes, growth.bytes, free) {
            return Err(LimitReached::ShareOfBytes { id: id(), held: held.bytes });
        }
        if creator.is_none() {
            self.update(growth.id, |entry| entry.creator = user.cloned());
        }
        Ok(())
    }

    /// Returns the most bytes by which [`Self::admit`] lets `id` grow.
    pub(crate) fn room_of(&self, id: &str) -> usize {
        let free = self.bytes_max.saturating_sub(self.bytes);
        let Some(held) = self.creator_of(id).and_then(|creator| self.users.get(creator)) else { return free };
        let left_by_others = held.bytes + free;
        (left_by_others - left_by_others / 4).max(self.bytes_max / GUARANTEED_FRACTION).saturating_sub(held.bytes)
    }

    /// Returns records that store new creators, and delete those of ids that do not exist. The driver appends and
    /// replays them, and calls again until there are none.
    pub fn take_unsaved(&mut self) -> Option<Write> {
        let mut records = Vec::new();
        while records.len() < RECORDS_MAX
            && let Some(id) = self.unsaved.pop_first()
        {
            let Some(entry) = self.ids.get(&id) else { continue };
            if entry.bytes == 0 && !entry.is_stored {
                // The request that was admitted has failed.
                self.update(&id, |entry| entry.creator = None);
                continue;
            }
            let value = entry.creator.as_ref().filter(|_| entry.bytes > 0).map(|creator| match creator {
                ShareOwner::User(principal) => Value { principal: Some(principal.to_string()), address: None },
                ShareOwner::Address(address) => Value { principal: None, address: address.map(|ip| ip.to_string()) },
            });
            let key = Key { id: Some(id.into()) }.encode_to_vec().into();
            records.push(CoordinatorRecord { key, value: value.map(|value| value.encode_to_vec().into()) });
        }
        (!records.is_empty()).then_some(Write { transaction_of: None, records })
    }

    /// Applies a record that is not one of the shard's own. Ignores it unless it is that of a creator.
    pub(crate) fn replay(&mut self, record: &CoordinatorRecord) -> Result<(), String> {
        let Ok(Key { id: Some(id) }) = Key::decode(&*record.key) else { return Ok(()) };
        let creator = record.value.as_deref().map(parse_creator).transpose()?;
        self.update(&id, |entry| (entry.is_stored, entry.creator) = (creator.is_some(), creator));
        Ok(())
    }

    /// Notes that a part of the state of `id` had `before` bytes, and has `after` now.
    pub(crate) fn resize(&mut self, id: &str, before: usize, after: usize) {
        if before != after {
            self.update(id, |entry| entry.bytes = entry.bytes + after - before);
        }
    }

    pub(crate) fn bytes_of(&self, id: &str) -> usize {
        self.ids.get(id).map_or(0, |entry| entry.bytes)
    }

    pub(crate) fn creator_of(&self, id: &str) -> Option<&ShareOwner> {
        self.ids.get(id)?.creator.as_ref()
    }

    /// Returns the estimated memory of all ids.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn update(&mut self, id: &str, change: impl FnOnce(&mut Entry)) {
        let (id, mut entry) = self.ids.remove_entry(id).unwrap_or_else(|| (id.into(), Entry::default()));
        self.bytes -= entry.bytes;
        if let Some(creator) = &entry.creator
            && let Some(usage) = self.users.get_mut(creator)
        {
            *usage = Usage { ids: usage.ids - 1, bytes: usage.bytes - entry.bytes };
            if usage.ids == 0 {
                self.users.remove(creator);
            }
        }
        change(&mut entry);
        self.bytes += entry.bytes;
        if let Some(creator) = &entry.creator {
            let usage = self.users.entry(creator.clone()).or_default();
            *usage = Usage { ids: usage.ids + 1, bytes: usage.bytes + entry.bytes };
        }
        if entry.creator.is_some() && (entry.bytes == 0 || !entry.is_stored) {
            self.unsaved.insert(id.clone());
        } else {
            self.unsaved.remove(&id);
        }
        if entry.bytes > 0 || entry.creator.is_some() {
            self.ids.insert(id, entry);
        }
    }
}

fn parse_creator(value: &[u8]) -> Result<ShareOwner, String> {
    let text = |error: &dyn std::fmt::Display| format!("its creator can't be decoded: {error}");
    match Value::decode(value).map_err(|error| text(&error))? {
        Value { principal: Some(principal), .. } => {
            principal.parse().map(ShareOwner::User).map_err(|error| text(&error))
        }
        Value { address, .. } => {
            address.map(|address| address.parse()).transpose().map(ShareOwner::Address).map_err(|error| text(&error))
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_security::Principal;

    use super::*;
    use crate::NewId;

    const LIMIT: usize = 1000;

    fn save(creators: &mut Creators) {
        while let Some(write) = creators.take_unsaved() {
            write.records.iter().for_each(|record| creators.replay(record).unwrap());
        }
    }

    /// Creates as many ids as `user` may, and returns their number.
    fn create_all(creators: &mut Creators, user: &str) -> usize {
        let (before, owner) = (creators.ids.len(), ShareOwner::User(Principal::user(user)));
        loop {
            let id = format!("{user}-{}", creators.ids.len());
            let new = Some(NewId { free: LIMIT - creators.ids.len(), setting: "" });
            if creators.admit(Some(&owner), &Growth { id: &id, bytes: 1, new }).is_err() {
                return creators.ids.len() - before;
            }
            creators.resize(&id, 0, 1);
            save(creators);
        }
    }

    #[test]
    fn a_user_leaves_ids_for_others_and_gets_its_deleted_ones_back() {
        let mut creators = Creators::new(usize::MAX / 2);
        assert_eq!(create_all(&mut creators, "alice"), 750);
        assert_eq!(create_all(&mut creators, "bob"), 188);
        (0..750).for_each(|number| creators.resize(&format!("alice-{number}"), 1, 0));
        save(&mut creators);
        assert_eq!(create_all(&mut creators, "alice"), 609);
    }

    #[test]
    fn an_id_that_was_never_created_is_forgotten_without_a_record() {
        let mut creators = Creators::new(LIMIT);
        creators.admit(Some(&ShareOwner::Address(None)), &Growth { id: "a", bytes: 1, new: None }).unwrap();
        assert_eq!(creators.take_unsaved(), None);
        assert!(creators.ids.is_empty() && creators.users.is_empty());
    }

    #[test]
    fn a_small_user_is_admitted_although_another_has_grown_beyond_the_limit() {
        let mut creators = Creators::new(6400);
        creators.update("grown", |entry| entry.bytes = 7000);
        let bob = ShareOwner::Address(None);
        let growth = |bytes| Growth { id: "new", bytes, new: None };
        assert!(creators.admit(Some(&bob), &growth(101)).is_err());
        assert!(creators.admit(Some(&bob), &growth(100)).is_ok());
    }
}

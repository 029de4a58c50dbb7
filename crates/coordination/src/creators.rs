//! Shares a shard's limit on groups or transactional ids among users.
//!
//! A user can create another id while it has fewer than three times as many as are free. Example: the limit is 1,000.
//! The first user can create 750 groups, and a second one 188.
//!
//! The creators are not stored. The ids that a shard has loaded from its log count against the limit, and for no user.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_security::ShareOwner;

use crate::NewId;

const HELD_PER_FREE: usize = 3;
/// The least time between two searches for ids that have been deleted, if a user has its share.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// The least number of new ids between two searches otherwise.
const SEARCH_IDS_MIN: usize = 1024;

/// The ids that each user has created in one shard.
#[derive(Debug, Default)]
pub struct Creators {
    /// The sets also have ids that were deleted since the last search, or whose requests have failed.
    ids: BTreeMap<ShareOwner, BTreeSet<Box<str>>>,
    /// The number of ids that can be added before the next search.
    until_search: usize,
    next_search: Duration,
}

impl Creators {
    /// Counts `new` for `user`. Returns false if the user has its share. `exists` says whether the shard has an id.
    pub fn admit(&mut self, now: Duration, user: ShareOwner, new: &NewId<'_>, exists: impl Fn(&str) -> bool) -> bool {
        let share = new.free.saturating_mul(HELD_PER_FREE);
        let has_share = |this: &Self| this.ids.get(&user).is_some_and(|ids| ids.len() >= share);
        if self.until_search == 0 || (has_share(self) && now >= self.next_search) {
            self.ids.values_mut().for_each(|ids| ids.retain(|id| exists(id)));
            self.ids.retain(|_, ids| !ids.is_empty());
            self.until_search = self.ids.values().map(BTreeSet::len).sum::<usize>().max(SEARCH_IDS_MIN);
            self.next_search = now + SEARCH_INTERVAL;
        }
        if has_share(self) {
            return false;
        }
        self.until_search -= 1;
        self.ids.entry(user).or_default().insert(new.id.into());
        true
    }
}

#[cfg(test)]
mod tests {
    use highwater_security::Principal;

    use super::*;

    const LIMIT: usize = 1000;

    /// Creates as many ids as `user` may, and returns their number.
    fn create_all(creators: &mut Creators, existing: &mut BTreeSet<String>, user: &str, now: Duration) -> usize {
        let before = existing.len();
        while existing.len() < LIMIT {
            let id = format!("{user}-{}", existing.len());
            let new = NewId { id: &id, free: LIMIT - existing.len(), setting: "" };
            if !creators.admit(now, ShareOwner::User(Principal::user(user)), &new, |id| existing.contains(id)) {
                break;
            }
            existing.insert(id);
        }
        existing.len() - before
    }

    #[test]
    fn a_user_leaves_ids_for_others_and_gets_its_deleted_ones_back() {
        let (mut creators, mut existing) = (Creators::default(), BTreeSet::new());
        assert_eq!(create_all(&mut creators, &mut existing, "alice", Duration::ZERO), 750);
        assert_eq!(create_all(&mut creators, &mut existing, "bob", Duration::ZERO), 188);
        existing.retain(|id| id.starts_with("bob"));
        assert_eq!(create_all(&mut creators, &mut existing, "alice", SEARCH_INTERVAL), 609);
    }

    #[test]
    fn ids_that_were_never_created_are_forgotten() {
        let mut creators = Creators::default();
        for number in 0..10 * SEARCH_IDS_MIN {
            let new = NewId { id: &number.to_string(), free: usize::MAX, setting: "" };
            assert!(creators.admit(Duration::ZERO, ShareOwner::Address(None), &new, |_| false));
        }
        assert!(creators.ids[&ShareOwner::Address(None)].len() <= SEARCH_IDS_MIN);
    }
}

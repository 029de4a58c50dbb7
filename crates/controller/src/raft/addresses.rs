//! The addresses of the other controllers, from three sources.
//!
//! The Raft log lists all members of the quorum with their addresses. That list can only be changed by a
//! quorum. If all controllers move at the same time, none finds another one by the list. So there are two more
//! sources: the configuration, and the address that each controller states for itself in its messages.
//!
//! A wrong address does no harm. Each message names the controller that it is for, and any other controller
//! rejects it.

use std::collections::BTreeMap;

use super::ControllerNode;

#[derive(Debug, Default)]
pub(super) struct Addresses {
    configured: BTreeMap<u64, ControllerNode>,
    /// The addresses that controllers state for themselves.
    stated_addresses: BTreeMap<u64, ControllerNode>,
    /// The number of failed attempts to reach a controller, by its id and its address in the quorum's list. It
    /// starts at 0 again when the listed address changes.
    failures: BTreeMap<(u64, ControllerNode), usize>,
}

impl Addresses {
    pub(super) fn new(configured: BTreeMap<u64, ControllerNode>) -> Self {
        Self { configured, ..Self::default() }
    }

    /// Returns the address to try now for `controller`, which the quorum lists at `listed`.
    pub(super) fn address_to_try(&self, controller: u64, listed: &ControllerNode) -> ControllerNode {
        let mut known = vec![listed];
        for other in [self.stated_addresses.get(&controller), self.configured.get(&controller)].into_iter().flatten() {
            if !known.contains(&other) {
                known.push(other);
            }
        }
        let failures = self.failures.get(&(controller, listed.clone())).copied().unwrap_or(0);
        known[failures % known.len()].clone()
    }

    /// Notes that `controller` did not respond at `at`. The next attempt goes to the next known address.
    pub(super) fn on_no_response(&mut self, controller: u64, listed: &ControllerNode, at: &ControllerNode) {
        // Several calls to one address may fail at the same time: only the first one counts.
        if self.address_to_try(controller, listed) == *at {
            *self.failures.entry((controller, listed.clone())).or_default() += 1;
        }
    }

    /// Notes the address that `controller` states for itself. Returns whether it has changed.
    pub(super) fn set_stated(&mut self, controller: u64, at: ControllerNode) -> bool {
        self.stated_addresses.insert(controller, at.clone()).as_ref() != Some(&at)
    }

    /// Returns the address that `controller` states for itself.
    pub(super) fn stated_address(&self, controller: u64) -> Option<&ControllerNode> {
        self.stated_addresses.get(&controller)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(port: u16) -> ControllerNode {
        ControllerNode { host: "h".to_owned(), port }
    }

    #[test]
    fn a_controller_that_does_not_respond_is_tried_at_all_known_addresses_in_turn() {
        let mut addresses = Addresses::new(BTreeMap::from([(2, node(20))]));
        assert_eq!(addresses.address_to_try(2, &node(10)), node(10));
        addresses.on_no_response(2, &node(10), &node(10));
        addresses.on_no_response(2, &node(10), &node(10));
        assert_eq!(addresses.address_to_try(2, &node(10)), node(20), "two calls that failed together count as one");
        assert!(addresses.set_stated(2, node(30)) && !addresses.set_stated(2, node(30)));
        let mut tried = Vec::new();
        for _ in 0..3 {
            let at = addresses.address_to_try(2, &node(10));
            addresses.on_no_response(2, &node(10), &at);
            tried.push(at.port);
        }
        tried.sort_unstable();
        assert_eq!(tried, [10, 20, 30]);
        assert_eq!(addresses.address_to_try(2, &node(20)), node(20), "a new list is believed first");
    }
}

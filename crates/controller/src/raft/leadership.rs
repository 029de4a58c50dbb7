//! Makes sure that a leader still leads, before a controller that lost its disk follows it.
//!
//! Such a controller has forgotten whom it voted for. If it followed any leader, its acknowledgements could
//! commit entries of a leader that was replaced. So it follows a leader only if a majority of the controllers
//! follows that leader without it.
//!
//! Example with three controllers:
//! 1. Controller 1 leads in term 1 and is cut off. Controllers 2 and 3 elect 3 in term 2 and commit an entry.
//! 2. Controller 2 loses its disk, and 3 is turned off. Controller 1 is reachable again and still counts itself
//!    as the leader.
//! 3. If 2 followed 1, the two would be a majority. They would continue without the entry of term 2, which
//!    would be lost.
//! 4. Controller 2 first asks 1 for a proof. Only 2 itself responds to 1, so 1 has no majority without 2, and
//!    nothing is committed until 3 is back.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::network::Peers;

/// Asks a leader whether a majority follows it in `term`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LeadershipRequest {
    pub term: u64,
}

/// The response from a leader to a [`LeadershipRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Leadership {
    pub is_confirmed: bool,
}

/// Remembers the newest term whose leader was confirmed.
#[derive(Default)]
pub(crate) struct ConfirmedLeadership {
    /// The term. 0: none yet.
    term: AtomicU64,
    /// Held while a leader is being asked.
    asking: Mutex<()>,
}

impl ConfirmedLeadership {
    /// Returns whether a majority follows `leader` in `term`. Asks the leader if that is not known yet, which
    /// in turn asks the other controllers. Returns false to further calls while a question is open, because the
    /// leader itself makes such calls to find out who follows it.
    pub(crate) async fn confirm(&self, peers: &Peers, leader: u64, term: u64, deadline: Duration) -> bool {
        if self.term.load(Ordering::Acquire) == term {
            return true;
        }
        let (Ok(_asking), Some(node)) = (self.asking.try_lock(), peers.stated_address(leader)) else { return false };
        let response = peers.confirm_leadership(leader, &node, LeadershipRequest { term }, deadline).await;
        let is_confirmed = response.is_ok_and(|leadership| leadership.is_confirmed);
        if is_confirmed {
            self.term.store(term, Ordering::Release);
        }
        is_confirmed
    }
}

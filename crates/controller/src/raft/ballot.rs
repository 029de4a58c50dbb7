//! Keeps the vote of a controller that has since lost its disk from electing a candidate.
//!
//! **Invariant**: a vote counts only if its voter repeats it after a majority has voted. So there was a moment at which
//! a majority had the vote on disk. From then on no earlier leader can [prove](super::leadership) that it still leads.
//!
//! Example with five controllers, and without this rule:
//! 1. Controller 1 leads in term 4. Controller 2 stands in term 5, and gets the vote of controller 3.
//! 2. Controller 3 loses its disk. It follows controller 1 again, as 4 and 5 still do.
//! 3. Controllers 1, 3 and 5 commit entry 100.
//! 4. The request for a vote reaches controller 4. Controller 2 has three votes, and leads without entry 100.
//!
//! With three controllers, one vote and the candidate's own are a majority, and nobody is asked twice.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use openraft::rt::WatchReceiver;
use tokio::sync::watch;

use super::election::is_quorum;
use super::{MetricsReceiver, Vote};

/// The votes that this controller has received in its newest candidacy.
#[derive(Default)]
pub(crate) struct Ballot {
    metrics: OnceLock<MetricsReceiver>,
    granted: watch::Sender<(Option<Vote>, BTreeSet<u64>)>,
}

impl Ballot {
    /// Connects the ballot to Raft, which is created after it. Raft holds no election before that.
    pub(super) fn attach(&self, metrics: MetricsReceiver) {
        let _ = self.metrics.set(metrics);
    }

    /// Notes that `voter` has granted `vote`, and waits until a majority has. Returns whether the voter has to repeat
    /// its vote. It need not if it forms a majority with the candidate, or if the candidacy has ended.
    pub(super) async fn needs_repetition(&self, vote: Vote, voter: u64) -> bool {
        let mut metrics = self.metrics.get().expect("Raft is attached before it holds an election").clone();
        let members = metrics.borrow_watched().membership_config.clone();
        let pair = BTreeSet::from([vote.leader_id.node_id, voter]);
        self.granted.send_modify(|(newest, voters)| {
            if newest.is_none_or(|newest| newest < vote) {
                (*newest, *voters) = (Some(vote), BTreeSet::new());
            }
            if *newest == Some(vote) {
                voters.extend(&pair);
            }
        });
        if is_quorum(members.membership(), &pair) {
            return false;
        }
        let mut granted = self.granted.subscribe();
        let majority = granted.wait_for(|(of, voters)| *of == Some(vote) && is_quorum(members.membership(), voters));
        tokio::select! {
            biased;
            _ = metrics.wait_until(|now| now.vote > vote || now.running_state.is_err()) => false,
            _ = majority => true,
        }
    }
}

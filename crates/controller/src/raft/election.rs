//! Decides when to hold an election and when to send a heartbeat, in place of openraft's own timers.
//!
//! It provides:
//! - **[Keep-alives](super::keep_alive)** while a write or a call takes longer than the heartbeat interval.
//! - **Pre-vote** (Raft dissertation, 9.6; KIP-996; T20): a controller begins a new term only if a quorum
//!   agrees that the leader is silent. So a controller that was cut off does not disturb the others when it
//!   returns.
//! - **[Witnesses](super::witnesses)**: the pre-vote of a controller that has not caught up since its start counts only
//!   for a log that has what the brokers have seen.
//! - **A new random timeout for each attempt**, from a generator with a seed, so that simulations can be
//!   repeated.
//! - **Hand-over**: a leader that stops names its successor, so that the others do not have to wait for the
//!   election timeout.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use highwater_env::Entropy;
use highwater_limits::LogLimiter;
use openraft::rt::WatchReceiver;
use openraft::{Instant as _, Membership, ServerState};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::keep_alive::KeepAliveRequest;
use super::network::Peers;
use super::witnesses::{Assurance, Testimony, Witnesses};
use super::{ControllerNode, LogId, LogStore, Metrics, Raft, Vote};
use crate::eligibility::VoterEligibility;

const CHECKS_PER_HEARTBEAT: u64 = 3;
const CHECKS_PER_KEEP_ALIVE: u32 = 2;
/// The time without a leader after which a wait for brokers or other controllers is logged.
const QUIET: Duration = Duration::from_secs(2);

/// The time at which this controller last heard from a leader. Clones share it.
#[derive(Clone)]
pub(crate) struct LeaderContact(Arc<Mutex<Instant>>);

impl LeaderContact {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }
    /// Notes that a leader was heard now, or that a candidate got this controller's vote.
    pub(crate) fn restart(&self) {
        *self.0.lock() = Instant::now();
    }
    /// Returns the time since then.
    pub(crate) fn silence(&self) -> Duration {
        self.0.lock().elapsed()
    }
}

/// Asks whether a controller would get a vote, without beginning a new term.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PreVoteRequest {
    /// The term of the leader that is silent.
    pub term: u64,
    pub last_log_id: Option<LogId>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PreVoteResponse {
    pub granted: bool,
    /// The voter can be elected, and has a newer log than the candidate. `None`: the voter is of 0.7.0.
    #[serde(default)]
    pub is_ahead: Option<bool>,
    #[serde(default)]
    pub assurance: Assurance,
    /// Metadata that a broker has seen, and that the voter lacks.
    #[serde(default)]
    pub missing: Option<Testimony>,
}

/// Sent by a leader that stops. After the first of these messages the leader commits nothing more.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HandOverRequest {
    /// The term in which the sender leads.
    pub term: u64,
    /// The controller that should be elected next.
    pub successor: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HandOverResponse {}

/// Holds an election when the leader is silent.
pub(crate) struct Elections {
    pub me: u64,
    pub raft: Raft,
    pub log: LogStore,
    pub peers: Arc<Peers>,
    pub eligibility: VoterEligibility,
    pub witnesses: Witnesses,
    pub warnings: LogLimiter,
    pub contact: LeaderContact,
    pub entropy: Arc<dyn Entropy>,
    /// A leader counts as dead after a silence of a random length between these two. The shorter one is the lease,
    /// during which other controllers do not vote.
    pub timeout_min: Duration,
    pub timeout_max: Duration,
    pub check_interval: Duration,
    /// The timeout for the responses to a pre-vote.
    pub call_timeout: Duration,
}

impl Elections {
    /// Runs until Raft stops or the task is aborted.
    pub(crate) async fn run(self) {
        let metrics = self.raft.metrics();
        let mut timeout = self.timeout();
        let mut not_before = Instant::now();
        let mut keep_alives = JoinSet::new();
        for check in 0_u64.. {
            tokio::time::sleep(self.check_interval).await;
            let now = metrics.borrow_watched().clone();
            if now.running_state.is_err() {
                return;
            }
            if has_caught_up(&self.eligibility, &now) {
                self.witnesses.note_caught_up();
            }
            let membership = now.membership_config.membership();
            if check.is_multiple_of(CHECKS_PER_KEEP_ALIVE.into()) {
                self.send_keep_alives(membership, &mut keep_alives);
            }
            // Raft would take any trigger only after its write.
            if self.log.write_times().writing_for(Instant::now()).is_some() {
                continue;
            }
            if now.state == ServerState::Leader && check.is_multiple_of(CHECKS_PER_HEARTBEAT) {
                // An error means that Raft has stopped, which the next check notices.
                let _ = self.raft.trigger().heartbeat().await;
            }
            let voters: BTreeSet<u64> = membership.voter_ids().collect();
            // A leader that was removing itself may be the only one with that entry, and has to finish.
            let was_voter = now.committed_membership_config.voter_ids().any(|id| id == self.me);
            let may_be_elected = (voters.contains(&self.me) || was_voter) && !self.eligibility.is_incomplete();
            if now.state == ServerState::Leader || !may_be_elected || Instant::now() < not_before {
                continue;
            }
            let alone = voters.iter().eq([&self.me]);
            if !alone && self.contact.silence() < timeout {
                continue;
            }
            if alone || self.pre_vote(&now, membership).await {
                // An error means that Raft has stopped, which the loop notices above.
                let _ = self.raft.trigger().elect(false).await;
                // If nobody wins, the next attempt begins at another time than those of the other controllers.
                timeout = self.timeout();
                not_before = Instant::now() + self.call_timeout + timeout.saturating_sub(self.timeout_min);
            } else {
                // Another controller may have heard the leader one heartbeat later than this one.
                let pause = self.entropy.below(self.check_interval.as_millis() as u64 + 1);
                not_before = Instant::now() + Duration::from_millis(pause);
            }
        }
    }

    /// Sends a keep-alive to each controller that Raft has left waiting, if this one leads or stands for election.
    fn send_keep_alives(&self, membership: &Membership<u64, ControllerNode>, running: &mut JoinSet<()>) {
        while running.try_join_next().is_some() {}
        let Some(vote) = self.log.newest_vote().filter(|vote| vote.leader_id.node_id == self.me) else { return };
        let (writes, now) = (self.log.write_times(), Instant::now());
        let is_late = |id: u64| {
            let waiting_for = self.peers.waiting_for(id).max(writes.writing_for(now).unwrap_or_default());
            waiting_for >= self.check_interval
        };
        for (&id, node) in membership.nodes().filter(|(id, _)| **id != self.me && is_late(**id)) {
            let (peers, contact, node) = (Arc::clone(&self.peers), self.contact.clone(), node.clone());
            running.spawn(async move {
                if peers.keep_alive(id, &node, KeepAliveRequest { vote, delay: writes.delay(now) }).await {
                    // A candidate does not begin another election while a voter is storing its vote.
                    contact.restart();
                }
            });
        }
    }

    fn timeout(&self) -> Duration {
        let span = self.timeout_max.saturating_sub(self.timeout_min).as_millis() as u64;
        self.timeout_min + Duration::from_millis(self.entropy.below(span.max(1)))
    }

    /// Asks the other voters for a pre-vote. Returns whether a quorum agrees to an election, and no newer metadata is
    /// to be waited for.
    async fn pre_vote(&self, now: &Metrics, membership: &Membership<u64, ControllerNode>) -> bool {
        let mut granted = BTreeMap::from([(self.me, self.witnesses.assurance())]);
        let request = PreVoteRequest { term: now.current_term, last_log_id: last_log_id(&self.raft) };
        tracing::debug!(controller = self.me, term = now.current_term, "the leader is silent; asking for pre-votes");
        let peers = membership.voter_ids().filter(|id| *id != self.me);
        let mut asked: FuturesUnordered<_> = peers
            .filter_map(|id| membership.get_node(&id).map(|node| (id, node.clone())))
            .map(|(id, node)| {
                let peers = Arc::clone(&self.peers);
                let request = request.clone();
                let deadline = self.call_timeout;
                async move { (id, peers.pre_vote::<_, PreVoteResponse>(id, &node, request, deadline).await) }
            })
            .collect();
        let is_granted = |granted: &BTreeMap<u64, Assurance>, least: Assurance| {
            is_quorum(membership, &granted.iter().filter(|(_, stated)| **stated >= least).map(|(id, _)| *id).collect())
        };
        // The voters that are silent, or have a newer log.
        let mut awaited = BTreeSet::new();
        while let Some((id, response)) = asked.next().await {
            let Ok(response) = response else {
                awaited.insert(id);
                continue;
            };
            if response.is_ahead.unwrap_or(!response.granted) {
                awaited.insert(id);
            }
            if response.granted {
                granted.insert(id, response.assurance);
            }
            if let Some(testimony) = response.missing {
                self.witnesses.note(testimony);
            }
            if is_granted(&granted, Assurance::CaughtUp)
                || (is_granted(&granted, Assurance::BrokersHeard) && self.witnesses.missing().is_none())
            {
                return true;
            }
        }
        let has_majority = is_granted(&granted, Assurance::AwaitsBrokers);
        if has_majority && !awaited.is_empty() {
            self.report_wait(&awaited);
        }
        has_majority && awaited.is_empty()
    }

    /// Logs why this controller holds no election, although a majority would vote for it.
    fn report_wait(&self, awaited: &BTreeSet<u64>) {
        // While a cluster starts, some nodes are always late.
        if self.contact.silence() < QUIET || self.warnings.admit().is_none() {
            return;
        }
        match self.witnesses.missing() {
            Some(Testimony { broker, history, .. }) => tracing::warn!(
                controller = self.me, ?awaited, %broker, version = %history.version,
                "no election is held, because a broker has seen metadata that this controller lacks: start the awaited \
                 controllers. If their disks are lost, see docs/runbooks/rebuild-quorum.md"
            ),
            None => tracing::warn!(
                controller = self.me,
                ?awaited,
                "no election is held until brokers have stated which metadata they have seen: start the brokers, or \
                 the awaited controllers"
            ),
        }
    }
}

/// Returns whether this controller has all committed metadata, as the leader or from it.
pub(super) fn has_caught_up(eligibility: &VoterEligibility, now: &Metrics) -> bool {
    let has_committed = now.last_applied.is_some_and(|id| id.leader_id == now.vote.leader_id);
    (now.state == ServerState::Leader && has_committed) || eligibility.has_leaders_metadata(now)
}

/// Returns the time since this leader has sent the last message that a quorum has acknowledged.
pub(crate) fn quorum_silence(metrics: &Metrics) -> Duration {
    metrics.last_quorum_acked.map_or(Duration::MAX, |sent| sent.elapsed())
}

pub(crate) fn last_log_id(raft: &Raft) -> Option<LogId> {
    raft.data_metrics().borrow_watched().last_log
}

pub(crate) fn is_quorum(membership: &Membership<u64, ControllerNode>, granted: &BTreeSet<u64>) -> bool {
    // While the membership changes there are two sets of voters, and each needs a majority.
    membership.get_joint_config().iter().all(|voters| voters.intersection(granted).count() * 2 > voters.len())
}

/// Returns the vote that ends the leader's lease on every controller that accepts it.
///
/// The vote names the successor, in the term after the leader's. The successor then holds a normal election in
/// the term after that one.
///
/// Example: controller 1 leads in term 5 and hands over to controller 2. The others accept a vote for 2 in term
/// 6, which ends the lease of term 5. Controller 2 asks for votes in term 7, and wins only if its log has all
/// committed entries. So a hand-over changes the time of an election and not its rules.
pub(crate) fn hand_over_vote(request: &HandOverRequest) -> Vote {
    Vote::new(request.term.saturating_add(1), request.successor)
}

/// Tells the other voters that this leader stops. The one with the longest log is told last and holds an
/// election immediately. Returns whether it has agreed.
pub(crate) async fn hand_over(me: u64, raft: &Raft, peers: &Peers, deadline: Duration) -> bool {
    let now = raft.metrics().borrow_watched().clone();
    if now.state != ServerState::Leader {
        return false;
    }
    let membership = now.membership_config.membership();
    let progress = now.replication.unwrap_or_default();
    let mut others: Vec<u64> = membership.voter_ids().filter(|id| *id != me).collect();
    others.sort_by_key(|id| std::cmp::Reverse((progress.get(id).copied().flatten(), std::cmp::Reverse(*id))));
    let Some(&successor) = others.first() else { return false };
    // Only this controller has all committed entries, if another one has lost some of them.
    if progress.get(&successor).copied().flatten() < now.last_applied {
        return false;
    }
    let request = HandOverRequest { term: now.current_term, successor };
    let call = async |id: u64| {
        let Some(node) = membership.get_node(&id) else { return false };
        let response: Result<HandOverResponse, _> = peers.hand_over(id, node, request.clone(), deadline).await;
        response.is_ok()
    };
    let others_told = futures::future::join_all(others[1..].iter().map(|id| call(*id))).await;
    let is_accepted = call(successor).await;
    tracing::info!(
        controller = me,
        successor,
        is_accepted,
        others_told = others_told.len(),
        "handed the active role over"
    );
    is_accepted
}

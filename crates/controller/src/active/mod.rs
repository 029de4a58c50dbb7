//! The active controller, which makes all decisions.
//!
//! Commands wait in a queue. The active controller takes all that are waiting and decides each one with the
//! pure code of `highwater-metadata`, on a working copy of the cluster image. The records of all of them become
//! one Raft entry, which names the version that they were decided on. Callers get their responses once that entry is
//! applied.
//!
//! **Invariant**: a controller begins to decide only after it has committed and applied a barrier entry of its
//! own term, so that it knows all earlier decisions (T28). It stops as soon as it is not sure any more that a
//! quorum follows it (T20). If it decides too late all the same, the version in its entry does not match, and
//! the entry has no effect.

mod active_term;
mod balancing;
mod election_timer;
mod links;
mod pauses;
mod probe;
mod queue;
mod rivals;
mod self_check;
mod sessions;

use std::sync::Arc;
use std::time::Duration;

use highwater_env::{Entropy, Net};
use highwater_metadata::BalanceObstacle;
use highwater_proto::v1;
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerId, ControllerId, ErrorCode, MetadataVersion};
use openraft::ServerState;
use openraft::rt::WatchReceiver;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

pub(crate) use queue::{AppliedCommand, Heartbeat, Proposal, Proposals, SessionEvent};
pub(crate) use self_check::SelfCheck;
pub(crate) use sessions::ConnectionId;

use crate::config::ControllerConfig;
use crate::raft::election::{hand_over, is_quorum, quorum_silence};
use crate::raft::network::Peers;
use crate::raft::{AppliedState, LogStore, MetadataChange, Metrics, Raft};
use crate::services::Clocks;
use active_term::ActiveTerm;

/// Tells whether this controller is the active one.
///
/// `activation` grows each time that it becomes the active one, which can happen several times in one Raft
/// term. Broker sessions of an earlier activation are not continued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Standby,
    Active { activation: u64 },
}

/// Runs the active controller's work while this controller leads the quorum.
pub(crate) struct ActiveLoop {
    pub me: ControllerId,
    pub config: Arc<ControllerConfig>,
    pub raft: Raft,
    pub applied: AppliedState,
    pub peers: Arc<Peers>,
    pub log: LogStore,
    pub entropy: Arc<dyn Entropy>,
    pub net: Arc<dyn Net>,
    pub clocks: Clocks,
    pub commands: mpsc::Receiver<Proposal>,
    pub events: mpsc::UnboundedReceiver<SessionEvent>,
    pub role: watch::Sender<Role>,
    /// The reason for which automatic balancing is paused. `None` while another controller is active.
    pub balancer_pause: watch::Sender<Option<BalanceObstacle>>,
    /// The broker that is blamed for broken links between brokers. Its session tells it so.
    pub isolated_broker: watch::Sender<Option<BrokerId>>,
    pub self_check: SelfCheck,
    /// Becomes true when this controller stops.
    pub stopping: watch::Receiver<bool>,
}

impl ActiveLoop {
    /// Runs until this controller stops. Responds to every command, also those that it has to reject.
    pub(crate) async fn run(mut self) {
        let mut metrics = self.raft.metrics();
        let mut activations = 0;
        while !*self.stopping.borrow() {
            let term = self.leading_term(&metrics.borrow_and_update());
            if let Some(term) = term
                && self.commit_barrier(term).await
            {
                activations += 1;
                ActiveTerm::new(&self, term).run(&mut self, Role::Active { activation: activations }).await;
                self.role.send_replace(Role::Standby);
                continue;
            }
            tokio::select! {
                biased;
                _ = self.stopping.changed() => break,
                Some(proposal) = self.commands.recv() => {
                    let error = not_active(self.me, &metrics.borrow_watched());
                    proposal.reject(error);
                    // Rejects all waiting commands together, so that none waits for the others.
                    while let Ok(proposal) = self.commands.try_recv() {
                        proposal.reject(not_active(self.me, &metrics.borrow_watched()));
                    }
                }
                Some(_) = self.events.recv() => {}
                changed = metrics.changed() => {
                    if changed.is_err() {
                        break;
                    }
                    // openraft's metrics change with every message. A short pause saves work, and a new role
                    // can wait that long.
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            }
        }
        self.role.send_replace(Role::Standby);
        self.commands.close();
        while let Some(proposal) = self.commands.recv().await {
            proposal.reject(not_active(self.me, &metrics.borrow_watched()));
        }
    }

    /// Lets another controller try to reach the brokers: see [`self_check`]. Returns whether one has taken over.
    async fn hand_over_for_brokers(&mut self) -> bool {
        let has_handed_over = self.self_check.admit_hand_over(Instant::now())
            && hand_over(self.me.get(), &self.raft, &self.peers, self.config.lease()).await;
        if has_handed_over {
            reach::mark(Mark::IsolatedControllerHandsOver);
            tracing::warn!("this controller has lost several brokers; another one checks whether it can reach them");
        }
        has_handed_over
    }

    /// Returns the current term, if this controller leads in it and has heard from a quorum lately.
    fn leading_term(&self, metrics: &Metrics) -> Option<u64> {
        let leads = metrics.state == ServerState::Leader && metrics.running_state.is_ok();
        (leads && self.is_followed(metrics)).then_some(metrics.current_term)
    }

    /// Returns whether a quorum has lately acknowledged entries or keep-alives of this controller.
    fn is_followed(&self, metrics: &Metrics) -> bool {
        let membership = metrics.membership_config.membership();
        if membership.voter_ids().count() == 1 {
            return !self.log.write_times().is_stalled(Instant::now());
        }
        let silence_max = self.quorum_silence_max();
        quorum_silence(metrics) <= silence_max || is_quorum(membership, &self.peers.followers_within(silence_max))
    }

    /// Waits for `work`, which needs the quorum, however long it takes. Returns `None` if at least `timeout` has
    /// passed, and the quorum is silent.
    async fn unless_quorum_is_silent<T>(&self, timeout: Duration, work: impl Future<Output = T>) -> Option<T> {
        let silence = async {
            tokio::time::sleep(timeout).await;
            while self.leading_term(&self.raft.metrics().borrow_watched()).is_some() {
                tokio::time::sleep(self.config.lease() / 2).await;
            }
        };
        tokio::select! {
            biased;
            done = work => Some(done),
            () = silence => None,
        }
    }

    /// Returns the longest silence of the quorum after which this controller still counts itself as the leader.
    /// That is twice the time after which the others elect another leader. Two leaders may overlap for that
    /// long, but only one of them can commit entries.
    fn quorum_silence_max(&self) -> Duration {
        self.config.lease() * 2
    }

    /// Commits and applies an empty entry of this term. After that, all decisions of earlier terms are applied
    /// too. Returns false if another controller leads.
    async fn commit_barrier(&self, term: u64) -> bool {
        let barrier = MetadataChange { expected: MetadataVersion::ZERO, expected_term: 0, records: Arc::default() };
        match self.unless_quorum_is_silent(self.quorum_silence_max(), self.raft.client_write(barrier)).await {
            Some(Ok(_)) => true,
            Some(Err(error)) => {
                tracing::debug!(controller = %self.me, term, %error, "this controller did not become the active one");
                false
            }
            None => false,
        }
    }
}

/// Returns the error for a request that only the active controller can serve. Names that controller, if it is
/// known.
pub(crate) fn not_active(me: ControllerId, metrics: &Metrics) -> v1::Error {
    let other = metrics.current_leader.filter(|id| *id != me.get());
    let node = other.and_then(|id| metrics.membership_config.membership().get_node(&id).map(|node| (id, node.clone())));
    match node {
        Some((id, node)) => {
            let message =
                format!("controller {me} is not the active one; controller {id} is, at {}:{}", node.host, node.port);
            v1::Error::new(ErrorCode::NotController, message).with_leader(v1::LeaderHint {
                node_id: id,
                host: node.host,
                port: node.port.into(),
                leader_epoch: -1,
            })
        }
        None => {
            let message = format!("controller {me} is not the active one, and no other is known now; try again");
            v1::Error::new(ErrorCode::ControllerNotAvailable, message)
        }
    }
}

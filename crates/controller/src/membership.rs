//! Adds controllers to the quorum and removes them while the cluster runs. A new controller first copies the
//! log and gets a vote once it has caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::NodeCommand;
use highwater_proto::v1;
use highwater_types::{ControllerId, ErrorCode, HostPort};
use openraft::errors::{ClientWriteError, RaftError};
use openraft::rt::WatchReceiver;
use openraft::{ChangeMembers, ServerState};
use tokio::sync::Mutex;

use crate::active::{Proposals, not_active};
use crate::raft::network::Peers;
use crate::raft::{ControllerNode, Raft};

/// The time in which a new controller has to respond, before it becomes a member. It is shorter than the time for which
/// clients wait, so that they learn the reason.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that a new controller has to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for one change of the quorum to be committed.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which a controller tries to correct a wrong address in the quorum's list, until it is right.
const ADDRESS_PERIOD: Duration = Duration::from_millis(500);
/// The number of log entries that a controller may lack and still count as caught up.
const LAG_MAX: u64 = 50;

#[derive(Clone)]
pub(crate) struct Membership {
    me: ControllerId,
    raft: Raft,
    peers: Arc<Peers>,
    proposals: Proposals,
    /// Held during a change of the quorum, so that there is one at a time.
    changing: Arc<Mutex<()>>,
}

type Result<T> = std::result::Result<T, v1::Error>;

fn error(code: ErrorCode, message: impl Into<String>) -> v1::Error {
    v1::Error::new(code, message)
}

impl Membership {
    pub(crate) fn new(me: ControllerId, raft: Raft, peers: Arc<Peers>, proposals: Proposals) -> Self {
        Self { me, raft, peers, proposals, changing: Arc::default() }
    }

    /// Makes `controller` a voter. It must run at `endpoint` and wait to be added. Has no effect if it is a
    /// voter there already.
    pub(crate) async fn add(&self, controller: ControllerId, endpoint: HostPort) -> Result<()> {
        let _guard = self.changing.try_lock().map_err(|_| change_in_progress())?;
        let id = controller.get();
        let node = ControllerNode { host: endpoint.host.clone(), port: endpoint.port };
        let members = self.nodes();
        if let Some((other, _)) = members.iter().find(|(other, (at, _))| **other != id && *at == node) {
            return Err(error(ErrorCode::Conflict, format!("controller {other} is at {endpoint} already")));
        }
        match members.get(&id) {
            Some((at, true)) if *at == node => {}
            Some((at, true)) => {
                let message =
                    format!("controller {id} is already a voter, at {}:{}; remove it first", at.host, at.port);
                return Err(error(ErrorCode::Conflict, message));
            }
            learner => {
                if let Err(reason) = self.peers.probe(id, &node, PROBE_TIMEOUT).await {
                    let message = format!(
                        "controller {id} does not respond at {endpoint} ({reason}); start it with controller.join = \
                         true, and add it then"
                    );
                    return Err(error(ErrorCode::InvalidRequest, message));
                }
                self.peers.check_feature_level(id)?;
                if learner.is_some_and(|(at, _)| *at != node) {
                    self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await?;
                }
                self.change(ChangeMembers::AddNodes(BTreeMap::from([(id, node)]))).await?;
                if let Err(late) = self.wait_until_caught_up(id, &endpoint).await {
                    // Restores the previous members. A voter that does not respond would make it harder to reach
                    // a quorum.
                    self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await?;
                    return Err(late);
                }
                self.change(ChangeMembers::AddVoterIds(BTreeSet::from([id]))).await?;
            }
        }
        self.proposals
            .submit(NodeCommand::AddController { controller, endpoint }.into(), CHANGE_TIMEOUT)
            .await
            .map(drop)
    }

    /// Removes `controller` from the quorum. It can be stopped afterwards.
    pub(crate) async fn remove(&self, controller: ControllerId) -> Result<()> {
        let _guard = self.changing.try_lock().map_err(|_| change_in_progress())?;
        let id = controller.get();
        let members = self.nodes();
        match members.get(&id) {
            None => {
                // An operator may delete the controller's disk after this response. So the removal must be
                // committed first, or it might still be undone.
                self.wait_until_committed().await?;
                // An earlier attempt may have removed the controller from the quorum only.
                if self.remove_from_metadata(controller).await? {
                    return Ok(());
                }
                Err(error(ErrorCode::UnknownController, format!("unknown controller {id}")))
            }
            Some((_, false)) => self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await,
            Some((_, true)) if members.values().filter(|(_, votes)| *votes).count() == 1 => {
                Err(error(ErrorCode::InvalidRequest, format!("controller {id} is the last one and can't be removed")))
            }
            Some((_, true)) => {
                let remove = self.change(ChangeMembers::RemoveVoters(BTreeSet::from([id])));
                if controller == self.me {
                    // This controller can't change the metadata any more after it has left the quorum.
                    self.remove_from_metadata(controller).await?;
                    remove.await
                } else {
                    remove.await?;
                    self.remove_from_metadata(controller).await.map(drop)
                }
            }
        }
    }

    /// Removes `controller` from the metadata. Returns whether it was there: an earlier attempt to remove the
    /// controller may have come that far.
    async fn remove_from_metadata(&self, controller: ControllerId) -> Result<bool> {
        match self.proposals.submit(NodeCommand::RemoveController { controller }.into(), CHANGE_TIMEOUT).await {
            Ok(_) => Ok(true),
            Err(error) if error.code() == v1::ErrorCode::UnknownController => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns each member's address and whether it is a voter.
    fn nodes(&self) -> BTreeMap<u64, (ControllerNode, bool)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        membership.nodes().map(|(id, node)| (*id, (node.clone(), voters.contains(id)))).collect()
    }

    /// Waits until the members in this controller's log are committed.
    async fn wait_until_committed(&self) -> Result<()> {
        match tokio::time::timeout(CHANGE_TIMEOUT, self.raft.ensure_linearizable(openraft::ReadPolicy::ReadIndex)).await
        {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(_))) => Err(not_active(self.me, &self.raft.metrics().borrow_watched())),
            Ok(Err(RaftError::Fatal(reason))) => Err(error(ErrorCode::Internal, reason.to_string())),
            Err(_) => Err(error(ErrorCode::RequestTimedOut, format!("no quorum agreed within {CHANGE_TIMEOUT:?}"))),
        }
    }

    /// Corrects the addresses in the quorum's list by those that controllers state for themselves, if this
    /// controller leads. Returns whether all addresses are right.
    async fn correct_addresses(&self, peers: &Peers) -> bool {
        let moved = |(id, (listed, _)): (&u64, &(ControllerNode, bool))| {
            peers.stated_address(*id).filter(|stated| stated != listed).map(|stated| (*id, stated))
        };
        let moved: BTreeMap<u64, ControllerNode> = self.nodes().iter().filter_map(moved).collect();
        if moved.is_empty() {
            return true;
        }
        let leads = self.raft.metrics().borrow_watched().state == ServerState::Leader;
        let Some(_guard) = self.changing.try_lock().ok().filter(|_| leads) else { return false };
        // Each controller has been reached at its new address, or has sent a message with it. So the list never
        // points to an unrelated process.
        if let Err(error) = self.change(ChangeMembers::SetNodes(moved.clone())).await {
            tracing::warn!(reason = error.message, "the new addresses of controllers could not be committed yet");
            return false;
        }
        for (id, at) in moved {
            tracing::info!(controller = id, address = %at, "the controller has a new address");
            let command = NodeCommand::AddController {
                controller: ControllerId::new(id),
                endpoint: HostPort::new(at.host.clone(), at.port),
            };
            // If this fails, the next active controller writes the address into the metadata.
            let _ = self.proposals.submit(command.into(), CHANGE_TIMEOUT).await;
        }
        true
    }

    async fn change(&self, change: ChangeMembers<u64, ControllerNode>) -> Result<()> {
        let what = format!("{change:?}");
        match tokio::time::timeout(CHANGE_TIMEOUT, self.raft.change_membership(change, false)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                Err(not_active(self.me, &self.raft.metrics().borrow_watched()))
            }
            Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(reason)))) => {
                Err(error(ErrorCode::Conflict, format!("the quorum can't be changed now: {reason}")))
            }
            Ok(Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)))) => {
                let message = format!("another controller took over meanwhile; the change may still happen: {what}");
                Err(error(ErrorCode::RequestTimedOut, message))
            }
            Ok(Err(reason)) => Err(error(ErrorCode::Internal, reason.to_string())),
            Err(_) => {
                let message =
                    format!("no quorum agreed within {CHANGE_TIMEOUT:?}; the change may still happen: {what}");
                Err(error(ErrorCode::RequestTimedOut, message))
            }
        }
    }

    /// Waits until the controller `id` has nearly all entries of the log.
    async fn wait_until_caught_up(&self, id: u64, endpoint: &HostPort) -> Result<()> {
        let mut metrics = self.raft.metrics();
        let caught_up = metrics.wait_until(|metrics| {
            let last = metrics.last_log_index.unwrap_or(0);
            let matched = metrics.replication.as_ref().and_then(|all| all.get(&id).copied().flatten());
            matched.is_some_and(|matched| matched.index + LAG_MAX >= last)
        });
        match tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(not_active(self.me, &self.raft.metrics().borrow_watched())),
            Err(_) => {
                let message = format!(
                    "controller {id} did not catch up within {CATCH_UP_TIMEOUT:?}: is it running at {endpoint}, and \
                     was it started to join?"
                );
                Err(error(ErrorCode::InvalidRequest, message))
            }
        }
    }
}

/// Corrects the quorum's list of addresses after controllers have moved. Sleeps while no controller moves.
pub(crate) async fn keep_addresses(membership: Membership, peers: Arc<Peers>) {
    loop {
        while !membership.correct_addresses(&peers).await {
            tokio::time::sleep(ADDRESS_PERIOD).await;
        }
        peers.wait_for_new_address().await;
    }
}

fn change_in_progress() -> v1::Error {
    error(ErrorCode::Conflict, "another change of the controllers is in progress; try again when it is done")
}

#[cfg(test)]
mod tests {
    use highwater_env::Env;
    use highwater_metadata::{Command, CommandResponse};
    use highwater_types::MetadataVersion;

    use super::*;
    use crate::active::AppliedCommand;
    use crate::config::ControllerConfig;
    use crate::raft::{self, peer::Network};
    use crate::store::MemStore;

    /// Returns controller 1 in a quorum of these voters, with metadata in which the controllers `known` are. The
    /// other voters do not run, so controller 1 can be the leader only if it is alone.
    async fn quorum(voters: &[u64], known: &[u64]) -> Membership {
        let mut config = ControllerConfig::default();
        config.settings.id = ControllerId::new(1);
        let (log, machine) = raft::open(Arc::new(MemStore::default())).await.unwrap();
        let peers = Arc::new(Peers::new(&config, Env::real().net, machine.applied()));
        let network = Network::new(Arc::clone(&peers), Arc::default(), &config);
        let options = openraft::Config { enable_elect: false, ..openraft::Config::default() };
        let raft = Raft::new(1, Arc::new(options), network, log, machine).await.unwrap();
        let node = |id: &u64| (*id, ControllerNode { host: "127.0.0.1".to_owned(), port: *id as u16 });
        raft.initialize(voters.iter().map(node).collect::<BTreeMap<_, _>>()).await.unwrap();
        if voters == [1] {
            raft.trigger().elect(false).await.unwrap();
            raft.wait(Some(CHANGE_TIMEOUT)).state(ServerState::Leader, "alone").await.unwrap();
        }
        let (proposals, mut commands, _) = Proposals::new();
        let mut known: BTreeSet<u64> = known.iter().copied().collect();
        tokio::spawn(async move {
            while let Some(proposal) = commands.recv().await {
                let Command::Node(NodeCommand::RemoveController { controller }) = proposal.command else { panic!() };
                let was_known = known.remove(&controller.get());
                let done = AppliedCommand { response: CommandResponse::Done, version: MetadataVersion::ZERO };
                let unknown = error(ErrorCode::UnknownController, "");
                proposal.respond(was_known.then_some(done).ok_or(unknown));
            }
        });
        Membership::new(ControllerId::new(1), raft, peers, proposals)
    }

    #[tokio::test]
    async fn a_removal_that_failed_halfway_can_be_tried_again() {
        // The active controller was removed from the metadata only. The next attempt gets as far as the quorum, which
        // rejects every change here, because the other voter does not run.
        let membership = quorum(&[1, 2], &[2]).await;
        let failed = membership.remove(ControllerId::new(1)).await.unwrap_err();
        assert_eq!(failed.code(), v1::ErrorCode::ControllerNotAvailable, "{failed:?}");
        // Another controller was removed from the quorum only. The next attempt removes it from the metadata.
        let membership = quorum(&[1], &[1, 3]).await;
        membership.remove(ControllerId::new(3)).await.unwrap();
        let unknown = membership.remove(ControllerId::new(3)).await.unwrap_err();
        assert_eq!(unknown.code(), v1::ErrorCode::UnknownController);
    }
}

//! Decides whether a controller may vote and found a cluster. That depends on whether its disk has all metadata
//! that it ever acknowledged.
//!
//! An empty disk does not prove that the cluster is new: the old disk may have been replaced. So a controller
//! with a new store counts as *incomplete*. One of two things makes it complete:
//! - All initial voters, this one included, have turned out to have no metadata ([`crate::bootstrap`]).
//! - A leader that was elected without its vote has sent it everything that is committed.
//!
//! **Invariant**: an incomplete controller votes for nobody and is not elected.
//!
//! Example with three controllers:
//! 1. Controllers 1 and 3 commit entry 100. Controller 2 is slow and has only the entries up to 90.
//! 2. All three lose power, and controller 3 also loses its disk.
//! 3. If controller 3 could vote, 2 and 3 could elect 2 before 1 is back. The entries 91 to 100 would be lost.
//! 4. As 3 does not vote, an election needs 1 and 2. Controller 2 can't win it, because its log is shorter.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use highwater_types::{ControllerId, FormatVersion};
use openraft::rt::WatchReceiver;
use serde::{Deserialize, Serialize};

use crate::config::ControllerConfig;
use crate::error::StartError;
use crate::raft::{LogId, Metrics, Raft, decode};
use crate::store::{MetaKey, MetaOp, MetaStore, StoreError};

/// The controller and cluster that a store belongs to, and whether the store is complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Identity {
    format_version: FormatVersion,
    controller: ControllerId,
    /// The cluster's id. Empty until it is known.
    cluster_id: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_incomplete: bool,
}

/// A controller's eligibility to vote; see the module. Clones share their state.
#[derive(Clone)]
pub(crate) struct VoterEligibility(Arc<EligibilityState>);

struct EligibilityState {
    store: Arc<dyn MetaStore>,
    identity: tokio::sync::Mutex<Identity>,
    is_incomplete: AtomicBool,
    /// An operator has said that the other controllers' disks are lost; see
    /// [`ControllerConfig::rebuild_from_survivors`].
    rebuilds_from_survivors: bool,
    /// The last log position of the controller with the longest log, as far as others have told.
    newest_log_id: Mutex<Option<LogId>>,
    /// The highest position that a leader has reported as committed since this controller started.
    leader_commit: Mutex<Option<LogId>>,
}

impl VoterEligibility {
    /// Checks that the store belongs to this controller, or marks a new store as its own. Otherwise a vote of
    /// one controller could count as that of another.
    pub(crate) async fn open(config: &ControllerConfig, store: Arc<dyn MetaStore>) -> Result<Self, StartError> {
        let stored = store.load().await?.identity;
        let identity = match stored {
            Some(bytes) => decode("the identity", &bytes)?,
            None => {
                let controller = config.settings.id;
                let identity = Identity {
                    format_version: FormatVersion::CURRENT,
                    controller,
                    cluster_id: String::new(),
                    is_incomplete: true,
                };
                store.write(vec![identity_op(&identity)]).await?;
                identity
            }
        };
        if identity.controller != config.settings.id {
            return Err(StartError::WrongController { asked: config.settings.id, found: identity.controller });
        }
        check_cluster_id(config, &identity.cluster_id)?;
        Ok(Self(Arc::new(EligibilityState {
            store,
            is_incomplete: AtomicBool::new(identity.is_incomplete),
            identity: tokio::sync::Mutex::new(identity),
            rebuilds_from_survivors: config.settings.rebuild_from_survivors,
            newest_log_id: Mutex::default(),
            leader_commit: Mutex::default(),
        })))
    }

    /// Returns the id of the cluster that the store belongs to, if it is known.
    pub(crate) async fn cluster_id(&self) -> Option<String> {
        Some(self.0.identity.lock().await.cluster_id.clone()).filter(|id| !id.is_empty())
    }

    /// Stores the cluster's id.
    pub(crate) async fn note_cluster(&self, cluster_id: &str) {
        // If this write fails, Raft's own writes fail too and are reported.
        let _ = self.update_identity(|identity| cluster_id.clone_into(&mut identity.cluster_id)).await;
    }

    /// Returns whether this controller may lack committed metadata.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.0.is_incomplete.load(Ordering::Acquire)
    }

    /// Returns whether a leader must prove that it still leads before this controller follows it. That is not
    /// asked for after the loss of most disks, because no leader could prove it then.
    pub(crate) fn needs_confirmed_leader(&self) -> bool {
        self.is_incomplete() && !self.0.rebuilds_from_survivors
    }

    /// Marks this controller as complete. The mark is on disk before this returns, because a vote may follow.
    pub(crate) async fn mark_complete(&self) -> Result<(), StoreError> {
        if self.is_incomplete() {
            self.update_identity(|identity| identity.is_incomplete = false).await?;
            self.0.is_incomplete.store(false, Ordering::Release);
        }
        Ok(())
    }

    async fn update_identity(&self, change: impl FnOnce(&mut Identity)) -> Result<(), StoreError> {
        let mut identity = self.0.identity.lock().await;
        let mut changed = identity.clone();
        change(&mut changed);
        if changed != *identity {
            self.0.store.write(vec![identity_op(&changed)]).await?;
            *identity = changed;
        }
        Ok(())
    }

    /// Notes the position at which another controller's log ends.
    pub(crate) fn note_log_end(&self, last_log_id: Option<LogId>) {
        let mut newest = self.0.newest_log_id.lock();
        *newest = (*newest).max(last_log_id);
    }

    /// Notes the position up to which a leader has committed its log.
    pub(crate) fn note_leader_commit(&self, committed: Option<LogId>) {
        let mut highest = self.0.leader_commit.lock();
        *highest = (*highest).max(committed);
    }

    /// Returns whether this controller may vote for a candidate whose log ends at `last_log_id`. A complete
    /// controller always may; Raft then compares the logs.
    pub(crate) fn may_vote_for(&self, last_log_id: Option<LogId>) -> bool {
        let newest = *self.0.newest_log_id.lock();
        !self.is_incomplete() || (self.0.rebuilds_from_survivors && newest.is_some() && last_log_id >= newest)
    }

    /// Returns whether a leader has sent this controller all committed metadata since this controller started.
    /// That is certain once two things are applied here:
    /// - An entry of the leader's own term, which follows everything that earlier leaders have committed.
    /// - The leader's commit position. Entries arrive in batches: if the leader has committed 300 entries in its term,
    ///   the first 64 are applied here while the others, which the lost disk may have acknowledged, are still missing.
    pub(crate) fn has_leaders_metadata(&self, now: &Metrics) -> bool {
        let applied = now.last_applied.map(|id| id.leader_id.term);
        let is_in_term = now.vote.committed && now.current_leader.is_some() && applied == Some(now.current_term);
        let leader_commit = *self.0.leader_commit.lock();
        is_in_term && leader_commit.is_some() && now.last_applied >= leader_commit
    }

    /// Waits until a leader has sent this controller all committed metadata, and then marks it as complete.
    pub(crate) async fn wait_until_complete(self, raft: Raft) {
        let mut metrics = raft.metrics();
        let complete = metrics.wait_until(|now| !self.is_incomplete() || self.has_leaders_metadata(now));
        if complete.await.is_ok() && self.is_incomplete() && self.mark_complete().await.is_ok() {
            tracing::info!("this controller has the cluster's metadata now, and votes from here on");
        }
    }
}

pub(crate) fn check_cluster_id(config: &ControllerConfig, found: &str) -> Result<(), StartError> {
    match &config.settings.cluster_id {
        Some(asked) if !found.is_empty() && asked != found => {
            Err(StartError::WrongCluster { asked: asked.clone(), found: found.to_owned() })
        }
        _ => Ok(()),
    }
}

fn identity_op(identity: &Identity) -> MetaOp {
    MetaOp::Put(MetaKey::Identity, serde_json::to_vec(identity).expect("an identity serializes").into())
}

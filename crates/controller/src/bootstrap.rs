//! Bootstraps a new cluster, and makes sure that no cluster exists already.
//!
//! **Invariant**: a controller bootstraps a cluster only after every other initial voter has told it that it has no
//! metadata. A controller that does not respond may have metadata, so it is waited for.
//!
//! Every initial voter bootstraps the cluster for itself with the same list of members. That is safe, because the
//! first entry of the Raft log is then the same everywhere.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use highwater_types::ControllerId;
use highwater_types::mutation::{self, Mutation};
use openraft::errors::{InitializeError, RaftError};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::config::ControllerConfig;
use crate::eligibility::VoterEligibility;
use crate::raft::network::Peers;
use crate::raft::witnesses::Testimony;
use crate::raft::{ControllerNode, LogId, LogStore, Raft};

/// The time after which missing responses are logged. While a cluster starts, some controllers always respond
/// late.
const QUIET: Duration = Duration::from_secs(2);

/// Asks another controller what metadata it has.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct LogSummaryRequest {
    /// Metadata that a broker has seen, and that the sender lacks.
    #[serde(default)]
    pub missing: Option<Testimony>,
}

/// The metadata that a controller has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogSummary {
    pub last_log_id: Option<LogId>,
    /// The id of its cluster. Empty: none, or not known yet.
    pub cluster_id: String,
    /// The controller does not lead, or no majority has followed it within the lease.
    #[serde(default)]
    pub lacks_quorum: bool,
    /// A broker has seen metadata that the controller's log lacks.
    #[serde(default)]
    pub lacks_metadata: bool,
}

impl LogSummary {
    /// Returns whether the controller has no metadata of a cluster. The first log entry does not count: it only
    /// names the initial members, and is there before a leader was elected.
    fn is_empty(&self) -> bool {
        self.cluster_id.is_empty() && self.last_log_id.is_none_or(|id| id.index == 0)
    }
}

/// The decision to bootstrap a new cluster or to wait, based on the responses of all other initial voters.
#[derive(Debug, PartialEq, Eq)]
enum BootstrapDecision {
    Found,
    /// Wait for these controllers. The text tells an operator why.
    Wait(BTreeSet<ControllerId>, String),
}

/// Decides whether a new cluster can be bootstrapped. `responses` are those of all other initial voters.
fn decide_bootstrap(responses: &BTreeMap<ControllerId, Result<LogSummary, String>>) -> BootstrapDecision {
    let knows =
        |response: &Result<LogSummary, String>| response.as_ref().is_ok_and(|log_summary| !log_summary.is_empty());
    let know: BTreeSet<ControllerId> =
        responses.iter().filter(|(_, response)| knows(response)).map(|(id, _)| *id).collect();
    if !know.is_empty() {
        let why = format!(
            "this controller has no metadata, but {} has: no new cluster is bootstrapped, and this controller votes \
             again once a leader has sent it the metadata. If so many controllers have lost their disks that no leader \
             is elected: start all that still have theirs, and then start those without metadata once with \
             controller.rebuild_from_survivors=true",
            list_controllers(&know)
        );
        return BootstrapDecision::Wait(know, why);
    }
    let silent: BTreeSet<ControllerId> =
        responses.iter().filter(|(_, response)| response.is_err()).map(|(id, _)| *id).collect();
    if silent.is_empty() || mutation::is_on(Mutation::SilentControllersAreEmpty) {
        return BootstrapDecision::Found;
    }
    let why = format!(
        "this controller has no metadata. A new cluster is bootstrapped once every controller in controller.voters has \
         said that it has none either; there is no response yet from {}: {}",
        list_controllers(&silent),
        responses.values().find_map(|response| response.as_ref().err()).map_or("", String::as_str)
    );
    BootstrapDecision::Wait(silent, why)
}

fn list_controllers(controllers: &BTreeSet<ControllerId>) -> String {
    controllers.iter().map(|id| format!("controller {id}")).collect::<Vec<_>>().join(", ")
}

/// Bootstraps the cluster, unless it exists already.
pub(crate) struct Bootstrapper {
    pub config: Arc<ControllerConfig>,
    pub raft: Raft,
    pub log: LogStore,
    pub peers: Arc<Peers>,
    pub eligibility: VoterEligibility,
}

impl Bootstrapper {
    pub(crate) async fn found_cluster(self) {
        let config = &*self.config;
        let settings = &config.settings;
        if settings.join || self.log.last_log_id().is_some() {
            return;
        }
        let voters = settings.voters.0.iter().map(|(id, at)| {
            let is_free = *id == settings.id && at.port == 0;
            let port = if is_free { settings.endpoint().port } else { at.port };
            (id.get(), ControllerNode { host: at.host.clone(), port })
        });
        let voters: BTreeMap<u64, ControllerNode> = voters.collect();
        if !self.wait_until_all_are_empty(&voters).await || self.eligibility.mark_complete().await.is_err() {
            return;
        }
        if voters.len() > 1 {
            // Controllers start in the order of their ids, so that normally the first one is elected. Even the
            // first one waits a little: the others do not vote before they have found out that all controllers
            // are empty.
            let rank = voters.keys().filter(|id| **id < settings.id.get()).count();
            let turn = config.lease() * u32::try_from(rank).unwrap_or(u32::MAX);
            tokio::time::sleep(self.period() + turn).await;
            if self.log.last_log_id().is_some() {
                return;
            }
        }
        match self.raft.initialize(voters).await {
            Ok(()) => {
                tracing::info!(controller = %settings.id, voters = settings.voters.0.len(), "bootstrapped the quorum");
            }
            // Another controller has bootstrapped the cluster already.
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            // Raft has stopped, which [`crate::ControllerHandle::failed`] reports.
            Err(error) => tracing::error!(controller = %settings.id, %error, "the cluster can't be bootstrapped"),
        }
    }

    /// Asks all other initial voters until each has said that it has no metadata. Returns false if this
    /// controller has received metadata meanwhile.
    async fn wait_until_all_are_empty(&self, voters: &BTreeMap<u64, ControllerNode>) -> bool {
        let began = Instant::now();
        let mut reported = BTreeSet::new();
        loop {
            let others = voters.iter().filter(|(id, _)| **id != self.config.settings.id.get());
            let asked = others.map(|(id, node)| async move {
                let response =
                    self.peers.log_summary(*id, node, LogSummaryRequest::default(), self.config.lease()).await;
                (ControllerId::new(*id), response.map_err(|error| error.to_string()))
            });
            let responses: BTreeMap<_, _> = join_all(asked).await.into_iter().collect();
            if self.log.last_log_id().is_some() {
                return false;
            }
            responses.values().flatten().for_each(|log_summary| self.eligibility.note_log_end(log_summary.last_log_id));
            match decide_bootstrap(&responses) {
                BootstrapDecision::Found => return true,
                BootstrapDecision::Wait(controllers, why) if began.elapsed() > QUIET && reported != controllers => {
                    tracing::warn!(controller = %self.config.settings.id, "{why}");
                    reported = controllers;
                }
                BootstrapDecision::Wait(..) => {}
            }
            tokio::time::sleep(self.period()).await;
        }
    }

    fn period(&self) -> Duration {
        Duration::from_millis(self.config.settings.heartbeat_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn knows(index: Option<u64>, cluster_id: &str) -> Result<LogSummary, String> {
        let last_log_id = index.map(|index| crate::raft::log_id(1, 1, index));
        Ok(LogSummary { last_log_id, cluster_id: cluster_id.to_owned(), ..LogSummary::default() })
    }

    fn decision(responses: [Result<LogSummary, String>; 2]) -> BootstrapDecision {
        decide_bootstrap(&(2..).map(ControllerId::new).zip(responses).collect())
    }

    #[test]
    fn a_cluster_is_bootstrapped_only_if_all_controllers_have_no_metadata() {
        assert_eq!(decide_bootstrap(&BTreeMap::new()), BootstrapDecision::Found, "a single controller");
        assert_eq!(decision([knows(None, ""), knows(Some(0), "")]), BootstrapDecision::Found);
        let silent = || Err("no response within 300ms".to_owned());
        for (responses, named) in [
            ([knows(None, ""), silent()], "no response yet from controller 3"),
            ([silent(), knows(Some(7), "")], "but controller 3 has"),
            ([knows(None, "hw-1"), knows(None, "")], "but controller 2 has"),
        ] {
            let BootstrapDecision::Wait(_, why) = decision(responses) else {
                panic!("bootstrapped a cluster although {named}")
            };
            assert!(why.contains(named), "{why}");
        }
    }
}

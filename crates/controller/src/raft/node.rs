//! Starts the Raft node of a controller, and makes the tasks that drive it.

use std::sync::Arc;
use std::time::Duration;

use highwater_env::Env;
use openraft::SnapshotPolicy;
use openraft::rt::WatchReceiver;

use super::ballot::Ballot;
use super::divergence::Divergence;
use super::election::{Elections, LeaderContact};
use super::leadership::ConfirmedLeadership;
use super::network::Peers;
use super::peer::Network;
use super::service::RaftCalls;
use super::witnesses::Witnesses;
use super::{AppliedState, LogStore, Raft};
use crate::bootstrap::Bootstrapper;
use crate::config::ControllerConfig;
use crate::eligibility::{VoterEligibility, check_cluster_id};
use crate::error::StartError;
use crate::store::MetaStore;

/// openraft's lease, which never ends in practice. Without it a leader would reject all writes while a round trip or a
/// write of the followers takes longer than the election timeout. [`RaftCalls`] decides when a controller may vote.
const ENDLESS_LEASE_MS: u64 = 365 * 24 * 3600 * 1000;
/// The size of the log from which on it is replaced by a snapshot, however few entries it has. All of it is in memory.
const LOG_BYTES_MAX: usize = 24 << 20;
/// The number of log entries that are kept after a snapshot. A controller that was away for a short time then
/// needs no snapshot.
const ENTRIES_KEPT: u64 = 500;

/// The Raft node of a controller, with everything that its tasks share.
pub(crate) struct RaftNode {
    pub config: Arc<ControllerConfig>,
    pub env: Env,
    pub raft: Raft,
    pub applied: AppliedState,
    pub peers: Arc<Peers>,
    pub eligibility: VoterEligibility,
    pub witnesses: Witnesses,
    pub divergence: Arc<Divergence>,
    pub log: LogStore,
    contact: LeaderContact,
}

impl RaftNode {
    /// Opens the stored state, and starts Raft. It holds no election until [`elections`](Self::elections) run.
    pub(crate) async fn start(
        config: Arc<ControllerConfig>,
        env: Env,
        store: Arc<dyn MetaStore>,
    ) -> Result<Self, StartError> {
        crate::conversion::convert(&config, &*store).await?;
        let eligibility = VoterEligibility::open(&config, Arc::clone(&store)).await?;
        let (log, machine) = super::open(store).await?;
        let applied = machine.applied();
        let peers = Arc::new(Peers::new(&config, Arc::clone(&env.net), applied.clone()));
        let ballot = Arc::new(Ballot::default());
        let network = Network::new(Arc::clone(&peers), Arc::clone(&ballot), &config);
        let raft =
            Raft::new(config.settings.id.get(), Arc::new(raft_config(&config)?), network, log.clone(), machine).await;
        let raft = raft.map_err(|error| StartError::Raft(error.to_string()))?;
        ballot.attach(raft.metrics());
        // Raft has already replayed the entries that it knows to be committed.
        if let Err(error) = check_cluster_id(&config, &applied.image().cluster_id) {
            let _ = raft.shutdown().await;
            return Err(error);
        }
        let witnesses = Witnesses::new(applied.clone(), log.clone(), config.settings.rebuild_from_survivors);
        let (divergence, contact) = (Arc::default(), LeaderContact::new());
        Ok(Self { config, env, raft, applied, peers, eligibility, witnesses, divergence, log, contact })
    }

    /// Returns the service that handles the other controllers' calls.
    pub(crate) async fn calls(&self) -> RaftCalls {
        RaftCalls {
            me: self.config.settings.id.get(),
            raft: self.raft.clone(),
            applied: self.applied.clone(),
            contact: self.contact.clone(),
            appended: LeaderContact::new(),
            lease: self.config.lease(),
            call_timeout: self.config.call_timeout(),
            cluster_id: self.config.settings.cluster_id.clone().or(self.eligibility.cluster_id().await),
            eligibility: self.eligibility.clone(),
            log: self.log.clone(),
            peers: Arc::clone(&self.peers),
            leadership: ConfirmedLeadership::default(),
            witnesses: self.witnesses.clone(),
            trusted_term: Default::default(),
            divergence: Arc::clone(&self.divergence),
            snapshot: Default::default(),
        }
    }

    /// Returns the task that decides when to hold an election.
    pub(crate) fn elections(&self) -> Elections {
        let config = &self.config;
        let span = config.settings.election_timeout_max_ms - config.settings.election_timeout_min_ms;
        Elections {
            me: config.settings.id.get(),
            raft: self.raft.clone(),
            log: self.log.clone(),
            peers: Arc::clone(&self.peers),
            eligibility: self.eligibility.clone(),
            witnesses: self.witnesses.clone(),
            warnings: Default::default(),
            contact: self.contact.clone(),
            entropy: Arc::clone(&self.env.entropy),
            timeout_min: config.lease(),
            timeout_max: config.lease() + Duration::from_millis(span),
            check_interval: Duration::from_millis((config.settings.heartbeat_ms / 2).max(1)),
            call_timeout: config.lease(),
        }
    }

    /// Returns the task that keeps the log below [`LOG_BYTES_MAX`]. It ends when Raft stops.
    pub(crate) fn log_compactor(&self) -> impl Future<Output = ()> + use<> {
        let (raft, log, mut images) = (self.raft.clone(), self.log.clone(), self.applied.watch());
        async move {
            let mut metrics = raft.metrics();
            while images.changed().await.is_ok() {
                if log.bytes() <= LOG_BYTES_MAX {
                    continue;
                }
                let before = metrics.borrow_watched().snapshot;
                let _ = raft.trigger().snapshot().await;
                let built = metrics.wait_until(|now| now.snapshot > before || now.snapshot >= log.last_log_id());
                let Ok(snapshot) = built.await.map(|now| now.snapshot) else { return };
                let _ = raft.trigger().purge_log(snapshot.map_or(0, |id| id.index)).await;
            }
        }
    }

    /// Returns the task that bootstraps a cluster if there is none yet.
    pub(crate) fn bootstrapper(&self) -> Bootstrapper {
        Bootstrapper {
            config: Arc::clone(&self.config),
            raft: self.raft.clone(),
            log: self.log.clone(),
            peers: Arc::clone(&self.peers),
            eligibility: self.eligibility.clone(),
        }
    }
}

fn raft_config(config: &ControllerConfig) -> Result<openraft::Config, StartError> {
    let raft = openraft::Config {
        cluster_name: "highwater".to_owned(),
        // openraft uses the first as its lease, and the second as the timeout of a vote. `raft::network` ends each call
        // after a silence instead. With one value between them, openraft's random numbers have no effect.
        election_timeout_max: ENDLESS_LEASE_MS,
        election_timeout_min: ENDLESS_LEASE_MS - 1,
        heartbeat_interval: config.settings.heartbeat_ms,
        // Lets a leader refill a controller whose disk was replaced. An empty controller could help to elect a leader
        // that lacks committed entries, so it does not vote until it has caught up (`crate::eligibility`).
        allow_log_reversion: Some(true),
        max_payload_entries: 64,
        replication_lag_threshold: config.settings.snapshot_interval_entries + ENTRIES_KEPT,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(config.settings.snapshot_interval_entries),
        max_in_snapshot_log_to_keep: ENTRIES_KEPT.min(config.settings.snapshot_interval_entries),
        // The module `raft::election` decides when to hold an election, and when to send a heartbeat.
        enable_elect: false,
        enable_heartbeat: false,
        // A former leader starts as a follower. It never resumes its term, in which it could write an index twice after
        // its volume was restored from a snapshot.
        enable_leader_restore: Some(false),
        ..openraft::Config::default()
    };
    raft.validate().map_err(|error| StartError::Config(error.to_string()))
}

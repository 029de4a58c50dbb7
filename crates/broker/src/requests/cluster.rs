//! Administration of the cluster: elections, data directories and controllers.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use highwater_metadata::{AdminCommand, ClusterImage, CommandResponse, Election, ElectionOutcome, ThrottleChange};
use highwater_replica::LogDirReplica;
use highwater_security::Operation;
use highwater_types::{
    BrokerId, ControllerId, DataDirId, ErrorCode, FeatureLevel, HostPort, RequestError, TopicPartition,
};

use super::{AdminRequests, Caller, unexpected_response};
use crate::audit::{AdminChange, partition_name};
use crate::controller_link::Quorum;

/// The longest time that a request can wait for an unclean election.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(60);
/// The most brokers that a request for data directories can name. Each gets a result, also if it does not exist.
const NAMED_BROKERS_MAX: usize = 10_000;

/// The data directories of one broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerLogDirs {
    pub broker: BrokerId,
    /// `Err`: the broker did not respond.
    pub dirs: Result<Vec<LogDir>, RequestError>,
}

/// A data directory of a broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogDir {
    pub path: String,
    /// The id of the data directory (KIP-858), if the broker has stated a valid one.
    pub id: Option<DataDirId>,
    /// The reason why the data directory is offline.
    pub error: Option<RequestError>,
    pub total_bytes: u64,
    pub usable_bytes: u64,
    /// The data directory takes no writes without space.
    pub is_full: bool,
    /// The data directory gets no new logs.
    pub is_cordoned: bool,
    /// The number of logs that are here or on their way here. Unlike `replicas`, it includes logs that are not open.
    pub log_count: u64,
    /// The number of offsets that are left to read back from leaders, before logs here are deleted.
    pub offsets_to_read_back: u64,
    pub replicas: Vec<LogDirReplica>,
}

impl AdminRequests {
    /// Asks the active controller for the state of all controllers.
    pub async fn describe_quorum(&self, caller: &Caller) -> Result<Quorum, RequestError> {
        self.access.check_cluster(caller, Operation::Describe)?;
        self.link.describe_quorum().await.map(Quorum::from)
    }

    /// Raises the cluster's feature level to that of its nodes. Returns the level before and after that.
    pub async fn finalize_upgrade(
        &self,
        caller: &Caller,
        validate_only: bool,
    ) -> Result<(FeatureLevel, FeatureLevel), RequestError> {
        self.access.check_cluster(caller, Operation::Alter)?;
        match self.execute(caller, AdminCommand::FinalizeUpgrade { validate_only }).await? {
            CommandResponse::UpgradeFinalized { previous, level } => Ok((previous, level)),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Elects leaders of `partitions`; empty: of all. Waits for unclean elections, but not longer than `wait`.
    pub async fn elect_leaders(
        &self,
        caller: &Caller,
        election: Election,
        partitions: BTreeSet<TopicPartition>,
        wait: Duration,
    ) -> Result<Vec<(TopicPartition, ElectionOutcome)>, RequestError> {
        self.access.check_cluster(caller, Operation::Alter)?;
        let mut outcomes = match self.execute(caller, AdminCommand::ElectLeaders { election, partitions }).await? {
            CommandResponse::LeadersElected { partitions } => partitions,
            other => return Err(unexpected_response(&other)),
        };
        // After the time-out, the outcome of elections that still go on is `Awaited`.
        let _ = tokio::time::timeout(wait.min(ELECTION_WAIT_MAX), self.elections_end(&outcomes)).await;
        let image = self.link.image();
        for (partition, outcome) in &mut outcomes {
            if *outcome == ElectionOutcome::Awaited && !is_awaited(&image, *partition) {
                *outcome = outcome_of_ended(&image, *partition);
            }
        }
        Ok(outcomes)
    }

    /// Resolves when all awaited elections have ended, or the broker ends.
    async fn elections_end(&self, outcomes: &[(TopicPartition, ElectionOutcome)]) {
        let awaited = outcomes.iter().filter(|(_, outcome)| *outcome == ElectionOutcome::Awaited);
        let awaited: Vec<TopicPartition> = awaited.map(|(partition, _)| *partition).collect();
        let mut images = self.link.subscribe();
        // An error means that the link has ended.
        let _ = images.wait_for(|image| awaited.iter().all(|partition| !is_awaited(image, *partition))).await;
    }

    /// Changes how fast replicas are moved. Either all changes apply, or none. Returns once all unfenced brokers use
    /// them.
    pub async fn alter_move_throttles(
        &self,
        caller: &Caller,
        changes: Vec<ThrottleChange>,
    ) -> Result<(), RequestError> {
        self.access.check_cluster(caller, Operation::AlterConfigs)?;
        self.execute(caller, AdminCommand::AlterMoveThrottles { changes }).await.map(drop)
    }

    /// Describes the data directories of `brokers`; empty: of all. To another broker, this one only describes its own.
    pub async fn log_dirs(
        &self,
        caller: &Caller,
        brokers: BTreeSet<BrokerId>,
        without_replicas: bool,
    ) -> Result<Vec<BrokerLogDirs>, RequestError> {
        self.access.check_cluster(caller, Operation::Describe)?;
        if brokers.len() > NAMED_BROKERS_MAX {
            let message = format!("{} brokers in one request; at most {NAMED_BROKERS_MAX} are allowed", brokers.len());
            return Err(RequestError::invalid(message));
        }
        if caller.is_forwarding_broker {
            let me = self.link.broker();
            return Ok(vec![self.log_dirs_of(&self.link.image(), me, without_replicas).await]);
        }
        let image = self.link.known_image().await?;
        let wanted = if brokers.is_empty() { image.brokers.keys().copied().collect() } else { brokers };
        Ok(join_all(wanted.into_iter().map(|id| self.log_dirs_of(&image, id, without_replicas))).await)
    }

    pub(super) async fn log_dirs_of(
        &self,
        image: &ClusterImage,
        id: BrokerId,
        without_replicas: bool,
    ) -> BrokerLogDirs {
        let dirs = if id == self.link.broker() {
            let mut dirs = self.local.log_dirs();
            if without_replicas {
                dirs.iter_mut().for_each(|dir| dir.replicas.clear());
            }
            Ok(dirs)
        } else if let Some(broker) = image.broker(id) {
            self.others.log_dirs(&broker.internal_endpoint, id, without_replicas).await
        } else {
            Err(RequestError::invalid(format!("no broker {id} is registered")))
        };
        BrokerLogDirs { broker: id, dirs }
    }

    /// Has the broker `id` move its replica of a partition to the data directory with this path. Returns once the
    /// broker has taken the request.
    pub async fn move_log(
        &self,
        caller: &Caller,
        id: BrokerId,
        tp: TopicPartition,
        path: &str,
    ) -> Result<(), RequestError> {
        self.access.check_cluster(caller, Operation::Alter)?;
        let image = self.link.known_image().await?;
        let resource = format!("{} on broker {id}", partition_name(&image, tp));
        let change = AdminChange::begin(caller, "move log", resource)?.with_details(format!("to {path}"));
        if id == self.link.broker() {
            return change.end(self.local.move_log(tp, path));
        }
        change.end(match image.broker(id) {
            Some(broker) => self.others.move_log(&broker.internal_endpoint, id, tp, path).await,
            None => Err(RequestError::new(ErrorCode::UnknownBroker, format!("broker {id} is not registered"))),
        })
    }

    /// Adds a controller to the quorum. Returns once it votes.
    pub async fn add_controller(
        &self,
        caller: &Caller,
        id: ControllerId,
        endpoint: HostPort,
    ) -> Result<(), RequestError> {
        self.access.check_cluster(caller, Operation::Alter)?;
        let change = AdminChange::begin(caller, "add controller", format!("{id} at {endpoint}"))?;
        change.end(self.link.add_controller(caller, id, endpoint).await)
    }

    pub async fn remove_controller(&self, caller: &Caller, id: ControllerId) -> Result<(), RequestError> {
        self.access.check_cluster(caller, Operation::Alter)?;
        let change = AdminChange::begin(caller, "remove controller", id.to_string())?;
        change.end(self.link.remove_controller(caller, id).await)
    }
}

fn is_awaited(image: &ClusterImage, partition: TopicPartition) -> bool {
    image.partition(partition).is_some_and(|state| state.unclean_asked())
}

fn outcome_of_ended(image: &ClusterImage, partition: TopicPartition) -> ElectionOutcome {
    match image.partition(partition) {
        None => ElectionOutcome::UnknownPartition,
        Some(state) if state.leader().is_some() => ElectionOutcome::Elected,
        // A replica was elected, and has failed since.
        Some(_) => ElectionOutcome::NoReplicaAvailable,
    }
}

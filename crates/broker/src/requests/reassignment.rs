//! Administration of which brokers have the replicas of partitions (KIP-455), and of the list of brokers.

use std::collections::BTreeSet;

use futures::future::join_all;
use highwater_metadata::{
    AdminCommand, BrokerDisks, ClusterDisks, ClusterImage, CommandError, CommandResponse, DataDirSpace, PartitionState,
    PlanBasis, ReassignmentPlan, TopicState, plan_balance, plan_removal,
};
use highwater_security::Operation;
use highwater_types::{BrokerId, ErrorCode, RequestError, TopicPartition};
use highwater_views::MovingPartition;

use super::{AdminRequests, BrokerLogDirs, Caller, LogDir, unexpected_response};
use crate::audit::partition_name;

/// Up to this number of partitions in the cluster, moves are planned on the calling thread. The simulated cluster is
/// that small, and another thread would make its runs non-deterministic.
const PLANNED_IN_PLACE_MAX: usize = 128;
/// The most partitions of a reassignment, unless the cluster has more. The controller keeps a result for each, also for
/// those that do not exist.
const REASSIGNED_PARTITIONS_MAX: usize = 10_000;

/// The replicas that partitions should have, the preferred leader first. `None` cancels the current move.
pub type ReplicaTargets = Vec<(TopicPartition, Option<Vec<BrokerId>>)>;

/// The result for each partition, in the order of the request.
pub type ReassignmentResults = Vec<(TopicPartition, Result<(), RequestError>)>;

fn describe_move(
    image: &ClusterImage,
    topic: &TopicState,
    partition: TopicPartition,
    state: &PartitionState,
) -> MovingPartition {
    MovingPartition {
        topic: topic.name.to_string(),
        partition,
        replicas: state.replicas.clone(),
        adding: state.adding.clone(),
        removing: state.removing.clone(),
        isr: state.isr.clone(),
        blocked_by: image.move_blockers(topic, state),
        is_leader_unusable: state.leader().is_some_and(|leader| state.is_unusable(leader)),
        reason: state.move_reason,
    }
}

impl AdminRequests {
    /// Begins to move replicas to other brokers, or cancels moves. Each partition is accepted or rejected individually.
    /// `planned` has the basis of each move that a plan has proposed. With `allow_replication_factor_change`,
    /// partitions may get more or fewer replicas (KIP-860).
    pub async fn reassign_partitions(
        &self,
        caller: &Caller,
        partitions: ReplicaTargets,
        planned: Vec<PlanBasis>,
        allow_replication_factor_change: bool,
    ) -> Result<ReassignmentResults, RequestError> {
        self.access.check_cluster(caller, Operation::Alter)?;
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        let (count, max) = (partitions.len(), self.link.image().partitions().count().max(REASSIGNED_PARTITIONS_MAX));
        if count > max {
            return Err(RequestError::invalid(format!("{count} partitions in one request; at most {max} are allowed")));
        }
        let command = AdminCommand::ReassignPartitions { partitions, allow_replication_factor_change, planned };
        let partitions = match self.execute(caller, command).await? {
            CommandResponse::PartitionsReassigned { partitions } => partitions,
            other => return Err(unexpected_response(&other)),
        };
        let image = self.link.image();
        let describe = |(tp, result): (TopicPartition, Result<(), CommandError>)| {
            let result = result.map_err(|error| {
                // The controller names a topic by its id, which tells people nothing.
                let message = error.to_string().replace(&tp.to_string(), &partition_name(&image, tp));
                RequestError::new(error.code(), message)
            });
            (tp, result)
        };
        Ok(partitions.into_iter().map(describe).collect())
    }

    /// Returns all partitions whose replicas are being moved.
    pub async fn reassignments(&self, caller: &Caller) -> Result<Vec<MovingPartition>, RequestError> {
        let image = self.link.known_image().await?;
        self.access.check_cluster(caller, Operation::Describe)?;
        let image = &*image;
        let moving = image.topics.values().flat_map(|topic| {
            let partitions = topic.iter().filter(|(_, state)| state.is_moving());
            partitions.map(move |(partition, state)| describe_move(image, topic, partition, state))
        });
        Ok(moving.collect())
    }

    /// Plans moves that take all replicas away from the brokers in `leaving`. If it is empty, plans moves that balance
    /// the cluster. Moves nothing.
    pub async fn plan_reassignments(
        &self,
        caller: &Caller,
        leaving: BTreeSet<BrokerId>,
    ) -> Result<ReassignmentPlan, RequestError> {
        let image = self.link.known_image().await?;
        self.access.check_cluster(caller, Operation::Describe)?;
        if let Some(unknown) = leaving.iter().find(|broker| image.broker(**broker).is_none()) {
            return Err(RequestError::new(ErrorCode::UnknownBroker, format!("broker {unknown} is not registered")));
        }
        let disks = self.disks(&image).await;
        let is_small = image.partitions().nth(PLANNED_IN_PLACE_MAX).is_none();
        let plan = move || {
            if leaving.is_empty() {
                ReassignmentPlan { moves: plan_balance(&image, &disks), impossible: Vec::new() }
            } else {
                plan_removal(&image, &disks, &leaving)
            }
        };
        if is_small {
            return Ok(plan());
        }
        // With very many partitions, a plan takes seconds.
        let plan = tokio::task::spawn_blocking(plan);
        plan.await.map_err(|error| RequestError::new(ErrorCode::Internal, format!("planning has failed: {error}")))
    }

    /// Asks all unfenced brokers for their disks. Those that do not respond are left out.
    async fn disks(&self, image: &ClusterImage) -> ClusterDisks {
        let online = image.brokers.values().filter(|broker| broker.is_active());
        let responses = join_all(online.map(|broker| self.log_dirs_of(image, broker.id, false))).await;
        let disks = |response: BrokerLogDirs| Some((response.broker, disks_of(&response.dirs.ok()?)));
        responses.into_iter().filter_map(disks).collect()
    }

    /// Drains a broker, or ends that. A drained broker gets no new replicas, and leads only what no other broker can
    /// lead.
    pub async fn set_broker_drained(
        &self,
        caller: &Caller,
        broker: BrokerId,
        drained: bool,
    ) -> Result<(), RequestError> {
        self.access.check_cluster(caller, Operation::Alter)?;
        self.execute(caller, AdminCommand::SetBrokerDrained { broker, drained }).await.map(drop)
    }

    /// Removes a broker from the metadata. Fails if the broker is unfenced, or still has replicas.
    pub async fn unregister_broker(&self, caller: &Caller, broker: BrokerId) -> Result<(), RequestError> {
        self.access.check_cluster(caller, Operation::Alter)?;
        self.execute(caller, AdminCommand::UnregisterBroker { broker }).await.map(drop)
    }
}

fn disks_of(dirs: &[LogDir]) -> BrokerDisks {
    // The space of a cordoned data directory does not count, as in the broker's own report to the controllers.
    let online = dirs.iter().filter(|dir| dir.error.is_none() && (!dir.is_cordoned || dir.is_full));
    let space = |dir: &LogDir| DataDirSpace {
        total_bytes: dir.total_bytes,
        free_bytes: dir.usable_bytes,
        is_full: dir.is_full,
    };
    let replicas = dirs.iter().flat_map(|dir| &dir.replicas).filter(|replica| !replica.is_future);
    let sizes = replicas.map(|replica| (replica.partition, replica.size_bytes));
    BrokerDisks::new(online.map(space).collect(), sizes)
}

//! Moves of replicas to other brokers, and the removal of brokers.

use highwater_proto::{PartitionKey, Wire, topic_id_bytes, v1};
use highwater_types::{BrokerId, MoveReason, TopicPartition};
use highwater_views::MovingPartition;

use crate::AdminError;
use crate::admin::{Admin, admin_client};

/// A partition that gets other replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaMove {
    /// The topic's name.
    pub topic: String,
    /// The partition, with the id of its topic.
    pub partition: TopicPartition,
    /// The brokers that have the replicas before the move, the preferred leader first.
    pub from: Vec<BrokerId>,
    /// The brokers that should have the replicas, the preferred leader first.
    pub to: Vec<BrokerId>,
    /// Why the replicas change: [`MoveReason::Requested`], unless a plan of the cluster has proposed the move.
    pub reason: MoveReason,
}

/// Moves that the cluster proposes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MovePlan {
    /// The moves. Nothing is moved before they are given to [`Admin::move_as_planned`].
    pub moves: Vec<ReplicaMove>,
    /// The names of partitions, such as `orders-3`, that have to keep replicas on the brokers to be removed. Too few
    /// other brokers can take them.
    pub impossible: Vec<String>,
}

impl Admin {
    /// Begins to move replicas. Returns for each move whether it was accepted. [`Admin::moving_partitions`] shows when
    /// the moves have ended.
    ///
    /// A partition keeps its old replicas until all new ones are in sync. A move replaces an earlier one of the same
    /// partition that has not ended.
    pub async fn move_replicas(&self, moves: &[ReplicaMove]) -> Result<Vec<Result<(), AdminError>>, AdminError> {
        self.begin_moves(moves, false).await
    }

    /// Begins moves that the cluster has planned, as [`Admin::move_replicas`] does. A move is rejected with
    /// [`ErrorCode::Conflict`](crate::ErrorCode::Conflict) if its partition does not have the replicas
    /// [`from`](ReplicaMove::from) any more, or if a broker that would get a new replica is drained or fenced.
    /// Plan again in that case.
    pub async fn move_as_planned(&self, moves: &[ReplicaMove]) -> Result<Vec<Result<(), AdminError>>, AdminError> {
        self.begin_moves(moves, true).await
    }

    async fn begin_moves(
        &self,
        moves: &[ReplicaMove],
        is_planned: bool,
    ) -> Result<Vec<Result<(), AdminError>>, AdminError> {
        let what = "move replicas";
        let target = |replica_move: &ReplicaMove| {
            let replicas = replica_move.to.iter().map(|broker| broker.get()).collect();
            let planned_from =
                if is_planned { replica_move.from.iter().map(|broker| broker.get()).collect() } else { Vec::new() };
            let unconditional =
                reassignment(replica_move.partition, Some(v1::ReplicaAssignment { replicas }), replica_move.reason);
            v1::PartitionReassignment { planned_from, ..unconditional }
        };
        let request = reassign_request(moves.iter().map(target).collect());
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).reassign_partitions(request).await }
        };
        self.call_repeatable(what, send).await.map(|response| results(what, &response))
    }

    /// Cancels moves: the partitions keep the replicas from before. Returns for each partition whether that was
    /// accepted.
    pub async fn cancel_moves(&self, moving: &[MovingPartition]) -> Result<Vec<Result<(), AdminError>>, AdminError> {
        let what = "cancel moves of replicas";
        let request = reassign_request(
            moving
                .iter()
                .map(|moving_partition| reassignment(moving_partition.partition, None, moving_partition.reason))
                .collect(),
        );
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).reassign_partitions(request).await }
        };
        self.call_change(what, send).await.map(|response| results(what, &response))
    }

    /// Returns all partitions whose replicas are being moved.
    pub async fn moving_partitions(&self) -> Result<Vec<MovingPartition>, AdminError> {
        let what = "list moves of replicas";
        let send =
            |channel| async move { admin_client(channel).list_reassignments(v1::ListReassignmentsRequest {}).await };
        let response = self.call_read_only(what, send).await?;
        let moving = |wire: v1::Reassignment| {
            MovingPartition::try_from(wire).map_err(|error| AdminError::from_wire(what, &error.into()))
        };
        response.partitions.into_iter().map(moving).collect()
    }

    /// Plans how to move all replicas away from some brokers, so that they can be removed.
    pub async fn plan_removal(&self, leaving: &[BrokerId]) -> Result<MovePlan, AdminError> {
        let what = "plan the removal of brokers";
        if leaving.is_empty() {
            return Ok(MovePlan { moves: Vec::new(), impossible: Vec::new() });
        }
        self.plan(what, leaving.iter().map(|broker| broker.get()).collect()).await
    }

    /// Plans how to even out the number of replicas of all brokers.
    pub async fn plan_balance(&self) -> Result<MovePlan, AdminError> {
        self.plan("plan an even number of replicas", Vec::new()).await
    }

    async fn plan(&self, what: &str, removed_brokers: Vec<u32>) -> Result<MovePlan, AdminError> {
        let request = v1::PlanReassignmentsRequest { removed_brokers };
        let send = |channel| {
            let request = request.clone();
            async move { admin_client(channel).plan_reassignments(request).await }
        };
        let response = self.call_read_only(what, send).await?;
        let planned = |it: v1::PlannedReassignment| {
            Ok(ReplicaMove {
                partition: topic_partition(what, &it)?,
                reason: it.reason().into(),
                topic: it.topic,
                from: Wire::from_wire(it.replicas),
                to: Wire::from_wire(it.target),
            })
        };
        let impossible =
            response.impossible.iter().map(|planned| format!("{}-{}", planned.topic, planned.partition)).collect();
        Ok(MovePlan { moves: response.moves.into_iter().map(planned).collect::<Result<_, AdminError>>()?, impossible })
    }

    /// Drains a broker for maintenance or removal, or ends that. A drained broker keeps its replicas. It gets no new
    /// ones, and leads only partitions that no other broker can lead.
    pub async fn set_broker_drained(&self, broker: BrokerId, drained: bool) -> Result<(), AdminError> {
        let request = v1::SetBrokerDrainedRequest { broker_id: broker.get(), drained };
        let send = |channel| async move { admin_client(channel).set_broker_drained(request).await };
        let what = if drained { "drain" } else { "undrain" };
        self.call_repeatable(&format!("{what} broker {broker}"), send).await.map(drop)
    }

    /// Removes a broker from the list of brokers. The broker must have stopped, and must have no replicas. If it
    /// restarts with its old data directories, it registers as drained.
    pub async fn unregister_broker(&self, broker: BrokerId) -> Result<(), AdminError> {
        let request = v1::UnregisterBrokerRequest { broker_id: broker.get() };
        let send = |channel| async move { admin_client(channel).unregister_broker(request).await };
        self.call_change(&format!("remove broker {broker}"), send).await.map(drop)
    }
}

fn reassignment(
    partition: TopicPartition,
    target: Option<v1::ReplicaAssignment>,
    reason: MoveReason,
) -> v1::PartitionReassignment {
    v1::PartitionReassignment {
        topic_id: topic_id_bytes(partition.topic),
        partition: partition.partition.get(),
        target,
        reason: reason.into_wire(),
        planned_from: Vec::new(),
    }
}

fn reassign_request(partitions: Vec<v1::PartitionReassignment>) -> v1::ReassignPartitionsRequest {
    v1::ReassignPartitionsRequest { partitions, allow_replication_factor_change: true }
}

fn results(what: &str, response: &v1::ReassignPartitionsResponse) -> Vec<Result<(), AdminError>> {
    let result = |partition: &v1::PartitionReassigned| match &partition.error {
        None => Ok(()),
        Some(error) => Err(AdminError::from_wire(what, error)),
    };
    response.partitions.iter().map(result).collect()
}

fn topic_partition(what: &str, message: &impl PartitionKey) -> Result<TopicPartition, AdminError> {
    message.topic_partition().map_err(|error| AdminError::from_wire(what, &error.into()))
}

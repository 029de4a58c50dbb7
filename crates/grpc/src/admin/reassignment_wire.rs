//! Converts requests about moves of replicas, and their results.

use highwater_broker::requests::{ReassignmentResults, ReplicaTargets};
use highwater_metadata::{ClusterImage, PlanBasis, PlannedMove, ReassignmentPlan};
use highwater_proto::{PartitionKey as _, topic_id_bytes, v1};
use highwater_types::{BrokerId, MoveReason, RequestError, TopicPartition};

use crate::admin::wire::replicas;

pub(crate) fn targets(partitions: Vec<v1::PartitionReassignment>) -> Result<ReplicaTargets, RequestError> {
    let target = |reassignment: v1::PartitionReassignment| {
        let partition = reassignment.topic_partition().map_err(RequestError::from)?;
        Ok((partition, reassignment.target.map(replicas)))
    };
    partitions.into_iter().map(target).collect()
}

/// Returns the basis of each move that a request marks as planned.
pub(crate) fn plan_bases(partitions: &[v1::PartitionReassignment]) -> Vec<PlanBasis> {
    let basis = |planned: &v1::PartitionReassignment| {
        let stated = MoveReason::from(planned.reason());
        Some(PlanBasis {
            partition: planned.topic_partition().ok()?,
            replicas: planned.planned_from.iter().copied().map(BrokerId::new).collect(),
            reason: if stated.is_unknown() { MoveReason::Requested } else { stated },
        })
    };
    partitions.iter().filter(|partition| !partition.planned_from.is_empty()).filter_map(basis).collect()
}

pub(crate) fn results(results: ReassignmentResults) -> v1::ReassignPartitionsResponse {
    let result = |(tp, result): (TopicPartition, Result<(), RequestError>)| v1::PartitionReassigned {
        topic_id: topic_id_bytes(tp.topic),
        partition: tp.partition.get(),
        error: result.err().map(v1::Error::from),
    };
    v1::ReassignPartitionsResponse { partitions: results.into_iter().map(result).collect() }
}

/// Encodes a plan. Leaves out topics that are not in `image`, because they were deleted in the meantime.
pub(crate) fn plan(plan: &ReassignmentPlan, image: &ClusterImage) -> v1::PlanReassignmentsResponse {
    let planned = |tp: TopicPartition, from: &[BrokerId], to: &[BrokerId], reason: MoveReason| {
        Some(v1::PlannedReassignment {
            topic_id: topic_id_bytes(tp.topic),
            topic: image.topic(tp.topic)?.name.to_string(),
            partition: tp.partition.get(),
            replicas: numbers(from),
            target: numbers(to),
            reason: v1::MoveReason::from(reason).into(),
        })
    };
    let moved = |PlannedMove { partition, from, to, reason }: &PlannedMove| planned(*partition, from, to, *reason);
    let impossible =
        |tp: &TopicPartition| planned(*tp, &image.partition(*tp)?.target_replicas(), &[], MoveReason::Removal);
    v1::PlanReassignmentsResponse {
        moves: plan.moves.iter().filter_map(moved).collect(),
        impossible: plan.impossible.iter().filter_map(impossible).collect(),
    }
}

fn numbers(brokers: &[BrokerId]) -> Vec<u32> {
    brokers.iter().map(|broker| broker.get()).collect()
}

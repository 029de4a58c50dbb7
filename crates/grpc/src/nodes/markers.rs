//! The TransactionMarkers service, by which transaction coordinators ask the leaders of partitions to write markers.

use std::sync::Arc;

use futures::future::join_all;
use highwater_broker::coordinator::Coordinators;
use highwater_coordination::ProducerIdentity;
use highwater_proto::internal::transaction_markers_server::TransactionMarkers;
use highwater_proto::internal::{
    MarkerPartition, TransactionMarker, WriteMarkersRequest, WriteMarkersResponse, WrittenMarker,
};
use highwater_proto::status_from_error;
use highwater_record::{EndTransactionMarker, TransactionResult};
use highwater_replica::partition::{EndedBy, TransactionEnd};
use highwater_types::{LeaderEpoch, PartitionId, ProducerEpoch, ProducerId, RequestError, TopicId, TopicPartition};
use tonic::{Request, Response, Status};

#[derive(Clone)]
pub struct MarkersService {
    coordinators: Arc<Coordinators>,
}

impl MarkersService {
    pub fn new(coordinators: Arc<Coordinators>) -> Self {
        Self { coordinators }
    }

    async fn write(&self, tp: TopicPartition, end: TransactionEnd) -> WrittenMarker {
        let error = self.coordinators.write_marker(tp, end).await.err().map(Into::into);
        let topic_id = highwater_proto::topic_id_bytes(tp.topic);
        WrittenMarker { producer_id: end.producer.id.get(), topic_id, partition: tp.partition.get(), error }
    }
}

#[tonic::async_trait]
impl TransactionMarkers for MarkersService {
    async fn write_markers(
        &self,
        request: Request<WriteMarkersRequest>,
    ) -> Result<Response<WriteMarkersResponse>, Status> {
        let mut writes = Vec::new();
        for marker in request.into_inner().markers {
            for partition in &marker.partitions {
                let (tp, end) = decode(&marker, partition).map_err(status_from_error)?;
                writes.push(self.write(tp, end));
            }
        }
        Ok(Response::new(WriteMarkersResponse { markers: join_all(writes).await }))
    }
}

/// Decodes the marker for one of its partitions.
fn decode(marker: &TransactionMarker, to: &MarkerPartition) -> Result<(TopicPartition, TransactionEnd), RequestError> {
    let epoch = i16::try_from(marker.producer_epoch).ok().filter(|epoch| *epoch >= 0);
    let epoch =
        epoch.ok_or_else(|| RequestError::invalid(format!("the producer epoch can't be {}", marker.producer_epoch)))?;
    let producer = ProducerIdentity { id: ProducerId::new(marker.producer_id), epoch: ProducerEpoch::new(epoch) };
    let result = if marker.commit { TransactionResult::Commit } else { TransactionResult::Abort };
    let end_marker = EndTransactionMarker { result, coordinator_epoch: marker.coordinator_epoch };
    let by = if marker.keeps_epoch {
        EndedBy::CoordinatorInEpoch { sequence: marker.sequence, leader_epoch: LeaderEpoch::new(to.leader_epoch) }
    } else {
        EndedBy::Coordinator
    };
    let topic =
        TopicId::from_slice(&to.topic_id).ok_or_else(|| RequestError::invalid("a topic id is 16 bytes long"))?;
    Ok((
        TopicPartition::new(topic, PartitionId::new(to.partition)),
        TransactionEnd { producer, marker: end_marker, by },
    ))
}

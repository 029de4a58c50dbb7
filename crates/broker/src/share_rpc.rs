//! The client of the internal service `SharePartitions`, which both coordinators and the leaders of partitions call.

use highwater_diagnostics::JsonReport;
use highwater_proto::internal::share_partitions_client::SharePartitionsClient;
use highwater_proto::{MESSAGE_SIZE_MAX, internal as wire, topic_id_bytes};
use highwater_transport::Peers;
use highwater_types::share::QueueStatus;
use highwater_types::{GroupId, HostPort, Offset, TopicPartition};
use tonic::transport::Channel;

/// Identifies the state of one group in one partition.
pub(crate) type SharePartitionId = (GroupId, TopicPartition);

pub(crate) fn id_to_wire(group: &GroupId, tp: TopicPartition) -> wire::SharePartitionId {
    let topic_id = topic_id_bytes(tp.topic);
    let partition = tp.partition.get();
    wire::SharePartitionId { group_id: group.to_string(), topic_id, partition }
}

pub(crate) fn client(peers: &Peers, endpoint: &HostPort) -> SharePartitionsClient<Channel> {
    SharePartitionsClient::new(peers.channel(endpoint)).max_decoding_message_size(MESSAGE_SIZE_MAX)
}

/// A leader's description of one share-partition.
pub(crate) struct DescribedAtLeader {
    pub log_start: Offset,
    pub high_watermark: Offset,
    /// The records below this offset have expired. Those that the log still has are kept for queues.
    pub expired_end: Offset,
    /// The owner token and the status. `None`: the leader has not loaded the state.
    pub loaded: Option<(u64, QueueStatus)>,
}

/// Asks a leader about share-partitions. The result is in their order, and has `None` for those that it does not lead.
/// It is empty if the call fails.
pub(crate) async fn describe_at_leader(
    peers: &Peers,
    leader: &HostPort,
    ids: &[SharePartitionId],
) -> Vec<Option<DescribedAtLeader>> {
    let ids = ids.iter().map(|(group, tp)| id_to_wire(group, *tp)).collect();
    let response = client(peers, leader).describe_share_partitions(wire::DescribeSharePartitionsRequest { ids }).await;
    let from_wire = |described: wire::DescribedSharePartition| {
        Some(DescribedAtLeader {
            log_start: Offset::new(described.log_start_offset),
            high_watermark: Offset::new(described.high_watermark?),
            expired_end: Offset::new(described.expired_end_offset),
            loaded: QueueStatus::from_json(&described.status).ok().map(|status| (described.token, status)),
        })
    };
    response.into_iter().flat_map(|response| response.into_inner().partitions).map(from_wire).collect()
}

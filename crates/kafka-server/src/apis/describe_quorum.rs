//! DescribeQuorum: shows the controllers and how much of the metadata each of them has (KIP-595).

use highwater_broker::requests::{Quorum, QuorumMember};
use highwater_types::ControllerId;
use kafka_protocol::messages::describe_quorum_response::{Listener, Node, PartitionData, ReplicaState, TopicData};
use kafka_protocol::messages::{ApiKey, BrokerId as NodeId, DescribeQuorumRequest, DescribeQuorumResponse};
use kafka_protocol::protocol::StrBytes;

use super::admin_items::{ItemError, code_and_message};
use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::layout::{Layout, array, int32, text};

/// In Kafka, the metadata is a topic of this name with one partition. Clients expect it in the response.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// The first version whose response has the addresses of the controllers (KIP-853).
const NODES_SINCE: i16 = 2;

pub(super) struct DescribeQuorum;

impl Handler for DescribeQuorum {
    type Request = DescribeQuorumRequest;
    type Response = DescribeQuorumResponse;
    const KEY: ApiKey = ApiKey::DescribeQuorum;
    const VERSIONS: (i16, i16) = (0, 2);
    const LAYOUT: Layout = Layout { flexible: 0, fields: &[array(&[text(), array(&[int32()])])] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(without throttle_time_ms: error_code);

    async fn handle(call: &Call, _: DescribeQuorumRequest) -> Result<DescribeQuorumResponse, CloseConnection> {
        let quorum = call.listener.api.admin.describe_quorum(&call.caller()).await;
        let described = quorum.map(|quorum| response(&quorum)).map_err(ItemError::from);
        let (code, message) = code_and_message(&described);
        let mut response = described.unwrap_or_default().with_error_code(code).with_error_message(message);
        if call.version < NODES_SINCE {
            response.nodes.clear();
        }
        Ok(response)
    }
}

fn response(quorum: &Quorum) -> DescribeQuorumResponse {
    let states = |voters: bool| {
        let members = quorum.members.iter().filter(|member| member.is_voter == voters);
        members.map(replica_state).collect()
    };
    let partition = PartitionData::default()
        .with_error_message(None)
        .with_leader_id(node_id(quorum.active))
        .with_leader_epoch(i32::try_from(quorum.term).unwrap_or(i32::MAX))
        .with_high_watermark(offset(quorum.last_applied))
        .with_current_voters(states(true))
        .with_observers(states(false));
    let name = StrBytes::from_static_str(METADATA_TOPIC).into();
    DescribeQuorumResponse::default()
        .with_topics(vec![TopicData::default().with_topic_name(name).with_partitions(vec![partition])])
        .with_nodes(quorum.members.iter().map(node).collect())
}

fn replica_state(member: &QuorumMember) -> ReplicaState {
    // -1 stands for "not known".
    let end = member.last_entry.map_or(-1, offset);
    ReplicaState::default().with_replica_id(node_id(member.id)).with_log_end_offset(end)
}

fn node(member: &QuorumMember) -> Node {
    let listener = member.endpoint.iter().map(|endpoint| {
        Listener::default()
            .with_name(StrBytes::from_static_str("CONTROLLER"))
            .with_host(StrBytes::from_string(endpoint.host.clone()))
            .with_port(endpoint.port)
    });
    Node::default().with_node_id(node_id(member.id)).with_listeners(listener.collect())
}

fn node_id(controller: ControllerId) -> NodeId {
    i32::try_from(controller.get()).unwrap_or(i32::MAX).into()
}

fn offset(entry: u64) -> i64 {
    i64::try_from(entry).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use highwater_types::HostPort;

    use super::*;

    #[test]
    fn voters_and_learners_are_listed_with_the_end_of_their_logs() {
        let member = |id, is_voter, last_entry| QuorumMember {
            id: ControllerId::new(id),
            endpoint: Some(HostPort::new("c", 9093)),
            is_voter,
            last_entry,
        };
        let members = vec![member(1, true, Some(70)), member(2, true, None), member(3, false, Some(5))];
        let described = response(&Quorum { active: ControllerId::new(1), term: 4, last_applied: 69, members });
        let partition = &described.topics[0].partitions[0];
        assert_eq!((partition.leader_id.0, partition.leader_epoch, partition.high_watermark), (1, 4, 69));
        let states = |states: &[ReplicaState]| {
            states.iter().map(|state| (state.replica_id.0, state.log_end_offset)).collect::<Vec<_>>()
        };
        assert_eq!(states(&partition.current_voters), [(1, 70), (2, -1)]);
        assert_eq!(states(&partition.observers), [(3, 5)]);
        assert_eq!(described.nodes[2].listeners[0].port, 9093);
    }
}

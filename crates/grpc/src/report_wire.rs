//! Converts the reports of brokers to and from protobuf. Leaves out entries that are not valid.

use std::time::Duration;

use highwater_findings::{
    BrokerReport, ClientTrouble, DataDirReport, GroupPartition, GroupReport, GroupState, LaggingReplica,
    OpenTransaction, TopicActivity, TrafficSample, TroubleKind,
};
use highwater_protocol::internal::{
    ReportBrokerResponse, ReportedDataDir, ReportedFollower, ReportedGroup, ReportedGroupPartition, ReportedMember,
    ReportedTopic, ReportedTraffic, ReportedTransaction, TopicIdPartition, TroubledClient, reported_group,
    troubled_client,
};
use highwater_protocol::{PartitionKey as _, topic_id_bytes};
use highwater_types::{BrokerId, GroupId, Offset, TimestampMs, TopicId, TopicName, TopicPartition};

/// Returns a duration in microseconds.
pub(super) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn partition_from_wire(wire: Option<TopicIdPartition>) -> Option<TopicPartition> {
    wire?.topic_partition().ok()
}

pub(super) fn broker_report(report: BrokerReport) -> ReportBrokerResponse {
    let topic = |(id, it): (TopicId, TopicActivity)| ReportedTopic {
        topic_id: topic_id_bytes(id),
        replica_bytes: it.replica_bytes,
        led_bytes: it.led_bytes,
        bytes_in_per_second: it.bytes_in_per_second,
        records_in_per_second: it.records_in_per_second,
        bytes_out_per_second: it.bytes_out_per_second,
        records_out_per_second: it.records_out_per_second,
    };
    let follower = |it: LaggingReplica| ReportedFollower {
        partition: Some(it.partition.into()),
        broker_id: it.broker.get(),
        missing_records: it.missing_records,
        closing_per_second: it.closing_per_second,
        behind_ms: it.behind_for.map(millis),
    };
    let transaction = |it: OpenTransaction| ReportedTransaction {
        partition: Some(it.partition.into()),
        producer_id: it.producer_id,
        first_offset: it.first_offset.get(),
        open_ms: millis(it.open_for),
        is_abandoned: it.is_abandoned,
        held_records: it.held_records,
    };
    let traffic = |it: TrafficSample| ReportedTraffic {
        at_ms: it.at.get(),
        bytes_in_per_second: it.bytes_in_per_second,
        bytes_out_per_second: it.bytes_out_per_second,
    };
    ReportBrokerResponse {
        data_dirs: report.data_dirs.into_iter().map(data_dir).collect(),
        topics: report.topics.into_iter().map(topic).collect(),
        lagging: report.lagging.into_iter().map(follower).collect(),
        kept_logs: report.kept_logs.into_iter().map(Into::into).collect(),
        open_transactions: report.open_transactions.into_iter().map(transaction).collect(),
        troubled_clients: report.troubled_clients.into_iter().map(client_trouble).collect(),
        traffic: report.traffic.into_iter().map(traffic).collect(),
        produce_p99_us: report.produce_p99.map(micros),
        connections: report.connections,
        certificates: report.certificates.into_iter().map(Into::into).collect(),
        tls: Some(report.tls.into()),
        uncreated_topics: report.uncreated_topics.into_iter().map(|(topic, why)| (topic.into(), why)).collect(),
        changed_settings: report.changed_settings.into_iter().collect(),
    }
}

pub(super) fn broker_report_from_wire(wire: ReportBrokerResponse) -> BrokerReport {
    let topic = |it: ReportedTopic| {
        let activity = TopicActivity {
            replica_bytes: it.replica_bytes,
            led_bytes: it.led_bytes,
            bytes_in_per_second: it.bytes_in_per_second,
            records_in_per_second: it.records_in_per_second,
            bytes_out_per_second: it.bytes_out_per_second,
            records_out_per_second: it.records_out_per_second,
        };
        Some((TopicId::from_slice(&it.topic_id)?, activity))
    };
    let follower = |it: ReportedFollower| {
        Some(LaggingReplica {
            partition: partition_from_wire(it.partition)?,
            broker: BrokerId::new(it.broker_id),
            missing_records: it.missing_records,
            closing_per_second: it.closing_per_second,
            behind_for: it.behind_ms.map(Duration::from_millis),
        })
    };
    let transaction = |it: ReportedTransaction| {
        Some(OpenTransaction {
            partition: partition_from_wire(it.partition)?,
            producer_id: it.producer_id,
            first_offset: Offset::new(it.first_offset),
            open_for: Duration::from_millis(it.open_ms),
            is_abandoned: it.is_abandoned,
            held_records: it.held_records,
        })
    };
    let uncreated_topic = |(topic, why): (String, String)| Some((TopicName::new(topic).ok()?, why));
    let traffic = |it: ReportedTraffic| TrafficSample {
        at: TimestampMs::new(it.at_ms),
        bytes_in_per_second: it.bytes_in_per_second,
        bytes_out_per_second: it.bytes_out_per_second,
    };
    BrokerReport {
        data_dirs: wire.data_dirs.into_iter().map(data_dir_from_wire).collect(),
        topics: wire.topics.into_iter().filter_map(topic).collect(),
        lagging: wire.lagging.into_iter().filter_map(follower).collect(),
        kept_logs: wire.kept_logs.into_iter().map(Some).filter_map(partition_from_wire).collect(),
        open_transactions: wire.open_transactions.into_iter().filter_map(transaction).collect(),
        troubled_clients: wire.troubled_clients.into_iter().filter_map(client_trouble_from_wire).collect(),
        traffic: wire.traffic.into_iter().map(traffic).collect(),
        produce_p99: wire.produce_p99_us.map(Duration::from_micros),
        connections: wire.connections,
        certificates: wire.certificates.into_iter().map(Into::into).collect(),
        tls: wire.tls.unwrap_or_default().into(),
        uncreated_topics: wire.uncreated_topics.into_iter().filter_map(uncreated_topic).collect(),
        changed_settings: wire.changed_settings.into_iter().collect(),
    }
}

fn data_dir(it: DataDirReport) -> ReportedDataDir {
    ReportedDataDir {
        path: it.path,
        total_bytes: it.total_bytes,
        free_bytes: it.free_bytes,
        is_full: it.is_full,
        error: it.error,
        fsync_p99_us: it.fsync_p99.map(micros),
    }
}

fn data_dir_from_wire(it: ReportedDataDir) -> DataDirReport {
    DataDirReport {
        path: it.path,
        total_bytes: it.total_bytes,
        free_bytes: it.free_bytes,
        is_full: it.is_full,
        error: it.error,
        fsync_p99: it.fsync_p99_us.map(Duration::from_micros),
    }
}

fn client_trouble(it: ClientTrouble) -> TroubledClient {
    let kind = match it.kind {
        TroubleKind::LoginFailed => troubled_client::Kind::LoginFailed,
        TroubleKind::Denied => troubled_client::Kind::Denied,
        TroubleKind::Throttled => troubled_client::Kind::Throttled,
    };
    TroubledClient {
        kind: kind.into(),
        principal: it.principal,
        address: it.address,
        client_id: it.client_id,
        reason: it.reason,
        command: it.command,
        requests: it.requests,
        last_at_ms: it.last_at.get(),
    }
}

fn client_trouble_from_wire(it: TroubledClient) -> Option<ClientTrouble> {
    let kind = match it.kind() {
        troubled_client::Kind::LoginFailed => TroubleKind::LoginFailed,
        troubled_client::Kind::Denied => TroubleKind::Denied,
        troubled_client::Kind::Throttled => TroubleKind::Throttled,
        troubled_client::Kind::Unspecified => return None,
    };
    Some(ClientTrouble {
        kind,
        principal: it.principal,
        address: it.address,
        client_id: it.client_id,
        reason: it.reason,
        command: it.command,
        requests: it.requests,
        last_at: TimestampMs::new(it.last_at_ms),
    })
}

pub(super) fn group_report(report: GroupReport) -> ReportedGroup {
    let partition = |it: GroupPartition| ReportedGroupPartition {
        partition: Some(it.partition.into()),
        next_offset: it.next.map(Offset::get),
        end_offset: it.end.map(Offset::get),
        last_commit_ms: it.last_commit.map(TimestampMs::get),
        member: it.member.map(|(client_id, host)| ReportedMember { client_id, host }),
        stands_still: it.stands_still,
    };
    let state = match report.state {
        GroupState::Empty => reported_group::State::Empty,
        GroupState::Rebalancing => reported_group::State::Rebalancing,
        GroupState::Stable => reported_group::State::Stable,
    };
    ReportedGroup {
        group_id: report.group.into(),
        state: state.into(),
        members: report.members,
        partitions: report.partitions.into_iter().map(partition).collect(),
        last_commit_ms: report.last_commit.map(TimestampMs::get),
        closing_per_second: report.closing_per_second,
    }
}

/// Decodes the report of `coordinator` about a group.
pub(super) fn group_report_from_wire(wire: ReportedGroup, coordinator: BrokerId) -> Option<GroupReport> {
    let partition = |it: ReportedGroupPartition| {
        Some(GroupPartition {
            partition: partition_from_wire(it.partition)?,
            next: it.next_offset.map(Offset::new),
            end: it.end_offset.map(Offset::new),
            last_commit: it.last_commit_ms.map(TimestampMs::new),
            member: it.member.map(|member| (member.client_id, member.host)),
            stands_still: it.stands_still,
        })
    };
    let state = match wire.state() {
        reported_group::State::Empty => GroupState::Empty,
        reported_group::State::Rebalancing | reported_group::State::Unspecified => GroupState::Rebalancing,
        reported_group::State::Stable => GroupState::Stable,
    };
    Some(GroupReport {
        group: GroupId::new(&wire.group_id).ok()?,
        coordinator,
        state,
        members: wire.members,
        partitions: wire.partitions.into_iter().filter_map(partition).collect(),
        last_commit: wire.last_commit_ms.map(TimestampMs::new),
        closing_per_second: wire.closing_per_second,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use highwater_types::PartitionId;

    use super::*;

    fn partition() -> TopicPartition {
        TopicPartition::new(TopicId::from_u128(7), PartitionId::new(3))
    }

    #[test]
    fn a_broker_is_described_to_another_one_without_any_loss() {
        let activity = TopicActivity {
            replica_bytes: 1,
            led_bytes: 2,
            bytes_in_per_second: 3.5,
            records_in_per_second: 4.5,
            bytes_out_per_second: 5.5,
            records_out_per_second: 6.5,
        };
        let dir = DataDirReport {
            path: "/data".to_owned(),
            total_bytes: 9,
            free_bytes: 8,
            is_full: true,
            error: Some("I/O error".to_owned()),
            fsync_p99: Some(Duration::from_micros(250)),
        };
        let follower = LaggingReplica {
            partition: partition(),
            broker: BrokerId::new(2),
            missing_records: 10,
            closing_per_second: Some(-1.5),
            behind_for: Some(Duration::from_secs(3)),
        };
        let transaction = OpenTransaction {
            partition: partition(),
            producer_id: 11,
            first_offset: Offset::new(12),
            open_for: Duration::from_secs(13),
            is_abandoned: true,
            held_records: 14,
        };
        let client = ClientTrouble {
            kind: TroubleKind::Throttled,
            principal: "User:alice".to_owned(),
            address: "10.0.0.1".to_owned(),
            client_id: "billing".to_owned(),
            reason: "too fast".to_owned(),
            command: "highwater quota list".to_owned(),
            requests: 15,
            last_at: TimestampMs::new(16),
        };
        let sample = TrafficSample { at: TimestampMs::new(17), bytes_in_per_second: 18.5, bytes_out_per_second: 19.5 };
        let report = BrokerReport {
            data_dirs: vec![dir],
            topics: BTreeMap::from([(TopicId::from_u128(7), activity)]),
            lagging: vec![follower],
            open_transactions: vec![transaction],
            troubled_clients: vec![client],
            traffic: vec![sample],
            produce_p99: Some(Duration::from_millis(5)),
            connections: 20,
            certificates: vec![highwater_types::CertificateValidity {
                name: "nodes".to_owned(),
                file: "node.pem".to_owned(),
                not_before: TimestampMs::new(21),
                not_after: TimestampMs::new(22),
            }],
            kept_logs: vec![TopicPartition::new(TopicId::from_u128(9), highwater_types::PartitionId::new(2))],
            tls: highwater_types::TlsStatus {
                reload_error: Some("can't read node.key".to_owned()),
                peers: vec![highwater_types::PeerCertificate {
                    node: highwater_types::NodeName::Broker(BrokerId::new(23)),
                    seen_at: TimestampMs::new(24),
                    problem: Some("is revoked".to_owned()),
                }],
            },
            uncreated_topics: vec![(TopicName::new("__consumer_offsets").unwrap(), "too few brokers".to_owned())],
            changed_settings: [("broker.rack".to_owned(), "north".to_owned())].into(),
        };
        assert_eq!(broker_report_from_wire(broker_report(report.clone())), report);
    }

    #[test]
    fn a_group_is_described_to_another_broker_without_any_loss() {
        let known = GroupPartition {
            partition: partition(),
            next: Some(Offset::new(1)),
            end: Some(Offset::new(2)),
            last_commit: Some(TimestampMs::new(3)),
            member: Some(("billing".to_owned(), "/10.0.0.1".to_owned())),
            stands_still: true,
        };
        let unknown =
            GroupPartition { next: None, end: None, last_commit: None, member: None, stands_still: false, ..known };
        for state in [GroupState::Empty, GroupState::Rebalancing, GroupState::Stable] {
            let report = GroupReport {
                group: GroupId::new("g").unwrap(),
                coordinator: BrokerId::new(2),
                state,
                members: 4,
                partitions: vec![known.clone(), unknown.clone()],
                last_commit: Some(TimestampMs::new(3)),
                closing_per_second: Some(0.5),
            };
            assert_eq!(group_report_from_wire(group_report(report.clone()), BrokerId::new(2)), Some(report));
        }
    }
}

//! The JSON in which brokers send each other their reports.

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};

use crate::report::{BrokerReport, CoordinatedGroups, GroupReport, Inspected, Inspection, QueueReport};

/// A report that one broker sends to another.
pub trait JsonReport: Serialize + DeserializeOwned {
    fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a report serializes")
    }

    fn from_json(bytes: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(bytes)
    }
}

impl JsonReport for BrokerReport {}
impl JsonReport for highwater_types::share::QueueStatus {}
impl JsonReport for Vec<GroupReport> {}
impl JsonReport for Vec<QueueReport> {}
impl JsonReport for Vec<Inspection> {}
impl JsonReport for Vec<Option<Inspected>> {}

impl CoordinatedGroups {
    /// Parses the two lists of another broker.
    pub fn from_json(groups: &[u8], queues: &[u8]) -> serde_json::Result<Self> {
        Ok(Self { groups: Vec::from_json(groups)?, queues: Vec::from_json(queues)? })
    }
}

/// Parses a rate. JSON has `null` for a number that is not finite. That counts as 0, so that the report is still read.
pub(crate) fn rate<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or(0.0))
}

/// Parses a list, and skips the entries of a kind that only a later release knows.
pub(crate) fn known_entries<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Entry<T> {
        Known(T),
        Unknown(IgnoredAny),
    }
    let known = |entry| match entry {
        Entry::Known(known) => Some(known),
        Entry::Unknown(_) => None,
    };
    Ok(Vec::deserialize(deserializer)?.into_iter().filter_map(known).collect())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use highwater_types::{
        BrokerId, CertificateValidity, GroupId, NodeName, Offset, PartitionId, PeerCertificate, TimestampMs, TlsStatus,
        TopicId, TopicName, TopicPartition,
    };

    use super::*;
    use crate::report::*;

    fn partition() -> TopicPartition {
        TopicPartition::new(TopicId::from_u128(7), PartitionId::new(3))
    }

    fn broker_report() -> BrokerReport {
        let activity = TopicActivity {
            replica_bytes: 1,
            led_bytes: 2,
            bucket_only_bytes: 26,
            led_records: Some(27),
            bytes_in_per_second: 3.5,
            records_in_per_second: 4.5,
            bytes_out_per_second: 5.5,
            records_out_per_second: 6.5,
        };
        let dir = DataDirReport {
            path: "/data".to_owned(),
            total_bytes: 9,
            free_bytes: 8,
            reserve_bytes: 7,
            is_full: true,
            error: Some("I/O error".to_owned()),
            fsync_p99: Some(Duration::from_micros(250)),
            ..DataDirReport::default()
        };
        let follower = LaggingReplica {
            partition: partition(),
            broker: BrokerId::new(2),
            missing_records: 10,
            catch_up_rate: Some(-1.5),
            behind_for: Some(Duration::from_secs(3)),
        };
        let transaction = OpenTransaction {
            partition: partition(),
            producer_id: 11,
            first_offset: Offset::new(12),
            open_for: Duration::from_secs(13),
            is_abandoned: true,
            is_written: false,
            held_records: 14,
        };
        let client = ClientErrorReport {
            kind: ClientErrorKind::Throttled,
            principal: "User:alice".to_owned(),
            address: "10.0.0.1".to_owned(),
            client_id: "billing".to_owned(),
            reason: "too fast".to_owned(),
            command: "highwater quota list".to_owned(),
            requests: 15,
            last_at: TimestampMs::new(16),
        };
        let sample = TrafficSample { at: TimestampMs::new(17), bytes_in_per_second: 18.5, bytes_out_per_second: 19.5 };
        BrokerReport {
            data_dirs: vec![dir],
            topics: BTreeMap::from([(TopicId::from_u128(7), activity)]),
            lagging: vec![follower],
            logs_being_created: 25,
            open_transactions: vec![transaction],
            client_errors: vec![client],
            traffic: vec![sample],
            produce_p99: Some(Duration::from_millis(5)),
            connections: 20,
            certificates: vec![CertificateValidity {
                name: "nodes".to_owned(),
                file: "node.pem".to_owned(),
                not_before: TimestampMs::new(21),
                not_after: TimestampMs::new(22),
            }],
            kept_logs: vec![TopicPartition::new(TopicId::from_u128(9), PartitionId::new(2))],
            tls: TlsStatus {
                reload_error: Some("can't read node.key".to_owned()),
                peers: vec![PeerCertificate {
                    node: NodeName::Broker(BrokerId::new(23)),
                    seen_at: TimestampMs::new(24),
                    problem: Some("is revoked".to_owned()),
                }],
            },
            uncreated_topics: vec![(TopicName::new("__consumer_offsets").unwrap(), "too few brokers".to_owned())],
            changed_settings: [("broker.rack".to_owned(), "north".to_owned())].into(),
            links: [
                (BrokerId::new(2), Link::Unanswered),
                (BrokerId::new(3), Link::RoundTrip(Duration::from_millis(1))),
            ]
            .into(),
            ..BrokerReport::default()
        }
    }

    #[test]
    fn a_broker_is_described_to_another_one_without_any_loss() {
        assert_eq!(BrokerReport::from_json(&broker_report().to_json()).unwrap(), broker_report());
    }

    #[test]
    fn rates_that_are_not_finite_do_not_make_a_report_unreadable() {
        let mut sent = broker_report();
        let mut expected = broker_report();
        (sent.traffic[0].bytes_in_per_second, expected.traffic[0].bytes_in_per_second) = (f64::INFINITY, 0.0);
        (sent.lagging[0].catch_up_rate, expected.lagging[0].catch_up_rate) = (Some(f64::NAN), None);
        assert_eq!(BrokerReport::from_json(&sent.to_json()).unwrap(), expected);
    }

    #[test]
    fn fields_and_kinds_of_a_later_release_are_skipped() {
        let mut json = serde_json::to_value(broker_report()).unwrap();
        json["of_a_later_release"] = true.into();
        json["client_errors"][0]["kind"] = "of_a_later_release".into();
        let expected = BrokerReport { client_errors: Vec::new(), ..broker_report() };
        assert_eq!(BrokerReport::from_json(json.to_string().as_bytes()).unwrap(), expected);
        assert_eq!(serde_json::from_str::<GroupState>(r#""of_a_later_release""#).unwrap(), GroupState::Rebalancing);
    }

    #[test]
    fn queues_are_described_without_any_loss() {
        let counters = highwater_types::share::QueueCounters { delivered: 4, ..Default::default() };
        let queues = vec![QueueReport {
            group: GroupId::new("g").unwrap(),
            coordinator: BrokerId::new(2),
            workers: 3,
            partitions: vec![QueuePartition {
                partition: partition(),
                status: highwater_types::share::QueueStatus { ready: 5, counters, ..Default::default() },
                full_for: Some(Duration::from_secs(6)),
                dead_letters_fail_for: None,
                long_lock: None,
                longest_delay: None,
                deleted: Some(DeletedRecords { records: 7, noticed_at: TimestampMs::new(8) }),
            }],
            recent: counters,
            recent_time: Duration::from_secs(9),
            behind: Some(QueueBehind { time: Duration::from_secs(10), catch_up_rate: -0.5 }),
        }];
        assert_eq!(CoordinatedGroups::from_json(b"[]", &queues.to_json()).unwrap().queues, queues);
    }

    #[test]
    fn a_group_is_described_to_another_broker_without_any_loss() {
        let known = GroupPartition {
            partition: partition(),
            next: Some(Offset::new(1)),
            end: Some(Offset::new(2)),
            last_commit: Some(TimestampMs::new(3)),
            member: Some(("billing".to_owned(), "/10.0.0.1".to_owned())),
            is_stalled: true,
            backlog: Backlog { oldest: Some((Offset::new(1), TimestampMs::new(2))), ..Backlog::default() },
        };
        let unknown = GroupPartition {
            next: None,
            end: None,
            last_commit: None,
            member: None,
            is_stalled: false,
            backlog: Backlog::default(),
            ..known
        };
        for state in [GroupState::Empty, GroupState::Rebalancing, GroupState::Stable] {
            let report = GroupReport {
                group: GroupId::new("g").unwrap(),
                coordinator: BrokerId::new(2),
                state,
                members: 4,
                partitions: vec![known.clone(), unknown.clone()],
                last_commit: Some(TimestampMs::new(3)),
                catch_up_rate: Some(0.5),
                changes: Vec::new(),
            };
            let reports = vec![report];
            assert_eq!(Vec::<GroupReport>::from_json(&reports.to_json()).unwrap(), reports);
        }
    }
}

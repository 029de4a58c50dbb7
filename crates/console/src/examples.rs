//! Examples of cluster reports, for tests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_client::ConsumerRecord;
use highwater_diagnostics::{
    BrokerReport, ClusterReport, ControllerReport, DataDirReport, GroupPartition, GroupReport, GroupState,
    MirroredGroup, MirroredPartition, QueuePartition, QueueReport, TopicActivity,
};
use highwater_metadata::{BrokerState, ClusterImage, MirrorState, PartitionState, Record, TopicMirror, TopicState};
use highwater_types::share::{QueueCounters, QueueStatus, RecordState, UnfinishedRecord};
use highwater_types::{
    BrokerEpoch, BrokerId, ControllerId, GroupId, HostPort, IncarnationId, LeaderEpoch, Offset, PartitionId,
    TimestampMs, TopicId, TopicName, TopicPartition,
};

const NOW: TimestampMs = TimestampMs::new(1_769_868_239_000);

/// A cluster without brokers, topics and groups.
pub fn empty() -> ClusterReport {
    ClusterReport {
        now: NOW,
        image: Arc::default(),
        active_controller: None,
        controllers: Vec::new(),
        brokers: BTreeMap::new(),
        groups: Vec::new(),
        queues: Vec::new(),
    }
}

/// Two brokers with the topics `orders` and `salaries`. The group `billing` is 150 records behind in `orders`.
pub fn busy() -> ClusterReport {
    let orders = TopicId::from_u128(1);
    let brokers = [1, 2].map(BrokerId::new);
    let [one, two] = brokers;
    let led_by = |replicas: [BrokerId; 2]| PartitionState::new(replicas.to_vec(), replicas.to_vec());
    let mut image = ClusterImage::default();
    add_topic(&mut image, orders, "orders", vec![led_by([one, two]), led_by([two, one]), led_by([one, two])]);
    add_topic(&mut image, TopicId::from_u128(2), "salaries", Vec::new());
    image.brokers.extend(brokers.map(|id| (id, broker(id))));
    let activity = |share: f64| BrokerReport {
        version: "1.2.3".to_owned(),
        data_dirs: vec![DataDirReport {
            path: "/var/lib/highwater".to_owned(),
            total_bytes: 100 << 30,
            free_bytes: 60 << 30,
            fsync_p99: Some(Duration::from_micros(1_800)),
            fsync_median: None,
            ..DataDirReport::default()
        }],
        topics: BTreeMap::from([(
            orders,
            TopicActivity {
                replica_bytes: 3 << 30,
                led_bytes: (share * f64::from(1 << 30)) as u64,
                bucket_only_bytes: 0,
                led_records: Some(share as u64 * 1000),
                bytes_in_per_second: share * 1_000_000.0,
                records_in_per_second: share * 10.0,
                bytes_out_per_second: share * 2_000_000.0,
                records_out_per_second: share * 20.0,
            },
        )]),
        ..BrokerReport::default()
    };
    let read = |partition: u32, next: i64, end: i64| GroupPartition {
        partition: TopicPartition::new(orders, PartitionId::new(partition)),
        next: Some(Offset::new(next)),
        end: Some(Offset::new(end)),
        last_commit: Some(NOW),
        member: Some(("billing-1".to_owned(), "10.0.3.17".to_owned())),
        is_stalled: false,
        backlog: highwater_diagnostics::Backlog::default(),
    };
    ClusterReport {
        image: Arc::new(image),
        active_controller: Some(ControllerId::new(1)),
        controllers: vec![ControllerReport {
            id: ControllerId::new(1),
            is_voter: true,
            is_unreachable: false,
            unreachable_for: None,
            balancer_pause: None,
            certificates: Vec::new(),
            tls: highwater_types::TlsStatus::default(),
        }],
        brokers: BTreeMap::from([(one, activity(2.0)), (two, activity(1.0))]),
        groups: vec![GroupReport {
            group: GroupId::new("billing").unwrap(),
            coordinator: one,
            state: GroupState::Stable,
            members: 1,
            partitions: vec![read(0, 100, 200), read(1, 50, 100), read(2, 10, 10)],
            last_commit: Some(NOW),
            catch_up_rate: Some(5.0),
            changes: Vec::new(),
        }],
        ..empty()
    }
}

/// The mirror `old` has copied a quarter of `orders`, and the members of `billing` wait until it has left the source.
pub fn mirrored() -> ClusterReport {
    let mut report = busy();
    let image = Arc::make_mut(&mut report.image);
    image.mirrors.insert("old".to_owned(), Arc::default());
    let orders = Arc::make_mut(image.topics.get_mut(&TopicId::from_u128(1)).unwrap());
    orders.mirror = Some(Arc::new(TopicMirror {
        mirror: Some("old".to_owned()),
        source_id: TopicId::NIL,
        first_epoch: LeaderEpoch::FIRST,
        is_adopted: false,
        state: MirrorState::Following,
        has_fence: false,
        cut_over_failure: None,
        has_caught_up: true,
        caught_up_at: None,
        missed: None,
        cut_offsets: Vec::new(),
    }));
    for (partition, state) in orders.iter() {
        let leader = report.brokers.get_mut(&state.leader().unwrap()).unwrap();
        leader.mirrors.entry("old".to_owned()).or_default().partitions.push(MirroredPartition {
            partition,
            copied_to: Offset::new(250),
            source_start: Some(Offset::ZERO),
            source_end: Some(Offset::new(1000)),
            behind: Some(Duration::from_secs(12)),
            caught_up_at: None,
            source_written_ago: None,
            checked_in: None,
            problem: None,
        });
    }
    let billing = &mut report.groups[0];
    (billing.state, billing.members) = (GroupState::Empty, 0);
    let coordinator = report.brokers.get_mut(&billing.coordinator).unwrap();
    coordinator.mirrors.entry("old".to_owned()).or_default().groups.push(MirroredGroup {
        topics: Vec::new(),
        group: billing.group.clone(),
        has_moved: false,
        has_source_members: true,
        waits_for: Some("it still has members at the source".to_owned()),
        problem: None,
    });
    report
}

/// The queue `mail`, which has records in each state in partition 2 of `orders`.
pub fn queue() -> QueueReport {
    let record = |offset, state| UnfinishedRecord { offset: Offset::new(offset), delivery_count: 1, state };
    let status = QueueStatus {
        start_offset: Offset::new(40),
        read_offset: Offset::new(60),
        high_watermark: Some(Offset::new(160)),
        ready: 5,
        locked: 1,
        delayed: 2,
        blocked: 3,
        oldest: vec![
            record(40, RecordState::Locked { member: "m-1".to_owned() }),
            record(41, RecordState::Delayed { until: TimestampMs::new(600_000) }),
        ],
        longest_key_queue: Some((Offset::new(41), 3)),
        dead_letters_written: 4,
        ..QueueStatus::default()
    };
    let partition = TopicPartition::new(TopicId::from_u128(1), PartitionId::new(2));
    QueueReport {
        group: GroupId::new("mail").unwrap(),
        coordinator: BrokerId::new(1),
        workers: 1,
        partitions: vec![QueuePartition {
            partition,
            status,
            full_for: None,
            dead_letters_fail_for: None,
            long_lock: None,
            longest_delay: None,
            deleted: None,
        }],
        recent: QueueCounters::default(),
        recent_time: Duration::ZERO,
        behind: None,
    }
}

fn add_topic(image: &mut ClusterImage, id: TopicId, name: &str, partitions: Vec<PartitionState>) {
    let name = TopicName::new(name).unwrap();
    let topic = TopicState::new(id, name, partitions, BTreeMap::new());
    image.replay(&Record::TopicCreated { topic }).unwrap();
}

fn broker(id: BrokerId) -> BrokerState {
    BrokerState {
        id,
        incarnation: IncarnationId::from_u128(id.get().into()),
        broker_epoch: BrokerEpoch::FIRST,
        client_endpoint: HostPort::new("10.0.0.1", 9092),
        internal_endpoint: HostPort::new("10.0.0.1", 9091),
        listeners: Vec::new(),
        partitions_max: None,
        feature_level: highwater_types::FeatureLevel::SUPPORTED,
        rack: None,
        fenced: false,
        shutting_down: false,
        drained: false,
        served_epoch: BrokerEpoch::FIRST,
        data_dirs: Default::default(),
        served_data_dirs: Default::default(),
        data_dir_lock: None,
        changed_at: None,
    }
}

/// The record at offset 7 of partition 2 of the topic `orders`.
pub fn record(key: Option<&[u8]>, value: Option<&[u8]>) -> ConsumerRecord {
    ConsumerRecord {
        topic: TopicName::new("orders").unwrap(),
        topic_id: highwater_client::TopicId::NIL,
        partition: PartitionId::new(2),
        offset: Offset::new(7),
        leader_epoch: LeaderEpoch::FIRST,
        timestamp: NOW,
        key: key.map(Bytes::copy_from_slice),
        value: value.map(Bytes::copy_from_slice),
        headers: Vec::new(),
    }
}

/// No registry and no `.proto` files.
pub fn no_schemas() -> Arc<highwater_schema::Schemas> {
    let sources = highwater_schema::SchemaSources::default();
    Arc::new(
        highwater_schema::Schemas::load(sources, highwater_env::Env::real().net, crate::DECODED_BYTES_MAX).unwrap(),
    )
}

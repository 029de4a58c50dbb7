//! A healthy cluster, and ways to break it.

use std::sync::Arc;
use std::time::Duration;

use highwater_diagnostics::*;
use highwater_metadata::*;
use highwater_types::*;

/// 2013-01-01 10:00:00 UTC.
pub const NOW: TimestampMs = TimestampMs::new(1_357_034_400_000);

pub fn ago(seconds: i64) -> TimestampMs {
    TimestampMs::new(NOW.get() - seconds * 1000)
}

pub fn b(id: u32) -> BrokerId {
    BrokerId::new(id)
}

pub fn name(topic: &str) -> TopicName {
    TopicName::new(topic).unwrap()
}

pub fn group_id(id: &str) -> GroupId {
    GroupId::new(id).unwrap()
}

/// A cluster of which tests change the report.
pub struct Fixture {
    pub report: ClusterReport,
}

impl Fixture {
    /// Creates a cluster with 3 controllers. Its topics have one partition for each list of replicas, and the first
    /// replica leads.
    pub fn new(brokers: u32, topics: &[(&str, &[&[u32]])]) -> Self {
        let mut image = ClusterImage::default();
        for id in 1..=3 {
            let id = ControllerId::new(id);
            let endpoint = HostPort::new(format!("hw-{id}"), 9093);
            image.controllers.insert(id, ControllerState { id, endpoint });
        }
        for id in 1..=brokers {
            image.brokers.insert(b(id), broker(id));
        }
        for (id, (topic, partitions)) in (1..).zip(topics) {
            let partition = |replicas: &&[u32]| {
                let replicas: Vec<BrokerId> = replicas.iter().copied().map(b).collect();
                PartitionState::new(replicas.clone(), replicas)
            };
            let partitions = partitions.iter().map(partition).collect();
            let id = TopicId::from_u128(id);
            image.topics.insert(id, Arc::new(TopicState::new(id, name(topic), partitions, [].into())));
        }
        // Reading the image from a snapshot adds the index of the topics' names.
        let image = Arc::new(ClusterImage::from_json(&image.to_json()).unwrap());
        let controller = |id| ControllerReport {
            id: ControllerId::new(id),
            is_voter: true,
            is_unreachable: false,
            unreachable_for: None,
            balancer_pause: None,
            certificates: Vec::new(),
            tls: highwater_types::TlsStatus::default(),
        };
        let report = ClusterReport {
            now: NOW,
            image,
            active_controller: Some(ControllerId::new(1)),
            controllers: (1..=3).map(controller).collect(),
            brokers: (1..=brokers).map(|id| (b(id), response())).collect(),
            groups: Vec::new(),
            queues: Vec::new(),
        };
        Self { report }
    }

    /// Creates a cluster with 3 brokers and the topic `payments`, of which each broker leads 4 partitions.
    pub fn with_payments() -> Self {
        let replicas: [&[u32]; 3] = [&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]];
        Self::new(3, &[("payments", &replicas.repeat(4))])
    }

    pub fn image(&mut self) -> &mut ClusterImage {
        Arc::make_mut(&mut self.report.image)
    }

    pub fn topic(&mut self, topic: &str) -> &mut TopicState {
        let id = self.report.image.topic_by_name(topic).unwrap().id;
        Arc::make_mut(self.image().topics.get_mut(&id).unwrap())
    }

    pub fn partition_id(&self, topic: &str, partition: u32) -> TopicPartition {
        TopicPartition::new(self.report.image.topic_by_name(topic).unwrap().id, PartitionId::new(partition))
    }

    pub fn broker(&mut self, id: u32) -> &mut BrokerReport {
        self.report.brokers.get_mut(&b(id)).unwrap()
    }

    pub fn configure_group(&mut self, group: &str, configs: &[(&str, &str)]) {
        let configs = configs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        self.image().replay(&Record::GroupConfigured { group: group_id(group), configs, creator: None }).unwrap();
    }

    pub fn add_event(&mut self, at: TimestampMs, kind: EventKind) {
        Arc::make_mut(&mut self.image().events).push_back(Event { at, kind });
    }

    /// Fences a broker, as the controllers do.
    pub fn fence(&mut self, id: u32, cause: FenceCause, at: TimestampMs) {
        self.report.brokers.remove(&b(id));
        self.add_event(at, EventKind::BrokerFenced { broker: b(id), cause, unheard_ms: None });
        let state = self.image().brokers.get_mut(&b(id)).unwrap();
        state.fenced = true;
        state.shutting_down = cause == FenceCause::Stopped;
        state.changed_at = Some(at);
        let topics: Vec<TopicName> = self.report.image.topics.values().map(|topic| topic.name.clone()).collect();
        for topic in topics {
            for partition in &mut self.topic(topic.as_str()).partitions {
                leave_isr(partition, id, at);
            }
        }
    }

    /// Returns the code and the whole text of each finding.
    pub fn texts(&self) -> Vec<String> {
        find(&self.report).iter().map(|finding| format!("{}: {}", finding.code, finding.to_text(NOW))).collect()
    }

    /// Asserts that there is exactly one finding, and that its code and text contain `expected`.
    #[track_caller]
    pub fn assert_says(&self, expected: &str) {
        let texts = self.texts();
        assert!(matches!(&texts[..], [text] if text.contains(expected)), "{texts:#?}");
    }

    /// Asserts that there is exactly one finding, with this code and this text.
    pub fn assert_finds(&self, expected: &str) {
        assert_eq!(self.texts(), [expected]);
    }
}

/// Takes a replica out of the in-sync replicas. `min.insync.replicas` is 2.
pub fn leave_isr(partition: &mut PartitionState, broker: u32, at: TimestampMs) {
    if !partition.isr.contains(&b(broker)) {
        return;
    }
    partition.isr.retain(|id| *id != b(broker));
    if partition.isr.len() < partition.replicas.len().min(2) {
        partition.elr.push(b(broker));
    }
    if partition.leader() == Some(b(broker)) {
        partition.leadership = partition.isr.first().copied().into();
    }
    partition.changed_at = Some(at);
}

fn broker(id: u32) -> BrokerState {
    let broker_epoch = BrokerEpoch::new(i64::from(id));
    BrokerState {
        id: b(id),
        incarnation: IncarnationId::NIL,
        broker_epoch,
        client_endpoint: HostPort::new(format!("hw-{id}"), 9092),
        internal_endpoint: HostPort::new(format!("hw-{id}"), 9091),
        listeners: Vec::new(),
        partitions_max: None,
        feature_level: highwater_types::FeatureLevel::SUPPORTED,
        rack: None,
        fenced: false,
        shutting_down: false,
        drained: false,
        served_epoch: broker_epoch,
        data_dirs: Default::default(),
        served_data_dirs: Default::default(),
        data_dir_lock: None,
        changed_at: Some(ago(3 * 3600)),
    }
}

fn response() -> BrokerReport {
    let dir = DataDirReport {
        path: "/data".to_owned(),
        total_bytes: 50 << 30,
        free_bytes: 30 << 30,
        fsync_p99: Some(Duration::from_millis(12)),
        ..DataDirReport::default()
    };
    BrokerReport { data_dirs: vec![dir], connections: 12, ..BrokerReport::default() }
}

//! A controller without Raft: it decides a command and replays its records immediately.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use highwater_metadata::*;
use highwater_types::*;

pub fn b(id: u32) -> BrokerId {
    BrokerId::new(id)
}

pub fn ids(ids: &[u32]) -> Vec<BrokerId> {
    ids.iter().copied().map(b).collect()
}

/// Returns the replicas whose condition has a property.
pub fn replicas_with(state: &PartitionState, has: impl Fn(ReplicaCondition) -> bool) -> Vec<BrokerId> {
    state.replicas.iter().copied().filter(|broker| has(state.condition(*broker))).collect()
}

#[derive(Clone)]
pub struct Cluster {
    pub image: ClusterImage,
    /// The disks that the brokers have reported.
    pub disks: ClusterDisks,
    /// The feature levels that controllers have stated.
    pub controller_levels: BTreeMap<ControllerId, FeatureLevel>,
    pub unanswered_pings: Unreachable,
    pub disconnected: Vec<BrokerId>,
    pub partitions_max: u32,
    pub metadata_bytes_max: usize,
    pub incarnations: u128,
    pub seed: u64,
    /// The time of the next commands. `None`: their records get no time.
    pub now: Option<TimestampMs>,
}

pub fn strings(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
}

impl Cluster {
    /// Creates a cluster with `brokers` brokers that are registered and unfenced. Their ids start at 1.
    pub fn new(brokers: u32) -> Self {
        let mut cluster = Self {
            image: ClusterImage::default(),
            disks: ClusterDisks::default(),
            controller_levels: BTreeMap::new(),
            unanswered_pings: Unreachable::new(),
            disconnected: Vec::new(),
            partitions_max: u32::MAX,
            metadata_bytes_max: usize::MAX,
            incarnations: 0,
            seed: 7,
            now: None,
        };
        cluster.run(&NodeCommand::CreateCluster { cluster_id: Some("c".into()) }).unwrap();
        for id in 1..=brokers {
            cluster.register(id, None, false).unwrap();
            cluster.unfence(id);
        }
        cluster
    }

    /// Creates a cluster with a topic "t". Its only partition has replicas on all brokers, and broker 1 leads.
    /// It begins in leader epoch 0 like a topic of release 0.7.0, so the epoch is the number of changes of its leader.
    pub fn with_topic(brokers: u32, configs: &[(&str, &str)]) -> Self {
        let mut cluster = Self::new(brokers);
        cluster.create("t", vec![(1..=brokers).map(b).collect()], configs).unwrap();
        let id = cluster.topic_partition().topic;
        let state = &mut Arc::make_mut(cluster.image.topics.get_mut(&id).unwrap()).partitions[0];
        state.leader_epoch = LeaderEpoch::FIRST;
        state.first_epoch = LeaderEpoch::FIRST;
        cluster
    }

    /// Creates a topic on three brokers, which stop in the order 3, 2, 1. By default, the ELR is 1 and 2 then.
    pub fn after_outage(configs: &[(&str, &str)]) -> Self {
        let mut cluster = Self::with_topic(3, configs);
        for id in [3, 2, 1] {
            cluster.fence(id);
        }
        cluster
    }

    pub fn run(&mut self, command: &(impl Clone + Into<Command>)) -> Result<CommandResponse, CommandError> {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let inputs = DecisionInputs {
            disks: &self.disks,
            unanswered_pings: &self.unanswered_pings,
            disconnected: &self.disconnected,
            controller_levels: &self.controller_levels,
            cluster_partitions_max: self.partitions_max,
            metadata_bytes_max: self.metadata_bytes_max,
        };
        let mut decision = decide_with(&self.image, inputs, &command.clone().into(), self.seed)?;
        if let Some(now) = self.now {
            decision = decision.decided_at(&self.image, now);
        }
        self.image.replay_all(&decision.records).unwrap();
        Ok(decision.response)
    }

    pub fn create(
        &mut self,
        name: &str,
        assignments: Vec<Vec<BrokerId>>,
        configs: &[(&str, &str)],
    ) -> Result<CommandResponse, CommandError> {
        self.run(&AdminCommand::CreateTopic {
            name: name.into(),
            partitions: 0,
            replication_factor: 0,
            configs: strings(configs),
            assignments,
            validate_only: false,
        })
    }

    pub fn place(&mut self, name: &str, partitions: u32, rf: u32) -> Result<CommandResponse, CommandError> {
        self.run(&AdminCommand::CreateTopic {
            name: name.into(),
            partitions,
            replication_factor: rf,
            configs: BTreeMap::new(),
            assignments: vec![],
            validate_only: false,
        })
    }

    pub fn registration(&mut self, id: u32, clean: Option<BrokerEpoch>, had_storage: bool) -> Registration {
        self.incarnations += 1;
        Registration {
            broker: b(id),
            incarnation: IncarnationId::from_u128(self.incarnations),
            cluster_id: had_storage.then(|| "c".to_owned()),
            client_endpoint: HostPort::new("host", 9092),
            internal_endpoint: HostPort::new("host", 9092),
            listeners: Vec::new(),
            partitions_max: None,
            feature_level: FeatureLevel::SUPPORTED,
            rack: None,
            clean_shutdown: clean.is_some(),
            previous_broker_epoch: clean.unwrap_or(BrokerEpoch::NONE),
            data_dir_lock: None,
            data_dirs: Default::default(),
            known_metadata: KnownMetadata::default(),
        }
    }

    pub fn register(
        &mut self,
        id: u32,
        clean: Option<BrokerEpoch>,
        had_storage: bool,
    ) -> Result<CommandResponse, CommandError> {
        let registration = self.registration(id, clean, had_storage);
        self.run(&NodeCommand::RegisterBroker(registration))
    }

    /// Elects the preferred leaders of all partitions. Returns how many have another leader now.
    pub fn elect_preferred(&mut self) -> usize {
        let elect = AdminCommand::ElectLeaders { election: Election::Preferred, partitions: BTreeSet::new() };
        let Ok(CommandResponse::LeadersElected { partitions }) = self.run(&elect) else { panic!("no election") };
        partitions.iter().filter(|(_, outcome)| *outcome == ElectionOutcome::Elected).count()
    }

    pub fn epoch(&self, id: u32) -> BrokerEpoch {
        self.image.broker(b(id)).map_or(BrokerEpoch::NONE, |s| s.broker_epoch)
    }

    pub fn fence(&mut self, id: u32) {
        let broker_epoch = self.epoch(id);
        self.run(&NodeCommand::FenceBroker { broker: b(id), broker_epoch, reason: None }).unwrap();
    }

    pub fn unfence(&mut self, id: u32) {
        let broker_epoch = self.epoch(id);
        self.run(&NodeCommand::UnfenceBroker { broker: b(id), broker_epoch }).unwrap();
    }

    pub fn shut_down(&mut self, id: u32) {
        let broker_epoch = self.epoch(id);
        self.run(&NodeCommand::BeginControlledShutdown { broker: b(id), broker_epoch }).unwrap();
    }

    /// Starts a broker after it was killed: there is no marker of a clean shutdown, and the disks are the same.
    pub fn restart_unclean(&mut self, id: u32) {
        self.register(id, None, true).unwrap();
        self.unfence(id);
    }

    /// Starts a broker after a clean shutdown in its last epoch.
    pub fn restart_clean(&mut self, id: u32) {
        let epoch = self.epoch(id);
        self.register(id, Some(epoch), true).unwrap();
        self.unfence(id);
    }

    pub fn topic_partition(&self) -> TopicPartition {
        TopicPartition::new(self.image.topic_by_name("t").unwrap().id, PartitionId::new(0))
    }

    pub fn partition(&self) -> &PartitionState {
        self.image.partition(self.topic_partition()).unwrap()
    }

    pub fn leader(&self) -> Option<u32> {
        self.partition().leader().map(BrokerId::get)
    }

    pub fn proposal(&self, isr: &[u32]) -> AlterPartition {
        AlterPartition {
            partition: self.topic_partition(),
            leader_epoch: self.partition().leader_epoch,
            partition_epoch: self.partition().partition_epoch,
            new_isr: isr.iter().map(|id| IsrMember { broker: b(*id), broker_epoch: self.epoch(*id) }).collect(),
            recovered: true,
            inherited_epoch: None,
        }
    }

    pub fn propose(&mut self, proposal: AlterPartition) -> Result<AlteredPartition, CommandError> {
        let broker = self.partition().leader().unwrap();
        self.propose_as(broker.get(), proposal)
    }

    pub fn propose_as(&mut self, broker: u32, proposal: AlterPartition) -> Result<AlteredPartition, CommandError> {
        let broker_epoch = self.epoch(broker);
        let command = NodeCommand::AlterPartitions { broker: b(broker), broker_epoch, partitions: vec![proposal] };
        match self.run(&command)? {
            CommandResponse::PartitionsAltered { mut partitions } => partitions.remove(0).1,
            other => panic!("{other:?}"),
        }
    }

    pub fn set_isr(&mut self, isr: &[u32]) {
        let proposal = self.proposal(isr);
        self.propose(proposal).unwrap();
    }

    pub fn alter(&mut self, set: &[(&str, &str)], partitions: u32) -> Result<CommandResponse, CommandError> {
        self.run(&AdminCommand::AlterTopic {
            name: "t".into(),
            set_configs: strings(set),
            unset_configs: Default::default(),
            list_changes: Vec::new(),
            partitions,
            must_grow: false,
            assignments: Vec::new(),
            validate_only: false,
        })
    }

    /// Reports a log that starts at offset 0, and has stored no high watermark.
    pub fn report_end(&mut self, id: u32, last_epoch: i32, end: i64) {
        self.report_log(id, last_epoch, 0..end, 0);
    }

    pub fn report_log(&mut self, id: u32, last_epoch: i32, offsets: Range<i64>, high_watermark: i64) {
        let last_epoch = LeaderEpoch::new(last_epoch);
        let offsets = Offset::new(offsets.start)..Offset::new(offsets.end);
        self.report(id, PartitionLogEnd::new(self.topic_partition(), last_epoch, offsets, Offset::new(high_watermark)));
    }

    pub fn report_no_log(&mut self, id: u32) {
        self.report(id, PartitionLogEnd::without_log(self.topic_partition()));
    }

    fn report(&mut self, id: u32, end: PartitionLogEnd) {
        let ends = vec![end.read_in(self.partition().leader_epoch)];
        self.run(&NodeCommand::ReportLogEnds { broker: b(id), broker_epoch: self.epoch(id), ends }).unwrap();
    }

    /// Ends the wait of all elections that await a timeout, as the active controller does.
    pub fn time_out(&mut self) {
        self.run(&NodeCommand::TimeOutElections { partitions: self.image.elections_awaiting_timeout() }).unwrap();
    }

    pub fn report_unusable(&mut self, id: u32, unusable: bool, lost: bool) {
        self.report_copy(id, unusable, lost, false);
    }

    pub fn report_replica(&mut self, id: u32, report: ReplicaReport) {
        let replicas = vec![(self.topic_partition(), report)];
        self.run(&NodeCommand::ReportReplicas { broker: b(id), broker_epoch: self.epoch(id), replicas }).unwrap();
    }

    pub fn report_copy(&mut self, id: u32, unusable: bool, lost: bool, possibly_truncated: bool) {
        let availability = if unusable { Availability::Unusable } else { Availability::Online };
        let presence = if lost { LogPresence::Gone } else { LogPresence::AsKnown };
        self.report_replica(id, ReplicaReport { availability, presence, possibly_truncated });
    }

    /// Reports that a broker can't open its log.
    pub fn report_unopened(&mut self, id: u32) {
        self.report_replica(id, ReplicaReport { availability: Availability::Unopened, ..ReplicaReport::default() });
    }

    /// Reports that a starting broker's copy is missing with its data directory, or that it is back with it.
    pub fn report_data_dir(&mut self, id: u32, is_missing: bool) {
        let presence = if is_missing { LogPresence::Missing } else { LogPresence::Returned };
        self.report_replica(id, ReplicaReport { presence, ..ReplicaReport::default() });
    }

    /// Starts a broker whose copy was removed from disks that are there.
    pub fn restart_lost(&mut self, id: u32) {
        self.register(id, None, true).unwrap();
        self.report_unusable(id, false, true);
        self.unfence(id);
    }

    /// Starts a broker after an unclean stop. Recovery had to truncate its log where synced records may have been.
    pub fn restart_truncated(&mut self, id: u32) {
        self.register(id, None, true).unwrap();
        self.report_copy(id, false, false, true);
        self.unfence(id);
    }
}

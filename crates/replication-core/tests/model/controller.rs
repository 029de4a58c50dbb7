//! A controller without Raft: it passes each command to [`decide_with`], and keeps every version of the metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::{
    AdminCommand, AlterPartition, ClusterImage, Command, CommandError, CommandResponse, DecisionInputs, Election,
    IsrMember, NodeCommand, PartitionState, Record, decide_with,
};
use highwater_replication_core::{
    AliveBrokers, LeaderConfig, PartitionView, Proposal, ProposalOutcome, isr_error_outcome,
};
use highwater_types::{BrokerEpoch, BrokerId, ControllerId, TimestampMs, TopicPartition, UncleanElection};

use crate::steps::Setup;

pub const CLUSTER_ID: &str = "model";
pub const LAG_TIME_MAX: Duration = Duration::from_secs(3);
const TOPIC: &str = "orders";

/// A version of the metadata, with all that a replica takes from it.
#[derive(Debug)]
pub struct Metadata {
    /// The position among [`Controller::versions`].
    pub index: usize,
    pub image: ClusterImage,
    pub partition: TopicPartition,
    pub view: PartitionView,
    pub alive: AliveBrokers,
    pub config: LeaderConfig,
}

impl Metadata {
    /// Returns `None` before the topic is created.
    fn new(index: usize, image: &ClusterImage) -> Option<Self> {
        let (partition, state) = image.partitions().next()?;
        let view = PartitionView {
            replicas: state.replicas.clone(),
            replication_factor: state.replication_factor(),
            removing: state.removing.clone(),
            isr: state.isr.clone(),
            elr: state.elr.clone(),
            unusable: state.unusable_replicas(),
            missing: state.missing_replicas(),
            possibly_diverged: state.possibly_diverged_replicas(),
            leader: state.leader(),
            leader_epoch: state.leader_epoch,
            partition_epoch: state.partition_epoch,
            recovering: state.recovering,
            unclean_epoch: state.unclean.as_ref().map(|report| report.leader_epoch),
            has_abandoned_epochs: state.abandoned_epochs.as_ref().is_some_and(|all| all.end == state.leader_epoch),
        };
        let topic = image.topic(partition.topic)?.config();
        let min_insync = topic.min_insync_effective(view.replication_factor);
        let config = LeaderConfig::new(min_insync, topic.durability, LAG_TIME_MAX);
        Some(Self { index, image: image.clone(), partition, view, alive: Arc::new(image.active_brokers()), config })
    }

    pub fn state(&self) -> &PartitionState {
        self.image.partition(self.partition).unwrap()
    }
}

#[derive(Debug, Default)]
pub struct Controller {
    pub image: ClusterImage,
    /// All versions of the metadata since the topic was created, oldest first.
    pub versions: Vec<Rc<Metadata>>,
    pub disconnected: Vec<BrokerId>,
    terms: u64,
}

impl Controller {
    pub fn new() -> Self {
        let mut controller = Self::default();
        controller.begin_term();
        controller.execute(NodeCommand::CreateCluster { cluster_id: Some(CLUSTER_ID.to_owned()) }).unwrap();
        controller
    }

    pub fn newest(&self) -> &Rc<Metadata> {
        self.versions.last().unwrap()
    }

    pub fn execute(&mut self, command: impl Into<Command>) -> Result<CommandResponse, CommandError> {
        let command: Command = command.into();
        let inputs = DecisionInputs {
            disks: &Default::default(),
            unanswered_pings: &Default::default(),
            disconnected: &self.disconnected,
            controller_levels: &BTreeMap::new(),
            cluster_partitions_max: u32::MAX,
            metadata_bytes_max: usize::MAX,
        };
        let decision = decide_with(&self.image, inputs, &command, 1)?;
        if !decision.records.is_empty() {
            self.commit(&decision.records);
        }
        Ok(decision.response)
    }

    /// Goes back to an older version, as a controller does that starts from a backup.
    pub fn restore(&mut self, index: usize) {
        self.versions.truncate(index + 1);
        self.image = self.newest().image.clone();
        self.begin_term();
    }

    fn begin_term(&mut self) {
        self.terms += 1;
        self.commit(&[Record::TermBegan { id: self.terms, controller: ControllerId::new(1), at: TimestampMs::NONE }]);
    }

    fn commit(&mut self, records: &[Record]) {
        self.image.replay_all(records).unwrap();
        // No decision reads the events, and each version would copy them.
        self.image.events = Arc::default();
        self.versions.extend(Metadata::new(self.versions.len(), &self.image).map(Rc::new));
    }
}

/// Creates the topic, whose one partition has its replicas on the first brokers.
pub fn create_topic(setup: &Setup, brokers: &[BrokerId]) -> AdminCommand {
    let policy = match setup.unclean_election {
        UncleanElection::None => "none",
        UncleanElection::Balanced => "balanced",
        UncleanElection::Proactive => "proactive",
    };
    let mut configs = min_insync_config(setup.min_insync);
    configs.insert("durability".to_owned(), if setup.is_sync() { "sync" } else { "replicated" }.to_owned());
    configs.insert("unclean.leader.election".to_owned(), policy.to_owned());
    AdminCommand::CreateTopic {
        name: TOPIC.to_owned(),
        partitions: 0,
        replication_factor: 0,
        configs,
        assignments: vec![brokers[..setup.replicas].to_vec()],
        validate_only: false,
    }
}

pub fn set_min_insync(replicas: usize) -> AdminCommand {
    AdminCommand::AlterTopic {
        name: TOPIC.to_owned(),
        set_configs: min_insync_config(replicas),
        unset_configs: BTreeSet::new(),
        list_changes: Vec::new(),
        partitions: 0,
        must_grow: false,
        assignments: Vec::new(),
        validate_only: false,
    }
}

fn min_insync_config(replicas: usize) -> BTreeMap<String, String> {
    BTreeMap::from([("min.insync.replicas".to_owned(), replicas.to_string())])
}

/// Moves the partition to `target`; `None` cancels the current move.
pub fn reassign(partition: TopicPartition, target: Option<Vec<BrokerId>>) -> AdminCommand {
    AdminCommand::ReassignPartitions {
        partitions: vec![(partition, target)],
        allow_replication_factor_change: true,
        planned: Vec::new(),
    }
}

pub fn elect(partition: TopicPartition, election: Election) -> AdminCommand {
    AdminCommand::ElectLeaders { election, partitions: BTreeSet::from([partition]) }
}

pub fn propose(
    partition: TopicPartition,
    broker: BrokerId,
    broker_epoch: BrokerEpoch,
    proposal: &Proposal,
) -> NodeCommand {
    let Proposal { leader_epoch, partition_epoch, recovered, inherited_epoch, .. } = *proposal;
    let members = proposal.new_isr.iter();
    let new_isr =
        members.map(|member| IsrMember { broker: member.broker, broker_epoch: member.broker_epoch }).collect();
    let partitions =
        vec![AlterPartition { partition, leader_epoch, partition_epoch, new_isr, recovered, inherited_epoch }];
    NodeCommand::AlterPartitions { broker, broker_epoch, partitions }
}

/// Returns what the response to [`propose`] means for the leader.
pub fn proposal_outcome(response: Result<CommandResponse, CommandError>) -> ProposalOutcome {
    let altered = response.and_then(|response| match response {
        CommandResponse::PartitionsAltered { mut partitions } => partitions.remove(0).1,
        other => panic!("a proposal has the response {other:?}"),
    });
    match altered {
        Ok(altered) => ProposalOutcome::Accepted { partition_epoch: altered.partition_epoch },
        Err(error) => isr_error_outcome(error.code()),
    }
}

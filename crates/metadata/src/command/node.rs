//! The commands of brokers and controllers.

use std::collections::BTreeSet;
use std::ops::Range;

use highwater_types::{
    BrokerEpoch, BrokerId, ControllerId, FeatureLevel, HostPort, IncarnationId, LeaderEpoch, MetadataVersion, Offset,
    PartitionEpoch, TopicId, TopicPartition,
};
use serde::{Deserialize, Serialize};

use crate::copies_found::DataDirPaths;
use crate::decide::Unreachable;
use crate::event::FenceReason;
use crate::history::MetadataHistory;
use crate::image::NamedEndpoint;
use crate::mirror::MirrorUpdate;
use crate::replica_condition::ReplicaReport;
use crate::tier::TierCommit;

/// A change that follows from the brokers' sessions and reports, or from the membership of the controllers' quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum NodeCommand {
    /// Creates the cluster, once. Without an id, one is made from the seed.
    CreateCluster {
        cluster_id: Option<String>,
    },
    /// Registers a broker and gives it a broker epoch. The same process gets the same epoch again. A new process starts
    /// fenced.
    RegisterBroker(Registration),
    /// The broker is gone: it leaves every ISR, and its partitions get other leaders. Changes nothing if the broker is
    /// fenced already.
    FenceBroker {
        broker: BrokerId,
        broker_epoch: BrokerEpoch,
        /// Why the broker counts as gone. `None`: not known.
        reason: Option<FenceReason>,
    },
    /// The broker has received the metadata, and has reported what it can't serve. It may lead from now on.
    UnfenceBroker {
        broker: BrokerId,
        broker_epoch: BrokerEpoch,
    },
    /// Moves leadership away from the broker, and takes it out of every ISR that has another active member.
    BeginControlledShutdown {
        broker: BrokerId,
        broker_epoch: BrokerEpoch,
    },
    AlterPartitions {
        broker: BrokerId,
        broker_epoch: BrokerEpoch,
        partitions: Vec<AlterPartition>,
    },
    /// Moves the leadership of partitions whose leader is cut off from its followers ([`crate::cut_off_partitions`]).
    /// Partitions for which that is not true any more are skipped.
    LeaveCutLeaders {
        unreachable: Unreachable,
        partitions: BTreeSet<TopicPartition>,
    },
    /// Moves leadership away from a broker that has lost its link to another broker, where other replicas can take
    /// over.
    LeaveIsolatedBroker {
        broker: BrokerId,
    },
    /// Reports where logs end, for elections that wait for it ([`crate::ClusterImage::awaits_log_end`]). Other
    /// partitions are skipped, and so are [outdated reports](PartitionLogEnd#structfield.read_in).
    ReportLogEnds {
        broker: BrokerId,
        broker_epoch: BrokerEpoch,
        ends: Vec<PartitionLogEnd>,
    },
    /// Ends the wait of elections ([`crate::ClusterImage::elections_awaiting_timeout`]). A partition that is in another
    /// leader epoch by now is skipped.
    TimeOutElections {
        partitions: Vec<(TopicPartition, LeaderEpoch)>,
    },
    /// Reports every replica that the broker can't serve now, or whose log is not what the controllers expect. A
    /// replica that was reported before and is missing here can be served again.
    ReportReplicas {
        broker: BrokerId,
        broker_epoch: BrokerEpoch,
        replicas: Vec<(TopicPartition, ReplicaReport)>,
    },
    /// Reports partitions that the broker should lead, but whose logs know a later leader epoch than the metadata.
    /// Other partitions are skipped.
    ReportLaterEpochs {
        broker: BrokerId,
        broker_epoch: BrokerEpoch,
        epochs: Vec<(TopicPartition, LeaderEpoch)>,
    },
    /// Changes nothing. The response has a metadata version that was the newest at some moment after the command was
    /// sent, because a quorum confirms the active controller first (Raft's read index).
    ConfirmMetadata {
        broker: BrokerId,
        broker_epoch: BrokerEpoch,
    },
    /// Gives the broker a block of producer ids that nobody else gets. Each request gets another block.
    AllocateProducerIds {
        broker: BrokerId,
        broker_epoch: BrokerEpoch,
    },
    /// Changes the tiers of partitions that the broker leads.
    CommitTiers {
        broker: BrokerId,
        broker_epoch: BrokerEpoch,
        commits: Vec<TierCommit>,
    },
    /// Allows the sender to delete the objects that it has listed for a [`crate::Purge`], or reports that they are
    /// deleted.
    AdvancePurge {
        topic: TopicId,
        since: MetadataVersion,
        is_complete: bool,
    },
    /// Chooses [`crate::Backups::generation`], unless the cluster has one.
    BeginBackups,
    /// Replaces [`crate::Backups::last_catalog`] by `next`, unless it is later than `previous`.
    RegisterCatalog {
        previous: Option<crate::CatalogRegistration>,
        next: crate::CatalogRegistration,
    },
    /// A restored partition has committed all records of its source's snapshot, and has a snapshot of its own.
    ReleaseSnapshot(TopicPartition),
    /// Pauses retention and compaction, because the active controller knows that changes may have been lost.
    PauseDeletion,
    UpdateMirror {
        name: String,
        update: MirrorUpdate,
    },
    /// Adds a controller, or changes its endpoint.
    AddController {
        controller: ControllerId,
        endpoint: HostPort,
    },
    RemoveController {
        controller: ControllerId,
    },
}

/// A broker's request to register.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    pub broker: BrokerId,
    /// A random id that the process chose when it started.
    pub incarnation: IncarnationId,
    /// The cluster id on the broker's disks; `None` if the disks are new and hold nothing.
    pub cluster_id: Option<String>,
    pub client_endpoint: HostPort,
    pub internal_endpoint: HostPort,
    /// The addresses of further listeners.
    pub listeners: Vec<NamedEndpoint>,
    /// The number of partitions for which the process has file descriptors; `None` if no limit is known.
    pub partitions_max: Option<u32>,
    /// The highest level that the broker's build supports.
    pub feature_level: FeatureLevel,
    pub rack: Option<String>,
    /// The process before this one shut down cleanly, with all its data on disk. This counts only if
    /// `previous_broker_epoch` proves it.
    pub clean_shutdown: bool,
    /// The broker epoch in the marker of the clean shutdown; [`BrokerEpoch::NONE`] if there is no marker.
    pub previous_broker_epoch: BrokerEpoch,
    /// The identity of the locked file in the data directory, as the running kernel names it. If two processes state
    /// the same identity, both have held the same lock, so the older process is gone. `None` if the identity proves
    /// nothing, as on network file systems.
    pub data_dir_lock: Option<String>,
    /// All data directories of the process (KIP-858).
    pub data_dirs: DataDirPaths,
    pub known_metadata: KnownMetadata,
}

impl Registration {
    /// Returns the registration of a process of this build that has new disks, and one address for clients and nodes.
    pub fn new(broker: BrokerId, incarnation: IncarnationId, endpoint: HostPort) -> Self {
        Self {
            broker,
            incarnation,
            cluster_id: None,
            client_endpoint: endpoint.clone(),
            internal_endpoint: endpoint,
            listeners: Vec::new(),
            partitions_max: None,
            feature_level: FeatureLevel::SUPPORTED,
            rack: None,
            clean_shutdown: false,
            previous_broker_epoch: BrokerEpoch::NONE,
            data_dir_lock: None,
            data_dirs: DataDirPaths::new(),
            known_metadata: KnownMetadata::default(),
        }
    }
}

/// The metadata that a broker knows when it registers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KnownMetadata {
    /// The running process uses this metadata. If the controllers have another history, the process has to restart.
    InUse(MetadataHistory),
    /// The data directories remember this metadata from earlier runs. If the controllers have another history, their
    /// metadata was restored from an older copy.
    Remembered(Vec<MetadataHistory>),
}

impl Default for KnownMetadata {
    fn default() -> Self {
        Self::Remembered(Vec::new())
    }
}

/// A member of a proposed ISR.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsrMember {
    pub broker: BrokerId,
    /// The broker epoch that the member stated in its fetches. [`BrokerEpoch::NONE`] for the leader itself, and for a
    /// member of the current ISR that has not fetched yet.
    pub broker_epoch: BrokerEpoch,
}

/// A leader's proposal to change the ISR of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterPartition {
    pub partition: TopicPartition,
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the proposal is based on. At any other epoch the proposal is rejected (T13).
    pub partition_epoch: PartitionEpoch,
    pub new_isr: Vec<IsrMember>,
    /// The leader has recovered from an unclean election. Before it has, no other replica can join its ISR.
    pub recovered: bool,
    /// The whole ISR has the log with which the leader began, and that log ends in this epoch. See
    /// [`crate::PartitionState::abandoned_epochs`].
    pub inherited_epoch: Option<LeaderEpoch>,
}

/// The state of a partition after an accepted proposal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlteredPartition {
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    pub isr: Vec<BrokerId>,
}

/// The extent of a broker's log of one partition, for an election. [`crate::ReplicaLogEnd`] describes the fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionLogEnd {
    pub partition: TopicPartition,
    pub last_epoch: LeaderEpoch,
    pub log_start_offset: Offset,
    pub high_watermark: Offset,
    pub log_end_offset: Offset,
    /// The partition's leader epoch in the metadata that the broker had applied when it read the end.
    ///
    /// The report counts only in that epoch (T19, KIP-966). If the partition has had a leader since, the broker may
    /// truncate or replace its log for that leader, also after it has sent the report.
    pub read_in: LeaderEpoch,
}

impl PartitionLogEnd {
    /// Returns the report of a log with these offsets. No election counts it without [`Self::read_in`].
    pub const fn new(
        partition: TopicPartition,
        last_epoch: LeaderEpoch,
        offsets: Range<Offset>,
        high_watermark: Offset,
    ) -> Self {
        let Range { start: log_start_offset, end: log_end_offset } = offsets;
        Self { partition, last_epoch, log_start_offset, high_watermark, log_end_offset, read_in: LeaderEpoch::NONE }
    }

    /// Returns the report of a broker that has no log of the partition (see [`crate::LogSearch`]). Its end is -1.
    pub const fn without_log(partition: TopicPartition) -> Self {
        Self::new(partition, LeaderEpoch::NONE, Offset::ZERO..Offset::new(-1), Offset::ZERO)
    }

    /// Returns the report for the election that waits in this leader epoch.
    #[must_use]
    pub const fn read_in(self, leader_epoch: LeaderEpoch) -> Self {
        Self { read_in: leader_epoch, ..self }
    }

    /// Returns whether the broker has a log of the partition, which may be empty.
    pub fn has_log(&self) -> bool {
        self.log_end_offset >= Offset::ZERO
    }
}

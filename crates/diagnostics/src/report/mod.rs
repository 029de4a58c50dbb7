//! The state of a whole cluster at one moment, from which the findings follow.
//!
//! Brokers send each other their [`BrokerReport`] and [`CoordinatedGroups`] as JSON, also during a rolling upgrade. So
//! a field that is added after a release needs `#[serde(default)]`.

mod clients;
mod groups;
mod inspection;
mod mirror_losses;
mod mirrors;
mod queues;
mod tier;

use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::ClusterImage;
use highwater_types::{
    BrokerId, CertificateValidity, ControllerId, DataDirId, Offset, TimestampMs, TlsStatus, TopicId, TopicName,
    TopicPartition,
};
use serde::{Deserialize, Serialize};

pub use self::clients::{
    ClientErrorKind, ClientErrorReport, ClientName, ClientRates, ClientReport, Rejection, ResourceKind,
};
pub use self::groups::{Backlog, GroupPartition, GroupReport, GroupState, LostRecords};
pub use self::inspection::{Fetches, HotKey, Inspected, Inspection, RepeatedFetch, Unread};
pub use self::mirror_losses::{Omission, mirror_losses};
pub use self::mirrors::{MirrorReport, MirroredGroup, MirroredPartition, mirror_status};
pub use self::queues::{
    DeletedRecords, LongLock, LongestDelay, QueueBehind, QueuePartition, QueueReport, queue_backlog,
};
pub use self::tier::{BackupFailure, BackupTransfer, TierReport, is_upload_behind};
use crate::report_json::{known_entries, rate};

/// The metadata, and the reports of the nodes that have responded.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterReport {
    /// The cluster's time when the report was made.
    pub now: TimestampMs,
    /// The metadata, with the newest events in [`ClusterImage::events`].
    pub image: Arc<ClusterImage>,
    /// `None`: no controller is active, so nothing can be changed and no leader can be elected.
    pub active_controller: Option<ControllerId>,
    pub controllers: Vec<ControllerReport>,
    /// The reports of the brokers that have responded. If a broker is unfenced and has no report here, the broker that
    /// collected the reports can't reach it.
    pub brokers: BTreeMap<BrokerId, BrokerReport>,
    /// The consumer groups.
    pub groups: Vec<GroupReport>,
    pub queues: Vec<QueueReport>,
}

/// The groups that one broker coordinates.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CoordinatedGroups {
    /// The consumer groups.
    pub groups: Vec<GroupReport>,
    pub queues: Vec<QueueReport>,
}

impl ClusterReport {
    /// Returns the queue with this group id.
    pub fn queue(&self, id: &str) -> Option<&QueueReport> {
        self.queues.iter().find(|queue| queue.group.as_str() == id)
    }

    /// Returns whether groups may be missing in this report, because a coordinator has no leader, does not respond or
    /// is not loaded.
    pub fn lacks_groups(&self) -> bool {
        let Some(topic) = self.image.topic_by_name(highwater_types::GROUPS_TOPIC) else { return false };
        let mut coordinators = topic.partitions.iter().map(|state| self.brokers.get(&state.leader()?));
        coordinators.any(|report| report.is_none_or(|report| report.lacks_groups || report.unwatched_groups > 0))
    }

    /// Returns whether other nodes reach the broker and the controller under the same host name.
    pub(crate) fn shares_host(&self, broker: &highwater_metadata::BrokerState, controller: ControllerId) -> bool {
        self.image
            .controllers
            .get(&controller)
            .is_some_and(|state| state.endpoint.host == broker.internal_endpoint.host)
    }

    /// Returns the size and the traffic of a topic on all brokers together.
    pub fn topic_activity(&self, topic: TopicId) -> TopicActivity {
        let mut total = TopicActivity::default();
        self.brokers.values().filter_map(|broker| broker.topics.get(&topic)).for_each(|activity| total += activity);
        total
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControllerReport {
    pub id: ControllerId,
    /// The controller votes on changes of the metadata. `false`: it is a learner, which only receives them.
    pub is_voter: bool,
    pub is_unreachable: bool,
    /// The time for which the controller has not responded to the other controllers. `None`: not known.
    pub unreachable_for: Option<Duration>,
    /// The reason for which the active controller has paused automatic balancing. `None`: it reports no pause.
    pub balancer_pause: Option<String>,
    /// The certificates and CAs that the controller uses. Empty if it has not responded.
    pub certificates: Vec<CertificateValidity>,
    pub tls: TlsStatus,
}

/// A broker's report about itself and the partitions that it leads.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct BrokerReport {
    /// The version of Highwater that the broker runs.
    #[serde(default)]
    pub version: String,
    pub data_dirs: Vec<DataDirReport>,
    /// The topics of which the broker has replicas.
    pub topics: BTreeMap<TopicId, TopicActivity>,
    /// Replicas on other brokers that lack records of partitions that this broker leads.
    pub lagging: Vec<LaggingReplica>,
    /// Partitions without a usable leader, of which this broker still has a log that it no longer uses.
    pub kept_logs: Vec<TopicPartition>,
    /// The directories of the logs that the broker has quarantined, in partitions that have had an unclean election.
    pub quarantined_logs: Vec<(TopicPartition, String)>,
    /// The broker's replicas that have failed a safety check.
    pub halted: Vec<HaltedReplica>,
    /// The broker's replicas that have corrupt records.
    pub corrupt: Vec<CorruptReplica>,
    /// The number of new logs that the broker is creating. It serves none of them before all exist.
    pub logs_being_created: u64,
    /// The broker's part of each mirror, by the mirror's name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub mirrors: BTreeMap<String, MirrorReport>,
    /// Transactions that have been open for `broker.progress_time_max_ms`, in partitions that this broker leads.
    pub open_transactions: Vec<OpenTransaction>,
    /// Clients whose requests the broker has rejected or delayed in the last 10 minutes, those with the most such
    /// requests first.
    #[serde(deserialize_with = "known_entries")]
    pub client_errors: Vec<ClientErrorReport>,
    /// The traffic of the last 15 minutes, the oldest sample first. The samples are equally far apart.
    pub traffic: Vec<TrafficSample>,
    /// 99 % of the produce requests of the last minute completed within this time. `None`: there were none.
    pub produce_p99: Option<Duration>,
    /// The number of open connections of clients.
    pub connections: u64,
    /// The certificates and CAs that the broker uses.
    pub certificates: Vec<CertificateValidity>,
    pub tls: TlsStatus,
    /// Internal topics that clients need now, and that this broker can't create, with the reason.
    pub uncreated_topics: Vec<(TopicName, String)>,
    /// The settings of the broker's process that differ from their defaults, as a map from name to value.
    pub changed_settings: BTreeMap<String, String>,
    /// The clients of the last minutes: those with errors first, then the busiest ones.
    pub clients: Vec<ClientReport>,
    /// The usual and the current duration of produce requests. `None`: there are too few requests to tell.
    pub produce_median: Option<Median>,
    /// The time for which the broker's tasks wait for a CPU. All durations that the broker measures include such waits.
    #[serde(default)]
    pub cpu_wait_median: Option<Median>,
    /// 99 % of these waits in the last minute took at most this time.
    #[serde(default)]
    pub cpu_wait_p99: Option<Duration>,
    /// The results of this broker's pings of the other brokers.
    pub links: BTreeMap<BrokerId, Link>,
    /// The oldest open transactions that this broker coordinates.
    pub coordinated_transactions: Vec<CoordinatedTransaction>,
    /// The limits on connections, and how much of them is used.
    pub limits: Vec<LimitUse>,
    /// The number of producer states in all replicas.
    pub producers: u64,
    /// The number of them that fit into the broker's memory. 0: not stated.
    pub producers_max: u64,
    /// The broker's clock minus the cluster's time, in milliseconds.
    pub clock_offset_ms: i64,
    /// Some or all of this broker's groups were not described in time, or their coordinator is not loaded.
    pub lacks_groups: bool,
    /// The number of this broker's groups that are not described, because its memory for their lag is full.
    #[serde(default)]
    pub unwatched_groups: u64,
    pub tier: TierReport,
}

/// The median duration of an operation, as far as the buckets of a histogram show it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Median {
    /// At least half of the operations of the last seconds took longer than this.
    pub above: Duration,
    /// At least half of them took at most this time.
    pub within: Duration,
    /// The lowest value that `within` has had in the last hour.
    pub usual: Duration,
}

/// The state of the network from one broker to another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Link {
    /// The shortest of the last round trips.
    RoundTrip(Duration),
    /// The last ping has got no response.
    Unanswered,
}

/// An open transaction, as its coordinator knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatedTransaction {
    pub transactional_id: String,
    pub producer_id: i64,
    pub started_at: TimestampMs,
    /// The producer's `transaction.timeout.ms`.
    pub timeout: Duration,
}

/// A limit on connections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitUse {
    /// The name of the setting, as in `limits.connections_max`.
    pub setting: String,
    pub used: u64,
    pub max: u64,
    /// The address with the most connections, and their number.
    pub largest: (String, u64),
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DataDirReport {
    pub path: String,
    pub id: DataDirId,
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// `broker.disk_reserve_bytes`.
    pub reserve_bytes: u64,
    /// The broker rejects writes, because too little space is left, or was left until some seconds ago.
    pub is_full: bool,
    /// Why the data directory is offline. `None`: it is in use.
    pub error: Option<String>,
    /// 99 % of the fsyncs of the last minute took at most this time. `None`: there were none.
    pub fsync_p99: Option<Duration>,
    /// `None`: there are too few fsyncs to tell.
    pub fsync_median: Option<Median>,
    /// Time since the scrubber has completed a full pass, or else since its first pass began.
    pub scrub_age: Duration,
    /// `broker.scrub_interval_ms`. Zero: the scrubber is off.
    pub scrub_interval: Duration,
}

/// The size and the traffic of a topic on one broker. Rates are those of the last 30 seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct TopicActivity {
    /// The bytes of all replicas on this broker.
    pub replica_bytes: u64,
    /// The bytes of the partitions that this broker leads, on its disks.
    pub led_bytes: u64,
    /// The bytes of these partitions that are only in the bucket.
    pub bucket_only_bytes: u64,
    /// The number of offsets from the log starts of these partitions to their high watermarks. `None`: the broker leads
    /// none.
    pub led_records: Option<u64>,
    #[serde(deserialize_with = "rate")]
    pub bytes_in_per_second: f64,
    #[serde(deserialize_with = "rate")]
    pub records_in_per_second: f64,
    #[serde(deserialize_with = "rate")]
    pub bytes_out_per_second: f64,
    #[serde(deserialize_with = "rate")]
    pub records_out_per_second: f64,
}

impl TopicActivity {
    /// Returns the size of the records, wherever they are stored. Each record counts once.
    pub const fn size_bytes(&self) -> u64 {
        self.led_bytes + self.bucket_only_bytes
    }
}

/// Adds up the activity of several brokers or topics.
impl AddAssign<&TopicActivity> for TopicActivity {
    fn add_assign(&mut self, other: &TopicActivity) {
        self.replica_bytes += other.replica_bytes;
        self.led_bytes += other.led_bytes;
        self.bucket_only_bytes += other.bucket_only_bytes;
        if let Some(records) = other.led_records {
            *self.led_records.get_or_insert(0) += records;
        }
        self.bytes_in_per_second += other.bytes_in_per_second;
        self.records_in_per_second += other.records_in_per_second;
        self.bytes_out_per_second += other.bytes_out_per_second;
        self.records_out_per_second += other.records_out_per_second;
    }
}

/// A replica that lacks records which its leader has. The leader reports it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LaggingReplica {
    pub partition: TopicPartition,
    pub broker: BrokerId,
    pub missing_records: u64,
    /// The number of records by which the gap shrinks in a second. Negative: it grows. `None`: not known yet.
    pub catch_up_rate: Option<f64>,
    /// The time for which the replica has lacked records. `None`: since this leader was elected.
    pub behind_for: Option<Duration>,
}

/// A replica with corrupt records. Its own broker reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorruptReplica {
    pub partition: TopicPartition,
    /// The first offset of the first corrupt range.
    pub start: Offset,
    /// The offset after that range.
    pub end: Offset,
}

/// A replica that is offline because a safety check has failed. Its own broker reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HaltedReplica {
    pub partition: TopicPartition,
    pub directory: String,
    /// The text of the [`Violation`](highwater_types::invariant::Violation).
    pub reason: String,
}

/// A transaction that keeps `read_committed` consumers from reading further.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenTransaction {
    pub partition: TopicPartition,
    pub producer_id: i64,
    /// The offset of the transaction's first record. `read_committed` consumers stop there.
    pub first_offset: Offset,
    /// The transaction may have been open for longer, because another broker may have led the partition before.
    pub open_for: Duration,
    /// The transaction has been open for longer than any producer may ask for. So no coordinator knows it any more that
    /// could end it.
    pub is_abandoned: bool,
    /// The producer has written to the partition within half of `broker.progress_time_max_ms`, by its timestamps.
    pub is_written: bool,
    /// The committed records that consumers do not see for this reason.
    pub held_records: u64,
}

/// The traffic between the broker and its clients during one interval.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct TrafficSample {
    /// The end of the interval.
    pub at: TimestampMs,
    #[serde(deserialize_with = "rate")]
    pub bytes_in_per_second: f64,
    #[serde(deserialize_with = "rate")]
    pub bytes_out_per_second: f64,
}

//! The state that the broker reports in its heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_metadata::{
    Availability, BrokerDisks, BrokerTraffic, ClusterImage, LogPresence, PartitionLogEnd, ReplicaReport,
};
use highwater_proto::internal::{self, BrokerHeartbeat, LaterEpoch, LogEnd};
use highwater_types::{BrokerId, LeaderEpoch, MetadataVersion, TopicPartition};

/// The state to report. [`ClusterLink`](super::ClusterLink) has a method for each field, which explains it.
#[derive(Debug, Default)]
pub(super) struct HeartbeatReport {
    pub applied: MetadataVersion,
    pub wants_shutdown: bool,
    pub replicas: BTreeMap<TopicPartition, ReplicaReport>,
    pub unreachable: BTreeSet<BrokerId>,
    pub unanswered_pings: BTreeSet<BrokerId>,
    /// The latest leader epoch of each log that this broker should lead in an earlier one. The controllers' metadata
    /// does not know these epochs.
    pub later_epochs: BTreeMap<TopicPartition, LeaderEpoch>,
    pub log_ends: BTreeMap<TopicPartition, PartitionLogEnd>,
    /// `None`: not measured yet. The session adds them to a heartbeat only if the controller does not know them.
    pub disks: Option<Arc<BrokerDisks>>,
    /// The traffic of the partitions that this broker leads. `None`: not measured yet.
    pub traffic: Option<Arc<BrokerTraffic>>,
}

impl HeartbeatReport {
    /// Returns the next heartbeat. Forgets the log ends that no election waits for any more, as `image` shows.
    pub(super) fn heartbeat(&mut self, image: &ClusterImage, me: BrokerId) -> BrokerHeartbeat {
        self.log_ends.retain(|tp, _| image.awaits_log_end(*tp, me));
        let log_ends = self.log_ends.values().map(|end| LogEnd {
            partition: Some(end.partition.into()),
            last_epoch: end.last_epoch.get(),
            log_end_offset: end.log_end_offset.get(),
            log_start_offset: end.log_start_offset.get(),
            high_watermark: end.high_watermark.get(),
            read_in: end.read_in.get(),
        });
        BrokerHeartbeat {
            metadata_version: self.applied.get(),
            wants_shutdown: self.wants_shutdown,
            log_ends: log_ends.collect(),
            replicas: self.replicas.iter().map(replica_report).collect(),
            unreachable: self.unreachable.iter().map(|leader| leader.get()).collect(),
            unanswered_pings: self.unanswered_pings.iter().map(|broker| broker.get()).collect(),
            later_epochs: self.later_epochs.iter().map(later_epoch).collect(),
            ..BrokerHeartbeat::default()
        }
    }
}

fn later_epoch((tp, epoch): (&TopicPartition, &LeaderEpoch)) -> LaterEpoch {
    LaterEpoch { partition: Some((*tp).into()), leader_epoch: epoch.get() }
}

fn replica_report((tp, report): (&TopicPartition, &ReplicaReport)) -> internal::ReplicaReport {
    use internal::replica_report as wire;
    let availability = match report.availability {
        Availability::Online => wire::Availability::Online,
        Availability::Unusable => wire::Availability::Unusable,
        Availability::Unopened => wire::Availability::Unopened,
        Availability::Unrepairable => wire::Availability::Unrepairable,
        Availability::Unreadable => wire::Availability::Unreadable,
    };
    let presence = match report.presence {
        LogPresence::AsKnown => wire::Presence::AsKnown,
        LogPresence::Missing => wire::Presence::Missing,
        LogPresence::Gone => wire::Presence::Gone,
        LogPresence::Returned => wire::Presence::Returned,
    };
    internal::ReplicaReport {
        partition: Some((*tp).into()),
        availability: availability.into(),
        presence: presence.into(),
        possibly_truncated: report.possibly_truncated,
    }
}

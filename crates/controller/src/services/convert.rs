//! Converts messages to and from the types of `highwater-metadata`.

use highwater_metadata::{
    AlterPartition, AlteredPartition, Availability, BrokerDisks, BrokerTraffic, CommandError, DataDirPaths,
    DataDirSpace, IsrMember, KnownMetadata, LogPresence, MetadataHistory, MetadataTerm, NamedEndpoint, PartitionLogEnd,
    Registration, ReplicaReport,
};
use highwater_proto::internal::{self, AlterPartitionResult, BrokerHeartbeat, RegisterBroker, TopicIdPartition};
use highwater_proto::{PartitionKey, ProtocolError, v1};
use highwater_types::{
    BrokerEpoch, BrokerId, DataDirId, FeatureLevel, HostPort, IncarnationId, LeaderEpoch, MetadataVersion, Offset,
    PartitionEpoch, TopicPartition,
};

use crate::active::Heartbeat;

type Result<T> = std::result::Result<T, ProtocolError>;

/// The most partitions that a message may name. No broker has more.
const PARTITIONS_MAX: usize = 200_000;
/// The most listeners of a broker.
const LISTENERS_MAX: usize = 32;
/// The most data directories of a broker. It states at most one history of the metadata for each of them.
const DATA_DIRS_MAX: usize = 1_000;
/// The most terms of active controllers in one history.
const TERMS_MAX: usize = 1_000;
/// The most brokers in one history.
const BROKERS_MAX: usize = 1_000;

pub(super) fn registration(message: RegisterBroker) -> Result<Registration> {
    let incarnation = IncarnationId::from_slice(&message.incarnation_id).filter(|id| !id.is_nil());
    let endpoint =
        |endpoint: Option<v1::Endpoint>, field| endpoint.ok_or(ProtocolError::Missing(field)).and_then(endpoint_of);
    Ok(Registration {
        broker: BrokerId::new(message.broker_id),
        incarnation: incarnation.ok_or(ProtocolError::Missing("incarnation_id (16 bytes, not all zero)"))?,
        cluster_id: Some(message.cluster_id).filter(|id| !id.is_empty()),
        client_endpoint: endpoint(message.client_endpoint, "client_endpoint")?,
        internal_endpoint: endpoint(message.internal_endpoint, "internal_endpoint")?,
        listeners: listeners(message.listeners)?,
        partitions_max: Some(message.partitions_max).filter(|max| *max > 0),
        feature_level: FeatureLevel::new(message.feature_level),
        rack: Some(message.rack).filter(|rack| !rack.is_empty()),
        clean_shutdown: message.clean_shutdown,
        previous_broker_epoch: BrokerEpoch::new(message.previous_broker_epoch),
        data_dir_lock: Some(message.data_dir_lock).filter(|lock| !lock.is_empty()),
        data_dirs: data_dirs(message.data_dirs)?,
        known_metadata: known_metadata(message.known_metadata, message.metadata_in_use)?,
    })
}

/// Fails rather than leave a data directory out, because nobody would notice later that this one is missing.
fn data_dirs(named: Vec<internal::RegisteredDataDir>) -> Result<DataDirPaths> {
    let count = named.len();
    if count > DATA_DIRS_MAX {
        return Err(ProtocolError::Value { field: "data_dirs", value: count as i64 });
    }
    let dirs: DataDirPaths =
        named.into_iter().filter_map(|dir| Some((DataDirId::from_slice(&dir.id)?, dir.path))).collect();
    if dirs.len() < count {
        return Err(ProtocolError::Missing("data_dirs.id (16 bytes, different ones for each data directory)"));
    }
    Ok(dirs)
}

fn known_metadata(known: Vec<internal::MetadataHistory>, in_use: bool) -> Result<KnownMetadata> {
    let is_too_long =
        |history: &internal::MetadataHistory| history.terms.len() > TERMS_MAX || history.brokers.len() > BROKERS_MAX;
    if known.len() > DATA_DIRS_MAX || known.iter().any(is_too_long) {
        return Err(ProtocolError::Value { field: "known_metadata", value: known.len() as i64 });
    }
    let term = |term: internal::MetadataTerm| MetadataTerm { after: MetadataVersion::new(term.after), id: term.id };
    let mut known = known.into_iter().map(|history| MetadataHistory {
        version: MetadataVersion::new(history.version),
        restorations: history.restorations,
        terms: history.terms.into_iter().map(term).collect(),
        brokers: history.brokers.into_iter().map(BrokerId::new).collect(),
    });
    if !in_use {
        return Ok(KnownMetadata::Remembered(known.collect()));
    }
    known.next().map(KnownMetadata::InUse).ok_or(ProtocolError::Missing("known_metadata"))
}

fn listeners(named: Vec<internal::NamedEndpoint>) -> Result<Vec<NamedEndpoint>> {
    if named.len() > LISTENERS_MAX {
        return Err(ProtocolError::Value { field: "listeners", value: named.len() as i64 });
    }
    let mut listeners: Vec<NamedEndpoint> = Vec::with_capacity(named.len());
    for internal::NamedEndpoint { name, endpoint } in named {
        if name.is_empty() || listeners.iter().any(|other| other.name == name) {
            return Err(ProtocolError::Missing("listeners.name (a different one for each listener)"));
        }
        let endpoint = endpoint.ok_or(ProtocolError::Missing("listeners.endpoint")).and_then(endpoint_of)?;
        listeners.push(NamedEndpoint { name, endpoint });
    }
    Ok(listeners)
}

pub(super) fn endpoint_of(endpoint: v1::Endpoint) -> Result<HostPort> {
    let port = u16::try_from(endpoint.port).ok().filter(|port| *port != 0);
    let port = port.ok_or(ProtocolError::Value { field: "endpoint.port", value: endpoint.port.into() })?;
    if endpoint.host.is_empty() {
        return Err(ProtocolError::Missing("endpoint.host"));
    }
    Ok(HostPort::new(endpoint.host, port))
}

fn partition_of(partition: Option<TopicIdPartition>) -> Result<TopicPartition> {
    partition.ok_or(ProtocolError::Missing("partition"))?.topic_partition()
}

fn check_length<T>(field: &'static str, list: &[T]) -> Result<()> {
    if list.len() > PARTITIONS_MAX {
        return Err(ProtocolError::Value { field, value: list.len() as i64 });
    }
    Ok(())
}

/// Fails at a value that this build does not know, because it must not pass for a healthy replica.
fn replica_report(message: internal::ReplicaReport) -> Result<(TopicPartition, ReplicaReport)> {
    use internal::replica_report as wire;
    let unknown = |field, value: i32| ProtocolError::Value { field, value: value.into() };
    let availability = match wire::Availability::try_from(message.availability) {
        Ok(wire::Availability::Online) => Availability::Online,
        Ok(wire::Availability::Unusable) => Availability::Unusable,
        Ok(wire::Availability::Unopened) => Availability::Unopened,
        Ok(wire::Availability::Unrepairable) => Availability::Unrepairable,
        Ok(wire::Availability::Unreadable) => Availability::Unreadable,
        Err(_) => return Err(unknown("replicas.availability", message.availability)),
    };
    let presence = match wire::Presence::try_from(message.presence) {
        Ok(wire::Presence::AsKnown) => LogPresence::AsKnown,
        Ok(wire::Presence::Missing) => LogPresence::Missing,
        Ok(wire::Presence::Gone) => LogPresence::Gone,
        Ok(wire::Presence::Returned) => LogPresence::Returned,
        Err(_) => return Err(unknown("replicas.presence", message.presence)),
    };
    Ok((
        partition_of(message.partition)?,
        ReplicaReport { availability, presence, possibly_truncated: message.possibly_truncated },
    ))
}

pub(super) fn heartbeat(message: BrokerHeartbeat) -> Result<Heartbeat> {
    check_length("log_ends", &message.log_ends)?;
    check_length("replicas", &message.replicas)?;
    check_length("unreachable", &message.unreachable)?;
    check_length("unanswered_pings", &message.unanswered_pings)?;
    check_length("later_epochs", &message.later_epochs)?;
    let log_ends = message.log_ends.into_iter().map(|end| {
        Ok(PartitionLogEnd {
            partition: partition_of(end.partition)?,
            last_epoch: LeaderEpoch::new(end.last_epoch),
            log_end_offset: Offset::new(end.log_end_offset),
            log_start_offset: Offset::new(end.log_start_offset),
            high_watermark: Offset::new(end.high_watermark),
            read_in: LeaderEpoch::new(end.read_in),
        })
    });
    let later_epochs = message.later_epochs.into_iter();
    let later_epochs =
        later_epochs.map(|known| Ok((partition_of(known.partition)?, LeaderEpoch::new(known.leader_epoch))));
    Ok(Heartbeat {
        metadata_version: MetadataVersion::new(message.metadata_version),
        wants_shutdown: message.wants_shutdown,
        internal_replication_factor: message.internal_replication_factor,
        log_ends: log_ends.collect::<Result<_>>()?,
        replicas: message.replicas.into_iter().map(replica_report).collect::<Result<_>>()?,
        unreachable: message.unreachable.into_iter().map(BrokerId::new).collect(),
        unanswered_pings: message.unanswered_pings.into_iter().map(BrokerId::new).collect(),
        later_epochs: later_epochs.collect::<Result<_>>()?,
        disks: message.disks.map(disks).transpose()?,
        traffic: message.traffic.map(traffic).transpose()?,
    })
}

fn disks(message: internal::BrokerDisks) -> Result<BrokerDisks> {
    check_length("disks.data_dirs", &message.data_dirs)?;
    check_length("disks.large_replicas", &message.large_replicas)?;
    let space = |dir: &internal::DataDirSpace| DataDirSpace {
        total_bytes: dir.total_bytes,
        free_bytes: dir.free_bytes,
        is_full: dir.is_full,
    };
    let large_replicas =
        message.large_replicas.into_iter().map(|replica| Ok((partition_of(replica.partition)?, replica.bytes)));
    Ok(BrokerDisks {
        data_dirs: message.data_dirs.iter().map(space).collect(),
        large_replicas: large_replicas.collect::<Result<_>>()?,
        small_replicas_bytes: message.small_replicas_bytes,
    })
}

fn traffic(message: internal::BrokerTraffic) -> Result<BrokerTraffic> {
    check_length("traffic.busy_partitions", &message.busy_partitions)?;
    let busy = message
        .busy_partitions
        .into_iter()
        .map(|partition| Ok((partition_of(partition.partition)?, partition.bytes_per_second)));
    Ok(BrokerTraffic { busy_partitions: busy.collect::<Result<_>>()?, other_bytes: message.other_bytes_per_second })
}

pub(super) fn alter_partitions(message: Vec<internal::AlterPartition>) -> Result<Vec<AlterPartition>> {
    check_length("partitions", &message)?;
    let one = |alter: internal::AlterPartition| {
        check_length("new_isr", &alter.new_isr)?;
        let member = |m: &internal::IsrMember| IsrMember {
            broker: BrokerId::new(m.broker_id),
            broker_epoch: BrokerEpoch::new(m.broker_epoch),
        };
        Ok(AlterPartition {
            partition: partition_of(alter.partition)?,
            leader_epoch: LeaderEpoch::new(alter.leader_epoch),
            partition_epoch: PartitionEpoch::new(alter.partition_epoch),
            new_isr: alter.new_isr.iter().map(member).collect(),
            recovered: alter.recovered,
            inherited_epoch: alter.inherited_epoch.map(LeaderEpoch::new),
        })
    };
    message.into_iter().map(one).collect()
}

pub(super) fn altered(
    partition: TopicPartition,
    result: std::result::Result<AlteredPartition, CommandError>,
) -> AlterPartitionResult {
    let partition = Some(partition.into());
    match result {
        Ok(altered) => AlterPartitionResult {
            partition,
            error: None,
            leader_epoch: altered.leader_epoch.get(),
            partition_epoch: altered.partition_epoch.get(),
            isr: altered.isr.into_iter().map(BrokerId::get).collect(),
        },
        Err(error) => AlterPartitionResult {
            partition,
            error: Some(v1::Error::new(error.code(), error.to_string())),
            leader_epoch: LeaderEpoch::NONE.get(),
            partition_epoch: PartitionEpoch::NONE.get(),
            isr: Vec::new(),
        },
    }
}

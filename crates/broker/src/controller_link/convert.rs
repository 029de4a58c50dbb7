//! Converts the types of the metadata crate to and from the controller's protobuf messages.

use highwater_metadata::{
    AlterPartition, AlteredPartition, BrokerDisks, BrokerTraffic, MetadataHistory, NamedEndpoint,
};
use highwater_proto::internal::{self, AlterPartitionResult, RegisterBroker};
use highwater_proto::v1;
use highwater_types::{
    BrokerEpoch, BrokerId, DataDirId, FeatureLevel, HostPort, LeaderEpoch, MetadataVersion, PartitionEpoch,
    RequestError,
};

use super::LinkContext;

fn listener_to_wire(listener: &NamedEndpoint) -> internal::NamedEndpoint {
    internal::NamedEndpoint { name: listener.name.clone(), endpoint: Some(v1::Endpoint::from(&listener.endpoint)) }
}

fn data_dir_to_wire((id, path): (&DataDirId, &String)) -> internal::RegisteredDataDir {
    internal::RegisteredDataDir { id: bytes::Bytes::copy_from_slice(id.as_bytes()), path: path.clone() }
}

/// Returns the active controller, if the error names it.
pub(super) fn controller_hint(error: &RequestError) -> Option<HostPort> {
    let leader = error.leader.as_ref().filter(|leader| !leader.host.is_empty())?;
    Some(HostPort::new(leader.host.clone(), Some(leader.port).filter(|port| *port != 0)?))
}

/// Returns the registration of this broker. With `from_snapshot`, it asks for all metadata again.
pub(super) fn registration(shared: &LinkContext, from_snapshot: bool) -> RegisterBroker {
    let config = &shared.config;
    let cluster_id = shared.status.borrow().cluster_id.clone().unwrap_or_default();
    let image = shared.image();
    let version = if from_snapshot { 0 } else { image.version.get() };
    let metadata_in_use = image.version > MetadataVersion::ZERO;
    let known_metadata = if metadata_in_use { vec![image.history()] } else { config.known_metadata.clone() };
    RegisterBroker {
        broker_id: config.broker.get(),
        incarnation_id: bytes::Bytes::copy_from_slice(shared.incarnation.as_bytes()),
        cluster_id,
        client_endpoint: Some(v1::Endpoint::from(&config.client_endpoint)),
        internal_endpoint: Some(v1::Endpoint::from(&config.internal_endpoint)),
        listeners: config.listeners.iter().map(listener_to_wire).collect(),
        partitions_max: config.partitions_max.unwrap_or(0),
        feature_level: FeatureLevel::SUPPORTED.get(),
        rack: config.rack.clone().unwrap_or_default(),
        clean_shutdown: config.clean_shutdown.is_some(),
        previous_broker_epoch: config.clean_shutdown.unwrap_or(BrokerEpoch::NONE).get(),
        metadata_version: version,
        data_dir_lock: config.data_dir_lock.clone().unwrap_or_default(),
        data_dirs: config.data_dirs.iter().map(data_dir_to_wire).collect(),
        known_metadata: known_metadata.into_iter().map(history_to_wire).collect(),
        metadata_in_use,
    }
}

fn history_to_wire(history: MetadataHistory) -> internal::MetadataHistory {
    let terms = history.terms.iter().map(|term| internal::MetadataTerm { after: term.after.get(), id: term.id });
    let version = history.version.get();
    let restorations = history.restorations;
    let brokers = history.brokers.iter().map(|broker| broker.get()).collect();
    internal::MetadataHistory { version, restorations, terms: terms.collect(), brokers }
}

pub(super) fn disks_to_wire(disks: &BrokerDisks) -> internal::BrokerDisks {
    let data_dirs = disks.data_dirs.iter().map(|dir| internal::DataDirSpace {
        total_bytes: dir.total_bytes,
        free_bytes: dir.free_bytes,
        is_full: dir.is_full,
    });
    let large_replicas = disks.large_replicas.iter();
    let large_replicas =
        large_replicas.map(|(tp, bytes)| internal::ReplicaSize { partition: Some((*tp).into()), bytes: *bytes });
    internal::BrokerDisks {
        data_dirs: data_dirs.collect(),
        large_replicas: large_replicas.collect(),
        small_replicas_bytes: disks.small_replicas_bytes,
    }
}

pub(super) fn traffic_to_wire(traffic: &BrokerTraffic) -> internal::BrokerTraffic {
    let busy = traffic
        .busy_partitions
        .iter()
        .map(|(tp, bytes)| internal::PartitionTraffic { partition: Some((*tp).into()), bytes_per_second: *bytes });
    internal::BrokerTraffic { busy_partitions: busy.collect(), other_bytes_per_second: traffic.other_bytes }
}

pub(super) fn proposal_to_wire(proposal: &AlterPartition) -> internal::AlterPartition {
    let member = |member: &highwater_metadata::IsrMember| internal::IsrMember {
        broker_id: member.broker.get(),
        broker_epoch: member.broker_epoch.get(),
    };
    internal::AlterPartition {
        partition: Some(proposal.partition.into()),
        leader_epoch: proposal.leader_epoch.get(),
        partition_epoch: proposal.partition_epoch.get(),
        new_isr: proposal.new_isr.iter().map(member).collect(),
        recovered: proposal.recovered,
        inherited_epoch: proposal.inherited_epoch.map(LeaderEpoch::get),
    }
}

pub(super) fn altered_from_wire(result: AlterPartitionResult) -> Result<AlteredPartition, RequestError> {
    match result.error {
        Some(error) => Err(error.into()),
        None => Ok(AlteredPartition {
            leader_epoch: LeaderEpoch::new(result.leader_epoch),
            partition_epoch: PartitionEpoch::new(result.partition_epoch),
            isr: result.isr.into_iter().map(BrokerId::new).collect(),
        }),
    }
}

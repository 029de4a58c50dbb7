//! Lists the gRPC services that a broker offers to clients and to other nodes.

use std::sync::Arc;

use highwater_broker::{BrokerApi, BrokerParts, JoinedBroker};
use highwater_mirror::MirrorService;
use highwater_proto::internal::group_backups_server::GroupBackupsServer;
use highwater_proto::internal::mirror_nodes_server::MirrorNodesServer;
use highwater_proto::internal::reports_server::ReportsServer;
use highwater_proto::internal::share_partitions_server::SharePartitionsServer;
use highwater_proto::internal::transaction_markers_server::TransactionMarkersServer;
use highwater_proto::internal::uploads_server::UploadsServer;
use highwater_proto::v1::admin_server::AdminServer;
use highwater_proto::v1::backups_server::BackupsServer;
use highwater_proto::v1::cluster_configs_server::ClusterConfigsServer;
use highwater_proto::v1::coordinator_server::CoordinatorServer;
use highwater_proto::v1::insight_server::InsightServer;
use highwater_proto::v1::metadata_server::MetadataServer;
use highwater_proto::v1::mirrors_server::MirrorsServer;
use highwater_proto::{CLIENT_DESCRIPTORS, MESSAGE_SIZE_MAX};
use tonic::codec::CompressionEncoding::Gzip;
use tonic::service::Routes;

use crate::admin::backups::{BackupsService, GroupBackupsService};
use crate::admin::cluster_configs::ClusterConfigsService;
use crate::admin::insight::InsightService;
use crate::admin::mirrors::MirrorsService;
use crate::admin::service::AdminService;
use crate::coordinator::service::CoordinatorService;
use crate::data::service::DataService;
use crate::health::Health;
use crate::layers::by_encoding::ByEncoding;
use crate::metadata::MetadataService;
use crate::nodes::markers::MarkersService;
use crate::nodes::mirrors::MirrorNodesService;
use crate::nodes::reports::ReportsService;
use crate::nodes::share_partitions::SharePartitionsService;
use crate::queues::service::QueuesService;

/// The largest compressed request to the service `Admin`, after decompression.
const DECOMPRESSED_BYTES_MAX: usize = 1 << 20;

/// Returns the services for clients.
pub fn client_routes(parts: &BrokerParts, api: &BrokerApi, mirrors: &Arc<MirrorService>, health: &Health) -> Routes {
    let mirrors = MirrorsServer::new(MirrorsService(Arc::clone(mirrors)));
    with_reflection(shared_services(parts, api, health).add_service(mirrors))
}

/// Returns the services for other nodes. No client may call those that only nodes have.
pub fn node_routes(
    parts: &BrokerParts,
    joined: &JoinedBroker,
    mirrors: &Arc<MirrorService>,
    health: &Health,
) -> Routes {
    shared_services(parts, &joined.api, health)
        .add_service(parts.replicas.replication_service(&parts.config.settings))
        .add_service(TransactionMarkersServer::new(MarkersService::new(Arc::clone(&joined.coordinators))))
        .add_service(
            SharePartitionsServer::new(SharePartitionsService(joined.share_calls.clone()))
                .max_decoding_message_size(MESSAGE_SIZE_MAX),
        )
        .add_service(
            GroupBackupsServer::new(GroupBackupsService(Arc::clone(&joined.coordinators)))
                .max_decoding_message_size(MESSAGE_SIZE_MAX),
        )
        .add_service(UploadsServer::new(BackupsService(Arc::clone(&joined.api.backups))))
        .add_service(
            MirrorNodesServer::new(MirrorNodesService(Arc::clone(mirrors))).max_decoding_message_size(MESSAGE_SIZE_MAX),
        )
        .add_service(ReportsServer::new(ReportsService {
            report: Arc::clone(&joined.own_report),
            link: joined.api.link.clone(),
        }))
}

/// Creates the services for clients. Other nodes forward requests of clients, so they need the same services.
fn shared_services(parts: &BrokerParts, api: &BrokerApi, health: &Health) -> Routes {
    let BrokerApi { link, admin, coordinator, insight, access, quotas, clock, .. } = api;
    let admin = AdminService::new(Arc::clone(admin), Arc::clone(insight), Arc::clone(quotas), clock.clone());
    let admin = AdminServer::new(admin);
    let coordinator = CoordinatorService::new(Arc::clone(coordinator));
    let metadata = MetadataService::new(link.clone(), Arc::clone(access), api.config.kafka.auto_create_topics);
    Routes::new(DataService::new(parts))
        .add_service(MetadataServer::new(metadata))
        .add_service(ByEncoding {
            plain: admin.clone().max_decoding_message_size(MESSAGE_SIZE_MAX),
            compressed: admin.accept_compressed(Gzip).max_decoding_message_size(DECOMPRESSED_BYTES_MAX),
        })
        .add_service(CoordinatorServer::new(coordinator).max_decoding_message_size(MESSAGE_SIZE_MAX))
        .add_service(QueuesService::new(parts, api))
        .add_service(InsightServer::new(InsightService(Arc::clone(insight))))
        .add_service(BackupsServer::new(BackupsService(Arc::clone(&api.backups))))
        .add_service(ClusterConfigsServer::new(ClusterConfigsService(api.clone())))
        .add_service(health.service())
}

/// Adds gRPC reflection in both versions, because tools use one or the other.
fn with_reflection(routes: Routes) -> Routes {
    let builder = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(CLIENT_DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    match (builder().build_v1(), builder().build_v1alpha()) {
        (Ok(v1), Ok(v1alpha)) => routes.add_service(v1).add_service(v1alpha),
        // Can't happen: the descriptors are compiled in.
        (Err(error), _) | (_, Err(error)) => {
            tracing::error!(%error, "gRPC reflection is not available");
            routes
        }
    }
}

//! Runs a gRPC server on the connections that clients or nodes have opened.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use highwater_broker::BrokerParts;
use highwater_broker::authentication::Authentication;
use highwater_env::{PING_TIMEOUT_OFF, PingWatch};
use highwater_settings::Limits;
use highwater_transport::{ConnectionInfo, GrpcConnections, GuardedIo, LARGE_ALLOWANCE_BYTES, SMALL_ALLOWANCE_BYTES};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::service::Routes;
use tonic::transport::Server;
use tower::Layer;
use tower::layer::util::Stack;
use tower::util::MapRequestLayer;

use crate::layers::login::LoginLayer;
use crate::layers::read_ahead::{ReadAheadLimit, count_reads};
use crate::layers::request_memory::{CONNECTION_WINDOW_BYTES, RequestMemoryLayer, STREAM_WINDOW_BYTES};
use crate::layers::request_time::RequestTimeLayer;

/// The largest frame of a node. That of a client is its connection's allowance. A batch that arrives within one frame
/// is not copied.
const NODE_FRAME_BYTES_MAX: usize = 1 << 20;
const HEADERS_BYTES_MAX: u32 = 16 << 10;

/// Serves `clients` to clients and `nodes` to other nodes, until `stop` is cancelled. Returns the servers' tasks.
pub fn start_servers(
    connections: GrpcConnections,
    clients: Routes,
    nodes: Routes,
    parts: &BrokerParts,
    authentication: Arc<Authentication>,
    stop: &CancellationToken,
) -> [JoinHandle<()>; 3] {
    let request_time = RequestTimeLayer { quotas: Arc::clone(&parts.quotas), clock: parts.replicas.clock.clone() };
    let charge = RequestMemoryLayer(Arc::clone(&parts.clients));
    // Authentication comes first, because the client's user has the quota.
    let layers = Stack::new(charge, Stack::new(request_time, LoginLayer(authentication)));
    let note_call = MapRequestLayer::new(note_call_of_node);
    let limits = &parts.config.limits;
    [
        serve(connections.clients, clients.clone(), layers.clone(), limits, LARGE_ALLOWANCE_BYTES, stop.clone()),
        serve(connections.clients_with_small_buffers, clients, layers, limits, SMALL_ALLOWANCE_BYTES, stop.clone()),
        serve(connections.nodes, nodes, note_call, limits, NODE_FRAME_BYTES_MAX, stop.clone()),
    ]
}

/// Notes that `request` has come on its connection, which keeps its slot from then on.
fn note_call_of_node(request: http::Request<Body>) -> http::Request<Body> {
    if let Some(connection) = request.extensions().get::<ConnectionInfo>() {
        connection.note_caller();
    }
    request
}

/// Serves gRPC on `connections` until `stop` is cancelled. `layer` sees each call before its service.
fn serve<L>(
    connections: mpsc::Receiver<GuardedIo>,
    routes: Routes,
    layer: L,
    limits: &Limits,
    frame_bytes_max: usize,
    stop: CancellationToken,
) -> JoinHandle<()>
where
    L: Layer<Routes> + Clone + Send + 'static,
    L::Service: Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + 'static,
    <L::Service as Service<http::Request<Body>>>::Future: Send,
    <L::Service as Service<http::Request<Body>>>::Error: Into<Box<dyn std::error::Error + Send + Sync>> + Send,
{
    let keepalive = Duration::from_millis(limits.keepalive_ms);
    let watch = move |io| Ok::<_, std::convert::Infallible>(ReadAheadLimit::new(PingWatch::server(io, keepalive)));
    let connections = ReceiverStream::new(connections).map(watch);
    let mut server = Server::builder()
        .layer(MapRequestLayer::new(count_reads))
        .layer(layer)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(frame_bytes_max as u32)
        .max_concurrent_streams(limits.streams_per_connection_max)
        .http2_max_header_list_size(HEADERS_BYTES_MAX)
        .http2_keepalive_interval(Some(keepalive))
        .http2_keepalive_timeout(Some(PING_TIMEOUT_OFF));
    let router = server.add_routes(routes);
    tokio::spawn(async move {
        let stopped = stop.cancelled_owned();
        if let Err(error) = router.serve_with_incoming_shutdown(connections, stopped).await {
            tracing::error!(%error, "the broker's gRPC server has failed");
        }
    })
}

//! Runs a gRPC server on the connections that clients or nodes have opened.

use std::time::Duration;

use futures::StreamExt;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::service::Routes;
use tonic::transport::Server;
use tower::Layer;

use crate::connections::GuardedIo;
use crate::core::Core;

/// HTTP/2 flow control: the bytes that a peer may send ahead on one stream, and on one connection.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 4 << 20;
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
const FRAME_BYTES_MAX: u32 = 1 << 20;
const HEADERS_BYTES_MAX: u32 = 16 << 10;

/// Serves gRPC on `connections` until `stop` is cancelled. `layer` sees each call before its service.
pub(crate) fn serve<L>(
    connections: mpsc::Receiver<GuardedIo>,
    routes: Routes,
    layer: L,
    core: &Core,
    stop: CancellationToken,
) -> JoinHandle<()>
where
    L: Layer<Routes> + Clone + Send + 'static,
    L::Service: Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + 'static,
    <L::Service as Service<http::Request<Body>>>::Future: Send,
    <L::Service as Service<http::Request<Body>>>::Error: Into<Box<dyn std::error::Error + Send + Sync>> + Send,
{
    let limits = &core.config.limits;
    let connections = ReceiverStream::new(connections).map(Ok::<_, std::convert::Infallible>);
    let keepalive = Duration::from_millis(limits.keepalive_ms);
    let mut server = Server::builder()
        .layer(layer)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(limits.streams_per_connection_max)
        .http2_max_header_list_size(HEADERS_BYTES_MAX)
        .http2_keepalive_interval(Some(keepalive))
        .http2_keepalive_timeout(Some(keepalive));
    let router = server.add_routes(routes);
    tokio::spawn(async move {
        let stopped = stop.cancelled_owned();
        if let Err(error) = router.serve_with_incoming_shutdown(connections, stopped).await {
            tracing::error!(%error, "the broker's gRPC server has failed");
        }
    })
}

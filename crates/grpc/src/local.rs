//! Calls of the broker's services by a client in the same process, without a connection.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, poll_fn};
use highwater_metadata::NODES_LISTENER;
use highwater_transport::ConnectionInfo;
use http_body::Body as _;
use http_body_util::StreamBody;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::ServiceExt as _;

/// The time for which a call may go on after the broker has stopped to accept new ones.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The frames of a response that may wait for the caller.
const FRAMES_AHEAD: usize = 8;

type Response = http::Response<Body>;

/// Returns a function that calls `routes` as a node does. Each call runs in a task of its own, as behind a connection.
/// Once `stop` is cancelled, calls fail with UNAVAILABLE, and the function no longer keeps the broker alive.
pub fn local_calls(
    routes: Routes,
    stop: CancellationToken,
) -> impl Fn(http::Request<Body>) -> BoxFuture<'static, Response> + Send + Sync {
    let routes = Arc::new(routes.prepare());
    let until_stop = Arc::downgrade(&routes);
    let drained = CancellationToken::new();
    let end_of_calls = drained.clone();
    tokio::spawn(async move {
        stop.cancelled().await;
        drop(routes);
        tokio::time::sleep(DRAIN_TIMEOUT).await;
        end_of_calls.cancel();
    });
    let connection = ConnectionInfo::by(NODES_LISTENER);
    move |mut request| {
        request.extensions_mut().insert(connection.clone());
        let (respond, response) = oneshot::channel();
        if let Some(routes) = until_stop.upgrade() {
            tokio::spawn(drained.child_token().run_until_cancelled_owned(serve(
                Routes::clone(&routes),
                request,
                respond,
            )));
        }
        let stopped = |_| Status::unavailable("the broker has stopped").into_http();
        response.map(move |response| response.unwrap_or_else(stopped)).boxed()
    }
}

/// Runs one call until its response has ended, or the caller has dropped it.
async fn serve(routes: Routes, request: http::Request<Body>, mut respond: oneshot::Sender<Response>) {
    let Ok(response) = tokio::select! {
        biased;
        () = respond.closed() => return,
        response = routes.oneshot(request) => response,
    };
    let (head, mut body) = response.into_parts();
    let (frames, to_caller) = mpsc::channel(FRAMES_AHEAD);
    // If the caller is gone, `frames` is closed too.
    let _ = respond.send(Response::from_parts(head, Body::new(StreamBody::new(ReceiverStream::new(to_caller)))));
    while let Ok(room) = frames.reserve().await {
        tokio::select! {
            biased;
            frame = poll_fn(|cx| std::pin::Pin::new(&mut body).poll_frame(cx)) => match frame {
                Some(frame) => room.send(frame),
                None => return,
            },
            () = frames.closed() => return,
        }
    }
}

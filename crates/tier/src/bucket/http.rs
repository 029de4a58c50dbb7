//! The HTTP client of `object_store`, on this project's network and TLS. It keeps idle connections for the next call.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use futures::future::BoxFuture;
use highwater_env::{BoxedIo, Net};
use http_body_util::BodyExt;
use hyper::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody,
    HttpService,
};

use super::progress::{Progress, RequestBody};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// S3 closes idle connections after about 20 s. A request that races with that fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Opens the connections to the store, and to the services that hand out credentials.
#[derive(Clone)]
pub(super) struct Connector {
    pub http: Arc<dyn Net>,
    pub https: Arc<dyn Net>,
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connector")
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT);
        Ok(HttpClient::new(PooledClient(builder.build(self.clone()))))
    }
}

impl tower::Service<Uri> for Connector {
    type Response = Stream;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Stream>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (net, default_port) = if uri.scheme_str() == Some("http") { (&self.http, 80) } else { (&self.https, 443) };
        let net = Arc::clone(net);
        Box::pin(async move {
            let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
            let connect = net.connect(host, uri.port_u16().unwrap_or(default_port));
            Ok(Stream(TokioIo::new(tokio::time::timeout(CONNECT_TIMEOUT, connect).await??)))
        })
    }
}

#[derive(Debug)]
struct PooledClient(Client<Connector, RequestBody<HttpRequestBody>>);

#[async_trait]
impl HttpService for PooledClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let progress = Progress::current();
        let response = self.0.request(request.map(|body| progress.of_request(body))).await.map_err(|error| {
            let kind = if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Interrupted };
            // `object_store` does not retry an unknown error.
            to_http_error(if progress.may_reconnect() { kind } else { HttpErrorKind::Unknown }, &error)
        })?;
        progress.on_received();
        let note_progress = move |frame| {
            progress.on_received();
            frame
        };
        let to_error = |error: hyper::Error| to_http_error(HttpErrorKind::Interrupted, &error);
        Ok(response.map(|body| HttpResponseBody::new(body.map_frame(note_progress).map_err(to_error))))
    }
}

fn to_http_error(kind: HttpErrorKind, error: &dyn Error) -> HttpError {
    HttpError::new(kind, io::Error::other(root_cause(error)))
}

/// Returns the innermost cause, such as "connection refused". hyper's own message names only the step that has failed.
pub(super) fn root_cause(mut error: &dyn Error) -> String {
    while let Some(cause) = error.source() {
        error = cause;
    }
    error.to_string()
}

/// A connection, with the traits that hyper's pool demands.
pub(super) struct Stream(pub TokioIo<BoxedIo>);

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl Write for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, slices)
    }

    /// Reports whether the connection has vectored writes. Without them, hyper copies each body into its own buffer.
    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

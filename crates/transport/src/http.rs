//! The client for HTTP/1.1. It runs on a connection of any [`Net`](highwater_env::Net), with or without TLS.

use std::future::poll_fn;
use std::pin::Pin;

use highwater_env::BoxedIo;
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1;
use hyper::http::request;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;

/// Why a request has not returned a body.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error(transparent)]
    Request(#[from] hyper::http::Error),
    /// The connection has failed, or the server does not speak HTTP.
    #[error(transparent)]
    Connection(#[from] hyper::Error),
    #[error("the server responds with the status {0}")]
    Status(StatusCode),
    #[error("the server redirects to {0:?}")]
    Redirect(String),
    #[error("the response has more than {0} bytes")]
    TooLarge(usize),
}

/// Sends a GET request on `connection`, and returns the body of a response with the status 200. `request` has the path
/// and the headers. The caller sets the timeout.
pub async fn http_get(connection: BoxedIo, request: request::Builder, bytes_max: usize) -> Result<Vec<u8>, HttpError> {
    let response = send(connection, request.body(String::new())?).await?;
    let location = response.headers().get(hyper::header::LOCATION).and_then(|location| location.to_str().ok());
    if let Some(location) = location.filter(|_| response.status().is_redirection()) {
        return Err(HttpError::Redirect(location.to_owned()));
    }
    if response.status() != StatusCode::OK {
        return Err(HttpError::Status(response.status()));
    }
    read_body(response.into_body(), bytes_max).await
}

/// Sends any request on `connection`, and returns the status and the body of the response, whatever the status is. The
/// caller sets the timeout.
pub async fn http_request(
    connection: BoxedIo,
    request: Request<String>,
    bytes_max: usize,
) -> Result<(StatusCode, Vec<u8>), HttpError> {
    let response = send(connection, request).await?;
    Ok((response.status(), read_body(response.into_body(), bytes_max).await?))
}

async fn send(connection: BoxedIo, request: Request<String>) -> Result<Response<Incoming>, HttpError> {
    let (mut requests, connection) = http1::handshake(TokioIo::new(connection)).await?;
    // The connection ends when `requests` and the response are dropped. Its errors are those of the request.
    tokio::spawn(connection);
    Ok(requests.send_request(request).await?)
}

async fn read_body(mut body: Incoming, bytes_max: usize) -> Result<Vec<u8>, HttpError> {
    let mut bytes = Vec::new();
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        if let Ok(part) = frame?.into_data() {
            if bytes.len() + part.len() > bytes_max {
                return Err(HttpError::TooLarge(bytes_max));
            }
            bytes.extend_from_slice(&part);
        }
    }
    Ok(bytes)
}

//! Finds out who sends a gRPC call, before the call reaches its service.
//!
//! A stream ends when the client's login does: with its token, or after `security.max_reauth_ms`. The client then opens
//! another stream, for which its password or token is checked again.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use highwater_env::Peer;
use highwater_protocol::status_from_error;
use highwater_security::{ClientIdentity, Principal};
use highwater_types::{ErrorCode, RequestError};
use http_body::Frame;
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response, header};
use tower::Layer;

use crate::authentication::{Authentication, TokenLogin};
use crate::connections::ConnectionInfo;

/// The service that anybody may ask, so that load balancers need no user.
pub(super) const HEALTH: &str = "/grpc.health.v1.Health/";

/// Adds the [`ClientIdentity`] of the caller to the extensions of each request. Refuses requests with a wrong password
/// or token, and those without any on a listener that needs a login.
#[derive(Clone)]
pub(crate) struct LoginLayer(pub Arc<Authentication>);

impl<S> Layer<S> for LoginLayer {
    type Service = LoginService<S>;

    fn layer(&self, inner: S) -> LoginService<S> {
        LoginService { authentication: Arc::clone(&self.0), inner }
    }
}

#[derive(Clone)]
pub(crate) struct LoginService<S> {
    authentication: Arc<Authentication>,
    inner: S,
}

impl<S> Service<Request<Body>> for LoginService<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        // The clone is not ready yet, so it stays here and the ready service takes the request.
        let clone = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, clone);
        let authentication = Arc::clone(&self.authentication);
        let evidence = Evidence::new(&request);
        let address = evidence.connection.as_ref().and_then(|connection| connection.peer.address);
        Box::pin(async move {
            match evidence.identify(&authentication).await {
                Ok((principal, login_ends_at)) => {
                    request.extensions_mut().insert(ClientIdentity { principal, address });
                    // No service needs the password or the token, and so none can show it.
                    request.headers_mut().remove(header::AUTHORIZATION);
                    let response = inner.call(request).await;
                    match login_ends_at {
                        Some(at) => response.map(|it| it.map(|body| Body::new(BodyUntil::new(body, at)))),
                        None => response,
                    }
                }
                Err(error) => Ok(status_from_error(error).into_http()),
            }
        })
    }
}

/// The parts of a request that tell who sent it.
struct Evidence {
    /// `None`: the request comes from this process.
    connection: Option<ConnectionInfo>,
    authorization: Option<HeaderValue>,
    asks_for_health: bool,
}

impl Evidence {
    fn new(request: &Request<Body>) -> Self {
        Self {
            connection: request.extensions().get().cloned(),
            authorization: request.headers().get(header::AUTHORIZATION).cloned(),
            asks_for_health: request.uri().path().starts_with(HEALTH),
        }
    }

    async fn identify(self, authentication: &Authentication) -> Result<(Principal, Option<Instant>), RequestError> {
        let Some(connection) = self.connection else { return Ok((Principal::anonymous(), None)) };
        let ConnectionInfo { listener, peer, .. } = &connection;
        if self.asks_for_health && self.authorization.is_none() {
            return Ok((authentication.by_certificate(peer)?, None));
        }
        let identified = authentication.by_http_header(listener, peer, self.authorization.as_ref()).await?;
        connection.note_caller();
        Ok(identified)
    }
}

impl Authentication {
    /// Finds out who sends an HTTP request: by its header `authorization` or, without one, by the certificate of the
    /// connection. Also returns the time at which the sender's login ends; `None` if it has no end. Fails if the
    /// listener needs a login, and there is none.
    pub async fn by_http_header(
        &self,
        listener: &str,
        peer: &Peer,
        authorization: Option<&HeaderValue>,
    ) -> Result<(Principal, Option<Instant>), RequestError> {
        let refused = |message: &str| Err(RequestError::new(ErrorCode::AuthenticationFailed, message));
        if let Some(authorization) = authorization {
            if !self.may_send_password(listener, peer) {
                return refused("a password or a token must not be sent without encryption: connect by TLS");
            }
            let authorization = authorization.to_str().unwrap_or_default();
            if let Some(token) = decode_bearer(authorization) {
                let TokenLogin { principal, ends_at } = self.by_token(token, "", peer.address).await?;
                return Ok((principal, self.end_of_login(Some(ends_at))));
            }
            let Some((user, password)) = decode_basic(authorization) else {
                return refused(
                    "the header authorization must be: Basic, and user:password in base64; or Bearer, and a token",
                );
            };
            return Ok((self.by_password(&user, &password, peer.address).await?, self.end_of_login(None)));
        }
        if self.protocol(listener).needs_login() && peer.certificate().is_none() {
            return refused(
                "this listener needs a login: send a user and a password (authorization: Basic), or a token \
                 (authorization: Bearer)",
            );
        }
        Ok((self.by_certificate(peer)?, None))
    }
}

/// Returns the user and the password of an `authorization` header (RFC 7617).
fn decode_basic(header: &str) -> Option<(String, String)> {
    let (scheme, encoded) = header.split_once(' ')?;
    let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (user, password) = decoded.split_once(':').filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    Some((user.to_owned(), password.to_owned()))
}

/// Returns the token of an `authorization` header (RFC 6750).
fn decode_bearer(header: &str) -> Option<&str> {
    let (scheme, token) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}

/// The body of a response to a client whose login ends at some time. After that, the body ends with an error that can
/// be retried: the client has to send the request again, with a token or password that is still valid.
struct BodyUntil {
    body: Body,
    end: Pin<Box<Sleep>>,
    has_ended: bool,
}

impl BodyUntil {
    fn new(body: Body, at: Instant) -> Self {
        Self { body, end: Box::pin(sleep_until(at)), has_ended: false }
    }
}

impl http_body::Body for BodyUntil {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        if self.end.as_mut().poll(cx).is_pending() {
            return Pin::new(&mut self.body).poll_frame(cx);
        }
        self.has_ended = true;
        let message = "the client's login has ended: call again, with a new token if the old one has expired";
        let error = RequestError::new(ErrorCode::Unavailable, message);
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(status_from_error(error).add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended || self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http_body::Body as _;

    use super::*;

    #[test]
    fn a_token_is_read_from_the_header() {
        assert_eq!(decode_bearer("Bearer a.b.c"), Some("a.b.c"));
        assert_eq!(decode_bearer("bearer  a.b.c"), Some("a.b.c"));
        for wrong in ["", "Bearer", "Basic a.b.c", "a.b.c"] {
            assert_eq!(decode_bearer(wrong), None, "{wrong}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_goes_on_ends_with_the_token() {
        let begun = Instant::now();
        let mut body = BodyUntil::new(Body::new(Endless), begun + Duration::from_secs(60));
        let last = next_frame(&mut body).await.unwrap().unwrap().into_trailers().unwrap();
        assert_eq!(last["grpc-status"], "14", "Unavailable, so that clients try again");
        assert_eq!(begun.elapsed().as_secs(), 60);
        assert!(next_frame(&mut body).await.is_none());
    }

    async fn next_frame(body: &mut BodyUntil) -> Option<Result<Frame<Bytes>, Status>> {
        std::future::poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await
    }

    /// The body of a stream on which nothing arrives.
    struct Endless;

    impl http_body::Body for Endless {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Pending
        }
    }

    #[test]
    fn user_and_password_are_read_from_the_header() {
        let alice = |password: &str| Some(("alice".to_owned(), password.to_owned()));
        assert_eq!(decode_basic("Basic YWxpY2U6c2VjcmV0"), alice("secret"));
        // Only the first colon separates them.
        assert_eq!(decode_basic("basic YWxpY2U6YTpi"), alice("a:b"));
        for wrong in ["", "Basic", "Basic YWxpY2U=", "Basic %%", "Bearer YWxpY2U6c2VjcmV0"] {
            assert_eq!(decode_basic(wrong), None, "{wrong}");
        }
    }
}

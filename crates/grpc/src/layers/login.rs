//! Finds out who sends a gRPC call, before the call reaches its service.
//!
//! Each call has a [`Session`]. Once that ends, the service gets no further bytes of the request, whatever the client
//! does with the response. The response ends, too. The client then opens another stream, and authenticates again.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use highwater_broker::authentication::{Authentication, Session};
use highwater_proto::status_from_error;
use highwater_security::{ClientIdentity, Principal};
use highwater_transport::ConnectionInfo;
use highwater_types::{ErrorCode, RequestError};
use http_body::Frame;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response, header};
use tower::Layer;

/// The service that anybody may ask, so that load balancers need no user.
pub(crate) const HEALTH: &str = "/grpc.health.v1.Health/";

/// Adds the [`ClientIdentity`] of the caller to the extensions of each request. Rejects requests with a wrong password
/// or token, and those without any on a listener that needs authentication.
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
                Ok(session) => {
                    let principal = session.principal().clone();
                    request.extensions_mut().insert(ClientIdentity { principal, address });
                    // No service needs the password or the token, and so none can show it.
                    request.headers_mut().remove(header::AUTHORIZATION);
                    if !session.can_end() {
                        return inner.call(request).await;
                    }
                    let request =
                        request.map(|body| Body::new(SessionRequest { body, end: SessionEnd::new(&session) }));
                    let response = inner.call(request).await?;
                    Ok(response.map(|body| Body::new(SessionResponse::new(body, &session))))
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

    async fn identify(self, authentication: &Authentication) -> Result<Session, RequestError> {
        let Some(connection) = self.connection else { return Ok(Session::unlimited(Principal::anonymous())) };
        let ConnectionInfo { listener, peer, .. } = &connection;
        if self.asks_for_health && self.authorization.is_none() {
            return authentication.by_certificate(peer);
        }
        let identified = authentication.by_http_header(listener, peer, self.authorization.as_ref()).await?;
        connection.note_user(identified.principal())?;
        Ok(identified)
    }
}

/// Watches for the end of a session.
struct SessionEnd {
    session: Session,
    /// Wakes the task at the end. `None` once it has resolved.
    ended: Option<BoxFuture<'static, ()>>,
}

impl SessionEnd {
    fn new(session: &Session) -> Self {
        let watched = session.clone();
        Self { session: session.clone(), ended: Some(Box::pin(async move { watched.ended().await })) }
    }

    /// Returns whether the session has ended. Otherwise arranges for the task to be woken when it does.
    fn has_ended(&mut self, cx: &mut Context<'_>) -> bool {
        // The future alone would be a little late, because another task announces changes of users.
        self.ended.take_if(|ended| self.session.has_ended() || ended.as_mut().poll(cx).is_ready());
        self.ended.is_none()
    }
}

/// Returns the error of a call whose session has ended. It is retriable, because the client may have a new credential.
fn session_ended() -> Status {
    let message = "the client's session has expired: call again, with a new token if the old one has expired";
    status_from_error(RequestError::new(ErrorCode::Unavailable, message))
}

/// The body of a request. It fails once the session has ended, also if further bytes have already arrived.
struct SessionRequest {
    body: Body,
    end: SessionEnd,
}

impl http_body::Body for SessionRequest {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.end.has_ended(cx) {
            return Poll::Ready(Some(Err(session_ended())));
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

/// The body of a response. It ends with [`session_ended`] once the session has ended.
///
/// A response that is complete when it begins is still sent. So an administrator who changes their own password learns
/// that the change was made.
struct SessionResponse {
    body: Body,
    end: SessionEnd,
    has_begun: bool,
    is_over: bool,
}

impl SessionResponse {
    fn new(body: Body, session: &Session) -> Self {
        Self { body, end: SessionEnd::new(session), has_begun: false, is_over: false }
    }
}

impl http_body::Body for SessionResponse {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        let has_begun = std::mem::replace(&mut self.has_begun, true);
        let next = Pin::new(&mut self.body).poll_frame(cx);
        let goes_on = match &next {
            Poll::Ready(Some(Ok(frame))) => frame.is_data() && has_begun,
            Poll::Ready(Some(Err(_)) | None) => false,
            Poll::Pending => true,
        };
        if !goes_on || !self.end.has_ended(cx) {
            return next;
        }
        self.is_over = true;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(session_ended().add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.is_over || self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::time::Duration;

    use highwater_broker::access::AccessControl;
    use highwater_broker::authentication::{TokenVerifier, VerifiedToken};
    use highwater_env::Env;
    use highwater_settings::SecuritySettings;
    use http_body::Body as _;
    use tokio::time::Instant;

    use super::*;

    struct AnyToken;

    impl TokenVerifier for AnyToken {
        fn verify<'a>(&'a self, _: &'a str, _: i64) -> BoxFuture<'a, Result<VerifiedToken, String>> {
            Box::pin(async { Ok(VerifiedToken { user: "alice".to_owned(), expires_ms: i64::MAX }) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_goes_on_ends_with_the_session() {
        let begun = Instant::now();
        let mut body = call(|_| Body::new(Frames(VecDeque::new()))).await;
        let last = next_frame(&mut body).await.unwrap().unwrap().into_trailers().unwrap();
        assert_eq!(last["grpc-status"], "14", "Unavailable, so that clients try again");
        assert_eq!(begun.elapsed().as_secs(), 60);
        assert!(next_frame(&mut body).await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_service_gets_nothing_after_the_session_although_nobody_reads_the_response() {
        let (sender, requests) = std::sync::mpsc::channel();
        let _unread = call(move |request| {
            sender.send(request).unwrap();
            Body::empty()
        })
        .await;
        let mut request = requests.recv().unwrap();
        assert!(next_frame(&mut request).await.unwrap().is_ok());
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(next_frame(&mut request).await.unwrap().unwrap_err().code(), tonic::Code::Unavailable);
    }

    #[tokio::test(start_paused = true)]
    async fn a_unary_response_is_sent_although_the_session_has_ended_during_the_call() {
        let mut body = call(|_| Body::new(Frames([message(), Frame::trailers(HeaderMap::new())].into()))).await;
        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(next_frame(&mut body).await.unwrap().unwrap().is_data());
        assert!(next_frame(&mut body).await.unwrap().unwrap().into_trailers().unwrap().is_empty());
    }

    /// Sends a request with two messages through the layer, in a session of 60 s. Returns the body of the response.
    async fn call(serve: impl Fn(Body) -> Body + Clone + Send + 'static) -> Body {
        let access = Arc::new(AccessControl::new(Vec::new(), false));
        let settings = SecuritySettings { max_reauth_ms: 60_000, ..SecuritySettings::default() };
        let authentication = Authentication::new(access, settings, Some(Arc::new(AnyToken)), &Env::real()).unwrap();
        let service = tower::service_fn(move |request: Request<Body>| {
            std::future::ready(Ok::<_, Status>(Response::new(serve(request.into_body()))))
        });
        let request = Request::builder().header(header::AUTHORIZATION, "Bearer alice");
        let body = Body::new(Frames([message(), message()].into()));
        let request = request.extension(ConnectionInfo::by("DEFAULT")).body(body).unwrap();
        LoginLayer(Arc::new(authentication)).layer(service).call(request).await.unwrap().into_body()
    }

    fn message() -> Frame<Bytes> {
        Frame::data(Bytes::from_static(&[0; 5]))
    }

    async fn next_frame(body: &mut Body) -> Option<Result<Frame<Bytes>, Status>> {
        std::future::poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await
    }

    /// The body of a stream on which nothing arrives after these frames.
    struct Frames(VecDeque<Frame<Bytes>>);

    impl http_body::Body for Frames {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            self.0.pop_front().map_or(Poll::Pending, |frame| Poll::Ready(Some(Ok(frame))))
        }
    }
}

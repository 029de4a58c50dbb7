//! Charges gRPC clients for the time for which this broker works on their calls (KIP-124).
//!
//! The broker works on a call while the response or its body is polled. This includes the streams of producers and
//! consumers, because the broker serves them by polling their bodies. A client that has used up its quota gets the next
//! part of its response later.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use highwater_broker::quotas::{QuotaMeter, measure_time};
use highwater_broker::requests::Caller;
use highwater_replica::Clock;
use http_body::{Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tower::Layer;

use crate::caller::caller_of_http;
use crate::layers::login::HEALTH;

/// Measures the time of all calls but those of health checks, which must not become slow.
#[derive(Clone)]
pub(crate) struct RequestTimeLayer {
    pub(crate) quotas: Arc<QuotaMeter>,
    pub(crate) clock: Clock,
}

impl<S> Layer<S> for RequestTimeLayer {
    type Service = RequestTimeService<S>;

    fn layer(&self, inner: S) -> RequestTimeService<S> {
        RequestTimeService { layer: self.clone(), inner }
    }
}

#[derive(Clone)]
pub(crate) struct RequestTimeService<S> {
    layer: RequestTimeLayer,
    inner: S,
}

impl<S> Service<Request<Body>> for RequestTimeService<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + 'static,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if request.uri().path().starts_with(HEALTH) {
            return Box::pin(self.inner.call(request));
        }
        let account = Account { layer: self.layer.clone(), caller: caller_of_http(&request) };
        let response = self.inner.call(request);
        Box::pin(async move {
            let (response, spent) = measure_time(response).await;
            let pause = account.charge(spent);
            response.map(|response| response.map(|body| Body::new(MeasuredBody { body, account, pause })))
        })
    }
}

/// The client that pays for a call.
struct Account {
    layer: RequestTimeLayer,
    caller: Caller,
}

impl Account {
    /// Charges the client. Returns the pause that it has to make, if it has used up its quota.
    fn charge(&self, spent: Duration) -> Option<Pin<Box<Sleep>>> {
        let client = self.layer.quotas.client(&self.caller, "")?;
        let wait = client.charge_time(spent, self.layer.clock.now());
        (!wait.is_zero()).then(|| Box::pin(sleep(wait)))
    }
}

struct MeasuredBody {
    body: Body,
    account: Account,
    /// The pause that the client has to make. The body is not polled before it has ended.
    pause: Option<Pin<Box<Sleep>>>,
}

impl http_body::Body for MeasuredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
        }
        let began = Instant::now();
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        self.pause = self.account.charge(began.elapsed());
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::FutureExt;
    use highwater_env::Env;
    use highwater_metadata::{ClusterImage, QuotaChange, Record};
    use highwater_security::{QuotaEntity, QuotaKey, QuotaValue};
    use http_body::Body as _;
    use tower::{ServiceExt, service_fn};

    use super::*;

    /// A body that always has a further part.
    struct Endless;

    impl http_body::Body for Endless {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"part")))))
        }
    }

    /// Calls `path`, and returns whether the response comes immediately. The client may use `percent` percent of a CPU.
    async fn completes_at_once(path: &str, percent: f64) -> bool {
        let mut image = ClusterImage::default();
        let entity = QuotaEntity::User(None);
        let value = Some(QuotaValue::new(percent).unwrap());
        image.replay(&Record::QuotaChanged(QuotaChange { entity, key: QuotaKey::RequestPercentage, value })).unwrap();
        let layer = RequestTimeLayer { quotas: Arc::default(), clock: Clock::new(Env::real().clock) };
        layer.quotas.apply(&image.quotas);
        let service = layer.layer(service_fn(|_: Request<Body>| async {
            let began = Instant::now();
            while began.elapsed().is_zero() {
                std::hint::spin_loop();
            }
            Ok::<_, Infallible>(Response::new(Body::new(Endless)))
        }));
        let request = Request::builder().uri(path).body(Body::empty()).unwrap();
        let mut body = service.oneshot(request).await.unwrap().into_body();
        std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).now_or_never().is_some()
    }

    #[tokio::test]
    async fn a_client_that_has_used_up_its_time_gets_its_response_later_but_not_that_of_a_health_check() {
        const LIST: &str = "/highwater.v1.Metadata/GetMetadata";
        assert!(completes_at_once(LIST, 100.0).await);
        assert!(!completes_at_once(LIST, 0.0).await);
        assert!(completes_at_once("/grpc.health.v1.Health/Check", 0.0).await);
    }
}

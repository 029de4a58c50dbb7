//! The service as it is mounted into a server. Most of it is generated code. Publish requests have limits of their own,
//! on their size and on the number of their records and headers. Responses with records count against their user's
//! share of the memory until they are sent.

use std::convert::Infallible;
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use highwater_proto::vectored::{self, VectoredMessage};
use highwater_proto::{REQUEST_ELEMENTS_MAX, RequestCodec, RequestMessage, v1};
use prost::bytes::Buf;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codec::{Codec, DecodeBuf, Decoder};
use tonic::codegen::{Body, Service as HttpService, StdError, http};
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Response, Status, Streaming};
use tower::service_fn;
use v1::records_server::{Records as _, RecordsServer};

use crate::availability::ResponseStream;
use crate::request_budget::LargestRequest;
use crate::service::Service;

/// The largest request that does not publish, in bytes after decompression. These have only names and positions.
pub(crate) const REQUEST_BYTES_MAX: usize = 1 << 20;

#[derive(Clone)]
pub(crate) struct RecordsService {
    service: Arc<Service>,
    others: RecordsServer<Service>,
    message_bytes_max: usize,
    records_max: usize,
}

impl RecordsService {
    pub fn new(service: Service, message_bytes_max: usize, records_max: usize) -> Self {
        let service = Arc::new(service);
        let others = RecordsServer::from_arc(Arc::clone(&service))
            .max_decoding_message_size(REQUEST_BYTES_MAX)
            .accept_compressed(Gzip);
        Self { service, others, message_bytes_max, records_max }
    }
}

impl NamedService for RecordsService {
    const NAME: &'static str = RecordsServer::<Service>::NAME;
}

impl<B> HttpService<http::Request<B>> for RecordsService
where
    B: Body + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    type Response = http::Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        let largest = LargestRequest::default();
        let has_unknown_encoding = encoding(&request).is_some_and(|encoding| encoding != "gzip");
        request.extensions_mut().insert(largest.clone());
        let codec = SizedCodec::<v1::PublishResponse, v1::PublishRequest>::new(self.records_max, largest);
        let service = Arc::clone(&self.service);
        let mut grpc = Grpc::new(codec).max_decoding_message_size(self.message_bytes_max).accept_compressed(Gzip);
        match request.uri().path() {
            "/highwater.v1.Records/Publish" => Box::pin(async move {
                let publish = service_fn(move |request: Request<v1::PublishRequest>| {
                    let service = Arc::clone(&service);
                    async move { service.publish(request).await }
                });
                Ok(grpc.unary(publish, request).await)
            }),
            "/highwater.v1.Records/PublishStream" => Box::pin(async move {
                let publish = service_fn(move |requests: Request<Streaming<v1::PublishRequest>>| {
                    let service = Arc::clone(&service);
                    async move { service.publish_stream(requests).await }
                });
                Ok(grpc.streaming(publish, request).await)
            }),
            _ if has_unknown_encoding => self.others.call(request),
            "/highwater.v1.Records/Read" => {
                respond_with_records(service, request, REQUEST_BYTES_MAX, |service, call| async move {
                    let (metadata, extensions, mut requests) = call.into_parts();
                    let request =
                        requests.message().await?.ok_or_else(|| Status::internal("the call has no request"))?;
                    service.read(Request::from_parts(metadata, extensions, request)).await
                })
            }
            "/highwater.v1.Records/Subscribe" => respond_with_records(
                service,
                request,
                self.message_bytes_max.max(REQUEST_BYTES_MAX),
                |service, call| async move { service.subscribe(call).await },
            ),
            "/highwater.v1.Records/Work" => {
                respond_with_records(service, request, REQUEST_BYTES_MAX, |service, call| async move {
                    service.work(call).await
                })
            }
            _ => self.others.call(request),
        }
    }
}

/// Returns the compression of a call's requests. `None` if they are not compressed.
fn encoding<B>(request: &http::Request<B>) -> Option<&http::HeaderValue> {
    request.headers().get("grpc-encoding").filter(|encoding| *encoding != "identity")
}

/// Serves a call whose responses have records. Each response gets a buffer of its own. tonic's encoder would keep the
/// buffer of the largest one for as long as the stream exists.
fn respond_with_records<B, Q, R, F>(
    service: Arc<Service>,
    request: http::Request<B>,
    request_bytes_max: usize,
    handle: impl FnOnce(Arc<Service>, Request<Streaming<Q>>) -> F,
) -> BoxFuture<'static, Result<http::Response<tonic::body::Body>, Infallible>>
where
    B: Body + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
    Q: RequestMessage + 'static,
    R: prost::Message + 'static,
    F: Future<Output = Result<Response<ResponseStream<R>>, Status>> + Send + 'static,
{
    let compression = encoding(&request).map(|_| Gzip);
    let largest = request.extensions().get().cloned().unwrap_or_default();
    let decoder = SizedCodec::<R, Q>::new(REQUEST_ELEMENTS_MAX, largest);
    let decode = |body| Streaming::new_request(decoder, body, compression, Some(request_bytes_max));
    let call = Request::from_http(request.map(decode));
    let share = service.read_memory(&call);
    let encode = move |response: R| {
        let mut message = VectoredMessage::encode(&response);
        message.keep_until_sent(share.charge(message.encoded_len()));
        message
    };
    let responses = handle(service, call);
    Box::pin(async move {
        Ok(responses.await.map_or_else(Status::into_http, |all| vectored::response(all.into_inner().map_ok(encode))))
    })
}

/// A codec that notes the size of each request `Q`, for the budget of publish requests.
struct SizedCodec<R, Q> {
    elements_max: usize,
    largest: LargestRequest,
    messages: PhantomData<fn(R) -> Q>,
}

impl<R, Q> SizedCodec<R, Q> {
    fn new(elements_max: usize, largest: LargestRequest) -> Self {
        Self { elements_max, largest, messages: PhantomData }
    }
}

impl<R: prost::Message + 'static, Q: RequestMessage + 'static> Codec for SizedCodec<R, Q> {
    type Encode = R;
    type Decode = Q;
    type Encoder = <RequestCodec<R, Q> as Codec>::Encoder;
    type Decoder = Self;

    fn encoder(&mut self) -> Self::Encoder {
        RequestCodec::<R, Q>::default().encoder()
    }

    fn decoder(&mut self) -> Self {
        Self::new(self.elements_max, self.largest.clone())
    }
}

impl<R, Q: RequestMessage> Decoder for SizedCodec<R, Q> {
    type Item = Q;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Q>, Status> {
        self.largest.note(message.remaining());
        RequestCodec::<R, Q>::with_elements_max(self.elements_max).decode(message)
    }
}

//! The service as it is mounted into a server. Most of it is generated code. Publish requests have limits of their own,
//! on their size and on the number of their records and headers.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use highwater_proto::{RequestCodec, v1};
use prost::bytes::Buf;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codec::{Codec, DecodeBuf, Decoder};
use tonic::codegen::{Body, Service as HttpService, StdError, http};
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Status, Streaming};
use tower::service_fn;
use v1::records_server::{Records as _, RecordsServer};

use crate::decompressed::LargestRequest;
use crate::service::Service;

/// The largest request that does not publish, in bytes after decompression. These have only names and positions.
const REQUEST_BYTES_MAX: usize = 1 << 20;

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
        if request.headers().get("grpc-encoding").is_some_and(|encoding| encoding != "identity") {
            request.extensions_mut().insert(largest.clone());
        }
        let codec = PublishCodec { records_max: self.records_max, largest };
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
            _ => self.others.call(request),
        }
    }
}

type LimitedCodec = RequestCodec<v1::PublishResponse, v1::PublishRequest>;

/// Also notes the size of each request, for the budget of decompressed requests.
#[derive(Clone)]
struct PublishCodec {
    records_max: usize,
    largest: LargestRequest,
}

impl Codec for PublishCodec {
    type Encode = v1::PublishResponse;
    type Decode = v1::PublishRequest;
    type Encoder = <LimitedCodec as Codec>::Encoder;
    type Decoder = Self;

    fn encoder(&mut self) -> Self::Encoder {
        LimitedCodec::default().encoder()
    }

    fn decoder(&mut self) -> Self {
        self.clone()
    }
}

impl Decoder for PublishCodec {
    type Item = v1::PublishRequest;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Self::Item>, Status> {
        self.largest.note(message.remaining());
        LimitedCodec::with_elements_max(self.records_max).decode(message)
    }
}

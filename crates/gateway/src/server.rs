//! The service as it is mounted into a server. Most of it is generated code. Publish requests have a decoder of their
//! own, which limits the memory that they take.
//!
//! An empty record takes 2 bytes in a message and about 100 in memory, so a limit in bytes does not limit memory. A
//! message of 16 MiB can have 8 million records. [`PublishDecoder`] counts records and headers before anything is
//! allocated for them (T47: counts from the network are never trusted for allocation). The other requests are small,
//! and a limit in bytes is enough for them.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use highwater_client::ErrorCode;
use highwater_proto::{status_from_error, v1};
use prost::bytes::Buf;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codec::{Codec, DecodeBuf, Decoder};
use tonic::codegen::{Body, Service as HttpService, StdError, http};
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;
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

struct PublishCodec {
    records_max: usize,
    largest: LargestRequest,
}

struct PublishDecoder {
    records_max: usize,
    largest: LargestRequest,
    messages: <ProstCodec<v1::PublishResponse, v1::PublishRequest> as Codec>::Decoder,
}

impl Codec for PublishCodec {
    type Encode = v1::PublishResponse;
    type Decode = v1::PublishRequest;
    type Encoder = <ProstCodec<v1::PublishResponse, v1::PublishRequest> as Codec>::Encoder;
    type Decoder = PublishDecoder;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<v1::PublishResponse, v1::PublishRequest>::default().encoder()
    }

    fn decoder(&mut self) -> Self::Decoder {
        PublishDecoder {
            records_max: self.records_max,
            largest: self.largest.clone(),
            messages: ProstCodec::<v1::PublishResponse, _>::default().decoder(),
        }
    }
}

impl Decoder for PublishDecoder {
    type Item = v1::PublishRequest;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Self::Item>, Status> {
        self.largest.note(message.remaining());
        // The whole message is in one chunk. If it is malformed, the decoder below reports that.
        let records = count_fields(message.chunk(), PUBLISH_REQUEST_RECORDS, &|record| {
            1 + count_fields(record, PUBLISH_RECORD_HEADERS, &|_| 1)
        });
        if records > self.records_max {
            let max = self.records_max;
            let message =
                format!("a request has at most {max} records and headers of records, not {records}: send several");
            return Err(status_from_error(v1::Error::new(ErrorCode::InvalidRequest, message)));
        }
        self.messages.decode(message)
    }
}

const PUBLISH_REQUEST_RECORDS: u32 = 2;
const PUBLISH_RECORD_HEADERS: u32 = 3;

/// Sums up `cost` over all length-delimited fields with this number. Stops at a malformed field.
fn count_fields(mut message: &[u8], number: u32, cost: &dyn Fn(&[u8]) -> usize) -> usize {
    let mut sum = 0;
    while message.has_remaining() {
        let Ok((found, wire_type)) = decode_key(&mut message) else { break };
        if found == number && wire_type == WireType::LengthDelimited {
            let length = decode_varint(&mut message).ok().and_then(|length| usize::try_from(length).ok());
            let Some((field, rest)) = length.and_then(|length| message.split_at_checked(length)) else { break };
            sum += cost(field);
            message = rest;
        } else if skip_field(wire_type, found, &mut message, DecodeContext::default()).is_err() {
            break;
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn cost(request: &v1::PublishRequest) -> usize {
        count_fields(&request.encode_to_vec(), PUBLISH_REQUEST_RECORDS, &|record| {
            1 + count_fields(record, PUBLISH_RECORD_HEADERS, &|_| 1)
        })
    }

    #[test]
    fn records_and_headers_are_counted_before_memory_is_allocated_for_them() {
        let header = v1::RecordHeader { name: "h".to_owned(), value: Some("2".into()) };
        let record = v1::PublishRecord {
            key: Some("k".into()),
            value: Some(vec![0x12; 300].into()),
            headers: vec![header; 2],
            timestamp_ms: Some(-5),
            partition: Some(7),
        };
        let request = v1::PublishRequest {
            topic: "t".to_owned(),
            records: vec![record, v1::PublishRecord::default()],
            publisher_id: "p".to_owned(),
            sequence: 9,
            ..Default::default()
        };
        assert_eq!(cost(&request), 4);
        let bytes = request.encode_to_vec();
        for end in 0..bytes.len() {
            assert!(count_fields(&bytes[..end], PUBLISH_REQUEST_RECORDS, &|_| 1) <= 2, "cut at {end}");
        }
    }
}

//! Passes all unary calls through tonic with one pair of message types. `proto-generator` makes the generated code use
//! this.
//!
//! tonic's framing, streams and bodies are generic over the messages. They would be compiled again for each of over a
//! hundred calls, in each crate that makes the call. The price is a few small allocations for each call.

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use http::uri::PathAndQuery;
use prost::Message;
use tonic::client::{Grpc, GrpcService};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::StdError;
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

use crate::request_limits::{REQUEST_ELEMENTS_MAX, RequestMessage, check_request};

type Outgoing = Box<dyn FnOnce(&mut EncodeBuf<'_>) -> Result<(), prost::EncodeError> + Send + Sync>;
type Responding = BoxFuture<'static, Result<Response<Outgoing>, Status>>;

fn outgoing(message: impl Message + 'static) -> Outgoing {
    Box::new(move |buffer| message.encode(buffer))
}

/// Fails with the same status as tonic's codec.
fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// Encodes any message, and leaves received ones undecoded, without a copy.
pub(crate) struct AnyCodec;

impl Codec for AnyCodec {
    type Encode = Outgoing;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for AnyCodec {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for AnyCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// Does the same as [`Grpc::unary`].
pub(crate) async fn call<T, R: Message + Default>(
    client: &mut Grpc<T>,
    request: Request<impl Message + 'static>,
    path: PathAndQuery,
    codec: AnyCodec,
) -> Result<Response<R>, Status>
where
    T: GrpcService<tonic::body::Body, ResponseBody: http_body::Body<Error: Into<StdError>> + Send + 'static>,
{
    let (metadata, bytes, extensions) = client.unary(request.map(outgoing), path, codec).await?.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

/// The handler of any unary call.
pub(crate) struct AnyMethod(Box<dyn FnMut(Request<Bytes>) -> Result<Responding, Status> + Send>);

impl AnyMethod {
    pub fn new<M: RequestMessage, R: Message + 'static>(
        mut method: impl UnaryService<M, Future = BoxFuture<'static, Result<Response<R>, Status>>> + Send + 'static,
    ) -> Self {
        Self(Box::new(move |request| {
            let (metadata, extensions, bytes) = request.into_parts();
            check_request(M::FIELDS, &bytes, bytes.len(), REQUEST_ELEMENTS_MAX)?;
            Ok(erase_response(method.call(Request::from_parts(metadata, extensions, decode(bytes)?))))
        }))
    }
}

fn erase_response<R: Message + 'static>(response: BoxFuture<'static, Result<Response<R>, Status>>) -> Responding {
    Box::pin(async { Ok(response.await?.map(outgoing)) })
}

impl UnaryService<Bytes> for AnyMethod {
    type Response = Outgoing;
    type Future = Responding;

    fn call(&mut self, request: Request<Bytes>) -> Responding {
        self.0(request).unwrap_or_else(|status| Box::pin(async { Err(status) }))
    }
}

//! Gives compressed requests a lower size limit than others. tonic has one limit for both, which a few kilobytes of
//! gzip can reach.

use std::task::{Context, Poll};

use tonic::codegen::Service;
use tonic::server::NamedService;

/// Two configurations of one generated server.
#[derive(Clone)]
pub(crate) struct ByEncoding<S> {
    pub plain: S,
    pub compressed: S,
}

impl<S: NamedService> NamedService for ByEncoding<S> {
    const NAME: &'static str = S::NAME;
}

impl<B, S: Service<http::Request<B>>> Service<http::Request<B>> for ByEncoding<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    /// Generated servers are always ready.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> S::Future {
        let is_compressed = request.headers().get("grpc-encoding").is_some_and(|encoding| encoding != "identity");
        if is_compressed { self.compressed.call(request) } else { self.plain.call(request) }
    }
}

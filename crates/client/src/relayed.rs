//! Lets a service in a broker use the cluster with the permissions of one of its clients.

use std::sync::Arc;

use highwater_proto::relay;
use highwater_security::{Authorizer, ClientIdentity, Relay};
use tonic::codegen::http::HeaderValue;

/// The client of a service, on whose behalf a [`Client`](crate::Client) calls.
#[derive(Clone)]
pub(crate) struct RelayedUser {
    pub header: HeaderValue,
    identity: ClientIdentity,
    access: Arc<dyn Authorizer>,
}

impl RelayedUser {
    pub fn new(service: Relay, identity: ClientIdentity, access: Arc<dyn Authorizer>) -> Self {
        Self { header: relay::encode(service, &identity), identity, access }
    }

    pub fn sees_topic(&self, name: &str) -> bool {
        self.access.sees_topic(&self.identity, name)
    }
}

//! Counts the requests of each gRPC client. Each message that a client sends is a request, also on a stream.
//!
//! A connection remembers the client of its first call, so that further calls take no lock and allocate nothing. Only
//! calls with another user or client id, as from a proxy, look their client up again.

use highwater_broker::clients::{Clients, OTHER_APIS, RequestCounter};
use highwater_broker::requests::Caller;
use highwater_proto::{CLIENT_ID_HEADER, CLIENT_METHODS};
use highwater_security::ClientIdentity;
use highwater_transport::ConnectionInfo;

use crate::caller::{caller_of_http, software_of};
use crate::layers::login::HEALTH;

/// The client of a connection's first call.
struct KnownClient {
    caller: Caller,
    counter: RequestCounter,
}

/// Counts the messages of one call.
pub(crate) struct CallCounter {
    client: RequestCounter,
    method: &'static str,
}

impl CallCounter {
    /// Returns `None` for health checks, which need no user, and for calls from this process.
    pub(crate) fn new<T>(clients: &Clients, request: &http::Request<T>) -> Option<Self> {
        let path = request.uri().path();
        if path.starts_with(HEALTH) {
            return None;
        }
        let connection = request.extensions().get::<ConnectionInfo>()?;
        let principal = &request.extensions().get::<ClientIdentity>()?.principal;
        let client_id = request.headers().get(CLIENT_ID_HEADER).and_then(|id| id.to_str().ok()).unwrap_or_default();
        let look_up = || {
            let caller = caller_of_http(request);
            KnownClient { counter: clients.request_counter(&caller, &software_of(request)), caller }
        };
        let first = connection.protocol_state.get_or_init(|| Box::new(look_up())).downcast_ref::<KnownClient>();
        let same = first.filter(|first| first.caller.principal == *principal && *first.caller.client_id == *client_id);
        let client = same.map_or_else(|| look_up().counter, |same| same.counter.clone());
        let index = CLIENT_METHODS.binary_search(&path.rsplit('/').next()?);
        Some(Self { client, method: index.map_or(OTHER_APIS, |index| CLIENT_METHODS[index]) })
    }

    pub(crate) fn add(&self, messages: u64) {
        self.client.add(self.method, messages);
    }
}

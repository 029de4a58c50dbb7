//! Counts the requests of each gRPC client. Each message that a client sends is a request, also on a stream.
//!
//! A connection remembers the client of its first call, so that further calls take no lock and allocate nothing. Only
//! calls with another user or client id, as from a proxy, look their client up again.
//!
//! A connection counts as one from its first call of the service `Records` on, however many calls and streams it has.
//! That service notes the traffic itself. The other services with records count each of their streams.

use std::sync::{Arc, OnceLock};

use highwater_broker::clients::{ClientConnection, Clients, OTHER_APIS, RequestCounter};
use highwater_broker::requests::Caller;
use highwater_proto::{CLIENT_ID_HEADER, CLIENT_METHODS};
use highwater_security::{ActivityLog, ClientIdentity};
use highwater_transport::ConnectionInfo;

use crate::caller::{caller_of_http, software_of};
use crate::layers::login::HEALTH;

const RECORDS: &str = "/highwater.v1.Records/";

/// The client of a connection's first call.
struct KnownClient {
    caller: Caller,
    counter: RequestCounter,
    /// Set by the first call of `Records`.
    connection: OnceLock<Arc<ClientConnection>>,
}

/// Counts the messages of one call.
pub(crate) struct CallCounter {
    client: RequestCounter,
    method: &'static str,
    /// Set for a call of `Records`.
    connection: Option<Arc<ClientConnection>>,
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
            let counter = clients.request_counter(&caller, &software_of(request));
            KnownClient { caller, counter, connection: OnceLock::new() }
        };
        let first = connection.protocol_state.get_or_init(|| Box::new(look_up())).downcast_ref::<KnownClient>();
        let same = first.filter(|first| first.caller.principal == *principal && *first.caller.client_id == *client_id);
        let mut other = None;
        let known = same.unwrap_or_else(|| other.insert(look_up()));
        let connect = || Arc::new(clients.connect(&known.caller, ""));
        let connection = path.starts_with(RECORDS).then(|| Arc::clone(known.connection.get_or_init(connect)));
        let index = CLIENT_METHODS.binary_search(&path.rsplit('/').next()?);
        let method = index.map_or(OTHER_APIS, |index| CLIENT_METHODS[index]);
        Some(Self { client: known.counter.clone(), method, connection })
    }

    /// Returns the log in which the service `Records` notes the traffic of this call.
    pub(crate) fn activity(&self) -> Option<Arc<dyn ActivityLog>> {
        Some(self.connection.clone()?)
    }

    pub(crate) fn add(&self, messages: u64) {
        self.client.add(self.method, messages);
    }
}

//! Tells who sent a gRPC request.

use std::sync::Arc;

use highwater_broker::requests::Caller;
use highwater_proto::{CLIENT_ID_HEADER, relay};
use highwater_security::{ClientIdentity, Principal};
use highwater_transport::ConnectionInfo;
use tonic::metadata::MetadataValue;
use tonic::{Extensions, Request};

/// Set on requests that one broker forwards to another.
const FORWARDED: &str = "highwater-forwarded";

/// Describes the sender of `request`.
pub(super) fn caller_of<T>(request: &Request<T>) -> Caller {
    caller_from(request.extensions(), request.metadata().as_ref())
}

/// Describes the sender of a request that the gRPC library has not decoded.
pub(super) fn caller_of_http<T>(request: &http::Request<T>) -> Caller {
    caller_from(request.extensions(), request.headers())
}

/// Returns the first product in the user agent of a request (RFC 9110), as in `grpc-python 1.60.0`.
pub(super) fn software_of<T>(request: &http::Request<T>) -> String {
    let agent = request.headers().get(http::header::USER_AGENT).and_then(|agent| agent.to_str().ok());
    agent.and_then(|agent| agent.split(' ').next()).unwrap_or_default().replacen('/', " ", 1)
}

fn caller_from(extensions: &Extensions, headers: &http::HeaderMap) -> Caller {
    let is_marked_as_forwarded = headers.contains_key(FORWARDED);
    let Some(connection) = extensions.get::<ConnectionInfo>() else {
        // Only tests call a service without a connection. Nothing proves that such a caller is a node.
        return Caller { is_node: false, is_forwarding_broker: is_marked_as_forwarded, ..Caller::local() };
    };
    let is_node = connection.is_from_node();
    let identity = extensions.get::<ClientIdentity>();
    let caller = Caller {
        principal: identity.map_or_else(Principal::anonymous, |identity| identity.principal.clone()),
        listener: Arc::clone(&connection.listener),
        address: connection.peer.address,
        client_id: headers.get(CLIENT_ID_HEADER).and_then(|id| id.to_str().ok()).map(Arc::from).unwrap_or_default(),
        is_node,
        // A client could set the same header, so it counts only from nodes.
        is_forwarding_broker: is_node && is_marked_as_forwarded,
        relay: None,
        since: connection.since,
    };
    match is_node.then(|| relay::decode(headers)).flatten() {
        Some((relay, client)) => Caller { relay: Some(relay), ..caller.acting_for(client) },
        None => caller,
    }
}

/// Makes a request to another broker, which then responds for itself and forwards nothing.
pub(super) fn forwarded<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(FORWARDED, MetadataValue::from_static("1"));
    request
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use highwater_metadata::{DEFAULT_LISTENER, NODES_LISTENER};

    use super::*;

    #[test]
    fn a_caller_has_the_listener_and_the_address_of_its_connection() {
        let mut request = forwarded(());
        assert_eq!(caller_of(&request).address, None, "the call comes from this process");
        request.extensions_mut().insert(ConnectionInfo::by("outside"));
        let caller = caller_of(&request);
        assert_eq!((&*caller.listener, caller.address), ("outside", Some(IpAddr::from([127, 0, 0, 1]))));
    }

    #[test]
    fn only_a_node_can_call_on_behalf_of_a_user_and_loses_its_own_permissions() {
        let admin = ClientIdentity { principal: Principal::user("admin"), address: None };
        let header = relay::encode(highwater_security::Relay::Console, &admin);
        for (listener, principal) in [(DEFAULT_LISTENER, Principal::anonymous()), (NODES_LISTENER, admin.principal)] {
            let request = http::Request::builder().header(relay::HEADER, &header);
            let caller = caller_of_http(&request.extension(ConnectionInfo::by(listener)).body(()).unwrap());
            assert_eq!((caller.principal, caller.is_node), (principal, false), "{listener}");
        }
    }

    #[test]
    fn only_a_node_can_forward_requests() {
        let mut request = forwarded(());
        for (listener, is_node) in [("outside", false), (DEFAULT_LISTENER, false), (NODES_LISTENER, true)] {
            request.extensions_mut().insert(ConnectionInfo::by(listener));
            assert_eq!(caller_of(&request).is_forwarding_broker, is_node, "{listener}");
        }
    }
}

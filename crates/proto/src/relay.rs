//! The header by which a node sends a call on behalf of a client. Brokers ignore it on the connections of clients.

use highwater_security::{ClientIdentity, Relay};
use http::{HeaderMap, HeaderName, HeaderValue};
use tonic::metadata::{BinaryMetadataValue, MetadataMap};

/// The name of the header. Its value is `SERVICE CLIENT`, as in `CONSOLE User:alice@10.0.0.7`. It is binary, because a
/// user's name can have any characters.
pub const HEADER: &str = "highwater-on-behalf-of-bin";

/// Returns the value of [`HEADER`].
pub fn encode(relay: Relay, client: &ClientIdentity) -> HeaderValue {
    let value = BinaryMetadataValue::from_bytes(format!("{} {client}", relay.name()).as_bytes());
    HeaderValue::from_bytes(value.as_encoded_bytes()).expect("base64 is valid in a header")
}

/// Returns the service and its client, if `headers` has [`HEADER`]. A malformed value stands for an anonymous client,
/// so that it never gets the permissions of the node.
pub fn decode(headers: &HeaderMap) -> Option<(Relay, ClientIdentity)> {
    let metadata = MetadataMap::from_headers(with_header(headers.get(HEADER)?.clone()));
    let bytes = metadata.get_bin(HEADER).and_then(|value| value.to_bytes().ok());
    let text = bytes.as_deref().and_then(|bytes| str::from_utf8(bytes).ok()).unwrap_or_default();
    let (relay, client) = text.split_once(' ').unwrap_or_default();
    Some((Relay::from_name(relay).unwrap_or(Relay::Gateway), ClientIdentity::parse(client)))
}

fn with_header(value: HeaderValue) -> HeaderMap {
    HeaderMap::from_iter([(HeaderName::from_static(HEADER), value)])
}

#[cfg(test)]
mod tests {
    use highwater_security::Principal;

    use super::*;

    #[test]
    fn any_user_is_decoded_and_a_malformed_header_is_anonymous() {
        let client = ClientIdentity { principal: Principal::user("CN=Zoë Doe\n"), address: "::1".parse().ok() };
        assert_eq!(decode(&with_header(encode(Relay::Console, &client))), Some((Relay::Console, client)));
        let (_, malformed) = decode(&with_header(HeaderValue::from_static("%"))).unwrap();
        assert_eq!(malformed.principal, Principal::anonymous());
        assert_eq!(decode(&HeaderMap::new()), None);
    }
}

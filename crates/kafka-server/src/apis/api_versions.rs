//! ApiVersions: lists the APIs, versions and features that this broker serves.

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::api_versions_response::{ApiVersion, FinalizedFeatureKey, SupportedFeatureKey};
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse};
use kafka_protocol::protocol::StrBytes;

use super::{Call, CloseConnection, Handler, KnownErrors, SUPPORTED};
use crate::error;
use crate::layout::{Layout, text};
use crate::reply::{self, EncodeError, ReplyHeader};

pub(super) struct ApiVersions;

impl Handler for ApiVersions {
    type Request = ApiVersionsRequest;
    type Response = ApiVersionsResponse;
    const KEY: ApiKey = ApiKey::ApiVersions;
    const VERSIONS: (i16, i16) = (0, 4);
    const LAYOUT: Layout = Layout { flexible: 3, fields: &[text().since(3), text().since(3)] };
    /// A client that sends its first request does not know yet which versions the broker has. It has to understand the
    /// response in any case.
    const FLEXIBLE_REPLY_HEADER: bool = false;
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code);

    async fn handle(call: &Call, request: ApiVersionsRequest) -> Result<ApiVersionsResponse, CloseConnection> {
        let name = request.client_software_name;
        let version = request.client_software_version;
        if call.version >= 3 {
            // KIP-511 allows only plain characters, because Kafka uses both as values of metrics.
            if !is_valid_software_name(&name) || !is_valid_software_name(&version) {
                return Ok(response(ResponseError::InvalidRequest.code(), call.version));
            }
            tracing::debug!(
                name = &*name,
                version = &*version,
                client_id = call.client_id.as_deref(),
                "a Kafka client has connected"
            );
            let _ = call.client.software.set((name, version));
        }
        Ok(response(error::NONE, call.version))
    }
}

/// The oldest version of Produce that is listed. It is listed for librdkafka before 2.8, which otherwise does not
/// compress with gzip, snappy or lz4. That client never sends the old versions, and this broker does not serve them.
/// Kafka 4 does the same.
const PRODUCE_FIRST_LISTED: i16 = 0;

/// Returns whether `text` has only letters, digits, `-` and `.`, and begins and ends with a letter or a digit.
fn is_valid_software_name(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.');
    let is_edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    text.chars().all(is_allowed) && is_edge(text.chars().next()) && is_edge(text.chars().next_back())
}

/// Features and their versions, as Kafka 4 has them. Clients decide by these, and not only by the versions of APIs.
/// Example: the Java client uses a new producer epoch for each transaction (KIP-890) only if `transaction.version` is
/// 2.
const FEATURES: [(&str, i16); 3] = [("group.version", 1), ("share.version", 2), ("transaction.version", 2)];
/// The first version whose response has features.
const FEATURES_SINCE: i16 = 3;
/// The first version whose clients accept 0 as the oldest version of a feature.
const FEATURE_VERSION_0_SINCE: i16 = 4;

fn with_features(response: ApiVersionsResponse, version: i16) -> ApiVersionsResponse {
    let supported = |(name, last): (&'static str, i16)| {
        let feature = SupportedFeatureKey::default().with_name(StrBytes::from_static_str(name));
        feature.with_min_version(if version < FEATURE_VERSION_0_SINCE { 1 } else { 0 }).with_max_version(last)
    };
    let finalized = |(name, last): (&'static str, i16)| {
        let feature = FinalizedFeatureKey::default().with_name(StrBytes::from_static_str(name));
        feature.with_min_version_level(last).with_max_version_level(last)
    };
    response
        .with_supported_features(FEATURES.into_iter().map(supported).collect())
        // The features never change, so neither does their epoch. Clients ignore features without an epoch.
        .with_finalized_features_epoch(0)
        .with_finalized_features(FEATURES.into_iter().map(finalized).collect())
}

fn response(error_code: i16, version: i16) -> ApiVersionsResponse {
    let listed = |api: &super::Supported| {
        let first = if api.key == ApiKey::Produce as i16 { PRODUCE_FIRST_LISTED } else { api.first };
        ApiVersion::default().with_api_key(api.key).with_min_version(first).with_max_version(api.last)
    };
    let response = ApiVersionsResponse::default().with_error_code(error_code);
    let response = response.with_api_keys(SUPPORTED.iter().map(listed).collect());
    if version >= FEATURES_SINCE { with_features(response, version) } else { response }
}

/// Encodes the response to an ApiVersions request of an unknown version. It has version 0, which every client
/// understands. The client then repeats the request in a version that is in the list.
pub(crate) fn unsupported_api_versions(correlation_id: i32) -> Result<Bytes, EncodeError> {
    let header = ReplyHeader { correlation_id, is_flexible: false };
    reply::encode_frame(header, &response(ResponseError::UnsupportedVersion.code(), 0), 0)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::protocol::{Decodable, Encodable};

    use super::*;

    #[test]
    fn only_versions_with_fields_for_features_have_them() {
        for version in 0..=4 {
            let mut out = BytesMut::new();
            response(error::NONE, version).encode(&mut out, version).unwrap();
            let read = ApiVersionsResponse::decode(&mut out.freeze(), version).unwrap();
            let levels: Vec<_> =
                read.finalized_features.iter().map(|feature| (&*feature.name, feature.max_version_level)).collect();
            let firsts: Vec<_> = read.supported_features.iter().map(|feature| feature.min_version).collect();
            match version {
                ..3 => assert_eq!((levels.len(), read.finalized_features_epoch), (0, -1)),
                _ => {
                    assert_eq!((levels, read.finalized_features_epoch), (FEATURES.to_vec(), 0));
                    assert_eq!(firsts, [if version == 3 { 1 } else { 0 }; FEATURES.len()]);
                }
            }
        }
    }
}

//! Tests the known errors of each API against all errors of the broker.

use highwater_types::ErrorCode;

use super::*;
use crate::apis::KafkaApi;
use crate::error::{Responder, from_code};

/// The client retries at the replacement, too, if it should retry at the error that the broker gave.
#[test]
fn every_error_of_the_broker_becomes_one_that_clients_of_the_api_handle() {
    for KafkaApi { key: api, known_errors, .. } in APIS {
        let KnownErrors::Only { errors, retry } = known_errors else { continue };
        assert!(errors.contains(retry), "{api:?}");
        for responder in [Responder::Coordinator, Responder::Leader, Responder::Controller] {
            for code in ErrorCode::ALL {
                let original = from_code(responder, *code);
                let error = to_known_error(*api, original);
                let is_known = error == FALLBACK || NOT_AUTHORIZED.contains(&error) || errors.contains(&error);
                assert!(is_known, "{api:?} returns {error:?}");
                let clients_retry = error.is_retriable() || PROTOCOL_STEPS.contains(&error);
                assert!(clients_retry || !original.is_retriable(), "{code} becomes {error:?} for clients of {api:?}");
            }
        }
    }
}

#[test]
fn each_request_that_can_create_a_group_or_a_transactional_id_reports_a_full_coordinator() {
    use ApiKey::*;
    let error = from_code(Responder::Coordinator, ErrorCode::CoordinatorFull);
    for api in [JoinGroup, ConsumerGroupHeartbeat, ShareGroupHeartbeat, OffsetCommit, TxnOffsetCommit, InitProducerId] {
        assert_eq!(to_known_error(api, error), ResponseError::PolicyViolation, "{api:?}");
    }
}

/// Each of the original errors ended the application of the Java consumer.
#[test]
fn errors_at_which_a_client_of_the_api_throws_are_replaced() {
    use ResponseError::*;
    for (api, error, expected) in [
        (ApiKey::Fetch, LeaderNotAvailable, NotLeaderOrFollower),
        (ApiKey::ShareFetch, CoordinatorNotAvailable, NotLeaderOrFollower),
        (ApiKey::ShareFetch, RequestTimedOut, NotLeaderOrFollower),
        (ApiKey::SyncGroup, CoordinatorLoadInProgress, RebalanceInProgress),
        (ApiKey::Heartbeat, CoordinatorLoadInProgress, CoordinatorNotAvailable),
        (ApiKey::OffsetFetch, CoordinatorNotAvailable, CoordinatorLoadInProgress),
        (ApiKey::TxnOffsetCommit, RebalanceInProgress, CoordinatorNotAvailable),
    ] {
        assert_eq!(to_known_error(api, error), expected, "{api:?}");
    }
    let mut codes = [CoordinatorLoadInProgress.code(), 0];
    replace_unknown(ApiKey::SyncGroup, codes.iter_mut());
    assert_eq!(codes, [RebalanceInProgress.code(), 0]);
}

//! The quota for creating and deleting partitions (KIP-599).

use highwater_broker::requests::PartitionQuota;
use kafka_protocol::messages::ApiKey;

use super::Call;

/// Returns whether a request creates or deletes partitions, and is too old for the error THROTTLING_QUOTA_EXCEEDED.
pub(crate) fn throttles_by_delay(api: ApiKey, version: i16) -> bool {
    matches!(
        (api, version),
        (ApiKey::CreateTopics, ..6) | (ApiKey::CreatePartitions, ..3) | (ApiKey::DeleteTopics, ..5)
    )
}

/// Returns the quota of a request that creates or deletes partitions.
///
/// Newer clients know the error THROTTLING_QUOTA_EXCEEDED. If they have used up their quota, nothing is done, and they
/// try again. For older clients everything is done, and then they have to wait, also on a new connection
/// (`request_gate.rs`).
pub(super) fn partition_quota(call: &Call, key: ApiKey) -> PartitionQuota<'_> {
    let api = &call.listener.api;
    PartitionQuota::new(&api.admin, &api.clock, call.metered_client(), !throttles_by_delay(key, call.version))
}

/// Returns the `throttle_time_ms` of the response. The connection begins no further request for so long.
pub(super) fn throttle_time_ms(call: &Call, quota: &PartitionQuota<'_>) -> i32 {
    quota.wait_time().map_or(0, |time| call.throttle(time))
}

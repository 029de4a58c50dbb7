//! The operations that a client may do on a topic, a group or the cluster (KIP-430).
//!
//! Each operation is one bit: bit 3 for READ, bit 4 for WRITE, and so on, by the numbers of `AclOperation` in Apache
//! Kafka.

use highwater_security::{CLUSTER_NAME, ResourceType};

use super::Call;

/// The value of the field if the client did not ask for the operations.
const NOT_REQUESTED: i32 = i32::MIN;

/// Returns the operations that the client may do on a resource, if it asked for them.
pub(super) fn if_requested(is_requested: bool, call: &Call, resource: ResourceType, name: &str) -> i32 {
    if is_requested { allowed(call, resource, name) } else { NOT_REQUESTED }
}

/// Returns the operations that the client may do on the cluster, if it asked for them.
pub(super) fn on_cluster_if_requested(is_requested: bool, call: &Call) -> i32 {
    if_requested(is_requested, call, ResourceType::Cluster, CLUSTER_NAME)
}

/// Returns the operations that the client may do on a resource.
pub(super) fn allowed(call: &Call, resource: ResourceType, name: &str) -> i32 {
    let caller = call.caller();
    let may = |operation| call.access().allows(&caller, operation, resource, name);
    let allowed = resource.operations().iter().copied().filter(|operation| may(*operation));
    allowed.fold(0, |bits, operation| bits | 1 << operation.code())
}

//! The quota for creating and deleting partitions (KIP-599).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use highwater_broker::quotas::MeteredClient;
use highwater_security::QuotaKey;
use kafka_protocol::messages::ApiKey;

use super::Call;
use super::admin_items::ItemError;

/// Returns whether a request creates or deletes partitions, and is too old for the error THROTTLING_QUOTA_EXCEEDED.
pub(crate) fn throttles_by_delay(api: ApiKey, version: i16) -> bool {
    matches!(
        (api, version),
        (ApiKey::CreateTopics, ..6) | (ApiKey::CreatePartitions, ..3) | (ApiKey::DeleteTopics, ..5)
    )
}

/// Charges the client for the partitions that one request creates or deletes.
///
/// Newer clients know the error THROTTLING_QUOTA_EXCEEDED. If they have used up their quota, nothing is done, and they
/// try again. For older clients everything is done, and then they have to wait, also on a new connection
/// (`request_gate.rs`).
pub(super) struct Mutations<'a> {
    call: &'a Call,
    /// `None`: nothing limits the client.
    client: Option<MeteredClient<'a>>,
    client_knows_error: bool,
    has_refused: AtomicBool,
}

impl<'a> Mutations<'a> {
    pub(super) fn new(call: &'a Call, api: ApiKey) -> Self {
        Self {
            call,
            client: call.metered_client(),
            client_knows_error: !throttles_by_delay(api, call.version),
            has_refused: AtomicBool::new(false),
        }
    }

    /// Fails if the client has used up its quota, and knows the error for that.
    pub(super) fn check(&self) -> Result<(), ItemError> {
        if let Some(client) = self.client.as_ref().filter(|_| self.client_knows_error) {
            client.check_mutations(self.call.now()).inspect_err(|_| self.has_refused.store(true, Ordering::Relaxed))?;
        }
        Ok(())
    }

    /// Charges the client for partitions that were created or deleted.
    pub(super) fn charge(&self, partitions: usize) -> Duration {
        let key = QuotaKey::ControllerMutationRate;
        self.client.as_ref().map_or(Duration::ZERO, |client| client.charge(key, partitions, self.call.now()))
    }

    /// Returns the `throttle_time_ms` of the response. The connection begins no further request for so long.
    pub(super) fn throttle_time_ms(&self) -> i32 {
        if self.client_knows_error && !self.has_refused.load(Ordering::Relaxed) {
            return 0;
        }
        self.call.throttle(self.charge(0))
    }
}

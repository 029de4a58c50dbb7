//! Charges the records that a viewer gets to the viewer's quota `consumer_byte_rate`.
//!
//! The console reads as a node, which has no quota. So it charges its viewers itself, for the bytes that it shows them.

use std::time::Duration;

use highwater_broker::quotas::MeteredClient;
use highwater_client::ConsumerRecord;
use highwater_security::QuotaKey;

use crate::context::PageContext;
use crate::problem::Problem;

/// The longest time for which a page waits for the quota. Consumers of the same user often owe a second.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The quota of a viewer.
pub struct ViewerQuota<'a> {
    context: &'a PageContext,
    /// `None`: nothing limits the viewer.
    client: Option<MeteredClient<'a>>,
}

impl<'a> ViewerQuota<'a> {
    fn of(context: &'a PageContext) -> Self {
        Self { context, client: context.api().quotas.client(&context.caller, "") }
    }

    /// Waits until the viewer may read records. Fails if that would take more than a moment.
    pub async fn wait(context: &'a PageContext) -> Result<Self, Problem> {
        let quota = Self::of(context);
        match quota.charge_bytes(0) {
            Duration::ZERO => {}
            wait if wait <= WAIT_MAX => tokio::time::sleep(wait).await,
            _ => return Err(Problem::later("Quota `consumer_byte_rate` exceeded. Try again later.")),
        }
        Ok(quota)
    }

    fn charge_bytes(&self, bytes: usize) -> Duration {
        let now = self.context.api().clock.now();
        self.client.as_ref().map_or(Duration::ZERO, |client| client.charge(QuotaKey::ConsumerByteRate, bytes, now))
    }

    /// Charges for records of which a page shows at most `shown_bytes_max` each.
    pub fn charge_page(&self, records: &[ConsumerRecord], shown_bytes_max: usize) {
        self.charge_bytes(records.iter().map(|record| payload_bytes(record).min(shown_bytes_max)).sum());
    }

    /// Charges for a record of a download, and waits until the quota allows it.
    pub async fn throttle(context: &'a PageContext, record: &ConsumerRecord) {
        let wait = Self::of(context).charge_bytes(payload_bytes(record));
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }
}

pub fn payload_bytes(record: &ConsumerRecord) -> usize {
    let headers =
        record.headers.iter().map(|header| header.name.len() + header.value.as_deref().map_or(0, <[u8]>::len));
    record.key.iter().chain(&record.value).map(|bytes| bytes.len()).chain(headers).sum()
}

//! Has the controllers renew the broker's access lease, whenever the pings of the other brokers are not enough.

use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::ACCESS_LEASE;
use highwater_replica::every;
use tokio::time::{Instant, timeout};

use crate::access::AccessControl;
use crate::controller_link::ClusterLink;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Pings renew the lease each second, so less than this remains only if they fail.
const RENEW_BELOW: Duration = Duration::from_millis(1750);

pub(crate) async fn run(access: Arc<AccessControl>, link: ClusterLink) {
    if link.subscribe().wait_for(|image| !image.brokers.is_empty()).await.is_err() {
        return;
    }
    let mut checks = every(CHECK_INTERVAL);
    loop {
        if access.is_enabled() && access.lease().remaining() < RENEW_BELOW {
            let asked = Instant::now();
            if matches!(timeout(ACCESS_LEASE, link.catch_up()).await, Ok(Ok(()))) {
                access.lease().renew(asked);
            }
        }
        checks.tick().await;
    }
}

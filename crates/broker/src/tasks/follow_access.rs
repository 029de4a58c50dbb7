//! Ends the sessions of changed users, and writes the audit lines that were held back.

use std::sync::Arc;
use std::time::Duration;

use highwater_replica::every;

use crate::access::AccessControl;

/// The interval at which audit lines that were held back are looked for.
const FLUSH_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn run(access: Arc<AccessControl>) {
    let flush = async {
        let mut ticks = every(FLUSH_INTERVAL);
        loop {
            ticks.tick().await;
            access.audit().flush();
        }
    };
    tokio::join!(access.announce_changes(), flush);
}

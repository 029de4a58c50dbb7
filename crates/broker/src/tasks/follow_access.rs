//! Ends the sessions of changed users, and writes the audit lines that were held back.

use std::sync::Arc;
use std::time::Duration;

use crate::core::Core;

/// The interval at which audit lines that were held back are looked for.
const FLUSH_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(core: Arc<Core>) {
    let access = core.partitions.access();
    let flush = async {
        let mut ticks = super::every(FLUSH_INTERVAL);
        loop {
            ticks.tick().await;
            access.audit().flush();
        }
    };
    tokio::join!(access.announce_changes(), flush);
}

//! Limits how fast logs move between the data directories of this broker. Kafka's config
//! `replica.alter.log.dirs.io.max.bytes.per.second` sets the limit.

use highwater_security::TokenBucket;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::clock::Clock;

/// The limit, and how much was copied lately. One log moves at a time, so no two copies share the limit.
pub(crate) struct LogMoveThrottle {
    clock: Clock,
    /// In bytes per second. `None`: there is no limit.
    rate: watch::Sender<Option<u64>>,
    copied: Mutex<TokenBucket>,
}

impl LogMoveThrottle {
    pub(crate) fn new(clock: Clock) -> Self {
        let copied = Mutex::new(TokenBucket::new(clock.now()));
        Self { clock, rate: watch::Sender::new(None), copied }
    }

    /// Sets the limit, in bytes per second, or removes it.
    pub(crate) fn set_rate(&self, rate: Option<u64>) {
        self.rate.send_if_modified(|current| std::mem::replace(current, rate) != rate);
    }

    /// Returns true immediately if more may be copied. Otherwise it waits for up to 30 s, and returns false. The caller
    /// then looks whether the log shall still move, and asks again.
    pub(crate) async fn wait(&self) -> bool {
        let mut changes = self.rate.subscribe();
        let Some(rate) = *changes.borrow_and_update() else { return true };
        let may_copy = self.copied.lock().try_take(rate as f64, 0.0, self.clock.now());
        let Err(time) = may_copy else { return true };
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            () = tokio::time::sleep(time) => {}
        }
        false
    }

    /// Counts bytes that were copied.
    pub(crate) fn count(&self, bytes: u64) {
        let rate = *self.rate.borrow();
        if let Some(rate) = rate {
            self.copied.lock().take(rate as f64, bytes as f64, self.clock.now());
        }
    }
}

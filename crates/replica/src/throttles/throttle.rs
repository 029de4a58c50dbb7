//! Lets replicas that are not in sync get old records one after the other, at the rate that [`CopyRate`] decides.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::copy_rate::{CopyRate, ProducerLoad};
use crate::clock::Clock;

/// The turns of copies that share a rate.
pub struct ReplicationThrottle {
    clock: Clock,
    rate: Mutex<CopyRate>,
    /// Held by the read that is next. The others get it in the order in which they asked.
    next: tokio::sync::Mutex<()>,
    /// Notified when the next read may have to wait for a shorter time.
    changed: Notify,
}

impl ReplicationThrottle {
    /// `bytes_per_second_max` is the value of `broker.move_bytes_per_second_max`. 0: there is no such limit.
    pub(crate) fn new(clock: Clock, bytes_per_second_max: u64) -> Self {
        let mut rate = CopyRate::new(clock.now());
        let bound = Some(bytes_per_second_max).filter(|bound| *bound > 0);
        rate.set_bound("broker.move_bytes_per_second_max", bound);
        Self::with_rate(clock, rate)
    }

    /// Returns turns whose rate does not adapt. Only [`set_bound`](Self::set_bound) limits it.
    pub(crate) fn unlimited(clock: Clock) -> Self {
        let rate = CopyRate::unlimited(clock.now());
        Self::with_rate(clock, rate)
    }

    fn with_rate(clock: Clock, rate: CopyRate) -> Self {
        Self { clock, rate: Mutex::new(rate), next: tokio::sync::Mutex::default(), changed: Notify::new() }
    }

    /// Sets the limit with this name, in bytes per second, or removes it. The smallest of all limits counts.
    pub fn set_bound(&self, name: &'static str, bytes_per_second: Option<u64>) {
        self.rate.lock().set_bound(name, bytes_per_second);
        self.changed.notify_one();
    }

    /// Returns the current rate, in bytes per second.
    pub fn bytes_per_second(&self) -> u64 {
        self.rate.lock().bytes_per_second() as u64
    }

    /// Adapts the rate to the latency of produce requests.
    pub(crate) fn observe(&self, load: ProducerLoad) {
        self.rate.lock().observe(load, self.clock.now());
        self.changed.notify_one();
    }

    /// Waits until a read of up to `bytes_max` bytes may begin. The caller then tells [`end`](Self::end) how many bytes
    /// it has read.
    pub(crate) async fn begin(&self, bytes_max: usize) {
        let _next = self.next.lock().await;
        while let Some(wait) = self.try_begin(bytes_max) {
            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Returns how long the read has to wait. `None`: it may begin.
    fn try_begin(&self, bytes_max: usize) -> Option<Duration> {
        self.rate.lock().try_take(bytes_max, self.clock.now()).err()
    }

    /// Counts `bytes` for a read that began with `bytes_max`.
    pub(crate) fn end(&self, bytes_max: usize, bytes: usize) {
        self.rate.lock().correct(bytes_max, bytes);
        self.changed.notify_one();
    }
}
